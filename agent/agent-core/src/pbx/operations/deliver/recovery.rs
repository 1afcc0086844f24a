//! Lets an operation end at the portal after some of its events were dropped (OPS-8).
//!
//! The portal stores only contiguous events, and offers the operation until it has the final one.
//! Dropped step events are rebuilt from their sequence numbers, because every step has exactly two
//! events. The final event is retained with the outcome (OPS-7). The operation never runs again.

use std::sync::Arc;

use protocol::id::OperationId;
use protocol::mutant;
use protocol::pbx::operation::{EventState, OperationEvent, Reason};

use crate::log_event::LogEvent;
use crate::pbx::operations::events;
use crate::pbx::state::durable::{Durable, FinishedOperation, Undeliverable};
use crate::pbx::state::shared::Shared;

/// The longest pause between two attempts, in syncs. It is about as long as the longest backoff.
const PAUSE_SYNCS_MAX: u32 = 10;
/// One in this many attempts at a rejected final event omits its details, which may be the cause.
/// The others are complete, so that an error that passes rarely costs the result.
const BARE_ATTEMPT_INTERVAL: u32 = 4;

/// A step has one event for its start and one for its end.
const EVENTS_PER_STEP: u64 = 2;

/// The recovery state of the operation that the portal offered in the last sync.
#[derive(Debug)]
pub(super) struct Recovery {
    pub(super) operation: OperationId,
    /// The number of syncs until the next attempt.
    pause: u32,
    /// The pause after the next drop.
    next_pause: u32,
    /// The highest sequence number that was rebuilt.
    rebuilt_up_to: u64,
    rejects_rebuilt_events: bool,
    rejected_final_events: u32,
}

impl Recovery {
    pub(super) fn new(operation: OperationId) -> Self {
        Self {
            operation,
            pause: 0,
            next_pause: 0,
            rebuilt_up_to: 0,
            rejects_rebuilt_events: false,
            rejected_final_events: 0,
        }
    }

    pub(super) fn handle_repeated_offer(&mut self) {
        self.pause = self.pause.saturating_sub(1);
    }

    /// Pauses after events were dropped: not at all the first time, and longer each further time.
    pub(super) fn handle_drop(&mut self) {
        self.pause = self.next_pause;
        self.next_pause = (2 * self.next_pause + 1).min(PAUSE_SYNCS_MAX);
    }

    /// Records that `event` was dropped after three 400 responses.
    pub(super) fn handle_rejection(&mut self, event: &OperationEvent) {
        self.handle_drop();
        if event.is_final() {
            self.rejected_final_events = self.rejected_final_events.wrapping_add(1);
        } else if event.sequence <= self.rebuilt_up_to {
            self.rejects_rebuilt_events = true;
        }
    }

    /// Queues the final event of a finished operation again, unless it is still queued (OPS-7).
    pub(super) fn resend_outcome(&self, shared: &mut Shared, finished: &FinishedOperation) {
        let id = &self.operation;
        let is_queued = shared.journal.outbox.iter().any(|it| it.operation == *id);
        if is_queued || self.pause > 0 {
            return;
        }
        shared.log(LogEvent::OperationAnsweredAgain {
            operation: id.clone(),
        });
        // If the portal acknowledged the result but offers the operation again, the result collided
        // with the only event from before the state was lost.
        let was_acknowledged = !has_undeliverable_events(shared, id);
        if !(was_acknowledged && events::requeue_lost_outcome(shared, id, finished.end.sequence)) {
            let event = self.final_event(shared, finished.end.clone());
            events::enqueue(shared.journal.change(), id, event);
        }
    }

    /// Makes the queue continue after `accepted`, the portal's last event. `next` is the first
    /// queued event. Returns `false` if that is not possible now.
    pub(super) fn close_gap(
        &mut self,
        shared: &mut Shared,
        accepted: u64,
        next: &OperationEvent,
    ) -> bool {
        if self.pause > 0 || mutant!("drops-events-in-an-outage") {
            return false;
        }
        let rebuilt: Option<Vec<_>> = (accepted + 1..next.sequence)
            .map(|sequence| self.rebuild(shared, sequence, next))
            .collect();
        match rebuilt.filter(|_| !self.rejects_rebuilt_events) {
            Some(rebuilt) => {
                self.rebuilt_up_to = self.rebuilt_up_to.max(next.sequence - 1);
                if let Some(queue) = self.queue(shared.journal.change()) {
                    queue.splice(..0, rebuilt);
                }
                true
            }
            None => self.renumber_final_event(shared, accepted + 1),
        }
    }

