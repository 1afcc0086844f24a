//! Operations as their agents saw them.

use std::collections::BTreeSet;

use portal_core::fault::relay::INJECTED_OPERATION;
use protocol::id::OperationId;
use protocol::pbx::operation::OperationKind;
use record::Micros;
use record::agents::AgentName;
use record::fleet::{Fleet, Kind, OperationEnd};
use record::series::Gauge;

use super::Tally;

impl Tally {
    /// The operations that its agents have taken, and how they ended there.
    pub fn taken(&self) -> impl Iterator<Item = (OperationId, OperationKind, OperationEnd)> {
        let operations = self
            .operations
            .iter()
            .filter(|(id, _)| !id.as_str().starts_with(INJECTED_OPERATION));
        operations.map(|(id, taken)| (id.clone(), taken.kind.clone(), taken.end))
    }

    /// Who has taken an operation, if it is one of its agents.
    pub fn taker(&self, operation: &OperationId) -> Option<AgentName> {
        let taken = self.operations.get(operation)?;
        Some(self.name(taken.by))
    }

    /// Operations that a live agent is running at `at`, or finished so recently that the result may still be in transit.
    pub(crate) fn active_operations(&self, at: Micros) -> impl Iterator<Item = &OperationId> {
        self.operations.iter().filter_map(move |(id, taken)| {
            let agent = &self.standings[taken.by];
            let is_recent = at.since(taken.since) <= agent.interval + agent.interval;
            (agent.state != Gauge::Idle && (taken.end == OperationEnd::Unfinished || is_recent))
                .then_some(id)
        })
    }

    /// Counts operations from the agents' side into `fleet`, for a portal that cannot be queried.
    pub(crate) fn count_operations(&self, at: Micros, fleet: &mut Fleet) {
        let active: BTreeSet<_> = self.active_operations(at).collect();
        for (id, kind, end) in self.taken() {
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
