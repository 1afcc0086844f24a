//! Keeps k3s down on a server whose cluster a restore has replaced, until it rejoins (OP-15).
//!
//! Two such servers have a quorum and serve the replaced data. After a second restore, they can
//! also depose the restored member. Agents cannot call each other, so a verified restore announces
//! itself in etcd, and the others look there in each cycle.

use std::time::{Duration, SystemTime};

use agent_drive::files::Root;
use futures_util::future::join_all;

use super::checkpoint::Checkpoints;
use super::peers::Peers;
use crate::conditions::{Condition, node as kinds};
use crate::host::k3s;
use crate::host::k3s::datastore::{Datastore, FenceRecord};
use crate::host::k3s::etcd::{Etcd, Member};
use crate::host::k3s::service::Service;
use crate::host::support::now;
use crate::host::systemd::Units;
use crate::host::task::TaskError;
use crate::records;

pub(in crate::host) const FENCED: &str = "k3s is fenced, because a restore on another server has replaced its cluster; send server.rejoin to this server";
/// The etcd key that names the member which the latest restore created. k3s gives it a new name at
/// each reset.
const RESTORED_MEMBER: &str = "/pbx-agent/restored-member";
/// Short, because the requests delay a sync.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// A k3s that is younger than this has come back after the restore, for example with its machine,
/// and nothing relies on it yet.
const RECENT_START: Duration = Duration::from_mins(3);

pub(in crate::host) struct Fence<'a> {
    pub(in crate::host) root: &'a Root,
    pub(in crate::host) units: &'a Units,
    pub(in crate::host) datastore: &'a Datastore,
    pub(in crate::host) service: Service<'a>,
    pub(in crate::host) checkpoints: Checkpoints<'a>,
    pub(in crate::host) peers: Peers<'a>,
}

