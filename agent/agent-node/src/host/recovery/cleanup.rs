//! Deletes what a restore has brought back: issued access, and the Nodes that do not return (OP-2,
//! OP-4, OP-16).
//!
//! A webhook can reject that for a long time, so the cleanup outlives the operation, and each cycle
//! continues it. The restored objects are listed once, by UID, so nothing that is created later is
//! deleted. The list is kept in the datastore's directory. While work remains it is also a key in
//! etcd, which no webhook guards. There the other servers find it: they must not bind a restored
//! account again, and they go on if this server is lost.
//!
//! The file is `server/db/etcd/pbx-cleanup.json`, and the key `/pbx-agent/restore-cleanup`. The
//! file moves with the datastore, so a restore that is undone deletes nothing in the previous data.
//! A kubelet has reported if it has renewed its Lease or posted its Node's status since the
//! listing. A server without an etcd member, or with an agent up to 0.5.0, does not see the list.
//! It binds a restored account again if it issues access for that subject and role, or leads while
//! a restored `edit` account remains. The next cycle of the restored server deletes those bindings.

use std::time::{Duration, SystemTime};

use agent_core::limits::Limits;
use agent_core::pbx::task::{Account, AccountName, Uid};
use agent_drive::files::Root;
use futures_util::future::{join, join_all};
use protocol::id::{NodeName, OperationId};
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use super::checkpoint::{Checkpoints, is_replacement_running};
use super::peers::Peers;
use super::saved_nodes::SavedNodes;
use crate::conditions::{Condition, node as kinds};
use crate::host::cluster::{ADMISSION_TIMEOUT, AccountSet, ApiError, Cluster, NodeObservation};
use crate::host::k3s;
use crate::host::k3s::datastore::{CleanupRecord, Datastore};
use crate::host::k3s::etcd::Member;
use crate::host::problems::{HostDuty, Problems};
use crate::host::support::now;
use crate::host::systemd::Units;
use crate::host::task::{TaskError, task_error};

const ETCD_KEY: &str = "/pbx-agent/restore-cleanup";
/// Short, because every cycle makes this request, which delays a sync.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);
/// The time that Nodes have to return, if the operation did not wait for them.
const GRACE: Duration = Duration::from_millis(Limits::REAL.restore_grace_ms);

/// The objects that the restored data contained.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Restored {
    accounts: AccountSet,
    /// Without the restored server's own.
    nodes: Vec<NodeObservation>,
    /// In Unix seconds.
    listed_at: i64,
    is_grace_over: bool,
}

pub(in crate::host) struct Cleanup<'a> {
    pub(in crate::host) root: &'a Root,
    pub(in crate::host) name: &'a NodeName,
    pub(in crate::host) problems: &'a Problems,
    pub(in crate::host) units: &'a Units,
    pub(in crate::host) datastore: &'a Datastore,
    pub(in crate::host) cluster: &'a Cluster,
    pub(in crate::host) checkpoints: Checkpoints<'a>,
    pub(in crate::host) peers: Peers<'a>,
    pub(in crate::host) saved_nodes: SavedNodes<'a>,
}

