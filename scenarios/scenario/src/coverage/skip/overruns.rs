//! The steps and expectations that do not fit into `--duration`. They are errors only if the run
//! does not skip them, which depends on its target.

use super::selection::Skips;
use crate::expect::expectation::Expectation;
use crate::format::validation::{PendingError, ValidationErrors};
use crate::scenario::short_duration::DurationAdvice;
use crate::timeline::entry::Action;

/// A part of the scenario that reaches beyond the end of the run.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Overrun {
    pub(crate) part: Part,
    pub(crate) error: PendingError,
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Part {
    Step(Box<Action>),
    /// An index into the scenario's expectations.
    Expectation(usize),
}

impl Skips<'_, '_> {
    /// Completes the validation of
    /// [`Scenario::parse_for_target`](crate::scenario::validated::Scenario::parse_for_target).
    ///
    /// # Errors
    /// If a step or an expectation that is not skipped does not fit into `--duration`.
    pub fn check_duration(self) -> Result<(), ValidationErrors> {
        let scenario = self.scenario;
        let errors = self.overruns();
        if errors.is_empty() {
            return Ok(());
        }
        let advice = DurationAdvice {
            text: &scenario.text,
            spec: &scenario.spec,
            unavailable: self.unavailable,
        };
        Err(advice.add_to(ValidationErrors::new(&scenario.name, "", errors)))
    }

    /// Whether the expectation does not fit into `--duration`.
    pub(super) fn is_overrun(self, expectation: &Expectation) -> bool {
        let scenario = self.scenario;
        scenario.overruns.iter().any(|overrun| {
            matches!(overrun.part, Part::Expectation(index) if scenario.expect.get(index) == Some(expectation))
        })
    }

    /// The errors of the parts that are not skipped and do not fit into `--duration`.
    pub(crate) fn overruns(self) -> Vec<PendingError> {
        let scenario = self.scenario;
        let needed = scenario.overruns.iter().filter(|overrun| {
            let skip = match &overrun.part {
                Part::Step(action) => self.step(action),
                Part::Expectation(index) => scenario
                    .expect
                    .get(*index)
                    .and_then(|expectation| self.expectation(expectation, true)),
            };
            skip.is_none()
        });
        needed.map(|overrun| overrun.error.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use results::run::{Capability, Unavailable};

    use crate::scenario::run_spec::RunSpec;
    use crate::scenario::validated::Scenario;

    const TEXT: &str = r#"
        name = "s"
        duration = "100s"
        population = [{ name = "a", count = 9 }]
        timeline = [
            { at = "10s", repeat = { every = "20s", times = 3 }, do.operation = { kind = "agent.rotate_key" } },
            { at = "45s", repeat = { every = "20s" }, do.set_document = { release = "2026.11.1", agent_version = "1.4.0" } },
            { at = "20s", do.crash = { share = 1 } },
        ]
        expect = [
            { convergence = { share = 1, within = "10s" } },
            { count = { endpoint = "rotate-key", outcome = "ok", at_least = 1, from = "50s", to = "60s" } },
            { latency = { of = "response", endpoint = "sync", percentile = 99, at_most = "1s", from = "30s" } },
        ]"#;

    fn lasting(duration: &str) -> RunSpec {
        RunSpec {
            duration: Some(duration.to_owned()),
            ..RunSpec::default()
        }
    }

    /// The parts that do not fit into `duration` at a target without these capabilities.
    fn rejected(duration: &str, lacking: &[Capability]) -> Vec<String> {
        let scenario = Scenario::parse_for_target("s", TEXT, lasting(duration)).unwrap();
        let unavailable = Unavailable::from_iter(lacking.iter().map(|it| (*it, String::new())));
        let errors = scenario.skips(&unavailable).check_duration().err();
        let keys = errors.iter().flat_map(|it| it.iter()).map(|it| &it.key);
        // The advice has no key.
        keys.filter(|key| !key.is_empty())
            .map(|key| key.split('.').next().unwrap().to_owned())
            .collect()
    }

    #[test]
    fn only_skipped_parts_may_lie_beyond_the_end() {
        let both = [Capability::Operation, Capability::Document];
        assert_eq!(rejected("40s", &both), [""; 0]);
        assert_eq!(rejected("40s", &both[..1]), ["timeline[1]", "expect[0]"]);
        assert_eq!(
            rejected("40s", &both[1..]),
            ["timeline[0]", "expect[1]", "expect[1]"]
        );
        assert_eq!(rejected("20s", &both), ["timeline[2]", "expect[2]"]);
        assert_eq!(rejected("100s", &[]), [""; 0]);
    }

    #[test]
    fn other_errors_are_not_deferred() {
        assert!(Scenario::parse_with("s", TEXT, lasting("40s")).is_err());
        let short = TEXT.replace("100s", "40s");
        assert!(Scenario::parse_for_target("s", &short, RunSpec::default()).is_err());
        let warming = format!("warm_up = '50s'\n{TEXT}");
        assert!(Scenario::parse_for_target("s", &warming, lasting("40s")).is_err());
    }
}
