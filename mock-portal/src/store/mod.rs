//! `--data FILE`: persists the portal's state, so that it survives a crash.
//!
//! The portal first changes its in-memory state. Each response then waits until its changes, and
//! all earlier ones, are on disk. A response that changed nothing also waits, since it may reveal
//! another request's change. Changes of concurrent requests are committed together in sequence
//! order, with one disk sync per batch. Periodic checkpoints replace the change log, so that
//! neither the file size nor the startup time grows with the portal's age.
//!
//! A commit rewrites about seven pages, however little it changes. So the requests of a large fleet
//! wait for a few milliseconds to share one: see `commit_delay`.
//!
//! After a failed write, the memory is ahead of the file and responses would no longer be durable,
//! so the portal stops (KEY-4). Each start uses fresh randomness, to avoid reusing ephemeral keys.
//!
//! | Module | Responsibility |
//! |---|---|
//! | `file` | The database layout and loading |
//! | `writer` | The writer thread and the order of writes |

mod file;
mod writer;

use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Sender, SyncSender, channel, sync_channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use portal_core::{Changes, Portal, Settings};
use protocol::hash::Sha256Hex;
use tokio::sync::{oneshot, watch};

pub use file::{DataError, SCHEMA};
use file::{DataFile, Metadata};
use writer::{WriteCommand, Writer};

const DEFAULT_CHECKPOINT_BYTES: u64 = 32 * 1024 * 1024;

const COMMIT_DELAY_PER_CONNECTION: Duration = Duration::from_micros(2);
const COMMIT_DELAY_MAX: Duration = Duration::from_millis(15);
/// No other request is likely to arrive within a shorter delay.
const COMMIT_DELAY_MIN: Duration = Duration::from_millis(1);

/// How long an agent's request may wait for others to share its commit. A client with few
/// connections gets no delay, because it may send its next request only after the response.
pub(crate) fn commit_delay(open_connections: u64) -> Duration {
    let connections = u32::try_from(open_connections).unwrap_or(u32::MAX);
    let delay = COMMIT_DELAY_PER_CONNECTION * connections;
    if delay < COMMIT_DELAY_MIN {
        return Duration::ZERO;
    }
    delay.min(COMMIT_DELAY_MAX)
}

/// The options of a data file.
#[derive(Debug, Clone)]
pub struct Data {
    /// Created if missing. Only one portal can use it at a time.
    pub file: PathBuf,
    /// Whether the release key in the settings was given explicitly. If so, it must match the
    /// file's key, because agents would reject documents that were set under a different one.
    /// Otherwise the file's key is used.
    pub release_key_named: bool,
    /// A checkpoint is written after this many bytes of changes.
    pub checkpoint_bytes: u64,
}

impl Data {
    /// Returns the default options, which use the file's own release key.
    pub fn new(file: impl Into<PathBuf>) -> Self {
        Self {
            file: file.into(),
            release_key_named: false,
            checkpoint_bytes: DEFAULT_CHECKPOINT_BYTES,
        }
    }
}

/// An open data file that has not been loaded into a portal yet.
pub struct OpenedDataFile {
    file: DataFile,
    metadata: Metadata,
    checkpoint_bytes: u64,
}

/// A handle to the thread that persists changes.
pub struct Store {
    commands: Mutex<Option<Sender<WriteCommand>>>,
    /// All changes up to this sequence number are on disk.
    durable_sequence: Arc<AtomicU64>,
    failure: watch::Receiver<Option<String>>,
    thread: Mutex<Option<JoinHandle<()>>>,
    /// A message ends the writer's delay.
    urgency: SyncSender<()>,
}

/// Changes could not be written, so the response that depends on them must not be sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the portal cannot write its data file; try again later")]
pub struct PersistError;

/// Opens a data file and updates `settings` with the file's release key and a seed that has not
/// been used before.
///
/// # Errors
/// See [`DataError`]. The file is not modified after an error.
pub fn open(data: &Data, settings: &mut Settings) -> Result<OpenedDataFile, DataError> {
    let file = DataFile::open(&data.file)?;
    let metadata = match file.metadata()? {
        None => Metadata::new(&settings.release_key),
        Some(metadata) => {
            let key = metadata.release_key(file.path())?;
            let kept = key.public().key_id();
            let named = settings.release_key.public().key_id();
            if data.release_key_named && kept != named {
                let path = file.path().to_owned();
                return Err(DataError::OtherReleaseKey { path, kept, named });
            }
            settings.release_key = key;
            metadata.with_next_start()
        }
    };
    // With the same seed, a restarted portal would repeat its random values, including the keys of
    // sealed boxes.
    if metadata.starts > 1 {
        let seed_input = [&settings.seed[..], &metadata.starts.to_le_bytes()].concat();
        settings.seed = *Sha256Hex::of(&seed_input).as_bytes();
    }
    Ok(OpenedDataFile {
        file,
        metadata,
        checkpoint_bytes: data.checkpoint_bytes,
    })
}

