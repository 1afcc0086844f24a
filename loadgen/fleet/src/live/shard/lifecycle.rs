//! Commands that start, pause and stop a shard's agents.

use std::sync::Arc;
use std::time::Duration;

use crate::metrics::collector::{AgentRecorder, CopyBuffer, lock};
use crate::worker::Command;
use agent_drive::SystemClock;
use results::Micros;
use results::population::Protocol;
use results::traffic::Gauge;
use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::Instant;

use super::tick::timer_tick;
use super::{PendingAgent, Shard};
use crate::live::agent::{Clusters, Role, Stage, run_agent};

/// Spawns the agents. Each starts at its arrival time, relative to `at`.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Begin {
    /// The start of the run.
    pub at: SharedInstant,
}

impl Command<Shard> for Begin {
    type Response = ();

    async fn run(self, shard: &mut Shard) {
        let tick = timer_tick(&shard.scenario.populations, &shard.rosters);
        shard.clock =
            SystemClock::starting_at(self.at.instant()).with_tick(tick.period_ms, tick.phase_ms);
        let contexts = shard.population_contexts();
        let mut clusters = Clusters::default();
        for PendingAgent {
            site,
            population,
            spec,
            slot,
            process,
        } in std::mem::take(&mut shard.pending)
        {
            let recorder =
                AgentRecorder::new(&shard.collectors[slot.collector], slot.index, shard.clock);
            let context = Arc::clone(&contexts[population]);
            if let Some(run) = process {
                shard.agents.spawn(run(context, recorder));
                continue;
            }
            let role = match context.kind.population.protocol {
                Protocol::Pbx => Role::Server(clusters.get_or_create(&spec.cluster)),
                Protocol::CheckIn => Role::Host(site),
            };
            let size = shard.sizes.get(population).map(watch::Sender::subscribe);
            shard.agents.spawn(run_agent(
                context,
                spec,
                role,
                recorder,
                shard.external.clone(),
                size,
                shard.draining.clone(),
            ));
        }
    }
}

/// Pauses or resumes arrivals.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Hold {
    /// Whether arrivals are paused.
    pub are_held: bool,
    /// The time since the start of the run.
    pub at: Micros,
}

impl Command<Shard> for Hold {
    type Response = ();

    async fn run(self, shard: &mut Shard) {
        let at = Duration::from(self.at);
        shard
            .arrivals
            .send_modify(|arrivals| arrivals.set_paused(self.are_held, at));
    }
}

/// Keeps agents from starting requests, without stopping them yet. Returns the number of requests
/// in flight.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Drain;

impl Command<Shard> for Drain {
    type Response = u64;

    async fn run(self, shard: &mut Shard) -> u64 {
        shard.draining.set();
        shard
            .collectors
            .iter()
            .map(|it| lock(it).gauges[Gauge::InFlight])
            .sum()
    }
}

/// Ends the run: agents start no new requests, but finish those in flight.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct End;

impl Command<Shard> for End {
    type Response = ();

    async fn run(self, shard: &mut Shard) {
        shard.stage.send_replace(Stage::Ending);
        // The final report makes its own copies.
        shard.copy_buffer = CopyBuffer::default();
    }
}

/// Returns the number of agents that are still running, and the messages of those that panicked.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Living;

impl Command<Shard> for Living {
    type Response = (u64, Vec<String>);

    async fn run(self, shard: &mut Shard) -> (u64, Vec<String>) {
        let mut panics = Vec::new();
        while let Some(result) = shard.agents.try_join_next() {
            if let Err(error) = result {
                panics.push(format!("an agent panicked: {error}"));
            }
        }
        (shard.agents.len() as u64, panics)
    }
}

/// Aborts the agents that are still running.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Stop;

impl Command<Shard> for Stop {
    type Response = ();

    async fn run(self, shard: &mut Shard) {
        shard.agents.shutdown().await;
    }
}

/// An instant that all processes on this machine agree on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SharedInstant {
    /// Nanoseconds of the system's monotonic clock, which has the same origin in every process.
    monotonic_ns: u64,
}

impl SharedInstant {
    /// The instant that is `delay` from now.
    pub(crate) fn after(delay: Duration) -> Self {
        let delay = u64::try_from(delay.as_nanos()).unwrap_or(u64::MAX);
        Self {
            monotonic_ns: Self::now_ns().saturating_add(delay),
        }
    }

    /// Converts to an instant for this process's timers.
    pub(crate) fn instant(self) -> Instant {
        let local = Instant::now();
        let shared = Self::now_ns();
        match self.monotonic_ns.checked_sub(shared) {
            Some(remaining_ns) => local + Duration::from_nanos(remaining_ns),
            None => local
                .checked_sub(Duration::from_nanos(shared - self.monotonic_ns))
                .unwrap_or(local),
        }
    }

    /// The reading of the system's monotonic clock.
    pub(crate) fn monotonic_time(self) -> Duration {
        Duration::from_nanos(self.monotonic_ns)
    }

    fn now_ns() -> u64 {
        let time = clock_gettime(ClockId::Monotonic);
        let seconds = u64::try_from(time.tv_sec).unwrap_or(0);
        seconds * 1_000_000_000 + u64::try_from(time.tv_nsec).unwrap_or(0)
    }
}
