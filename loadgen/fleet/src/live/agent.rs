//! The lifecycle of one simulated agent: it starts at its arrival time, runs on a simulated node,
//! crashes and reboots as the scenario requires, and stops when the run ends.
//!
//! The engine and the transport are the ones that real nodes use. Only the node is a model.

mod content_watch;
mod host;
mod on_wake;
mod presence;
#[cfg(feature = "portal")]
pub(super) mod process;

use std::collections::HashMap;
use std::future::pending;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::metrics::collector::{AgentRecorder, MetricsCollector};
use crate::plan::population::seed::Purpose;
use crate::plan::population::{AgentSpec, PopulationConfig, crash_remnants};
use crate::targets::external::interceptor::{AgentInterceptor, Interception};
use crate::targets::tap::Tap;
use agent_core::pbx::Agent;
use agent_core::pbx::facts::BootFacts;
use agent_core::port::Clock as _;
use agent_core::seed::Seed;
use agent_core::time::Monotonic;
use agent_drive::intercept::Interceptor;
use agent_drive::transport::Transport;
use agent_drive::{DialectHeaders, Driver, ExitReason, HttpPortal, SystemClock, World};
use fleet_sim::cluster::SimCluster;
use fleet_sim::host::SimHost;
use futures_util::FutureExt as _;
use futures_util::future::OptionFuture;
use protocol::checkin::SiteId;
use protocol::id::ClusterId;
use results::traffic::Gauge;
use tokio::sync::watch;
use tracing::Instrument as _;

use self::content_watch::ContentWatch;
use self::on_wake::on_wake;
use self::presence::Presence;
pub(super) use self::presence::{Draining, Size};
use crate::live::manifest_cache::{CachingPortal, ManifestCache};
use crate::live::node::Node;

/// The phase of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    Running,
    /// Agents start no new requests, but finish those in flight.
    Ending,
}

/// The pause state of agent arrivals, and the resulting delay.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Arrivals {
    /// The start of the current pause, relative to the start of the run. `None` unless arrivals are
    /// paused.
    pub held_since: Option<Duration>,
    /// The total length of earlier pauses.
    pub shift: Duration,
}

impl Arrivals {
    /// Pauses or resumes arrivals at the time `at`.
    pub(super) fn set_paused(&mut self, paused: bool, at: Duration) {
        match (paused, self.held_since) {
            (true, None) => self.held_since = Some(at),
            (false, Some(since)) => {
                self.shift += at.saturating_sub(since);
                self.held_since = None;
            }
            (true, Some(_)) | (false, None) => {}
        }
    }

    /// Waits for an arrival, which every pause postpones, and returns the time at which it was due.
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
                () = sleep_until_offset(clock, planned + shift), if held_since.is_none() => return planned + shift,
                else => pending().await,
            }
        }
    }
}

/// A power cut that affects some nodes of a population.
#[derive(Debug, Clone, Default)]
pub(super) struct Outage {
    /// The indices of the affected nodes, sorted.
    pub indices: Vec<u64>,
    pub lasts: Duration,
}

