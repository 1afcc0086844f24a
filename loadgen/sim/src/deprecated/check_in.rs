//! Items with the released check-in [`Agent`] or its tasks in their signature.

use agent_core::checkin::Agent;
use agent_core::checkin::durable::Durable;
use agent_core::checkin::task::{Task, TaskOutput};
use agent_core::internal::{Successor as _, checkin as internal};
use agent_core::machine::{Action, Input};

use crate::internal::CheckInEvent as Event;
use crate::site::SimSite;

/// An event of a check-in agent's state machine.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub enum CheckInEvent<'a> {
    /// A run starts from this stored state.
    Boot(&'a Durable),
    /// The machine is about to handle this input.
    Input(&'a Input<Agent>),
    /// The machine emitted this action.
    Action(&'a Action<Agent>),
}

/// Passes an event to `observe`, unless the released types cannot express it.
pub(crate) fn with_event(event: Event<'_>, observe: impl FnOnce(CheckInEvent<'_>)) {
    match event {
        Event::Boot(durable) => observe(CheckInEvent::Boot(durable)),
        Event::Input(input) => {
            if let Ok(input) = internal::Agent::released_input(input) {
                observe(CheckInEvent::Input(&input));
            }
        }
        Event::Action(action) => {
            if let Ok(action) = internal::Agent::released_action(action) {
                observe(CheckInEvent::Action(&action));
            }
        }
    }
}

impl SimSite {
    /// The duration of a task on a small server, in milliseconds.
    pub fn cost_ms(task: &Task) -> u64 {
        Self::task_cost_ms(&task.clone().into())
    }

    /// Like [`Self::cost_ms`], multiplied by a population's `tempo`.
    pub fn scaled_cost_ms(task: &Task, tempo: f64) -> u64 {
        Self::scaled_task_cost_ms(&task.clone().into(), tempo)
    }

    pub fn perform(&mut self, task: &Task) -> TaskOutput {
        self.perform_task(&task.clone().into())
            .try_into()
            .expect("a released task has a released output")
    }
}
