//! `POST /enroll`: exchanges a token and public keys for an identity and the node's configuration
//! (ENR-1 to ENR-11).

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::ProtocolVersion;
use super::sync::HostConfig;
use crate::hash::Sha256Hex;
use crate::id::{
    AgentId, AgentVersion, Arch, ClusterId, EnrollmentToken, ManifestName, NodeName,
    ReleaseVersion, ServerId,
};
use crate::seal::{Sealed, SealingPublicKey, SecretPaths};
use crate::sign::SigningPublicKey;
use crate::time::Timestamp;

/// An enrollment request (ENR-3).
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub struct EnrollRequest {
    /// The agent's protocol version.
    pub protocol: ProtocolVersion,
    /// The token from the node's configuration.
    pub token: EnrollmentToken,
    /// The cluster that the node belongs to.
    pub cluster_id: ClusterId,
    /// The node's name.
    pub node_name: NodeName,
    /// The server ID from the provider's metadata service (ENR-2).
    pub server_id: ServerId,
    /// The Ed25519 public key. Weak or invalid keys are rejected (KEY-1).
    pub signing_key: SigningPublicKey,
    /// The X25519 public key that secrets are sealed to (KEY-1).
    pub sealing_key: SealingPublicKey,
    /// The hash of the booted image.
    pub boot_image_sha256: Sha256Hex,
    /// The version of the agent program.
    pub agent_version: AgentVersion,
    /// The CPU architecture.
    pub arch: Arch,
}

/// The enrollment response. A repeated request gets the same decrypted content, except for
/// `portal_time` (ENR-10).
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "EnrollAnswer")]
#[serde(expecting = "struct EnrollAnswer")]
pub struct EnrollResponse {
    /// The assigned agent ID.
    pub agent_id: AgentId,
    /// The portal's time.
    pub portal_time: Timestamp,
    /// The release that the node is to run.
    pub release: ReleaseVersion,
    /// k3s's configuration and tokens.
    pub k3s: K3sBootstrap,
    /// The content of the cluster's Secrets (ENR-6).
    pub secrets: BootstrapSecrets,
    /// Manifests that k3s applies at its first start (FILE-11).
    pub manifests: Vec<FirstManifest>,
    /// The host configuration, if already known. It takes effect at the first start of k3s, without
    /// a restart.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<HostConfig>,
}

impl EnrollResponse {
    pub(crate) const SECRETS: SecretPaths = &[
        &["k3s", "token"],
        &["k3s", "agent_token"],
        &["secrets", "hcloud_token"],
        &["secrets", "s3", "access_key"],
        &["secrets", "s3", "secret_key"],
    ];

    /// Lists every secret with its field path, so that the caller can check that all of them
    /// decrypt (SEAL-3).
    pub fn sealed_values(&self) -> Vec<(String, &Sealed)> {
        let mut sealed = vec![
            ("k3s.token".to_owned(), &self.k3s.token),
            ("k3s.agent_token".to_owned(), &self.k3s.agent_token),
        ];
        self.secrets.collect_sealed("secrets", &mut sealed);
        sealed
    }
}

/// k3s's configuration and tokens.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub struct K3sBootstrap {
    /// The keys of k3s's configuration file (FILE-9).
    pub config: Map<String, Value>,
    /// The k3s server token.
    pub token: Sealed,
    /// The k3s agent token.
    pub agent_token: Sealed,
}

/// A cluster's secrets, stored in the Secrets `kube-system/hcloud` and `kube-system/pbx-etcd-s3`
/// (FILE-17). The enrollment response and the desired state use the same format.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub struct BootstrapSecrets {
    /// The token of the cloud provider.
    pub hcloud_token: Sealed,
    /// Name or ID of the private Hetzner network, if the cluster has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hcloud_network: Option<String>,
    /// Access to the snapshot bucket.
    pub s3: S3Access,
}

impl BootstrapSecrets {
    pub(crate) fn collect_sealed<'a>(&'a self, path: &str, sealed: &mut Vec<(String, &'a Sealed)>) {
        sealed.push((format!("{path}.hcloud_token"), &self.hcloud_token));
        sealed.push((format!("{path}.s3.access_key"), &self.s3.access_key));
        sealed.push((format!("{path}.s3.secret_key"), &self.s3.secret_key));
    }
}

/// An S3 bucket and its credentials.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub struct S3Access {
    /// The URL of the service.
    pub endpoint: String,
    /// The region.
    pub region: String,
    /// The bucket.
    pub bucket: String,
    /// The key prefix in the bucket.
    pub folder: String,
    /// The access key ID.
    pub access_key: Sealed,
    /// The secret access key.
    pub secret_key: Sealed,
}

/// A file for k3s's manifest directory.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub struct FirstManifest {
    /// The file name, restricted to safe characters (FILE-18).
    pub name: ManifestName,
    /// The file's content.
    pub content: String,
}
