//! Finds, downloads, unpacks and verifies a snapshot, for a restore (OP-3) or for
//! `pbx-agent snapshot check` (CMD-14).

use std::fs::{DirBuilder, File};
use std::io::{self, Read as _, Seek as _, Write};
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _};
use std::path::{Path, PathBuf};

use protocol::id::SnapshotName;
use sha2::{Digest as _, Sha256};

use super::{Datastore, DatastoreError, FETCHED, io_error};
use crate::host::bucket::{Bucket, SNAPSHOT_BYTES_MAX};
use crate::host::scratch::ScratchFile;

/// A snapshot ends with the SHA-256 of its content.
const HASH_BYTES: usize = 32;
/// The content before the hash is a multiple of this.
const SECTOR_BYTES: u64 = 512;
const ZIP_MAGIC: [u8; 4] = *b"PK\x03\x04";

/// Where the downloaded and the unpacked copy of a snapshot go.
#[derive(Debug, Clone, Copy)]
pub(in crate::host) enum Workspace {
    /// Files that k3s can read, and that last from one step of a restore to the next.
    Restore,
    /// Files without a name, which leave this many bytes of the disk free.
    Temporary { reserve: u64 },
}

#[derive(Debug)]
pub(in crate::host) struct SnapshotFile {
    pub(in crate::host) file: File,
    /// For a temporary copy, the location of its original.
    pub(in crate::host) path: PathBuf,
}

impl SnapshotFile {
    fn open(path: PathBuf) -> Result<Self, DatastoreError> {
        let file = File::open(&path).map_err(io_error(&path, "opening it"))?;
        Ok(Self { file, path })
    }

    fn corrupt(&self, reason: impl ToString) -> DatastoreError {
        DatastoreError::Corrupt {
            path: self.path.clone(),
            reason: reason.to_string(),
        }
    }

    fn is_compressed(&self) -> bool {
        let mut magic = [0; ZIP_MAGIC.len()];
        self.file.read_exact_at(&mut magic, 0).is_ok() && magic == ZIP_MAGIC
    }

    /// Verifies the hash that follows etcd's pages, and returns the snapshot's size.
    fn verify(&self) -> Result<u64, DatastoreError> {
        let read_error = |error| io_error(&self.path, "reading it")(error);
        let mut reader = &self.file;
        let size = reader.metadata().map_err(read_error)?.len();
        let pages = size
            .checked_sub(HASH_BYTES as u64)
            .filter(|pages| *pages > 0 && pages % SECTOR_BYTES == 0);
        let pages = pages.ok_or_else(|| self.corrupt("it does not end with a hash"))?;
        reader.rewind().map_err(read_error)?;
        let mut hash = Sha256::new();
        let mut remaining = pages;
        let mut buffer = vec![0; 64 * 1024];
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
        let mut stored_hash = [0; HASH_BYTES];
        reader.read_exact(&mut stored_hash).map_err(read_error)?;
        if hash.finalize()[..] == stored_hash {
            Ok(size)
        } else {
            Err(self.corrupt("its checksum does not match"))
        }
    }

    fn unpack_into(
        &self,
        content: impl io::Read,
        mut target: impl Write,
    ) -> Result<(), DatastoreError> {
        match io::copy(&mut content.take(SNAPSHOT_BYTES_MAX), &mut target) {
            Ok(_) => Ok(()),
            Err(error) => Err(match error.kind() {
                io::ErrorKind::InvalidData
                | io::ErrorKind::InvalidInput
                | io::ErrorKind::UnexpectedEof => self.corrupt(error),
                _ => io_error(&self.path, "unpacking it")(error),
            }),
        }
    }
}

