//! Delivers operation events to the portal, in order and at least once (OPS-8).
//!
//! Only persisted events are sent, and the portal acknowledges them by sequence number.
//! Undeliverable events are dropped so that they cannot block others: an event that is rejected
//! three times when sent alone (ANS-2), the events of an operation that the portal does not know
//! (404), and events after a gap that cannot be filled.

use std::sync::Arc;

use protocol::id::OperationId;
use protocol::limits::{BODY_BYTES_MAX, EVENTS_PER_CALL_MAX, LOG_CALL_BYTES_MAX};
use protocol::mutant;
use protocol::pbx::call::{ErrorResponse, Request};
use protocol::pbx::operation::{EventsResponse, OperationEvent, OperationEvents};
use protocol::problem::ProblemCode;

use super::durable::{Undeliverable, UndeliverableEvents};
use super::events;
use super::pacing::{BadRequest, RequestHistory};
use super::shared::Shared;
use crate::log_event::LogEvent;

/// The sub-state machine that sends events.
#[derive(Debug, Default)]
pub(super) struct EventSender {
    /// The batch that is in flight or must be resent unchanged.
    batch: Option<Box<Batch>>,
    /// The attempt history of the last batch. It outlives the batch, because the same events may be
    /// sent again.
    pub(super) history: RequestHistory,
    history_span: Option<Box<Span>>,
    /// Send one event per request, to isolate the one that the portal rejects.
    one_by_one: bool,
}

/// The events of one request.
#[derive(Debug)]
struct Batch {
    span: Span,
    body: Arc<OperationEvents>,
}

/// Identifies a batch. The content of a sequence number never changes.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Span {
    operation: OperationId,
    first: u64,
    last: u64,
}

/// The space for events in a request body, leaving 1 KiB for the envelope.
const EVENTS_BYTES_MAX: usize = BODY_BYTES_MAX - 1024;

impl EventSender {
    /// Whether there are persisted events to send.
    pub(super) fn wants_call(&self, shared: &Shared) -> bool {
        self.batch.is_some()
            || !shared.journal.on_disk().outbox.is_empty() && !shared.journal.outbox.is_empty()
    }

    /// The next request: the batch to resend, or the first events of the oldest operation.
    pub(super) fn request(&mut self, shared: &Shared) -> Option<Request> {
        if self.batch.is_none() {
            self.batch = self.next_batch(shared).map(Box::new);
        }
        let Batch { span, body } = self.batch.as_deref()?;
        if self.history_span.as_deref() != Some(span) {
            self.history_span = Some(Box::new(span.clone()));
            self.history = RequestHistory::default();
        }
        Some(Request::Events {
            operation: span.operation.clone(),
            body: Arc::clone(body),
        })
    }

    fn next_batch(&self, shared: &Shared) -> Option<Batch> {
        let latest = shared.journal.outbox.first()?;
        let on_disk = shared
            .journal
            .on_disk()
            .outbox
            .iter()
            .find(|outbox| outbox.operation == latest.operation)?;
        let durable_last = on_disk.events.last()?.sequence;
        let count_max = if self.one_by_one {
            1
        } else {
            EVENTS_PER_CALL_MAX
        };
        let events: Vec<OperationEvent> = fitting(
            latest
                .events
                .iter()
                .take_while(|event| event.sequence <= durable_last)
                .take(count_max),
        )
        .cloned()
        .collect();
        let (first, last) = (events.first()?.sequence, events.last()?.sequence);
        let body = OperationEvents::new(events)
            .expect("events are numbered and size-limited when they are recorded");
        Some(Batch {
            span: Span {
                operation: latest.operation.clone(),
                first,
                last,
            },
            body: Arc::new(body),
        })
    }

    /// Drops the events that the portal has acknowledged. Returns `false` if there was no progress,
    /// in which case the batch is resent later.
    pub(super) fn handle_ack(&mut self, shared: &mut Shared, response: EventsResponse) -> bool {
        let Some(batch) = self.batch.take() else {
            return true;
        };
        let accepted = response.accepted_sequence.min(batch.span.last);
        if accepted >= batch.span.first {
            drop_events(shared, &batch.span.operation, |event| {
                event.sequence <= accepted
            });
            if response.accepted_sequence > accepted {
                events::requeue_lost_outcome(
                    shared,
                    &batch.span.operation,
                    response.accepted_sequence,
                );
            }
            return true;
        }
        let follows_a_gap = batch.span.first > response.accepted_sequence.saturating_add(1);
        if !follows_a_gap {
            self.batch = Some(batch);
            return false;
        }
        // The missing events are gone locally too, so the gap cannot be filled. The portal may have
        // stored this batch anyway.
        let count = drop_events(shared, &batch.span.operation, |event| {
            event.sequence <= batch.span.last
        });
        shared.log(LogEvent::EventsDropped {
            operation: batch.span.operation,
            count,
        });
        true
    }

