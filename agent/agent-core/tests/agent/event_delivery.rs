//! The delivery of events (OPS-8, ANS-2).

use std::sync::Arc;

use agent_core::log_event::LogEvent;
use agent_core::machine::Input;
use agent_core::pbx::durable::Undeliverable;
use protocol::endpoint::Endpoint;
use protocol::pbx::call::{Reply, ResponseBody};
use protocol::pbx::operation::{EventState, EventsResponse, OperationEvent};
use protocol::pbx::sync::SyncResponse;
use protocol::problem::ProblemCode;

use crate::operations::save;
use crate::world::{World, enrolled, proxy_page};

/// A world in which `save` has finished and none of its seven events is acknowledged.
fn with_events() -> World {
    let mut world = World::enrolled();
    world.offer(&save("op_1"));
    assert_eq!(world.call().endpoint(), Endpoint::Events);
    world.crash();
    world.call();
    world.respond_ok();
    assert_eq!(next_sequences(&mut world), [1, 2, 3, 4, 5, 6, 7]);
    world
}

fn next_sequences(world: &mut World) -> Vec<u64> {
    world
        .call_of(Endpoint::Events)
        .events()
        .iter()
        .map(|event| event.sequence)
        .collect()
}

fn accept(world: &mut World, accepted_sequence: u64) {
    world.respond(ResponseBody::Events(EventsResponse { accepted_sequence }));
}

// rule OPS-8: an event is stored with its sequence number before it is sent.
#[test]
fn ops_8_events_are_stored_before_sending() {
    let mut world = World::enrolled();
    world.node.block_on = Some("SaveSnapshot");
    world.offer(&save("op_1"));
    let request = world.call();
    assert_eq!(request.events().len(), 1);
    assert_eq!(world.disk.outbox[0].events, request.events());

    let mut world = World::enrolled();
    world.disk_is_full = true;
    world.offer(&save("op_1"));
    assert_eq!(
        world.call().endpoint(),
        Endpoint::Sync,
        "an event that is not stored is not sent"
    );

    let mut world = World::enrolled();
    world.node.block_on = Some("SaveSnapshot");
    world.offer(&save("op_1"));
    assert_eq!(world.call().events().len(), 1);
    world.disk_is_full = true;
    world.unblock_ok();
    world.respond_ok();
    assert_eq!(
        world.call().endpoint(),
        Endpoint::Sync,
        "storing the first event does not allow sending the second"
    );
}

// rule OPS-8: events are delivered at least once and in order, starting with the first
// unacknowledged one.
#[test]
fn ops_8_resends_unacknowledged_events() {
    let mut world = with_events();
    world.unreachable();
    assert_eq!(next_sequences(&mut world), [1, 2, 3, 4, 5, 6, 7]);
    accept(&mut world, 3);
    assert_eq!(next_sequences(&mut world), [4, 5, 6, 7]);
    world.crash();
    assert_eq!(
        next_sequences(&mut world),
        [4, 5, 6, 7],
        "also after a restart"
    );
    accept(&mut world, 7);
    world.settle();
    assert!(world.disk.outbox.is_empty());
}

// rule OPS-8: syncs and events alternate. Events are delivered even if every response takes longer
// than the sync interval, so that a sync is always due.
#[test]
fn ops_8_events_reach_slow_portal() {
    let mut world = World::enrolled();
    let mut endpoints = vec![world.sync().endpoint()];
    let delay = |world: &mut World| {
        world.advance_ms(40_000);
        world.send_input(Input::Tick);
    };
    delay(&mut world);
    world.respond_to_sync(None, Some(save("op_1")));
    for _ in 0..4 {
        endpoints.push(world.call().endpoint());
        delay(&mut world);
        world.respond_ok();
    }
    assert_eq!(
        endpoints,
        [
            Endpoint::Sync,
            Endpoint::Events,
            Endpoint::Sync,
            Endpoint::Events,
            Endpoint::Sync
        ]
    );
}

