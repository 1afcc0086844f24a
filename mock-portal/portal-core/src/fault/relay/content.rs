//! Faults that change the document, operation or manifest in an external portal's response.

use std::collections::BTreeMap;

use protocol::dialect::{Dialect, Message};
use protocol::endpoint::{Endpoint, Route};
use protocol::id::{AgentId, ReleaseVersion};
use protocol::json::RawJson;
use protocol::pbx::call::ResponseBody;
use protocol::pbx::enroll::EnrollResponse;
use protocol::pbx::operation::{EventsResponse, OperationEvents, OperationOffer};
use protocol::pbx::sync::{DesiredState, SyncResponse};
use protocol::time::Timestamp;
use protocol::verified::SignedManifest;
use scenario::fault::{Document, Fault, Manifest, Operation};
use scenario::fault_family;
use serde_json::{from_slice, to_vec};

use crate::fault::Sender;
use crate::fault::tamper::{tamper_with_document, tamper_with_manifest};
use crate::portal::Portal;
use crate::request::PortalNow;

/// The ID prefix of operations that a fault invents. The target never sees their events.
pub const INJECTED_OPERATION: &str = "op_injected_";

/// How many documents and manifests are stored. Of two, at least one is wrong for any request.
const SAMPLES_MAX: usize = 2;

/// Data from earlier responses.
#[derive(Default)]
pub(super) struct ResponseHistory {
    agents: BTreeMap<AgentId, AgentHistory>,
    /// Documents of two clusters, so that one is foreign to any agent.
    documents: BTreeMap<Option<String>, RawJson>,
    /// Manifests of two releases, so that one is wrong for any request.
    manifests: BTreeMap<ReleaseVersion, SignedManifest>,
    operations_injected: u64,
}

#[derive(Default)]
struct AgentHistory {
    names: Sender,
    is_revoked: bool,
    /// The operation in the latest sync response.
    current: Option<Box<OperationOffer>>,
    /// The last operation that the portal stopped offering.
    finished: Option<Box<OperationOffer>>,
}

impl ResponseHistory {
    pub(super) fn sender(&self, agent: AgentId) -> Sender {
        let names = self.agents.get(&agent).map(|it| it.names.clone());
        Sender {
            agent: Some(agent),
            ..names.unwrap_or_default()
        }
    }

    /// Forgets all but the agents' names. Injected operations keep distinct IDs.
    pub(super) fn reset(&mut self) {
        self.documents.clear();
        self.manifests.clear();
        for history in self.agents.values_mut() {
            *history = AgentHistory {
                names: std::mem::take(&mut history.names),
                ..AgentHistory::default()
            };
        }
    }

    /// Returns false if the sender has no identity or was revoked before.
    pub(super) fn revoke(&mut self, sender: &Sender) -> bool {
        self.history(sender)
            .is_some_and(|it| !std::mem::replace(&mut it.is_revoked, true))
    }

    pub(super) fn is_revoked(&self, sender: &Sender) -> bool {
        sender
            .agent
            .as_ref()
            .and_then(|agent| self.agents.get(agent))
            .is_some_and(|it| it.is_revoked)
    }

    fn history(&mut self, sender: &Sender) -> Option<&mut AgentHistory> {
        Some(self.agents.entry(sender.agent.clone()?).or_default())
    }

    /// Learns from a successful response. Returns none if it is unreadable.
    pub(super) fn observe(&mut self, route: &Route, sender: &Sender, body: &[u8]) -> Option<()> {
        match route.endpoint {
            Endpoint::Enroll => {
                let response: EnrollResponse = from_slice(body).ok()?;
                self.agents.entry(response.agent_id).or_default().names = sender.clone();
            }
            Endpoint::Sync => {
                let response: SyncResponse = from_slice(body).ok()?;
                if let Some(document) = response
                    .desired
                    .filter(|_| self.documents.len() < SAMPLES_MAX)
                {
                    self.documents.insert(sender.cluster.clone(), document);
                }
                let history = self.history(sender)?;
                let previous =
                    std::mem::replace(&mut history.current, response.operation.map(Box::new));
                let has_finished = previous.as_ref().is_some_and(|previous| {
                    history
                        .current
                        .as_ref()
                        .is_none_or(|current| current.id != previous.id)
                });
                if has_finished {
                    history.finished = previous;
                }
            }
            Endpoint::Manifest if self.manifests.len() < SAMPLES_MAX => {
                self.manifests
                    .insert(route.release.clone()?, from_slice(body).ok()?);
            }
            _ => {}
        }
        Some(())
    }

