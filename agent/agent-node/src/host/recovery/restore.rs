//! The tasks of `cluster.restore` that check the snapshot and reset the cluster to it (OP-3).
//!
//! The reset runs with the flags and the environment of k3s's unit, and also on a server whose etcd
//! member was removed. It runs in `pbx-restore-ID.service`, which outlives the agent and is removed
//! afterwards. A server that joins or restores a cluster first writes `.skip` files for its
//! first-start manifests, so that they do not overwrite the cluster's objects.

use std::fs;

use agent_core::pbx::k3s::token_hash;
use agent_core::pbx::task::RestoreSource;
use protocol::id::{OperationId, SnapshotName};

use super::checkpoint::Checkpoints;
use super::peers::Peers;
use super::preflight::{Preflight, RestorePlan};
use crate::host::bucket::Buckets;
use crate::host::k3s::datastore::{Datastore, Workspace};
use crate::host::k3s::encryption::stale_key_state;
use crate::host::k3s::service::Service;
use crate::host::k3s::snapshot::SnapshotError;
use crate::host::k3s::{self, K3sFiles};
use crate::host::task::{LogSink, TaskError, file_error};

pub(in crate::host) struct Restore<'a> {
    pub(in crate::host) k3s: &'a K3sFiles,
    pub(in crate::host) datastore: &'a Datastore,
    pub(in crate::host) buckets: Buckets<'a>,
    pub(in crate::host) service: Service<'a>,
    pub(in crate::host) checkpoints: Checkpoints<'a>,
    pub(in crate::host) peers: Peers<'a>,
}

impl Restore<'_> {
    /// Stops k3s, but only after all checks have passed.
    pub(in crate::host) async fn stop_for_restore(
        &self,
        operation: &OperationId,
        snapshot: &SnapshotName,
        source: &RestoreSource,
        expected_token_hash: Option<&str>,
        log: LogSink<'_>,
    ) -> Result<(), TaskError> {
        let own_hash = token_hash(self.preflight().own_token().await?.trim());
        if expected_token_hash.is_some_and(|hash| hash != own_hash) {
            return Err(SnapshotError::ForeignToken.into());
        }
        self.peers.ensure_no_peer_serves(log).await?;
        self.plan_restore(snapshot, source).await?;
        self.checkpoints.record(operation).await?;
        self.service.stop_k3s().await
    }

    pub(in crate::host) async fn reset(
        &self,
        operation: &OperationId,
        snapshot: &SnapshotName,
        source: &RestoreSource,
        log: LogSink<'_>,
    ) -> Result<(), TaskError> {
        let datastore = self.datastore;
        let units = self.service.units;
        let checkpoint = self.checkpoints.record(operation).await?;
        let plan = self.plan_restore(snapshot, source).await?;
        // A reboot may have started k3s again.
        self.service.stop_k3s().await?;
        // The others may have been started since the first check.
        self.peers.ensure_no_peer_serves(log).await?;
        // With the new settings and no data yet, a reboot would create an empty cluster. The next
        // step enables k3s again.
        if checkpoint.was_empty {
            units.disable(k3s::UNIT).await?;
        }
        datastore.save_credentials(operation)?;
        self.k3s.skip_all_manifests()?;
        self.k3s.set_membership(&plan.settings)?;
        if plan.clears_agent_token {
            self.k3s.clear_agent_token()?;
        }
        // The operator may have copied in the key file of the snapshot's server.
        if let Some(state) = stale_key_state(self.k3s) {
            fs::remove_file(&state).map_err(|error| file_error(&state, &error))?;
        }
        datastore.hide_tombstone()?;
        Ok(datastore.reset(operation, &plan.file, units, log).await?)
    }

    async fn plan_restore(
        &self,
        name: &SnapshotName,
        source: &RestoreSource,
    ) -> Result<RestorePlan, TaskError> {
        let bucket = match source {
            RestoreSource::Local => None,
            RestoreSource::S3(source) => Some(self.buckets.bucket_of(source)?),
        };
        let preflight = self.preflight();
        let plan = preflight.plan_restore(name, bucket.as_ref(), Workspace::Restore);
        Ok(plan.await?)
    }

    fn preflight(&self) -> Preflight<'_> {
        Preflight {
            k3s: self.k3s,
            datastore: self.datastore,
            service: &self.service,
        }
    }
}
