//! Pools intervals into periods, and decides whether one set of responses is really slower than
//! another.

use super::history::Interval;
use crate::base::micros::{Micros, Window};
use crate::recording::traffic::latencies::CompactBins;

/// A smaller increase is ignored, regardless of its ratio.
const INCREASE_MIN: Micros = Micros::from_ms(20);
/// Standard deviations of a rank test. Requests that are close in time are not independent, so this
/// is stricter than usual.
const SIGNIFICANT: f64 = 3.0;
/// An increase must be this many times the generator's lateness.
const LATENESS_FACTOR: u64 = 4;

/// The sum of several intervals.
#[derive(Debug, Clone, Default)]
pub(super) struct Period {
    /// Its intervals, with adjacent ones joined.
    pub(super) windows: Vec<Window>,
    pub(super) responses: CompactBins,
    pub(super) lateness: CompactBins,
    pub(super) started: u64,
    pub(super) seconds: f64,
    /// The mean number of active agents.
    pub(super) active: f64,
    /// The number of enrolled agents at the average response.
    pub(super) enrolled: f64,
    /// The time of the average response, in seconds.
    pub(super) time: f64,
}

impl Period {
    pub(super) fn of<'a>(intervals: impl IntoIterator<Item = &'a Interval>) -> Self {
        let mut period = Self::default();
        for interval in intervals {
            let seconds = interval.window.length().as_seconds();
            let responses = interval.responses.count() as f64;
            match period.windows.last_mut() {
                Some(last) if last.until == interval.window.from => {
                    last.until = interval.window.until;
                }
                _ => period.windows.push(interval.window),
            }
            period.responses.add_all(&interval.responses);
            period.lateness.add_all(&interval.lateness);
            period.started += interval.started;
            period.seconds += seconds;
            period.active += seconds * interval.active;
            period.enrolled += responses * interval.enrolled;
            period.time += responses * (interval.window.from.as_seconds() + seconds / 2.0);
        }
        let responses = period.count().max(1) as f64;
        period.active /= period.seconds.max(1.0);
        period.enrolled /= responses;
        period.time /= responses;
        period
    }

    /// The number of successful requests.
    pub(super) fn count(&self) -> u64 {
        self.responses.count()
    }

    /// From its start to its end.
    pub(super) fn span(&self) -> Window {
        Window {
            from: self.windows.first().map_or(Micros::ZERO, |it| it.from),
            until: self.windows.last().map_or(Micros::ZERO, |it| it.until),
        }
    }

    pub(super) fn median(&self) -> Micros {
        self.responses.median()
    }

    pub(super) fn started_rate(&self) -> f64 {
        self.started.max(1) as f64 / self.seconds.max(1.0)
    }

    /// Successful requests per second.
    pub(super) fn throughput(&self) -> f64 {
        self.count() as f64 / self.seconds.max(1.0)
    }

    /// The mean number of requests in flight, by Little's law.
    pub(super) fn concurrency(&self) -> f64 {
        self.responses.sum_seconds() / self.seconds.max(1.0)
    }

    /// Whether its responses are slower than those of `other` by `factor`, and not because of the
    /// generator.
    pub(super) fn is_slower_than(&self, other: &Self, factor: f64) -> bool {
        self.responses
            .is_slower_than(&other.responses, factor, &self.lateness)
    }

    /// The same for a part of an increase, which need not matter by itself.
    pub(super) fn is_measurably_slower_than(&self, other: &Self, factor: f64) -> bool {
        self.responses
            .is_measurably_slower_than(&other.responses, factor)
    }
}

impl CompactBins {
    /// The duration at `quantile`, or zero without samples.
    pub(super) fn at(&self, quantile: f64) -> Micros {
        self.interpolated(quantile)
    }

    pub(super) fn median(&self) -> Micros {
        self.at(0.5)
    }

    pub(super) fn sum_seconds(&self) -> f64 {
        let sums = self.bins().map(|(time, n)| time.as_seconds() * n as f64);
        sums.sum()
    }

    /// The number of durations that are at least `limit`.
    pub(super) fn count_from(&self, limit: Micros) -> u64 {
        let slow = self.bins().filter(|(time, _)| *time >= limit);
        slow.map(|(_, count)| count).sum()
    }

    pub(super) fn is_slower_than(&self, other: &Self, factor: f64, lateness: &Self) -> bool {
        is_noticeable(self.median().since(other.median()), lateness)
            && self.is_measurably_slower_than(other, factor)
    }

    /// The lower quartile must rise too: the median of a mixture of fast and slow responses jumps
    /// between the two by chance.
    fn is_measurably_slower_than(&self, other: &Self, factor: f64) -> bool {
        ratio(self.median(), other.median()) >= factor
            && self.at(0.25) > other.at(0.25)
            && self.rank_score(other) >= SIGNIFICANT
    }

    /// The Mann-Whitney statistic in standard deviations. It is positive if these durations are
    /// longer than the others.
    fn rank_score(&self, other: &Self) -> f64 {
        let ours = self.count() as f64;
        let theirs = other.count() as f64;
        let mut wins = 0.0;
        for (time, count) in self.bins() {
            let at_least = other.count_from(time) as f64;
            let above = other.count_from(time + Micros(1)) as f64;
            wins += count as f64 * (theirs - (at_least + above) / 2.0);
        }
        let deviation = (ours * theirs * (ours + theirs + 1.0) / 12.0).sqrt();
        (wins - ours * theirs / 2.0) / deviation.max(f64::MIN_POSITIVE)
    }
}

/// Whether an increase matters, and is far more than the generator's `lateness` explains.
pub(super) fn is_noticeable(increase: Micros, lateness: &CompactBins) -> bool {
    increase >= INCREASE_MIN && increase.0 / LATENESS_FACTOR >= lateness.at(0.75).0
}

pub(super) fn ratio(time: Micros, base: Micros) -> f64 {
    time.0 as f64 / base.0.max(1) as f64
}

/// A negative number gives zero.
pub(super) fn from_seconds(seconds: f64) -> Micros {
    Micros((seconds * 1e6) as u64)
}

/// An upper bound of the probability that a Poisson variable with this mean reaches `count`
/// (Chernoff).
pub(super) fn poisson_tail_bound(count: u64, mean: f64) -> f64 {
    let count = count as f64;
    if count <= mean {
        return 1.0;
    }
    (count - mean + count * (mean / count).ln()).exp()
}

/// A rate with the precision that a run can give.
pub(super) fn per_second(rate: f64, noun: &str) -> String {
    let number = if rate < 10.0 {
        format!("{rate:.1}")
    } else {
        crate::base::text::grouped(rate.round() as u64)
    };
    format!("{number} {noun}s per second")
}
