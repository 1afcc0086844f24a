//! An operation ends at the portal although some of its events were dropped (OPS-8, ANS-2).

use std::collections::HashMap;

use agent_core::pbx::durable::{Durable, Undeliverable, UndeliverableEvents};
use protocol::endpoint::Endpoint;
use protocol::pbx::call::ResponseBody;
use protocol::pbx::operation::{EventState, EventsResponse, OperationEvent, Reason, Step};
use protocol::problem::ProblemCode::{self, InvalidRequest, NotFound};

use crate::operations::save;
use crate::world::{World, enrolled, failure};

/// A portal that stores contiguous events, and offers `op_1` until it has the final one.
#[derive(Default)]
struct Portal {
    stored: Vec<OperationEvent>,
    /// The number of event requests.
    requests: usize,
}

impl Portal {
    /// Serves the agent for an hour, or until the operation has ended. `fault` gets the number of
    /// each event request, from 0, and its events.
    fn serve(
        &mut self,
        world: &mut World,
        fault: impl Fn(usize, &[OperationEvent]) -> Option<ProblemCode>,
    ) {
        let end = world.now.monotonic.plus_ms(3_600_000);
        let mut rejections: HashMap<Vec<OperationEvent>, u32> = HashMap::new();
        while !self.has_ended() && world.now.monotonic < end {
            let request = world.call();
            if request.endpoint() == Endpoint::Sync {
                world.respond_to_sync(None, Some(save("op_1")));
                continue;
            }
            let events = request.events();
            let rejected = rejections.entry(events.to_vec()).or_default();
            assert!(*rejected < 3, "sent after its third 400: {events:?}");
            self.requests += 1;
            assert!(self.requests < 1_000, "the agent loops");
            if let Some(code) = fault(self.requests - 1, events) {
                *rejected += u32::from(code == InvalidRequest);
                world.reject(code);
                continue;
            }
            for event in events {
                if event.sequence == self.stored.len() as u64 + 1 {
                    self.stored.push(event.clone());
                }
            }
            let accepted_sequence = self.stored.len() as u64;
            world.respond(ResponseBody::Events(EventsResponse { accepted_sequence }));
        }
        world.settle();
    }

    fn has_ended(&self) -> bool {
        self.stored.iter().any(OperationEvent::is_final)
    }

    fn history(&self) -> Vec<(Option<Step>, EventState)> {
        self.stored.iter().map(|it| (it.step, it.state)).collect()
    }

    fn final_event(&self) -> &OperationEvent {
        self.stored.last().filter(|it| it.is_final()).unwrap()
    }
}

fn run(
    world: &mut World,
    fault: impl Fn(usize, &[OperationEvent]) -> Option<ProblemCode>,
) -> Portal {
    let mut portal = Portal::default();
    portal.serve(world, fault);
    portal
}

// rules OPS-8, ANS-2: whichever requests fail, the portal gets the same steps and the same result,
// and no task runs twice.
#[test]
fn ops_8_operation_ends_after_any_burst_of_rejections() {
    for failing_task in [None, Some("ConfirmSnapshot")] {
        let new_world = || {
            let mut world = World::enrolled();
            world
                .node
                .failures
                .extend(failing_task.map(|task| (task, failure("no bucket"))));
            world
        };
        let mut world = new_world();
        let expected = run(&mut world, |_, _| None);
        let tasks = world.tasks();
        for (code, longest) in [(NotFound, 10), (InvalidRequest, 30)] {
            for (start, length) in (0..3).flat_map(|start| (1..=longest).map(move |it| (start, it)))
            {
                let mut world = new_world();
                let burst = start..start + length;
                let portal = run(&mut world, |n, _| burst.contains(&n).then_some(code));
                let context = format!("{code} in {burst:?}: {:#?}", portal.stored);
                assert!(portal.has_ended(), "{context}");
                let end = portal.final_event();
                let original = expected.final_event();
                assert_eq!(end.state, original.state, "{context}");
                if code == NotFound || length <= 6 {
                    assert_eq!(portal.history(), expected.history(), "{context}");
                    assert_eq!(end.result, original.result, "{context}");
                }
                assert_eq!(world.tasks(), tasks, "{context}");
                assert!(world.disk.outbox.is_empty() && world.disk.undeliverable.is_empty());
            }
        }
    }
}

