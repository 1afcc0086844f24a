//! A fleet in virtual time: real agents on simulated nodes and one real portal with its Manager, on
//! one thread and without sleeping.
//!
//! One queue holds all events: arriving requests and responses, completed writes and tasks, and
//! wake-ups. Each action of an agent completes after its modelled duration, and faults are drawn
//! from the seed ([`RandomFaults`]). The same seed therefore gives the same run, including its
//! crashes, which [`Simulation::digest`] verifies. An [`Observer`] sees every input and action of
//! every machine, as in a live run.
//!
//! - [`RandomFault`]: the faults that can be injected.
//! - [`Wire`]: how much of the real wire format is exercised.
//! - [`Nodes`]: populations of similar nodes.
//! - [`PlannedCrash`]: crashes at chosen points.
//! - [`schedule`]: the work and faults of a seed, for the property tests and `loadgen explore`.
//!
//! This file has [`Simulation`], its queries and its main loop. The submodules divide the rest:
//!
//! - Setup: `settings`, `node_spec` and `nodes`. `lifecycle` has the state of each node.
//! - `events` dispatches each event. `driver` feeds the resulting input to the agent and executes
//!   its actions. `pool` has the boxes of the messages in flight.
//! - `calls`, `lease`, `writes` and `tasks` model the actions that take time, and schedule their
//!   results as new events. `calls` uses `link`, `wire` and `delivery`.
//! - `check_in` drives the hosts of the check-in protocol, and `manager` responds to them.
//! - `injection` selects faults from `random_faults` and `crash_plan`. `restarts` handles crashes,
//!   power cuts and reboots. `rng` supplies the randomness.
//! - `observer` and `digest` record the run.

mod calls;
pub(crate) mod check_in;
mod crash_plan;
mod delivery;
mod digest;
mod driver;
mod events;
mod injection;
mod lease;
mod lifecycle;
mod link;
mod manager;
mod node_spec;
mod nodes;
pub(crate) mod observer;
mod pool;
mod random_faults;
mod restarts;
mod rng;
pub mod schedule;
mod settings;
mod tasks;
mod wire;
mod writes;

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};

use agent_core::machine::Input;
use agent_core::pbx::Agent;
use agent_core::pbx::durable::Durable;
use agent_core::time::Monotonic;
use portal_core::control::Control;
use portal_core::manager::{Manager, ManagerSettings};
use portal_core::{Portal, PortalNow};
use protocol::id::ClusterId;
use protocol::time::Timestamp;
use results::traffic::PortalCounters;
use scenario::fault::profile::Profile;

use self::check_in::CheckInHost;
pub use self::check_in::{CheckInEvent, HostSpec, RunTimer};
pub use self::crash_plan::{CrashOpportunity, PlannedCrash};
pub use self::delivery::Delivery;
pub use self::digest::Digest;
use self::digest::TraceDigest;
pub use self::driver::TightLoop;
use self::events::{EventKind, Scheduled};
use self::lifecycle::SimNode;
pub use self::node_spec::{BootRandomness, NodeSpec};
pub use self::nodes::Nodes;
use self::observer::notify_input;
pub use self::observer::{ChosenFault, Observer};
use self::random_faults::FaultTable;
pub use self::random_faults::{CrashPoint, CrashTiming, RandomFault, RandomFaults, Site};
pub use self::restarts::PowerCut;
pub use self::rng::UniformRange;
pub use self::settings::{STARTED_AT, Settings, release_keys};
pub use self::wire::Wire;
use crate::clock::VirtualClock;
use crate::cluster::SimCluster;
use crate::host::SimHost;

/// A fleet in virtual time, with its observer.
pub struct Simulation<O> {
    settings: Settings,
    fault_table: FaultTable,
    clock: VirtualClock<Scheduled>,
    pools: pool::Pools,
    portal: Portal,
    manager: Manager,
    manager_counters: PortalCounters,
    /// The number of portal restarts so far.
    portal_restarts: u32,
    clusters: BTreeMap<ClusterId, Arc<Mutex<SimCluster>>>,
    nodes: Vec<SimNode>,
    /// Their agents are numbered after those of `nodes`.
    hosts: Vec<CheckInHost>,
    observer: O,
    /// The results of actions that take no time, which are fed to the agent next.
    immediate_inputs: VecDeque<Input<Agent>>,
    digest: TraceDigest,
}

impl<O: Default> Simulation<O> {
    /// Creates a simulation with a portal and no nodes.
    pub fn new(settings: Settings, portal: Portal) -> Self {
        Self::with_observer(O::default(), settings, portal)
    }
}

impl<W> Simulation<Vec<W>> {
    /// The observer of one agent.
    pub fn watch(&self, agent: usize) -> &W {
        &self.observer[agent]
    }
}

