//! Agents, their active keys, and key rotation.
//!
//! A rotation registers a second key pair. The first pair stays active until the second is first
//! used, for at most 24 hours. Secrets are sealed to the sealing key that is paired with the
//! signing key that verified the request (SEAL-1). Agents are created in [`crate::enroll`].

use std::collections::BTreeMap;
use std::sync::Arc;

use protocol::id::{AgentId, AgentVersion, Arch, ClusterId, NodeName, OperationId, ServerId};
use protocol::limits::KEY_OVERLAP_SECONDS_MAX;
use protocol::mutant;
use protocol::pbx::enroll::EnrollResponse;
use protocol::pbx::operation::OperationKind;
use protocol::pbx::rotate::{RotateKeyRequest, RotateKeyResponse};
use protocol::pbx::sync::SyncReport;
use protocol::problem::ProblemCode;
use protocol::seal::SealingPublicKey;
use protocol::sign::{SigningPublicKey, VerifyingKey, WeakKey, rotation_proof_bytes};
use protocol::time::Timestamp;
use serde::{Deserialize, Serialize};

use crate::clock::PortalInstant;
use crate::operations::ClearParams;
use crate::response::Rejection;
use crate::seals::Sealer;
use crate::state::{Change, ShardState, Transaction};

/// An enrolled agent.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Agent {
    pub(crate) cluster: ClusterId,
    pub(crate) node_name: NodeName,
    pub(crate) enrollment: Enrollment,
    pub(crate) keys: Keys,
    pub(crate) revoked_at: Option<Timestamp>,
    pub(crate) last_report: Option<ReceivedReport>,
    /// The cluster-wide number of this agent's last report with `leader: true` (OPS-10).
    pub(crate) last_led: Option<u64>,
    pub(crate) reports: u64,
    /// The signing key that the agent was last asked to replace, and the operation that requested
    /// it (OP-9).
    pub(crate) rotation_asked_for: Option<(SigningPublicKey, OperationId)>,
}

/// An agent's enrollment, stored so that a repeated request gets the same response (ENR-10).
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Enrollment {
    pub at: Timestamp,
    pub server_id: ServerId,
    /// The keys at enrollment.
    pub keys: KeyPair,
    /// The agent version at enrollment.
    pub agent_version: AgentVersion,
    pub arch: Arch,
    /// The original response, sealed to the enrollment key.
    pub answer: Arc<EnrollResponse>,
}

/// A sync report and its arrival time.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct ReceivedReport {
    pub(crate) at: Timestamp,
    /// The cluster-wide sequence number of the report.
    pub(crate) order: u64,
    pub(crate) report: Arc<SyncReport>,
}

/// An agent's keys: one pair, or two during a rotation.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Keys {
    current: KeyPair,
    next: Option<Box<KeyPair>>,
}

/// A signing key and the sealing key that was registered with it. Both passed the weak key check
/// (KEY-1).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyPair {
    #[serde(with = "verifying_key")]
    pub signing: VerifyingKey,
    /// The recipient key for secrets.
    pub sealing: SealingPublicKey,
    pub registered_at: Timestamp,
    /// The signing key that this pair replaces, if it was registered by a rotation.
    pub replaces: Option<SigningPublicKey>,
}

impl Keys {
    pub(crate) fn new(current: KeyPair) -> Self {
        Self {
            current,
            next: None,
        }
    }

    /// Registers a second pair, replacing any pending one.
    pub(crate) fn register(&mut self, next: Box<KeyPair>) {
        self.next = Some(next);
    }

    /// Makes the pending pair the only pair. Called on its first use.
    pub(crate) fn switch(&mut self) {
        if let Some(next) = self.next.take() {
            self.current = *next;
        }
    }

    /// The older of the stored pairs.
    pub(crate) fn current(&self) -> &KeyPair {
        &self.current
    }

    /// The pairs that may sign a request, oldest first. The old pair is omitted once the overlap
    /// has expired.
    pub(crate) fn active(&self, now: PortalInstant) -> impl Iterator<Item = &KeyPair> {
        let is_expired = self.next().is_some_and(|next| overlap_expired(next, now));
        self.all().skip(usize::from(is_expired))
    }

    /// The active pair with the given signing key.
    pub(crate) fn pair(&self, key: &SigningPublicKey, now: PortalInstant) -> Option<&KeyPair> {
        self.active(now).find(|pair| pair.signing.public() == *key)
    }

