//! Request rates by outcome and agent counts by state over time, for the overview.
//!
//! Snapshots have cumulative counts, so a rate is the difference between two of them.

use std::collections::VecDeque;

use record::label::ByLabel;
use record::series::Gauge;
use record::{Micros, Outcome, Snapshot};

use crate::history::POINTS_MAX;

/// A shorter interval gives a misleading rate. Keys cause such extra snapshots.
const INTERVAL_MIN: Micros = Micros::from_ms(500);
/// A first snapshot up to this time is compared with the start of the run.
const FIRST_SNAPSHOT_MAX: Micros = Micros::from_seconds(2);

/// One interval between two snapshots.
#[derive(Debug, Clone)]
pub(crate) struct Interval {
    pub(crate) end: Micros,
    length: Micros,
    completed: ByLabel<Outcome, u64>,
    pub(crate) gauges: ByLabel<Gauge, u64>,
}

impl Interval {
    /// Completed requests per second with the selected outcomes.
    pub(crate) fn rate(&self, is_selected: impl Fn(Outcome) -> bool) -> f64 {
        let selected = self.completed.iter().filter(|it| is_selected(it.0));
        let count = selected.fold(0.0, |sum, (_, count)| sum + *count as f64);
        count / self.length.as_seconds()
    }
}

/// The latest [`POINTS_MAX`] intervals, oldest first.
#[derive(Debug, Clone, Default)]
pub(crate) struct Trend {
    intervals: VecDeque<Interval>,
    /// The time and the cumulative counts at the end of the latest interval.
    previous: Option<(Micros, ByLabel<Outcome, u64>)>,
}

impl Trend {
    pub(crate) fn push(&mut self, snapshot: &Snapshot) {
        let totals = snapshot.account.total().ended;
        let (start, before) =
            self.previous
                .get_or_insert_with(|| match snapshot.at <= FIRST_SNAPSHOT_MAX {
                    true => (Micros::ZERO, ByLabel::default()),
                    false => (snapshot.at, totals.clone()),
                });
        let length = snapshot.at.since(*start);
        if length < INTERVAL_MIN {
            return;
        }
        let completed = totals
            .iter()
            .map(|(outcome, total)| (outcome, total.saturating_sub(before[outcome])));
        let interval = Interval {
            end: snapshot.at,
            length,
            completed: completed.collect(),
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

    /// The rate in the latest interval, if there is one.
    pub(crate) fn rate(&self, is_selected: impl Fn(Outcome) -> bool) -> Option<f64> {
        Some(self.intervals.back()?.rate(is_selected))
    }
}

#[cfg(test)]
mod tests {
    use record::Endpoint;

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
            trend.push(&snapshot);
        }
        trend.intervals().map(|it| it.rate(|_| true)).collect()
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
