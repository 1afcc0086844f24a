//! The types and functions that the steps of all operation families share.

use protocol::pbx::call::Request;
use protocol::pbx::operation::Reason;
use protocol::pbx::sync::DesiredState;

use crate::pbx::host::host_task::{Task, TaskOutput};
use crate::pbx::host::task::Bucket;
use crate::pbx::state::durable::Durable;

/// The next action of a step.
#[derive(Debug, PartialEq)]
pub(in crate::pbx) enum StepAction {
    /// Run a host task.
    Task(Task),
    /// Send a request to the portal.
    Call(Request),
    /// Wait for another sub-state machine to complete the step.
    Wait,
    /// The step has nothing to do.
    Nothing,
}

/// The state of a step after one of its tasks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::pbx) enum Progress {
    Complete,
    /// The step has another task.
    Continue,
    /// The step has another task after this many milliseconds.
    ContinueAfter(u64),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::pbx) struct StepFailure {
    pub(in crate::pbx) message: String,
    pub(in crate::pbx) reason: Option<Reason>,
}

impl From<String> for StepFailure {
    fn from(message: String) -> Self {
        Self {
            message,
            reason: None,
        }
    }
}

/// The error for an output that does not belong to the task.
pub(in crate::pbx) fn unexpected_output(output: &TaskOutput) -> StepFailure {
    format!("unexpected task result: {}", output.name()).into()
}

/// The bucket credentials from the last accepted document, or from the enrollment if there is none
/// yet.
pub(super) fn bucket(durable: &Durable) -> Bucket {
    let document = durable.document.as_ref();
    match document.and_then(|document| DesiredState::read(&document.raw).ok()) {
        Some(desired) => Bucket::Document(Box::new(desired.secrets.s3)),
        None => Bucket::Bootstrap,
    }
}
