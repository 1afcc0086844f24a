//! The tasks of `server.rejoin` that check the target and clear the datastore (OP-12).
//!
//! `server_url` is rejected if 16 connections out of 16 lead to this server, so a load balancer may
//! include it. A server that joins another cluster first leaves its own, unless that has no quorum
//! or the other is a restored copy of it.

use agent_drive::crash_point;
use agent_drive::files::Root;
use protocol::id::{NodeName, OperationId};
use protocol::pbx::operation::ServerRejoinParams;
use protocol::text::mask_url;
use serde_json::Value;
use zeroize::Zeroizing;

use super::checkpoint::Checkpoints;
use super::leave::{MemberRemoval, remove_old_member};
use super::peers::Peers;
use super::saved_nodes::SavedNodes;
use crate::host::credentials::SecretSource;
use crate::host::k3s::compatibility::differences;
use crate::host::k3s::datastore::Datastore;
use crate::host::k3s::etcd::{Etcd, Member, Quorum};
use crate::host::k3s::join::{JoinError, JoinPlan, JoinTarget, plan_join};
use crate::host::k3s::portal_tokens::PortalTokens;
use crate::host::k3s::service::Service;
use crate::host::k3s::supervisor::Supervisor;
use crate::host::k3s::{self, ENCRYPTION, K3sFiles};
use crate::host::task::{LogSink, TaskError, task_error};

pub(in crate::host) struct Rejoin<'a> {
    pub(in crate::host) root: &'a Root,
    pub(in crate::host) name: &'a NodeName,
    pub(in crate::host) secrets: &'a dyn SecretSource,
    pub(in crate::host) k3s: &'a K3sFiles,
    pub(in crate::host) datastore: &'a Datastore,
    pub(in crate::host) service: Service<'a>,
    pub(in crate::host) checkpoints: Checkpoints<'a>,
    pub(in crate::host) peers: Peers<'a>,
    pub(in crate::host) removal: MemberRemoval<'a>,
    pub(in crate::host) saved_nodes: SavedNodes<'a>,
}

