//! Invariants 16 and 17: at the end of a run, compares each operation's receipts with its request
//! and with the portal's record.

use std::collections::{BTreeMap, BTreeSet};

use protocol::id::{ClusterId, NodeName, OperationId};
use protocol::pbx::operation::EventState;
use protocol::pbx::sync::OperationState;
use results::population::OperationEnd;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::compare::difference;
use super::operations::{
    SentEvent, TEXT_FIELDS, added_consent, added_parameter, condense, text_fingerprint,
};
use super::queue::{Queued, Queues};
use super::{CheckResults, Findings, Recipient, Violation};
use crate::content::findings::Unchecked;
use crate::content::operations::Receipt;
use crate::evidence::offences::Source;
use results::invariant::Invariant;
use results::traffic::ContentKind;

/// An operation's events and result, as the portal reports them.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct StoredOperation {
    /// None if the adapter has no such field.
    events: Option<Vec<StoredEvent>>,
    /// The condensed result as JSON, which may be `null`; none if the adapter has no such field.
    result: Option<String>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
struct StoredEvent {
    sequence: Option<u64>,
    step: Option<String>,
    state: Option<String>,
    /// None for a field that the adapter does not show.
    texts: [Option<u64>; 2],
}

impl StoredOperation {
    /// Reads the body of `GET /operations/{id}`.
    pub(crate) fn read(body: &Value) -> Self {
        let events = body["events"].as_array();
        let text = |value: &Value| value.as_str().map(str::to_owned);
        let event = |event: &Value| StoredEvent {
            sequence: event["sequence"].as_u64(),
            step: text(&event["step"]),
            state: text(&event["state"]),
            texts: TEXT_FIELDS.map(|name| event.get(name).map(text_fingerprint)),
        };
        let in_events = || {
            let mut finals = events?.iter().filter(|event| event["step"].is_null());
            finals.find_map(|event| event.get("result"))
        };
        let result = body.get("result").or_else(in_events);
        Self {
            events: events.map(|events| events.iter().map(event).collect()),
            result: result.map(|result| condense(result.clone()).to_string()),
        }
    }
}

/// Whether the portal has the result that it acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StoredResult {
    /// The portal has the result, or the operation has none.
    Intact,
    Lost,
    NotShown,
}

/// The final check of the operations of one part of a fleet.
pub(crate) struct Audit {
    receipts: BTreeMap<OperationId, Vec<Receipt>>,
    pub(crate) queues: Queues,
    findings: Findings,
}

impl CheckResults {
    /// The operations whose final event the portal acknowledged.
    pub(crate) fn acknowledged_operations(&self) -> BTreeSet<&OperationId> {
        let ended = self
            .receipts
            .iter()
            .filter(|it| it.acknowledged_final().is_some());
        ended.map(|it| &it.operation).collect()
    }
}

/// The receipts of one operation that the run queued.
pub(crate) struct OperationAudit<'a> {
    id: &'a OperationId,
    cluster: &'a ClusterId,
    receipts: Vec<Receipt>,
    findings: &'a mut Findings,
}

impl Audit {
    pub(crate) fn new(results: CheckResults) -> Self {
        let mut receipts = BTreeMap::<_, Vec<_>>::new();
        for receipt in results.receipts {
            let operation = receipt.operation.clone();
            receipts.entry(operation).or_default().push(receipt);
        }
        Self {
            receipts,
            queues: Queues::new(results.idle_syncs),
            findings: results.findings,
        }
    }

    pub(crate) fn was_received(&self, id: &OperationId) -> bool {
        self.receipts.contains_key(id)
    }

    /// Checks the operation's position in its cluster's queue. Must precede [`Self::operation`].
    pub(crate) fn check_queue(&mut self, operation: &Queued<'_>) {
        let receipts = self
            .receipts
            .get(operation.id)
            .map_or(&[][..], Vec::as_slice);
        self.queues.check(operation, receipts, &mut self.findings);
    }

