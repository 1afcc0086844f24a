//! Stops k3s for a restore or a rejoin, and starts it again if the operation fails before it has changed the cluster.
//!
//! The state before the stop is stored, so that this also works after a timeout or a crash of the agent.

use std::{fs, io};

use agent_drive::crash_point;
use agent_drive::files::{Durability, replace};
use protocol::id::OperationId;
use protocol::pbx::sync::UnitState;
use serde::{Deserialize, Serialize};

use super::datastore::DataId;
use super::join::JoinPlan;
use super::{Node, TaskError, file_error, k3s};
use crate::records;

const RECORD: &str = "stop.json";

/// The state of k3s before an operation stopped it.
#[derive(Serialize, Deserialize)]
pub(super) struct Stop {
    operation: OperationId,
    /// A k3s that the operator stopped must stay stopped: it may belong to a cluster that a restore has replaced.
    was_running: bool,
    pub(super) data: DataId,
    pub(super) join: Option<JoinPlan>,
    /// Without its etcd member, the server cannot use its datastore again.
    pub(super) left_etcd: bool,
}

impl Node<'_> {
    /// Records the current state, unless the operation has done so already.
    pub(super) async fn prepare_stop(&self, operation: &OperationId) -> Result<Stop, TaskError> {
        let data = self.0.datastore.id();
        let mut stop = match self.stored_stop()? {
            Some(stop) if stop.operation == *operation => stop,
            // An earlier operation has not been undone yet, so its state is the one to return to.
            Some(stop) if stop.data == data => Stop {
                operation: operation.clone(),
                join: None,
                ..stop
            },
            _ => {
                self.0.k3s.back_up_drop_ins()?;
                Stop {
                    operation: operation.clone(),
                    was_running: false,
                    data,
                    join: None,
                    left_etcd: false,
                }
            }
        };
        stop.was_running |= self.is_k3s_running().await?;
        self.store_stop(&stop)?;
        Ok(stop)
    }

    pub(super) async fn stop_k3s(&self) -> Result<(), TaskError> {
        self.0.units.stop(k3s::UNIT).await?;
        crash_point!("k3s.stopped");
        Ok(())
    }

    /// Undoes the stop after one of the operation's tasks has failed, and adds the state of k3s to the task's error.
    pub(super) async fn recover(&self, operation: &OperationId, error: TaskError) -> TaskError {
        let outcome = match self.stored_stop() {
            Ok(Some(stop)) if stop.operation == *operation => self.undo_stop(&stop).await,
            Ok(_) => return error,
            Err(error) => Err(error),
        };
        TaskError(match outcome {
            Ok(state) => format!("{}; {state}", error.0),
            Err(TaskError(cause)) => format!("{}; cannot start k3s again: {cause}", error.0),
        })
    }

    /// Removes the units of finished resets, and undoes the stop of an operation that ended without [`Node::recover`].
    pub(super) async fn clean_up_after_operations(&self) -> Result<(), TaskError> {
        // Both are read first, so that they cannot belong to an operation that starts meanwhile.
        let (resets, stop) = (self.0.datastore.reset_units(), self.stored_stop()?);
        if (resets.is_empty() && stop.is_none())
            || records::peek(&self.0.root)?.durable.operation.is_some()
        {
            return Ok(());
        }
        if let Some(stop) = stop {
            let state = self.undo_stop(&stop).await?;
            tracing::warn!("operation {} did not finish; {state}", stop.operation);
        }
        let datastore = &self.0.datastore;
        Ok(datastore.remove_reset_units(&resets, &self.0.units).await?)
    }

    /// Returns a description of the resulting state.
    async fn undo_stop(&self, stop: &Stop) -> Result<&'static str, TaskError> {
        let (datastore, units) = (&self.0.datastore, &self.0.units);
        if datastore.is_resetting(units).await? {
            return Ok("the reset is still running");
        }
        let state = if stop.left_etcd {
            "this server's etcd member is removed; remove the cause and send server.rejoin again"
        } else if stop.data != datastore.id() {
            "the datastore was replaced; the previous one is in server/db/etcd-old-* or server/db-before-*"
        } else {
            datastore.put_back_credentials(&stop.operation)?;
            let is_changed = self.0.k3s.restore_drop_ins()?;
            // A reboot may have started k3s with the operation's configuration.
            let should_run = stop.was_running || self.is_k3s_running().await?;
            match (should_run, is_changed) {
                (true, true) => self.briefly(units.restart(k3s::UNIT)).await?,
                (true, false) => self.briefly(units.start(k3s::UNIT)).await?,
                (false, _) => {}
            }
            match should_run {
                true => "k3s keeps its previous data and is started",
                false => "k3s keeps its previous data and stays stopped, as it was",
            }
        };
        self.forget_stop()?;
        Ok(state)
    }

    /// Makes the operation's changes final.
    pub(super) fn forget_stop(&self) -> Result<(), TaskError> {
        let path = self.0.state_dir.path().join(RECORD);
        match fs::remove_file(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(error) => Err(file_error(&path, &error)),
            Ok(()) => {
                // After a power cut, the record must not return without the backups.
                let synced = fs::File::open(self.0.state_dir.path()).and_then(|it| it.sync_all());
                synced.map_err(|error| file_error(&path, &error))?;
                Ok(self.0.k3s.remove_drop_in_backups()?)
            }
        }
    }

    async fn is_k3s_running(&self) -> Result<bool, TaskError> {
        let state = self.0.units.state(k3s::UNIT).await?;
        Ok(matches!(
            state,
            UnitState::Active | UnitState::Activating | UnitState::Reloading
        ))
    }

    fn stored_stop(&self) -> Result<Option<Stop>, TaskError> {
        let path = self.0.state_dir.path().join(RECORD);
        match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(file_error(&path, &error)),
            // A damaged record must not block a restore. Without it, nothing is undone.
            Ok(text) => Ok(serde_json::from_slice(&text).ok()),
        }
    }

    pub(super) fn store_stop(&self, stop: &Stop) -> Result<(), TaskError> {
        let path = self.0.state_dir.path().join(RECORD);
        let text = serde_json::to_vec(stop)?;
        replace(&path, 0o600, &text, Durability::PowerLoss).map_err(|it| file_error(&path, &it))
    }
}
