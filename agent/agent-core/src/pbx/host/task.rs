//! The tasks that an agent asks its host to perform, with typed parameters.
//!
//! Tasks are idempotent unless [`Work::is_destructive`](crate::journal::Work::is_destructive) says
//! otherwise. They contain secrets only in sealed form, which the host decrypts. No task runs a
//! user-supplied command (OPS-5).

use std::fmt;

use protocol::hash::Sha256Hex;
use protocol::id::{AgentVersion, SnapshotName};
use protocol::pbx::enroll::{BootstrapSecrets, S3Access};
use protocol::pbx::operation::{Role, ServerRejoinParams};
use protocol::pbx::sync::IngressMode;
use protocol::sign::SigningPublicKey;
use protocol::time::Timestamp;
use serde::{Deserialize, Serialize};

pub use super::uid::Uid;
use crate::pbx::addon::object::ObjectId;
pub use crate::work::DocumentStep;

/// The number of hex digits in a [`SubjectHash`].
const SUBJECT_HASH_DIGITS: usize = 16;

/// The purpose of stopping k3s, which determines the preconditions to check first. A step that
/// cannot succeed must not cause an outage.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum StopReason {
    /// A restore. The snapshot must exist, be complete, and match this cluster's token.
    Restore {
        snapshot: SnapshotName,
        source: RestoreSource,
        /// The hash of the token that the snapshot was taken with, if known.
        token_hash: Option<String>,
    },
    /// A rejoin. The token must decrypt, and the other server must respond.
    Rejoin(Box<ServerRejoinParams>),
}

/// A ServiceAccount created by `access.issue` (OP-7).
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Account {
    pub name: AccountName,
    /// When access was requested, by the portal's clock. It is stored on the object, so that a
    /// revocation can identify older accounts.
    pub asked_at: Timestamp,
}

/// The name of an access ServiceAccount: `pbx-access-<hash of the subject>-<role>`. A repeated
/// request finds the same account, and no other object can be mistaken for one.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct AccountName {
    pub subject: SubjectHash,
    pub role: Role,
}

/// The first 16 hex digits of a subject's SHA-256, which lets free text be part of a name
/// (FILE-18).
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct SubjectHash(String);

impl SubjectHash {
    /// The hash that names new accounts. It ignores letter case and surrounding whitespace.
    pub fn canonical(subject: &str) -> Self {
        Self::of(&subject.trim().to_lowercase())
    }

    /// Hashes the subject exactly as written.
    pub fn of(subject: &str) -> Self {
        let mut hash = Sha256Hex::of(subject.as_bytes()).to_string();
        hash.truncate(SUBJECT_HASH_DIGITS);
        Self(hash)
    }
}

impl AccountName {
    /// Parses a name; `None` if it is not that of an access account.
    pub fn read(name: &str) -> Option<Self> {
        let (subject, role) = name.strip_prefix("pbx-access-")?.rsplit_once('-')?;
        let is_hash = subject.len() == SUBJECT_HASH_DIGITS
            && subject.bytes().all(|it| b"0123456789abcdef".contains(&it));
        Some(Self {
            subject: is_hash.then(|| SubjectHash(subject.to_owned()))?,
            role: role.parse().ok()?,
        })
    }
}

impl fmt::Display for AccountName {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "pbx-access-{}-{}", self.subject.0, self.role)
    }
}

/// An agent binary, as described by a verified manifest.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Program {
    pub version: AgentVersion,
    pub url: String,
    pub sha256: Sha256Hex,
    /// The size in bytes.
    pub size: u64,
}

/// Selects which key pairs to generate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum KeySlot {
    /// The node's first keys. Existing ones are returned instead of being replaced (ENR-11).
    First,
    /// The next keys of a rotation, replacing any pending ones. The output includes the proof for
    /// the portal: the new key's signature over the old and new public keys.
    Next {
        /// The signing key in use.
        old: SigningPublicKey,
    },
}

/// The source of the cluster's sealed secrets.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Secrets {
    /// From `bootstrap.json`.
    Bootstrap,
    /// From a document.
    Document(Box<BootstrapSecrets>),
}

/// The source of the bucket's sealed credentials.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Bucket {
    /// From `bootstrap.json`.
    Bootstrap,
    /// From a document.
    Document(Box<S3Access>),
}

/// k3s's drop-ins (FILE-16).
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct DropIns {
    /// The snapshot schedule in cron syntax.
    pub snapshot_schedule: String,
    /// The number of snapshots to keep.
    pub snapshot_retention: u32,
    /// `None` leaves the ingress drop-in unchanged.
    pub ingress_mode: Option<IngressMode>,
}

/// An object to delete.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct DeletionTarget {
    pub id: ObjectId,
    /// The observed UID, so that an object recreated under the same name is not deleted.
    pub uid: Uid,
}

/// The location of a snapshot to restore (OP-3).
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum RestoreSource {
    /// k3s's copy on the node.
    Local,
    /// The bucket.
    S3(Bucket),
}
