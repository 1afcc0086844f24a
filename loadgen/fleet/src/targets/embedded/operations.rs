//! Commands that queue and look up operations.

use portal_core::control::{Control, OperationInput, OperationView};
use protocol::id::OperationId;
use protocol::json::RawJson;
use protocol::pbx::operation::{EventState, OperationEvent};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::EmbeddedPortal;
use crate::content::audit::StoredOperation;
use crate::targets::control::{ControlError, Lookup, NewOperation, PortalOperation, operation_end};
use crate::worker::Command;

/// Queues operations. Fails for a cluster that the portal does not know, for example after a reset.
#[derive(Debug, Serialize, Deserialize)]
pub struct PostOperations(pub Vec<NewOperation>);

impl Command<EmbeddedPortal> for PostOperations {
    type Response = Vec<Result<OperationId, ControlError>>;

    async fn run(self, portal: &mut EmbeddedPortal) -> Self::Response {
        self.apply(portal.running.lock().await.control())
    }
}

impl PostOperations {
    pub(crate) fn apply(self, control: Control<'_>) -> Vec<Result<OperationId, ControlError>> {
        let post = |new: NewOperation| {
            let input = OperationInput {
                kind: new.kind,
                target: new.target,
                params: RawJson::of(&new.params),
                consent: new.consent,
            };
            let (posted, _) = control
                .post_operation(&new.cluster, input)
                .map_err(ControlError::embedded)?;
            Ok(posted.id)
        };
        self.0.into_iter().map(post).collect()
    }
}

/// Looks up operations. Returns `None` for those that the portal no longer knows.
#[derive(Debug, Serialize, Deserialize)]
pub struct LookUpOperations(pub Vec<OperationId>);

impl Command<EmbeddedPortal> for LookUpOperations {
    type Response = Vec<Option<PortalOperation>>;

    async fn run(self, portal: &mut EmbeddedPortal) -> Self::Response {
        let lookups = InspectOperations(self.0).run(portal).await;
        lookups.into_iter().map(Lookup::found).collect()
    }
}

/// Like [`LookUpOperations`], with the stored events.
#[derive(Serialize, Deserialize)]
pub struct InspectOperations(pub Vec<OperationId>);

impl Command<EmbeddedPortal> for InspectOperations {
    type Response = Vec<Lookup>;

    async fn run(self, portal: &mut EmbeddedPortal) -> Vec<Lookup> {
        self.apply(portal.running.lock().await.control())
    }
}

impl InspectOperations {
    pub(crate) fn apply(&self, control: Control<'_>) -> Vec<Lookup> {
        let look_up = |id| match control.operation(id) {
            Ok(view) => to_lookup(view),
            Err(error) => Lookup::NotFound(ControlError::embedded(error)),
        };
        self.0.iter().map(look_up).collect()
    }
}

fn to_lookup(view: OperationView) -> Lookup {
    let result: Option<Value> = view
        .result
        .and_then(|raw| serde_json::from_str(raw.get()).ok());
    let event =
        |it: &OperationEvent| json!({"sequence": it.sequence, "step": it.step, "state": it.state});
    let events: Value = view.events.iter().map(event).collect();
    let stored = StoredOperation::read(&json!({"events": events, "result": result}));
    let operation = PortalOperation {
        kind: view.kind,
        end: operation_end(view.state),
        finals: view.events.iter().filter(|event| is_final(event)).count() as u64,
        conflicting_repeats: view.conflicting_repeats,
        result,
    };
    Lookup::Found(operation, stored)
}

/// Whether an event is the last of its operation: it belongs to no step, and has a terminal state.
fn is_final(event: &OperationEvent) -> bool {
    event.step.is_none() && event.state != EventState::Started
}
