//! Decides whether random variation can explain a failed expectation.
//!
//! Limits are chosen for the fleet size in the scenario file. In a smaller fleet (`--agents`), each
//! agent is a larger share, so a single injected fault can exceed a limit although nothing is
//! wrong. A peak limit allows for random variation at any fleet size, unless there are too few
//! requests to decide.
//!
//! If a peak limit allows fewer than 16 requests in a second, the binomial distribution replaces
//! the allowance of four standard deviations.

use results::{Bound, Evaluation, Quantity, Verdict, Window};

use super::expectation::{Expectation, Expected};
use super::measure::completed;
use super::{Evidence, Limit, PeakLimit};
use crate::setup::share::Share;

/// A result with a lower probability than this is not attributed to random variation.
const SIGNIFICANCE_LEVEL: f64 = 0.01;

/// A limit on the busiest second: `limit` times `baseline` requests.
#[derive(Debug, Clone, Copy)]
pub(super) struct BusiestSecond {
    pub(super) limit: f64,
    pub(super) baseline: f64,
}

impl BusiestSecond {
    /// The number of standard deviations that random variation may add to the busiest of many
    /// seconds.
    const DEVIATIONS: f64 = 4.0;
    /// The probability of exceeding `DEVIATIONS` in a normal distribution.
    const TAIL: f64 = 3.2e-5;

    /// The limit for `agents` that send `rate` requests per second on average.
    pub(super) fn new(at_most: PeakLimit, rate: f64, agents: u64) -> Self {
        let (limit, baseline) = match at_most {
            PeakLimit::Times(times, _) => (times, rate),
            PeakLimit::OfFleet(share) => (share.get(), agents as f64),
        };
        Self { limit, baseline }
    }

    /// Whether the allowance would exceed the limit itself, in which case a higher peak is
    /// inconclusive.
    fn has_too_few_requests(self) -> bool {
        self.limit * self.baseline < Self::DEVIATIONS * Self::DEVIATIONS
    }

    /// The most requests that `agents` independent agents plausibly start in one second, if their
    /// average is at the limit. `None` if even a herd of all agents is plausible.
    fn plausible_requests(self, agents: u64) -> Option<u64> {
        let share = self.limit * self.baseline / agents as f64;
        (1..agents).find(|requests| binomial_cdf(*requests, agents, share) >= 1.0 - Self::TAIL)
    }

    /// The limit including the allowance for random variation.
    pub(super) fn with_allowance(self) -> f64 {
        if self.has_too_few_requests() {
            self.limit
        } else {
            self.limit + Self::DEVIATIONS * (self.limit / self.baseline).sqrt()
        }
    }
}

/// A peak that was decided in a fleet too small for its limit.
#[derive(Debug, Clone, Copy)]
pub struct CoarsePeak {
    pub agents: u64,
    /// The most requests in one second that random variation explains.
    pub requests: u64,
}

impl Expectation {
    /// Decides a peak that has too few requests for the usual allowance, by the exact distribution.
    /// Returns what the decision can detect.
    pub fn decide_sparse_peak(
        &self,
        evidence: &Evidence<'_>,
        evaluation: &mut Evaluation,
    ) -> Option<CoarsePeak> {
        if evaluation.verdict != Verdict::NoData || evidence.series.width_seconds() != 1 {
            return None;
        }
        self.within_population(evidence, |evidence| {
            let busiest = self.expected.peak_limit(evidence)?;
            let requests = busiest.plausible_requests(evidence.agents)?;
            let allowed = requests as f64 / busiest.baseline;
            let allowed = match evaluation.figure? {
                Quantity::Share(_) => Quantity::Share(allowed),
                _ => Quantity::Ratio(allowed),
            };
            evaluation.bound = Limit::AtMost(allowed).bound();
            evaluation.verdict = evaluation.bound.verdict(evaluation.figure);
            evaluation.place.extend(
                self.expected
                    .explain_allowance(evaluation.figure, evaluation.bound),
            );
            Some(CoarsePeak {
                agents: evidence.agents,
                requests,
            })
        })
    }
}

impl Expected {
    /// The limit of a peak, without the allowance for random variation.
    pub(super) fn written_peak(&self) -> Option<Quantity> {
        let Expected::Peak { at_most, .. } = self else {
            return None;
        };
        Some(match at_most {
            PeakLimit::Times(times, _) => Quantity::Ratio(*times),
            PeakLimit::OfFleet(share) => Quantity::Share(share.get()),
        })
    }

    /// Says why a peak above its written limit passes.
    pub(super) fn explain_allowance(
        &self,
        measured: Option<Quantity>,
        bound: Bound,
    ) -> Option<String> {
        let written = self.written_peak()?;
        let measured = measured?;
        (bound.holds(measured) && !Bound::AtMost(written).holds(measured)).then(|| {
            format!(
                "; with so few requests, up to {} is random variation",
                bound.limit()
            )
        })
    }

