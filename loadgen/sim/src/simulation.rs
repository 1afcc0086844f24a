//! A fleet in virtual time: many real agents over simulated nodes, one real portal, one thread, no sleeps.
//!
//! Everything is an event of one queue: a request that arrives, an answer that comes back, a write or a task that ends, a
//! wake. The world answers an agent's actions with what they cost in time, and what goes wrong is drawn from the seed
//! ([`Troubles`]). So the same seed gives the same run, crashes included, and [`Simulation::digest`] says so. Whoever wants
//! to judge a run looks on: everything that goes through a machine is shown to its [`Onlooker`], as in a live world.
//!
//! - [`trouble`](Trouble): what goes wrong, as data.
//! - [`wire`](Wire): how much of the real wire lies between agents and portal.
//! - [`nodes`](Nodes): populations.
//! - [`script`](Planned): crashes that are planned, not drawn.
//! - [`onlooker`](Onlooker): what is shown of a run.

mod chance;
mod digest;
mod life;
mod nodes;
mod onlooker;
mod script;
mod trouble;
mod way;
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

pub use self::chance::Spread;
pub use self::nodes::Nodes;
pub use self::onlooker::Onlooker;
use self::onlooker::show_input;
pub use self::script::{Occasion, Planned};
pub use self::trouble::{Blow, Moment, Site, Trouble, Troubles};
pub use self::way::Way as Delivery;
pub use self::wire::Wire;

pub use self::digest::Digest;
use self::digest::TraceDigest;
use self::life::{Held, Life};
use self::script::Script;
use self::trouble::Odds;
use self::way::{Way, unanswered};
use self::wire::{Content, Parcel, Returned};
use crate::boxes;
use crate::clock::{NodeClock, VirtualClock};
use crate::cluster::SimCluster;
use crate::disk::InFlight;
use crate::faults::NodeFaults;
use crate::host::{self, Defect, Fall, Leftover, Server, SimHost};

/// The right time at the start of a simulation, unless it is told another: 2026-11-30T01:02:03Z.
pub const STARTED_AT: Timestamp = Timestamp::from_unix_ms(1_796_000_523_000);

/// What a simulation is made with.
#[derive(Debug, Clone)]
pub struct Settings {
    /// Where all of its chance comes from.
    pub seed: u64,
    /// The right time at its start.
    pub started_at: Timestamp,
    /// How much of the real wire there is.
    pub wire: Wire,
    /// How long a request, and how long an answer is on its way, in milliseconds.
    pub one_way_ms: Spread,
    /// From power on to the agent's start, in milliseconds.
    pub boot_ms: Spread,
    /// How long a durable write takes, in milliseconds.
    pub write_ms: u64,
    /// What goes wrong, drawn at each occasion.
    pub troubles: Troubles,
    /// What goes wrong at nodes, by rules.
    pub node_faults: NodeFaults,
}

impl Settings {
    /// A typed wire of some tens of milliseconds, and nothing that goes wrong.
    pub fn new(seed: u64) -> Self {
        Self {
            seed,
            started_at: STARTED_AT,
            wire: Wire::Typed,
            one_way_ms: Spread::new(5, 40),
            boot_ms: Spread::new(3_000, 8_000),
            write_ms: 2,
            troubles: Troubles::default(),
            node_faults: NodeFaults::new(seed),
        }
    }

    /// The portal of the same seed. It seals for show ([`boxes`]).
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
    let key = VerifyingKey::parse(&public).expect("a key that was made from a seed is not weak");
    let keys = ReleaseKeys::new([key]).expect("one key is not too many");
    keys.with_dialect(&portal.settings().dialect)
}

/// A node that comes into a simulation.
#[derive(Debug, Clone)]
pub struct NewMember {
    /// What its agent is told at its first start; later without the token, once that is dropped.
    pub facts: BootFacts,
    /// Its server. It shares a cluster with all whose facts name the same.
    pub server: Server,
    /// Where its connections come from.
    pub address: Ipv4Addr,
    /// Its clocks.
    pub clock: NodeClock,
    /// When its power comes on first.
    pub starts_at: Monotonic,
    /// Where the chance of its starts comes from; without, from the simulation's seed.
    pub starts: Option<Arc<dyn Starts>>,
}

/// The chance of a member's starts, which are numbered from 0.
pub trait Starts: std::fmt::Debug + Send + Sync {
    /// The seed of the agent's engine.
    fn seed(&self, start: u32) -> Seed;

    /// From power on to the agent's start, in milliseconds.
    fn boot_ms(&self, start: u32) -> u64;
}

/// A fleet in virtual time, and who looks on.
pub struct Simulation<O> {
    settings: Settings,
    odds: Odds,
    clock: VirtualClock<Due>,
    portal: Portal,
    /// How often the portal has started again.
    portal_restarts: u32,
    clusters: BTreeMap<ClusterId, Arc<Mutex<SimCluster>>>,
    lives: Vec<Life>,
    onlooker: O,
    /// Answers to the actions that were just drained and that take no time.
    prompt: VecDeque<Input<Agent>>,
    digest: TraceDigest,
}

/// An agent that is told something again and again without any time passing.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "agent {member} received more than {INPUTS_MAX} inputs in millisecond {at_ms} and is looping; the last was {last}"
)]
pub struct TightLoop {
    /// Its number.
    pub member: usize,
    /// When.
    pub at_ms: u64,
    /// What it was told last.
    pub last: String,
}

/// What an agent may be told within a millisecond: what it asks for in a row without any time passing is a handful.
const INPUTS_MAX: u32 = 64;

/// A cut of a node's power.
#[derive(Debug, Clone, Copy)]
pub struct PowerCut {
    /// What it leaves of the task under way.
    pub task: Leftover,
    /// What it leaves of the write under way.
    pub write: InFlight,
    /// How long it lasts, in milliseconds.
    pub lasts_ms: u64,
}