impl Outage {
    /// Waits for the next outage that affects the agent `index`, and returns its duration.
    async fn wait_for_next(outages: &mut watch::Receiver<Self>, index: u64) -> Duration {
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

/// Sleeps until `offset` after the start of the run.
pub(super) async fn sleep_until_offset(clock: SystemClock, offset: Duration) {
    clock.sleep_until(monotonic(offset)).await;
}

fn monotonic(offset: Duration) -> Monotonic {
    Monotonic::default() + offset
}

/// The state that the live agents of a population share.
#[derive(Debug, Clone)]
pub(super) struct PopulationContext {
    /// The settings that live and virtual runs have in common.
    pub kind: PopulationConfig,
    pub transport: Transport,
    /// The dialect in which the agents send requests, with its parsed header names.
    pub dialect_headers: DialectHeaders,
    /// The API key for a Manager.
    pub api_key: Option<String>,
    pub clock: SystemClock,
    /// The cache that deduplicates the agents' manifests.
    pub manifest_cache: ManifestCache,
    pub stage: watch::Receiver<Stage>,
    pub arrivals: watch::Receiver<Arrivals>,
    /// The population's most recent power cut.
    pub outages: watch::Receiver<Outage>,
}

/// The simulated clusters. Each is created when its first server starts.
#[derive(Debug, Default)]
pub(super) struct Clusters(HashMap<ClusterId, Arc<Mutex<SimCluster>>>);

impl Clusters {
    pub(super) fn get_or_create(&mut self, id: &ClusterId) -> Arc<Mutex<SimCluster>> {
        Arc::clone(self.0.entry(id.clone()).or_default())
    }
}

impl PopulationContext {
    /// The node's clock, with its offset and drift.
    fn clock_for(&self, spec: &AgentSpec) -> SystemClock {
        let (offset_ms, drift_ppm) = self.kind.clock(&spec.lineage);
        self.clock.with_wall(offset_ms, drift_ppm)
    }

    /// The node's transport. For a loopback portal, each node has its own source address.
    fn transport_for(&self, spec: &AgentSpec) -> Transport {
        if self.transport.base().is_loopback() && crate::usage::has_loopback_range() {
            self.transport.with_source_address(self.kind.address(spec))
        } else {
            self.transport.clone()
        }
    }

    fn interceptor(
        &self,
        external: Option<&Arc<Interception>>,
        spec: &Arc<AgentSpec>,
        signer: Option<&Node>,
        recorder: &AgentRecorder,
    ) -> Option<Box<dyn Interceptor>> {
        let tap = Tap::new(spec, recorder, self.clock, external.is_some())?;
        let Some(external) = external else {
            return Some(Box::new(tap));
        };
        Some(Box::new(AgentInterceptor::new(
            external,
            spec,
            &self.kind,
            signer.cloned(),
            recorder,
            self.clock,
            tap,
        )))
    }

    fn portal(
        &self,
        external: Option<&Arc<Interception>>,
        spec: &Arc<AgentSpec>,
        node: &Node,
        recorder: &AgentRecorder,
    ) -> CachingPortal {
        let transport = self.transport_for(spec);
        let portal = HttpPortal::new(
            &transport,
            self.dialect_headers.clone(),
            node.clone(),
            recorder.clone(),
        )
        .with_reply_cache()
        .for_node(&spec.cluster, &spec.node)
        .intercepted_by(self.interceptor(external, spec, Some(node), recorder));
        CachingPortal {
            portal,
            node: node.clone(),
            manifest_cache: self.manifest_cache.clone(),
        }
    }

    fn node(&self, spec: &Arc<AgentSpec>, cluster: Arc<Mutex<SimCluster>>) -> Node {
        let clock = self.clock_for(spec);
        let mut host = SimHost::new(self.kind.server(spec), cluster);
        if let Some(stored) = &spec.kept {
            stored
                .restore(&mut host, clock.now().monotonic)
                .expect("the stored agent was validated during preflight");
        }
        Node::new(host, Arc::clone(spec), clock, self.kind.costs.file_ms)
    }

    fn facts(&self, spec: &AgentSpec, node: &Node) -> BootFacts {
        let mut facts = self.kind.facts(spec);
        facts.agent_version = node.agent_version();
        facts.rolled_back_from = node.rolled_back_from();
        if node.has_dropped_token() {
            facts.config.token = None;
        }
        facts
    }

    async fn wait_for_end(&self) {
        let mut stage = self.stage.clone();
        // A closed channel also ends the run.
        let _ = stage.wait_for(|stage| *stage == Stage::Ending).await;
    }

    async fn sleep_until(&self, offset: Duration) {
        sleep_until_offset(self.clock, offset).await;
    }

    /// Waits for an agent's arrival and returns the time at which it was due, or `None` if the run
    /// ends first.
    async fn wait_for_arrival(&self, planned: Duration) -> Option<Duration> {
        tokio::select! {
            biased;
            () = self.wait_for_end() => None,
            due = Arrivals::wait(self.arrivals.clone(), self.clock, planned) => Some(due),
        }
    }

    /// How late it is for a timer that was set for `offset`.
    fn delay_since(&self, offset: Duration) -> Duration {
        let due = self.clock.next_tick(monotonic(offset));
        self.since_start()
            .saturating_sub(Duration::from_millis(due.as_ms()))
    }

    fn since_start(&self) -> Duration {
        Duration::from_millis(self.clock.now().monotonic.as_ms())
    }
}

/// The machine that an agent runs on.
pub(super) enum Role {
    Server(Arc<Mutex<SimCluster>>),
    Host(SiteId),
}

/// Runs an agent. It takes little memory until it arrives. In a capacity search, `size` starts and
/// pauses it.
#[expect(
    clippy::manual_async_fn,
    reason = "an `async fn` stores its arguments twice for as long as it runs"
)]
pub(super) fn run_agent(
    context: Arc<PopulationContext>,
    spec: Arc<AgentSpec>,
    role: Role,
    recorder: AgentRecorder,
    external: Option<Arc<Interception>>,
    size: Option<watch::Receiver<Size>>,
    draining: Draining,
) -> impl Future<Output = ()> {
    async move {
        let presence = Presence {
            context: &context,
            spec: &spec,
            size: size.as_ref(),
            draining: &draining,
        };
        let mut server = None;
        // Each phase is boxed, so that an agent needs memory only for its current one.
        while let Some(at) = presence.run(&recorder, Box::pin(presence.start())).await {
            recorder.agent_started();
            let external = external.as_ref();
            match &role {
                Role::Server(cluster) => {
                    let (node, boots) =
                        server.get_or_insert_with(|| (context.node(&spec, Arc::clone(cluster)), 0));
                    let phase =
                        Box::pin(run_boots(&presence, node, boots, &recorder, at, external));
                    presence.run(&recorder, phase).await;
                }
                Role::Host(site) => {
                    let phase = Box::pin(host::run_check_ins(
                        &presence, *site, &recorder, at, external,
                    ));
                    presence.run(&recorder, phase).await;
                }
            }
            if presence.has_run_ended() {
                return;
            }
            if let Some((node, _)) = &server {
                node.stop_agent();
            }
            recorder.record(MetricsCollector::pause);
        }
    }
}

