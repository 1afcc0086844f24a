//! Operations that a portal can request from a node, and the events that report their progress.
//! This module defines the kinds and their steps, the destructive steps (OPS-4) and the kinds that
//! do not need the Kubernetes API (OPS-6).
//!
//! Like the desired state, an offer is parsed in two stages: the [`OperationOffer`] as part of the
//! sync response, and its parameters with [`OperationOffer::params`]. An unknown kind or a
//! plaintext secret therefore rejects only the operation, not the document in the same response. No
//! kind runs arbitrary commands (OPS-5).

pub(crate) mod kind;

use std::fmt;
use std::sync::Arc;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::hash::Sha256Hex;
use crate::id::{EntryName, KeyId, NodeName, OperationId, ReleaseVersion, SnapshotName};
use crate::json::{JsonError, RawJson};
use crate::limits::{
    DIAGNOSTICS_BYTES_MAX, EVENTS_PER_CALL_MAX, LOG_CALL_BYTES_MAX, LOG_LINE_BYTES_MAX,
    LOG_TAIL_LINES_MAX,
};
use crate::seal::{Kubeconfig, Sealed, SealingPublicKey};
use crate::string_enum::schema;
use crate::time::Timestamp;
use crate::verified::base64_text;

pub use self::kind::{DrainParams, Kind, OperationResult, Params};

crate::string_enum! {
    /// The type of an operation. An unknown kind is reported as `unsupported` (OPS-5, WIRE-5).
    pub enum OperationKind ("operation kind") {
        /// Takes a snapshot and confirms that it reached the bucket (OP-1).
        SnapshotSave = "snapshot.save",
        /// Resets the cluster's state to a snapshot (OP-2).
        ClusterRestore = "cluster.restore",
        /// Updates the node image in place (OP-5).
        ClusterUpgrade = "cluster.upgrade",
        /// Issues a kubeconfig, sealed to the requester's key (OP-7).
        AccessIssue = "access.issue",
        /// Revokes access (OP-8).
        AccessRevoke = "access.revoke",
        /// Replaces the agent's own keys (OP-9).
        AgentRotateKey = "agent.rotate_key",
        /// Tests new bucket credentials before they are used (OP-10).
        S3Verify = "s3.verify",
        /// Collects diagnostics, with the user's consent (OP-11).
        DiagCollect = "diag.collect",
        /// Joins a server to the cluster again (OP-12).
        ServerRejoin = "server.rejoin",
        /// Evicts a node's pods (OP-12).
        NodeDrain = "node.drain",
        /// Removes a node that no longer exists from the cluster (OP-12).
        NodeForget = "node.forget",
        ..
    }
}

crate::string_enum! {
    /// A step of an operation. Some steps occur in several kinds.
    pub enum Step ("step") {
        /// Takes the snapshot.
        Save = "save",
        /// Checks that the snapshot is in the bucket.
        ConfirmS3 = "confirm_s3",
        /// Reports the result.
        Report = "report",
        /// Stops k3s.
        StopK3s = "stop_k3s",
        /// Fetches the snapshot and resets the cluster to it (OP-3).
        ResetRestore = "reset_restore",
        /// Starts k3s.
        StartK3s = "start_k3s",
        /// Waits for the Kubernetes API.
        WaitApi = "wait_api",
        /// Deletes Nodes that did not rejoin (OP-4).
        ForgetStaleNodes = "forget_stale_nodes",
        /// Checks the preconditions of the upgrade.
        Preflight = "preflight",
        /// Takes a snapshot for rollback.
        PreSnapshot = "pre_snapshot",
        /// Fetches the image.
        FetchImage = "fetch_image",
        /// Installs the image as a boot entry.
        StageSlot = "stage_slot",
        /// Reboots into the new image.
        Reboot = "reboot",
        /// Waits until the node is healthy on the new image (OP-6).
        HealthGate = "health_gate",
        /// Makes the new image permanent.
        Commit = "commit",
        /// Creates the ServiceAccount.
        EnsureSa = "ensure_sa",
        /// Requests a token for the ServiceAccount.
        Token = "token",
        /// Seals the kubeconfig.
        Seal = "seal",
        /// Deletes ServiceAccounts.
        DeleteSa = "delete_sa",
        /// Generates new keys.
        Generate = "generate",
        /// Registers the new keys with the portal.
        Register = "register",
        /// Uses the new keys for the first time.
        Confirm = "confirm",
        /// Lists the bucket.
        ListBucket = "list_bucket",
        /// Collects the bundle.
        Collect = "collect",
        /// Empties k3s's datastore on this server.
        ClearDatastore = "clear_datastore",
        /// Marks the node as unschedulable.
        Cordon = "cordon",
        /// Evicts the node's pods.
        Evict = "evict",
        /// Confirms that the node no longer exists.
        ConfirmGone = "confirm_gone",
        /// Deletes the Node object.
        DeleteNode = "delete_node",
    }
}

