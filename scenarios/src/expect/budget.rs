//! Decides whether a running test can still meet an expectation, for `--abort-on-failure`.
//!
//! An expectation about a share has an error budget: the failures that it allows in the whole measurement window. A run that has
//! exceeded it fails even if every remaining request succeeds.

use record::micros::Micros;
use record::outcome::Outcome;
use record::verdict::Verdict;

use super::figure::{durations, ended};
use super::{Evidence, Expectation, Expected, Limit};

/// How much faster than so far, or than planned, the remaining requests are assumed to arrive.
const RATE_MARGIN: f64 = 2.0;

impl Expectation {
    /// Whether it will fail however the run continues until `end`. `planned_rate` is the whole fleet's syncs per second.
    pub fn is_lost(&self, evidence: &Evidence<'_>, end: Micros, planned_rate: f64) -> bool {
        if self.judge_so_far(evidence).verdict == Verdict::Fail {
            return true;
        }
        let budget = self.within_population(evidence, |it| self.expected.failures(it));
        let Some(Failures { count, of, allowed }) = budget else {
            return false;
        };
        let so_far = self.expected.window(evidence.window);
        let end = self.expected.during().to.map_or(end, Micros::from);
        let rate = planned_rate.max(of / so_far.length().as_seconds().max(1.0));
        let remaining = RATE_MARGIN * rate * end.since(so_far.until).as_seconds();
        count > allowed * (of + remaining) && self.judge(evidence).verdict == Verdict::Fail
    }
}

/// How many of all samples count against an expectation, and the share that it allows.
struct Failures {
    count: f64,
    of: f64,
    allowed: f64,
}

impl Expected {
    fn failures(&self, evidence: &Evidence<'_>) -> Option<Failures> {
        let (failed, of, allowed) = match self {
            Expected::Latency {
                of,
                endpoint,
                outcome,
                percentile,
                at_most,
                ..
            } => {
                let all = durations(self.samples(evidence)?, *of, *endpoint, *outcome);
                let slow = all.count() - all.count_within((*at_most).into());
                (slow, all.count(), 1.0 - percentile / 100.0)
            }
            Expected::Share { outcome, limit, .. } => {
                let ended = ended(self.samples(evidence)?, self.endpoint());
                let of = ended.total() - ended[Outcome::Aborted];
                match limit {
                    Limit::AtMost(most) => (ended[*outcome], of, most.get()),
                    Limit::AtLeast(least) | Limit::Exactly(least) => {
                        (of.saturating_sub(ended[*outcome]), of, 1.0 - least.get())
                    }
                }
            }
            Expected::SyncDeficit { at_most, .. } => {
                let syncs = self.syncs(evidence)?;
                let [missing, expected] =
                    [syncs.missing_millionths, syncs.expected_millionths].map(|it| it / 1_000_000);
                (missing, expected, at_most.get())
            }
            _ => return None,
        };
        (of > 0).then_some(Failures {
            count: failed as f64,
            of: of as f64,
            allowed,
        })
    }
}
