//! Snapshots, restores and rejoins.

use agent_core::journal::StepRecord;
use agent_core::pbx::TaskOutput;
use agent_core::pbx::k3s::{s3_endpoint, token_hash};
use agent_core::pbx::task::{Bucket, RestoreSource, StopReason};
use agent_core::time::Monotonic;
use protocol::hash::Sha256Hex;
use protocol::id::SnapshotName;
use protocol::mutant;
use protocol::pbx::enroll::S3Access;
use protocol::pbx::operation::ServerRejoinParams;

use super::damage::DatastoreEvent;
use super::effects::{EffectCounter, TaskError};
use super::{NO_BOOTSTRAP, Reset, SimHost, operation};
use crate::cluster::Data;

const UNDECRYPTABLE_TOKEN: &str = "the token cannot be decrypted";

impl SimHost {
    pub(super) fn stop_for(
        &mut self,
        purpose: &StopReason,
        record: &StepRecord,
        now: Monotonic,
        effects: &mut EffectCounter,
    ) -> Result<TaskOutput, TaskError> {
        let is_rejoin = matches!(purpose, StopReason::Rejoin(_));
        self.inject_damage(record, is_rejoin, now);
        match purpose {
            StopReason::Restore {
                snapshot,
                source,
                token_hash,
            } => {
                self.load_snapshot(snapshot, source)?;
                self.check_token_hash(token_hash.as_deref())?;
                self.ensure_no_peer_serves()?;
            }
            StopReason::Rejoin(params) => self.check_joinable(params)?,
        }
        effects.next()?;
        // A rejoin removes the etcd member of a server that has one.
        let leaves_etcd = is_rejoin && self.has_datastore && !self.is_separate;
        self.stop_reversibly(record, leaves_etcd);
        if leaves_etcd {
            self.cluster().etcd.remove(&self.server.node);
        }
        Ok(TaskOutput::Plain)
    }

    fn ensure_no_peer_serves(&self) -> Result<(), TaskError> {
        let is_blind = mutant!("restores-beside-running-servers")
            && !self.cluster().is_served_by(&self.server.node);
        if self.others_serve() && !is_blind {
            Err("k3s still runs on another server".into())
        } else {
            Ok(())
        }
    }

    pub(super) fn save_snapshot(
        &mut self,
        name: &SnapshotName,
        now: Monotonic,
        effects: &mut EffectCounter,
    ) -> Result<TaskOutput, TaskError> {
        let data = self.cluster().snapshot()?;
        let full_name = format!("{name}-{}-{}", self.server.node, now.as_ms());
        let full_name: SnapshotName = full_name.parse().map_err(|error| format!("{error}"))?;
        effects.next()?;
        self.local_snapshots.insert(full_name.clone(), data.clone());
        effects.next()?;
        self.cluster().upload(full_name.clone(), data);
        Ok(TaskOutput::SnapshotSaved { name: full_name })
    }

    pub(super) fn confirm_snapshot(
        &mut self,
        name: &SnapshotName,
        s3: &Bucket,
    ) -> Result<TaskOutput, TaskError> {
        self.check_bucket_keys(s3)?;
        let cluster = self.cluster();
        let data = cluster
            .in_bucket(name)
            .ok_or("the bucket has no object of that name")?;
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
        now: Monotonic,
        effects: &mut EffectCounter,
    ) -> Result<TaskOutput, TaskError> {
        let data = self.load_snapshot(snapshot, source)?;
        let operation = operation(record).ok_or("only an operation resets a cluster")?;
        // A reboot may have restarted k3s since the stop step.
        self.stop_reversibly(record, false);
        self.ensure_no_peer_serves()?;
        effects.next()?;
        self.skip_all_manifests();
        self.resets.insert(operation.clone(), Reset::Begun);
        effects.next()?;
        // The model has one copy of the data, as if the other servers rejoined at once.
        let previous = std::mem::replace(self.cluster().stored_data(), data);
        let others_serve = self.others_serve();
        self.record_event(DatastoreEvent::Reset { others_serve });
        self.replace_datastore(record, Some(previous), now);
        self.resets.insert(operation.clone(), Reset::Complete);
        Ok(TaskOutput::Plain)
    }

