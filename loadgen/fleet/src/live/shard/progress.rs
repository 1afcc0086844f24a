//! Queries for the progress line and the dashboard.

use record::agents::{AgentPage, AgentQuery};
use record::exposition::Exposition;
use record::label::ByLabel;
use record::series::Gauge;
use record::snapshot::{LastSyncs, RecentMetrics};
use record::{Fleet, Micros, RequestCounters, RequestMetrics};
use serde::{Deserialize, Serialize};

use super::Shard;
use crate::metrics::sum::Sum;
use crate::metrics::tally::lock;
use crate::plan::population::clock_offset_ms;
use crate::usage::{self};
use crate::worker::Ask;

/// What it has seen since the last look. Asked once a second.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Look {
    /// When, from the start of the run.
    pub at: Micros,
}

impl Ask<Shard> for Look {
    type Answer = Seen;

    async fn done_by(self, shard: &mut Shard) -> Seen {
        let mut seen = Seen::default();
        for tally in &shard.tallies {
            let mut tally = lock(tally);
            seen.recent.add(&tally.recorder.recent());
            seen.account.add(&tally.recorder.metrics().account);
            tally.read_gauges(self.at);
            for (gauge, count) in tally.gauges.iter() {
                seen.gauges[gauge] += count;
            }
        }
        seen
    }
}

/// Shows single agents, and follows one.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Show {
    /// Which.
    pub asked: AgentQuery,
    /// When, from the start of the run.
    pub at: Micros,
}

impl Ask<Shard> for Show {
    type Answer = AgentPage;

    async fn done_by(self, shard: &mut Shard) -> AgentPage {
        let Self { asked, at } = self;
        let mut shown = AgentPage {
            filter: asked.filter.clone(),
            ..AgentPage::default()
        };
        let mut followed = None;
        let populations = shard.scenario.populations.iter().zip(&shard.rosters);
        for ((population, roster), seats) in populations.zip(&shard.seats) {
            for (index, seat) in (roster.first..).zip(seats) {
                let tally = lock(&shard.tallies[seat.tally]);
                let name = tally.name(seat.member);
                if asked.followed.as_ref() == Some(&name) {
                    followed = Some((*seat, name.clone()));
                }
                let (state, idle) = tally.state(seat.member);
                if !asked.matches(&name, state, idle) {
                    continue;
                }
                shown.matching += 1;
                if shown.skipped < asked.skip {
                    shown.skipped += 1;
                } else if (shown.rows.len() as u64) < asked.rows {
                    let offset_ms = clock_offset_ms(shard.scenario.seed, population, index);
                    let row = tally.row(seat.member, offset_ms, at);
                    shown.rows.push(row);
                }
            }
        }
        for (number, tally) in shard.tallies.iter().enumerate() {
            let here = followed.as_ref().filter(|(seat, _)| seat.tally == number);
            let mut tally = lock(tally);
            tally.follow(here.map(|(seat, name)| (seat.member, name.clone())));
            shown.followed = shown.followed.or_else(|| tally.followed().cloned());
        }
        shown
    }
}

/// What it comes to so far, for what is expected to be judged by.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Weigh {
    /// When, from the start of the run.
    pub at: Micros,
}

impl Ask<Shard> for Weigh {
    type Answer = Option<Weighed>;

    /// From copies, one after the other, on a thread of its own, so that no agent waits while it is weighed.
    async fn done_by(self, shard: &mut Shard) -> Option<Weighed> {
        shard.files_peak = shard.files_peak.max(usage::open_files());
        let at = self.at;
        let tallies = shard.tallies.clone();
        let weighing = tokio::task::spawn_blocking(move || {
            let mut last_syncs = LastSyncs::default();
            let mut operations = Fleet::default();
            let copies = tallies.iter().map(|tally| {
                let copy = lock(tally).without_referees();
                copy.count_operations(at, &mut operations);
                for (ago, interval) in copy.last_syncs(at) {
                    last_syncs.record(ago, interval);
                }
                copy
            });
            let sum = Sum::of(copies, at);
            let mut fleet = sum.fleet;
            fleet.add(&operations);
            Weighed {
                recorded: sum.recorded,
                fleet,
                last_syncs,
            }
        });
        weighing.await.ok()
    }
}

/// A shard at a second.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Seen {
    /// What its agents are.
    pub gauges: ByLabel<Gauge, u64>,
    /// Where every request went so far.
    pub account: RequestCounters,
    /// The requests since the last look.
    pub recent: RecentMetrics,
}

impl Seen {
    /// Adds what another shard has seen.
    pub fn add(&mut self, other: &Seen) {
        self.account.add(&other.account);
        self.recent.add(&other.recent);
        for (gauge, count) in other.gauges.iter() {
            self.gauges[gauge] += count;
        }
    }
}

/// What a shard has counted.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Weighed {
    /// Requests.
    pub recorded: RequestMetrics,
    /// What its agents went through.
    pub fleet: Fleet,
    /// How long ago they synced.
    pub last_syncs: LastSyncs,
}

/// The current metrics for Prometheus.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Scrape;

impl Ask<Shard> for Scrape {
    type Answer = Exposition;

    async fn done_by(self, shard: &mut Shard) -> Exposition {
        let mut total = Exposition::default();
        for tally in &shard.tallies {
            lock(tally).export(&mut total);
        }
        total
    }
}

/// The numbers of the invariants that have been violated so far.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Violations;

impl Ask<Shard> for Violations {
    type Answer = Vec<u8>;

    async fn done_by(self, shard: &mut Shard) -> Vec<u8> {
        let reports = shard.tallies.iter().flat_map(|tally| {
            let tally = lock(tally);
            let mut reports = tally.referees.reports(&[].into());
            // Whether the embedded portal's faults explain wrong content is known only at the end.
            if shard.external.is_some() {
                reports.extend(tally.content.findings().reports());
            }
            reports
        });
        reports
            .filter(|it| it.breaches > 0)
            .map(|it| it.number)
            .collect()
    }
}
