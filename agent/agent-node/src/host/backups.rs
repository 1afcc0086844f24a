//! On-demand snapshots (OP-1), and the settings of k3s's uploads that depend on the node and the
//! cluster: the bucket's CA and its retention (FILE-17).
//!
//! A server that cannot read its `etcd-snapshot-retention` never lowers the bucket's. k3s gets the
//! leader's `ca_file` only if the system's CAs do not verify the S3 endpoint, and gets a renewed
//! one within ten minutes.

use std::time::Duration;

use agent_core::pbx::TaskOutput;
use agent_core::pbx::k3s::s3_endpoint;
use agent_core::pbx::task::Bucket as BucketOf;
use agent_drive::crash_point;
use agent_drive::files::Root;
use agent_drive::tls::Trust;
use protocol::id::{NodeName, SnapshotName};
use protocol::pbx::enroll::S3Access;
use reqwest::Method;
use tokio::time::sleep;

use super::bucket::Buckets;
use super::cluster::Cluster;
use super::download::Downloads;
use super::k3s::datastore::{Datastore, DatastoreError};
use super::k3s::log::{JOURNAL_DELAY, K3sLog};
use super::k3s::{K3sFiles, retention};
use super::support::now;
use super::task::{LogSink, TaskError};
use crate::config::Config;
use crate::pem::certificate_pem;
use crate::trust::CaFile;

pub(super) const SECRET: &str = "pbx-etcd-s3";
const BUCKET: &str = "etcd-s3-bucket";
const CA: &str = "etcd-s3-endpoint-ca";
const RETENTION: &str = "etcd-s3-retention";
/// The most servers that the cluster has had. k3s ignores this key.
const SERVERS: &str = "pbx-servers";
/// k3s's default for `etcd-snapshot-retention`.
const DEFAULT_RETENTION: u64 = 5;
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// The certificates of `ca_file`.
pub(super) struct PrivateCa {
    file: CaFile,
    proxy: Option<String>,
}

impl PrivateCa {
    pub(super) fn of(root: &Root, config: &Config) -> Option<Self> {
        Some(Self {
            file: CaFile::of(root, config)?,
            proxy: config.proxy.clone(),
        })
    }

    /// Why the file is unusable now. The agent would not start with it.
    pub(super) fn problem(&self) -> Option<String> {
        self.file.read().err().map(|error| error.to_string())
    }

    /// The file's current certificates, without any key. `None` while there is a [`Self::problem`].
    fn pem(&self) -> Option<String> {
        let certificates = self.file.read().ok()?;
        let blocks = certificates.iter().map(|der| certificate_pem(der));
        Some(blocks.collect())
    }

    /// Whether the system's CAs do not suffice for an endpoint. None if it does not respond.
    ///
    /// In k3s, a configured CA replaces the system's. A CA that is meant for the portal would break
    /// uploads to a public service.
    async fn is_needed_for(&self, endpoint: &str) -> Option<bool> {
        let Ok((host, false)) = s3_endpoint(endpoint) else {
            return Some(false);
        };
        let Ok(public) = Downloads::new(&Trust::Platform, self.proxy.as_deref()) else {
            return Some(true);
        };
        let request = public.attempt(Method::HEAD, format!("https://{host}/").parse().ok()?, host);
        match tokio::time::timeout(PROBE_TIMEOUT, request).await.ok()? {
            Ok(_) => Some(false),
            Err(failure) => failure.is_invalid_certificate().then_some(true),
        }
    }
}

pub(super) struct Backups<'a> {
    pub(super) name: &'a NodeName,
    pub(super) k3s: &'a K3sFiles,
    pub(super) datastore: &'a Datastore,
    pub(super) cluster: &'a Cluster,
    pub(super) private_ca: Option<&'a PrivateCa>,
    pub(super) buckets: Buckets<'a>,
    pub(super) k3s_log: K3sLog<'a>,
}

