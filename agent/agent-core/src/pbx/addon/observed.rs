//! The observed state of add-ons in the cluster, and the persisted records of applied objects.

use protocol::hash::Sha256Hex;
use protocol::id::AddonName;
use protocol::pbx::release::DeploymentRef;
use serde::{Deserialize, Serialize};

use super::object::{Object, ObjectId};
use crate::pbx::host::uid::Uid;

/// A hash of the fields that an agent applies (labels, annotations, content), as the API server
/// returns them. A different value means that the object was modified.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Fingerprint(pub u64);

/// The resources to check in addition to the add-ons' objects.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct AddonQuery {
    /// Helm releases that may exist.
    pub releases: Vec<Release>,
    /// Deployments that should be available.
    pub deployments: Vec<DeploymentRef>,
}

/// A Helm release.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Release {
    /// The release's name, which is the name of its HelmChart.
    pub name: String,
    pub namespace: String,
}

/// The result of an [`AddonQuery`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct ObservedAddons {
    /// All objects of ADD-2's kinds that have the label `pbx.io/managed=true` (ADD-3) or were
    /// applied by an agent, sorted by name.
    pub objects: Vec<ObservedObject>,
    /// The releases that still have a Helm release Secret but no HelmChart of any owner, and that
    /// were queried or have the status `uninstalling`.
    pub releases: Vec<Release>,
    /// The queried Deployments that are unavailable, or whose status is older than their spec.
    pub unavailable: Vec<DeploymentRef>,
    /// The `SaaSApplication` objects, as `namespace/name` (ADD-15, ADD-17).
    pub applications: Vec<String>,
    /// Whether the cluster's helm-controller supports the failure policy `retry`.
    pub offers_retry: bool,
}

/// The observed state of one object.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct ObservedObject {
    pub id: ObjectId,
    /// The add-on named by the object's label.
    pub addon: String,
    /// Whether an agent on any server applied it, meaning that `pbx-agent` is one of its field
    /// managers.
    pub is_applied: bool,
    pub uid: Uid,
    pub fingerprint: Fingerprint,
    /// Whether a deletion is pending.
    pub is_deleting: bool,
    pub status: Status,
}

/// The status that an object's controller reports.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Status {
    /// No relevant status.
    None,
    /// A HelmChart's status.
    Chart {
        /// The Job for the current spec is complete, and the release is `deployed`.
        is_deployed: bool,
        /// Why the release or its Job has failed. While the chart is being deleted: why its
        /// uninstall Job has failed.
        failed: Option<String>,
        /// The namespace of its release.
        namespace: String,
    },
    /// A Platform's status.
    Platform {
        /// `spec.components` is empty, so the Platform installs nothing.
        is_empty: bool,
        /// The current spec has been reconciled, and the Platform's inventory is present and empty.
        is_cleared: bool,
        /// Why the Platform must be kept: its controller refuses the removal, or its status cannot
        /// show that it is cleared.
        refuses: Option<String>,
    },
}

impl Status {
    /// Whether this is a HelmChart whose current version is deployed.
    pub(super) fn is_deployed(&self) -> bool {
        match self {
            Self::Chart { is_deployed, .. } => *is_deployed,
            Self::None | Self::Platform { .. } => false,
        }
    }

    /// Whether this is a HelmChart whose current version is not deployed.
    pub(super) fn is_installing(&self) -> bool {
        match self {
            Self::Chart { is_deployed, .. } => !is_deployed,
            Self::None | Self::Platform { .. } => false,
        }
    }
}

/// The result of applying one object.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct AppliedObject {
    pub uid: Uid,
    /// The fingerprint after the apply.
    pub fingerprint: Fingerprint,
}

/// The persisted record of an add-on's applied objects. Only recorded objects are ever deleted.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct AddonRecord {
    pub name: AddonName,
    /// The objects, which are persisted before they are first applied.
    #[serde(default)]
    pub objects: Vec<ObjectRecord>,
    /// The Deployments that determine the add-on's health.
    #[serde(default)]
    pub deployments: Vec<DeploymentRef>,
}

/// The persisted record of one object.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ObjectRecord {
    pub id: ObjectId,
    /// The digest of the last apply; `None` until its result is known.
    #[serde(default)]
    pub form: Option<ApplyDigest>,
    /// For a HelmChart, the namespace of its release.
    #[serde(default)]
    pub release_namespace: Option<String>,
    /// For a HelmChart, whether its release has ever been deployed.
    #[serde(default)]
    pub was_deployed: bool,
}

/// One hash of an applied object and the result of the apply, since they are only ever compared
/// together.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ApplyDigest(u64);

impl ApplyDigest {
    /// Hashes the desired object with the UID and fingerprint of the object in the cluster.
    pub fn of(desired: &Object, uid: &Uid, fingerprint: Fingerprint) -> Self {
        let Fingerprint(fingerprint) = fingerprint;
        let text = format!("{} {} {fingerprint}", desired.hash(), uid.0);
        let hash = Sha256Hex::of(text.as_bytes());
        let [a, b, c, d, e, f, g, h, ..] = *hash.as_bytes();
        Self(u64::from_be_bytes([a, b, c, d, e, f, g, h]))
    }
}

impl AddonRecord {
    pub(super) fn releases(&self) -> impl Iterator<Item = Release> {
        self.objects.iter().filter_map(|object| {
            Some(Release {
                name: object.id.name().to_owned(),
                namespace: object.release_namespace.clone()?,
            })
        })
    }
}
