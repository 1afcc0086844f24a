//! Fleets in virtual time, as `loadgen sim` runs them: counted, refereed and judged, on one thread.
//!
//! What the referees take is told by two simulations with nothing else around them, one with and one without; what it takes to
//! decide about faults by a single one, in which there are rules and none in turns.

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
use fleet::virtual_time::{Options, Processors, Progress, Simulated, Wire, simulate};
use fleet_sim::invariants::{AgentMonitor, Context, InvariantCheckers};
use fleet_sim::simulation::{NodeSpec, Nodes, Settings, Simulation, release_keys};
use protocol::endpoint::Endpoint;
use record::counters::RequestCounters;
use record::{Exit, Outcome};
use scenario::expect::Expected;
use scenario::fault::Injection;
use scenario::{Arrival, InvariantSet as Owed};

use crate::machine::{Tree, process_cpu_seconds, uptime_seconds};
use crate::runs::calm;
use crate::{Figures, example, signatures};

const AGENTS: u64 = 1_000;
const HOUR: Duration = Duration::from_hours(1);
/// How long those simulations are.
const WATCHED: Duration = Duration::from_hours(4);
/// A portal's rules in a bad hour.
const RULES: usize = 20;
/// How often there are rules and none.
const TURNS: usize = 16;
const TURN: Duration = Duration::from_mins(15);

/// Six hours of a thousand agents on the signed wire, compared with the signatures alone.
pub(crate) fn signed() -> Result<Figures> {
    let before = signatures::measure();
    let run = run(AGENTS, 6 * HOUR, Wire::Signed)?;
    let after = signatures::measure();
    let signature_us = |name| (before[name] + after[name]) / 2.0;
    let both_us = signature_us("fleet_sign_us") + signature_us("verify_strict_us");
    let sync_us = run.cpu_seconds * 1e6 / run.syncs();
    Ok([("times_signatures", sync_us / both_us)].into())
}

/// An hour of a hundred thousand agents.
pub(crate) fn hour() -> Result<Figures> {
    run(100 * AGENTS, HOUR, Wire::Typed)?;
    let resident_mib = rss_bytes_peak() as f64 / f64::from(1 << 20);
    Ok([("resident_mib", resident_mib)].into())
}

/// A run that is over.
struct Run {
    cpu_seconds: f64,
    account: RequestCounters,
}

impl Run {
    fn syncs(&self) -> f64 {
        self.account.endpoint(Endpoint::Sync).ended[Outcome::Ok] as f64
    }
}

/// A fleet at its own pace, to which nothing happens but syncs.
fn run(agents: u64, duration: Duration, wire: Wire) -> Result<Run> {
    let over = Duration::from_secs(30);
    let mut scenario = calm(agents, Arrival::Ramp { over }, 1.0)?;
    (scenario.duration, scenario.warm_up) = (duration, 2 * over);
    scenario.referees = Owed::Default;
    let is_of_calm = |expected: &Expected| {
        matches!(expected, Expected::Enrolled { .. } | Expected::Share { .. })
    };
    scenario.expect.retain(|it| is_of_calm(&it.expected));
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
    let Simulated {
        result, decision, ..
    } = simulated.map_err(|not_started| match not_started {
        NotStarted::Usage(why) | NotStarted::Preflight(why) => anyhow!(why.join("; ")),
    })?;
    ensure!(decision.exit == Exit::Held, "{}", decision.reason);
    let run = Run {
        cpu_seconds,
        account: result.account,
    };
    // One every 30 s, but for the first minutes.
    let due = agents * (duration.as_secs() / 30 - 4);
    ensure!(
        run.syncs() >= due as f64,
        "{} syncs are too few",
        run.syncs()
    );
    Ok(run)
}

/// Two seeds of a shipped scenario at once, by the program: how much of two processors they leave idle.
pub(crate) fn seeds(loadgen: &str) -> Result<Figures> {
    let cpu_seconds = || Tree::of(std::process::id()).map(|tree| tree.cpu_seconds);
    let (before, began) = (cpu_seconds()?, uptime_seconds());
    let words = ["sim", "steady", "--seeds", "1..2", "--duration", "1h"];
    let status = Command::new(Path::new(loadgen))
        .args(words)
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .status()
        .with_context(|| format!("start {loadgen}"))?;
    ensure!(status.success(), "`loadgen {}`: {status}", words.join(" "));
    let both = 2.0 * (uptime_seconds() - began);
    let idle = 1.0 - (cpu_seconds()? - before) / both;
    Ok([("idle_percent", 100.0 * idle)].into())
}

