//! A fleet in virtual time: real agents on simulated nodes and one real portal, on one thread and
//! without sleeping.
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

mod crash_plan;
mod delivery;
mod digest;
mod lifecycle;
mod nodes;
mod observer;
mod random_faults;
mod rng;
mod wire;

use core::net::Ipv4Addr;
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use agent_core::journal::{Recorded, Work};
use agent_core::machine::{
    Action, Call, Deadline, Input, LeaseFailure, LogLine, Machine as _, StoreFailure, TaskFailure,
    Ticket, Unreachable,
};
use agent_core::pbx::Agent;
use agent_core::pbx::durable::Durable;
use agent_core::pbx::facts::BootFacts;
use agent_core::pbx::lease::{LeaseCall, LeaseReply};
use agent_core::pbx::task::Task;
use agent_core::seed::Seed;
use agent_core::time::{Monotonic, Now};
use portal_core::{Control, FAULT_POLL_INTERVAL, Portal, PortalNow, RequestFaults};
use protocol::endpoint::Endpoint;
use protocol::hash::Sha256Hex;
use protocol::id::ClusterId;
use protocol::limits::{CONNECT_SECONDS_MAX, REQUEST_SECONDS_MAX};
use protocol::pbx::call::{Reply, Request};
use protocol::pbx::operation::Step;
use protocol::sign::{SigningKey, VerifyingKey};
use protocol::time::Timestamp;
use protocol::verified::ReleaseKeys;
use record::outcome::Class;
use record::{Label as _, Outcome};
use scenario::Fault;
use scenario::fault::rules::ClearedFlag;

pub use self::crash_plan::{CrashOpportunity, PlannedCrash};
pub use self::delivery::Delivery;
pub use self::nodes::Nodes;
pub use self::observer::Observer;
use self::observer::notify_input;
pub use self::random_faults::{CrashPoint, CrashTiming, RandomFault, RandomFaults, Site};
pub use self::rng::UniformRange;
pub use self::wire::Wire;

use self::crash_plan::CrashPlan;
use self::delivery::no_response_outcome;
pub use self::digest::Digest;
use self::digest::TraceDigest;
use self::lifecycle::{HeldRequest, SimNode};
use self::random_faults::FaultTable;
use self::wire::{RequestHash, WireRequest, WireResponse};
use crate::boxes;
use crate::clock::{NodeClock, VirtualClock};
use crate::cluster::SimCluster;
use crate::disk::InFlight;
use crate::faults::NodeFaults;
use crate::host::{self, CrashScope, Defect, Interruption, Server, SimHost};

/// The default true time at the start of a simulation: 2026-11-30T01:02:03Z.
pub const STARTED_AT: Timestamp = Timestamp::from_unix_ms(1_796_000_523_000);

/// The configuration of a simulation.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The seed of all randomness.
    pub seed: u64,
    /// The true time at the start.
    pub started_at: Timestamp,
    /// How much of the real wire format is exercised.
    pub wire: Wire,
    /// The one-way latency of a request or response, in milliseconds.
    pub one_way_ms: UniformRange,
    /// From power on to the agent's start, in milliseconds.
    pub boot_ms: UniformRange,
    /// How long a durable write takes, in milliseconds.
    pub write_ms: u64,
    /// Faults that are drawn at random at each injection site.
    pub troubles: RandomFaults,
    /// Node faults that are defined by rules.
    pub node_faults: NodeFaults,
}

impl Settings {
    /// The typed wire with tens of milliseconds of latency, and no faults.
    pub fn new(seed: u64) -> Self {
        Self {
            seed,
            started_at: STARTED_AT,
            wire: Wire::Typed,
            one_way_ms: UniformRange::new(5, 40),
            boot_ms: UniformRange::new(3_000, 8_000),
            write_ms: 2,
            troubles: RandomFaults::default(),
            node_faults: NodeFaults::new(seed),
        }
    }

    /// Creates a portal from the same seed. It uses fake sealed boxes ([`boxes`]).
    pub fn portal(&self) -> Portal {
        let child = |purpose: &str| {
            let text = format!("simulation {purpose} {}", self.seed);
            *Sha256Hex::of(text.as_bytes()).as_bytes()
        };
        let release_key = SigningKey::from_seed(child("release key"));
        let mut settings = portal_core::Settings::new(release_key, child("portal"));
        settings.seal = boxes::seal;
        Portal::new(settings)
    }
}

/// The keys that a portal signs its releases with.
pub fn release_keys(portal: &Portal) -> ReleaseKeys {
    let public = portal.settings().release_key.public();
    let key = VerifyingKey::parse(&public).expect("a key derived from a seed is not weak");
    let keys = ReleaseKeys::new([key]).expect("one key is within the limit");
    keys.with_dialect(&portal.settings().dialect)
}

/// A node to add to a simulation.
#[derive(Debug, Clone)]
pub struct NodeSpec {
    /// The agent's boot facts. Later boots omit the token once it has been dropped.
    pub facts: BootFacts,
    /// The server. Nodes whose facts have the same cluster ID share a cluster.
    pub server: Server,
    /// The source address of the node's connections.
    pub address: Ipv4Addr,
    pub clock: NodeClock,
    /// When the node is first powered on.
    pub starts_at: Monotonic,
    /// The source of per-boot randomness. Defaults to the simulation's seed.
    pub starts: Option<Arc<dyn BootRandomness>>,
}

/// The random values of each of a node's boots, which are numbered from 0.
pub trait BootRandomness: std::fmt::Debug + Send + Sync {
    /// The seed of the agent's engine.
    fn seed(&self, start: u32) -> Seed;

    /// From power on to the agent's start, in milliseconds.
    fn boot_ms(&self, start: u32) -> u64;
}

/// A fleet in virtual time, with its observer.
pub struct Simulation<O> {
    settings: Settings,
    fault_table: FaultTable,
    clock: VirtualClock<Scheduled>,
    portal: Portal,
    /// The number of portal restarts so far.
    portal_restarts: u32,
    clusters: BTreeMap<ClusterId, Arc<Mutex<SimCluster>>>,
    nodes: Vec<SimNode>,
    observer: O,
    /// The results of just-drained actions that take no time.
    immediate_inputs: VecDeque<Input<Agent>>,
    digest: TraceDigest,
}

