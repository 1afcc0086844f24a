//! Observation of a simulation: the inputs and actions of every machine, as in a [`Watch`], and
//! events that only the driver sees.

use agent_core::journal::Recorded;
use agent_core::machine::{Action, Input, Wake};
use agent_core::pbx::durable::Durable;
use agent_core::pbx::lease::LeaseCall;
use agent_core::pbx::{Agent, Task};
use agent_core::port::Watch;
use agent_core::time::{Monotonic, Now};
use protocol::endpoint::Endpoint;
use protocol::outcome::Outcome;
use protocol::pbx::call::{Reply, ResponseBody};

use super::check_in::CheckInEvent;
use crate::host::SimHost;
use crate::host::damage::DatastoreEvent;

/// A fault that a test's observer chooses for one task. The task has no effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChosenFault {
    Fails,
    /// The task lasts until it is cancelled.
    Hangs,
}

/// Observes all agents by index. A `Vec` with one [`Watch`] per agent implements it.
pub trait Observer {
    /// A machine boots from this stored state.
    fn boot(&mut self, agent: usize, now: Now, durable: &Durable);

    /// A machine is about to handle this input.
    fn input(&mut self, agent: usize, now: Now, input: &Input<Agent>) {
        let _ = (agent, now, input);
    }

    /// A successful response follows [`Self::input`] here, with the node whose keys open its
    /// secrets.
    fn response(&mut self, agent: usize, body: &ResponseBody, host: &mut SimHost) {
        let _ = (agent, body, host);
    }
    fn on_datastore(&mut self, agent: usize, now: Now, event: DatastoreEvent) {
        let _ = (agent, now, event);
    }

    /// A machine emitted this action.
    fn action(&mut self, agent: usize, now: Now, action: &Action<Agent>) {
        let _ = (agent, now, action);
    }

    /// Lets a test choose the fault of a task that is about to begin.
    fn choose_task_fault(&mut self, agent: usize, task: &Recorded<Task>) -> Option<ChosenFault> {
        let _ = (agent, task);
        None
    }

    /// Lets a test choose the error with which the API rejects a Lease request.
    fn choose_lease_error(&mut self, agent: usize, call: &LeaseCall) -> Option<&'static str> {
        let _ = (agent, call);
        None
    }

    /// The machine after its actions are drained. [`Self::wake`] follows.
    fn on_settled(&mut self, agent: usize, machine: &Agent) {
        let _ = (agent, machine);
    }

    /// A machine's actions are drained, and this is its next wake-up.
    fn wake(&mut self, agent: usize, now: Now, wake: Option<Wake>);

    /// An event of a check-in agent. Its calls and power cuts are reported like those of a pbx
    /// agent.
    fn check_in(&mut self, agent: usize, now: Now, event: CheckInEvent<'_>) {
        let _ = (agent, now, event);
    }

    /// A call that was due at `intended` is sent. An agent has one call in flight at a time.
    fn call_sent(&mut self, agent: usize, at: Monotonic, endpoint: Endpoint, intended: Monotonic) {
        let _ = (agent, at, endpoint, intended);
    }

    /// A due call could not be signed and is never sent.
    fn call_dropped(&mut self, agent: usize, endpoint: Endpoint, intended: Monotonic) {
        let _ = (agent, endpoint, intended);
    }

    /// The fault rule `name` applies to the call in flight.
    fn fault(&mut self, agent: usize, at: Monotonic, name: &str) {
        let _ = (agent, at, name);
    }

    /// The call in flight ended with `outcome`, which the machine is about to receive.
    fn call_ended(&mut self, agent: usize, at: Monotonic, outcome: Outcome) {
        let _ = (agent, at, outcome);
    }

    /// An agent crashed or exited, which aborts its call in flight.
    fn gone(&mut self, agent: usize, at: Monotonic) {
        let _ = (agent, at);
    }
}

#[inline]
pub(super) fn notify_input(
    observer: &mut impl Observer,
    agent: usize,
    now: Now,
    input: &Input<Agent>,
    host: &mut SimHost,
) {
    if let Input::Performed(..) | Input::Observed(..) = input {
        for event in host.take_datastore_events() {
            observer.on_datastore(agent, now, event);
        }
    }
    observer.input(agent, now, input);
    if let Input::Reply(_, Ok(Reply::Done(body))) = input {
        observer.response(agent, body, host);
    }
}

impl<W: Watch<Agent>> Observer for Vec<W> {
    fn boot(&mut self, agent: usize, now: Now, durable: &Durable) {
        self[agent].boot(now, durable);
    }

    fn input(&mut self, agent: usize, now: Now, input: &Input<Agent>) {
        self[agent].input(now, input);
    }

    fn action(&mut self, agent: usize, now: Now, action: &Action<Agent>) {
        self[agent].action(now, action);
    }

    fn wake(&mut self, agent: usize, now: Now, wake: Option<Wake>) {
        self[agent].wake(now, wake);
    }
}
