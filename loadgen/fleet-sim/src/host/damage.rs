//! The state in which a restore or a rejoin finds a server, and the facts that the invariant
//! checkers need about its data.

use agent_core::journal::StepRecord;
use agent_core::time::Monotonic;
use scenario::fault::K3s as K3sFault;

use super::{DatastoreFault, K3s, SimHost};
use crate::cluster::etcd::Member;

/// A fact of the model, which does not depend on what the agent concludes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DatastoreEvent {
    /// A fault has broken the datastore before an operation.
    Corrupted,
    /// The operator has stopped k3s for a restore on another server.
    StoppedByOperator,
    /// k3s has started with the datastore of a cluster that a restore has replaced.
    StartedReplaced { has_quorum: bool },
    /// The server was reset to a snapshot.
    Reset { others_serve: bool },
    /// An operation was committed or undone.
    Settled {
        /// Whether k3s worked with the previous data, or would with the restored snapshot.
        had_working_data: bool,
        has_working_data: bool,
        /// Whether a majority of etcd's members had their data before, and no longer has.
        lost_quorum: bool,
    },
}

/// Allocated at a server's first restore or rejoin.
#[derive(Debug, Default)]
pub(super) struct Damage {
    /// The rule that has damaged the server. An operator repairs it once the rule has ended.
    pub(super) rule: Option<String>,
    events: Vec<DatastoreEvent>,
}

impl SimHost {
    /// The events since the last call.
    pub fn take_datastore_events(&mut self) -> Vec<DatastoreEvent> {
        self.damage
            .as_mut()
            .map_or_else(Vec::new, |it| std::mem::take(&mut it.events))
    }

    pub(super) fn record_event(&mut self, event: DatastoreEvent) {
        self.damage.get_or_insert_default().events.push(event);
    }

    pub(super) fn inject_damage(&mut self, record: &StepRecord, is_rejoin: bool, now: Monotonic) {
        if self.is_replacing_datastore() || self.damage.as_ref().is_some_and(|it| it.rule.is_some())
        {
            return;
        }
        let can_separate = is_rejoin && self.others_serve();
        let can_stop_others = !is_rejoin && self.others_serve();
        let applies = |fault| match fault {
            K3sFault::SeparateCluster => can_separate,
            K3sFault::OthersStopped => can_stop_others,
            K3sFault::CorruptDatastore => true,
            K3sFault::ExitsAfterReady
            | K3sFault::FailsAtNextStart
            | K3sFault::WorkloadsNeverReady => false,
        };
        let Some((fault, rule)) = self.choose_k3s_fault(record, &applies, now) else {
            return;
        };
        if fault == K3sFault::OthersStopped {
            return self.cluster().stop_others(&self.server.node, &rule);
        }
        self.damage.get_or_insert_default().rule = Some(rule);
        if fault == K3sFault::SeparateCluster {
            self.cluster().etcd.remove(&self.server.node);
            self.is_separate = true;
        } else {
            self.k3s_fault = Some(DatastoreFault {
                kind: fault,
                first_invocation: self.invocation,
            });
            self.record_event(DatastoreEvent::Corrupted);
            self.exit_k3s(now);
        }
    }

    pub(super) fn repair_damage(&mut self, now: Monotonic) {
        let is_busy = self.is_replacing_datastore();
        let faults = &self.server.faults;
        let has_ended = |rule: &mut String| !is_busy && !faults.is_active(rule, now);
        let ended_rule = self
            .damage
            .as_mut()
            .and_then(|damage| damage.rule.take_if(has_ended));
        if ended_rule.is_none() {
            return;
        }
        self.k3s_fault = None;
        self.is_separate = false;
        self.has_datastore = true;
        self.k3s_enabled = true;
        self.cluster().stopped.remove(&self.server.node);
        self.cluster().etcd.add(&self.server.node);
        if !matches!(self.k3s, K3s::Up { .. }) {
            self.start_k3s(now);
        }
    }

    /// Whether another server serves the cluster with a quorum.
    pub(super) fn others_serve(&self) -> bool {
        let cluster = self.cluster();
        cluster.is_served_by_other(&self.server.node) && cluster.etcd.has_quorum()
    }

    pub(super) fn is_corrupt(&self) -> bool {
        self.has_k3s_fault(K3sFault::CorruptDatastore)
    }

    pub(super) fn has_k3s_fault(&self, kind: K3sFault) -> bool {
        self.k3s_fault.is_some_and(|fault| fault.kind == kind)
    }

    pub(super) fn set_member(&self, state: Member) {
        self.cluster().etcd.set(&self.server.node, state);
    }
}