    /// The step event with this sequence number, without its log and with the time of `next`.
    fn rebuild(
        &self,
        shared: &Shared,
        sequence: u64,
        next: &OperationEvent,
    ) -> Option<OperationEvent> {
        let durable = &shared.journal;
        let running = durable
            .operation
            .as_deref()
            .filter(|it| it.offer.id == self.operation);
        let finished = durable.finished.iter().find(|it| it.id == self.operation);
        let kind = running
            .map(|it| &it.offer.kind)
            .or(finished.map(|it| &it.kind))?;
        let end = finished.map(|it| &it.end);
        if end.is_some_and(|end| end.reason == Some(Reason::StateLost)) {
            return None;
        }
        let index = usize::try_from((sequence - 1) / EVENTS_PER_STEP).ok()?;
        let step = *kind.steps().get(index)?;
        let failure =
            end.filter(|end| end.state == EventState::Failed && end.sequence - 1 == sequence);
        let is_step_start = !sequence.is_multiple_of(EVENTS_PER_STEP);
        let state = if is_step_start {
            EventState::Started
        } else if failure.is_some() {
            EventState::Failed
        } else {
            EventState::Succeeded
        };
        let time = shared.time();
        Some(OperationEvent {
            sequence,
            message: Some(format!(
                "rebuilt at {time}, because the original event was not delivered"
            )),
            ..events::event(next.at, Some(step), state)
        })
    }

    /// Replaces the queue with the final event under a lower number. This is the last resort,
    /// because a portal that stores events after a gap would have two final events.
    fn renumber_final_event(&self, shared: &mut Shared, sequence: u64) -> bool {
        let finished = &shared.journal.finished;
        let Some(index) = finished.iter().position(|it| it.id == self.operation) else {
            return false;
        };
        let end = &mut Arc::make_mut(&mut shared.journal.change().finished)[index].end;
        end.sequence = sequence;
        let end = end.clone();
        let event = self.final_event(shared, end);
        if let Some(queue) = self.queue(shared.journal.change()) {
            *queue = vec![event];
        }
        true
    }

    /// The final event to send again. After a rejection it differs from every earlier request,
    /// which must not be repeated (ANS-2).
    fn final_event(&self, shared: &Shared, mut end: OperationEvent) -> OperationEvent {
        let was_rejected = shared.journal.undeliverable.iter().any(|entry| {
            entry.operation == self.operation
                && matches!(entry.cause, Undeliverable::Refused { .. })
        });
        if !was_rejected {
            return end;
        }
        let resent = format!("resent at {} after a rejection", shared.time());
        let rejections = self.rejected_final_events;
        if rejections > 0 && rejections.is_multiple_of(BARE_ATTEMPT_INTERVAL) {
            return OperationEvent {
                sequence: end.sequence,
                message: Some(format!("{resent}, without its message, reason and result")),
                ..events::event(end.at, None, end.state)
            };
        }
        end.message = Some(match end.message {
            Some(message) => format!("{message}; {resent}"),
            None => resent,
        });
        end
    }

    fn queue<'a>(&self, durable: &'a mut Durable) -> Option<&'a mut Vec<OperationEvent>> {
        let entry = durable
            .outbox
            .iter_mut()
            .find(|it| it.operation == self.operation)?;
        Some(&mut entry.events)
    }
}

/// Handles the acknowledgement of a final event. No events of the operation are missing any more,
/// and a later offer gets the event in the form that the portal stored.
pub(super) fn handle_delivery(shared: &mut Shared, operation: &OperationId, end: &OperationEvent) {
    if !has_undeliverable_events(shared, operation) {
        return;
    }
    let durable = shared.journal.change();
    durable
        .undeliverable
        .retain(|it| it.operation != *operation);
    let mut finished = Arc::make_mut(&mut durable.finished).iter_mut();
    if let Some(finished) = finished.find(|it| it.id == *operation) {
        finished.end.clone_from(end);
    }
}

fn has_undeliverable_events(shared: &Shared, operation: &OperationId) -> bool {
    let entries = &shared.journal.undeliverable;
    entries.iter().any(|entry| entry.operation == *operation)
}
