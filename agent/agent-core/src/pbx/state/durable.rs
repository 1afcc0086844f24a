//! The agent's persisted state and its schema version.
//!
//! A store may split the state across files (FILE-5, FILE-6). It is a single value here so that one
//! write changes related data together. `bootstrap.json` and the private keys belong to the host,
//! and only tasks access them.
//!
//! Unknown fields are ignored, so that an older binary can read state that a newer one wrote with
//! the same schema. A newer schema is rejected.

use std::collections::BTreeMap;
use std::sync::Arc;

use protocol::hash::Sha256Hex;
use protocol::id::{
    AgentId, AgentVersion, Generation, NodeName, OperationId, ReleaseVersion, ServerId,
    SnapshotName,
};
use protocol::json::RawJson;
use protocol::pbx::operation::{
    DiagCollectResult, EventState, OperationEvent, OperationKind, OperationOffer,
    SnapshotSaveResult, Step,
};
use protocol::pbx::sync::{DesiredState, OperationReport, OperationState};
use protocol::seal::{Kubeconfig, Sealed};
use protocol::sign::Signature;
use protocol::time::Timestamp;
use protocol::verified::SignedManifest;
use serde::{Deserialize, Serialize};

use crate::journal::{Ledger, StepRecord, Work};
use crate::limits::REVOCATIONS_MAX;
use crate::machine::KeyHandle;
use crate::pbx::addon::observed::AddonRecord;
use crate::pbx::host::boot::{Booted, Image};
use crate::pbx::host::task::{AccountName, Program, SubjectHash};
use crate::pbx::host::uid::Uid;
pub use crate::reason::{BanReason, IdleReason};
pub use crate::work::{EnrollStep, UpdateStep};

/// The schema version that this binary writes, and the newest that it reads.
pub const SCHEMA: u32 = 1;

/// The agent's persisted state.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Durable {
    pub schema: u32,
    /// `None` until the enrollment response is stored.
    #[serde(default)]
    pub identity: Option<Identity>,
    /// The enrollment in progress.
    #[serde(default)]
    pub enrollment: Option<Box<Enrollment>>,
    /// The reason why the agent has stopped sending requests.
    #[serde(default)]
    pub idle: Option<IdleReason>,
    /// The last accepted document.
    #[serde(default)]
    pub document: Option<Arc<AcceptedDocument>>,
    /// Whether that document has been applied once, as far as this agent can apply it.
    #[serde(default)]
    pub in_force: bool,
    /// The last applied generation; 0 before the first.
    #[serde(default)]
    pub applied_generation: Generation,
    /// The names of add-on objects, persisted before they are applied. They are retained after
    /// deletion, because a restore brings the objects back (ADD-5).
    #[serde(default)]
    pub addons: Arc<Vec<AddonRecord>>,
    /// The highest rollback floor of any verified manifest (UPD-6).
    #[serde(default)]
    pub floor: u64,
    /// The self-update in progress.
    #[serde(default)]
    pub update: Option<Box<Update>>,
    /// Banned versions, oldest first (UPD-3).
    #[serde(default)]
    pub bans: Vec<Ban>,
    /// The last release that a 426 response named and that could not be used (ANS-6).
    #[serde(default)]
    pub tried: Option<Box<RejectedRelease>>,
    /// The running operation.
    #[serde(default)]
    pub operation: Option<Box<RunningOperation>>,
    /// Operations that have ended, oldest first (OPS-7).
    #[serde(default)]
    pub finished: Arc<Vec<FinishedOperation>>,
    /// Events that the portal has not acknowledged, oldest operation first (OPS-8).
    #[serde(default)]
    pub outbox: Vec<Outbox>,
    /// Dropped events, shown in `status` until the portal has the operation's result (ANS-2,
    /// OPS-8).
    #[serde(default)]
    pub undeliverable: Vec<UndeliverableEvents>,
    /// The days on which this agent has run.
    #[serde(default)]
    pub days: Days,
    /// The access revocations that agents up to 0.4.0 recorded. The next restore clears them.
    #[serde(default)]
    pub revocations: Option<Box<Revocations>>,
    /// The previous state was unreadable (FILE-13), so the first operation that the portal offers
    /// may already have been started.
    #[serde(default)]
    pub is_after_loss: bool,
}

