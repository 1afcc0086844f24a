//! Sorts the files in the snapshot directories and in the bucket into snapshots, and files that a
//! restore cannot use.

use std::path::Path;
use std::{fs, io};

use jiff::Timestamp;
use protocol::id::{InvalidId, SnapshotName};
use protocol::pbx::operation::SnapshotSource;
use serde::{Serialize, Serializer};

use crate::host::bucket::Bucket;
use crate::host::k3s::K3sFiles;
use crate::host::k3s::datastore::{BrokenLink, Datastore};
use crate::host::k3s::retention::snapshot_time;
use crate::host::task::{TaskError, file_error};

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
    /// The files and folders beside the snapshots that a restore cannot use.
    pub unusable: Vec<UnusableFile>,
}

#[derive(Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct UnusableFile {
    /// A path or an `s3://` URL.
    pub location: String,
    pub reason: String,
}

/// Why a restore cannot use a file.
#[derive(Debug, thiserror::Error)]
enum Obstacle {
    #[error("rename it, because a snapshot's name must be {}", .0.alphabet)]
    InvalidName(InvalidId),
    #[error("k3s has not finished writing it")]
    Unfinished,
    #[error("it is not a file, and a restore does not look into folders")]
    NotAFile,
    #[error("a restore takes {0}, which has the same name; rename it")]
    Shadowed(String),
    #[error(transparent)]
    BrokenLink(BrokenLink),
    #[error(
        "this `etcd-snapshot-dir` does not exist, or the agent's unit hides it, as it does /home, /root and /tmp"
    )]
    MissingDirectory,
    #[error("cannot read it: {0}")]
    Unreadable(io::Error),
}

impl Listing {
    fn add_unusable(&mut self, location: String, obstacle: &Obstacle) {
        let reason = obstacle.to_string();
        let file = UnusableFile { location, reason };
        // The objects of one folder are adjacent.
        if self.unusable.last() != Some(&file) {
            self.unusable.push(file);
        }
    }

    pub(super) fn add_local(&mut self, k3s: &K3sFiles) {
        for directory in Datastore::of(k3s).snapshot_directories() {
            match self.add_directory(&directory) {
                Ok(()) => {}
                Err(error) if error.kind() == io::ErrorKind::NotFound => {
                    if let Some(obstacle) = missing_directory(k3s, &directory) {
                        self.add_unusable(directory.display().to_string(), &obstacle);
                    }
                }
                Err(error) => {
                    let TaskError(cause) = file_error(&directory, &error);
                    self.errors.push(format!("cannot list {cause}"));
                }
            }
        }
    }

    fn add_directory(&mut self, directory: &Path) -> io::Result<()> {
        let entries = fs::read_dir(directory)?.map(|entry| entry.map(|it| it.path()));
        let mut paths = entries.collect::<io::Result<Vec<_>>>()?;
        paths.sort();
        for path in paths {
            match self.local_copy(&path) {
                Ok(copy) => self.snapshots.push(copy),
                // k3s has just pruned it.
                Err(Obstacle::Unreadable(error)) if error.kind() == io::ErrorKind::NotFound => {}
                Err(obstacle) => self.add_unusable(path.display().to_string(), &obstacle),
            }
        }
        Ok(())
    }

    fn local_copy(&self, path: &Path) -> Result<SnapshotCopy, Obstacle> {
        if let Some(link) = BrokenLink::at(path) {
            return Err(Obstacle::BrokenLink(link));
        }
        let metadata = fs::metadata(path).map_err(Obstacle::Unreadable)?;
        if !metadata.is_file() {
            return Err(Obstacle::NotAFile);
        }
        // etcd writes a snapshot under this extension.
        if path.extension().is_some_and(|it| it == "part") {
            return Err(Obstacle::Unfinished);
        }

        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let name = SnapshotName::new(name).map_err(Obstacle::InvalidName)?;
        if let Some(first) = self.snapshots.iter().find(|copy| copy.name == name) {
            return Err(Obstacle::Shadowed(first.location.clone()));
        }
        Ok(SnapshotCopy {
            source: SnapshotSource::Local,
            location: path.display().to_string(),
            size: Some(metadata.len()),
            taken_at: snapshot_time(&name),
            name,
        })
    }

    /// `path` is relative to the bucket's folder.
    pub(super) fn add_object(&mut self, bucket: &Bucket<'_>, path: &str, size: Option<u64>) {
        match path.split_once('/') {
            // k3s's notes about each snapshot.
            Some((".metadata", _)) => {}
            Some((folder, _)) => {
                self.add_unusable(bucket.location(format!("{folder}/")), &Obstacle::NotAFile);
            }
            // Some tools create an object for the folder itself.
            None if path.is_empty() => {}
            None => match SnapshotName::new(path) {
                Ok(name) => self.snapshots.push(SnapshotCopy {
                    source: SnapshotSource::S3,
                    location: bucket.location(&name),
                    size,
                    taken_at: snapshot_time(&name),
                    name,
                }),
                Err(error) => {
                    self.add_unusable(bucket.location(path), &Obstacle::InvalidName(error));
                }
            },
        }
    }
}

/// The default directory is not expected to exist: k3s creates it for the first snapshot.
fn missing_directory(k3s: &K3sFiles, directory: &Path) -> Option<Obstacle> {
    let is_configured = directory == k3s.snapshot_directory()
        && directory != Datastore::of(k3s).directory_for_copies();
    let broken_link = BrokenLink::at(directory).map(Obstacle::BrokenLink);
    broken_link.or(is_configured.then_some(Obstacle::MissingDirectory))
}
