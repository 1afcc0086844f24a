//! The portal-control interface: the state changes and faults that a timeline can request from any backend.

use std::sync::Arc;

use portal_core::control::OperationStatus;
use protocol::checkin::{EntityTag, SiteId};
use protocol::id::{AddonName, AgentId, Arch, ClusterId, Generation, NodeName, OperationId};
use protocol::pbx::operation::{Consent, OperationKind};
use protocol::pbx::release::{
    AddonTemplate, AgentArtifact, AgentRelease, ImageArtifact, ImageRelease, Manifest,
    TemplateEngine,
};
use protocol::time::Timestamp;
use record::fleet::OperationEnd;
use scenario::fault::Injection;
use scenario::{DocumentSpec, ReleaseSpec, SiteSpec};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use crate::content::Template;
use crate::content::audit::Stored;
use crate::plan::population::artifact_hash;
use crate::worker::Lost;

/// The result of one control call.
pub(crate) type Applied<T = ()> = Result<T, PortalRefused>;

/// Controls the portal or Manager of one part of a fleet. Calls for several items return one result per item, in order.
pub(crate) trait PortalControl {
    async fn set_documents(
        &mut self,
        request: SetClusterDocuments,
    ) -> Result<Vec<Applied<Generation>>, Lost>;
    async fn describe_sites(
        &mut self,
        request: DescribeSites,
    ) -> Result<Vec<Applied<EntityTag>>, Lost>;
    async fn post_operations(
        &mut self,
        operations: Vec<NewOperation>,
    ) -> Result<Vec<Applied<OperationId>>, Lost>;
    async fn look_up_operations(
        &mut self,
        ids: Vec<OperationId>,
    ) -> Result<Vec<Applied<Lookup>>, Lost>;
    /// Returns only the failures.
    async fn revoke(&mut self, agents: Vec<AgentId>) -> Result<Vec<PortalRefused>, Lost>;
    async fn publish(&mut self, release: Publish) -> Result<Applied, Lost>;
    async fn reset(&mut self) -> Result<Applied, Lost>;
    async fn restart(&mut self, with_data: bool) -> Result<Applied, Lost>;
    async fn inject(&mut self, injection: Injection) -> Result<Applied, Lost>;
    /// Clears the named fault rule, or all rules.
    async fn clear(&mut self, name: Option<&str>) -> Result<Applied, Lost>;
}

/// Why the embedded portal did not start, or a control call failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{0}")]
pub struct PortalRefused(String);

impl PortalRefused {
    pub(crate) fn of(why: impl ToString) -> Self {
        Self(format!("the embedded portal: {}", why.to_string()))
    }

    pub(crate) fn external(why: impl std::fmt::Display) -> Self {
        Self(format!("--control: {why}"))
    }
}

/// Sets the document of clusters. A cluster that the portal does not know is refused, as after a reset.
#[derive(Serialize, Deserialize)]
pub struct SetDocuments {
    /// The clusters.
    pub clusters: Vec<ClusterId>,
    /// Their document, secrets in clear: the control API's body.
    pub document: Value,
}

impl SetDocuments {
    /// The document of a scenario, for these clusters.
    pub fn of(document: &DocumentSpec, clusters: Vec<ClusterId>) -> Self {
        let document = serde_json::to_value(document);
        Self {
            clusters,
            document: document.expect("a document has string keys only"),
        }
    }
}

/// Gives each cluster its variant of a document.
#[derive(Serialize, Deserialize)]
pub(crate) struct SetClusterDocuments {
    pub(crate) clusters: Vec<ClusterId>,
    pub(crate) template: Arc<Template>,
}

/// Describes sites to the Manager, one for each agent that checks in.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct DescribeSites {
    /// Which.
    pub sites: Vec<SiteId>,
    /// What is in each of them.
    pub spec: SiteSpec,
}

/// An operation for a cluster.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct NewOperation {
    /// The cluster.
    pub cluster: ClusterId,
    /// What is to be done.
    pub kind: OperationKind,
    /// The server that is to run it; without, the portal chooses.
    pub target: Option<NodeName>,
    /// Its parameters, secrets in clear.
    pub params: Map<String, Value>,
    /// Who agreed to it.
    pub consent: Option<Consent>,
}

