//! Runs cases side by side, and keeps a failure that has another cause from counting against the agent.

use std::sync::Arc;

use record::Micros;
use record::result::Protocol;
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::{OnceCell, Semaphore};
use tokio::task::block_in_place;
use tokio::time::Instant;

use super::bench::{Bench, IGNORES_TEMPO};
use super::probe::{DISTINCT_TEMPO, Probe};
use super::{AgentCase, SuiteEvent, SuiteOptions};
use crate::conformance::outcome::CaseOutcome;
use crate::conformance::{Check, Finding, untested};
use crate::plan::NotStarted;
use crate::process::command::Build;
use crate::process::stalls::{STALL, Stalls, significant_delay};

/// The number of agents that start at the same time.
const STARTS_MAX: usize = 4;

/// The cases of one agent, each with its index in the suite.
type Cases = Vec<(usize, &'static AgentCase)>;

pub(super) struct Runner {
    build: Arc<Build>,
    options: SuiteOptions,
    events: UnboundedSender<SuiteEvent>,
    starts: Arc<Semaphore>,
    pub(super) stalls: Stalls,
    ignores_tempo: OnceCell<Option<bool>>,
}

impl Runner {
    pub(super) fn new(
        build: Arc<Build>,
        options: SuiteOptions,
        events: UnboundedSender<SuiteEvent>,
    ) -> Self {
        Self {
            starts: Arc::new(Semaphore::new(STARTS_MAX)),
            stalls: Stalls::default(),
            ignores_tempo: OnceCell::new(),
            build,
            options,
            events,
        }
    }

    pub(super) async fn bench(&self, only_case: Option<&AgentCase>) -> Result<Bench, NotStarted> {
        let (name, may_update) = (
            only_case.map(|it| it.id),
            only_case.is_none_or(|it| !it.is_generated),
        );
        let build = Arc::clone(&self.build);
        let mut bench =
            Bench::new(name, may_update, build, &self.options, self.events.clone()).await?;
        bench.stalls = self.stalls.clone();
        Ok(bench)
    }

    /// Starts the agents in order. One that has no bench yet has a single case.
    pub(super) async fn run_all(self: Arc<Self>, agents: Vec<(Option<Bench>, Cases)>) {
        let jobs = Arc::new(Semaphore::new(self.options.jobs));
        for (bench, cases) in agents {
            let permit = Arc::clone(&jobs).acquire_owned().await;
            let bench = match bench {
                Some(bench) => Ok(bench),
                None => self.bench(Some(cases[0].1)).await,
            };
            match bench {
                Ok(bench) => {
                    let runner = Arc::clone(&self);
                    tokio::spawn(async move {
                        runner.run(bench, cases).await;
                        drop(permit);
                    });
                }
                Err(NotStarted::Usage(errors) | NotStarted::Preflight(errors)) => {
                    let reason =
                        untested(format!("cannot prepare the case: {}", errors.join("; ")));
                    // The receiver is gone after an interrupt.
                    let _ = self
                        .events
                        .send(SuiteEvent::Ended(cases[0].0, Err(reason).into()));
                }
            }
        }
    }

    async fn run(&self, mut bench: Bench, cases: Cases) {
        for (index, case) in cases {
            let (mut check, has_stalled) = self.attempt(&mut bench, case).await;
            if has_stalled
                && self.build.command.is_some()
                && let Ok(new) = self.bench(Some(case)).await
            {
                discard(std::mem::replace(&mut bench, new));
                (check, _) = self.attempt(&mut bench, case).await;
            }
            if bench.was_silent
                && matches!(check, Err(Finding::Failed { .. }))
                && self.ignores_tempo().await
            {
                check = Err(untested(IGNORES_TEMPO));
            }
            let mut outcome = CaseOutcome::from(check);
            outcome.exchanges = bench.evidence.take(match &outcome.check {
                Err(finding @ Finding::Failed { .. }) => Some(describe(finding)),
                _ => None,
            });
            bench.notify(SuiteEvent::Ended(index, outcome));
        }
        discard(bench);
    }

    /// Also returns whether a stall of the machine may have kept the case from passing.
    async fn attempt(&self, bench: &mut Bench, case: &AgentCase) -> (Check, bool) {
        if self.build.command.is_some() {
            bench.starting = Arc::clone(&self.starts).acquire_owned().await.ok();
        }
        bench.clear();
        let started = Instant::now();
        let check = match (case.check)(bench).await {
            Ok(()) => bench.settle().await,
            finding => finding,
        };
        let undecided = bench.undecided.take();
        let stall = self.stalls.longest_since(started);
        match &check {
            Err(finding) if stall > STALL => {
                let reason = format!(
                    "this machine stalled for {}; repeat the case, or pass --jobs. The stall may have caused this: {}",
                    Micros::from(stall),
                    describe(finding)
                );
                (Err(untested(reason)), true)
            }
            Err(Finding::Failed { .. }) => (check, stall > significant_delay(self.options.tempo)),
            _ => undecided.map_or((check, false), |it| (Err(it), true)),
        }
    }

    /// The timeouts are too short for an agent that runs in real time.
    async fn ignores_tempo(&self) -> bool {
        if self.build.command.is_none()
            || self.options.protocol != Protocol::Pbx
            || self.options.tempo > DISTINCT_TEMPO
        {
            return false;
        }
        let mut probe = Probe {
            build: Arc::clone(&self.build),
            options: self.options.clone(),
        };
        probe.options.listen.set_port(0);
        *self
            .ignores_tempo
            .get_or_init(|| probe.ignores_tempo())
            .await
            == Some(true)
    }
}

fn describe(finding: &Finding) -> String {
    match finding {
        Finding::Failed { expected, received } => {
            format!("expected {expected}; received {received}")
        }
        Finding::Untested { reason } => reason.clone(),
    }
}

/// Ending the agent and removing its directory take time.
fn discard(mut bench: Bench) {
    bench.agent.stop();
    block_in_place(|| drop(bench));
}
