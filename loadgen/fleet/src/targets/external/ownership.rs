//! Decides whether a cluster, release or site at an external target is the lab's to change.
//!
//! The lab's documents and releases are recognized by their made-up content, so that those of
//! earlier runs and earlier versions need no marker.

use std::collections::BTreeMap;

use protocol::checkin::SiteId;
use protocol::id::{ClusterId, NodeName, ReleaseVersion, ServerId};
use protocol::pbx::release::Manifest;
use scenario::timeline::ReleaseSpec;
use scenario::{DocumentSpec, SiteSpec};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::plan::population::AgentSeed;
use crate::targets::control::Publish;

/// The start of each name that the conformance check generates.
pub const TAG_PREFIX: &str = "zq7";

/// What a run may write to its clusters.
#[derive(Debug, Clone, Default)]
pub struct ClusterWrites {
    pub documents: Vec<DocumentSpec>,
    pub has_operations: bool,
}

/// The nodes of one cluster for which a run has a token or an identity, with the server ID that it
/// names.
pub type ClusterNodes = BTreeMap<NodeName, Option<ServerId>>;

/// The nodes of a run, by cluster.
pub type OwnNodes = BTreeMap<ClusterId, ClusterNodes>;

/// Groups nodes by their cluster.
pub fn own_nodes<'a>(
    nodes: impl Iterator<Item = (&'a ClusterId, &'a NodeName, Option<ServerId>)>,
) -> OwnNodes {
    let mut clusters = OwnNodes::new();
    for (cluster, node, server_id) in nodes {
        clusters
            .entry(cluster.clone())
            .or_default()
            .insert(node.clone(), server_id);
    }
    clusters
}

/// The response to `GET /clusters/{id}`.
#[derive(Debug, Default, Deserialize)]
pub(super) struct ClusterState {
    servers: Vec<Server>,
    // Without this attribute, a misspelled field would read as "no document".
    #[serde(deserialize_with = "Option::deserialize")]
    document: Option<Value>,
}

/// The server of an agent that is not revoked.
#[derive(Debug, Deserialize)]
struct Server {
    node_name: String,
    server_id: Option<ServerId>,
}

/// Something at the target that the lab did not put there, and that a run would change.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum Foreign {
    #[error(
        "cluster {0} has a document that the lab did not write, and the run would replace it; use \
         a test cluster"
    )]
    Document(ClusterId),
    #[error(
        "cluster {cluster} has the server {server:?}, which may be a real one; use a test cluster"
    )]
    Server { cluster: ClusterId, server: String },
    #[error(
        "the portal has a release {0} that the lab did not publish, and the run would replace it; \
         use a test portal"
    )]
    Release(ReleaseVersion),
    #[error(
        "the Manager has a site {0} that the lab did not describe, and the run would replace it; \
         use a test Manager"
    )]
    Site(SiteId),
}

impl ClusterWrites {
    pub(super) fn is_empty(&self) -> bool {
        self.documents.is_empty() && !self.has_operations
    }
}

impl Server {
    fn has_name_in(&self, own: &ClusterNodes) -> bool {
        own.keys().any(|node| node.as_str() == self.node_name)
    }

    /// Whether this server may be a real one, and not a simulated one of this or an earlier run.
    fn is_foreign(&self, own: &ClusterNodes, has_lab_document: bool) -> bool {
        let mut own_ids = own.values().flatten().copied();
        match self.server_id {
            None => !has_lab_document && !self.has_name_in(own),
            Some(id) if AgentSeed::is_generated(id) => false,
            // If the user chooses the IDs in a test cluster, those of earlier runs look real too.
            Some(_) if has_lab_document => {
                !self.has_name_in(own) && own_ids.all(AgentSeed::is_generated)
            }
            Some(id) => !own_ids.any(|own_id| own_id == id),
        }
    }
}

impl ClusterState {
    pub(super) fn is_empty(&self) -> bool {
        self.servers.is_empty() && self.document.is_none()
    }

    /// Whether the portal could choose a server that is none of `own`.
    pub(super) fn is_shared(&self, own: &ClusterNodes) -> bool {
        self.servers.iter().any(|server| !server.has_name_in(own))
    }

    /// The reason to keep `writes` away from this cluster, if there is one.
    pub(super) fn conflict(
        &self,
        cluster: &ClusterId,
        own: &ClusterNodes,
        writes: &ClusterWrites,
    ) -> Option<Foreign> {
        if writes.is_empty() {
            return None;
        }
        let document = self.document.as_ref();
        let has_lab_document =
            document.is_some_and(|it| is_lab_document(cluster, it, &writes.documents));
        if document.is_some() && !has_lab_document && !writes.documents.is_empty() {
            return Some(Foreign::Document(cluster.clone()));
        }
        let mut servers = self.servers.iter();
        let server = servers.find(|it| it.is_foreign(own, has_lab_document))?;
        Some(Foreign::Server {
            cluster: cluster.clone(),
            server: server.node_name.clone(),
        })
    }
}

/// Whether a document has the bucket of a scenario without `secrets`, or one that the conformance
/// check generated, or equals one of `own`.
fn is_lab_document(cluster: &ClusterId, document: &Value, own: &[DocumentSpec]) -> bool {
    let s3 = |field: &str| {
        document["secrets"]["s3"][field]
            .as_str()
            .unwrap_or_default()
    };
    let has_default_bucket = s3("endpoint") == "https://fsn1.example"
        && s3("bucket") == "snapshots"
        && s3("folder") == cluster.as_str();
    let has_generated_bucket = s3("endpoint").starts_with(&format!("https://{TAG_PREFIX}"))
        && s3("bucket").starts_with(TAG_PREFIX);
    let stored = public_part(document);
    has_default_bucket
        || has_generated_bucket
        || own.iter().any(|it| public_part(&json!(it)) == stored)
}

/// The fields of a document that an adapter shows.
fn public_part(document: &Value) -> Value {
    let s3 = &document["secrets"]["s3"];
    let addons = document["addons"].as_array().into_iter().flatten();
    let addons = addons.map(|it| [&it["name"], &it["enabled"], &it["options"]]);
    let settings =
        ["release", "agent_version", "host", "maintenance_window"].map(|it| &document[it]);
    let bucket = ["endpoint", "region", "bucket", "folder"].map(|it| &s3[it]);
    json!([settings, bucket, addons.collect::<Vec<_>>()])
}

/// Whether a manifest is the sample release, or one that a `release` step builds.
pub(super) fn is_lab_release(manifest: &Manifest) -> bool {
    let step = ReleaseSpec {
        version: manifest.version.clone(),
        agent_version: manifest.agent.version.clone(),
        floor: Some(manifest.floor),
        addons: manifest.addons.iter().map(|it| it.name.clone()).collect(),
        defect: None,
    };
    *manifest == portal_core::first_release()
        || *manifest == Publish::of(&step, manifest.created_at).manifest
}

/// Whether a site has the name and the domain that a run gives it.
pub(super) fn is_lab_site(id: SiteId, site: &Value) -> bool {
    let own = SiteSpec::default().to_json(id.0);
    ["name", "internal_domain"]
        .iter()
        .all(|field| site[field] == own[field])
}
