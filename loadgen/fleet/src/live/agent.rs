//! The life of one member: it begins when its arrival says so, runs its agent over its simulated node, crashes if it is to
//! crash, boots again, and ends with the run.
//!
//! The agent is the engine that runs on nodes, the way to the portal the one transport. Only the node is a model.

mod content_watch;
mod host;
mod presence;

use std::collections::HashMap;
use std::future::pending;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use agent_core::pbx::Agent;
use agent_core::pbx::facts::BootFacts;
use agent_core::port::Clock as _;
use agent_core::seed::Seed;
use agent_core::time::Monotonic;
use agent_drive::intercept::Interceptor;
use agent_drive::{DialectHeaders, Driver, ExitReason, HttpPortal, SystemClock, Transport, World};
use fleet_sim::cluster::SimCluster;
use fleet_sim::host::SimHost;
use protocol::checkin::SiteId;
use protocol::id::ClusterId;
use record::series::Gauge;
use tokio::sync::watch;
use tracing::Instrument as _;

use self::content_watch::ContentWatch;
use self::presence::Presence;
pub(super) use self::presence::Size;
use crate::live::node::Node;
use crate::live::shelf::{Shelf, Shelved};
use crate::metrics::tally::{Place, Tally};
use crate::plan::population::{Kind, Member, Purpose, crash_leaves};
use crate::target::external::interceptor::{AgentInterceptor, Interception};

/// How far a run is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    /// Agents live.
    Running,
    /// Nothing new is begun; calls under way end.
    Ending,
}

/// Whether arrivals go on, and by how much they are later than planned.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Arrivals {
    /// Since when they are held, from the start of the run; none while they go on.
    pub held_since: Option<Duration>,
    /// How long they were held before.
    pub shift: Duration,
}

impl Arrivals {
    /// They are held from a moment on, or go on where they stood.
    pub fn hold(&mut self, are_held: bool, at: Duration) {
        match (are_held, self.held_since) {
            (true, None) => self.held_since = Some(at),
            (false, Some(since)) => {
                self.shift += at.saturating_sub(since);
                self.held_since = None;
            }
            (true, Some(_)) | (false, None) => {}
        }
    }

    /// Waits for an arrival, for which time stands still while arrivals do; tells when it was due.
    async fn wait(
        mut arrivals: watch::Receiver<Self>,
        clock: SystemClock,
        planned: Duration,
    ) -> Duration {
        loop {
            let Arrivals { held_since, shift } = *arrivals.borrow_and_update();
            tokio::select! {
                biased;
                Ok(()) = arrivals.changed() => {}
                () = at(clock, planned + shift), if held_since.is_none() => return planned + shift,
                else => pending().await,
            }
        }
    }
}

/// A cut of the power of some nodes of a population.
#[derive(Debug, Clone, Default)]
pub struct Outage {
    /// Their indices, in order.
    pub indices: Vec<u64>,
    /// How long it lasts.
    pub lasts: Duration,
}

impl Outage {
    /// Waits for the next one that a member is in; tells how long it lasts.
    async fn of(outages: &mut watch::Receiver<Self>, index: u64) -> Duration {
        loop {
            if outages.changed().await.is_err() {
                pending::<()>().await;
            }
            let outage = outages.borrow_and_update();
            if outage.indices.binary_search(&index).is_ok() {
                return outage.lasts;
            }
        }
    }
}

/// Waits for a moment, from the start of the run.
async fn at(clock: SystemClock, moment: Duration) {
    let ms = u64::try_from(moment.as_millis()).unwrap_or(u64::MAX);
    clock.sleep_until(Monotonic::from_ms(ms)).await;
}

/// What the members of a population share.
#[derive(Debug, Clone)]
pub struct Home {
    /// What they have in common wherever they live.
    pub kind: Kind,
    /// The way to the portal.
    pub transport: Transport,
    /// The names that it speaks by.
    pub spoken: DialectHeaders,
    /// What is shown to a Manager.
    pub api_key: Option<String>,
    /// The run's clock.
    pub clock: SystemClock,
    /// The manifests that its agents hold.
    pub shelf: Shelf,
    /// How far the run is.
    pub stage: watch::Receiver<Stage>,
    /// Whether arrivals go on.
    pub arrivals: watch::Receiver<Arrivals>,
    /// The last cut of their power.
    pub outages: watch::Receiver<Outage>,
}

/// The simulated clusters, each made when its first server comes.
#[derive(Debug, Default)]
pub struct Clusters(HashMap<ClusterId, Arc<Mutex<SimCluster>>>);

impl Clusters {
    /// A cluster.
    pub fn of(&mut self, id: &ClusterId) -> Arc<Mutex<SimCluster>> {
        Arc::clone(self.0.entry(id.clone()).or_default())
    }
}

