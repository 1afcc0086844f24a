//! The state of k3s before a restore or a rejoin. It is stored before k3s stops, and kept until the
//! operation is committed or has ended (OP-14).

use std::{fs, io};

use agent_core::pbx::durable::StepData;
use agent_core::pbx::k3s::token_hash;
use agent_core::pbx::resolution::{Resolution, Reversal};
use agent_drive::crash_point;
use agent_drive::files::{Durability, Root, replace};
use protocol::id::OperationId;
use serde::{Deserialize, Serialize};

use crate::host::k3s::datastore::{DataId, Datastore};
use crate::host::k3s::etcd::Member;
use crate::host::k3s::join::JoinPlan;
use crate::host::k3s::service::Service;
use crate::host::k3s::{self, ConfigFiles, K3sFiles, retention};
use crate::host::support::if_exists;
use crate::host::task::{TaskError, file_error};
use crate::records;
use crate::state::StateDir;

const RECORD: &str = "checkpoint.json";
/// The record of earlier agent versions, which has the first five fields. They would misread a
/// checkpoint under this name.
const EARLIER_RECORD: &str = "stop.json";

#[derive(Serialize, Deserialize)]
pub(in crate::host) struct Checkpoint {
    pub(in crate::host) operation: OperationId,
    /// A k3s that the operator stopped must stay stopped: it may belong to a cluster that a restore
    /// has replaced.
    pub(in crate::host) was_running: bool,
    pub(in crate::host) data: DataId,
    pub(in crate::host) join: Option<JoinPlan>,
    /// Whether the removal of the server's etcd member was requested.
    pub(in crate::host) left_etcd: bool,
    #[serde(default)]
    pub(in crate::host) was_ready: bool,
    /// The invocation of k3s at the time.
    pub(in crate::host) invocation: Option<String>,
    /// The URLs of the cluster that the server has left, or else of the one that it rejoins.
    #[serde(default)]
    pub(in crate::host) servers: Vec<String>,
    pub(in crate::host) undo: Option<UndoProgress>,
    /// Whether k3s kept exiting or hung at its start. Earlier agent versions stored only
    /// `was_ready`.
    pub(super) was_failing: Option<bool>,
    /// Whether k3s has joined its cluster with its previous settings, and kept exiting.
    #[serde(default)]
    pub(super) fails_as_new_member: bool,
    /// The other etcd members of the cluster that the server rejoins.
    #[serde(default)]
    pub(in crate::host) members: Vec<Member>,
    /// Whether that is another cluster than the one that it has left.
    #[serde(default)]
    pub(super) changes_cluster: bool,
    /// Whether k3s had no data, so that only its `server` setting kept it from creating a cluster.
    #[serde(default)]
    pub(super) was_empty: bool,
}

impl Checkpoint {
    pub(super) fn resolution(&self) -> Option<Resolution> {
        self.undo.as_ref()?.plan.as_ref()?.resolution
    }

    pub(super) fn is_undone(&self) -> bool {
        self.undo.as_ref().is_some_and(|it| it.is_complete)
    }

    /// Makes the undo decide again.
    pub(super) fn discard_plan(&mut self) {
        if let Some(undo) = &mut self.undo {
            undo.plan = None;
            undo.is_reverted = false;
            undo.is_complete = false;
        }
    }
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub(in crate::host) struct UndoProgress {
    pub(in crate::host) cause: String,
    /// Set before any file changes, because the decision depends on them.
    pub(in crate::host) plan: Option<UndoPlan>,
    /// The files are back, and only the start of k3s remains.
    pub(in crate::host) is_reverted: bool,
    pub(in crate::host) is_complete: bool,
}

#[derive(Clone, Serialize, Deserialize)]
pub(in crate::host) struct UndoPlan {
    pub(in crate::host) reversal: Reversal,
    /// Whether there is nothing to revert, because k3s has kept running since the checkpoint or
    /// keeps the new data.
    pub(in crate::host) is_untouched: bool,
    /// The server through which k3s joins its cluster again.
    pub(in crate::host) server: Option<String>,
    /// Whether the previous datastore must still make way for that.
    pub(in crate::host) clears_datastore: bool,
    pub(in crate::host) remarks: Vec<String>,
    /// `None` in the plan of an earlier agent version. Those follow only the fields above.
    pub(super) resolution: Option<Resolution>,
    /// The new datastore, if its etcd member was removed. k3s's unit is then disabled until the
    /// files are back.
    pub(super) removed_data: Option<DataId>,
}

impl UndoPlan {
    pub(super) fn outcome(&self) -> Reversal {
        match self.resolution {
            Some(Resolution::KeepBoth) => Reversal::KeptNew,
            Some(Resolution::KeepVoting) => Reversal::VotesOnly,
            Some(Resolution::StayOut) => Reversal::StaysOut,
            _ => self.reversal,
        }
    }
}

/// Whether the agent's stored state has a running restore or rejoin.
pub(in crate::host) fn is_replacement_running(root: &Root) -> Result<bool, TaskError> {
    let operation = records::peek(root)?.durable.operation;
    Ok(operation.is_some_and(|running| {
        matches!(
            running.data,
            StepData::ClusterRestore { .. } | StepData::ServerRejoin
        )
    }))
}

/// Takes, stores and commits the checkpoint.
pub(in crate::host) struct Checkpoints<'a> {
    pub(in crate::host) root: &'a Root,
    pub(in crate::host) state_dir: &'a StateDir,
    pub(in crate::host) k3s: &'a K3sFiles,
    pub(in crate::host) datastore: &'a Datastore,
    pub(in crate::host) service: Service<'a>,
}