    pub(crate) fn operation<'a>(
        &'a mut self,
        id: &'a OperationId,
        cluster: &'a ClusterId,
    ) -> OperationAudit<'a> {
        OperationAudit {
            id,
            cluster,
            receipts: self.receipts.remove(id).unwrap_or_default(),
            findings: &mut self.findings,
        }
    }

    /// Checks the delivery of the remaining operations, which the run did not queue.
    pub(crate) fn finish(mut self) -> Findings {
        for receipts in self.receipts.values() {
            self.findings.unchecked(Unchecked::OperationNotQueued);
            // Their IDs may be unique only within a cluster.
            let mut first_in_cluster = BTreeMap::new();
            for (receipt, offer) in offers(receipts) {
                let agent = &receipt.agent;
                let first = first_in_cluster
                    .entry(&agent.cluster)
                    .or_insert(&agent.node);
                let violation = misdelivery(receipt, &offer, first);
                record_offer_check(receipt, violation, &mut self.findings);
            }
        }
        self.findings
    }
}

impl OperationAudit<'_> {
    /// Compares every offer with `request`, the body of the control call.
    pub(crate) fn check_delivery(&mut self, request: &Value) {
        let mut first = None;
        for (receipt, offer) in offers(&self.receipts) {
            let agent = &receipt.agent;
            let violation = if agent.cluster != *self.cluster {
                let text = format!("belongs to cluster {}", self.cluster);
                Some((ContentKind::ForeignOperation, text))
            } else if let Some(target) = request["target"].as_str()
                && target != agent.node.as_str()
            {
                let text = format!("was queued for the target {target}");
                Some((ContentKind::MisdeliveredOperation, text))
            } else {
                misdelivery(receipt, &offer, first.get_or_insert(&agent.node)).or_else(|| {
                    let change = difference(request, &offer)
                        .or_else(|| added_parameter(request, &offer))
                        .or_else(|| added_consent(request, &offer))?;
                    let text = format!("differs from the queued operation: {change}");
                    Some((ContentKind::ChangedOperation, text))
                })
            };
            record_offer_check(receipt, violation, self.findings);
        }
    }

    /// Records that the portal no longer knows the operation, which was meant for `node`.
    pub(crate) fn record_forgotten(&mut self, node: &NodeName) {
        let node = self
            .best_receipt()
            .map_or(node, |receipt| &receipt.agent.node);
        let text = format!(
            "{node} of cluster {}: the portal accepted operation {}, but no longer knows it (GET /operations/{{id}} is 404)",
            self.cluster, self.id
        );
        let agent = Recipient {
            cluster: self.cluster.clone(),
            node: node.clone(),
        };
        self.findings.check_at(
            Invariant::AcknowledgedStored,
            Some((ContentKind::LostOperation, text)),
            Some(&Source::of_agent(agent.name())),
        );
    }

    /// Compares the portal's record with the events that it acknowledged.
    pub(crate) fn check_stored(
        &mut self,
        end: OperationEnd,
        stored: &StoredOperation,
    ) -> StoredResult {
        let Some(receipt) = self
            .best_receipt()
            .filter(|it| it.accepted > 0 && !it.is_ambiguous)
        else {
            return StoredResult::Intact;
        };
        let (result, result_violation) = check_result(receipt, end, stored);
        let lost_result = result_violation.map(|text| (ContentKind::LostResult, text));
        let violation = lost_result.or_else(|| {
            let events = stored.events.as_deref()?;
            let mut acknowledged = receipt.acknowledged();
            let text = acknowledged.find_map(|sent| check_event(sent, events))?;
            Some((ContentKind::LostEvent, text))
        });
        let violation = violation.map(|(kind, text)| {
            let text = format!("{}: operation {}: {text}", receipt.agent, self.id);
            (kind, text)
        });
        let source = receipt.acknowledgement_source.clone();
        self.findings
            .check_at(Invariant::AcknowledgedStored, violation, source.as_deref());
        if stored.events.is_none() {
            self.findings.unchecked(Unchecked::EventsNotShown);
        }
        if result == StoredResult::NotShown {
            self.findings.unchecked(Unchecked::ResultNotShown);
        }
        result
    }

    /// The receipt with the highest acknowledged sequence number among the agents of the
    /// operation's cluster.
    fn best_receipt(&self) -> Option<&Receipt> {
        self.receipts
            .iter()
            .filter(|it| it.agent.cluster == *self.cluster)
            .max_by_key(|it| it.accepted)
    }
}

