//! The `metric` expectation: a limit on a series of the target's own metrics, which `--observe`
//! reads.
//!
//! - `selector`: the name and labels that choose the series.
//! - `parse`: the table in a scenario file.
//! - `decide`: whether the reads show a pass, a failure or neither.
//! - `wording`: the evaluation and its sentences.

pub(crate) mod decide;
pub(crate) mod parse;
pub(crate) mod selector;
pub(crate) mod wording;

use results::run::{MetricLimit, MetricReads, ObservedMetrics};
use results::{Micros, Window};

pub(crate) use self::decide::LATEST_READ;
use self::decide::{Finding, Missing};
pub(crate) use self::selector::Selector;
pub(crate) use self::wording::MetricOutcome;
use super::each_agent::Stage;
use super::expectation::{Expectation, Expected};
use crate::expect::time_range::TimeRange;
use crate::scenario::validated::Scenario;

/// Why a `metric` expectation is skipped if `optional` lists `observe`.
pub(crate) const NEEDS_OBSERVE: &str = "needs `loadgen run` with --observe";

#[derive(Debug, Clone, PartialEq)]
pub struct Metric {
    pub(crate) selector: Selector,
    pub(crate) limit: MetricLimit,
    pub(crate) during: TimeRange,
}

impl Expectation {
    pub fn metric(&self) -> Option<&Metric> {
        match &self.expected {
            Expected::Metric(metric) => Some(metric),
            _ => None,
        }
    }
}

impl Scenario {
    /// The series that the expectations need, each with the empty record of its reads.
    pub fn expected_metrics(&self) -> Vec<(Selector, MetricReads)> {
        let describe = |(index, expectation): (usize, &Expectation)| {
            let metric = expectation.metric()?;
            let range = expectation.expected.window(self.window());
            let reads = MetricReads::new(index, metric.limit, range);
            Some((metric.selector.clone(), reads))
        };
        let expectations = self.expect.iter().enumerate();
        expectations.filter_map(describe).collect()
    }

    /// Evaluates the expectation at `index` on the reads up to `now`. `None` for any other kind of
    /// expectation.
    pub fn evaluate_metric(
        &self,
        index: usize,
        observed: &ObservedMetrics,
        now: Micros,
        stage: Stage,
    ) -> Option<MetricOutcome> {
        self.evaluate_metric_in(self.window(), index, observed, now, stage)
    }

    /// Like [`Self::evaluate_metric`], for another measurement window than the scenario's.
    pub fn evaluate_metric_in(
        &self,
        window: Window,
        index: usize,
        observed: &ObservedMetrics,
        now: Micros,
        stage: Stage,
    ) -> Option<MetricOutcome> {
        let expectation = self.expect.get(index)?;
        let metric = expectation.metric()?;
        let range = expectation.expected.window(window);
        let is_running = stage == Stage::Running;

        let is_complete = if is_running {
            now >= range.until + LATEST_READ
        } else {
            now >= range.until
        };
        let finding = Finding::of(index, metric.limit, range, observed, is_complete);
        let wording = wording::Context {
            index,
            expectation,
            metric,
            range,
            has_several_urls: observed.targets.len() > 1,
        };
        Some(match &finding {
            Finding::Missing(missing) if is_running && !is_complete && missing.may_change() => {
                wording.pending(missing)
            }
            _ => wording.outcome(&finding),
        })
    }

    /// Why the expectation cannot pass, if that is known before the run.
    pub(crate) fn metric_obstacle(&self, expectation: &Expectation) -> Option<String> {
        // A search has time ranges of its own, and leaves out what it cannot read.
        let metric = expectation
            .metric()
            .filter(|_| self.search_scope.is_none())?;
        let missing = if self.spec.is_observed {
            Missing::in_range(metric.limit, expectation.expected.window(self.window()))?
        } else {
            Missing::NotObserved
        };
        Some(wording::explain(&missing))
    }
}
