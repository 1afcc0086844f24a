//! Reports failures that k3s only logs: missing or unusable snapshots, a disk that fills up and
//! credentials that expire.

use std::fs;
use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use agent_drive::files::Root;
use jiff::Timestamp;
use protocol::id::SnapshotName;
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, RootCertStore};

use super::bucket::{Buckets, current_bucket};
use super::k3s::datastore::DATA;
use super::k3s::encryption::{KEY_FILE, Keys, stale_key_state};
use super::k3s::log::K3sLog;
use super::k3s::retention::snapshot_time;
use super::k3s::schedule::{RunningSchedule, ScheduleTracker};
use super::k3s::supervisor::Supervisor;
use super::k3s::{ENCRYPTION, K3sFiles, OUTDATED_TOKEN, Settings};
use super::problems::{HostDuty, Problems};
use super::support::{lock, now, readable_entries};
use super::task::{TaskError, task_error};
use crate::conditions::node as kinds;
use crate::process_file;
use crate::status::LAST_SNAPSHOT;

/// The checks run in every fourth cycle, which is about every two minutes.
const CYCLES: u32 = 4;
/// The time allowed for taking and uploading a snapshot. k3s gives up an upload after five minutes.
const UPLOAD_SECONDS: i64 = 600;
/// Short, because the requests delay a sync.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const CERTIFICATE_WARNING_SECONDS: u64 = 30 * 24 * 3600;
const K3S: &str = "/var/lib/rancher/k3s";
/// Certificates in use. Others can be leftovers of an earlier release, which k3s never renews.
const CERTIFICATES: [&str; 11] = [
    "server/tls/server-ca.crt",
    "server/tls/client-ca.crt",
    "server/tls/serving-kube-apiserver.crt",
    "server/tls/client-admin.crt",
    "server/tls/client-controller.crt",
    "server/tls/client-scheduler.crt",
    "server/tls/etcd/client.crt",
    "server/tls/etcd/server-client.crt",
    "server/tls/etcd/peer-server-client.crt",
    "agent/client-kubelet.crt",
    "agent/serving-kubelet.crt",
];

#[derive(Default)]
pub(super) struct MonitorState {
    cycles: AtomicU32,
    /// The latest snapshot that was found in the bucket. It is not requested again.
    uploaded: Mutex<Option<SnapshotName>>,
    /// The invocation of k3s whose encryption keys were found in the datastore. k3s logs each
    /// request for them.
    keys_stored_by: Mutex<Option<String>>,
    pub(super) schedule: ScheduleTracker,
}

/// A scheduled snapshot on this node.
struct Snapshot {
    /// In Unix seconds.
    taken_at: i64,
    name: SnapshotName,
    size: u64,
}

pub(super) struct Monitor<'a> {
    pub(super) root: &'a Root,
    pub(super) problems: &'a Problems,
    pub(super) k3s: &'a K3sFiles,
    pub(super) state: &'a MonitorState,
    pub(super) buckets: Buckets<'a>,
    pub(super) k3s_log: K3sLog<'a>,
}

