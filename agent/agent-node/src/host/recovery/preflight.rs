//! Checks whether this node can restore a snapshot (OP-3). `cluster.restore` and
//! `pbx-agent snapshot check` both call it.
//!
//! It changes nothing outside its [`Workspace`], and needs no lock.

use std::path::PathBuf;

use protocol::id::SnapshotName;
use serde_json::Value;
use zeroize::Zeroizing;

use crate::host::bucket::Bucket;
use crate::host::k3s::datastore::{Datastore, DatastoreError, SnapshotFile, Workspace};
use crate::host::k3s::encryption::Keys;
use crate::host::k3s::service::Service;
use crate::host::k3s::snapshot::{Restorer, requirements};
use crate::host::k3s::{ENCRYPTION, K3sFiles, Token};
use crate::host::task::{TaskError, task_error};

/// A snapshot that this node can restore.
pub(in crate::host) struct RestorePlan {
    pub(super) file: PathBuf,
    /// The changes to k3s's configuration.
    pub(super) settings: Vec<(&'static str, Value)>,
    pub(super) clears_agent_token: bool,
}

pub(in crate::host) enum PreflightError {
    /// This copy of the snapshot is damaged. Another copy may be intact.
    Damaged(TaskError),
    /// The snapshot, or this node, is not fit for the restore.
    Rejected(TaskError),
    /// The checks could not be completed.
    Incomplete(TaskError),
}

impl From<PreflightError> for TaskError {
    fn from(error: PreflightError) -> Self {
        match error {
            PreflightError::Damaged(error)
            | PreflightError::Rejected(error)
            | PreflightError::Incomplete(error) => error,
        }
    }
}

impl From<DatastoreError> for PreflightError {
    fn from(error: DatastoreError) -> Self {
        match error {
            DatastoreError::Corrupt { .. } => Self::Damaged(error.into()),
            DatastoreError::NoBinary
            | DatastoreError::NoSnapshot { .. }
            | DatastoreError::BrokenLink { .. }
            | DatastoreError::NotInBucket(_)
            | DatastoreError::NoSpace { .. } => Self::Rejected(error.into()),
            DatastoreError::Io { .. }
            | DatastoreError::Failed { .. }
            | DatastoreError::NothingSaved
            | DatastoreError::PreviousGone(_)
            | DatastoreError::DamagedCleanupRecord { .. }
            | DatastoreError::ResetFailed(_)
            | DatastoreError::Scratch(_)
            | DatastoreError::Bucket(_)
            | DatastoreError::Unit(_) => Self::Incomplete(error.into()),
        }
    }
}

pub(in crate::host) struct Preflight<'a> {
    pub(in crate::host) k3s: &'a K3sFiles,
    pub(in crate::host) datastore: &'a Datastore,
    pub(in crate::host) service: &'a Service<'a>,
}

impl Preflight<'_> {
    /// Checks the snapshot in `bucket`, or else the one on this node.
    pub(in crate::host) async fn plan_restore(
        &self,
        name: &SnapshotName,
        bucket: Option<&Bucket<'_>>,
        workspace: Workspace,
    ) -> Result<RestorePlan, PreflightError> {
        self.service
            .check_locations()
            .map_err(PreflightError::Rejected)?;
        let snapshot = self
            .datastore
            .prepare_snapshot(name, bucket, workspace)
            .await?;
        let plan = async {
            self.datastore.binary()?;
            let settings = self.service.settings().await;
            let settings = settings.map_err(PreflightError::Incomplete)?;
            let own = Restorer {
                // An unreadable key file counts as none. A restore is the way to replace it, and it
                // is copied first.
                keys: Keys::of_node(self.k3s).unwrap_or_default(),
                token: self.own_token().await.map_err(PreflightError::Rejected)?,
                agent_token: self
                    .k3s
                    .token_in(&settings, "agent-token")
                    .unwrap_or_default(),
                can_clear_agent_token: self.k3s.can_clear_agent_token(&settings),
                settings,
            };
            let plan = self.plan_settings(snapshot, own).await;
            plan.map_err(PreflightError::Rejected)
        };
        plan.await
            .inspect_err(|_| self.datastore.discard_copies(workspace))
    }

    /// Finds the settings with which k3s can run the cluster in a snapshot. Fails if there are
    /// none, or they cannot be set and undone.
    async fn plan_settings(
        &self,
        snapshot: SnapshotFile,
        own: Restorer,
    ) -> Result<RestorePlan, TaskError> {
        Token::check("token", &own.token)?;
        let SnapshotFile { file, path } = snapshot;
        let required = tokio::task::spawn_blocking(move || requirements(file, &own)).await??;
        let mut settings = vec![(ENCRYPTION, required.encrypts_secrets.into())];
        if self.k3s.effective().is_set("server") {
            // An empty value overrides a `server` in config.yaml.
            settings.extend([("server", "".into()), ("cluster-init", true.into())]);
        }
        self.k3s.config_files()?;
        self.k3s.check_membership(&settings)?;
        self.service.check_overrides(&settings).await?;
        Ok(RestorePlan {
            file: path,
            settings,
            clears_agent_token: required.clears_agent_token,
        })
    }

    pub(super) async fn own_token(&self) -> Result<Zeroizing<String>, TaskError> {
        let settings = self.service.settings().await?;
        let token = self.k3s.token_with(&settings);
        token.ok_or_else(|| {
            task_error("cannot find the server token; set `token` in k3s's config.yaml")
        })
    }
}
