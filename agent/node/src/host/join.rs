//! Joining another server's cluster, at the enrollment or by `server.rejoin` (OP-12).
//!
//! k3s refuses to join if a critical setting differs, and the agent sets two of them. Clusters enrolled by version 0.1.0 have
//! `secrets-encryption` off, and `disable: servicelb` follows the ingress mode only after a restart.

use agent_drive::crash_point;
use protocol::id::OperationId;
use protocol::pbx::operation::ServerRejoinParams;
use protocol::text::mask_url;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use zeroize::Zeroizing;

use super::compatibility::differences;
use super::datastore::LogSink;
use super::etcd::{Etcd, Member, Quorum};
use super::k3s::{ENCRYPTION, InvalidToken, Token};
use super::leave::remove_old_member;
use super::supervisor::{ServerSettings, Supervisor, SupervisorError};
use super::{Node, TaskError, task_error};

/// The connections after which a URL that leads only to this server is not a load balancer.
const CONNECTIONS_MAX: u32 = 16;

/// The settings with which a server must start in order to join.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) struct JoinPlan {
    pub(super) encrypts_secrets: bool,
    /// `None` if k3s does not compare it.
    pub(super) disables_servicelb: Option<bool>,
}

/// A server that would let this one join.
pub(super) struct JoinTarget {
    supervisor: Supervisor,
    settings: Option<ServerSettings>,
    pub(super) plan: JoinPlan,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum JoinError {
    #[error(transparent)]
    Supervisor(#[from] SupervisorError),
    #[error(transparent)]
    InvalidToken(#[from] InvalidToken),
    #[error(
        "{0} is this server itself, or always forwards to it; name another server of the cluster"
    )]
    OwnServer(String),
    #[error(
        "the `token` was rotated, although {0} accepts it until it restarts; restart k3s there with the new token, and use that"
    )]
    RotatedToken(String),
    #[error(
        "the cluster of {0} has another `agent-token`, and k3s would fail at its second start; set it in k3s's configuration to \
         the password of `node` in that server's /var/lib/rancher/k3s/server/cred/passwd"
    )]
    ForeignAgentToken(String),
    #[error(
        "{0} encrypts Secrets with a key that it cannot give to other servers; run `k3s secrets-encrypt rotate-keys` there first"
    )]
    UnsharedKey(String),
}