impl Default for Durable {
    /// The state of a node that was never started.
    fn default() -> Self {
        Self {
            schema: SCHEMA,
            identity: None,
            enrollment: None,
            idle: None,
            document: None,
            in_force: true,
            applied_generation: Generation(0),
            addons: Arc::default(),
            floor: 0,
            update: None,
            bans: Vec::new(),
            tried: None,
            operation: None,
            finished: Arc::default(),
            outbox: Vec::new(),
            undeliverable: Vec::new(),
            days: Days::default(),
            revocations: None,
            is_after_loss: false,
        }
    }
}

/// The persisted state cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub enum LoadStateError {
    /// A newer binary wrote the state, and this one would lose the fields that it does not know.
    #[error(
        "the state has schema {found}, but this version reads up to {SCHEMA}; use the version that wrote it"
    )]
    NewerSchema { found: u32 },
    /// The JSON is invalid.
    #[error("cannot read the state: {0}")]
    Unreadable(#[from] serde_json::Error),
}

impl Durable {
    /// Builds the state of a node whose state file is unreadable (FILE-13), from the separately
    /// stored identity and enrollment progress. The portal resends the rest. The progress of a
    /// running operation is lost; none can exist before the first sync. With neither an identity
    /// nor an enrollment, the agent stays idle.
    pub fn after_loss(identity: Option<Identity>, enrollment: Option<Box<Enrollment>>) -> Self {
        let has_no_identity = identity.is_none() && enrollment.is_none();
        Self {
            idle: has_no_identity.then_some(IdleReason::IdentityLost),
            is_after_loss: enrollment
                .as_deref()
                .is_none_or(Enrollment::may_have_synced),
            identity,
            enrollment,
            ..Self::default()
        }
    }

    /// Parses the state from JSON.
    pub fn read(json: &[u8]) -> Result<Self, LoadStateError> {
        #[derive(Deserialize)]
        struct SchemaOnly {
            schema: u32,
        }
        let SchemaOnly { schema } = serde_json::from_slice(json)?;
        if schema > SCHEMA {
            return Err(LoadStateError::NewerSchema { found: schema });
        }
        Ok(serde_json::from_slice(json)?)
    }

    /// Reports the running operation, or else the oldest one whose result the portal has not
    /// acknowledged.
    pub fn operation_report(&self) -> Option<OperationReport> {
        if let Some(running) = self.operation.as_deref() {
            return Some(OperationReport {
                id: running.offer.id.clone(),
                kind: running.offer.kind.clone(),
                step: Some(running.step),
                state: OperationState::Running,
            });
        }
        let unacknowledged = self.outbox.first()?;
        let mut finished = self.finished.iter().rev();
        let finished = finished.find(|finished| finished.id == unacknowledged.operation)?;
        Some(OperationReport {
            id: finished.id.clone(),
            kind: finished.kind.clone(),
            step: None,
            state: state_of(finished.end.state),
        })
    }

    /// Serializes the state.
    pub fn to_json(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("the state has only string keys and raw JSON")
    }
}

/// The operation's state after an operation-level event.
pub(crate) fn state_of(state: EventState) -> OperationState {
    match state {
        EventState::Started => OperationState::Running,
        EventState::Succeeded => OperationState::Succeeded,
        EventState::Failed => OperationState::Failed,
        EventState::Unsupported => OperationState::Unsupported,
        EventState::Refused => OperationState::Refused,
    }
}

impl Ledger for Durable {
    type Work = Work;

