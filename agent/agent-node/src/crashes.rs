//! Decides when the crashes of a process are a condition. Each new process looks healthy by itself.
//!
//! systemd restarts a process every few seconds until it starts properly, so one outage causes many
//! restarts. They count as one crash. An outage that goes on is a condition too, but only until it
//! ends.

use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};

const CRASHES: usize = 3;
pub(crate) const CRASHES_WITHIN: Duration = Duration::from_hours(1);
/// The time without a crash that ends the condition.
const RECOVERY: Duration = Duration::from_mins(30);
/// A restart after a longer pause is a new crash, even if the process was not seen working in
/// between.
const OUTAGE_PAUSE_MAX: Duration = Duration::from_mins(2);
/// The duration from which an outage is a restart loop.
const LOOP_AFTER: Duration = Duration::from_mins(1);

/// All times are uptimes. Flatten it into the stored struct, so that earlier releases find
/// `crashes` there.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Crashes {
    /// The starts of the latest outages.
    crashes: Vec<Duration>,
    /// The latest restart, unless the process has worked since.
    #[serde(default)]
    last_restart: Option<Duration>,
}

/// Why the crashes are a condition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CrashPattern {
    /// Three outages within an hour.
    Frequent,
    /// An outage that has not ended.
    Loop,
}

impl Crashes {
    /// Records that the process was restarted at least once since the previous call.
    pub(crate) fn record_restart(&mut self, now: Duration) {
        if !self.is_in_outage(now) {
            self.crashes.push(now);
            let surplus = self.crashes.len().saturating_sub(CRASHES);
            self.crashes.drain(..surplus);
        }
        self.last_restart = Some(now);
    }

    /// Records that the process has started properly, which ends its outage.
    pub(crate) fn record_working(&mut self) {
        self.last_restart = None;
    }

    pub(crate) fn pattern(&self, now: Duration) -> Option<CrashPattern> {
        let latest = *self.crashes.last()?;
        let are_frequent = self
            .crashes
            .last_chunk::<CRASHES>()
            .is_some_and(|[first, ..]| {
                latest.saturating_sub(*first) <= CRASHES_WITHIN
                    && now.saturating_sub(latest) <= RECOVERY
            });
        let is_loop = self.is_in_outage(now)
            && self
                .last_restart
                .is_some_and(|at| at >= latest + LOOP_AFTER);

        if is_loop {
            Some(CrashPattern::Loop)
        } else {
            are_frequent.then_some(CrashPattern::Frequent)
        }
    }

    fn is_in_outage(&self, now: Duration) -> bool {
        self.last_restart
            .is_some_and(|at| now.saturating_sub(at) <= OUTAGE_PAUSE_MAX)
    }
}

/// The same in all processes, and unaffected by changes of the wall clock.
pub(crate) fn uptime() -> Duration {
    clock_gettime(ClockId::Monotonic)
        .try_into()
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::CrashPattern::{Frequent, Loop};
    use super::*;

    /// The pattern at `now`, after a restart every `interval` up to `end`. All are in seconds.
    fn pattern(interval: usize, end: u64, works_between: bool, now: u64) -> Option<CrashPattern> {
        let mut crashes = Crashes::default();
        for second in (0..=end).step_by(interval) {
            crashes.record_restart(Duration::from_secs(second));
            if works_between {
                crashes.record_working();
            }
        }
        crashes.pattern(Duration::from_secs(now))
    }

    // rule FAIL-9
    #[test]
    fn one_outage_is_one_crash() {
        assert_eq!(pattern(5, 20, false, 20), None);
        assert_eq!(pattern(5, 20, false, 90), None, "the last start is slow");
        assert_eq!(pattern(5, 600, false, 721), None, "the loop has ended");
    }

    // rule FAIL-9
    #[test]
    fn endless_loop_and_repeated_crashes_are_conditions() {
        assert_eq!(pattern(5, 60, false, 60), Some(Loop));
        assert_eq!(pattern(5, 86_400, false, 86_400), Some(Loop));
        assert_eq!(pattern(5, 10, true, 10), Some(Frequent));
        for works_between in [true, false] {
            assert_eq!(pattern(300, 300, works_between, 599), None);
            assert_eq!(pattern(300, 600, works_between, 899), Some(Frequent));
            assert_eq!(pattern(300, 600, works_between, 2_401), None, "recovered");
            assert_eq!(pattern(2_400, 4_800, works_between, 4_800), None);
        }
    }
}
