//! Saves the Nodes that a restore deletes, and gives a server its own back when it rejoins (OP-4).
//!
//! The copies are keys in the restored cluster's etcd. Unlike the API, that needs no admission
//! webhook to accept a write, and a server can read it with the token before it has joined.
//!
//! A pod range cannot be set after the join, and one that another Node has taken cannot be reused.

use agent_core::pbx::task::Uid;
use agent_drive::files::Root;
use protocol::id::NodeName;

use super::peers::Peers;
use crate::host::cluster::{Cluster, SavedNode};
use crate::host::k3s::etcd::Etcd;
use crate::host::task::{LogSink, TaskError};

pub(in crate::host) struct SavedNodes<'a> {
    pub(in crate::host) root: &'a Root,
    pub(in crate::host) name: &'a NodeName,
    pub(in crate::host) cluster: &'a Cluster,
    pub(in crate::host) peers: Peers<'a>,
}

fn key(node: &NodeName) -> String {
    format!("/pbx-agent/deleted-nodes/{node}")
}

impl SavedNodes<'_> {
    pub(super) async fn save_and_delete(
        &self,
        name: &NodeName,
        uid: &Uid,
    ) -> Result<(), TaskError> {
        if let Some((etcd, url)) = self.peers.local_etcd()?
            && let Some(saved) = self.cluster.save_node(name).await?
        {
            etcd.put(&url, &key(name), serde_json::to_vec(&saved)?)
                .await?;
        }
        Ok(self.cluster.delete_node(name, uid).await?)
    }

    async fn read(&self, etcd: &Etcd, url: &str) -> Result<Option<SavedNode>, TaskError> {
        let text = etcd.get(url, &key(self.name)).await?;
        Ok(text.map(|text| serde_json::from_slice(&text)).transpose()?)
    }

    /// For a server that is a member again without a rejoin. Its Node is newer than the copy.
    pub(super) async fn discard(&self, etcd: &Etcd, url: &str) -> Result<(), TaskError> {
        if etcd.get(url, &key(self.name)).await?.is_some() {
            etcd.delete(url, &key(self.name)).await?;
        }
        Ok(())
    }

    /// Creates this server's Node before its kubelet does. The taints then apply from the start,
    /// and the pod range cannot be set later. A failure is only logged, because [`Self::complete`]
    /// makes up for it or reports the rest.
    pub(super) async fn recreate(
        &self,
        etcd: &Etcd,
        etcd_url: &str,
        server_url: &str,
        log: LogSink<'_>,
    ) {
        let attempt = async {
            if let Some(saved) = self.read(etcd, etcd_url).await? {
                let target = Cluster::at(self.root, server_url);
                target.recreate_node(self.name, saved).await?;
            }
            Ok(())
        };
        if let Err(TaskError(cause)) = Box::pin(attempt).await {
            log(&format!(
                "cannot recreate the Node before the join: {cause:.300}"
            ));
        }
    }

    /// Adds what the Node of a server that has joined still lacks. Returns the parts that could not
    /// be restored.
    pub(super) async fn complete(&self) -> Vec<String> {
        let attempt = async {
            let Some((etcd, url)) = self.peers.local_etcd()? else {
                return Ok(Vec::new());
            };
            let Some(saved) = self.read(&etcd, &url).await? else {
                return Ok(Vec::new());
            };
            let lost = self.cluster.complete_node(self.name, &saved).await;
            etcd.delete(&url, &key(self.name)).await?;
            Ok(lost)
        };
        Box::pin(attempt).await.unwrap_or_else(|TaskError(cause)| {
            vec![format!(
                "cannot check for labels and taints that a restore has saved: {cause:.200}"
            )]
        })
    }
}