impl Datastore {
    /// Returns an unpacked and verified snapshot, after checking that there is space to restore it.
    /// If `bucket` is given, the snapshot is downloaded from it, unless an earlier step of the
    /// restore has done so.
    pub(in crate::host) async fn prepare_snapshot(
        &self,
        name: &SnapshotName,
        bucket: Option<&Bucket<'_>>,
        workspace: Workspace,
    ) -> Result<SnapshotFile, DatastoreError> {
        if matches!(workspace, Workspace::Restore) {
            let directory = self.root.path(FETCHED);
            let mut builder = DirBuilder::new();
            builder.recursive(true).mode(0o700);
            builder
                .create(&directory)
                .map_err(io_error(&directory, "creating it"))?;
        }
        let original = match bucket {
            None => SnapshotFile::open(self.local_snapshot(name)?)?,
            Some(bucket) => self.download(name, bucket, workspace).await?,
        };
        // The next attempt downloads it again.
        self.unpack_and_verify(original, workspace)
            .inspect_err(|_| self.discard_copies(workspace))
    }

    /// Temporary copies go by themselves, and those in the restore's directory may belong to a
    /// running restore.
    pub(in crate::host) fn discard_copies(&self, workspace: Workspace) {
        match workspace {
            Workspace::Restore => self.discard_fetched(),
            Workspace::Temporary { .. } => {}
        }
    }

    async fn download(
        &self,
        name: &SnapshotName,
        bucket: &Bucket<'_>,
        workspace: Workspace,
    ) -> Result<SnapshotFile, DatastoreError> {
        match workspace {
            Workspace::Restore => {
                let path = self.root.path(FETCHED).join(name.as_str());
                if !path.exists() {
                    bucket.fetch(name, &path).await?;
                }
                SnapshotFile::open(path)
            }
            Workspace::Temporary { reserve } => {
                let location = bucket.location(name);
                let Some(size) = bucket.size_of(name).await? else {
                    return Err(DatastoreError::NotInBucket(location));
                };
                self.check_space(size)?;
                let copy = self.scratch_file(size, reserve)?;
                bucket.fetch_into(name, &copy).await?;
                Ok(SnapshotFile {
                    file: copy.into_file(),
                    path: location.into(),
                })
            }
        }
    }

    fn unpack_and_verify(
        &self,
        original: SnapshotFile,
        workspace: Workspace,
    ) -> Result<SnapshotFile, DatastoreError> {
        let unpacked = original
            .is_compressed()
            .then(|| self.unpack(&original, workspace))
            .transpose()?;
        // A restore needs this space beside both copies, so a temporary download is still open
        // here.
        self.check_space(unpacked.as_ref().unwrap_or(&original).verify()?)?;
        Ok(unpacked.unwrap_or(original))
    }

    /// k3s's own unpacking fails for some paths.
    fn unpack(
        &self,
        zip: &SnapshotFile,
        workspace: Workspace,
    ) -> Result<SnapshotFile, DatastoreError> {
        let mut archive = zip::ZipArchive::new(&zip.file).map_err(|error| zip.corrupt(error))?;
        let content = archive.by_index(0).map_err(|error| zip.corrupt(error))?;
        self.check_space(content.size())?;
        match workspace {
            Workspace::Restore => {
                let name = zip.path.file_stem().unwrap_or_default();
                let path = self
                    .root
                    .path(FETCHED)
                    .join(name)
                    .with_added_extension("raw");
                let target = File::create(&path).map_err(io_error(&path, "creating it"))?;
                zip.unpack_into(content, target)?;
                SnapshotFile::open(path)
            }
            Workspace::Temporary { reserve } => {
                let copy = self.scratch_file(content.size(), reserve)?;
                zip.unpack_into(content, &copy)?;
                Ok(SnapshotFile {
                    file: copy.into_file(),
                    path: zip.path.clone(),
                })
            }
        }
    }

