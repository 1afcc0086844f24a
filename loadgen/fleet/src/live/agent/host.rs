//! The life of a member that checks in: a run every 30 seconds, as its timer starts them, each with a connection of its own.
//!
//! systemd counts from the start of a run and takes up to a second more; one that takes longer delays the next.

use std::convert::Infallible;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use agent_core::checkin::Agent;
use agent_core::checkin::durable::{Durable, Work};
use agent_core::checkin::facts::{BootFacts, Observation};
use agent_core::checkin::task::{Task, TaskOutput};
use agent_core::journal::Recorded;
use agent_core::machine::{
    Evidence, FieldPath, LeaseFailure, LogLine, StoreFailure, TaskFailure, Unopenable,
};
use agent_core::port;
use agent_core::port::Clock as _;
use agent_core::seed::Seed;
use agent_drive::{Driver, ExitReason, HttpManager, SystemClock, World};
use fleet_sim::site::SimSite;
use protocol::checkin::{Group, SiteId};
use protocol::seal::Sealed;
use record::series::Gauge;
use tracing::Instrument as _;

use super::{Interception, Outage, Presence};
use crate::metrics::tally::Place;
use crate::plan::population::{Member, Purpose};

/// How exact the timer is (`AccuracySec`).
const ACCURACY: Duration = Duration::from_secs(1);

/// A key that no Manager has made.
const WRONG_KEY: &str = "nobody-has-made-this-key";

/// A host and its disk. A clone is another handle to the same ones.
#[derive(Debug, Clone)]
struct Host(Arc<Parts>);

#[derive(Debug)]
struct Parts {
    site: Mutex<SimSite>,
    disk: Mutex<Arc<Durable>>,
    clock: SystemClock,
    tempo: f64,
}

/// Nothing here panics while it holds a lock; if it did, the member's task has ended and nobody reads on.
fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A member's life from its arrival on.
pub(super) async fn life(
    presence: &Presence<'_>,
    member: &Arc<Member>,
    site: SiteId,
    place: &Place,
    arrived_at: Duration,
    external: Option<&Arc<Interception>>,
) {
    let home = presence.home;
    let tempo = home.kind.population.tempo;
    let host = Host(Arc::new(Parts {
        site: Mutex::new(SimSite::new(member.node.to_string())),
        disk: Mutex::default(),
        clock: home.clock_of(member),
        tempo,
    }));
    let facts = BootFacts {
        site,
        groups: vec![Group::Nginx, Group::Dnsmasq],
        is_with_manager: false,
        mail: Default::default(),
    };
    let interval = Duration::from_millis(home.kind.limits.sync_interval_ms);
    let mut outages = home.outages.clone();
    outages.mark_unchanged();
    let mut due = arrived_at + home.kind.boot_time(&member.lineage, 0);
    let mut without_power_until = Duration::ZERO;
    for run in 0.. {
        let began = loop {
            tokio::select! {
                biased;
                is_alive = presence.lasts_until(due) => match is_alive {
                    true => break home.since_start(),
                    false => return,
                },
                lasts = Outage::of(&mut outages, member.index) => {
                    place.moved(Gauge::Down);
                    without_power_until = without_power_until.max(home.since_start() + lasts);
                    due = without_power_until + home.kind.boot_time(&member.lineage, run);
                }
            }
        };
        let place = place.begun_late(began.saturating_sub(due));
        let key = match home.kind.population.wrong_keys.selects(member.index) {
            true => Some(WRONG_KEY),
            false => home.api_key.as_deref(),
        };
        let portal = HttpManager::new(&home.transport, key, place.clone());
        let world = World {
            portal: portal
                .expect("keys are checked before a run")
                .intercepted_by(home.interceptor(external, member, None, &place)),
            host: host.clone(),
            store: host.clone(),
            clock: host.0.clock,
            watch: place.clone(),
        };
        let seed = Seed(member.lineage.derive(Purpose::Boot(run)).number());
        let durable = Arc::clone(&lock(&host.0.disk));
        let driver = Driver::<Agent, _, _, _, _, _>::boot(durable, facts.clone(), seed, world);
        let span = tracing::error_span!(target: "agent_drive", "agent", node = %member.node);
        let running = Box::pin(driver.run(presence.end()).instrument(span));
        let leeway = member.lineage.derive(Purpose::Timer(run)).fraction();
        // Dropping what runs is the loss of power.
        tokio::select! {
            biased;
            ended = running => match ended {
                ExitReason::Stopped => return,
                ExitReason::Exited => {
                    due = began + interval + ACCURACY.mul_f64(leeway * tempo);
                    due = due.max(home.since_start());
                }
            },
            lasts = Outage::of(&mut outages, member.index) => {
                place.moved(Gauge::Down);
                without_power_until = home.since_start() + lasts;
                due = without_power_until + home.kind.boot_time(&member.lineage, run);
            }
        }
        place.closed();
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
        let cost_ms = (SimSite::cost_ms(task) as f64 * self.0.tempo).round() as u64;
        let clock = self.0.clock;
        clock
            .sleep_until(clock.now().monotonic.plus_ms(cost_ms))
            .await;
        Ok(lock(&self.0.site).perform(task))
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
