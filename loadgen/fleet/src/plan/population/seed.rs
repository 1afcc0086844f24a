//! Derives an agent's random values from the run's seed, its population and its index.

use std::sync::Arc;

use protocol::hash::Sha256Hex;
use protocol::id::{EnrollmentToken, ServerId};

/// The smallest generated server ID. The provider's IDs are far below it.
const GENERATED_SERVER_ID_MIN: u64 = 1 << 29;

/// The source of one agent's deterministic random values.
#[derive(Debug, Clone)]
pub struct AgentSeed {
    pub(super) seed: u64,
    population: Arc<str>,
    index: u64,
}

/// The use of a derived value. Each purpose has an independent value, so adding a purpose changes
/// no other.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// The engine's seed for the boot with this number, from 0.
    Boot(u32),
    /// The seed of the node's keys.
    Keys,
    /// The server's ID at its provider.
    ServerId,
    /// The hash of the boot image.
    BootImage,
    /// The failures and durations of the node's steps.
    Node,
    ClockOffset,
    ClockDrift,
    /// The time from power-on to the agent's start, for the boot with this number.
    BootTime(u32),
    /// The time of the agent's crash.
    CrashMoment,
    /// The effects of the interrupted task and write that survive a crash.
    CrashLeaves,
    /// The timer's delay for the check-in run with this number.
    Timer(u32),
}

/// 32 bytes derived from an [`AgentSeed`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DerivedValue(Sha256Hex);

impl AgentSeed {
    pub fn new(seed: u64, population: &str, index: u64) -> Self {
        Self {
            seed,
            population: population.into(),
            index,
        }
    }

    /// The source of the values that must follow an enrollment token instead of an index.
    pub fn from_token(seed: u64, token: &EnrollmentToken) -> Self {
        Self::new(seed, token.expose(), 0)
    }

    /// A server ID small enough for any JSON parser.
    pub fn server_id(&self) -> ServerId {
        let id = ServerId((self.derive(Purpose::ServerId).number() >> 24) + 1);
        if Self::is_generated(id) {
            id
        } else {
            ServerId(id.0 + GENERATED_SERVER_ID_MIN)
        }
    }

    /// Whether an ID is in the range of [`Self::server_id`], and so belongs to no real server.
    pub(crate) fn is_generated(id: ServerId) -> bool {
        id.0 >= GENERATED_SERVER_ID_MIN
    }

    /// Derives the SHA-256 hash of the seed, population, index and purpose, each as a line of text.
    pub fn derive(&self, purpose: Purpose) -> DerivedValue {
        let purpose = match purpose {
            Purpose::Boot(boot) => format!("boot {boot}"),
            Purpose::Keys => "keys".to_owned(),
            Purpose::ServerId => "server id".to_owned(),
            Purpose::BootImage => "boot image".to_owned(),
            Purpose::Node => "node".to_owned(),
            Purpose::ClockOffset => "clock offset".to_owned(),
            Purpose::ClockDrift => "clock drift".to_owned(),
            Purpose::Timer(run) => format!("timer {run}"),
            Purpose::BootTime(boot) => format!("boot time {boot}"),
            Purpose::CrashMoment => "crash moment".to_owned(),
            Purpose::CrashLeaves => "crash leaves".to_owned(),
        };
        let Self {
            seed,
            population,
            index,
        } = self;
        let text = format!("fleet member\n{seed}\n{population}\n{index}\n{purpose}\n");
        DerivedValue(Sha256Hex::of(text.as_bytes()))
    }
}

impl DerivedValue {
    /// The first eight bytes as a big-endian number.
    pub fn number(&self) -> u64 {
        let bytes = self.0.as_bytes();
        u64::from_be_bytes(std::array::from_fn(|at| bytes[at]))
    }

    /// A fraction in `[0, 1)`.
    pub fn fraction(&self) -> f64 {
        // An `f64` represents 53 bits exactly.
        (self.number() >> 11) as f64 / (1_u64 << 53) as f64
    }

    pub fn hash(&self) -> Sha256Hex {
        self.0
    }
}
