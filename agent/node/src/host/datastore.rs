//! The node's etcd datastore: takes snapshots (OP-1), restores one (OP-3), and sets the data aside
//! to join another server (OP-12).
//!
//! Destructive steps leave evidence that survives an agent crash and a power loss. A reset runs as
//! its own unit, which continues without the agent and creates a file when it finishes. A datastore
//! is never deleted, only renamed after the operation.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};

use agent_core::internal::pbx::TaskOutput;
use agent_core::limits::OPERATION_LOG_BYTES_MAX;
use agent_core::machine::Evidence;
use agent_drive::crash_point;
use agent_drive::files::{self, Durability, Root, replace};
use protocol::hash::Sha256Hex;
use protocol::id::{OperationId, SnapshotName};
use protocol::pbx::sync::UnitState;
use rustix::fs::{CWD, RenameFlags, renameat_with};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use tokio::process::Command;
use zeroize::Zeroizing;

use super::bucket::{Bucket, BucketError};
use super::download::FileDigest;
use super::encryption::KEY_FILE;
use super::k3s_log::exit_reason;
use super::systemd::{UNITS, UnitError, Units};
use super::{file_contains, hash_file};
use crate::child;
use crate::uninstall::{Leftover, leftovers};

/// The possible locations of the k3s binary.
const K3S_BINARIES: [&str; 2] = ["/usr/local/bin/k3s", "/usr/bin/k3s"];
/// `PATH`, the only environment variable that k3s receives.
const SEARCH_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// etcd's data and its snapshots.
pub(super) const DATA: &str = "/var/lib/rancher/k3s/server/db";
pub(super) const SNAPSHOTS: &str = "/var/lib/rancher/k3s/server/db/snapshots";
/// The logs and completion markers of restores.
const RESTORES: &str = "/var/lib/pbx-agent/restore";
/// Holds a downloaded or unpacked snapshot until it is restored.
const FETCHED: &str = "/var/lib/pbx-agent/restore/snapshot";
/// The directories beside the datastore that belong to its cluster.
const CREDENTIALS: [&str; 2] = ["tls", "cred"];
const RESET_UNIT_PREFIX: &str = "pbx-restore-";
/// k3s prints this only after a completed reset. Its exit code alone is not reliable.
const RESET_COMPLETE_MESSAGE: &str = "restart without --cluster-reset flag";
/// A snapshot ends with the SHA-256 of its content.
const HASH_BYTES: u64 = 32;
/// A reset needs space for the snapshot, the old data and the new data.
const SPACE_FACTOR: u64 = 3;

/// Receives the lines of an operation's log.
pub(super) type LogSink<'a> = &'a mut (dyn FnMut(&str) + Send);

/// The cluster's state on this node.
#[derive(Debug)]
pub(super) struct Datastore(Root);

