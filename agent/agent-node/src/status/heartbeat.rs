//! Shows systemd and `status` that the agent's loop runs (CMD-11).
//!
//! The heartbeat shares its task with the driver, so it stops when that is blocked. It also stops
//! when a sync never ends. It does not depend on the portal's responses, or on how long a host task
//! takes.

use std::convert::Infallible;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use agent_core::limits::Limits;
use agent_drive::files::Root;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::watchdog::{self, Watchdog};
use crate::crashes::uptime;
use crate::process_file;

pub(crate) const HEARTBEAT: &str = "/run/pbx-agent/heartbeat.json";

/// A watchdog with less than twice this timeout shortens it.
const STALE_AFTER: Duration = Duration::from_mins(1);
const BEATS_UNTIL_STALE: u32 = 4;
/// Far above the timeouts of a request, and of all checks of the node before it.
const SYNC_STEP_MAX: Duration = Duration::from_mins(10);
/// Operations copy, hash and flush large files without yielding to the loop.
const OPERATION_TIMEOUT: Duration = Duration::from_millis(Limits::REAL.long_task_ms_max);

#[derive(Debug, Serialize, Deserialize)]
struct Beat {
    at: Duration,
    stale_after: Duration,
}

/// The heartbeat of this process.
#[derive(Debug)]
pub struct Heartbeat {
    root: Root,
    watchdog: Option<Watchdog>,
    timeout: Duration,
    activity: Mutex<Activity>,
}

#[derive(Debug, Default)]
struct Activity {
    /// When the observation or request in flight began.
    waiting_since: Option<Duration>,
    has_operation: bool,
}

impl Heartbeat {
    /// A zero `timeout` leaves the watchdog off. The agent also runs if it cannot be turned on.
    pub async fn open(root: &Root, timeout: Duration) -> Self {
        let timeout = watchdog::timeout_of_unit().unwrap_or(timeout);
        let watchdog = if timeout.is_zero() {
            None
        } else {
            Watchdog::open(root).await.unwrap_or_else(|error| {
                tracing::warn!("running without systemd's watchdog: {error}");
                None
            })
        };
        Self {
            root: root.clone(),
            watchdog,
            timeout,
            activity: Mutex::default(),
        }
    }

    /// Beats until it is dropped. It must be polled by the task that polls the driver.
    pub async fn run(&self, mut after_beat: impl FnMut()) -> Infallible {
        let stale_after = if self.timeout.is_zero() {
            STALE_AFTER
        } else {
            STALE_AFTER.min(self.timeout / 2)
        };
        loop {
            let at = uptime();
            if self.is_stuck(at) {
                tracing::error!("a sync is stuck; no longer notifying the watchdog");
            } else {
                self.feed();
                process_file::write(&self.root, HEARTBEAT, &Beat { at, stale_after });
                after_beat();
            }
            sleep(stale_after / BEATS_UNTIL_STALE).await;
        }
    }

    pub(super) fn set_waiting(&self, is_waiting: bool) {
        self.activity().waiting_since = is_waiting.then(uptime);
    }

    /// The longer timeout applies at once, because the operation's first task may block.
    pub(super) fn set_operation(&self, has_operation: bool) {
        let had_operation = std::mem::replace(&mut self.activity().has_operation, has_operation);
        if has_operation && !had_operation {
            self.feed();
        }
    }

    fn is_stuck(&self, now: Duration) -> bool {
        self.activity()
            .waiting_since
            .is_some_and(|since| now > since + SYNC_STEP_MAX)
    }

    fn feed(&self) {
        if let Some(watchdog) = &self.watchdog {
            watchdog.feed(if self.activity().has_operation {
                self.timeout.max(OPERATION_TIMEOUT)
            } else {
                self.timeout
            });
        }
    }

    fn activity(&self) -> MutexGuard<'_, Activity> {
        self.activity.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The age of the running agent's heartbeat, if it is overdue.
pub(super) fn overdue(root: &Root) -> Option<Duration> {
    let beat: Beat = process_file::read(root, HEARTBEAT)?;
    uptime()
        .checked_sub(beat.at)
        .filter(|age| *age > beat.stale_after)
}

#[cfg(test)]
mod tests {
    use super::*;

    // rule CMD-11
    #[tokio::test]
    async fn only_a_sync_that_never_ends_is_stuck() {
        let node = tempfile::tempdir().unwrap();
        let heartbeat = Heartbeat::open(&Root::new(node.path()), Duration::ZERO).await;
        let later = uptime() + 2 * SYNC_STEP_MAX;
        heartbeat.set_waiting(true);
        assert!(!heartbeat.is_stuck(uptime()) && heartbeat.is_stuck(later));
        heartbeat.set_waiting(false);
        assert!(!heartbeat.is_stuck(later));
    }
}
