//! Decides whether a running test can still meet an expectation, for `--abort-on-failure`.
//!
//! An expectation about a share has an error budget: the failures that it allows in the whole
//! measurement window. A run that has exceeded it fails even if every remaining request succeeds.

use results::{Micros, Verdict};

use super::expectation::{Expectation, Expected};
use super::measure::completed;
use super::{Evidence, Limit};

/// Safety factor on the rate of the remaining requests, relative to the observed or the planned
/// rate.
pub const RATE_MARGIN: f64 = 2.0;

impl Expectation {
    /// Whether the expectation will fail regardless of how the run continues until `end`.
    /// `planned_rate` is the whole fleet's syncs per second.
    pub fn is_lost(&self, evidence: &Evidence<'_>, end: Micros, planned_rate: f64) -> bool {
        if self.evaluate_so_far(evidence).verdict == Verdict::Fail {
            return true;
        }
        let budget = self.within_population(evidence, |it| self.expected.failures(it));
        let Some(Failures {
            count,
            total: of,
            allowed,
        }) = budget
        else {
            return false;
        };
        let so_far = self.expected.window(evidence.window);
        let end = self.expected.during().to.map_or(end, Micros::from);
        let rate = planned_rate.max(of / so_far.length().as_seconds().max(1.0));
        let remaining = RATE_MARGIN * rate * end.since(so_far.until).as_seconds();
        count > allowed * (of + remaining) && self.evaluate(evidence).verdict == Verdict::Fail
    }
}

/// The number of samples that violate an expectation, the total, and the allowed share.
struct Failures {
    count: f64,
    total: f64,
    allowed: f64,
}

impl Expected {
    fn failures(&self, evidence: &Evidence<'_>) -> Option<Failures> {
        let (failed, total, allowed) = match self {
            Expected::Latency { percentile, .. } => {
                let latencies = self.latencies(evidence)?;
                (
                    latencies.slow(),
                    latencies.total(),
                    1.0 - percentile / 100.0,
                )
            }
            Expected::Share { outcome, limit, .. } => {
                let outcomes = self.outcome_counts(evidence)?;
                let total = completed(&outcomes);
                match limit {
                    Limit::AtMost(max) => (outcome.count_in(&outcomes), total, max.get()),
                    Limit::AtLeast(min) | Limit::Exactly(min) => (
                        total.saturating_sub(outcome.count_in(&outcomes)),
                        total,
                        1.0 - min.get(),
                    ),
                }
            }
            Expected::SyncDeficit { at_most, .. } => {
                let syncs = self.syncs(evidence)?;
                let missing = syncs.missing_millionths / 1_000_000;
                let expected = syncs.expected_millionths / 1_000_000;
                (missing, expected, at_most.get())
            }
            _ => return None,
        };
        (total > 0).then_some(Failures {
            count: failed as f64,
            total: total as f64,
            allowed,
        })
    }
}
