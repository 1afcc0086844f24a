//! Requests and responses for the Lease `pbx-system/pbx-agent-leader` (SYNC-6).
//!
//! The host fills in the other fields of a coordination.k8s.io/v1 Lease.

use std::fmt;
use std::sync::Arc;

use protocol::id::AgentId;
use protocol::time::Timestamp;

/// The Lease as returned by the Kubernetes API.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Lease {
    /// The holder's identity. It is unparsed text, because another program may have written it.
    pub holder: Box<str>,
    /// The time of the last renewal by the holder's clock. It only distinguishes renewals, and is
    /// never used to measure time.
    pub renewed_at: Timestamp,
    pub version: ResourceVersion,
}

/// An opaque resource version, which is only compared and sent back.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct ResourceVersion(pub Box<str>);

/// Identifies one process of an agent, so that a process never mistakes an earlier one's Lease for
/// its own.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Holder {
    pub agent: AgentId,
    /// A random ID of the process.
    pub boot: u64,
}

impl Holder {
    /// Whether this process holds the Lease.
    pub fn holds(&self, lease: &Lease) -> bool {
        self.process_id_in(lease) == Some(self.boot)
    }

    /// Whether any process of the same agent holds the Lease.
    pub(crate) fn is_of_same_agent(&self, lease: &Lease) -> bool {
        self.process_id_in(lease).is_some()
    }

    /// The holder's process ID, if the holder is the same agent.
    fn process_id_in(&self, lease: &Lease) -> Option<u64> {
        let suffix = lease.holder.strip_prefix(self.agent.as_str())?;
        u64::from_str_radix(suffix.strip_prefix('_')?, 16).ok()
    }
}

impl fmt::Display for Holder {
    /// Formats as `agt_01J9…_00c5f3a1b2d4e697`.
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { agent, boot } = self;
        write!(formatter, "{agent}_{boot:016x}")
    }
}

/// A request for the Lease.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum LeaseCall {
    /// Read the Lease and the cluster's list of servers.
    Read,
    /// Write the Lease if it is unchanged.
    Write {
        /// The new holder.
        holder: Holder,
        /// The renewal time by the holder's clock.
        renewed_at: Timestamp,
        /// The Lease duration.
        duration_ms: u64,
        /// The expected resource version; `None` if the Lease must not exist yet.
        over: Option<ResourceVersion>,
    },
}

/// The response to a [`LeaseCall`].
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum LeaseReply {
    /// The current Lease, if it exists.
    Read {
        lease: Option<Arc<Lease>>,
        servers: Servers,
    },
    /// The Lease as it was written.
    Written { lease: Arc<Lease>, servers: Servers },
    /// The Lease was modified or deleted meanwhile. Nothing was written.
    Conflict,
}

/// Whether the cluster has other server Nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Servers {
    /// This node is the only server.
    OnlyThis,
    /// There is at least one other server.
    Several,
}
