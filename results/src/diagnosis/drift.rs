//! Detects a portal that becomes slower over time although its load does not grow.

use super::comparison::{Period, from_seconds, ratio};
use super::history::History;
use super::{Finding, FindingKind, server_timing};
use crate::base::micros::Window;

/// The shortest period that can show a trend.
const SECONDS_MIN: f64 = 16.0;
/// The fewest responses in each quarter.
const RESPONSES_MIN: u64 = 15;
/// The ratio of the last quarter's median to the first's. A latency that doubles steadily gives
/// 1.67.
const GROWTH_MIN: f64 = 1.4;
/// The same, if the trend continues one that began with the run.
const CONTINUED_GROWTH_MIN: f64 = 1.2;
/// Two request rates within this factor count as the same.
const SAME_LOAD: f64 = 1.25;
/// A trend began with the run if the last quarter is slower than the fleet's arrival by this
/// factor, and if the trend's slope accounts for this share of that increase.
const GROWTH_SINCE_RAMP_MIN: f64 = 1.6;
const EXPLAINED_SHARE_MIN: f64 = 0.6;

/// The first and the last quarter of the constant load.
pub(super) struct Drift {
    early: Period,
    late: Period,
    /// Whether the two quarters in between each had a part of the increase.
    pub(super) is_gradual: bool,
}

pub(super) fn detect(history: &History<'_>) -> Option<Drift> {
    let intervals = history.constant_load();
    // The period of `count` eighths of the constant load, starting with eighth number `first`.
    let eighths = |first: usize, count: usize| {
        let range = first * intervals.len() / 8..(first + count) * intervals.len() / 8;
        Period::of(intervals[range].iter().copied())
    };
    let early = eighths(0, 2);
    let late = eighths(6, 2);
    let first_half = eighths(0, 4);
    let second_half = eighths(4, 4);

    let increase = late.median().since(early.median());
    let share_of_increase =
        |quarter: Period| ratio(quarter.median().since(early.median()), increase);
    let second = share_of_increase(eighths(2, 2));
    let third = share_of_increase(eighths(4, 2));
    let drift = Drift {
        is_gradual: (0.1..0.65).contains(&second) && (0.35..0.95).contains(&third),
        early: early.clone(),
        late: late.clone(),
    };

    let factor = if drift.continues_ramp(history) {
        CONTINUED_GROWTH_MIN
    } else {
        GROWTH_MIN
    };
    // One slow spell at the end is no trend, and neither is a fast one at the start. The halves are
    // closer in time than the outer quarters, so they need only a root of the factor.
    let is_sustained = eighths(5, 1).median() > early.median()
        && second_half.is_measurably_slower_than(&first_half, factor.cbrt())
        && [eighths(6, 1), eighths(7, 1)]
            .iter()
            .all(|part| ratio(part.median(), early.median()) >= factor.sqrt());

    // Counts of random arrivals differ by chance.
    let allowance = 1.0 + 2.0 / (early.started.max(1) as f64).sqrt();
    let is_drift = eighths(0, 8).seconds >= SECONDS_MIN
        && early.count().min(late.count()) >= RESPONSES_MIN
        && late.started_rate() <= SAME_LOAD.max(allowance) * early.started_rate()
        && late.is_slower_than(&early, factor)
        && is_sustained
        && !history.was_fast_again(early.median(), &late);
    is_drift.then_some(drift)
}

impl Drift {
    /// The growth of the median in each second, in seconds.
    pub(super) fn slope(&self) -> f64 {
        let increase = self.late.median().since(self.early.median());
        increase.as_seconds() / (self.late.time - self.early.time).max(1.0)
    }

    /// Whether the same slope also accounts for a large increase since the arrival of the fleet.
    fn continues_ramp(&self, history: &History<'_>) -> bool {
        let ramp = Period::of(history.ramp());
        let increase = self.late.median().since(ramp.median()).as_seconds();
        let expected = self.slope() * (self.late.time - ramp.time);
        self.late.is_slower_than(&ramp, GROWTH_SINCE_RAMP_MIN)
            && expected >= EXPLAINED_SHARE_MIN * increase
    }

    pub(super) fn finding(&self, history: &History<'_>) -> Finding {
        let describe = |period: &Period| {
            let Window { from, until } = period.span();
            format!("{} ({from} to {until})", period.median())
        };
        let early = describe(&self.early);
        let late = describe(&self.late);
        let slope = if self.is_gradual {
            format!(", or by {} per minute", from_seconds(60.0 * self.slope()))
        } else {
            String::new()
        };
        let timing = server_timing::growth(
            history.observed.breakdown,
            history.endpoint,
            &self.early.windows,
            &self.late.windows,
        );
        let text = format!(
            "With the same fleet, the median {} slowed from {early} to {late}{slope}{timing}.",
            history.noun()
        );
        let period = Window {
            from: self.early.span().from,
            until: self.late.span().until,
        };
        Finding::new(FindingKind::Drift, history.endpoint, vec![period], text)
    }
}
