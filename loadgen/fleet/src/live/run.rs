//! A live run, from its preflight checks to its result.
//!
//! [`prepare_run`] checks that the run can start, reports the resources that it needs, and starts
//! its workers. [`PreparedRun::start`] runs it on its own threads. A front end observes and
//! interrupts it through [`Run`]. A run always ends: after its duration or an interrupt, plus a
//! grace period for the requests in flight.

use std::fs::File;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread::JoinHandle;

use crate::panics::{self, PanicLog};
use crate::plan::population::split;
use crate::plan::preflight::{self, Requirements, Split, fit_scenario};
use crate::plan::secrets::{canaries, register_credentials};
use crate::plan::{NotStarted, preflight_failed};
use crate::setup::dialect::embedded_dialect;
use crate::setup::external::ValidatedTarget;
use crate::setup::host_addresses::ManagerAccess;
use crate::usage::{ThreadGroup, check_thread_capacity, has_loopback_range, runtime_threads};
use agent_drive::client::Client;
use protocol::dialect::Dialect;
use results::exposition::Exposition;
use results::population::IndexRange;
use results::run::Capability;
use results::snapshot::Snapshot;
use results::{Dashboard, Decision, ProgressPeriod, RunResult, ShardId};
use scenario::{Obstacles, PortalKind, Scenario};
use tokio::runtime::Runtime;
use tokio::sync::{mpsc, watch};

use super::assembly::{Assembly, ProcessSetup};
use super::calibration::forecast_cpu;
use super::capacity::{Event, Plan};
use super::coordinator::Coordinator;
use super::distributed::Membership;
use super::observer::ObserverLink;
pub use super::user_requests::{DashboardRequest, Interrupt};
use super::user_requests::{FaultControl, FixedFaults};
use crate::setup::options::{ExternalOptions, Options, Sharding};

