//! Chooses the next size while none has failed.
//!
//! An enrollment cannot be undone. If enrolled agents slow the portal down, a size far above the
//! limit therefore spoils all later steps. The ascent assumes that any growth of the median so far
//! is such a cost, and doubles the fleet only if that is harmless.
//!
//! If the median grows in proportion to the fleet, a step is about twice `--precision`. Near a
//! `latency` limit it is as small as 5 %. A size at which requests begin to queue is confirmed
//! before more agents enroll.

use results::{Distribution, Micros};

use super::history::{History, Step};
use super::median::{Median, is_slower};

/// The smallest step, as a fraction of the fleet. A finer precision would make the ascent endless.
const STEP_MIN: f64 = 0.05;
/// The growth that shows the slope of the median, while there is only one measurement.
const FIRST_GROWTH: f64 = 1.25;
/// With this many requests in flight on average, even a portal with a single worker is not
/// saturated.
const IDLE_CONCURRENCY: f64 = 0.5;

/// A median that grows this much faster than the fleet shows a queue.
const QUEUEING: f64 = 1.5;

/// A limit on a percentile of the response time.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct LatencyLimit {
    pub(super) percentile: f64,
    pub(super) at_most: Micros,
}

impl LatencyLimit {
    /// The factor by which the responses may slow down, judging by the nearest percentile that was
    /// stored.
    fn headroom(self, response: Distribution) -> f64 {
        let measured = match self.percentile {
            ..75.0 => response.p50,
            75.0..97.0 => response.p95,
            _ => response.p99,
        };
        self.at_most.as_seconds() / measured.as_seconds()
    }
}

/// Whether requests began to queue in `passed`. A queue that grows slowly passes a short window,
/// and once more agents have enrolled, a longer one cannot show that any more.
pub(super) fn began_to_queue(history: &History<'_>, passed: Step<'_>) -> bool {
    let previous = history.ascent().rfind(|it| it.agents < passed.agents);
    previous.is_some_and(|previous| {
        let growth = passed.agents as f64 / previous.agents as f64;
        is_slower(&passed, &previous, QUEUEING * growth)
    })
}

/// The size after `passed`, at most twice as large.
pub(super) fn next_size(
    history: &History<'_>,
    passed: Step<'_>,
    precision: f64,
    limits: &[LatencyLimit],
) -> u64 {
    let Some((response, median)) = passed.response.zip(Median::of(&passed)) else {
        return 2 * passed.agents;
    };
    let step = precision.clamp(STEP_MIN, 1.0);
    let elasticity = elasticity(history, passed, median);
    let slowdown = |growth: f64| 1.0 + elasticity.unwrap_or(1.0) * (growth - 1.0);
    let headrooms = limits.iter().map(|limit| limit.headroom(response));
    let headroom = headrooms.fold(f64::INFINITY, f64::min);
    let concurrency = passed.requests_per_second * median.seconds;
    let is_harmless = |growth: &f64| {
        let cannot_saturate = concurrency * growth * slowdown(*growth) <= IDLE_CONCURRENCY;
        // If the portal saturates in between, either `passed` is within one step of its limit, or a
        // size that is can still pass.
        let loses_little = slowdown(*growth) <= (1.0 + step) * slowdown(1.0 + step);
        let shows_slope = elasticity.is_none() && *growth <= FIRST_GROWTH;
        slowdown(*growth) <= headroom && (cannot_saturate || loses_little || shows_slope)
    };
    let mut growths = (100..=200).rev().map(|percent| f64::from(percent) / 100.0);
    let growth = growths.find(is_harmless).unwrap_or(1.0).max(1.0 + step);
    ((passed.agents as f64 * growth) as u64).max(passed.agents + 1)
}

/// The share of the median that grows in proportion to the fleet, if there is a smaller size to
/// compare with.
fn elasticity(history: &History<'_>, passed: Step<'_>, median: Median) -> Option<f64> {
    let smaller = || history.ascent().filter(|it| it.agents < passed.agents);
    // Over a short distance, the slope would mostly be noise.
    let reference = smaller()
        .rfind(|it| 2 * it.agents <= passed.agents)
        .or_else(|| smaller().next())?;
    let slower = 1.0 - Median::of(&reference)?.seconds / median.seconds;
    let larger = 1.0 - reference.agents as f64 / passed.agents as f64;
    Some(if slower > 0.0 { slower / larger } else { 0.0 })
}
