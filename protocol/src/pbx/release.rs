//! The contents of a release manifest. Trust a manifest only inside a
//! [`crate::verified::Verified`].

use schemars::JsonSchema;
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Map, Value};

use crate::hash::Sha256Hex;
use crate::id::{AddonName, AgentVersion, Arch, EntryName, ReleaseVersion, is_name};
use crate::time::Timestamp;

/// The payload of a signed manifest.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub struct Manifest {
    /// The release version (UPD-6).
    pub version: ReleaseVersion,
    /// The creation time.
    pub created_at: Timestamp,
    /// Rollback protection: an agent rejects a floor below the highest it has seen (UPD-6).
    pub floor: u64,
    /// The engine of the add-on templates (ADD-17).
    pub template_engine: TemplateEngine,
    /// The agent program (UPD-1).
    pub agent: AgentRelease,
    /// The node image (OP-5).
    pub image: ImageRelease,
    /// The add-ons' templates (ADD-1).
    pub addons: Vec<AddonTemplate>,
}

crate::string_enum! {
    /// The engine that renders add-on templates (ADD-17).
    pub enum TemplateEngine ("template engine") {
        Minijinja = "minijinja",
        ..
    }
}

/// The agent program of a release.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub struct AgentRelease {
    /// The agent version, which the document's `agent_version` must match (UPD-6).
    pub version: AgentVersion,
    /// One binary per architecture. Unknown architectures are ignored.
    #[serde(deserialize_with = "skip_unknown_archs")]
    pub artifacts: Vec<AgentArtifact>,
}

/// An agent program to fetch.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub struct AgentArtifact {
    /// The CPU architecture.
    pub arch: Arch,
    /// The download URL.
    pub url: String,
    /// The download's hash (UPD-1).
    pub sha256: Sha256Hex,
    /// The download's size in bytes.
    pub size: u64,
}

/// The node image of a release.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub struct ImageRelease {
    /// The image's k3s version.
    pub k3s_version: String,
    /// One image per architecture. Unknown architectures are ignored.
    #[serde(deserialize_with = "skip_unknown_archs")]
    pub artifacts: Vec<ImageArtifact>,
}

/// A node image to fetch.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub struct ImageArtifact {
    /// The CPU architecture.
    pub arch: Arch,
    /// The download URL.
    pub url: String,
    /// The download's hash.
    pub sha256: Sha256Hex,
    /// The download's size in bytes.
    pub size: u64,
    /// The name of the image's boot entry.
    pub entry: EntryName,
    /// The hash that a node reports after booting this image (ENR-3).
    pub image_sha256: Sha256Hex,
}

/// An add-on of a release.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub struct AddonTemplate {
    /// The add-on's name.
    pub name: AddonName,
    /// Required add-ons (ADD-8, ADD-11).
    pub requires: Vec<AddonName>,
    /// Conflicting add-ons (ADD-9, ADD-10).
    pub conflicts: Vec<AddonName>,
    /// The template for the add-on's Kubernetes objects.
    pub template: String,
    /// The health check. Without one, the add-on is healthy once applied (ADD-13).
    pub health: Option<HealthCheck>,
}

/// When an add-on counts as healthy (ADD-12).
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub struct HealthCheck {
    /// Deployments that must be available.
    pub deployments: Vec<DeploymentRef>,
}

/// A Deployment.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub struct DeploymentRef {
    /// The Deployment's namespace.
    pub namespace: String,
    /// The Deployment's name.
    pub name: String,
}

/// Skips artifacts for unknown architectures, so that a release can add one without breaking older
/// agents (WIRE-5). The architecture must still be a valid name (FILE-18).
fn skip_unknown_archs<'de, D, T>(deserializer: D) -> Result<Vec<T>, D::Error>
where
    D: Deserializer<'de>,
    T: DeserializeOwned,
{
    let all = Vec::<Map<String, Value>>::deserialize(deserializer)?;
    let mut known = Vec::with_capacity(all.len());
    for artifact in all {
        let is_unknown = match artifact.get("arch").and_then(Value::as_str) {
            Some(arch) if !is_name(arch) => {
                return Err(D::Error::custom(format!(
                    "{arch:?} is not an architecture name"
                )));
            }
            Some(arch) => arch.parse::<Arch>().is_err(),
            None => false,
        };
        if !is_unknown {
            let parsed = serde_json::from_value(Value::Object(artifact));
            known.push(parsed.map_err(D::Error::custom)?);
        }
    }
    Ok(known)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn artifacts(archs: &[&str]) -> Result<AgentRelease, serde_json::Error> {
        let artifact = |arch: &&str| serde_json::json!({"arch": arch, "url": "https://a", "sha256": Sha256Hex::of(b""), "size": 1});
        let artifacts: Vec<Value> = archs.iter().map(artifact).collect();
        serde_json::from_value(serde_json::json!({"version": "1.4.0", "artifacts": artifacts}))
    }

    // rules WIRE-5, FILE-18
    #[test]
    fn skips_unknown_architectures_file_18_wire_5() {
        let parsed = artifacts(&["amd64", "riscv64", "arm64"]).unwrap();
        let archs: Vec<Arch> = parsed.artifacts.iter().map(|it| it.arch).collect();
        assert_eq!(archs, [Arch::Amd64, Arch::Arm64]);
        let error = artifacts(&["amd64", "../../etc"]).unwrap_err().to_string();
        assert!(error.contains("../../etc"), "{error}");
    }
}
