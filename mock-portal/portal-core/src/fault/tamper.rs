//! Faults that produce a well-formed response with the wrong document, operation or manifest.

use std::sync::Arc;

use protocol::id::{AgentId, ClusterId, OperationId};
use protocol::json::RawJson;
use protocol::pbx::call::ResponseBody;
use protocol::pbx::operation::{OperationKind, OperationOffer};
use protocol::pbx::sync::SyncResponse;
use protocol::seal::{OVERHEAD_BYTES, Sealed};
use protocol::sign::SigningKey;
use protocol::verified::{SignedManifest, sign_manifest};
use scenario::fault::{Document, Fault, Manifest, Operation};
use scenario::fault_family;
use serde_json::value::RawValue;
use serde_json::{Value, json};

use super::Sender;
use crate::control::OperationInput;
use crate::documents::Document as DocumentOfCluster;
use crate::operations::Operation as OperationOfCluster;
use crate::portal::{Portal, Shard};
use crate::request::PortalNow;
use crate::response::{Content, PortalResponse};
use crate::state::{Change, Changes, Cluster, ShardState, Transaction};

/// The seed of a signing key that no agent trusts.
const UNTRUSTED_KEY_SEED: [u8; 32] = [90; 32];

impl Portal {
    /// Whether the current state lets `fault` change the response to `sender`.
    pub(super) fn is_applicable(&self, fault: &Fault, sender: &Sender) -> bool {
        if !matches!(fault, Fault::Document(_) | Fault::Operation(_)) {
            return true;
        }
        if *fault == Fault::Document(Document::Foreign) {
            let mut shards = 0..self.settings().shards.count();
            return shards
                .any(|index| find_foreign_document(&self.shard(index).state, sender).is_some());
        }
        let Some(agent) = &sender.agent else {
            return false;
        };
        let shard = self.agent_shard(agent);
        let state = &shard.state;
        let stored = state.agents.get(agent);
        let cluster = stored.and_then(|stored| state.clusters.get(&stored.cluster));
        match fault {
            Fault::Document(_) => cluster.is_some_and(|cluster| cluster.document.is_some()),
            Fault::Operation(Operation::Again) => last_finished_operation(state, agent).is_some(),
            Fault::Operation(Operation::Second) => {
                let queued = cluster.and_then(|cluster| next_operation(state, cluster));
                queued.is_some() && has_current_operation(state, cluster, agent)
            }
            Fault::Operation(Operation::Withdrawn) => has_current_operation(state, cluster, agent),
            _ => cluster.is_some(),
        }
    }
}

impl Sender {
    /// Revokes the sender. Returns `None` if it has no identity or is already revoked.
    pub(super) fn revoke(&self, portal: &Portal, now: PortalNow) -> Option<Changes> {
        let (_, changes) = portal.control(now).revoke(self.agent.as_ref()?).ok()?;
        (!changes.changes.is_empty()).then_some(changes)
    }

    /// Posts the fault's operation to the sender's cluster.
    pub(super) fn post_operation(
        &self,
        fault: Operation,
        portal: &Portal,
        now: PortalNow,
    ) -> Option<Changes> {
        let (cluster, input) = self.new_operation(fault)?;
        let posted = portal.control(now).post_operation(&cluster, input);
        posted.ok().map(|(_, changes)| changes)
    }

    /// Applies a content fault to a response. Returns false if the fault had no effect, and true
    /// for all other kinds of fault.
    pub(super) fn tamper(
        &self,
        fault: &Fault,
        portal: &Portal,
        response: &mut PortalResponse,
    ) -> bool {
        match (fault, &mut response.content) {
            (Fault::Document(fault), Content::Done(ResponseBody::Sync(sync))) => {
                let replacement = match &sync.desired {
                    _ if *fault == Document::Foreign => self.foreign_document(portal),
                    Some(desired) => Some(tamper_with_document(*fault, desired)),
                    None => None,
                };
                let is_changed = replacement.is_some();
                if is_changed {
                    Arc::make_mut(sync).desired = replacement;
                }
                is_changed
            }
            // These operations are already queued, so the fault counts regardless of this response.
            (Fault::Operation(Operation::Unknown | Operation::WeakKey), _) => true,
            (Fault::Operation(fault), Content::Done(ResponseBody::Sync(sync))) => {
                self.tamper_with_operation(portal, *fault, Arc::make_mut(sync))
            }
            (Fault::Manifest(fault), Content::Done(ResponseBody::Manifest(signed))) => {
                *signed = Arc::new(tamper_with_manifest(*fault, signed, portal));
                true
            }
            (Fault::Document(_) | Fault::Operation(_) | Fault::Manifest(_), _) => false,
            // Only the Manager sends snapshots; see `RequestFaults::tamper_with_snapshot`.
            (Fault::Snapshot(_), _) => true,
            (
                fault_family!(connection | processing | replacement | encoding | delivery | node),
                _,
            ) => true,
        }
    }

    /// The operation that `fault` creates, and its cluster.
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

