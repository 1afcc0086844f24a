//! The response types of the control API. They contain no secrets except newly created tokens.

use std::collections::BTreeMap;
use std::sync::Arc;

use protocol::endpoint::Endpoint;
use protocol::hash::Sha256Hex;
use protocol::id::{
    AgentId, AgentVersion, Arch, ClusterId, EnrollmentToken, Generation, KeyId, NodeName,
    OperationId, ReleaseVersion, ServerId,
};
use protocol::json::RawJson;
use protocol::pbx::operation::{OperationEvent, OperationKind, Reason, Step};
use protocol::pbx::sync::SyncReport;
use protocol::problem::ProblemCode;
use protocol::seal::SealingPublicKey;
use protocol::sign::SigningPublicKey;
use protocol::time::Timestamp;
use scenario::fault::ActiveRule;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::clock::ClockSetting;
use crate::enroll::TokenBinding;
use crate::identities::{Agent, KeyPair};
use crate::portal::Shard;
use crate::request::PortalNow;

/// Response of `POST /tokens`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TokensMade {
    /// The tokens, in the order of their nodes.
    pub tokens: Vec<TokenLine>,
    /// Whether this call created all their clusters.
    #[serde(default)]
    pub created: bool,
}

/// Response of `GET /clusters/{id}`.
#[derive(Debug, Clone, PartialEq, Serialize, JsonSchema)]
pub struct ClusterView {
    /// The servers of the agents that are not revoked.
    pub servers: Vec<ClusterServer>,
    /// The document, its secrets redacted; null before the first.
    pub document: Option<Value>,
}

/// A server of a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
pub struct ClusterServer {
    /// Its node.
    pub node_name: NodeName,
    /// The ID with which it enrolled.
    pub server_id: ServerId,
}

/// An enrollment token and its bindings; null means unbound.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TokenLine {
    /// The token.
    pub token: EnrollmentToken,
    /// The cluster that the token is bound to.
    pub cluster_id: ClusterId,
    /// The node that the token is bound to.
    pub node_name: NodeName,
    /// The server that the token is bound to.
    pub server_id: Option<ServerId>,
    /// The boot image that the token is bound to.
    pub boot_image_sha256: Option<Sha256Hex>,
}

/// Response of `GET /agents`.
#[derive(Debug, Clone, PartialEq, Serialize, JsonSchema)]
pub struct AgentsPage {
    /// The agents, in the order of their IDs.
    pub agents: Vec<AgentSummary>,
    /// The cursor of the next page; null on the last.
    pub next_cursor: Option<AgentId>,
}

/// An agent's state.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum AgentState {
    /// Has one key pair.
    Active,
    /// Has two key pairs.
    Rotating,
    /// Revoked.
    Revoked,
}

/// An agent in a list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
pub struct AgentSummary {
    /// Its ID.
    pub id: AgentId,
    /// Its cluster.
    pub cluster_id: ClusterId,
    /// Its node.
    pub node_name: NodeName,
    /// Its server.
    pub server_id: ServerId,
    /// The current state.
    pub state: AgentState,
    /// When it was enrolled.
    pub enrolled_at: Timestamp,
    /// The time of its last report.
    pub last_report_at: Option<Timestamp>,
    /// The last reported agent version.
    pub agent_version: AgentVersion,
    /// The CPU architecture.
    pub arch: Arch,
    /// Whether it last reported being the leader.
    pub leader: bool,
    /// The last generation reported as applied.
    pub applied_generation: Generation,
    /// The number of reports received.
    pub reports: u64,
}

/// Response of `GET /agents/{id}`.
#[derive(Debug, Clone, PartialEq, Serialize, JsonSchema)]
pub struct AgentDetail {
    /// The same fields as in `GET /agents`.
    #[serde(flatten)]
    pub summary: AgentSummary,
    /// The active key, and its replacement during a rotation.
    pub keys: Vec<AgentKey>,
    /// When it was revoked.
    pub revoked_at: Option<Timestamp>,
    /// Its last report.
    pub last_report: Option<Arc<SyncReport>>,
}

/// A key pair of an agent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
pub struct AgentKey {
    /// The signing key's ID.
    pub id: KeyId,
    /// The signing key.
    pub signing_key: SigningPublicKey,
    /// The sealing key.
    pub sealing_key: SealingPublicKey,
    /// When they were registered.
    pub registered_at: Timestamp,
}

/// Response of `PUT /clusters/{id}/desired`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DesiredSet {
    /// The generation assigned to the document.
    pub generation: Generation,
    /// Warnings about accepted input that will not work.
    pub warnings: Vec<String>,
}

/// Response of `GET /clusters/{id}/desired`.
#[derive(Debug, Clone, PartialEq, Serialize, JsonSchema)]
pub struct DesiredView {
    /// The document's generation; 0 before the first.
    pub generation: Generation,
    /// When it was set.
    pub set_at: Option<Timestamp>,
    /// The document, its secrets redacted.
    pub desired: Option<Value>,
}

