//! The portal-control interface: the state changes and faults that a timeline can request from any
//! backend.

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
use results::population::OperationEnd;
use scenario::fault::Injection;
use scenario::timeline::ReleaseSpec;
use scenario::{DocumentSpec, SiteSpec};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use crate::content::Template;
use crate::content::audit::StoredOperation;
use crate::plan::population::artifact_hash;
use crate::worker::WorkerLost;

/// The result of one control call.
pub type ControlResult<T = ()> = Result<T, ControlError>;

/// Controls the portal or Manager of one part of a fleet. Calls for several items return one result
/// per item, in order.
pub(crate) trait PortalControl {
    async fn set_documents(
        &mut self,
        request: SetClusterDocuments,
    ) -> Result<Vec<ControlResult<Generation>>, WorkerLost>;
    async fn describe_sites(
        &mut self,
        request: DescribeSites,
    ) -> Result<Vec<ControlResult<EntityTag>>, WorkerLost>;
    async fn post_operations(
        &mut self,
        operations: Vec<NewOperation>,
    ) -> Result<Vec<ControlResult<OperationId>>, WorkerLost>;
    async fn look_up_operations(
        &mut self,
        ids: Vec<OperationId>,
    ) -> Result<Vec<ControlResult<Lookup>>, WorkerLost>;
    /// Returns only the failures.
    async fn revoke(&mut self, agents: Vec<AgentId>) -> Result<Vec<ControlError>, WorkerLost>;
    async fn publish(&mut self, release: Publish) -> Result<ControlResult, WorkerLost>;
    async fn reset(&mut self) -> Result<ControlResult, WorkerLost>;
    async fn restart(&mut self, with_data: bool) -> Result<ControlResult, WorkerLost>;
    async fn inject(&mut self, injection: Injection) -> Result<ControlResult, WorkerLost>;
    /// How often the rules of this name have triggered, at the portal or at nodes.
    async fn injection_count(&mut self, name: &str) -> Result<u64, WorkerLost>;

    /// Clears the named fault rule, or all rules.
    async fn clear(&mut self, name: Option<&str>) -> Result<ControlResult, WorkerLost>;
}

/// Why the embedded portal did not start, or a control call failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{0}")]
pub struct ControlError(String);

impl ControlError {
    pub(crate) fn too_early(state: &str) -> Self {
        Self(format!(
            "the agent had not {state} yet; move the step to a later time"
        ))
    }

    pub(crate) fn lost(error: &WorkerLost) -> Self {
        Self(error.to_string())
    }
    pub fn embedded(reason: impl ToString) -> Self {
        Self(format!("the embedded portal: {}", reason.to_string()))
    }
    pub fn external(reason: impl std::fmt::Display) -> Self {
        Self(format!("--control: {reason}"))
    }
}

/// Sets the document of several clusters. Fails for a cluster that the portal does not know, for
/// example after a reset.
#[derive(Serialize, Deserialize)]
pub struct SetDocuments {
    pub clusters: Vec<ClusterId>,
    /// The request body for the control API, with secrets as plain text.
    pub document: Value,
}

impl SetDocuments {
    /// Builds the command from a scenario's document.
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
pub struct SetClusterDocuments {
    pub clusters: Vec<ClusterId>,
    pub template: Arc<Template>,
}

/// Describes sites to the Manager, one for each agent that checks in.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct DescribeSites {
    pub sites: Vec<SiteId>,
    /// The contents of each site.
    pub spec: SiteSpec,
}

/// An operation for a cluster.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct NewOperation {
    pub cluster: ClusterId,
    pub kind: OperationKind,
    /// The server that must run the operation. With `None`, the portal chooses one.
    pub target: Option<NodeName>,
    /// The parameters, with secrets as plain text.
    pub params: Map<String, Value>,
    /// The user's consent to the operation.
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
pub enum Lookup {
    Found(PortalOperation, StoredOperation),
    /// A 404, from a portal that forgot the operation or from an adapter that lacks the call.
    NotFound(ControlError),
}

impl Lookup {
    pub(crate) fn found(self) -> Option<PortalOperation> {
        match self {
            Self::Found(operation, _) => Some(operation),
            Self::NotFound(_) => None,
        }
    }
}

/// The portal's record of an operation.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct PortalOperation {
    pub kind: OperationKind,
    /// The operation's current state.
    pub end: OperationEnd,
    /// The number of final events.
    pub finals: u64,
    /// The number of events that were sent again with another outcome.
    pub conflicting_repeats: u64,
    /// The result in the final event.
    pub result: Option<Value>,
}

/// Publishes a release.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Publish {
    /// The manifest, not yet signed.
    pub manifest: Manifest,
    /// Whether to use the highest floor among the existing releases.
    pub keeps_floor: bool,
}

impl Publish {
    /// Builds a release with fake artifacts.
    pub fn of(release: &ReleaseSpec, now: Timestamp) -> Self {
        Self {
            manifest: manifest(release, now),
            keeps_floor: release.floor.is_none(),
        }
    }
}

/// Converts the portal's operation status to the state that a result reports.
pub(super) fn operation_end(status: OperationStatus) -> OperationEnd {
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

/// A manifest whose artifact URLs do not resolve.
fn manifest(release: &ReleaseSpec, now: Timestamp) -> Manifest {
    let version = &release.version;
    let hash = |artifact: &str| artifact_hash(artifact, version);
    let url = |artifact: &str| format!("https://artifacts.invalid/{version}/{artifact}");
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
