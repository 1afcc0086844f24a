//! The released configuration of a shard.

use std::path::PathBuf;
use std::sync::Arc;

use fleet_base::plan::roster::Roster;
use fleet_base::targets::address::TargetAddress;
use scenario::{Scenario, ValidationErrors};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::shard::setup::{Setup, as_text};

/// The configuration of a shard.
#[derive(Serialize, Deserialize)]
pub struct ShardSetup {
    /// The scenario of the whole fleet.
    #[serde(serialize_with = "serialize", deserialize_with = "deserialize")]
    pub scenario: Arc<Scenario>,
    /// The secrets that the portal receives as plain text. They must not appear in any output.
    pub canaries: Vec<String>,
    /// The address of the shard's portal.
    pub portal: TargetAddress,
    /// The shard's agents for each population, in scenario order.
    pub rosters: Vec<Roster>,
    /// The directory of stored identities. With `None`, identities are not saved.
    pub identities: Option<PathBuf>,
}

impl ShardSetup {
    pub(crate) fn successor(self) -> Result<Setup, ValidationErrors> {
        Ok(Setup {
            scenario: Arc::new(self.scenario.successor()?),
            canaries: self.canaries,
            portal: self.portal,
            rosters: self.rosters,
            identities: self.identities,
        })
    }
}

fn serialize<S: Serializer>(scenario: &Arc<Scenario>, serializer: S) -> Result<S::Ok, S::Error> {
    as_text::serialize(&Arc::new(scenario.outline()), serializer)
}

fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Arc<Scenario>, D::Error> {
    let scenario = Arc::unwrap_or_clone(as_text::deserialize(deserializer)?);
    scenario.try_into().map(Arc::new).map_err(D::Error::custom)
}
