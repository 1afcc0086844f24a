//! The configuration of a simulation, and the portal and release keys derived from its seed.

use portal_core::Portal;
use protocol::hash::Sha256Hex;
use protocol::sign::{SigningKey, VerifyingKey};
use protocol::time::Timestamp;
use protocol::verified::ReleaseKeys;

use super::{RandomFaults, UniformRange, Wire};
use crate::boxes;
use crate::faults::NodeFaults;

/// The default true time at the start of a simulation: 2026-11-30T01:02:03Z.
pub const STARTED_AT: Timestamp = results::VIRTUAL_START;

/// The configuration of a simulation.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The seed of all randomness.
    pub seed: u64,
    /// The true time at the start.
    pub started_at: Timestamp,
    /// How much of the real wire format is exercised.
    pub wire: Wire,
    /// The one-way latency of a request or response, in milliseconds.
    pub one_way_ms: UniformRange,
    /// From power on to the agent's start, in milliseconds.
    pub boot_ms: UniformRange,
    /// How long a durable write takes, in milliseconds.
    pub write_ms: u64,
    /// Faults that are drawn at random at each injection site.
    pub random_faults: RandomFaults,
    /// Node faults that are defined by rules.
    pub node_faults: NodeFaults,
}

impl Settings {
    /// The typed wire with tens of milliseconds of latency, and no faults.
    pub fn new(seed: u64) -> Self {
        Self {
            seed,
            started_at: STARTED_AT,
            wire: Wire::Typed,
            one_way_ms: UniformRange::new(5, 40),
            boot_ms: UniformRange::new(3_000, 8_000),
            write_ms: 2,
            random_faults: RandomFaults::default(),
            node_faults: NodeFaults::new(seed),
        }
    }

    /// Creates a portal from the same seed. It uses fake sealed boxes ([`boxes`]).
    pub fn portal(&self) -> Portal {
        let child = |purpose: &str| {
            let text = format!("simulation {purpose} {}", self.seed);
            *Sha256Hex::of(text.as_bytes()).as_bytes()
        };
        let release_key = SigningKey::from_seed(child("release key"));
        let mut settings = portal_core::Settings::new(release_key, child("portal"));
        settings.seal = boxes::seal;
        Portal::new(settings)
    }
}

/// The keys that a portal signs its releases with.
pub fn release_keys(portal: &Portal) -> ReleaseKeys {
    let public = portal.settings().release_key.public();
    let key = VerifyingKey::parse(&public).expect("a key derived from a seed is not weak");
    let keys = ReleaseKeys::new([key]).expect("one key is within the limit");
    keys.with_dialect(&portal.settings().dialect)
}
