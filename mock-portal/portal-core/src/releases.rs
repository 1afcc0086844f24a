//! Release manifests, which are signed on publication or elsewhere. A new portal has one release,
//! `2026.11.1`.

use std::collections::BTreeMap;
use std::sync::Arc;

use protocol::dialect::{Dialect, Message};
use protocol::hash::Sha256Hex;
use protocol::id::{AddonName, AgentVersion, Arch, EntryName, ReleaseVersion};
use protocol::json::{self, JsonError};
use protocol::mutant;
use protocol::pbx::release::{
    AddonTemplate, AgentArtifact, AgentRelease, DeploymentRef, HealthCheck, ImageArtifact,
    ImageRelease, Manifest, TemplateEngine,
};
use protocol::sign::SigningKey;
use protocol::time::Timestamp;
use protocol::verified::{SignedManifest, sign_manifest};
use serde::{Deserialize, Serialize};

use crate::control::ReleaseView;

/// The releases, by version.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Releases {
    by_version: BTreeMap<ReleaseVersion, Release>,
    latest: ReleaseVersion,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Release {
    manifest: Manifest,
    signed: Arc<SignedManifest>,
}

impl Releases {
    /// The releases of a new portal.
    pub(crate) fn initial(key: &SigningKey) -> Self {
        let manifest = first_release();
        let latest = manifest.version.clone();
        let payload = serde_json::to_vec(&manifest).expect("wire types always serialize");
        let signed = Arc::new(sign_manifest(key, payload));
        Self {
            by_version: BTreeMap::from([(latest.clone(), Release { manifest, signed })]),
            latest,
        }
    }

    /// The release that was published last.
    pub(crate) fn latest(&self) -> &ReleaseVersion {
        &self.latest
    }

    pub(crate) fn signed(&self, version: &ReleaseVersion) -> Option<Arc<SignedManifest>> {
        self.by_version
            .get(version)
            .map(|release| Arc::clone(&release.signed))
    }

    pub(crate) fn manifest(&self, version: &ReleaseVersion) -> Option<&Manifest> {
        self.by_version
            .get(version)
            .map(|release| &release.manifest)
    }

    /// Publishes a signed manifest. An invalid payload is ignored.
    pub(crate) fn publish(&mut self, signed: Arc<SignedManifest>, dialect: &Dialect) {
        if let Ok(manifest) = parse_either_form(&signed.payload, dialect)
            && !mutant!("publishes-nothing")
        {
            self.latest = manifest.version.clone();
            self.by_version
                .insert(manifest.version.clone(), Release { manifest, signed });
        }
    }

    pub(crate) fn views(&self) -> Vec<ReleaseView> {
        let view = |(version, release): (&ReleaseVersion, &Release)| ReleaseView {
            version: version.clone(),
            agent_version: release.manifest.agent.version.clone(),
            floor: release.manifest.floor,
            addons: release
                .manifest
                .addons
                .iter()
                .map(|addon| addon.name.clone())
                .collect(),
            latest: *version == self.latest,
        };
        self.by_version.iter().map(view).collect()
    }
}

/// Parses a manifest as strictly as an agent does.
pub(crate) fn parse_manifest(payload: &[u8]) -> Result<Manifest, JsonError> {
    json::parse(payload)
}

/// The portal's own payloads are canonical, and those that were signed elsewhere are in its
/// dialect.
pub(crate) fn parse_either_form(payload: &[u8], dialect: &Dialect) -> Result<Manifest, JsonError> {
    parse_manifest(payload)
        .or_else(|_| parse_manifest(&dialect.to_canonical(Message::Manifest, payload)?))
}

/// Release `2026.11.1`: the example manifest from the protocol, plus add-ons for testing documents.
/// Its URLs do not resolve.
pub fn first_release() -> Manifest {
    let version = "2026.11.1";
    let artifact = |arch: Arch| AgentArtifact {
        arch,
        url: format!("https://artifacts.invalid/pbx-agent-1.4.0-{arch}"),
        sha256: Sha256Hex::of(format!("pbx-agent 1.4.0 {arch}").as_bytes()),
        size: 9_123_456,
    };
    let image = |arch: Arch| ImageArtifact {
        arch,
        url: format!("https://artifacts.invalid/pbx-{version}-{arch}.efi"),
        sha256: Sha256Hex::of(format!("pbx {version} {arch}").as_bytes()),
        size: 512_000_000,
        entry: EntryName::new(format!("pbx-{version}-{arch}.efi"))
            .expect("the entry name is valid"),
        image_sha256: Sha256Hex::of(format!("pbx {version} {arch} booted").as_bytes()),
    };
    Manifest {
        version: ReleaseVersion::new(version).expect("the release version is valid"),
        created_at: Timestamp::from_unix_ms(1_793_836_800_000), // 2026-11-05
        floor: 12,
        template_engine: TemplateEngine::Minijinja,
        agent: AgentRelease {
            version: AgentVersion::new("1.4.0").expect("the agent version is valid"),
            artifacts: Arch::ALL.iter().copied().map(artifact).collect(),
        },
        image: ImageRelease {
            k3s_version: "v1.34.1+k3s1".to_owned(),
            artifacts: Arch::ALL.iter().copied().map(image).collect(),
        },
        addons: vec![
            addon("cert-manager", &[], Some("cert-manager")),
            addon("external-dns", &[], Some("external-dns")),
            addon("metrics", &["cert-manager"], None),
        ],
    }
}

/// A Helm chart that takes the document's options as values and reads the secret options from a
/// Secret.
const TEMPLATE: &str = "apiVersion: helm.cattle.io/v1
kind: HelmChart
metadata:
  name: NAME
  namespace: kube-system
spec:
  chart: NAME
  targetNamespace: NAME
  createNamespace: true
  valuesContent: |-
    {{ options | tojson }}
{%- if secret_options %}
  valuesSecrets:
  - name: {{ secret_name }}
    keys: [values.yaml]
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ secret_name }}
  namespace: kube-system
stringData:
  values.yaml: |-
    {{ secret_options | tojson }}
{%- endif %}
";

fn addon(name: &str, requires: &[&str], deployment: Option<&str>) -> AddonTemplate {
    let addon_name = |name: &str| AddonName::new(name).expect("built-in add-on names are valid");
    AddonTemplate {
        name: addon_name(name),
        requires: requires.iter().map(|name| addon_name(name)).collect(),
        conflicts: Vec::new(),
        template: TEMPLATE.replace("NAME", name),
        health: deployment.map(|name| HealthCheck {
            deployments: vec![DeploymentRef {
                namespace: name.to_owned(),
                name: name.to_owned(),
            }],
        }),
    }
}
