//! Cluster health around an upgrade, a restore or a rejoin (OP-5, OP-6, OP-13).

use agent_core::pbx::KubeletStatus;
use agent_core::pbx::boot::{BootId, Rollout};
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{Node, Pod};
use kube::ResourceExt as _;
use kube::api::ListParams;
use kube::core::{Selector, SelectorExt as _};
use protocol::id::NodeName;

use super::nodes::is_ready;
use super::{Cluster, KUBE_SYSTEM, Result, with_probe_timeout};

/// The annotation that Helm gives every object of a release.
const HELM_RELEASE: &str = "meta.helm.sh/release-name";

/// The parts of a Node's status that an upgrade checks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::host) struct NodeStatus {
    pub(in crate::host) is_ready: bool,
    pub(in crate::host) boot_id: Option<BootId>,
    pub(in crate::host) kubelet_version: Option<String>,
}

impl Cluster {
    pub(in crate::host) async fn status_of(&self, node: &NodeName) -> Result<NodeStatus> {
        let node = self.node(node).await?.unwrap_or_default();
        let info = node
            .status
            .as_ref()
            .and_then(|status| status.node_info.as_ref());
        Ok(NodeStatus {
            is_ready: is_ready(&node),
            boot_id: info.map(|it| BootId(it.boot_id.clone())),
            kubelet_version: info.map(|it| it.kubelet_version.clone()),
        })
    }

    pub(in crate::host) async fn kubelet_status(&self, node: &NodeName) -> Result<KubeletStatus> {
        Ok(KubeletStatus {
            heartbeat: self.heartbeat(node).await?,
            is_ready: self.status_of(node).await?.is_ready,
        })
    }

    /// When a control-plane component last renewed its Lease, in Unix microseconds.
    pub(in crate::host) async fn renewal(&self, lease: &str) -> Result<Option<i64>> {
        self.renewed_at(KUBE_SYSTEM, lease).await
    }

    pub(in crate::host) async fn has_initialized_node(&self) -> Result<bool> {
        let nodes: Vec<Node> = self.list(&self.all().await?, "").await?;
        Ok(nodes.into_iter().any(|node| {
            node.spec
                .and_then(|it| it.taints)
                .into_iter()
                .flatten()
                .all(|it| it.key != "node.cloudprovider.kubernetes.io/uninitialized")
        }))
    }

    pub(in crate::host) async fn has_healthy_etcd(&self) -> bool {
        with_probe_timeout(self.probe("/readyz/etcd")).await.is_ok()
    }

    /// The Deployments of `kube-system`, as seen from a node that booted at `booted_at`.
    pub(in crate::host) async fn rollouts(
        &self,
        node: &NodeName,
        booted_at: Timestamp,
    ) -> Result<Vec<Rollout>> {
        let api = self.namespaced(KUBE_SYSTEM).await?;
        // `list` would take a 404 for proof that all of them were deleted.
        let deployments = self.checked(api.list(&ListParams::default()).await)?.items;
        let pods = self.list(&self.namespaced(KUBE_SYSTEM).await?, "").await?;
        Ok(deployments
            .iter()
            .map(|it| rollout(it, &pods, node.as_str(), booted_at))
            .collect())
    }
}

fn replicas(deployment: &Deployment) -> i32 {
    deployment
        .spec
        .as_ref()
        .and_then(|spec| spec.replicas)
        .unwrap_or(1)
}

/// Whether the current generation has all its replicas updated and available.
pub(super) fn is_available(deployment: &Deployment) -> bool {
    deployment.status.as_ref().is_some_and(|status| {
        status.observed_generation >= deployment.metadata.generation
            && [status.updated_replicas, status.available_replicas]
                .iter()
                .all(|count| count.unwrap_or(0) == replicas(deployment))
    })
}

/// Whether the Deployment is available and no old replica is left.
pub(super) fn is_rolled_out(deployment: &Deployment) -> bool {
    let status = deployment.status.as_ref();
    let existing = status.and_then(|status| status.replicas).unwrap_or(0);
    is_available(deployment) && existing == replicas(deployment)
}

fn rollout(deployment: &Deployment, pods: &[Pod], node: &str, booted_at: Timestamp) -> Rollout {
    let selector = deployment
        .spec
        .as_ref()
        .and_then(|spec| Selector::try_from(spec.selector.clone()).ok());
    // Only the status of pods on the rebooted node can be stale. Pods elsewhere were not restarted.
    let is_running = |pod: &&Pod| {
        let is_elsewhere = pod
            .spec
            .as_ref()
            .and_then(|spec| spec.node_name.as_deref())
            .is_some_and(|name| name != node);
        let containers = pod
            .status
            .as_ref()
            .and_then(|status| status.container_statuses.as_ref());
        containers.is_some_and(|containers| {
            containers.iter().all(|container| {
                let started = container
                    .state
                    .as_ref()
                    .and_then(|state| state.running.as_ref()?.started_at.as_ref());
                started.is_some_and(|at| is_elsewhere || at.0 >= booted_at)
            })
        })
    };
    let selected = pods
        .iter()
        .filter(|pod| selector.as_ref().is_some_and(|it| it.matches(pod.labels())));
    Rollout {
        name: deployment.name_any(),
        helm_release: deployment.annotations().get(HELM_RELEASE).cloned(),
        available: is_available(deployment),
        of_this_boot: selected.filter(is_running).count()
            >= replicas(deployment).unsigned_abs() as usize,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    // rule OP-6: right after a fast reboot, the pod status still predates the boot.
    #[test]
    fn op_6_deployment_counts_only_pods_started_since_boot() {
        let deployment = |available: u64, observed_generation: u64| {
            json!({
                "metadata": {"name": "coredns", "generation": 3},
                "spec": {"replicas": 1, "selector": {"matchLabels": {"k8s-app": "dns"}}},
                "status": {"observedGeneration": observed_generation, "updatedReplicas": 1, "availableReplicas": available},
            })
        };
        let pod = |app: &str, started_at: &str| {
            json!({
                "metadata": {"labels": {"k8s-app": app}},
                "status": {"containerStatuses": [{"state": {"running": {"startedAt": started_at}}}]},
            })
        };
        let booted_at: Timestamp = "2026-12-01T12:00:00Z".parse().unwrap();
        let before = "2026-12-01T11:59:59Z";
        let since = "2026-12-01T12:00:20Z";
        let on = |node: &str| {
            let mut pod = pod("dns", before);
            pod["spec"] = json!({"nodeName": node});
            pod
        };
        for (deployment, pod, is_available, is_of_this_boot) in [
            (deployment(1, 3), on("n-1"), true, false),
            (deployment(1, 3), on("n-2"), true, true),
            (deployment(1, 3), pod("dns", since), true, true),
            (deployment(1, 3), pod("dns", before), true, false),
            (deployment(1, 3), pod("other", since), true, false),
            (deployment(0, 3), pod("dns", since), false, true),
            (deployment(1, 2), pod("dns", since), false, true),
        ] {
            let rollout = rollout(
                &from_value(deployment.clone()).unwrap(),
                &[from_value(pod.clone()).unwrap()],
                "n-1",
                booted_at,
            );
            let expected = (is_available, is_of_this_boot);
            assert_eq!(
                (rollout.available, rollout.of_this_boot),
                expected,
                "{deployment} {pod}"
            );
        }
    }
}
