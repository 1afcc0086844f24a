//! Records an operation's events, which are numbered and persisted before they are sent (OPS-8),
//! and its outcome, which is retained for 30 days (OPS-7). [`deliver`](super::deliver) sends them.
//!
//! Retention counts days on which the agent ran, so that clock jumps cannot make it forget and
//! repeat a restore. Results are limited to 1 MiB because the state is rewritten at every step.
//! After lost state, numbering continues above the portal's, which keeps the first event of each
//! number.

use std::sync::Arc;

use protocol::hash::Sha256Hex;
use protocol::id::OperationId;
use protocol::limits::{LOG_CALL_BYTES_MAX, LOG_TAIL_LINES_MAX};
use protocol::mutant;
use protocol::pbx::operation::{
    EventState, OperationEvent, OperationOffer, OperationResult, Reason, Step,
};
use protocol::text::escape_controls;
use protocol::time::Timestamp;

use crate::limits::{FINISHED_DAYS_MAX, FINISHED_MAX, FINISHED_RESULT_BYTES_MAX};
use crate::log_event::LogEvent;
use crate::machine::LogLine;
use crate::pbx::state::durable::{Durable, FinishedOperation, Outbox, state_of};
use crate::pbx::state::shared::Shared;

/// The length at which an event's message is truncated.
const MESSAGE_BYTES_MAX: usize = 4 * 1024;

/// The space for one list in a message. Two lists leave a fifth for the text around them.
const LIST_BYTES_MAX: usize = MESSAGE_BYTES_MAX * 2 / 5;
/// The length at which a message truncates the name of an ignored parameter.
const PARAMETER_CHARS_MAX: usize = 64;

#[derive(Debug, PartialEq)]
pub(crate) struct OperationOutcome {
    state: EventState,
    message: Option<String>,
    reason: Option<Reason>,
    result: Option<Box<OperationResult>>,
}

impl OperationOutcome {
    pub(crate) fn succeeded(result: Option<OperationResult>, message: Option<String>) -> Self {
        Self {
            state: EventState::Succeeded,
            message,
            reason: None,
            result: result.map(Box::new),
        }
    }

    pub(crate) fn failed(message: String, reason: Option<Reason>) -> Self {
        Self::without_result(EventState::Failed, message, reason)
    }

    /// The operation was not started because the agent does not support its kind (OPS-5).
    pub(crate) fn unsupported(message: String) -> Self {
        Self::without_result(EventState::Unsupported, message, None)
    }

    /// The operation was not started because a precondition failed (OPS-6, OPS-10).
    pub(crate) fn refused(message: String, reason: Reason) -> Self {
        Self::without_result(EventState::Refused, message, Some(reason))
    }

    fn without_result(state: EventState, message: String, reason: Option<Reason>) -> Self {
        Self {
            state,
            message: Some(message),
            reason,
            result: None,
        }
    }
}

/// Records that a step of the running operation has started.
pub(crate) fn step_started(durable: &mut Durable, at: Timestamp, step: Step) {
    record_event(durable, event(at, Some(step), EventState::Started));
}

/// Records that a step of the running operation has succeeded.
pub(crate) fn step_succeeded(
    durable: &mut Durable,
    at: Timestamp,
    step: Step,
    warning: Option<&str>,
) {
    let mut event = event(at, Some(step), EventState::Succeeded);
    event.message = warning.map(truncate);
    record_event(durable, event);
}

/// Records that a step of the running operation has failed, with the tail of its log (OPS-3).
pub(crate) fn step_failed(
    durable: &mut Durable,
    at: Timestamp,
    step: Step,
    message: &str,
    reason: Option<Reason>,
    log: Vec<LogLine>,
) {
    record_event(
        durable,
        OperationEvent {
            message: Some(truncate(message)),
            log_tail: Some(log_tail(log)),
            reason,
            ..event(at, Some(step), EventState::Failed)
        },
    );
}

pub(crate) fn event(at: Timestamp, step: Option<Step>, state: EventState) -> OperationEvent {
    OperationEvent {
        sequence: 0,
        at,
        step,
        state,
        message: None,
        log_tail: None,
        reason: None,
        result: None,
    }
}

