//! Coordinates a live run: one clock, the timeline, a sample each second, and the merged result.
//!
//! The agents run in shards. If a shard is lost, so are its metrics: the run ends, and its result
//! is not evaluated.

mod abort;
mod capacity;
mod commands;
mod end;
mod manager;
mod progress;
mod request_file;
mod result;
mod steps;

use std::collections::BTreeSet;
use std::panic::AssertUnwindSafe;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use self::commands::Commands;
use crate::metrics::GRACE;
use crate::metrics::headroom::Headroom;
use crate::metrics::pressure::PressureMeter;
use crate::metrics::report::timeline;
use crate::panics::PanicLog;
use crate::plan::forecast::arrival_duration;
use crate::setup::host_addresses::ManagerAccess;
use crate::setup::options::Options;
use crate::timeline::agenda::Agenda;
use crate::timeline::interpreter::{StepResult, initial_actions};
use crate::usage;
use crate::worker::{Command, WorkerLost};
use agent_core::port::Clock as _;
use agent_drive::SystemClock;
use futures_util::FutureExt as _;
use futures_util::future::{LocalBoxFuture, join_all};
use protocol::time::Timestamp;
use results::exposition::Exposition;
use results::run::CommandRun;
use results::run::{GeneratorStatus, Step, StepOutcome, StepSpan, Unavailable};
use results::snapshot::Snapshot;
use results::{Dashboard, Decision, Micros, ProgressPeriod, RunResult};
use scenario::Scenario;
use scenario::timeline::Action;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::sync::watch;

use self::abort::Interim;
use self::progress::CpuSample;
use self::request_file::OpenRequestFile;
use self::steps::StepQueue;
use super::agent::sleep_until_offset;
use super::distributed::{Membership, ReportSum};
use super::shard::{Shard, ShardCommand};
use super::shard_handle::ShardHandle;
use super::user_requests::{DashboardRequest, FaultRequest, Interrupt};
use crate::live::shard::lifecycle::{Begin, SharedInstant};

/// How long a shard may take to respond after an immediate interrupt.
const INTERRUPT_TIMEOUT_MS: u64 = 5_000;
/// How far ahead the start is scheduled, so that worker processes learn of it in time.
const START_AHEAD: Duration = Duration::from_millis(200);

/// Drives a live run.
pub(super) struct Coordinator {
    scenario: Arc<Scenario>,
    options: Options,
    clock: SystemClock,
    window: results::Window,
    shards: Vec<ShardHandle>,
    is_split: bool,
    /// How often a shard was lost or missing from a sum. The first time ends the run.
    lost_shards: usize,
    notes: Vec<String>,
    /// The highest number of open files among the processes, at the last count.
    files: u64,
    headroom: Headroom,
    pressure: PressureMeter,
    generator: GeneratorStatus,
    dashboard_request: DashboardRequest,
    interrupted: watch::Receiver<Interrupt>,
    /// The start of the current pause in arrivals.
    paused_since: Option<Micros>,
    /// The time at which the last agent arrives, unless arrivals are paused again.
    last_arrival_at: Micros,
    timeline: Arc<[Step]>,
    step_spans: Vec<StepSpan>,
    cancelled_steps: BTreeSet<usize>,
    unavailable: Unavailable,
    pub(super) panics: PanicLog,
    /// The requests that no progress line has covered yet.
    pub(super) progress_period: watch::Sender<ProgressPeriod>,
    last_cpu_sample: CpuSample,
    pub(super) snapshot: watch::Sender<Snapshot>,
    /// Updated every second while it has a subscriber.
    pub(super) metrics: watch::Sender<Exposition>,
    pub(super) dashboard: watch::Sender<Dashboard>,
    /// The run's clock, once it is set.
    pub(super) started_clock: watch::Sender<Option<SystemClock>>,
    /// The series that `--observe` has read so far.
    pub(super) observed: crate::live::observer::Observed,
    /// Present if this is one shard of a distributed run.
    pub(super) membership: Option<Membership>,
    /// Whether to stop once the run can no longer pass.
    aborts_on_failure: bool,
    /// On shard 0, the other shards' metrics for `aborts_on_failure`.
    interim: ReportSum<Interim>,
    /// Whether this is a capacity search.
    is_searching: bool,
    /// The reason for stopping the run early.
    stop_reason: Option<String>,
    /// Present if the target is an external Manager.
    manager: Option<ManagerAccess>,
    /// Where to write a row for each request, if anywhere.
    pub(super) request_file_path: Option<PathBuf>,
    request_file: Option<OpenRequestFile>,
}

