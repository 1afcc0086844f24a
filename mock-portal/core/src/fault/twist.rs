//! Answers that are right in form and wrong in what they say: another document, operation or manifest than is due.

use std::sync::Arc;

use protocol::id::{AgentId, ClusterId, OperationId};
use protocol::json::RawJson;
use protocol::pbx::call::ResponseBody;
use protocol::pbx::operation::{OperationKind, OperationOffer};
use protocol::pbx::sync::SyncResponse;
use protocol::seal::{OVERHEAD_BYTES, Sealed};
use protocol::sign::SigningKey;
use protocol::verified::{SignedManifest, sign_manifest};
use scenario::fault::Fault;
use scenario::fault::kind::{Document, Manifest, Operation};
use serde_json::value::RawValue;
use serde_json::{Value, json};

use super::Whose;
use crate::answer::{Answer, Content};
use crate::control::OperationInput;
use crate::documents::Document as DocumentOfCluster;
use crate::operations::Operation as OperationOfCluster;
use crate::portal::{Portal, Shard};
use crate::request::PortalNow;
use crate::state::{Change, Changes, Cluster, ShardState, Work};

/// The seed of a key that no agent knows.
const STRANGER: [u8; 32] = [90; 32];

impl Portal {
    /// Whether a fault can put something else into the answer to an agent, as things stand.
    pub(super) fn can_do(&self, fault: &Fault, whose: &Whose) -> bool {
        if !matches!(fault, Fault::Document(_) | Fault::Operation(_)) {
            return true;
        }
        if *fault == Fault::Document(Document::Foreign) {
            let mut shards = 0..self.settings().shards.count();
            return shards.any(|index| another(&self.shard(index).state, whose).is_some());
        }
        let Some(agent) = &whose.agent else {
            return false;
        };
        let shard = self.shard(self.settings().shards.of_agent(agent));
        let state = &shard.state;
        let known = state.agents.get(agent);
        let cluster = known.and_then(|known| state.clusters.get(&known.cluster));
        match fault {
            Fault::Document(_) => cluster.is_some_and(|cluster| cluster.document.is_some()),
            Fault::Operation(Operation::Again) => ended(state, agent).is_some(),
            Fault::Operation(Operation::Second) => {
                let next = cluster.and_then(|cluster| next(state, cluster));
                next.is_some() && has_first(state, cluster, agent)
            }
            Fault::Operation(Operation::Withdrawn) => has_first(state, cluster, agent),
            _ => cluster.is_some(),
        }
    }
}

impl Whose {
    /// Its agent is revoked; nothing where it was that before, or has none.
    pub(super) fn revoke(&self, portal: &Portal, now: PortalNow) -> Option<Changes> {
        let (_, changes) = portal.control(now).revoke(self.agent.as_ref()?).ok()?;
        (!changes.changes.is_empty()).then_some(changes)
    }

    /// Its cluster gets a new operation because of a fault.
    pub(super) fn post(
        &self,
        fault: Operation,
        portal: &Portal,
        now: PortalNow,
    ) -> Option<Changes> {
        let (cluster, input) = self.new_operation(fault)?;
        let posted = portal.control(now).post_operation(&cluster, input);
        posted.ok().map(|(_, changes)| changes)
    }

    /// Puts into an answer what a fault puts there; tells whether it is another one now, if the fault is one of those.
    pub(super) fn twist(&self, fault: &Fault, portal: &Portal, answer: &mut Answer) -> bool {
        match (fault, &mut answer.content) {
            (Fault::Document(fault), Content::Done(ResponseBody::Sync(sync))) => {
                let other = match &sync.desired {
                    _ if *fault == Document::Foreign => self.foreign(portal),
                    Some(desired) => Some(other_document(*fault, desired)),
                    None => None,
                };
                let is_other = other.is_some();
                if is_other {
                    Arc::make_mut(sync).desired = other;
                }
                is_other
            }
            // They wait for their turn, whatever is answered now.
            (Fault::Operation(Operation::Unknown | Operation::WeakKey), _) => true,
            (Fault::Operation(fault), Content::Done(ResponseBody::Sync(sync))) => {
                self.other_operation(portal, *fault, Arc::make_mut(sync))
            }
            (Fault::Manifest(fault), Content::Done(ResponseBody::Manifest(signed))) => {
                *signed = Arc::new(other_manifest(*fault, signed, portal));
                true
            }
            (Fault::Document(_) | Fault::Operation(_) | Fault::Manifest(_), _) => false,
            _ => true,
        }
    }

