//! Carries out the resolution of a restore or a rejoin that has failed, usually by returning to the checkpoint (OP-14).
//!
//! The plan is stored before any file changes, and each part of it can be repeated. No part resets or clears a second datastore.

mod plan;

use std::time::Duration;

use agent_core::internal::pbx::{Resolution, Reversal, Situation, TaskOutput, Undone, resolve};
use agent_drive::crash_point;
use protocol::id::OperationId;

use super::checkpoint::{Checkpoint, UndoPlan, UndoProgress};
use super::datastore::LogSink;
use super::{Node, TaskError, k3s, task_error};
use crate::records;

/// Short, because a later attempt to leave the cluster delays a sync.
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);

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

    /// Decides again, now that k3s is known to fail with its previous settings too.
    pub(super) async fn undo_again(
        &self,
        operation: &OperationId,
        log: LogSink<'_>,
    ) -> Result<TaskOutput, TaskError> {
        let Some(cause) = self.failure_of(operation)? else {
            return Ok(TaskOutput::Plain);
        };
        if let Some(mut checkpoint) = self.stored_checkpoint()?
            && checkpoint.is_undone()
        {
            checkpoint.fails_as_new_member = true;
            checkpoint.discard_plan();
            self.store_checkpoint(&checkpoint)?;
        }
        self.undo(operation, &cause, log).await
    }

    /// Tidies up while no operation runs, and undoes one that ended without a complete undo, for example because the agent's
    /// state was lost. Returns the problem that a failed operation has left.
    pub(super) async fn clean_up_after_operations(&self) -> Result<Option<String>, TaskError> {
        let (datastore, k3s) = (&self.0.datastore, &self.0.k3s);
        // These are read first, so that they cannot belong to an operation that starts meanwhile.
        let (resets, checkpoint) = (datastore.reset_units(), self.stored_checkpoint()?);
        let has_leftovers =
            k3s.is_joining() || k3s.is_etcd_only() || k3s.membership_token().is_some();
        if resets.is_empty() && checkpoint.is_none() && !has_leftovers {
            return Ok(None);
        }
        let durable = records::peek(&self.0.root)?.durable;
        if durable.operation.is_some() || durable.enrollment.is_some() {
            return Ok(None);
        }
        let mut problem = (k3s.is_etcd_only()).then(|| {
            "k3s runs only etcd since a rejoin failed; send server.rejoin again".to_owned()
        });
        if let Some(checkpoint) = checkpoint {
            if datastore.is_resetting(&self.0.units).await? {
                return Ok(None);
            }
            problem = self.settle(checkpoint).await?;
        }
        if k3s.is_joining() && self.is_k3s_ready().await {
            k3s.end_join(self.k3s_invocation().await?.as_deref())?;
        }
        self.move_membership_token().await?;
        datastore.remove_reset_units(&resets, &self.0.units).await?;
        Ok(problem)
    }

    /// Continues with the checkpoint of an operation that has ended. It stays for as long as there is a problem to return.
    async fn settle(&self, mut checkpoint: Checkpoint) -> Result<Option<String>, TaskError> {
        // The operator may have repaired k3s, and the cluster may have new data by now.
        let works = checkpoint.data != self.0.datastore.id() && self.is_k3s_ready().await;
        if checkpoint.resolution() == Some(Resolution::KeepVoting) && self.0.k3s.is_etcd_only() {
            // k3s must also be able to vote after its next start.
            self.0.datastore.discard_passwords()?;
            let removal =
                tokio::time::timeout(RETRY_TIMEOUT, self.remove_new_member(&checkpoint.members));
            if matches!(removal.await, Ok(Ok(()))) || !self.0.datastore.may_vote() {
                checkpoint.discard_plan();
            }
        }
        let mut problem = None;
        let commits = match checkpoint.is_undone() {
            true => works,
            false => {
                resolve(Situation {
                    works,
                    ..self.situation(&checkpoint).await?
                }) == Resolution::Commit
            }
        };
        if commits {
            self.0.units.enable(k3s::UNIT).await?;
        } else {
            let cause = format!("operation {} did not finish", checkpoint.operation);
            let was_undone = checkpoint.is_undone();
            let Undone {
                cause, datastore, ..
            } = self.return_to(checkpoint, &cause, &mut |_| {}).await?;
            if !was_undone {
                tracing::warn!("{cause}; {}", datastore.describe());
            }
            problem = (datastore.remedy()).map(|it| {
                format!(
                    "a restore or rejoin has failed: {}; {it}",
                    datastore.describe()
                )
            });
        }
        if problem.is_none() {
            self.forget_checkpoint()?;
        }
        Ok(problem)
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
        // An earlier agent version did not consider the other servers. Its plan stands only once files have moved.
        if checkpoint.resolution().is_none()
            && checkpoint
                .undo
                .as_ref()
                .is_some_and(|it| !it.is_reverted && !it.is_complete)
            && !self
                .0
                .datastore
                .has_rejected_credentials(&checkpoint.operation)
        {
            checkpoint.discard_plan();
        }
        let mut progress = checkpoint.undo.clone().unwrap_or_else(|| UndoProgress {
            cause: cause.to_owned(),
            ..UndoProgress::default()
        });
        let mut plan = match progress.plan.clone() {
            Some(plan) => plan,
            None => {
                store(&mut checkpoint, &progress)?;
                let plan = Box::pin(self.plan_undo(&checkpoint, log)).await?;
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
            let stays_out = plan.outcome() == Reversal::StaysOut;
            if stays_out {
                self.0.units.disable(k3s::UNIT).await?;
            } else if plan.removed_data.is_some() {
                self.0.units.enable(k3s::UNIT).await?;
            }
            // systemd keeps trying, and the engine follows the start.
            if checkpoint.was_running
                && !stays_out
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
            datastore: plan.outcome(),
            was_running: checkpoint.was_running,
            was_ready: checkpoint.was_ready,
            remarks: plan.remarks,
        })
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
        if plan.removed_data == Some(datastore.id()) {
            datastore.reject_member(operation)?;
        }
        Ok(datastore.reject_credentials(operation)?)
    }
}
