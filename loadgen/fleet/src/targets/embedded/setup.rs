//! The configuration with which an embedded portal starts, and the addresses that it returns.

use protocol::dialect::Dialect;
use protocol::hash::Sha256Hex;
use protocol::sign::SigningPublicKey;
use scenario::PortalSpec;
use scenario::fault::profile::Profile;
use serde::{Deserialize, Serialize};

/// The configuration of an embedded portal.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct PortalSetup {
    /// The profile that selects the portal's initial fault rules.
    pub profile: Profile,
    /// Whether the profile may include random faults.
    pub chance: bool,
    /// Whether check-in agents need an API key.
    pub check_in_keys: bool,
    /// The seed of the portal's keys, tokens and IDs.
    pub seed: u64,
    /// The seed for random faults. It is the run's seed in every shard.
    pub fault_seed: u64,
    /// The time scale of the fastest population.
    pub tempo: f64,
}

/// Everything that a portal's worker starts from. A worker that reads only a [`PortalSetup`] can
/// read it too.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct PortalLaunch {
    #[serde(flatten)]
    pub setup: PortalSetup,
    #[serde(default)]
    pub dialect: Dialect,
}

impl PortalLaunch {
    /// The settings of the portal's state machine, without the profile.
    pub fn settings(&self) -> portal_core::Settings {
        portal_core::Settings {
            dialect: self.dialect.clone(),
            ..self.setup.settings()
        }
    }
}

/// The addresses and credentials of a portal that has started.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct PortalReady {
    /// The base URL for agents.
    pub base_url: String,
    /// The URL of the control API, for manual use during a run.
    pub lab_url: String,
    /// The CA certificate in PEM.
    pub ca_pem: String,
    /// The keys that its releases are signed with.
    pub release_keys: Vec<SigningPublicKey>,
    /// The Manager's API key for check-in agents.
    pub api_key: String,
}

impl PortalSetup {
    /// The configuration of a shard's portal. Each shard has its own seed, so that no two portals
    /// issue the same IDs.
    pub fn of(spec: &PortalSpec, seed: u64, shard: usize) -> Self {
        let derived = || {
            let text = format!("portal of shard\n{seed}\n{shard}\n");
            let hash = Sha256Hex::of(text.as_bytes());
            u64::from_be_bytes(std::array::from_fn(|index| hash.as_bytes()[index]))
        };
        Self {
            profile: spec.profile,
            chance: spec.chance,
            check_in_keys: spec.check_in_keys,
            seed: match shard {
                0 => seed,
                _ => derived(),
            },
            fault_seed: seed,
            tempo: 1.0,
        }
    }

    /// The settings of the portal's state machine, without the profile.
    pub fn settings(&self) -> portal_core::Settings {
        portal_core::Settings {
            fault_seed: Some(self.fault_seed),
            seal: fleet_sim::sealing::seal,
            ..portal_core::Settings::of_seed(self.seed)
        }
    }
}