/// Identifies a datastore by the inodes of its directories. k3s and the agent replace one only by renaming it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct DataId {
    db: Option<u64>,
    etcd: Option<u64>,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum DatastoreError {
    #[error("there is no k3s on this node: neither {} nor {}", K3S_BINARIES[0], K3S_BINARIES[1])]
    NoBinary,
    #[error("{}: {action} failed: {error}", .path.display())]
    Io {
        path: PathBuf,
        action: &'static str,
        error: io::Error,
    },
    #[error("k3s ended with {status}: {last}")]
    Failed { status: ExitStatus, last: String },
    /// k3s exited successfully without saving a snapshot.
    #[error("k3s saved no snapshot; see `journalctl -u k3s`")]
    NothingSaved,
    #[error("there is no snapshot {0} on this node")]
    NoSnapshot(SnapshotName),
    /// The file is truncated or is not a snapshot.
    #[error("{}: the snapshot is damaged: {reason}", .path.display())]
    Corrupt { path: PathBuf, reason: String },
    #[error("{}: {free} bytes are free, and a reset needs {needed}", .path.display())]
    NoSpace {
        path: PathBuf,
        /// In bytes.
        free: u64,
        /// In bytes.
        needed: u64,
    },
    #[error("k3s did not reset the cluster: {0}")]
    ResetFailed(String),
    #[error(transparent)]
    Bucket(#[from] BucketError),
    #[error(transparent)]
    Unit(#[from] UnitError),
}

/// The unit and files of a reset.
struct Reset {
    unit: String,
    /// Created and synced to disk before k3s starts.
    log: PathBuf,
    /// Created once k3s has exited successfully.
    done_marker: PathBuf,
}

impl Reset {
    fn is_complete(&self) -> bool {
        self.done_marker.exists()
            && file_contains(&self.log, RESET_COMPLETE_MESSAGE).unwrap_or(false)
    }

    fn last_line(&self) -> String {
        let log = child::read_log(&self.log).unwrap_or_default();
        last_line(&log)
    }
}

impl Datastore {
    pub(super) fn of(root: &Root) -> Self {
        Self(root.clone())
    }

    /// Whether k3s has run on this node before.
    pub(super) fn exists(&self) -> bool {
        ["etcd", "state.db"]
            .iter()
            .any(|name| self.0.path(DATA).join(name).exists())
    }

    pub(super) fn has_etcd(&self) -> bool {
        self.id().etcd.is_some()
    }

    pub(super) fn id(&self) -> DataId {
        let db = self.0.path(DATA);
        DataId {
            etcd: inode(&db.join("etcd")),
            db: inode(&db),
        }
    }

    /// Deletes the snapshot that was downloaded or unpacked for a restore.
    pub(super) fn discard_fetched(&self) {
        let _ = fs::remove_dir_all(self.0.path(FETCHED));
    }

    fn binary(&self) -> Result<PathBuf, DatastoreError> {
        let mut programs = K3S_BINARIES.iter().map(|path| self.0.path(path));
        (programs.find(|path| path.exists())).ok_or(DatastoreError::NoBinary)
    }

    /// Makes k3s take a snapshot, and returns the name that k3s gave it. k3s's configuration
    /// decides whether it is also uploaded.
    pub(super) async fn save(
        &self,
        name: &SnapshotName,
        log_line: LogSink<'_>,
    ) -> Result<SnapshotName, DatastoreError> {
        let binary = self.binary()?;
        let result = child::output(
            Command::new(&binary)
                .args(["etcd-snapshot", "save", "--name", name.as_str()])
                .env_clear()
                .env("PATH", SEARCH_PATH),
            child::LINES_MAX,
        )
        .await;
        let output = result.map_err(io_error(&binary, "starting it"))?;
        let stderr = String::from_utf8_lossy(&output.stderr);
        stderr.lines().for_each(log_line);
        if !output.status.success() {
            return Err(DatastoreError::Failed {
                status: output.status,
                last: last_line(&stderr),
            });
        }
        // k3s prints a line for each copy. If it cannot save the local copy, it prints none and
        // still exits successfully.
        let saved = stderr.lines().find_map(|line| {
            let (_, rest) = line.split_once("Snapshot ")?;
            rest.split_once(" saved")?.0.parse().ok()
        });
        saved.ok_or(DatastoreError::NothingSaved)
    }

    /// The size and hash of a snapshot's local copy.
    pub(super) fn local_copy(&self, name: &SnapshotName) -> Result<FileDigest, DatastoreError> {
        let path = self.0.path(SNAPSHOTS).join(name.as_str());
        let size = fs::metadata(&path).map_err(|_| DatastoreError::NoSnapshot(name.clone()))?;
        Ok(FileDigest {
            size: size.len(),
            sha256: hash_file(&path).map_err(io_error(&path, "reading it"))?,
        })
    }

    /// Returns the path of an unpacked and verified snapshot, after checking that there is space to
    /// restore it. If `bucket` is given, the snapshot is downloaded from it, unless an earlier call
    /// has done so.
    pub(super) async fn prepare_snapshot(
        &self,
        name: &SnapshotName,
        bucket: Option<&Bucket<'_>>,
    ) -> Result<PathBuf, DatastoreError> {
        let directory = self.0.path(FETCHED);
        let mut builder = DirBuilder::new();
        builder.recursive(true).mode(0o700);
        builder
            .create(&directory)
            .map_err(io_error(&directory, "creating it"))?;
        let file = match bucket {
            None => self.0.path(SNAPSHOTS).join(name.as_str()),
            Some(bucket) => {
                let file = directory.join(name.as_str());
                if !file.exists() {
                    bucket.fetch(name, &file).await?;
                }
                file
            }
        };
        if !file.exists() {
            return Err(DatastoreError::NoSnapshot(name.clone()));
        }
        let unpacked = unpack(&file, &directory).and_then(|unpacked| {
            let raw = unpacked.unwrap_or(file);
            verify_snapshot(&raw).map(|size| (raw, size))
        });
        let (raw, size) = unpacked.inspect_err(|_| {
            // The next attempt downloads it again.
            let _ = fs::remove_dir_all(&directory);
        })?;
        let disk = rustix::fs::statvfs(&directory)
            .map_err(|error| io_error(&directory, "checking free space")(error.into()))?;
        let (free, needed) = (disk.f_bavail * disk.f_frsize, size * SPACE_FACTOR);
        match free < needed {
            true => Err(DatastoreError::NoSpace {
                path: directory,
                free,
                needed,
            }),
            false => Ok(raw),
        }
    }

    fn reset_files(&self, operation: &OperationId) -> Reset {
        let directory = self.0.path(RESTORES);
        Reset {
            unit: format!("{RESET_UNIT_PREFIX}{operation}.service"),
            log: directory.join(format!("{operation}.log")),
            done_marker: directory.join(format!("{operation}.ended")),
        }
    }

    /// Resets the cluster to a prepared snapshot. k3s must be stopped.
    pub(super) async fn reset(
        &self,
        operation: &OperationId,
        snapshot: &Path,
        units: &Units,
        log_line: LogSink<'_>,
    ) -> Result<(), DatastoreError> {
        let binary = self.binary()?;
        let reset = self.reset_files(operation);
        let restore = format!("--cluster-reset-restore-path={}", snapshot.display());
        // S3 is disabled, because during a reset k3s rejects credentials in a Secret, and a command
        // line would expose them.
        let arguments = [
            "server",
            "--cluster-reset",
            &restore,
            "--etcd-s3=false",
            "--server=",
        ];
        let text = format!(
            "\
[Unit]
Description=Resets the cluster to a snapshot, for operation {operation} of pbx-agent
CollectMode=inactive-or-failed

[Service]
Type=oneshot
RemainAfterExit=yes
TimeoutStartSec=infinity
ExecStartPre=/bin/sync {} {}
ExecStart={} {}
ExecStartPost=/bin/touch {}
StandardOutput=append:{}
",
            reset.log.display(),
            self.0.path(RESTORES).display(),
            binary.display(),
            arguments.join(" "),
            reset.done_marker.display(),
            reset.log.display(),
        );
        (units.install(&self.0.path(UNITS), &reset.unit, &text)).await?;
        crash_point!("restore.begun");
        let result = match self.0.is_system_root() {
            true => units.start(&reset.unit).await.map_err(DatastoreError::from),
            // An alternative root has no systemd, so its k3s binary is run directly.
            false => {
                let log = File::create(&reset.log).map_err(io_error(&reset.log, "creating it"))?;
                let mut k3s = Command::new(&binary);
                k3s.args(arguments)
                    .env_clear()
                    .env("PATH", SEARCH_PATH)
                    .kill_on_drop(true);
                k3s.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
                let status = k3s
                    .status()
                    .await
                    .map_err(io_error(&binary, "starting it"))?;
                match status.success() {
                    true => File::create(&reset.done_marker)
                        .map(drop)
                        .map_err(io_error(&reset.done_marker, "creating it")),
                    false => Err(DatastoreError::ResetFailed(reset.last_line())),
                }
            }
        };
        let log = child::read_log(&reset.log).unwrap_or_default();
        log.lines().for_each(log_line);
        if fs::metadata(&reset.log).is_ok_and(|it| it.len() > OPERATION_LOG_BYTES_MAX as u64) {
            // The shortened log must still show whether the reset completed.
            let marker = if reset.is_complete() {
                RESET_COMPLETE_MESSAGE
            } else {
                ""
            };
            let _ = replace(
                &reset.log,
                0o600,
                format!("{log}\n{marker}\n").as_bytes(),
                Durability::PowerLoss,
            );
        }
        // systemd knows only that the unit failed.
        if matches!(result, Err(DatastoreError::Unit(UnitError::Job { .. })))
            && !log.trim().is_empty()
        {
            return Err(DatastoreError::ResetFailed(reset.last_line()));
        }
        result?;
        crash_point!("restore.ended");
        if !reset.is_complete() {
            return Err(DatastoreError::ResetFailed(reset.last_line()));
        }
        // The bucket still has the snapshot, so the download only wastes space.
        self.discard_fetched();
        Ok(())
    }

    /// Checks how far a reset got. Waits for a reset that is still running after an agent restart.
    pub(super) async fn reset_evidence(
        &self,
        operation: &OperationId,
        units: &Units,
    ) -> Evidence<TaskOutput> {
        let reset = self.reset_files(operation);
        if matches!(units.state(&reset.unit).await, Ok(UnitState::Activating)) {
            // Starting the unit joins the running job. The files checked below show the outcome.
            let _ = units.start(&reset.unit).await;
        }
        if !reset.log.exists() {
            return Evidence::NotStarted;
        }
        match reset.is_complete() {
            true => Evidence::Completed(TaskOutput::Plain),
            false => Evidence::Unclear(format!(
                "the cluster reset started but did not finish; last output of k3s: {}",
                reset.last_line()
            )),
        }
    }

    /// The installed units of resets.
    pub(super) fn reset_units(&self) -> Vec<String> {
        let units = leftovers(&self.0).into_iter().filter_map(|it| match it {
            Leftover::Unit(path) => Some(path.file_name()?.to_str()?.to_owned()),
            _ => None,
        });
        units
            .filter(|name| name.starts_with(RESET_UNIT_PREFIX))
            .collect()
    }

    pub(super) async fn is_resetting(&self, units: &Units) -> Result<bool, DatastoreError> {
        for unit in self.reset_units() {
            if is_busy(units.state(&unit).await?) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Removes those of these units that have ended. Anyone who started one would reset the cluster again.
    pub(super) async fn remove_reset_units(
        &self,
        names: &[String],
        units: &Units,
    ) -> Result<(), DatastoreError> {
        for unit in names {
            if !is_busy(units.state(unit).await?) {
                units.uninstall(&self.0.path(UNITS), [unit, unit]).await?;
            }
        }
        Ok(())
    }

    /// Copies the encryption keys, which a reset overwrites. Earlier snapshots may depend on them.
    pub(super) fn back_up_key_file(&self, operation: &OperationId) -> Result<(), DatastoreError> {
        let file = self.0.path(KEY_FILE);
        copy_if_present(&file, &self.key_backup(operation)).map_err(io_error(&file, "copying it"))
    }

    fn key_backup(&self, operation: &OperationId) -> PathBuf {
        let name = format!("encryption-config-before-{operation}.json");
        self.0.path(DATA).with_file_name(name)
    }

    /// Returns to the etcd data that a failed reset has set aside, and to its keys. k3s must be stopped.
    pub(super) fn put_back(&self, operation: &OperationId, previous: DataId) -> io::Result<()> {
        let db = self.0.path(DATA);
        let current = db.join("etcd");
        if previous.etcd.is_none() || previous.etcd == inode(&current) {
            return Ok(());
        }
        let mut entries = fs::read_dir(&db)?.flatten().map(|entry| entry.path());
        let aside = entries.find(|path| inode(path) == previous.etcd);
        let aside = aside.ok_or(io::ErrorKind::NotFound)?;
        copy_if_present(&self.key_backup(operation), &self.0.path(KEY_FILE))?;
        // An exchange leaves no moment without data, in which k3s would create a new cluster.
        fs::create_dir_all(&current)?;
        renameat_with(CWD, &aside, CWD, &current, RenameFlags::EXCHANGE)?;
        let _ = fs::remove_file(db.join("reset-flag"));
        File::open(&db)?.sync_all()?;
        // This is now the partial copy of the snapshot.
        fs::remove_dir_all(aside)
    }

    /// Undoes a [`Datastore::set_aside`] that failed before it reached the datastore.
    pub(super) fn put_back_credentials(
        &self,
        operation: &OperationId,
    ) -> Result<(), DatastoreError> {
        for name in CREDENTIALS {
            let directory = self.0.path(DATA).with_file_name(name);
            let aside = directory.with_file_name(format!("{name}-before-{operation}"));
            if aside.exists() && !directory.exists() {
                files::rename(&aside, &directory, Durability::PowerLoss)
                    .map_err(io_error(&aside, "putting it back"))?;
            }
        }
        Ok(())
    }

    /// Sets the data, the certificates and the credentials aside, so that k3s can join another cluster.
    pub(super) fn set_aside(&self, operation: &OperationId) -> Result<(), DatastoreError> {
        // k3s exits if these are newer than the cluster's, and fetches them if they are missing. The datastore goes last,
        // because its new name is the evidence.
        for name in CREDENTIALS {
            let directory = self.0.path(DATA).with_file_name(name);
            // A k3s that started since an interrupted attempt has made the directory again.
            let mut aside = directory.with_file_name(format!("{name}-before-{operation}"));
            while aside.exists() {
                aside.add_extension("again");
            }
            if directory.exists() {
                files::rename(&directory, &aside, Durability::PowerLoss)
                    .map_err(io_error(&directory, "setting it aside"))?;
            }
        }
        let (data, aside) = (self.0.path(DATA), self.aside_path(operation));
        if data.exists() {
            files::rename(&data, &aside, Durability::PowerLoss)
                .map_err(io_error(&data, "setting it aside"))?;
        }
        Ok(())
    }

    fn aside_path(&self, operation: &OperationId) -> PathBuf {
        self.0
            .path(DATA)
            .with_file_name(format!("db-before-{operation}"))
    }

    /// Checks whether the datastore was set aside for this operation.
    pub(super) fn join_evidence(&self, operation: &OperationId) -> Evidence<TaskOutput> {
        if self.aside_path(operation).exists() {
            Evidence::Completed(TaskOutput::Plain)
        } else if self.0.path(DATA).exists() {
            Evidence::NotStarted
        } else {
            Evidence::Unclear(
                "there is no datastore, and none that was set aside for this operation".to_owned(),
            )
        }
    }
}

/// Whether the process of a reset unit in this state may still run.
fn is_busy(state: UnitState) -> bool {
    matches!(state, UnitState::Activating | UnitState::Deactivating)
}

fn copy_if_present(source: &Path, target: &Path) -> io::Result<()> {
    match fs::read(source).map(Zeroizing::new) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        content => replace(target, 0o600, &content?, Durability::PowerLoss),
    }
}

fn inode(path: &Path) -> Option<u64> {
    fs::metadata(path).ok().map(|it| it.ino())
}

fn io_error(path: &Path, action: &'static str) -> impl FnOnce(io::Error) -> DatastoreError {
    let path = path.to_owned();
    move |error| DatastoreError::Io {
        path,
        action,
        error,
    }
}

/// The reason with which k3s ended, or else its last line.
fn last_line(text: &str) -> String {
    let lines = || text.lines().rev().filter(|line| !line.trim().is_empty());
    let line = lines().find_map(exit_reason).or_else(|| lines().next());
    line.unwrap_or("nothing").to_owned()
}

/// Unpacks a compressed snapshot into `directory`, or returns `None` if it is not compressed. k3s's
/// own unpacking fails for some paths.
fn unpack(file: &Path, directory: &Path) -> Result<Option<PathBuf>, DatastoreError> {
    const ZIP: [u8; 4] = *b"PK\x03\x04";
    let mut reader = File::open(file).map_err(io_error(file, "opening it"))?;
    let mut magic = [0; ZIP.len()];
    if reader.read_exact(&mut magic).is_err() || magic != ZIP {
        return Ok(None);
    }
    let corrupt = |reason: String| DatastoreError::Corrupt {
        path: file.to_owned(),
        reason,
    };
    let mut archive = zip::ZipArchive::new(reader).map_err(|reason| corrupt(reason.to_string()))?;
    let mut content = archive
        .by_index(0)
        .map_err(|reason| corrupt(reason.to_string()))?;
    let name = file.file_stem().unwrap_or_default();
    let raw = directory.join(name).with_added_extension("raw");
    let mut out = File::create(&raw).map_err(io_error(&raw, "creating it"))?;
    io::copy(&mut content, &mut out).map_err(io_error(&raw, "unpacking into it"))?;
    Ok(Some(raw))
}

/// Verifies the hash that follows etcd's pages, and returns the snapshot's size.
fn verify_snapshot(file: &Path) -> Result<u64, DatastoreError> {
    let read_error = |error| io_error(file, "reading it")(error);
    let corrupt = |reason: &str| DatastoreError::Corrupt {
        path: file.to_owned(),
        reason: reason.to_owned(),
    };
    let mut reader = File::open(file).map_err(read_error)?;
    let size = reader.metadata().map_err(read_error)?.len();
    let pages = size
        .checked_sub(HASH_BYTES)
        .filter(|pages| *pages > 0 && pages % 512 == 0);
    let pages = pages.ok_or_else(|| corrupt("it does not end with a hash"))?;
    let mut hash = Sha256::new();
    let (mut remaining, mut buffer) = (pages, vec![0; 64 * 1024]);
    while remaining > 0 {
        let count = buffer
            .len()
            .min(usize::try_from(remaining).unwrap_or(usize::MAX));
        reader
            .read_exact(&mut buffer[..count])
            .map_err(read_error)?;
        hash.update(&buffer[..count]);
        remaining -= count as u64;
    }
    let mut stored_hash = [0; HASH_BYTES as usize];
    reader.seek(SeekFrom::Start(pages)).map_err(read_error)?;
    reader.read_exact(&mut stored_hash).map_err(read_error)?;
    match Sha256Hex::from_bytes(hash.finalize().into()) == Sha256Hex::from_bytes(stored_hash) {
        true => Ok(size),
        false => Err(corrupt("its checksum does not match")),
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    /// A snapshot of two pages, in etcd's format.
    fn snapshot() -> Vec<u8> {
        let mut pages = vec![7; 8192];
        let hash = Sha256::digest(&pages);
        pages.extend_from_slice(&hash);
        pages
    }

    fn node() -> (tempfile::TempDir, Datastore) {
        let directory = tempfile::tempdir().unwrap();
        let datastore = Datastore::of(&Root::new(directory.path()));
        fs::create_dir_all(datastore.0.path(SNAPSHOTS)).unwrap();
        (directory, datastore)
    }

    // rule OP-3
    #[tokio::test]
    async fn op_3_only_intact_snapshot_is_restored() {
        let (_temp_dir, datastore) = node();
        let mut zipped = zip::ZipWriter::new(io::Cursor::new(Vec::new()));
        let options = zip::write::SimpleFileOptions::default();
        zipped.start_file("nightly", options).unwrap();
        zipped.write_all(&snapshot()).unwrap();
        let zipped = zipped.finish().unwrap().into_inner();
        let mut changed = snapshot();
        changed[17] ^= 1;
        let rows = [
            (snapshot(), Ok(())),
            (zipped.clone(), Ok(())),
            (changed, Err("its checksum does not match")),
            (
                snapshot()[..8192].to_owned(),
                Err("does not end with a hash"),
            ),
            (Vec::new(), Err("does not end with a hash")),
            (
                zipped[..zipped.len() - 30].to_owned(),
                Err("snapshot is damaged"),
            ),
        ];
        let name: SnapshotName = "nightly-n-1-1".parse().unwrap();
        for (content, expected) in rows {
            fs::write(datastore.0.path(SNAPSHOTS).join(name.as_str()), content).unwrap();
            match (datastore.prepare_snapshot(&name, None).await, expected) {
                (Ok(path), Ok(())) => assert_eq!(fs::read(path).unwrap(), snapshot()),
                (Err(error), Err(fragment)) => {
                    assert!(error.to_string().contains(fragment), "{error}");
                }
                (result, _) => panic!("{result:?}, expected {expected:?}"),
            }
        }
        let other = "other".parse().unwrap();
        let missing = datastore.prepare_snapshot(&other, None).await.unwrap_err();
        assert_eq!(
            missing.to_string(),
            "there is no snapshot other on this node"
        );
    }

    // Otherwise, an agent crash between writing the unit and starting it would leave the node
    // without k3s.
    #[tokio::test]
    async fn reset_counts_as_started_only_after_unit_ran() {
        let (_temp_dir, datastore) = node();
        let units = Units::of(&datastore.0).await.unwrap();
        let operation = "op_1".parse().unwrap();
        let reset = datastore.reset_files(&operation);
        let directory = datastore.0.path(UNITS);
        units
            .install(&directory, &reset.unit, "[Unit]\n")
            .await
            .unwrap();
        let before = datastore.reset_evidence(&operation, &units).await;
        assert_eq!(before, Evidence::NotStarted);

        fs::create_dir_all(datastore.0.path(RESTORES)).unwrap();
        fs::write(&reset.log, "starting\n").unwrap();
        let started = datastore.reset_evidence(&operation, &units).await;
        assert!(matches!(started, Evidence::Unclear(reason) if reason.ends_with("starting")));

        fs::write(&reset.log, RESET_COMPLETE_MESSAGE).unwrap();
        fs::write(&reset.done_marker, "").unwrap();
        let finished = datastore.reset_evidence(&operation, &units).await;
        assert_eq!(finished, Evidence::Completed(TaskOutput::Plain));
    }

    // rules OP-12, OPS-4
    #[test]
    fn op_12_datastore_is_set_aside_once_per_operation() {
        let (_temp_dir, datastore) = node();
        let (first, second): (OperationId, OperationId) =
            ("op_1".parse().unwrap(), "op_2".parse().unwrap());
        fs::write(datastore.0.path(DATA).join("etcd"), "members").unwrap();
        assert_eq!(datastore.join_evidence(&first), Evidence::NotStarted);
        let tls = datastore.0.path(DATA).with_file_name("tls");
        for _ in 0..2 {
            fs::create_dir_all(tls.join("etcd")).unwrap();
            datastore.set_aside(&first).unwrap();
            assert_eq!(
                datastore.join_evidence(&first),
                Evidence::Completed(TaskOutput::Plain)
            );
        }
        assert!(!tls.exists());
        for name in ["tls-before-op_1", "tls-before-op_1.again"] {
            assert!(tls.with_file_name(name).join("etcd").exists(), "{name}");
        }
        let preserved = datastore.aside_path(&first).join("etcd");
        assert_eq!(fs::read_to_string(preserved).unwrap(), "members");
        assert!(matches!(
            datastore.join_evidence(&second),
            Evidence::Unclear(_)
        ));
    }
}
