//! The problems that the agent adds to those of its node (FAIL-7, FAIL-8, OPS-9).

use super::state::Agent;
use crate::pbx::state::duty::{Duty, FailingDuty};
use crate::pbx::state::shared::Leadership;

impl Agent {
    /// The duties that are conditions.
    pub fn failing_duties(&self) -> impl Iterator<Item = FailingDuty> {
        let shared = &self.shared;
        let problems = shared
            .duties
            .problems(shared.now.monotonic, &shared.facts.limits);
        problems.map(|(duty, problem)| FailingDuty {
            duty,
            message: format!("duty_failing: {} {problem}", duty.description()),
        })
    }

    /// Before a report: notes the task in flight, and forgets the duties that are no longer due.
    pub(super) fn review_duties(&mut self) {
        let shared = &mut self.shared;
        if let Some(task) = self.slots.host.as_deref()
            && let Some(duty) = Duty::of(&task.work)
        {
            shared.duties.keep_running(duty, task.started_at);
        }
        let leads = shared.leadership == Leadership::Leader;
        shared.duties.retain(|duty| match duty {
            Duty::Enrollment => shared.journal.enrollment.is_some(),
            Duty::Update => shared.journal.update.is_some(),
            Duty::DropIns | Duty::Manifests | Duty::Lease => true,
            Duty::Operation => shared.journal.operation.is_some(),
            Duty::Restart => shared.conditions.is_some_and(|it| it.restart_pending),
            Duty::Secrets | Duty::Addons => leads,
            Duty::Charts => leads && self.converge.is_applying(),
        });
        shared
            .duties
            .expire(shared.now.monotonic, &shared.facts.limits);
    }

    /// Adds the agent's own problems to the node's.
    pub(super) fn problems(&self, mut problems: Vec<String>) -> Vec<String> {
        if let Some(message) = &self.store_retry.message {
            problems.push(format!("state_unwritable: {message}"));
        }
        if let Some(operation) = self.operate.changed() {
            problems.push(format!("operation_changed: {operation}"));
        }
        if let Some(running_task) = self
            .slots
            .host
            .as_deref()
            .filter(|running_task| running_task.is_overdue)
        {
            problems.push(format!("task_overdue: {}", running_task.work));
        }
        problems.extend(self.failing_duties().map(|duty| duty.message));
        problems
    }
}
