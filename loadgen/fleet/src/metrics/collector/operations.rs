//! Operations from the agents' point of view.

use std::collections::BTreeSet;

use portal_core::fault::relay::INJECTED_OPERATION;
use protocol::id::OperationId;
use protocol::pbx::operation::OperationKind;
use results::Micros;
use results::population::{AgentName, Fleet, Kind, OperationEnd};
use results::traffic::Gauge;

use super::MetricsCollector;

impl MetricsCollector {
    /// The operations that agents accepted, with their state at the agent. Excludes those that a
    /// fault injected.
    pub(crate) fn accepted_operations(
        &self,
    ) -> impl Iterator<Item = (OperationId, OperationKind, OperationEnd)> {
        let operations = self
            .operations
            .iter()
            .filter(|(id, _)| !id.as_str().starts_with(INJECTED_OPERATION));
        operations.map(|(id, accepted)| (id.clone(), accepted.kind.clone(), accepted.end))
    }

    /// The agent that accepted an operation, if it belongs to this collector.
    pub(crate) fn accepting_agent(&self, operation: &OperationId) -> Option<AgentName> {
        let accepted = self.operations.get(operation)?;
        Some(self.name(accepted.agent_index))
    }

    /// Operations that a live agent is running at `at`, or finished so recently that the result may
    /// still be in transit.
    pub(crate) fn active_operations(&self, at: Micros) -> impl Iterator<Item = &OperationId> {
        self.operations.iter().filter_map(move |(id, accepted)| {
            let agent = &self.agents[accepted.agent_index];
            let ended_at = match accepted.end {
                OperationEnd::Unfinished => accepted.reported_end_at,
                _ => Some(accepted.since),
            };
            let is_active =
                ended_at.is_none_or(|it| at.since(it) <= agent.interval + agent.interval);
            (agent.state != Gauge::Idle && is_active).then_some(id)
        })
    }

    /// Counts operations from the agents' side into `fleet`, for a portal that cannot be queried.
    pub(crate) fn count_operations(&self, at: Micros, fleet: &mut Fleet) {
        let active: BTreeSet<_> = self.active_operations(at).collect();
        for (id, kind, end) in self.accepted_operations() {
            let end = if self.referees.is_result_pending(&id) {
                OperationEnd::Unfinished
            } else {
                end
            };
            fleet.count_for(self.scope.as_deref(), |fleet| {
                fleet.operation(&kind, end);
                fleet.cut_off[Kind::from(&kind)] +=
                    u64::from(end == OperationEnd::Unfinished && active.contains(&id));
            });
        }
    }
}
