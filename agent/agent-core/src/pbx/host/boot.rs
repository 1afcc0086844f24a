//! The data that an upgrade works with: the target image, the boot entries, and the node's state
//! before and after (OP-5, OP-6).
//!
//! The decisions are in `operations::steps::upgrade`.

use std::fmt;

use protocol::hash::Sha256Hex;
use protocol::id::EntryName;
use serde::{Deserialize, Serialize};

/// The entry that a node reports when it cannot identify the image that it booted.
pub const UNKNOWN_ENTRY: &str = "unknown";

/// An image of a release whose manifest was verified.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Image {
    /// The boot entry that the image is installed as.
    pub entry: EntryName,
    pub url: String,
    /// The hash of the download.
    pub sha256: Sha256Hex,
    /// The size of the download in bytes.
    pub size: u64,
    /// The hash that a node reports after booting the image (ENR-3).
    pub image_sha256: Sha256Hex,
    /// The k3s version in the image.
    pub k3s_version: String,
}

/// The kernel's boot ID, which changes with each boot.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct BootId(pub String);

impl fmt::Display for BootId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0)
    }
}

/// The current boot and its entry.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Booted {
    pub boot_id: BootId,
    /// The entry that was selected.
    pub entry: EntryName,
}

/// The node's state before an upgrade.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct NodeFacts {
    /// The current boot.
    pub booted: Booted,
    /// The entry that boots next. It differs from the running entry while an earlier upgrade is
    /// neither committed nor rolled back.
    pub default_entry: EntryName,
    /// The running k3s version.
    pub k3s_version: String,
    /// Whether a written EFI variable can be read back.
    pub variables_persist: bool,
    /// Whether the boot loader supports one-shot entries.
    pub knows_one_shot: bool,
    /// The free bytes on the boot partition once all entries except the running and the previous
    /// one are removed.
    pub boot_bytes_free: u64,
    /// Helm jobs in progress. A reboot would leave their releases pending.
    pub helm_jobs: Vec<String>,
    /// Whether the node is Ready.
    pub node_ready: bool,
    /// The Deployments in `kube-system`.
    pub deployments: Vec<Rollout>,
}

/// A Deployment in `kube-system`.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Rollout {
    pub name: String,
    /// The Helm release that installed it.
    pub helm_release: Option<String>,
    /// The latest generation has been observed, and all of its replicas are updated and available.
    pub available: bool,
    /// The pods' containers were started in this boot. Right after a fast reboot, the status is
    /// still from the previous one.
    pub of_this_boot: bool,
}

/// The node's health after a reboot.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Health {
    /// The current boot.
    pub booted: Booted,
    /// Whether the Kubernetes API reports that it is ready.
    pub api_ready: bool,
    /// Whether the Node is Ready.
    pub node_ready: bool,
    /// The boot ID in the Node's status.
    pub node_boot_id: Option<BootId>,
    /// The version that the kubelet reports.
    pub kubelet_version: Option<String>,
    /// Whether etcd is healthy.
    pub etcd_healthy: bool,
    /// The Deployments in `kube-system`; `None` if the query failed.
    pub deployments: Option<Vec<Rollout>>,
}
