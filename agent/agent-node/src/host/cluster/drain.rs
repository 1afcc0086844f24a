//! Cordons and drains nodes, with the safeguards of `kubectl drain` (OP-12).
//!
//! A drain affects only the pods that were on the node when it was cordoned, identified by UID.
//! Their replacements are left alone, whether they tolerate the cordon and return to the node or
//! have the same name elsewhere.
//!
//! For a pod that is already terminating, `grace_period_seconds` can only shorten the period, and
//! the kubelet keeps the first period once it has begun to stop the containers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use agent_drive::crash_point;
use k8s_openapi::api::core::v1::{Node, Pod};
use kube::ResourceExt as _;
use kube::api::{DeleteParams, EvictParams, ListParams, Preconditions};
use protocol::id::NodeName;
use protocol::pbx::operation::DrainOptions;
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::{ApiError, Cluster, FIELD_MANAGER, Result, qualified_name, uid};
use crate::host::task::LogSink;

const POLL_INTERVAL: Duration = Duration::from_secs(2);
const TIMEOUT_SECONDS: u64 = 300;
/// Shorter than the task's deadline, so that the remaining pods are still reported.
const TIMEOUT_SECONDS_MAX: u64 = 1_500;
const TERMINATING: &str = "evicted, but still terminating";
/// The kubelet does not interrupt a container stop that is in progress.
const SHORTENED: &str = "already terminating; its grace period was shortened, but the kubelet may keep the first one; \
                         set grace_period_seconds to 0 to remove the pod while its containers still run";

/// The UIDs of pods, by `namespace/name`.
pub(in crate::host) type Pods = BTreeMap<String, String>;
/// The reason why each pod stays, by `namespace/name`.
pub(in crate::host) type Obstacles = BTreeMap<String, String>;

impl Cluster {
    /// Marks a node unschedulable.
    pub(in crate::host) async fn cordon(&self, node: &NodeName) -> Result<()> {
        self.patch_node(node, json!({"spec": {"unschedulable": true}}))
            .await?;
        crash_point!("drain.cordoned");
        Ok(())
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
        let is_cordoned = node
            .spec
            .is_some_and(|spec| spec.unschedulable == Some(true));
        if is_cordoned && !is_ours {
            return Err(ApiError::ForeignCordon(name.clone()));
        }
        self.patch_node(name, json!({"spec": {"unschedulable": null}}))
            .await
    }

    /// The pods that a drain has to evict.
    pub(in crate::host) async fn pods_to_evict(&self, node: &NodeName) -> Result<Pods> {
        let pods = self.pods_on(node).await?;
        Ok(pods
            .iter()
            .filter(|pod| must_leave(pod))
            .map(|pod| (qualified_name(pod), uid(pod).0))
            .collect())
    }

    /// Those of `pods` that must not be evicted with these options.
    pub(in crate::host) async fn protected_pods(
        &self,
        node: &NodeName,
        pods: &Pods,
        options: DrainOptions,
    ) -> Result<Obstacles> {
        let present = self.still_on(node, pods).await?;
        Ok(present
            .iter()
            .filter_map(|pod| Some((qualified_name(pod), protection(pod, options)?.to_owned())))
            .collect())
    }

    /// Those of `pods` that are protected, or whose eviction the API server would reject now.
    pub(in crate::host) async fn preview_drain(
        &self,
        node: &NodeName,
        pods: &Pods,
        options: DrainOptions,
    ) -> Result<Obstacles> {
        self.checked(self.all::<Node>().await?.get(node.as_str()).await)?;
        let mut obstacles = Obstacles::new();
        for pod in self.still_on(node, pods).await? {
            let reason = match protection(&pod, options) {
                Some(reason) => reason.to_owned(),
                None => match self.evict(&pod, DeleteParams::default().dry_run()).await {
                    Ok(_) => continue,
                    Err(error) => rejection(&error),
                },
            };
            obstacles.insert(qualified_name(&pod), reason);
        }
        Ok(obstacles)
    }

