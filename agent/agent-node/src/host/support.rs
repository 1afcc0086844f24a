//! Randomness, time, locks, JSON lists, and reading of files and directories.

use std::fs::{self, DirEntry, File};
use std::io::{self, Read as _};
use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};

use agent_core::port::Clock as _;
use agent_drive::NodeClock;
use protocol::hash::Sha256Hex;
use rand::rngs::{StdRng, SysError, SysRng};
use rand::{SeedableRng as _, TryRng as _};
use serde_json::Value;
use sha2::{Digest as _, Sha256};

/// How much of a large file is in memory at a time.
const CHUNK_BYTES: usize = 64 * 1024;

/// Random bytes from the operating system's secure generator.
pub fn random_bytes<const N: usize>() -> Result<[u8; N], SysError> {
    let mut bytes = [0; N];
    SysRng.try_fill_bytes(&mut bytes)?;
    Ok(bytes)
}

/// A cryptographically secure generator for sealing. Once seeded, it cannot fail.
pub(super) fn secure_rng() -> Result<StdRng, SysError> {
    Ok(StdRng::from_seed(random_bytes()?))
}

/// The node's wall clock.
pub(super) fn now() -> jiff::Timestamp {
    jiff::Timestamp::from_millisecond(NodeClock::start().now().wall.unix_ms()).unwrap_or_default()
}

/// Locks a mutex, even if a thread has panicked while holding it.
pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The elements of a JSON array. Any other value has none.
pub(super) fn items(list: &Value) -> std::slice::Iter<'_, Value> {
    list.as_array().map(|it| it.iter()).unwrap_or_default()
}

/// The result of an operation on a file, or `None` if the file does not exist.
pub(super) fn if_exists<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// The entries of a directory that can be read. A missing or unreadable directory has none.
pub(super) fn readable_entries(directory: &Path) -> impl Iterator<Item = DirEntry> + use<> {
    fs::read_dir(directory).into_iter().flatten().flatten()
}

/// Whether a file of any size contains `text`.
pub(super) fn file_contains(file: &Path, text: &str) -> io::Result<bool> {
    let mut file = File::open(file)?;
    let mut window = Vec::new();
    let chunk_bytes = CHUNK_BYTES as u64;
    while file.by_ref().take(chunk_bytes).read_to_end(&mut window)? > 0 {
        if memchr::memmem::find(&window, text.as_bytes()).is_some() {
            return Ok(true);
        }
        window.drain(..window.len().saturating_sub(text.len()));
    }
    Ok(false)
}

/// Hashes a file in bounded memory.
pub(super) fn hash_file(file: &Path) -> io::Result<Sha256Hex> {
    let mut reader = File::open(file)?;
    let mut hash = Sha256::new();
    let mut buffer = vec![0; CHUNK_BYTES];
    loop {
        match reader.read(&mut buffer)? {
            0 => return Ok(Sha256Hex::from_bytes(hash.finalize().into())),
            count => hash.update(&buffer[..count]),
        }
    }
}