/// What the referees take of a typed run.
pub(crate) fn referees() -> Result<Figures> {
    let without = spend(&mut fleet(|_, _| Unwatched)?, WATCHED)?;
    let settings = Settings::new(1);
    let context = Context {
        release_keys: Arc::new(release_keys(&settings.portal())),
        canaries: Arc::from(["a secret that is in no text".to_owned()]),
    };
    let referees = Rc::new(RefCell::new(InvariantCheckers::new(context)));
    let mut watched = fleet(|cluster, member| {
        let (node, limits) = (&member.facts.config.node_name, &member.facts.limits);
        let seat = (referees.borrow_mut()).admit(node.clone(), cluster, Arc::clone(limits));
        Watched {
            seat: AgentMonitor::new(seat),
            referees: Rc::clone(&referees),
        }
    })?;
    let with = spend(&mut watched, WATCHED)?;
    let taken = with.cpu_seconds - without.cpu_seconds;
    Ok([
        ("share_percent", 100.0 * taken / with.cpu_seconds),
        ("sync_us", taken * 1e6 / with.requests),
    ]
    .into())
}

/// What it takes to decide about faults: each of the rules is meant for every request, and strikes none.
pub(crate) fn faults() -> Result<Figures> {
    let rules: Result<Vec<Injection>> = (0..RULES)
        .map(|number| {
            let text = format!(
                "name = \"rule-{number}\"\nfault.reset = \"after\"\nlasts = \"until_cleared\"\n\
                 when = {{ endpoint = \"sync\", node = \"sim-*\", probability = 1e-12 }}"
            );
            Injection::parse("rule", &text).map_err(|mistakes| anyhow!("{mistakes}"))
        })
        .collect();
    let rules = rules?;
    let mut simulation = fleet(|_, _| Unwatched)?;
    // All have come by then.
    spend(&mut simulation, HOUR)?;
    let mut taken_us = Vec::new();
    for _ in 0..TURNS {
        let without = spend(&mut simulation, TURN)?;
        for rule in &rules {
            simulation.control().add_fault(&rule.written)?;
        }
        let with = spend(&mut simulation, TURN)?;
        simulation.control().clear_faults();
        taken_us.push(with.request_us() - without.request_us());
    }
    taken_us.sort_by(f64::total_cmp);
    Ok([("request_us", taken_us[TURNS / 2])].into())
}

/// What a while of a simulation has taken.
struct Spent {
    cpu_seconds: f64,
    requests: f64,
}

impl Spent {
    fn request_us(&self) -> f64 {
        self.cpu_seconds * 1e6 / self.requests
    }
}

/// A thousand agents with nothing around their simulation but who watches them.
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

/// Lets so much time pass.
fn spend<W: Watch<Agent>>(simulation: &mut Simulation<Vec<W>>, time: Duration) -> Result<Spent> {
    let requests = |simulation: &Simulation<Vec<W>>| {
        let answers = simulation.control().counters().answers;
        ensure!(
            answers.iter().all(|line| line.code.is_none()),
            "something was refused"
        );
        Ok(answers.iter().map(|line| line.count as f64).sum::<f64>())
    };
    let (requests_before, cpu_before) = (requests(simulation)?, process_cpu_seconds());
    let until = simulation.now().plus_ms(u64::try_from(time.as_millis())?);
    simulation.run_until(until)?;
    let cpu_seconds = process_cpu_seconds() - cpu_before;
    Ok(Spent {
        cpu_seconds,
        requests: requests(simulation)? - requests_before,
    })
}

/// An agent's way to its referees.
struct Watched {
    seat: AgentMonitor,
    referees: Rc<RefCell<InvariantCheckers>>,
}

impl Watch<Agent> for Watched {
    fn boot(&mut self, now: Now, durable: &Durable) {
        self.seat
            .boot(now, durable, &mut self.referees.borrow_mut());
    }

    fn input(&mut self, now: Now, input: &Input<Agent>) {
        self.seat.input(now, input, &mut self.referees.borrow_mut());
    }

    fn action(&mut self, now: Now, action: &Action<Agent>) {
        self.seat
            .action(now, action, &mut self.referees.borrow_mut());
    }

    fn wake(&mut self, now: Now, wake: Option<Wake>) {
        self.seat.wake(now, wake, &mut self.referees.borrow_mut());
    }
}
