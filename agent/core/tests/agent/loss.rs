//! A record that cannot be read any more (FILE-13): what the agent goes on with, and what it does not.

use agent_core::pbx::durable::{Durable, IdleReason};
use protocol::endpoint::Endpoint;
use protocol::pbx::call::ResponseBody;
use protocol::pbx::operation::{EventState, EventsResponse, OperationEvent, Reason};

use crate::operate::save;
use crate::world::{World, document, enrolled};

fn after_loss() -> World {
    World::with(Durable::after_loss(enrolled().identity, None), 7)
}

fn is_state_lost(event: &OperationEvent) -> bool {
    (event.step, event.state, &event.reason) == (None, EventState::Failed, &Some(Reason::StateLost))
}

// rule FILE-13: without its identity nothing is sent.
#[test]
fn file_13_a_lost_identity_idles() {
    let nobody = Durable::after_loss(None, None);
    assert_eq!(nobody.idle, Some(IdleReason::IdentityLost));
    assert!(World::with(nobody, 7).is_silent_for_a_day());
}

// rules FILE-13, ENR-11: an enrollment goes on where it was, before and after the portal's answer.
#[test]
fn file_13_a_lost_state_does_not_end_an_enrollment() {
    for (held, rest) in [("DropToken", 5), ("StartK3s", 3)] {
        let mut world = World::fresh();
        world.node.holds = Some(held);
        while world.node.held.is_none() {
            world.call();
            world.answer_well();
        }
        let Durable {
            identity,
            enrollment,
            ..
        } = (*world.disk).clone();
        let mut world = World::with(Durable::after_loss(identity, enrollment), 7);
        assert_eq!(world.call().endpoint(), Endpoint::Sync);
        assert_eq!(world.tasks().len(), rest, "from {held} on");
        assert_eq!(world.disk.enrollment, None);
        // No operation was under way.
        world.offer(&save("op_1"));
        let ended = world.run_operation().pop().unwrap();
        assert_eq!(ended.state, EventState::Succeeded);
    }
}

// rule FILE-13: the document comes again from the portal, and is put into force.
#[test]
fn file_13_a_lost_state_is_rebuilt_from_the_portal() {
    let mut world = after_loss();
    world.take(&document(3));
    world.settle();
    assert_eq!(
        world.tasks(),
        ["WriteDropIns", "WriteSecrets", "LookAtAddons"]
    );
    assert_eq!(world.disk.applied_generation.0, 3);
}

// rule FILE-13 (R4): what may have been under way is not begun anew, and its end follows what the portal has.
#[test]
fn file_13_an_operation_that_may_have_been_under_way_fails() {
    let mut world = after_loss();
    world.offer(&save("op_1"));
    let sent = world.call_of(Endpoint::Events);
    assert!(sent.events().iter().all(is_state_lost), "{sent:?}");
    assert_eq!(sent.events()[0].sequence, 1);
    // It has the first four events of the program that was.
    world.answer(ResponseBody::Events(EventsResponse {
        accepted_sequence: 4,
    }));
    let sent = world.call_of(Endpoint::Events);
    assert!(sent.events().iter().all(is_state_lost), "{sent:?}");
    assert_eq!(sent.events()[0].sequence, 5);
    // A number that grows leads nobody on.
    world.answer(ResponseBody::Events(EventsResponse {
        accepted_sequence: 9,
    }));
    world.settle();
    assert!(world.disk.outbox.is_empty());
    assert_eq!(world.tasks(), [""; 0]);
}

// rules FILE-13, OPS-9: one event of the program that was is as many as the end's own number says, and only that the operation
// comes again tells them apart.
#[test]
fn file_13_an_end_that_met_the_only_event_follows_it() {
    let mut world = after_loss();
    let lost = save("op_1");
    for sequence in [1, 2, 2] {
        world.offer(&lost);
        let sent = world.call_of(Endpoint::Events);
        assert!(sent.events().iter().all(is_state_lost), "{sent:?}");
        assert_eq!(sent.events()[0].sequence, sequence);
        world.answer(ResponseBody::Events(EventsResponse {
            accepted_sequence: sequence,
        }));
    }
}

// rule FILE-13: what is handed out later was not under way.
#[test]
fn file_13_a_later_operation_runs() {
    let mut world = after_loss();
    world.sync();
    world.answer_well();
    world.offer(&save("op_1"));
    assert_eq!(
        world.run_operation().last().map(|event| event.state),
        Some(EventState::Succeeded)
    );
}