impl Coordinator {
    pub(super) fn new(
        scenario: Arc<Scenario>,
        options: Options,
        unavailable: Unavailable,
        shards: Vec<ShardHandle>,
        interrupted: watch::Receiver<Interrupt>,
        panics: PanicLog,
    ) -> Self {
        Self {
            window: scenario.window(),
            clock: SystemClock::start(),
            is_split: shards.iter().any(|shard| shard.agents.is_process()),
            shards,
            lost_shards: 0,
            snapshot: watch::Sender::default(),
            metrics: watch::Sender::default(),
            dashboard: watch::Sender::default(),
            started_clock: watch::Sender::default(),
            observed: crate::live::observer::Observed::default(),
            membership: None,
            aborts_on_failure: false,
            interim: ReportSum::default(),
            is_searching: false,
            stop_reason: None,
            manager: None,
            request_file_path: None,
            request_file: None,
            notes: Vec::new(),
            files: 0,
            headroom: headroom(&scenario),
            pressure: PressureMeter::default(),
            generator: GeneratorStatus::default(),
            dashboard_request: DashboardRequest::default(),
            interrupted,
            paused_since: None,
            last_arrival_at: arrival_duration(&scenario).into(),
            timeline: timeline(&scenario, &unavailable).into(),
            step_spans: Vec::new(),
            cancelled_steps: BTreeSet::new(),
            unavailable,
            panics,
            progress_period: watch::Sender::default(),
            last_cpu_sample: CpuSample::default(),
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
        dashboard_requests: watch::Receiver<DashboardRequest>,
        fault_requests: UnboundedReceiver<FaultRequest>,
    ) -> (RunResult, Decision) {
        let started_at = self.begin().await;
        self.publish_timeline();

        let mut commands = Commands::new();
        let steps = self.follow_timeline(&mut commands, dashboard_requests, fault_requests);
        let mut steps = steps.await;
        let scenario = Arc::clone(&self.scenario);

        steps.cancel();
        let ended_at = self.now();
        self.window = self.window_so_far(ended_at);
        steps.beside(self.end()).await;
        self.end_steps(steps, ended_at + GRACE.into()).await;
        self.stop_unfinished_commands(&mut commands, ended_at).await;
        self.wait_for_last_reads(ended_at).await;
        let mut result = self.result(started_at).await;
        // The result may need a portal that a command has started.
        commands.stop_all().await;
        let decision = match &result.shard {
            None => verdict::evaluate(&scenario, &mut result),
            Some(_) => verdict::Ending::Shard(&result).decide(),
        };
        (result, decision)
    }

    /// Samples the fleet and performs the steps until the run must end. Returns the steps that are
    /// due and unfinished.
    async fn follow_timeline(
        &mut self,
        commands: &mut Commands,
        mut dashboard_requests: watch::Receiver<DashboardRequest>,
        mut fault_requests: UnboundedReceiver<FaultRequest>,
    ) -> StepQueue {
        let duration = self.scenario.duration;
        let mut interrupted = self.interrupted.clone();
        let mut agenda = Agenda::new(&self.scenario);
        let mut steps = StepQueue::default();
        let mut second = 1;

        while self.lost_shards == 0 && self.stop_reason.is_none() && !self.is_interrupted() {
            self.start_next_step(&mut steps);
            let next_step = agenda.next_at().unwrap_or(duration);
            let next = Duration::from_secs(second).min(next_step).min(duration);
            let wake_at = next.max(steps.head_start_until());
            tokio::select! {
                biased;
                _ = interrupted.wait_for(|interrupt| *interrupt != Interrupt::No) => break,
                () = steps.finished() => {
                    if let Some(step) = self.record_step(&mut steps) {
                        self.start_command(step, commands);
                    }
                    continue;
                }
                Some(exit) = commands.next_exit() => {
                    steps.beside(self.handle_exit(exit)).await;
                    continue;
                }
                () = self.sleep_until(wake_at) => {}
                Ok(()) = dashboard_requests.changed() => {
                    let request = dashboard_requests.borrow_and_update().clone();
                    steps.beside(self.apply_dashboard_request(request)).await;
                    continue;
                }
                Some(FaultRequest { change, response }) = fault_requests.recv() => {
                    let changed = steps.beside(self.change_faults(&change, &mut agenda));
                    // The change stays if the dashboard has gone.
                    let _ = response.send(changed.await);
                    continue;
                }
            }

            if next >= duration {
                break;
            }
            if next == next_step {
                steps.push(agenda.take_due(next), self.now());
                continue;
            }

            steps.beside(self.publish_snapshot(second)).await;
            if agenda.has_waiting_steps() {
                let ends = CommandRun::ends_in(&self.timeline);
                steps.push(agenda.take_after_commands(&ends, next), self.now());
            }
            second += 1;
            let satisfied = match self.membership.as_ref().and_then(Membership::peers) {
                None => {
                    let latest = self.snapshot.borrow();
                    let unfinished = steps.first_unfinished();
                    agenda.take_satisfied_before(unfinished, &latest.gauges, &latest.account)
                }
                Some(peers) => {
                    self.stop_reason = self.stop_reason.take().or(peers.stop);
                    agenda.take_selected(&peers.met)
                }
            };
            steps.push(satisfied, self.now());
        }
        steps
    }

    fn publish_timeline(&self) {
        self.snapshot
            .send_modify(|snapshot| snapshot.timeline = Arc::clone(&self.timeline));
    }

    fn is_interrupted(&self) -> bool {
        *self.interrupted.borrow() != Interrupt::No
    }

    /// Starts all shards at the same instant.
    async fn begin(&mut self) -> Timestamp {
        self.prepare_request_file().await;
        self.move_command_times(None).await;
        let ahead = match (&self.membership, self.is_split) {
            (Some(membership), _) => membership.time_to_start().unwrap_or_default(),
            (None, true) => START_AHEAD,
            (None, false) => Duration::ZERO,
        };
        let at = SharedInstant::after(ahead);
        self.clock = SystemClock::starting_at(at.instant());
        self.started_clock.send_replace(Some(self.clock));
        // Opened before `Begin`, so that it counts a shard that is lost from then on.
        self.open_request_file(at, start_time(self.clock));
        self.send_to_all(Begin { at }).await;
        self.start_cpu_samples().await;
        start_time(self.clock)
    }

    /// Sends a command to the agents of every shard, and returns the responses of those that are
    /// not lost.
    async fn send_to_all<C: Command<Shard> + Clone>(&mut self, command: C) -> Vec<C::Response>
    where
        ShardCommand: From<C>,
    {
        self.broadcast(async |shard| shard.agents.send(command.clone()).await)
            .await
    }

    /// Sends a request to all shards concurrently, and removes the shards that are lost.
    async fn broadcast<T>(
        &mut self,
        request: impl AsyncFn(&mut ShardHandle) -> Result<T, WorkerLost>,
    ) -> Vec<T> {
        let request = &request;
        let mut responses = Vec::new();
        responses.resize_with(self.shards.len(), || None);
        let mut pending = Vec::new();
        for (shard, response) in self.shards.iter_mut().zip(&mut responses) {
            let number = shard.number;
            // Boxed, so that the waiting is compiled once instead of for each caller.
            let exchange = Box::pin(async move {
                *response = Some(request(shard).await?);
                Ok(())
            });
            pending.push(wait_for_shard(
                number,
                exchange,
                self.interrupted.clone(),
                self.clock,
            ));
        }
        let results = join_all(pending).await;
        self.remove_lost_shards(results);
        responses.into_iter().flatten().collect()
    }

    /// Takes one result for each shard, in order.
    fn remove_lost_shards(&mut self, results: Vec<Result<(), WorkerLost>>) {
        let mut results = results.into_iter();
        self.shards.retain(|_| match results.next() {
            Some(Err(lost)) => {
                self.notes.push(lost.to_string());
                self.lost_shards += 1;
                false
            }
            Some(Ok(())) | None => true,
        });
    }

    /// The number of agents on this machine.
    fn own_agents(&self) -> u64 {
        let membership = self.membership.as_ref();
        membership.map_or(self.scenario.agents(), |it| it.agents)
    }

    /// The measurement window, cut off at `at`, so that rates exclude time in which no request was
    /// due.
    fn window_so_far(&self, at: Micros) -> results::Window {
        results::Window {
            until: at.max(self.window.from).min(self.window.until),
            ..self.window
        }
    }

    async fn sleep_until(&self, offset: Duration) {
        sleep_until_offset(self.clock, offset).await;
    }

    fn now(&self) -> Micros {
        elapsed(self.clock)
    }

    /// Performs an action that is not part of the timeline in every shard, and waits for it.
    async fn perform(&mut self, action: &Action) -> StepOutcome {
        let scenario = Arc::clone(&self.scenario);
        let clock = self.clock;
        let results = self
            .broadcast(async |shard| shard.perform(&scenario, action, None, clock).await)
            .await;
        let outcome = StepResult::combine(self.now(), &results);
        self.record_rejection(&outcome);
        outcome
    }

    fn record_rejection(&mut self, outcome: &StepOutcome) {
        let reason = outcome.why.first();
        self.notes
            .extend(reason.map(|reason| format!("timeline: {reason}")));
    }

    /// Ends the run early, on the other machines too.
    fn stop(&mut self, reason: String) {
        if let Some(membership) = &self.membership {
            membership.exchange.stop(reason.clone());
        }
        self.stop_reason = Some(reason);
    }

    /// Ends the run, because a sum lacks a shard that is not lost. That shard may still deliver its
    /// final report.
    fn stop_for_incomplete_sum(&mut self, reason: String) {
        self.lost_shards += 1;
        self.notes.push(reason.clone());
        self.stop_reason.get_or_insert(reason);
    }
}

/// The generator's resource limits, with no usage recorded yet.
fn headroom(scenario: &Scenario) -> Headroom {
    let host = usage::host_info();
    let mut headroom = Headroom::default();
    headroom.cores.limit = host.cpus.into();
    headroom.files.limit = usage::files_limit();
    headroom.memory_bytes.limit = usage::memory_limit();
    headroom.lateness.limit = Some(scenario.generator.lateness_p99_at_most.into());
    headroom
}

fn elapsed(clock: SystemClock) -> Micros {
    Micros::from_ms(clock.now().monotonic.as_ms())
}

fn wall_time(clock: SystemClock) -> Timestamp {
    Timestamp::from_unix_ms(clock.now().wall.unix_ms())
}

/// The wall time at which the run's clock was zero, however late it is read. Times in UTC are
/// counted from it.
fn start_time(clock: SystemClock) -> Timestamp {
    let now = clock.now();
    let elapsed_ms = now.monotonic.as_ms();
    Timestamp::from_unix_ms(now.wall.unix_ms().saturating_sub_unsigned(elapsed_ms))
}

/// Waits for an exchange with shard `number`. The shard is lost if it panics, or delays an
/// immediate stop.
async fn wait_for_shard(
    number: usize,
    exchange: LocalBoxFuture<'_, Result<(), WorkerLost>>,
    mut interrupted: watch::Receiver<Interrupt>,
    clock: SystemClock,
) -> Result<(), WorkerLost> {
    let deadline = async move {
        match interrupted
            .wait_for(|interrupt| *interrupt == Interrupt::AtOnce)
            .await
        {
            Ok(_) => {
                let until = clock.now().monotonic.plus_ms(INTERRUPT_TIMEOUT_MS);
                clock.sleep_until(until).await;
            }
            Err(_) => std::future::pending().await,
        }
    };
    tokio::select! {
        biased;
        result = AssertUnwindSafe(exchange).catch_unwind() => {
            result.unwrap_or_else(|_| Err(WorkerLost::in_shard(number, "it panicked")))
        }
        () = deadline => Err(WorkerLost::in_shard(number, "it did not respond immediately")),
    }
}