impl Home {
    /// A clock as wrong as this member's node has it.
    fn clock_of(&self, member: &Member) -> SystemClock {
        let (offset_ms, drift_ppm) = self.kind.clock(&member.lineage);
        self.clock.with_wall(offset_ms, drift_ppm)
    }

    /// A node's way to the portal.
    fn way(&self, member: &Member) -> Transport {
        match self.transport.base().is_loopback() {
            true => self
                .transport
                .with_source_address(self.kind.address(member)),
            false => self.transport.clone(),
        }
    }

    fn interceptor(
        &self,
        external: Option<&Arc<Interception>>,
        member: &Arc<Member>,
        signer: Option<&Node>,
        place: &Place,
    ) -> Option<Box<dyn Interceptor>> {
        Some(Box::new(AgentInterceptor::new(
            external?,
            member,
            self.kind.address(member),
            signer.cloned(),
            place,
            self.clock,
        )))
    }

    fn node(&self, member: &Arc<Member>, cluster: Arc<Mutex<SimCluster>>) -> Node {
        let clock = self.clock_of(member);
        let mut host = SimHost::new(self.kind.server(member), cluster);
        if let Some(kept) = &member.kept {
            kept.furnish(&mut host, clock.now().monotonic)
                .expect("it was tried on another node before the run");
        }
        Node::new(host, Arc::clone(member), clock, self.kind.costs.file_ms)
    }

    fn facts(&self, member: &Member, node: &Node) -> BootFacts {
        let mut facts = self.kind.facts(member);
        facts.agent_version = node.agent_version();
        facts.rolled_back_from = node.rolled_back_from();
        if node.has_dropped_token() {
            facts.config.token = None;
        }
        facts
    }

    async fn ending(&self) {
        let mut stage = self.stage.clone();
        // A closed channel also ends the run.
        let _ = stage.wait_for(|stage| *stage == Stage::Ending).await;
    }

    async fn at(&self, moment: Duration) {
        at(self.clock, moment).await;
    }

    /// Waits for a member's arrival; tells when it was due, and nothing if the run has ended before.
    async fn arrives(&self, planned: Duration) -> Option<Duration> {
        tokio::select! {
            biased;
            () = self.ending() => None,
            due = Arrivals::wait(self.arrivals.clone(), self.clock, planned) => Some(due),
        }
    }

    fn since_start(&self) -> Duration {
        Duration::from_millis(self.clock.now().monotonic.as_ms())
    }
}

/// Runs an agent that checks in, from its arrival to the end of the run.
pub fn live_on_host(
    home: Arc<Home>,
    member: Arc<Member>,
    site: SiteId,
    place: Place,
) -> impl Future<Output = ()> {
    run_agent(home, member, Role::Host(site), place, None, None)
}

/// Runs a pbx agent from its arrival to the end of the run.
pub fn live(
    home: Arc<Home>,
    member: Arc<Member>,
    cluster: Arc<Mutex<SimCluster>>,
    place: Place,
) -> impl Future<Output = ()> {
    run_agent(home, member, Role::Server(cluster), place, None, None)
}

/// The machine that an agent runs on.
pub(super) enum Role {
    Server(Arc<Mutex<SimCluster>>),
    Host(SiteId),
}

/// Runs an agent. It takes little memory until it arrives. In a capacity search, `size` starts and pauses it.
#[expect(
    clippy::manual_async_fn,
    reason = "an `async fn` stores its arguments twice for as long as it runs"
)]
pub(super) fn run_agent(
    home: Arc<Home>,
    member: Arc<Member>,
    role: Role,
    place: Place,
    external: Option<Arc<Interception>>,
    size: Option<watch::Receiver<Size>>,
) -> impl Future<Output = ()> {
    async move {
        let presence = Presence::new(&home, member.index, size.as_ref());
        let mut server = None;
        // Each phase is boxed, so that an agent needs memory only for its current one.
        while let Some(at) = Box::pin(presence.start()).await {
            place.began();
            let external = external.as_ref();
            match &role {
                Role::Server(cluster) => {
                    let (node, boots) =
                        server.get_or_insert_with(|| (home.node(&member, Arc::clone(cluster)), 0));
                    Box::pin(life(&presence, &member, node, boots, &place, at, external)).await;
                }
                Role::Host(site) => {
                    Box::pin(host::life(&presence, &member, *site, &place, at, external)).await;
                }
            }
            if presence.has_run_ended() {
                return;
            }
            if let Some((node, _)) = &server {
                node.stop_agent();
            }
            place.record(Tally::pause);
        }
    }
}

