//! Expectations that need metrics of their own, because they select agents by version or requests
//! by status, or limit each agent.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use protocol::outcome::Outcome;
use results::population::PopulationMetrics;
use results::traffic::Gauge;

use super::expectation::{Expectation, Expected, Outcomes};
use super::{Evidence, Limit, from_start};
use crate::scenario::validated::Scenario;

impl Expectation {
    /// Whether the metrics of the fleet or of its population cannot decide it.
    pub fn needs_cohort(&self) -> bool {
        self.agent_version.is_some()
            || matches!(self.expected, Expected::CountPerAgent { .. })
            || self.relabelling().is_some()
    }

    /// The selection by which its cohort [relabels](Outcomes::relabel) requests, if it does.
    pub fn relabelling(&self) -> Option<Outcomes> {
        let outcomes = self.expected.outcomes()?;
        // Each agent's requests are counted under one outcome.
        let is_counted = matches!(self.expected, Expected::CountPerAgent { .. })
            && matches!(outcomes, Outcomes::Successes | Outcomes::All);
        (outcomes.needs_status() || is_counted).then_some(outcomes)
    }

    /// The state in which its cohort keeps an agent that has given up. Otherwise, agents could
    /// leave an old version by stopping.
    pub fn state_of_lost_agents(&self) -> Option<Gauge> {
        match self.expected {
            Expected::Agents {
                state,
                limit: Limit::AtMost(_),
                ..
            } if self.agent_version.is_some() && self.expects_absence() => Some(state),
            _ => None,
        }
    }

    /// Explains a value that counts other requests or agents than a reader might think.
    pub(super) fn explain_selection(&self, evidence: &Evidence<'_>) -> Option<String> {
        if self.state_of_lost_agents().is_some() {
            let window = self.expected.window(evidence.window);
            let mut idle = evidence.series.shares_during(window, Gauge::Idle);
            return idle
                .any(|share| share > 0.0)
                .then(|| "; an agent that gave up without updating still counts".to_owned());
        }
        let Expected::Share {
            outcome: Outcomes::Only(Outcome::Ok),
            limit: Limit::AtLeast(_),
            ..
        } = self.expected
        else {
            return None;
        };
        let has_304 = self.expected.outcome_counts(evidence)?[Outcome::NotModified] > 0;
        has_304.then(|| {
            "; a 304 is `not_modified`, and `outcome = \"success\"` counts both".to_owned()
        })
    }

    fn shares_cohort_with(&self, other: &Self) -> bool {
        let has_same_data = match (&self.expected, &other.expected) {
            (Expected::CountPerAgent { .. }, _) | (_, Expected::CountPerAgent { .. }) => false,
            (Expected::Agents { .. }, Expected::Agents { .. }) => true,
            (Expected::Agents { .. }, _) | (_, Expected::Agents { .. }) => false,
            _ => true,
        };
        has_same_data
            && self.relabelling() == other.relabelling()
            && self.state_of_lost_agents() == other.state_of_lost_agents()
            && self.agent_version == other.agent_version
            && self.population == other.population
    }

    /// Whether it says that few or no agents run its versions. Only such an expectation can pass
    /// without any of them.
    pub(crate) fn expects_absence(&self) -> bool {
        matches!(
            self.expected,
            Expected::Agents {
                state: Gauge::Enrolled | Gauge::Healthy | Gauge::Converged,
                ..
            }
        )
    }

    /// Whether it is about the states of versions that no agent had reported by the end of its time
    /// range.
    pub fn selected_no_agent(&self, evidence: &Evidence<'_>) -> bool {
        let so_far = from_start(self.expected.window(evidence.window).until);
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
    /// The cohort of the expectation at `index`, if it needs one. That is the index of the first
    /// expectation that shares it.
    pub fn cohort_of(&self, index: usize) -> Option<usize> {
        let expectation = self.expect.get(index).filter(|it| it.needs_cohort())?;
        let first = self.expect[..index]
            .iter()
            .position(|it| it.shares_cohort_with(expectation));
        Some(first.unwrap_or(index))
    }

    /// Gives each expectation that selects versions an entry of its own. Version 0.4.0 stored them
    /// so, and a reader of `result.json` may select an entry by its position.
    pub fn copy_shared_cohorts(&self, cohorts: &mut BTreeMap<usize, PopulationMetrics>) {
        for (index, expectation) in self.expect.iter().enumerate() {
            if expectation.agent_version.is_some()
                && !cohorts.contains_key(&index)
                && let Some(shared) = self.cohort_of(index).and_then(|it| cohorts.get(&it))
            {
                cohorts.insert(index, shared.clone());
            }
        }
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
        // A stored result can have an entry for each expectation that shares the cohort.
        whole.of_part(
            cohorts
                .get(&index)
                .or(cohorts.get(&cohort))
                .unwrap_or(&EMPTY),
        )
    }
}