impl Step {
    /// Whether the step is destructive. After a crash during such a step, the agent inspects the
    /// node instead of blindly repeating it (OPS-4).
    pub const fn is_destructive(self) -> bool {
        matches!(
            self,
            Self::ResetRestore | Self::Reboot | Self::ClearDatastore
        )
    }
}

/// An operation sent to an agent. Its parameters are parsed separately.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub struct OperationOffer {
    /// The operation's ID, restricted to characters that are safe in a file name (FILE-8).
    pub id: OperationId,
    /// The type of operation.
    pub kind: OperationKind,
    /// The node that is to run it (OPS-10).
    pub target: NodeName,
    /// The parameters as raw text.
    pub params: RawJson,
    /// The user's consent to this request (OP-11).
    pub consent: Option<Consent>,
}

/// A user's consent to one request (OP-11).
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub struct Consent {
    /// The user who consented.
    pub by: String,
    /// The time of consent.
    pub at: Timestamp,
    /// The text that the user agreed to.
    pub text: String,
}

/// The reason that an operation's parameters were rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ParamsError {
    /// A secret was sent in plaintext. Reported as `refused` with the reason `unsealed_secret`
    /// (OPS-10).
    #[error("{field} is a secret that is not sealed")]
    UnsealedSecret {
        /// The path of the secret's field.
        field: String,
    },
    /// The kind is unknown. Reported as `unsupported` (OPS-5).
    #[error("operation kind {kind:?} is unknown")]
    Unsupported {
        /// The kind as received.
        kind: String,
    },
    /// The parameters do not match the kind. Reported as `failed`.
    #[error("invalid parameters: {why}")]
    Shape { why: JsonError },
}

impl OperationOffer {}

/// The parameters of a kind that has none: `{}`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub struct NoParams {}

/// Parameters of `snapshot.save`.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub struct SnapshotSaveParams {
    /// The name that k3s is asked to give the snapshot.
    pub name: SnapshotName,
}

/// Parameters of `cluster.restore`.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub struct ClusterRestoreParams {
    /// The snapshot.
    pub snapshot: SnapshotName,
    /// The snapshot's location.
    pub source: SnapshotSource,
    /// k3s's hash of the token that the snapshot was taken with. Checked before k3s is stopped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token_hash: Option<String>,
}

crate::string_enum! {
    /// The location of a snapshot (OP-3).
    pub enum SnapshotSource ("snapshot source") {
        /// k3s's copy on the node.
        Local = "local",
        /// The bucket.
        S3 = "s3",
    }
}

/// Parameters of `cluster.upgrade`.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub struct ClusterUpgradeParams {
    /// The target release.
    pub release: ReleaseVersion,
}

/// Parameters of `access.issue`.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub struct AccessIssueParams {
    /// The user who gets access.
    pub subject: String,
    /// The role to grant.
    pub role: Role,
    /// The X25519 key to seal the kubeconfig to. Weak keys are rejected (KEY-1).
    pub recipient_key: SealingPublicKey,
    /// The lifetime in seconds.
    pub lifetime_seconds: u64,
}

crate::string_enum! {
    /// A user's level of access to a cluster.
    pub enum Role ("role") {
        /// Full access.
        Admin = "admin",
        /// Can modify workloads.
        Edit = "edit",
        /// Read-only access.
        View = "view",
    }
}

/// Parameters of `access.revoke`: `{"subject": …}` or `{"everyone": true}`, never both.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "RawAccessRevokeParams", into = "RawAccessRevokeParams")]
pub enum AccessRevokeParams {
    /// Revokes one user's access.
    Subject(String),
    /// Revokes every user's access.
    Everyone,
}

/// The wire form of [`AccessRevokeParams`], before validation.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "AccessRevokeAsWritten")]
struct RawAccessRevokeParams {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    subject: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    everyone: Option<bool>,
}

