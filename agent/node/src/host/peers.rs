//! Remembers the other servers of the cluster, and finds out whether they serve it while the local k3s is down (OP-3).

use std::time::Duration;
use std::{fs, io};

use agent_drive::files::{Durability, replace};

use super::datastore::LogSink;
use super::etcd::{Etcd, Member, Quorum};
use super::supervisor::Supervisor;
use super::{Node, TaskError, file_error};

const RECORD: &str = "etcd-members.json";
/// Short, because the request delays a sync.
const LOCAL_TIMEOUT: Duration = Duration::from_secs(3);

impl Node<'_> {
    /// Stores the member list of the local etcd, unless an operation may still undo it.
    pub(super) async fn remember_members(&self) -> Result<(), TaskError> {
        if let Some(members) = self.live_members().await
            && self.stored_checkpoint()?.is_none()
            && !self.remembered_members().is_ok_and(|it| it == members)
        {
            let (path, text) = (
                self.0.state_dir.path().join(RECORD),
                serde_json::to_vec(&members)?,
            );
            replace(&path, 0o600, &text, Durability::PowerLoss)
                .map_err(|error| file_error(&path, &error))?;
        }
        Ok(())
    }

    pub(super) fn remembered_members(&self) -> Result<Vec<Member>, TaskError> {
        let path = self.0.state_dir.path().join(RECORD);
        match fs::read(&path).and_then(|text| Ok(serde_json::from_slice(&text)?)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            members => members.map_err(|error| {
                TaskError(format!(
                    "cannot read the cluster's servers from {}: {error}; delete it, and before a restore make sure that k3s is \
                     stopped on all of them",
                    path.display()
                ))
            }),
        }
    }

    /// `None` if the local etcd does not respond.
    async fn live_members(&self) -> Option<Vec<Member>> {
        let url = self.0.datastore.own_member().client_urls.pop()?;
        let etcd = Etcd::of_node(&self.0.root).ok()?;
        let members = tokio::time::timeout(LOCAL_TIMEOUT, etcd.members(&url));
        members.await.ok()?.ok()
    }

    /// The members that the local etcd or its database names. A damaged one names none.
    pub(super) async fn local_members(&self) -> Vec<Member> {
        let live = self.live_members().await;
        live.unwrap_or_else(|| self.0.datastore.stored_members().unwrap_or_default())
    }

    /// The member list from another server, if one serves this node's cluster with a quorum.
    pub(super) async fn serving_peers(
        &self,
        log: LogSink<'_>,
    ) -> Result<Option<Quorum>, TaskError> {
        let (k3s, own) = (&self.0.k3s, self.0.datastore.own_member());
        let is_other = |it: &Member| !it.is_of(&self.0.name) && it.name != own.name;
        let mut known = [self.remembered_members()?, self.local_members().await].concat();
        known.retain(is_other);

        // The server that this one has joined knows the current members. With the token, any server replaces a lost CA.
        let mut etcd = Etcd::of_node(&self.0.root);
        let settings = self.with_command_line(k3s.merged()).await?;
        let mut servers = Vec::from_iter(settings.text("server"));
        if etcd.is_err() {
            servers.extend(self.server_urls(&known));
        }
        let token = k3s.token_with(&settings).unwrap_or_default();
        for url in servers {
            if let Ok(server) = Supervisor::remote(&url, &token, "").await {
                known.extend(
                    server
                        .etcd_members()
                        .await
                        .into_iter()
                        .flatten()
                        .filter(is_other),
                );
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
        let quorum = (quorum.await)
            .inspect_err(|error| log(&format!("no other server serves the cluster: {error}")));
        Ok((quorum.ok()).filter(|it| it.members.iter().any(|it| is_other(it) && !it.is_learner)))
    }

    /// Fails if a reset would split the cluster in two.
    pub(super) async fn ensure_no_peer_serves(&self, log: LogSink<'_>) -> Result<(), TaskError> {
        let running = match self.serving_peers(log).await? {
            Some(Quorum { url, members }) => {
                let others = members
                    .iter()
                    .filter(|it| !it.is_of(&self.0.name) && !it.is_learner);
                let responder = others.max_by_key(|it| it.client_urls.contains(&url));
                responder.map(|it| it.node().to_owned())
            }
            // These cannot serve while etcd is down.
            None if self.is_k3s_ready().await => self
                .0
                .cluster
                .servers_without_etcd(&self.0.name)
                .await?
                .pop(),
            None => None,
        };
        running.map_or(Ok(()), |other| {
            Err(TaskError(format!(
                "k3s still runs on {other}: stop it there first, or send server.rejoin to repair only this server"
            )))
        })
    }

    /// The URLs of k3s on the other members.
    pub(super) fn server_urls(&self, members: &[Member]) -> Vec<String> {
        let configured = || self.0.k3s.merged().text("https-listen-port")?.parse().ok();
        let port = self
            .0
            .k3s
            .supervisor_port()
            .or_else(configured)
            .unwrap_or(6443);
        let others = members.iter().filter(|it| !it.is_of(&self.0.name));
        others.filter_map(|it| it.server_url(port)).collect()
    }
}