/// Records an event of the running operation under its next sequence number. Dropped events are
/// rebuilt from their numbers, so each step must record exactly its start and its end.
fn record_event(durable: &mut Durable, mut event: OperationEvent) {
    if let Some(running) = durable.operation.as_deref_mut() {
        event.sequence = running.next_sequence;
        running.next_sequence += 1;
        let operation = running.offer.id.clone();
        enqueue(durable, &operation, event);
    }
}

pub(crate) fn enqueue(durable: &mut Durable, operation: &OperationId, event: OperationEvent) {
    if mutant!("keeps-results-to-itself") && event.is_final() {
        return;
    }
    let entry = durable
        .outbox
        .iter_mut()
        .find(|outbox| outbox.operation == *operation);
    match entry {
        Some(outbox) => outbox.events.push(event),
        None => durable.outbox.push(Outbox {
            operation: operation.clone(),
            events: vec![event],
        }),
    }
}

/// Ends the running operation.
pub(crate) fn end_running(shared: &mut Shared, outcome: OperationOutcome) {
    let running = shared.journal.change().operation.take();
    if let Some(running) = running {
        record_outcome(shared, &running.offer, running.next_sequence, outcome);
    }
}

/// Records the only event of an operation that is not started.
pub(crate) fn end_unstarted(
    shared: &mut Shared,
    offer: &OperationOffer,
    outcome: OperationOutcome,
) {
    record_outcome(shared, offer, 1, outcome);
}

/// Requeues a `state_lost` result after sequence number `stored`, because the portal has events
/// from before the state was lost (FILE-13) and keeps the first event of each number. This happens
/// only once, so a growing acknowledgement cannot cause a loop. Returns whether there was such a
/// result.
pub(crate) fn requeue_lost_outcome(
    shared: &mut Shared,
    operation: &OperationId,
    stored: u64,
) -> bool {
    let finished = &shared.journal.finished;
    let Some(index) = finished.iter().position(|finished| {
        let end = &finished.end;
        finished.id == *operation && end.reason == Some(Reason::StateLost) && end.sequence == 1
    }) else {
        return false;
    };
    let durable = shared.journal.change();
    let end = &mut Arc::make_mut(&mut durable.finished)[index].end;
    end.sequence = stored.saturating_add(1);
    let end = end.clone();
    enqueue(durable, operation, end);
    true
}

/// Queues the final event and retains the outcome for 30 days (OPS-7).
fn record_outcome(
    shared: &mut Shared,
    offer: &OperationOffer,
    sequence: u64,
    mut outcome: OperationOutcome,
) {
    let ignored = offer.ignored_params().unwrap_or_default();
    if !ignored.is_empty() {
        let names: Vec<String> = ignored
            .iter()
            .map(|name| escape_controls(&format!("{name:.PARAMETER_CHARS_MAX$}")))
            .collect();
        // This goes first, because a long message is truncated.
        let prefix = format!("ignored parameters: {}", join_truncated(&names, ", "));
        outcome.message = Some(match outcome.message {
            Some(message) => format!("{prefix}; {message}"),
            None => prefix,
        });
    }

    let final_event = OperationEvent {
        sequence,
        message: outcome.message.as_deref().map(truncate),
        reason: outcome.reason.clone(),
        result: outcome.result.as_deref().map(OperationResult::to_raw),
        ..event(shared.time(), None, outcome.state)
    };
    let durable = shared.journal.change();
    enqueue(durable, &offer.id, final_event.clone());
    if mutant!("reports-an-end-twice") {
        let sequence = sequence + 1;
        enqueue(
            durable,
            &offer.id,
            OperationEvent {
                sequence,
                ..final_event.clone()
            },
        );
    }

    let day = durable.days.seen;
    let finished = Arc::make_mut(&mut durable.finished);
    finished.push(FinishedOperation {
        id: offer.id.clone(),
        kind: offer.kind.clone(),
        content: offer_hash(offer),
        end: final_event,
        day,
    });
    let surplus = finished.len().saturating_sub(FINISHED_MAX);
    finished.drain(..surplus);
    forget_large_results(finished);
    finished.shrink_to_fit();

    shared.log(LogEvent::OperationEnded {
        operation: offer.id.clone(),
        kind: offer.kind.clone(),
        state: state_of(outcome.state),
        reason: outcome.reason,
        message: outcome.message,
    });
}

