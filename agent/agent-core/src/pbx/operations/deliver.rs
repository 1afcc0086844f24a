//! Delivers operation events to the portal, in order and at least once (OPS-8).
//!
//! Only persisted events are sent, and the portal acknowledges them by sequence number.
//! Undeliverable events are dropped so that they cannot block others: an event that is rejected
//! three times when sent alone (ANS-2), the events of an operation that the portal does not know
//! (404), and events after a gap. While the portal offers the operation, [`recovery`] replaces
//! them.

mod attempts;
mod recovery;

use std::sync::Arc;

use protocol::hash::Sha256Hex;
use protocol::id::OperationId;
use protocol::limits::{
    BODY_BYTES_MAX, EVENTS_PER_CALL_MAX, LOG_CALL_BYTES_MAX, SAME_REQUEST_SENT_MAX,
};
use protocol::mutant;
use protocol::pbx::call::{ErrorResponse, Request};
use protocol::pbx::operation::{EventsResponse, OperationEvent, OperationEvents};
use protocol::problem::ProblemCode;

use self::attempts::Attempts;
use self::recovery::Recovery;
use super::events;
use crate::log_event::LogEvent;
use crate::pbx::portal::pacing::{BadRequest, RequestHistory};
use crate::pbx::state::durable::{FinishedOperation, Undeliverable, UndeliverableEvents};
use crate::pbx::state::shared::Shared;

/// The sub-state machine that sends events.
#[derive(Debug, Default)]
pub(crate) struct EventSender {
    /// The batch that is in flight or must be resent unchanged.
    batch: Option<Box<Batch>>,
    /// The attempt history of the last batch. It outlives the batch, because the same events may be
    /// sent again.
    pub(crate) history: RequestHistory,
    attempts: Option<Box<Attempts>>,
    /// Present while the portal offers an operation.
    recovery: Option<Box<Recovery>>,
}

/// The events of one request; at least one.
#[derive(Debug)]
struct Batch {
    operation: OperationId,
    first: u64,
    last: u64,
    body: Arc<OperationEvents>,
}

impl Batch {
    /// The first persisted events of the oldest operation.
    fn next(shared: &Shared, count_max: usize) -> Option<Self> {
        let latest = shared.journal.outbox.first()?;
        let on_disk = shared
            .journal
            .on_disk()
            .outbox
            .iter()
            .find(|outbox| outbox.operation == latest.operation)?;
        let stored = latest
            .events
            .iter()
            .take_while(|event| on_disk.events.contains(event));
        let events: Vec<OperationEvent> = fitting(stored.take(count_max)).cloned().collect();
        let first = events.first()?.sequence;
        let last = events.last()?.sequence;
        let body = OperationEvents::new(events)
            .expect("events are numbered and size-limited when they are recorded");
        Some(Self {
            operation: latest.operation.clone(),
            first,
            last,
            body: Arc::new(body),
        })
    }

    fn hash(&self) -> Sha256Hex {
        let request = serde_json::to_vec(&(&self.operation, &*self.body));
        Sha256Hex::of(&request.expect("events always serialize to JSON"))
    }
}

/// The space for events in a request body, leaving 1 KiB for the envelope.
const EVENTS_BYTES_MAX: usize = BODY_BYTES_MAX - 1024;

impl EventSender {
    /// Whether there are persisted events to send.
    pub(crate) fn needs_call(&self, shared: &Shared) -> bool {
        self.batch.is_some()
            || !shared.journal.on_disk().outbox.is_empty() && !shared.journal.outbox.is_empty()
    }

    /// The next request: the batch to resend, or the first events of the oldest operation.
    pub(crate) fn request(&mut self, shared: &Shared) -> Option<Request> {
        if self.batch.is_none() {
            self.batch = self.next_batch(shared).map(Box::new);
        }
        let batch = self.batch.as_deref()?;
        Some(Request::Events {
            operation: batch.operation.clone(),
            body: Arc::clone(&batch.body),
        })
    }

    /// Chooses the next batch, and selects its history.
    fn next_batch(&mut self, shared: &Shared) -> Option<Batch> {
        let one_by_one = self.attempts.as_ref().is_some_and(|it| it.one_by_one);
        let count_max = if one_by_one { 1 } else { EVENTS_PER_CALL_MAX };
        let mut batch = Batch::next(shared, count_max)?;
        let attempts = self.attempts.get_or_insert_default();
        attempts.select(batch.hash(), &mut self.history);
        if self.history.rejections() >= SAME_REQUEST_SENT_MAX {
            batch = Batch::next(shared, 1)?;
            attempts.select(batch.hash(), &mut self.history);
        }
        Some(batch)
    }

