//! Lists and checks snapshots from outside the running agent, for `pbx-agent snapshot` (CMD-14).
//!
//! It takes no lock and changes no file, so it works beside the agent, k3s and a running restore.
//!
//! The list includes the snapshots in `db-before-*` and `db-rejected-*`. It names each file that
//! `cluster.restore` cannot use. The check writes nothing if the restore itself would lack space.
//! It also ends before its temporary copy would leave less than 128 MB free (6.6 GB while a restore
//! or a rejoin runs), or less than the 5 % at which the kubelet evicts pods.

mod agent_view;
mod listing;

use std::path::PathBuf;
use std::time::Duration;

use agent_drive::files::Root;
use protocol::id::{NodeName, SnapshotName};
use protocol::pbx::operation::SnapshotSource;
use serde::Serialize;

pub use self::agent_view::AgentView;
pub use self::listing::Listing;
use super::bucket::{Bucket, Buckets, current_bucket};
use super::cluster::Cluster;
use super::credentials::StoredSecrets;
use super::download::Downloads;
use super::k3s::K3sFiles;
use super::k3s::datastore::{Datastore, DatastoreError, Workspace, space_needed};
use super::k3s::log::K3sLog;
use super::k3s::service::Service;
use super::problems::Problems;
use super::recovery::checkpoint::is_replacement_running;
use super::recovery::peers::Peers;
use super::recovery::preflight::{Preflight, PreflightError};
use super::systemd::Units;
use super::task::TaskError;

/// etcd's default quota. The size of another operation's datastore is not known here.
const DATASTORE_BYTES: u64 = 2 << 30;
/// Short, because the lookup only decides whether a hint is printed.
const BUCKET_LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(tag = "result", content = "reason", rename_all = "snake_case")]
pub enum Verdict {
    Restorable,
    /// A restore would fail its checks.
    Rejected(String),
    /// The checks could not be completed.
    NotChecked(String),
}

#[derive(Debug, Serialize)]
#[non_exhaustive]
pub struct CheckReport {
    pub snapshot: SnapshotName,
    pub source: SnapshotSource,
    #[serde(flatten)]
    pub verdict: Verdict,
    /// Another server on which k3s must be stopped before the restore. Set only for a snapshot that
    /// is restorable.
    pub running_server: Option<String>,
    /// The local copy is damaged, and the bucket has or may have another.
    #[serde(skip)]
    pub should_check_bucket: bool,
}

/// The snapshots that a node can reach.
pub struct Snapshots {
    root: Root,
    k3s: K3sFiles,
    node: NodeName,
    downloads: Downloads,
}

impl Snapshots {
    /// Works without systemd, but then misses a directory that only k3s's unit names.
    pub async fn open(root: &Root, node: NodeName, downloads: Downloads) -> Self {
        let k3s = K3sFiles::of(root);
        let read = async { k3s.read_unit(&Units::of(root).await?).await };
        if let Err(error) = read.await {
            tracing::warn!("cannot read the flags of k3s's unit: {error}");
        }
        Self {
            root: root.clone(),
            k3s,
            node,
            downloads,
        }
    }

    /// Lists one source, or both.
    pub async fn list(&self, source: Option<SnapshotSource>) -> Listing {
        let mut listing = Listing::default();
        if source != Some(SnapshotSource::S3) {
            listing.add_local(&self.k3s);
        }
        if source != Some(SnapshotSource::Local)
            && let Err(TaskError(cause)) = self.list_bucket(&mut listing).await
        {
            listing
                .errors
                .push(format!("cannot list the bucket: {cause}"));
        }
        listing.snapshots.sort_by(|a, b| {
            b.taken_at
                .cmp(&a.taken_at)
                .then_with(|| a.name.cmp(&b.name))
        });
        listing
    }

    async fn list_bucket(&self, listing: &mut Listing) -> Result<(), TaskError> {
        let secrets = StoredSecrets::of(&self.root);
        let buckets = self.buckets(&secrets);
        let bucket = self.open_bucket(&buckets)?;
        for (path, size) in bucket.objects().await? {
            listing.add_object(&bucket, &path, size);
        }
        Ok(())
    }

    fn buckets<'a>(&'a self, secrets: &'a StoredSecrets) -> Buckets<'a> {
        Buckets {
            secrets,
            downloads: &self.downloads,
        }
    }