    /// Evicts `pods` and waits for them to end. Returns those that remain. Errors are retried until
    /// the timeout, so that the caller always learns which pods were evicted.
    pub(in crate::host) async fn drain(
        &self,
        node: &NodeName,
        pods: &Pods,
        timeout_seconds: Option<u64>,
        grace_period_seconds: Option<u32>,
        log: LogSink<'_>,
    ) -> Obstacles {
        let timeout = timeout_seconds
            .unwrap_or(TIMEOUT_SECONDS)
            .clamp(1, TIMEOUT_SECONDS_MAX);
        let deadline = Instant::now() + Duration::from_secs(timeout);
        let params = DeleteParams {
            grace_period_seconds,
            ..DeleteParams::default()
        };

        let mut remaining: Obstacles = pods
            .keys()
            .map(|pod| (pod.clone(), String::new()))
            .collect();
        let mut shortened = BTreeSet::new();
        loop {
            let is_last_round = Instant::now() >= deadline;
            match self.still_on(node, pods).await {
                Ok(present) => {
                    remaining.clear();
                    for pod in &present {
                        let name = qualified_name(pod);
                        let reason = match self.evict(pod, params.clone()).await {
                            Ok(is_new) => {
                                if is_new && pod.metadata.deletion_timestamp.is_some() {
                                    log(&format!("shortened the grace period of {name}"));
                                    shortened.insert(name.clone());
                                } else if is_new {
                                    log(&format!("evicted {name}"));
                                }
                                if shortened.contains(&name) {
                                    SHORTENED.to_owned()
                                } else {
                                    TERMINATING.to_owned()
                                }
                            }
                            Err(error) => rejection(&error),
                        };
                        remaining.insert(name, reason);
                    }
                }
                Err(error) => remaining
                    .values_mut()
                    .filter(|reason| ![TERMINATING, SHORTENED].contains(&reason.as_str()))
                    .for_each(|reason| *reason = rejection(&error)),
            }

            if is_last_round || remaining.is_empty() {
                return remaining;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Requests the eviction of exactly this pod. Returns false if it was already gone or
    /// terminating. A terminating pod is evicted again only to shorten its grace period.
    async fn evict(&self, pod: &Pod, params: DeleteParams) -> Result<bool> {
        let is_shorter = params
            .grace_period_seconds
            .zip(pod.metadata.deletion_grace_period_seconds)
            .is_some_and(|(wanted, current)| i64::from(wanted) < current);
        if pod.metadata.deletion_timestamp.is_some() && !is_shorter {
            return Ok(false);
        }
        let params = EvictParams {
            delete_options: Some(params.preconditions(Preconditions {
                uid: pod.uid(),
                resource_version: None,
            })),
            ..EvictParams::default()
        };
        let api = self
            .namespaced::<Pod>(&pod.namespace().unwrap_or_default())
            .await?;
        match self.checked(api.evict(&pod.name_any(), &params).await) {
            Err(ApiError::Status { code: 404, .. }) => Ok(false),
            evicted => evicted.map(|_| true),
        }
    }

    async fn pods_on(&self, node: &NodeName) -> Result<Vec<Pod>> {
        let on_node = ListParams::default().fields(&format!("spec.nodeName={node}"));
        Ok(self
            .checked(self.all::<Pod>().await?.list(&on_node).await)?
            .items)
    }

    async fn still_on(&self, node: &NodeName, pods: &Pods) -> Result<Vec<Pod>> {
        let mut present = self.pods_on(node).await?;
        present.retain(|pod| pods.get(&qualified_name(pod)) == Some(&uid(pod).0));
        Ok(present)
    }
}

fn rejection(error: &ApiError) -> String {
    match error {
        ApiError::Status { message, .. } => format!("{message:.200}"),
        other => other.summary(),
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
