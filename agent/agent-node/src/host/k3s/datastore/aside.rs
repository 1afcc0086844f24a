//! Keeps the previous datastore, certificates and credentials during an operation, and puts them
//! back.
//!
//! A power cut can start k3s between any two of these changes, and k3s then rewrites certificates
//! that do not match its datastore. So they are put back from copies that stay, the datastore comes
//! last, and an interrupted attempt is repeated whole. Nothing that k3s has stored is deleted: it
//! is named `NAME-before-ID` or `NAME-rejected-ID`, after the operation.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, symlink};
use std::path::{Path, PathBuf};

use agent_core::machine::Evidence;
use agent_core::pbx::TaskOutput;
use agent_drive::crash_point;
use agent_drive::files::{self, Durability};
use protocol::id::OperationId;
use rustix::fs::{CWD, RenameFlags, renameat_with};
use serde::{Deserialize, Serialize};

use super::member::{HIDDEN_TOMBSTONE, TOMBSTONE};
use super::{DATA, Datastore, DatastoreError, io_error};
use crate::host::k3s::files::SERVER;
use crate::host::support::readable_entries;

/// k3s exits if these are newer than its cluster's, and fetches them if they are missing.
const CREDENTIALS: [&str; 2] = ["tls", "cred"];

/// Identifies a datastore by the inodes of its directories. k3s and the agent replace one only by
/// renaming it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::host) struct DataId {
    db: Option<u64>,
    etcd: Option<u64>,
}

type Result<T> = std::result::Result<T, DatastoreError>;

impl Datastore {
    fn at(&self, name: &str) -> PathBuf {
        self.root.path(SERVER).join(name)
    }

    pub(in crate::host) fn has_etcd(&self) -> bool {
        self.id().etcd.is_some()
    }

    pub(in crate::host) fn id(&self) -> DataId {
        DataId {
            etcd: inode(&self.at("db/etcd")),
            db: inode(&self.at("db")),
        }
    }

    /// The directory that was `db/etcd` when the datastore had this ID, if there was one.
    pub(in crate::host) fn locate(&self, id: DataId) -> Result<Option<PathBuf>> {
        let db = locate(&self.at("db"), id.db)?;
        db.map_or(Ok(None), |it| locate(&it.join("etcd"), id.etcd))
    }

    /// Lets k3s reset a member that was removed.
    pub(in crate::host) fn hide_tombstone(&self) -> Result<()> {
        rename_within(&self.at("db/etcd"), TOMBSTONE, HIDDEN_TOMBSTONE)
    }

    /// k3s exits if this file is newer than its cluster's, and recreates it from the datastore and
    /// its configuration.
    pub(in crate::host) fn discard_passwords(&self) -> Result<()> {
        delete(&self.at("cred/passwd"))
    }

    pub(in crate::host) fn was_set_aside_by(&self, operation: &OperationId) -> bool {
        before(&self.at("db"), operation).exists()
    }

    /// The directories that were `db` before a rejoin or its undo.
    pub(super) fn directories_aside(&self) -> impl Iterator<Item = PathBuf> {
        readable_entries(&self.root.path(SERVER)).filter_map(|entry| {
            let name = entry.file_name().into_string().ok()?;
            (name.starts_with("db-before-") || name.starts_with("db-rejected-"))
                .then(|| entry.path())
        })
    }

    pub(in crate::host) fn has_rejected_credentials(&self, operation: &OperationId) -> bool {
        rejected(&self.at("tls"), operation).exists()
    }

    /// Moves the data of a removed member away, so that k3s can join as a new one.
    pub(in crate::host) fn reject_member(&self, operation: &OperationId) -> Result<()> {
        reject(&self.at("db/etcd"), operation)
    }

    /// Copies the small files that belong to the datastore. k3s must be stopped.
    pub(in crate::host) fn save_credentials(&self, operation: &OperationId) -> Result<()> {
        for name in CREDENTIALS.into_iter().chain(["token"]) {
            let current = self.at(name);
            let saved = before(&current, operation);
            if current.exists() && !saved.exists() {
                copy(&current, &saved)?;
            }
        }
        Ok(())
    }

    /// Removes the saved certificates and credentials, and sets the datastore aside, so that k3s
    /// can join a cluster.
    pub(in crate::host) fn set_aside(&self, operation: &OperationId) -> Result<()> {
        for name in CREDENTIALS {
            delete(&self.at(name))?;
        }
        // The datastore goes last, because its new name is the evidence.
        let data = self.root.path(DATA);
        rename_if_exists(&data, &before(&data, operation))
    }

    /// Gives a new server a directory to set aside, without which [`Self::join_evidence`] would be
    /// unclear.
    pub(in crate::host) fn ensure_directory(&self) -> Result<()> {
        let data = self.root.path(DATA);
        let created = DirBuilder::new().recursive(true).mode(0o700).create(&data);
        created.map_err(io_error(&data, "creating it"))
    }

