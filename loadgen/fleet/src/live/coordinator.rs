//! Coordinates a live run: one clock, the timeline, a sample each second, and the merged result.
//!
//! The agents run in shards. If a shard is lost, so are its metrics: the run ends, and its result is not evaluated.

mod abort;
mod capacity;
mod end;
mod progress;
mod result;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use agent_core::port::Clock as _;
use agent_core::time::Monotonic;
use agent_drive::SystemClock;
use futures_util::future::join_all;
use protocol::time::Timestamp;
use record::exposition::Exposition;
use record::internal::{Dashboard, RunResult};
use record::timeline::{Step, StepOutcome, StepStatus, Unavailable};
use record::{Decision, Micros, Snapshot};
use scenario::internal::{Action, Scenario};
use tokio::sync::watch;

use self::abort::Interim;
use super::distributed::{Membership, ReportSum, unevaluated};
use super::shard::{Begin, SharedInstant};
use super::shard_handle::ShardHandle;
use super::user_requests::{DashboardRequest, Interrupt};
use crate::metrics::headroom::Headroom;
use crate::metrics::pressure::PressureMeter;
use crate::metrics::report::timeline;
use crate::plan::forecast::arrival_duration;
use crate::setup::options::Options;
use crate::timeline::agenda::{Agenda, DueStep};
use crate::timeline::interpreter::{StepResult, initial_actions};
use crate::usage;
use crate::worker::{WorkerHandle, WorkerLost};

/// How long a shard may take to respond after an immediate interrupt.
const INTERRUPT_TIMEOUT_MS: u64 = 5_000;
/// How far ahead the start is scheduled, so that worker processes learn of it in time.
const START_AHEAD: Duration = Duration::from_millis(200);

/// A step that takes longer, usually because of a slow control adapter, is mentioned in the notes.
const SLOW_STEP: Micros = Micros::from_seconds(3);

/// Drives a live run.
pub(super) struct Coordinator {
    scenario: Arc<Scenario>,
    options: Options,
    clock: SystemClock,
    window: record::micros::Window,
    shards: Vec<ShardHandle>,
    is_split: bool,
    /// The number of shards that have been lost.
    lost_shards: usize,
    notes: Vec<String>,
    /// The highest number of open files among the processes, at the last count.
    files: u64,
    headroom: Headroom,
    pressure: PressureMeter,
    dashboard_request: DashboardRequest,
    interrupted: watch::Receiver<Interrupt>,
    /// The start of the current pause in arrivals.
    paused_since: Option<Micros>,
    /// The time at which the last agent arrives, unless arrivals are paused again.
    last_arrival_at: Micros,
    timeline: Arc<[Step]>,
    unavailable: Unavailable,
    /// The time of the previous CPU sample, and the CPU time in microseconds at that point.
    last_cpu_sample: (Micros, u64),
    /// Updated every second while it has a subscriber.
    pub(super) metrics: watch::Sender<Exposition>,
    pub(super) dashboard: watch::Sender<Dashboard>,
    /// Present if this is one shard of a distributed run.
    pub(super) membership: Option<Membership>,
    /// Whether to stop once the run can no longer pass.
    pub(super) aborts_on_failure: bool,
    /// On shard 0, the other shards' metrics for `aborts_on_failure`.
    interim: ReportSum<Interim>,
    /// Whether this is a capacity search.
    is_searching: bool,
    /// The reason for stopping the run early.
    stop_reason: Option<String>,
}

impl Coordinator {
    pub(super) fn new(
        scenario: Arc<Scenario>,
        options: Options,
        unavailable: Unavailable,
        shards: Vec<ShardHandle>,
        interrupted: watch::Receiver<Interrupt>,
    ) -> Self {
        Self {
            window: scenario.window(),
            clock: SystemClock::start(),
            is_split: shards
                .iter()
                .any(|shard| matches!(shard.agents, WorkerHandle::There(_))),
            shards,
            lost_shards: 0,
            metrics: watch::Sender::default(),
            dashboard: watch::Sender::default(),
            membership: None,
            aborts_on_failure: false,
            interim: ReportSum::default(),
            is_searching: false,
            stop_reason: None,
            notes: Vec::new(),
            files: 0,
            headroom: headroom(&scenario),
            pressure: PressureMeter::default(),
            dashboard_request: DashboardRequest::default(),
            interrupted,
            paused_since: None,
            last_arrival_at: arrival_duration(&scenario).into(),
            timeline: timeline(&scenario, &unavailable).into(),
            unavailable,
            last_cpu_sample: (Micros::ZERO, 0),
            scenario,
            options,
        }
    }

