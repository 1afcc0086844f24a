//! Counts systemd's restarts of k3s (FAIL-9). One that crashes every few minutes is up at most observations.
//!
//! The agent's other units run once, and [`Restarts`](crate::status::Restarts) counts the crashes of the agent itself.

use std::time::Duration;
use std::{fs, io};

use agent_drive::files::{Durability, Root, replace};
use serde::{Deserialize, Serialize};

use super::k3s::UNIT;
use super::k3s::datastore::Datastore;
use super::k3s::log::{K3sLog, RECENT};
use super::problems::{HostDuty, Problems};
use super::recovery::checkpoint::Checkpoints;
use super::support::now;
use super::systemd::Units;
use super::task::{TaskError, file_error};
use crate::conditions::{Condition, node as kinds};
use crate::crashes::{CRASHES_WITHIN, Crashes, uptime};

/// Like systemd's counter, it outlasts the agent's process and ends with the boot.
pub(crate) const UNIT_RESTARTS: &str = "/run/pbx-agent/k3s-restarts.json";

#[derive(Debug, Default, Serialize, Deserialize)]
struct History {
    previous: Option<Sample>,
    crashes: Crashes,
    /// The reason for the latest exit, without secrets.
    exit_reason: Option<String>,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
struct Sample {
    /// The uptime.
    at: Duration,
    /// systemd's `NRestarts`.
    restarts: u32,
    /// Whether a restore or a rejoin accounts for exits of k3s.
    expects_restarts: bool,
}

impl History {
    /// Counts the restarts since the previous sample. If there were any, returns the age of that sample.
    fn add(&mut self, sample: Sample) -> Option<Duration> {
        let previous = self.previous.replace(sample)?;
        let age = sample.at.saturating_sub(previous.at);
        // A lower number was reset by a requested start.
        let count = sample
            .restarts
            .checked_sub(previous.restarts)
            .unwrap_or(sample.restarts);
        let is_expected = previous.expects_restarts || sample.expects_restarts;
        // After a long gap, it is unknown whether they are recent.
        if count == 0 || is_expected || age > CRASHES_WITHIN {
            return None;
        }
        self.crashes.add(count, sample.at);
        Some(age)
    }

    fn condition(&self, now: Duration) -> Option<Condition> {
        if !self.crashes.are_frequent(now) {
            return None;
        }
        let detail = match &self.exit_reason {
            Some(reason) => format!("last exit: {reason}"),
            None => "see `journalctl -u k3s`".to_owned(),
        };
        let message =
            format!("systemd restarted {UNIT} at least three times within an hour; {detail}");
        Some(kinds::UNIT_RESTARTING.about(UNIT, message))
    }
}

pub(super) struct RestartCounter<'a> {
    pub(super) root: &'a Root,
    pub(super) problems: &'a Problems,
    pub(super) units: &'a Units,
    pub(super) datastore: &'a Datastore,
    pub(super) k3s_log: K3sLog<'a>,
    pub(super) checkpoints: Checkpoints<'a>,
}

impl RestartCounter<'_> {
    /// The check of each cycle.
    pub(super) async fn check(&self) -> Option<Condition> {
        let outcome = Box::pin(self.count()).await;
        self.problems.record(HostDuty::RestartCount, outcome);
        self.read().condition(uptime())
    }

    async fn count(&self) -> Result<(), TaskError> {
        let restarts = self.units.automatic_restarts(UNIT).await?;
        let sample = Sample {
            at: uptime(),
            restarts,
            expects_restarts: self.checkpoints.is_unsettled()? || self.datastore.is_fenced(),
        };
        let mut history = self.read();
        if let Some(age) = history.add(sample) {
            // The exit precedes its restart by `RestartSec`.
            let since = now().checked_sub(age)?.checked_sub(RECENT)?;
            history.exit_reason = self.k3s_log.exit_reason(since).await;
        }
        let path = self.root.path(UNIT_RESTARTS);
        let write = || -> io::Result<()> {
            path.parent().map_or(Ok(()), fs::create_dir_all)?;
            replace(
                &path,
                0o600,
                &serde_json::to_vec(&history)?,
                Durability::ProgramEnd,
            )
        };
        write().map_err(|error| file_error(&path, &error))
    }

    /// Without a readable file, the count begins again.
    fn read(&self) -> History {
        let text = fs::read(self.root.path(UNIT_RESTARTS)).unwrap_or_default();
        serde_json::from_slice(&text).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether these pairs of a minute and `NRestarts` end in a condition, if an operation runs in the given minute.
    fn is_reported(samples: &[(u64, u32)], operation_at: Option<u64>) -> bool {
        let mut history = History::default();
        let mut at = Duration::ZERO;
        for &(minute, restarts) in samples {
            at = Duration::from_mins(minute);
            history.add(Sample {
                at,
                restarts,
                expects_restarts: operation_at == Some(minute),
            });
        }
        history.condition(at).is_some()
    }

    // rule FAIL-9
    #[test]
    fn only_recent_and_unexpected_restarts_count() {
        assert!(is_reported(&[(0, 0), (5, 1), (10, 2), (15, 3)], None));
        assert!(is_reported(&[(0, 0), (1, 6)], None));
        assert!(
            is_reported(&[(0, 7), (5, 9), (10, 1)], None),
            "across a requested restart"
        );
        assert!(!is_reported(&[(0, 0), (5, 2), (6, 0), (7, 0)], None));
        assert!(!is_reported(&[(0, 0), (1, 6), (32, 6)], None), "recovered");
        assert!(
            !is_reported(&[(0, 50), (1, 50)], None),
            "before the first sample"
        );
        assert!(
            !is_reported(&[(0, 0), (600, 4)], None),
            "while the agent was stopped"
        );
        assert!(
            !is_reported(&[(0, 0), (1, 3), (2, 6)], Some(1)),
            "in a restore"
        );
        assert!(
            is_reported(&[(0, 0), (1, 3), (2, 6), (3, 9)], Some(1)),
            "after a restore"
        );
    }
}