    /// The pending pair, which replaces the current one on first use.
    pub(crate) fn next(&self) -> Option<&KeyPair> {
        self.next.as_deref()
    }

    /// All stored pairs, active or not, oldest first.
    pub(crate) fn all(&self) -> impl Iterator<Item = &KeyPair> {
        std::iter::once(&self.current).chain(self.next())
    }
}

/// Whether more than 24 hours have passed on the portal's clock since `next` was registered.
fn overlap_expired(next: &KeyPair, now: PortalInstant) -> bool {
    let elapsed_ms = now
        .time
        .unix_ms()
        .saturating_sub(next.registered_at.unix_ms());
    u64::try_from(elapsed_ms).is_ok_and(|elapsed_ms| elapsed_ms > KEY_OVERLAP_SECONDS_MAX * 1000)
}

impl Agent {
    pub(crate) fn is_revoked(&self) -> bool {
        self.revoked_at.is_some()
    }

    /// Whether the agent's last report said that it is the leader.
    pub(crate) fn is_leader(&self) -> bool {
        self.last_report
            .as_ref()
            .is_some_and(|received| received.report.leader)
    }
}

/// Every key ever registered, with its agent (KEY-1). Replaced keys and the keys of revoked agents
/// are retained.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct KeyRegistry {
    signing: BTreeMap<SigningPublicKey, AgentId>,
    sealing: BTreeMap<SealingPublicKey, AgentId>,
}

impl KeyRegistry {
    /// The agent that registered a signing key.
    pub(crate) fn owner_of_signing(&self, key: &SigningPublicKey) -> Option<&AgentId> {
        self.signing.get(key)
    }

    fn contains(&self, signing: &SigningPublicKey, sealing: &SealingPublicKey) -> bool {
        self.signing.contains_key(signing) || self.sealing.contains_key(sealing)
    }

    /// Applies a change if it concerns keys.
    pub(crate) fn apply(&mut self, change: &Change) {
        match change {
            Change::Enrolled {
                agent, enrollment, ..
            } => self.add(agent, &enrollment.keys),
            Change::KeysRegistered { agent, keys } => self.add(agent, keys),
            Change::Emptied => *self = Self::default(),
            _ => {}
        }
    }

    fn add(&mut self, agent: &AgentId, keys: &KeyPair) {
        self.signing.insert(keys.signing.public(), agent.clone());
        self.sealing.insert(keys.sealing, agent.clone());
    }
}

/// Parses both keys and rejects weak ones (KEY-1).
pub(crate) fn parse_strong_keys(
    signing: &SigningPublicKey,
    sealing: &SealingPublicKey,
) -> Result<(VerifyingKey, SealingPublicKey), Box<Rejection>> {
    let weak = |field, error: WeakKey| {
        let actual = format!("{field}: {error}");
        Rejection::new(
            ProblemCode::InvalidKey,
            "KEY-1",
            "strong keys in their canonical encoding",
            actual,
        )
    };
    let signing = VerifyingKey::parse(signing).map_err(|error| weak("signing_key", error))?;
    let sealing = sealing
        .checked()
        .map_err(|error| weak("sealing_key", error))?;
    Ok((signing, sealing))
}