    /// The number of agents that a peak needs, if with `agents` of them it can neither fail nor be
    /// expected to pass. Together they send `rate` requests per second, and `window` is the
    /// measurement window.
    pub(crate) fn agents_needed(&self, agents: u64, rate: f64, window: Window) -> Option<u64> {
        /// Below this probability of a pass, a run is not worth starting.
        const PASS_PROBABILITY_MIN: f64 = 0.05;
        let Expected::Peak { at_most, .. } = self else {
            return None;
        };
        let busiest = BusiestSecond::new(*at_most, rate, agents);
        if !busiest.has_too_few_requests() || busiest.plausible_requests(agents).is_some() {
            return None;
        }
        let allowed = busiest.limit * busiest.baseline;
        let quiet_second = binomial_cdf(allowed as u64, agents, rate / agents as f64);
        let pass_probability = quiet_second.powf(self.window(window).length().as_seconds());
        let share = allowed / agents as f64;
        let for_allowance = BusiestSecond::DEVIATIONS.powi(2) / share;
        let for_herd = if share < 1.0 {
            BusiestSecond::TAIL.ln() / share.ln()
        } else {
            f64::INFINITY
        };
        // The measured rate of a small fleet can exceed the planned one by a tenth.
        (pass_probability < PASS_PROBABILITY_MIN)
            .then(|| (1.1 * for_allowance.min(for_herd)).ceil() as u64)
    }

    /// Whether random variation in so few agents or requests can explain `measured`, assuming that
    /// each one meets the limit on average. The limit was chosen for `configured_agents`. Absolute
    /// counts, and shares of 0 or 1, get no such allowance.
    pub(super) fn may_be_random(
        &self,
        measured: Quantity,
        evidence: &Evidence<'_>,
        configured_agents: u64,
    ) -> bool {
        if let Some(busiest) = self.peak_limit(evidence) {
            return busiest.has_too_few_requests();
        }
        let probability = self.probability(measured, evidence);
        evidence.agents < configured_agents
            && probability.is_some_and(|it| it >= SIGNIFICANCE_LEVEL)
    }

    /// The probability of a result at least as bad as `measured`, or `None` if the expectation does
    /// not limit a share.
    fn probability(&self, measured: Quantity, evidence: &Evidence<'_>) -> Option<f64> {
        let agents = evidence.agents;
        let share = match measured {
            Quantity::Share(share) => Some(share),
            _ => None,
        };
        let (share, total, limit) = match self {
            Expected::Latency { percentile, .. } => {
                let latencies = self.latencies(evidence)?;
                (
                    1.0 - latencies.slow_share(),
                    latencies.total(),
                    Limit::AtLeast(percentile / 100.0),
                )
            }
            Expected::Share { limit, .. } => {
                let outcomes = self.outcome_counts(evidence)?;
                let total = completed(&outcomes);
                (share?, total, limit.map(Share::get))
            }
            Expected::Agents { limit, .. } => (share?, agents, limit.map(Share::get)),
            Expected::Convergence { share: min, .. } | Expected::Recovery { share: min, .. } => {
                (share?, agents, Limit::AtLeast(min.get()))
            }
            _ => return None,
        };
        let hits = (share * total as f64).round() as u64;
        Some(match limit {
            Limit::AtLeast(min) | Limit::Exactly(min) => binomial_cdf(hits, total, min),
            // Use the complementary event.
            Limit::AtMost(max) => binomial_cdf(total.saturating_sub(hits), total, 1.0 - max),
        })
    }
}

/// The probability of at most `successes` in `trials` independent trials.
fn binomial_cdf(successes: u64, trials: u64, probability: f64) -> f64 {
    if successes >= trials || probability <= 0.0 {
        return 1.0;
    }
    if probability >= 1.0 {
        return 0.0;
    }
    // Use logarithms, because the first terms underflow for many trials.
    let odds = (probability / (1.0 - probability)).ln();
    let mut term = trials as f64 * (1.0 - probability).ln();
    let mut sum = term.exp();
    for k in 0..successes {
        term += ((trials - k) as f64 / (k + 1) as f64).ln() + odds;
        sum += term.exp();
    }
    sum
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sparse_peak_is_decided_only_if_a_herd_stands_out() {
        let plausible = |agents| {
            BusiestSecond {
                limit: 1.9,
                baseline: agents as f64 / 30.0,
            }
            .plausible_requests(agents)
        };
        assert_eq!([3, 6].map(plausible), [None, Some(4)]);
    }

    #[test]
    fn binomial_cdf_matches_known_values() {
        let rows = [
            // At a rate of 5 %, no hit is likely in one or six trials, and unlikely in a hundred.
            (0, 1, 0.05, 0.95),
            (0, 6, 0.05, 0.735),
            (0, 100, 0.05, 0.006),
            (5, 10, 0.5, 0.623),
            (450, 1_000, 0.5, 0.001),
            (9, 10, 1.0, 0.0),
            (10, 10, 1.0, 1.0),
            (0, 10, 0.0, 1.0),
        ];
        for (successes, trials, share, expected) in rows {
            let probability = binomial_cdf(successes, trials, share);
            assert!(
                (probability - expected).abs() < 0.0005,
                "{successes} of {trials}: {probability}"
            );
        }
    }
}