/// Drops the results that exceed the total size limit, preferring to keep the newest. Diagnostic
/// bundles are too large to keep for 30 days. The outcome remains, and the result was either
/// delivered or is still in the outbox.
fn forget_large_results(finished: &mut [FinishedOperation]) {
    let mut budget = FINISHED_RESULT_BYTES_MAX;
    for FinishedOperation { end, .. } in finished.iter_mut().rev() {
        let bytes = end.result.as_ref().map_or(0, |result| result.get().len());
        match budget.checked_sub(bytes) {
            Some(remaining) => budget = remaining,
            None => {
                end.result = None;
                end.message = Some(format!(
                    "the result was reported; its {bytes} bytes are not kept"
                ));
            }
        }
    }
}

/// Forgets operations that ended more than 30 days ago. Only days on which the agent ran count, so
/// a clock jump drops nothing (OPS-7, OPS-8).
pub(crate) fn forget_old(durable: &mut Durable) {
    let today = durable.days.seen;
    let is_old =
        |finished: &FinishedOperation| today.saturating_sub(finished.day) > FINISHED_DAYS_MAX;
    let old: Vec<OperationId> = durable
        .finished
        .iter()
        .filter(|finished| is_old(finished))
        .map(|finished| finished.id.clone())
        .collect();
    if !old.is_empty() {
        Arc::make_mut(&mut durable.finished).retain(|finished| !is_old(finished));
        durable
            .outbox
            .retain(|outbox| !old.contains(&outbox.operation));
        durable
            .undeliverable
            .retain(|entry| !old.contains(&entry.operation));
    }
}

/// The hash of an offer, used for 30 days to detect the same ID with different content (OPS-9).
pub(crate) fn offer_hash(offer: &OperationOffer) -> Sha256Hex {
    let content = serde_json::to_vec(offer).expect("an offer always serializes to JSON");
    Sha256Hex::of(&content)
}

/// Joins as many items as leave room for a second list in a message, and counts the others.
pub(crate) fn join_truncated(items: &[String], separator: &str) -> String {
    let mut bytes = 0;
    let fitting = items.iter().take_while(|item| {
        bytes += item.len() + separator.len();
        bytes <= LIST_BYTES_MAX
    });
    let count = fitting.count();
    let text = items[..count].join(separator);
    match items.len() - count {
        0 => text,
        more => format!("{text} and {more} more"),
    }
}

fn truncate(message: &str) -> String {
    message[..message.floor_char_boundary(MESSAGE_BYTES_MAX)].to_owned()
}

/// The last lines of a log that fit into one call: at most 200, and at most 128 KiB as JSON writes
/// them (OPS-3, OPS-8).
fn log_tail(log: Vec<LogLine>) -> Vec<String> {
    let mut budget = LOG_CALL_BYTES_MAX;
    let mut tail: Vec<String> = log
        .into_iter()
        .rev()
        .take(LOG_TAIL_LINES_MAX)
        .map(LogLine::into_string)
        .take_while(|line| {
            let length = json_length(line);
            let fits = length <= budget;
            budget = budget.saturating_sub(length);
            fits
        })
        .collect();
    tail.reverse();
    tail
}

/// The length of a string in a JSON array, including its quotes and comma.
fn json_length(text: &str) -> usize {
    let escaped_length = |byte: u8| match byte {
        b'"' | b'\\' | b'\n' | b'\r' | b'\t' | 0x08 | 0x0c => 2,
        0..=0x1f => 6,
        _ => 1,
    };
    text.bytes().map(escaped_length).sum::<usize>() + 3
}

#[cfg(test)]
mod tests {
    use super::*;

    // rules OPS-3, OPS-8
    #[test]
    fn ops_3_log_tail_keeps_last_lines_within_request_limit() {
        let numbered = |count: usize| {
            (0..count)
                .map(|index| LogLine::new(index.to_string()))
                .collect()
        };
        let tail = log_tail(numbered(1_000));
        assert_eq!(
            (tail.len(), tail[0].as_str(), tail[199].as_str()),
            (200, "800", "999")
        );

        let long = |text: &str| (0..200).map(|_| LogLine::new(text.repeat(2_000))).collect();
        for text in ["x", "\u{1}", "\"", "é"] {
            let tail = log_tail(long(text));
            let length = serde_json::to_vec(&tail).unwrap().len();
            assert!(length <= LOG_CALL_BYTES_MAX, "{text:?}: {length}");
            assert!(
                length > LOG_CALL_BYTES_MAX - 7 * 1024,
                "{text:?}: {length} bytes leave too much space unused"
            );
        }
    }
}
