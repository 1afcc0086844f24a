//! Records the operations that an agent was offered and the events that the portal acknowledged.

use portal_core::fault::relay::INJECTED_OPERATION;
use protocol::hash::Sha256Hex;
use protocol::id::OperationId;
use protocol::pbx::operation::{EventState, OperationEvents, OperationOffer, Params, Step};
use results::Micros;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::compare::{difference, fingerprint};
use super::secrets::{DecryptedOffer, foreign_canary};
use super::{Findings, Recipient};
use crate::evidence::offences::Source;
use results::invariant::Invariant;
use results::traffic::ContentKind;

/// Longer strings in a result, such as a diagnostics bundle, are kept as a hash.
const STRING_BYTES_MAX: usize = 80;

/// One agent's record of one operation.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Receipt {
    pub(super) operation: OperationId,
    pub(super) agent: Recipient,
    /// The JSON of its first offer; none if faults changed every offer.
    pub(super) offer: Option<String>,
    pub(super) events: Vec<SentEvent>,
    /// The highest sequence number that the portal acknowledged.
    pub(super) accepted: u64,
    /// The JSON of the final event's result, after [`condense`].
    pub(super) result: Option<String>,
    /// Whether the agent sent two different events under one number, of which the portal may have
    /// stored either.
    pub(super) is_ambiguous: bool,
    /// When the first unchanged offer arrived.
    pub(super) offered_at: Option<Micros>,
    /// When the agent first tried to send the final event.
    pub(super) ended_at: Option<Micros>,
    /// The exchanges with that offer and with the latest acknowledgement.
    pub(super) offer_source: Option<Box<Source>>,
    pub(super) acknowledgement_source: Option<Box<Source>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SentEvent {
    pub(super) sequence: u64,
    pub(super) step: Option<Step>,
    pub(super) state: EventState,
    /// The [`text_fingerprint`]s of [`TEXT_FIELDS`]; none if the agent sent the event with
    /// different texts.
    pub(super) texts: Option<[u64; 2]>,
}

impl Receipt {
    pub(super) fn new(agent: &Recipient, operation: &OperationId) -> Self {
        Self {
            operation: operation.clone(),
            agent: agent.clone(),
            offer: None,
            events: Vec::new(),
            accepted: 0,
            result: None,
            is_ambiguous: false,
            offered_at: None,
            ended_at: None,
            offer_source: None,
            acknowledgement_source: None,
        }
    }

    pub(super) fn acknowledged(&self) -> impl Iterator<Item = &SentEvent> {
        self.events
            .iter()
            .filter(|event| event.sequence <= self.accepted)
    }

    pub(super) fn acknowledged_final(&self) -> Option<&SentEvent> {
        self.acknowledged()
            .find(|event| event.step.is_none() && event.state != EventState::Started)
    }
}

/// The operations of one agent. It takes one pointer until there is an operation.
#[derive(Debug, Clone, Default)]
pub(super) struct OperationHistory(Option<Box<Operations>>);

#[derive(Debug, Clone, Default)]
struct Operations {
    receipts: Vec<Receipt>,
    /// The offer in the previous sync response.
    offer: Option<OperationOffer>,
    reporting: Option<EventsRequest>,
}

/// The latest request with events.
#[derive(Debug, Clone, Copy)]
struct EventsRequest {
    /// The index of the operation's receipt.
    index: usize,
    /// The highest sequence number in the request.
    last_sent: u64,
}

impl Operations {
    fn receipt(&mut self, agent: &Recipient, operation: &OperationId) -> usize {
        let known = self
            .receipts
            .iter()
            .rposition(|it| it.operation == *operation);
        known.unwrap_or_else(|| {
            self.receipts.reserve_exact(1);
            self.receipts.push(Receipt::new(agent, operation));
            self.receipts.len() - 1
        })
    }
}

impl OperationHistory {
    pub(super) fn is_new(&mut self, offer: Option<&OperationOffer>) -> bool {
        if self.0.as_ref().and_then(|it| it.offer.as_ref()) == offer {
            return false;
        }
        self.0.get_or_insert_default().offer = offer.cloned();
        offer.is_some()
    }

    pub(super) fn record_offer(
        &mut self,
        agent: &Recipient,
        offer: DecryptedOffer,
        now: Micros,
        findings: &mut Findings,
    ) {
        let operations = self.0.get_or_insert_default();
        let index = operations.receipt(agent, &offer.id);
        let receipt = &mut operations.receipts[index];
        let id = &offer.id;
        if receipt.acknowledged_final().is_some() {
            let text = format!(
                "{agent}: operation {id} was offered again after the portal acknowledged its final event"
            );
            let violation = (ContentKind::RepeatedOperation, text);
            findings.check(Invariant::AcknowledgedStored, Some(violation));
        }
        let foreign = foreign_canary(&offer.secrets, &agent.cluster)
            .map(|(field, owner)| format!("{field} belongs to cluster {owner}"))
            .map(|text| (ContentKind::ForeignSecret, text));
        let changed = || {
            let first: Value = serde_json::from_str(receipt.offer.as_ref()?).ok()?;
            let change = difference(&first, &offer.content)
                .or_else(|| added_consent(&first, &offer.content))?;
            let text = format!("changed between two syncs: {change}");
            Some((ContentKind::ChangedOperation, text))
        };
        if let Some((kind, violation)) = foreign.or_else(changed) {
            let text = format!("{agent}: operation {id}: {violation}");
            findings.check(Invariant::OperationContent, Some((kind, text)));
        }
        if receipt.offer.is_none() {
            receipt.offer = Some(offer.content.to_string());
            receipt.offered_at = Some(now);
            receipt.offer_source = findings.source.as_ref().map(Source::detached);
        }
    }