fn offers(receipts: &[Receipt]) -> impl Iterator<Item = (&Receipt, Value)> {
    let offer = |receipt: &Receipt| serde_json::from_str(receipt.offer.as_ref()?).ok();
    receipts.iter().filter_map(move |it| Some((it, offer(it)?)))
}

/// Counts the check of an offer. The text of a `violation` continues a sentence about the
/// operation.
fn record_offer_check(receipt: &Receipt, violation: Option<Violation>, findings: &mut Findings) {
    let violation = violation.map(|(kind, text)| {
        let text = format!("{}: operation {} {text}", receipt.agent, receipt.operation);
        (kind, text)
    });
    let source = receipt.offer_source.as_deref();
    findings.check_at(Invariant::OperationContent, violation, source);
}

/// `first` is the first node of the cluster that received the operation.
fn misdelivery(receipt: &Receipt, offer: &Value, first: &NodeName) -> Option<Violation> {
    let node = &receipt.agent.node;
    let text = match offer["target"].as_str() {
        Some(target) if target != node.as_str() => Some(format!("has the target {target}")),
        _ => (first != node).then(|| format!("was also offered to {first}")),
    }?;
    Some((ContentKind::MisdeliveredOperation, text))
}

fn check_result(
    receipt: &Receipt,
    end: OperationEnd,
    stored: &StoredOperation,
) -> (StoredResult, Option<String>) {
    let Some(last) = receipt.acknowledged_final() else {
        return (StoredResult::Intact, None);
    };
    if end != OperationEnd::from(operation_state(last.state)) {
        let text = format!(
            "the portal acknowledged the final state `{}`, but its state is `{end}`",
            last.state
        );
        return (StoredResult::Lost, Some(text));
    }
    let parse = |text: &str| json!({"result": serde_json::from_str::<Value>(text).ok()});
    let change = match (&receipt.result, &stored.result) {
        (None, _) => None,
        (Some(_), None) => return (StoredResult::NotShown, None),
        (Some(sent), Some(stored)) => difference(&parse(sent), &parse(stored)),
    };
    match change {
        None => (StoredResult::Intact, None),
        Some(change) => (
            StoredResult::Lost,
            Some(format!(
                "the portal acknowledged the result, but its stored {change}"
            )),
        ),
    }
}

fn check_event(sent: &SentEvent, events: &[StoredEvent]) -> Option<String> {
    // An adapter that shows no sequence numbers lists the events in order.
    let mut numbered = (1..).zip(events);
    let matching =
        numbered.find(|(position, it)| it.sequence.unwrap_or(*position) == sent.sequence);
    let problem = match matching {
        None => "has not stored it",
        Some((_, it)) if it.state.as_deref() != Some(sent.state.as_str()) => "stored another state",
        Some((_, it)) if it.step.as_deref() != sent.step.map(|step| step.as_str()) => {
            "stored another step"
        }
        Some((_, it)) => {
            let mut texts = sent.texts?.into_iter().zip(it.texts);
            let changed = texts.position(|(sent, stored)| stored.is_some_and(|it| it != sent))?;
            &format!("stored another {}", TEXT_FIELDS[changed])
        }
    };
    Some(format!(
        "the portal acknowledged event {}, but {problem}",
        sent.sequence
    ))
}

/// The state of an operation whose last event has this state.
pub(crate) fn operation_state(state: EventState) -> OperationState {
    match state {
        EventState::Started => OperationState::Running,
        EventState::Succeeded => OperationState::Succeeded,
        EventState::Failed => OperationState::Failed,
        EventState::Unsupported => OperationState::Unsupported,
        EventState::Refused => OperationState::Refused,
    }
}
