//! Cluster membership: other servers, dead Nodes and etcd members (OP-4, OP-12).
//!
//! A kubelet is alive if it renews its Lease or posts its status. The status itself lags behind,
//! and after a restore it is the snapshot's.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use agent_core::pbx::task::Uid;
use agent_drive::crash_point;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::Node;
use kube::ResourceExt as _;
use protocol::id::NodeName;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::time::sleep;

use super::{ApiError, Cluster, Result, uid};

// Node annotations of k3s's etcd member controller.
const MEMBER: &str = "etcd.k3s.cattle.io/node-name";
const REMOVED: &str = "etcd.k3s.cattle.io/removed-node-name";
const REMOVAL_SECONDS_MAX: u32 = 90;

/// A Node and the last reports of its kubelet. Two equal observations mean that the kubelet was
/// silent in between.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::host) struct NodeObservation {
    pub(in crate::host) name: NodeName,
    pub(in crate::host) uid: String,
    /// In Unix microseconds.
    lease_renewed_at: Option<i64>,
    /// In Unix seconds. A kubelet whose Lease is missing or cannot be written still posts its
    /// status.
    status_posted_at: Option<i64>,
}

impl Cluster {
    pub(super) async fn node(&self, name: &NodeName) -> Result<Option<Node>> {
        self.find(&self.all().await?, name.as_str()).await
    }

    pub(super) async fn patch_node(&self, name: &NodeName, patch: serde_json::Value) -> Result<()> {
        let api = self.all::<Node>().await?;
        self.merge_patch(&api, name.as_str(), &patch).await?;
        Ok(())
    }

    /// The other servers.
    pub(super) async fn peers(&self, own_name: &NodeName) -> Result<Vec<Node>> {
        let mut servers: Vec<Node> = self
            .list(&self.all().await?, "node-role.kubernetes.io/control-plane")
            .await?;
        // Finalizers keep a deleted Node listed for a while, and after a restore it is Ready as in
        // the snapshot.
        servers.retain(|node| {
            node.name_any() != own_name.as_str() && node.metadata.deletion_timestamp.is_none()
        });
        self.has_peers.store(!servers.is_empty(), Relaxed);
        Ok(servers)
    }

    /// The number of servers, including this one.
    pub(in crate::host) async fn server_count(&self, own_name: &NodeName) -> Result<u64> {
        Ok(self.peers(own_name).await?.len() as u64 + 1)
    }

    /// The names of the other servers that are Ready and run no etcd.
    pub(in crate::host) async fn servers_without_etcd(
        &self,
        own_name: &NodeName,
    ) -> Result<Vec<String>> {
        let peers = self.peers(own_name).await?;
        Ok(peers
            .iter()
            .filter(|node| {
                is_ready(node) && !node.labels().contains_key("node-role.kubernetes.io/etcd")
            })
            .map(Node::name_any)
            .collect())
    }

    /// Confirms that a node sends no heartbeat for `period`. Returns its UID, if the Node exists.
    pub(in crate::host) async fn confirm_silent(
        &self,
        node: &NodeName,
        period: Duration,
    ) -> Result<Option<Uid>> {
        let Some(before) = self.observe_node(node).await? else {
            return Ok(None);
        };
        sleep(period).await;
        match self.observe_node(node).await? {
            Some(after) if after != before => Err(ApiError::NodeAlive(node.clone())),
            Some(_) | None => Ok(Some(Uid(before.uid))),
        }
    }

    pub(in crate::host) async fn other_nodes(
        &self,
        own_name: &NodeName,
    ) -> Result<Vec<NodeObservation>> {
        let mut others = Vec::new();
        for node in self.list::<Node>(&self.all().await?, "").await? {
            // A name that the protocol does not allow belongs to a node that no agent manages.
            if let Ok(name) = node.name_any().parse::<NodeName>()
                && name != *own_name
            {
                others.push(self.observation_of(name, &node).await?);
            }
        }
        Ok(others)
    }

