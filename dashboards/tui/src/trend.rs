//! Request rates by outcome and agent counts by state over time, for the overview.
//!
//! Snapshots have cumulative counts, so a rate is the difference between two of them.

use std::collections::{BTreeMap, VecDeque};

use results::snapshot::Snapshot;
use results::traffic::{ErrorStatuses, Gauge, RequestError};
use results::{ByLabel, Micros};

use crate::history::POINTS_MAX;

/// A shorter interval gives a misleading rate. Keys cause such extra snapshots.
const INTERVAL_MIN: Micros = Micros::from_ms(500);
/// A first snapshot up to this time is compared with the start of the run.
const FIRST_SNAPSHOT_MAX: Micros = Micros::from_seconds(2);

/// Completed requests.
#[derive(Debug, Clone, Default)]
struct Counts {
    successes: u64,
    errors: BTreeMap<RequestError, u64>,
}

impl Counts {
    fn since(&self, before: &Self) -> Self {
        let errors = self.errors.iter().map(|(error, total)| {
            let before = before.errors.get(error).copied().unwrap_or(0);
            (*error, total.saturating_sub(before))
        });
        Self {
            successes: self.successes.saturating_sub(before.successes),
            errors: errors.filter(|(_, count)| *count > 0).collect(),
        }
    }
}

/// One interval between two snapshots.
#[derive(Debug, Clone)]
pub(crate) struct Interval {
    pub(crate) start: Micros,
    pub(crate) end: Micros,
    completed: Counts,
    pub(crate) gauges: ByLabel<Gauge, u64>,
}

impl Interval {
    /// Successful requests per second.
    pub(crate) fn success_rate(&self) -> f64 {
        self.completed.successes as f64 / self.end.since(self.start).as_seconds()
    }

    /// Requests per second with the selected errors.
    pub(crate) fn error_rate(&self, is_selected: impl Fn(RequestError) -> bool) -> f64 {
        let selected = self
            .completed
            .errors
            .iter()
            .filter(|(error, _)| is_selected(**error));
        let count = selected.fold(0.0, |sum, (_, count)| sum + *count as f64);
        count / self.end.since(self.start).as_seconds()
    }
}

/// The latest [`POINTS_MAX`] intervals, oldest first.
#[derive(Debug, Clone, Default)]
pub(crate) struct Trend {
    intervals: VecDeque<Interval>,
    /// The time and the cumulative counts at the end of the latest interval.
    previous: Option<(Micros, Counts)>,
    /// In the order of first appearance.
    errors: Vec<RequestError>,
}

impl Trend {
    pub(crate) fn push(&mut self, snapshot: &Snapshot, statuses: &ErrorStatuses) {
        let counters = snapshot.account.total();
        let totals = Counts {
            successes: counters.successes(),
            errors: statuses.divide(&counters.ended),
        };
        for error in totals.errors.keys() {
            if !self.errors.contains(error) {
                self.errors.push(*error);
            }
        }
        let (start, before) = self.previous.get_or_insert_with(|| {
            if snapshot.at <= FIRST_SNAPSHOT_MAX {
                (Micros::ZERO, Counts::default())
            } else {
                (snapshot.at, totals.clone())
            }
        });
        if snapshot.at.since(*start) < INTERVAL_MIN {
            return;
        }
        let interval = Interval {
            start: *start,
            end: snapshot.at,
            completed: totals.since(before),
            gauges: snapshot.gauges.clone(),
        };
        if self.intervals.len() == POINTS_MAX {
            self.intervals.pop_front();
        }
        self.intervals.push_back(interval);
        self.previous = Some((snapshot.at, totals));
    }

    pub(crate) fn intervals(&self) -> impl Iterator<Item = &Interval> {
        self.intervals.iter()
    }

    pub(crate) fn latest(&self) -> Option<&Interval> {
        self.intervals.back()
    }

    /// The number of errors that appeared before this one.
    pub(crate) fn order_of(&self, error: RequestError) -> usize {
        self.errors.iter().take_while(|it| **it != error).count()
    }
}

#[cfg(test)]
mod tests {
    use protocol::endpoint::Endpoint;
    use protocol::outcome::Outcome;

    use super::*;

    /// The rates after snapshots with these times in milliseconds and cumulative counts.
    fn rates(snapshots: &[(u64, u64)]) -> Vec<f64> {
        let mut trend = Trend::default();
        for (ms, total) in snapshots {
            let mut snapshot = Snapshot {
                at: Micros::from_ms(*ms),
                ..Snapshot::default()
            };
            (0..*total).for_each(|_| snapshot.account.ended(Endpoint::Sync, Outcome::Ok));
            trend.push(&snapshot, &ErrorStatuses::default());
        }
        trend.intervals().map(Interval::success_rate).collect()
    }

    #[test]
    fn rate_is_difference_per_second() {
        assert_eq!(
            rates(&[(1_000, 10), (2_000, 30), (6_000, 50)]),
            [10.0, 20.0, 5.0]
        );
        // An extra snapshot is part of the next interval.
        assert_eq!(
            rates(&[(1_000, 10), (1_010, 15), (2_000, 30)]),
            [10.0, 20.0]
        );
        // A replay may begin in the middle of the run.
        assert_eq!(rates(&[(900_000, 500), (901_000, 507)]), [7.0]);
    }
}
