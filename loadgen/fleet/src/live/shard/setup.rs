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
pub(crate) struct Setup {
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
pub(crate) enum SetupError {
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
/// options.
pub(crate) mod as_text {
    use std::collections::BTreeMap;

    use serde::de::Error as _;

    use super::{Arc, Deserialize, Deserializer, Serialize, Serializer};
    use scenario::RunSpec;
    use scenario::Scenario;

    #[derive(Serialize, Deserialize)]
    struct SerializedScenario {
        name: String,
        text: String,
        spec: RunSpec,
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
            spec: RunSpec {
                // A tag can be secret, and only the result needs it.
                tags: BTreeMap::new(),
                ..scenario.spec.clone()
            },
            search_has_outage: scenario.search_scope.as_ref().map(|it| it.has_outage),
        };
        serialized.serialize(serializer)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Arc<Scenario>, D::Error> {
        let serialized = SerializedScenario::deserialize(deserializer)?;
        let mut scenario =
            Scenario::parse_redacted(&serialized.name, &serialized.text, serialized.spec)
                .map_err(D::Error::custom)?;
        if let Some(has_outage) = serialized.search_has_outage {
            (scenario, _) = scenario
                .for_capacity(has_outage)
                .map_err(D::Error::custom)?;
        }
        Ok(Arc::new(scenario))
    }
}

#[cfg(test)]
mod tests {
    use protocol::client::HttpClient;
    use results::{Declaration, Declarations};
    use scenario::RunSpec;

    use super::*;

    #[test]
    fn worker_gets_every_option_but_the_tags() {
        let declaration = Declaration {
            name: "pace".to_owned(),
            reason: "known".to_owned(),
        };
        let spec = RunSpec {
            agents: Some(7),
            duration: Some("1h".to_owned()),
            seed: Some(9),
            ramp: Some("40s".parse().unwrap()),
            tempo: Some("1".parse().unwrap()),
            real_pace: true,
            client: Some(HttpClient::Go),
            assignments: Vec::new(),
            tags: [("token".to_owned(), "hunter2".to_owned())].into(),
            declarations: Declarations {
                checks: vec![declaration],
                ..Declarations::default()
            },
            is_observed: true,
            skips_memory_check: true,
        };
        let text = scenario::shipped::find("steady").unwrap().text;
        let mut scenario = Scenario::parse_with("steady", text, spec.clone()).unwrap();
        assert_eq!(scenario.spec, spec);

        let sent = Arc::new(scenario.clone());
        let json = as_text::serialize(&sent, serde_json::value::Serializer).unwrap();
        assert!(!json.to_string().contains("hunter2"));
        scenario.spec.tags.clear();
        let received = as_text::deserialize(json).unwrap();
        assert_eq!(received.spec, scenario.spec);
        assert_eq!(received.populations, scenario.populations);
        assert_eq!(received.expect, scenario.expect);
    }
}
