//! Cordons and drains nodes, with the safeguards of `kubectl drain` (OP-12).

use std::time::Duration;

use agent_drive::crash_point;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt as _;
use kube::api::{EvictParams, ListParams};
use protocol::id::NodeName;
use protocol::pbx::operation::DrainOptions;
use serde_json::json;
use tokio::time::Instant;

use super::{ApiError, Cluster, FIELD_MANAGER, Result, qualified_name};
use crate::host::wait;

const POLL_INTERVAL: Duration = Duration::from_secs(2);
const TIMEOUT_SECONDS: u64 = 300;
/// Shorter than the task's deadline, so that the remaining pods are still reported.
const TIMEOUT_SECONDS_MAX: u64 = 1_500;

impl Cluster {
    /// Marks a node unschedulable, and returns the pods that a drain has to evict.
    pub(in crate::host) async fn cordon(&self, node: &NodeName) -> Result<Vec<String>> {
        self.patch_node(node, json!({"spec": {"unschedulable": true}}))
            .await?;
        crash_point!("drain.cordoned");
        Ok(self
            .pods_to_evict(node)
            .await?
            .iter()
            .map(qualified_name)
            .collect())
    }

    /// Undoes an agent's cordon. The API server records which manager last changed the field.
    pub(in crate::host) async fn uncordon(&self, name: &NodeName) -> Result<()> {
        let node = self.node(name).await?.unwrap_or_default();
        let is_ours = node.managed_fields().iter().any(|entry| {
            entry.manager.as_deref() == Some(FIELD_MANAGER)
                && entry
                    .fields_v1
                    .as_ref()
                    .is_some_and(|fields| fields.0.pointer("/f:spec/f:unschedulable").is_some())
        });
        if !is_ours
            && node
                .spec
                .is_some_and(|spec| spec.unschedulable == Some(true))
        {
            return Err(ApiError::ForeignCordon(name.clone()));
        }
        self.patch_node(name, json!({"spec": {"unschedulable": null}}))
            .await
    }

    /// Evicts every pod that may be evicted. Returns the remaining pods, each with the reason.
    pub(in crate::host) async fn drain(
        &self,
        node: &NodeName,
        options: DrainOptions,
    ) -> Result<Vec<(String, String)>> {
        let timeout = options
            .timeout_seconds
            .unwrap_or(TIMEOUT_SECONDS)
            .clamp(1, TIMEOUT_SECONDS_MAX);
        let deadline = Instant::now() + Duration::from_secs(timeout);
        loop {
            let is_last_round = Instant::now() >= deadline;
            let pods = self.pods_to_evict(node).await?;
            let mut remaining = Vec::new();
            for pod in &pods {
                let reason = match protection(pod, options) {
                    Some(reason) => reason.to_owned(),
                    None => self.evict(pod).await?,
                };
                remaining.push((qualified_name(pod), reason));
            }
            if is_last_round || pods.iter().all(|pod| protection(pod, options).is_some()) {
                return Ok(remaining);
            }
            wait(POLL_INTERVAL).await;
        }
    }

    /// Requests an eviction, and returns why the pod may still exist.
    async fn evict(&self, pod: &Pod) -> Result<String> {
        if pod.metadata.deletion_timestamp.is_none() {
            let api = self
                .namespaced::<Pod>(&pod.namespace().unwrap_or_default())
                .await?;
            match self.checked(api.evict(&pod.name_any(), &EvictParams::default()).await) {
                Ok(_) => {}
                Err(ApiError::Status { message, .. }) => return Ok(format!("{message:.200}")),
                Err(error) => return Err(error),
            }
        }
        Ok("still terminating".to_owned())
    }

    async fn pods_to_evict(&self, node: &NodeName) -> Result<Vec<Pod>> {
        let on_node = ListParams::default().fields(&format!("spec.nodeName={node}"));
        let pods = self.checked(self.all::<Pod>().await?.list(&on_node).await)?;
        Ok(pods.into_iter().filter(must_leave).collect())
    }
}

fn controller(pod: &Pod) -> Option<&str> {
    pod.owner_references()
        .iter()
        .find(|owner| owner.controller == Some(true))
        .map(|owner| owner.kind.as_str())
}

/// Finished, DaemonSet and static pods stay on a drained node.
fn must_leave(pod: &Pod) -> bool {
    let phase = pod
        .status
        .as_ref()
        .and_then(|status| status.phase.as_deref());
    !matches!(phase, Some("Succeeded" | "Failed"))
        && controller(pod) != Some("DaemonSet")
        && !pod
            .annotations()
            .contains_key("kubernetes.io/config.mirror")
}

/// Why a pod must not be evicted without the operator's consent.
fn protection(pod: &Pod, options: DrainOptions) -> Option<&'static str> {
    let mut volumes = pod
        .spec
        .iter()
        .flat_map(|spec| spec.volumes.iter().flatten());
    if pod.metadata.deletion_timestamp.is_some() {
        None
    } else if !options.force && controller(pod).is_none() {
        Some("no controller would recreate it; set force")
    } else if !options.delete_emptydir_data && volumes.any(|volume| volume.empty_dir.is_some()) {
        Some("its emptyDir data would be lost; set delete_emptydir_data")
    } else {
        None
    }
}
