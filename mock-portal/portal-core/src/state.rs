//! The portal's persisted state, which is modified only through [`Change`]s.
//!
//! Request handlers read the state and emit changes, and only `apply` mutates it. Replaying a run's
//! changes in order on a new portal therefore reproduces the state, and a server can persist them
//! before it responds. Each change concerns either one shard or the shared state, and includes any
//! random values and timestamps that it needs.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use protocol::hash::Sha256Hex;
use protocol::id::{AgentId, ClusterId, NodeName, OperationId, ServerId};
use protocol::mutant;
use protocol::pbx::operation::{Consent, OperationEvent, OperationKind};
use protocol::pbx::sync::SyncReport;
use protocol::sign::SigningPublicKey;
use protocol::time::{Timestamp, UnixSeconds};
use protocol::verified::SignedManifest;
use serde::{Deserialize, Serialize};

use crate::clock::{ClockSetting, PortalInstant};
use crate::documents::{Document, SecretsInput};
use crate::enroll::{Token, TokenBinding};
use crate::hetzner::HetznerServer;
use crate::identities::{Agent, Enrollment, KeyPair, KeyRegistry, Keys, ReceivedReport};
use crate::operations::{ClearParams, DiscardedEvents, Operation};
use crate::replay::{ReplayCache, ReplayKey};
use crate::secret::{ClearOrSealed, in_clear};
use crate::shard::Shards;

/// The changes made by one request or control call, in order.
///
/// The serialized form contains the plaintext secrets of documents and operations, so write it only
/// to the portal's own disk.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Changes {
    /// The global sequence number, starting at 1, or 0 if nothing changed. Changes to the same
    /// object are numbered in the order in which they were made.
    pub sequence: u64,
    pub changes: Vec<Change>,
}

/// One change to the portal's state. Every sync produces two, so large and rare payloads are boxed.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Change {
    /// A cluster was created because a token named it.
    ClusterMade {
        cluster: ClusterId,
        /// The initial secrets, which apply until a document supplies others.
        secrets: Box<ClusterSecrets>,
    },
    /// A token was created.
    TokenMade {
        /// The token's hash.
        token: Sha256Hex,
        bound: TokenBinding,
    },
    /// A token was used.
    Enrolled {
        /// The token's hash.
        token: Sha256Hex,
        /// The new agent.
        agent: AgentId,
        enrollment: Box<Enrollment>,
    },
    /// An agent was revoked.
    Revoked { agent: AgentId, at: Timestamp },
    /// A valid, new signature was accepted (SIGN-5).
    SignatureSeen {
        agent: AgentId,
        /// The entry for the replay cache.
        seen: ReplayKey,
        /// The signature's timestamp, in Unix seconds.
        at: u64,
        /// The portal's time.
        time: Timestamp,
        monotonic_ms: u64,
    },
    /// An agent registered a second key pair, or replaced the pending one.
    KeysRegistered { agent: AgentId, keys: Box<KeyPair> },
    /// An agent used its second key pair, which retires the first.
    KeysSwitched { agent: AgentId },
    /// An agent was asked to rotate its old keys (OP-9).
    RotationAsked {
        agent: AgentId,
        /// The signing key to replace.
        key: SigningPublicKey,
        /// The operation that requests the rotation.
        operation: OperationId,
    },
    /// An agent sent a sync report.
    Reported {
        agent: AgentId,
        at: Timestamp,
        report: Arc<SyncReport>,
    },
    /// A cluster's document was set.
    DocumentSet {
        cluster: ClusterId,
        document: Box<Document>,
    },
    /// An operation was created and appended to its cluster's queue.
    OperationMade {
        operation: OperationId,
        cluster: ClusterId,
        kind: OperationKind,
        /// The target node, if one was specified (OPS-10).
        target: Option<NodeName>,
        params: ClearParams,
        consent: Option<Consent>,
        at: Timestamp,
    },
    /// An untargeted operation was assigned a node (OPS-10).
    OperationTargeted {
        operation: OperationId,
        target: NodeName,
    },
    /// An operation was delivered to an agent for the first time.
    OperationHandedOut {
        operation: OperationId,
        agent: AgentId,
        at: Timestamp,
    },
    /// Events of an operation were received (OPS-8).
    EventsTaken {
        operation: OperationId,
        at: Timestamp,
        /// The events that continue the stored sequence.
        stored: Vec<OperationEvent>,
        /// Counts of the discarded events.
        not_stored: DiscardedEvents,
    },
    /// A release was published.
    ReleasePublished { signed: Arc<SignedManifest> },
    /// The portal's clock was set.
    ClockSet { setting: ClockSetting },
    /// A server record was set in the simulated Hetzner API (ENR-4).
    HetznerServerPut {
        server_id: ServerId,
        server: HetznerServer,
    },
    /// All server records were deleted.
    HetznerForgotten,
    /// All clusters, tokens, agents, operations, published releases and cached signatures were
    /// deleted.
    Emptied,
}

