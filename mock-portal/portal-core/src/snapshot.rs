//! Snapshots of the portal's complete state, which a server can persist and restart from.
//!
//! [`Changes`](crate::Changes) alone would suffice, but every request adds some, so replaying them
//! all would take longer and longer. A snapshot replaces all changes up to its sequence number, and
//! later changes are applied on top.

use serde::{Deserialize, Serialize};

use crate::clock::ClockSetting;
use crate::hetzner::Hetzner;
use crate::identities::KeyRegistry;
use crate::releases::Releases;
use crate::state::ShardState;

/// The portal's complete state. Its serialized form contains plaintext secrets, so write it only to
/// the portal's own disk.
pub struct Snapshot {
    /// The sequence number of the last included change.
    pub sequence: u64,
    /// The state of each shard, in shard order.
    pub shards: Vec<ShardSnapshot>,
    pub shared: SharedSnapshot,
}

/// The state of one shard.
#[derive(Serialize, Deserialize)]
#[serde(transparent)]
pub struct ShardSnapshot(pub(crate) ShardState);

/// The state that all shards share.
#[derive(Serialize, Deserialize)]
pub struct SharedSnapshot {
    pub(crate) registry: KeyRegistry,
    pub(crate) releases: Releases,
    pub(crate) hetzner: Hetzner,
    pub(crate) clock: ClockSetting,
}

/// A snapshot cannot be loaded because its number of shards differs from the portal's.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "it was made with {made} shards, and this portal has {has}: IDs name their shard, so the number cannot change"
)]
pub struct ShardCountMismatch {
    /// The number of shards in the snapshot.
    pub made: usize,
    /// The number of shards in the portal.
    pub has: usize,
}