    /// An operation that the cluster gets because of a fault.
    pub(super) fn new_operation(&self, fault: Operation) -> Option<(ClusterId, OperationInput)> {
        let (kind, params) = match fault {
            Operation::Unknown => (OperationKind::Unknown("teapot.brew".to_owned()), json!({})),
            Operation::WeakKey => {
                let params = json!({
                    "subject": "fault",
                    "role": "view",
                    "recipient_key": "AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=",
                    "lifetime_seconds": 600,
                });
                (OperationKind::AccessIssue, params)
            }
            Operation::Again | Operation::Second | Operation::Withdrawn => return None,
        };
        let node = self.node.as_ref();
        let input = OperationInput {
            kind,
            target: node.and_then(|node| node.parse().ok()),
            params: RawJson::of(&params),
            consent: None,
        };
        Some((self.cluster.as_ref()?.parse().ok()?, input))
    }

    /// The next operation of the cluster becomes this agent's before its turn: the portal must take what comes of it.
    pub(super) fn hand_out_next(&self, portal: &Portal, now: PortalNow) -> Option<Changes> {
        let agent = self.agent.as_ref()?;
        let mut shard = portal.shard(portal.settings().shards.of_agent(agent));
        let mut work = Work::new(&mut shard.state);
        let known = work.agent(agent)?;
        let target = known.node_name.clone();
        let cluster = work.state().clusters.get(&known.cluster)?;
        let (id, operation) = next(work.state(), cluster)?;
        if operation.handed_to.as_ref() == Some(agent) {
            return None;
        }
        let id = id.clone();
        work.change(Change::OperationTargeted {
            operation: id.clone(),
            target,
        });
        work.change(Change::OperationHandedOut {
            operation: id,
            agent: agent.clone(),
            at: portal.moment(now).time,
        });
        Some(portal.numbered(work.into_changes()))
    }

    /// Whether it is another one now.
    fn other_operation(&self, portal: &Portal, fault: Operation, sync: &mut SyncResponse) -> bool {
        let other = match fault {
            Operation::Withdrawn => return sync.operation.take().is_some(),
            Operation::Again => self.offer(portal, |state, _, agent| ended(state, agent)),
            Operation::Second => self.offer(portal, |state, cluster, _| next(state, cluster)),
            Operation::Unknown | Operation::WeakKey => None,
        };
        let is_other = other.is_some();
        sync.operation = other.or(sync.operation.take());
        is_other
    }

    /// An operation that is not due, as this agent would get it.
    fn offer(
        &self,
        portal: &Portal,
        find: impl for<'a> FnOnce(&'a ShardState, &'a Cluster, &AgentId) -> Option<Found<'a>>,
    ) -> Option<OperationOffer> {
        let agent = self.agent.as_ref()?;
        let mut shard = portal.shard(portal.settings().shards.of_agent(agent));
        let Shard { state, seals, .. } = &mut *shard;
        let known = state.agents.get(agent)?;
        let cluster = state.clusters.get(&known.cluster)?;
        let (id, operation) = find(state, cluster, agent)?;
        Some(OperationOffer {
            id: id.clone(),
            kind: operation.kind.clone(),
            target: known.node_name.clone(),
            params: seals.params(agent, &known.keys.current().sealing, id, operation),
            consent: operation.consent.clone(),
        })
    }