impl Monitor<'_> {
    /// Updates the node's problems. `invocation` is the invocation ID of k3s.
    pub(super) async fn update_problems(&self, invocation: Option<&str>, api_is_up: bool) {
        let k3s = self.k3s;
        process_file::write(self.root, LAST_SNAPSHOT, &last_snapshot(k3s));

        let cycle = self.state.cycles.fetch_add(1, Relaxed);
        if !cycle.is_multiple_of(CYCLES) {
            return;
        }
        let settings = k3s.effective();
        let data = k3s.data_path(K3S);
        self.problems.set(
            &kinds::DISK_FULL,
            "the disk is nearly full",
            full_disk(&data),
        );
        self.problems.set(
            &kinds::CERTIFICATE_EXPIRING,
            "a k3s certificate needs renewal",
            expiring_certificate(&data),
        );
        self.problems.set(
            &kinds::TOKEN_OUTDATED,
            "the k3s token is outdated",
            self.k3s
                .has_outdated_token()
                .then(|| OUTDATED_TOKEN.to_owned()),
        );
        // While k3s does not respond, the last finding stands.
        match self.has_unstored_key(&settings, invocation).await {
            Ok(is_unstored) => {
                self.problems.record(HostDuty::EncryptionKeys, Ok(()));
                self.problems.set(
                    &kinds::ENCRYPTION_KEY_UNSTORED,
                    "snapshots cannot be restored on another machine",
                    is_unstored.then(|| key_repair(k3s)),
                );
            }
            Err(error) if api_is_up => {
                self.problems.record(HostDuty::EncryptionKeys, Err(error));
            }
            Err(TaskError(cause)) => tracing::debug!("cannot check the encryption keys: {cause}"),
        }
        let snapshots = scheduled_snapshots(k3s);
        let schedule = self.state.schedule.running(self.root);
        let overdue = schedule.and_then(|schedule| overdue(k3s, &schedule, snapshots.last()));
        self.problems.set(
            &kinds::SNAPSHOTS_OVERDUE,
            "k3s takes no scheduled snapshots",
            overdue,
        );

        let failure = match last_finished(&snapshots, now().as_second()) {
            Some(snapshot) => self.check_upload(snapshot).await.err(),
            None => None,
        };
        self.problems.set(
            &kinds::SNAPSHOTS_NOT_UPLOADED,
            "scheduled snapshots may not be reaching the bucket",
            failure.map(|TaskError(cause)| cause),
        );
    }

    /// Whether k3s encrypts Secrets with a key that is not in its datastore.
    async fn has_unstored_key(
        &self,
        settings: &Settings,
        invocation: Option<&str>,
    ) -> Result<bool, TaskError> {
        if !settings.is_on(ENCRYPTION) {
            return Ok(false);
        }
        let checked = || lock(&self.state.keys_stored_by);
        let own = Keys::of_node(self.k3s)?;
        if own.is_empty() || (invocation.is_some() && checked().as_deref() == invocation) {
            return Ok(false);
        }
        let k3s = Supervisor::local(self.k3s)?;
        let (stored, _) = tokio::time::timeout(REQUEST_TIMEOUT, k3s.bootstrap()).await??;
        let is_stored = stored.is_some_and(|stored| stored.contains_all(&own));
        *checked() = invocation.filter(|_| is_stored).map(str::to_owned);
        Ok(!is_stored)
    }

    async fn check_upload(&self, snapshot: &Snapshot) -> Result<(), TaskError> {
        if lock(&self.state.uploaded).as_ref() == Some(&snapshot.name) {
            return Ok(());
        }
        let bucket = self.buckets.bucket_of(&current_bucket(self.root)?)?;
        let size = tokio::time::timeout(REQUEST_TIMEOUT, bucket.size_of(&snapshot.name)).await;
        if size.map_err(|_| task_error("the bucket does not respond"))?? != Some(snapshot.size) {
            let location = bucket.location(&snapshot.name);
            let cause = self.k3s_log.upload_failure(&snapshot.name).await;
            return Err(TaskError(format!(
                "{location} is missing or incomplete; {cause}"
            )));
        }
        *lock(&self.state.uploaded) = Some(snapshot.name.clone());
        Ok(())
    }
}

fn key_repair(k3s: &K3sFiles) -> String {
    let first =
        stale_key_state(k3s).map(|file| format!("delete {}, restart k3s, ", file.display()));
    format!(
        "Secrets are encrypted with a key that is only in {}; keep a copy of it, {}run `k3s secrets-encrypt rotate-keys` and \
         take a new snapshot",
        k3s.data_path(KEY_FILE).display(),
        first.unwrap_or_default()
    )
}

/// When the newest snapshot on this node was taken, on schedule or on demand.
fn last_snapshot(k3s: &K3sFiles) -> Option<Timestamp> {
    let entries = readable_entries(&k3s.snapshot_directory());
    let names = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    names.filter_map(|name| snapshot_time(&name)).max()
}

/// Oldest first, by the time that k3s appends to their names.
fn scheduled_snapshots(k3s: &K3sFiles) -> Vec<Snapshot> {
    let prefix = format!("{}-", k3s.scheduled_snapshot_prefix());
    let entries = readable_entries(&k3s.snapshot_directory());
    let mut snapshots: Vec<Snapshot> = entries
        .filter_map(|entry| {
            let name = entry.file_name().into_string().ok()?;
            let (_, time) = name
                .strip_prefix(&prefix)?
                .trim_end_matches(".zip")
                .rsplit_once('-')?;
            Some(Snapshot {
                taken_at: time.parse().ok()?,
                name: name.parse().ok()?,
                size: entry.metadata().ok()?.len(),
            })
        })
        .collect();
    snapshots.sort_by_key(|it| it.taken_at);
    snapshots
}

