//! The configuration of a portal.

use protocol::dialect::Dialect;
use protocol::hash::Sha256Hex;
use protocol::seal::{Sealed, SealingPublicKey, seal};
use protocol::sign::SigningKey;
use rand_chacha::ChaCha20Rng;

use crate::shard::Shards;

/// The configuration of a [`Portal`](super::Portal).
#[derive(Debug, Clone)]
pub struct Settings {
    /// The paths, header names and field names that the portal uses.
    pub dialect: Dialect,
    /// The key that signs releases.
    pub release_key: SigningKey,
    /// The random seed. The same seed and the same calls yield the same IDs, tokens and sealed
    /// boxes.
    pub seed: [u8; 32],
    /// The sealing function. Use [`seal`] unless only simulated nodes will open the boxes.
    pub seal: Seal,
    /// The capacity of the replay cache across all shards (SIGN-5). Each shard holds at least one
    /// signature.
    pub replay_capacity: usize,
    /// The lowest supported protocol version. Lower versions get 426.
    pub minimum_protocol: u32,
    /// Whether strings may contain U+0000, which some databases cannot store.
    pub takes_nul: bool,
    pub rate_limits: RateLimits,
    pub shards: Shards,
    /// The initial fault rules, which a reset restores.
    pub faults: Vec<scenario::fault::Injection>,
    /// The random seed for faults, derived from `seed` by default. The portals of one fleet share
    /// it, so that the agents affected by a rule do not depend on how the fleet is split.
    pub fault_seed: Option<u64>,
}

/// Seals a secret to a validated public key.
pub(crate) type Seal = fn(&SealingPublicKey, &[u8], &mut ChaCha20Rng) -> Sealed;

/// The limits beyond which the portal returns 429. There are none by default.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RateLimits {
    /// The limit on each agent's signed requests.
    pub per_agent: Option<RateLimit>,
    /// The limit on all enrollments together, because the sender is unknown until its token is
    /// read.
    pub enroll: Option<RateLimit>,
}

/// A fixed-window rate limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RateLimit {
    /// The number of requests allowed per window.
    pub requests: u32,
    /// The length of the window, which starts with its first request.
    pub seconds: u32,
}

impl Settings {
    /// The defaults: the default dialect, a replay cache of one million signatures, protocol 1, no
    /// rate limits and 16 shards.
    pub fn new(release_key: SigningKey, seed: [u8; 32]) -> Self {
        Self {
            dialect: Dialect::default(),
            release_key,
            seed,
            seal,
            replay_capacity: 1_000_000,
            minimum_protocol: 1,
            takes_nul: false,
            rate_limits: RateLimits::default(),
            shards: Shards::default(),
            faults: Vec::new(),
            fault_seed: None,
        }
    }

    /// Deterministic settings that yield the same release key, IDs, tokens and sealed boxes in
    /// every run. The seed reveals all of them, so use this only for tests.
    pub fn of_seed(seed: u64) -> Self {
        let derive = |purpose: &str| {
            *Sha256Hex::of(format!("mock-portal {purpose} {seed}").as_bytes()).as_bytes()
        };
        Self::new(
            SigningKey::from_seed(derive("release key")),
            derive("chance"),
        )
    }
}