/// A run that passed its preflight checks and is ready to start.
pub struct PreparedRun {
    /// Present if this is a capacity search.
    search: Option<(Plan, fn(Event<'_>))>,
    runtime: Runtime,
    scenario: Arc<Scenario>,
    coordinator: Coordinator,
    interrupt: watch::Sender<Interrupt>,
    /// The preflight messages, which start with the obstacles.
    messages: Vec<String>,
    /// Those of the messages that assume the scenario's own arrivals.
    cpu_forecast: Vec<String>,
    obstacles: Obstacles,
    /// The lock that keeps other runs out of the identities directory.
    directory_lock: Option<File>,
    /// The options for reaching an external target.
    client: Client,
}

/// Checks that a run can start, and starts its portals and shards.
pub fn prepare_run(
    scenario: Scenario,
    options: Options,
    external: &ExternalOptions,
) -> Result<PreparedRun, NotStarted> {
    let target = ValidatedTarget::from_options(&options, external, &scenario)?;
    let dialect = embedded_dialect(&options, external, &scenario)?;
    prepare_part(scenario, options, target, &dialect, ShardId::WHOLE, None)
}

/// Starts the threads on which agents run. They inherit the calling thread's panic log.
pub(super) fn agents_runtime() -> std::io::Result<Runtime> {
    check_thread_capacity(runtime_threads())?;
    tokio::runtime::Builder::new_multi_thread()
        .thread_name(ThreadGroup::Agents.thread_name())
        .on_thread_start(panics::inherit())
        .enable_all()
        .build()
}

/// What the agents in `ranges` need from this machine.
fn requirements(
    scenario: &Scenario,
    options: &Options,
    ranges: &[IndexRange],
    target: Option<&ValidatedTarget>,
) -> Requirements {
    Requirements {
        embedded: target.is_none(),
        loopback: target.is_none_or(|it| it.is_loopback) && has_loopback_range(),
        split: match &options.shards {
            None => Split::Never,
            Some(Sharding { count, .. }) => count.map_or(Split::AsNeeded, Split::Into),
        },
        ..Requirements::for_ranges(&scenario.populations, ranges)
    }
}

/// Prepares the agents that belong to `part` of the fleet. Without a `target`, they use `dialect`
/// with an embedded portal.
pub(super) fn prepare_part(
    scenario: Scenario,
    options: Options,
    target: Option<ValidatedTarget>,
    dialect: &Dialect,
    part: ShardId,
    processes: Option<&dyn ProcessSetup>,
) -> Result<PreparedRun, NotStarted> {
    let mut unavailable = options.step_commands.check(&scenario)?;
    let sent = target.as_ref().map_or(dialect, |it| it.client.dialect());
    register_credentials(sent, &scenario);
    let ranges = split(&scenario.populations, part.index, part.count);
    let requirements = requirements(&scenario, &options, &ranges, target.as_ref());
    let available = preflight::available_resources();
    let mut resources = fit_scenario(&scenario, requirements, available);
    if !resources.missing.is_empty() {
        return Err(NotStarted::Preflight(resources.missing));
    }
    let cpu_forecast = forecast_cpu(&scenario, requirements, available);
    resources.messages.extend_from_slice(&cpu_forecast);

    let panics = PanicLog::default();
    let _attachment = panics.attach_temporarily();
    let runtime = agents_runtime().map_err(preflight_failed)?;

    let mut messages = resources.messages.clone();
    // A run against a Manager has its own message about addresses.
    let is_local_portal = target
        .as_ref()
        .is_none_or(|it| it.is_loopback && !it.address.is_manager);
    if is_local_portal && !has_loopback_range() {
        let note = "all agents connect from 127.0.0.1, so limits and faults by address apply to \
                    them together";
        messages.push(note.to_owned());
    }

    let scenario = Arc::new(scenario);
    let assembly = Assembly {
        part,
        scenario: &scenario,
        program: options.shards.as_ref().map(|shards| &shards.program),
        canaries: canaries(&scenario),
        resources,
    };
    let mut directory_lock = None;
    let mut manager = None;
    let client = target.as_ref().map(|it| it.client.clone());
    let shards = match target {
        Some(mut target) => {
            directory_lock = target.directory_lock.take();
            let connected =
                runtime.block_on(target.connect(&scenario, &ranges, options.reach_within))?;
            manager = runtime.block_on(ManagerAccess::examine(&target, &scenario))?;
            messages.extend(manager.as_ref().map(ManagerAccess::announcement));
            messages.extend(target.own_addresses_note(&scenario));
            if connected.unavailable.contains_key(&Capability::ReleaseKey) {
                let note = "release keys: none given, so every document will be manifest_rejected \
                            (--release-key)";
                messages.push(note.to_owned());
            }
            messages.extend(
                connected
                    .control
                    .as_ref()
                    .and_then(|it| it.unchecked_note()),
            );
            unavailable.extend(connected.unavailable.clone());
            messages.extend(scenario.skips(&unavailable).notices());
            runtime.block_on(assembly.with_external_target(&target, &connected))?
        }
        None => {
            messages.extend(scenario.skips(&unavailable).notices());
            runtime.block_on(assembly.with_portals(dialect, &mut messages, processes))?
        }
    };

    let (interrupt, interrupted) = watch::channel(Interrupt::No);
    let is_external = options.portal.is_some();
    let portal = if is_external {
        PortalKind::Foreign
    } else {
        PortalKind::Embedded
    };
    let obstacles = scenario.obstacles(portal, &unavailable);
    messages.splice(..0, obstacles.announcement());

    let mut coordinator = Coordinator::new(
        Arc::clone(&scenario),
        options,
        unavailable,
        shards,
        interrupted,
        panics,
    );
    if let Some(access) = manager {
        runtime.block_on(coordinator.use_manager(access));
    }
    if let Some(error) = runtime
        .block_on(coordinator.set_up())
        .filter(|_| is_external)
    {
        return Err(preflight_failed(error));
    }

    Ok(PreparedRun {
        scenario,
        search: None,
        coordinator,
        interrupt,
        runtime,
        messages,
        cpu_forecast,
        obstacles,
        directory_lock,
        client: client.unwrap_or_default(),
    })
}

/// A handle to a run in progress.
#[derive(Debug)]
pub struct Run {
    scenario: Arc<Scenario>,
    snapshots: watch::Receiver<Snapshot>,
    metrics: watch::Sender<Exposition>,
    dashboard: watch::Sender<Dashboard>,
    progress_period: watch::Sender<ProgressPeriod>,
    panics: PanicLog,
    dashboard_requests: watch::Sender<DashboardRequest>,
    fault_control: Result<FaultControl, FixedFaults>,
    interrupt: watch::Sender<Interrupt>,
    pub(crate) observer_link: ObserverLink,
    thread: JoinHandle<(RunResult, Decision)>,
}

impl Run {
    /// The scenario with which the run started.
    pub fn running_scenario(&self) -> Arc<Scenario> {
        Arc::clone(&self.scenario)
    }

    /// The metrics for Prometheus, updated every second.
    pub fn metrics(&self) -> watch::Receiver<Exposition> {
        self.metrics.subscribe()
    }

    /// What the dashboard shows besides the snapshots.
    pub fn dashboard(&self) -> watch::Receiver<Dashboard> {
        self.dashboard.subscribe()
    }

    /// The requests since the previous call, for a progress line.
    pub fn take_progress_period(&self) -> ProgressPeriod {
        let mut period = ProgressPeriod::default();
        self.progress_period.send_modify(|it| period = it.take());
        period
    }

    /// The log to which a front end attaches its own threads, so that their panics count too.
    pub fn panic_log(&self) -> PanicLog {
        self.panics.clone()
    }

    /// The latest snapshot, updated every second.
    pub fn snapshots(&self) -> watch::Receiver<Snapshot> {
        self.snapshots.clone()
    }

    /// The channel for requests from the dashboard or console.
    pub fn dashboard_requests(&self) -> watch::Sender<DashboardRequest> {
        self.dashboard_requests.clone()
    }

    /// The handle for adding and ending faults.
    ///
    /// # Errors
    /// If this kind of run cannot take further faults.
    pub fn fault_control(&self) -> Result<FaultControl, FixedFaults> {
        self.fault_control.clone()
    }

    /// The channel for ending the run early.
    pub fn interrupt(&self) -> watch::Sender<Interrupt> {
        self.interrupt.clone()
    }

    /// Blocks until the run has ended.
    ///
    /// # Panics
    /// If the run's thread panicked.
    pub fn wait_for_result(self) -> (RunResult, Decision) {
        match self.thread.join() {
            Ok(outcome) => outcome,
            Err(panic) => std::panic::resume_unwind(panic),
        }
    }
}

impl std::fmt::Debug for PreparedRun {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PreparedRun")
            .field("messages", &self.messages)
            .finish_non_exhaustive()
    }
}

impl PreparedRun {
    /// The lines to print before the run starts.
    pub fn preflight_messages(&self) -> &[String] {
        &self.messages
    }

