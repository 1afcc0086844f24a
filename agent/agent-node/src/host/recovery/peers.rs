//! Remembers the other servers of the cluster, and finds out whether they serve it while the local
//! k3s is down (OP-3).

use std::time::Duration;
use std::{fs, io};

use agent_drive::files::Root;
use futures_util::future::join_all;
use protocol::id::NodeName;

use super::checkpoint::Checkpoints;
use crate::host::cluster::{Cluster, DEFAULT_API_PORT};
use crate::host::k3s::K3sFiles;
use crate::host::k3s::datastore::{DATA, Datastore};
use crate::host::k3s::etcd::{Etcd, Member, Quorum};
use crate::host::k3s::service::Service;
use crate::host::k3s::supervisor::Supervisor;
use crate::host::task::{LogSink, TaskError, write_private};
use crate::state;

const RECORD: &str = "etcd-members.json";
/// Short, because the request delays a sync.
const LOCAL_TIMEOUT: Duration = Duration::from_secs(3);

pub(in crate::host) struct Peers<'a> {
    pub(in crate::host) root: &'a Root,
    pub(in crate::host) name: &'a NodeName,
    pub(in crate::host) k3s: &'a K3sFiles,
    pub(in crate::host) datastore: &'a Datastore,
    pub(in crate::host) cluster: &'a Cluster,
    pub(in crate::host) service: Service<'a>,
}

