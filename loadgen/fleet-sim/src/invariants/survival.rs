//! Invariant 21: no operation leaves a node that was healthy without a running k3s, unless its undo
//! was impossible too (OP-14).
//!
//! The check goes on after the operation, because a k3s that fails only at its next start is its
//! fault as well. The other servers survive if etcd keeps its quorum.
//!
//! Invariants 24 and 25: one cluster never becomes two, and working data is never replaced by data
//! that does not work.

use agent_core::machine::{Action, Input};
use agent_core::pbx::resolution::Reversal;
use agent_core::pbx::{Agent, Task, TaskOutput};
use protocol::pbx::sync::UnitState;

use super::CheckRecorder;
use crate::host::damage::DatastoreEvent;
use crate::trace::{Event, operation_of};
use results::invariant::Invariant;

#[derive(Debug, Clone, Default)]
pub(super) struct SurvivalChecker {
    /// Whether k3s was active at the last observation outside an operation.
    is_healthy: bool,
    phase: Phase,
    /// Whether the running task is an undo.
    is_undoing: bool,
    /// The last attempt at an undo has not succeeded. The node is broken from then on, even if k3s
    /// is up between two exits.
    undo_failed: bool,
    /// The server has lost its etcd member, and so depends on another server.
    needs_cluster: bool,
    /// A fault has broken the datastore or stopped k3s, and no operation has replaced it with a
    /// working one.
    is_damaged: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Phase {
    /// No operation has ended on a healthy node.
    #[default]
    Unaffected,
    Operating,
    /// The next observation is the first after an operation.
    Ended,
    Survived,
}

impl SurvivalChecker {
    pub(super) fn observe(&mut self, event: &Event) {
        match event {
            Event::Began(task) if operation_of(&task.record.work).is_some() => {
                self.phase = Phase::Operating;
            }
            // The agent crashed before it stored the end of the operation.
            Event::Booted(durable) if durable.operation.is_some() => self.phase = Phase::Operating,
            Event::OperationEnded(_) if self.phase == Phase::Operating => self.phase = Phase::Ended,
            _ => {}
        }
    }

    pub(super) fn observe_datastore(
        &mut self,
        event: DatastoreEvent,
        recorder: &mut CheckRecorder<'_>,
    ) {
        let mut check = |invariant, is_violated: bool, text: &str| {
            recorder.record(invariant, is_violated.then(|| text.to_owned()));
        };
        match event {
            DatastoreEvent::Corrupted | DatastoreEvent::StoppedByOperator => {
                self.is_damaged = true;
                self.is_healthy = false;
            }
            DatastoreEvent::StartedReplaced { has_quorum } => check(
                Invariant::OneCluster,
                has_quorum,
                "k3s has started, and gives the cluster that a restore replaced a quorum",
            ),
            DatastoreEvent::Reset { others_serve } => check(
                Invariant::OneCluster,
                others_serve,
                "k3s was reset while other servers had a quorum",
            ),
            DatastoreEvent::Settled {
                had_working_data,
                has_working_data,
                lost_quorum,
            } => {
                self.is_damaged &= !has_working_data;
                check(
                    Invariant::K3sSurvives,
                    lost_quorum,
                    "its etcd member has no data, and the other servers have lost their quorum",
                );
                check(
                    Invariant::WorkingData,
                    had_working_data && !has_working_data,
                    "k3s had data that worked, and is left with data that does not",
                );
            }
        }
    }

    pub(super) fn observe_action(&mut self, action: &Action<Agent>) {
        if let Action::Perform(_, task, _) = action {
            self.is_undoing = matches!(**task, Task::UndoDatastore { .. } | Task::LeaveCluster);
            self.undo_failed |= self.is_undoing;
        }
    }

    pub(super) fn observe_input(&mut self, input: &Input<Agent>, recorder: &mut CheckRecorder<'_>) {
        match input {
            Input::Performed(_, Ok(output)) => {
                self.undo_failed &= !std::mem::take(&mut self.is_undoing);
                if let TaskOutput::Undone(undone) = output {
                    self.needs_cluster = undone.datastore == Reversal::JoinsAgain;
                }
            }
            Input::Observed(_, observation) if self.phase != Phase::Operating => {
                let is_active = observation.k3s.unit == UnitState::Active;
                let is_excused = self.is_damaged
                    || self.undo_failed
                    || self.needs_cluster && !observation.api_is_up();
                let is_checked = self.is_healthy && !is_excused && self.phase != Phase::Unaffected;
                if is_checked && (self.phase == Phase::Ended || !is_active) {
                    let unit = observation.k3s.unit;
                    let violation =
                        format!("k3s was healthy before an operation, and is now {unit}");
                    recorder.record(Invariant::K3sSurvives, (!is_active).then_some(violation));
                }
                self.phase = if is_checked && is_active {
                    Phase::Survived
                } else {
                    Phase::Unaffected
                };
                self.is_healthy = is_active && !self.undo_failed;
            }
            _ => {}
        }
    }
}
