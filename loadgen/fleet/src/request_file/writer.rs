//! Writes batches on a thread of its own, each either whole or not at all.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

use agent_drive::secrets::scrub;
use results::run::{RequestFile, RowCounts};
use tokio::sync::oneshot;

use super::Batch;
use super::disk::{Disk, Storage, WriteError};
use super::row::first_line;
use crate::panics::{self, lock};
use crate::usage::ThreadGroup;

/// About 200,000 rows.
const QUEUE_BYTES_MAX: usize = 32 << 20;

const QUEUE_FULL: &str = "the disk did not keep up with the run";
const UNFINISHED: &str = "the disk was still busy when the run ended";

/// The handle of the thread that writes the file. Only [`Self::finish`] waits for that thread.
#[derive(Debug)]
pub(crate) struct Writer {
    texts: mpsc::Sender<String>,
    /// Never locked during I/O.
    ledger: Arc<Mutex<Ledger>>,
    /// Closes when the thread has closed the file.
    ended: oneshot::Receiver<()>,
}

/// Has each row in exactly one place: queued, written or lost.
#[derive(Debug, Default)]
struct Ledger {
    /// The batches that wait for the thread, after the one that it is writing.
    queued: VecDeque<RowCounts>,
    queued_bytes: usize,
    file: RequestFile,
    /// Why the thread will write nothing more.
    failure: Option<String>,
}

impl Writer {
    /// Starts to replace the file at `path`. If that fails, all rows count as lost.
    pub(crate) fn start(path: PathBuf, headers: &[String]) -> Self {
        let first_line = first_line(headers);
        Self::start_with(first_line.len() as u64, move || {
            Disk::create(&path, first_line.as_bytes())
        })
    }

    /// `create` returns a file that already has `length` bytes.
    fn start_with<S: Storage>(
        length: u64,
        create: impl FnOnce() -> Result<S, WriteError> + Send + 'static,
    ) -> Self {
        let (texts, receiver) = mpsc::channel();
        let (running, ended) = oneshot::channel();
        let ledger = Arc::<Mutex<Ledger>>::default();

        let inherit_panic_log = panics::inherit();
        let shared = Arc::clone(&ledger);
        let write = move || {
            inherit_panic_log();
            let _running = running;
            if let Err(error) =
                create().and_then(|file| write_all(file, length, &receiver, &shared))
            {
                lock(&shared).fail(error.to_string());
            }
        };
        // The name makes its CPU time count as the generator's.
        let name = format!("{}-csv", ThreadGroup::Agents.thread_name());
        if let Err(error) = std::thread::Builder::new().name(name).spawn(write) {
            lock(&ledger).fail(format!("cannot start a thread to write the file: {error}"));
        }
        Self {
            texts,
            ledger,
            ended,
        }
    }

    /// Queues a batch, or counts it as lost.
    pub(crate) fn append(&self, batch: Batch) {
        if batch.text.is_empty() {
            return;
        }
        let ledger = &mut *lock(&self.ledger);
        if let Some(reason) = &ledger.failure {
            ledger.file.record_lost(&batch.rows, reason);
        } else if ledger.queued_bytes >= QUEUE_BYTES_MAX {
            ledger.file.record_lost(&batch.rows, QUEUE_FULL);
        } else {
            ledger.queued_bytes += batch.text.len();
            ledger.queued.push_back(batch.rows);
            // If the thread has panicked, `finish` counts the queued rows as lost.
            let _ = self.texts.send(batch.text);
        }
    }

    /// Counts rows that were dropped before they reached the writer.
    pub(crate) fn record_lost(&self, rows: &RowCounts, reason: &str) {
        lock(&self.ledger).file.record_lost(rows, reason);
    }

    /// Waits at most `timeout` for the queued rows, and counts the rest as lost.
    pub(crate) async fn finish(self, timeout: Duration) -> RequestFile {
        drop(self.texts);
        let reason = match tokio::time::timeout(timeout, self.ended).await {
            Ok(_) => "the thread that writes the file has failed",
            Err(_) => UNFINISHED,
        };
        let mut ledger = lock(&self.ledger);
        ledger.fail(reason.to_owned());
        std::mem::take(&mut ledger.file)
    }
}

impl Ledger {
    /// Counts the queued rows, and all later ones, as lost.
    fn fail(&mut self, reason: String) {
        for rows in self.queued.drain(..) {
            self.file.record_lost(&rows, &reason);
        }
        self.failure = Some(reason);
    }
}