/// The tasks that concern accounts and stale Nodes. Only those of a restore are limited to the
/// restored objects.
impl Cleanup<'_> {
    pub(in crate::host) async fn list_accounts(
        &self,
        operation: Option<&OperationId>,
    ) -> Result<Vec<Account>, TaskError> {
        let restored = self.restored_by(operation).await?;
        let mut accounts = self.cluster.accounts_and_orphans().await?;
        if let Some(restored) = restored {
            accounts.retain(|account| restored.accounts.has_name(&account.name));
        }
        Ok(accounts)
    }

    pub(in crate::host) async fn delete_accounts(
        &self,
        operation: Option<&OperationId>,
        names: &[AccountName],
    ) -> Result<(), TaskError> {
        let Some(restored) = self.restored_by(operation).await? else {
            return Ok(self.cluster.delete_accounts(names).await?);
        };
        let result = self.cluster.delete_account_set(&restored.accounts).await;
        let result = result.map_err(|error| TaskError(with_local_access(&error)));
        self.share_after_failure(&restored, result).await
    }

    /// Deletes the other Nodes that have not reported when `grace` is over, and returns their
    /// names.
    pub(in crate::host) async fn forget_stale_nodes(
        &self,
        operation: Option<&OperationId>,
        grace: Duration,
    ) -> Result<Vec<NodeName>, TaskError> {
        let Some(mut restored) = self.restored_by(operation).await? else {
            let nodes = self.cluster.other_nodes(self.name).await?;
            wait_for(&nodes, grace).await;
            return self.delete_stale(&nodes).await;
        };
        if !restored.is_grace_over {
            wait_for(&restored.nodes, grace).await;
            restored.is_grace_over = true;
            self.datastore
                .store_cleanup_record(&CleanupRecord::Listed(&restored))?;
        }
        let result = self.delete_stale(&restored.nodes).await;
        self.share_after_failure(&restored, result).await
    }

    /// A restored account of the same name is replaced, because binding it again would make its
    /// revoked tokens work.
    pub(in crate::host) async fn issue(&self, account: &Account) -> Result<(), TaskError> {
        self.checkpoints.require_cleanup_if_restored()?;
        let restored = match self.own_record().await? {
            Some(own) => Some(own),
            None if self.cluster.has_service_account(&account.name).await? => {
                self.shared_record().await?
            }
            // A token works only for the ServiceAccount that it was issued for, and not for a new
            // one of the same name.
            None => None,
        };

        if let Some(restored) = restored
            && let Err(error) = self
                .cluster
                .delete_account_set(&restored.accounts.only(&account.name))
                .await
        {
            return Err(TaskError(format!(
                "a restore has brought back an account of this subject and role, whose revoked tokens would work again; \
                 issue the access once it is deleted: {}",
                with_local_access(&error)
            )));
        }
        let result = self.cluster.ensure_account(account).await;
        result.map_err(|error| TaskError(with_local_access(&error)))
    }

    /// Updates the bindings of the `edit` accounts, except those of restored ones.
    pub(in crate::host) async fn reconcile_editors(&self) -> Result<(), TaskError> {
        let restored = self.restored_accounts().await?;
        let result = self.cluster.reconcile_editors(&restored).await;
        result.map_err(|error| TaskError(error.summary()))
    }
}

/// A webhook that guards accounts can leave no issued access with which to repair it.
fn with_local_access(error: &ApiError) -> String {
    match error {
        ApiError::Status { .. } | ApiError::Undeleted { .. } => format!(
            "{error}; without issued access, use `k3s kubectl` as root on this server, for example \
             `k3s kubectl get validatingwebhookconfigurations,mutatingwebhookconfigurations`"
        ),
        _ => error.to_string(),
    }
}

async fn wait_for(nodes: &[NodeObservation], grace: Duration) {
    if !nodes.is_empty() {
        sleep(grace).await;
    }
}

