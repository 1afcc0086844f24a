//! Items with the released [`Agent`] or its tasks in their signature.

use std::ops::Range;

use agent_core::internal::{Successor as _, pbx as internal};
use agent_core::journal::StepRecord;
use agent_core::machine::{Action, Evidence, Input, TaskFailure};
use agent_core::pbx::Agent;
use agent_core::pbx::task::{Task, TaskOutput};
use agent_core::port::Watch;
use agent_core::time::{Monotonic, Now};
use portal_core::control::ControlError;

use crate::host::{Interruption, SimHost, outcome};
use crate::invariants::{AgentMonitor, InvariantCheckers};
use crate::simulation::{NodeSpec, Nodes, Simulation};
use crate::trace::{Event, Tap};

/// The outcome of a task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TaskOutcome {
    /// The agent receives this result.
    Told(Result<TaskOutput, TaskFailure>),
    /// The node rebooted, so the agent receives no result.
    WentDown,
}

impl SimHost {
    /// Starts a task and returns its duration in milliseconds. Call [`Self::finish`] after that
    /// time.
    pub fn begin(&mut self, record: &StepRecord, task: &Task, now: Monotonic) -> u64 {
        self.begin_task(record, &task.clone().into(), now)
    }

    /// Applies a task's effects and returns its outcome. A task that the node's state does not
    /// allow fails with a realistic message.
    pub fn finish(&mut self, record: &StepRecord, task: &Task, now: Monotonic) -> TaskOutcome {
        match self.finish_task(record, &task.clone().into(), now) {
            outcome::TaskOutcome::Told(result) => {
                // The released engine has no task for this.
                if let (Err(failure), Task::ResetRestore { .. } | Task::ClearDatastore(_)) =
                    (&result, task)
                {
                    self.undo_at_once(record, &failure.message, now);
                }
                TaskOutcome::Told(result.and_then(|it| Ok(it.try_into()?)))
            }
            outcome::TaskOutcome::WentDown => TaskOutcome::WentDown,
        }
    }

    /// Simulates a crash during a task, and the recovery. Files keep the effects applied so far.
    /// After a power cut, k3s restarts if it is enabled. Returns the number of durable effects
    /// applied.
    pub fn interrupt(
        &mut self,
        record: &StepRecord,
        task: &Task,
        interruption: Interruption,
        now: Monotonic,
    ) -> u32 {
        self.interrupt_task(record, &task.clone().into(), interruption, now)
    }

    /// Reports the evidence left by an interrupted task, without changing anything (OPS-4).
    pub fn probe(&self, record: &StepRecord, task: &Task) -> Evidence<TaskOutput> {
        self.probe_task(record, &task.clone().into())
            .into_released()
    }
}

impl AgentMonitor {
    /// Reports an input before the machine handles it.
    pub fn input(&mut self, now: Now, input: &Input<Agent>, checkers: &mut InvariantCheckers) {
        let input = &internal::Agent::input_from_released(input);
        self.tap_input(now, input, checkers);
    }

    /// Reports an action of the machine.
    pub fn action(&mut self, now: Now, action: &Action<Agent>, checkers: &mut InvariantCheckers) {
        let action = &internal::Agent::action_from_released(action);
        self.on_action(now, action, checkers);
    }
}

impl Tap {
    /// Reports an input before the machine handles it.
    pub fn input(&mut self, input: &Input<Agent>, emit: impl FnMut(&Event)) {
        let input = &internal::Agent::input_from_released(input);
        self.on_input(input, emit);
    }

    /// Reports an action of the machine.
    pub fn action(&mut self, action: &Action<Agent>, emit: impl FnMut(&Event)) {
        let action = &internal::Agent::action_from_released(action);
        self.on_action(action, emit);
    }
}

impl Nodes {
    /// Adds the nodes to a simulation, each with an enrollment token, and returns their indices.
    ///
    /// # Errors
    /// If the portal does not issue the tokens.
    pub fn join<W: Watch<Agent>>(
        &self,
        simulation: &mut Simulation<Vec<W>>,
        watch: impl FnMut(usize, &NodeSpec) -> W,
    ) -> Result<Range<usize>, ControlError> {
        self.add_to(simulation, watch)
    }
}