    /// Handles a 400 response. After the third, the events are sent one by one, and an event that
    /// is rejected three times alone is dropped (ANS-2).
    pub(super) fn handle_bad_request(&mut self, shared: &mut Shared, bad_request: BadRequest) {
        if !bad_request.is_final() {
            return;
        }
        let Some(batch) = self.batch.take() else {
            return;
        };
        self.one_by_one = batch.span.first != batch.span.last;
        if self.one_by_one {
            return;
        }
        let (operation, sequence) = (batch.span.operation, batch.span.first);
        drop_events(shared, &operation, |event| event.sequence == sequence);
        record_undeliverable(
            shared,
            &operation,
            sequence,
            1,
            Undeliverable::Refused {
                code: bad_request.code,
            },
        );
        shared.log(LogEvent::EventUndeliverable {
            operation,
            sequence,
        });
    }

    /// Handles any other failure. If the portal does not know the operation, its events are dropped
    /// and recorded as undeliverable.
    pub(super) fn handle_failure(
        &mut self,
        shared: &mut Shared,
        error_response: Option<&ErrorResponse>,
    ) {
        let is_unknown = error_response.is_some_and(|error_response| {
            (error_response.status, error_response.code) == (404, Some(ProblemCode::NotFound))
        });
        if !is_unknown && !mutant!("drops-events-in-an-outage") {
            return;
        }
        let Some(batch) = self.batch.take() else {
            return;
        };
        let count = drop_events(shared, &batch.span.operation, |_| true);
        record_undeliverable(
            shared,
            &batch.span.operation,
            batch.span.first,
            count,
            Undeliverable::UnknownOperation,
        );
        shared.log(LogEvent::EventsDropped {
            operation: batch.span.operation,
            count,
        });
    }
}

/// The longest prefix of `events` that fits into one request; always at least one event.
fn fitting<'a>(
    events: impl Iterator<Item = &'a OperationEvent>,
) -> impl Iterator<Item = &'a OperationEvent> {
    let (mut log_bytes, mut bytes) = (0, 0);
    events.enumerate().map_while(move |(index, event)| {
        log_bytes += event
            .log_tail
            .iter()
            .flatten()
            .map(String::len)
            .sum::<usize>();
        bytes += serde_json::to_vec(event).map_or(EVENTS_BYTES_MAX, |json| json.len() + 1);
        (index == 0 || (log_bytes <= LOG_CALL_BYTES_MAX && bytes <= EVENTS_BYTES_MAX))
            .then_some(event)
    })
}

/// Removes an operation's matching events from the outbox and returns their number.
fn drop_events(
    shared: &mut Shared,
    operation: &OperationId,
    should_drop: impl Fn(&OperationEvent) -> bool,
) -> u64 {
    let outbox = &mut shared.journal.change().outbox;
    let mut dropped = 0;
    for entry in outbox
        .iter_mut()
        .filter(|entry| entry.operation == *operation)
    {
        let count_before = entry.events.len();
        entry.events.retain(|event| !should_drop(event));
        dropped += count_before - entry.events.len();
    }
    outbox.retain(|entry| !entry.events.is_empty());
    u64::try_from(dropped).unwrap_or(u64::MAX)
}

/// The maximum number of undeliverable entries that are stored for `status`.
const UNDELIVERABLE_ENTRIES_MAX: usize = 100;

fn record_undeliverable(
    shared: &mut Shared,
    operation: &OperationId,
    first_sequence: u64,
    count: u64,
    cause: Undeliverable,
) {
    let entries = &mut shared.journal.change().undeliverable;
    entries.push(UndeliverableEvents {
        operation: operation.clone(),
        first_sequence,
        count,
        cause,
    });
    let surplus = entries.len().saturating_sub(UNDELIVERABLE_ENTRIES_MAX);
    entries.drain(..surplus);
}