// rule OPS-8: an event that was never sent does not count as acknowledged, regardless of the
// portal's response.
#[test]
fn ops_8_acknowledgement_covers_only_sent_events() {
    let mut world = World::enrolled();
    world.node.block_on = Some("ConfirmSnapshot");
    world.offer(&save("op_1"));
    assert_eq!(next_sequences(&mut world), [1]);
    accept(&mut world, 1_000);
    assert_eq!(next_sequences(&mut world), [2, 3]);
    world.unblock_ok();
    accept(&mut world, 1_000);
    assert_eq!(next_sequences(&mut world), [4, 5, 6, 7]);
}

// rules OPS-8, ANS-10: a response that acknowledges nothing counts as a failure.
#[test]
fn ops_8_response_without_progress_backs_off() {
    let mut world = with_events();
    let before = world.now.monotonic;
    accept(&mut world, 0);
    assert!(world.call().at.monotonic.since(before).as_secs() >= 5);
    assert_eq!(next_sequences(&mut world), [1, 2, 3, 4, 5, 6, 7]);
}

// rule OPS-8: events after a gap are dropped if the portal does not offer their operation.
#[test]
fn ops_8_drops_events_after_gap_without_offer() {
    let mut world = with_events();
    accept(&mut world, 3);
    world.call();
    accept(&mut world, 1); // The portal has lost acknowledged events.
    assert_eq!(world.call().endpoint(), Endpoint::Sync);
    assert!(world.disk.outbox.is_empty());
    world.respond_to_sync(None, Some(save("op_1")));
    let request = world.call();
    assert_eq!(
        request
            .events()
            .iter()
            .map(|event| event.sequence)
            .collect::<Vec<_>>(),
        [7],
        "the final event is resent when the operation is offered again"
    );
}

// rules ANS-2, OPS-8: a batch is tried three times and then sent one event at a time. Only the
// rejected event is dropped.
#[test]
fn ans_2_splits_rejected_batch_to_isolate_event() {
    let mut world = with_events();
    for _ in 0..3 {
        assert_eq!(next_sequences(&mut world), [1, 2, 3, 4, 5, 6, 7]);
        world.reject(ProblemCode::InvalidRequest);
    }
    for sequence in 1..=3 {
        assert_eq!(next_sequences(&mut world), [sequence]);
        accept(&mut world, sequence);
    }
    for _ in 0..3 {
        assert_eq!(next_sequences(&mut world), [4]);
        world.reject(ProblemCode::InvalidRequest);
    }
    world.settle();
    let dropped = &world.disk.undeliverable[0];
    assert_eq!((dropped.first_sequence, dropped.count), (4, 1));
    assert_eq!(
        dropped.cause,
        Undeliverable::Refused {
            code: "invalid_request".into()
        }
    );
    assert!(
        world
            .log_events
            .iter()
            .any(|event| matches!(event, LogEvent::EventUndeliverable { sequence: 4, .. }))
    );
    assert_eq!(next_sequences(&mut world), [5, 6, 7], "batching resumes");
}

// rule OPS-8: events that the portal no longer takes do not hold up those of the next operation.
#[test]
fn ops_8_drops_unacknowledged_events_when_another_operation_is_offered() {
    let mut world = with_events();
    for _ in 0..10 {
        accept(&mut world, 0);
        if world.call().endpoint() == Endpoint::Sync {
            world.respond_to_sync(None, Some(save("op_2")));
            world.call_of(Endpoint::Events);
        }
        if world.disk.outbox[0].operation.as_str() == "op_2" {
            return;
        }
    }
    panic!("{:?}", world.disk.outbox);
}

// rule OPS-8: a 404 `not_found` is recorded and drops the events. A proxy's 404 does not.
#[test]
fn ops_8_drops_events_of_unknown_operation() {
    let mut world = with_events();
    world.reply(Ok(Reply::Refused(proxy_page(404))));
    assert_eq!(
        next_sequences(&mut world),
        [1, 2, 3, 4, 5, 6, 7],
        "a proxy's error page drops nothing"
    );
    world.reject(ProblemCode::NotFound);
    assert_eq!(world.call().endpoint(), Endpoint::Sync);
    assert!(world.disk.outbox.is_empty());
    let dropped = &world.disk.undeliverable[0];
    assert_eq!(
        (dropped.count, &dropped.cause),
        (7, &Undeliverable::UnknownOperation)
    );
    world.respond_to_sync(None, Some(save("op_1")));
    assert_eq!(
        next_sequences(&mut world),
        [7],
        "the final event is resent when the operation is offered again"
    );
}