    /// The document of another cluster, as one of its agents gets it; none where there is none.
    fn foreign(&self, portal: &Portal) -> Option<RawJson> {
        (0..portal.settings().shards.count()).find_map(|index| {
            let mut shard = portal.shard(index);
            let Shard { state, seals, .. } = &mut *shard;
            let (id, document) = another(state, self)?;
            let recipient = state.agents.get(id)?.keys.current().sealing;
            Some(seals.document(id, &recipient, document))
        })
    }
}

/// An operation with its ID.
type Found<'a> = (&'a OperationId, &'a OperationOfCluster);

/// The document of another cluster, and an agent that gets it.
fn another<'a>(
    state: &'a ShardState,
    whose: &Whose,
) -> Option<(&'a AgentId, &'a DocumentOfCluster)> {
    let own = whose.cluster.as_deref();
    let mut others = (state.clusters.iter()).filter(|(id, _)| Some(id.as_str()) != own);
    others.find_map(|(_, cluster)| Some((cluster.agents.first()?, cluster.document.as_ref()?)))
}

/// The operation that an agent has ended last.
fn ended<'a>(state: &'a ShardState, agent: &AgentId) -> Option<Found<'a>> {
    let of_agent = state.operations.iter().filter(|(_, operation)| {
        operation.handed_to.as_ref() == Some(agent) && operation.ended_at.is_some()
    });
    of_agent.max_by_key(|(_, operation)| operation.ended_at)
}

/// Whether an agent was given the operation whose turn it is.
fn has_first(state: &ShardState, cluster: Option<&Cluster>, agent: &AgentId) -> bool {
    let first = cluster.and_then(|cluster| cluster.queue.front());
    let first = first.and_then(|id| state.operations.get(id));
    first.is_some_and(|first| first.handed_to.as_ref() == Some(agent))
}

/// The operation of a cluster that is not its turn yet.
fn next<'a>(state: &'a ShardState, cluster: &'a Cluster) -> Option<Found<'a>> {
    let id = cluster.queue.get(1)?;
    Some((id, state.operations.get(id)?))
}

pub(super) fn other_document(fault: Document, desired: &RawValue) -> RawJson {
    let mut document: Value = serde_json::from_str(desired.get()).unwrap_or_default();
    let generation = document["generation"].as_u64().unwrap_or_default();
    match fault {
        Document::Stale => document["generation"] = generation.saturating_sub(1).into(),
        Document::Ahead => document["generation"] = generation.saturating_add(1).into(),
        Document::ClearSecret => document["secrets"]["hcloud_token"] = "in clear".into(),
        Document::OtherKey => {
            let sealed: Sealed = Sealed::from_bytes([7; OVERHEAD_BYTES + 16]);
            document["secrets"]["hcloud_token"] = json!(sealed);
        }
        Document::UnknownAddon => {
            let addon = json!({
                "name": "nobody-knows-it", "enabled": true, "options": {}, "secret_options": {},
            });
            if let Some(addons) = document["addons"].as_array_mut() {
                addons.push(addon);
            }
        }
        Document::Foreign => {}
    }
    RawJson::of(&document)
}

pub(super) fn other_manifest(
    fault: Manifest,
    signed: &SignedManifest,
    portal: &Portal,
) -> SignedManifest {
    match fault {
        Manifest::OtherKey => sign_manifest(
            &SigningKey::from_seed(STRANGER),
            Arc::clone(&signed.payload),
        ),
        Manifest::Tampered => {
            // A space where JSON may have one: the same manifest, and not what was signed.
            let payload = [&signed.payload[..], b" "].concat();
            SignedManifest {
                payload: payload.into(),
                ..signed.clone()
            }
        }
        Manifest::OtherVersion => {
            let canonical = (portal.settings().dialect)
                .to_canonical(protocol::dialect::Message::Manifest, &signed.payload);
            let mut manifest: Value =
                serde_json::from_slice(&canonical.unwrap_or_default()).unwrap_or_default();
            manifest["version"] = "2000.1.1".into();
            portal.sign_in_dialect(manifest.to_string().into_bytes())
        }
    }
}
