//! Recovery after the stored state has become unreadable (FILE-13).

use agent_core::pbx::durable::{Durable, IdleReason};
use protocol::endpoint::Endpoint;
use protocol::pbx::call::ResponseBody;
use protocol::pbx::operation::{EventState, EventsResponse, OperationEvent, Reason};

use crate::operations::save;
use crate::world::{World, document, enrolled};

fn after_loss() -> World {
    World::with(Durable::after_loss(enrolled().identity, None), 7)
}

fn is_state_lost(event: &OperationEvent) -> bool {
    (event.step, event.state, &event.reason) == (None, EventState::Failed, &Some(Reason::StateLost))
}

// rule FILE-13: an agent without its identity sends nothing.
#[test]
fn file_13_lost_identity_makes_agent_idle() {
    let without_identity = Durable::after_loss(None, None);
    assert_eq!(without_identity.idle, Some(IdleReason::IdentityLost));
    assert!(World::with(without_identity, 7).is_silent_for_a_day());
}

// rules FILE-13, ENR-11: an enrollment resumes at its current step, both before and after the
// portal's response.
#[test]
fn file_13_enrollment_survives_lost_state() {
    for (blocked_task, remaining_tasks) in [("DropToken", 5), ("StartK3s", 3)] {
        let mut world = World::fresh();
        world.node.block_on = Some(blocked_task);
        while world.node.blocked.is_none() {
            world.call();
            world.respond_ok();
        }
        let Durable {
            identity,
            enrollment,
            ..
        } = (*world.disk).clone();
        let mut world = World::with(Durable::after_loss(identity, enrollment), 7);
        assert_eq!(world.call().endpoint(), Endpoint::Sync);
        assert_eq!(
            world.tasks().len(),
            remaining_tasks,
            "from {blocked_task} on"
        );
        assert_eq!(world.disk.enrollment, None);
        // No operation can have been in progress.
        world.offer(&save("op_1"));
        let last_event = world.run_operation().pop().unwrap();
        assert_eq!(last_event.state, EventState::Succeeded);
    }
}

// rule FILE-13: the portal resends the document, and the agent applies it.
#[test]
fn file_13_lost_state_is_rebuilt_from_portal() {
    let mut world = after_loss();
    world.apply_document(&document(3));
    world.settle();
    assert_eq!(
        world.tasks(),
        ["WriteDropIns", "WriteSecrets", "LookAtAddons"]
    );
    assert_eq!(world.disk.applied_generation.0, 3);
}

// rule FILE-13: an operation that may have been in progress is not restarted. Its final event
// is numbered after the portal's last one.
#[test]
fn file_13_fails_possibly_interrupted_operation() {
    let mut world = after_loss();
    world.offer(&save("op_1"));
    let request = world.call_of(Endpoint::Events);
    assert!(request.events().iter().all(is_state_lost), "{request:?}");
    assert_eq!(request.events()[0].sequence, 1);
    // The portal has four events from before the loss.
    world.respond(ResponseBody::Events(EventsResponse {
        accepted_sequence: 4,
    }));
    let request = world.call_of(Endpoint::Events);
    assert!(request.events().iter().all(is_state_lost), "{request:?}");
    assert_eq!(request.events()[0].sequence, 5);
    // A further increase of the number does not cause another event.
    world.respond(ResponseBody::Events(EventsResponse {
        accepted_sequence: 9,
    }));
    world.settle();
    assert!(world.disk.outbox.is_empty());
    assert_eq!(world.tasks(), [""; 0]);
}

// rules FILE-13, OPS-9: if the portal has exactly one earlier event, its acknowledgement looks like
// one for the final event. Only a repeated offer reveals the collision.
#[test]
fn file_13_renumbers_final_event_after_collision() {
    let mut world = after_loss();
    let lost = save("op_1");
    for sequence in [1, 2, 2] {
        world.offer(&lost);
        let request = world.call_of(Endpoint::Events);
        assert!(request.events().iter().all(is_state_lost), "{request:?}");
        assert_eq!(request.events()[0].sequence, sequence);
        world.respond(ResponseBody::Events(EventsResponse {
            accepted_sequence: sequence,
        }));
    }
}

// rule FILE-13: an operation that is offered in a later sync cannot have been in progress.
#[test]
fn file_13_later_operation_runs() {
    let mut world = after_loss();
    world.sync();
    world.respond_ok();
    world.offer(&save("op_1"));
    assert_eq!(
        world.run_operation().last().map(|event| event.state),
        Some(EventState::Succeeded)
    );
}
