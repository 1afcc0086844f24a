//! Counts how often the agent or systemd had to start a daemon again. Each of those starts looks successful by itself.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

const STARTS: usize = 3;
const STARTS_WITHIN_SECONDS: i64 = 60 * 60;
/// The time without a start that ends the condition. It lasts from one start to the next if they are evenly spaced.
const RECOVERY_SECONDS: i64 = 30 * 60;

/// The uptimes of each unit's latest starts, in seconds.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Revivals(BTreeMap<String, Vec<i64>>);

impl Revivals {
    pub(super) fn record(&mut self, unit: &str, now: i64) {
        let starts = self.0.entry(unit.to_owned()).or_default();
        starts.push(now);
        starts.drain(..starts.len().saturating_sub(STARTS));
    }

    pub(super) fn frequent_units(&self, now: i64) -> Vec<String> {
        let are_frequent = |starts: &[i64]| {
            starts
                .last_chunk::<STARTS>()
                .is_some_and(|[first, .., last]| {
                    last.saturating_sub(*first) <= STARTS_WITHIN_SECONDS
                        && now.saturating_sub(*last) <= RECOVERY_SECONDS
                })
        };
        let units = self.0.iter().filter(|(_, starts)| are_frequent(starts));
        units.map(|(unit, _)| unit.clone()).collect()
    }
}

/// The latest reading of each unit's `NRestarts`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct RestartCounters(BTreeMap<String, u32>);

impl RestartCounters {
    /// Stores a reading, and returns the restarts since the previous one, up to as many as matter. The first reading
    /// gives none, because its restarts may be months old.
    pub(super) fn advance(&mut self, unit: &str, count: u32) -> u32 {
        let previous = self.0.insert(unit.to_owned(), count).unwrap_or(count);
        // A lower count was reset in between.
        let restarts = count.checked_sub(previous).unwrap_or(count);
        restarts.min(STARTS as u32)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // rule CHK-13
    #[test]
    fn each_restart_since_the_first_reading_counts_once() {
        let mut counters = RestartCounters::default();
        let restarts = [50, 50, 52, 0, 2, 1, 9_999].map(|count| counters.advance("a", count));
        assert_eq!(restarts, [0, 0, 2, 0, 2, 1, 3]);
    }

    // rule CHK-13
    #[test]
    fn only_recent_and_repeated_starts_of_one_unit_count() {
        for (minutes, now, expected) in [
            (&[0, 1, 2][..], 2, &["a"][..]),
            (&[0, 25, 50], 75, &["a"]),
            (&[0, 1, 2], 33, &[]),
            (&[0, 1], 2, &[]),
            (&[0, 40, 80], 80, &[]),
            (&[0, 100, 120, 140], 145, &["a"]),
        ] {
            let mut revivals = Revivals::default();
            revivals.record("b", 60);
            for minute in minutes {
                revivals.record("a", minute * 60);
            }
            assert_eq!(
                revivals.frequent_units(now * 60),
                expected,
                "{minutes:?} {now}"
            );
        }
    }
}