/// An agent kept receiving inputs without any time passing.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "agent {member} received more than {INPUTS_MAX} inputs in millisecond {at_ms} and is looping; the last was {last}"
)]
pub struct TightLoop {
    /// The agent's index.
    pub member: usize,
    /// The virtual time in milliseconds.
    pub at_ms: u64,
    /// The last input.
    pub last: String,
}

/// The limit on an agent's inputs within one millisecond. A correct agent needs only a handful.
const INPUTS_MAX: u32 = 64;

/// A power cut at a node.
#[derive(Debug, Clone, Copy)]
pub struct PowerCut {
    /// The effect on the running task.
    pub task: Interruption,
    /// The effect on the write in flight.
    pub write: InFlight,
    /// The duration in milliseconds.
    pub lasts_ms: u64,
}

/// A scheduled event for one agent. Kept small, because the heap moves it several times.
#[derive(Debug)]
struct Scheduled {
    agent: usize,
    /// The boot that the event belongs to.
    boot: u32,
    kind: EventKind,
}

/// The `u64` tag makes the value move in whole words. Overlapping partial moves would stall store
/// forwarding.
#[derive(Debug)]
#[repr(u64)]
enum EventKind {
    PowerOn,
    /// The agent's process starts.
    AgentStart,
    Tick(u32),
    Arrives(Box<InFlightRequest>),
    Replied(Ticket, Box<CallResult>),
    Stored(Ticket, Box<WriteResult>),
    Performed(Ticket, TaskEnd),
    LeaseArrives(Box<InFlightLease>),
    Leased(Ticket, Box<Result<LeaseReply, LeaseFailure>>),
    Crash,
    PowerCut(Box<PowerCut>),
    /// The rollback timer of an image upgrade. Ignored if it was disarmed.
    ImageRollback,
    /// The rollback timer of a self-update. Ignored if it was disarmed or re-armed.
    BinaryRollback,
}

