//! Pools intervals into periods, and decides whether one set of responses is really slower than another.

use super::history::Interval;
use crate::latencies::CompactBins;
use crate::micros::{Micros, Window};

/// A smaller increase is ignored, regardless of its ratio.
const INCREASE_MIN: Micros = Micros::from_ms(5);
/// Standard deviations of a rank test. Requests that are close in time are not independent, so this is stricter than usual.
const SIGNIFICANT: f64 = 3.0;
/// An increase must be this many times the generator's lateness.
const LATENESS_FACTOR: u64 = 4;
/// The median request can have waited in a queue only if the portal is busy for half of the time.
const QUEUEING_CONCURRENCY: f64 = 0.5;
/// The share of the fleet that waits for a response, from which the portal limits the request rate.
pub(super) const WAITING_SHARE_MIN: f64 = 0.1;
/// The speed of a machine varies by less than this share.
const SHARED_DEVIATION_MIN: f64 = 0.2;

/// The sum of several intervals.
#[derive(Debug, Clone, Default)]
pub(super) struct Period {
    /// Its intervals, with adjacent ones joined.
    pub(super) windows: Vec<Window>,
    pub(super) responses: CompactBins,
    pub(super) lateness: CompactBins,
    pub(super) started: u64,
    pub(super) shed: u64,
    pub(super) seconds: f64,
    /// The mean number of active agents.
    pub(super) active: f64,
    /// The number of enrolled agents at the average response.
    pub(super) enrolled: f64,
    /// The time of the average response, in seconds.
    pub(super) time: f64,
    /// The sum of squares of the logarithmic response times, each around the mean of its own interval.
    squares_within: f64,
    /// The number of intervals with responses.
    used_intervals: u64,
}

impl Period {
    pub(super) fn of<'a>(intervals: impl IntoIterator<Item = &'a Interval>) -> Self {
        let mut period = Self::default();
        for interval in intervals {
            let seconds = interval.window.length().as_seconds();
            let responses = (interval.responses.count() + interval.shed) as f64;
            match period.windows.last_mut() {
                Some(last) if last.until == interval.window.from => {
                    last.until = interval.window.until;
                }
                _ => period.windows.push(interval.window),
            }
            period.responses.add_all(&interval.responses);
            period.lateness.add_all(&interval.lateness);
            period.squares_within += interval.responses.log_squares();
            period.used_intervals += u64::from(interval.responses.count() > 0);
            period.started += interval.started;
            period.shed += interval.shed;
            period.seconds += seconds;
            period.active += seconds * interval.active;
            period.enrolled += responses * interval.enrolled;
            period.time += responses * (interval.window.from.as_seconds() + seconds / 2.0);
        }
        let responses = (period.count() + period.shed).max(1) as f64;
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

    /// The time of a fast response, which has not waited unless the portal is never idle.
    pub(super) fn floor(&self) -> Micros {
        self.responses.at(0.1)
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

    pub(super) fn may_queue(&self) -> bool {
        self.concurrency() >= QUEUEING_CONCURRENCY
    }

    /// The share of the fleet that waits for a response.
    pub(super) fn waiting_share(&self) -> f64 {
        self.concurrency() / self.active.max(1.0)
    }

    /// Whether responses are slow or fast together, as in a queue. The work of each request varies independently of the others.
    pub(super) fn has_queue(&self) -> bool {
        let total = self.responses.log_squares() / self.count().saturating_sub(1).max(1) as f64;
        let freedom = self.count().saturating_sub(self.used_intervals);
        let shared = total - self.squares_within / freedom.max(1) as f64;
        // A queue that never empties varies little in relation to its length.
        let is_large =
            shared >= SHARED_DEVIATION_MIN.powi(2) || self.waiting_share() >= WAITING_SHARE_MIN;
        self.may_queue() && freedom >= 20 && shared >= 0.25 * total && is_large
    }

    /// Whether its responses are slower than those of `other` by `factor`, and not because of the generator.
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

    /// The sum of squares of the durations' logarithms around their mean.
    fn log_squares(&self) -> f64 {
        let sum_of_powers = |power| -> f64 {
            let terms = self
                .bins()
                .map(|(time, n)| (time.0.max(1) as f64).ln().powi(power) * n as f64);
            terms.sum()
        };
        sum_of_powers(2) - sum_of_powers(1).powi(2) / self.count().max(1) as f64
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

    /// The lower quartile must rise too: the median of a mixture of fast and slow responses jumps between the two by chance.
    fn is_measurably_slower_than(&self, other: &Self, factor: f64) -> bool {
        ratio(self.median(), other.median()) >= factor
            && self.at(0.25) > other.at(0.25)
            && self.rank_score(other) >= SIGNIFICANT
    }

    /// The Mann-Whitney statistic in standard deviations. It is positive if these durations are longer than the others.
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

/// An upper bound of the probability that a Poisson variable with this mean reaches `count` (Chernoff).
pub(super) fn chance_of(count: u64, mean: f64) -> f64 {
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
        crate::evaluation::grouped(rate.round() as u64)
    };
    format!("{number} {noun}s per second")
}
