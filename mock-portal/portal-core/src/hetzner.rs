//! The simulated Hetzner API, which the portal queries about an enrolling server (ENR-4).
//!
//! The API is external to the portal, so its records survive when the portal loses its data. A
//! server without a record always matches.

use std::collections::BTreeMap;

use protocol::id::ServerId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::state::Change;

/// A server's record in the simulated Hetzner API.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct HetznerServer {
    /// The cluster label. Default: the token's cluster.
    #[serde(default)]
    #[schemars(length(max = 255))]
    pub label: Option<String>,
    /// The server name. Default: the node name.
    #[serde(default)]
    #[schemars(length(max = 255))]
    pub name: Option<String>,
    /// Whether the API responds for this server. Default: true.
    #[serde(default = "yes")]
    pub reachable: bool,
}

fn yes() -> bool {
    true
}

/// The server records set through the control API.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Hetzner(BTreeMap<ServerId, HetznerServer>);

impl Hetzner {
    pub(crate) fn record(&self, server: ServerId) -> Option<&HetznerServer> {
        self.0.get(&server)
    }

    /// Applies a change if it concerns server records.
    pub(crate) fn apply(&mut self, change: &Change) {
        match change {
            Change::HetznerServerPut { server_id, server } => {
                self.0.insert(*server_id, server.clone());
            }
            Change::HetznerForgotten => self.0.clear(),
            _ => {}
        }
    }
}
