//! Commands that start, pause and stop a shard's agents.

use std::sync::Arc;
use std::time::Duration;

use agent_drive::SystemClock;
use record::Micros;
use record::result::Protocol;
use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::Instant;

use super::{Shard, Waiting};
use crate::live::agent::{Clusters, Role, Stage, run_agent};
use crate::metrics::tally::Place;
use crate::worker::Ask;

/// Begins: every agent at its moment after this one.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Begin {
    /// The start of the run.
    pub at: SharedInstant,
}

impl Ask<Shard> for Begin {
    type Answer = ();

    async fn done_by(self, shard: &mut Shard) {
        shard.clock = SystemClock::starting_at(self.at.instant());
        let homes = shard.homes();
        let mut simulated = Clusters::default();
        for Waiting {
            site,
            population,
            member,
            seat,
        } in std::mem::take(&mut shard.waiting)
        {
            let place = Place::new(&shard.tallies[seat.tally], seat.member, shard.clock);
            let home = Arc::clone(&homes[population]);
            let role = match home.kind.population.protocol {
                Protocol::Pbx => Role::Server(simulated.of(&member.cluster)),
                Protocol::CheckIn => Role::Host(site),
            };
            let size = shard.sizes.get(population).map(watch::Sender::subscribe);
            shard.agents.spawn(run_agent(
                home,
                member,
                role,
                place,
                shard.external.clone(),
                size,
            ));
        }
    }
}

/// Arrivals are held, or go on where they stood.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Hold {
    /// Whether they are held.
    pub are_held: bool,
    /// When, from the start of the run.
    pub at: Micros,
}

impl Ask<Shard> for Hold {
    type Answer = ();

    async fn done_by(self, shard: &mut Shard) {
        let at = Duration::from(self.at);
        shard
            .arrivals
            .send_modify(|arrivals| arrivals.hold(self.are_held, at));
    }
}

/// The run has ended: nothing new is begun, calls under way end.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct End;

impl Ask<Shard> for End {
    type Answer = ();

    async fn done_by(self, shard: &mut Shard) {
        shard.stage.send_replace(Stage::Ending);
    }
}

/// How many agents have not ended, and what those that ended in a panic said.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Living;

impl Ask<Shard> for Living {
    type Answer = (u64, Vec<String>);

    async fn done_by(self, shard: &mut Shard) -> (u64, Vec<String>) {
        let mut panics = Vec::new();
        while let Some(ended) = shard.agents.try_join_next() {
            if let Err(panicked) = ended {
                panics.push(format!("an agent panicked: {panicked}"));
            }
        }
        (shard.agents.len() as u64, panics)
    }
}

/// Agents that have not ended are cut off.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Stop;

impl Ask<Shard> for Stop {
    type Answer = ();

    async fn done_by(self, shard: &mut Shard) {
        shard.agents.shutdown().await;
    }
}

/// A moment that all processes of this machine agree on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SharedInstant {
    /// Nanoseconds of the system's monotonic clock, which has one zero for all.
    monotonic_ns: u64,
}

impl SharedInstant {
    /// So long from now.
    pub fn after(delay: Duration) -> Self {
        let delay = u64::try_from(delay.as_nanos()).unwrap_or(u64::MAX);
        Self {
            monotonic_ns: Self::now_ns().saturating_add(delay),
        }
    }

    /// The same moment for timers of this process.
    pub fn instant(self) -> Instant {
        let (here, shared) = (Instant::now(), Self::now_ns());
        match self.monotonic_ns.checked_sub(shared) {
            Some(to_come) => here + Duration::from_nanos(to_come),
            None => here
                .checked_sub(Duration::from_nanos(shared - self.monotonic_ns))
                .unwrap_or(here),
        }
    }

    fn now_ns() -> u64 {
        let time = clock_gettime(ClockId::Monotonic);
        let seconds = u64::try_from(time.tv_sec).unwrap_or(0);
        seconds * 1_000_000_000 + u64::try_from(time.tv_nsec).unwrap_or(0)
    }
}
