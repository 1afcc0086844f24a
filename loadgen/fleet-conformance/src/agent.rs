//! Checks an agent process against its obligations in `docs/rules.md`.
//!
//! A case provokes a rule and waits for the reaction. Meanwhile the monitor checks every request,
//! and any violation fails the case. Afterwards, the agent has to return to its routine. With a
//! command, each case has a portal and a process of its own. An agent that the user starts goes
//! through them in turn.
//!
//! Each fault's parameters are also tried at their edges, such as the first and last byte of a
//! response and the first and last status of each class. No operation that works without a node has
//! ten events, so no case takes an event number across a digit boundary.

mod bench;
mod catalog;
mod check_in;
mod connections;
mod cycles;
mod documents;
mod endurance;
mod enrollment;
mod evidence;
mod faults;
mod neighbour;
mod operations;
pub(crate) mod probe;
mod reports;
mod responses;
mod routine;
mod runner;
mod secrets;
mod services;
mod signing_times;
mod statistics;
mod stored;
mod timing;

use std::net::SocketAddr;
use std::sync::{Arc, LazyLock};

use fleet::panics::{self, PanicLog};
use fleet::plan::{NotStarted, preflight_failed};
use fleet::process::command::BuildOptions;
use futures_util::future::BoxFuture;
use protocol::dialect::{Dialect, Message};
use results::population::Protocol;
use tokio::runtime::Runtime;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

use self::bench::Bench;
use self::runner::Runner;
use super::outcome::CaseOutcome;
use super::{Basis, Check};

/// The ports, connections, pipes and log of one agent, with a margin.
const FILES_PER_CASE: u64 = 20;

/// One obligation of an agent.
pub struct AgentCase {
    pub id: &'static str,
    pub basis: Basis,
    pub rule: &'static str,
    pub summary: &'static str,
    /// Derived from the fault catalogue or the message schema. Most such cases need an agent of
    /// their own.
    pub is_generated: bool,
    /// Whether the agent needs its own copy of its binary.
    may_update: bool,
    check: &'static (dyn Fn(&mut Bench) -> BoxFuture<'_, Check> + Sync),
}

impl AgentCase {
    /// The case lives as long as the process.
    fn generated(
        id: String,
        (basis, rule): (Basis, &'static str),
        summary: String,
        check: impl Fn(&mut Bench) -> BoxFuture<'_, Check> + Sync + 'static,
    ) -> Self {
        Self {
            id: id.leak(),
            basis,
            rule,
            summary: summary.leak(),
            is_generated: true,
            may_update: false,
            check: Box::leak(Box::new(check)),
        }
    }
}

/// Declares a module's `CASES`. Each check gets the bench as its first argument.
macro_rules! cases {
    ($($id:literal, $basis:ident, $rule:literal, $summary:literal => $check:ident($($argument:expr),*);)*) => {
        pub(super) const CASES: &[super::AgentCase] = &[$(super::AgentCase {
            id: $id,
            basis: super::Basis::$basis,
            rule: $rule,
            summary: $summary,
            is_generated: false,
            may_update: true,
            check: &|bench| Box::pin($check(bench, $($argument),*)),
        }),*];
    };
}
use cases;

pub fn agent_cases(protocol: Protocol) -> Vec<&'static AgentCase> {
    static SECRETS: LazyLock<Vec<AgentCase>> = LazyLock::new(secrets::cases);
    static SERVICES: LazyLock<Vec<AgentCase>> = LazyLock::new(services::cases);
    static PBX_FAULTS: LazyLock<Vec<AgentCase>> = LazyLock::new(|| catalog::cases(Protocol::Pbx));
    static FIRST_RUN: LazyLock<Vec<AgentCase>> = LazyLock::new(check_in::first_run_cases);
    static CHECK_IN_FAULTS: LazyLock<Vec<AgentCase>> =
        LazyLock::new(|| catalog::cases(Protocol::CheckIn));

    let groups: &[&[AgentCase]] = match protocol {
        Protocol::Pbx => &[
            enrollment::CASES,
            timing::CASES,
            documents::CASES,
            operations::CASES,
            reports::CASES,
            responses::CASES,
            endurance::CASES,
            stored::CASES,
            services::CASES,
            &SECRETS,
            &SERVICES,
            &PBX_FAULTS,
        ],
        Protocol::CheckIn => &[check_in::CASES, &FIRST_RUN, &CHECK_IN_FAULTS],
    };
    let mut cases: Vec<_> = groups.iter().copied().flatten().collect();
    cases.sort_by_key(|case| case.basis == Basis::Project);
    cases
}

