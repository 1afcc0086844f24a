//! Counts the agent's crashes since the boot. Each new process looks healthy by itself.

use std::time::Duration;

use agent_drive::files::Root;
use serde::{Deserialize, Serialize};

use crate::crashes::{Crashes, uptime};
use crate::run_file;

pub(crate) const RESTARTS: &str = "/run/pbx-agent/restarts.json";

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Restarts {
    /// A process has started, and has not ended in an orderly way.
    is_running: bool,
    /// The starts that followed a crash.
    #[serde(flatten)]
    crashes: Crashes,
}

impl Restarts {
    pub(super) fn read(root: &Root) -> Self {
        run_file::read_json(root, RESTARTS).unwrap_or_default()
    }

    /// The caller must have locked the state directory.
    pub fn record_start(root: &Root) {
        let mut restarts = Self::read(root);
        restarts.start(uptime());
        restarts.write(root);
    }

    /// Records that the agent has come up, so that its next crash is a new outage.
    pub fn record_working(root: &Root) {
        let mut restarts = Self::read(root);
        restarts.crashes.record_working();
        restarts.write(root);
    }

    /// For an exit after a signal or for an update.
    pub fn record_orderly_exit(root: &Root) {
        let mut restarts = Self::read(root);
        restarts.is_running = false;
        restarts.write(root);
    }

    fn start(&mut self, now: Duration) {
        if std::mem::replace(&mut self.is_running, true) {
            self.crashes.record_restart(now);
        }
    }

    pub(super) fn are_frequent(&self, now: Duration) -> bool {
        self.crashes.pattern(now).is_some()
    }

    fn write(&self, root: &Root) {
        run_file::write_json_or_remove(root, RESTARTS, self);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // rule CMD-13
    #[test]
    fn only_recent_and_repeated_crashes_count() {
        for (starts, is_orderly, now, expected) in [
            (&[0, 4, 8, 12][..], false, 12, true),
            (&[0, 4, 8, 12], false, 43, false),
            (&[0, 4, 8], false, 8, false),
            (&[0, 4, 8, 12], true, 12, false),
            (&[0, 100, 200, 300], false, 300, false),
            (&[0, 100, 200, 220, 240], false, 250, true),
        ] {
            let mut restarts = Restarts::default();
            for minute in starts {
                restarts.start(Duration::from_mins(*minute));
                restarts.is_running = !is_orderly;
            }
            assert_eq!(
                restarts.are_frequent(Duration::from_mins(now)),
                expected,
                "{starts:?} {now}"
            );
        }
    }
}