    fn holds(&self, record: &StepRecord) -> bool {
        match &record.work {
            Work::Enrollment { step } => self.enrollment.as_ref().is_some_and(|enrollment| {
                (enrollment.step, enrollment.attempt) == (*step, record.attempt)
            }),
            Work::Document { generation, .. } => self
                .document
                .as_ref()
                .is_some_and(|document| document.generation == *generation),
            Work::Update { version, step } => self.update.as_ref().is_some_and(|update| {
                update.program.version == *version
                    && (update.step, update.attempt) == (*step, record.attempt)
            }),
            Work::Operation { operation, step } => self.operation.as_ref().is_some_and(|running| {
                running.offer.id == *operation
                    && (running.step, running.attempt) == (*step, record.attempt)
            }),
        }
    }
}

/// An agent's ID and keys.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Identity {
    /// The ID that the portal assigned.
    pub agent_id: AgentId,
    /// The keys that sign requests.
    pub active: KeyPairs,
    /// The second set of keys during a rotation: the new keys before they are confirmed, and the
    /// old ones afterwards (OP-9).
    #[serde(default)]
    pub other: Option<Box<KeyPairs>>,
}

/// A signing and a sealing key pair.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct KeyPairs {
    pub handle: KeyHandle,
    /// When the keys were generated, by the best estimate of the portal's clock.
    pub created_at: Timestamp,
}

/// An enrollment in progress (ENR-1 to ENR-6).
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Enrollment {
    /// The current step.
    pub step: EnrollStep,
    /// The step's attempt number, from 1. Once the agent syncs, it counts on through the remaining
    /// steps (ENR-13).
    pub attempt: u32,
    /// The keys, once they are generated.
    #[serde(default)]
    pub keys: Option<KeyPairs>,
    /// The provider's server ID, once it is known.
    #[serde(default)]
    pub server_id: Option<ServerId>,
    /// How often the portal has rejected the token with one of ENR-7's codes, or the request with
    /// 400 (ANS-2). The last attempt is counted while it is in flight, and once more if it is
    /// repeated after a crash.
    #[serde(default)]
    pub refusals: u32,
}

impl Enrollment {
    /// False if the agent has certainly not synced yet (ENR-13).
    pub(crate) fn may_have_synced(&self) -> bool {
        self.step > EnrollStep::StoreAnswer && self.attempt > 1
    }
}

/// The last accepted document. It is fully validated, but may not be applied yet.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct AcceptedDocument {
    pub generation: Generation,
    /// The release that the document names.
    pub release: ReleaseVersion,
    /// The text, byte for byte as received.
    pub raw: RawJson,
    /// The release's manifest, verified before this was written (SYNC-4).
    pub manifest: Arc<SignedManifest>,
}

impl AcceptedDocument {
    /// Parses the document, which was validated before it was accepted.
    pub(crate) fn desired(&self) -> Option<DesiredState> {
        serde_json::from_str(self.raw.get()).ok()
    }
}

/// A self-update in progress (UPD-1).
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Update {
    /// The release that contains the binary.
    pub release: ReleaseVersion,
    /// The binary to install.
    pub program: Program,
    /// A 426 response triggered the update, regardless of the document (ANS-6).
    #[serde(default)]
    pub too_old: bool,
    /// The version that ran before.
    pub from: AgentVersion,
    /// The current step.
    pub step: UpdateStep,
    /// The step's attempt number, from 1.
    pub attempt: u32,
    /// The number of process restarts during the update.
    #[serde(default)]
    pub resumes: u32,
}

/// A version that is temporarily not installed again (UPD-3).
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Ban {
    pub version: AgentVersion,
    pub reason: BanReason,
    /// The end of the ban by the portal's time; `None` until that time is known.
    #[serde(default)]
    pub until: Option<Timestamp>,
}

/// A release that a 426 response named and that could not be used (ANS-6).
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RejectedRelease {
    pub release: ReleaseVersion,
    /// When it may be requested again, by the portal's time; `None` until that time is known.
    #[serde(default)]
    pub until: Option<Timestamp>,
}

/// The persisted state of the running operation.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RunningOperation {
    /// The original offer, which takes precedence over later offers with the same ID (OPS-9).
    pub offer: OperationOffer,
    /// The current step.
    pub step: Step,
    /// The step's attempt number, from 1.
    pub attempt: u32,
    /// The number of process restarts during the operation.
    #[serde(default)]
    pub resumes: u32,
    /// The sequence number of the next event.
    pub next_sequence: u64,
    pub data: StepData,
}