impl Node<'_> {
    /// Checks that the server at `url` would let this one join, without changing either.
    pub(super) async fn plan_join(
        &self,
        url: &str,
        token: &str,
        agent_token: &str,
    ) -> Result<JoinTarget, JoinError> {
        Token::check("token", token)?;
        if !agent_token.is_empty() {
            Token::check("agent-token", agent_token)?;
        }
        let mut supervisor = Supervisor::remote(url, token, agent_token).await?;
        let mut settings = supervisor.settings(agent_token).await?;
        let is_own = |settings: &Option<ServerSettings>| {
            (settings.as_ref()).is_some_and(|it| it.node == self.0.name.as_str())
        };
        for _ in 1..CONNECTIONS_MAX {
            if !is_own(&settings) {
                break;
            }
            supervisor = supervisor.reconnect()?;
            settings = supervisor.settings(agent_token).await?;
        }
        let ((keys, passwords), url) = (supervisor.bootstrap().await?, mask_url(url));
        let encrypts = settings.as_ref().map(|it| it.is_on("EncryptSecrets"));
        let plan = JoinPlan {
            encrypts_secrets: encrypts.unwrap_or(keys.is_some()),
            disables_servicelb: settings.as_ref().map(|it| it.is_on("DisableServiceLB")),
        };
        if is_own(&settings) {
            Err(JoinError::OwnServer(url))
        } else if passwords.rejects_token(token) {
            Err(JoinError::RotatedToken(url))
        } else if passwords.rejects_agent_token(token, agent_token) {
            Err(JoinError::ForeignAgentToken(url))
        } else if plan.encrypts_secrets && keys.is_none() {
            Err(JoinError::UnsharedKey(url))
        } else {
            Ok(JoinTarget {
                supervisor,
                settings,
                plan,
            })
        }
    }

    /// Checks the target, removes this server's etcd member and stops k3s.
    pub(super) async fn stop_for_rejoin(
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
        let (etcd, members) = self.check_datastore_of(&target, params).await?;
        let own_etcd = Etcd::of_node(&self.0.root).ok();
        let is_related = own_etcd
            .as_ref()
            .is_some_and(|it| it.shares_authority(&etcd));
        let own_of = |members: &[Member]| members.iter().find(|it| it.is_of(&self.0.name)).cloned();
        let mut servers = [vec![params.server_url.clone()], self.server_urls(&members)].concat();
        let mut changes_cluster = false;
        let old = if let Some(member) = own_of(&members) {
            // k3s would reject the rejoin as a duplicate.
            if !is_related && !self.remembered_members()?.contains(&member) {
                return Err(TaskError(format!(
                    "cannot remove the etcd member {}, which has this server's name but other certificates; if its server is gone, \
                     send node.forget for it to another server",
                    member.name
                )));
            }
            Some((etcd, member, members.clone()))
        } else if let Some(own_etcd) = own_etcd.filter(|_| !is_related)
            && let Some(home) = self.serving_peers(log).await?
            && let Some(member) = own_of(&home.members)
        {
            // The cluster that the server leaves would keep counting its vote. One that a restore has replaced does not matter.
            (servers, changes_cluster) = (self.server_urls(&home.members), true);
            Some((own_etcd, member, home.members))
        } else {
            None
        };

        let mut checkpoint = self.checkpoint(operation).await?;
        // A repeated attempt no longer finds the member that it has removed.
        if old.is_some() || !checkpoint.left_etcd {
            (checkpoint.servers, checkpoint.changes_cluster) = (servers, changes_cluster);
        }
        checkpoint.left_etcd |= old.is_some();
        (checkpoint.join, checkpoint.members) = (Some(plan), members);
        checkpoint.members.retain(|it| !it.is_of(&self.0.name));
        self.store_checkpoint(&checkpoint)?;
        // The member is removed before k3s stops, because a cluster of two needs its vote for that.
        if let Some((etcd, member, members)) = old {
            log(&format!("removing etcd member {}", member.name));
            remove_old_member(&etcd, &member, &members).await?;
        }
        self.stop_k3s().await
    }

    /// Checks the token against the target's etcd, because after a rotation each server accepts the old one until it restarts.
    /// Returns that etcd and its members.
    async fn check_datastore_of(
        &self,
        target: &Supervisor,
        params: &ServerRejoinParams,
    ) -> Result<(Etcd, Vec<Member>), TaskError> {
        let (etcd, mut others) = (target.etcd().await?, target.etcd_members().await?);
        others.retain(|it| !it.is_of(&self.0.name));
        let Quorum { url, members } = (etcd.quorum(&others).await).map_err(|error| {
            TaskError(format!(
                "{error}; a joining server needs etcd's client and peer ports"
            ))
        })?;
        if !etcd.accepts_token(&url, &self.join_token(params)?).await? {
            return Err(JoinError::RotatedToken(mask_url(&params.server_url)).into());
        }
        self.0
            .datastore
            .check_space(etcd.database_bytes(&url).await?)?;
        Ok((etcd, members))
    }

    /// Does not check the target again, because the etcd member may be gone by now.
    pub(super) async fn clear_datastore(
        &self,
        operation: &OperationId,
        params: &ServerRejoinParams,
        log: LogSink<'_>,
    ) -> Result<(), TaskError> {
        let checkpoint = self.checkpoint(operation).await?;
        let plan = match checkpoint.join {
            Some(plan) => plan,
            // An earlier agent version began this rejoin.
            None => self.plan_rejoin(params).await?.plan,
        };
        let (k3s, datastore) = (&self.0.k3s, &self.0.datastore);
        // A reboot may have started k3s again.
        self.stop_k3s().await?;
        // A k3s whose member was removed joins again by itself.
        if checkpoint.data != datastore.id() && datastore.may_vote() {
            if let Some(cause) = self.leave_cluster(&checkpoint.members, log).await? {
                return Err(TaskError(format!(
                    "k3s has restarted and joined by itself, and cannot leave: {cause}"
                )));
            }
            self.0.units.enable(super::k3s::UNIT).await?;
        }
        datastore.save_credentials(operation)?;
        k3s.skip_all_manifests()?;
        if let Some(is_disabled) = plan.disables_servicelb {
            k3s.adopt_servicelb(is_disabled)?;
        }
        // The order matters: if a reboot starts k3s in between, it must not create a cluster of its own.
        k3s.set_membership(&join_settings(params, plan))?;
        k3s.set_token(&self.join_token(params)?)?;
        crash_point!("rejoin.configured");
        Ok(datastore.set_aside(operation)?)
    }

    async fn plan_rejoin(&self, params: &ServerRejoinParams) -> Result<JoinTarget, TaskError> {
        let (k3s, token, url) = (&self.0.k3s, self.join_token(params)?, &params.server_url);
        let agent_token = k3s.token_in(&self.with_command_line(k3s.merged()).await?, "agent-token");
        let target = self
            .plan_join(url, &token, &agent_token.unwrap_or_default())
            .await?;
        let mut settings = join_settings(params, target.plan).to_vec();
        k3s.check_membership(&settings)?;
        settings.push(("token", token.as_str().into()));
        self.check_overrides(&settings).await?;
        k3s.needs_token(&token)?;
        let Some(cluster) = &target.settings else {
            return Ok(target);
        };
        let mut own = k3s.merged();
        let is_disabled = target.plan.disables_servicelb == Some(true);
        own.set("disable", if is_disabled { "servicelb" } else { "" });
        own.set(ENCRYPTION, target.plan.encrypts_secrets);
        match differences(&self.with_command_line(own).await?, &cluster.fields).join(", ") {
            found if found.is_empty() => Ok(target),
            found => Err(TaskError(format!(
                "k3s would refuse to join {}, because {found}; change this server's k3s configuration",
                mask_url(url)
            ))),
        }
    }

    fn join_token(&self, params: &ServerRejoinParams) -> Result<Zeroizing<String>, TaskError> {
        let token = self.records().open_sealed(&params.token);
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
