//! What the running agent process has achieved, for `status --wait` (CMD-10).
//!
//! The stored state cannot tell: right after a restart it still has the idle reason or the sync of
//! the previous process. The agent therefore writes its phase to a file that it keeps locked, and
//! an unlocked file means nothing.

use std::fs::{self, File, TryLockError};
use std::io;
use std::os::unix::fs::FileExt as _;

use agent_drive::files::Root;
use serde::{Deserialize, Serialize};

pub(crate) const PHASE: &str = "/run/pbx-agent/phase";

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// Starting, enrolling or retrying.
    Working,
    /// The latest sync succeeded, and reported that the Kubernetes API is up.
    Ready,
    /// The process sends no more requests.
    Idle,
}

impl Phase {
    /// `None` unless an agent runs and has written its phase.
    pub fn read(root: &Root) -> Option<Self> {
        let file = File::open(root.path(PHASE)).ok()?;
        match file.try_lock_shared() {
            Err(TryLockError::WouldBlock) => serde_json::from_reader(io::BufReader::new(file)).ok(),
            Ok(()) | Err(TryLockError::Error(_)) => None,
        }
    }
}

/// The phase file, locked until this value is dropped.
#[derive(Debug)]
pub(super) struct PhaseFile {
    file: File,
    written: Option<Phase>,
}

impl Drop for PhaseFile {
    /// A child that another thread is starting may still share the file.
    fn drop(&mut self) {
        let _ = self.file.unlock();
    }
}

impl PhaseFile {
    pub(super) fn create(root: &Root) -> io::Result<Self> {
        let path = root.path(PHASE);
        path.parent().map_or(Ok(()), fs::create_dir_all)?;
        // If an old file remains, creating the new one reports it.
        let _ = fs::remove_file(&path);
        let file = File::create_new(&path)?;
        file.lock()?;
        Ok(Self {
            file,
            written: None,
        })
    }

    /// Writes in place, because the lock belongs to the inode. A reader that finds the file empty
    /// polls again.
    pub(super) fn write(&mut self, phase: Phase) -> io::Result<()> {
        if self.written != Some(phase) {
            self.file.set_len(0)?;
            self.file.write_all_at(&serde_json::to_vec(&phase)?, 0)?;
            self.written = Some(phase);
        }
        Ok(())
    }
}
