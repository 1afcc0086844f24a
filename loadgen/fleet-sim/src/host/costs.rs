//! The simulated durations of tasks.

use std::collections::BTreeMap;

use agent_core::limits::Limits;
use protocol::pbx::operation::Step;
use scenario::{Cost, Share};

use super::ms;
use crate::addons::AddonCosts;

/// The durations of a node's tasks, in milliseconds. The wait that OP-4 requires is a parameter of
/// the task.
#[derive(Debug, Clone, PartialEq)]
pub struct Costs {
    /// From the agent's exit until systemd restarts it (FILE-2).
    pub restart_ms: u64,
    /// Writing a file durably.
    pub file_ms: u64,
    /// Generating keys.
    pub keys_ms: u64,
    /// A request to the metadata service.
    pub metadata_ms: u64,
    /// Starting k3s, until the unit is active.
    pub k3s_start_ms: u64,
    /// From the unit becoming active until the API responds.
    pub api_ready_ms: u64,
    /// Stopping k3s.
    pub k3s_stop_ms: u64,
    /// A request to the Kubernetes API.
    pub api_call_ms: u64,
    /// A snapshot with its upload.
    pub snapshot_ms: u64,
    /// A request to the bucket.
    pub bucket_ms: u64,
    /// Unpacking a snapshot and resetting the cluster to it.
    pub reset_ms: u64,
    /// Moving a node's pods elsewhere.
    pub evict_ms: u64,
    /// Collecting a diagnostic bundle.
    pub collect_ms: u64,
    /// Downloading an agent binary.
    pub fetch_program_ms: u64,
    /// Add-on operations.
    pub addons: AddonCosts,
    /// Fetching an image.
    pub fetch_ms: u64,
    /// Copying an image onto the boot partition and reading it back.
    pub stage_ms: u64,
    /// From the API responding until the Deployments of `kube-system` are available.
    pub rollout_ms: u64,
    /// A scenario's overrides of the durations above.
    pub overrides: TaskOverrides,
}

/// A scenario's overrides of task durations and failure rates.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct TaskOverrides {
    /// The duration of each operation step.
    pub steps: BTreeMap<Step, Cost>,
    /// The duration of every other task.
    pub tasks: Option<Cost>,
    /// The fraction of each step's runs that fail.
    pub failing: BTreeMap<Step, Share>,
}

impl Default for Costs {
    /// Typical values for a small server in a small cluster.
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
            overrides: TaskOverrides::default(),
        }
    }
}

impl Costs {
    /// An upper bound in milliseconds on the time from an agent's start until it applies a
    /// document. Covers a pending restore with its verification, a start and a restart of k3s, a
    /// self-update, and a few seconds for requests and files.
    pub fn longest_ms(&self, limits: &Limits) -> u64 {
        let restore_ms = self.k3s_stop_ms + self.reset_ms + limits.restore_grace_ms;
        let start_ms = self.k3s_start_ms + self.api_ready_ms;
        let restart_ms = self.k3s_stop_ms + start_ms;
        // A faulty new agent is rolled back first, and then another may be downloaded.
        let update_ms = limits.rollback_ms + 2 * self.fetch_program_ms + UPDATE_MARGIN_MS;
        let longest = |cost: &Cost| ms(cost.at(1.0));
        let override_ms = self.overrides.steps.values().map(longest).sum::<u64>()
            + TASKS_BEFORE_DOCUMENT_MAX * self.overrides.tasks.as_ref().map_or(0, longest);
        // Two starts are verified, and a third after an undo.
        let verification_ms = 3 * (restart_ms + 5 * limits.health_look_ms);
        restore_ms
            + verification_ms
            + start_ms
            + restart_ms
            + update_ms
            + override_ms
            + REQUESTS_AND_FILES_MS
    }
}

/// The maximum number of tasks, excluding operation steps, between an agent's first start and an
/// applied document.
const TASKS_BEFORE_DOCUMENT_MAX: u64 = 24;

/// The time for a self-update beyond its downloads and its rollback timer.
const UPDATE_MARGIN_MS: u64 = 20_000;
/// The time for the requests and file writes before a document is applied.
const REQUESTS_AND_FILES_MS: u64 = 5_000;
