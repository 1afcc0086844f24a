//! Expectations that need metrics of their own, because they select agents by version or limit each agent.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use record::fleet::PopulationMetrics;
use record::micros::{Micros, Window};
use record::series::Gauge;

use super::Evidence;
use super::expectation::{Expectation, Expected};
use crate::scenario::validated::Scenario;

impl Expectation {
    /// Whether the metrics of the fleet or of its population cannot decide it.
    pub fn needs_cohort(&self) -> bool {
        self.agent_version.is_some() || matches!(self.expected, Expected::CountPerAgent { .. })
    }

    fn shares_cohort_with(&self, other: &Self) -> bool {
        let has_same_data = match (&self.expected, &other.expected) {
            (Expected::CountPerAgent { .. }, _) | (_, Expected::CountPerAgent { .. }) => false,
            (Expected::Agents { .. }, Expected::Agents { .. }) => true,
            (Expected::Agents { .. }, _) | (_, Expected::Agents { .. }) => false,
            _ => true,
        };
        has_same_data
            && self.agent_version == other.agent_version
            && self.population == other.population
    }

    /// Whether it says that few or no agents run its versions. Only such an expectation can pass without any of them.
    pub(crate) fn expects_absence(&self) -> bool {
        matches!(
            self.expected,
            Expected::Agents {
                state: Gauge::Enrolled | Gauge::Healthy | Gauge::Converged,
                ..
            }
        )
    }

    /// Whether it is about the states of versions that no agent had reported by the end of its time range.
    pub(crate) fn selected_nobody(&self, evidence: &Evidence<'_>) -> bool {
        let so_far = Window {
            from: Micros::ZERO,
            ..self.expected.window(evidence.window)
        };
        // A cohort counts the agents with other versions as waiting.
        self.agent_version.is_some()
            && matches!(self.expected, Expected::Agents { .. })
            && evidence
                .series
                .shares_during(so_far, Gauge::Waiting)
                .all(|share| share >= 1.0)
    }
}

impl Scenario {
    /// The cohort of the expectation at `index`, if it needs one. That is the index of the first expectation that shares it.
    pub fn cohort_of(&self, index: usize) -> Option<usize> {
        let expectation = self.expect.get(index).filter(|it| it.needs_cohort())?;
        let first = self.expect[..index]
            .iter()
            .position(|it| it.shares_cohort_with(expectation));
        Some(first.unwrap_or(index))
    }

    /// The evidence on which to evaluate the expectation at `index`.
    pub fn evidence_for<'a>(
        &self,
        index: usize,
        whole: &Evidence<'a>,
        cohorts: &'a BTreeMap<usize, PopulationMetrics>,
    ) -> Evidence<'a> {
        static EMPTY: LazyLock<PopulationMetrics> = LazyLock::new(PopulationMetrics::default);
        let Some(cohort) = self.cohort_of(index) else {
            return *whole;
        };
        // Version 0.4.0 stored a cohort for each expectation.
        whole.of_part(
            cohorts
                .get(&index)
                .or(cohorts.get(&cohort))
                .unwrap_or(&EMPTY),
        )
    }
}
