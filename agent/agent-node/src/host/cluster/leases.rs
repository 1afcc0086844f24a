//! The Leases that coordinate servers: one for leadership (SYNC-6) and one for taking turns to
//! restart k3s (SYNC-5).

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use agent_core::limits::RESTART_TURN_MS;
use agent_core::pbx::lease::{self, LeaseCall, LeaseReply, ResourceVersion, Servers};
use k8s_openapi::api::coordination::v1::{Lease, LeaseSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use kube::ResourceExt as _;
use kube::api::ObjectMeta;
use protocol::id::NodeName;
use protocol::time::Timestamp;

use super::nodes::is_ready;
use super::{ApiError, Cluster, NAMESPACE, Result, named, post_params, with_probe_timeout};
use crate::host::support::now;

const LEADER: &str = "pbx-agent-leader";
const RESTART: &str = "pbx-agent-restart";

/// Why this server must not restart k3s now.
#[derive(Debug, thiserror::Error)]
pub(in crate::host) enum RestartObstacle {
    #[error("server {server} is not Ready")]
    PeerNotReady { server: String },
    #[error("server {server} is restarting")]
    PeerRestarting { server: String },
    /// Another server wrote the Lease first.
    #[error("another server is restarting")]
    LeaseConflict,
    #[error(transparent)]
    Api(ApiError),
}

impl Cluster {
    /// Reads or writes the leader's Lease, and reports whether the cluster has other servers.
    pub(in crate::host) async fn lease(
        &self,
        node: &NodeName,
        call: &LeaseCall,
    ) -> Result<LeaseReply> {
        let lease = match call {
            LeaseCall::Read => self.read_lease(LEADER).await?,
            LeaseCall::Write {
                holder,
                renewed_at,
                duration_ms,
                over: expected_version,
            } => {
                let spec = held_by(holder.to_string(), renewed_at.unix_ms(), *duration_ms);
                match self
                    .write_lease(LEADER, spec, expected_version.as_ref())
                    .await?
                {
                    None => return Ok(LeaseReply::Conflict),
                    written => written,
                }
            }
        };
        let servers = if self.peers(node).await?.is_empty() {
            Servers::OnlyThis
        } else {
            Servers::Several
        };
        Ok(match (call, lease.map(Arc::new)) {
            (LeaseCall::Write { .. }, Some(lease)) => LeaseReply::Written { lease, servers },
            (_, lease) => LeaseReply::Read { lease, servers },
        })
    }

    /// Takes the restart Lease, or returns why the restart must wait.
    pub(in crate::host) async fn acquire_restart_lease(
        &self,
        node: &NodeName,
    ) -> std::result::Result<(), RestartObstacle> {
        let obstacle = with_probe_timeout(async {
            let peers = self.peers(node).await?;
            if peers.is_empty() {
                return Ok(None);
            }
            if let Some(down) = peers.iter().find(|peer| !is_ready(peer)) {
                return Ok(Some(RestartObstacle::PeerNotReady {
                    server: down.name_any(),
                }));
            }
            let current = self.read_lease(RESTART).await?;
            let now_ms = now().as_millisecond();
            if let Some(lease) = &current
                && *lease.holder != *node.as_str()
                && now_ms
                    < lease
                        .renewed_at
                        .unix_ms()
                        .saturating_add_unsigned(RESTART_TURN_MS)
            {
                return Ok(Some(RestartObstacle::PeerRestarting {
                    server: lease.holder.to_string(),
                }));
            }
            self.may_hold_restart_lease.store(true, Relaxed);
            let spec = held_by(node.to_string(), now_ms, RESTART_TURN_MS);
            let written = self
                .write_lease(RESTART, spec, current.as_ref().map(|it| &it.version))
                .await?;
            Ok(written.is_none().then_some(RestartObstacle::LeaseConflict))
        });
        match obstacle.await {
            Ok(obstacle) => obstacle.map_or(Ok(()), Err),
            Err(error) if self.has_peers.load(Relaxed) => Err(RestartObstacle::Api(error)),
            // A single server needs no turn, and the restart may repair its API.
            Err(_) => Ok(()),
        }
    }

    /// Releases the restart Lease if this server holds it. Makes no request if the Lease is known
    /// not to be held.
    pub(in crate::host) async fn release_restart_lease(&self, node: &NodeName) -> Result<()> {
        if !self.may_hold_restart_lease.swap(false, Relaxed) {
            return Ok(());
        }
        let released = with_probe_timeout(async {
            if let Some(lease) = self.read_lease(RESTART).await?
                && *lease.holder == *node.as_str()
            {
                self.write_lease(RESTART, LeaseSpec::default(), Some(&lease.version))
                    .await?;
            }
            Ok(())
        })
        .await;
        self.may_hold_restart_lease
            .fetch_or(released.is_err(), Relaxed);
        released
    }

    async fn read_lease(&self, name: &str) -> Result<Option<lease::Lease>> {
        Ok(self
            .find(&self.namespaced(NAMESPACE).await?, name)
            .await?
            .map(summary))
    }

    /// Replaces `expected_version` of the Lease, or creates it. Returns `None` if another writer
    /// was first.
    async fn write_lease(
        &self,
        name: &str,
        spec: LeaseSpec,
        expected_version: Option<&ResourceVersion>,
    ) -> Result<Option<lease::Lease>> {
        let api = self.namespaced(NAMESPACE).await?;
        let lease = Lease {
            metadata: ObjectMeta {
                resource_version: expected_version.map(|it| it.0.to_string()),
                ..named(name)
            },
            spec: Some(spec),
        };
        let written = match expected_version {
            Some(_) => api.replace(name, &post_params(), &lease).await,
            None => {
                self.ensure_namespace().await?;
                api.create(&post_params(), &lease).await
            }
        };
        match self.checked(written) {
            Err(ApiError::Status {
                code: 404 | 409, ..
            }) => Ok(None),
            written => Ok(Some(summary(written?))),
        }
    }
}

fn held_by(holder: String, renewed_ms: i64, duration_ms: u64) -> LeaseSpec {
    LeaseSpec {
        holder_identity: Some(holder),
        lease_duration_seconds: duration_ms.div_ceil(1_000).try_into().ok(),
        renew_time: jiff::Timestamp::from_millisecond(renewed_ms)
            .ok()
            .map(MicroTime),
        ..LeaseSpec::default()
    }
}

fn summary(lease: Lease) -> lease::Lease {
    let spec = lease.spec.unwrap_or_default();
    lease::Lease {
        holder: spec.holder_identity.unwrap_or_default().into(),
        renewed_at: Timestamp::from_unix_ms(
            spec.renew_time.map_or(0, |time| time.0.as_millisecond()),
        ),
        version: ResourceVersion(lease.metadata.resource_version.unwrap_or_default().into()),
    }
}
