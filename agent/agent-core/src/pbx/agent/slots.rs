//! The actions in flight, with the context that is needed to handle their results.

use std::sync::Arc;

use protocol::json::RawJson;
use protocol::pbx::call::Request;

use crate::journal::Work;
use crate::machine::{Deadline, KeyHandle, Ticket};
use crate::pbx::host::task::DocumentStep;
use crate::pbx::state::durable::{AcceptedDocument, Update};
use crate::time::Monotonic;

/// The actions in flight, one per slot.
#[derive(Debug, Default)]
pub(super) struct Slots {
    pub(super) observe: Option<Ticket>,
    pub(super) call: Option<Box<PendingCall>>,
    pub(super) open: Option<Box<PendingDecryption>>,
    pub(super) host: Option<Box<RunningTask>>,
    /// When the last request ended. Requests that became due earlier had to wait until then.
    pub(super) last_call_ended_at: Monotonic,
}

/// The request in flight.
#[derive(Debug)]
pub(super) struct PendingCall {
    pub(super) ticket: Ticket,
    pub(super) request: Request,
    /// The keys that signed it.
    pub(super) key: Option<KeyHandle>,
}

/// The decryption check in flight.
#[derive(Debug)]
pub(super) struct PendingDecryption {
    pub(super) ticket: Ticket,
    pub(super) source: SecretSource,
}

/// The source of the secrets in a decryption check.
#[derive(Debug)]
pub(super) enum SecretSource {
    Enrollment,
    Document(RawJson),
}

/// The host task in flight.
#[derive(Debug)]
pub(super) struct RunningTask {
    pub(super) ticket: Ticket,
    pub(super) owner: TaskOwner,
    pub(super) work: Work,
    pub(super) started_at: Monotonic,
    pub(super) deadline: Deadline,
    pub(super) is_overdue: bool,
}

impl RunningTask {
    /// Whether k3s is being restarted for a document (SYNC-5).
    pub(super) fn restarts_k3s(&self) -> bool {
        matches!(
            &self.owner,
            TaskOwner::Document(_, DocumentStep::RestartK3s)
        )
    }
}

/// The sub-state machine that issued a host task.
#[derive(Debug)]
pub(super) enum TaskOwner {
    Enrollment,
    Document(Arc<AcceptedDocument>, DocumentStep),
    /// The update as it was when the task began.
    Update(Box<Update>),
    Operation,
}
