//! Rotation of the agent's keys in three steps (OP-9). The portal always knows at least one of the
//! stored keys, whichever response is lost.
//!
//! - **generate**: the host generates new keys and the proof, which are persisted alongside the old
//!   keys.
//! - **register**: the agent sends the new keys in a request signed with the old ones. The request
//!   is idempotent, so a lost response is harmless. If the old keys are rejected, the pacer tries
//!   the new ones, because the portal may have switched.
//! - **confirm**: requests are signed with the new keys, and a 200 makes them active. After a
//!   successful *sync*, whose document is sealed to the new keys, the old ones are removed from the
//!   state and then deleted by the host. If the new keys are rejected before that, the pacer tries
//!   the old ones. If those are accepted, the rotation fails and both sets are kept.
//!
//! The node keeps old keys while stored data, such as the enrollment response, is sealed to them.

use std::sync::Arc;

use protocol::mutant;
use protocol::pbx::call::Request;
use protocol::pbx::operation::{AgentRotateKeyResult, OperationResult, Step};
use protocol::pbx::rotate::RotateKeyRequest;
use protocol::time::Timestamp;

use crate::pbx::state::durable::{Durable, Identity, KeyPairs, NewKeys, StepData};

use super::steps::common::{Progress, StepAction, StepFailure, unexpected_output};
use crate::journal::Journal;
use crate::machine::KeyHandle;
use crate::pbx::host::host_task::{Task, TaskOutput};
use crate::pbx::host::task::KeySlot;

/// The action for each step of a rotation.
pub(crate) fn next_action(durable: &Durable, step: Step, data: &StepData) -> Option<StepAction> {
    let StepData::AgentRotateKey { new, confirmed } = data else {
        return None;
    };
    let identity = durable.identity.as_ref()?;
    Some(match (step, new) {
        (Step::Generate, _) => StepAction::Task(Task::MakeKeys(KeySlot::Next {
            old: identity.active.handle.signing,
        })),
        (Step::Register, Some(new)) => {
            StepAction::Call(Request::RotateKey(Arc::new(RotateKeyRequest {
                signing_key: new.handle.signing,
                sealing_key: new.handle.sealing,
                proof: new.proof,
            })))
        }
        (Step::Confirm, Some(new)) if *confirmed => {
            let document = durable.document.as_deref();
            let document = document.and_then(|document| document.desired());
            let secrets = document
                .iter()
                .flat_map(|document| document.sealed_values());
            StepAction::Task(Task::PromoteKeys {
                new: new.handle,
                taken: secrets.map(|(_, sealed)| sealed.clone()).collect(),
            })
        }
        _ => return None,
    })
}

/// Records the output of a rotation task.
pub(crate) fn handle_output(
    identity: &mut Option<Identity>,
    step: Step,
    new: &mut Option<NewKeys>,
    output: TaskOutput,
    time: Timestamp,
) -> Result<Progress, StepFailure> {
    let identity = identity
        .as_mut()
        .ok_or_else(|| "there is no identity to rotate the keys of".to_owned())?;
    match (step, output) {
        (
            Step::Generate,
            TaskOutput::Keys {
                handle,
                proof: Some(proof),
            },
        ) => {
            identity.other = Some(Box::new(KeyPairs {
                handle,
                created_at: time,
            }));
            *new = Some(NewKeys { handle, proof });
            Ok(Progress::Complete)
        }
        (Step::Confirm, TaskOutput::Plain) => Ok(Progress::Complete),
        (_, output) => Err(unexpected_output(&output)),
    }
}

/// The result of a completed rotation.
pub(crate) fn result(new: &NewKeys) -> OperationResult {
    OperationResult::AgentRotateKey(AgentRotateKeyResult {
        active_key_id: new.handle.signing.key_id(),
    })
}

/// The new keys, while they are being registered.
pub(crate) fn registering(durable: &Durable) -> Option<NewKeys> {
    let running = durable
        .operation
        .as_deref()
        .filter(|running| running.step == Step::Register)?;
    match &running.data {
        StepData::AgentRotateKey { new, .. } => *new,
        _ => None,
    }
}

/// The new keys, from their registration until a sync signed with them succeeds.
fn confirming(durable: &Durable) -> Option<KeyHandle> {
    let is_registered = |step| step == Step::Confirm || mutant!("signs-before-it-has-registered");
    let running = durable
        .operation
        .as_deref()
        .filter(|running| is_registered(running.step))?;
    match &running.data {
        StepData::AgentRotateKey {
            new: Some(new),
            confirmed: false,
        } => Some(new.handle),
        _ => None,
    }
}

/// The keys to sign with: the new ones as soon as they are registered.
pub(crate) fn preferred(durable: &Durable, identity: &Identity) -> KeyHandle {
    let new = confirming(durable).filter(|_| !mutant!("never-signs-with-its-new-keys"));
    new.unwrap_or(identity.active.handle)
}

/// The effect of an accepted key on a rotation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum KeyAcceptance {
    /// No effect, except possibly a change of the active keys.
    Nothing,
    /// The new keys are registered, although the response to the registration was lost.
    Registered,
    /// The new keys are no longer registered.
    OldKeysOnly,
}

/// Handles the success of a signed request. The keys that signed it become the active ones.
pub(crate) fn key_accepted(
    journal: &mut Journal<Durable>,
    accepted: KeyHandle,
    by_sync: bool,
) -> KeyAcceptance {
    let Some(other) = journal
        .identity
        .as_ref()
        .and_then(|identity| identity.other.as_deref().copied())
    else {
        return KeyAcceptance::Nothing;
    };
    let confirming = confirming(journal);
    if other.handle == accepted {
        if let Some(identity) = &mut journal.change().identity {
            let previous = std::mem::replace(&mut identity.active, other);
            identity.other = Some(Box::new(previous));
        }
        if registering(journal).is_some_and(|new| new.handle == accepted) {
            return KeyAcceptance::Registered;
        }
        if confirming.is_some_and(|new| new != accepted) {
            return KeyAcceptance::OldKeysOnly;
        }
    } else if confirming.is_some_and(|new| new == other.handle) {
        return KeyAcceptance::OldKeysOnly;
    }
    if by_sync && confirming == Some(accepted) {
        let durable = journal.change();
        let operation = durable.operation.as_deref_mut();
        if let Some(StepData::AgentRotateKey { confirmed, .. }) = operation.map(|it| &mut it.data) {
            *confirmed = true;
        }
        // The portal has dropped the old keys, and the host is about to. They must never sign
        // again, even if that task fails or the operation ends early.
        if let Some(identity) = &mut durable.identity {
            identity.other = None;
        }
    }
    KeyAcceptance::Nothing
}