    /// The body with `fault` applied; none if the fault has no effect on it.
    pub(super) fn alter(
        &mut self,
        fault: &Fault,
        route: &Route,
        sender: &Sender,
        body: &[u8],
        rules: &Portal,
        now: PortalNow,
    ) -> Option<Vec<u8>> {
        match fault {
            // Only the target can sign manifests, so reuse one that it served for another release.
            Fault::Manifest(Manifest::OtherVersion) => {
                let (_, other) = self
                    .manifests
                    .iter()
                    .find(|(release, _)| Some(*release) != route.release.as_ref())?;
                to_vec(other).ok()
            }
            Fault::Manifest(fault) => to_vec(&tamper_with_manifest(
                *fault,
                &from_slice(body).ok()?,
                rules,
            ))
            .ok(),
            Fault::Document(fault) => {
                let mut response: SyncResponse = from_slice(body).ok()?;
                response.desired = Some(self.document(*fault, sender, response.desired)?);
                to_vec(&response).ok()
            }
            Fault::Operation(fault) => {
                let mut response: SyncResponse = from_slice(body).ok()?;
                response.operation = match (fault, response.operation) {
                    (Operation::Withdrawn, Some(_)) => None,
                    (Operation::Again, _) => Some(*self.history(sender)?.finished.clone()?),
                    // The target's queue is not visible here, so the second operation is an
                    // invented, harmless one.
                    (Operation::Second, Some(_)) => {
                        Some(self.invent(Operation::Unknown, sender, now)?)
                    }
                    (Operation::Unknown | Operation::WeakKey, None) => {
                        Some(self.invent(*fault, sender, now)?)
                    }
                    _ => return None,
                };
                to_vec(&response).ok()
            }
            // `ManagerResponse::tamper` changes a snapshot together with its headers.
            Fault::Snapshot(_) => None,
            fault_family!(connection | processing | replacement | encoding | delivery | node) => {
                None
            }
        }
    }

    fn document(&self, fault: Document, sender: &Sender, real: Option<RawJson>) -> Option<RawJson> {
        if fault == Document::Foreign {
            let (_, foreign) = self
                .documents
                .iter()
                .find(|(cluster, _)| **cluster != sender.cluster)?;
            return Some(foreign.clone());
        }
        let real = real.filter(|it| DesiredState::read(it).is_ok())?;
        Some(tamper_with_document(fault, &real))
    }

    fn invent(
        &mut self,
        fault: Operation,
        sender: &Sender,
        now: PortalNow,
    ) -> Option<OperationOffer> {
        let (_, input) = sender.new_operation(fault)?;
        self.operations_injected += 1;
        // Agents remember finished operations, so an ID must not recur after a restart of the
        // relay.
        let id = format!(
            "{INJECTED_OPERATION}{}_{}",
            now.wall.unix_ms(),
            self.operations_injected
        );
        Some(OperationOffer {
            id: id.parse().ok()?,
            kind: input.kind,
            target: input.target?,
            params: input.params,
            consent: None,
        })
    }
}

/// Accepts the events of an invented operation; none for any other request.
pub(super) fn acknowledge_injected(
    route: &Route,
    dialect: &Dialect,
    body: &[u8],
) -> Option<ResponseBody> {
    route
        .operation
        .as_ref()?
        .as_str()
        .strip_prefix(INJECTED_OPERATION)?;
    let body = dialect.to_canonical(Message::EventsRequest, body).ok()?;
    let request: OperationEvents = from_slice(&body).ok()?;
    Some(ResponseBody::Events(EventsResponse {
        accepted_sequence: request.events().last()?.sequence,
    }))
}

/// The body with its `portal_time` shifted; none if it has no such timestamp.
pub(super) fn shift_time(body: &[u8], offset_ms: i64) -> Option<Vec<u8>> {
    let mut fields: BTreeMap<String, RawJson> = from_slice(body).ok()?;
    let value = fields.get_mut("portal_time")?;
    let time: Timestamp = serde_json::from_str(value.get()).ok()?;
    *value = RawJson::of(&Timestamp::from_unix_ms(
        time.unix_ms().saturating_add(offset_ms),
    ));
    to_vec(&fields).ok()
}