    /// Records which operation a sync response offers.
    pub(crate) fn handle_offer(&mut self, offered: Option<&OperationId>) {
        match offered.and_then(|operation| self.recovery_of(operation)) {
            Some(recovery) => recovery.handle_repeated_offer(),
            None => self.recovery = offered.map(|id| Box::new(Recovery::new(id.clone()))),
        }
    }

    /// Answers the offer of a finished operation with its final event (OPS-7).
    pub(crate) fn resend_outcome(&mut self, shared: &mut Shared, finished: &FinishedOperation) {
        if let Some(recovery) = self.recovery_of(&finished.id) {
            recovery.resend_outcome(shared, finished);
        }
    }

    fn recovery_of(&mut self, operation: &OperationId) -> Option<&mut Recovery> {
        self.recovery
            .as_deref_mut()
            .filter(|recovery| recovery.operation == *operation)
    }

    /// Drops the events that the portal has acknowledged. Returns `false` if there was no progress,
    /// in which case the events are resent later.
    pub(crate) fn handle_ack(&mut self, shared: &mut Shared, response: EventsResponse) -> bool {
        let Some(batch) = self.batch.take() else {
            return true;
        };
        let operation = &batch.operation;
        let accepted = response.accepted_sequence.min(batch.last);
        if accepted >= batch.first {
            drop_events(shared, operation, |event| event.sequence <= accepted);
            let last = batch.body.events().last();
            if let Some(end) = last.filter(|it| it.is_final() && it.sequence == accepted) {
                recovery::handle_delivery(shared, operation, end);
                self.attempts.get_or_insert_default().one_by_one = false;
            }
            if response.accepted_sequence > accepted {
                events::requeue_lost_outcome(shared, operation, response.accepted_sequence);
            }
            return true;
        }
        let is_superseded = self
            .recovery
            .as_ref()
            .is_some_and(|it| it.operation != *operation);
        if batch.first > accepted + 1 {
            if let Some(recovery) = self.recovery_of(operation)
                && let Some(next) = batch.body.events().first()
                && recovery.close_gap(shared, accepted, next)
            {
                return false;
            }
        } else if !is_superseded {
            self.batch = Some(batch);
            return false;
        }
        // These events would hold up those of the next operation. The portal may have stored them.
        let count = drop_events(shared, operation, |event| event.sequence <= batch.last);
        shared.log(LogEvent::EventsDropped {
            operation: batch.operation,
            count,
        });
        true
    }

    /// Handles a 400 response. After the third, the events are sent one by one, and an event that
    /// is rejected three times alone is dropped (ANS-2).
    pub(crate) fn handle_bad_request(&mut self, shared: &mut Shared, bad_request: BadRequest) {
        if !bad_request.is_final() {
            return;
        }
        let Some(batch) = self.batch.take() else {
            return;
        };
        self.attempts.get_or_insert_default().one_by_one = batch.first != batch.last;
        let [event] = batch.body.events() else {
            return;
        };
        let operation = batch.operation.clone();
        let sequence = event.sequence;
        if let Some(recovery) = self.recovery_of(&operation) {
            recovery.handle_rejection(event);
        }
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
    pub(crate) fn handle_failure(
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
        if let Some(recovery) = self.recovery_of(&batch.operation) {
            recovery.handle_drop();
        }
        let count = drop_events(shared, &batch.operation, |_| true);
        record_undeliverable(
            shared,
            &batch.operation,
            batch.first,
            count,
            Undeliverable::UnknownOperation,
        );
        shared.log(LogEvent::EventsDropped {
            operation: batch.operation,
            count,
        });
    }
}

/// The longest prefix of `events` that fits into one request; always at least one event.
fn fitting<'a>(
    events: impl Iterator<Item = &'a OperationEvent>,
) -> impl Iterator<Item = &'a OperationEvent> {
    let mut log_bytes = 0;
    let mut bytes = 0;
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
    let entry = UndeliverableEvents {
        operation: operation.clone(),
        first_sequence,
        count,
        cause,
    };
    entries.retain(|known| *known != entry);
    entries.push(entry);
    let surplus = entries.len().saturating_sub(UNDELIVERABLE_ENTRIES_MAX);
    entries.drain(..surplus);
}
