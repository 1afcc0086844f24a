//! The data for the charts: one point per second for the last ten minutes. In the replay of a long
//! run, the points are further apart.

use std::collections::VecDeque;

use protocol::endpoint::Endpoint;
use results::snapshot::{GeneratorUsage, Percentiles, Snapshot};
use results::{ByLabel, Micros};

/// The maximum number of points.
pub(crate) const POINTS_MAX: usize = 600;

/// The charted values of one second.
#[derive(Debug, Clone)]
pub(crate) struct Point {
    pub at: Micros,
    /// Latencies by endpoint.
    pub times: ByLabel<Endpoint, Times>,
    /// The generator's lateness.
    pub lateness: Option<Percentiles>,
    /// The generator's resource usage, if known.
    pub generator: Option<GeneratorUsage>,
}

/// The latencies of one endpoint in one second.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub(crate) struct Times {
    /// Measured from the scheduled start.
    pub response: Option<Percentiles>,
    /// Measured from the first byte sent.
    pub service: Option<Percentiles>,
}

/// A charted percentile.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Quantile {
    P50,
    P95,
    P99,
}

impl Quantile {
    pub(crate) const ALL: [Quantile; 3] = [Quantile::P50, Quantile::P95, Quantile::P99];

    /// The label, such as `p99`.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Quantile::P50 => "p50",
            Quantile::P95 => "p95",
            Quantile::P99 => "p99",
        }
    }

    /// Selects this percentile's value.
    pub(crate) const fn of(self, percentiles: &Percentiles) -> Micros {
        match self {
            Quantile::P50 => percentiles.p50,
            Quantile::P95 => percentiles.p95,
            Quantile::P99 => percentiles.p99,
        }
    }
}

/// The points of the last ten minutes, oldest first.
#[derive(Debug, Clone, Default)]
pub(crate) struct History(VecDeque<Point>);

impl History {
    /// Appends a point, and evicts the oldest one if the history is full.
    pub(crate) fn push(&mut self, snapshot: &Snapshot) {
        if self.0.len() == POINTS_MAX {
            self.0.pop_front();
        }
        let times = snapshot.last_second.iter().map(|(endpoint, rate)| {
            let times = Times {
                response: rate.response,
                service: rate.service,
            };
            (endpoint, times)
        });
        self.0.push_back(Point {
            at: snapshot.at,
            times: times.collect(),
            lateness: snapshot.lateness,
            generator: snapshot.generator,
        });
    }

    /// Extracts one value from each point.
    pub(crate) fn curve<T>(&self, value: impl Fn(&Point) -> Option<T>) -> Vec<Option<T>> {
        self.0.iter().map(value).collect()
    }

    /// The time from the first point to the last one.
    pub(crate) fn length(&self) -> Micros {
        match (self.0.front(), self.0.back()) {
            (Some(first), Some(last)) => last.at.since(first.at),
            _ => Micros::ZERO,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn history_is_limited_to_ten_minutes() {
        let mut history = History::default();
        for second in 0..700 {
            let snapshot = Snapshot {
                at: Micros::from_seconds(second),
                ..Snapshot::default()
            };
            history.push(&snapshot);
        }
        let times = history.curve(|point| Some(point.at));
        assert_eq!(times.len(), POINTS_MAX);
        assert_eq!(times[0], Some(Micros::from_seconds(100)));
        assert_eq!(times[599], Some(Micros::from_seconds(699)));
    }
}
