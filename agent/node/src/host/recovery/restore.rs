//! The tasks of `cluster.restore` that check the snapshot and reset the cluster to it (OP-3).

use std::fs;
use std::path::PathBuf;

use agent_core::pbx::k3s::token_hash;
use agent_core::pbx::task::RestoreSource;
use agent_drive::files::Root;
use protocol::id::{OperationId, SnapshotName};
use serde_json::Value;
use zeroize::Zeroizing;

use super::checkpoint::Checkpoints;
use super::peers::Peers;
use crate::host::bucket::Buckets;
use crate::host::k3s::datastore::Datastore;
use crate::host::k3s::encryption::{Keys, stale_key_state};
use crate::host::k3s::service::Service;
use crate::host::k3s::snapshot::{Restorer, SnapshotError, required_encryption};
use crate::host::k3s::{ENCRYPTION, K3sFiles, Token};
use crate::host::systemd::Units;
use crate::host::task::{LogSink, TaskError, file_error, task_error};

/// A snapshot that this node can restore.
struct RestorePlan {
    file: PathBuf,
    /// The changes to k3s's configuration.
    settings: Vec<(&'static str, Value)>,
}

pub(in crate::host) struct Restore<'a> {
    pub(in crate::host) root: &'a Root,
    pub(in crate::host) units: &'a Units,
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
        let own_hash = token_hash(self.own_token().await?.trim());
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
        let (datastore, units) = (self.datastore, self.units);
        self.checkpoints.record(operation).await?;
        let plan = self.plan_restore(snapshot, source).await?;
        // A reboot may have started k3s again.
        self.service.stop_k3s().await?;
        // The others may have been started since the first check.
        self.peers.ensure_no_peer_serves(log).await?;
        datastore.save_credentials(operation)?;
        self.k3s.skip_all_manifests()?;
        self.k3s.set_membership(&plan.settings)?;
        // The operator may have copied in the key file of the snapshot's server.
        if let Some(state) = stale_key_state(self.root) {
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
        let (datastore, k3s) = (self.datastore, self.k3s);
        let bucket = match source {
            RestoreSource::Local => None,
            RestoreSource::S3(source) => Some(self.buckets.bucket_of(source)?),
        };
        let file = datastore.prepare_snapshot(name, bucket.as_ref()).await?;
        let settings = self.service.with_command_line(k3s.merged()).await?;
        // An unreadable key file counts as none. A restore is the way to replace it, and it is copied first.
        let own = Restorer {
            keys: Keys::of_node(self.root).unwrap_or_default(),
            token: self.own_token().await?,
            agent_token: k3s.token_in(&settings, "agent-token").unwrap_or_default(),
            settings,
        };
        Token::check("token", &own.token)?;
        let path = file.clone();
        let check = move || required_encryption(&path, &own);
        let encrypts = tokio::task::spawn_blocking(check).await?;
        let encrypts = encrypts.inspect_err(|_| datastore.discard_fetched())?;

        let mut settings = vec![(ENCRYPTION, encrypts.into())];
        if k3s.settings().contains_key("server") {
            // An empty value overrides a `server` in config.yaml.
            settings.extend([("server", "".into()), ("cluster-init", true.into())]);
        }
        k3s.check_membership(&settings)?;
        self.service.check_overrides(&settings).await?;
        Ok(RestorePlan { file, settings })
    }

    async fn own_token(&self) -> Result<Zeroizing<String>, TaskError> {
        let settings = self.service.with_command_line(self.k3s.merged()).await?;
        let token = self.k3s.token_with(&settings);
        token.ok_or_else(|| {
            task_error("cannot find the server token; set `token` in k3s's config.yaml")
        })
    }
}