/// Something that happens to a member. Small, since it is moved a few times before it does.
#[derive(Debug)]
struct Due {
    member: usize,
    /// The start of the agent that it belongs to.
    boot: u32,
    what: What,
}

/// Its first word says which it is, so that all of it is moved in whole words: what is moved in overlapping pieces is waited
/// for.
#[derive(Debug)]
#[repr(u64)]
enum What {
    PowerOn,
    /// The agent's program starts.
    Starts,
    Tick(u32),
    Arrives(Box<Sent>),
    Replied(Ticket, Box<Heard>),
    Stored(Ticket, Box<Written>),
    Performed(Ticket, Ended),
    LeaseArrives(Box<Asked>),
    Leased(Ticket, Box<Result<LeaseReply, LeaseFailure>>),
    Crash,
    /// The power is cut.
    PowerCut(Box<PowerCut>),
    /// The way back of an upgrade, unless it was disarmed.
    GoesBack,
    /// The rollback timer of the agent's own update, unless it was disarmed or armed anew.
    RollsBack,
}

/// A request under way, and what becomes of its answer.
#[derive(Debug)]
struct Sent {
    ticket: Ticket,
    endpoint: Endpoint,
    parcel: Parcel,
    /// [`Simulation::portal_restarts`] when it was sent.
    portal_restarts: u32,
    back_ms: u64,
    fate: Fate,
    /// What strikes it at the portal, once it is there.
    strikes: Option<Box<RequestFaults>>,
    /// How long it has waited there.
    waited_ms: u64,
    /// Whether its connection was there before.
    kept: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fate {
    Heard,
    /// Nobody waits for the answer any more.
    Unheard,
    Broken,
    Lost {
        after_ms: u64,
    },
    CrashAfter,
    CrashAs(Leftover),
}

/// A question about the Lease under way, and what becomes of its answer.
#[derive(Debug)]
struct Asked {
    ticket: Ticket,
    call: LeaseCall,
    fate: Fate,
}

/// What comes back from a call.
#[derive(Debug)]
enum Heard {
    Reply(Reply),
    /// No answer: the call has ended so.
    Nothing(Outcome),
    /// It was never sent.
    Unsigned(Unreachable),
    CrashBefore,
    CrashAs(Leftover),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Written {
    Durably,
    /// For this reason.
    Failed(&'static str),
    CrashAfter,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Ended {
    ByItself,
    Failed,
    CutOff,
    CrashAfter,
}

impl<O: Default> Simulation<O> {
    /// A portal, and no nodes yet.
    pub fn new(settings: Settings, portal: Portal) -> Self {
        Self::seen_by(O::default(), settings, portal)
    }
}

impl<W> Simulation<Vec<W>> {
    /// A member's watch.
    pub fn watch(&self, member: usize) -> &W {
        &self.onlooker[member]
    }
}

/// What a simulation is asked.
impl<O> Simulation<O> {
    /// A portal, no nodes yet, and who looks on.
    pub fn seen_by(onlooker: O, settings: Settings, portal: Portal) -> Self {
        Self {
            odds: Odds::new(&settings.troubles),
            settings,
            clock: VirtualClock::default(),
            portal,
            portal_restarts: 0,
            clusters: BTreeMap::new(),
            lives: Vec::new(),
            onlooker,
            prompt: VecDeque::new(),
            digest: TraceDigest::default(),
        }
    }

    /// What it was made with.
    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// The moment.
    pub fn now(&self) -> Monotonic {
        self.clock.now()
    }

    /// When something happens next.
    pub fn next_at(&self) -> Option<Monotonic> {
        self.clock.next_at()
    }

    /// Who looks on.
    pub fn onlooker(&self) -> &O {
        &self.onlooker
    }

    /// Who looks on, to be told what the simulation does not know.
    pub fn onlooker_mut(&mut self) -> &mut O {
        &mut self.onlooker
    }

    /// Who looked on, once the simulation is over.
    pub fn into_onlooker(self) -> O {
        self.onlooker
    }

    /// The right time.
    pub fn wall(&self) -> Timestamp {
        self.portal_now().wall
    }

    /// How many members there are; they are numbered from 0.
    pub fn members(&self) -> usize {
        self.lives.len()
    }

    /// The portal's control verbs, at this moment.
    pub fn control(&self) -> Control<'_> {
        self.portal.control(self.portal_now())
    }

    /// What is on a member's disk.
    pub fn durable(&self, member: usize) -> Arc<Durable> {
        self.lives[member].disk.read()
    }

    /// A member's node.
    pub fn host(&self, member: usize) -> &SimHost {
        &self.lives[member].host
    }

    /// A cluster, if a member is in it.
    pub fn cluster(&self, id: &ClusterId) -> Option<Arc<Mutex<SimCluster>>> {
        self.clusters.get(id).map(Arc::clone)
    }

    /// The occasions of a member since they are counted.
    pub fn occasions(&self, member: usize) -> &[Occasion] {
        (self.lives[member].script.as_ref()).map_or(&[], |script| &script.seen)
    }

    /// What went wrong at a member, and how often.
    pub fn troubles(&self, member: usize) -> &BTreeMap<Trouble, u64> {
        &self.lives[member].struck
    }

    /// When something went wrong at a member last.
    pub fn last_trouble(&self, member: usize) -> Option<Monotonic> {
        self.lives[member].last_trouble
    }

    /// The digest of the trace so far: two runs with the same one were the same.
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

/// What happens.
impl<O: Onlooker> Simulation<O> {
    /// Brings in a node; answers its number.
    pub fn add(&mut self, new: NewMember) -> usize {
        let NewMember {
            facts,
            server,
            address,
            clock,
            starts_at,
            starts,
        } = new;
        let member = self.lives.len();
        let cluster = self
            .clusters
            .entry(facts.config.cluster_id.clone())
            .or_default();
        let host = SimHost::new(server, Arc::clone(cluster));
        let mut life = Life::new(
            self.settings.seed,
            member as u64,
            facts,
            host,
            clock,
            starts,
        );
        life.starts_at = starts_at;
        life.address = address;
        let boot_ms = life.boot_ms(self.settings.boot_ms);
        self.clock.schedule(
            starts_at.plus_ms(boot_ms),
            Due {
                member,
                boot: life.boot,
                what: What::PowerOn,
            },
        );
        self.lives.push(life);
        member
    }

    /// Lets everything happen that happens by a moment.
    ///
    /// # Errors
    /// When an agent runs in a loop in which no time passes.
    pub fn run_until(&mut self, moment: Monotonic) -> Result<(), TightLoop> {
        while let Some(due) = self.clock.next_by(moment) {
            self.happen(due)?;
        }
        Ok(())
    }

    /// The run is over: until then nothing new is begun, and calls that are under way end.
    pub fn wind_down(&mut self, until: Monotonic) {
        while let Some(Due { member, boot, what }) = self.clock.next_by(until) {
            let is_alive = self.lives[member].boot == boot;
            match what {
                What::Arrives(sent) => self.arrive(member, boot, *sent),
                What::Replied(ticket, heard) if is_alive => {
                    if let Some(input) = self.hears(member, ticket, *heard) {
                        let now = self.lives[member].read(self.clock.now());
                        let host = &mut self.lives[member].host;
                        show_input(&mut self.onlooker, member, now, &input, host);
                        self.digest.input(member, now, &input);
                    }
                }
                _ => {}
            }
        }
    }

    /// The portal ends and starts again at once, with what it knew or without: its connections end, and with them what is on
    /// its way and what it holds.
    pub fn restart_portal(&mut self, with_data: bool) {
        if !with_data {
            self.control().restart_without_data();
        }
        self.portal_restarts += 1;
        for life in &mut self.lives {
            life.has_connection = false;
        }
        self.let_go_of(|_| true, Outcome::Reset);
    }

    /// Fault rules were taken back: the portal closes the connections that they held.
    pub fn let_go(&mut self) {
        let is_over = |held: &Held| {
            let strikes = held.hangs.as_ref();
            strikes.is_some_and(|strikes| strikes.removal_flags().any(ClearedFlag::is_set))
        };
        self.let_go_of(is_over, Outcome::ClosedEarly);
    }

    fn let_go_of(&mut self, is_meant: impl Fn(&Held) -> bool, outcome: Outcome) {
        for member in 0..self.lives.len() {
            let life = &mut self.lives[member];
            if let Some(Held { ticket, kept, .. }) = life.held.take_if(|held| is_meant(held)) {
                let back_ms = life.latency.within(self.settings.one_way_ms);
                self.fails(member, ticket, back_ms, unanswered(kept, outcome));
            }
        }
    }

    /// A member's power will be cut at a moment; where it is cut already it comes back at the later end of the two.
    pub fn cut_power_at(&mut self, member: usize, at: Monotonic, cut: PowerCut) {
        let what = What::PowerCut(Box::new(cut));
        let boot = self.lives[member].boot;
        self.clock.schedule(at, Due { member, boot, what });
    }

    /// Cuts a member's power and gives it back; one without power stays as it is.
    pub fn crash(&mut self, member: usize) {
        let life = &mut self.lives[member];
        if life.machine.is_none() {
            return;
        }
        life.crash(life.read(self.clock.now()), None);
        self.powers_on(member, 0);
    }

    /// From now on the occasions of a member are counted, and these crashes come at theirs.
    pub fn plan(&mut self, member: usize, planned: impl IntoIterator<Item = Planned>) {
        self.lives[member].script = Some(Box::new(Script::new(planned)));
    }

    /// An occasion of a member comes, if its occasions are counted; the crash that is planned at it.
    fn comes(&mut self, member: usize, site: Site, step: Option<Step>) -> Option<Leftover> {
        let life = &mut self.lives[member];
        life.script.as_mut()?.comes(site, step)
    }

    /// The step that a member's operation is at, as its disk has it.
    fn step_of(&self, member: usize) -> Option<Step> {
        script::step_of(&self.lives[member].disk.read())
    }

    /// A crash at something beside the task that is under way: nothing of that is done.
    fn crash_beside(&mut self, member: usize, Leftover { fall, .. }: Leftover) {
        self.crash_as(member, Leftover { effects: 0, fall });
    }

    fn crash_as(&mut self, member: usize, leftover: Leftover) {
        let life = &mut self.lives[member];
        life.crash_as(life.read(self.clock.now()), leftover);
        self.powers_on(member, 0);
    }

    /// A node that has gone down by itself comes back.
    fn comes_back(&mut self, member: usize) {
        self.lives[member].went_down();
        self.powers_on(member, 0);
    }

    /// The power comes back so much later, and the agent with it.
    fn powers_on(&mut self, member: usize, after_ms: u64) {
        let boot_ms = self.lives[member].boot_ms(self.settings.boot_ms);
        self.gone(member);
        self.after(member, after_ms.saturating_add(boot_ms), What::PowerOn);
    }

    /// An agent is gone, and systemd starts it again.
    fn starts_again(&mut self, member: usize) {
        self.gone(member);
        let restart_ms = self.lives[member].host.restart_ms();
        self.after(member, restart_ms, What::Starts);
    }

    fn gone(&mut self, member: usize) {
        self.onlooker.gone(member, self.clock.now());
        self.prompt.clear();
    }

    /// Has a member crash at one certain point.
    pub fn blow(&mut self, member: usize, blow: Blow) {
        self.lives[member].blow = Some(Box::new(blow));
    }

    /// Whether the crash that was ordered has not come yet.
    pub fn has_blow(&self, member: usize) -> bool {
        self.lives[member].blow.is_some()
    }

    /// Freezes a member's agent until then: its clocks go on, and the node does.
    pub fn freeze(&mut self, member: usize, until: Monotonic) {
        self.lives[member].freeze(until);
    }

    /// The API of a member's cluster answers nobody until then; everybody in that cluster is in trouble until then.
    pub fn pause_api(&mut self, member: usize, until: Monotonic) {
        self.lives[member].host.pause_api(until);
        self.pause(member, until);
    }

    fn pause(&mut self, member: usize, until: Monotonic) {
        let cluster = self.lives[member].cluster().clone();
        for life in &mut self.lives {
            if *life.cluster() == cluster {
                life.last_trouble = life.last_trouble.max(Some(until));
            }
        }
    }

    /// From now on this goes wrong, and nothing else.
    pub fn set_troubles(&mut self, troubles: Troubles) {
        self.odds = Odds::new(&troubles);
        self.settings.troubles = troubles;
    }

    /// Somebody gives a member another clock.
    pub fn set_clock(&mut self, member: usize, clock: NodeClock) {
        self.lives[member].clock = clock;
    }

    fn happen(&mut self, due: Due) -> Result<(), TightLoop> {
        let Due { member, boot, what } = due;
        let is_alive = self.lives[member].boot == boot;
        // What is on its way arrives, whether or not somebody still waits for the answer.
        if let What::Arrives(sent) = what {
            self.arrive(member, boot, *sent);
            return Ok(());
        }
        if let What::LeaseArrives(asked) = what {
            self.lease_arrives(member, is_alive, &asked);
            return Ok(());
        }
        // Neither a timer of the node nor its power asks whether the agent lives.
        if let What::RollsBack = what {
            self.rolls_back(member);
            return Ok(());
        }
        if let What::PowerCut(cut) = what {
            self.cut_power(member, *cut);
            return Ok(());
        }
        if !is_alive {
            return Ok(());
        }
        if let Some(until) = self.lives[member].is_frozen_until(self.clock.now()) {
            self.clock.schedule(until, Due { member, boot, what });
            return Ok(());
        }
        match what {
            What::PowerOn => {
                let delay_ms = self.lives[member].host.boot_delay_ms(self.clock.now());
                self.after(member, delay_ms, What::Starts);
            }
            What::Starts => return self.start(member),
            What::Tick(number) => {
                if self.lives[member].alarm.rings(number) {
                    return self.tell(member, Input::Tick);
                }
            }
            What::Replied(ticket, heard) => {
                if let Some(input) = self.hears(member, ticket, *heard) {
                    return self.tell(member, input);
                }
            }
            What::Stored(ticket, written) => {
                let life = &mut self.lives[member];
                match *written {
                    Written::Durably => {
                        life.disk.finish();
                        return self.tell(member, Input::Stored(ticket, Ok(())));
                    }
                    Written::Failed(why) => {
                        life.fail_store();
                        let message = format!("state.json: {why}");
                        let failed = Err(StoreFailure { message });
                        return self.tell(member, Input::Stored(ticket, failed));
                    }
                    Written::CrashAfter => {
                        life.disk.finish();
                        self.crash(member);
                    }
                }
            }
            What::Performed(ticket, ended) => return self.task_ends(member, ticket, ended),
            What::Crash => self.crash(member),
            What::GoesBack => {
                let now = self.clock.now();
                let life = &mut self.lives[member];
                if life.host.goes_back_at().is_some_and(|at| at <= now) {
                    life.crash(life.read(now), Some(Fall::Power));
                    self.powers_on(member, 0);
                }
            }
            What::Leased(ticket, reply) => return self.tell(member, Input::Leased(ticket, *reply)),
            What::Arrives(_) | What::LeaseArrives(_) | What::RollsBack | What::PowerCut(_) => {}
        }
        Ok(())
    }

    fn cut_power(&mut self, member: usize, cut: PowerCut) {
        let now = self.clock.now();
        let life = &mut self.lives[member];
        if now < life.starts_at {
            return;
        }
        let until = life.without_power_until.max(now.plus_ms(cut.lasts_ms));
        life.without_power_until = until;
        let back = life.read(until);
        life.leaves = Some((cut.task, cut.write));
        life.last_trouble = life.last_trouble.max(Some(back.monotonic));
        // Also a start that is under way ends with it.
        life.crash(back, None);
        self.powers_on(member, millis(until.since(now)));
    }

    fn rolls_back(&mut self, member: usize) {
        let now = self.clock.now();
        let life = &mut self.lives[member];
        if life.host.rolls_back_at().is_none_or(|at| at > now) {
            return;
        }
        // The agent is stopped before anything is put back: what it was at comes before that, or not at all.
        if life.host.is_on_trial() && life.machine.is_some() {
            life.crash(life.read(now), Some(Fall::Program));
            self.starts_again(member);
        }
        self.lives[member].host.roll_back();
    }

    /// Sees to it that the rollback timer fires when it is due.
    fn watch_rollback(&mut self, member: usize) {
        let life = &self.lives[member];
        if let Some(at) = life.host.rolls_back_at() {
            let (boot, what) = (life.boot, What::RollsBack);
            self.clock.schedule(at, Due { member, boot, what });
        }
    }

    fn start(&mut self, member: usize) -> Result<(), TightLoop> {
        self.watch_rollback(member);
        let life = &mut self.lives[member];
        if life.host.defect() == Some(Defect::DiesAtStart) {
            let restart_ms = life.host.restart_ms();
            self.after(member, restart_ms, What::Starts);
            return Ok(());
        }
        let now = life.read(self.clock.now());
        let durable = life.disk.read();
        self.onlooker.boot(member, now, &durable);
        self.digest.boot(member, now, &durable);
        let seed = life.boot_seed();
        life.machine = Some(Agent::boot(durable, life.facts(), seed, now));
        if let Some(at) = life.host.goes_back_at() {
            let (boot, what) = (life.boot, What::GoesBack);
            let at = at.max(self.clock.now());
            self.clock.schedule(at, Due { member, boot, what });
        }
        self.drain(member, now);
        self.tell_prompt(member)
    }

    /// Tells an agent something, and does what it wants then.
    fn tell(&mut self, member: usize, input: Input<Agent>) -> Result<(), TightLoop> {
        let at = self.clock.now();
        let life = &mut self.lives[member];
        let now = life.read(at);
        let Some(machine) = &mut life.machine else {
            return Ok(());
        };
        show_input(&mut self.onlooker, member, now, &input, &mut life.host);
        self.digest.input(member, now, &input);
        if life.busy.is_too_much(at) {
            return Err(TightLoop {
                member,
                at_ms: at.as_ms(),
                last: format!("{input:?}"),
            });
        }
        machine.handle(input, now);
        self.drain(member, now);
        self.tell_prompt(member)
    }

    fn tell_prompt(&mut self, member: usize) -> Result<(), TightLoop> {
        match self.prompt.pop_front() {
            Some(input) => self.tell(member, input),
            None => Ok(()),
        }
    }

    /// Carries out what an agent wants, and looks at what it waits for.
    fn drain(&mut self, member: usize, now: Now) {
        loop {
            let life = &mut self.lives[member];
            // A crash may lie between two actions.
            let Some(machine) = &mut life.machine else {
                return;
            };
            let Some(action) = machine.poll_action() else {
                break;
            };
            self.onlooker.action(member, now, &action);
            self.digest.action(member, now, &action);
            let answer = match action {
                Action::Observe(ticket) => {
                    Some(Input::Observed(ticket, life.host.observe(now.monotonic)))
                }
                Action::Open(ticket, values) => {
                    Some(Input::Opened(ticket, life.host.open(&values)))
                }
                Action::Probe(ticket, task) => {
                    let evidence = life.host.probe(task.record(), &task);
                    Some(Input::Probed(ticket, evidence))
                }
                Action::Call(ticket, call) => {
                    self.call(member, now, ticket, call);
                    None
                }
                Action::Store(ticket, durable) => {
                    self.store(member, ticket, durable);
                    None
                }
                Action::Perform(ticket, task, deadline) => {
                    self.perform(member, ticket, task, deadline);
                    None
                }
                Action::Lease(ticket, call, deadline) => {
                    self.lease(member, ticket, call, deadline);
                    None
                }
                Action::Exit => {
                    self.lives[member].exit();
                    self.starts_again(member);
                    None
                }
                Action::Note(_) => None,
            };
            self.prompt.extend(answer);
        }
        // One that is told more without any time passing waits for nothing yet.
        if !self.prompt.is_empty() {
            return;
        }
        let life = &mut self.lives[member];
        let wake = life.machine.as_ref().and_then(Agent::poll_wake);
        self.onlooker.wake(member, now, wake);
        self.digest.wake(member, now, wake);
        if let Some((at, number)) = life.alarm.set(wake.map(|wake| wake.at)) {
            let (boot, what) = (life.boot, What::Tick(number));
            self.clock.schedule(at, Due { member, boot, what });
        }
    }

    fn after(&mut self, member: usize, ms: u64, what: What) {
        let boot = self.lives[member].boot;
        let at = self.clock.now().plus_ms(ms);
        self.clock.schedule(at, Due { member, boot, what });
    }

    /// Whether something goes wrong at this occasion.
    fn strike(&mut self, member: usize, site: Site) -> Option<Trouble> {
        let (life, now) = (&mut self.lives[member], self.clock.now());
        let drawn = self.odds.draw(site, now, &mut life.trouble);
        let trouble = life.blow_at(site).or(drawn)?;
        life.strike(trouble, now);
        match trouble {
            Trouble::Frozen(_) => {
                let until = now.plus_ms(life.trouble.pick(FROZEN_MS));
                life.freeze(until);
            }
            Trouble::ApiPaused => {
                let until = now.plus_ms(life.trouble.pick(PAUSED_MS));
                life.host.pause_api(until);
                self.pause(member, until);
            }
            _ => {}
        }
        Some(trouble)
    }
}

/// For how long an agent is frozen: less than a renewal may take, more than that, and longer than the Lease lasts.
const FROZEN_MS: [u64; 4] = [3_000, 60_000, 120_000, 300_000];
/// For how long the API of a cluster answers nobody.
const PAUSED_MS: [u64; 3] = [5_000, 60_000, 180_000];

/// Calls.
impl<O: Onlooker> Simulation<O> {
    fn call(&mut self, member: usize, now: Now, ticket: Ticket, call: Call<Request>) {
        let content = Content::of(&call.request);
        self.digest.call(member, now, ticket, &call, content);
        self.lives[member].calling = Some(ticket);
        let (endpoint, intended) = (call.request.endpoint(), call.intended);
        let wire = self.settings.wire;
        let dialect = &self.portal.settings().dialect;
        let parcel = match wire.pack(dialect, &mut self.lives[member], call, content) {
            Ok(parcel) => parcel,
            Err(unsigned) => {
                self.onlooker.call_dropped(member, endpoint, intended);
                let heard = Box::new(Heard::Unsigned(unsigned));
                return self.after(member, 0, What::Replied(ticket, heard));
            }
        };
        let now = self.clock.now();
        self.onlooker.call_sent(member, now, endpoint, intended);
        let trouble = self.strike(member, Site::Call);
        let planned = match endpoint {
            Endpoint::Sync => None,
            _ => self.comes(member, Site::Call, self.step_of(member)),
        };
        if let Some(leftover) = planned.filter(|it| it.effects == 0) {
            return self.crash_beside(member, leftover);
        }
        let dialect = &self.portal.settings().dialect;
        let time_now = self.portal_now();
        let time = time_now.wall;
        let life = &mut self.lives[member];
        let there_ms = life.latency.within(self.settings.one_way_ms);
        let back_ms = life.latency.within(self.settings.one_way_ms);

        if !life.host.reaches_portal(endpoint, now) {
            life.has_connection = false;
            life.last_trouble = life.last_trouble.max(Some(now));
            let patience_ms = CONNECT_SECONDS_MAX * 1_000;
            return self.fails(member, ticket, patience_ms, Outcome::TimedOutConnect);
        }
        let is_closed = self.portal.is_closed(now.as_ms());
        let has_connection = std::mem::replace(&mut life.has_connection, !is_closed);
        if is_closed {
            life.last_trouble = life.last_trouble.max(Some(now));
            return self.fails(member, ticket, there_ms, Outcome::ConnectRefused);
        }
        let from = life.address.into();
        if !has_connection
            && let Some(Fault::Tls(_)) = self.portal.select_connection_fault(from, time_now)
        {
            life.has_connection = false;
            life.last_trouble = life.last_trouble.max(Some(now));
            return self.fails(member, ticket, there_ms, Outcome::Tls);
        }
        let fate = match trouble {
            Some(Trouble::Crash(_, Moment::Before)) => return self.crash(member),
            Some(Trouble::Unreachable) => {
                let (after_ms, outcome) = (life.trouble).pick([
                    (there_ms, Outcome::ConnectRefused),
                    (CONNECT_SECONDS_MAX * 1_000, Outcome::TimedOutConnect),
                ]);
                return self.fails(member, ticket, after_ms, outcome);
            }
            Some(Trouble::Refused(code)) => {
                let answer = trouble::refusal(code, endpoint, time, &mut life.trouble);
                let returned = Returned::in_place(answer, wire, dialect);
                let reply = returned.into_reply(dialect, endpoint, &mut life.replies);
                let what = What::Replied(ticket, Box::new(Heard::Reply(reply)));
                return self.after(member, there_ms + back_ms, what);
            }
            Some(Trouble::AnswerLost) => Fate::Lost {
                after_ms: (life.trouble).pick([back_ms, REQUEST_SECONDS_MAX * 1_000 - there_ms]),
            },
            Some(Trouble::AnswerBroken) => Fate::Broken,
            Some(Trouble::ClockJumps) => {
                life.clock.jump(life.trouble.pick(JUMPS_MS));
                Fate::Heard
            }
            Some(Trouble::Crash(_, Moment::After)) => Fate::CrashAfter,
            _ => planned.map_or(Fate::Heard, Fate::CrashAs),
        };
        if let Some(Trouble::Crash(_, Moment::Inside)) = trouble {
            let crash_ms = life.trouble.below(there_ms + back_ms);
            self.after(member, crash_ms, What::Crash);
        }
        let sent = Box::new(Sent {
            ticket,
            endpoint,
            parcel,
            portal_restarts: self.portal_restarts,
            back_ms,
            fate,
            strikes: None,
            waited_ms: 0,
            kept: has_connection,
        });
        self.after(member, there_ms, What::Arrives(sent));
    }

    /// A request reaches the portal. What strikes it there may have it wait first.
    fn arrive(&mut self, member: usize, boot: u32, mut sent: Sent) {
        let (now, portal_now) = (self.clock.now(), self.portal_now());
        if sent.strikes.is_none() {
            let strikes = sent.parcel.strikes(&self.portal, portal_now);
            sent.strikes = strikes.map(Box::new);
        }
        let mut wait_ms = 0;
        if let Some(strikes) = &sent.strikes {
            let life = &mut self.lives[member];
            life.last_trouble = life.last_trouble.max(Some(now));
            let delay_ms = millis(strikes.delay()).saturating_sub(sent.waited_ms);
            wait_ms = match delay_ms {
                0 => {
                    let still = strikes.pause_wait(&self.portal, portal_now);
                    still.map_or(0, millis)
                }
                _ => delay_ms.min(millis(FAULT_POLL_INTERVAL)),
            };
        }
        if wait_ms == 0 {
            return self.is_answered(member, boot, sent);
        }
        // Who has waited as long as it has patience hears nothing of it any more.
        let left_ms = (REQUEST_SECONDS_MAX * 1_000).saturating_sub(sent.waited_ms);
        sent.waited_ms += wait_ms;
        let is_alive = self.lives[member].boot == boot;
        if is_alive && sent.fate != Fate::Unheard && wait_ms + sent.back_ms > left_ms {
            sent.fate = Fate::Unheard;
            self.fails(member, sent.ticket, left_ms, Outcome::TimedOutAnswer);
        }
        if is_alive && sent.fate != Fate::Unheard {
            self.lives[member].held = Some(Held {
                ticket: sent.ticket,
                kept: sent.kept,
                hangs: None,
            });
        }
        let what = What::Arrives(Box::new(sent));
        (self.clock).schedule(now.plus_ms(wait_ms), Due { member, boot, what });
    }

    fn is_answered(&mut self, member: usize, boot: u32, sent: Sent) {
        let is_alive = self.lives[member].boot == boot;
        let Sent {
            ticket,
            endpoint,
            parcel,
            portal_restarts,
            mut back_ms,
            fate,
            strikes,
            waited_ms: _,
            kept,
        } = sent;
        let held = &mut self.lives[member].held;
        held.take_if(|held| is_alive && held.ticket == ticket);
        if portal_restarts != self.portal_restarts {
            if is_alive {
                self.fails(member, ticket, back_ms, unanswered(kept, Outcome::Reset));
            }
            return;
        }
        let now = self.portal_now();
        let returned = match strikes {
            None => parcel.deliver(&self.portal, now),
            Some(mut strikes) => {
                let answer = parcel.deliver_struck(&self.portal, now, &mut strikes);
                let way = Way::of(strikes.script(), answer, kept);
                back_ms = back_ms.saturating_add(millis(way.later));
                match way.heard {
                    Ok(answer) => Returned::Bytes(answer),
                    Err(_) if !is_alive => return,
                    Err(outcome)
                        if outcome == Outcome::TimedOutAnswer
                            || back_ms > REQUEST_SECONDS_MAX * 1_000 =>
                    {
                        self.lives[member].held = Some(Held {
                            ticket,
                            kept,
                            hangs: Some(strikes),
                        });
                        let after_ms = REQUEST_SECONDS_MAX * 1_000;
                        return self.fails(member, ticket, after_ms, Outcome::TimedOutAnswer);
                    }
                    Err(outcome) => return self.fails(member, ticket, back_ms, outcome),
                }
            }
        };
        if !is_alive || fate == Fate::Unheard {
            return;
        }
        if back_ms > REQUEST_SECONDS_MAX * 1_000 {
            let after_ms = REQUEST_SECONDS_MAX * 1_000;
            return self.fails(member, ticket, after_ms, Outcome::TimedOutAnswer);
        }
        let dialect = &self.portal.settings().dialect;
        let life = &mut self.lives[member];
        let heard = match fate {
            Fate::Lost { after_ms } => {
                let outcome = match after_ms > back_ms {
                    true => Outcome::TimedOutAnswer,
                    false => Outcome::Reset,
                };
                return self.fails(member, ticket, after_ms, outcome);
            }
            Fate::Heard | Fate::Unheard => {
                Heard::Reply(returned.into_reply(dialect, endpoint, &mut life.replies))
            }
            Fate::Broken => {
                let broken = trouble::broken(returned.into_bytes(dialect), &mut life.trouble);
                let broken = Returned::Bytes(broken);
                Heard::Reply(broken.into_reply(dialect, endpoint, &mut life.replies))
            }
            Fate::CrashAfter => Heard::CrashBefore,
            Fate::CrashAs(leftover) => Heard::CrashAs(leftover),
        };
        self.after(member, back_ms, What::Replied(ticket, Box::new(heard)));
    }

    fn fails(&mut self, member: usize, ticket: Ticket, after_ms: u64, outcome: Outcome) {
        let heard = Box::new(Heard::Nothing(outcome));
        self.after(member, after_ms, What::Replied(ticket, heard));
    }

    /// A call has ended; what its machine hears, unless the node crashes first, or the call had ended before.
    fn hears(&mut self, member: usize, ticket: Ticket, heard: Heard) -> Option<Input<Agent>> {
        let calling = &mut self.lives[member].calling;
        calling.take_if(|calling| *calling == ticket)?;
        let (outcome, reply) = match heard {
            Heard::Reply(reply) => (Outcome::of(&reply), Ok(reply)),
            Heard::Nothing(outcome) => {
                let why = outcome.label().into();
                (outcome, Err(Unreachable { why }))
            }
            Heard::Unsigned(unsigned) => return Some(Input::Reply(ticket, Err(unsigned))),
            Heard::CrashBefore => {
                self.crash(member);
                return None;
            }
            Heard::CrashAs(leftover) => {
                self.crash_beside(member, leftover);
                return None;
            }
        };
        self.lives[member].has_connection &= outcome.class() == Class::Answered;
        self.onlooker.call_ended(member, self.clock.now(), outcome);
        Some(Input::Reply(ticket, reply))
    }
}

/// The Lease.
impl<O: Onlooker> Simulation<O> {
    fn lease(&mut self, member: usize, ticket: Ticket, call: LeaseCall, deadline: Deadline) {
        let now = self.clock.now();
        let trouble = self.strike(member, Site::Lease);
        let life = &mut self.lives[member];
        let left_ms = deadline.0.as_ms().saturating_sub(now.as_ms());
        let there_ms = (life.host.lease_cost_ms() / 2).min(left_ms);
        let fate = match trouble {
            Some(Trouble::Crash(_, Moment::Before)) => return self.crash(member),
            Some(Trouble::LeaseUnheard) => {
                return self.leased(member, ticket, left_ms, Err(unheard()));
            }
            Some(Trouble::LeaseAnswerLost) => Fate::Lost { after_ms: left_ms },
            Some(Trouble::Crash(_, Moment::After)) => Fate::CrashAfter,
            _ => Fate::Heard,
        };
        if let Some(Trouble::Crash(_, Moment::Inside)) = trouble {
            let crash_ms = life.trouble.below(2 * there_ms);
            self.after(member, crash_ms, What::Crash);
        }
        let asked = Asked { ticket, call, fate };
        self.after(member, there_ms, What::LeaseArrives(Box::new(asked)));
    }

    /// A question about the Lease reaches the API, whether or not somebody still waits for the answer.
    fn lease_arrives(&mut self, member: usize, is_alive: bool, asked: &Asked) {
        let &Asked {
            ticket,
            ref call,
            fate,
        } = asked;
        let life = &mut self.lives[member];
        let reply = life.host.lease(call, self.clock.now());
        let back_ms = life.host.lease_cost_ms() / 2;
        match fate {
            _ if !is_alive => {}
            Fate::Heard | Fate::Unheard | Fate::Broken => {
                self.leased(member, ticket, back_ms, reply);
            }
            Fate::Lost { after_ms } => self.leased(member, ticket, after_ms, Err(unheard())),
            Fate::CrashAfter | Fate::CrashAs(_) => self.after(member, back_ms, What::Crash),
        }
    }

    fn leased(
        &mut self,
        member: usize,
        ticket: Ticket,
        after_ms: u64,
        reply: Result<LeaseReply, LeaseFailure>,
    ) {
        self.after(member, after_ms, What::Leased(ticket, Box::new(reply)));
    }
}

fn unheard() -> LeaseFailure {
    LeaseFailure {
        why: "the request timed out".into(),
    }
}

/// By how much a node's clock is set when it is: within the skew and beyond it, by hours, by years.
const JUMPS_MS: [i64; 6] = [
    -1_000,
    30_000,
    -90_000,
    7_200_000,
    -86_400_000,
    157_788_000_000,
];

/// Writes and tasks.
impl<O: Onlooker> Simulation<O> {
    fn store(&mut self, member: usize, ticket: Ticket, durable: Arc<Durable>) {
        let trouble = self.strike(member, Site::Store);
        if let Some(leftover) = self.comes(member, Site::Store, script::step_of(&durable)) {
            if leftover.effects > 0 {
                let disk = &mut self.lives[member].disk;
                disk.begin(durable);
                disk.finish();
            }
            return self.crash_beside(member, leftover);
        }
        if let Some(Trouble::Crash(_, Moment::Before)) = trouble {
            return self.crash(member);
        }
        let write_ms = self.settings.write_ms;
        let now = self.clock.now();
        let life = &mut self.lives[member];
        let taken = life.host.takes_files(now);
        life.disk.begin(durable);
        let written = match trouble {
            Some(Trouble::StoreFails) => Written::Failed(FULL),
            None if let Err(why) = taken => Written::Failed(why),
            Some(Trouble::Crash(_, Moment::After)) => Written::CrashAfter,
            _ => Written::Durably,
        };
        if let Some(Trouble::Crash(_, Moment::Inside)) = trouble {
            let crash_ms = life.trouble.below(write_ms);
            self.after(member, crash_ms, What::Crash);
        }
        self.after(member, write_ms, What::Stored(ticket, Box::new(written)));
    }

    fn perform(&mut self, member: usize, ticket: Ticket, task: Recorded<Task>, deadline: Deadline) {
        let trouble = self.strike(member, Site::Task);
        let planned = match &task.record().work {
            Work::Operation { step, .. } => self.comes(member, Site::Task, Some(*step)),
            Work::Enrollment { .. } | Work::Document { .. } | Work::Update { .. } => None,
        };
        if let Some(Trouble::Crash(_, Moment::Before)) = trouble {
            return self.crash(member);
        }
        let now = self.clock.now();
        let life = &mut self.lives[member];
        if let Some(Trouble::TaskFails) = trouble {
            life.running = Some((task, false));
            let fails_ms = life.trouble.within(FAILING_TASK_MS);
            return self.after(member, fails_ms, What::Performed(ticket, Ended::Failed));
        }
        let cost_ms = life.host.begin(task.record(), &task, now);
        life.running = Some((task, true));
        life.must_end = deadline.0;
        if let Some(leftover) = planned {
            return self.crash_as(member, leftover);
        }
        let left_ms = deadline.0.as_ms().saturating_sub(now.as_ms());
        let ended = match trouble {
            _ if cost_ms > left_ms => Ended::CutOff,
            Some(Trouble::Crash(_, Moment::After)) => Ended::CrashAfter,
            _ => Ended::ByItself,
        };
        if let Some(Trouble::Crash(_, Moment::Inside)) = trouble {
            let crash_ms = life.trouble.below(cost_ms.min(left_ms));
            self.after(member, crash_ms, What::Crash);
        }
        self.after(member, cost_ms.min(left_ms), What::Performed(ticket, ended));
    }

    fn task_ends(&mut self, member: usize, ticket: Ticket, ended: Ended) -> Result<(), TightLoop> {
        let now = self.clock.now();
        let life = &mut self.lives[member];
        let Some((task, _)) = life.running.take() else {
            return Ok(());
        };
        // Who was frozen in the middle of it finds its time over.
        let ended = match ended {
            Ended::ByItself if now > life.must_end => Ended::CutOff,
            ended => ended,
        };
        let failed = |message: &str| TaskFailure {
            message: message.to_owned(),
            log_tail: vec![LogLine::new(message)],
        };
        let result = match ended {
            Ended::ByItself => {
                let ended = life.host.finish(task.record(), &task, now);
                if let (Work::Operation { .. }, Some(script)) =
                    (&task.record().work, &mut life.script)
                {
                    script.task_ended(life.host.last_effects());
                }
                match ended {
                    host::Ended::Told(told) => {
                        self.watch_rollback(member);
                        told
                    }
                    host::Ended::WentDown => {
                        self.comes_back(member);
                        return Ok(());
                    }
                }
            }
            Ended::Failed => Err(failed("injected task failure")),
            Ended::CutOff => Err(failed("the task timed out and was cancelled")),
            Ended::CrashAfter => {
                // What fails has no effect, and nobody is there to hear why.
                match life.host.finish(task.record(), &task, now) {
                    host::Ended::Told(_) => self.crash(member),
                    host::Ended::WentDown => self.comes_back(member),
                }
                return Ok(());
            }
        };
        self.tell(member, Input::Performed(ticket, result))
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// What a disk says that has no room.
const FULL: &str = "No space left on device (os error 28)";
/// How long a task takes that fails without an effect.
const FAILING_TASK_MS: Spread = Spread::new(1, 5_000);
