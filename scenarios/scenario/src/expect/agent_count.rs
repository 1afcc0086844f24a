//! Counts the agents behind a measured share, because `15 of 20` says more than `75 %`.

use std::fmt;

use results::{Evaluation, Quantity, grouped};

use super::Evidence;
use super::expectation::{Expectation, Expected};

/// A product that is this close to a whole number differs from it only by rounding.
const ROUNDING_ERROR_MAX: f64 = 1e-6;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AgentCount {
    pub(crate) count: u64,
    pub(crate) of: u64,
}

impl fmt::Display for AgentCount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {}", grouped(self.count), grouped(self.of))
    }
}

impl Expectation {
    /// The number of its agents that can update themselves.
    pub fn updatable_agents(&self, evidence: &Evidence<'_>) -> u64 {
        self.within_population(evidence, |evidence| evidence.updatable)
    }

    /// `None` unless the value of `evaluation` is a share that a whole number of agents make up. A
    /// state's share can be the mean of several seconds.
    pub fn agent_count(
        &self,
        evidence: &Evidence<'_>,
        evaluation: &Evaluation,
    ) -> Option<AgentCount> {
        let Quantity::Share(share) = evaluation.figure? else {
            return None;
        };
        let of = self.within_population(evidence, |evidence| match self.expected {
            Expected::Convergence { within, .. } => {
                evidence.fleet.convergence.worst_expected(within.into())
            }
            Expected::Recovery { after, .. } => Some(evidence.recovery(after)?.owed),
            // The number of agents with some version changes during the run.
            Expected::Agents { .. } if self.agent_version.is_none() => Some(evidence.fleet.agents),
            _ => None,
        })?;

        let count = share * of as f64;
        let is_whole = (count - count.round()).abs() < ROUNDING_ERROR_MAX;
        is_whole.then_some(AgentCount {
            count: count.round() as u64,
            of,
        })
    }
}
