//! The tasks of operations that change the whole cluster or a node's image: snapshots, restores,
//! rejoins and upgrades. They combine the bucket, the datastore, the boot slots and the Kubernetes
//! API.

use std::fs;

use agent_core::journal::{Recorded, Work};
use agent_core::machine::Evidence;
use agent_core::pbx::boot::{Health, Image, NodeFacts};
use agent_core::pbx::k3s::token_hash;
use agent_core::pbx::task::{Bucket as BucketOf, RestoreSource, StopReason, Task, TaskOutput};
use agent_drive::crash_point;
use agent_drive::transport::check_reachable;
use jiff::Timestamp;
use protocol::id::{EntryName, OperationId, SnapshotName};
use protocol::pbx::enroll::{K3sBootstrap, S3Access};
use protocol::pbx::operation::ServerRejoinParams;
use protocol::seal::{Sealed, Secret};

use super::bucket::Bucket;
use super::cluster::Cluster;
use super::datastore::LogSink;
use super::{Node, TaskError, file_contains, file_error, k3s, retention, task_error};

/// Contains the boot time.
const PROC_STAT: &str = "/proc/stat";

const FOREIGN_SNAPSHOT: &str =
    "the snapshot was taken with another token than this node's; choose a snapshot of this cluster";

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
        let name = self
            .without_bucket_retention(self.0.datastore.save(name, log_line))
            .await??;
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

    /// Stops k3s, but only after all preflight checks have passed (R37).
    pub(super) async fn stop_k3s(
        &self,
        purpose: &StopReason,
        log: LogSink<'_>,
    ) -> Result<(), TaskError> {
        match purpose {
            StopReason::Restore {
                snapshot,
                source,
                token_hash,
            } => {
                let own_hash = self.own_token_hash()?;
                if token_hash.as_ref().is_some_and(|hash| *hash != own_hash) {
                    return Err(task_error(FOREIGN_SNAPSHOT));
                }
                // The check is skipped if the API is down, because that is when a restore is
                // needed.
                let others = self.0.cluster.other_servers(&self.0.name).await;
                if let Some(other) = others.unwrap_or_default().first() {
                    return Err(TaskError(format!(
                        "k3s still runs on {other}: stop it there first"
                    )));
                }
                // k3s stores its bootstrap data under the token's hash, but looks for it only after replacing the datastore.
                let file = self.prepare_snapshot(snapshot, source).await?;
                let key = format!("/bootstrap/{own_hash}");
                if !tokio::task::spawn_blocking(move || file_contains(&file, &key)).await?? {
                    self.0.datastore.discard_fetched();
                    return Err(task_error(FOREIGN_SNAPSHOT));
                }
            }
            StopReason::Rejoin(params) => {
                self.check_joinable(params).await?;
                self.leave_etcd(params, log).await?;
            }
        }
        self.0.units.stop(k3s::UNIT).await?;
        crash_point!("k3s.stopped");
        Ok(())
    }

    async fn prepare_snapshot(
        &self,
        name: &SnapshotName,
        source: &RestoreSource,
    ) -> Result<std::path::PathBuf, TaskError> {
        let bucket = match source {
            RestoreSource::Local => None,
            RestoreSource::S3(source) => Some(self.bucket_of(source)?),
        };
        Ok(self
            .0
            .datastore
            .prepare_snapshot(name, bucket.as_ref())
            .await?)
    }

    fn own_token_hash(&self) -> Result<String, TaskError> {
        let token = self.0.k3s.token().ok_or_else(|| {
            task_error("cannot find the server token; set `token` in k3s's config.yaml")
        })?;
        Ok(token_hash(token.trim()))
    }

    /// Removes this server's etcd member, which would make k3s reject the rejoin as a duplicate. It happens before k3s stops,
    /// because a cluster of two needs this server for its quorum.
    async fn leave_etcd(
        &self,
        params: &ServerRejoinParams,
        log: LogSink<'_>,
    ) -> Result<(), TaskError> {
        let peer = Cluster::peer(&self.0.root, params.server_url.parse()?);
        match peer.etcd_member(&self.0.name).await {
            Ok(Some(member)) => {
                log(&format!("removing etcd member {member}"));
                peer.remove_etcd_member(&self.0.name, member).await?;
            }
            Ok(None) => {}
            // If the target does not know our credentials, this server was not a member of its
            // cluster.
            Err(error) if error.is_untrusted() => {
                log(&format!("cannot check for an old etcd member: {error}"));
            }
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }

    /// Decrypts the join token and checks that the target server is reachable.
    async fn check_joinable(&self, params: &ServerRejoinParams) -> Result<Secret, TaskError> {
        let token = self.decrypt(&params.token);
        let token = token.ok_or_else(|| task_error("the token cannot be decrypted"))?;
        let server = protocol::text::mask_url(&params.server_url);
        let unreachable = |reason: String| TaskError(format!("cannot reach {server}: {reason}"));
        let url: reqwest::Url = params
            .server_url
            .parse()
            .map_err(|reason| unreachable(format!("{reason}")))?;
        let (Some(host), Some(port)) = (url.host_str(), url.port_or_known_default()) else {
            return Err(unreachable("it names no server".to_owned()));
        };
        // Only reachability is checked here. k3s authenticates the server with the token.
        let host = host.trim_matches(['[', ']']);
        check_reachable(host, port)
            .await
            .map_err(|reason| unreachable(reason.to_string()))?;
        Ok(token)
    }

    pub(super) async fn reset(
        &self,
        task: &Recorded<Task>,
        snapshot: &SnapshotName,
        source: &RestoreSource,
        log_line: LogSink<'_>,
    ) -> Result<(), TaskError> {
        let operation = operation(task)?;
        let snapshot = self.prepare_snapshot(snapshot, source).await?;
        // A reboot may have started k3s again.
        self.0.units.stop(k3s::UNIT).await?;
        let reset = self
            .0
            .datastore
            .reset(operation, &snapshot, &self.0.units, log_line);
        reset.await?;
        retention::prune_datastores(&self.0.root);
        Ok(())
    }

    pub(super) async fn clear_datastore(
        &self,
        task: &Recorded<Task>,
        params: &ServerRejoinParams,
        log: LogSink<'_>,
    ) -> Result<(), TaskError> {
        let operation = operation(task)?;
        let token = self.check_joinable(params).await?;
        let tokens = K3sBootstrap {
            token: params.token.clone(),
            ..self.bootstrap()?.k3s
        };
        let encrypts = match self.cluster_settings(&params.server_url, &tokens).await {
            Ok(cluster) => {
                self.0.k3s.adopt_servicelb(cluster.disables_servicelb)?;
                Some(cluster.encrypts_secrets)
            }
            Err(TaskError(cause)) => {
                log(&format!("{cause}; keeping this server's settings"));
                self.0
                    .k3s
                    .settings()
                    .get(k3s::ENCRYPTION)
                    .and_then(|it| it.as_bool())
            }
        };
        // A reboot may have started k3s again.
        self.0.units.stop(k3s::UNIT).await?;
        Ok(self
            .0
            .datastore
            .join(operation, &params.server_url, &token, encrypts)?)
    }

    pub(super) async fn inspect(&self) -> Result<TaskOutput, TaskError> {
        let (slots, cluster) = (&self.0.slots, &self.0.cluster);
        let k3s_version = cluster.version().await?;
        let status = cluster.status_of(&self.0.name).await?;
        Ok(TaskOutput::Inspected(Box::new(NodeFacts {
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
        })))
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
