//! A server whose k3s the operator stops for a restore on another one, and its fence (OP-15).

use protocol::mutant;

use super::damage::DatastoreEvent;
use super::{K3s, SimHost};
use crate::cluster::stopped::StoppedServer;

impl SimHost {
    fn set_stopped(&self, state: StoppedServer) {
        if let Some(own) = self.cluster().stopped.get_mut(&self.server.node) {
            *own = state;
        }
    }

    fn stopped_state(&self) -> Option<StoppedServer> {
        self.cluster().stopped.get_mut(&self.server.node).cloned()
    }

    pub(super) fn is_fenced(&self) -> bool {
        matches!(self.stopped_state(), Some(StoppedServer::Fenced))
    }

    /// Stops k3s, unless an operation of this server is about to start it again.
    pub(super) fn follow_operator(&mut self, rule: String) {
        if self.is_replacing_datastore() {
            return self.cluster().stopped.remove(&self.server.node);
        }
        self.set_stopped(StoppedServer::Stopped);
        self.damage.get_or_insert_default().rule.get_or_insert(rule);
        self.record_event(DatastoreEvent::StoppedByOperator);
        self.stop_k3s();
    }

    /// The agent's check in each cycle.
    pub(super) fn check_fence(&mut self) {
        let is_replaced = self.damage.is_some()
            && matches!(
                self.stopped_state(),
                Some(StoppedServer::Replaced | StoppedServer::RunsReplaced)
            );
        if is_replaced
            && !mutant!("leaves-replaced-servers-unfenced")
            && !mutant!("starts-a-stopped-k3s")
        {
            self.set_stopped(StoppedServer::Fenced);
            self.stop_k3s();
        }
    }

    /// Handles a start of k3s with a datastore that a restore has replaced. Returns false if the
    /// server has another.
    pub(super) fn start_replaced_k3s(&mut self) -> bool {
        match self.stopped_state() {
            Some(StoppedServer::Fenced) => true,
            Some(StoppedServer::Replaced | StoppedServer::RunsReplaced) => {
                self.set_stopped(StoppedServer::RunsReplaced);
                self.k3s = K3s::Replaced;
                let has_quorum = self.cluster().stopped.replaced_cluster_has_quorum();
                self.record_event(DatastoreEvent::StartedReplaced { has_quorum });
                true
            }
            Some(StoppedServer::Stopped) => {
                self.cluster().stopped.remove(&self.server.node);
                false
            }
            Some(StoppedServer::Requested(_)) | None => false,
        }
    }
}