// rule SIGN-5: resending dropped events within the same second repeats a request, so it is signed
// with the next second.
#[test]
fn ops_8_immediate_resend_is_signed_with_next_second() {
    let mut world = with_events();
    accept(&mut world, 6);
    // The portal is so slow that the next sync is due whenever one ends.
    assert_eq!(next_sequences(&mut world), [7]);
    world.advance_ms(40_000);
    world.unreachable();
    world.sync();
    world.advance_ms(40_000);
    world.respond_to_sync(None, None);
    let first = world.call_of(Endpoint::Events);
    accept(&mut world, 0); // The portal has lost the earlier events, which leaves a gap.
    assert_eq!(world.call().endpoint(), Endpoint::Sync);
    world.respond_to_sync(None, Some(save("op_1")));
    let second = world.call_of(Endpoint::Events);
    assert_eq!(second.body(), first.body());
    assert_eq!(second.at.monotonic, first.at.monotonic);
    assert_eq!(second.stamp(), first.stamp() + 1);
}

// rule OPS-8: a request has at most 100 events and 128 KiB of log.
#[test]
fn ops_8_batch_respects_size_limits() {
    let mut durable = (*with_events().disk).clone();
    let event = |sequence: u64, lines: usize| {
        let mut event: OperationEvent = durable.outbox[0].events[1].clone();
        event.sequence = sequence;
        event.state = EventState::Failed;
        event.log_tail = Some(vec!["x".repeat(1024); lines]);
        event
    };
    let many: Vec<_> = (1..=150).map(|sequence| event(sequence, 0)).collect();
    let long: Vec<_> = (1..=4).map(|sequence| event(sequence, 60)).collect();
    durable.outbox[0].events = many;
    let mut world = World::with(durable.clone(), 1);
    assert_eq!(next_sequences(&mut world).len(), 100);
    durable.outbox[0].events = long;
    let mut world = World::with(durable, 1);
    assert_eq!(next_sequences(&mut world), [1, 2]);
}

// rules OPS-7, OPS-8: finished operations are retained for 30 days on which the agent ran. A clock
// jump does not expire them.
#[test]
fn ops_7_finished_operations_expire_after_30_running_days() {
    let mut world = World::with(enrolled(), 1);
    world.offer(&save("op_1"));
    world.run_operation();
    assert_eq!(world.disk.finished.len(), 1);

    // Clock jumps on the node and restarts do not count as days.
    let portal_time = world.time();
    let correct_time = world.now.wall;
    for _ in 0..60 {
        world.shift_wall_clock(400 * 86_400_000);
        world.crash();
        world.sync();
        world.respond(ResponseBody::Sync(Arc::new(SyncResponse {
            portal_time,
            desired: None,
            operation: None,
        })));
    }
    world.settle();
    assert_eq!(world.disk.days.seen, 1);
    assert_eq!(world.disk.finished.len(), 1);
    world.now.wall = correct_time;

    // The portal's clock jumps with the node's.
    world.shift_wall_clock(400 * 86_400_000);
    for _ in 0..100 {
        world.sync();
        world.respond_ok();
    }
    assert_eq!(
        world.disk.finished.len(),
        1,
        "a jump of 400 days counts as one day"
    );
    assert_eq!(world.disk.days.seen, 2);

    while world.disk.days.seen < 32 {
        world.advance_ms(86_400_000);
        world.sync();
        world.respond_ok();
        world.settle();
        let is_retained = world.disk.finished.len() == 1;
        assert_eq!(
            is_retained,
            world.disk.days.seen <= 31,
            "day {}",
            world.disk.days.seen
        );
    }
    assert!(world.disk.finished.is_empty());
}