/// Boots an agent again and again, until it is paused or the run ends. `boots` counts the boots across pauses.
async fn life(
    presence: &Presence<'_>,
    member: &Arc<Member>,
    node: &Node,
    boots: &mut u32,
    place: &Place,
    arrived_at: Duration,
    external: Option<&Arc<Interception>>,
) {
    let home = presence.home;
    let mut down_at = arrived_at;
    let mut crash = home.kind.crash_moment(member).filter(|_| *boots == 0);
    // Whether the agent alone has ended, and not its node.
    let mut is_restart = *boots > 0;
    loop {
        let boot = *boots;
        *boots += 1;
        let mut outages = home.outages.clone();
        outages.mark_unchanged();
        let boot_time = home.kind.boot_time(&member.lineage, boot);
        let mut up_at = match std::mem::take(&mut is_restart) {
            true => down_at + node.restart_time(),
            false => down_at + boot_time + node.boot_delay(),
        };
        loop {
            tokio::select! {
                biased;
                is_alive = presence.lasts_until(up_at) => match is_alive {
                    true => break,
                    false => return,
                },
                // The start that is under way ends with the power, and another one begins.
                lasts = Outage::of(&mut outages, member.index) => {
                    let now = home.since_start();
                    // One that ends before the one that it is in changes nothing.
                    down_at = down_at.max(now + lasts);
                    node.crash(crash_leaves(member), down_at - now);
                    up_at = down_at + boot_time;
                }
            }
        }
        if node.dies_at_start() {
            // It is started again and again, until the timer puts back the one before.
            tokio::select! {
                biased;
                () = presence.end() => return,
                () = node.rolls_back() => {}
            }
            down_at = home.since_start();
            is_restart = true;
            continue;
        }
        let place = place.begun_late(home.since_start().saturating_sub(up_at));
        let world = World {
            portal: Shelved {
                portal: HttpPortal::new(
                    &home.way(member),
                    home.spoken.clone(),
                    node.clone(),
                    place.clone(),
                )
                .with_reply_cache()
                .intercepted_by(home.interceptor(
                    external,
                    member,
                    Some(node),
                    &place,
                )),
                node: node.clone(),
                shelf: home.shelf.clone(),
            },
            host: node.clone(),
            store: node.clone(),
            clock: node.clone(),
            watch: ContentWatch {
                place: place.clone(),
                node: node.clone(),
            },
        };
        let seed = Seed(member.lineage.derive(Purpose::Boot(boot)).number());
        let driver = Driver::<Agent, _, _, _, _, _>::boot(
            node.durable(),
            home.facts(member, node),
            seed,
            world,
        );
        // What it notes is seen with its name, where it is logged at all.
        let span = tracing::error_span!(target: "agent_drive", "agent", node = %member.node);
        let running = Box::pin(driver.run(presence.end()).instrument(span));
        let crashes = async {
            match crash {
                Some(moment) => home.at(moment).await,
                None => pending().await,
            }
        };
        let mut without_power = Duration::ZERO;
        // Dropping what runs is the crash.
        tokio::select! {
            biased;
            ended = running => match ended {
                ExitReason::Stopped => return,
                ExitReason::Exited => is_restart = true,
            },
            () = crashes => {
                crash = None;
                node.crash(crash_leaves(member), Duration::ZERO);
            }
            lasts = Outage::of(&mut outages, member.index) => {
                without_power = lasts;
                node.crash(crash_leaves(member), lasts);
            }
            () = node.goes_down() => {}
            () = node.rolls_back() => is_restart = true,
        }
        place.moved(Gauge::Down);
        down_at = home.since_start() + without_power;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn arrivals_that_were_held_go_on_where_they_stood() {
        let seconds = Duration::from_secs;
        let clock = SystemClock::start();
        let (arrivals, _) = watch::channel(Arrivals::default());
        let holds = async {
            for (moment, are_held) in [(2, true), (3, true), (5, false), (20, true)] {
                at(clock, seconds(moment)).await;
                arrivals.send_modify(|arrivals| arrivals.hold(are_held, seconds(moment)));
            }
        };
        let arrived = |planned| {
            let waiting = Arrivals::wait(arrivals.subscribe(), clock, seconds(planned));
            async move {
                let due = waiting.await;
                assert_eq!(clock.now().monotonic.as_ms(), due.as_millis() as u64);
                due.as_secs()
            }
        };
        // Held from 2 to 5: the agent due at 1 arrived; the others arrive 3 seconds later.
        let (_, first, second, third) = tokio::join!(holds, arrived(1), arrived(3), arrived(10));
        assert_eq!((first, second, third), (1, 6, 13));
        let never = tokio::time::timeout(seconds(1_000), arrived(18));
        assert!(never.await.is_err(), "they are held");
    }
}
