//! Measures fleets in virtual time on one thread, with metrics, invariant checks and evaluation as
//! in `loadgen sim`.
//!
//! The cost of the invariant checkers is the difference between two bare simulations, with and
//! without them. The cost of fault rules is measured in one simulation that alternates between
//! having rules and having none.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::Path;
use std::process::{Command, Stdio};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use agent_core::machine::{Action, Input, Wake};
use agent_core::pbx::Agent;
use agent_core::pbx::durable::Durable;
use agent_core::port::{Unwatched, Watch};
use agent_core::time::Now;
use anyhow::{Context as _, Result, anyhow, ensure};
use fleet::run::NotStarted;
use fleet::usage::rss_bytes_peak;
use fleet::virtual_time::{Options, Processors, Progress, SimulationOutcome, Wire, simulate};
use fleet_sim::invariants::{AgentMonitor, Context, InvariantCheckers};
use fleet_sim::simulation::{NodeSpec, Nodes, Settings, Simulation, release_keys};
use protocol::endpoint::Endpoint;
use record::counters::RequestCounters;
use record::{Exit, Outcome};
use scenario::expect::Expected;
use scenario::fault::Injection;
use scenario::{Arrival, InvariantSet as RequiredInvariants};

use crate::machine::{ProcessTree, process_cpu_seconds, uptime_seconds};
use crate::runs::sync_only_scenario;
use crate::{Measurements, example, signatures};

const AGENTS: u64 = 1_000;
const HOUR: Duration = Duration::from_hours(1);
/// The length of the simulations that measure the invariant checkers.
const CHECKER_RUN_DURATION: Duration = Duration::from_hours(4);
/// The number of fault rules, as in a scenario with many faults.
const RULES: usize = 20;
/// The number of alternations between rules and no rules.
const ROUNDS: usize = 16;
const PHASE_DURATION: Duration = Duration::from_mins(15);

/// Six hours of a thousand agents on the signed wire, compared with the signatures alone.
pub(crate) fn signed() -> Result<Measurements> {
    let before = signatures::measure();
    let run = run(AGENTS, 6 * HOUR, Wire::Signed)?;
    let after = signatures::measure();
    let signature_us = |name| (before[name] + after[name]) / 2.0;
    let both_us = signature_us("fleet_sign_us") + signature_us("verify_strict_us");
    let sync_us = run.cpu_seconds * 1e6 / run.syncs();
    Ok([("times_signatures", sync_us / both_us)].into())
}

/// Measures the peak memory for one simulated hour of 100,000 agents.
pub(crate) fn hour() -> Result<Measurements> {
    run(100 * AGENTS, HOUR, Wire::Typed)?;
    let resident_mib = rss_bytes_peak() as f64 / f64::from(1 << 20);
    Ok([("resident_mib", resident_mib)].into())
}

/// The measurements of a finished run.
struct RunCost {
    cpu_seconds: f64,
    counters: RequestCounters,
}

impl RunCost {
    fn syncs(&self) -> f64 {
        self.counters.endpoint(Endpoint::Sync).ended[Outcome::Ok] as f64
    }
}

/// Simulates a fleet that only syncs, at the normal interval.
fn run(agents: u64, duration: Duration, wire: Wire) -> Result<RunCost> {
    let over = Duration::from_secs(30);
    let mut scenario = sync_only_scenario(agents, Arrival::Ramp { over }, 1.0)?;
    (scenario.duration, scenario.warm_up) = (duration, 2 * over);
    scenario.referees = RequiredInvariants::Default;
    let applies = |expected: &Expected| {
        matches!(expected, Expected::Enrolled { .. } | Expected::Share { .. })
    };
    scenario.expect.retain(|it| applies(&it.expected));
    let options = Options {
        wire,
        processors: Processors::default(),
        trace: None,
        versions: BTreeMap::new(),
        commit: None,
    };
    let before = process_cpu_seconds();
    let simulated = simulate(&scenario, &options, &Progress::default());
    let cpu_seconds = process_cpu_seconds() - before;
    let SimulationOutcome {
        result, decision, ..
    } = simulated.map_err(|not_started| match not_started {
        NotStarted::Usage(errors) | NotStarted::Preflight(errors) => anyhow!(errors.join("; ")),
    })?;
    ensure!(decision.exit == Exit::Held, "{}", decision.reason);
    let run = RunCost {
        cpu_seconds,
        counters: result.account,
    };
    // Expect one sync per agent every 30 s, except in the first two minutes.
    let expected_syncs = agents * (duration.as_secs() / 30 - 4);
    ensure!(
        run.syncs() >= expected_syncs as f64,
        "{} syncs are too few",
        run.syncs()
    );
    Ok(run)
}

/// Runs `loadgen sim` with two seeds in parallel, and measures the idle share of two CPUs.
pub(crate) fn seeds(loadgen: &str) -> Result<Measurements> {
    let cpu_seconds = || ProcessTree::of(std::process::id()).map(|tree| tree.cpu_seconds);
    let (before, started_at) = (cpu_seconds()?, uptime_seconds());
    let arguments = ["sim", "steady", "--seeds", "1..2", "--duration", "1h"];
    let status = Command::new(Path::new(loadgen))
        .args(arguments)
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .status()
        .with_context(|| format!("start {loadgen}"))?;
    ensure!(
        status.success(),
        "`loadgen {}`: {status}",
        arguments.join(" ")
    );
    let available_seconds = 2.0 * (uptime_seconds() - started_at);
    let idle = 1.0 - (cpu_seconds()? - before) / available_seconds;
    Ok([("idle_percent", 100.0 * idle)].into())
}