/// The work of each cycle.
impl Cleanup<'_> {
    /// Continues an unfinished cleanup, and returns its condition while it stays unfinished.
    pub(in crate::host) async fn check(&self, is_api_up: bool) -> Option<Condition> {
        let shared = match self.local_record() {
            Err(TaskError(cause)) => return Some(incomplete(&cause)),
            Ok(Some(CleanupRecord::Unlisted | CleanupRecord::Listed(_))) => None,
            Ok(Some(CleanupRecord::Finished) | None) if !is_api_up => return None,
            Ok(Some(CleanupRecord::Finished) | None) => Some(self.find_shared_cleanup().await?),
        };
        let attempt = async {
            if self.is_replacing_datastore()? {
                return Ok(());
            }
            if !is_api_up {
                return Err(task_error("the Kubernetes API is down"));
            }
            match shared {
                Some(restored) => self.finish(&restored).await,
                None => self.finish_own().await,
            }
        };
        let TaskError(cause) = Box::pin(attempt).await.err()?;
        Some(incomplete(&cause))
    }

    /// The unfinished cleanup of another server's restore. Every cycle looks for one, so only
    /// repeated failures are reported.
    async fn find_shared_cleanup(&self) -> Option<Restored> {
        match self.shared_record().await {
            Ok(shared) => {
                self.problems.record(HostDuty::CleanupLookup, Ok(()));
                shared
            }
            Err(error) => {
                self.problems.record(HostDuty::CleanupLookup, Err(error));
                None
            }
        }
    }

    /// An undo could put the previous data, which has the same UIDs, behind the API between two
    /// requests.
    fn is_replacing_datastore(&self) -> Result<bool, TaskError> {
        Ok(is_replacement_running(self.root)? || self.checkpoints.is_recovery_unfinished()?)
    }

    async fn finish_own(&self) -> Result<(), TaskError> {
        let Some(restored) = self.own_record().await? else {
            return Ok(());
        };
        let result = self.finish(&restored).await;
        self.share_after_failure(&restored, result).await?;
        Ok(self
            .datastore
            .store_cleanup_record(&CleanupRecord::<Restored>::Finished)?)
    }

    /// Deletes whatever can be deleted, and fails unless that was everything.
    async fn finish(&self, restored: &Restored) -> Result<(), TaskError> {
        let accounts = Box::pin(self.cluster.delete_account_set(&restored.accounts));
        let (accounts, nodes) = join(accounts, Box::pin(self.finish_nodes(restored))).await;
        let access_failure = accounts.err().map(|error| {
            format!(
                "revoked access may still work: {}",
                with_local_access(&error)
            )
        });
        let node_failure = nodes.err().map(|TaskError(cause)| cause);
        let failures: Vec<String> = access_failure.into_iter().chain(node_failure).collect();
        if !failures.is_empty() {
            return Err(TaskError(failures.join("; ")));
        }
        if let Some((etcd, url)) = self.peers.local_etcd()?
            && etcd.get(&url, ETCD_KEY).await?.is_some()
        {
            etcd.delete(&url, ETCD_KEY).await?;
            tracing::info!("the cleanup after the restore is complete");
        }
        Ok(())
    }

    async fn finish_nodes(&self, restored: &Restored) -> Result<(), TaskError> {
        if restored.nodes.is_empty() {
            return Ok(());
        }
        if !restored.is_grace_over {
            // A kubelet cannot report while k3s is down.
            let started_at = self.units.started_at(k3s::UNIT).await?;
            let listed_at = SystemTime::from(jiff::Timestamp::from_second(restored.listed_at)?);
            if SystemTime::from(now()) < started_at.max(listed_at) + GRACE {
                return Err(task_error("the other Nodes still have time to report"));
            }
        }
        self.delete_stale(&restored.nodes).await.map(drop)
    }

    /// Returns the names of those Nodes that have not returned, all of which are then deleted.
    async fn delete_stale(&self, nodes: &[NodeObservation]) -> Result<Vec<NodeName>, TaskError> {
        if nodes.is_empty() {
            return Ok(Vec::new());
        }
        let members = match self.peers.local_etcd()? {
            Some((etcd, url)) => etcd.members(&url).await?,
            None => Vec::new(),
        };
        let attempts: Vec<_> = nodes
            .iter()
            .map(|node| timeout(ADMISSION_TIMEOUT, self.delete_if_stale(node, &members)))
            .collect();
        let mut deleted = Vec::new();
        let mut remaining = Vec::new();
        let mut last_error = None;
        for (node, result) in nodes.iter().zip(join_all(attempts).await) {
            match result.unwrap_or_else(|_| Err(ApiError::NoResponse(ADMISSION_TIMEOUT).into())) {
                Ok(true) => deleted.push(node.name.clone()),
                Ok(false) => {}
                Err(TaskError(cause)) => {
                    remaining.push(&node.name);
                    last_error = Some(cause);
                }
            }
        }
        let (Some(first), Some(cause)) = (remaining.first(), last_error) else {
            return Ok(deleted);
        };
        let others = match remaining.len() - 1 {
            0 => String::new(),
            more => format!(" and {more} more"),
        };
        Err(TaskError(format!(
            "cannot delete the stale Node {first}{others}: {cause:.300}"
        )))
    }

    /// Returns false if the Node stays. A server that rejoins is an etcd member before its kubelet
    /// reports, and k3s would remove that member with the Node.
    async fn delete_if_stale(
        &self,
        listed: &NodeObservation,
        members: &[Member],
    ) -> Result<bool, TaskError> {
        let name = &listed.name;
        if name == self.name || members.iter().any(|member| member.is_of(name)) {
            return Ok(false);
        }
        match self.cluster.observe_node(name).await? {
            None => return Ok(true),
            Some(current) if current != *listed => return Ok(false),
            Some(_) => {}
        }
        if members.iter().any(|member| member.name.is_empty()) {
            return Err(task_error(
                "a server is joining etcd, and its name is not known yet",
            ));
        }
        let uid = Uid(listed.uid.clone());
        self.saved_nodes.save_and_delete(name, &uid).await?;
        self.cluster.confirm_deletion(name, &uid).await?;
        Ok(true)
    }
}

