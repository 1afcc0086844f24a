//! The checks before joining another server's cluster, at the enrollment or by `server.rejoin`
//! (OP-12).
//!
//! k3s refuses to join if a critical setting differs, and the agent sets two of them. Clusters
//! enrolled by version 0.1.0 have `secrets-encryption` off, and `disable: servicelb` follows the
//! ingress mode only after a restart.

use protocol::id::NodeName;
use protocol::text::mask_url;
use serde::{Deserialize, Serialize};

use super::files::{InvalidToken, Token};
use super::supervisor::{ServerSettings, Supervisor, SupervisorError};

/// The connections after which a URL that leads only to this server is not a load balancer.
const CONNECTIONS_MAX: u32 = 16;

/// The settings with which a server must start in order to join.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(in crate::host) struct JoinPlan {
    pub(in crate::host) encrypts_secrets: bool,
    /// `None` if k3s does not compare it.
    pub(in crate::host) disables_servicelb: Option<bool>,
}

/// A server that would let this one join.
pub(in crate::host) struct JoinTarget {
    pub(in crate::host) supervisor: Supervisor,
    pub(in crate::host) settings: Option<ServerSettings>,
    pub(in crate::host) plan: JoinPlan,
}

#[derive(Debug, thiserror::Error)]
pub(in crate::host) enum JoinError {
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

/// Checks that the server at `url` would let this one join, without changing either.
pub(in crate::host) async fn plan_join(
    name: &NodeName,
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
        settings.as_ref().is_some_and(|it| it.node == name.as_str())
    };
    for _ in 1..CONNECTIONS_MAX {
        if !is_own(&settings) {
            break;
        }
        supervisor = supervisor.reconnect()?;
        settings = supervisor.settings(agent_token).await?;
    }
    let (keys, passwords) = supervisor.bootstrap().await?;
    let url = mask_url(url);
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
