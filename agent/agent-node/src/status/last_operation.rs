//! The outcome of the operation that ended last (CMD-2).

use agent_core::pbx::durable::Durable;
use protocol::id::OperationId;
use protocol::pbx::operation::{EventState, OperationKind, Reason};
use protocol::text::mask_urls;
use protocol::time::Timestamp;
use serde::Serialize;

/// It omits the operation's output, which can be a sealed kubeconfig or a diagnostic bundle.
#[derive(Debug, Serialize)]
pub(super) struct LastOperation {
    pub(super) id: OperationId,
    pub(super) kind: OperationKind,
    pub(super) state: EventState,
    pub(super) ended_at: Timestamp,
    reason: Option<Reason>,
    pub(super) message: Option<String>,
}

impl LastOperation {
    pub(super) fn of(durable: &Durable) -> Option<Self> {
        let finished = durable.finished.last()?;
        Some(Self {
            id: finished.id.clone(),
            kind: finished.kind.clone(),
            state: finished.end.state,
            ended_at: finished.end.at,
            reason: finished.end.reason.clone(),
            message: finished.end.message.as_deref().map(mask_urls),
        })
    }
}