impl Backups<'_> {
    /// The keys to add to the Secret. A server that is enrolling, or cannot read its own retention,
    /// never lowers the bucket's: k3s would delete snapshots.
    pub(super) async fn upload_settings(
        &self,
        s3: &S3Access,
        is_enrolling: bool,
    ) -> Result<Vec<(&'static str, String)>, TaskError> {
        let cluster = self.cluster;
        let mut stored = cluster
            .read_secret(SECRET, &[CA, RETENTION, SERVERS])
            .await?;
        let stored_number = |key| {
            stored
                .get(key)
                .and_then(|it| it.parse::<u64>().ok())
                .unwrap_or(0)
        };
        // k3s counts the snapshots of all servers together. The factor never decreases: a restore
        // temporarily removes the other servers, and that must not delete most of the history.
        let servers = cluster
            .server_count(self.name)
            .await?
            .max(stored_number(SERVERS));
        let per_server = self.k3s.effective().text("etcd-snapshot-retention");
        let per_server = per_server.and_then(|text| text.parse::<u64>().ok());
        let mut retention = per_server
            .unwrap_or(DEFAULT_RETENTION)
            .saturating_mul(servers);
        if is_enrolling || per_server.is_none() {
            retention = retention.max(stored_number(RETENTION));
        }
        let ca = match self.private_ca {
            Some(ca) => match ca.is_needed_for(&s3.endpoint).await {
                Some(true) => ca.pem().or_else(|| stored.remove(CA)),
                Some(false) => None,
                None => stored.remove(CA),
            },
            None => None,
        };
        let mut settings = vec![
            (RETENTION, retention.to_string()),
            (SERVERS, servers.to_string()),
        ];
        settings.extend(ca.map(|pem| (CA, pem)));
        Ok(settings)
    }

    /// Switches the bucket's retention off during an on-demand snapshot, or k3s would apply it to
    /// all snapshots whose names start like the new one's. If this is interrupted, the leader's
    /// next write of the Secret switches it on again.
    async fn without_bucket_retention<T>(
        &self,
        save: impl Future<Output = T>,
    ) -> Result<T, TaskError> {
        let cluster = self.cluster;
        let mut stored = cluster.read_secret(SECRET, &[BUCKET, RETENTION]).await?;
        if stored.is_empty() {
            return Ok(save.await);
        }
        // Without the key, k3s applies its default.
        let retention = stored.remove(RETENTION);
        cluster.patch_secret(SECRET, RETENTION, Some("0")).await?;
        let saved = save.await;
        if let Err(error) = cluster
            .patch_secret(SECRET, RETENTION, retention.as_deref())
            .await
        {
            tracing::warn!("cannot restore {RETENTION}: {error}");
        }
        Ok(saved)
    }

    pub(super) async fn save_snapshot(
        &self,
        name: &SnapshotName,
        log_line: LogSink<'_>,
    ) -> Result<TaskOutput, TaskError> {
        let scheduled = self.k3s.scheduled_snapshot_prefix();
        if format!("{name}-{}", self.name).starts_with(&scheduled) {
            return Err(TaskError(format!(
                "k3s would prune a snapshot whose name starts with `{scheduled}`, like a scheduled one; choose another name"
            )));
        }

        let since = now();
        let saved = self.without_bucket_retention(self.datastore.save(name, log_line));
        let name = match saved.await? {
            Ok(name) => name,
            Err(error) => {
                let cause = match &error {
                    DatastoreError::Failed { last, .. } => {
                        self.k3s_log.error_cause(last, since).await
                    }
                    _ => None,
                };
                return Err(match cause {
                    Some(cause) => TaskError(format!("k3s cannot take the snapshot: {cause}")),
                    None => error.into(),
                });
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
        let bucket = self.buckets.bucket_of(source)?;
        let local = self.datastore.local_copy(name)?;
        let location = bucket.location(name);
        match bucket.size_of(name).await? {
            None => {
                sleep(JOURNAL_DELAY).await;
                let cause = self.k3s_log.upload_failure(name).await;
                Err(TaskError(format!(
                    "{location} does not exist: k3s did not upload it; {cause}"
                )))
            }
            Some(size) if size != local.size => Err(TaskError(format!(
                "{location} has {size} bytes, and the copy on this node {}",
                local.size
            ))),
            Some(size) => {
                retention::prune_snapshots(self.k3s, &bucket).await;
                Ok(TaskOutput::SnapshotConfirmed {
                    size,
                    sha256: local.sha256,
                    location,
                })
            }
        }
    }
}