/// A cluster's generated secrets: the k3s tokens, which no document supplies, and defaults for the
/// others.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ClusterSecrets {
    /// The k3s server token.
    #[serde(serialize_with = "in_clear")]
    pub k3s_token: ClearOrSealed,
    /// The k3s agent token.
    #[serde(serialize_with = "in_clear")]
    pub k3s_agent_token: ClearOrSealed,
    /// The secrets for nodes that enroll before the first document is set.
    pub bootstrap: SecretsInput,
}

/// The persisted state of one shard's clusters.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct ShardState {
    pub(crate) clusters: BTreeMap<ClusterId, Cluster>,
    /// Keyed by hash, so that the tokens themselves are never stored.
    pub(crate) tokens: BTreeMap<Sha256Hex, Token>,
    pub(crate) agents: BTreeMap<AgentId, Agent>,
    pub(crate) operations: BTreeMap<OperationId, Operation>,
    pub(crate) replay: ReplayCache,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Cluster {
    pub(crate) secrets: ClusterSecrets,
    pub(crate) document: Option<Document>,
    /// The agents, in enrollment order.
    pub(crate) agents: Vec<AgentId>,
    /// The unfinished operations, in creation order.
    pub(crate) queue: VecDeque<OperationId>,
    /// The number of reports from all of the cluster's agents.
    pub(crate) reports: u64,
}

/// Exclusive access to a shard's state during one request. Each change is applied and recorded
/// immediately; there is no rollback.
pub(crate) struct Transaction<'a> {
    state: &'a mut ShardState,
    changes: Vec<Change>,
}

impl<'a> Transaction<'a> {
    pub(crate) fn new(state: &'a mut ShardState) -> Self {
        Self {
            state,
            changes: Vec::new(),
        }
    }

    pub(crate) fn state(&self) -> &ShardState {
        self.state
    }

    pub(crate) fn agent(&self, agent: &AgentId) -> Option<&Agent> {
        self.state.agents.get(agent)
    }

    /// Applies and records a change.
    pub(crate) fn apply(&mut self, change: Change) {
        self.changes.push(change);
        if let Some(change) = self.changes.last() {
            self.state.apply(change);
        }
    }

    /// Like [`Self::apply`], for a change that registers keys. The caller must lock the registry
    /// before it checks the keys, so that two agents cannot register the same key.
    pub(crate) fn apply_with_keys(&mut self, change: Change, registry: &mut KeyRegistry) {
        registry.apply(&change);
        self.apply(change);
    }

    pub(crate) fn into_changes(self) -> Vec<Change> {
        self.changes
    }
}

impl Change {
    /// The shard that the change concerns, or `None` if it concerns the shared state or all shards.
    pub(crate) fn shard(&self, shards: Shards) -> Option<usize> {
        match self {
            Self::ClusterMade { cluster, .. } | Self::DocumentSet { cluster, .. } => {
                Some(shards.of_cluster(cluster))
            }
            Self::TokenMade { bound: binding, .. } => Some(shards.of_cluster(&binding.cluster)),
            Self::Enrolled { agent, .. }
            | Self::Revoked { agent, .. }
            | Self::SignatureSeen { agent, .. }
            | Self::KeysRegistered { agent, .. }
            | Self::KeysSwitched { agent }
            | Self::RotationAsked { agent, .. }
            | Self::Reported { agent, .. } => Some(shards.of_agent(agent)),
            Self::OperationMade { operation, .. }
            | Self::OperationTargeted { operation, .. }
            | Self::OperationHandedOut { operation, .. }
            | Self::EventsTaken { operation, .. } => Some(shards.of_operation(operation)),
            Self::ReleasePublished { .. }
            | Self::ClockSet { .. }
            | Self::HetznerServerPut { .. }
            | Self::HetznerForgotten
            | Self::Emptied => None,
        }
    }
}