/// The reason that a running agent ends before the run does.
enum Interruption {
    /// The crash that `crash_share` plans.
    Crash,
    PowerCut(Duration),
    Reboot,
    /// Only the agent's process restarts.
    Restart,
}

/// Runs and reboots an agent until it is paused or the run ends. `boots` counts the boots across
/// pauses.
async fn run_boots(
    presence: &Presence<'_>,
    node: &Node,
    boots: &mut u32,
    recorder: &AgentRecorder,
    arrived_at: Duration,
    external: Option<&Arc<Interception>>,
) {
    let Presence { context, spec, .. } = *presence;
    let mut down_at = arrived_at;
    let mut crash_at = context.kind.crash_time(spec).filter(|_| *boots == 0);
    // Set if only the agent process exited and the node stayed up.
    let mut is_restart = *boots > 0;
    loop {
        let boot = *boots;
        *boots += 1;
        let mut outages = context.outages.clone();
        outages.mark_unchanged();
        let boot_time = context.kind.boot_time(&spec.lineage, boot);
        let up_at =
            wait_until_up(presence, node, &mut outages, down_at, boot_time, is_restart).await;
        let Some(up_at) = up_at else {
            return;
        };
        is_restart = false;
        if node.dies_at_start() {
            // The agent crash-loops until the rollback timer restores the previous binary.
            tokio::select! {
                biased;
                () = presence.end() => return,
                () = node.wait_for_rollback() => {}
            }
            down_at = context.since_start();
            is_restart = true;
            continue;
        }

        let recorder = recorder.with_start_delay(context.delay_since(up_at));
        let world = World {
            portal: Box::new(context.portal(external, spec, node, &recorder)),
            host: node.clone(),
            store: node.clone(),
            clock: node.clone(),
            watch: ContentWatch {
                recorder: recorder.clone(),
                node: node.clone(),
            },
        };
        let seed = Seed(spec.lineage.derive(Purpose::Boot(boot)).number());
        let driver = Driver::<Agent, _, _, _, _, _>::boot(
            node.durable(),
            context.facts(spec, node),
            seed,
            world,
        );

        // The span adds the node name to the agent's log events.
        let span = tracing::error_span!(target: "agent_drive", "agent", node = %spec.node);
        let stop = pin!(presence.end());
        let stop = presence.unless_draining(on_wake(stop)).map(drop);
        let running = Box::pin(driver.run(stop).instrument(span));

        // Boxed, so that only an agent with a planned crash needs memory for its timer.
        let planned_crash: OptionFuture<_> =
            crash_at.map(|at| Box::pin(context.sleep_until(at))).into();
        let interruption = pin!(async {
            tokio::select! {
                biased;
                Some(()) = planned_crash => Interruption::Crash,
                duration = Outage::wait_for_next(&mut outages, spec.index) => Interruption::PowerCut(duration),
                () = node.wait_for_reboot() => Interruption::Reboot,
                () = node.wait_for_rollback() => Interruption::Restart,
            }
        });
        // Dropping the `running` future simulates the crash.
        let interruption = tokio::select! {
            biased;
            exit = running => match exit {
                ExitReason::Stopped => return,
                ExitReason::Exited => Interruption::Restart,
            },
            interruption = on_wake(interruption) => interruption,
        };

        let mut outage_duration = Duration::ZERO;
        match interruption {
            Interruption::Crash => {
                crash_at = None;
                node.crash(crash_remnants(spec), Duration::ZERO);
            }
            Interruption::PowerCut(duration) => {
                outage_duration = duration;
                node.crash(crash_remnants(spec), duration);
            }
            Interruption::Reboot => {}
            Interruption::Restart => is_restart = true,
        }
        recorder.set_state(Gauge::Down);
        down_at = context.since_start() + outage_duration;
    }
}

