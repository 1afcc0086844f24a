//! The simulated Hetzner API, which the portal queries about an enrolling server (ENR-4).
//!
//! The API is external to the portal, so its records survive when the portal loses its data. A
//! server without a record always matches.

use std::collections::BTreeMap;
use std::fmt;

use protocol::id::{ClusterId, NodeName, ServerId};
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

/// The result of checking a server against its token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ServerCheck<'a> {
    /// The server has the cluster's label and the node's name.
    Match,
    /// The label or the name differs.
    Mismatch(ServerMetadata<'a>),
    /// The API did not respond.
    Unreachable,
}

/// A server's label and name, for error messages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ServerMetadata<'a> {
    label: &'a str,
    name: &'a str,
}

impl Hetzner {
    pub(crate) fn check_server<'a>(
        &'a self,
        server: ServerId,
        cluster: &'a ClusterId,
        node: &'a NodeName,
    ) -> ServerCheck<'a> {
        let Some(record) = self.0.get(&server) else {
            return ServerCheck::Match;
        };
        if !record.reachable {
            return ServerCheck::Unreachable;
        }
        let metadata = ServerMetadata {
            label: record.label.as_deref().unwrap_or(cluster.as_str()),
            name: record.name.as_deref().unwrap_or(node.as_str()),
        };
        if (metadata.label, metadata.name) == (cluster.as_str(), node.as_str()) {
            ServerCheck::Match
        } else {
            ServerCheck::Mismatch(metadata)
        }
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

impl fmt::Display for ServerMetadata<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "label {:?} and name {:?}", self.label, self.name)
    }
}