    /// Sets the scenario's first document and sites, where the target can. Returns the first error.
    pub(super) async fn set_up(&mut self) -> Option<String> {
        let mut error = None;
        for action in initial_actions(&self.scenario) {
            if action
                .capability()
                .is_some_and(|it| !self.unavailable.contains_key(&it))
            {
                error = error.or(self.perform(&action).await.why.pop_first());
            }
        }
        error
    }

    pub(super) async fn run(
        mut self,
        snapshot: &watch::Sender<Snapshot>,
        mut dashboard_requests: watch::Receiver<DashboardRequest>,
    ) -> (RunResult, Decision) {
        let started_at = self.begin().await;
        snapshot.send_modify(|snapshot| snapshot.timeline = Arc::clone(&self.timeline));

        let duration = self.scenario.duration;
        let mut interrupted = self.interrupted.clone();
        let scenario = Arc::clone(&self.scenario);
        let mut agenda = Agenda::new(&scenario);
        let mut second = 1;
        let mut due = VecDeque::new();
        while self.lost_shards == 0 && self.stop_reason.is_none() {
            let next_step = agenda.next_at().unwrap_or(duration);
            let next = Duration::from_secs(second).min(next_step).min(duration);
            tokio::select! {
                biased;
                _ = interrupted.wait_for(|interrupt| *interrupt != Interrupt::No) => break,
                () = self.sleep_until(next) => {}
                Ok(()) = dashboard_requests.changed() => {
                    let dashboard_request = dashboard_requests.borrow_and_update().clone();
                    self.apply_dashboard_request(dashboard_request, snapshot).await;
                    continue;
                }
            }
            if next >= duration {
                break;
            }
            due.extend(agenda.take_due(next));
            if !due.is_empty() {
                self.perform_due_steps(&mut due, snapshot).await;
                // Seconds that passed during slow control calls cannot be sampled any more.
                second = second.max(Duration::from(self.now()).as_secs());
            }
            if next >= Duration::from_secs(second) {
                self.publish_snapshot(second, snapshot).await;
                second += 1;
                match self.membership.as_ref().and_then(Membership::peers) {
                    None => {
                        let latest = snapshot.borrow();
                        due.extend(agenda.take_satisfied(&latest.gauges, &latest.account));
                    }
                    Some(peers) => {
                        due.extend(agenda.take_selected(&peers.met));
                        self.stop_reason = self.stop_reason.take().or(peers.stop);
                    }
                }
                self.perform_due_steps(&mut due, snapshot).await;
            }
        }

        self.window = self.window_so_far(self.now());
        self.end().await;
        let mut result = self.result(started_at).await;
        let decision = match &result.shard {
            None => scenario.evaluate(&mut result),
            Some(_) => unevaluated(&result),
        };
        (result, decision)
    }

    /// Performs the due steps in order, up to one that must wait for another shard.
    async fn perform_due_steps(
        &mut self,
        due: &mut VecDeque<DueStep<'_>>,
        snapshot: &watch::Sender<Snapshot>,
    ) {
        while let Some((number, action)) = due.pop_front() {
            if self.timeline[number].became == StepStatus::LeftOut {
                continue;
            }
            if self
                .membership
                .as_ref()
                .is_some_and(|it| it.must_wait(number, action))
            {
                return due.push_front((number, action));
            }
            let started_at = self.now();
            let outcome = self.perform(action).await;
            if outcome.at.since(started_at) > SLOW_STEP {
                self.notes.push(format!(
                    "this step took {}, and later steps waited for it: {}",
                    outcome.at.since(started_at),
                    action.text()
                ));
            }
            Arc::make_mut(&mut self.timeline)[number].became = StepStatus::Done(outcome);
            snapshot.send_modify(|snapshot| snapshot.timeline = Arc::clone(&self.timeline));
        }
    }