/// The intermediate results of an operation, filled in step by step.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StepData {
    /// For `snapshot.save`.
    SnapshotSave {
        /// After `save`: the snapshot's actual name.
        saved: Option<SnapshotName>,
        /// After `confirm_s3`: the complete result.
        confirmed: Option<SnapshotSaveResult>,
    },
    /// For `cluster.restore`.
    ClusterRestore {
        /// The issued accounts in the snapshot, once they are listed.
        #[serde(default)]
        revoked: Option<RestoredAccounts>,
        /// After `forget_stale_nodes`: the nodes that did not come back.
        forgotten_nodes: Option<Vec<NodeName>>,
    },
    /// For `cluster.upgrade`.
    ClusterUpgrade(Box<Upgrade>),
    /// For `access.issue`.
    AccessIssue {
        /// When access was requested, by the portal's clock.
        asked_at: Timestamp,
        /// After `token`: the token, sealed to the agent's own key.
        token: Option<Sealed>,
        /// After `token`: its expiry, by the portal's clock.
        expires_at: Option<Timestamp>,
        /// After `seal`: the kubeconfig, sealed to the requester.
        kubeconfig: Option<Sealed<Kubeconfig>>,
    },
    /// For `access.revoke`.
    AccessRevoke {
        /// In `delete_sa`, once the accounts are listed: the accounts to delete. A crash during the
        /// deletion does not change the list.
        accounts: Option<Vec<AccountName>>,
    },
    /// For `s3.verify`.
    S3Verify {
        /// After `list_bucket`.
        objects_seen: Option<u64>,
    },
    /// For `diag.collect`.
    DiagCollect {
        /// After `collect`.
        collected: Option<DiagCollectResult>,
    },
    /// For `server.rejoin`, which has no intermediate results.
    ServerRejoin,
    /// For `node.drain`.
    NodeDrain {
        /// After `cordon`: the node's pods, so that the result is complete even after a crash.
        pods: Option<Vec<String>>,
        /// After `evict`: the pods that could not be evicted.
        left: Option<Vec<String>>,
    },
    /// For `node.forget`.
    NodeForget {
        /// After `confirm_gone`.
        gone: Option<GoneNode>,
    },
    /// For `agent.rotate_key`.
    AgentRotateKey {
        /// After `generate`: the new keys.
        new: Option<NewKeys>,
        /// Set once a request signed with the new keys has succeeded.
        #[serde(default)]
        confirmed: bool,
    },
}

/// The intermediate results of an upgrade.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Upgrade {
    /// In `preflight`, once the release's manifest was verified.
    pub image: Option<Image>,
    /// In `preflight`: the number of checks at which the node was not ready. Later: those at which
    /// the booted image was not identified.
    #[serde(default)]
    pub looks: u32,
    /// After `preflight`: the node's state before the upgrade.
    pub from: Option<PreUpgradeState>,
    /// In `pre_snapshot`: the snapshot's actual name.
    pub saved: Option<SnapshotName>,
    /// In `health_gate`: the number of consecutive passed checks.
    #[serde(default)]
    pub passes: u32,
    /// The reason why the last health check failed.
    #[serde(default)]
    pub unwell: Option<String>,
    /// The Deployments from before the upgrade that no longer existed at the last passed check.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub removed_deployments: Vec<String>,
}

/// The node's state before an upgrade.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PreUpgradeState {
    pub booted: Booted,
    /// The previous k3s version.
    pub k3s_version: String,
    /// The Deployments in `kube-system`.
    pub deployments: Vec<String>,
    /// The release of each one that Helm installed. Agents up to 0.8.0 did not record them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub helm_releases: Option<BTreeMap<String, String>>,
}

/// The issued accounts that a restore brought back.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RestoredAccounts {
    /// The accounts must still be deleted.
    Found(Vec<AccountName>),
    /// The accounts have been deleted.
    Deleted(Vec<AccountName>),
}

