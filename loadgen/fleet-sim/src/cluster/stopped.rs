//! The servers whose k3s the operator has stopped for a restore, until they rejoin or are repaired.

use litemap::LiteMap;
use protocol::id::NodeName;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum StoppedServer {
    /// The server's own model has yet to act on the stop. Contains the name of the fault rule.
    Requested(String),
    Stopped,
    /// The restore is committed, so the server's datastore belongs to the replaced cluster.
    Replaced,
    RunsReplaced,
    Fenced,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct StoppedServers {
    servers: LiteMap<NodeName, StoppedServer>,
    /// The number of members of the replaced cluster.
    replaced_size: usize,
}

impl StoppedServers {
    pub(crate) fn add(&mut self, node: NodeName, rule: &str) {
        if !self.servers.contains_key(&node) {
            self.servers
                .insert(node, StoppedServer::Requested(rule.to_owned()));
        }
    }

    pub(crate) fn get_mut(&mut self, node: &NodeName) -> Option<&mut StoppedServer> {
        self.servers.get_mut(node)
    }

    pub(crate) fn remove(&mut self, node: &NodeName) {
        self.servers.remove(node);
    }

    pub(crate) fn commit_restore(&mut self) {
        self.replaced_size = self.servers.len() + 1;
        for (_, server) in self.servers.iter_mut() {
            if *server == StoppedServer::Stopped {
                *server = StoppedServer::Replaced;
            }
        }
    }

    pub(crate) fn replaced_cluster_has_quorum(&self) -> bool {
        let running = self
            .servers
            .values()
            .filter(|server| **server == StoppedServer::RunsReplaced)
            .count();
        2 * running > self.replaced_size
    }
}