/// Construction and queries.
impl<O> Simulation<O> {
    /// Like [`Simulation::new`], with the given observer.
    pub fn with_observer(observer: O, settings: Settings, portal: Portal) -> Self {
        Self {
            fault_table: FaultTable::new(&settings.random_faults),
            settings,
            clock: VirtualClock::default(),
            pools: pool::Pools::default(),
            manager: manager::new_manager(ManagerSettings::of(Profile::default()), &portal),
            manager_counters: PortalCounters::default(),
            portal,
            portal_restarts: 0,
            clusters: BTreeMap::new(),
            nodes: Vec::new(),
            hosts: Vec::new(),
            observer,
            immediate_inputs: VecDeque::new(),
            digest: TraceDigest::default(),
        }
    }

    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// The current virtual time.
    pub fn now(&self) -> Monotonic {
        self.clock.now()
    }

    /// The time of the next event.
    pub fn next_at(&self) -> Option<Monotonic> {
        self.clock.next_at()
    }

    pub fn observer(&self) -> &O {
        &self.observer
    }

    pub fn observer_mut(&mut self) -> &mut O {
        &mut self.observer
    }

    /// Ends the simulation and returns its observer.
    pub fn into_observer(self) -> O {
        self.observer
    }

    /// The true wall-clock time.
    pub fn wall(&self) -> Timestamp {
        self.portal_now().wall
    }

    /// The number of agents. They are indexed from 0, pbx agents first. Queries about an agent's
    /// node take only pbx agents.
    pub fn agent_count(&self) -> usize {
        self.nodes.len() + self.hosts.len()
    }

    /// The portal's control interface at the current time.
    pub fn control(&self) -> Control<'_> {
        self.portal.control(self.portal_now())
    }

    /// An agent's stored state.
    pub fn durable(&self, agent: usize) -> Arc<Durable> {
        self.nodes[agent].disk.read()
    }

    pub fn host(&self, agent: usize) -> &SimHost {
        &self.nodes[agent].host
    }

    /// A cluster, if any node belongs to it.
    pub fn cluster(&self, id: &ClusterId) -> Option<Arc<Mutex<SimCluster>>> {
        self.clusters.get(id).map(Arc::clone)
    }

    /// An agent's crash opportunities since [`Simulation::plan`] was called.
    pub fn crash_opportunities(&self, agent: usize) -> &[CrashOpportunity] {
        self.nodes[agent]
            .crash_plan
            .as_ref()
            .map_or(&[], |plan| &plan.opportunities)
    }

    /// The index of the first opportunity after an agent's first planned crash, if that has
    /// occurred. A crash after a call waits for its response, and other opportunities can begin
    /// meanwhile.
    pub fn first_recovery_opportunity(&self, agent: usize) -> Option<usize> {
        self.nodes[agent].crash_plan.as_ref()?.recovery_from
    }

    /// The number of random faults injected at an agent, by kind.
    pub fn fault_counts(&self, agent: usize) -> &BTreeMap<RandomFault, u64> {
        &self.nodes[agent].fault_counts
    }

    /// The time of the last fault at an agent.
    pub fn last_fault(&self, agent: usize) -> Option<Monotonic> {
        self.nodes[agent].last_fault
    }

    /// The digest of the trace so far. Equal digests mean identical runs.
    pub fn digest(&self) -> Digest {
        self.digest.value()
    }

    fn portal_now(&self) -> PortalNow {
        let monotonic_ms = self.clock.now().as_ms();
        let elapsed_ms = i64::try_from(monotonic_ms).unwrap_or(i64::MAX);
        let started_ms = self.settings.started_at.unix_ms();
        PortalNow {
            wall: Timestamp::from_unix_ms(started_ms.saturating_add(elapsed_ms)),
            monotonic_ms,
        }
    }
}

/// The main loop.
impl<O: Observer> Simulation<O> {
    /// Processes all events up to `until`.
    ///
    /// # Errors
    /// If an agent loops without time passing.
    pub fn run_until(&mut self, until: Monotonic) -> Result<(), TightLoop> {
        while let Some(scheduled) = self.clock.next_by(until) {
            self.dispatch(scheduled)?;
        }
        Ok(())
    }

    /// Ends the run: lets the calls in flight finish by `until`, and starts nothing new.
    pub fn wind_down(&mut self, until: Monotonic) {
        while let Some(Scheduled { agent, boot, kind }) = self.clock.next_by(until) {
            let is_alive = self.boot_of(agent) == boot;
            match kind {
                EventKind::Arrives(request) => self.arrive(agent, boot, request),
                EventKind::Replied(ticket, result) if is_alive && self.is_host(agent) => {
                    let result = self.pools.results.take(result);
                    self.wind_down_check_in(agent, ticket, result);
                }
                EventKind::Replied(ticket, result) if is_alive => {
                    let result = self.pools.results.take(result);
                    if let Some(input) = self.finish_call(agent, ticket, result) {
                        let now = self.nodes[agent].now_at(self.clock.now());
                        let host = &mut self.nodes[agent].host;
                        notify_input(&mut self.observer, agent, now, &input, host);
                        self.digest.input(agent, now, &input);
                    }
                }
                _ => {}
            }
        }
    }
}
