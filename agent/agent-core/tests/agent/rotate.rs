//! Key rotation (OP-9). Both sides must end up with the same keys, regardless of which responses
//! are lost.

use std::sync::Arc;

use agent_core::log_event::LogEvent;
use agent_core::machine::KeyHandle;
use agent_core::pbx::Task;
use agent_core::pbx::task::KeySlot;
use protocol::endpoint::Endpoint;
use protocol::json::RawJson;
use protocol::pbx::call::{ErrorResponse, Reply, Request, ResponseBody};
use protocol::pbx::operation::{
    EventState, EventsResponse, NoParams, OperationEvent, OperationOffer, Params, Step,
};
use protocol::pbx::rotate::RotateKeyResponse;
use protocol::pbx::sync::DesiredState;
use protocol::problem::ProblemCode;
use protocol::sign::Signature;

use crate::world::{
    SentRequest, World, desired, error_response, failure, keys, manifest, offer, secrets, signed,
};

fn rotation() -> OperationOffer {
    offer("op_1", &Params::AgentRotateKey(NoParams {}))
}

/// A minimal portal that tracks the active and pending keys.
struct Portal {
    active: KeyHandle,
    pending: Option<KeyHandle>,
    events: Vec<OperationEvent>,
    calls: usize,
    /// The numbers of the calls whose responses are lost after processing.
    lost_responses: Vec<usize>,
}

impl Portal {
    fn new(lost_responses: Vec<usize>) -> Self {
        Self {
            active: keys(1),
            pending: None,
            events: Vec::new(),
            calls: 0,
            lost_responses,
        }
    }

    /// The document, sealed to the requester's key.
    fn document(recipient: KeyHandle) -> RawJson {
        let tag = format!("to {}", recipient.signing.0[0]);
        DesiredState {
            secrets: secrets(&tag),
            ..desired(1)
        }
        .to_raw()
    }

    fn is_finished(&self) -> bool {
        self.events.iter().any(OperationEvent::is_final)
    }

    fn respond(&mut self, world: &mut World, call: &SentRequest) {
        self.calls += 1;
        let key = call.key();
        let reply = if Some(key) == self.pending || key == self.active {
            if Some(key) == self.pending {
                self.active = key;
                self.pending = None;
            }
            Reply::Done(self.handle(world, call))
        } else {
            Reply::Refused(error_response(ProblemCode::BadSignature))
        };
        if self.lost_responses.contains(&self.calls) {
            world.unreachable();
        } else {
            world.reply(Ok(reply));
        }
    }

    fn handle(&mut self, world: &World, call: &SentRequest) -> ResponseBody {
        match &call.call.request {
            Request::Sync(_) => {
                let operation = if self.is_finished() {
                    None
                } else {
                    Some(rotation())
                };
                let desired = Some(Self::document(call.key()));
                ResponseBody::Sync(Arc::new(protocol::pbx::sync::SyncResponse {
                    portal_time: world.time(),
                    desired,
                    operation,
                }))
            }
            Request::Events { body, .. } => {
                for event in body.events() {
                    if event.sequence == self.events.len() as u64 + 1 {
                        self.events.push(event.clone());
                    }
                }
                ResponseBody::Events(EventsResponse {
                    accepted_sequence: self.events.len() as u64,
                })
            }
            Request::RotateKey(request) => {
                let new = KeyHandle {
                    signing: request.signing_key,
                    sealing: request.sealing_key,
                };
                assert_eq!(request.proof, Signature([7; 64]));
                if new != self.active {
                    self.pending = Some(new);
                }
                ResponseBody::RotateKey(RotateKeyResponse {
                    active_key_id: new.signing.key_id(),
                })
            }
            Request::Manifest(_) => {
                ResponseBody::Manifest(signed(&manifest("2026.11.1", 1, "1.4.0")))
            }
            Request::Enroll(_) => unreachable!("the agent is already enrolled"),
        }
    }

    /// Serves requests until the operation has finished and three more syncs have completed.
    fn serve(&mut self, world: &mut World) {
        let mut syncs_after = 0;
        for _ in 0..300 {
            let Some(call) = world.next_call() else {
                assert!(
                    world.has_crashed(),
                    "the agent stopped sending before the operation finished"
                );
                world.crash();
                continue;
            };
            if self.is_finished() && call.endpoint() == Endpoint::Sync {
                syncs_after += 1;
            }
            self.respond(world, &call);
            if syncs_after == 3 {
                return;
            }
        }
        panic!("the operation did not finish: {:?}", self.events);
    }
}

fn assert_rotated(case: &str, world: &World, portal: &Portal) {
    let identity = world.disk.identity.clone().unwrap();
    assert_eq!(
        portal.events.last().unwrap().state,
        EventState::Succeeded,
        "{case}: {:?}",
        portal.events
    );
    assert_ne!(identity.active.handle, keys(1), "{case}");
    assert_eq!(
        identity.active.handle, portal.active,
        "{case}: both sides have the same keys"
    );
    assert_eq!(identity.other, None, "{case}: the old keys are deleted");
    assert!(world.disk.idle.is_none(), "{case}");
    let raw = world.disk.document.as_ref().unwrap().raw.clone();
    assert_eq!(
        raw.get(),
        Portal::document(portal.active).get(),
        "{case}: the document is sealed to the new keys"
    );
}

