//! Desired state documents, which the operator supplies in plaintext and the portal seals for each
//! agent (SEAL-1).
//!
//! A document is stored as supplied, and [`DesiredInput::seal`] derives an agent's copy.
//! [`crate::seals`] caches that copy, so that a document is sealed once per key and generation.

use std::collections::BTreeMap;

use protocol::id::{AddonName, AgentVersion, Generation, ReleaseVersion};
use protocol::mutant;
use protocol::pbx::enroll::{BootstrapSecrets, S3Access};
use protocol::pbx::sync::{AddonSpec, DesiredState, HostConfig, MaintenanceWindow};
use protocol::seal::Sealed;
use protocol::time::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::secret::{ClearOrSealed, REDACTED, all_in_clear, in_clear};

/// `PUT /clusters/{id}/desired`: a desired state with plaintext secrets, which the portal seals for
/// each agent. A secret given as `{"sealed": …}` is passed through. Serialization writes secrets as
/// plain text.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DesiredInput {
    /// The release.
    pub release: ReleaseVersion,
    /// The agent version.
    pub agent_version: AgentVersion,
    /// The host's configuration.
    pub host: HostConfig,
    /// When k3s may be restarted.
    pub maintenance_window: MaintenanceWindow,
    /// The cluster's secrets.
    pub secrets: SecretsInput,
    /// The add-ons.
    #[serde(default)]
    pub addons: Vec<AddonInput>,
}

/// A cluster's secrets.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SecretsInput {
    /// The cloud provider's token.
    #[serde(serialize_with = "in_clear")]
    pub hcloud_token: ClearOrSealed,
    /// Name or ID of the private Hetzner network.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hcloud_network: Option<String>,
    /// Access to the snapshot bucket.
    pub s3: S3Input,
}

/// An S3 bucket and its credentials.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct S3Input {
    /// The URL of the service.
    pub endpoint: String,
    /// The region.
    pub region: String,
    /// The bucket.
    pub bucket: String,
    /// The folder in the bucket.
    pub folder: String,
    /// The access key ID.
    #[serde(serialize_with = "in_clear")]
    pub access_key: ClearOrSealed,
    /// The secret key.
    #[serde(serialize_with = "in_clear")]
    pub secret_key: ClearOrSealed,
}

/// An add-on of a document.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AddonInput {
    /// Its name.
    pub name: AddonName,
    /// Whether it is enabled.
    pub enabled: bool,
    /// Its options.
    #[serde(default)]
    pub options: Map<String, Value>,
    /// Its secret options.
    #[serde(default, serialize_with = "all_in_clear")]
    pub secret_options: BTreeMap<String, ClearOrSealed>,
}

/// A cluster's desired state document.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Document {
    /// The generation, counted from 1 per cluster.
    pub generation: Generation,
    /// When it was set.
    pub set_at: Timestamp,
    /// The desired state.
    pub input: DesiredInput,
}

impl DesiredInput {
    /// Builds an agent's copy of the document, calling `seal` for each secret.
    pub(crate) fn seal(
        &self,
        generation: Generation,
        seal: &mut impl FnMut(&ClearOrSealed) -> Sealed,
    ) -> DesiredState {
        let counts_generations = !mutant!("counts-no-generations");
        DesiredState {
            generation: if counts_generations {
                generation
            } else {
                Generation(1)
            },
            release: self.release.clone(),
            agent_version: self.agent_version.clone(),
            host: self.host.clone(),
            maintenance_window: self.maintenance_window.clone(),
            secrets: self.secrets.seal(seal),
            addons: self.addons.iter().map(|addon| addon.seal(seal)).collect(),
        }
    }

    /// The document with its secrets redacted, for display.
    pub(crate) fn redacted(&self) -> Value {
        let mut redacted = self.clone();
        let secrets = &mut redacted.secrets;
        let addons = redacted
            .addons
            .iter_mut()
            .flat_map(|addon| addon.secret_options.values_mut());
        for secret in [
            &mut secrets.hcloud_token,
            &mut secrets.s3.access_key,
            &mut secrets.s3.secret_key,
        ]
        .into_iter()
        .chain(addons)
        {
            *secret = REDACTED.into();
        }
        serde_json::to_value(redacted).expect("a document always serializes to JSON")
    }
}

impl SecretsInput {
    /// Builds an agent's copy of the secrets.
    pub(crate) fn seal(&self, seal: &mut impl FnMut(&ClearOrSealed) -> Sealed) -> BootstrapSecrets {
        BootstrapSecrets {
            hcloud_token: seal(&self.hcloud_token),
            hcloud_network: self.hcloud_network.clone(),
            s3: S3Access {
                endpoint: self.s3.endpoint.clone(),
                region: self.s3.region.clone(),
                bucket: self.s3.bucket.clone(),
                folder: self.s3.folder.clone(),
                access_key: seal(&self.s3.access_key),
                secret_key: seal(&self.s3.secret_key),
            },
        }
    }
}

impl AddonInput {
    fn seal(&self, seal: &mut impl FnMut(&ClearOrSealed) -> Sealed) -> AddonSpec {
        AddonSpec {
            name: self.name.clone(),
            enabled: self.enabled,
            options: self.options.clone(),
            secret_options: self
                .secret_options
                .iter()
                .map(|(name, secret)| (name.clone(), seal(secret)))
                .collect(),
        }
    }
}