    /// Checks whether the datastore was set aside for this operation.
    pub(in crate::host) fn join_evidence(&self, operation: &OperationId) -> Evidence<TaskOutput> {
        let data = self.root.path(DATA);
        if self.was_set_aside_by(operation) {
            Evidence::Completed(TaskOutput::Plain)
        } else if data.exists() {
            Evidence::NotStarted
        } else {
            Evidence::Unclear(
                "there is no datastore, and none that was set aside for this operation".to_owned(),
            )
        }
    }

    /// Makes k3s fetch the certificates and credentials of its cluster at its next start.
    pub(in crate::host) fn reject_credentials(&self, operation: &OperationId) -> Result<()> {
        CREDENTIALS
            .iter()
            .try_for_each(|name| reject(&self.at(name), operation))
    }

    /// Returns to the `previous` datastore and to the saved files. k3s must be stopped.
    pub(in crate::host) fn put_back(
        &self,
        operation: &OperationId,
        previous: DataId,
    ) -> Result<()> {
        let is_replaced = previous != self.id();
        // Nothing changes unless the datastore can follow.
        if let Some(directory) = self.locate(previous)? {
            rename_within(&directory, HIDDEN_TOMBSTONE, TOMBSTONE)?;
        }
        let put_back_copy = |name| {
            let current = self.at(name);
            let saved = before(&current, operation);
            // Without a copy, the file is either untouched or belongs to the rejected datastore.
            if saved.exists() || is_replaced {
                reject(&current, operation)?;
            }
            if saved.exists() {
                copy(&saved, &current)
            } else {
                Ok(())
            }
        };
        CREDENTIALS
            .into_iter()
            .chain(["token"])
            .try_for_each(put_back_copy)?;
        crash_point!("undo.credentials");
        exchange_back(&self.at("db"), previous.db, operation)?;
        // k3s refuses another reset while this file exists.
        delete(&self.at("db/reset-flag"))?;
        exchange_back(&self.at("db/etcd"), previous.etcd, operation)
    }
}

fn before(path: &Path, operation: &OperationId) -> PathBuf {
    with_suffix(path, &format!("-before-{operation}"))
}

fn rejected(path: &Path, operation: &OperationId) -> PathBuf {
    with_suffix(path, &format!("-rejected-{operation}"))
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut path = path.as_os_str().to_owned();
    path.push(suffix);
    path.into()
}

/// Moves a file or directory out of the way, without overwriting what an interrupted attempt has
/// moved.
fn reject(path: &Path, operation: &OperationId) -> Result<()> {
    let mut target = rejected(path, operation);
    while target.exists() {
        target.add_extension("again");
    }
    rename_if_exists(path, &target)
}

/// Finds the directory with this inode, at `current` or beside it.
fn locate(current: &Path, wanted: Option<u64>) -> Result<Option<PathBuf>> {
    if wanted.is_none() {
        return Ok(None);
    }
    let parent = current.parent().unwrap_or(current);
    let siblings = fs::read_dir(parent).map_err(io_error(parent, "listing it"))?;
    let mut siblings = siblings.flatten().map(|entry| entry.path());
    let found = siblings.find(|path| inode(path) == wanted);
    found
        .map(Some)
        .ok_or_else(|| DatastoreError::PreviousGone(current.to_owned()))
}

/// Gives the name `current` back to the directory beside it that has this inode.
fn exchange_back(current: &Path, previous: Option<u64>, operation: &OperationId) -> Result<()> {
    if previous == inode(current) {
        return Ok(());
    }
    let Some(aside) = locate(current, previous)? else {
        return reject(current, operation);
    };
    if !current.exists() {
        return rename(&aside, current);
    }
    // An exchange leaves no moment without data, in which k3s would create a new cluster.
    let target = rejected(current, operation);
    rename(&aside, &target)?;
    let exchanged = renameat_with(CWD, &target, CWD, current, RenameFlags::EXCHANGE);
    exchanged
        .map_err(io::Error::from)
        .and_then(|()| File::open(current.parent().unwrap_or(current))?.sync_all())
        .map_err(io_error(current, "putting it back"))
}

fn rename(path: &Path, target: &Path) -> Result<()> {
    files::rename(path, target, Durability::PowerLoss).map_err(io_error(path, "renaming it"))
}

fn rename_within(directory: &Path, name: &str, target: &str) -> Result<()> {
    rename_if_exists(&directory.join(name), &directory.join(target))
}

fn rename_if_exists(path: &Path, target: &Path) -> Result<()> {
    if path.exists() {
        rename(path, target)?;
    }
    Ok(())
}

fn delete(path: &Path) -> Result<()> {
    let deleted = match fs::symlink_metadata(path) {
        Ok(it) if it.is_dir() => fs::remove_dir_all(path),
        Ok(_) => fs::remove_file(path),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    };
    deleted.map_err(io_error(path, "deleting it"))
}