/// The last snapshot that k3s has had time to upload. Only the newest can be in progress, and with
/// compression it has two files for a moment.
fn last_finished(snapshots: &[Snapshot], now: i64) -> Option<&Snapshot> {
    let newest = snapshots.last()?.taken_at;
    let is_in_progress = now.saturating_sub(newest) < UPLOAD_SECONDS;
    snapshots
        .iter()
        .rfind(|it| !is_in_progress || it.taken_at < newest)
}

fn overdue(
    k3s: &K3sFiles,
    schedule: &RunningSchedule,
    newest: Option<&Snapshot>,
) -> Option<String> {
    // k3s takes no snapshots of another datastore than etcd, so those are missing too.
    let data = k3s.data_path(DATA);
    let is_local = ["etcd", "state.db"].iter().any(|it| data.join(it).exists());
    if !is_local && !k3s.has_datastore_elsewhere() {
        return None;
    }
    let cron = schedule.cron.as_deref()?;
    let taken_at = newest.and_then(|snapshot| Timestamp::from_second(snapshot.taken_at).ok());
    let since = Timestamp::from_second(schedule.counts_from(taken_at).as_second()).ok()?;
    let deadline = schedule.deadline(k3s, since)?;
    (now().as_second() - deadline.as_second() > UPLOAD_SECONDS).then(|| {
        format!("none since {since}, although the schedule {cron:?} requires one; see `journalctl -u k3s`")
    })
}

/// Checks the file systems of the datastore and of the container images.
fn full_disk(data: &Path) -> Option<String> {
    [data.join("server/db"), data.join("agent")]
        .iter()
        .find_map(|path| {
            let disk = rustix::fs::statvfs(path).ok()?;
            let free = disk.f_bavail.saturating_mul(disk.f_frsize);
            is_nearly_full(free, disk.f_blocks.saturating_mul(disk.f_frsize)).then(|| {
                format!(
                    "{} has {} MiB free; free some space, or snapshots will fail",
                    path.display(),
                    free >> 20
                )
            })
        })
}

/// Less than 10% and less than 10 GiB. The kubelet of k3s starts to evict pods at 5%.
fn is_nearly_full(free: u64, size: u64) -> bool {
    free < (size / 10).min(10 << 30)
}

fn expiring_certificate(data: &Path) -> Option<String> {
    let paths = CERTIFICATES.iter().map(|name| data.join(name));
    let (expiry, path) = paths
        .filter_map(|path| Some((near_expiry(&path)?, path)))
        .min()?;
    let remedy = if path.to_string_lossy().ends_with("-ca.crt") {
        "see `k3s certificate rotate-ca`"
    } else {
        "restart k3s to renew it"
    };
    Some(format!(
        "{} is valid until {expiry}; {remedy}",
        path.display()
    ))
}

/// The expiry of a file's first certificate, if it is near or past. The verifier checks the dates
/// before the issuer.
fn near_expiry(file: &Path) -> Option<Timestamp> {
    let certificate = CertificateDer::from_pem_slice(&fs::read(file).ok()?).ok()?;
    let soon = Duration::from_secs(now().as_second().unsigned_abs() + CERTIFICATE_WARNING_SECONDS);
    let parsed = ParsedCertificate::try_from(&certificate).ok()?;
    match verify_server_cert_signed_by_trust_anchor(
        &parsed,
        &RootCertStore::empty(),
        &[],
        UnixTime::since_unix_epoch(soon),
        &[],
    ) {
        Err(rustls::Error::InvalidCertificate(CertificateError::ExpiredContext {
            not_after,
            ..
        })) => Timestamp::from_second(not_after.as_secs().try_into().ok()?).ok(),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snapshot_that_is_being_compressed_is_not_checked() {
        let files = [
            (1_000, "s-1000.zip"),
            (5_000, "s-5000"),
            (5_000, "s-5000.zip"),
        ];
        let snapshots = files.map(|(taken_at, name)| Snapshot {
            taken_at,
            name: name.parse().unwrap(),
            size: 1,
        });
        let checked = |now| last_finished(&snapshots, now).unwrap().name.as_str();
        assert_eq!(
            [checked(5_001), checked(5_600)],
            ["s-1000.zip", "s-5000.zip"]
        );
    }

    #[test]
    fn large_disk_with_ten_gibibytes_free_is_not_nearly_full() {
        for (free, size, expected) in [
            (3, 40, true),
            (4, 40, false),
            (9, 2_000, true),
            (10, 2_000, false),
        ] {
            assert_eq!(
                is_nearly_full(free << 30, size << 30),
                expected,
                "{free} of {size}"
            );
        }
    }
}
