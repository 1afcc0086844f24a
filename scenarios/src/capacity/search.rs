//! Chooses the fleet sizes of a capacity search: double, bisect, recheck the upper bound, confirm the lower one.
//!
//! The search has no state but its measurements. Only the latest one of each size counts, so a recheck that passes lifts the upper
//! bound and a confirmation that fails lowers it.

use std::collections::BTreeMap;

use record::Verdict;
use record::capacity::{Capacity, LimitedBy, Measurement, Purpose};

/// The range and precision of a search.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Search {
    /// The first fleet size.
    pub start: u64,
    /// The largest fleet size.
    pub maximum: u64,
    /// The search ends when the smallest failing size exceeds the largest passing one by at most this fraction.
    pub precision: f64,
}

impl Search {
    /// The next size to measure, or `None` when the search has finished.
    pub fn next(&self, steps: &[Measurement]) -> Option<(u64, Purpose)> {
        let Some(last) = steps.last() else {
            return Some((self.start.clamp(1, self.maximum), Purpose::Probe));
        };
        if last.purpose == Purpose::Confirm && last.passed() {
            return None;
        }
        let (lower, upper) = bracket(steps);
        let is_narrow = |lower: u64, upper: u64| {
            upper - lower == 1 || upper as f64 <= lower as f64 * (1.0 + self.precision)
        };
        // A size that failed its confirmation or was rechecked before needs no further measurement.
        let is_certain = |size| {
            steps
                .iter()
                .any(|it| it.agents == size && it.purpose != Purpose::Probe)
        };
        match (lower, upper) {
            (Some(lower), None) if lower < self.maximum => {
                Some((self.maximum.min(2 * lower), Purpose::Probe))
            }
            (Some(lower), Some(upper)) if !is_narrow(lower, upper) => {
                Some((lower.midpoint(upper), Purpose::Probe))
            }
            (None, Some(upper @ 2..)) => Some((upper.div_ceil(4), Purpose::Probe)),
            (_, Some(upper)) if !is_certain(upper) => Some((upper, Purpose::Recheck)),
            (lower, _) => lower.map(|lower| (lower, Purpose::Confirm)),
        }
    }

    /// Derives the search result from the measurements.
    pub fn conclude(&self, steps: Vec<Measurement>) -> Capacity {
        let (lower, upper) = bracket(&steps);
        let is_finished = self.next(&steps).is_none();
        let limited_by = match steps.iter().rfind(|it| Some(it.agents) == upper) {
            None => LimitedBy::Maximum,
            Some(step) if step.verdict == Verdict::Overloaded => LimitedBy::Generator,
            Some(_) => LimitedBy::Portal,
        };
        Capacity {
            agents: lower.filter(|_| is_finished),
            limited_by: is_finished.then_some(limited_by),
            upper_bound: upper,
            outage: None,
            steps,
        }
    }
}

/// The largest passing size below the smallest size that did not pass, and that size.
pub(super) fn bracket(steps: &[Measurement]) -> (Option<u64>, Option<u64>) {
    let latest: BTreeMap<u64, bool> = steps.iter().map(|it| (it.agents, it.passed())).collect();
    let lower = latest.iter().take_while(|(_, passed)| **passed).last();
    let upper = latest.iter().find(|(_, passed)| !**passed);
    (lower.map(|(size, _)| *size), upper.map(|(size, _)| *size))
}

#[cfg(test)]
mod tests {
    use record::Micros;
    use record::micros::Window;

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
                capacity.steps.len() <= 18,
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
