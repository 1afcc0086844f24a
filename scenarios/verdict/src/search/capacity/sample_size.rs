//! Finds the steps of a search that had too few requests for the scenario's percentiles.

use results::capacity::{Capacity, Measurement};
use results::{Verdict, grouped, pluralize};

use super::deciding_step;
use scenario::expect::{Expectation, Expected};

/// The standard score of a two-sided 95 % confidence interval.
const Z: f64 = 1.96;

/// The steps that had fewer requests than the highest percentile needs. There is at least one.
pub(super) struct SmallSteps<'a> {
    percentile: f64,
    steps: Vec<&'a Measurement>,
    /// Whether the capacity, or the size that did not pass, rests on one of them.
    pub(super) affect_result: bool,
}

impl<'a> SmallSteps<'a> {
    pub(super) fn find(expectations: &[Expectation], capacity: &'a Capacity) -> Option<Self> {
        let percentiles =
            expectations
                .iter()
                .filter_map(|expectation| match expectation.expected {
                    Expected::Latency { percentile, .. }
                    | Expected::Staleness { percentile, .. } => Some(percentile),
                    _ => None,
                });
        // A limit for every request estimates nothing.
        let percentile = percentiles
            .filter(|percentile| *percentile < 100.0)
            .max_by(f64::total_cmp)?;

        let is_small = |step: &&Measurement| {
            matches!(step.verdict, Verdict::Pass | Verdict::Fail)
                && (1..requests_needed(percentile)).contains(&requests(step))
        };
        let steps: Vec<_> = capacity.steps.iter().filter(is_small).collect();

        let deciding = deciding_step(capacity).map(|index| &capacity.steps[index]);
        let mut all_steps = capacity.steps.iter();
        let bound = all_steps.rfind(|step| Some(step.agents) == capacity.upper_bound);
        (!steps.is_empty()).then(|| Self {
            percentile,
            steps,
            affect_result: deciding
                .into_iter()
                .chain(bound)
                .any(|step| is_small(&step)),
        })
    }

    /// For the verdict.
    pub(super) fn clause(&self) -> String {
        format!("too few requests for a reliable p{}", self.percentile)
    }

    pub(super) fn note(&self) -> String {
        let describe = |step: &&Measurement| {
            let agents = pluralize(step.agents, "agent");
            let requests = grouped(requests(step));
            format!("{requests} with {agents} ({})", step.purpose)
        };
        let steps: Vec<_> = self.steps.iter().map(describe).collect();
        format!(
            "{}: {}; a step needs {}, so raise --measure",
            self.clause(),
            steps.join(", "),
            grouped(requests_needed(self.percentile))
        )
    }
}

fn requests(step: &Measurement) -> u64 {
    (step.requests_per_second * step.window.length().as_seconds()).round() as u64
}

/// The smallest sample in which the percentile's confidence interval has an upper end. Below it,
/// `loadgen compare` reports too few samples.
fn requests_needed(percentile: f64) -> u64 {
    // With t samples above the quantile q, the interval ends inside the sample if
    // t - 1 ≥ Z √(q t). That is a quadratic in √t.
    let quantile = percentile / 100.0;
    let root = (Z * quantile.sqrt()).midpoint((Z * Z * quantile + 4.0).sqrt());
    (root * root / (1.0 - quantile)).ceil() as u64
}

#[cfg(test)]
mod tests {
    use results::capacity::Purpose;
    use results::{Micros, Window};

    use super::*;
    use scenario::Scenario;

    /// A search that found the last of the sizes. Each agent made one request.
    fn small_steps(percentile: f64, sizes: &[u64]) -> Option<(String, bool)> {
        let text = format!(
            "name = 's'\nduration = '1m'\npopulation = [{{ name = 'n', count = 1 }}]\n\
             expect = [{{ latency = {{ percentile = {percentile:?}, at_most = '1s' }} }}]"
        );
        let step = |agents: &u64| Measurement {
            agents: *agents,
            purpose: Purpose::Probe,
            window: Window {
                from: Micros::ZERO,
                until: Micros::from_seconds(10),
            },
            verdict: Verdict::Pass,
            reason: String::new(),
            requests_per_second: *agents as f64 / 10.0,
            error_share: None,
            response: None,
            lateness_p99: None,
        };
        let capacity = Capacity {
            agents: sizes.last().copied(),
            steps: sizes.iter().map(step).collect(),
            ..Capacity::default()
        };
        let scenario = Scenario::parse("s.toml", &text).unwrap();
        let small = SmallSteps::find(&scenario.expect, &capacity)?;
        Some((small.note(), small.affect_result))
    }

    #[test]
    fn names_only_the_steps_that_are_too_small_for_the_percentile() {
        let note = "too few requests for a reliable p99: 562 with 562 agents (probe); \
                    a step needs 563, so raise --measure";
        assert_eq!(small_steps(99.0, &[562]), Some((note.to_owned(), true)));
        assert_eq!(
            small_steps(99.0, &[562, 563]),
            Some((note.to_owned(), false))
        );
        assert_eq!(small_steps(99.0, &[563]), None);
        assert_eq!(small_steps(50.0, &[8]), None);
        assert_eq!(small_steps(100.0, &[8]), None);
    }
}