/// Response of `POST /clusters/{id}/operations`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct OperationPosted {
    /// Its ID.
    pub id: OperationId,
    /// Warnings about accepted input that will not work.
    pub warnings: Vec<String>,
}

/// An operation's state.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum OperationStatus {
    /// Waiting for earlier operations or for the node's next sync.
    Queued,
    /// Delivered to an agent, which has sent no event yet.
    HandedOut,
    /// The agent has sent events.
    Running,
    /// Succeeded.
    Succeeded,
    /// Failed.
    Failed,
    /// The agent does not know the kind.
    Unsupported,
    /// The agent refused to start it.
    Refused,
}

impl OperationStatus {
    /// The serialized name.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Queued => "queued",
            Self::HandedOut => "handed_out",
            Self::Running => "running",
            Self::Succeeded => "succeeded",
            Self::Failed => "failed",
            Self::Unsupported => "unsupported",
            Self::Refused => "refused",
        }
    }

    pub fn is_final(self) -> bool {
        match self {
            Self::Queued | Self::HandedOut | Self::Running => false,
            Self::Succeeded | Self::Failed | Self::Unsupported | Self::Refused => true,
        }
    }
}

/// Response of `GET /operations/{id}`.
#[derive(Debug, Clone, Serialize, JsonSchema)]
pub struct OperationView {
    /// Its ID.
    pub id: OperationId,
    /// Its cluster.
    pub cluster_id: ClusterId,
    /// Its kind.
    pub kind: OperationKind,
    /// The target node, once it is chosen (OPS-10).
    pub target: Option<NodeName>,
    /// The agent that it was delivered to.
    pub agent: Option<AgentId>,
    /// The current state.
    pub state: OperationStatus,
    /// The last reported step.
    pub step: Option<Step>,
    /// The reason for a failure or refusal.
    pub reason: Option<Reason>,
    /// The result.
    pub result: Option<RawJson>,
    /// The highest event number received without a gap.
    pub accepted_sequence: u64,
    /// The received events.
    pub events: Vec<OperationEvent>,
    /// Identical duplicate events (OPS-8).
    pub repeats: u64,
    /// Duplicate events with different content; the first version was kept (OPS-8).
    pub different_repeats: u64,
    /// The different duplicates, except those of a final event that have the same outcome.
    pub conflicting_repeats: u64,
    /// Events dropped because earlier ones were missing (OPS-8).
    pub beyond_a_gap: u64,
    /// The creation time.
    pub made_at: Timestamp,
    /// The time of first delivery.
    pub handed_out_at: Option<Timestamp>,
    /// When its final event was stored.
    pub ended_at: Option<Timestamp>,
}

/// A release in the response of `GET /releases`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReleaseView {
    /// The release.
    pub version: ReleaseVersion,
    /// Its agent version.
    pub agent_version: AgentVersion,
    /// Its rollback protection counter (UPD-6).
    pub floor: u64,
    /// The add-ons in it.
    pub addons: Vec<protocol::id::AddonName>,
    /// Whether a 426 names this release by default.
    pub latest: bool,
}

/// Response of `POST /releases`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReleasePublished {
    /// The release.
    pub version: ReleaseVersion,
    /// The key that signed it.
    pub key_id: KeyId,
    /// Warnings about accepted input.
    pub warnings: Vec<String>,
}

/// Response of `POST /releases/signed`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
#[non_exhaustive]
pub struct SignedReleasePublished {
    /// The release.
    pub version: ReleaseVersion,
    /// Warnings about accepted input.
    pub warnings: Vec<String>,
}

/// A public release signing key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReleaseKeyView {
    /// Its ID.
    pub id: KeyId,
    /// The key.
    pub public: SigningPublicKey,
}

/// Response of `PUT /clock`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ClockView {
    /// The portal's time.
    pub portal_time: Timestamp,
    /// The offset from the system clock in milliseconds; positive is ahead.
    pub offset_ms: i64,
    /// The clock drift in parts per million.
    pub drift_ppm: i64,
}

/// Response of `GET /counters`. Each request that reached the portal is counted in one line, by
/// endpoint, status and error code. A response counts once it is decided, even if it never arrives.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Counters {
    /// Response counts; zero counts are omitted.
    pub answers: Vec<CounterLine>,
}

/// The number of requests with one outcome.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, JsonSchema)]
pub struct CounterLine {
    /// The endpoint; null if the request matched no route.
    pub endpoint: Option<Endpoint>,
    /// The HTTP status; 0 if a fault or a disconnect prevented the response.
    pub status: u16,
    /// The error code; null on success.
    pub code: Option<ProblemCode>,
    /// The count.
    pub count: u64,
}

/// Counts of the objects that the portal stores.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Census {
    pub clusters: u64,
    /// Agents by state.
    pub agents: BTreeMap<AgentState, u64>,
    /// Unused tokens.
    pub tokens: u64,
    /// Signatures in the replay cache.
    pub replay: u64,
    /// The capacity of the replay cache.
    pub replay_capacity: u64,
    /// Secrets sealed since startup.
    pub seals: u64,
    /// Operations by kind and status.
    pub operations: BTreeMap<(OperationKind, OperationStatus), u64>,
    /// Duplicate events received (OPS-8).
    pub events_repeated: u64,
}

