//! A temporary file that has no name and leaves part of its disk free.
//!
//! The kernel frees it when the process ends, however that happens, and no other process comes
//! across it.

use std::fs::File;
use std::io::{self, Seek as _, Write};
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags, fstatvfs};

/// The kubelet of k3s evicts pods once less than this share of the disk is free.
const EVICTION_PERCENT: u64 = 5;

#[derive(Debug, thiserror::Error)]
pub(super) enum ScratchError {
    #[error("{}: cannot use a temporary file there: {error}", .directory.display())]
    Io {
        directory: PathBuf,
        error: io::Error,
    },
    #[error(
        "{}: {free} bytes are free, of which {floor} must stay free, and a temporary copy needs {needed}; free some disk space",
        .directory.display()
    )]
    NoRoom {
        directory: PathBuf,
        free: u64,
        floor: u64,
        needed: u64,
    },
}

#[derive(Debug)]
pub(super) struct ScratchFile {
    file: File,
    directory: PathBuf,
    /// The bytes that must stay free.
    floor: u64,
}

impl ScratchFile {
    /// Creates a file on the disk of `directory`. It leaves `reserve` bytes free, and never makes
    /// the kubelet evict pods.
    pub(super) fn create(directory: &Path, reserve: u64) -> Result<Self, ScratchError> {
        let io_error = |error: rustix::io::Errno| ScratchError::Io {
            directory: directory.to_owned(),
            error: error.into(),
        };
        let flags = OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC;
        let file = rustix::fs::open(directory, flags, Mode::RUSR | Mode::WUSR).map_err(io_error)?;
        let disk = fstatvfs(&file).map_err(io_error)?;
        let free = disk.f_bavail.saturating_mul(disk.f_frsize);
        let size = disk.f_blocks.saturating_mul(disk.f_frsize);
        Ok(Self {
            file: file.into(),
            directory: directory.to_owned(),
            floor: floor(reserve, free, size),
        })
    }

    pub(super) fn ensure_room(&self, needed: u64) -> Result<(), ScratchError> {
        let disk = fstatvfs(&self.file).map_err(|error| ScratchError::Io {
            directory: self.directory.clone(),
            error: error.into(),
        })?;
        let free = disk.f_bavail.saturating_mul(disk.f_frsize);
        if free.saturating_sub(self.floor) >= needed {
            return Ok(());
        }
        Err(ScratchError::NoRoom {
            directory: self.directory.clone(),
            free,
            floor: self.floor,
            needed,
        })
    }

    pub(super) fn clear(&self) -> io::Result<()> {
        self.file.set_len(0)?;
        (&self.file).rewind()
    }

    pub(super) fn into_file(self) -> File {
        self.file
    }
}

/// A disk that is below the kubelet's threshold already has no pods left to protect.
fn floor(reserve: u64, free: u64, size: u64) -> u64 {
    let threshold = size / 100 * EVICTION_PERCENT;
    if free > threshold {
        reserve.max(threshold)
    } else {
        reserve
    }
}

/// Checks the room before each write, because others write to the disk too, and an announced size
/// can be wrong.
impl Write for &ScratchFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.ensure_room(bytes.len() as u64)
            .map_err(|error| io::Error::new(io::ErrorKind::StorageFull, error))?;
        (&self.file).write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // rule CMD-14
    #[test]
    fn file_has_no_name_and_leaves_its_reserve_free() {
        let directory = tempfile::tempdir().unwrap();
        let file = ScratchFile::create(directory.path(), 0).unwrap();
        (&file).write_all(b"data").unwrap();
        assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 0);

        let file = ScratchFile::create(directory.path(), u64::MAX).unwrap();
        let error = (&file).write_all(b"data").unwrap_err();
        assert!(error.to_string().contains("must stay free"), "{error}");
        assert_eq!(file.into_file().metadata().unwrap().len(), 0);
    }

    #[test]
    fn file_does_not_take_the_disk_below_the_eviction_threshold() {
        for (reserve, free, expected) in [(10, 60, 50), (70, 60, 70), (10, 40, 10)] {
            assert_eq!(floor(reserve, free, 1_000), expected);
        }
    }
}