impl TryFrom<RawAccessRevokeParams> for AccessRevokeParams {
    type Error = &'static str;

    fn try_from(raw: RawAccessRevokeParams) -> Result<Self, Self::Error> {
        match (raw.subject, raw.everyone) {
            (Some(subject), None | Some(false)) => Ok(Self::Subject(subject)),
            (None, Some(true)) => Ok(Self::Everyone),
            _ => Err("either subject, or everyone with the value true"),
        }
    }
}

impl From<AccessRevokeParams> for RawAccessRevokeParams {
    fn from(params: AccessRevokeParams) -> Self {
        match params {
            AccessRevokeParams::Subject(subject) => Self {
                subject: Some(subject),
                everyone: None,
            },
            AccessRevokeParams::Everyone => Self {
                subject: None,
                everyone: Some(true),
            },
        }
    }
}

/// Parameters of `server.rejoin`.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub struct ServerRejoinParams {
    /// The URL of a running server.
    pub server_url: String,
    /// The k3s server token.
    pub token: Sealed,
}

/// Parameters of `node.drain` and `node.forget`.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub struct NodeParams {
    /// The node.
    pub node: NodeName,
}

/// Optional parameters of `node.drain`, sent beside `node`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct DrainOptions {
    /// Also evict pods that no controller will recreate.
    pub force: bool,
    /// Also evict pods with an `emptyDir` volume, whose data is lost.
    pub delete_emptydir_data: bool,
    /// How long to wait for pods to leave: 300 by default, at most 1,500.
    pub timeout_seconds: Option<u64>,
    /// Evict nothing, and undo the cordon of an earlier drain.
    pub uncordon: bool,
}

/// Further optional parameters of `node.drain`, sent beside `node`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[non_exhaustive]
pub struct EvictionOptions {
    /// Change nothing, and report the pods that a drain would evict or the obstacles that it would
    /// meet.
    pub dry_run: bool,
    /// The time that each pod gets to terminate, in place of its own
    /// `terminationGracePeriodSeconds`.
    pub grace_period_seconds: Option<u32>,
}

/// Result of `snapshot.save`.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub struct SnapshotSaveResult {
    /// The snapshot's full name.
    pub name: SnapshotName,
    /// The size in bytes.
    pub size: u64,
    /// The snapshot's hash.
    pub sha256: Sha256Hex,
    /// The snapshot's location.
    pub location: String,
}

/// Result of `cluster.restore`.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub struct ClusterRestoreResult {
    /// The snapshot that the cluster was reset to.
    pub snapshot: SnapshotName,
    /// Nodes that did not rejoin (OP-4).
    pub forgotten_nodes: Vec<NodeName>,
    /// The issued accounts in the snapshot, all of which were deleted.
    pub revoked: Vec<String>,
}

/// Result of `cluster.upgrade`.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub struct ClusterUpgradeResult {
    /// The running release.
    pub release: ReleaseVersion,
    /// The active boot entry.
    pub entry: EntryName,
    /// The running k3s version.
    pub k3s_version: String,
}

/// Result of `access.issue`.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub struct AccessIssueResult {
    /// The kubeconfig, sealed to the recipient's key (OP-7).
    pub sealed_kubeconfig: Sealed<Kubeconfig>,
    /// The expiry time.
    pub expires_at: Timestamp,
}

/// Result of `access.revoke`.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub struct AccessRevokeResult {
    /// The ServiceAccounts that were deleted.
    pub deleted: Vec<String>,
}

/// Result of `agent.rotate_key`.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub struct AgentRotateKeyResult {
    /// The ID of the signing key in use.
    pub active_key_id: KeyId,
}

/// Result of `s3.verify`.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub struct S3VerifyResult {
    /// How many objects the bucket listed.
    pub objects_seen: u64,
}

/// Result of `diag.collect`.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub struct DiagCollectResult {
    /// A gzipped tar, in base64 on the wire.
    pub bundle: Bundle,
    /// Whether content was omitted to fit the size limit.
    pub truncated: bool,
}

/// A diagnostic bundle: at most 128 KiB before base64.
#[derive(Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(try_from = "BundleBytes", into = "BundleBytes")]
pub struct Bundle(Arc<[u8]>);

