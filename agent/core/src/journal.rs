//! The journal: what is on disk, and therefore what may be done.
//!
//! A step is recorded before it starts (OPS-2), and that is a type: only [`Journal::recorded`] makes a [`Recorded`] task,
//! only from what the disk is known to hold, and a world performs nothing else. What a step found started after a crash
//! means is [`found_started`] and [`after_probe`]. Which steps there are, and in which order, is the lanes' affair.

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use protocol::mutant;

use crate::machine::{Evidence, StoreFailure, Ticket};
pub use crate::work::Work;

/// What was recorded before a task was handed out: which work, which step of it, which try. Each machine has its own kinds of
/// work; those of the portal protocol are the usual ones.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct StepRecord<W = Work> {
    /// The work and its step.
    pub work: W,
    /// Which try of this step, from 1. Each start of the program that finds the step started is another.
    pub attempt: u32,
}

/// A durable record that can tell whether it holds the record of a step.
pub trait Ledger {
    /// What it has records of.
    type Work;

    /// Whether a crash now would leave this step's record behind.
    fn holds(&self, record: &StepRecord<Self::Work>) -> bool;
}

/// A task whose record is on disk. Made by [`Journal::recorded`] and by nothing else.
#[derive(Debug, PartialEq, Eq, Hash)]
pub struct Recorded<T, W = Work> {
    task: T,
    record: StepRecord<W>,
}

impl<T, W> Recorded<T, W> {
    /// What was recorded.
    pub fn record(&self) -> &StepRecord<W> {
        &self.record
    }
}

impl<T, W> Deref for Recorded<T, W> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.task
    }
}

/// What a lane does about a step that the disk says is started, and that nobody is at.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Resume {
    /// It runs, again if need be.
    Run,
    /// The node is looked at first.
    Probe,
}

/// The first half of the resume table: a step found started after a crash (OPS-2, OPS-4).
pub fn found_started(work: &Work) -> Resume {
    if work.is_destructive() && !mutant!("repeats-what-destroys") {
        Resume::Probe
    } else {
        Resume::Run
    }
}

/// What a lane does about a step that the node was looked at for.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum AfterProbe<D> {
    /// It runs: nothing of it has happened.
    Run,
    /// It is over: work goes on behind it.
    GoOn(D),
    /// It fails for good and is never run again by itself, with what was seen.
    FailForGood(String),
}

/// The second half of the resume table: a destructive step after a look at the node (OPS-4).
pub fn after_probe<D>(evidence: Evidence<D>) -> AfterProbe<D> {
    match evidence {
        Evidence::NotStarted => AfterProbe::Run,
        Evidence::Completed(done) => AfterProbe::GoOn(done),
        Evidence::Unclear(seen) => AfterProbe::FailForGood(seen),
    }
}

/// A durable record, as it is wanted and as it is on disk. One write at a time; changes made meanwhile go into the next.
pub struct Journal<D> {
    wanted: Arc<D>,
    on_disk: Arc<D>,
    writing: Option<(Ticket, Arc<D>)>,
}

impl<D: Ledger + Clone> Journal<D> {
    /// After a boot everything that was read is on disk.
    pub fn boot(durable: Arc<D>) -> Self {
        Self {
            wanted: Arc::clone(&durable),
            on_disk: durable,
            writing: None,
        }
    }

    /// Changes the record; the change is on disk only later.
    pub fn change(&mut self) -> &mut D {
        Arc::make_mut(&mut self.wanted)
    }

    /// What the disk is known to hold: the only thing to rely on before an effect.
    pub fn on_disk(&self) -> &D {
        &self.on_disk
    }

    /// Whether everything that is wanted is on disk.
    pub fn is_settled(&self) -> bool {
        Arc::ptr_eq(&self.wanted, &self.on_disk)
    }

    /// The proof that a task's record is on disk; none while it is not.
    pub fn recorded<T>(
        &self,
        record: StepRecord<D::Work>,
        task: T,
    ) -> Option<Recorded<T, D::Work>> {
        let is_on_disk = self.on_disk.holds(&record) || mutant!("begins-before-it-is-recorded");
        is_on_disk.then_some(Recorded { task, record })
    }

    /// What to write next, if anything waits and nothing is being written.
    pub fn write(&mut self, ticket: Ticket) -> Option<Arc<D>> {
        if self.writing.is_some() || self.is_settled() {
            return None;
        }
        self.writing = Some((ticket, Arc::clone(&self.wanted)));
        Some(Arc::clone(&self.wanted))
    }

    /// The answer to a write. `None` if it is not the one under way.
    pub fn written(
        &mut self,
        ticket: Ticket,
        result: Result<(), StoreFailure>,
    ) -> Option<Result<(), StoreFailure>> {
        let (_, durable) = self.writing.take_if(|(writing, _)| *writing == ticket)?;
        if result.is_ok() {
            self.on_disk = durable;
        }
        Some(result)
    }
}

impl<D> Deref for Journal<D> {
    type Target = D;

    /// The record as it is wanted.
    fn deref(&self) -> &D {
        &self.wanted
    }
}

impl<D: fmt::Debug> fmt::Debug for Journal<D> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("Journal")
            .field("wanted", &self.wanted)
            .field("settled", &Arc::ptr_eq(&self.wanted, &self.on_disk))
            .finish_non_exhaustive()
    }
}
