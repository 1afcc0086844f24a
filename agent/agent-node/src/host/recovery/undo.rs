//! Carries out the resolution of a restore or a rejoin that has failed, usually by returning to the
//! checkpoint (OP-14).
//!
//! The plan is stored before any file changes, and each part of it can be repeated. No part resets
//! or clears a second datastore.
//!
//! An undo starts k3s only if it was running, and checks it only if its API was ready or it joins
//! again. Edits to the configuration are kept if they were made before an agent of 0.3.0 or later
//! first saw k3s run.

mod plan;

use std::time::Duration;

use agent_core::pbx::TaskOutput;
use agent_core::pbx::k3s::token_hash;
use agent_core::pbx::resolution::{Resolution, Reversal, Situation, Undone, resolve};
use agent_drive::crash_point;
use agent_drive::files::Root;
use protocol::id::{NodeName, OperationId};

use super::checkpoint::{Checkpoint, Checkpoints, UndoPlan, UndoProgress};
use super::leave::MemberRemoval;
use super::peers::Peers;
use crate::host::k3s::datastore::Datastore;
use crate::host::k3s::service::Service;
use crate::host::k3s::{self, K3sFiles};
use crate::host::systemd::Units;
use crate::host::task::{LogSink, TaskError, task_error};
use crate::records;

/// Short, because a later attempt to leave the cluster delays a sync.
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);

pub(in crate::host) struct Undo<'a> {
    pub(in crate::host) root: &'a Root,
    pub(in crate::host) name: &'a NodeName,
    pub(in crate::host) units: &'a Units,
    pub(in crate::host) k3s: &'a K3sFiles,
    pub(in crate::host) datastore: &'a Datastore,
    pub(in crate::host) service: Service<'a>,
    pub(in crate::host) checkpoints: Checkpoints<'a>,
    pub(in crate::host) peers: Peers<'a>,
    pub(in crate::host) removal: MemberRemoval<'a>,
}