/// The wire form of [`Bundle`], before the size check.
#[derive(Serialize, Deserialize)]
#[serde(transparent)]
struct BundleBytes(#[serde(with = "base64_text")] Arc<[u8]>);

/// A bundle that is too large.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a bundle of {0} bytes; at most {DIAGNOSTICS_BYTES_MAX} are allowed")]
pub struct BundleTooLarge(pub usize);

schema!(
    Bundle,
    schemars::json_schema!({
        "description": "A gzipped tar of at most 128 KiB, as base64.", "type": "string",
        "pattern": crate::string_enum::BASE64_PATTERN, "maxLength": DIAGNOSTICS_BYTES_MAX.div_ceil(3) * 4,
    })
);

impl Bundle {
    /// Wraps the bytes. Fails if they exceed the size limit.
    pub fn new(bytes: impl Into<Arc<[u8]>>) -> Result<Self, BundleTooLarge> {
        let bytes = bytes.into();
        if bytes.len() > DIAGNOSTICS_BYTES_MAX {
            Err(BundleTooLarge(bytes.len()))
        } else {
            Ok(Self(bytes))
        }
    }

    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Debug for Bundle {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "bundle of {} bytes", self.0.len())
    }
}

impl TryFrom<BundleBytes> for Bundle {
    type Error = BundleTooLarge;

    fn try_from(bytes: BundleBytes) -> Result<Self, BundleTooLarge> {
        Self::new(bytes.0)
    }
}

impl From<Bundle> for BundleBytes {
    fn from(bundle: Bundle) -> Self {
        Self(bundle.0)
    }
}

/// Result of `server.rejoin`.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub struct ServerRejoinResult {
    /// The node that joined.
    pub node: NodeName,
}

/// Result of `node.drain`.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub struct NodeDrainResult {
    /// The evicted pods; after a dry run, the pods that would be evicted.
    pub evicted: Vec<String>,
    /// The remaining pods. Empty since a drain fails if any remain; agents of version 0.1.0 may
    /// list some.
    pub left: Vec<String>,
}

/// Result of `node.forget`.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub struct NodeForgetResult {
    /// Whether there was a Node to delete.
    pub deleted: bool,
}

/// `POST /operations/{id}/events` (OPS-8). Limits: 100 events, 200 log lines per event, 1 KiB per
/// line, 128 KiB of log in total. The portal must handle duplicate and out-of-order sequence
/// numbers.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "RawOperationEvents")]
pub struct OperationEvents {
    events: Vec<OperationEvent>,
}

/// Events of an operation, in order.
#[derive(Deserialize, JsonSchema)]
#[schemars(rename = "EventsAsWritten")]
struct RawOperationEvents {
    /// The events: at most 100, with at most 128 KiB of log in all.
    #[schemars(length(max = 100))]
    events: Vec<OperationEvent>,
}

/// A batch of events that violates a protocol limit or rule.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidEvents {
    /// Too many events for one request.
    #[error("{0} events; a request may have at most {EVENTS_PER_CALL_MAX}")]
    TooMany(usize),
    /// An event numbered 0.
    #[error("an event numbered 0; numbers count from 1")]
    NumberedZero,
    /// `started` without a step, or `unsupported` or `refused` with one.
    #[error("event {0}: started needs a step; unsupported and refused must have none")]
    StateAndStep(u64),
    /// A log with too many lines.
    #[error("event {0} has more than {LOG_TAIL_LINES_MAX} log lines")]
    TooManyLines(u64),
    /// A line that is too long.
    #[error("event {0} has a log line of more than {LOG_LINE_BYTES_MAX} bytes")]
    LineTooLong(u64),
    /// Too much log data for one request.
    #[error("{0} bytes of log; a request may have at most {LOG_CALL_BYTES_MAX}")]
    TooMuchLog(usize),
}

