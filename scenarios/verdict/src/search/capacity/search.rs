//! Chooses the fleet sizes of a capacity search: ascend, bisect, recheck the upper bound, confirm
//! the lower one.
//!
//! The search has no state but its measurements, so all shards of a distributed search choose the
//! same sizes.

use results::Verdict;
use results::capacity::{Capacity, LimitedBy, Measurement, Purpose};

use super::ascent::{self, LatencyLimit};
use super::history::{Bracket, Condition, History};

/// The range and precision of a search.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Search {
    /// The first fleet size.
    pub start: u64,
    /// The largest fleet size.
    pub maximum: u64,
    /// The search ends when the smallest failing size exceeds the largest passing one by at most
    /// this fraction.
    pub precision: f64,
}

impl Search {
    /// The next size to measure, or `None` when the search has finished.
    pub fn next(&self, steps: &[Measurement]) -> Option<(u64, Purpose)> {
        self.next_within(steps, &[])
    }

    /// Like [`Self::next`], and avoids sizes that are likely to be far beyond one of the `limits`.
    pub(super) fn next_within(
        &self,
        steps: &[Measurement],
        limits: &[LatencyLimit],
    ) -> Option<(u64, Purpose)> {
        let Some(last) = steps.last() else {
            return Some((self.start.clamp(1, self.maximum), Purpose::Probe));
        };
        let history = History::new(steps);
        let bracket = history.bracket();
        let is_bounded = bracket.upper.is_some() || last.agents >= self.maximum;
        if last.purpose == Purpose::Confirm && last.passed() && is_bounded {
            return None;
        }
        if let Some(size) = history.due_control() {
            return Some((size, Purpose::Recheck));
        }
        if history.has_collapsed() {
            return None;
        }
        let is_narrow = |lower: u64, upper: u64| {
            upper - lower == 1 || upper as f64 <= lower as f64 * (1.0 + self.precision)
        };
        let size = match (bracket.lower, bracket.upper) {
            (Some(lower), None) if lower < self.maximum => {
                let passed = history.trial(lower)?;
                if passed.purpose != Purpose::Confirm && ascent::began_to_queue(&history, passed) {
                    return Some((lower, Purpose::Confirm));
                }
                ascent::next_size(&history, passed, self.precision, limits).min(self.maximum)
            }
            (Some(lower), Some(upper)) if !is_narrow(lower, upper) => lower.midpoint(upper),
            (None, Some(upper @ 2..)) => upper.div_ceil(4),
            _ => return verification(&history, bracket, steps),
        };
        Some((size, Purpose::Probe))
    }

    /// Derives the search result from the measurements.
    pub fn conclude(&self, steps: Vec<Measurement>) -> Capacity {
        let history = History::new(&steps);
        let Bracket { lower, upper } = history.bracket();
        let is_finished = self.next(&steps).is_none();
        let agents = lower.filter(|_| is_finished && !history.has_collapsed());
        // Only the largest size has not been preceded by a larger one.
        let upper_bound = upper.map(|upper| {
            if history.may_have_aftereffects() {
                history.enrolled
            } else {
                upper
            }
        });
        let failure = match agents {
            Some(_) => upper_bound.and_then(|size| history.trial(size)),
            None => history.failure(),
        };
        let limited_by = match failure {
            None => LimitedBy::Maximum,
            Some(step) if step.verdict == Verdict::Overloaded => LimitedBy::Generator,
            Some(_) => LimitedBy::Portal,
        };
        Capacity {
            agents,
            limited_by: is_finished.then_some(limited_by),
            upper_bound,
            outage: None,
            steps,
        }
    }
}