// rules OPS-8, ANS-2: no mix of 404s and 400s makes the agent repeat a request too often.
#[test]
fn ops_8_operation_ends_after_any_mix_of_rejections() {
    for pattern in 0..3_usize.pow(7) {
        let portal = run(&mut World::enrolled(), |n, _| {
            // Each digit decides two requests.
            let digit = pattern / 3_usize.pow((n / 2).min(7) as u32) % 3;
            [None, Some(NotFound), Some(InvalidRequest)][digit]
        });
        assert!(portal.has_ended(), "pattern {pattern}");
    }
}

// rule OPS-8: a gap is filled while the operation still runs.
#[test]
fn ops_8_rebuilds_events_of_running_operation() {
    let mut world = World::enrolled();
    world.node.block_on = Some("SaveSnapshot");
    world.offer(&save("op_1"));
    world.call_of(Endpoint::Events);
    world.reject(NotFound);
    world.unblock_ok_and_block(Some("ConfirmSnapshot"));
    assert_eq!(world.call_of(Endpoint::Events).events()[0].sequence, 2);
    world.respond(ResponseBody::Events(EventsResponse {
        accepted_sequence: 0,
    }));
    let request = world.call_of(Endpoint::Events);
    assert_eq!(request.events(), world.disk.outbox[0].events);
    let first = &request.events()[0];
    assert_eq!((first.sequence, first.step), (1, Some(Step::Save)));
    assert!(first.message.as_ref().unwrap().starts_with("rebuilt at "));
}

// rule OPS-8: this is the state in which version 0.2.0 stays for ever.
#[test]
fn ops_8_recovers_events_that_an_earlier_process_dropped() {
    let mut world = World::enrolled();
    let expected = run(&mut world, |_, _| None);
    let refused = Undeliverable::Refused {
        code: "invalid_request".into(),
    };
    for (cause, first_sequence) in [
        (Undeliverable::UnknownOperation, 1),
        (refused.clone(), 3),
        (refused, 7),
    ] {
        let mut durable = (*world.disk).clone();
        durable.undeliverable.push(UndeliverableEvents {
            operation: save("op_1").id,
            first_sequence,
            count: 1,
            cause,
        });
        let mut restarted = World::with(durable, 2);
        let mut portal = Portal {
            stored: expected.stored[..first_sequence as usize - 1].to_vec(),
            requests: 0,
        };
        portal.serve(&mut restarted, |_, _| None);
        assert_eq!(portal.history(), expected.history());
        assert_eq!(portal.final_event().result, expected.final_event().result);
        assert_eq!(restarted.tasks(), [""; 0]);
        assert_eq!(restarted.disk.finished[0].end, *portal.final_event());
    }
}

// rules OPS-8, ANS-2
#[test]
fn ops_8_operation_ends_without_a_result_that_the_portal_always_rejects() {
    let portal = run(&mut World::enrolled(), |_, events| {
        events
            .iter()
            .any(|it| it.result.is_some())
            .then_some(InvalidRequest)
    });
    let end = portal.final_event();
    assert_eq!((end.sequence, end.state), (7, EventState::Succeeded));
    assert!(end.message.as_ref().unwrap().contains("without its"));
}

// rules OPS-8, ANS-2
#[test]
fn ops_8_operation_ends_without_a_step_that_the_portal_always_rejects() {
    let portal = run(&mut World::enrolled(), |_, events| {
        events
            .iter()
            .any(|it| it.step == Some(Step::ConfirmS3))
            .then_some(InvalidRequest)
    });
    let end = portal.final_event();
    assert_eq!((end.sequence, end.state), (3, EventState::Succeeded));
    assert!(end.result.is_some());
}

// rules OPS-8, FILE-13: no steps are invented for an operation whose progress is unknown.
#[test]
fn ops_8_lost_state_is_reported_after_a_404() {
    let mut world = World::with(Durable::after_loss(enrolled().identity, None), 7);
    let portal = run(&mut world, |n, _| (n == 0).then_some(NotFound));
    assert_eq!(portal.history(), [(None, EventState::Failed)]);
    assert_eq!(portal.final_event().reason, Some(Reason::StateLost));
}

// rules OPS-8, ANS-10: an hour has about 120 syncs.
#[test]
fn ops_8_attempts_are_rare_while_the_portal_rejects_every_event() {
    for (code, requests_max) in [(NotFound, 20), (InvalidRequest, 70)] {
        let mut world = World::enrolled();
        let mut portal = run(&mut world, |_, _| Some(code));
        assert!(portal.requests <= requests_max, "{}", portal.requests);
        assert!((1..=7).contains(&world.disk.undeliverable.len()));
        portal.serve(&mut world, |_, _| None);
        assert!(portal.has_ended());
    }
}