fn incomplete(cause: &str) -> Condition {
    kinds::RESTORE_CLEANUP_INCOMPLETE.with(format!(
        "the data was restored, but the cleanup is incomplete: {cause}"
    ))
}

/// The list of restored objects.
impl Cleanup<'_> {
    fn local_record(&self) -> Result<Option<CleanupRecord<Restored>>, TaskError> {
        Ok(self.datastore.cleanup_record()?)
    }

    /// `None` unless the operation is a restore.
    async fn restored_by(
        &self,
        operation: Option<&OperationId>,
    ) -> Result<Option<Restored>, TaskError> {
        if !operation.is_some_and(|operation| self.datastore.was_reset_by(operation)) {
            return Ok(None);
        }
        self.datastore.require_cleanup()?;
        self.own_record().await
    }

    /// Those of a restore on any server, while its cleanup is unfinished.
    async fn restored_accounts(&self) -> Result<AccountSet, TaskError> {
        self.checkpoints.require_cleanup_if_restored()?;
        let restored = match self.own_record().await? {
            Some(own) => Some(own),
            None => self.shared_record().await?,
        };
        Ok(restored.map_or_else(AccountSet::default, |restored| restored.accounts))
    }

    /// The unfinished cleanup of a restore on this server. Lists the objects if that has not
    /// happened yet.
    async fn own_record(&self) -> Result<Option<Restored>, TaskError> {
        if matches!(self.local_record()?, Some(CleanupRecord::Unlisted)) {
            let restored = self.list().await.map_err(|error| {
                TaskError(format!(
                    "cannot list the restored accounts and Nodes: {}",
                    error.summary()
                ))
            })?;
            // A task and a cycle can both get here. Access may have been issued since the first of
            // them.
            if matches!(self.local_record()?, Some(CleanupRecord::Unlisted)) {
                self.datastore
                    .store_cleanup_record(&CleanupRecord::Listed(restored))?;
            }
        }
        Ok(match self.local_record()? {
            Some(CleanupRecord::Listed(restored)) => Some(restored),
            Some(CleanupRecord::Unlisted | CleanupRecord::Finished) | None => None,
        })
    }

    async fn list(&self) -> Result<Restored, ApiError> {
        Ok(Restored {
            accounts: self.cluster.account_set().await?,
            nodes: self.cluster.other_nodes(self.name).await?,
            listed_at: now().as_second(),
            is_grace_over: false,
        })
    }

    async fn shared_record(&self) -> Result<Option<Restored>, TaskError> {
        let lookup = async {
            let Some((etcd, url)) = self.peers.local_etcd()? else {
                return Ok(None);
            };
            let text = timeout(LOOKUP_TIMEOUT, etcd.get(&url, ETCD_KEY)).await??;
            Ok(text.map(|text| serde_json::from_slice(&text)).transpose()?)
        };
        lookup.await.map_err(|TaskError(cause)| {
            TaskError(format!(
                "cannot check in etcd for an unfinished cleanup after a restore: {cause}"
            ))
        })
    }

    /// Stores the list in etcd if `result` is a failure, and returns `result`.
    async fn share_after_failure<T>(
        &self,
        restored: &Restored,
        result: Result<T, TaskError>,
    ) -> Result<T, TaskError> {
        let Err(TaskError(failure)) = result else {
            return result;
        };
        Err(TaskError(match self.share(restored).await {
            Ok(()) => failure,
            Err(TaskError(cause)) => {
                format!("{failure}; cannot record that in etcd for the other servers: {cause}")
            }
        }))
    }

    async fn share(&self, restored: &Restored) -> Result<(), TaskError> {
        let Some((etcd, url)) = self.peers.local_etcd()? else {
            return Ok(());
        };
        let text = serde_json::to_vec(restored)?;
        if etcd.get(&url, ETCD_KEY).await?.as_ref() != Some(&text) {
            etcd.put(&url, ETCD_KEY, text).await?;
        }
        Ok(())
    }
}