impl Rejoin<'_> {
    /// Checks the target, removes this server's etcd member and stops k3s.
    pub(in crate::host) async fn stop_for_rejoin(
        &self,
        operation: &OperationId,
        params: &ServerRejoinParams,
        log: LogSink<'_>,
    ) -> Result<(), TaskError> {
        let JoinTarget {
            supervisor: target,
            plan,
            ..
        } = self.plan_rejoin(params).await?;
        let (etcd, Quorum { url, members }) = self.check_datastore_of(&target, params).await?;
        let own_etcd = Etcd::of_node(self.root).ok();
        let is_related = own_etcd
            .as_ref()
            .is_some_and(|it| it.shares_authority(&etcd));
        let own_of = |members: &[Member]| members.iter().find(|it| it.is_of(self.name)).cloned();
        let mut servers = [
            vec![params.server_url.clone()],
            self.peers.server_urls(&members),
        ]
        .concat();
        let mut changes_cluster = false;
        let old = if let Some(member) = own_of(&members) {
            // k3s would reject the rejoin as a duplicate.
            if !is_related && !self.peers.remembered_members()?.contains(&member) {
                return Err(TaskError(format!(
                    "cannot remove the etcd member {}, which has this server's name but other certificates; if its server is gone, \
                     send node.forget for it to another server",
                    member.name
                )));
            }
            self.saved_nodes.discard(&etcd, &url).await?;
            Some((&etcd, member, members.clone()))
        } else if let Some(own_etcd) = own_etcd.as_ref().filter(|_| !is_related)
            && let Some(home) = self.peers.serving_peers(log).await?
            && let Some(member) = own_of(&home.members)
        {
            // The cluster that the server leaves would keep counting its vote. One that a restore
            // has replaced does not matter.
            servers = self.peers.server_urls(&home.members);
            changes_cluster = true;
            Some((own_etcd, member, home.members))
        } else {
            None
        };

        self.datastore.ensure_directory()?;
        let mut checkpoint = self.checkpoints.record(operation).await?;
        // A repeated attempt no longer finds the member that it has removed.
        if old.is_some() || !checkpoint.left_etcd {
            checkpoint.servers = servers;
            checkpoint.changes_cluster = changes_cluster;
        }
        checkpoint.left_etcd |= old.is_some();
        checkpoint.join = Some(plan);
        checkpoint.members = members;
        checkpoint.members.retain(|it| !it.is_of(self.name));
        self.checkpoints.store(&checkpoint)?;
        // The member is removed before k3s stops, because a cluster of two needs its vote for that.
        if let Some((etcd, member, members)) = old {
            log(&format!("removing etcd member {}", member.name));
            remove_old_member(etcd, &member, &members).await?;
        }
        // Only a restored copy of this server's cluster accepts its kubeconfig.
        if is_related {
            self.saved_nodes
                .recreate(&etcd, &url, &params.server_url, log)
                .await;
        }
        self.service.stop_k3s().await
    }

    /// Checks the token against the target's etcd, because after a rotation each server accepts the
    /// old one until it restarts. Returns that etcd and its members.
    async fn check_datastore_of(
        &self,
        target: &Supervisor,
        params: &ServerRejoinParams,
    ) -> Result<(Etcd, Quorum), TaskError> {
        let etcd = target.etcd().await?;
        let mut others = target.etcd_members().await?;
        others.retain(|it| !it.is_of(self.name));
        let Quorum { url, members } = etcd.quorum(&others).await.map_err(|error| {
            TaskError(format!(
                "{error}; a joining server needs etcd's client and peer ports"
            ))
        })?;
        if !etcd.accepts_token(&url, &self.join_token(params)?).await? {
            return Err(JoinError::RotatedToken(mask_url(&params.server_url)).into());
        }
        self.datastore
            .check_space(etcd.database_bytes(&url).await?)?;
        Ok((etcd, Quorum { url, members }))
    }

    /// Does not check the target again, because the etcd member may be gone by now.
    pub(in crate::host) async fn clear_datastore(
        &self,
        operation: &OperationId,
        params: &ServerRejoinParams,
        log: LogSink<'_>,
    ) -> Result<(), TaskError> {
        let checkpoint = self.checkpoints.record(operation).await?;
        let plan = match checkpoint.join {
            Some(plan) => plan,
            // An earlier agent version began this rejoin.
            None => self.plan_rejoin(params).await?.plan,
        };
        let k3s = self.k3s;
        let datastore = self.datastore;
        // A reboot may have started k3s again.
        self.service.stop_k3s().await?;
        // A k3s whose member was removed joins again by itself.
        if checkpoint.data != datastore.id() && datastore.may_vote() {
            if let Some(cause) = self.removal.leave_cluster(&checkpoint.members, log).await? {
                return Err(TaskError(format!(
                    "k3s has restarted and joined by itself, and cannot leave: {cause}"
                )));
            }
            self.service.units.enable(k3s::UNIT).await?;
        }
        datastore.save_credentials(operation)?;
        k3s.skip_all_manifests()?;
        if let Some(is_disabled) = plan.disables_servicelb {
            k3s.adopt_servicelb(is_disabled)?;
        }
        // The order matters: if a reboot starts k3s in between, it must not create a cluster of its
        // own.
        k3s.set_membership(&join_settings(params, plan))?;
        let token = self.join_token(params)?;
        k3s.set_token(&token)?;
        if let Err(TaskError(cause)) = PortalTokens::add_if_pending(self.root, &token) {
            tracing::warn!("cannot note that the portal knows the new token: {cause}");
        }
        crash_point!("rejoin.configured");
        Ok(datastore.set_aside(operation)?)
    }

    async fn plan_rejoin(&self, params: &ServerRejoinParams) -> Result<JoinTarget, TaskError> {
        let k3s = self.k3s;
        let token = self.join_token(params)?;
        let url = &params.server_url;
        let agent_token = k3s.token_in(&self.service.settings().await?, "agent-token");
        let target = plan_join(self.name, url, &token, &agent_token.unwrap_or_default()).await?;
        let mut settings = join_settings(params, target.plan).to_vec();
        k3s.check_membership(&settings)?;
        settings.push(("token", token.as_str().into()));
        self.service.check_overrides(&settings).await?;
        k3s.needs_token(&token)?;
        let Some(cluster) = &target.settings else {
            return Ok(target);
        };
        let mut own = k3s.merged();
        let is_disabled = target.plan.disables_servicelb == Some(true);
        own.set("disable", if is_disabled { "servicelb" } else { "" });
        own.set(ENCRYPTION, target.plan.encrypts_secrets);
        let own = self.service.with_unit(own).await?;
        let found = differences(&own, &cluster.fields).join(", ");
        if found.is_empty() {
            return Ok(target);
        }
        Err(TaskError(format!(
            "k3s would refuse to join {}, because {found}; change this server's k3s configuration",
            mask_url(url)
        )))
    }

    fn join_token(&self, params: &ServerRejoinParams) -> Result<Zeroizing<String>, TaskError> {
        let token = self.secrets.open_sealed(&params.token);
        let token = token.and_then(|it| Some(it.expose_text()?.trim().to_owned().into()));
        token.ok_or_else(|| task_error("the token cannot be decrypted"))
    }
}

fn join_settings(params: &ServerRejoinParams, plan: JoinPlan) -> [(&'static str, Value); 3] {
    [
        ("server", params.server_url.as_str().into()),
        ("cluster-init", false.into()),
        (ENCRYPTION, plan.encrypts_secrets.into()),
    ]
}
