//! One run, from its preflight to its result.
//!
//! [`prepare`] finds out whether the run can be had, says what it will need, and starts what it is made of; [`Prepared::start`]
//! lets it run on threads of its own; [`Run`] is how a face looks on and ends it. A run always ends: its duration, or an
//! interruption, and a grace for the calls under way.

use std::fs::File;
use std::sync::Arc;
use std::thread::JoinHandle;

use record::exposition::Exposition;
use record::shard::ShardId;
use record::timeline::{Capability, Unavailable};
use record::{Decision, RunResult, Snapshot};
use scenario::{PortalKind, Scenario};
use tokio::runtime::Runtime;
use tokio::sync::watch;

use super::assembly::Assembly;
use super::capacity::{Event, Plan};
use super::coordinator::Coordinator;
use super::distributed::{Membership, Start};
use super::external::Checked;
pub use super::options::{ExternalOptions, ForeignPortal, Interrupt, Options, Sharding, Wanted};
pub use crate::plan::NotStarted;
use crate::plan::population::split;
use crate::plan::preflight::{self, Need, Split, fit};
use crate::plan::preflight_failed;
use crate::plan::secrets::canaries;
pub use crate::target::external::adapter::ControlSource;
use crate::usage::{Part, room_for_threads, runtime_threads};

/// A run that passed its preflight checks and is ready to start.
pub struct Prepared {
    /// Present if this is a capacity search.
    search: Option<(Plan, fn(Event<'_>))>,
    runtime: Runtime,
    coordinator: Coordinator,
    interrupt: watch::Sender<Interrupt>,
    told: Vec<String>,
    /// A folder that no other run is to use.
    held: Option<File>,
}

/// Finds out whether a run can be had, and starts what it is made of: the embedded portal, processes of its own where the
/// fleet is split. Waits for the portal; not to be called on a runtime's threads.
///
/// # Errors
/// See [`NotStarted`].
pub fn prepare(scenario: Scenario, options: Options) -> Result<Prepared, NotStarted> {
    prepare_with(scenario, options, &ExternalOptions::default())
}

/// Like [`prepare`], with options for an external target.
///
/// # Errors
/// See [`NotStarted`].
pub fn prepare_with(
    scenario: Scenario,
    options: Options,
    external: &ExternalOptions,
) -> Result<Prepared, NotStarted> {
    let target = Checked::if_any(&options, external, &scenario)?;
    prepare_part(scenario, options, target, ShardId::WHOLE)
}

/// Prepares the agents that belong to `part` of the fleet.
pub(super) fn prepare_part(
    scenario: Scenario,
    options: Options,
    foreign: Option<Checked>,
    part: ShardId,
) -> Result<Prepared, NotStarted> {
    let ranges = split(&scenario.populations, part.index, part.count);
    let need = Need {
        embedded: foreign.is_none(),
        loopback: foreign.as_ref().is_none_or(|foreign| foreign.is_loopback),
        split: match &options.shards {
            None => Split::Never,
            Some(Sharding { count, .. }) => count.map_or(Split::AsNeeded, Split::Into),
        },
        ..Need::of(&scenario.populations, &ranges)
    };
    let fit = fit(need, preflight::offer());
    if !fit.missing.is_empty() {
        return Err(NotStarted::Preflight(fit.missing));
    }
    room_for_threads(runtime_threads()).map_err(preflight_failed)?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .thread_name(Part::Agents.thread_name())
        .enable_all()
        .build()
        .map_err(preflight_failed)?;
    let mut told = fit.told.clone();
    let scenario = Arc::new(scenario);
    let making = Assembly {
        part,
        scenario: &scenario,
        program: options.shards.as_ref().map(|shards| &shards.program),
        canaries: canaries(&scenario),
        fit,
    };
    let mut held = None;
    let (shards, unavailable) = match foreign {
        Some(mut foreign) => {
            held = foreign.held.take();
            let connected =
                runtime.block_on(foreign.connect(&scenario, &ranges, options.reach_within))?;
            if connected.unavailable.contains_key(&Capability::ReleaseKey) {
                told.push("release keys: none given, so every document will be manifest_rejected (--release-key)".to_owned());
            }
            told.extend(scenario.skips(&connected.unavailable).preflight());
            (
                runtime.block_on(making.at_external(&foreign, &connected))?,
                connected.unavailable,
            )
        }
        None => {
            told.extend(scenario.no_data_warnings(PortalKind::Embedded));
            (
                runtime.block_on(making.with_portals(&mut told))?,
                Unavailable::new(),
            )
        }
    };
    let (interrupt, interrupted) = watch::channel(Interrupt::No);
    let is_external = options.portal.is_some();
    let mut coordinator = Coordinator::new(scenario, options, unavailable, shards, interrupted);
    if let Some(error) = runtime
        .block_on(coordinator.set_up())
        .filter(|_| is_external)
    {
        return Err(preflight_failed(error));
    }
    Ok(Prepared {
        search: None,
        coordinator,
        interrupt,
        runtime,
        told,
        held,
    })
}

/// A run that is on its way.
#[derive(Debug)]
pub struct Run {
    snapshots: watch::Receiver<Snapshot>,
    metrics: watch::Sender<Exposition>,
    wanted: watch::Sender<Wanted>,
    interrupt: watch::Sender<Interrupt>,
    thread: JoinHandle<(RunResult, Decision)>,
}

impl Run {
    /// The metrics for Prometheus, updated every second.
    pub fn metrics(&self) -> watch::Receiver<Exposition> {
        self.metrics.subscribe()
    }

    /// The run at its last second.
    pub fn snapshots(&self) -> watch::Receiver<Snapshot> {
        self.snapshots.clone()
    }

    /// How to say what is wanted of it.
    pub fn wanted(&self) -> watch::Sender<Wanted> {
        self.wanted.clone()
    }

    /// How to end it.
    pub fn interrupt(&self) -> watch::Sender<Interrupt> {
        self.interrupt.clone()
    }

    /// Waits for its end.
    ///
    /// # Panics
    /// With the panic of the run's own thread.
    pub fn wait(self) -> (RunResult, Decision) {
        match self.thread.join() {
            Ok(ended) => ended,
            Err(panic) => std::panic::resume_unwind(panic),
        }
    }
}

impl std::fmt::Debug for Prepared {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Prepared")
            .field("told", &self.told)
            .finish_non_exhaustive()
    }
}

impl Prepared {
    /// What should be known before it starts, a line each.
    pub fn told(&self) -> &[String] {
        &self.told
    }

