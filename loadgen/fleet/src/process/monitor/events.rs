//! The events of an operation: in order, without gaps, with every step, and from a single run.

use protocol::id::OperationId;
use protocol::pbx::call::{Request, ResponseBody};
use protocol::pbx::operation::{EventState, OperationEvent, OperationKind, Step};
use protocol::time::Timestamp;

use super::{Checks, Exchange, Recent};
use results::invariant::Invariant;

#[derive(Default)]
pub(super) struct Events(Recent<OperationId, Operation>);

#[derive(Default)]
struct Operation {
    kind: Option<OperationKind>,
    first_content: Recent<u64, Option<EventContent>>,
    highest: u64,
    acknowledged: u64,
    /// The steps in the order of their first events.
    steps: Vec<Step>,
    final_sequence: Option<u64>,
    /// After a 400 or 404, an agent may drop events.
    may_have_gaps: bool,
}

/// The parts of an event that must stay the same when it is sent again.
#[derive(Clone, Copy, PartialEq)]
struct EventContent {
    step: Option<Step>,
    state: EventState,
    at: Timestamp,
}

impl Events {
    /// Whether the agent may have two keys.
    pub(super) fn is_rotating(&self) -> bool {
        self.0.0.iter().any(|(_, operation)| {
            operation.kind == Some(OperationKind::AgentRotateKey)
                && operation.final_sequence.is_none()
        })
    }

    pub(super) fn observe(&mut self, exchange: &Exchange, checks: &mut Checks) {
        if let Some(ResponseBody::Sync(response)) = exchange.content()
            && let Some(offer) = &response.operation
        {
            self.0
                .entry(offer.id.clone())
                .kind
                .get_or_insert(offer.kind.clone());
        }
        let Some(Request::Events { operation, body }) = &exchange.request else {
            return;
        };
        let operation = self.0.entry(operation.clone());
        for event in body.events() {
            operation.check(event, checks);
        }
        if let Some(ResponseBody::Events(response)) = exchange.content() {
            operation.acknowledged = response.accepted_sequence;
        }
        operation.may_have_gaps |= matches!(exchange.entry.status, 400 | 404);
    }
}

impl Operation {
    fn check(&mut self, event: &OperationEvent, checks: &mut Checks) {
        let mut ensure = |holds, expected: &str, received: String| {
            checks.ensure(Invariant::ResultsDelivered, holds, expected, received);
        };

        let sequence = event.sequence;
        let content = EventContent {
            step: event.step,
            state: event.state,
            at: event.at,
        };
        let first = *self.first_content.entry(sequence).get_or_insert(content);

        let once = "an operation runs once, and a repeated event is unchanged (OPS-7, OPS-8)";
        ensure(
            sequence > self.acknowledged || first == content,
            once,
            format!("event {sequence} again, with another time, step or state"),
        );
        ensure(
            self.final_sequence.is_none_or(|last| sequence <= last),
            once,
            format!("event {sequence} after the final event"),
        );
        ensure(
            sequence <= self.highest.saturating_add(1) || self.may_have_gaps,
            "events in order, from 1 and without gaps (OPS-8)",
            format!(
                "event {sequence} before event {}",
                self.highest.saturating_add(1)
            ),
        );

        self.highest = self.highest.max(sequence);
        self.steps
            .extend(event.step.filter(|step| !self.steps.contains(step)));
        if !event.is_final() {
            return;
        }

        self.final_sequence.get_or_insert(sequence);
        if let Some(kind) = &self.kind
            && event.state == EventState::Succeeded
            && !self.may_have_gaps
        {
            let list = |steps: &[Step]| {
                steps
                    .iter()
                    .map(ToString::to_string)
                    .collect::<Vec<_>>()
                    .join(", ")
            };
            ensure(
                self.steps == kind.steps(),
                &format!(
                    "the steps [{}] before {kind} succeeds (OPS-1)",
                    list(kind.steps())
                ),
                format!("[{}]", list(&self.steps)),
            );
        }
    }
}
