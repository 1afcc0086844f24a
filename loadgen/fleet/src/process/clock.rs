//! Moves a process's wall clock with libfaketime. Its monotonic clocks keep running, as on a real
//! node.

use std::path::{Path, PathBuf};
use std::{fs, io};

use agent_drive::files::{Durability, replace};
use tokio::process::Command;

pub struct FakeClock {
    library: PathBuf,
    file: PathBuf,
    offset_ms: i64,
}

/// The thread-safe library, in the places where distributions and `make install` put it.
pub fn library() -> Option<PathBuf> {
    let multiarch = format!("/usr/lib/{}-linux-gnu", std::env::consts::ARCH);
    ["/usr/local/lib", &multiarch, "/usr/lib64", "/usr/lib"]
        .iter()
        .map(|it| Path::new(it).join("faketime/libfaketimeMT.so.1"))
        .find(|it| it.exists())
}

impl FakeClock {
    pub fn create(directory: &Path) -> io::Result<Self> {
        let library = library().ok_or_else(|| io::Error::other("libfaketime is not installed"))?;
        let file = directory.join("clock-offset");
        fs::write(&file, "+0\n")?;
        Ok(Self {
            library,
            file,
            offset_ms: 0,
        })
    }

    /// Returns how many milliseconds the clock has moved.
    pub fn set(&mut self, offset_ms: i64) -> io::Result<u64> {
        if offset_ms != self.offset_ms {
            // The library would read a decimal point according to the agent's locale.
            let seconds = format!("{offset_ms:+}e-3\n");
            replace(
                &self.file,
                0o600,
                seconds.as_bytes(),
                Durability::ProgramEnd,
            )?;
        }
        Ok(std::mem::replace(&mut self.offset_ms, offset_ms).abs_diff(offset_ms))
    }

    pub(super) fn preload(&self, command: &mut Command) {
        command
            .env("LD_PRELOAD", &self.library)
            .env_remove("FAKETIME")
            .env("FAKETIME_TIMESTAMP_FILE", &self.file)
            .env("FAKETIME_NO_CACHE", "1")
            .env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
    }
}

/// The files that the library creates for the first process that loads it. It removes them only at
/// a normal exit.
pub(super) struct SharedMemory(pub(super) u32);

impl Drop for SharedMemory {
    fn drop(&mut self) {
        for name in ["faketime_shm", "sem.faketime_sem"] {
            let _ = fs::remove_file(format!("/dev/shm/{name}_{}", self.0));
        }
    }
}