/// Waits until a node that went down at `down_at` has booted, or has restarted its agent. Returns
/// the time at which that was due, or `None` if the agent is stopped first.
async fn wait_until_up(
    presence: &Presence<'_>,
    node: &Node,
    outages: &mut watch::Receiver<Outage>,
    mut down_at: Duration,
    boot_time: Duration,
    is_restart: bool,
) -> Option<Duration> {
    let spec = presence.spec;
    // A `boot_delay` rule applies if it is active when the boot would complete, as in virtual time.
    let mut is_booting = !is_restart;
    let mut up_at = if is_booting {
        down_at + boot_time
    } else {
        down_at + node.restart_time()
    };

    loop {
        tokio::select! {
            biased;
            is_alive = presence.sleep_unless_stopped(up_at) => {
                if !is_alive {
                    return None;
                }
                if !std::mem::take(&mut is_booting) {
                    return Some(up_at);
                }
                match node.boot_delay() {
                    Duration::ZERO => return Some(up_at),
                    delay => up_at += delay,
                }
            }
            // A power cut aborts the boot in progress, and the node boots again afterwards.
            duration = Outage::wait_for_next(outages, spec.index) => {
                let now = presence.context.since_start();
                // An outage that ends before the current one has no effect.
                down_at = down_at.max(now + duration);
                node.crash(crash_remnants(spec), down_at - now);
                up_at = down_at + boot_time;
                is_booting = true;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn paused_arrivals_resume_with_a_delay() {
        let seconds = Duration::from_secs;
        let clock = SystemClock::start();
        let (arrivals, _) = watch::channel(Arrivals::default());
        let pauses = async {
            for (offset, paused) in [(2, true), (3, true), (5, false), (20, true)] {
                sleep_until_offset(clock, seconds(offset)).await;
                arrivals.send_modify(|arrivals| arrivals.set_paused(paused, seconds(offset)));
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
        // Paused from 2 s to 5 s: the agent due at 1 s has arrived, and the others arrive 3 s late.
        let (_, first, second, third) = tokio::join!(pauses, arrived(1), arrived(3), arrived(10));
        assert_eq!((first, second, third), (1, 6, 13));
        let never = tokio::time::timeout(seconds(1_000), arrived(18));
        assert!(never.await.is_err(), "arrivals should stay paused");
    }
}