    /// A file with room for `size` bytes, on the disk that a restore would use for it.
    fn scratch_file(&self, size: u64, reserve: u64) -> Result<ScratchFile, DatastoreError> {
        let state = self.root.path(crate::state::PATH);
        let directory: &Path = state.ancestors().find(|it| it.exists()).unwrap_or(&state);
        let file = ScratchFile::create(directory, reserve)?;
        file.ensure_room(size)?;
        Ok(file)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use agent_drive::files::Root;

    use super::*;
    use crate::host::k3s::K3sFiles;
    use crate::host::k3s::files::SNAPSHOTS;

    /// A snapshot of two pages, in etcd's format.
    fn snapshot() -> Vec<u8> {
        let mut pages = vec![7; 8192];
        let hash = Sha256::digest(&pages);
        pages.extend_from_slice(&hash);
        pages
    }

    fn zipped() -> Vec<u8> {
        let mut zipped = zip::ZipWriter::new(io::Cursor::new(Vec::new()));
        let options = zip::write::SimpleFileOptions::default();
        zipped.start_file("nightly", options).unwrap();
        zipped.write_all(&snapshot()).unwrap();
        zipped.finish().unwrap().into_inner()
    }

    fn node() -> (tempfile::TempDir, Datastore, SnapshotName) {
        let directory = tempfile::tempdir().unwrap();
        let datastore = Datastore::of(&K3sFiles::of(&Root::new(directory.path())));
        fs::create_dir_all(datastore.root.path(SNAPSHOTS)).unwrap();
        (directory, datastore, "nightly-n-1-1".parse().unwrap())
    }

    // rules OP-3, CMD-14
    #[tokio::test]
    async fn op_3_only_intact_snapshot_is_restored() {
        let (_temp_dir, datastore, name) = node();
        let changed = |mut content: Vec<u8>, at: usize| {
            content[at] ^= 1;
            content
        };
        let rows = [
            (snapshot(), Ok(())),
            (zipped(), Ok(())),
            (changed(snapshot(), 17), Err("its checksum does not match")),
            (
                snapshot()[..8192].to_owned(),
                Err("does not end with a hash"),
            ),
            (Vec::new(), Err("does not end with a hash")),
            (
                zipped()[..zipped().len() - 30].to_owned(),
                Err("snapshot is damaged"),
            ),
            (changed(zipped(), 60), Err("snapshot is damaged")),
        ];
        for workspace in [Workspace::Temporary { reserve: 0 }, Workspace::Restore] {
            for (content, expected) in &rows {
                fs::write(datastore.root.path(SNAPSHOTS).join(name.as_str()), content).unwrap();
                match (
                    datastore.prepare_snapshot(&name, None, workspace).await,
                    expected,
                ) {
                    (Ok(prepared), Ok(())) => {
                        let mut content = vec![0; snapshot().len()];
                        prepared.file.read_exact_at(&mut content, 0).unwrap();
                        assert_eq!(content, snapshot());
                    }
                    (Err(error), Err(fragment)) => {
                        assert!(error.to_string().contains(fragment), "{error}");
                    }
                    (result, _) => panic!("{result:?}, expected {expected:?}"),
                }
            }
            let other = "other".parse().unwrap();
            let missing = datastore
                .prepare_snapshot(&other, None, workspace)
                .await
                .unwrap_err();
            let expected = "there is no snapshot other on this node, in ";
            assert!(missing.to_string().starts_with(expected), "{missing}");
        }
    }

    // rule CMD-14
    #[tokio::test]
    async fn failed_check_leaves_the_copy_of_a_running_restore() {
        let (_temp_dir, datastore, name) = node();
        fs::write(datastore.root.path(SNAPSHOTS).join(name.as_str()), zipped()).unwrap();
        let restored = datastore
            .prepare_snapshot(&name, None, Workspace::Restore)
            .await
            .unwrap();
        let full = Workspace::Temporary { reserve: u64::MAX };
        let error = datastore
            .prepare_snapshot(&name, None, full)
            .await
            .unwrap_err();
        assert!(matches!(error, DatastoreError::Scratch(_)), "{error}");
        assert_eq!(fs::read(restored.path).unwrap(), snapshot());
    }
}