    /// Inserts preflight messages before all others, except the obstacles.
    #[cfg(feature = "portal")]
    pub(super) fn prepend_messages(&mut self, messages: Vec<String>) {
        let after = self.obstacles.announcement().len();
        self.messages.splice(after..after, messages);
    }

    /// Makes the run stop as soon as it can no longer pass.
    #[must_use]
    pub fn abort_on_failure(mut self) -> Self {
        self.coordinator
            .abort_on_failure(self.obstacles.reasons().first());
        self
    }

    /// Makes the run write a row for each request to the CSV file at `path`.
    pub fn write_requests_to(&mut self, path: PathBuf) {
        self.coordinator.request_file_path = Some(path);
    }

    /// Makes the run a capacity search that reports its progress to `notify`. Its scenario must
    /// come from [`Plan::for_scenario`].
    #[must_use]
    pub fn search(mut self, plan: Plan, notify: fn(Event<'_>)) -> Self {
        self.search = Some((plan, notify));
        self.messages
            .retain(|message| !self.cpu_forecast.contains(message));
        self
    }

    /// Starts the run as a shard of a distributed run.
    pub(super) fn start_as(mut self, membership: Membership) -> Result<Run, NotStarted> {
        membership.time_to_start().map_err(preflight_failed)?;
        self.coordinator.membership = Some(membership);
        self.start()
    }

    /// Starts the run on its own thread.
    ///
    /// # Errors
    /// If the thread cannot be created.
    pub fn start(self) -> Result<Run, NotStarted> {
        let (dashboard_requests, request_receiver) = watch::channel(DashboardRequest::default());
        let Self {
            scenario,
            runtime,
            coordinator,
            interrupt,
            directory_lock,
            search,
            client,
            ..
        } = self;

        let (fault_sender, fault_requests) = mpsc::unbounded_channel();
        let fault_control = if coordinator.membership.is_some() {
            Err(FixedFaults::Shard)
        } else if scenario.processes.populations.is_empty() {
            Ok(FaultControl(fault_sender))
        } else {
            Err(FixedFaults::Processes)
        };

        let snapshots = coordinator.snapshot.subscribe();
        let metrics = coordinator.metrics.clone();
        let dashboard = coordinator.dashboard.clone();
        let progress_period = coordinator.progress_period.clone();
        let panics = coordinator.panics.clone();
        let observer_link = ObserverLink::new(
            client,
            coordinator.started_clock.subscribe(),
            coordinator.observed.clone(),
        );

        let thread = std::thread::Builder::new()
            .name(ThreadGroup::Agents.thread_name().to_owned())
            .spawn(move || {
                coordinator.panics.attach();
                let _directory_lock = directory_lock;
                // A front end takes the closed channel for the end of the run, so it stays open
                // during the evaluation.
                let _snapshot = coordinator.snapshot.clone();
                match search {
                    None => runtime.block_on(coordinator.run(request_receiver, fault_requests)),
                    Some((plan, notify)) => runtime.block_on(coordinator.search(&plan, notify)),
                }
            })
            .map_err(preflight_failed)?;

        Ok(Run {
            scenario,
            metrics,
            dashboard,
            progress_period,
            panics,
            snapshots,
            dashboard_requests,
            fault_control,
            interrupt,
            observer_link,
            thread,
        })
    }
}

#[cfg(all(test, feature = "portal"))]
mod tests;
