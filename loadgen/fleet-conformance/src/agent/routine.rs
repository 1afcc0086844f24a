//! Compares an agent's pace and open connections after a recovery with those that it has without a
//! fault.

use std::ops::RangeInclusive;
use std::time::Duration;

use results::Micros;

use super::statistics::{INTERVAL_SECONDS_MAX, INTERVAL_SECONDS_MIN};
use super::statistics::{Wait, has_jitter, narrowest};
use crate::{Check, ensure};

/// The intervals that always pass (SYNC-1, CHK-1), and the allowance for delays that were not
/// measured.
const INTERVAL_SECONDS: RangeInclusive<f64> = INTERVAL_SECONDS_MIN..=INTERVAL_SECONDS_MAX;
const MARGIN_SECONDS: f64 = 2.0;
/// Intervals that are this close together look constant.
const CONSTANT_SECONDS: f64 = 0.5;
/// A pool may keep the connections of requests that overlapped, and one to the download server.
const POOLED_MAX: Connections = Connections {
    at_portal: 2,
    sockets: 3,
};

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Connections {
    pub(super) at_portal: u64,
    /// Those of the command's processes. They include connections to other servers, and ones that
    /// only the server has closed.
    pub(super) sockets: u64,
}

impl Connections {
    pub(super) fn combine(self, other: Self, choose: fn(u64, u64) -> u64) -> Self {
        Self {
            at_portal: choose(self.at_portal, other.at_portal),
            sockets: choose(self.sockets, other.sockets),
        }
    }

    pub(super) fn check(self, usual: Self) -> Check {
        let check = |name: &str, open: u64, usual: u64, pooled: u64| {
            // A count may or may not include the connection of the latest request.
            let limit = usual.max(1) + pooled;
            let expected = format!(
                "at most {limit} open {name} after the recovery, \
                 since it has {usual} without a fault"
            );
            ensure(open <= limit, expected, format!("{open} that stay open"))
        };
        check(
            "connections to the portal",
            self.at_portal,
            usual.at_portal,
            POOLED_MAX.at_portal,
        )?;
        check("sockets", self.sockets, usual.sockets, POOLED_MAX.sockets)
    }
}

/// How an agent behaves while it has no work.
#[derive(Debug, Clone, Default)]
pub(super) struct Routine {
    /// In the agent's seconds.
    pub(super) intervals: Vec<Wait>,
    /// The fewest that were open at the end of any cycle.
    pub(super) connections: Connections,
}

impl Routine {
    /// Whether a few cycles give reason to watch more of them.
    pub(super) fn is_suspicious(&self, usual: &Self, needs_jitter: bool) -> bool {
        self.leaves(&usual.range())
            || (needs_jitter && self.has_constant_interval())
            || self.connections.check(usual.connections).is_err()
    }

    /// Whether the pace looks unusual, but the delays of this machine can explain that.
    pub(super) fn is_obscured(&self) -> bool {
        let intervals = self.intervals.iter().map(|it| Wait::new(it.measured, 0.0));
        let as_measured = Self {
            intervals: intervals.collect(),
            ..Self::default()
        };
        as_measured.leaves(&INTERVAL_SECONDS) && !self.leaves(&INTERVAL_SECONDS)
    }

    pub(super) fn check_pace(&self, usual: &Self, needs_jitter: bool, tempo: f64) -> Check {
        let real = |seconds: f64| Micros::from(Duration::from_secs_f64(seconds * tempo));
        let lengths = self
            .intervals
            .iter()
            .map(|it| format!("{:.2}", it.measured * tempo));
        let received = format!("intervals of {} s", lengths.collect::<Vec<_>>().join(", "));
        let range = usual.range();
        ensure(
            !self.leaves(&range),
            format!(
                "the usual pace after the recovery, with intervals of {} to {}",
                real(*range.start()),
                real(*range.end())
            ),
            &received,
        )?;
        let jitter = |routine: &Self| has_jitter(&routine.intervals, narrowest::INTERVAL);
        let has_lost_jitter = jitter(usual) == Some(true) && jitter(self) == Some(false);
        ensure(
            !needs_jitter || !has_lost_jitter,
            "jitter in the interval after the recovery, as without a fault",
            received,
        )
    }

    fn range(&self) -> RangeInclusive<f64> {
        let shortest = self.intervals.iter().map(|it| it.most);
        let longest = self.intervals.iter().map(|it| it.least);
        shortest.fold(*INTERVAL_SECONDS.start(), f64::min)
            ..=longest.fold(*INTERVAL_SECONDS.end(), f64::max)
    }

    /// Whether a third of the intervals are outside the range, whatever this machine has added to
    /// them.
    fn leaves(&self, range: &RangeInclusive<f64>) -> bool {
        let outside = self.intervals.iter().filter(|it| {
            it.most < range.start() - MARGIN_SECONDS || it.least > range.end() + MARGIN_SECONDS
        });
        outside.count() >= self.intervals.len().div_ceil(3).max(2)
    }

    fn has_constant_interval(&self) -> bool {
        let mut sorted: Vec<_> = self.intervals.iter().map(|it| it.measured).collect();
        sorted.sort_by(f64::total_cmp);
        let most = (2 * sorted.len()).div_ceil(3).max(4);
        sorted
            .windows(most)
            .any(|it| it[most - 1] - it[0] < CONSTANT_SECONDS)
    }
}

#[cfg(test)]
mod tests {
    use super::super::cycles::CYCLES;
    use super::super::statistics::SAMPLES;
    use super::*;

    /// In how many of 10,000 cases the pace fails, for uniform intervals and a machine that adds up
    /// to `delay` to each.
    fn failures(before: [f64; 2], after: [f64; 2], delay: f64) -> usize {
        let mut random = fastrand::Rng::with_seed(1);
        let mut routine = |[low, high]: [f64; 2], count| {
            let interval = |_| {
                Wait::new(
                    low + (high - low) * random.f64() + delay * random.f64(),
                    delay,
                )
            };
            Routine {
                intervals: (0..count).map(interval).collect(),
                ..Routine::default()
            }
        };
        let fails = |_: &u32| {
            routine(after, CYCLES).is_suspicious(&Routine::default(), true)
                && routine(after, SAMPLES)
                    .check_pace(&routine(before, SAMPLES), true, 1.0)
                    .is_err()
        };
        (0..10_000).filter(fails).count()
    }

    #[test]
    fn an_unchanged_pace_passes() {
        for pace in [[25.0, 35.0], [29.0, 31.0], [30.0, 30.0]] {
            for delay in [0.05, 2.0] {
                assert_eq!(failures(pace, pace, delay), 0, "{pace:?}, {delay}");
            }
        }
        assert_eq!(failures([25.0, 35.0], [25.0, 35.0], 30.0), 0);
        // The range of a pace that is always wrong is known only from a sample. `sync-interval`
        // fails it.
        assert!(failures([40.0, 50.0], [40.0, 50.0], 0.05) < 10);
    }

    #[test]
    fn a_changed_pace_fails() {
        for pace in [[35.0, 45.0], [15.0, 25.0], [50.0, 70.0], [30.0, 30.0]] {
            assert!(failures([25.0, 35.0], pace, 0.05) > 9_900, "{pace:?}");
        }
    }

    #[test]
    fn a_pool_may_keep_a_few_connections() {
        let usual = Connections {
            at_portal: 0,
            sockets: 10,
        };
        let passes = |at_portal, sockets| Connections { at_portal, sockets }.check(usual).is_ok();
        assert_eq!(
            [passes(3, 13), passes(4, 10), passes(0, 14)],
            [true, false, false]
        );
    }
}
