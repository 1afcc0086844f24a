//! Another server of the cluster, which the node can rejoin.

#[path = "../../../../e2e/k3s_server.rs"]
mod k3s_server;

use self::k3s_server::K3sServer;
use crate::lab::{Lab, NODE};

/// The only server token that the other server accepts.
pub(crate) const JOIN_TOKEN: &str = "a shared one";

impl Lab {
    /// Starts the other server on loopback, with this node as its second etcd member, and returns
    /// its URL.
    pub(crate) fn serve_other_server(&self) -> String {
        let server = self.runtime.block_on(K3sServer::start(JOIN_TOKEN));
        server.add_member(1, &format!("{NODE}-0a"), || true);
        for (path, text) in &server.authority {
            self.write(&format!("var/lib/rancher/k3s/server/{path}"), text);
        }
        server.url
    }
}
