//! Snapshots, restores and rejoins.

use agent_core::journal::StepRecord;
use agent_core::pbx::k3s::{s3_endpoint, token_hash};
use agent_core::pbx::task::{Bucket, RestoreSource, StopReason, TaskOutput};
use agent_core::time::Monotonic;
use protocol::hash::Sha256Hex;
use protocol::id::SnapshotName;
use protocol::pbx::enroll::S3Access;
use protocol::pbx::operation::ServerRejoinParams;

use super::effects::{Effects, Undone};
use super::{NO_BOOTSTRAP, Reset, SimHost, operation};
use crate::cluster::Data;

impl SimHost {
    pub(super) fn stop_for(
        &mut self,
        what_for: &StopReason,
        effects: &mut Effects,
    ) -> Result<TaskOutput, Undone> {
        match what_for {
            StopReason::Restore {
                snapshot,
                source,
                token_hash,
            } => {
                self.restorable(snapshot, source)?;
                self.is_token_of(token_hash.as_deref())?;
            }
            StopReason::Rejoin(params) => self.joinable(params)?,
        }
        effects.next()?;
        self.stop_k3s();
        Ok(TaskOutput::Plain)
    }

    pub(super) fn save_snapshot(
        &mut self,
        name: &SnapshotName,
        now: Monotonic,
        effects: &mut Effects,
    ) -> Result<TaskOutput, Undone> {
        let data = self.cluster().snapshot()?;
        let full = format!("{name}-{}-{}", self.server.node, now.as_ms());
        let full: SnapshotName = full.parse().map_err(|refused| format!("{refused}"))?;
        effects.next()?;
        self.local.insert(full.clone(), data.clone());
        effects.next()?;
        self.cluster().upload(full.clone(), data);
        Ok(TaskOutput::SnapshotSaved { name: full })
    }

    pub(super) fn confirm_snapshot(
        &mut self,
        name: &SnapshotName,
        s3: &Bucket,
    ) -> Result<TaskOutput, Undone> {
        self.bucket_opens(s3)?;
        let cluster = self.cluster();
        let data = (cluster.in_bucket(name)).ok_or("the bucket has no object of that name")?;
        let bytes = format!("{data:?}");
        Ok(TaskOutput::SnapshotConfirmed {
            size: bytes.len() as u64,
            sha256: Sha256Hex::of(bytes.as_bytes()),
            location: format!("s3://{}/{name}", self.server.node),
        })
    }

    pub(super) fn restore(
        &mut self,
        snapshot: &SnapshotName,
        source: &RestoreSource,
        record: &StepRecord,
        effects: &mut Effects,
    ) -> Result<TaskOutput, Undone> {
        let data = self.restorable(snapshot, source)?;
        let operation = operation(record).ok_or("only an operation resets a cluster")?;
        // A reboot may have started it since.
        self.stop_k3s();
        if self.cluster().is_served_beside(&self.server.node) {
            return Err("k3s still runs on another server".into());
        }
        effects.next()?;
        self.resets.insert(operation.clone(), Reset::Begun);
        effects.next()?;
        self.cluster()
            .reset_to(data)
            .map_err(|node| format!("k3s still runs on {node}"))?;
        self.resets.insert(operation.clone(), Reset::Complete);
        Ok(TaskOutput::Plain)
    }

    pub(super) fn list_bucket(&mut self, s3: &S3Access) -> Result<TaskOutput, Undone> {
        s3_endpoint(&s3.endpoint)?;
        let key = self.open_one(&s3.access_key);
        let (Some(key), Some(_)) = (key, self.open_one(&s3.secret_key)) else {
            return Err("the S3 keys cannot be decrypted".into());
        };
        let objects = self.cluster().list_bucket(Sha256Hex::of(key.expose()))?;
        Ok(TaskOutput::BucketListed { objects })
    }

    pub(super) fn clear_datastore(
        &mut self,
        params: &ServerRejoinParams,
        record: &StepRecord,
        effects: &mut Effects,
    ) -> Result<TaskOutput, Undone> {
        let operation = operation(record).ok_or("only an operation clears a datastore")?;
        self.joinable(params)?;
        // A reboot may have started it since.
        self.stop_k3s();
        effects.next()?;
        self.joins = Some(params.server_url.clone());
        effects.next()?;
        self.has_datastore = false;
        self.set_aside.insert(operation.clone());
        Ok(TaskOutput::Plain)
    }

    /// Whether the node's token has this hash, as k3s writes it: the first 12 hex digits of SHA-256.
    pub(super) fn is_token_of(&self, hash: Option<&str>) -> Result<(), String> {
        let Some(wanted) = hash else { return Ok(()) };
        let bootstrap = self.bootstrap.as_ref().ok_or(NO_BOOTSTRAP)?;
        let token = self.open_one(&bootstrap.token);
        let token = token.ok_or("k3s.token in bootstrap.json cannot be decrypted")?;
        match token_hash(token.expose_text().unwrap_or_default()) == wanted {
            true => Ok(()),
            false => Err("the snapshot was taken with another token than this node's".to_owned()),
        }
    }

    /// Whether a server stands that this one can join.
    pub(super) fn joinable(&self, params: &ServerRejoinParams) -> Result<(), String> {
        if self.open_one(&params.token).is_none() {
            return Err("the token cannot be decrypted".to_owned());
        }
        match self.cluster().is_served_beside(&self.server.node) {
            true => Ok(()),
            false => Err(format!("cannot reach {}", params.server_url)),
        }
    }

    pub(super) fn restorable(
        &self,
        snapshot: &SnapshotName,
        source: &RestoreSource,
    ) -> Result<Data, String> {
        let (place, found) = match source {
            RestoreSource::Local => ("this node", self.local.get(snapshot).cloned()),
            RestoreSource::S3(bucket) => {
                self.bucket_opens(bucket)?;
                let found = self.cluster().in_bucket(snapshot).cloned();
                ("the bucket", found)
            }
        };
        found.ok_or_else(|| format!("there is no snapshot {snapshot} on {place}"))
    }

    pub(super) fn bucket_opens(&self, bucket: &Bucket) -> Result<(), String> {
        let s3 = match bucket {
            Bucket::Bootstrap => &self.bootstrap.as_ref().ok_or(NO_BOOTSTRAP)?.secrets.s3,
            Bucket::Document(s3) => s3,
        };
        match (self.open_one(&s3.access_key), self.open_one(&s3.secret_key)) {
            (Some(_), Some(_)) => Ok(()),
            _ => Err("the S3 keys cannot be decrypted".to_owned()),
        }
    }
}
