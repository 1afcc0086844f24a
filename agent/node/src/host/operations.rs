//! The tasks of operations that change a whole cluster or what a node boots: snapshots, restores, other servers, upgrades. Each
//! puts together what the bucket, the datastore, the slots and the Kubernetes API say.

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
use super::datastore::Tell;
use super::{Node, Undone, file_contains, in_file, k3s, retention, undone};

/// Where the kernel says when it has started.
const KERNEL: &str = "/proc/stat";

const FOREIGN_SNAPSHOT: &str =
    "the snapshot was taken with another token than this node's; choose a snapshot of this cluster";

impl Node<'_> {
    fn opened(&self, sealed: &Sealed) -> Option<Secret> {
        self.records().open_sealed(sealed)
    }

    fn bucket(&self, access: &S3Access) -> Result<Bucket<'_>, Undone> {
        let open = |sealed: &Sealed| self.opened(sealed);
        Ok(Bucket::of(access, open, &self.0.downloads)?)
    }

    pub(super) fn bucket_of(&self, of: &BucketOf) -> Result<Bucket<'_>, Undone> {
        match of {
            BucketOf::Bootstrap => self.bucket(&self.bootstrap()?.secrets.s3),
            BucketOf::Document(access) => self.bucket(access),
        }
    }

    pub(super) async fn list_bucket(&self, access: &S3Access) -> Result<TaskOutput, Undone> {
        let objects = self.bucket(access)?.count().await?;
        Ok(TaskOutput::BucketListed { objects })
    }

    pub(super) async fn save_snapshot(
        &self,
        name: &SnapshotName,
        tell: Tell<'_>,
    ) -> Result<TaskOutput, Undone> {
        let name = self
            .without_bucket_retention(self.0.datastore.save(name, tell))
            .await??;
        crash_point!("snapshot.saved");
        Ok(TaskOutput::SnapshotSaved { name })
    }

    /// It is in the bucket if what lies there is as large as the node's own copy, whose hash is told.
    pub(super) async fn confirm_snapshot(
        &self,
        name: &SnapshotName,
        of: &BucketOf,
    ) -> Result<TaskOutput, Undone> {
        let bucket = self.bucket_of(of)?;
        let own = self.0.datastore.copy_of(name)?;
        let location = bucket.location(name);
        match bucket.size_of(name).await? {
            None => Err(Undone(format!(
                "{location} does not exist: k3s did not upload it"
            ))),
            Some(size) if size != own.size => Err(Undone(format!(
                "{location} has {size} bytes, and the copy on this node {}",
                own.size
            ))),
            Some(size) => {
                retention::prune_snapshots(&self.0.root, &bucket).await;
                Ok(TaskOutput::SnapshotConfirmed {
                    size,
                    sha256: own.sha256,
                    location,
                })
            }
        }
    }

    /// Everything that can be seen to be wrong is seen before k3s stops (R37).
    pub(super) async fn stop_k3s(
        &self,
        what_for: &StopReason,
        log: Tell<'_>,
    ) -> Result<(), Undone> {
        match what_for {
            StopReason::Restore {
                snapshot,
                source,
                token_hash,
            } => {
                let own_hash = self.own_token_hash()?;
                if token_hash.as_ref().is_some_and(|hash| *hash != own_hash) {
                    return Err(undone(FOREIGN_SNAPSHOT));
                }
                // With the API down nobody can tell, and a restore is what helps then.
                let others = self.0.cluster.other_servers(&self.0.name).await;
                if let Some(other) = others.unwrap_or_default().first() {
                    return Err(Undone(format!(
                        "k3s still runs on {other}: stop it there first"
                    )));
                }
                // k3s stores its bootstrap data under the token's hash, but looks for it only after replacing the datastore.
                let file = self.ready(snapshot, source).await?;
                let key = format!("/bootstrap/{own_hash}");
                if !tokio::task::spawn_blocking(move || file_contains(&file, &key)).await?? {
                    self.0.datastore.discard_fetched();
                    return Err(undone(FOREIGN_SNAPSHOT));
                }
            }
            StopReason::Rejoin(params) => {
                self.joinable(params).await?;
                self.leave_etcd(params, log).await?;
            }
        }
        self.0.units.stop(k3s::UNIT).await?;
        crash_point!("k3s.stopped");
        Ok(())
    }

    async fn ready(
        &self,
        name: &SnapshotName,
        source: &RestoreSource,
    ) -> Result<std::path::PathBuf, Undone> {
        let bucket = match source {
            RestoreSource::Local => None,
            RestoreSource::S3(of) => Some(self.bucket_of(of)?),
        };
        Ok(self.0.datastore.ready(name, bucket.as_ref()).await?)
    }

    fn own_token_hash(&self) -> Result<String, Undone> {
        let token = self.0.k3s.token().ok_or_else(|| {
            undone("cannot find the server token; set `token` in k3s's config.yaml")
        })?;
        Ok(token_hash(token.trim()))
    }

    /// Removes this server's etcd member, which would make k3s reject the rejoin as a duplicate. It happens before k3s stops,
    /// because a cluster of two needs this server for its quorum.
    async fn leave_etcd(&self, params: &ServerRejoinParams, log: Tell<'_>) -> Result<(), Undone> {
        let peer = Cluster::peer(&self.0.root, params.server_url.parse()?);
        match peer.etcd_member(&self.0.name).await {
            Ok(Some(member)) => {
                log(&format!("removing etcd member {member}"));
                peer.remove_etcd_member(&self.0.name, member).await?;
            }
            Ok(None) => {}
            // Credentials that the target does not know mean that this server was no member there.
            Err(error) if error.is_untrusted() => {
                log(&format!("cannot check for an old etcd member: {error}"));
            }
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }

    /// The token, if a server stands that takes it.
    async fn joinable(&self, params: &ServerRejoinParams) -> Result<Secret, Undone> {
        let token = self.opened(&params.token);
        let token = token.ok_or_else(|| undone("the token cannot be decrypted"))?;
        let server = protocol::text::mask_url(&params.server_url);
        let refused = |why: String| Undone(format!("cannot reach {server}: {why}"));
        let url: reqwest::Url = params
            .server_url
            .parse()
            .map_err(|why| refused(format!("{why}")))?;
        let (Some(host), Some(port)) = (url.host_str(), url.port_or_known_default()) else {
            return Err(refused("it names no server".to_owned()));
        };
        // Who it is, k3s checks by the token.
        let host = host.trim_matches(['[', ']']);
        check_reachable(host, port)
            .await
            .map_err(|why| refused(why.to_string()))?;
        Ok(token)
    }

    pub(super) async fn reset(
        &self,
        task: &Recorded<Task>,
        snapshot: &SnapshotName,
        source: &RestoreSource,
        tell: Tell<'_>,
    ) -> Result<(), Undone> {
        let operation = operation(task)?;
        let snapshot = self.ready(snapshot, source).await?;
        // A reboot may have started it since.
        self.0.units.stop(k3s::UNIT).await?;
        let reset = self
            .0
            .datastore
            .reset(operation, &snapshot, &self.0.units, tell);
        reset.await?;
        retention::prune_datastores(&self.0.root);
        Ok(())
    }

    pub(super) async fn clear_datastore(
        &self,
        task: &Recorded<Task>,
        params: &ServerRejoinParams,
        log: Tell<'_>,
    ) -> Result<(), Undone> {
        let operation = operation(task)?;
        let token = self.joinable(params).await?;
        let tokens = K3sBootstrap {
            token: params.token.clone(),
            ..self.bootstrap()?.k3s
        };
        let encrypts = match self.cluster_settings(&params.server_url, &tokens).await {
            Ok(cluster) => {
                self.0.k3s.adopt_servicelb(cluster.disables_servicelb)?;
                Some(cluster.encrypts_secrets)
            }
            Err(Undone(cause)) => {
                log(&format!("{cause}; keeping this server's settings"));
                self.0
                    .k3s
                    .settings()
                    .get(k3s::ENCRYPTION)
                    .and_then(|it| it.as_bool())
            }
        };
        // As above.
        self.0.units.stop(k3s::UNIT).await?;
        Ok(self
            .0
            .datastore
            .join(operation, &params.server_url, &token, encrypts)?)
    }

    pub(super) async fn inspect(&self) -> Result<TaskOutput, Undone> {
        let (slots, cluster) = (&self.0.slots, &self.0.cluster);
        let k3s_version = cluster.version().await?;
        let status = cluster.status_of(&self.0.name).await?;
        Ok(TaskOutput::Inspected(Box::new(NodeFacts {
            booted: slots.booted()?,
            variables_persist: slots.variables_persist(),
            knows_one_shot: slots.knows_one_shot(),
            // Where nothing can be booted anew, the two above say so.
            default_entry: slots.default_entry()?,
            boot_bytes_free: slots.bytes_free().unwrap_or(0),
            k3s_version,
            helm_jobs: cluster.helm_jobs().await?,
            node_ready: status.is_ready,
            deployments: cluster.rollouts(&self.0.name, self.booted_at()?).await?,
        })))
    }

    /// While a node comes up, what does not answer yet is not well yet.
    pub(super) async fn health(&self) -> Result<TaskOutput, Undone> {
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

    /// When the node was booted, by its own clock.
    fn booted_at(&self) -> Result<Timestamp, Undone> {
        let path = self.0.root.path(KERNEL);
        let text = fs::read_to_string(&path).map_err(|error| in_file(&path, &error))?;
        let seconds = text.lines().find_map(|line| line.strip_prefix("btime "));
        let seconds = seconds.and_then(|seconds| seconds.trim().parse().ok());
        let at = seconds.and_then(|seconds| Timestamp::from_second(seconds).ok());
        at.ok_or_else(|| Undone(format!("{}: the boot time is missing", path.display())))
    }

    /// The copying and reading back of an image takes many seconds, in which the agent syncs on.
    pub(super) async fn stage(&self, image: &Image, keep: &EntryName) -> Result<(), Undone> {
        let (slots, image, keep) = (self.0.slots.clone(), image.clone(), keep.clone());
        let staged = tokio::task::spawn_blocking(move || slots.stage(&image, &keep)).await;
        Ok(staged??)
    }

    pub(super) async fn reboot(
        &self,
        task: &Recorded<Task>,
        entry: &EntryName,
        return_after_ms: u64,
    ) -> Result<TaskOutput, Undone> {
        let (slots, operation) = (&self.0.slots, operation(task)?);
        let gone = slots.try_once(
            operation,
            entry,
            return_after_ms,
            self.0.folder,
            &self.0.units,
        );
        match gone.await? {}
    }

    /// Of the tasks that destroy something (OPS-4); the others are only repeated.
    pub(super) async fn evidence_of(&self, task: &Recorded<Task>) -> Evidence<TaskOutput> {
        let none = || Evidence::Unclear("this task leaves no evidence".to_owned());
        let Ok(operation) = operation(task) else {
            return none();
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
            _ => none(),
        }
    }
}

pub(super) fn operation(task: &Recorded<Task>) -> Result<&OperationId, Undone> {
    match &task.record().work {
        Work::Operation { operation, .. } => Ok(operation),
        other => Err(Undone(format!(
            "{other} is not an operation, which this task requires"
        ))),
    }
}