impl ShardState {
    /// Applies a change. A change to an object that is not in this shard is ignored.
    pub(crate) fn apply(&mut self, change: &Change) {
        match change {
            Change::ClusterMade { cluster, secrets } => {
                self.clusters
                    .entry(cluster.clone())
                    .or_insert_with(|| Cluster {
                        secrets: (**secrets).clone(),
                        document: None,
                        agents: Vec::new(),
                        queue: VecDeque::new(),
                        reports: 0,
                    });
            }
            Change::TokenMade {
                token,
                bound: binding,
            } => {
                self.tokens.insert(
                    *token,
                    Token {
                        bound: binding.clone(),
                        used_by: None,
                    },
                );
            }
            Change::Enrolled {
                token,
                agent,
                enrollment,
            } => self.apply_enrollment(token, agent, enrollment),
            Change::Revoked { agent, at } => {
                if let Some(agent) = self.agents.get_mut(agent) {
                    agent.revoked_at.get_or_insert(*at);
                }
            }
            Change::SignatureSeen {
                agent: _,
                seen,
                at,
                time,
                monotonic_ms,
            } => {
                self.replay.insert(
                    *seen,
                    UnixSeconds(*at),
                    PortalInstant {
                        time: *time,
                        monotonic_ms: *monotonic_ms,
                    },
                );
            }
            Change::KeysRegistered { agent, keys } => {
                if let Some(agent) = self.agents.get_mut(agent) {
                    agent.keys.register(keys.clone());
                }
            }
            Change::KeysSwitched { agent } => {
                if let Some(agent) = self.agents.get_mut(agent) {
                    agent.keys.switch();
                }
            }
            Change::RotationAsked {
                agent,
                key,
                operation,
            } => {
                if let Some(agent) = self.agents.get_mut(agent) {
                    agent.rotation_asked_for = Some((*key, operation.clone()));
                }
            }
            Change::Reported { agent, at, report } => self.apply_report(agent, *at, report),
            Change::DocumentSet { cluster, document } => {
                if let Some(cluster) = self.clusters.get_mut(cluster) {
                    cluster.document = Some((**document).clone());
                }
            }
            Change::OperationMade {
                operation,
                cluster,
                kind,
                target,
                params,
                consent,
                at,
            } => {
                let Some(Cluster { queue, .. }) = self.clusters.get_mut(cluster) else {
                    return;
                };
                queue.push_back(operation.clone());
                let created = Operation {
                    cluster: cluster.clone(),
                    kind: kind.clone(),
                    target: target.clone(),
                    params: params.clone(),
                    consent: consent.clone(),
                    made_at: *at,
                    handed_to: None,
                    handed_out_at: None,
                    events: Vec::new(),
                    not_stored: DiscardedEvents::default(),
                    ended_at: None,
                };
                self.operations.insert(operation.clone(), created);
            }
            Change::OperationTargeted { operation, target } => {
                if let Some(operation) = self.operations.get_mut(operation) {
                    operation.target = Some(target.clone());
                }
            }
            Change::OperationHandedOut {
                operation,
                agent,
                at,
            } => {
                if let Some(operation) = self.operations.get_mut(operation) {
                    // A replacement server for the node starts the operation from the beginning.
                    operation.events.clear();
                    operation.handed_to = Some(agent.clone());
                    operation.handed_out_at = Some(*at);
                }
            }
            Change::EventsTaken {
                operation,
                at,
                stored,
                not_stored: discarded,
            } => {
                self.apply_events(operation, *at, stored, discarded);
            }
            Change::Emptied => *self = Self::default(),
            Change::ReleasePublished { .. }
            | Change::ClockSet { .. }
            | Change::HetznerServerPut { .. }
            | Change::HetznerForgotten => {}
        }
    }

    fn apply_enrollment(&mut self, token: &Sha256Hex, id: &AgentId, enrollment: &Enrollment) {
        let Some(token) = self.tokens.get_mut(token) else {
            return;
        };
        token.used_by = Some(id.clone());
        let agent = Agent {
            cluster: token.bound.cluster.clone(),
            node_name: token.bound.node_name.clone(),
            keys: Keys::new(enrollment.keys.clone()),
            enrollment: enrollment.clone(),
            revoked_at: None,
            last_report: None,
            last_led: None,
            reports: 0,
            rotation_asked_for: None,
        };
        if let Some(cluster) = self.clusters.get_mut(&agent.cluster) {
            cluster.agents.push(id.clone());
        }
        self.agents.insert(id.clone(), agent);
    }

    fn apply_report(&mut self, id: &AgentId, at: Timestamp, report: &Arc<SyncReport>) {
        let Some(agent) = self.agents.get_mut(id) else {
            return;
        };
        let Some(cluster) = self.clusters.get_mut(&agent.cluster) else {
            return;
        };
        cluster.reports += 1;
        agent.reports += 1;
        if report.leader {
            agent.last_led = Some(cluster.reports);
        }
        agent.last_report = Some(ReceivedReport {
            at,
            order: cluster.reports,
            report: Arc::clone(report),
        });
    }

    fn apply_events(
        &mut self,
        id: &OperationId,
        at: Timestamp,
        stored: &[OperationEvent],
        discarded: &DiscardedEvents,
    ) {
        let Some(operation) = self.operations.get_mut(id) else {
            return;
        };
        operation.events.extend_from_slice(stored);
        operation.not_stored.repeats += discarded.repeats;
        operation.not_stored.different_repeats += discarded.different_repeats;
        operation.not_stored.conflicting_repeats += discarded.conflicting_repeats;
        operation.not_stored.beyond_a_gap += discarded.beyond_a_gap;
        if operation.ended_at.is_none() && operation.final_event().is_some() {
            operation.ended_at = Some(at);
            if let Some(cluster) = self.clusters.get_mut(&operation.cluster) {
                let should_dequeue = !mutant!("never-ends-an-operation");
                cluster
                    .queue
                    .retain(|queued| queued != id || !should_dequeue);
            }
        }
    }
}
