//! The file on disk, which must leave room for the result and its reports.
//!
//! Half of the reserve is allocated to a placeholder until the run ends, because free space shows
//! neither a quota nor what other programs will write. The other half stays free, for the stored
//! identities and for a portal on the same disk.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use rustix::fs::{FallocateFlags, fallocate, fstatvfs};
use rustix::process::{Resource, getrlimit};

const MIB: u64 = 1 << 20;
const RESERVE_BYTES: u64 = 32 * MIB;

/// Why rows were not written.
#[derive(Debug, thiserror::Error)]
pub(super) enum WriteError {
    #[error("the disk was nearly full, and its last {} MiB are kept for the result", RESERVE_BYTES / MIB)]
    Reserve,
    #[error("the file reached the size limit of this process (ulimit -f)")]
    SizeLimit,
    #[error("cannot create the file: {0}")]
    Create(io::Error),
    #[error("cannot write to the file: {0}")]
    Write(io::Error),
    #[error("cannot remove an incomplete write, so the end of the file may be damaged: {0}")]
    Truncate(io::Error),
}

/// The operations on the file, so that tests can make them fail or block.
pub(super) trait Storage {
    /// Checks that the file may grow from `length` by `bytes`.
    fn check_room(&mut self, length: u64, bytes: u64) -> Result<(), WriteError>;

    /// May leave a part of `bytes` in the file if it fails.
    fn write_at(&mut self, bytes: &[u8], offset: u64) -> io::Result<()>;

    fn truncate(&mut self, length: u64) -> io::Result<()>;
}

pub(super) struct Disk {
    file: File,
    /// A write beyond this would end the process with SIGXFSZ.
    size_limit: u64,
    placeholder: Placeholder,
}

enum Placeholder {
    Allocated {
        _file: File,
        bytes: u64,
    },
    /// The disk or the user's quota has no room for it, and so none for rows.
    NoRoom,
    /// The file system cannot allocate in advance, or the disk was nearly full from the start.
    Absent,
}

impl Disk {
    /// Creates the file with its header. The header may use the reserve, so that the file opens.
    pub(super) fn create(path: &Path, header: &[u8]) -> Result<Self, WriteError> {
        let size_limit = getrlimit(Resource::Fsize).current.unwrap_or(u64::MAX);
        if header.len() as u64 > size_limit {
            return Err(WriteError::SizeLimit);
        }
        let file = File::create(path).map_err(WriteError::Create)?;
        if let Err(error) = file.write_all_at(header, 0) {
            // The write's error is the one to report.
            let _ = fs::remove_file(path);
            return Err(WriteError::Create(error));
        }

        let placeholder = if free_bytes(&file).is_some_and(|free| free < RESERVE_BYTES) {
            Placeholder::Absent
        } else {
            Placeholder::allocate(path, size_limit.min(RESERVE_BYTES / 2))
        };
        Ok(Self {
            file,
            size_limit,
            placeholder,
        })
    }
}

impl Placeholder {
    /// The placeholder has no name, so its space is freed however the process ends.
    fn allocate(beside: &Path, bytes: u64) -> Self {
        let path = beside.with_extension(format!("reserve-{}", std::process::id()));
        let allocated = File::create_new(&path).and_then(|file| {
            fs::remove_file(&path)?;
            fallocate(&file, FallocateFlags::empty(), 0, bytes)?;
            Ok(file)
        });
        match allocated.map_err(|error| error.kind()) {
            Ok(file) => Self::Allocated { _file: file, bytes },
            Err(io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) => Self::NoRoom,
            Err(_) => Self::Absent,
        }
    }
}

impl Storage for Disk {
    fn check_room(&mut self, length: u64, bytes: u64) -> Result<(), WriteError> {
        if length + bytes > self.size_limit {
            return Err(WriteError::SizeLimit);
        }
        let must_stay_free = match self.placeholder {
            Placeholder::Allocated { bytes, .. } => RESERVE_BYTES - bytes,
            Placeholder::Absent => RESERVE_BYTES,
            Placeholder::NoRoom => return Err(WriteError::Reserve),
        };
        if free_bytes(&self.file).is_some_and(|free| free < must_stay_free + bytes) {
            return Err(WriteError::Reserve);
        }
        Ok(())
    }

    fn write_at(&mut self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.file.write_all_at(bytes, offset)
    }

    fn truncate(&mut self, length: u64) -> io::Result<()> {
        self.file.set_len(length)
    }
}

/// `None` for a file system that does not report its size.
fn free_bytes(file: &File) -> Option<u64> {
    let disk = fstatvfs(file).ok().filter(|disk| disk.f_blocks > 0)?;
    Some(disk.f_bavail.saturating_mul(disk.f_frsize))
}