    /// `None` if the Node does not exist.
    pub(in crate::host) async fn observe_node(
        &self,
        name: &NodeName,
    ) -> Result<Option<NodeObservation>> {
        match self.node(name).await? {
            Some(node) => self.observation_of(name.clone(), &node).await.map(Some),
            None => Ok(None),
        }
    }

    async fn observation_of(&self, name: NodeName, node: &Node) -> Result<NodeObservation> {
        let lease_renewed_at = self.heartbeat(&name).await?;
        Ok(NodeObservation {
            name,
            uid: uid(node).0,
            lease_renewed_at,
            status_posted_at: status_posted_at(node),
        })
    }

    pub(super) async fn heartbeat(&self, node: &NodeName) -> Result<Option<i64>> {
        self.renewed_at("kube-node-lease", node.as_str()).await
    }

    /// When a Lease was last renewed, in Unix microseconds.
    pub(super) async fn renewed_at(&self, namespace: &str, name: &str) -> Result<Option<i64>> {
        let api = self.namespaced::<Lease>(namespace).await?;
        let lease = self.find(&api, name).await?;
        Ok(lease.and_then(|it| Some(it.spec?.renew_time?.0.as_microsecond())))
    }

    /// Deletes a Node, unless it has been replaced. k3s then removes its etcd member.
    pub(in crate::host) async fn delete_node(&self, node: &NodeName, uid: &Uid) -> Result<()> {
        // The mark of an earlier member's removal stays after a rejoin, and would make k3s keep the
        // current member.
        if let Some(current) = self.node(node).await?.filter(|it| super::uid(it) == *uid)
            && [MEMBER, REMOVED]
                .iter()
                .all(|key| current.annotations().contains_key(*key))
        {
            let patch = json!({"metadata": {"uid": uid.0, "annotations": {REMOVED: null}}});
            self.patch_node(node, patch).await?;
        }
        self.delete::<Node>(&self.all().await?, node.as_str(), uid)
            .await?;
        crash_point!("node.deleted");
        Ok(())
    }

    /// Fails unless the deletion of this Node has begun. A webhook can reject it with the status of
    /// a Node that is gone.
    pub(in crate::host) async fn confirm_deletion(&self, node: &NodeName, uid: &Uid) -> Result<()> {
        match self.node(node).await? {
            Some(current)
                if super::uid(&current) == *uid
                    && current.metadata.deletion_timestamp.is_none() =>
            {
                Err(ApiError::Unexpected(format!(
                    "the deleted Node {node} is still listed"
                )))
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Waits for the finalizers of a deleted Node, one of which removes its etcd member.
    pub(in crate::host) async fn wait_for_deletion(
        &self,
        node: &NodeName,
        uid: &Uid,
    ) -> Result<()> {
        for _ in 0..REMOVAL_SECONDS_MAX {
            // Requests can fail while etcd elects a leader.
            if let Ok(current) = self.node(node).await
                && current.is_none_or(|current| super::uid(&current) != *uid)
            {
                return Ok(());
            }
            sleep(Duration::from_secs(1)).await;
        }
        Err(ApiError::Unexpected(format!(
            "the deleted Node {node} is still listed; check its finalizers, and that etcd has a quorum"
        )))
    }
}

/// Kubernetes gives a Node that has never reported a condition with the time of its creation, which
/// is no report.
fn status_posted_at(node: &Node) -> Option<i64> {
    let conditions = node.status.as_ref()?.conditions.as_ref()?;
    let ready = conditions.iter().find(|it| it.type_ == "Ready")?;
    let posted_at = ready.last_heartbeat_time.as_ref()?;
    (Some(posted_at) != node.metadata.creation_timestamp.as_ref()).then(|| posted_at.0.as_second())
}

pub(super) fn is_ready(node: &Node) -> bool {
    let mut conditions = node
        .status
        .iter()
        .flat_map(|status| status.conditions.iter().flatten());
    conditions.any(|it| it.type_ == "Ready" && it.status == "True")
}