    /// Assigns the cluster's second operation to the sender out of turn, so that the portal accepts
    /// its events.
    pub(super) fn hand_out_next(&self, portal: &Portal, now: PortalNow) -> Option<Changes> {
        let agent = self.agent.as_ref()?;
        let mut shard = portal.agent_shard(agent);
        let mut tx = Transaction::new(&mut shard.state);
        let stored = tx.agent(agent)?;
        let target = stored.node_name.clone();
        let cluster = tx.state().clusters.get(&stored.cluster)?;
        let (id, operation) = next_operation(tx.state(), cluster)?;
        if operation.handed_to.as_ref() == Some(agent) {
            return None;
        }
        let id = id.clone();
        tx.apply(Change::OperationTargeted {
            operation: id.clone(),
            target,
        });
        tx.apply(Change::OperationHandedOut {
            operation: id,
            agent: agent.clone(),
            at: portal.instant(now).time,
        });
        Some(portal.assign_sequence(tx.into_changes()))
    }

    /// Returns whether the response was changed.
    fn tamper_with_operation(
        &self,
        portal: &Portal,
        fault: Operation,
        sync: &mut SyncResponse,
    ) -> bool {
        let replacement = match fault {
            Operation::Withdrawn => return sync.operation.take().is_some(),
            Operation::Again => self.offer(portal, |state, _, agent| {
                last_finished_operation(state, agent)
            }),
            Operation::Second => {
                self.offer(portal, |state, cluster, _| next_operation(state, cluster))
            }
            Operation::Unknown | Operation::WeakKey => None,
        };
        let is_changed = replacement.is_some();
        sync.operation = replacement.or(sync.operation.take());
        is_changed
    }

    /// Builds the sender's offer for the out-of-turn operation that `find` selects.
    fn offer(
        &self,
        portal: &Portal,
        find: impl for<'a> FnOnce(&'a ShardState, &'a Cluster, &AgentId) -> Option<OperationEntry<'a>>,
    ) -> Option<OperationOffer> {
        let agent = self.agent.as_ref()?;
        let mut shard = portal.agent_shard(agent);
        let Shard { state, sealer, .. } = &mut *shard;
        let stored = state.agents.get(agent)?;
        let cluster = state.clusters.get(&stored.cluster)?;
        let (id, operation) = find(state, cluster, agent)?;
        Some(OperationOffer {
            id: id.clone(),
            kind: operation.kind.clone(),
            target: stored.node_name.clone(),
            params: sealer.params(agent, &stored.keys.current().sealing, id, operation),
            consent: operation.consent.clone(),
        })
    }

    /// Another cluster's document, sealed for one of that cluster's agents.
    fn foreign_document(&self, portal: &Portal) -> Option<RawJson> {
        (0..portal.settings().shards.count()).find_map(|index| {
            let mut shard = portal.shard(index);
            let Shard { state, sealer, .. } = &mut *shard;
            let (id, document) = find_foreign_document(state, self)?;
            let recipient = state.agents.get(id)?.keys.current().sealing;
            Some(sealer.document(id, &recipient, document))
        })
    }
}

type OperationEntry<'a> = (&'a OperationId, &'a OperationOfCluster);

/// Finds another cluster's document and one of that cluster's agents.
fn find_foreign_document<'a>(
    state: &'a ShardState,
    sender: &Sender,
) -> Option<(&'a AgentId, &'a DocumentOfCluster)> {
    let own = sender.cluster.as_deref();
    let mut others = state
        .clusters
        .iter()
        .filter(|(id, _)| Some(id.as_str()) != own);
    others.find_map(|(_, cluster)| Some((cluster.agents.first()?, cluster.document.as_ref()?)))
}

/// The operation that an agent finished most recently.
fn last_finished_operation<'a>(
    state: &'a ShardState,
    agent: &AgentId,
) -> Option<OperationEntry<'a>> {
    let finished = state.operations.iter().filter(|(_, operation)| {
        operation.handed_to.as_ref() == Some(agent) && operation.ended_at.is_some()
    });
    finished.max_by_key(|(_, operation)| operation.ended_at)
}

/// Whether the operation at the front of the queue was delivered to `agent`.
fn has_current_operation(state: &ShardState, cluster: Option<&Cluster>, agent: &AgentId) -> bool {
    let first = cluster.and_then(|cluster| cluster.queue.front());
    let first = first.and_then(|id| state.operations.get(id));
    first.is_some_and(|first| first.handed_to.as_ref() == Some(agent))
}

/// The second operation in a cluster's queue.
fn next_operation<'a>(state: &'a ShardState, cluster: &'a Cluster) -> Option<OperationEntry<'a>> {
    let id = cluster.queue.get(1)?;
    Some((id, state.operations.get(id)?))
}

pub(super) fn tamper_with_document(fault: Document, desired: &RawValue) -> RawJson {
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

pub(super) fn tamper_with_manifest(
    fault: Manifest,
    signed: &SignedManifest,
    portal: &Portal,
) -> SignedManifest {
    match fault {
        Manifest::OtherKey => sign_manifest(
            &SigningKey::from_seed(UNTRUSTED_KEY_SEED),
            Arc::clone(&signed.payload),
        ),
        Manifest::Tampered => {
            // Trailing whitespace leaves the JSON equivalent but invalidates the signature.
            let payload = [&signed.payload[..], b" "].concat();
            SignedManifest {
                payload: payload.into(),
                ..signed.clone()
            }
        }
        Manifest::OtherVersion => {
            let canonical = portal
                .settings()
                .dialect
                .to_canonical(protocol::dialect::Message::Manifest, &signed.payload);
            let mut manifest: Value =
                serde_json::from_slice(&canonical.unwrap_or_default()).unwrap_or_default();
            manifest["version"] = "2000.1.1".into();
            portal.sign_in_dialect(manifest.to_string().into_bytes())
        }
    }
}
