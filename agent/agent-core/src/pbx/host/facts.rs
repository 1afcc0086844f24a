//! The settings that an agent starts with, and its observations of the node.

use std::sync::Arc;

use protocol::id::{AgentVersion, Arch, ClusterId, EnrollmentToken, NodeName};
use protocol::pbx::sync::{ApiState, BootReport, K3sReport};
use protocol::verified::ReleaseKeys;

use crate::limits::Limits;

/// The settings passed to an agent at startup.
#[derive(Debug, Clone)]
pub struct BootFacts {
    pub config: Config,
    /// The version of the running binary.
    pub agent_version: AgentVersion,
    /// The version that the rollback timer last reverted, as recorded by the host. It stays
    /// recorded until the next update (UPD-3).
    pub rolled_back_from: Option<AgentVersion>,
    pub arch: Arch,
    /// The timing parameters, shared by all agents of a simulated fleet.
    pub limits: Arc<Limits>,
    /// The release keys compiled into the binary (UPD-4), shared by all agents of a simulated
    /// fleet.
    pub release_keys: Arc<ReleaseKeys>,
}

/// The parts of the node's cloud-init configuration (FILE-1) that affect decisions.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Config {
    pub cluster_id: ClusterId,
    pub node_name: NodeName,
    /// The enrollment token, until it is used (ENR-5).
    pub token: Option<EnrollmentToken>,
}

/// The node's state, as observed by the host.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Observation {
    /// The image that was actually booted (ENR-3).
    pub boot: BootReport,
    pub k3s: K3sReport,
    /// Whether a drop-in was written that k3s has not read yet (SYNC-5).
    pub restart_pending: bool,
    /// Descriptions of the node's problems (FAIL-7, FILE-13).
    pub problems: Vec<String>,
}

impl Observation {
    /// Whether the Kubernetes API responds (FAIL-2).
    pub fn api_is_up(&self) -> bool {
        self.k3s.api == ApiState::Up
    }
}
