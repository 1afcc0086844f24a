//! What a scenario needs from agent processes, and what a run does in place of it.

use std::collections::BTreeSet;

use protocol::id::AgentVersion;
use protocol::pbx::operation::OperationKind::{
    self, ClusterRestore, NodeDrain, S3Verify, SnapshotSave,
};

use super::processes::{NEEDS_API, NodeUse, TEST_BUILDS};
use crate::expect::expectation::Expected;
use crate::fault::RuleDuration;
use crate::fault::catalog::Fault;
use crate::fault::rule::FaultRule;
use crate::scenario::validated::Scenario;
use crate::setup::node::Spread;
use crate::setup::population::Population;
use crate::timeline::ReleaseSpec;
use crate::timeline::entry::{Action, TimelineEntry};

/// The operations that the stand-in node serves.
const NODE_OPERATIONS: [OperationKind; 4] = [SnapshotSave, S3Verify, ClusterRestore, NodeDrain];

impl Scenario {
    /// The releases that the timeline publishes.
    pub fn releases(&self) -> impl Iterator<Item = &ReleaseSpec> {
        self.timeline.iter().filter_map(|step| match &step.action {
            Action::Release(release) => Some::<&ReleaseSpec>(release),
            _ => None,
        })
    }

    /// The working versions whose updates a required expectation counts among the processes.
    pub fn expected_updates(&self) -> BTreeSet<&AgentVersion> {
        let is_counted = |version: &&AgentVersion| {
            self.expect.iter().any(|expectation| {
                (matches!(&expectation.expected, Expected::Updated { to, .. } if to == *version)
                    || expectation
                        .each_agent()
                        .is_some_and(|rule| rule.requires_version(version)))
                    && !expectation.allow_empty
                    && self.processes.are_in(expectation.population.as_ref())
            })
        };
        let working = self.releases().filter(|it| it.defect.is_none());
        let versions = working.map(|it| &it.agent_version).filter(is_counted);
        versions
            .filter(|it| **it != self.first_agent_version())
            .collect()
    }

    /// Whether a stand-in node would let the processes do more.
    pub fn needs_node(&self) -> bool {
        self.releases().next().is_some()
            || self.needs_api()
            || self.node_operations().next().is_some()
    }

    /// Whether a step is skipped unless the processes use the stand-in Kubernetes API.
    pub fn needs_api(&self) -> bool {
        let mut reasons = self.actions().map(|it| self.processes.step(it));
        reasons.any(|reason| reason == Some(NEEDS_API))
    }

    pub fn saves_snapshots(&self) -> bool {
        self.node_operations()
            .any(|(_, kind)| *kind == SnapshotSave)
    }

    fn node_operations(&self) -> impl Iterator<Item = (&Action, &OperationKind)> {
        self.timeline.iter().filter_map(|step| match &step.action {
            Action::Operation(it)
                if NODE_OPERATIONS.contains(&it.kind)
                    && self.processes.are_in(it.population.as_ref()) =>
            {
                Some((&step.action, &it.kind))
            }
            _ => None,
        })
    }

    /// Names what a PASS does not show about processes that do not use the whole stand-in node.
    pub fn untested_on_node(&self) -> Option<String> {
        if self.processes.node_use == NodeUse::Whole {
            return None;
        }
        let operations =
            self.node_operations()
                .map(|(action, kind)| match self.processes.step(action) {
                    Some(_) => format!("`{kind}`"),
                    None => format!("whether `{kind}` did what the agent reported"),
                });
        let mut parts: BTreeSet<_> = operations.collect();
        if !self.processes.cut_off.is_empty() {
            parts.insert("the rollback of a binary that hangs or crashes".to_owned());
        }
        (!parts.is_empty()).then(|| {
            format!(
                "untested on the node: {}",
                parts.into_iter().collect::<Vec<_>>().join(", ")
            )
        })
    }

    /// Whether the clock of a process is ever wrong.
    pub fn moves_clocks(&self) -> bool {
        self.process_rules()
            .any(|(_, it)| matches!(it.fault, Fault::NodeClock(_)))
            || self.process_populations().any(|population| {
                population.node.clock_offset_ms != Spread::Fixed(0)
                    || population.node.clock_drift_ppm != Spread::Fixed(0)
            })
    }

    /// Describes the faults that processes meet in another form.
    pub fn substitutions(&self) -> Option<String> {
        self.process_rules().any(|(_, it)| it.fault == Fault::Refuse).then(|| {
            "a closed port would hide a process's attempts, so `refuse` drops the connection of each request instead, which counts as `connect_refused`".to_owned()
        })
    }

    /// Names the changes of a clock that only the portal emulates. That is equivalent only for a
    /// constant offset.
    pub fn untested_clock_changes(&self) -> Option<String> {
        let is_cleared = self.actions().any(|it| matches!(it, Action::Clear(_)));
        let changing = self.process_rules().filter(|(step, rule)| {
            let is_permanent = (step.at + rule.when.after).is_zero()
                && step.once.is_none()
                && rule.times.is_none()
                && !is_cleared
                && !matches!(rule.lasts, RuleDuration::For(it) if it < self.duration);
            matches!(&rule.fault, Fault::NodeClock(it) if it.drift_ppm != 0 || !is_permanent)
        });
        let mut parts: BTreeSet<_> = changing
            .map(|(_, it)| format!("fault `{}`", it.name))
            .collect();
        let drifting = self
            .process_populations()
            .filter(|it| it.node.clock_drift_ppm != Spread::Fixed(0));
        parts.extend(drifting.map(|it| format!("the drift of population `{}`", it.name)));
        let remedy = if self.processes.has_faketime {
            format!(
                "libfaketime did not move it, which needs a dynamically linked pbx agent; {TEST_BUILDS}"
            )
        } else {
            "install libfaketime, which moves the clock of a dynamically linked pbx agent"
                .to_owned()
        };
        (!parts.is_empty() && !self.processes.has_own_clock).then(|| {
            format!(
                "the agent's own clock does not move, so its timers are untested under {} ({remedy})",
                parts.into_iter().collect::<Vec<_>>().join(", ")
            )
        })
    }

    fn process_populations(&self) -> impl Iterator<Item = &Population> {
        self.populations
            .iter()
            .filter(|it| self.processes.are_in(Some(&it.name)))
    }

    fn process_rules(&self) -> impl Iterator<Item = (&TimelineEntry, &FaultRule)> {
        self.timeline.iter().filter_map(|step| match &step.action {
            Action::Inject(it) if self.processes.are_in(it.rule.when.population.as_ref()) => {
                Some((step, &it.rule))
            }
            _ => None,
        })
    }
}
