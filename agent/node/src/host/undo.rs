//! Returns the server to its checkpoint after a restore or a rejoin has failed (OP-14).
//!
//! The plan is stored before any file changes, and each part of it can be repeated. No part resets or clears a second datastore.

use std::time::Duration;

use agent_core::internal::pbx::{Reversal, TaskOutput, Undone};
use agent_drive::crash_point;
use protocol::id::OperationId;
use protocol::text::mask_url;

use super::checkpoint::{Checkpoint, UndoPlan, UndoProgress};
use super::cluster::Cluster;
use super::datastore::LogSink;
use super::k3s_log::log_since;
use super::service::RECENT;
use super::supervisor::Supervisor;
use super::{Node, TaskError, k3s, now, task_error, wait};
use crate::records;

/// The lines of k3s's log that go into the log of the failed operation.
const LOG_LINES: usize = 30;
/// How long a server that must leave a cluster has to become ready once more.
const LAST_START_SECONDS: u32 = 120;

impl Node<'_> {
    pub(super) async fn undo(
        &self,
        operation: &OperationId,
        cause: &str,
        log: LogSink<'_>,
    ) -> Result<TaskOutput, TaskError> {
        // It is of no more use, and may have filled the disk.
        self.0.datastore.discard_fetched();
        let checkpoint = self.stored_checkpoint()?;
        Ok(match checkpoint.filter(|it| it.operation == *operation) {
            Some(checkpoint) => {
                TaskOutput::Undone(self.return_to(checkpoint, cause, log).await?.into())
            }
            None => TaskOutput::Plain,
        })
    }

    /// Tidies up while no operation runs, and undoes one that ended without a complete undo, for example because the agent's
    /// state was lost.
    pub(super) async fn clean_up_after_operations(&self) -> Result<(), TaskError> {
        let (datastore, k3s) = (&self.0.datastore, &self.0.k3s);
        // These are read first, so that they cannot belong to an operation that starts meanwhile.
        let (resets, checkpoint) = (datastore.reset_units(), self.stored_checkpoint()?);
        let has_leftovers = k3s.is_joining() || k3s.membership_token().is_some();
        if resets.is_empty() && checkpoint.is_none() && !has_leftovers {
            return Ok(());
        }
        let durable = records::peek(&self.0.root)?.durable;
        if durable.operation.is_some() || durable.enrollment.is_some() {
            return Ok(());
        }
        if let Some(checkpoint) = checkpoint {
            if datastore.is_resetting(&self.0.units).await? {
                return Ok(());
            }
            // The operator may have repaired it, and the cluster may have new data by now.
            let is_in_use = checkpoint.data != datastore.id() && self.is_k3s_ready().await;
            if !is_in_use && !checkpoint.undo.as_ref().is_some_and(|it| it.is_complete) {
                let cause = format!("operation {} did not finish", checkpoint.operation);
                let undone = self.return_to(checkpoint, &cause, &mut |_| {}).await?;
                tracing::warn!("{cause}; {}", undone.datastore.describe());
            }
            self.forget_checkpoint()?;
        }
        if k3s.is_joining() && self.is_k3s_ready().await {
            k3s.end_join(self.k3s_invocation().await?.as_deref())?;
        }
        self.move_membership_token().await?;
        Ok(datastore.remove_reset_units(&resets, &self.0.units).await?)
    }

    async fn return_to(
        &self,
        mut checkpoint: Checkpoint,
        cause: &str,
        log: LogSink<'_>,
    ) -> Result<Undone, TaskError> {
        let store = |checkpoint: &mut Checkpoint, progress: &UndoProgress| {
            checkpoint.undo = Some(progress.clone());
            self.store_checkpoint(checkpoint)
        };
        let mut progress = checkpoint.undo.clone().unwrap_or_else(|| UndoProgress {
            cause: cause.to_owned(),
            ..UndoProgress::default()
        });
        let mut plan = match progress.plan.clone() {
            Some(plan) => plan,
            None => {
                store(&mut checkpoint, &progress)?;
                let plan = self.plan_undo(&checkpoint, log).await?;
                progress.plan = Some(plan.clone());
                store(&mut checkpoint, &progress)?;
                crash_point!("undo.planned");
                plan
            }
        };
        if !progress.is_reverted && !plan.is_untouched {
            self.revert(&checkpoint, &plan).await?;
            progress.is_reverted = true;
            store(&mut checkpoint, &progress)?;
            crash_point!("undo.reverted");
        }
        if !progress.is_complete {
            // systemd keeps trying, and the engine follows the start.
            if checkpoint.was_running
                && let Err(TaskError(cause)) = self.briefly(self.0.units.start(k3s::UNIT)).await
            {
                log(&cause);
            }
            progress.is_complete = true;
            store(&mut checkpoint, &progress)?;
            crash_point!("undo.complete");
        }
        let changed = self.0.k3s.rejected_config(&checkpoint.operation).join(", ");
        plan.remarks.extend((!changed.is_empty()).then(|| {
            format!("changes to k3s's configuration are reverted, and kept in {changed}")
        }));
        Ok(Undone {
            cause: progress.cause,
            datastore: plan.reversal,
            was_running: checkpoint.was_running,
            was_ready: checkpoint.was_ready,
            remarks: plan.remarks,
        })
    }

    /// Finds the way back, and leaves a cluster that the server was not a member of before.
    async fn plan_undo(
        &self,
        checkpoint: &Checkpoint,
        log: LogSink<'_>,
    ) -> Result<UndoPlan, TaskError> {
        let datastore = &self.0.datastore;
        datastore.stop_resets(&self.0.units).await?;
        let is_replaced = checkpoint.data != datastore.id();
        let mut plan = UndoPlan {
            reversal: Reversal::Unchanged,
            is_untouched: !is_replaced
                && self.is_k3s_running().await?
                && self.k3s_invocation().await? == checkpoint.invocation,
            server: None,
            clears_datastore: false,
            remarks: Vec::new(),
        };
        if is_replaced {
            plan.reversal = Reversal::Restored;
            let since = now().checked_sub(RECENT)?;
            let lines = log_since(&self.0.root, since).await.unwrap_or_default();
            let first = lines.lines().count().saturating_sub(LOG_LINES);
            lines.lines().skip(first).for_each(&mut *log);
        }
        if checkpoint.left_etcd {
            self.plan_return_to_cluster(checkpoint, &mut plan).await?;
        } else if is_replaced
            && let Some((url, member)) = checkpoint.servers.first().zip(datastore.member())
            && let Err(TaskError(cause)) = self.leave_cluster(checkpoint, url, &member, log).await
        {
            plan.remarks.push(format!(
                "its etcd member {member} remains in the cluster of {} ({cause}); send node.forget there, or run `k3s server \
                 --cluster-reset` there if that cluster has lost its quorum",
                mask_url(url)
            ));
        }
        if plan.reversal == Reversal::Restored {
            let operation = &checkpoint.operation;
            let remark = format!(
                "the rejected data is kept as *-rejected-{operation} in {}",
                k3s::SERVER
            );
            plan.remarks.insert(0, remark);
        }
        Ok(plan)
    }

    /// A new member that the failed rejoin has added is kept, because a cluster of two needs it for its quorum.
    async fn plan_return_to_cluster(
        &self,
        checkpoint: &Checkpoint,
        plan: &mut UndoPlan,
    ) -> Result<(), TaskError> {
        let k3s = &self.0.k3s;
        let settings = k3s.config_before(&checkpoint.operation)?.settings();
        let token = (k3s.token_in(&settings, "token").or_else(|| k3s.token())).unwrap_or_default();
        let urls: Vec<_> = (settings
            .text("server")
            .into_iter()
            .chain(checkpoint.servers.clone()))
        .collect();
        let mut is_member = None;
        for url in &urls {
            if let Ok(server) = Supervisor::remote(url, &token, "").await
                && server.bootstrap().await.is_ok()
            {
                plan.server = Some(url.clone());
                is_member = server
                    .etcd_member(&self.0.name)
                    .await
                    .ok()
                    .map(|it| it.is_some());
                break;
            }
        }
        let has_old_data = plan.reversal == Reversal::Unchanged;
        if has_old_data && is_member == Some(true) {
            plan.server = None;
            return Ok(());
        }
        if plan.server.is_none() {
            plan.server = checkpoint.servers.first().or(urls.first()).cloned();
            let remark =
                "during the undo, no other server of its cluster responded to its previous token";
            plan.remarks.push(remark.to_owned());
        }
        // If it is unknown whether the member is gone, k3s finds out, and then discards its datastore itself.
        plan.clears_datastore = has_old_data && is_member == Some(false);
        (plan.reversal, plan.is_untouched) = (Reversal::JoinsAgain, false);
        Ok(())
    }

    /// Removes the etcd member that a failed rejoin has added to another cluster. That may need this server for its quorum, so k3s
    /// is started once more as it was the first time, without certificates and credentials.
    async fn leave_cluster(
        &self,
        checkpoint: &Checkpoint,
        url: &str,
        member: &str,
        log: LogSink<'_>,
    ) -> Result<(), TaskError> {
        let token = self.0.k3s.token().unwrap_or_default();
        let target = Supervisor::remote(url, &token, "").await?;
        let listed = || target.etcd_member(&self.0.name);
        match listed().await {
            Ok(None) => return Ok(()),
            Ok(Some(_)) if self.is_k3s_ready().await => {}
            _ => {
                self.stop_k3s().await?;
                self.0.datastore.reject_credentials(&checkpoint.operation)?;
                let _ = self.briefly(self.0.units.start(k3s::UNIT)).await;
                for _ in 0..LAST_START_SECONDS {
                    if self.is_k3s_ready().await {
                        break;
                    }
                    wait(Duration::from_secs(1)).await;
                }
            }
        }
        log(&format!("removing etcd member {member}"));
        let peer = Cluster::peer(&self.0.root, url.parse()?);
        let requested = peer
            .remove_etcd_member(&self.0.name, member.to_owned())
            .await;
        match listed().await {
            Ok(None) => Ok(()),
            Err(_) => Ok(requested?),
            Ok(Some(_)) => {
                requested?;
                Err(task_error("k3s did not remove it"))
            }
        }
    }

    async fn revert(&self, checkpoint: &Checkpoint, plan: &UndoPlan) -> Result<(), TaskError> {
        let (k3s, datastore, operation) = (&self.0.k3s, &self.0.datastore, &checkpoint.operation);
        let mut config = k3s.config_before(operation)?;
        self.stop_k3s().await?;
        if plan.reversal != Reversal::JoinsAgain {
            datastore.put_back(operation, checkpoint.data)?;
            return Ok(k3s.revert_config(operation, &config)?);
        }
        // The join is configured first: if a reboot starts k3s without a datastore, it must not create a cluster of its own.
        let server = plan.server.as_deref();
        config.join(server.ok_or_else(|| task_error("no other server of the cluster is known"))?);
        k3s.skip_all_manifests()?;
        k3s.revert_config(operation, &config)?;
        if let Some(is_disabled) = checkpoint.join.and_then(|it| it.disables_servicelb) {
            k3s.adopt_servicelb(is_disabled)?;
        }
        if plan.clears_datastore && checkpoint.data == datastore.id() {
            datastore.save_credentials(operation)?;
            datastore.set_aside(operation)?;
        }
        Ok(datastore.reject_credentials(operation)?)
    }
}
