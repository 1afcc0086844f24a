//! Tasks that an agent performs on its host, which can fail, time out or reboot the node.

use agent_core::journal::{Recorded, Work};
use agent_core::machine::{Deadline, Input, LogLine, TaskFailure, Ticket};
use agent_core::pbx::{FIRST_START_MS, Task};

use super::events::EventKind;
use super::lifecycle::RunningTask;
use super::observer::ChosenFault;
use super::{CrashTiming, Observer, RandomFault, Simulation, Site, TightLoop, UniformRange};
use crate::host;

/// The duration of a task that fails without effects.
const FAILING_TASK_MS: UniformRange = UniformRange::new(1, 5_000);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TaskEnd {
    Completed,
    Failed,
    TimedOut,
    CrashAfter,
}

impl<O: Observer> Simulation<O> {
    pub(super) fn perform(
        &mut self,
        agent: usize,
        ticket: Ticket,
        task: Recorded<Task>,
        deadline: Deadline,
    ) {
        let fault = self.draw_fault(agent, Site::Task);
        let planned = match &task.record().work {
            Work::Operation { step, .. } => self.record_opportunity(agent, Site::Task, Some(*step)),
            Work::Enrollment { .. } | Work::Document { .. } | Work::Update { .. } => None,
        };
        if let Some(RandomFault::Crash(_, CrashTiming::Before)) = fault {
            return self.crash(agent);
        }

        let now = self.clock.now();
        let node = &mut self.nodes[agent];
        let remaining_ms = deadline.0.as_ms().saturating_sub(now.as_ms());
        let chosen = self.observer.choose_task_fault(agent, &task);
        if chosen.is_some() || fault == Some(RandomFault::TaskFails) {
            let limit_ms = match (&*task, &task.record().work) {
                (Task::StartK3s | Task::WaitApi, Work::Enrollment { .. }) => FIRST_START_MS,
                _ => remaining_ms,
            };
            let (after_ms, task_end) = if chosen == Some(ChosenFault::Hangs) {
                (limit_ms, TaskEnd::TimedOut)
            } else {
                (node.fault_rng.within(FAILING_TASK_MS), TaskEnd::Failed)
            };
            node.running = Some(RunningTask {
                task,
                has_begun: false,
            });
            return self.schedule_after(agent, after_ms, EventKind::Performed(ticket, task_end));
        }

        let cost_ms = node.host.begin_task(task.record(), &task, now);
        node.running = Some(RunningTask {
            task,
            has_begun: true,
        });
        node.task_deadline = deadline.0;
        if let Some(interruption) = planned {
            return self.crash_as(agent, interruption);
        }

        let after_ms = cost_ms.min(remaining_ms);
        let task_end = match fault {
            _ if cost_ms > remaining_ms => TaskEnd::TimedOut,
            Some(RandomFault::Crash(_, CrashTiming::After)) => TaskEnd::CrashAfter,
            _ => TaskEnd::Completed,
        };
        if let Some(RandomFault::Crash(_, CrashTiming::Inside)) = fault {
            let crash_ms = node.fault_rng.below(after_ms);
            self.schedule_after(agent, crash_ms, EventKind::Crash);
        }
        self.schedule_after(agent, after_ms, EventKind::Performed(ticket, task_end));
    }

    pub(super) fn finish_task(
        &mut self,
        agent: usize,
        ticket: Ticket,
        task_end: TaskEnd,
    ) -> Result<(), TightLoop> {
        let now = self.clock.now();
        let node = &mut self.nodes[agent];
        let Some(RunningTask { task, .. }) = node.running.take() else {
            return Ok(());
        };

        // An agent that was frozen during the task can miss its deadline.
        let task_end = match task_end {
            TaskEnd::Completed if now > node.task_deadline => TaskEnd::TimedOut,
            task_end => task_end,
        };

        let failed = |message: &str| TaskFailure {
            message: message.to_owned(),
            log_tail: vec![LogLine::new(message)],
        };
        let result = match task_end {
            TaskEnd::Completed => {
                let outcome = node.host.finish_task(task.record(), &task, now);
                if let (Work::Operation { .. }, Some(plan)) =
                    (&task.record().work, &mut node.crash_plan)
                {
                    plan.task_ended(node.host.last_effects());
                }
                match outcome {
                    host::outcome::TaskOutcome::Told(result) => {
                        self.schedule_binary_rollback(agent);
                        result
                    }
                    host::outcome::TaskOutcome::WentDown => {
                        self.reboot(agent);
                        return Ok(());
                    }
                }
            }
            TaskEnd::Failed => Err(failed("injected task failure")),
            TaskEnd::TimedOut => Err(failed("the task timed out and was cancelled")),
            TaskEnd::CrashAfter => {
                // The agent crashes before it receives the result, whether the task succeeded or
                // failed.
                match node.host.finish_task(task.record(), &task, now) {
                    host::outcome::TaskOutcome::Told(_) => self.crash(agent),
                    host::outcome::TaskOutcome::WentDown => self.reboot(agent),
                }
                return Ok(());
            }
        };

        self.feed_input(agent, Input::Performed(ticket, result))
    }
}