impl Undo<'_> {
    pub(in crate::host) async fn run(
        &self,
        operation: &OperationId,
        cause: &str,
        log: LogSink<'_>,
    ) -> Result<TaskOutput, TaskError> {
        // The downloaded snapshot is of no more use, and may have filled the disk.
        self.datastore.discard_fetched();
        let checkpoint = self.checkpoints.stored()?;
        Ok(match checkpoint.filter(|it| it.operation == *operation) {
            Some(checkpoint) => {
                TaskOutput::Undone(self.return_to(checkpoint, cause, log).await?.into())
            }
            None => TaskOutput::Plain,
        })
    }

    /// Decides again, now that k3s is known to fail with its previous settings too.
    pub(in crate::host) async fn run_again(
        &self,
        operation: &OperationId,
        log: LogSink<'_>,
    ) -> Result<TaskOutput, TaskError> {
        let Some(cause) = self.checkpoints.failure_of(operation)? else {
            return Ok(TaskOutput::Plain);
        };
        if let Some(mut checkpoint) = self.checkpoints.stored()?
            && checkpoint.is_undone()
        {
            checkpoint.fails_as_new_member = true;
            checkpoint.discard_plan();
            self.checkpoints.store(&checkpoint)?;
        }
        self.run(operation, &cause, log).await
    }

    /// Tidies up while no operation runs, and undoes one that ended without a complete undo, for
    /// example because the agent's state was lost. Returns the problem that a failed operation has
    /// left.
    pub(in crate::host) async fn clean_up_after_operations(
        &self,
    ) -> Result<Option<String>, TaskError> {
        let datastore = self.datastore;
        let k3s = self.k3s;
        // These are read first, so that they cannot belong to an operation that starts meanwhile.
        let resets = datastore.reset_units();
        let checkpoint = self.checkpoints.stored()?;
        let has_leftovers =
            k3s.is_joining() || k3s.is_etcd_only() || k3s.membership_token().is_some();
        if resets.is_empty() && checkpoint.is_none() && !has_leftovers {
            return Ok(None);
        }
        let durable = records::peek(self.root)?.durable;
        // An enrollment waits for the undo of an operation that ran before its end (ENR-13).
        let is_enrolling = durable.enrollment.is_some() && checkpoint.is_none();
        if durable.operation.is_some() || is_enrolling {
            return Ok(None);
        }
        let mut problem = k3s.is_etcd_only().then(|| {
            "k3s runs only etcd since a rejoin failed; send server.rejoin again".to_owned()
        });
        if let Some(checkpoint) = checkpoint {
            if datastore.is_resetting(self.units).await? {
                return Ok(None);
            }
            problem = self.commit_or_undo(checkpoint).await?;
        }
        if k3s.is_joining() && self.service.is_k3s_ready().await? {
            k3s.end_join(self.service.k3s_invocation().await?.as_deref())?;
        }
        self.move_membership_token().await?;
        datastore.remove_reset_units(&resets, self.units).await?;
        Ok(problem)
    }

    /// Continues with the checkpoint of an operation that has ended. It stays for as long as there
    /// is a problem to return.
    async fn commit_or_undo(
        &self,
        mut checkpoint: Checkpoint,
    ) -> Result<Option<String>, TaskError> {
        // The operator may have repaired k3s, and the cluster may have new data by now.
        let works = checkpoint.data != self.datastore.id() && self.service.is_k3s_ready().await?;
        if checkpoint.resolution() == Some(Resolution::KeepVoting) && self.k3s.is_etcd_only() {
            // k3s must also be able to vote after its next start.
            self.datastore.discard_passwords()?;
            // The undo has left k3s enabled and running, and would end by starting it.
            if checkpoint.is_undone()
                && let Some(suspension) = self.service.suspension().await?
            {
                return Ok(Some(format!(
                    "the undo of a failed rejoin is waiting: {suspension}"
                )));
            }
            let removal = tokio::time::timeout(
                RETRY_TIMEOUT,
                self.removal.remove_new_member(&checkpoint.members),
            );
            if matches!(removal.await, Ok(Ok(()))) || !self.datastore.may_vote() {
                checkpoint.discard_plan();
            }
        }

        let mut problem = None;
        let commits = if checkpoint.is_undone() {
            works
        } else {
            let situation = Situation {
                works,
                ..self.situation(&checkpoint).await?
            };
            resolve(situation) == Resolution::Commit
        };

        if commits {
            self.units.enable(k3s::UNIT).await?;
        } else {
            let cause = format!("operation {} did not finish", checkpoint.operation);
            let was_undone = checkpoint.is_undone();
            let Undone {
                cause, datastore, ..
            } = self.return_to(checkpoint, &cause, &mut |_| {}).await?;
            if !was_undone {
                tracing::warn!("{cause}; {}", datastore.describe());
            }
            problem = datastore.remedy().map(|remedy| {
                format!(
                    "a restore or rejoin has failed: {}; {remedy}",
                    datastore.describe()
                )
            });
        }

        if problem.is_none() {
            self.checkpoints.forget()?;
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
            self.checkpoints.store(checkpoint)
        };

        // An earlier agent version did not consider the other servers. Its plan stands only once
        // files have moved.
        let is_unfinished = checkpoint
            .undo
            .as_ref()
            .is_some_and(|undo| !undo.is_reverted && !undo.is_complete);
        if checkpoint.resolution().is_none()
            && is_unfinished
            && !self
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
                self.units.disable(k3s::UNIT).await?;
            } else if plan.removed_data.is_some()
                || (checkpoint.was_empty && checkpoint.was_running)
            {
                self.units.enable(k3s::UNIT).await?;
            }
            // The engine follows the start.
            if checkpoint.was_running && !stays_out {
                self.service.request_start(log).await?;
            }
            progress.is_complete = true;
            store(&mut checkpoint, &progress)?;
            crash_point!("undo.complete");
        }

        let changed = self.k3s.rejected_config(&checkpoint.operation).join(", ");
        if !changed.is_empty() {
            plan.remarks.push(format!(
                "changes to k3s's configuration are reverted, and kept in {changed}"
            ));
        }
        Ok(Undone {
            cause: progress.cause,
            datastore: plan.outcome(),
            was_running: checkpoint.was_running,
            was_ready: checkpoint.was_ready,
            remarks: plan.remarks,
        })
    }

    async fn revert(&self, checkpoint: &Checkpoint, plan: &UndoPlan) -> Result<(), TaskError> {
        let k3s = self.k3s;
        let datastore = self.datastore;
        let operation = &checkpoint.operation;
        let mut config = k3s.config_before(operation)?;
        self.service.stop_k3s().await?;
        if plan.reversal != Reversal::JoinsAgain {
            // A server that returns to having no data needs its `server` first, in case a reboot
            // starts k3s in between.
            if checkpoint.was_empty {
                k3s.revert_config(operation, &config)?;
            }
            datastore.put_back(operation, checkpoint.data)?;
            return Ok(k3s.revert_config(operation, &config)?);
        }
        // The join is configured first: if a reboot starts k3s without a datastore, it must not
        // create a cluster of its own.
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

    /// Removes a token that an earlier agent version left in its drop-in, where it would override
    /// the operator's changes.
    async fn move_membership_token(&self) -> Result<(), TaskError> {
        if self.k3s.membership_token().is_some()
            && let Some(hash) = self.datastore.token_hash().await
        {
            self.k3s
                .move_membership_token(|token| token_hash(token) == hash)?;
        }
        Ok(())
    }
}
