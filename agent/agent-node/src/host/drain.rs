//! The tasks of `node.drain` (OP-12).

use std::fs;

use agent_core::journal::Recorded;
use agent_core::pbx::{Task, TaskOutput};
use protocol::id::{NodeName, OperationId};
use protocol::pbx::operation::DrainOptions;

use super::cluster::{Cluster, Obstacles, Pods};
use super::task::{LogSink, TaskError, operation, write_private};
use crate::state::StateDir;

/// The ID of the latest drain and the pods that it found, so that a restarted agent does not evict
/// their replacements.
const PLAN: &str = "drain.json";

pub(super) struct Drain<'a> {
    pub(super) state_dir: &'a StateDir,
    pub(super) cluster: &'a Cluster,
}

impl Drain<'_> {
    pub(super) async fn cordon(
        &self,
        task: &Recorded<Task>,
        node: &NodeName,
    ) -> Result<TaskOutput, TaskError> {
        self.cluster.cordon(node).await?;
        let pods = self.cluster.pods_to_evict(node).await?;
        let path = self.state_dir.path().join(PLAN);
        let plan = serde_json::to_vec(&(operation(task)?, &pods))?;
        write_private(&path, &plan)?;
        Ok(TaskOutput::Cordoned {
            pods: pods.into_keys().collect(),
        })
    }

    /// Evicts nothing if a pod is protected. Returns the pods that remain.
    pub(super) async fn evict(
        &self,
        task: &Recorded<Task>,
        node: &NodeName,
        options: DrainOptions,
        grace_period: Option<u32>,
        log: LogSink<'_>,
    ) -> Result<Obstacles, TaskError> {
        let cluster = self.cluster;
        let id = operation(task)?;
        let plan = fs::read(self.state_dir.path().join(PLAN)).unwrap_or_default();
        let pods = match serde_json::from_slice::<(OperationId, Pods)>(&plan) {
            Ok((planned, pods)) if planned == *id => pods,
            // An earlier agent version began this drain.
            _ => cluster.pods_to_evict(node).await?,
        };
        let protected = with_reasons(&cluster.protected_pods(node, &pods, options).await?);
        if !protected.is_empty() {
            return Err(TaskError(format!(
                "{} pod(s) are protected, so nothing was evicted; the node stays cordoned: {}",
                protected.len(),
                protected.join("; ")
            )));
        }
        Ok(cluster
            .drain(node, &pods, options.timeout_seconds, grace_period, log)
            .await)
    }

    pub(super) async fn preview_drain(
        &self,
        node: &NodeName,
        options: DrainOptions,
    ) -> Result<TaskOutput, TaskError> {
        let pods = self.cluster.pods_to_evict(node).await?;
        let remaining = with_reasons(&self.cluster.preview_drain(node, &pods, options).await?);
        Ok(if remaining.is_empty() {
            TaskOutput::Cordoned {
                pods: pods.into_keys().collect(),
            }
        } else {
            TaskOutput::Evicted { left: remaining }
        })
    }
}

pub(super) fn with_reasons(obstacles: &Obstacles) -> Vec<String> {
    obstacles
        .iter()
        .map(|(pod, reason)| format!("{pod} ({reason})"))
        .collect()
}