/// Writes the batches until the channel closes. After a batch has failed, the next one is tried,
/// because the disk may have room again.
fn write_all(
    mut file: impl Storage,
    mut length: u64,
    texts: &mpsc::Receiver<String>,
    ledger: &Mutex<Ledger>,
) -> Result<(), WriteError> {
    for text in texts {
        // A credential can also be part of a node's name. Workers do not know which secrets those
        // are.
        let scrubbed = scrub(&text);
        let bytes = scrubbed.len() as u64;
        let written = file.check_room(length, bytes).and_then(|()| {
            file.write_at(scrubbed.as_bytes(), length)
                .map_err(WriteError::Write)
        });
        if let Err(WriteError::Write(_)) = written {
            file.truncate(length).map_err(WriteError::Truncate)?;
        }

        let mut ledger = lock(ledger);
        let Some(rows) = ledger.queued.pop_front() else {
            // The run has stopped waiting, and has reported this batch as lost.
            drop(ledger);
            return file.truncate(length).map_err(WriteError::Truncate);
        };
        ledger.queued_bytes -= text.len();
        match written {
            Ok(()) => {
                length += bytes;
                ledger.file.written.add(&rows);
            }
            Err(error) => ledger.file.record_lost(&rows, &error.to_string()),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::io;

    use protocol::endpoint::Endpoint;

    use super::*;

    /// Longer than any write of these tests takes on a busy machine.
    const PATIENT: Duration = Duration::from_secs(120);

    /// A file in memory, without its header. It sends its content when it is closed.
    struct FakeFile<F> {
        content: Vec<u8>,
        /// Runs after the bytes are stored, and decides the result of the write.
        after_write: F,
        closed: mpsc::Sender<Vec<u8>>,
    }

    impl<F: FnMut(&[u8]) -> io::Result<()>> Storage for FakeFile<F> {
        fn check_room(&mut self, _: u64, _: u64) -> Result<(), WriteError> {
            Ok(())
        }

        fn write_at(&mut self, bytes: &[u8], offset: u64) -> io::Result<()> {
            assert_eq!(offset as usize, self.content.len());
            let (first_half, second_half) = bytes.split_at(bytes.len() / 2);
            self.content.extend(first_half);
            (self.after_write)(bytes)?;
            self.content.extend(second_half);
            Ok(())
        }

        fn truncate(&mut self, length: u64) -> io::Result<()> {
            self.content.truncate(length as usize);
            Ok(())
        }
    }

    impl<F> Drop for FakeFile<F> {
        fn drop(&mut self) {
            let _ = self.closed.send(std::mem::take(&mut self.content));
        }
    }

    fn start(
        after_write: impl FnMut(&[u8]) -> io::Result<()> + Send + 'static,
    ) -> (Writer, mpsc::Receiver<Vec<u8>>) {
        let (closed, content) = mpsc::channel();
        let file = FakeFile {
            content: Vec::new(),
            after_write,
            closed,
        };
        (Writer::start_with(0, move || Ok(file)), content)
    }

    fn one_row(text: &str) -> Batch {
        let mut rows = RowCounts::default();
        rows.requests[Endpoint::Sync] = 1;
        Batch {
            text: format!("{text}\n"),
            rows,
        }
    }

    #[tokio::test]
    async fn failed_write_leaves_no_half_row_and_later_rows_are_written() {
        let (writer, content) = start(|bytes| match bytes {
            b"second\n" => Err(io::ErrorKind::StorageFull.into()),
            _ => Ok(()),
        });
        for text in ["first", "second", "third"] {
            writer.append(one_row(text));
        }

        let file = writer.finish(PATIENT).await;
        assert_eq!(content.recv().unwrap(), b"first\nthird\n");
        assert_eq!(file.describe(), "2 rows, 1 lost");
        assert_eq!(
            file.notes(3),
            ["requests.csv lacks 1 of 3 rows: cannot write to the file: no storage space"]
        );
    }

    #[tokio::test]
    async fn blocked_disk_bounds_the_queue_and_does_not_keep_the_run_from_ending() {
        let (release, released) = mpsc::channel::<()>();
        let (writer, content) = start(move |_| {
            let _ = released.recv();
            Ok(())
        });
        let mebibyte = "x".repeat((1 << 20) - 1);
        for _ in 0..40 {
            writer.append(one_row(&mebibyte));
        }

        let file = writer.finish(Duration::from_millis(10)).await;
        assert_eq!(file.describe(), "0 rows, 40 lost");
        assert_eq!(file.reasons[QUEUE_FULL], 8);
        assert_eq!(file.reasons[UNFINISHED], 32);

        drop(release);
        assert!(content.recv_timeout(PATIENT).unwrap().is_empty());
    }

    #[tokio::test]
    async fn file_that_cannot_be_created_loses_every_row() {
        let directory = tempfile::tempdir().unwrap();
        let writer = Writer::start(directory.path().join("missing/requests.csv"), &[]);
        writer.append(one_row("first"));
        writer.append(one_row("second"));

        let notes = writer.finish(PATIENT).await.notes(2);
        assert_eq!(notes.len(), 1);
        assert!(notes[0].contains("2 of 2 rows: cannot create the file"));
    }
}
