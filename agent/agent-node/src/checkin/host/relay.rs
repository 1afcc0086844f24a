//! Reads Postfix's queue to find out whether mail waits for the relay (MAIL-8).

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::process::Stdio;

use agent_core::checkin::mail::relay_outage::{QueuedMessage, RelayOutage, Relays};
use agent_core::checkin::mail::{MAIN_CF, QUEUE};
use tokio::io::AsyncReadExt as _;
use tokio::time::timeout;

use super::health::HealthError;
use super::probes::DEADLINE;
use super::{Host, remove_if_exists};
use crate::run_file;

/// The outage that the last run found.
const OUTAGE: &str = "/run/opensource-agent/relay-outage.json";
/// A few thousand messages. The rest of a longer queue would only delay the run.
const LISTING_BYTES_MAX: u64 = 1 << 20;

impl Host<'_> {
    /// `None` if there is no relay, or the queue cannot be listed.
    pub(super) async fn check_relay(&self) -> Option<Result<(), HealthError>> {
        let main_cf = fs::read_to_string(self.path(MAIN_CF)).ok()?;
        let relays = Relays::of(&main_cf)?;
        let queue = self.list_queue().await?;
        let previous = run_file::read_json(self.root(), OUTAGE).ok();
        let failed_at = self.failure_times(&queue);

        let Some(outage) = RelayOutage::find(&relays, &queue, &failed_at, previous) else {
            // A record that stays has no effect once its messages have left the queue.
            let _ = remove_if_exists(&self.path(OUTAGE));
            return Some(Ok(()));
        };
        run_file::write_json_or_remove(self.root(), OUTAGE, &outage);
        let message = self.secrets().redact(&outage.to_string());
        Some(Err(HealthError::Relay { message }))
    }

    /// Tries the waiting mail with new settings at once. Postfix would take up to an hour.
    pub(super) async fn retry_waiting_mail(&self) {
        if fs::remove_file(self.path(OUTAGE)).is_ok() {
            let command = ["postqueue", "-f"].map(str::to_owned);
            // After a failure, Postfix's own schedule applies.
            let _ = timeout(DEADLINE, self.run(&command)).await;
        }
    }

    async fn list_queue(&self) -> Option<Vec<QueuedMessage>> {
        let mut postqueue = self.command("postqueue").ok()?;
        postqueue.arg("-j").kill_on_drop(true);
        postqueue.stdin(Stdio::null()).stderr(Stdio::null());
        let mut child = postqueue.stdout(Stdio::piped()).spawn().ok()?;

        let mut stdout = child.stdout.take()?.take(LISTING_BYTES_MAX);
        let mut listing = Vec::new();
        stdout.read_to_end(&mut listing).await.ok()?;
        let is_cut = stdout.limit() == 0;
        if !is_cut && !child.wait().await.ok()?.success() {
            return None;
        }
        // An address need not be UTF-8, and the last line may be incomplete.
        let listing = String::from_utf8_lossy(&listing);
        Some(listing.lines().flat_map(serde_json::from_str).collect())
    }

    /// The Unix time of each message's last failed attempt, which `postqueue` does not print. Each
    /// attempt writes a new log file, named after the message, somewhere below `defer`.
    fn failure_times(&self, queue: &[QueuedMessage]) -> BTreeMap<String, i64> {
        let ids: BTreeSet<&str> = queue.iter().map(|it| it.queue_id.as_str()).collect();
        let mut times = BTreeMap::new();
        let mut directories = vec![self.path(QUEUE).join("defer")];
        while let Some(directory) = directories.pop() {
            // Postfix may remove a file at any time.
            for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
                let name = entry.file_name().to_string_lossy().into_owned();
                if entry.file_type().is_ok_and(|it| it.is_dir()) {
                    directories.push(entry.path());
                } else if ids.contains(name.as_str())
                    && let Ok(metadata) = entry.metadata()
                {
                    times.insert(name, metadata.mtime());
                }
            }
        }
        times
    }
}