    pub(super) fn record_events(
        &mut self,
        agent: &Recipient,
        operation: &OperationId,
        body: &OperationEvents,
        now: Micros,
    ) {
        let operations = self.0.get_or_insert_default();
        operations.reporting = None;
        if operation.as_str().starts_with(INJECTED_OPERATION) {
            return;
        }

        let index = operations.receipt(agent, operation);
        let last = body.events().iter().map(|it| it.sequence).max();
        operations.reporting = Some(EventsRequest {
            index,
            last_sent: last.unwrap_or(0),
        });

        let receipt = &mut operations.receipts[index];
        for event in body.events() {
            receipt.ended_at = receipt.ended_at.or(event.is_final().then_some(now));
            let sent = SentEvent {
                sequence: event.sequence,
                step: event.step,
                state: event.state,
                texts: Some(
                    [json!(event.message), json!(event.log_tail)].map(|it| text_fingerprint(&it)),
                ),
            };
            let result = event.result.as_ref().filter(|_| event.is_final());
            let result = result.and_then(|raw| serde_json::from_str(raw.get()).ok());
            let result = result.map(|result| condense(result).to_string());

            match receipt
                .events
                .iter_mut()
                .find(|it| it.sequence == sent.sequence)
            {
                Some(first) => {
                    first.texts.take_if(|it| Some(*it) != sent.texts);
                    receipt.is_ambiguous |= (first.step, first.state) != (sent.step, sent.state)
                        || (event.is_final() && receipt.result != result);
                }
                None => {
                    receipt.events.push(sent);
                    receipt.result = receipt.result.take().or(result);
                }
            }
        }
    }

    /// Describes the loss if the response to the latest events request takes back an
    /// acknowledgement. The agent then rebuilds the events, so the portal's record at the end of
    /// the run would not show it.
    pub(super) fn lost_events(&self, accepted: u64) -> Option<String> {
        let operations = self.0.as_ref()?;
        let EventsRequest { index, last_sent } = operations.reporting?;
        let receipt = &operations.receipts[index];
        (accepted < receipt.accepted.min(last_sent)).then(|| {
            format!(
                "{}: operation {}: acknowledged events were lost: accepted_sequence fell from {} to {accepted}",
                receipt.agent, receipt.operation, receipt.accepted
            )
        })
    }

    /// Records the response to the latest events request.
    pub(super) fn record_acknowledgement(&mut self, accepted: u64, source: Option<&Source>) {
        let Some(operations) = &mut self.0 else {
            return;
        };
        if let Some(EventsRequest { index, .. }) = operations.reporting.take() {
            let receipt = &mut operations.receipts[index];
            receipt.acknowledgement_source = source.map(Source::detached);
            // A sequence number beyond the last sent event does not acknowledge later events.
            let sent = receipt.events.iter().map(|event| event.sequence).max();
            receipt.accepted = receipt.accepted.max(accepted.min(sent.unwrap_or(0)));
            if receipt.acknowledged_final().is_some() {
                operations.offer = None;
            }
        }
    }

    pub(super) fn take_receipts(&mut self) -> Vec<Receipt> {
        self.0.take().map(|it| it.receipts).unwrap_or_default()
    }
}

/// Converts a result to the compact form that is stored and compared.
pub(super) fn condense(value: Value) -> Value {
    match value {
        Value::String(text) => {
            // Agents replace NUL when they serialize a request.
            let text = text.replace('\0', "\u{fffd}");
            if text.len() > STRING_BYTES_MAX {
                Sha256Hex::of(text.as_bytes()).to_string().into()
            } else {
                text.into()
            }
        }
        Value::Array(items) => items.into_iter().map(condense).collect(),
        Value::Object(fields) => fields
            .into_iter()
            .map(|(name, it)| (name, condense(it)))
            .collect(),
        other => other,
    }
}

/// The fields of an event that hold free text.
pub const TEXT_FIELDS: [&str; 2] = ["message", "log_tail"];

/// The fingerprint of a string or of a list of lines. Null counts as empty.
pub(crate) fn text_fingerprint(value: &Value) -> u64 {
    let lines = value
        .as_array()
        .map_or(std::slice::from_ref(value), Vec::as_slice);
    let lines: Vec<_> = lines.iter().filter_map(Value::as_str).collect();
    fingerprint(&lines.join("\n").replace('\0', "\u{fffd}"))
}

/// Only the user can consent, so unlike a parameter, a consent is never a default.
pub(super) fn added_consent(request: &Value, offer: &Value) -> Option<String> {
    (request["consent"].is_null() && !offer["consent"].is_null())
        .then(|| "consent was added, although none was given".to_owned())
}

/// A parameter that `offer` adds to `request`, and that makes an agent act differently.
pub fn added_parameter(request: &Value, offer: &Value) -> Option<String> {
    let parse = |params: &Map<String, Value>| {
        let offer =
            json!({"id": "op", "kind": offer["kind"], "target": offer["target"], "params": params});
        Params::of(&serde_json::from_str(&offer.to_string()).ok()?).ok()
    };
    let params = offer["params"].as_object()?;
    // Only the portal knows the token's hash, which adds a safeguard to a restore.
    let mut added = params
        .keys()
        .filter(|name| request["params"][name].is_null() && *name != "token_hash");
    let name = added.find(|name| {
        let mut without = params.clone();
        without.remove(*name);
        parse(&without).is_some_and(|it| Some(it) != parse(params))
    })?;
    Some(format!("params.{name} was added, which changes its effect"))
}