impl OpenedDataFile {
    /// Loads the file into a new portal and starts the writer thread.
    ///
    /// # Errors
    /// Fails if the file is damaged.
    pub fn start(mut self, portal: &Arc<Portal>) -> Result<Store, DataError> {
        let sizes = self.file.load(portal)?;
        // Write only after loading succeeded, so that a damaged file is preserved for inspection.
        self.file.set_metadata(&self.metadata)?;
        let durable_sequence = Arc::new(AtomicU64::new(portal.sequence()));
        let (commands, receiver) = channel();
        let (urgency, urgency_receiver) = sync_channel(1);
        let (failure_sender, failure) = watch::channel(None);
        let writer = Writer {
            file: self.file,
            portal: Arc::clone(portal),
            durable_sequence: Arc::clone(&durable_sequence),
            sizes,
            checkpoint_bytes: self.checkpoint_bytes,
        };
        let thread = std::thread::Builder::new()
            .name("data-file".to_owned())
            .spawn(move || {
                if let Err(error) = writer.run(&receiver, &urgency_receiver) {
                    tracing::error!(%error, "the data file cannot be written");
                    failure_sender.send_replace(Some(error.to_string()));
                }
            })
            .map_err(DataError::Thread)?;
        Ok(Store {
            commands: Mutex::new(Some(commands)),
            durable_sequence,
            failure,
            urgency,
            thread: Mutex::new(Some(thread)),
        })
    }
}

impl Store {
    /// Submits a request's changes. The response may be sent once the returned future succeeds.
    ///
    /// Call this promptly for every response, because later requests wait for these changes. With
    /// no changes, the future waits for all earlier ones, which the response may reveal.
    pub fn persist(
        &self,
        portal: &Portal,
        changes: &Changes,
    ) -> impl Future<Output = Result<(), PersistError>> + Send + use<> {
        self.persist_within(portal, changes, Duration::ZERO)
    }

    /// Like [`Self::persist`], but the commit may wait for other changes for up to `delay`.
    pub fn persist_within(
        &self,
        portal: &Portal,
        changes: &Changes,
        delay: Duration,
    ) -> impl Future<Output = Result<(), PersistError>> + Send + use<> {
        let (done, committed) = oneshot::channel();
        let command = if changes.changes.is_empty() {
            WriteCommand::Await {
                sequence: portal.sequence(),
                done,
            }
        } else {
            WriteCommand::Persist {
                sequence: changes.sequence,
                bytes: file::encode(changes),
                delay,
                done,
            }
        };
        let is_durable = matches!(&command, WriteCommand::Await { sequence, .. }
            if *sequence <= self.durable_sequence.load(Ordering::Acquire));
        let sent = is_durable || self.send(command);
        if !is_durable && delay.is_zero() {
            self.end_delay();
        }
        async move {
            if is_durable {
                return Ok(());
            }
            match (sent, committed.await) {
                (true, Ok(())) => Ok(()),
                _ => Err(PersistError),
            }
        }
    }

    /// Returns the write error, if the store has failed.
    pub fn failure(&self) -> Option<String> {
        self.failure.borrow().clone()
    }

    /// Resolves with the write error once the store fails.
    pub async fn failed(&self) -> String {
        let mut failure = self.failure.clone();
        let reason = failure.wait_for(Option::is_some).await;
        match reason.as_deref() {
            Ok(Some(reason)) => reason.clone(),
            // The store was closed without an error.
            _ => {
                drop(reason);
                std::future::pending().await
            }
        }
    }

    /// Writes the pending changes and closes the file.
    pub async fn close(&self) {
        *self.commands() = None;
        self.end_delay();
        let thread = self
            .thread
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .take();
        if let Some(thread) = thread {
            // A panic has already been reported by the thread.
            let _ = tokio::task::spawn_blocking(move || thread.join()).await;
        }
    }

    fn end_delay(&self) {
        // This fails if a message is already waiting, or the writer has ended.
        let _ = self.urgency.try_send(());
    }

    fn send(&self, command: WriteCommand) -> bool {
        self.commands()
            .as_ref()
            .is_some_and(|commands| commands.send(command).is_ok())
    }

    fn commands(&self) -> std::sync::MutexGuard<'_, Option<Sender<WriteCommand>>> {
        self.commands.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_large_fleet_waits_for_a_commit() {
        let delays = [0, 8, 499, 1_000, 12_000, u64::MAX].map(commit_delay);
        assert_eq!(delays, [0, 0, 0, 2, 15, 15].map(Duration::from_millis));
    }
}
