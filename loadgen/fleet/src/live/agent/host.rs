//! The lifecycle of a check-in agent: a timer starts a run every 30 seconds, and each run opens its
//! own connection.
//!
//! systemd measures the interval from the start of a run and adds up to a second. A run that
//! exceeds the interval delays the next one.

use std::convert::Infallible;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::metrics::collector::AgentRecorder;
use crate::plan::check_in::host_facts;
use crate::plan::population::seed::Purpose;
use agent_core::checkin::durable::{Durable, Work};
use agent_core::checkin::facts::Observation;
use agent_core::checkin::{Agent, Task, TaskOutput};
use agent_core::journal::Recorded;
use agent_core::machine::{
    Evidence, FieldPath, LeaseFailure, LogLine, StoreFailure, TaskFailure, Unopenable,
};
use agent_core::port;
use agent_core::port::Clock as _;
use agent_core::seed::Seed;
use agent_drive::{Driver, ExitReason, HttpManager, SystemClock, World};
use fleet_sim::site::SimSite;
use futures_util::FutureExt as _;
use protocol::checkin::SiteId;
use protocol::seal::Sealed;
use results::traffic::Gauge;
use tracing::Instrument as _;

use super::{Outage, Presence};
use crate::live::node::lock;
use crate::targets::external::interceptor::Interception;

/// A simulated host and its disk. Clones share the same state.
#[derive(Debug, Clone)]
struct Host(Arc<HostState>);

#[derive(Debug)]
struct HostState {
    site: Mutex<SimSite>,
    disk: Mutex<Arc<Durable>>,
    clock: SystemClock,
    tempo: f64,
}

/// Runs the agent's check-ins from its arrival until it is paused or the run ends.
pub(super) async fn run_check_ins(
    presence: &Presence<'_>,
    site: SiteId,
    recorder: &AgentRecorder,
    arrived_at: Duration,
    external: Option<&Arc<Interception>>,
) {
    let Presence { context, spec, .. } = *presence;
    let tempo = context.kind.population.tempo;
    let host = Host(Arc::new(HostState {
        site: Mutex::new(context.kind.site_host(spec)),
        disk: Mutex::default(),
        clock: context.clock_for(spec),
        tempo,
    }));
    let facts = host_facts(site);
    let key = context.kind.api_key(spec.index, context.api_key.as_deref());

    let source = external
        .and_then(|external| external.host_addresses.as_ref())
        .and_then(|addresses| addresses.of_host(site));
    let transport = match source {
        Some(source) => context.transport.with_fixed_source(source),
        None => context.transport.clone(),
    };

    let mut outages = context.outages.clone();
    outages.mark_unchanged();
    let mut due = arrived_at + context.kind.boot_time(&spec.lineage, 0);
    let mut power_restored_at = Duration::ZERO;
    // A host that has not booted yet crashes as soon as it has. One that resumes after a pause has
    // missed its crash.
    let crash_at = context.kind.crash_time(spec).filter(|at| *at >= arrived_at);
    let mut crash_at = crash_at.map(|at| at.max(due));
    let mut power_cut = async || {
        tokio::select! {
            biased;
            () = context.sleep_until(crash_at.unwrap_or_default()), if crash_at.is_some() => {
                crash_at = None;
                Duration::ZERO
            }
            duration = Outage::wait_for_next(&mut outages, spec.index) => duration,
        }
    };

    for run in 0.. {
        let started_at = loop {
            tokio::select! {
                biased;
                is_alive = presence.sleep_unless_stopped(due) => {
                    if !is_alive {
                        return;
                    }
                    break context.since_start();
                }
                duration = power_cut() => {
                    recorder.set_state(Gauge::Down);
                    let outage_end = context.since_start() + duration;
                    power_restored_at = power_restored_at.max(outage_end);
                    due = power_restored_at + context.kind.boot_time(&spec.lineage, run);
                }
            }
        };

        let recorder = recorder.with_start_delay(context.delay_since(due));
        let portal = HttpManager::new(&transport, key, recorder.clone());
        let world = World {
            portal: portal
                .expect("keys are checked before a run")
                .intercepted_by(context.interceptor(external, spec, None, &recorder)),
            host: host.clone(),
            store: host.clone(),
            clock: host.0.clock,
            watch: recorder.clone(),
        };
        let seed = Seed(spec.lineage.derive(Purpose::Boot(run)).number());
        let durable = Arc::clone(&lock(&host.0.disk));
        let driver = Driver::<Agent, _, _, _, _, _>::boot(durable, facts.clone(), seed, world);
        let span = tracing::error_span!(target: "agent_drive", "agent", node = %spec.node);
        let stop = presence.unless_draining(Box::pin(presence.end())).map(drop);
        let running = Box::pin(driver.run(stop).instrument(span));

        // Dropping the `running` future simulates the power cut.
        tokio::select! {
            biased;
            exit = running => match exit {
                ExitReason::Stopped => return,
                ExitReason::Exited => {
                    due = started_at + context.kind.run_interval(&spec.lineage, run);
                    due = due.max(context.since_start());
                }
            },
            duration = power_cut() => {
                recorder.set_state(Gauge::Down);
                power_restored_at = context.since_start() + duration;
                due = power_restored_at + context.kind.boot_time(&spec.lineage, run);
            }
        }
        recorder.connection_closed();
    }
}

impl port::Host<Agent> for Host {
    async fn observe(&self) -> Observation {
        lock(&self.0.site).observe()
    }

    async fn open(&self, _: Vec<(FieldPath, Sealed)>) -> Result<(), Unopenable> {
        Ok(())
    }

    async fn perform(
        &self,
        task: &Recorded<Task, Work>,
        _: impl FnMut(Vec<LogLine>) + Send,
    ) -> Result<TaskOutput, TaskFailure> {
        let cost_ms = SimSite::scaled_task_cost_ms(task, self.0.tempo);
        let clock = self.0.clock;
        clock
            .sleep_until(clock.now().monotonic.plus_ms(cost_ms))
            .await;
        lock(&self.0.site).finish_task(task, clock.now().monotonic)
    }

    async fn probe(&self, _: &Recorded<Task, Work>) -> Evidence<TaskOutput> {
        Evidence::NotStarted
    }

    async fn lease(&self, call: Infallible) -> Result<Infallible, LeaseFailure> {
        match call {}
    }
}

impl port::Store<Agent> for Host {
    async fn store(&mut self, durable: Arc<Durable>) -> Result<(), StoreFailure> {
        *lock(&self.0.disk) = durable;
        Ok(())
    }
}
