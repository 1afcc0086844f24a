//! The writer thread. It uses group commit: everything that arrives during one commit, or during
//! the first request's delay, goes into the next.
//!
//! Requests submit their changes in any order, and a response may depend on changes that another
//! request has not submitted yet. The writer therefore commits only the longest gap-free run of
//! sequence numbers, and releases a response once all changes up to its number are on disk. No
//! acknowledged change can be lost, and no change is written before its predecessors.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::Receiver;
use std::time::Duration;

use portal_core::Portal;
use tokio::sync::oneshot;

use super::file::{DataError, DataFile, Sizes};
use crate::clock::Clock;

/// A request to the writer thread.
pub(super) enum WriteCommand {
    /// Persist these changes.
    Persist {
        sequence: u64,
        /// The encoded changes.
        bytes: Vec<u8>,
        /// How long the commit may wait for other changes.
        delay: Duration,
        /// Notified once they are on disk.
        done: oneshot::Sender<()>,
    },
    /// Notify `done` once all changes up to `sequence` are on disk.
    Await {
        sequence: u64,
        done: oneshot::Sender<()>,
    },
}

pub(super) struct Writer {
    pub(super) file: DataFile,
    pub(super) portal: Arc<Portal>,
    /// All changes up to this sequence number are on disk.
    pub(super) durable_sequence: Arc<AtomicU64>,
    pub(super) sizes: Sizes,
    /// A checkpoint is written once the changes reach both this size and that of the last
    /// checkpoint, so checkpoints never cause more writes than the changes do.
    pub(super) checkpoint_bytes: u64,
}

/// Commands that have not been completed yet.
#[derive(Default)]
struct PendingWrites {
    /// Encoded changes by sequence number.
    changes: BTreeMap<u64, Vec<u8>>,
    /// Waiters by the sequence number that they wait for.
    waiters: BTreeMap<u64, Vec<oneshot::Sender<()>>>,
}

impl Writer {
    /// Runs until all senders are dropped. After an error, waiters see their channels close.
    pub(super) fn run(
        mut self,
        commands: &Receiver<WriteCommand>,
        urgency: &Receiver<()>,
    ) -> Result<(), DataError> {
        let mut pending = PendingWrites::default();
        while let Ok(first) = commands.recv() {
            let delay = match first {
                WriteCommand::Persist { delay, .. } => delay,
                WriteCommand::Await { .. } => Duration::ZERO,
            };
            // Unlike a wait for commands, this costs no wake-up for each request.
            let _ = urgency.recv_timeout(delay);
            pending.add(first);
            commands.try_iter().for_each(|command| pending.add(command));
            let before = self.durable_sequence.load(Ordering::Relaxed);
            let (last, bytes) = pending.take_batch(before);
            if last > before {
                self.file.append(last, &bytes)?;
                self.sizes.changes_bytes += bytes.len() as u64;
                self.durable_sequence.store(last, Ordering::Release);
            }
            pending.notify(last);
            let threshold = self.checkpoint_bytes.max(self.sizes.snapshot_bytes);
            if self.sizes.changes_bytes >= threshold {
                self.checkpoint()?;
                pending.mark_durable(self.durable_sequence.load(Ordering::Relaxed));
            }
        }
        Ok(())
    }

    /// Writes a checkpoint. It may include changes that have not been submitted yet; those are
    /// discarded when they arrive.
    fn checkpoint(&mut self) -> Result<(), DataError> {
        let clock = Clock::start();
        let snapshot = self.portal.snapshot();
        self.sizes = Sizes {
            snapshot_bytes: self.file.checkpoint(&snapshot)?,
            changes_bytes: 0,
        };
        self.durable_sequence
            .store(snapshot.sequence, Ordering::Release);
        tracing::debug!(
            sequence = snapshot.sequence,
            bytes = self.sizes.snapshot_bytes,
            took = ?clock.elapsed(),
            "checkpoint written"
        );
        Ok(())
    }
}

impl PendingWrites {
    fn add(&mut self, command: WriteCommand) {
        let (sequence, done) = match command {
            WriteCommand::Persist {
                sequence,
                bytes,
                done,
                ..
            } => {
                self.changes.insert(sequence, bytes);
                (sequence, done)
            }
            WriteCommand::Await { sequence, done } => (sequence, done),
        };
        self.waiters.entry(sequence).or_default().push(done);
    }

    /// Removes the gap-free run of changes after `durable`. Returns its last sequence number and
    /// the concatenated bytes.
    fn take_batch(&mut self, durable: u64) -> (u64, Vec<u8>) {
        let mut last = durable;
        let mut batch = Vec::new();
        self.discard_changes(durable);
        while let Some(bytes) = self.changes.remove(&(last + 1)) {
            batch.extend_from_slice(&bytes);
            last += 1;
        }
        (last, batch)
    }

    /// Notifies the waiters for all sequence numbers up to `durable`.
    fn notify(&mut self, durable: u64) {
        let later = self.waiters.split_off(&(durable + 1));
        for done in std::mem::replace(&mut self.waiters, later)
            .into_values()
            .flatten()
        {
            // The waiter may have been dropped.
            let _ = done.send(());
        }
    }

    /// Marks everything up to `durable` as written, including changes that have not been submitted
    /// yet.
    fn mark_durable(&mut self, durable: u64) {
        self.discard_changes(durable);
        self.notify(durable);
    }

    fn discard_changes(&mut self, durable: u64) {
        self.changes = self.changes.split_off(&(durable + 1));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn submit(pending: &mut PendingWrites, sequence: u64) -> oneshot::Receiver<()> {
        let (done, receiver) = oneshot::channel();
        let bytes = sequence.to_string().into_bytes();
        pending.add(WriteCommand::Persist {
            sequence,
            bytes,
            delay: Duration::ZERO,
            done,
        });
        receiver
    }

    #[test]
    fn writes_in_order_and_notifies_after_write() {
        let mut pending = PendingWrites::default();
        let mut five = submit(&mut pending, 5);
        assert_eq!(pending.take_batch(3), (3, vec![]), "4 is missing");
        pending.notify(3);
        assert!(five.try_recv().is_err());
        let (done, mut reader) = oneshot::channel();
        pending.add(WriteCommand::Await { sequence: 4, done });
        let mut four = submit(&mut pending, 4);
        let mut seven = submit(&mut pending, 7);
        assert_eq!(pending.take_batch(3), (5, b"45".to_vec()));
        pending.notify(5);
        for receiver in [&mut four, &mut five, &mut reader] {
            assert_eq!(receiver.try_recv(), Ok(()));
        }
        // A checkpoint covers 6 and 7, although 6 has not been submitted yet.
        pending.mark_durable(7);
        assert_eq!(seven.try_recv(), Ok(()));
        let mut six = submit(&mut pending, 6);
        assert_eq!(pending.take_batch(7), (7, vec![]));
        pending.notify(7);
        assert_eq!(six.try_recv(), Ok(()));
    }
}