    /// Only a cluster that has been restored has anything to do here.
    pub(super) fn clean_up_after_restore(&mut self, now: Monotonic) {
        let mut cluster = self.cluster();
        if cluster.is_served_by(&self.server.node) && !self.is_replacing_datastore() {
            cluster.continue_restore_cleanup(now);
        }
    }

    pub(super) fn list_bucket(&mut self, s3: &S3Access) -> Result<TaskOutput, TaskError> {
        s3_endpoint(&s3.endpoint)?;
        let access_key = self.open_one(&s3.access_key);
        let secret_key = self.open_one(&s3.secret_key);
        if access_key.is_none() || secret_key.is_none() {
            return Err("the S3 keys cannot be decrypted".into());
        }
        let objects = self.cluster().list_bucket();
        Ok(TaskOutput::BucketListed { objects })
    }

    pub(super) fn clear_datastore(
        &mut self,
        params: &ServerRejoinParams,
        record: &StepRecord,
        now: Monotonic,
        effects: &mut EffectCounter,
    ) -> Result<TaskOutput, TaskError> {
        let operation = operation(record).ok_or("only an operation clears a datastore")?;
        // The other server is not checked again, because the etcd member may be gone by now.
        self.open_one(&params.token).ok_or(UNDECRYPTABLE_TOKEN)?;
        // A reboot may have restarted k3s since the stop step.
        self.stop_reversibly(record, false);
        effects.next()?;
        self.skip_all_manifests();
        self.join_url = Some(params.server_url.clone());
        effects.next()?;
        self.replace_datastore(record, None, now);
        self.has_datastore = false;
        // A start since the stop step has added the member again.
        self.cluster().etcd.remove(&self.server.node);
        self.set_aside.insert(operation.clone());
        Ok(TaskOutput::Plain)
    }

    /// Checks that the node's token has this hash, in k3s's format: the first 12 hex digits of its
    /// SHA-256.
    pub(super) fn check_token_hash(&self, hash: Option<&str>) -> Result<(), TaskError> {
        let Some(expected) = hash else { return Ok(()) };
        let bootstrap = self.bootstrap.as_ref().ok_or(NO_BOOTSTRAP)?;
        let token = self.open_one(&bootstrap.token);
        let token = token.ok_or("k3s.token in bootstrap.json cannot be decrypted")?;
        if token_hash(token.expose_text().unwrap_or_default()) == expected {
            Ok(())
        } else {
            Err("the snapshot was taken with another token than this node's".into())
        }
    }

    /// Checks that the token decrypts and that another server is up to join.
    pub(super) fn check_joinable(&self, params: &ServerRejoinParams) -> Result<(), TaskError> {
        self.open_one(&params.token).ok_or(UNDECRYPTABLE_TOKEN)?;
        if self.others_serve() {
            Ok(())
        } else {
            Err(format!("cannot reach {}", params.server_url).into())
        }
    }

    pub(super) fn load_snapshot(
        &self,
        snapshot: &SnapshotName,
        source: &RestoreSource,
    ) -> Result<Data, TaskError> {
        let (location, data) = match source {
            RestoreSource::Local => ("this node", self.local_snapshots.get(snapshot).cloned()),
            RestoreSource::S3(bucket) => {
                self.check_bucket_keys(bucket)?;
                let data = self.cluster().in_bucket(snapshot).cloned();
                ("the bucket", data)
            }
        };
        data.ok_or_else(|| format!("there is no snapshot {snapshot} on {location}").into())
    }

    pub(super) fn check_bucket_keys(&self, bucket: &Bucket) -> Result<(), TaskError> {
        let s3 = match bucket {
            Bucket::Bootstrap => &self.bootstrap.as_ref().ok_or(NO_BOOTSTRAP)?.secrets.s3,
            Bucket::Document(s3) => s3,
        };
        match (self.open_one(&s3.access_key), self.open_one(&s3.secret_key)) {
            (Some(_), Some(_)) => Ok(()),
            _ => Err("the S3 keys cannot be decrypted".into()),
        }
    }
}
