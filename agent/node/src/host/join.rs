//! Joining another server's cluster, at the enrollment or by `server.rejoin` (OP-12).
//!
//! k3s refuses to join if a critical setting differs, and the agent sets two of them. Clusters enrolled by version 0.1.0 have
//! `secrets-encryption` off, and `disable: servicelb` follows the ingress mode only after a restart.

use agent_drive::crash_point;
use protocol::id::OperationId;
use protocol::pbx::operation::ServerRejoinParams;
use protocol::seal::Secret;
use protocol::text::mask_url;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::cluster::Cluster;
use super::datastore::LogSink;
use super::k3s::ENCRYPTION;
use super::supervisor::{Supervisor, SupervisorError};
use super::{Node, TaskError, task_error};

/// The settings with which a server must start in order to join.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) struct JoinPlan {
    pub(super) encrypts_secrets: bool,
    /// `None` if k3s does not compare it.
    pub(super) disables_servicelb: Option<bool>,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum JoinError {
    #[error(transparent)]
    Supervisor(#[from] SupervisorError),
    #[error("{0} is this server itself; name another server of the cluster")]
    OwnServer(String),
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
    ) -> Result<(Supervisor, JoinPlan), JoinError> {
        let target = Supervisor::remote(url, token, agent_token).await?;
        let has_key = target.stored_keys().await?.is_some();
        let plan = match target.settings(agent_token).await? {
            Some(it) if it.node == self.0.name.as_str() => Err(JoinError::OwnServer(mask_url(url))),
            Some(it) if it.encrypts_secrets && !has_key => {
                Err(JoinError::UnsharedKey(mask_url(url)))
            }
            settings => Ok(JoinPlan {
                encrypts_secrets: settings.as_ref().map_or(has_key, |it| it.encrypts_secrets),
                disables_servicelb: settings.map(|it| it.disables_servicelb),
            }),
        }?;
        Ok((target, plan))
    }

    /// Checks the target, removes this server's etcd member and stops k3s.
    pub(super) async fn stop_for_rejoin(
        &self,
        operation: &OperationId,
        params: &ServerRejoinParams,
        log: LogSink<'_>,
    ) -> Result<(), TaskError> {
        let (target, plan) = self.plan_rejoin(params).await?;
        // The old member would make k3s reject the rejoin as a duplicate. It is removed before k3s stops, because a cluster
        // of two needs this server for its quorum.
        let member = target.etcd_member(&self.0.name).await?;
        let peer = Cluster::peer(&self.0.root, params.server_url.parse()?);
        if let Some(member) = &member {
            let unremovable = |cause: String| {
                TaskError(format!(
                    "cannot remove this server's old etcd member {member}: {cause}; stop k3s here, and send node.forget \
                     for it to another server"
                ))
            };
            match peer.etcd_member(&self.0.name).await {
                Ok(Some(named)) if named == *member => {}
                Ok(_) => return Err(unremovable("its Node does not name it".to_owned())),
                Err(error) if error.is_untrusted() => return Err(unremovable(error.summary())),
                Err(error) => return Err(error.into()),
            }
        }

        let mut stop = self.prepare_stop(operation).await?;
        stop.join = Some(plan);
        stop.left_etcd |= member.is_some();
        self.store_stop(&stop)?;
        if let Some(member) = member {
            log(&format!("removing etcd member {member}"));
            let requested = peer.remove_etcd_member(&self.0.name, member.clone()).await;
            // The member list decides: the request can fail although k3s acts on it, and the reverse.
            match (target.etcd_member(&self.0.name).await, requested) {
                (Ok(None), _) | (Err(_), Ok(())) => {}
                (Err(_), Err(error)) => {
                    self.forget_stop()?;
                    return Err(error.into());
                }
                (Ok(Some(_)), requested) => {
                    self.forget_stop()?;
                    requested?;
                    return Err(TaskError(format!(
                        "k3s did not remove the etcd member {member}; remove it with etcdctl"
                    )));
                }
            }
        }
        self.stop_k3s().await
    }

    /// Needs no network, because the etcd member may be gone by now, and a failure could then not be undone.
    pub(super) async fn clear_datastore(
        &self,
        operation: &OperationId,
        params: &ServerRejoinParams,
    ) -> Result<(), TaskError> {
        let plan = match self.prepare_stop(operation).await?.join {
            Some(plan) => plan,
            // An earlier agent version began this rejoin.
            None => self.plan_rejoin(params).await?.1,
        };
        // A reboot may have started k3s again.
        self.stop_k3s().await?;
        self.0.k3s.skip_all_manifests()?;
        if let Some(is_disabled) = plan.disables_servicelb {
            self.0.k3s.adopt_servicelb(is_disabled)?;
        }
        // The order matters: if a reboot starts k3s in between, it must not create a cluster of its own.
        let token = self.join_token(params)?;
        (self.0.k3s).set_membership(&join_settings(params, &token, plan))?;
        crash_point!("rejoin.configured");
        Ok(self.0.datastore.set_aside(operation)?)
    }

    async fn plan_rejoin(
        &self,
        params: &ServerRejoinParams,
    ) -> Result<(Supervisor, JoinPlan), TaskError> {
        let token = self.join_token(params)?;
        let settings = self.0.k3s.settings();
        let agent_token = settings.get("agent-token").and_then(Value::as_str);
        let (target, plan) = self
            .plan_join(
                &params.server_url,
                token.expose_text().unwrap_or_default(),
                agent_token.unwrap_or_default(),
            )
            .await?;
        (self.0.k3s).check_membership(&join_settings(params, &token, plan))?;
        Ok((target, plan))
    }

    fn join_token(&self, params: &ServerRejoinParams) -> Result<Secret, TaskError> {
        let token = self.records().open_sealed(&params.token);
        token.ok_or_else(|| task_error("the token cannot be decrypted"))
    }
}

fn join_settings(
    params: &ServerRejoinParams,
    token: &Secret,
    plan: JoinPlan,
) -> [(&'static str, Value); 4] {
    [
        ("server", params.server_url.as_str().into()),
        ("cluster-init", false.into()),
        (ENCRYPTION, plan.encrypts_secrets.into()),
        ("token", token.expose_text().unwrap_or_default().into()),
    ]
}
