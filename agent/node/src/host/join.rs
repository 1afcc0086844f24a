//! Joining another server's cluster, at the enrollment or by `server.rejoin` (OP-12).
//!
//! k3s refuses to join if a critical setting differs, and the agent sets two of them. Clusters enrolled by version 0.1.0 have
//! `secrets-encryption` off, and `disable: servicelb` follows the ingress mode only after a restart.

use agent_core::pbx::k3s::token_hash;
use agent_drive::crash_point;
use protocol::id::OperationId;
use protocol::pbx::operation::ServerRejoinParams;
use protocol::text::mask_url;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use zeroize::Zeroizing;

use super::cluster::Cluster;
use super::compatibility::differences;
use super::datastore::LogSink;
use super::k3s::{ENCRYPTION, InvalidToken, Token};
use super::supervisor::{ServerSettings, Supervisor, SupervisorError};
use super::{Node, TaskError, task_error};

/// The connections after which a URL that leads only to this server is not a load balancer.
const CONNECTIONS_MAX: u32 = 16;
const DEFAULT_PORT: u16 = 6443;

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
        // The old member would make k3s reject the rejoin as a duplicate. It is removed before k3s stops, because a cluster
        // of two needs this server for its quorum.
        let members = target.etcd_members().await?.into_iter();
        let (own, others): (Vec<_>, Vec<_>) = members.partition(|it| it.is_of(&self.0.name));
        let member = own.into_iter().next().map(|it| it.name);
        let peer = Cluster::peer(&self.0.root, params.server_url.parse()?);
        if let Some(member) = &member {
            self.check_removable(member, &peer, params).await?;
        }

        let mut checkpoint = self.checkpoint(operation).await?;
        let port = self.0.k3s.supervisor_port().unwrap_or(DEFAULT_PORT);
        checkpoint.join = Some(plan);
        checkpoint.left_etcd |= member.is_some();
        checkpoint.servers = vec![params.server_url.clone()];
        (checkpoint.servers).extend(others.iter().filter_map(|it| it.server_url(port)));
        self.store_checkpoint(&checkpoint)?;
        if let Some(member) = member {
            log(&format!("removing etcd member {member}"));
            let requested = peer.remove_etcd_member(&self.0.name, member.clone()).await;
            // The member list decides: the request can fail although k3s acts on it, and the reverse.
            match target.etcd_member(&self.0.name).await {
                Ok(None) => {}
                Err(_) => requested?,
                Ok(Some(_)) => {
                    requested?;
                    return Err(TaskError(format!(
                        "k3s did not remove the etcd member {member}; remove it with etcdctl"
                    )));
                }
            }
        }
        self.stop_k3s().await
    }

    /// Checks that this server's member can be removed, and that the server could return afterwards.
    async fn check_removable(
        &self,
        member: &str,
        peer: &Cluster,
        params: &ServerRejoinParams,
    ) -> Result<(), TaskError> {
        let unremovable = |cause: String| {
            TaskError(format!(
                "cannot remove this server's old etcd member {member}: {cause}; stop k3s here, and send node.forget for it to \
                 another server"
            ))
        };
        match peer.etcd_member(&self.0.name).await {
            Ok(Some(named)) if named == member => {}
            Ok(_) => return Err(unremovable("its Node does not name it".to_owned())),
            Err(error) if error.is_untrusted() => return Err(unremovable(error.summary())),
            Err(error) => return Err(error.into()),
        }
        // Only the server that rotated the token has the new one in its files, but every running member has it in etcd.
        if self.is_k3s_ready().await
            && self.0.datastore.member().as_deref() == Some(member)
            && let Some(hash) = self.0.datastore.token_hash().await
            && hash != token_hash(&self.join_token(params)?)
        {
            return Err(JoinError::RotatedToken(mask_url(&params.server_url)).into());
        }
        Ok(())
    }

    /// Needs no network, because the etcd member may be gone by now.
    pub(super) async fn clear_datastore(
        &self,
        operation: &OperationId,
        params: &ServerRejoinParams,
    ) -> Result<(), TaskError> {
        let plan = match self.checkpoint(operation).await?.join {
            Some(plan) => plan,
            // An earlier agent version began this rejoin.
            None => self.plan_rejoin(params).await?.plan,
        };
        let (k3s, datastore) = (&self.0.k3s, &self.0.datastore);
        // A reboot may have started k3s again.
        self.stop_k3s().await?;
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
        let target = self.plan_join(url, &token, &k3s.agent_token()).await?;
        k3s.check_membership(&join_settings(params, target.plan))?;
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
