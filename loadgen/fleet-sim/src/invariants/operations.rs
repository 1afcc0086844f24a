//! Invariants 3, 8 and 11: one operation per cluster, no interference with its k3s, and delivery of
//! its result.

use std::collections::BTreeMap;

use agent_core::journal::Work;
use protocol::id::OperationId;
use protocol::pbx::call::{Request, ResponseBody};

use super::CheckRecorder;
use crate::trace::{Event, StartedTask, operation_of};
use results::invariant::Invariant;

/// The operation that runs in each cluster.
#[derive(Debug, Clone, Default)]
pub(super) struct OperationChecker {
    running: BTreeMap<usize, Running>,
}

/// An operation and the agent that runs it.
#[derive(Debug, Clone)]
struct Running {
    operation: OperationId,
    agent: usize,
}

impl OperationChecker {
    pub(super) fn observe(
        &mut self,
        cluster: usize,
        agent: usize,
        event: &Event,
        recorder: &mut CheckRecorder<'_>,
    ) {
        match event {
            Event::Began(task) => {
                if let Some(operation) = operation_of(&task.record.work) {
                    let running = Running {
                        operation: operation.clone(),
                        agent,
                    };
                    let previous = self.running.insert(cluster, running);
                    let other = previous.filter(|previous| previous.operation != *operation);
                    let violation = other.map(|other| {
                        format!(
                            "{operation} runs in the same cluster as {}",
                            other.operation
                        )
                    });
                    recorder.record(Invariant::OneOperation, violation);
                }
                if task.moves_k3s {
                    recorder.record(
                        Invariant::RestartWindow,
                        self.check_k3s_interference(cluster, agent, task),
                    );
                }
            }
            Event::OperationEnded(operation) => {
                let running = self.running.get(&cluster);
                if running.is_some_and(|running| running.operation == *operation) {
                    self.running.remove(&cluster);
                }
            }
            _ => {}
        }
    }

    fn check_k3s_interference(
        &self,
        cluster: usize,
        agent: usize,
        task: &StartedTask,
    ) -> Option<String> {
        let running = self.running.get(&cluster)?;
        match &task.record.work {
            Work::Operation { operation, .. } if *operation == running.operation => None,
            // A joining node starts k3s, and another may restart it in the maintenance window.
            // Neither knows of other nodes' operations.
            Work::Enrollment { .. } | Work::Document { .. } if agent != running.agent => None,
            work => {
                let operation = &running.operation;
                Some(format!(
                    "{work:?} stops or starts k3s while {operation} runs"
                ))
            }
        }
    }
}

/// The limit on one agent's unacknowledged results. Exceeding it is a violation.
const WAITING_MAX: usize = 64;

/// Results of one agent that the portal has not acknowledged.
#[derive(Debug, Clone, Default)]
pub(super) struct ResultChecker {
    waiting: Vec<OperationId>,
}

impl ResultChecker {
    pub(super) fn has_pending(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Whether this operation's result is still unacknowledged.
    pub(super) fn is_pending(&self, operation: &OperationId) -> bool {
        self.waiting.contains(operation)
    }

    pub(super) fn observe(&mut self, event: &Event, recorder: &mut CheckRecorder<'_>) {
        match event {
            Event::OperationEnded(operation) => {
                if !self.waiting.contains(operation) {
                    self.waiting.push(operation.clone());
                }
                if self.waiting.len() > WAITING_MAX {
                    let oldest = self.waiting.remove(0);
                    recorder.record(
                        Invariant::ResultsDelivered,
                        Some(format!("the result of {oldest} is still not at the portal")),
                    );
                }
            }
            Event::Answered {
                call,
                body: ResponseBody::Events(response),
            } => {
                let Request::Events { operation, body } = &call.request else {
                    return;
                };
                let delivered = body
                    .events()
                    .iter()
                    .any(|event| event.is_final() && event.sequence <= response.accepted_sequence);
                if delivered && self.waiting.contains(operation) {
                    self.waiting.retain(|waiting| waiting != operation);
                    recorder.record(Invariant::ResultsDelivered, None);
                }
            }
            _ => {}
        }
    }
}

/// The portal's side of invariant 11, checked at the end of a run.
pub(super) fn stored_at_portal(
    operation: &OperationId,
    results: u64,
    recorder: &mut CheckRecorder<'_>,
) {
    let violation = (results != 1)
        .then(|| format!("the portal has {results} results of {operation}, which has ended once"));
    recorder.record(Invariant::ResultsDelivered, violation);
}
