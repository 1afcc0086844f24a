//! The journal tracks the state that is on disk, and therefore which tasks may run.
//!
//! A step is recorded before it starts (OPS-2). The types enforce this: only [`Journal::recorded`]
//! creates a [`Recorded`] task, only from state that is known to be on disk, and drivers perform no
//! other tasks. `resume_action` and `after_probe` decide how to resume a step that a crash
//! interrupted. The sub-state machines define the steps and their order.

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use protocol::mutant;

use crate::effect::{Evidence, StoreFailure, Ticket};
pub use crate::work::Work;

/// The record that is persisted before a task is issued. Each machine has its own work type; the
/// default is the portal protocol's.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct StepRecord<W = Work> {
    pub work: W,
    /// The attempt number, from 1. Each process start that finds the step in progress counts as
    /// another attempt.
    pub attempt: u32,
}

/// Persisted state that can be checked for a step's record.
pub trait Ledger {
    type Work;

    /// Whether this state contains the step's record, so that the record would survive a crash.
    fn holds(&self, record: &StepRecord<Self::Work>) -> bool;
}

/// A task whose record is on disk. Only [`Journal::recorded`] can create one.
#[derive(Debug, PartialEq, Eq, Hash)]
pub struct Recorded<T, W = Work> {
    task: T,
    record: StepRecord<W>,
}

impl<T, W> Recorded<T, W> {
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

/// How to resume a step that is recorded as started but is not running.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Resume {
    /// Run the step, possibly for a second time.
    Run,
    /// Probe the node first.
    Probe,
}

/// The first half of the resume table: decides how to resume a step that a crash interrupted
/// (OPS-2, OPS-4).
pub(crate) fn resume_action(work: &Work) -> Resume {
    if work.is_destructive() && !mutant!("repeats-what-destroys") {
        Resume::Probe
    } else {
        Resume::Run
    }
}

/// How to continue after probing the node for an interrupted step.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum AfterProbe<D> {
    /// The step has had no effect yet, so run it.
    Run,
    /// The step has completed, so continue with the next one.
    GoOn(D),
    /// The step fails permanently and is never retried automatically. Contains the probe's
    /// findings.
    FailForGood(String),
}

/// The second half of the resume table: decides how to continue a destructive step after a probe
/// (OPS-4).
pub(crate) fn after_probe<D>(evidence: Evidence<D>) -> AfterProbe<D> {
    match evidence {
        Evidence::NotStarted => AfterProbe::Run,
        Evidence::Completed(output) => AfterProbe::GoOn(output),
        Evidence::Unclear(findings) => AfterProbe::FailForGood(findings),
    }
}

/// The latest state and its last persisted version. Only one write is in flight at a time; changes
/// made meanwhile go into the next.
pub struct Journal<D> {
    latest: Arc<D>,
    on_disk: Arc<D>,
    writing: Option<(Ticket, Arc<D>)>,
}

impl<D: Ledger + Clone> Journal<D> {
    /// Creates a journal from the state that was read from disk.
    pub fn boot(durable: Arc<D>) -> Self {
        Self {
            latest: Arc::clone(&durable),
            on_disk: durable,
            writing: None,
        }
    }

    /// Returns the state for modification. The change is persisted by a later write.
    pub fn change(&mut self) -> &mut D {
        Arc::make_mut(&mut self.latest)
    }

    /// The state that is known to be on disk. Side effects may depend only on this.
    pub fn on_disk(&self) -> &D {
        &self.on_disk
    }

    /// Whether all changes are on disk.
    pub fn is_settled(&self) -> bool {
        Arc::ptr_eq(&self.latest, &self.on_disk)
    }

    /// Wraps a task as proof that its record is on disk. Returns `None` until it is.
    pub fn recorded<T>(
        &self,
        record: StepRecord<D::Work>,
        task: T,
    ) -> Option<Recorded<T, D::Work>> {
        let is_on_disk = self.on_disk.holds(&record) || mutant!("begins-before-it-is-recorded");
        is_on_disk.then_some(Recorded { task, record })
    }

    /// Starts a write and returns the state to store, unless nothing has changed or a write is in
    /// flight.
    pub fn write(&mut self, ticket: Ticket) -> Option<Arc<D>> {
        if self.writing.is_some() || self.is_settled() {
            return None;
        }
        self.writing = Some((ticket, Arc::clone(&self.latest)));
        Some(Arc::clone(&self.latest))
    }

    /// Handles the result of a write. Returns `None` if the ticket is not that of the write in
    /// flight.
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

    /// The latest state, including changes that are not on disk yet.
    fn deref(&self) -> &D {
        &self.latest
    }
}

impl<D: fmt::Debug> fmt::Debug for Journal<D> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("Journal")
            .field("wanted", &self.latest)
            .field("settled", &Arc::ptr_eq(&self.latest, &self.on_disk))
            .finish_non_exhaustive()
    }
}