/// Measures the invariant checkers' share of a run on the typed wire.
pub(crate) fn invariant_checkers() -> Result<Measurements> {
    let without = advance(&mut fleet(|_, _| Unwatched)?, CHECKER_RUN_DURATION)?;
    let settings = Settings::new(1);
    let context = Context {
        release_keys: Arc::new(release_keys(&settings.portal())),
        canaries: Arc::from(["a secret that is in no text".to_owned()]),
    };
    let checkers = Rc::new(RefCell::new(InvariantCheckers::new(context)));
    let mut checked = fleet(|cluster, member| {
        let (node, limits) = (&member.facts.config.node_name, &member.facts.limits);
        let agent_checker =
            (checkers.borrow_mut()).admit(node.clone(), cluster, Arc::clone(limits));
        CheckerObserver {
            agent_checker: AgentMonitor::new(agent_checker),
            checkers: Rc::clone(&checkers),
        }
    })?;
    let with = advance(&mut checked, CHECKER_RUN_DURATION)?;
    let overhead = with.cpu_seconds - without.cpu_seconds;
    Ok([
        ("share_percent", 100.0 * overhead / with.cpu_seconds),
        ("sync_us", overhead * 1e6 / with.requests),
    ]
    .into())
}

/// Measures the cost of evaluating fault rules. Every rule matches every request but never
/// triggers.
pub(crate) fn faults() -> Result<Measurements> {
    let rules: Result<Vec<Injection>> = (0..RULES)
        .map(|number| {
            let text = format!(
                "name = \"rule-{number}\"\nfault.reset = \"after\"\nlasts = \"until_cleared\"\n\
                 when = {{ endpoint = \"sync\", node = \"sim-*\", probability = 1e-12 }}"
            );
            Injection::parse("rule", &text).map_err(|errors| anyhow!("{errors}"))
        })
        .collect();
    let rules = rules?;
    let mut simulation = fleet(|_, _| Unwatched)?;
    // Wait until all agents have started.
    advance(&mut simulation, HOUR)?;
    let mut overhead_us = Vec::new();
    for _ in 0..ROUNDS {
        let without = advance(&mut simulation, PHASE_DURATION)?;
        for rule in &rules {
            simulation.control().add_fault(&rule.written)?;
        }
        let with = advance(&mut simulation, PHASE_DURATION)?;
        simulation.control().clear_faults();
        overhead_us.push(with.request_us() - without.request_us());
    }
    overhead_us.sort_by(f64::total_cmp);
    Ok([("request_us", overhead_us[ROUNDS / 2])].into())
}

/// The CPU time and the requests of one period of a simulation.
struct PeriodCost {
    cpu_seconds: f64,
    requests: f64,
}

impl PeriodCost {
    fn request_us(&self) -> f64 {
        self.cpu_seconds * 1e6 / self.requests
    }
}

/// Builds a simulation of 1,000 agents with only the given observers attached.
fn fleet<W: Watch<Agent>>(
    mut watch: impl FnMut(usize, &NodeSpec) -> W,
) -> Result<Simulation<Vec<W>>> {
    let document = example::document()?;
    let settings = Settings::new(1);
    let portal = settings.portal();
    let mut simulation = Simulation::new(settings, portal);
    let mut clusters = Vec::new();
    Nodes::new(u32::try_from(AGENTS)?).join(&mut simulation, |number, member| {
        clusters.push(member.facts.config.cluster_id.clone());
        watch(number, member)
    })?;
    for cluster in &clusters {
        example::set_document(&simulation, cluster, &document)?;
    }
    Ok(simulation)
}

/// Advances the simulation by `time` and returns the cost.
fn advance<W: Watch<Agent>>(
    simulation: &mut Simulation<Vec<W>>,
    time: Duration,
) -> Result<PeriodCost> {
    let requests = |simulation: &Simulation<Vec<W>>| {
        let counter_lines = simulation.control().counters().answers;
        ensure!(
            counter_lines.iter().all(|line| line.code.is_none()),
            "a request was rejected"
        );
        Ok(counter_lines
            .iter()
            .map(|line| line.count as f64)
            .sum::<f64>())
    };
    let (requests_before, cpu_before) = (requests(simulation)?, process_cpu_seconds());
    let until = simulation.now().plus_ms(u64::try_from(time.as_millis())?);
    simulation.run_until(until)?;
    let cpu_seconds = process_cpu_seconds() - cpu_before;
    Ok(PeriodCost {
        cpu_seconds,
        requests: requests(simulation)? - requests_before,
    })
}

/// Forwards an agent's events to the invariant checkers.
struct CheckerObserver {
    agent_checker: AgentMonitor,
    checkers: Rc<RefCell<InvariantCheckers>>,
}

impl Watch<Agent> for CheckerObserver {
    fn boot(&mut self, now: Now, durable: &Durable) {
        self.agent_checker
            .boot(now, durable, &mut self.checkers.borrow_mut());
    }

    fn input(&mut self, now: Now, input: &Input<Agent>) {
        self.agent_checker
            .input(now, input, &mut self.checkers.borrow_mut());
    }

    fn action(&mut self, now: Now, action: &Action<Agent>) {
        self.agent_checker
            .action(now, action, &mut self.checkers.borrow_mut());
    }

    fn wake(&mut self, now: Now, wake: Option<Wake>) {
        self.agent_checker
            .wake(now, wake, &mut self.checkers.borrow_mut());
    }
}
