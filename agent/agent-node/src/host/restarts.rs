//! Counts systemd's restarts of k3s (FAIL-9). One that crashes every few minutes is up at most
//! observations.
//!
//! The agent's other units run once, and [`Restarts`](crate::status::Restarts) counts the crashes
//! of the agent itself.

use std::time::Duration;
use std::{fs, io};

use agent_drive::files::{Durability, Root, replace};
use jiff::Timestamp;
use protocol::pbx::sync::UnitState;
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
use crate::crashes::{CRASHES_WITHIN, CrashPattern, Crashes, uptime};

/// Like systemd's counter, it outlasts the agent's process and ends with the boot.
pub(crate) const UNIT_RESTARTS: &str = "/run/pbx-agent/k3s-restarts.json";

#[derive(Debug, Default, Serialize, Deserialize)]
struct History {
    previous: Option<Sample>,
    #[serde(flatten)]
    crashes: Crashes,
    /// When the latest restart was noticed, in Unix seconds.
    #[serde(default)]
    noticed_at: Option<i64>,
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
    /// Counts the restarts since the previous sample. If there were any, returns the age of that
    /// sample.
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
        self.crashes.record_restart(sample.at);
        Some(age)
    }

    fn condition(&self, now: Duration) -> Option<Condition> {
        let pattern = match self.crashes.pattern(now)? {
            CrashPattern::Frequent => "at least three times within an hour",
            CrashPattern::Loop => "for more than a minute, and it has not become ready",
        };
        let noticed_at = self
            .noticed_at
            .and_then(|at| Timestamp::from_second(at).ok());
        let time = noticed_at.map_or_else(String::new, |at| format!(", last noticed at {at}"));
        let detail = match &self.exit_reason {
            Some(reason) => format!("last exit: {reason}"),
            None => "see `journalctl -u k3s`".to_owned(),
        };
        let message = format!("systemd restarted {UNIT} {pattern}{time}; {detail}");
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
        let outcome = Box::pin(self.count(self.read())).await;
        self.problems.record(HostDuty::RestartCount, outcome);
        self.read().condition(uptime())
    }

    /// Begins a new count, because a restore or a rejoin has replaced the datastore and k3s works
    /// with the new one.
    pub(super) async fn clear(&self) {
        let outcome = Box::pin(self.count(History::default())).await;
        self.problems.record(HostDuty::RestartCount, outcome);
    }

    /// Adds a sample to `history`, and stores it.
    async fn count(&self, mut history: History) -> Result<(), TaskError> {
        let restarts = self.units.automatic_restarts(UNIT).await?;
        let state = self.units.state(UNIT).await?;
        let sample = Sample {
            at: uptime(),
            restarts,
            expects_restarts: self.checkpoints.is_recovery_unfinished()?
                || self.datastore.is_fenced(),
        };

        if let Some(age) = history.add(sample) {
            // The exit precedes its restart by `RestartSec`.
            let since = now().checked_sub(age)?.checked_sub(RECENT)?;
            history.exit_reason = self.k3s_log.exit_reason(since).await;
            history.noticed_at = Some(now().as_second());
        }
        if state == UnitState::Active {
            history.crashes.record_working();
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

    /// Whether these pairs of a minute and `NRestarts` end in a condition, if an operation runs in
    /// the given minute.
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

    #[test]
    fn count_of_an_earlier_release_is_kept() {
        let crash = serde_json::json!({"secs": 100, "nanos": 0});
        let stored = serde_json::json!({"previous": null, "crashes": [crash, crash, crash], "exit_reason": null});
        let history: History = serde_json::from_value(stored.clone()).unwrap();
        assert!(history.condition(Duration::from_secs(200)).is_some());
        assert_eq!(serde_json::json!(history)["crashes"], stored["crashes"]);
    }

    // rule FAIL-9
    #[test]
    fn only_recent_and_unexpected_restarts_count() {
        assert!(is_reported(&[(0, 0), (5, 1), (10, 2), (15, 3)], None));
        assert!(!is_reported(&[(0, 0), (1, 4)], None), "one short outage");
        assert!(is_reported(&[(0, 0), (1, 6), (2, 18)], None), "a loop");
        assert!(
            is_reported(&[(0, 7), (5, 8), (10, 9), (15, 1)], None),
            "across a requested restart"
        );
        assert!(!is_reported(&[(0, 0), (5, 2), (6, 0), (7, 0)], None));
        assert!(
            !is_reported(&[(0, 0), (5, 1), (10, 2), (15, 3), (46, 3)], None),
            "recovered"
        );
        assert!(
            !is_reported(&[(0, 50), (1, 50)], None),
            "before the first sample"
        );
        assert!(
            !is_reported(&[(0, 0), (5, 1), (10, 2), (600, 4)], None),
            "while the agent was stopped"
        );
        assert!(
            !is_reported(&[(0, 0), (1, 3), (2, 6)], Some(1)),
            "in a restore"
        );
        assert!(
            is_reported(&[(0, 0), (1, 3), (2, 6), (3, 9), (4, 12)], Some(1)),
            "after a restore"
        );
    }
}
