//! The error type and the log that all tasks share.

pub(super) mod log;

use std::io;
use std::path::Path;

use agent_core::journal::{Recorded, Work};
use agent_core::pbx::Task;
use agent_drive::error_chain;
use agent_drive::files::{Durability, replace};
use protocol::id::OperationId;

/// Receives the lines of an operation's log.
pub(super) type LogSink<'a> = &'a mut (dyn FnMut(&str) + Send);

/// The error message of a failed task.
#[derive(Debug)]
pub(super) struct TaskError(pub(super) String);

impl<E: std::error::Error> From<E> for TaskError {
    fn from(error: E) -> Self {
        Self(error_chain(&error))
    }
}

pub(super) fn task_error(reason: &str) -> TaskError {
    TaskError(reason.to_owned())
}

pub(super) fn file_error(path: &Path, error: &io::Error) -> TaskError {
    TaskError(format!("{}: {error}", path.display()))
}

/// Replaces a file durably with one that only its owner can read.
pub(super) fn write_private(path: &Path, content: &[u8]) -> Result<(), TaskError> {
    replace(path, 0o600, content, Durability::PowerLoss).map_err(|error| file_error(path, &error))
}

pub(super) fn operation(task: &Recorded<Task>) -> Result<&OperationId, TaskError> {
    match &task.record().work {
        Work::Operation { operation, .. } => Ok(operation),
        other => Err(TaskError(format!(
            "{other} is not an operation, which this task requires"
        ))),
    }
}
