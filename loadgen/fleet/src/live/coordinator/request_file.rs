//! Moves the shards' rows into `requests.csv`.

use std::path::PathBuf;
use std::time::Duration;

use crate::request_file::{PortalFaults, Writer};
use crate::targets::embedded::fault_log::{StartFaultLog, TakeFaults};
use protocol::time::Timestamp;
use results::run::REQUESTS_FILE;
use results::{Micros, RunResult};

use super::Coordinator;
use crate::live::shard::lifecycle::SharedInstant;
use crate::live::shard::{BufferRows, TakeRows};
use crate::live::shard_handle::Target;
use crate::live::user_requests::Interrupt;

/// How long the end of a run waits for the disk, normally and after an immediate interrupt.
const FINISH_TIMEOUT: Duration = Duration::from_secs(5);
const INTERRUPTED_FINISH_TIMEOUT: Duration = Duration::from_secs(1);

/// The file of a run in progress.
pub(super) struct OpenRequestFile {
    writer: Writer,
    /// The start of the run, on the system's monotonic clock and in UTC.
    origin: SharedInstant,
    started_at: Timestamp,
    /// The number of shards at the start of the run.
    shards: usize,
}

impl Coordinator {
    /// Makes the shards and their portals record what the rows need, if the run writes the file.
    pub(super) async fn prepare_request_file(&mut self) {
        if self.request_file_path.is_none() {
            return;
        }
        self.broadcast(async |shard| {
            if let Target::Embedded(portal) = &shard.target {
                portal.send(StartFaultLog).await?;
            }
            shard.agents.send(BufferRows).await
        })
        .await;
    }

    pub(super) fn open_request_file(&mut self, origin: SharedInstant, started_at: Timestamp) {
        let open = |path: PathBuf| OpenRequestFile {
            writer: Writer::start(path, &self.scenario.record_headers),
            origin,
            started_at,
            shards: self.shards.len(),
        };
        self.request_file = self.request_file_path.clone().map(open);
    }

    /// Passes the rows of the requests that ended by `ended_by` to the writer. No request may end
    /// between now and that time.
    pub(super) async fn collect_rows(&mut self, ended_by: Micros) {
        let Some(file) = &self.request_file else {
            return;
        };
        let origin = file.origin.monotonic_time();
        let started_at = file.started_at;
        let responses = self.broadcast(async |shard| {
            let faults = match &shard.target {
                Target::Embedded(portal) => portal.send(TakeFaults { origin }).await?,
                Target::External(_) => PortalFaults::default(),
            };
            let lacks_faults = faults.has_overflowed;
            let command = TakeRows {
                started_at,
                ended_by,
                faults,
            };
            Ok((shard.agents.send(command).await?, lacks_faults))
        });

        for (taken, lacks_faults) in responses.await {
            if let Some(OpenRequestFile { writer, .. }) = &self.request_file {
                writer.append(taken.batch);
                writer.record_lost(&taken.dropped, "the generator did not collect them in time");
            }
            if lacks_faults {
                self.notes.push(format!(
                    "{REQUESTS_FILE}: some rows lack their `fault`, because the generator did not \
                     collect the embedded portal's faults in time"
                ));
            }
        }
    }

    /// Closes the file, and adds its counts to a result that has the reports of `reporting_shards`.
    pub(super) async fn close_request_file(
        &mut self,
        reporting_shards: usize,
        result: &mut RunResult,
    ) {
        let Some(OpenRequestFile { writer, shards, .. }) = self.request_file.take() else {
            return;
        };
        let timeout = if *self.interrupted.borrow() == Interrupt::AtOnce {
            INTERRUPTED_FINISH_TIMEOUT
        } else {
            FINISH_TIMEOUT
        };
        let mut file = writer.finish(timeout).await;
        file.lost_shards = shards.saturating_sub(reporting_shards) as u64;

        self.notes
            .extend(file.notes(result.account.total().started));
        result.details.request_file = Some(file);
    }
}
