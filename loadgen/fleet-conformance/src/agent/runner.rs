//! Runs cases side by side, and keeps a failure that has another cause from counting against the
//! agent.

use std::sync::Arc;
use std::time::Duration;

use fleet::plan::NotStarted;
use fleet::process::command::Build;
use fleet::process::stalls::{STALL, Stalls, WRITES_PER_STEP, significant_delay, step_delay_max};
use results::Micros;
use results::population::Protocol;
use tokio::runtime::Runtime;
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::{OnceCell, Semaphore};
use tokio::task::block_in_place;
use tokio::time::Instant;

use super::bench::{Bench, IGNORES_TEMPO};
use super::probe::{DISTINCT_TEMPO, Probe};
use super::routine::Routine;
use super::{AgentCase, SuiteEvent, SuiteOptions};
use crate::outcome::CaseOutcome;
use crate::{Check, Finding, untested};

/// The number of agents that start at the same time.
const STARTS_MAX: usize = 4;

/// The cases of one agent, each with its index in the suite.
type Cases = Vec<(usize, &'static AgentCase)>;

pub(super) struct Runner {
    build: Arc<Build>,
    options: SuiteOptions,
    events: UnboundedSender<SuiteEvent>,
    starts: Arc<Semaphore>,
    stalls: Stalls,
    disk_stalls: Stalls,
    ignores_tempo: OnceCell<Option<bool>>,
    usual_routine: OnceCell<Option<Routine>>,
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
            disk_stalls: Stalls::default(),
            ignores_tempo: OnceCell::new(),
            usual_routine: OnceCell::new(),
            build,
            options,
            events,
        }
    }

    pub(super) fn measure_delays(&self, runtime: &Runtime) {
        runtime.spawn(self.stalls.clone().measure());
        // An agent that the user starts may be on another machine.
        if self.build.command.is_some() {
            let directory = self.build.keep.clone().unwrap_or_else(std::env::temp_dir);
            runtime.spawn(self.disk_stalls.clone().measure_disk(directory));
        }
    }

    pub(super) async fn bench(&self, only_case: Option<&AgentCase>) -> Result<Bench, NotStarted> {
        let name = only_case.map(|it| it.id);
        let may_update = only_case.is_none_or(|it| it.may_update);
        self.new_bench(name, may_update, &self.options).await
    }

    async fn new_bench(
        &self,
        name: Option<&str>,
        may_update: bool,
        options: &SuiteOptions,
    ) -> Result<Bench, NotStarted> {
        let build = Arc::clone(&self.build);
        let mut bench = Bench::new(name, may_update, build, options, self.events.clone()).await?;
        bench.stalls = self.stalls.clone();
        bench.disk_stalls = self.disk_stalls.clone();
        Ok(bench)
    }

    /// The routine of an agent that meets no fault. It is measured once, and only if a case asks
    /// for it, since many faults come before an agent has a routine of its own.
    async fn usual_routine(&self) -> Option<&Routine> {
        let measure = async || {
            self.build.command.as_ref()?;
            let mut options = self.options.clone();
            options.listen.set_port(0);
            let bench = self.new_bench(Some("no-fault"), false, &options).await;
            let mut bench = bench.ok()?;
            let routine = bench.undisturbed_routine().await;
            discard(bench);
            routine.ok()
        };
        self.usual_routine.get_or_init(measure).await.as_ref()
    }

    /// Starts the agents in order. One that has no bench yet has a single case.
    pub(super) async fn run_all(self: Arc<Self>, agents: Vec<(Option<Bench>, Cases)>) {
        let jobs = Arc::new(Semaphore::new(self.options.jobs));
        for (bench, cases) in agents {
            let permit = Arc::clone(&jobs).acquire_owned().await;
            let (first_index, first_case) = cases[0];
            let bench = match bench {
                Some(bench) => Ok(bench),
                None => self.bench(Some(first_case)).await,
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
                        .send(SuiteEvent::Ended(first_index, Err(reason).into()));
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
                if let Err(finding) = &check {
                    let message = format!(
                        "repeating {}, because this machine was busy: {}",
                        case.id,
                        describe(finding)
                    );
                    bench.notify(SuiteEvent::Message(message));
                }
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
            Ok(()) => {
                bench
                    .check_return_to_routine(Box::pin(self.usual_routine()))
                    .await
            }
            finding => finding,
        };
        let undecided = bench.undecided.take();
        let delays = Delays {
            timer: self.stalls.longest_since(started),
            processor: bench.take_processor_wait(),
            disk: self.disk_stalls.longest_since(started),
        };
        match (check, undecided) {
            (Ok(()), None) => (Ok(()), false),
            (Ok(()), Some(finding)) => (Err(finding), true),
            (Err(finding), undecided) => {
                let (finding, repeats) = delays.attribute(finding, undecided, self.options.tempo);
                (Err(finding), repeats)
            }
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
        let ignores_tempo = self.ignores_tempo.get_or_init(|| probe.ignores_tempo());
        *ignores_tempo.await == Some(true)
    }
}

/// The longest delays of this machine during a case.
#[derive(Clone, Copy, Default)]
struct Delays {
    timer: Duration,
    /// The agent's wait for a processor between two requests.
    processor: Duration,
    /// The time of [`WRITES_PER_STEP`] durable writes.
    disk: Duration,
}

impl Delays {
    /// Returns the finding to report, and whether the case deserves another attempt.
    fn attribute(
        self,
        finding: Finding,
        undecided: Option<Finding>,
        tempo: f64,
    ) -> (Finding, bool) {
        let overload = if self.timer > STALL {
            Some(format!(
                "this machine stalled for {}",
                Micros::from(self.timer)
            ))
        } else if self.processor > step_delay_max(tempo) {
            Some(format!(
                "the agent waited {} for a processor between two requests",
                Micros::from(self.processor)
            ))
        } else if self.disk > step_delay_max(tempo) {
            Some(format!(
                "this machine took {} for {WRITES_PER_STEP} writes to its disk",
                Micros::from(self.disk)
            ))
        } else {
            None
        };
        let is_delayed = self.timer.max(self.processor).max(self.disk) > significant_delay(tempo);
        let step_failed = match finding {
            Finding::Failed { .. } => true,
            Finding::Untested {
                preparation_failed, ..
            } => preparation_failed,
        };
        match (overload, &finding, undecided) {
            (Some(overload), ..) => {
                let reason = format!(
                    "{overload}; try fewer --jobs or an idle machine. The delay may have caused this: {}",
                    describe(&finding)
                );
                (untested(reason), true)
            }
            (None, Finding::Untested { .. }, Some(undecided)) => (undecided, true),
            (None, ..) => (finding, step_failed && is_delayed),
        }
    }
}

fn describe(finding: &Finding) -> String {
    match finding {
        Finding::Failed { expected, received } => {
            format!("expected {expected}; received {received}")
        }
        Finding::Untested { reason, .. } => reason.clone(),
    }
}

/// Ending the agent and removing its directory take time.
fn discard(mut bench: Bench) {
    bench.agent.stop();
    block_in_place(|| drop(bench));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{failed, precondition};

    /// Whether a failure stands after delays of the timers, the processor and the disk, and whether
    /// its case is repeated.
    fn attribute(delays_ms: [u64; 3], tempo: f64) -> (bool, bool) {
        let [timer, processor, disk] = delays_ms.map(Duration::from_millis);
        let delays = Delays {
            timer,
            processor,
            disk,
        };
        let (finding, repeats) = delays.attribute(failed("`applied`", "a timeout"), None, tempo);
        (matches!(finding, Finding::Failed { .. }), repeats)
    }

    #[test]
    fn a_failure_on_a_quiet_machine_stands_at_once() {
        assert_eq!(attribute([20, 100, 100], 0.05), (true, false));
    }

    #[test]
    fn a_short_delay_earns_another_attempt_and_excuses_nothing() {
        for delays in [[600, 0, 0], [0, 600, 0], [0, 0, 600]] {
            assert_eq!(attribute(delays, 0.05), (true, true));
        }
    }

    #[test]
    fn a_short_delay_repeats_an_untested_case_only_if_its_preparation_failed() {
        let repeats = |finding, disk_ms| {
            let delays = Delays {
                disk: Duration::from_millis(disk_ms),
                ..Delays::default()
            };
            delays.attribute(finding, None, 0.05).1
        };
        let step: Check = Err(failed("`applied`", "a timeout"));
        let unprepared = precondition("applying a document", step).unwrap_err();
        assert!(repeats(unprepared.clone(), 600));
        assert!(!repeats(unprepared, 100));
        assert!(!repeats(untested("it needs --update"), 600));
    }

    #[test]
    fn a_long_delay_leaves_the_case_untested() {
        for delays in [[3_100, 0, 0], [0, 3_100, 0], [0, 0, 3_100]] {
            assert_eq!(attribute(delays, 0.05), (false, true));
        }
    }

    #[test]
    fn an_agent_with_real_timeouts_has_to_bear_longer_waits() {
        assert_eq!(attribute([0, 10_000, 10_000], 1.0), (true, true));
    }
}
