//! Collects the services that were used and reports them to the Manager (CHK-12). The schedule is
//! stored in `last-use.json`, and starts empty if that file is unreadable.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use agent_core::checkin::last_use::{LOG, ReportSchedule, TrackedServices};
use agent_core::port::Clock;
use agent_drive::HttpManager;
use agent_drive::files::{Durability, Root, replace};
use protocol::checkin::Seconds;
use protocol::checkin::snapshot::RawSnapshot;
use tokio::time::{Instant, timeout};

use super::nginx_log::drain;
use super::sockets::streams_in_use;
use crate::state::StateDir;

/// A run starts no report after this time, so that the next check-in is not delayed.
const REPORTING_TIME_MAX: Duration = Duration::from_secs(15);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The reports that are due.
#[derive(Debug)]
pub struct UsageReports {
    path: PathBuf,
    schedule: ReportSchedule,
}

impl UsageReports {
    /// Empties nginx's log of used services into the stored schedule.
    ///
    /// # Errors
    /// Fails if the log cannot be emptied or the schedule cannot be stored.
    pub fn collect(
        root: &Root,
        state_dir: &StateDir,
        snapshot: &RawSnapshot,
        clock: &impl Clock,
    ) -> io::Result<Self> {
        let path = state_dir.path().join("last-use.json");
        let stored = fs::read(&path).unwrap_or_default();
        let stored: ReportSchedule = serde_json::from_slice(&stored).unwrap_or_default();
        let tracked = TrackedServices::of(snapshot);
        let mut used: BTreeSet<_> = streams_in_use(root, tracked.streams())
            .into_iter()
            .collect();
        drain(root, LOG, |line| {
            used.extend(line.parse().ok().filter(|id| tracked.contains(*id)));
        })?;
        let mut schedule = stored.clone();
        schedule.add(&used, &tracked, seconds(clock));
        if schedule != stored {
            store(&path, &schedule)?;
        }
        Ok(Self { path, schedule })
    }

    pub fn are_due(&self) -> bool {
        self.schedule.next().is_some()
    }

    /// Whether there is nothing to report, now or after a pause.
    pub fn is_empty(&self) -> bool {
        !self.schedule.has_pending()
    }

    /// Sends reports until one fails or the time is up. The others wait for a later run.
    ///
    /// # Errors
    /// Fails if a report fails or the schedule cannot be stored.
    pub async fn send(mut self, manager: &mut HttpManager, clock: &impl Clock) -> io::Result<()> {
        store(&self.path, &self.schedule.as_if_reported(seconds(clock)))?;
        let deadline = Instant::now() + REPORTING_TIME_MAX;
        let mut result = Ok(());
        while let Some(id) = self.schedule.next().filter(|_| Instant::now() < deadline) {
            result = match timeout(REQUEST_TIMEOUT, manager.report_last_access(id)).await {
                // After a 404 the service no longer exists.
                Ok(Ok(200..=299 | 404)) => Ok(()),
                Ok(Ok(status)) => Err(format!("HTTP status {status}")),
                Ok(Err(error)) => Err(error.to_string()),
                Err(_) => Err("the request timed out".to_owned()),
            };
            self.schedule.record_attempt(result.is_ok(), seconds(clock));
        }
        store(&self.path, &self.schedule)?;
        result.map_err(|error| io::Error::other(format!("{error}; retrying in 10 minutes")))
    }
}

fn seconds(clock: &impl Clock) -> Seconds {
    Seconds(u64::try_from(clock.now().wall.unix_ms() / 1_000).unwrap_or(0))
}

fn store(path: &Path, schedule: &ReportSchedule) -> io::Result<()> {
    let json = serde_json::to_vec(schedule)?;
    replace(path, 0o600, &json, Durability::PowerLoss)
        .map_err(|error| io::Error::other(format!("{}: {error}", path.display())))
}
