//! Whether chance can have broken an expectation.
//!
//! A limit is chosen for the fleet that a scenario has as it is written. In a smaller one (`--agents`) each agent is a larger share
//! of it: one that a fault strikes may break the limit although nothing is wrong. A limit on the busiest second allows for chance
//! in a fleet of any size, until there are too few requests to tell.

use record::evaluation::Quantity;
use record::outcome::Outcome;

use super::figure::{durations, ended};
use super::{Evidence, Expected, Limit};
use crate::share::Share;

/// What comes in a smaller share of all runs is no chance.
const RARE: f64 = 0.01;

/// A limit on the busiest second: so many times this number of requests.
#[derive(Debug, Clone, Copy)]
pub(super) struct BusiestSecond {
    pub(super) limit: f64,
    pub(super) of: f64,
}

impl BusiestSecond {
    /// Deviations that chance puts into the busiest of many seconds.
    const DEVIATIONS: f64 = 4.0;

    /// Whether chance adds more than the limit itself: then a busier second tells nothing.
    fn is_of_too_few(self) -> bool {
        self.limit * self.of < Self::DEVIATIONS * Self::DEVIATIONS
    }

    /// The limit with what chance adds.
    pub(super) fn with_chance(self) -> f64 {
        match self.is_of_too_few() {
            true => self.limit,
            false => self.limit + Self::DEVIATIONS * (self.limit / self.of).sqrt(),
        }
    }
}

impl Expected {
    /// Whether so few agents, or requests, come to a figure like this now and then, where each by itself keeps to the limit, which
    /// was written for this many agents. A number is no matter of chance, nor is what is expected of all or of none.
    pub(super) fn may_be_chance(
        &self,
        figure: Quantity,
        evidence: &Evidence<'_>,
        written_for: u64,
    ) -> bool {
        if let Some(busiest) = self.busiest(evidence) {
            return busiest.is_of_too_few();
        }
        let probability = self.probability(figure, evidence);
        evidence.agents < written_for && probability.is_some_and(|it| it >= RARE)
    }

    /// How likely it is that as few come to what is expected, or as many to what is not; none where it is about no share.
    fn probability(&self, figure: Quantity, evidence: &Evidence<'_>) -> Option<f64> {
        let agents = evidence.agents;
        let share = match figure {
            Quantity::Share(share) => Some(share),
            _ => None,
        };
        let (share, of, limit) = match self {
            Expected::Latency {
                of,
                endpoint,
                outcome,
                percentile,
                at_most,
                ..
            } => {
                let durations = durations(self.samples(evidence)?, *of, *endpoint, *outcome);
                let (within, of) = (durations.count_within((*at_most).into()), durations.count());
                let limit = Limit::AtLeast(percentile / 100.0);
                (within as f64 / of as f64, of, limit)
            }
            Expected::Share { limit, .. } => {
                let ended = ended(self.samples(evidence)?, self.endpoint());
                let of = ended.total() - ended[Outcome::Aborted];
                (share?, of, limit.map(Share::get))
            }
            Expected::Agents { limit, .. } => (share?, agents, limit.map(Share::get)),
            Expected::Convergence { share: least, .. }
            | Expected::Recovery { share: least, .. } => {
                (share?, agents, Limit::AtLeast(least.get()))
            }
            _ => return None,
        };
        let came = (share * of as f64).round() as u64;
        Some(match limit {
            Limit::AtLeast(least) | Limit::Exactly(least) => no_more_than(came, of, least),
            // As few of the others.
            Limit::AtMost(most) => no_more_than(of.saturating_sub(came), of, 1.0 - most),
        })
    }
}

/// How likely no more than `came` of so many come, where each does with this probability.
fn no_more_than(came: u64, of: u64, probability: f64) -> f64 {
    if came >= of || probability <= 0.0 {
        return 1.0;
    }
    if probability >= 1.0 {
        return 0.0;
    }
    // By logarithms: of many the first terms are too small for a number.
    let odds = (probability / (1.0 - probability)).ln();
    let mut term = of as f64 * (1.0 - probability).ln();
    let mut sum = term.exp();
    for one in 0..came {
        term += ((of - one) as f64 / (one + 1) as f64).ln() + odds;
        sum += term.exp();
    }
    sum
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_few_a_share_is_missed_by_chance() {
        let rows = [
            // Nobody of one, or of six, where one in twenty is due; of a hundred that is odd.
            (0, 1, 0.05, 0.95),
            (0, 6, 0.05, 0.735),
            (0, 100, 0.05, 0.006),
            (5, 10, 0.5, 0.623),
            (450, 1_000, 0.5, 0.001),
            (9, 10, 1.0, 0.0),
            (10, 10, 1.0, 1.0),
            (0, 10, 0.0, 1.0),
        ];
        for (came, of, share, due) in rows {
            let probability = no_more_than(came, of, share);
            assert!(
                (probability - due).abs() < 0.0005,
                "{came} of {of}: {probability}"
            );
        }
    }
}