    /// Starts all shards at the same instant.
    async fn begin(&mut self) -> Timestamp {
        let ahead = match (&self.membership, self.is_split) {
            (Some(membership), _) => membership.time_to_start().unwrap_or_default(),
            (None, true) => START_AHEAD,
            (None, false) => Duration::ZERO,
        };
        let at = SharedInstant::after(ahead);
        self.clock = SystemClock::starting_at(at.instant());
        self.broadcast(async |shard| shard.agents.send(Begin { at }).await)
            .await;
        let started_at = wall_time(self.clock);
        self.start_cpu_samples().await;
        started_at
    }

    /// Sends a request to all shards concurrently, and removes the shards that are lost.
    async fn broadcast<T>(
        &mut self,
        request: impl AsyncFn(&mut ShardHandle) -> Result<T, WorkerLost>,
    ) -> Vec<T> {
        let mut responses = Vec::new();
        let results = self.shards.iter_mut().enumerate().map(|(number, shard)| {
            let (mut interrupted, clock) = (self.interrupted.clone(), self.clock);
            let deadline = async move {
                match interrupted.wait_for(|interrupt| *interrupt == Interrupt::AtOnce).await {
                    Ok(_) => {
                        let until = clock.now().monotonic.plus_ms(INTERRUPT_TIMEOUT_MS);
                        clock.sleep_until(until).await;
                    }
                    Err(_) => std::future::pending().await,
                }
            };
            let pending = request(shard);
            async move {
                tokio::select! {
                    biased;
                    response = pending => response,
                    () = deadline => Err(WorkerLost::in_shard(number, "it did not respond immediately")),
                }
            }
        });
        let results = join_all(results).await;
        let mut results = results.into_iter();
        self.shards.retain(|_| match results.next() {
            Some(Ok(response)) => {
                responses.push(response);
                true
            }
            Some(Err(lost)) => {
                self.notes.push(lost.to_string());
                self.lost_shards += 1;
                false
            }
            None => true,
        });
        responses
    }

    /// The number of agents on this machine.
    fn own_agents(&self) -> u64 {
        let membership = self.membership.as_ref();
        membership.map_or(self.scenario.agents(), |it| it.agents)
    }

    /// The measurement window, cut off at `at`, so that rates exclude time in which no request was
    /// due.
    fn window_so_far(&self, at: Micros) -> record::micros::Window {
        record::micros::Window {
            until: at.max(self.window.from).min(self.window.until),
            ..self.window
        }
    }

    async fn sleep_until(&self, offset: Duration) {
        let ms = u64::try_from(offset.as_millis()).unwrap_or(u64::MAX);
        self.clock.sleep_until(Monotonic::from_ms(ms)).await;
    }

    fn now(&self) -> Micros {
        Micros::from_ms(self.clock.now().monotonic.as_ms())
    }

    /// Performs an action in every shard. `number` is its index in the timeline, if it comes from there.
    async fn perform(&mut self, action: &Action) -> StepOutcome {
        let (scenario, clock) = (Arc::clone(&self.scenario), self.clock);
        let results = self
            .broadcast(async |shard| shard.perform(&scenario, action, clock).await)
            .await;
        let outcome = StepResult::combine(self.now(), &results);
        self.notes.extend(
            outcome
                .why
                .first()
                .map(|reason| format!("timeline: {reason}")),
        );
        outcome
    }
}

/// The generator's resource limits, with no usage recorded yet.
fn headroom(scenario: &Scenario) -> Headroom {
    let host = usage::host_info();
    let mut headroom = Headroom::default();
    headroom.cores.limit = host.cpus.into();
    headroom.files.limit = usage::files_limit();
    headroom.memory_bytes.limit = host.memory_bytes;
    headroom.lateness.limit = Some(scenario.generator.lateness_p99_at_most.into());
    headroom
}

fn wall_time(clock: SystemClock) -> Timestamp {
    Timestamp::from_unix_ms(clock.now().wall.unix_ms())
}
