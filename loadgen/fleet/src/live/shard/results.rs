//! Queries for the final result.

use std::collections::BTreeSet;

use agent_core::port::Clock as _;
use protocol::id::OperationId;
use protocol::pbx::operation::OperationKind;
use record::fleet::OperationEnd;
use record::result::Generator;
use record::{Fleet, Micros};
use serde::{Deserialize, Serialize};

use super::{Report, Reported, Shard};
use crate::metrics::tally::lock;
use crate::plan::roster::populations;
use crate::usage::{self, Part};
use crate::worker::Ask;

/// The operations that its agents have taken, and how they ended there.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Taken;

impl Ask<Shard> for Taken {
    type Answer = Vec<(OperationId, OperationKind, OperationEnd)>;

    async fn done_by(self, shard: &mut Shard) -> Self::Answer {
        let mut taken = Vec::new();
        for tally in &shard.tallies {
            taken.extend(lock(tally).taken());
        }
        taken
    }
}

/// The operations whose results its agents have not delivered yet.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct OnTheirWay;

impl Ask<Shard> for OnTheirWay {
    type Answer = BTreeSet<OperationId>;

    async fn done_by(self, shard: &mut Shard) -> Self::Answer {
        let mut on_their_way = BTreeSet::new();
        for tally in &shard.tallies {
            let tally = lock(tally);
            let taken = tally.taken().map(|(id, ..)| id);
            on_their_way.extend(taken.filter(|id| tally.referees.is_result_pending(id)));
        }
        on_their_way
    }
}

impl Ask<Shard> for Report {
    type Answer = Reported;

    async fn done_by(self, shard: &mut Shard) -> Reported {
        let tallies = shard.tallies.iter().map(|tally| lock(tally).clone());
        let generator = Generator {
            processes: 1,
            cpu_us: usage::cpu_us(Part::Agents),
            rss_bytes_peak: usage::rss_bytes_peak(),
            files_peak: shard.files_peak.max(usage::open_files()),
        };
        let populations = populations(&shard.scenario, &shard.rosters);
        let mut struck = shard.faults.injection_counts();
        struck.extend(
            shard
                .relay_rules()
                .into_iter()
                .flat_map(|rules| rules.injection_counts()),
        );
        let mut reported = self.of(tallies.collect(), shard.clock.now(), populations, generator);
        reported.fleet.struck = struck;
        reported
    }
}

/// The operations that are still running at this time, or only just finished.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct ActiveOperations(pub Micros);

impl Ask<Shard> for ActiveOperations {
    type Answer = BTreeSet<OperationId>;

    async fn done_by(self, shard: &mut Shard) -> Self::Answer {
        let mut active = BTreeSet::new();
        for tally in &shard.tallies {
            active.extend(lock(tally).active_operations(self.0).cloned());
        }
        active
    }
}

/// Counts the operations that agents have received by this time.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct CountOperations(pub Micros);

impl Ask<Shard> for CountOperations {
    type Answer = Fleet;

    async fn done_by(self, shard: &mut Shard) -> Fleet {
        let mut fleet = Fleet::default();
        for tally in &shard.tallies {
            lock(tally).count_operations(self.0, &mut fleet);
        }
        fleet
    }
}