impl Peers<'_> {
    /// Stores the member list of the local etcd, unless an operation may still undo it.
    pub(super) async fn remember_members(
        &self,
        checkpoints: &Checkpoints<'_>,
    ) -> Result<(), TaskError> {
        if let Some(members) = self.live_members().await
            && checkpoints.stored()?.is_none()
            && !self.remembered_members().is_ok_and(|it| it == members)
        {
            let path = self.root.path(state::PATH).join(RECORD);
            let text = serde_json::to_vec(&members)?;
            write_private(&path, &text)?;
        }
        Ok(())
    }

    pub(super) fn remembered_members(&self) -> Result<Vec<Member>, TaskError> {
        let path = self.root.path(state::PATH).join(RECORD);
        match fs::read(&path).and_then(|text| Ok(serde_json::from_slice(&text)?)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            members => members.map_err(|error| {
                TaskError(format!(
                    "cannot read the cluster's servers from {}: {error}; delete it, \
                     and before a restore make sure that k3s is stopped on all of them",
                    path.display()
                ))
            }),
        }
    }

    /// `None` if the local etcd does not respond.
    async fn live_members(&self) -> Option<Vec<Member>> {
        let url = self.datastore.own_member().client_urls.pop()?;
        let etcd = Etcd::of_node(self.root).ok()?;
        let members = tokio::time::timeout(LOCAL_TIMEOUT, etcd.members(&url));
        members.await.ok()?.ok()
    }

    /// The members that the local etcd or its database names. A damaged one names none.
    pub(super) async fn local_members(&self) -> Vec<Member> {
        let live = self.live_members().await;
        live.unwrap_or_else(|| self.datastore.stored_members().unwrap_or_default())
    }

    /// The members of the current datastore's cluster, if it has started.
    pub(super) async fn members_of_datastore(&self) -> Result<Vec<Member>, TaskError> {
        let own = self.datastore.own_member().name;
        if own.is_empty() {
            return Ok(Vec::new());
        }
        let has_own = |members: &Vec<Member>| members.iter().any(|member| member.name == own);
        let remembered = self.remembered_members()?;
        if has_own(&remembered) {
            return Ok(remembered);
        }
        Ok(Some(self.local_members().await)
            .filter(has_own)
            .unwrap_or_default())
    }

    /// A client for this server's etcd member, and its URL. `None` if k3s has no such member.
    pub(super) fn local_etcd(&self) -> Result<Option<(Etcd, String)>, TaskError> {
        let Some(url) = self.datastore.client_url()? else {
            return Ok(None);
        };
        Ok(Some((Etcd::of_node(self.root)?, url)))
    }

    /// Whether other voters exist, and too few of them respond to have a quorum without this
    /// server.
    pub(super) async fn others_need_vote(&self) -> Result<bool, TaskError> {
        let own = self.datastore.own_member().name;
        let mut others = self.local_members().await;
        others
            .retain(|member| !member.is_learner && member.name != own && !member.is_of(self.name));
        if others.is_empty() {
            return Ok(false);
        }
        let etcd = Etcd::of_node(self.root)?;
        let probes = others
            .iter()
            .map(|member| etcd.quorum(std::slice::from_ref(member)));
        let responding = join_all(probes).await.iter().flatten().count();
        Ok(2 * responding <= others.len() + 1)
    }

    /// The member list from another server, if one serves this node's cluster with a quorum.
    pub(super) async fn serving_peers(
        &self,
        log: LogSink<'_>,
    ) -> Result<Option<Quorum>, TaskError> {
        let k3s = self.k3s;
        let own = self.datastore.own_member();
        let is_other = |it: &Member| !it.is_of(self.name) && it.name != own.name;
        let mut known = [self.remembered_members()?, self.local_members().await].concat();
        known.retain(is_other);

        // The server that this one has joined knows the current members. With the token, any server
        // replaces a lost CA.
        let mut etcd = Etcd::of_node(self.root);
        let settings = self.service.settings().await?;
        let mut servers: Vec<_> = settings.text("server").into_iter().collect();
        if etcd.is_err() {
            servers.extend(self.server_urls(&known));
        }
        let token = k3s.token_with(&settings).unwrap_or_default();
        for url in servers {
            if let Ok(server) = Supervisor::remote(&url, &token, "").await {
                if let Ok(members) = server.etcd_members().await {
                    known.extend(members.into_iter().filter(is_other));
                }
                if etcd.is_err()
                    && let Ok(fetched) = server.etcd().await
                {
                    etcd = Ok(fetched);
                }
            }
        }
        if known.is_empty() {
            return Ok(None);
        }
        let quorum = async {
            let etcd = etcd?;
            match etcd.quorum(&known).await {
                // If only their client ports are blocked, the local member still has their votes.
                Err(error) => etcd
                    .quorum(std::slice::from_ref(&own))
                    .await
                    .map_err(|_| error),
                quorum => quorum,
            }
        };
        let quorum = quorum
            .await
            .inspect_err(|error| log(&format!("no other server serves the cluster: {error}")));
        Ok(quorum.ok().filter(|quorum| {
            quorum
                .members
                .iter()
                .any(|member| is_other(member) && !member.is_learner)
        }))
    }

    /// The name of another server that would go on serving the cluster after a reset here.
    pub(in crate::host) async fn running_peer(
        &self,
        log: LogSink<'_>,
    ) -> Result<Option<String>, TaskError> {
        Ok(match self.serving_peers(log).await? {
            Some(Quorum { url, members }) => {
                let others = members
                    .iter()
                    .filter(|it| !it.is_of(self.name) && !it.is_learner);
                let responder = others.max_by_key(|it| it.client_urls.contains(&url));
                responder.map(|it| it.node().to_owned())
            }
            // These cannot serve while etcd is down.
            None if self.service.is_k3s_ready().await? => {
                match self.cluster.servers_without_etcd(self.name).await {
                    // k3s has stopped since the check above.
                    Err(_) if !self.service.is_k3s_ready().await? => None,
                    servers => servers?.pop(),
                }
            }
            None => None,
        })
    }

    /// Fails if a reset would split the cluster in two.
    pub(super) async fn ensure_no_peer_serves(&self, log: LogSink<'_>) -> Result<(), TaskError> {
        let Some(other) = self.running_peer(log).await? else {
            return Ok(());
        };
        Err(TaskError(format!(
            "k3s still runs on {other}: stop it there first, disable it and end its pods, or send server.rejoin to repair only this server"
        )))
    }

    /// The URLs of k3s on the other members.
    pub(super) fn server_urls(&self, members: &[Member]) -> Vec<String> {
        let configured = || self.k3s.merged().text("https-listen-port")?.parse().ok();
        let port = self
            .k3s
            .supervisor_port()
            .or_else(configured)
            .unwrap_or(DEFAULT_API_PORT);
        let others = members.iter().filter(|it| !it.is_of(self.name));
        others.filter_map(|it| it.server_url(port)).collect()
    }

    /// Fails if etcd has a member of a node that is gone. A new server of that name could not join.
    pub(in crate::host) async fn confirm_no_etcd_member(
        &self,
        node: &NodeName,
    ) -> Result<(), TaskError> {
        if !self.k3s.data_path(DATA).join("etcd").exists() {
            return Ok(());
        }
        match Supervisor::local(self.k3s)?.etcd_member(node).await? {
            None => Ok(()),
            Some(member) => Err(TaskError(format!(
                "the Node is gone, but etcd still has its member {member}; remove that with `etcdctl member remove`"
            ))),
        }
    }
}
