//! The file in which a restored datastore records its cleanup (OP-16).
//!
//! It is inside the datastore, so it moves with it: an undo takes it away, and the undo of a later
//! operation brings it back.

use std::fs;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::{Datastore, DatastoreError, io_error, store_json};
use crate::host::support::if_exists;

const RECORD: &str = "/var/lib/rancher/k3s/server/db/etcd/pbx-cleanup.json";

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(in crate::host) enum CleanupRecord<T> {
    /// The API has not yet shown what the snapshot contained.
    Unlisted,
    Listed(T),
    Finished,
}

impl Datastore {
    /// Records that this datastore was restored, unless that is known already.
    pub(in crate::host) fn require_cleanup(&self) -> Result<(), DatastoreError> {
        let path = self.root.path(RECORD);
        if path.try_exists().map_err(io_error(&path, "reading it"))? || !self.has_etcd() {
            return Ok(());
        }
        self.store_cleanup_record(&CleanupRecord::<()>::Unlisted)
    }

    pub(in crate::host) fn cleanup_record<T: DeserializeOwned>(
        &self,
    ) -> Result<Option<CleanupRecord<T>>, DatastoreError> {
        let path = self.root.path(RECORD);
        let text = if_exists(fs::read(&path)).map_err(io_error(&path, "reading it"))?;
        let record = text.map(|text| serde_json::from_slice(&text)).transpose();
        record.map_err(|error| DatastoreError::DamagedCleanupRecord { path, error })
    }

    pub(in crate::host) fn store_cleanup_record<T: Serialize>(
        &self,
        record: &CleanupRecord<T>,
    ) -> Result<(), DatastoreError> {
        store_json(&self.root.path(RECORD), record)
    }
}