/// The obligations that requests cannot show.
pub fn not_covered(protocol: Protocol) -> &'static str {
    match protocol {
        Protocol::Pbx => {
            "everything on the node, such as files, add-ons, leadership, k3s restarts, snapshots, upgrades and rollbacks"
        }
        Protocol::CheckIn => {
            "everything on the host, such as rendered files, reloads, rollbacks, mail and the timer"
        }
    }
}

#[derive(Clone)]
pub struct SuiteOptions {
    pub protocol: Protocol,
    pub tempo: f64,
    pub listen: SocketAddr,
    pub dialect: Dialect,
    /// The number of cases that run at once.
    pub jobs: usize,
}

pub enum SuiteEvent {
    /// Progress, or an instruction for the user who starts the agent.
    Message(String),
    /// The case at this index has ended.
    Ended(usize, CaseOutcome),
}

/// Cases in progress. Dropping it ends their processes.
pub struct AgentSuite {
    pub events: UnboundedReceiver<SuiteEvent>,
    panics: PanicLog,
    _runtime: Runtime,
}

impl AgentSuite {
    pub fn start(
        build: BuildOptions,
        options: &SuiteOptions,
        cases: &[&'static AgentCase],
    ) -> Result<Self, NotStarted> {
        check_omissions(&options.dialect)?;
        let build = Arc::new(build.load(options.protocol)?);

        let files = fleet::usage::raise_files_limit();
        let panics = PanicLog::default();
        let _attachment = panics.attach_temporarily();
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .on_thread_start(panics::inherit())
            .enable_all()
            .build()
            .map_err(preflight_failed)?;

        let (sender, events) = unbounded_channel();
        let mut cases: Vec<_> = cases.iter().copied().enumerate().collect();
        cases.sort_by_key(|(_, case)| case.id == responses::LAST);
        let per_agent = match build.command {
            Some(_) => 1,
            None => cases.len().max(1),
        };
        let mut options = options.clone();
        let jobs_max = (files / FILES_PER_CASE).saturating_sub(2).max(1) as usize;
        if options.jobs.min(cases.len() / per_agent) > jobs_max {
            options.jobs = jobs_max;
            let _ = sender.send(SuiteEvent::Message(format!(
                "the limit of {files} open files allows only {jobs_max} at a time; raise it with `ulimit -n`"
            )));
        }

        let runner = Arc::new(Runner::new(build, options.clone(), sender));
        // The first benches show a wrong option before any agent starts. The others open no files
        // before their turn.
        let benches = cases.chunks(per_agent).enumerate().map(|(index, cases)| {
            let only_case = match cases {
                [(_, case)] => Some(*case),
                _ => None,
            };
            let bench = (index < options.jobs).then(|| runtime.block_on(runner.bench(only_case)));
            Ok((bench.transpose()?, cases.to_vec()))
        });
        let benches = benches.collect::<Result<Vec<_>, NotStarted>>()?;

        runtime.spawn(Arc::clone(&runner).run_all(benches));
        runner.measure_delays(&runtime);
        Ok(Self {
            events,
            panics,
            _runtime: runtime,
        })
    }

    /// The panics of the suite's own tasks so far. After one, no outcome can be trusted.
    pub fn panics(&self) -> Vec<results::run::Panic> {
        self.panics.redacted()
    }
}

/// The fields that no check of an agent reads.
const UNCHECKED_FIELDS: [&str; 4] = ["problems", "boot.entry", "k3s.version", "events[].log_tail"];

/// The checks would read a substitute for an omitted field, and blame the agent for it.
fn check_omissions(dialect: &Dialect) -> Result<(), NotStarted> {
    let omitted = Message::ALL
        .iter()
        .flat_map(|it| dialect.omitted_fields(*it));
    let needed: Vec<&str> = omitted
        .map(String::as_str)
        .filter(|it| !UNCHECKED_FIELDS.contains(it))
        .collect();
    if needed.is_empty() {
        return Ok(());
    }
    Err(NotStarted::Usage(vec![format!(
        "--dialect: the checks of an agent need fields that the dialect omits: {}; for this check, give the agent and loadgen a \
         dialect that sends them",
        needed.join(", ")
    )]))
}