/// A request in flight.
#[derive(Debug)]
struct InFlightRequest {
    ticket: Ticket,
    endpoint: Endpoint,
    payload: WireRequest,
    /// [`Simulation::portal_restarts`] when it was sent.
    portal_restarts: u32,
    response_ms: u64,
    response_fate: ResponseFate,
    /// The faults that apply at the portal, determined on arrival.
    faults: Option<Box<RequestFaults>>,
    /// How long the request has waited at the portal.
    waited_ms: u64,
    /// Whether the request uses an existing connection.
    reused: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ResponseFate {
    Delivered,
    /// The agent has stopped waiting for the response.
    Abandoned,
    Broken,
    Lost {
        after_ms: u64,
    },
    CrashAfter,
    CrashAs(Interruption),
}

/// A Lease request in flight.
#[derive(Debug)]
struct InFlightLease {
    ticket: Ticket,
    call: LeaseCall,
    response_fate: ResponseFate,
}

/// The result of a call as it reaches the agent.
#[derive(Debug)]
enum CallResult {
    Reply(Reply),
    /// The call ended with this outcome and no response.
    NoResponse(Outcome),
    /// The request could not be signed and was never sent.
    Unsigned(Unreachable),
    CrashBefore,
    CrashAs(Interruption),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum WriteResult {
    Durable,
    Failed(&'static str),
    CrashAfter,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TaskEnd {
    Completed,
    Failed,
    TimedOut,
    CrashAfter,
}

impl<O: Default> Simulation<O> {
    /// Creates a simulation with a portal and no nodes.
    pub fn new(settings: Settings, portal: Portal) -> Self {
        Self::with_observer(O::default(), settings, portal)
    }
}

impl<W> Simulation<Vec<W>> {
    /// An agent's watch.
    pub fn watch(&self, agent: usize) -> &W {
        &self.observer[agent]
    }
}

/// Queries.
impl<O> Simulation<O> {
    /// Like [`Simulation::new`], with the given observer.
    pub fn with_observer(observer: O, settings: Settings, portal: Portal) -> Self {
        Self {
            fault_table: FaultTable::new(&settings.troubles),
            settings,
            clock: VirtualClock::default(),
            portal,
            portal_restarts: 0,
            clusters: BTreeMap::new(),
            nodes: Vec::new(),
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

    /// The number of agents. They are indexed from 0.
    pub fn agent_count(&self) -> usize {
        self.nodes.len()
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
        (self.nodes[agent].crash_plan.as_ref()).map_or(&[], |plan| &plan.opportunities)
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

/// Event processing and fault injection.
impl<O: Observer> Simulation<O> {
    /// Adds a node and returns its agent's index.
    pub fn add(&mut self, spec: NodeSpec) -> usize {
        let NodeSpec {
            facts,
            server,
            address,
            clock,
            starts_at,
            starts,
        } = spec;
        let agent = self.nodes.len();
        let cluster = self
            .clusters
            .entry(facts.config.cluster_id.clone())
            .or_default();
        let host = SimHost::new(server, Arc::clone(cluster));
        let mut node = SimNode::new(self.settings.seed, agent as u64, facts, host, clock, starts);
        node.starts_at = starts_at;
        node.address = address;
        let boot_ms = node.boot_ms(self.settings.boot_ms);
        self.clock.schedule(
            starts_at.plus_ms(boot_ms),
            Scheduled {
                agent,
                boot: node.boot,
                kind: EventKind::PowerOn,
            },
        );
        self.nodes.push(node);
        agent
    }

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
            let is_alive = self.nodes[agent].boot == boot;
            match kind {
                EventKind::Arrives(request) => self.arrive(agent, boot, *request),
                EventKind::Replied(ticket, result) if is_alive => {
                    if let Some(input) = self.finish_call(agent, ticket, *result) {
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

    /// Restarts the portal instantly, with or without its data. Drops its connections and all
    /// requests in flight or held.
    pub fn restart_portal(&mut self, with_data: bool) {
        if !with_data {
            self.control().restart_without_data();
        }
        self.portal_restarts += 1;
        for node in &mut self.nodes {
            node.has_connection = false;
        }
        self.fail_held_requests(|_| true, Outcome::Reset);
    }

    /// Closes the connections that were held by fault rules that have since been cleared.
    pub fn release_held_requests(&mut self) {
        let is_released = |held: &HeldRequest| {
            let faults = held.hang_faults.as_ref();
            faults.is_some_and(|faults| faults.removal_flags().any(ClearedFlag::is_set))
        };
        self.fail_held_requests(is_released, Outcome::ClosedEarly);
    }

    fn fail_held_requests(&mut self, predicate: impl Fn(&HeldRequest) -> bool, outcome: Outcome) {
        for agent in 0..self.nodes.len() {
            let node = &mut self.nodes[agent];
            if let Some(HeldRequest { ticket, reused, .. }) =
                node.held.take_if(|held| predicate(held))
            {
                let response_ms = node.latency_rng.within(self.settings.one_way_ms);
                self.fail_call(
                    agent,
                    ticket,
                    response_ms,
                    no_response_outcome(reused, outcome),
                );
            }
        }
    }

    /// Schedules a power cut. If two cuts overlap, power returns at the later end.
    pub fn cut_power_at(&mut self, agent: usize, at: Monotonic, cut: PowerCut) {
        let kind = EventKind::PowerCut(Box::new(cut));
        let boot = self.nodes[agent].boot;
        self.clock.schedule(at, Scheduled { agent, boot, kind });
    }

    /// Crashes an agent or its node and boots it again. Does nothing if the agent is not running.
    pub fn crash(&mut self, agent: usize) {
        let node = &mut self.nodes[agent];
        if node.machine.is_none() {
            return;
        }
        node.crash(node.now_at(self.clock.now()), None);
        self.schedule_power_on(agent, 0);
    }

    /// Starts recording an agent's crash opportunities, and schedules these crashes at them.
    pub fn plan(&mut self, agent: usize, planned: impl IntoIterator<Item = PlannedCrash>) {
        self.nodes[agent].crash_plan = Some(Box::new(CrashPlan::new(planned)));
    }

    /// Records a crash opportunity if the agent has a plan, and returns the crash planned for it.
    fn record_opportunity(
        &mut self,
        agent: usize,
        site: Site,
        step: Option<Step>,
    ) -> Option<Interruption> {
        let node = &mut self.nodes[agent];
        node.crash_plan.as_mut()?.record(site, step)
    }

    /// The current step of an agent's operation, according to its stored state.
    fn step_of(&self, agent: usize) -> Option<Step> {
        crash_plan::step_of(&self.nodes[agent].disk.read())
    }

    /// Crashes during a call or write. The running task, if any, has no effects.
    fn crash_outside_task(&mut self, agent: usize, Interruption { fall: scope, .. }: Interruption) {
        self.crash_as(
            agent,
            Interruption {
                effects: 0,
                fall: scope,
            },
        );
    }

    fn crash_as(&mut self, agent: usize, interruption: Interruption) {
        let node = &mut self.nodes[agent];
        node.crash_as(node.now_at(self.clock.now()), interruption);
        self.schedule_power_on(agent, 0);
    }

    /// Boots a node again after a task rebooted it.
    fn reboot(&mut self, agent: usize) {
        self.nodes[agent].on_reboot();
        self.schedule_power_on(agent, 0);
    }

    /// Restores power after `after_ms` and boots the node.
    fn schedule_power_on(&mut self, agent: usize, after_ms: u64) {
        let boot_ms = self.nodes[agent].boot_ms(self.settings.boot_ms);
        self.report_agent_gone(agent);
        self.schedule_after(agent, after_ms.saturating_add(boot_ms), EventKind::PowerOn);
    }

    /// Restarts an agent's process, as systemd does.
    fn restart_agent(&mut self, agent: usize) {
        self.report_agent_gone(agent);
        let restart_ms = self.nodes[agent].host.restart_ms();
        self.schedule_after(agent, restart_ms, EventKind::AgentStart);
    }

    fn report_agent_gone(&mut self, agent: usize) {
        self.observer.gone(agent, self.clock.now());
        self.immediate_inputs.clear();
    }

    /// Makes an agent crash at one specific point.
    pub fn crash_at(&mut self, agent: usize, point: CrashPoint) {
        self.nodes[agent].crash_point = Some(Box::new(point));
    }

    /// Whether the crash set by [`Simulation::crash_at`] has yet to occur.
    pub fn has_pending_crash(&self, agent: usize) -> bool {
        self.nodes[agent].crash_point.is_some()
    }

    /// Freezes an agent until `until`. Its clocks and its node keep running.
    pub fn freeze(&mut self, agent: usize, until: Monotonic) {
        self.nodes[agent].freeze(until);
    }

    /// Pauses the API of an agent's cluster until `until`. This counts as a fault for every agent
    /// in the cluster.
    pub fn pause_api(&mut self, agent: usize, until: Monotonic) {
        self.nodes[agent].host.pause_api(until);
        self.mark_cluster_faulted(agent, until);
    }

    fn mark_cluster_faulted(&mut self, agent: usize, until: Monotonic) {
        let cluster = self.nodes[agent].cluster().clone();
        for node in &mut self.nodes {
            if *node.cluster() == cluster {
                node.last_fault = node.last_fault.max(Some(until));
            }
        }
    }

    /// Replaces the random faults from now on.
    pub fn set_random_faults(&mut self, faults: RandomFaults) {
        self.fault_table = FaultTable::new(&faults);
        self.settings.troubles = faults;
    }

    /// Replaces an agent's clock.
    pub fn set_clock(&mut self, agent: usize, clock: NodeClock) {
        self.nodes[agent].clock = clock;
    }

    fn dispatch(&mut self, scheduled: Scheduled) -> Result<(), TightLoop> {
        let Scheduled { agent, boot, kind } = scheduled;
        let is_alive = self.nodes[agent].boot == boot;
        // A request in flight arrives even if its sender has crashed.
        if let EventKind::Arrives(request) = kind {
            self.arrive(agent, boot, *request);
            return Ok(());
        }
        if let EventKind::LeaseArrives(request) = kind {
            self.deliver_lease_request(agent, is_alive, &request);
            return Ok(());
        }
        // The node's timer and power do not depend on the agent being alive.
        if let EventKind::BinaryRollback = kind {
            self.fire_binary_rollback(agent);
            return Ok(());
        }
        if let EventKind::PowerCut(cut) = kind {
            self.cut_power(agent, *cut);
            return Ok(());
        }
        if !is_alive {
            return Ok(());
        }
        if let Some(until) = self.nodes[agent].freeze_end(self.clock.now()) {
            self.clock.schedule(until, Scheduled { agent, boot, kind });
            return Ok(());
        }
        match kind {
            EventKind::PowerOn => {
                let delay_ms = self.nodes[agent].host.boot_delay_ms(self.clock.now());
                self.schedule_after(agent, delay_ms, EventKind::AgentStart);
            }
            EventKind::AgentStart => return self.start(agent),
            EventKind::Tick(number) => {
                if self.nodes[agent].timer.fire(number) {
                    return self.feed_input(agent, Input::Tick);
                }
            }
            EventKind::Replied(ticket, result) => {
                if let Some(input) = self.finish_call(agent, ticket, *result) {
                    return self.feed_input(agent, input);
                }
            }
            EventKind::Stored(ticket, result) => {
                let node = &mut self.nodes[agent];
                match *result {
                    WriteResult::Durable => {
                        node.disk.finish();
                        return self.feed_input(agent, Input::Stored(ticket, Ok(())));
                    }
                    WriteResult::Failed(message) => {
                        node.fail_store();
                        let message = format!("state.json: {message}");
                        let failed = Err(StoreFailure { message });
                        return self.feed_input(agent, Input::Stored(ticket, failed));
                    }
                    WriteResult::CrashAfter => {
                        node.disk.finish();
                        self.crash(agent);
                    }
                }
            }
            EventKind::Performed(ticket, task_end) => {
                return self.finish_task(agent, ticket, task_end);
            }
            EventKind::Crash => self.crash(agent),
            EventKind::ImageRollback => {
                let now = self.clock.now();
                let node = &mut self.nodes[agent];
                if node.host.image_rollback_at().is_some_and(|at| at <= now) {
                    node.crash(node.now_at(now), Some(CrashScope::Power));
                    self.schedule_power_on(agent, 0);
                }
            }
            EventKind::Leased(ticket, reply) => {
                return self.feed_input(agent, Input::Leased(ticket, *reply));
            }
            EventKind::Arrives(_)
            | EventKind::LeaseArrives(_)
            | EventKind::BinaryRollback
            | EventKind::PowerCut(_) => {}
        }
        Ok(())
    }

    fn cut_power(&mut self, agent: usize, cut: PowerCut) {
        let now = self.clock.now();
        let node = &mut self.nodes[agent];
        if now < node.starts_at {
            return;
        }
        let until = node.without_power_until.max(now.plus_ms(cut.lasts_ms));
        node.without_power_until = until;
        let power_on_time = node.now_at(until);
        node.next_crash_effects = Some((cut.task, cut.write));
        node.last_fault = node.last_fault.max(Some(power_on_time.monotonic));
        // This also cancels a boot in progress.
        node.crash(power_on_time, None);
        self.schedule_power_on(agent, millis(until.since(now)));
    }

    fn fire_binary_rollback(&mut self, agent: usize) {
        let now = self.clock.now();
        let node = &mut self.nodes[agent];
        if node.host.rolls_back_at().is_none_or(|at| at > now) {
            return;
        }
        // The agent is stopped before the rollback, so its current task takes effect earlier or not
        // at all.
        if node.host.is_on_trial() && node.machine.is_some() {
            node.crash(node.now_at(now), Some(CrashScope::Program));
            self.restart_agent(agent);
        }
        self.nodes[agent].host.roll_back();
    }

    /// Schedules the rollback timer's event, if the timer is armed.
    fn schedule_binary_rollback(&mut self, agent: usize) {
        let node = &self.nodes[agent];
        if let Some(at) = node.host.rolls_back_at() {
            let (boot, kind) = (node.boot, EventKind::BinaryRollback);
            self.clock.schedule(at, Scheduled { agent, boot, kind });
        }
    }

    fn start(&mut self, agent: usize) -> Result<(), TightLoop> {
        self.schedule_binary_rollback(agent);
        let node = &mut self.nodes[agent];
        if node.host.defect() == Some(Defect::DiesAtStart) {
            let restart_ms = node.host.restart_ms();
            self.schedule_after(agent, restart_ms, EventKind::AgentStart);
            return Ok(());
        }
        let now = node.now_at(self.clock.now());
        let durable = node.disk.read();
        self.observer.boot(agent, now, &durable);
        self.digest.boot(agent, now, &durable);
        let seed = node.boot_seed();
        node.machine = Some(Agent::boot(durable, node.facts(), seed, now));
        if let Some(at) = node.host.image_rollback_at() {
            let (boot, kind) = (node.boot, EventKind::ImageRollback);
            let at = at.max(self.clock.now());
            self.clock.schedule(at, Scheduled { agent, boot, kind });
        }
        self.drain(agent, now);
        self.feed_immediate_inputs(agent)
    }

    /// Feeds an input to an agent and executes the resulting actions.
    fn feed_input(&mut self, agent: usize, input: Input<Agent>) -> Result<(), TightLoop> {
        let at = self.clock.now();
        let node = &mut self.nodes[agent];
        let now = node.now_at(at);
        let Some(machine) = &mut node.machine else {
            return Ok(());
        };
        notify_input(&mut self.observer, agent, now, &input, &mut node.host);
        self.digest.input(agent, now, &input);
        if node.loop_detector.record_input(at) {
            return Err(TightLoop {
                member: agent,
                at_ms: at.as_ms(),
                last: format!("{input:?}"),
            });
        }
        machine.handle(input, now);
        self.drain(agent, now);
        self.feed_immediate_inputs(agent)
    }

    fn feed_immediate_inputs(&mut self, agent: usize) -> Result<(), TightLoop> {
        match self.immediate_inputs.pop_front() {
            Some(input) => self.feed_input(agent, input),
            None => Ok(()),
        }
    }

    /// Executes an agent's pending actions and schedules its next wake-up.
    fn drain(&mut self, agent: usize, now: Now) {
        loop {
            let node = &mut self.nodes[agent];
            // The previous action may have crashed the agent.
            let Some(machine) = &mut node.machine else {
                return;
            };
            let Some(action) = machine.poll_action() else {
                break;
            };
            self.observer.action(agent, now, &action);
            self.digest.action(agent, now, &action);
            let immediate = match action {
                Action::Observe(ticket) => {
                    Some(Input::Observed(ticket, node.host.observe(now.monotonic)))
                }
                Action::Open(ticket, values) => {
                    Some(Input::Opened(ticket, node.host.open(&values)))
                }
                Action::Probe(ticket, task) => {
                    let evidence = node.host.probe(task.record(), &task);
                    Some(Input::Probed(ticket, evidence))
                }
                Action::Call(ticket, call) => {
                    self.call(agent, now, ticket, call);
                    None
                }
                Action::Store(ticket, durable) => {
                    self.store(agent, ticket, durable);
                    None
                }
                Action::Perform(ticket, task, deadline) => {
                    self.perform(agent, ticket, task, deadline);
                    None
                }
                Action::Lease(ticket, call, deadline) => {
                    self.lease(agent, ticket, call, deadline);
                    None
                }
                Action::Exit => {
                    self.nodes[agent].exit();
                    self.restart_agent(agent);
                    None
                }
                Action::Note(_) => None,
            };
            self.immediate_inputs.extend(immediate);
        }
        // An agent with immediate inputs pending is not waiting yet.
        if !self.immediate_inputs.is_empty() {
            return;
        }
        let node = &mut self.nodes[agent];
        let wake = node.machine.as_ref().and_then(Agent::poll_wake);
        self.observer.wake(agent, now, wake);
        self.digest.wake(agent, now, wake);
        if let Some((at, number)) = node.timer.set(wake.map(|wake| wake.at)) {
            let (boot, kind) = (node.boot, EventKind::Tick(number));
            self.clock.schedule(at, Scheduled { agent, boot, kind });
        }
    }

    fn schedule_after(&mut self, agent: usize, ms: u64, kind: EventKind) {
        let boot = self.nodes[agent].boot;
        let at = self.clock.now().plus_ms(ms);
        self.clock.schedule(at, Scheduled { agent, boot, kind });
    }

    /// Draws the fault, if any, for this injection site.
    fn draw_fault(&mut self, agent: usize, site: Site) -> Option<RandomFault> {
        let (node, now) = (&mut self.nodes[agent], self.clock.now());
        let random_fault = self.fault_table.draw(site, now, &mut node.fault_rng);
        let fault = node.take_crash_at(site).or(random_fault)?;
        node.record_fault(fault, now);
        match fault {
            RandomFault::Frozen(_) => {
                let until = now.plus_ms(node.fault_rng.pick(FROZEN_MS));
                node.freeze(until);
            }
            RandomFault::ApiPaused => {
                let until = now.plus_ms(node.fault_rng.pick(PAUSED_MS));
                node.host.pause_api(until);
                self.mark_cluster_faulted(agent, until);
            }
            _ => {}
        }
        Some(fault)
    }
}

/// Freeze durations: below the renewal deadline, above it, and above the Lease duration.
const FROZEN_MS: [u64; 4] = [3_000, 60_000, 120_000, 300_000];
/// The durations of an API pause.
const PAUSED_MS: [u64; 3] = [5_000, 60_000, 180_000];

/// Calls.
impl<O: Observer> Simulation<O> {
    fn call(&mut self, agent: usize, now: Now, ticket: Ticket, call: Call<Request>) {
        let request_hash = RequestHash::of(&call.request);
        self.digest.call(agent, now, ticket, &call, request_hash);
        self.nodes[agent].pending_call = Some(ticket);
        let (endpoint, intended) = (call.request.endpoint(), call.intended);
        let wire = self.settings.wire;
        let dialect = &self.portal.settings().dialect;
        let payload = match wire.encode(dialect, &mut self.nodes[agent], call, request_hash) {
            Ok(payload) => payload,
            Err(error) => {
                self.observer.call_dropped(agent, endpoint, intended);
                let result = Box::new(CallResult::Unsigned(error));
                return self.schedule_after(agent, 0, EventKind::Replied(ticket, result));
            }
        };
        let now = self.clock.now();
        self.observer.call_sent(agent, now, endpoint, intended);
        let fault = self.draw_fault(agent, Site::Call);
        let planned = match endpoint {
            Endpoint::Sync => None,
            _ => self.record_opportunity(agent, Site::Call, self.step_of(agent)),
        };
        if let Some(interruption) = planned.filter(|it| it.effects == 0) {
            return self.crash_outside_task(agent, interruption);
        }
        let dialect = &self.portal.settings().dialect;
        let time_now = self.portal_now();
        let time = time_now.wall;
        let node = &mut self.nodes[agent];
        let request_ms = node.latency_rng.within(self.settings.one_way_ms);
        let response_ms = node.latency_rng.within(self.settings.one_way_ms);

        if !node.host.reaches_portal(endpoint, now) {
            node.has_connection = false;
            node.last_fault = node.last_fault.max(Some(now));
            let timeout_ms = CONNECT_SECONDS_MAX * 1_000;
            return self.fail_call(agent, ticket, timeout_ms, Outcome::TimedOutConnect);
        }
        let is_closed = self.portal.is_closed(now.as_ms());
        let has_connection = std::mem::replace(&mut node.has_connection, !is_closed);
        if is_closed {
            node.last_fault = node.last_fault.max(Some(now));
            return self.fail_call(agent, ticket, request_ms, Outcome::ConnectRefused);
        }
        let from = node.address.into();
        if !has_connection
            && let Some(Fault::Tls(_)) = self.portal.select_connection_fault(from, time_now)
        {
            node.has_connection = false;
            node.last_fault = node.last_fault.max(Some(now));
            return self.fail_call(agent, ticket, request_ms, Outcome::Tls);
        }
        let response_fate = match fault {
            Some(RandomFault::Crash(_, CrashTiming::Before)) => return self.crash(agent),
            Some(RandomFault::Unreachable) => {
                let (after_ms, outcome) = (node.fault_rng).pick([
                    (request_ms, Outcome::ConnectRefused),
                    (CONNECT_SECONDS_MAX * 1_000, Outcome::TimedOutConnect),
                ]);
                return self.fail_call(agent, ticket, after_ms, outcome);
            }
            Some(RandomFault::Refused(code)) => {
                let rejection =
                    random_faults::error_response(code, endpoint, time, &mut node.fault_rng);
                let response = WireResponse::injected(rejection, wire, dialect);
                let reply = response.into_reply(dialect, endpoint, &mut node.replies);
                let kind = EventKind::Replied(ticket, Box::new(CallResult::Reply(reply)));
                return self.schedule_after(agent, request_ms + response_ms, kind);
            }
            Some(RandomFault::AnswerLost) => ResponseFate::Lost {
                after_ms: (node.fault_rng)
                    .pick([response_ms, REQUEST_SECONDS_MAX * 1_000 - request_ms]),
            },
            Some(RandomFault::AnswerBroken) => ResponseFate::Broken,
            Some(RandomFault::ClockJumps) => {
                node.clock.jump(node.fault_rng.pick(JUMPS_MS));
                ResponseFate::Delivered
            }
            Some(RandomFault::Crash(_, CrashTiming::After)) => ResponseFate::CrashAfter,
            _ => planned.map_or(ResponseFate::Delivered, ResponseFate::CrashAs),
        };
        if let Some(RandomFault::Crash(_, CrashTiming::Inside)) = fault {
            let crash_ms = node.fault_rng.below(request_ms + response_ms);
            self.schedule_after(agent, crash_ms, EventKind::Crash);
        }
        let request = Box::new(InFlightRequest {
            ticket,
            endpoint,
            payload,
            portal_restarts: self.portal_restarts,
            response_ms,
            response_fate,
            faults: None,
            waited_ms: 0,
            reused: has_connection,
        });
        self.schedule_after(agent, request_ms, EventKind::Arrives(request));
    }

    /// Handles a request that reaches the portal. A fault may delay it first.
    fn arrive(&mut self, agent: usize, boot: u32, mut request: InFlightRequest) {
        let (now, portal_now) = (self.clock.now(), self.portal_now());
        if request.faults.is_none() {
            let faults = request.payload.faults(&self.portal, portal_now);
            request.faults = faults.map(Box::new);
        }
        let mut wait_ms = 0;
        if let Some(faults) = &request.faults {
            let node = &mut self.nodes[agent];
            node.last_fault = node.last_fault.max(Some(now));
            let delay_ms = millis(faults.delay()).saturating_sub(request.waited_ms);
            wait_ms = match delay_ms {
                0 => {
                    let stall = faults.pause_wait(&self.portal, portal_now);
                    stall.map_or(0, millis)
                }
                _ => delay_ms.min(millis(FAULT_POLL_INTERVAL)),
            };
        }
        if wait_ms == 0 {
            return self.respond(agent, boot, request);
        }
        // After its request timeout, the agent no longer receives the response.
        let remaining_ms = (REQUEST_SECONDS_MAX * 1_000).saturating_sub(request.waited_ms);
        request.waited_ms += wait_ms;
        let is_alive = self.nodes[agent].boot == boot;
        if is_alive
            && request.response_fate != ResponseFate::Abandoned
            && wait_ms + request.response_ms > remaining_ms
        {
            request.response_fate = ResponseFate::Abandoned;
            self.fail_call(agent, request.ticket, remaining_ms, Outcome::TimedOutAnswer);
        }
        if is_alive && request.response_fate != ResponseFate::Abandoned {
            self.nodes[agent].held = Some(HeldRequest {
                ticket: request.ticket,
                reused: request.reused,
                hang_faults: None,
            });
        }
        let kind = EventKind::Arrives(Box::new(request));
        (self.clock).schedule(now.plus_ms(wait_ms), Scheduled { agent, boot, kind });
    }

    fn respond(&mut self, agent: usize, boot: u32, request: InFlightRequest) {
        let is_alive = self.nodes[agent].boot == boot;
        let InFlightRequest {
            ticket,
            endpoint,
            payload,
            portal_restarts,
            mut response_ms,
            response_fate,
            faults,
            waited_ms: _,
            reused,
        } = request;
        let held = &mut self.nodes[agent].held;
        held.take_if(|held| is_alive && held.ticket == ticket);
        if portal_restarts != self.portal_restarts {
            if is_alive {
                self.fail_call(
                    agent,
                    ticket,
                    response_ms,
                    no_response_outcome(reused, Outcome::Reset),
                );
            }
            return;
        }
        let now = self.portal_now();
        let response = match faults {
            None => payload.deliver(&self.portal, now),
            Some(mut faults) => {
                let encoded = payload.deliver_with_faults(&self.portal, now, &mut faults);
                let delivery = Delivery::of(faults.script(), encoded, reused);
                response_ms = response_ms.saturating_add(millis(delivery.later));
                match delivery.heard {
                    Ok(bytes) => WireResponse::Bytes(bytes),
                    Err(_) if !is_alive => return,
                    Err(outcome)
                        if outcome == Outcome::TimedOutAnswer
                            || response_ms > REQUEST_SECONDS_MAX * 1_000 =>
                    {
                        self.nodes[agent].held = Some(HeldRequest {
                            ticket,
                            reused,
                            hang_faults: Some(faults),
                        });
                        let after_ms = REQUEST_SECONDS_MAX * 1_000;
                        return self.fail_call(agent, ticket, after_ms, Outcome::TimedOutAnswer);
                    }
                    Err(outcome) => return self.fail_call(agent, ticket, response_ms, outcome),
                }
            }
        };
        if !is_alive || response_fate == ResponseFate::Abandoned {
            return;
        }
        if response_ms > REQUEST_SECONDS_MAX * 1_000 {
            let after_ms = REQUEST_SECONDS_MAX * 1_000;
            return self.fail_call(agent, ticket, after_ms, Outcome::TimedOutAnswer);
        }
        let dialect = &self.portal.settings().dialect;
        let node = &mut self.nodes[agent];
        let call_result = match response_fate {
            ResponseFate::Lost { after_ms } => {
                let outcome = match after_ms > response_ms {
                    true => Outcome::TimedOutAnswer,
                    false => Outcome::Reset,
                };
                return self.fail_call(agent, ticket, after_ms, outcome);
            }
            ResponseFate::Delivered | ResponseFate::Abandoned => {
                CallResult::Reply(response.into_reply(dialect, endpoint, &mut node.replies))
            }
            ResponseFate::Broken => {
                let broken =
                    random_faults::corrupt(response.into_bytes(dialect), &mut node.fault_rng);
                let broken = WireResponse::Bytes(broken);
                CallResult::Reply(broken.into_reply(dialect, endpoint, &mut node.replies))
            }
            ResponseFate::CrashAfter => CallResult::CrashBefore,
            ResponseFate::CrashAs(interruption) => CallResult::CrashAs(interruption),
        };
        self.schedule_after(
            agent,
            response_ms,
            EventKind::Replied(ticket, Box::new(call_result)),
        );
    }

    fn fail_call(&mut self, agent: usize, ticket: Ticket, after_ms: u64, outcome: Outcome) {
        let result = Box::new(CallResult::NoResponse(outcome));
        self.schedule_after(agent, after_ms, EventKind::Replied(ticket, result));
    }

    /// Ends a call and returns the machine's input. Returns `None` if the node crashes first or the
    /// call had already ended.
    fn finish_call(
        &mut self,
        agent: usize,
        ticket: Ticket,
        result: CallResult,
    ) -> Option<Input<Agent>> {
        let calling = &mut self.nodes[agent].pending_call;
        calling.take_if(|calling| *calling == ticket)?;
        let (outcome, reply) = match result {
            CallResult::Reply(reply) => (Outcome::of(&reply), Ok(reply)),
            CallResult::NoResponse(outcome) => {
                let message = outcome.label().into();
                (outcome, Err(Unreachable { why: message }))
            }
            CallResult::Unsigned(error) => return Some(Input::Reply(ticket, Err(error))),
            CallResult::CrashBefore => {
                self.crash(agent);
                return None;
            }
            CallResult::CrashAs(interruption) => {
                self.crash_outside_task(agent, interruption);
                return None;
            }
        };
        self.nodes[agent].has_connection &= outcome.class() == Class::Answered;
        self.observer.call_ended(agent, self.clock.now(), outcome);
        Some(Input::Reply(ticket, reply))
    }
}

/// The Lease.
impl<O: Observer> Simulation<O> {
    fn lease(&mut self, agent: usize, ticket: Ticket, call: LeaseCall, deadline: Deadline) {
        let now = self.clock.now();
        let fault = self.draw_fault(agent, Site::Lease);
        let node = &mut self.nodes[agent];
        let remaining_ms = deadline.0.as_ms().saturating_sub(now.as_ms());
        let request_ms = (node.host.lease_cost_ms() / 2).min(remaining_ms);
        let response_fate = match fault {
            Some(RandomFault::Crash(_, CrashTiming::Before)) => return self.crash(agent),
            Some(RandomFault::LeaseUnheard) => {
                return self.schedule_lease_reply(
                    agent,
                    ticket,
                    remaining_ms,
                    Err(lease_timeout()),
                );
            }
            Some(RandomFault::LeaseAnswerLost) => ResponseFate::Lost {
                after_ms: remaining_ms,
            },
            Some(RandomFault::Crash(_, CrashTiming::After)) => ResponseFate::CrashAfter,
            _ => ResponseFate::Delivered,
        };
        if let Some(RandomFault::Crash(_, CrashTiming::Inside)) = fault {
            let crash_ms = node.fault_rng.below(2 * request_ms);
            self.schedule_after(agent, crash_ms, EventKind::Crash);
        }
        let request = InFlightLease {
            ticket,
            call,
            response_fate,
        };
        self.schedule_after(
            agent,
            request_ms,
            EventKind::LeaseArrives(Box::new(request)),
        );
    }

    /// Handles a Lease request that reaches the API, even if its sender has crashed.
    fn deliver_lease_request(&mut self, agent: usize, is_alive: bool, request: &InFlightLease) {
        let &InFlightLease {
            ticket,
            ref call,
            response_fate,
        } = request;
        let node = &mut self.nodes[agent];
        let reply = node.host.lease(call, self.clock.now());
        let response_ms = node.host.lease_cost_ms() / 2;
        match response_fate {
            _ if !is_alive => {}
            ResponseFate::Delivered | ResponseFate::Abandoned | ResponseFate::Broken => {
                self.schedule_lease_reply(agent, ticket, response_ms, reply);
            }
            ResponseFate::Lost { after_ms } => {
                self.schedule_lease_reply(agent, ticket, after_ms, Err(lease_timeout()))
            }
            ResponseFate::CrashAfter | ResponseFate::CrashAs(_) => {
                self.schedule_after(agent, response_ms, EventKind::Crash)
            }
        }
    }

    fn schedule_lease_reply(
        &mut self,
        agent: usize,
        ticket: Ticket,
        after_ms: u64,
        reply: Result<LeaseReply, LeaseFailure>,
    ) {
        self.schedule_after(agent, after_ms, EventKind::Leased(ticket, Box::new(reply)));
    }
}

fn lease_timeout() -> LeaseFailure {
    LeaseFailure {
        why: "the request timed out".into(),
    }
}

/// Wall clock jumps: within the allowed skew, beyond it, and by hours and years.
const JUMPS_MS: [i64; 6] = [
    -1_000,
    30_000,
    -90_000,
    7_200_000,
    -86_400_000,
    157_788_000_000,
];

/// Writes and tasks.
impl<O: Observer> Simulation<O> {
    fn store(&mut self, agent: usize, ticket: Ticket, durable: Arc<Durable>) {
        let fault = self.draw_fault(agent, Site::Store);
        if let Some(interruption) =
            self.record_opportunity(agent, Site::Store, crash_plan::step_of(&durable))
        {
            if interruption.effects > 0 {
                let disk = &mut self.nodes[agent].disk;
                disk.begin(durable);
                disk.finish();
            }
            return self.crash_outside_task(agent, interruption);
        }
        if let Some(RandomFault::Crash(_, CrashTiming::Before)) = fault {
            return self.crash(agent);
        }
        let write_ms = self.settings.write_ms;
        let now = self.clock.now();
        let node = &mut self.nodes[agent];
        let writable = node.host.check_writable(now);
        node.disk.begin(durable);
        let result = match fault {
            Some(RandomFault::StoreFails) => WriteResult::Failed(DISK_FULL),
            None if let Err(message) = writable => WriteResult::Failed(message),
            Some(RandomFault::Crash(_, CrashTiming::After)) => WriteResult::CrashAfter,
            _ => WriteResult::Durable,
        };
        if let Some(RandomFault::Crash(_, CrashTiming::Inside)) = fault {
            let crash_ms = node.fault_rng.below(write_ms);
            self.schedule_after(agent, crash_ms, EventKind::Crash);
        }
        self.schedule_after(agent, write_ms, EventKind::Stored(ticket, Box::new(result)));
    }

    fn perform(&mut self, agent: usize, ticket: Ticket, task: Recorded<Task>, deadline: Deadline) {
        let fault = self.draw_fault(agent, Site::Task);
        let planned = match &task.record().work {
            Work::Operation { step, .. } => self.record_opportunity(agent, Site::Task, Some(*step)),
            Work::Enrollment { .. } | Work::Document { .. } | Work::Update { .. } => None,
        };
        if let Some(RandomFault::Crash(_, CrashTiming::Before)) = fault {
            return self.crash(agent);
        }
        let now = self.clock.now();
        let node = &mut self.nodes[agent];
        if let Some(RandomFault::TaskFails) = fault {
            node.running = Some((task, false));
            let failure_ms = node.fault_rng.within(FAILING_TASK_MS);
            return self.schedule_after(
                agent,
                failure_ms,
                EventKind::Performed(ticket, TaskEnd::Failed),
            );
        }
        let cost_ms = node.host.begin(task.record(), &task, now);
        node.running = Some((task, true));
        node.task_deadline = deadline.0;
        if let Some(interruption) = planned {
            return self.crash_as(agent, interruption);
        }
        let remaining_ms = deadline.0.as_ms().saturating_sub(now.as_ms());
        let task_end = match fault {
            _ if cost_ms > remaining_ms => TaskEnd::TimedOut,
            Some(RandomFault::Crash(_, CrashTiming::After)) => TaskEnd::CrashAfter,
            _ => TaskEnd::Completed,
        };
        if let Some(RandomFault::Crash(_, CrashTiming::Inside)) = fault {
            let crash_ms = node.fault_rng.below(cost_ms.min(remaining_ms));
            self.schedule_after(agent, crash_ms, EventKind::Crash);
        }
        self.schedule_after(
            agent,
            cost_ms.min(remaining_ms),
            EventKind::Performed(ticket, task_end),
        );
    }

    fn finish_task(
        &mut self,
        agent: usize,
        ticket: Ticket,
        task_end: TaskEnd,
    ) -> Result<(), TightLoop> {
        let now = self.clock.now();
        let node = &mut self.nodes[agent];
        let Some((task, _)) = node.running.take() else {
            return Ok(());
        };
        // An agent that was frozen during the task can miss its deadline.
        let task_end = match task_end {
            TaskEnd::Completed if now > node.task_deadline => TaskEnd::TimedOut,
            task_end => task_end,
        };
        let failed = |message: &str| TaskFailure {
            message: message.to_owned(),
            log_tail: vec![LogLine::new(message)],
        };
        let result = match task_end {
            TaskEnd::Completed => {
                let outcome = node.host.finish(task.record(), &task, now);
                if let (Work::Operation { .. }, Some(plan)) =
                    (&task.record().work, &mut node.crash_plan)
                {
                    plan.task_ended(node.host.last_effects());
                }
                match outcome {
                    host::TaskOutcome::Told(result) => {
                        self.schedule_binary_rollback(agent);
                        result
                    }
                    host::TaskOutcome::WentDown => {
                        self.reboot(agent);
                        return Ok(());
                    }
                }
            }
            TaskEnd::Failed => Err(failed("injected task failure")),
            TaskEnd::TimedOut => Err(failed("the task timed out and was cancelled")),
            TaskEnd::CrashAfter => {
                // The agent crashes before it receives the result, whether the task succeeded or
                // failed.
                match node.host.finish(task.record(), &task, now) {
                    host::TaskOutcome::Told(_) => self.crash(agent),
                    host::TaskOutcome::WentDown => self.reboot(agent),
                }
                return Ok(());
            }
        };
        self.feed_input(agent, Input::Performed(ticket, result))
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// The error message of a full disk.
const DISK_FULL: &str = "No space left on device (os error 28)";
/// The duration of a task that fails without effects.
const FAILING_TASK_MS: UniformRange = UniformRange::new(1, 5_000);
