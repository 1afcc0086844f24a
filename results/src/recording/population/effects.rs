//! What happened on the nodes, as far as a verdict needs it to tell whether a PASS is earned.

use std::collections::{BTreeMap, BTreeSet};

use super::failed_operations::FailedOperations;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::base::label::ByLabel;
use protocol::outcome::Outcome;

/// Counts of what happened on the nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct NodeEffects {
    /// By population and step, the tasks of each operation step that has a `step_cost` or a
    /// `failure_share`.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub step_tasks: BTreeMap<String, BTreeMap<String, StepTasks>>,
    /// For each defective version whose defect shows only after its installation, whether an agent
    /// installed it.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub installed: BTreeMap<String, bool>,
    /// By add-on, the number of agents that ever reported it as failed.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub failed_addons: BTreeMap<String, u64>,
    /// The number of check-in hosts that ever reported a service as failed.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub hosts_with_failed_service: u64,
    /// The agents that never synced, because the scenario had their enrollment rejected, by that
    /// rejection.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub planned_rejections: ByLabel<Outcome, u64>,
    /// By agent version, the populations that received a manifest with it. Only recorded if the
    /// scenario has a `manifest` fault.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub received_manifests: BTreeMap<String, BTreeSet<String>>,
    #[serde(skip_serializing_if = "crate::is_default")]
    pub failed_operations: Vec<FailedOperations>,
}

/// The host tasks of one operation step.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StepTasks {
    pub started: u64,
    pub failed: u64,
}

impl NodeEffects {
    /// Merges the counts of another part of the fleet.
    pub fn add(&mut self, other: Self) {
        for (population, steps) in other.step_tasks {
            let known = self.step_tasks.entry(population).or_default();
            for (step, theirs) in steps {
                let ours = known.entry(step).or_default();
                ours.started = ours.started.saturating_add(theirs.started);
                ours.failed = ours.failed.saturating_add(theirs.failed);
            }
        }
        for (version, theirs) in other.installed {
            *self.installed.entry(version).or_default() |= theirs;
        }
        for (addon, theirs) in other.failed_addons {
            let ours = self.failed_addons.entry(addon).or_default();
            *ours = ours.saturating_add(theirs);
        }
        for theirs in other.failed_operations {
            theirs.add_to(&mut self.failed_operations);
        }
        self.planned_rejections.add(&other.planned_rejections);
        for (version, theirs) in other.received_manifests {
            self.received_manifests
                .entry(version)
                .or_default()
                .extend(theirs);
        }
        self.hosts_with_failed_service = self
            .hosts_with_failed_service
            .saturating_add(other.hosts_with_failed_service);
    }
}
