//! Which timeline steps an expectation relies on. If such a step is skipped, so is the expectation.

use protocol::endpoint::Endpoint;
use protocol::pbx::operation::OperationKind;
use results::traffic::Gauge;

use super::each_agent::EachAgent;
use super::expectation::{Expectation, Expected};
use crate::timeline::entry::{Action, TimelineEntry};

impl Expectation {
    /// Whether the expectation measures the effect of `step`.
    pub fn depends_on(&self, step: &TimelineEntry) -> bool {
        let expected = &self.expected;
        if self.each_agent().is_some_and(|it| it.is_triggered_by(step)) {
            return true;
        }

        let mut times = self.command_times.iter();
        if times.any(|time| step.name.as_ref() == Some(&time.step)) {
            return true;
        }
        let until = match expected {
            // A reaction may come after the time range.
            Expected::EachAgent(_) => None,
            // A limit on the target applies whatever the timeline does.
            Expected::Metric(_) => return false,
            Expected::Recovery { after, within, .. } => Some(*after + *within),
            _ => expected.during().to,
        };
        if until.is_some_and(|until| until <= step.at) {
            return false;
        }

        match &step.action {
            Action::Operation(operation) => {
                let populations = self.population.as_ref().zip(operation.population.as_ref());
                populations.is_none_or(|(expected_name, step_name)| expected_name == step_name)
                    && expected.measures_operation(&operation.kind)
            }
            Action::SetDocument { .. } => self.needs_manifests(),
            Action::Release(_) => expected.measures_updates(),
            Action::SetSite { .. } => {
                self.measures_convergence()
                    || matches!(
                        expected,
                        Expected::Count { .. }
                            | Expected::CountPerAgent { .. }
                            | Expected::Share { .. }
                    )
            }
            // These can change any count or agent state.
            Action::Revoke { .. }
            | Action::ResetPortal
            | Action::RestartPortal { .. }
            | Action::Command(_) => match expected {
                Expected::Latency { outcome, .. } => outcome.is_some_and(|it| !it.is_success()),
                _ => true,
            },
            Action::Inject(_) | Action::Clear(_) | Action::Crash { .. } => false,
        }
    }

    /// Whether the expectation can pass only if agents receive and verify manifests.
    pub(crate) fn needs_manifests(&self) -> bool {
        self.measures_convergence() || self.expected.measures_updates()
    }

    /// Whether the expectation measures how agents apply documents.
    pub(crate) fn measures_convergence(&self) -> bool {
        matches!(
            self.expected,
            Expected::Convergence { .. }
                | Expected::Agents {
                    state: Gauge::Converged,
                    ..
                }
        ) || self.each_agent().is_some_and(EachAgent::measures_documents)
    }
}

impl Expected {
    fn measures_updates(&self) -> bool {
        matches!(
            self,
            Expected::Updated { .. }
                | Expected::Agents {
                    state: Gauge::Updating,
                    ..
                }
        ) || self.endpoint() == Some(Endpoint::Manifest)
            || matches!(self, Expected::EachAgent(rule) if rule.measures_updates())
    }

    fn measures_operation(&self, queued: &OperationKind) -> bool {
        match (self, self.endpoint()) {
            (Expected::Operations { kind, .. }, _) => kind == queued,
            (Expected::EachAgent(rule), _) => rule.measures_operation(queued),
            (
                Expected::Results { .. }
                | Expected::Agents {
                    state: Gauge::Operating,
                    ..
                },
                _,
            )
            | (_, Some(Endpoint::Events)) => true,
            (_, Some(Endpoint::RotateKey)) => *queued == OperationKind::AgentRotateKey,
            (_, Some(Endpoint::Manifest)) => *queued == OperationKind::ClusterUpgrade,
            _ => false,
        }
    }
}