// rule OP-9
#[test]
fn op_9_generate_register_confirm() {
    let mut world = World::enrolled();
    let mut portal = Portal::new(vec![]);
    portal.serve(&mut world);
    assert_rotated("no response lost", &world, &portal);
    let steps: Vec<_> = portal
        .events
        .iter()
        .map(|event| (event.step, event.state))
        .collect();
    use EventState::{Started, Succeeded};
    assert_eq!(
        steps,
        [
            (Some(Step::Generate), Started),
            (Some(Step::Generate), Succeeded),
            (Some(Step::Register), Started),
            (Some(Step::Register), Succeeded),
            (Some(Step::Confirm), Started),
            (Some(Step::Confirm), Succeeded),
            (None, Succeeded)
        ]
    );
    let make_keys = world
        .node
        .performed
        .iter()
        .find(|task| matches!(***task, Task::MakeKeys(_)))
        .unwrap();
    assert_eq!(
        **make_keys,
        Task::MakeKeys(KeySlot::Next {
            old: keys(1).signing
        })
    );
    let promoted = world
        .node
        .performed
        .iter()
        .any(|task| matches!(&**task, Task::PromoteKeys { new, .. } if *new == keys(2)));
    assert!(promoted, "the host deletes the old keys");
    assert!(world.log_events.contains(&LogEvent::KeysRotated {
        key: keys(2).signing.key_id()
    }));
    let created = world.sync().report().keys_created_at;
    assert!(created > crate::world::key_pairs(1).created_at);
}

// rule OP-9: a document sealed to the new keys is stored before the old keys are deleted. A key was
// revoked before its successor was known: https://github.com/KKloudTarus/synapse-ce/issues/787
#[test]
fn op_9_deletes_old_keys_only_after_document_is_resealed() {
    let mut world = World::enrolled();
    let mut portal = Portal::new(vec![]);
    world.node.block_on = Some("PromoteKeys");
    while world.node.blocked.is_none() {
        let call = world.call();
        portal.respond(&mut world, &call);
    }
    let raw = world.disk.document.as_ref().unwrap().raw.clone();
    assert_eq!(raw.get(), Portal::document(keys(2)).get());
}

// rules OP-9, ANS-4: keys that the host may have deleted are never used for signing, even if the
// deleting task fails.
#[test]
fn op_9_old_keys_leave_record_before_host_deletes_them() {
    let mut world = World::enrolled();
    let mut portal = Portal::new(vec![]);
    world
        .node
        .failures
        .push(("PromoteKeys", failure("it was cut off")));
    portal.serve(&mut world);
    assert_eq!(portal.events.last().unwrap().state, EventState::Failed);
    let identity = world.disk.identity.clone().unwrap();
    assert_eq!((identity.active.handle, identity.other), (keys(2), None));
    world.sync();
    world.reject(ProblemCode::UnknownAgent);
    assert!(
        world.is_silent_for_a_day(),
        "the agent tried a key that may be deleted"
    );
}

// rule OP-9: loses each response, and each pair of responses.
#[test]
fn op_9_keys_agree_despite_lost_responses() {
    for first in 1..=12 {
        for second in first..=14 {
            let mut world = World::enrolled();
            let mut portal = Portal::new(vec![first, second]);
            portal.serve(&mut world);
            assert_rotated(
                &format!("responses {first} and {second} lost"),
                &world,
                &portal,
            );
        }
    }
}

// rules OP-9, OPS-2: combines a crash during each write with each lost response.
#[test]
fn op_9_keys_agree_despite_crash_in_any_write() {
    let mut crashes = 0;
    for (at, is_persisted) in (1..=24).flat_map(|at| [(at, true), (at, false)]) {
        for lost in 0..=10 {
            let mut world = World::enrolled();
            world.crash_in_store = Some((at, is_persisted));
            let mut portal = Portal::new(vec![lost]);
            portal.serve(&mut world);
            crashes += usize::from(world.stores >= at);
            assert_rotated(
                &format!("write {at}, {is_persisted}, response {lost} lost"),
                &world,
                &portal,
            );
        }
    }
    assert!(crashes > 200, "{crashes}");
}

// rules ANS-2, OP-9: three 400s fail the rotation, and both key pairs are retained.
#[test]
fn ans_2_three_400s_fail_rotation_and_retain_both_keys() {
    let mut world = World::enrolled();
    world.offer(&rotation());
    let mut bodies = Vec::new();
    for _ in 0..3 {
        let call = world.call_of(Endpoint::RotateKey);
        bodies.push(call.body());
        world.reject(ProblemCode::InvalidKey);
    }
    assert!(bodies.iter().all(|body| *body == bodies[0]));
    let events = world.run_operation();
    let failed = &events[events.len() - 2];
    assert_eq!(
        (failed.step, failed.state),
        (Some(Step::Register), EventState::Failed)
    );
    assert!(failed.message.as_deref().unwrap().contains("invalid_key"));
    let identity = world.disk.identity.clone().unwrap();
    assert_eq!(
        (identity.active.handle, identity.other.unwrap().handle),
        (keys(1), keys(2))
    );
    assert_eq!(world.sync().key(), keys(1));
}

// rule OP-9: the rotation fails if the portal registers the new keys but then accepts only the old
// ones.
#[test]
fn op_9_fails_if_portal_forgets_new_keys() {
    let mut world = World::enrolled();
    world.offer(&rotation());
    world.call_of(Endpoint::RotateKey);
    world.respond_ok();
    loop {
        let call = world.call();
        if call.key() == keys(1) {
            break;
        }
        world.reply(Ok(Reply::Refused(ErrorResponse {
            ..error_response(ProblemCode::BadSignature)
        })));
    }
    world.respond_ok();
    let events = world.run_operation();
    assert_eq!(events.last().unwrap().state, EventState::Failed);
    let identity = world.disk.identity.clone().unwrap();
    assert_eq!(
        (identity.active.handle, identity.other.unwrap().handle),
        (keys(1), keys(2))
    );
}