impl NewOperation {
    /// The body of `POST /clusters/{id}/operations`.
    pub(crate) fn body(&self) -> Value {
        json!({"kind": self.kind, "target": self.target, "params": self.params, "consent": self.consent})
    }
}

/// The response to `GET /operations/{id}`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Lookup {
    Found(OperationSeen, Stored),
    /// A 404, from a portal that forgot the operation or from an adapter that lacks the call.
    NotFound(PortalRefused),
}

impl Lookup {
    pub(crate) fn found(self) -> Option<OperationSeen> {
        match self {
            Self::Found(seen, _) => Some(seen),
            Self::NotFound(_) => None,
        }
    }
}

/// An operation as the portal has it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct OperationSeen {
    /// Its kind.
    pub kind: OperationKind,
    /// How it stands.
    pub end: OperationEnd,
    /// Events that say how it ended.
    pub finals: u64,
    /// Events that came again and were different.
    pub different_repeats: u64,
    /// What came of it.
    pub result: Option<Value>,
}

/// Publishes a release.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Publish {
    /// The manifest, not yet signed.
    pub manifest: Manifest,
    /// Whether it has the highest floor of those that there are.
    pub(crate) keeps_floor: bool,
}

impl Publish {
    /// A release, its artifacts made up.
    pub fn of(release: &ReleaseSpec, now: Timestamp) -> Self {
        Self {
            manifest: manifest(release, now),
            keeps_floor: release.floor.is_none(),
        }
    }
}

/// How an operation stands at the portal, as a result says it.
pub(super) fn end_of(status: OperationStatus) -> OperationEnd {
    match status {
        OperationStatus::Queued | OperationStatus::HandedOut | OperationStatus::Running => {
            OperationEnd::Unfinished
        }
        OperationStatus::Succeeded => OperationEnd::Succeeded,
        OperationStatus::Failed => OperationEnd::Failed,
        OperationStatus::Unsupported => OperationEnd::Unsupported,
        OperationStatus::Refused => OperationEnd::Refused,
    }
}

/// A manifest whose artifacts nobody can fetch.
fn manifest(release: &ReleaseSpec, now: Timestamp) -> Manifest {
    let version = &release.version;
    let hash = |of: &str| artifact_hash(of, version);
    let url = |of: &str| format!("https://artifacts.invalid/{version}/{of}");
    Manifest {
        version: version.clone(),
        created_at: now,
        floor: release.floor.unwrap_or_default(),
        template_engine: TemplateEngine::Minijinja,
        agent: AgentRelease {
            version: release.agent_version.clone(),
            artifacts: vec![AgentArtifact {
                arch: Arch::Amd64,
                url: url("agent"),
                sha256: hash("agent"),
                size: 9_123_456,
            }],
        },
        image: ImageRelease {
            k3s_version: crate::plan::population::K3S_VERSION.to_owned(),
            artifacts: vec![ImageArtifact {
                arch: Arch::Amd64,
                url: url("image"),
                sha256: hash("image"),
                size: 512_000_000,
                entry: crate::plan::population::boot_entry(version),
                image_sha256: hash("booted image"),
            }],
        },
        addons: release
            .addons
            .iter()
            .map(|name| AddonTemplate {
                name: name.clone(),
                requires: Vec::new(),
                conflicts: Vec::new(),
                template: chart_template(name),
                health: None,
            })
            .collect(),
    }
}

/// A chart of the add-on's name with the document's options as its values.
fn chart_template(name: &AddonName) -> String {
    format!(
        "apiVersion: helm.cattle.io/v1\nkind: HelmChart\nmetadata:\n  name: {name}\n  namespace: kube-system\nspec:\n  \
         chart: {name}\n  targetNamespace: {name}\n  createNamespace: true\n  valuesContent: |-\n    \
         {{{{ options | tojson }}}}\n"
    )
}
