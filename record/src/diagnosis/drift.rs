//! Detects a portal that becomes slower over time although its load stays the same.

use super::comparison::{Period, from_seconds, per_second, ratio};
use super::history::History;
use super::{Finding, FindingKind, server_timing};
use crate::micros::{Micros, Window};

/// The shortest period that can show a trend.
const SECONDS_MIN: f64 = 16.0;
/// The fewest responses in each quarter.
const RESPONSES_MIN: u64 = 15;
/// The ratio of the last quarter's median to the first's. A latency that doubles steadily gives 1.67.
const GROWTH_MIN: f64 = 1.4;
/// The same, if the trend continues one that began with the run.
const CONTINUED_GROWTH_MIN: f64 = 1.2;
/// Two request rates within this factor count as the same.
const SAME_LOAD: f64 = 1.25;

/// The first and the last quarter of the constant load.
pub(super) struct Drift {
    pub(super) early: Period,
    late: Period,
}

pub(super) fn detect(history: &History<'_>) -> Option<Drift> {
    let intervals = history.constant_load();
    let eighth = |number: usize, count: usize| {
        let range = number * intervals.len() / 8..(number + count) * intervals.len() / 8;
        Period::of(intervals[range].iter().copied())
    };
    let early = eighth(0, 2);
    let late = eighth(6, 2);
    let drift = Drift {
        early: early.clone(),
        late: late.clone(),
    };
    let factor = if drift.continues_ramp(history) {
        CONTINUED_GROWTH_MIN
    } else {
        GROWTH_MIN
    };
    // One slow spell at the end is no trend, and neither is a fast one at the start.
    let is_sustained = eighth(5, 1).median() > early.median()
        && eighth(4, 4).is_measurably_slower_than(&eighth(0, 4), factor.cbrt())
        && [eighth(6, 1), eighth(7, 1)]
            .iter()
            .all(|part| ratio(part.median(), early.median()) >= factor.sqrt());
    // Counts of random arrivals differ by chance.
    let allowance = 1.0 + 2.0 / (early.started.max(1) as f64).sqrt();
    let is_drift = eighth(0, 8).seconds >= SECONDS_MIN
        && early.count().min(late.count()) >= RESPONSES_MIN
        && late.started_rate() <= SAME_LOAD.max(allowance) * early.started_rate()
        && late.is_slower_than(&early, factor)
        && is_sustained;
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
        self.late.is_slower_than(&ramp, 1.6) && expected >= 0.6 * increase
    }

    /// Whether only the waiting grew, as it does by chance in a queue that is nearly saturated.
    fn may_be_queue(&self) -> bool {
        self.late.may_queue() && ratio(self.late.floor(), self.early.floor()) < GROWTH_MIN.sqrt()
    }

    /// The queue of a saturated portal varies without any change in the portal, unless its throughput falls.
    pub(super) fn finding(&self, history: &History<'_>, is_saturated: bool) -> Option<Finding> {
        if is_saturated && SAME_LOAD * self.late.throughput() > self.early.throughput() {
            return None;
        }
        let noun = history.noun();
        let rate = per_second(self.early.started_rate(), noun);
        let describe = |period: &Period| {
            let Window { from, until } = period.span();
            format!("{} ({from} to {until})", period.median())
        };
        let early = describe(&self.early);
        let late = describe(&self.late);
        let slope: Micros = from_seconds(60.0 * self.slope());
        let timing = server_timing::growth(history, &self.early.windows, &self.late.windows);
        let causes = if self.may_be_queue() {
            "Only the waiting grew, so this run cannot tell data that only grows from a portal near saturation; with half as many \
             `--agents`, only the former remains."
        } else {
            "The usual causes are a table or queue that only grows, a memory leak, and a cache that no longer fits."
        };
        let text = format!(
            "At a constant load of {rate}, the median {noun} slowed from {early} to {late}, or by {slope} per minute{timing}. {causes}"
        );
        let period = Window {
            from: self.early.span().from,
            until: self.late.span().until,
        };
        Some(Finding {
            alternative: self.may_be_queue().then_some(FindingKind::Saturation),
            ..Finding::new(FindingKind::Drift, history.endpoint, vec![period], text)
        })
    }
}