/// A cluster with this one's certificates and none of its members, which runs on one of its
/// servers.
struct OtherCopy {
    node: String,
    /// Set if one of this cluster's servers has announced a restore. One that is still being
    /// verified may be undone.
    restored_member: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LocalK3s {
    Stopped,
    /// It has no quorum, or has only just started.
    Unsettled,
    Serving,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Decision {
    Fence,
    /// Users may depend on this k3s, for example if the restored server was cut off from it.
    LeaveRunning,
    Report,
}

/// `record` is that of the same restore.
fn decide(record: Option<&FenceRecord>, k3s: LocalK3s) -> Decision {
    match (record, k3s) {
        // The operator has deleted the fence.
        (Some(record), _) if record.was_fenced => Decision::Report,
        (_, LocalK3s::Stopped) | (None, LocalK3s::Unsettled) => Decision::Fence,
        (None, LocalK3s::Serving) => Decision::LeaveRunning,
        (Some(_), LocalK3s::Unsettled | LocalK3s::Serving) => Decision::Report,
    }
}

impl Fence<'_> {
    /// Makes the other servers of the replaced cluster fence themselves.
    pub(in crate::host) async fn announce_restore(&self) -> Result<(), TaskError> {
        let Some((etcd, url)) = self.peers.local_etcd()? else {
            return Ok(());
        };
        let member = self.datastore.own_member().name;
        Ok(etcd.put(&url, RESTORED_MEMBER, member.into_bytes()).await?)
    }

    /// The check of each cycle.
    pub(in crate::host) async fn check(&self) -> Result<Option<Condition>, TaskError> {
        if self.datastore.is_fenced() {
            // An image change may have removed it.
            self.datastore.install_fence_drop_in(self.units).await?;
            return self.keep_stopped().await.map(Some);
        }
        if self.datastore.has_fence_drop_in() && self.is_datastore_stable()? {
            self.datastore.remove_fence_drop_in(self.units).await?;
        }

        let data = self.datastore.id();
        let Some(copy) = self.find_other_copy().await? else {
            return Ok(None);
        };
        let k3s = self.local_k3s().await?;
        if !self.is_datastore_stable()? || data != self.datastore.id() {
            return Ok(None);
        }

        if let Some(restored_member) = copy.restored_member {
            let record = self.datastore.fence_record()?;
            let record = record.filter(|record| record.restored_member == restored_member);
            match decide(record.as_ref(), k3s) {
                Decision::Fence => {
                    tracing::warn!("a restore on {} has replaced this cluster", copy.node);
                    self.datastore.fence(&restored_member, self.units).await?;
                    return self.keep_stopped().await.map(Some);
                }
                Decision::LeaveRunning => self.datastore.store_fence_record(&FenceRecord {
                    restored_member,
                    was_fenced: false,
                })?,
                Decision::Report => {}
            }
        }

        if !self.service.is_k3s_ready().await? {
            return Ok(None);
        }
        let message = format!(
            "k3s runs a cluster that a restore has replaced: {0} serves another copy of it; \
             send server.rejoin to this server, which discards what was written here, \
             or to {0} to keep this copy",
            copy.node
        );
        Ok(Some(kinds::CLUSTER_REPLACED.with(message)))
    }

    /// The agent does not end them, because it cannot know whether they have work to finish.
    pub(in crate::host) fn check_pods(&self) -> Option<Condition> {
        const NAMED_MAX: usize = 3;
        if !self.datastore.is_fenced() {
            return None;
        }
        let pods: Vec<String> = match k3s::pods::running(self.root) {
            Ok(pods) => pods?.into_iter().collect(),
            Err(error) => {
                let message =
                    format!("cannot check for pods on this fenced server: /proc: {error}");
                return Some(kinds::HOUSEKEEPING_FAILED.with(message));
            }
        };
        let names = match pods.len() {
            0 => String::new(),
            1..=NAMED_MAX => format!(" ({})", pods.join(", ")),
            count => format!(
                " ({} and {} more)",
                pods[..NAMED_MAX].join(", "),
                count - NAMED_MAX
            ),
        };
        let message = format!(
            "pods still run on this fenced server{names}, and the restored cluster may run them too; \
             end them, for example with a reboot"
        );
        Some(kinds::FENCED_WITH_PODS.with(message))
    }

    /// Whether no restore, rejoin or undo is about to move the datastore.
    fn is_datastore_stable(&self) -> Result<bool, TaskError> {
        let durable = records::peek(self.root)?.durable;
        let is_recovering = self.checkpoints.is_recovery_unfinished()?;
        Ok(durable.operation.is_none() && !is_recovering)
    }

    /// systemd checks the fence only when it starts k3s.
    async fn keep_stopped(&self) -> Result<Condition, TaskError> {
        if self.service.is_k3s_running().await?
            && self.is_datastore_stable()?
            && self.datastore.is_fenced()
        {
            self.service.stop_k3s().await?;
        }
        Ok(kinds::FENCED.with(FENCED))
    }

    async fn local_k3s(&self) -> Result<LocalK3s, TaskError> {
        if !self.service.is_k3s_running().await? {
            // At a boot, the agent can start before k3s does.
            let is_suspended = self.service.suspension().await?.is_some();
            return Ok(if is_suspended {
                LocalK3s::Stopped
            } else {
                LocalK3s::Unsettled
            });
        }
        let started_at = self.units.started_at(k3s::UNIT).await?;
        let age = SystemTime::from(now()).duration_since(started_at);
        let is_recent = age.is_ok_and(|age| age < RECENT_START);
        Ok(if !is_recent && self.has_quorum().await? {
            LocalK3s::Serving
        } else {
            LocalK3s::Unsettled
        })
    }

    /// Unlike the API's readiness, this waits for a slow etcd and for an election.
    async fn has_quorum(&self) -> Result<bool, TaskError> {
        let own = [self.datastore.own_member()];
        Ok(Etcd::of_node(self.root)?.quorum(&own).await.is_ok())
    }

    async fn find_other_copy(&self) -> Result<Option<OtherCopy>, TaskError> {
        let own = self.datastore.own_member();
        let members = self.peers.members_of_datastore().await?;
        let others = members.iter().filter(|member| member.name != own.name);
        let urls: Vec<_> = others.flat_map(|member| &member.client_urls).collect();
        if urls.is_empty() {
            return Ok(None);
        }
        let etcd = Etcd::of_node(self.root)?;
        let probes = urls
            .into_iter()
            .map(|url| tokio::time::timeout(PROBE_TIMEOUT, copy_at(&etcd, url, &members)));
        Ok(join_all(probes)
            .await
            .into_iter()
            .flatten()
            .flatten()
            .max_by_key(|copy| copy.restored_member.is_some()))
    }
}

/// `None` if the member at `url` does not respond, or belongs to the cluster of `own_members`.
async fn copy_at(etcd: &Etcd, url: &str, own_members: &[Member]) -> Option<OtherCopy> {
    let members = etcd.members(url).await.ok()?;
    if shares_member(&members, own_members) {
        return None;
    }
    let announced = etcd.get(url, RESTORED_MEMBER).await.ok()?;
    let restored = restored_server(&members, own_members, &announced.unwrap_or_default());
    let responder = members
        .iter()
        .find(|member| member.client_urls.iter().any(|known| known == url));
    Some(OtherCopy {
        node: restored.or(responder)?.node().to_owned(),
        restored_member: restored.map(|member| member.name.clone()),
    })
}

/// Compares names, because every restore at one address gives etcd the same member ID.
fn shares_member(members: &[Member], own_members: &[Member]) -> bool {
    let mut started = members.iter().filter(|member| !member.name.is_empty());
    started.any(|member| own_members.iter().any(|own| own.name == member.name))
}

/// A copy that was restored on a new machine replaces nothing, even if one of this cluster's
/// servers has moved to it.
fn restored_server<'a>(
    members: &'a [Member],
    own_members: &[Member],
    announced: &[u8],
) -> Option<&'a Member> {
    members.iter().find(|member| {
        !announced.is_empty()
            && member.name.as_bytes() == announced
            && own_members.iter().any(|own| own.node() == member.node())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    // rule OP-15
    #[test]
    fn k3s_that_users_may_rely_on_is_never_stopped() {
        use Decision::{Fence, LeaveRunning, Report};
        for (was_fenced, expected) in [
            (None, [Fence, Fence, LeaveRunning]),
            (Some(false), [Fence, Report, Report]),
            (Some(true), [Report, Report, Report]),
        ] {
            let record = was_fenced.map(|was_fenced| FenceRecord {
                restored_member: "n-3-new".to_owned(),
                was_fenced,
            });
            let states = [LocalK3s::Stopped, LocalK3s::Unsettled, LocalK3s::Serving];
            assert_eq!(states.map(|k3s| decide(record.as_ref(), k3s)), expected);
        }
    }
}
