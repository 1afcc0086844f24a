//! Types that identify an action and describe its result.
//!
//! They are defined below [`machine`](crate::machine), which re-exports them, because its actions
//! contain the types of [`journal`](crate::journal) and [`log_event`](crate::log_event).

use std::fmt;

/// Matches an action to its result. Tickets differ between boots because they derive from the seed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket(pub u32);

/// Persisting the state failed. The write may still have reached the disk.
#[derive(Debug, Clone, PartialEq, Eq, Hash, thiserror::Error)]
#[error("{message}")]
pub struct StoreFailure {
    /// The file and the error, such as `state.json: no space left on device`.
    pub message: String,
}

/// The result of probing for a task that a crash interrupted (OPS-4).
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Evidence<D> {
    /// The task has not started and may be run.
    NotStarted,
    /// The task has completed with this output.
    Completed(D),
    /// The probe was inconclusive, with these findings. A destructive step then fails permanently.
    Unclear(String),
}

/// The path of a JSON field in a message, such as `secrets.s3.access_key`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FieldPath(pub String);

impl fmt::Display for FieldPath {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0)
    }
}
