//! The files that keep k3s from starting with a datastore that a restore has replaced (OP-15).
//!
//! The fence is a file in the datastore, and a drop-in makes systemd refuse to start k3s while that
//! exists. So a rejoin or a restore lifts the fence by moving the datastore, and an undo brings it
//! back, whichever agent version performs them.

use std::fs;
use std::path::PathBuf;

use agent_drive::crash_point;
use agent_drive::files::{Durability, replace};
use serde::{Deserialize, Serialize};

use super::{Datastore, DatastoreError, io_error, store_json};
use crate::host::support::if_exists;
use crate::host::systemd::Units;

const FENCE: &str = "/var/lib/rancher/k3s/server/db/etcd/pbx-fence";
/// Outlasts the fence, so that the agent does not put back one that the operator has deleted.
const RECORD: &str = "/var/lib/rancher/k3s/server/db/etcd/pbx-replaced.json";
const DROP_INS: &str = "/etc/systemd/system/k3s.service.d";
const DROP_IN: &str = "90-pbx-fence.conf";
const EXPLANATION: &str =
    "pbx-agent keeps k3s from starting, because a restore has replaced this server's cluster.";

/// The restore that has replaced this datastore.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::host) struct FenceRecord {
    /// The etcd member that the restore created.
    pub(in crate::host) restored_member: String,
    /// False if k3s was left running.
    pub(in crate::host) was_fenced: bool,
}

impl Datastore {
    pub(in crate::host) fn is_fenced(&self) -> bool {
        self.root.path(FENCE).exists()
    }

    pub(in crate::host) fn fence_record(&self) -> Result<Option<FenceRecord>, DatastoreError> {
        let path = self.root.path(RECORD);
        let record = fs::read(&path).and_then(|text| Ok(serde_json::from_slice(&text)?));
        if_exists(record).map_err(io_error(&path, "reading it"))
    }

    pub(in crate::host) fn store_fence_record(
        &self,
        record: &FenceRecord,
    ) -> Result<(), DatastoreError> {
        store_json(&self.root.path(RECORD), record)
    }

    /// The record comes last: without the fence, it would mean that the operator has lifted it.
    pub(in crate::host) async fn fence(
        &self,
        restored_member: &str,
        units: &Units,
    ) -> Result<(), DatastoreError> {
        self.install_fence_drop_in(units).await?;
        let path = self.root.path(FENCE);
        let text = format!(
            "{EXPLANATION}\nSend server.rejoin to this server.\n\
             Deleting this file lets k3s revive the replaced cluster, with its data, pods and access, beside the restored one.\n\
             To do that safely, follow \"Abandon a restore\" in docs/node-operations.md.\n"
        );
        replace(&path, 0o600, text.as_bytes(), Durability::PowerLoss)
            .map_err(io_error(&path, "writing it"))?;
        crash_point!("fence.written");
        self.store_fence_record(&FenceRecord {
            restored_member: restored_member.to_owned(),
            was_fenced: true,
        })
    }

    fn fence_drop_in(&self) -> PathBuf {
        self.root.path(DROP_INS).join(DROP_IN)
    }

    pub(in crate::host) async fn install_fence_drop_in(
        &self,
        units: &Units,
    ) -> Result<(), DatastoreError> {
        if self.has_fence_drop_in() {
            return Ok(());
        }
        let text = format!("# {EXPLANATION}\n[Unit]\nAssertPathExists=!{FENCE}\n");
        let installed = units
            .install(&self.root.path(DROP_INS), DROP_IN, &text)
            .await;
        // systemd may not have read the file, so the next attempt must write it again.
        Ok(installed.inspect_err(|_| drop(fs::remove_file(self.fence_drop_in())))?)
    }

    pub(in crate::host) fn has_fence_drop_in(&self) -> bool {
        self.fence_drop_in().exists()
    }

    pub(in crate::host) async fn remove_fence_drop_in(
        &self,
        units: &Units,
    ) -> Result<(), DatastoreError> {
        let path = self.fence_drop_in();
        fs::remove_file(&path).map_err(io_error(&path, "deleting it"))?;
        units.forget_removed().await;
        Ok(())
    }
}