    fn open_bucket<'a>(&self, buckets: &'a Buckets<'_>) -> Result<Bucket<'a>, TaskError> {
        buckets.bucket_of(&current_bucket(&self.root)?)
    }

    /// Runs the checks that precede a restore. Without a `source`, it checks the local copy if
    /// there is one, or else the bucket's.
    pub async fn check(&self, name: &SnapshotName, source: Option<SnapshotSource>) -> CheckReport {
        let source =
            source.unwrap_or_else(|| match Datastore::of(&self.k3s).local_snapshot(name) {
                Err(DatastoreError::NoSnapshot { .. }) => SnapshotSource::S3,
                Ok(_) | Err(_) => SnapshotSource::Local,
            });
        let outcome = Box::pin(self.run_checks(name, source)).await;
        let should_check_bucket = source == SnapshotSource::Local
            && matches!(outcome, Err(PreflightError::Damaged(_)))
            && self.may_be_in_bucket(name).await;

        let (verdict, running_server) = match outcome {
            Ok(running_server) => (Verdict::Restorable, running_server),
            Err(
                PreflightError::Damaged(TaskError(reason))
                | PreflightError::Rejected(TaskError(reason)),
            ) => (Verdict::Rejected(reason), None),
            Err(PreflightError::Incomplete(TaskError(reason))) => {
                (Verdict::NotChecked(reason), None)
            }
        };
        CheckReport {
            snapshot: name.clone(),
            source,
            verdict,
            running_server,
            should_check_bucket,
        }
    }

    /// False if this node has no usable bucket settings, or the bucket confirms that it has no such
    /// snapshot.
    async fn may_be_in_bucket(&self, name: &SnapshotName) -> bool {
        let secrets = StoredSecrets::of(&self.root);
        let buckets = self.buckets(&secrets);
        let Ok(bucket) = self.open_bucket(&buckets) else {
            return false;
        };
        let lookup = tokio::time::timeout(BUCKET_LOOKUP_TIMEOUT, bucket.size_of(name)).await;
        !matches!(lookup, Ok(Ok(None)))
    }

    /// Returns another server that still runs. That fails a restore, but is expected at the time of
    /// a check.
    async fn run_checks(
        &self,
        name: &SnapshotName,
        source: SnapshotSource,
    ) -> Result<Option<String>, PreflightError> {
        let root = &self.root;
        let units = Units::of(root).await;
        let units = units.map_err(|error| PreflightError::Incomplete(error.into()))?;
        let secrets = StoredSecrets::of(root);
        let k3s = &self.k3s;
        let datastore = &Datastore::of(k3s);
        let cluster = &Cluster::of(root);
        let service = Service {
            name: &self.node,
            problems: &Problems::default(),
            units: &units,
            k3s,
            cluster,
            k3s_log: K3sLog {
                root,
                secrets: &secrets,
                k3s,
            },
        };

        let buckets = self.buckets(&secrets);
        let bucket = match source {
            SnapshotSource::Local => None,
            SnapshotSource::S3 => Some(
                self.open_bucket(&buckets)
                    .map_err(PreflightError::Incomplete)?,
            ),
        };
        let workspace = self.workspace().map_err(PreflightError::Incomplete)?;
        let preflight = Preflight {
            k3s,
            datastore,
            service: &service,
        };
        preflight
            .plan_restore(name, bucket.as_ref(), workspace)
            .await?;

        let peers = Peers {
            root,
            name: &self.node,
            k3s,
            datastore,
            cluster,
            service,
        };
        let running = peers
            .running_peer(&mut |line| tracing::debug!("{line}"))
            .await;
        running.map_err(PreflightError::Incomplete)
    }

    /// Leaves space for etcd's log, and for a new datastore while a restore or a rejoin is running.
    fn workspace(&self) -> Result<Workspace, TaskError> {
        let is_replacing = is_replacement_running(&self.root)?;
        let reserve = space_needed(if is_replacing { DATASTORE_BYTES } else { 0 });
        Ok(Workspace::Temporary { reserve })
    }

    /// The directory into which to copy a snapshot. The configured one can be missing, or hidden
    /// from the agent.
    pub fn directory_for_copies(&self) -> PathBuf {
        Datastore::of(&self.k3s).directory_for_copies()
    }
}