impl OperationEvents {
    /// Validates the events against the limits for one request.
    pub fn new(events: Vec<OperationEvent>) -> Result<Self, InvalidEvents> {
        if events.len() > EVENTS_PER_CALL_MAX {
            return Err(InvalidEvents::TooMany(events.len()));
        }
        let mut log_bytes = 0;
        for event in &events {
            let sequence = event.sequence;
            if sequence == 0 {
                return Err(InvalidEvents::NumberedZero);
            }
            let is_consistent = match event.state {
                EventState::Started => event.step.is_some(),
                EventState::Unsupported | EventState::Refused => event.step.is_none(),
                EventState::Succeeded | EventState::Failed => true,
            };
            if !is_consistent {
                return Err(InvalidEvents::StateAndStep(sequence));
            }
            let lines = event.log_tail.as_deref().unwrap_or_default();
            if lines.len() > LOG_TAIL_LINES_MAX {
                return Err(InvalidEvents::TooManyLines(sequence));
            }
            if lines.iter().any(|line| line.len() > LOG_LINE_BYTES_MAX) {
                return Err(InvalidEvents::LineTooLong(sequence));
            }
            log_bytes += lines.iter().map(String::len).sum::<usize>();
        }
        if log_bytes > LOG_CALL_BYTES_MAX {
            Err(InvalidEvents::TooMuchLog(log_bytes))
        } else {
            Ok(Self { events })
        }
    }

    /// The events, in order.
    pub fn events(&self) -> &[OperationEvent] {
        &self.events
    }
}

impl TryFrom<RawOperationEvents> for OperationEvents {
    type Error = InvalidEvents;

    fn try_from(raw: RawOperationEvents) -> Result<Self, InvalidEvents> {
        Self::new(raw.events)
    }
}

/// An operation event.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[schemars(extend("allOf" = [
    {"if": {"properties": {"state": {"const": "started"}}},
     "then": {"required": ["step"], "properties": {"step": {"type": "string"}}}},
    {"if": {"properties": {"state": {"enum": ["unsupported", "refused"]}}},
     "then": {"properties": {"step": {"type": "null"}}}},
]))]
pub struct OperationEvent {
    /// Counts from 1 within the operation (OPS-8).
    #[schemars(range(min = 1))]
    pub sequence: u64,
    /// The time of the event.
    pub at: Timestamp,
    /// The step; null for the operation's final event.
    pub step: Option<Step>,
    /// The new state of the step or operation.
    pub state: EventState,
    /// A human-readable message.
    pub message: Option<String>,
    /// The last lines of the operation's log (OPS-3): at most 200, each of at most 1 KiB.
    #[schemars(length(max = 200), inner(length(max = 1024)))]
    pub log_tail: Option<Vec<String>>,
    /// The reason, with `failed` and `refused`.
    pub reason: Option<Reason>,
    /// The result, with the final `succeeded` event.
    pub result: Option<RawJson>,
}

impl OperationEvent {
    /// Whether this event ends the operation. Only the final event has no step.
    pub fn is_final(&self) -> bool {
        self.step.is_none()
    }
}

crate::string_enum! {
    /// The state that an event reports for a step or an operation.
    pub enum EventState ("event state") {
        Started = "started",
        Succeeded = "succeeded",
        /// The step or operation failed (OPS-3).
        Failed = "failed",
        /// The agent does not know the operation's kind (OPS-5).
        Unsupported = "unsupported",
        /// The agent declined to start the operation (OPS-6, OPS-10).
        Refused = "refused",
    }
}

crate::string_enum! {
    /// The reason that an operation failed or was refused. Unknown reasons are accepted.
    pub enum Reason ("reason") {
        /// The Kubernetes API is down (OPS-6).
        ApiDown = "api_down",
        /// A secret parameter was sent in plaintext (OPS-10).
        UnsealedSecret = "unsealed_secret",
        /// The request has no user consent (OP-11).
        NoConsent = "no_consent",
        /// The recipient's key is weak (KEY-1).
        InvalidKey = "invalid_key",
        /// The release's manifest failed verification (UPD-4, UPD-6).
        ManifestRejected = "manifest_rejected",
        /// The operation would remove the agent's own node (OP-12).
        OwnNode = "own_node",
        /// The agent lost its persisted state for the operation.
        StateLost = "state_lost",
        /// The operation was resumed too many times.
        ResumeLimit = "resume_limit",
        /// The node's state does not show whether an interrupted destructive step took effect
        /// (OPS-4).
        Unclear = "unclear",
        /// The node rolled back to the old image (OP-6).
        Returned = "returned",
        /// The node rolled back across a minor version of k3s.
        ReturnedMinorChanged = "returned_minor_changed",
        /// The machine does not persist EFI variables.
        NoPersistentEfiVariables = "no_persistent_efi_variables",
        ..
    }
}

/// The response to events (OPS-8).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "EventsAnswer")]
#[serde(expecting = "struct EventsAnswer")]
pub struct EventsResponse {
    /// The highest sequence up to which there is no gap.
    pub accepted_sequence: u64,
}