/// Copies a file or directory durably. `target` appears only once it is complete.
fn copy(source: &Path, target: &Path) -> Result<()> {
    let partial = target.with_added_extension("new");
    delete(&partial)?;
    copy_tree(source, &partial).map_err(io_error(source, "copying it"))?;
    rename(&partial, target)
}

/// Keeps the modification times, which k3s compares with those in its datastore.
fn copy_tree(source: &Path, target: &Path) -> io::Result<()> {
    let metadata = fs::metadata(source)?;
    if metadata.is_dir() {
        fs::create_dir(target)?;
        fs::set_permissions(target, metadata.permissions())?;
        for entry in fs::read_dir(source)? {
            let entry = entry?;
            let target = target.join(entry.file_name());
            if entry.file_type()?.is_symlink() {
                symlink(fs::read_link(entry.path())?, target)?;
            } else {
                copy_tree(&entry.path(), &target)?;
            }
        }
    } else {
        fs::copy(source, target)?;
    }
    let copy = File::open(target)?;
    copy.set_modified(metadata.modified()?)?;
    copy.sync_all()
}

fn inode(path: &Path) -> Option<u64> {
    fs::metadata(path).ok().map(|it| it.ino())
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, SystemTime};

    use agent_drive::files::Root;

    use super::*;
    use crate::host::k3s::K3sFiles;

    const FILES: [&str; 5] = [
        "tls/etcd/ca",
        "cred/passwd",
        "token",
        "db/etcd/name",
        "db/etcd/data",
    ];

    fn write_all(datastore: &Datastore, text: &str) {
        for path in FILES.map(|it| datastore.at(it)) {
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
    }

    fn read(datastore: &Datastore, name: &str) -> String {
        fs::read_to_string(datastore.at(name)).unwrap()
    }

    fn node() -> (tempfile::TempDir, Datastore, OperationId) {
        let directory = tempfile::tempdir().unwrap();
        let datastore = Datastore::of(&K3sFiles::of(&Root::new(directory.path())));
        write_all(&datastore, "previous");
        (directory, datastore, "op_1".parse().unwrap())
    }

    // rules OP-12, OPS-4
    #[test]
    fn op_12_datastore_is_set_aside_once_per_operation() {
        let (_directory, datastore, operation) = node();
        assert_eq!(datastore.join_evidence(&operation), Evidence::NotStarted);
        for _ in 0..2 {
            datastore.save_credentials(&operation).unwrap();
            datastore.set_aside(&operation).unwrap();
            assert_eq!(
                datastore.join_evidence(&operation),
                Evidence::Completed(TaskOutput::Plain)
            );
            assert!(!datastore.at("tls").exists());
            fs::create_dir(datastore.at("tls")).unwrap();
        }
        for name in ["tls-before-op_1/etcd/ca", "db-before-op_1/etcd/data"] {
            assert_eq!(read(&datastore, name), "previous");
        }
        let other = datastore.join_evidence(&"op_2".parse().unwrap());
        assert!(matches!(other, Evidence::Unclear(_)));
    }

    // rule OP-14
    #[test]
    fn restore_and_rejoin_are_undone_even_if_k3s_runs_in_between() {
        for is_rejoin in [false, true] {
            let (_directory, datastore, operation) = node();
            let passwd = datastore.at("cred/passwd");
            let long_ago = SystemTime::UNIX_EPOCH + Duration::from_secs(9);
            File::open(&passwd).unwrap().set_modified(long_ago).unwrap();
            let previous = datastore.id();
            datastore.save_credentials(&operation).unwrap();
            if is_rejoin {
                datastore.set_aside(&operation).unwrap();
            } else {
                fs::rename(datastore.at("db/etcd"), datastore.at("db/etcd-old-1")).unwrap();
            }
            write_all(&datastore, "rejected");

            datastore.put_back(&operation, previous).unwrap();
            fs::write(&passwd, "rewritten").unwrap();
            datastore.put_back(&operation, previous).unwrap();

            assert_eq!(FILES.map(|it| read(&datastore, it)), ["previous"; 5]);
            assert_eq!(fs::metadata(&passwd).unwrap().modified().unwrap(), long_ago);
            let data = if is_rejoin {
                "db-rejected-op_1/etcd/data"
            } else {
                "db/etcd-rejected-op_1/data"
            };
            for name in [data, "cred-rejected-op_1/passwd"] {
                assert_eq!(read(&datastore, name), "rejected");
            }
        }
    }

    #[test]
    fn missing_previous_datastore_is_an_error_that_keeps_the_current_one() {
        let (_directory, datastore, operation) = node();
        let previous = datastore.id();
        fs::rename(datastore.at("db/etcd"), datastore.at("elsewhere")).unwrap();
        write_all(&datastore, "rejected");
        let error = datastore.put_back(&operation, previous).unwrap_err();
        assert!(matches!(error, DatastoreError::PreviousGone(_)), "{error}");
        assert_eq!(FILES.map(|it| read(&datastore, it)), ["rejected"; 5]);
    }
}