/// The result of the `confirm_gone` step of `node.forget`.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct GoneNode {
    /// The UID of the unresponsive Node; `None` if the Node does not exist.
    pub uid: Option<Uid>,
}

/// Access revocations, by the portal's clock. An account is revoked if it was requested at or
/// before the revocation.
///
/// Beyond `REVOCATIONS_MAX` subjects, the oldest revocation is widened to all subjects. Evicting
/// an entry can therefore remove access, but never restore it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Revocations {
    /// The time up to which all access is revoked.
    #[serde(default)]
    everyone: Option<Timestamp>,
    /// The time up to which each subject's access is revoked.
    #[serde(default)]
    subjects: BTreeMap<SubjectHash, Timestamp>,
}

impl Revocations {
    /// Revokes one subject's access up to `now`.
    pub fn revoke(&mut self, subject: SubjectHash, now: Timestamp) {
        self.subjects.insert(subject, now);
        if self.subjects.len() > REVOCATIONS_MAX
            && let Some((oldest, at)) = self.subjects.iter().min_by_key(|(_, at)| **at)
        {
            let oldest = oldest.clone();
            let at = *at;
            self.subjects.remove(&oldest);
            self.everyone = self.everyone.max(Some(at));
        }
    }

    /// Whether access that was requested at `asked_at` is revoked.
    pub fn include(&self, subject: &SubjectHash, asked_at: Timestamp) -> bool {
        let until = self.subjects.get(subject).copied().max(self.everyone);
        until.is_some_and(|until| asked_at <= until)
    }
}

/// The new keys of a rotation, before they are confirmed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct NewKeys {
    pub handle: KeyHandle,
    /// The new key's signature, which the portal requires as proof of possession.
    pub proof: Signature,
}

/// An operation that has ended, or was rejected before it started.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct FinishedOperation {
    pub id: OperationId,
    pub kind: OperationKind,
    /// The hash of the offer (OPS-9).
    pub content: Sha256Hex,
    /// The final event, which is resent if the operation is offered again (OPS-7).
    pub end: OperationEvent,
    /// The value of [`Days::seen`] when the operation ended.
    pub day: u32,
}

/// Events of one operation that the portal has not acknowledged.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Outbox {
    pub operation: OperationId,
    /// The events, in order.
    pub events: Vec<OperationEvent>,
}

/// A range of events that the portal did not accept.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct UndeliverableEvents {
    pub operation: OperationId,
    pub first_sequence: u64,
    pub count: u64,
    pub cause: Undeliverable,
}

/// The reason why events are undeliverable.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Undeliverable {
    /// The event was rejected with 400 on every allowed attempt (ANS-2).
    Refused {
        /// The problem code, or the HTTP status if there was none.
        code: String,
    },
    /// The portal responded with 404 because it did not assign the operation to this agent (OPS-8).
    UnknownOperation,
}

/// Counts the days on which the agent has run, so that a clock jump of any size counts as at most
/// one day.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Days {
    /// The number of days counted so far.
    pub seen: u32,
    /// The last counted day, in days since 1970.
    pub last: i64,
}

#[cfg(test)]
mod tests {
    use super::*;

    // Evicting a revocation may remove access, but never restores it.
    #[test]
    fn oldest_revocation_is_widened_to_everyone_at_the_limit() {
        let at = |seconds: i64| Timestamp::from_unix_ms(seconds * 1000);
        let mut revocations = Revocations::default();
        for number in 0..=REVOCATIONS_MAX {
            let subject = SubjectHash::of(&format!("person {number}"));
            revocations.revoke(subject, at(100 + i64::try_from(number).unwrap()));
        }
        let stranger = SubjectHash::of("somebody else");
        let second = SubjectHash::of("person 1");
        let rows = [
            (&stranger, 99, true),
            (&stranger, 100, true),
            (&stranger, 101, false),
            (&second, 101, true),
            (&second, 102, false),
        ];
        for (subject, asked_at, expected) in rows {
            assert_eq!(
                revocations.include(subject, at(asked_at)),
                expected,
                "{asked_at}"
            );
        }
    }
}