impl Census {
    pub(crate) fn add(&mut self, shard: &Shard) {
        let state = &shard.state;
        self.clusters += state.clusters.len() as u64;
        self.tokens += state
            .tokens
            .values()
            .filter(|token| token.used_by.is_none())
            .count() as u64;
        self.replay += state.replay.len() as u64;
        self.seals += shard.sealer.seal_count();
        for agent in state.agents.values() {
            *self.agents.entry(AgentState::of(agent)).or_default() += 1;
        }
        for operation in state.operations.values() {
            let key = (operation.kind.clone(), operation.status());
            *self.operations.entry(key).or_default() += 1;
            let not_stored = operation.not_stored;
            self.events_repeated += not_stored.repeats + not_stored.different_repeats;
        }
    }
}

impl TokenLine {
    pub(crate) fn of(token: &EnrollmentToken, binding: &TokenBinding) -> Self {
        Self {
            token: token.clone(),
            cluster_id: binding.cluster.clone(),
            node_name: binding.node_name.clone(),
            server_id: binding.server_id,
            boot_image_sha256: binding.boot_image_sha256,
        }
    }
}

impl AgentState {
    pub const ALL: [Self; 3] = [Self::Active, Self::Rotating, Self::Revoked];

    fn of(agent: &Agent) -> Self {
        match agent.keys.next() {
            _ if agent.is_revoked() => Self::Revoked,
            Some(_) => Self::Rotating,
            None => Self::Active,
        }
    }

    /// The serialized name.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Active => "active",
            Self::Rotating => "rotating",
            Self::Revoked => "revoked",
        }
    }
}

impl AgentSummary {
    pub(crate) fn of(id: &AgentId, agent: &Agent) -> Self {
        let last = agent.last_report.as_ref();
        Self {
            id: id.clone(),
            cluster_id: agent.cluster.clone(),
            node_name: agent.node_name.clone(),
            server_id: agent.enrollment.server_id,
            state: AgentState::of(agent),
            enrolled_at: agent.enrollment.at,
            last_report_at: last.map(|received| received.at),
            agent_version: last
                .map_or(&agent.enrollment.agent_version, |received| {
                    &received.report.agent_version
                })
                .clone(),
            arch: agent.enrollment.arch,
            leader: agent.is_leader(),
            applied_generation: last.map_or(Generation(0), |received| {
                received.report.document.applied_generation
            }),
            reports: agent.reports,
        }
    }
}

impl AgentDetail {
    pub(crate) fn of(id: &AgentId, agent: &Agent) -> Self {
        let key = |pair: &KeyPair| AgentKey {
            id: pair.signing.key_id(),
            signing_key: pair.signing.public(),
            sealing_key: pair.sealing,
            registered_at: pair.registered_at,
        };
        Self {
            summary: AgentSummary::of(id, agent),
            keys: agent.keys.all().map(key).collect(),
            revoked_at: agent.revoked_at,
            last_report: agent
                .last_report
                .as_ref()
                .map(|received| Arc::clone(&received.report)),
        }
    }
}

impl ClockView {
    pub(crate) fn of(setting: ClockSetting, now: PortalNow) -> Self {
        let ClockSetting {
            offset_ms,
            drift_ppm,
            ..
        } = setting;
        Self {
            portal_time: setting.instant(now).time,
            offset_ms,
            drift_ppm,
        }
    }
}

impl Counters {
    /// The number of responses of an endpoint with the given error code, or with status 200 if
    /// `code` is `None`.
    pub fn count(&self, endpoint: Endpoint, code: Option<ProblemCode>) -> u64 {
        let status = code.map_or(200, ProblemCode::status);
        let is_match = |line: &&CounterLine| {
            (line.endpoint, line.status, line.code) == (Some(endpoint), status, code)
        };
        let lines = self.answers.iter().filter(is_match);
        lines.map(|line| line.count).sum()
    }

    /// The total number of requests.
    pub fn total(&self) -> u64 {
        self.answers.iter().map(|line| line.count).sum()
    }
}

/// A fault rule at the portal.
#[derive(Debug, Clone, PartialEq, Serialize, JsonSchema)]
pub struct FaultView {
    /// Its number.
    pub id: u64,
    /// Its name.
    pub name: String,
    /// Whether the rule is active.
    pub in_force: bool,
    /// The injection count.
    pub struck: u64,
    /// Milliseconds since the rule became active.
    pub age_ms: u64,
    /// The rule, as it was written.
    pub rule: Value,
}

impl FaultView {
    pub(super) fn of(active: &ActiveRule, at_ms: u64) -> Self {
        Self {
            id: active.id.0,
            name: active.rule.name.clone(),
            in_force: !active.is_expired(at_ms),
            struck: active.struck,
            age_ms: at_ms.saturating_sub(active.since_ms),
            rule: active.written.clone(),
        }
    }
}