/// Handles a parsed `POST /rotate-key`. `verified_by` is the pair that verified the request.
pub(crate) fn rotate(
    tx: &mut Transaction<'_>,
    registry: &mut KeyRegistry,
    agent_id: &AgentId,
    verified_by: &KeyPair,
    request: &RotateKeyRequest,
    now: PortalInstant,
) -> Result<RotateKeyResponse, Box<Rejection>> {
    let invalid_key = |expected: &str, actual: &str| {
        Rejection::new(ProblemCode::InvalidKey, "KEY-1", expected, actual)
    };
    let (signing, sealing) = parse_strong_keys(&request.signing_key, &request.sealing_key)?;
    let response = RotateKeyResponse {
        active_key_id: signing.key_id(),
    };

    let agent = tx
        .agent(agent_id)
        .ok_or_else(|| invalid_key("a known agent", "a deleted one"))?;
    // A retry after a lost response is signed with the old key, or with the new one after the
    // switch.
    let existing = agent
        .keys
        .all()
        .find(|pair| pair.signing == signing && pair.sealing == sealing);
    let replaced = match existing {
        Some(pair) => pair.replaces,
        None => Some(verified_by.signing.public()),
    };

    let Some(replaced) = replaced else {
        return Err(invalid_key(
            "new keys",
            "the keys that the agent was enrolled with",
        ));
    };
    if !signing.verify(
        &rotation_proof_bytes(&replaced, &request.signing_key),
        &request.proof,
    ) {
        return Err(invalid_key(
            "proof: the new signing key's signature over the old signing key's 32 bytes and then the new one's",
            "a proof that does not verify",
        ));
    }

    if existing.is_some() || mutant!("registers-no-keys") {
        return Ok(response);
    }
    if registry.contains(&request.signing_key, &request.sealing_key) {
        return Err(invalid_key(
            "keys that no agent has registered",
            "a key that is registered",
        ));
    }

    let keys = KeyPair {
        signing,
        sealing,
        registered_at: now.time,
        replaces: Some(replaced),
    };
    tx.apply_with_keys(
        Change::KeysRegistered {
            agent: agent_id.clone(),
            keys: Box::new(keys),
        },
        registry,
    );
    if mutant!("drops-old-keys-at-once") {
        let agent = agent_id.clone();
        tx.apply_with_keys(Change::KeysSwitched { agent }, registry);
    }
    Ok(response)
}

/// The key age at which an agent is asked to rotate (OP-9).
const KEY_AGE_MS_MAX: i64 = 90 * 24 * 60 * 60 * 1000;

/// The delay before a new request, after a rotation operation ended without replacing the keys.
const ROTATION_RETRY_MS: i64 = 24 * 60 * 60 * 1000;

/// Queues an `agent.rotate_key` operation if the agent's keys are 90 days old by the portal's clock
/// (OP-9). If it ends without replacing the keys, another is queued a day later. At most one is
/// pending, even if the clock jumps. It waits in the cluster's queue like any other operation.
pub(crate) fn request_rotation_if_due(
    tx: &mut Transaction<'_>,
    sealer: &mut Sealer,
    agent_id: &AgentId,
    signed_with: &KeyPair,
    now: PortalInstant,
) {
    let is_old = |keys: &KeyPair| {
        let age_ms = now
            .time
            .unix_ms()
            .saturating_sub(keys.registered_at.unix_ms());
        age_ms >= KEY_AGE_MS_MAX
    };

    // Fast path: most agents sign with recent keys, and the keys checked below are never older than
    // the signing pair.
    if !is_old(signed_with) {
        return;
    }
    let Some(agent) = tx.agent(agent_id) else {
        return;
    };
    if agent.keys.next().is_some() {
        return;
    }

    let keys = agent.keys.current();
    let key = keys.signing.public();
    let recently_requested =
        agent
            .rotation_asked_for
            .as_ref()
            .is_some_and(|(requested_key, operation)| {
                *requested_key == key && !is_retry_due(tx.state(), operation, now)
            });
    if !is_old(keys) || recently_requested {
        return;
    }

    let cluster = agent.cluster.clone();
    let target = Some(agent.node_name.clone());
    let operation = sealer.mint_operation(tx.state());
    let params = ClearParams::none();
    let kind = OperationKind::AgentRotateKey;
    tx.apply(Change::RotationAsked {
        agent: agent_id.clone(),
        key,
        operation: operation.clone(),
    });
    tx.apply(Change::OperationMade {
        operation,
        cluster,
        kind,
        target,
        params,
        consent: None,
        at: now.time,
    });
}

/// Whether the operation ended at least a day ago or no longer exists.
fn is_retry_due(state: &ShardState, operation: &OperationId, now: PortalInstant) -> bool {
    let Some(operation) = state.operations.get(operation) else {
        return true;
    };
    operation
        .ended_at
        .is_some_and(|at| now.time.unix_ms().saturating_sub(at.unix_ms()) >= ROTATION_RETRY_MS)
}

/// Serializes a verifying key as its 32 bytes. Deserialization rejects weak keys.
mod verifying_key {
    use serde::{Deserializer, Serializer, de::Error as _};

    use super::*;

    pub(super) fn serialize<S: Serializer>(
        key: &VerifyingKey,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        key.public().serialize(serializer)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<VerifyingKey, D::Error> {
        let public = SigningPublicKey::deserialize(deserializer)?;
        VerifyingKey::parse(&public).map_err(D::Error::custom)
    }
}