impl Checkpoints<'_> {
    /// Records the current state, unless the operation has done so already.
    pub(in crate::host) async fn record(
        &self,
        operation: &OperationId,
    ) -> Result<Checkpoint, TaskError> {
        let data = self.datastore.id();
        let k3s = self.k3s;
        let checkpoint = match self.stored()? {
            Some(own) if own.operation == *operation => return Ok(own),
            // An earlier operation has not been undone yet, so its state is the one to return to.
            Some(earlier) if earlier.data == data && !earlier.is_undone() => {
                k3s.save_config(operation, &k3s.config_before(&earlier.operation)?)?;
                Checkpoint {
                    operation: operation.clone(),
                    was_running: earlier.was_running || self.service.is_k3s_running().await?,
                    join: None,
                    undo: None,
                    ..earlier
                }
            }
            earlier => {
                self.require_cleanup_if_restored()?;
                let was_ready = self.service.is_k3s_ready().await?;
                // If this operation fails too, the server must stay out of its cluster again.
                let stays_out = !was_ready
                    && earlier
                        .as_ref()
                        .is_some_and(|it| it.resolution() == Some(Resolution::StayOut));
                k3s.save_config(operation, &self.working_config(was_ready).await?)?;
                Checkpoint {
                    operation: operation.clone(),
                    was_running: self.service.is_k3s_running().await?,
                    data,
                    join: None,
                    left_etcd: stays_out,
                    was_ready,
                    invocation: self.service.k3s_invocation().await?,
                    servers: earlier
                        .filter(|_| stays_out)
                        .map_or(Vec::new(), |it| it.servers),
                    fails_as_new_member: stays_out,
                    was_failing: Some(!was_ready && self.service.is_k3s_failing().await?),
                    members: Vec::new(),
                    changes_cluster: false,
                    was_empty: self.datastore.is_empty(),
                    undo: None,
                }
            }
        };

        self.store(&checkpoint)?;
        Ok(checkpoint)
    }

    /// The configuration that belongs to the current datastore.
    async fn working_config(&self, is_ready: bool) -> Result<ConfigFiles, TaskError> {
        let k3s = self.k3s;
        let current = self.k3s.config_files()?;
        let Some(invocation) = self.service.k3s_invocation().await?.filter(|_| is_ready) else {
            return Ok(current);
        };
        self.record_running_config().await?;
        let Some(running) = k3s.running_config(&invocation) else {
            return Ok(current);
        };
        let hash =
            |files: &ConfigFiles| Some(token_hash(&k3s.token_in(&files.settings(), "token")?));
        // After a rotation, k3s runs with a token that no longer opens its datastore.
        let is_rotated =
            hash(&running) != hash(&current) && self.datastore.token_hash().await == hash(&current);
        Ok(if is_rotated { current } else { running })
    }

    /// Records the configuration of a k3s whose API is ready, unless an operation is testing it.
    pub(in crate::host) async fn record_running_config(&self) -> Result<(), TaskError> {
        let k3s = self.k3s;
        let units = self.service.units;
        if let Some(invocation) = self.service.k3s_invocation().await?
            && k3s.running_config(&invocation).is_none()
            && !self.is_recovery_unfinished()?
        {
            k3s.record_running_config(&invocation, units.started_at(k3s::UNIT).await?)?;
        }
        Ok(())
    }

    /// The cause of the operation's failure, if its undo has begun.
    pub(super) fn failure_of(&self, operation: &OperationId) -> Result<Option<String>, TaskError> {
        let checkpoint = self.stored()?;
        let checkpoint = checkpoint.filter(|it| it.operation == *operation);
        Ok(checkpoint.and_then(|it| it.undo).map(|it| it.cause))
    }

    /// An operation that is resumed during its undo must not go on.
    pub(in crate::host) fn ensure_not_failed(
        &self,
        operation: &OperationId,
    ) -> Result<(), TaskError> {
        self.failure_of(operation)?
            .map_or(Ok(()), |cause| Err(TaskError(cause)))
    }

    /// Makes the operation's changes final.
    pub(in crate::host) fn commit_datastore(&self) -> Result<(), TaskError> {
        self.forget()?;
        crash_point!("datastore.committed");
        retention::prune_datastores(self.root);
        Ok(())
    }

    pub(super) fn forget(&self) -> Result<(), TaskError> {
        self.require_cleanup_if_restored()?;
        self.remove_record(RECORD)
    }

    /// If k3s has the data of the checkpoint's restore, records in that data that it needs a
    /// cleanup. Without the checkpoint, nothing else would show that (OP-16).
    pub(super) fn require_cleanup_if_restored(&self) -> Result<(), TaskError> {
        let is_restored = self.stored()?.is_some_and(|checkpoint| {
            let has_joined_instead = matches!(
                checkpoint.resolution(),
                Some(Resolution::JoinAgain | Resolution::StayOut)
            );
            checkpoint.data != self.datastore.id()
                && self.datastore.was_reset_by(&checkpoint.operation)
                && !has_joined_instead
        });
        if is_restored {
            self.datastore.require_cleanup()?;
        }
        Ok(())
    }

    fn remove_record(&self, name: &str) -> Result<(), TaskError> {
        let directory = self.state_dir.path();
        let path = directory.join(name);
        let removed = fs::remove_file(&path).and_then(|()| fs::File::open(directory)?.sync_all());
        if_exists(removed).map_err(|error| file_error(&path, &error))?;
        Ok(())
    }

    pub(in crate::host) fn stored(&self) -> Result<Option<Checkpoint>, TaskError> {
        if let Some(mut earlier) = self.read_record(EARLIER_RECORD)? {
            earlier.was_failing = Some(false);
            let k3s = self.k3s;
            k3s.save_config(&earlier.operation, &k3s.config_in_backups()?)?;
            self.store(&earlier)?;
            self.remove_record(EARLIER_RECORD)?;
        }
        self.read_record(RECORD)
    }

    fn read_record(&self, name: &str) -> Result<Option<Checkpoint>, TaskError> {
        let path = self.state_dir.path().join(name);
        let text = if_exists(fs::read(&path)).map_err(|error| file_error(&path, &error))?;
        // A damaged record must not block a restore. Without it, nothing is undone.
        Ok(text.and_then(|text| serde_json::from_slice(&text).ok()))
    }

    pub(in crate::host) fn store(&self, checkpoint: &Checkpoint) -> Result<(), TaskError> {
        let path = self.state_dir.path().join(RECORD);
        let text = serde_json::to_vec(checkpoint)?;
        let store = || replace(&path, 0o600, &text, Durability::PowerLoss);
        // A full disk is a likely cause of the failure that is being undone.
        match store() {
            Err(error)
                if error.kind() == io::ErrorKind::StorageFull && self.state_dir.release_space() =>
            {
                store()
            }
            stored => stored,
        }
        .map_err(|error| file_error(&path, &error))
    }

    /// Whether a restore or a rejoin has begun, and is neither committed nor undone.
    pub(in crate::host) fn is_recovery_unfinished(&self) -> Result<bool, TaskError> {
        Ok(self.stored()?.is_some_and(|it| !it.is_undone()))
    }

    /// Whether a failed rejoin keeps the server out of its cluster.
    pub(in crate::host) fn stays_out(&self) -> Result<bool, TaskError> {
        Ok(self
            .stored()?
            .is_some_and(|it| it.resolution() == Some(Resolution::StayOut)))
    }
}