/// The next step once the bracket is narrow.
fn verification(
    history: &History<'_>,
    bracket: Bracket,
    steps: &[Measurement],
) -> Option<(u64, Purpose)> {
    let is_repeated = |size: u64| {
        steps
            .iter()
            .any(|step| step.agents == size && step.purpose != Purpose::Probe)
    };
    let has_fleet_growth = history.condition() == Condition::FleetGrowth;
    let upper = bracket.upper.map(|upper| {
        if has_fleet_growth {
            history.enrolled
        } else {
            upper
        }
    });
    if let Some(upper) = upper.filter(|upper| !is_repeated(*upper)) {
        return Some((upper, Purpose::Recheck));
    }
    let lower = bracket.lower?;
    if let Some(size) = history.closing_control() {
        return Some((size, Purpose::Recheck));
    }
    // A size that the bracket keeps despite a failed confirmation has passed among fewer enrolled
    // agents.
    let can_confirm = history.trial(lower)?.passed();
    can_confirm.then_some((lower, Purpose::Confirm))
}

#[cfg(test)]
mod tests {
    use results::{Micros, Window};

    use super::*;

    const SEARCH: Search = Search {
        start: 100,
        maximum: 100_000,
        precision: 0.05,
    };

    fn search(mut target: impl FnMut(u64, Purpose) -> Verdict) -> Capacity {
        let mut steps = Vec::new();
        while let Some((agents, purpose)) = SEARCH.next(&steps) {
            assert!(steps.len() < 300, "the search does not end");
            steps.push(Measurement {
                agents,
                purpose,
                window: Window {
                    from: Micros::ZERO,
                    until: Micros::ZERO,
                },
                verdict: target(agents, purpose),
                reason: String::new(),
                requests_per_second: 0.0,
                error_share: None,
                response: None,
                lateness_p99: None,
            });
        }
        SEARCH.conclude(steps)
    }

    fn up_to(limit: u64, agents: u64, beyond: Verdict) -> Verdict {
        if agents <= limit {
            Verdict::Pass
        } else {
            beyond
        }
    }

    #[test]
    fn finds_any_limit_within_precision() {
        for limit in (1..300).chain((300..100_000).step_by(997)) {
            let capacity = search(|agents, _| up_to(limit, agents, Verdict::Fail));
            let agents = capacity.agents.unwrap();
            assert!(
                agents <= limit && limit as f64 <= agents as f64 * 1.05,
                "{agents} for {limit}"
            );
            assert_eq!(capacity.limited_by, Some(LimitedBy::Portal));
            assert!(
                capacity.steps.len() <= 19,
                "{} steps for {limit}",
                capacity.steps.len()
            );
        }
    }

    #[test]
    fn reports_cause_of_limit() {
        let capacity = search(|agents, _| up_to(800, agents, Verdict::Overloaded));
        assert_eq!(
            (capacity.agents, capacity.limited_by),
            (Some(800), Some(LimitedBy::Generator))
        );
        let capacity = search(|_, _| Verdict::Pass);
        assert_eq!(
            (capacity.agents, capacity.limited_by),
            (Some(100_000), Some(LimitedBy::Maximum))
        );
        let capacity = search(|_, _| Verdict::Fail);
        assert_eq!((capacity.agents, capacity.upper_bound), (None, Some(1)));
    }

    #[test]
    fn transient_failure_does_not_become_limit() {
        let capacity = search(|agents, purpose| match (agents, purpose) {
            (400, Purpose::Probe) => Verdict::Fail,
            _ => up_to(1_600, agents, Verdict::Fail),
        });
        assert_eq!(capacity.agents, Some(1_600));
    }

    #[test]
    fn rejects_size_that_fails_confirmation() {
        let capacity = search(|agents, purpose| match purpose {
            Purpose::Confirm => up_to(1_400, agents, Verdict::Fail),
            _ => up_to(1_600, agents, Verdict::Fail),
        });
        assert!(
            (1_333..=1_400).contains(&capacity.agents.unwrap()),
            "{capacity:?}"
        );
    }

    #[test]
    fn unfinished_search_has_no_result() {
        let mut steps = search(|_, _| Verdict::Pass).steps;
        steps.pop();
        let capacity = SEARCH.conclude(steps);
        assert_eq!((capacity.agents, capacity.limited_by), (None, None));
    }
}
