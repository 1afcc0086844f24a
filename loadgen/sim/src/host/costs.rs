//! The simulated durations of tasks.

use std::collections::BTreeMap;

use agent_core::limits::Limits;
use protocol::pbx::operation::Step;
use scenario::{Cost, Share};

use super::ms;
use crate::addons::AddonCosts;

/// How long things take on a node, in milliseconds; what OP-4 asks to wait comes with the task.
#[derive(Debug, Clone, PartialEq)]
pub struct Costs {
    /// From the end of the agent's program until systemd starts it again (FILE-2).
    pub restart_ms: u64,
    /// Writing a file durably.
    pub file_ms: u64,
    /// Making keys.
    pub keys_ms: u64,
    /// The metadata service's answer.
    pub metadata_ms: u64,
    /// k3s's start, up to the unit being active.
    pub k3s_start_ms: u64,
    /// From there until the API answers.
    pub api_ready_ms: u64,
    /// k3s's end.
    pub k3s_stop_ms: u64,
    /// A call of the Kubernetes API.
    pub api_call_ms: u64,
    /// A snapshot with its upload.
    pub snapshot_ms: u64,
    /// A question to the bucket.
    pub bucket_ms: u64,
    /// Unpacking a snapshot and resetting the cluster to it.
    pub reset_ms: u64,
    /// Moving a node's pods elsewhere.
    pub evict_ms: u64,
    /// Collecting a diagnostic bundle.
    pub collect_ms: u64,
    /// Fetching the program of an agent.
    pub fetch_program_ms: u64,
    /// What happens to add-ons.
    pub addons: AddonCosts,
    /// Fetching an image.
    pub fetch_ms: u64,
    /// Copying an image onto the boot partition and reading it back.
    pub stage_ms: u64,
    /// From the moment at which the API answers until the Deployments of `kube-system` are available.
    pub rollout_ms: u64,
    /// What a scenario says of tasks, in place of the above.
    pub said: Said,
}

/// What a scenario says of the tasks of its nodes.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Said {
    /// What steps of operations take.
    pub steps: BTreeMap<Step, Cost>,
    /// What each other task takes.
    pub tasks: Option<Cost>,
    /// Which part of the runs of a step fails.
    pub failing: BTreeMap<Step, Share>,
}

impl Default for Costs {
    /// A small server with a small cluster.
    fn default() -> Self {
        Self {
            restart_ms: 5_000,
            file_ms: 2,
            keys_ms: 5,
            metadata_ms: 20,
            k3s_start_ms: 6_000,
            api_ready_ms: 8_000,
            k3s_stop_ms: 4_000,
            api_call_ms: 30,
            snapshot_ms: 3_000,
            bucket_ms: 150,
            reset_ms: 15_000,
            evict_ms: 30_000,
            collect_ms: 800,
            fetch_program_ms: 2_000,
            addons: AddonCosts::default(),
            fetch_ms: 20_000,
            stage_ms: 4_000,
            rollout_ms: 25_000,
            said: Said::default(),
        }
    }
}

impl Costs {
    /// How long it may take at most until a node whose agent was just started puts a document into force, in milliseconds: a
    /// restore that the portal has asked it for before, k3s's start and a restart of it, an update of the agent. Some seconds are
    /// for requests and files.
    pub fn longest_ms(&self, limits: &Limits) -> u64 {
        let restore_ms = self.k3s_stop_ms + self.reset_ms + limits.restore_grace_ms;
        let start_ms = self.k3s_start_ms + self.api_ready_ms;
        let restart_ms = self.k3s_stop_ms + start_ms;
        // A new agent that does not do well is put back first, and then another may be fetched.
        let update_ms = limits.rollback_ms + 2 * self.fetch_program_ms + 20_000;
        let longest = |cost: &Cost| ms(cost.at(1.0));
        let said_ms = self.said.steps.values().map(longest).sum::<u64>()
            + TASKS_TO_A_DOCUMENT * self.said.tasks.as_ref().map_or(0, longest);
        restore_ms + start_ms + restart_ms + update_ms + said_ms + 5_000
    }
}

/// The maximum number of tasks, excluding operation steps, between an agent's first start and an applied document.
const TASKS_TO_A_DOCUMENT: u64 = 24;
