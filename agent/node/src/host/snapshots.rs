//! Lists and checks snapshots from outside the running agent, for `pbx-agent snapshot` (CMD-14).
//!
//! It takes no lock and changes no file, so it works beside the agent, k3s and a running restore.
//!
//! The list includes the snapshots in `db-before-*` and `db-rejected-*`, and leaves out names that `cluster.restore` would not accept.
//! The check writes nothing if the restore itself would lack space. It also ends before its temporary copy would leave less than 128 MB
//! free (6.6 GB while a restore or a rejoin runs), or less than the 5 % at which the kubelet evicts pods.

use std::collections::BTreeSet;
use std::path::Path;
use std::{fs, io};

use agent_drive::files::Root;
use jiff::Timestamp;
use protocol::id::{NodeName, SnapshotName};
use protocol::pbx::operation::SnapshotSource;
use serde::{Serialize, Serializer};

use super::bucket::{Bucket, Buckets, current_bucket};
use super::cluster::Cluster;
use super::credentials::StoredSecrets;
use super::download::Downloads;
use super::k3s::K3sFiles;
use super::k3s::datastore::{Datastore, Workspace, space_needed};
use super::k3s::log::K3sLog;
use super::k3s::retention::time_in_name;
use super::k3s::service::Service;
use super::problems::Problems;
use super::recovery::checkpoint::is_replacement_running;
use super::recovery::peers::Peers;
use super::recovery::preflight::{Preflight, PreflightError};
use super::systemd::Units;
use super::task::{TaskError, file_error};

/// etcd's default quota. The size of another operation's datastore is not known here.
const DATASTORE_BYTES: u64 = 2 << 30;

/// One copy of a snapshot.
#[derive(Debug, Serialize)]
#[non_exhaustive]
pub struct SnapshotCopy {
    pub name: SnapshotName,
    pub source: SnapshotSource,
    /// A path or an `s3://` URL.
    pub location: String,
    /// In bytes.
    pub size: Option<u64>,
    /// The time that k3s has appended to the name.
    #[serde(serialize_with = "as_text")]
    pub taken_at: Option<Timestamp>,
}

fn as_text<S: Serializer>(time: &Option<Timestamp>, serializer: S) -> Result<S::Ok, S::Error> {
    time.map(|time| time.to_string()).serialize(serializer)
}

#[derive(Debug, Default, Serialize)]
#[non_exhaustive]
pub struct Listing {
    /// Newest first.
    pub snapshots: Vec<SnapshotCopy>,
    /// Why a directory or the bucket is missing from the list.
    pub errors: Vec<String>,
}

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
    /// Another server on which k3s must be stopped before the restore. Set only for a snapshot that is restorable.
    pub running_server: Option<String>,
}

/// The snapshots that a node can reach.
#[derive(Debug)]
pub struct Snapshots {
    root: Root,
    node: NodeName,
    downloads: Downloads,
}

impl Snapshots {
    pub fn new(root: &Root, node: NodeName, downloads: Downloads) -> Self {
        Self {
            root: root.clone(),
            node,
            downloads,
        }
    }

    /// Lists one source, or both.
    pub async fn list(&self, source: Option<SnapshotSource>) -> Listing {
        let mut listing = Listing::default();
        if source != Some(SnapshotSource::S3) {
            self.list_local(&mut listing);
        }
        if source != Some(SnapshotSource::Local) {
            match self.list_bucket().await {
                Ok(copies) => listing.snapshots.extend(copies),
                Err(TaskError(cause)) => listing
                    .errors
                    .push(format!("cannot list the bucket: {cause}")),
            }
        }
        listing.snapshots.sort_by(|a, b| {
            b.taken_at
                .cmp(&a.taken_at)
                .then_with(|| a.name.cmp(&b.name))
        });
        listing
    }

    fn list_local(&self, listing: &mut Listing) {
        // A restore takes the first file of a name.
        let mut names = BTreeSet::new();
        for directory in Datastore::of(&self.root).snapshot_directories() {
            match copies_in(&directory) {
                Ok(mut copies) => {
                    copies.retain(|copy| names.insert(copy.name.clone()));
                    listing.snapshots.extend(copies);
                }
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => {
                    let TaskError(cause) = file_error(&directory, &error);
                    listing.errors.push(format!("cannot list {cause}"));
                }
            }
        }
    }

    async fn list_bucket(&self) -> Result<Vec<SnapshotCopy>, TaskError> {
        let secrets = StoredSecrets::of(&self.root);
        let buckets = self.buckets(&secrets);
        let bucket = self.open_bucket(&buckets)?;
        let copies = bucket
            .snapshots()
            .await?
            .into_iter()
            .map(|(name, size)| SnapshotCopy {
                source: SnapshotSource::S3,
                location: bucket.location(&name),
                size,
                taken_at: taken_at(&name),
                name,
            });
        Ok(copies.collect())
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

    /// Runs the checks that precede a restore. Without a `source`, it checks the local copy if there is one, or else the bucket's.
    pub async fn check(&self, name: &SnapshotName, source: Option<SnapshotSource>) -> CheckReport {
        let source = source.unwrap_or_else(|| {
            if Datastore::of(&self.root).local_snapshot(name).is_ok() {
                SnapshotSource::Local
            } else {
                SnapshotSource::S3
            }
        });
        let (verdict, running_server) = match Box::pin(self.run_checks(name, source)).await {
            Ok(running_server) => (Verdict::Restorable, running_server),
            Err(PreflightError::Rejected(TaskError(reason))) => (Verdict::Rejected(reason), None),
            Err(PreflightError::Incomplete(TaskError(reason))) => {
                (Verdict::NotChecked(reason), None)
            }
        };
        CheckReport {
            snapshot: name.clone(),
            source,
            verdict,
            running_server,
        }
    }

    /// Returns another server that still runs. That fails a restore, but is expected at the time of a check.
    async fn run_checks(
        &self,
        name: &SnapshotName,
        source: SnapshotSource,
    ) -> Result<Option<String>, PreflightError> {
        let root = &self.root;
        let units = Units::of(root).await;
        let units = units.map_err(|error| PreflightError::Incomplete(error.into()))?;
        let secrets = StoredSecrets::of(root);
        let k3s = &K3sFiles::of(root);
        let datastore = &Datastore::of(root);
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
            root,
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
}

fn taken_at(name: &SnapshotName) -> Option<Timestamp> {
    Timestamp::from_second(time_in_name(name.as_str())?.try_into().ok()?).ok()
}

fn copies_in(directory: &Path) -> io::Result<Vec<SnapshotCopy>> {
    let mut copies = Vec::new();
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        let name = path
            .file_name()
            .and_then(|name| name.to_str()?.parse().ok());
        // etcd writes a snapshot under this extension.
        let Some(name) = name.filter(|_| path.extension().is_none_or(|it| it != "part")) else {
            continue;
        };
        match fs::metadata(&path) {
            Ok(metadata) if metadata.is_file() => copies.push(SnapshotCopy {
                source: SnapshotSource::Local,
                location: path.display().to_string(),
                size: Some(metadata.len()),
                taken_at: taken_at(&name),
                name,
            }),
            Ok(_) => {}
            // k3s has just pruned it.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    Ok(copies)
}