    /// Makes the run stop as soon as it can no longer pass.
    #[must_use]
    pub fn abort_on_failure(mut self) -> Self {
        self.coordinator.aborts_on_failure = true;
        self
    }

    /// Makes the run a capacity search that reports its progress to `notify`. Its scenario must come from [`Plan::new`].
    #[must_use]
    pub fn search(mut self, plan: Plan, notify: fn(Event<'_>)) -> Self {
        self.search = Some((plan, notify));
        self
    }

    /// Starts the run as a shard of a distributed run.
    pub(super) fn start_as(
        mut self,
        id: ShardId,
        agents: u64,
        start: Start,
    ) -> Result<Run, NotStarted> {
        let membership = Membership { id, agents, start };
        membership.time_to_start().map_err(preflight_failed)?;
        self.coordinator.membership = Some(membership);
        self.start()
    }

    /// Runs it.
    ///
    /// # Errors
    /// When the system gives no threads.
    pub fn start(self) -> Result<Run, NotStarted> {
        let (snapshot, snapshots) = watch::channel(Snapshot::default());
        let (wanted, wants) = watch::channel(Wanted::default());
        let Self {
            runtime,
            coordinator,
            interrupt,
            held,
            search,
            ..
        } = self;
        let metrics = coordinator.metrics.clone();
        let thread = std::thread::Builder::new()
            .name(Part::Agents.thread_name().to_owned())
            .spawn(move || {
                let _until_its_end = held;
                match search {
                    None => runtime.block_on(coordinator.run(&snapshot, wants)),
                    Some((plan, notify)) => {
                        runtime.block_on(coordinator.search(&snapshot, &plan, notify))
                    }
                }
            })
            .map_err(preflight_failed)?;
        Ok(Run {
            metrics,
            snapshots,
            wanted,
            interrupt,
            thread,
        })
    }
}
