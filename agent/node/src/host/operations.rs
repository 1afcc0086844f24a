//! The tasks of snapshots and upgrades, and the probes of all destructive tasks. They combine the bucket, the datastore, the
//! boot slots and the Kubernetes API.

use std::fs;

use agent_core::internal::pbx::{Task, TaskOutput};
use agent_core::journal::{Recorded, Work};
use agent_core::machine::Evidence;
use agent_core::pbx::boot::{Health, Image, NodeFacts};
use agent_core::pbx::task::Bucket as BucketOf;
use agent_drive::crash_point;
use jiff::Timestamp;
use protocol::id::{EntryName, OperationId, SnapshotName};
use protocol::pbx::enroll::S3Access;
use protocol::seal::{Sealed, Secret};

use super::bucket::Bucket;
use super::datastore::LogSink;
use super::{Node, TaskError, file_error, now, retention};

/// Contains the boot time.
const PROC_STAT: &str = "/proc/stat";

impl Node<'_> {
    fn decrypt(&self, sealed: &Sealed) -> Option<Secret> {
        self.records().open_sealed(sealed)
    }

    fn bucket(&self, access: &S3Access) -> Result<Bucket<'_>, TaskError> {
        let open = |sealed: &Sealed| self.decrypt(sealed);
        Ok(Bucket::of(access, open, &self.0.downloads)?)
    }

    pub(super) fn bucket_of(&self, source: &BucketOf) -> Result<Bucket<'_>, TaskError> {
        match source {
            BucketOf::Bootstrap => self.bucket(&self.bootstrap()?.secrets.s3),
            BucketOf::Document(access) => self.bucket(access),
        }
    }

    pub(super) async fn list_bucket(&self, access: &S3Access) -> Result<TaskOutput, TaskError> {
        let objects = self.bucket(access)?.count().await?;
        Ok(TaskOutput::BucketListed { objects })
    }

    pub(super) async fn save_snapshot(
        &self,
        name: &SnapshotName,
        log_line: LogSink<'_>,
    ) -> Result<TaskOutput, TaskError> {
        let since = now();
        let saved = self.without_bucket_retention(self.0.datastore.save(name, log_line));
        let name = match saved.await? {
            Ok(name) => name,
            Err(error) => {
                let TaskError(error) = error.into();
                return Err(TaskError(match self.k3s_error_cause(&error, since).await {
                    Some(cause) => format!("k3s cannot take the snapshot: {cause}"),
                    None => error,
                }));
            }
        };
        crash_point!("snapshot.saved");
        Ok(TaskOutput::SnapshotSaved { name })
    }

    /// Confirms that the bucket has an object of the same size as the local snapshot. The reported
    /// hash is the local copy's.
    pub(super) async fn confirm_snapshot(
        &self,
        name: &SnapshotName,
        source: &BucketOf,
    ) -> Result<TaskOutput, TaskError> {
        let bucket = self.bucket_of(source)?;
        let local = self.0.datastore.local_copy(name)?;
        let location = bucket.location(name);
        match bucket.size_of(name).await? {
            None => Err(TaskError(format!(
                "{location} does not exist: k3s did not upload it"
            ))),
            Some(size) if size != local.size => Err(TaskError(format!(
                "{location} has {size} bytes, and the copy on this node {}",
                local.size
            ))),
            Some(size) => {
                retention::prune_snapshots(&self.0.root, &bucket).await;
                Ok(TaskOutput::SnapshotConfirmed {
                    size,
                    sha256: local.sha256,
                    location,
                })
            }
        }
    }

    pub(super) async fn inspect(&self) -> Result<TaskOutput, TaskError> {
        let (slots, cluster) = (&self.0.slots, &self.0.cluster);
        let k3s_version = cluster.version().await?;
        let status = cluster.status_of(&self.0.name).await?;
        Ok(TaskOutput::Inspected {
            deadline_obstacle: slots.deadline_obstacle(&self.0.units).await,
            facts: Box::new(NodeFacts {
                booted: slots.booted()?,
                variables_persist: slots.variables_persist(),
                knows_one_shot: slots.supports_one_shot(),
                // On a node that cannot switch images, the two fields above report that.
                default_entry: slots.default_entry()?,
                boot_bytes_free: slots.bytes_free().unwrap_or(0),
                k3s_version,
                helm_jobs: cluster.helm_jobs().await?,
                node_ready: status.is_ready,
                deployments: cluster.rollouts(&self.0.name, self.booted_at()?).await?,
            }),
        })
    }

    /// While a node starts, a component that does not respond counts as unhealthy rather than as an
    /// error.
    pub(super) async fn health(&self) -> Result<TaskOutput, TaskError> {
        let cluster = &self.0.cluster;
        let status = cluster.status_of(&self.0.name).await.ok();
        Ok(TaskOutput::Health(Box::new(Health {
            booted: self.0.slots.booted()?,
            api_ready: cluster.version().await.is_ok(),
            node_ready: status.as_ref().is_some_and(|it| it.is_ready),
            node_boot_id: status.as_ref().and_then(|it| it.boot_id.clone()),
            kubelet_version: status.and_then(|it| it.kubelet_version),
            etcd_healthy: cluster.has_healthy_etcd().await,
            deployments: cluster
                .rollouts(&self.0.name, self.booted_at()?)
                .await
                .unwrap_or_default(),
        })))
    }

    /// The boot time according to the node's clock.
    fn booted_at(&self) -> Result<Timestamp, TaskError> {
        let path = self.0.root.path(PROC_STAT);
        let text = fs::read_to_string(&path).map_err(|error| file_error(&path, &error))?;
        let seconds = text.lines().find_map(|line| line.strip_prefix("btime "));
        let seconds = seconds.and_then(|seconds| seconds.trim().parse().ok());
        let at = seconds.and_then(|seconds| Timestamp::from_second(seconds).ok());
        at.ok_or_else(|| TaskError(format!("{}: the boot time is missing", path.display())))
    }

    /// Runs on a blocking thread, so that the agent keeps syncing during the many seconds needed to
    /// copy and verify an image.
    pub(super) async fn stage(&self, image: &Image, keep: &EntryName) -> Result<(), TaskError> {
        let (slots, image, keep) = (self.0.slots.clone(), image.clone(), keep.clone());
        let staged = tokio::task::spawn_blocking(move || slots.stage(&image, &keep)).await;
        Ok(staged??)
    }

    pub(super) async fn reboot(
        &self,
        task: &Recorded<Task>,
        entry: &EntryName,
        return_after_ms: u64,
    ) -> Result<TaskOutput, TaskError> {
        let (slots, operation) = (&self.0.slots, operation(task)?);
        let reboot = slots.boot_once(
            operation,
            entry,
            return_after_ms,
            self.0.state_dir,
            &self.0.units,
        );
        match reboot.await? {}
    }

    /// Checks how far a destructive task got (OPS-4). Other tasks are simply repeated.
    pub(super) async fn evidence_of(&self, task: &Recorded<Task>) -> Evidence<TaskOutput> {
        let no_evidence = || Evidence::Unclear("this task leaves no evidence".to_owned());
        let Ok(operation) = operation(task) else {
            return no_evidence();
        };
        // An undo moves the evidence.
        if let Err(TaskError(cause)) = self.ensure_not_failed(operation) {
            return Evidence::Unclear(cause);
        }
        match &**task {
            Task::ResetRestore { .. } => {
                self.0
                    .datastore
                    .reset_evidence(operation, &self.0.units)
                    .await
            }
            Task::ClearDatastore(_) => self.0.datastore.join_evidence(operation),
            Task::Reboot { entry, .. } => self.0.slots.evidence(operation, entry),
            _ => no_evidence(),
        }
    }
}

pub(super) fn operation(task: &Recorded<Task>) -> Result<&OperationId, TaskError> {
    match &task.record().work {
        Work::Operation { operation, .. } => Ok(operation),
        other => Err(TaskError(format!(
            "{other} is not an operation, which this task requires"
        ))),
    }
}
