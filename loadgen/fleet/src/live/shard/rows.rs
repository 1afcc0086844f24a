//! Commands for the rows of `requests.csv`.

use std::sync::Arc;

use crate::metrics::collector::lock;
use crate::request_file::{Batch, PortalFaults, RowFormatter};
use crate::worker::Command;
use protocol::time::Timestamp;
use results::Micros;
use results::run::RowCounts;
use serde::{Deserialize, Serialize};

use super::Shard;

/// Makes the collectors buffer a row for each request. Must precede [`Begin`](crate::live::shard::lifecycle::Begin).
#[derive(Serialize, Deserialize)]
pub(crate) struct BufferRows;

impl Command<Shard> for BufferRows {
    type Response = ();

    async fn run(self, shard: &mut Shard) {
        for (population, slots) in shard.scenario.populations.iter().zip(&shard.slots) {
            let name = Arc::<str>::from(population.name.as_str());
            for slot in slots {
                lock(&shard.collectors[slot.collector])
                    .buffer_rows(Arc::clone(&name), &shard.scenario.record_headers);
            }
        }
    }
}

/// Removes buffered rows, and returns them as text.
#[derive(Serialize, Deserialize)]
pub(crate) struct TakeRows {
    pub(crate) started_at: Timestamp,
    /// The time up to which `faults` is complete. Requests that ended later stay in the buffers.
    pub(crate) ended_by: Micros,
    pub(crate) faults: PortalFaults,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct TakenRows {
    pub(crate) batch: Batch,
    /// The rows for which the buffers had no room.
    pub(crate) dropped: RowCounts,
}

impl Command<Shard> for TakeRows {
    type Response = TakenRows;

    async fn run(self, shard: &mut Shard) -> TakenRows {
        shard.portal_faults.add(self.faults);
        let mut formatter = RowFormatter::new(self.started_at, &shard.scenario.record_headers);
        let mut dropped = RowCounts::default();
        for collector in &shard.collectors {
            // The lock is released before the rows are formatted.
            let rows = lock(collector).take_rows(self.ended_by, &mut dropped);
            for mut row in rows {
                shard.portal_faults.annotate(&mut row);
                formatter.add(&row);
            }
        }
        shard.portal_faults.prune(self.ended_by);
        TakenRows {
            batch: formatter.finish(),
            dropped,
        }
    }
}
