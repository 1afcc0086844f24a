//! The configuration with which a shard starts.

use std::path::PathBuf;
use std::sync::Arc;

use crate::plan::credentials::CredentialError;
use crate::plan::roster::Roster;
use crate::targets::address::{AddressError, TargetAddress};
use scenario::Scenario;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The configuration of a shard.
#[derive(Serialize, Deserialize)]
pub struct Setup {
    /// The scenario of the whole fleet.
    #[serde(with = "as_text")]
    pub(crate) scenario: Arc<Scenario>,
    /// The secrets that the portal receives as plain text. They must not appear in any output.
    pub(crate) canaries: Vec<String>,
    /// The address of the shard's portal.
    pub(crate) portal: TargetAddress,
    /// The shard's agents for each population, in scenario order.
    pub(crate) rosters: Vec<Roster>,
    /// The directory of stored identities. With `None`, identities are not saved.
    pub(crate) identities: Option<PathBuf>,
}

/// Why a shard did not start.
#[derive(Debug, thiserror::Error)]
pub enum SetupError {
    #[error(transparent)]
    Target(#[from] AddressError),
    #[error(transparent)]
    Identities(#[from] CredentialError),
    #[error("agent {index} of `{population}` has neither a token nor an identity")]
    NoCredentials { index: u64, population: String },
    /// The population yields no valid host name.
    #[error("{0}")]
    Name(String),
}

/// Serializes a scenario for a worker process, as its text (whose only secrets are labels) and its
/// command-line overrides.
pub(crate) mod as_text {
    use serde::de::Error as _;

    use super::{Arc, Deserialize, Deserializer, Serialize, Serializer};
    use scenario::{Adjustments, Scenario};

    #[derive(Serialize, Deserialize)]
    struct SerializedScenario {
        name: String,
        text: String,
        overrides: Adjustments,
        #[serde(default)]
        tempo: Option<scenario::Tempo>,
        #[serde(default)]
        declarations: results::Declarations,
        #[serde(default)]
        is_observed: bool,
        /// In a capacity search, whether it has an outage. Expectations are identified by their
        /// index, so a worker must leave out the same ones.
        #[serde(default)]
        search_has_outage: Option<bool>,
    }

    pub(crate) fn serialize<S: Serializer>(
        scenario: &Arc<Scenario>,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        let serialized = SerializedScenario {
            name: scenario.name.clone(),
            text: scenario.text.clone(),
            overrides: scenario.adjustments(),
            tempo: scenario.tempo_override(),
            declarations: scenario.declarations.clone(),
            is_observed: scenario.is_observed,
            search_has_outage: scenario.search_scope.as_ref().map(|it| it.has_outage),
        };
        serialized.serialize(serializer)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Arc<Scenario>, D::Error> {
        let serialized = SerializedScenario::deserialize(deserializer)?;
        let mut scenario =
            Scenario::parse_redacted(&serialized.name, &serialized.text, serialized.overrides)
                .map_err(D::Error::custom)?;
        scenario.declarations = serialized.declarations;
        scenario.is_observed = serialized.is_observed;
        scenario = scenario.with_tempo(serialized.tempo);
        if let Some(has_outage) = serialized.search_has_outage {
            (scenario, _) = scenario
                .for_capacity(has_outage)
                .map_err(D::Error::custom)?;
        }
        Ok(Arc::new(scenario))
    }
}
