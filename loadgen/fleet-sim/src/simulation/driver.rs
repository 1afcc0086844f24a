//! Drives an agent's state machine: boots it, feeds it inputs, executes its actions and detects
//! tight loops.

use agent_core::machine::{Action, Input, Machine as _};
use agent_core::pbx::Agent;
use agent_core::time::Now;

use super::events::{EventKind, Scheduled};
use super::observer::notify_input;
use super::{Observer, Simulation};
use scenario::timeline::Defect;

/// An agent kept receiving inputs without any time passing.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "agent {member} received more than {INPUTS_MAX} inputs in millisecond {at_ms} and is looping; the last was {last}"
)]
pub struct TightLoop {
    /// The agent's index.
    pub member: usize,
    /// The virtual time in milliseconds.
    pub at_ms: u64,
    /// The last input.
    pub last: String,
}

/// The limit on an agent's inputs within one millisecond. A correct agent needs only a handful.
const INPUTS_MAX: u32 = 64;

impl<O: Observer> Simulation<O> {
    pub(super) fn start(&mut self, agent: usize) -> Result<(), TightLoop> {
        self.schedule_binary_rollback(agent);
        let node = &mut self.nodes[agent];
        if node.host.defect() == Some(Defect::DiesAtStart) {
            let restart_ms = node.host.restart_ms();
            self.schedule_after(agent, restart_ms, EventKind::AgentStart);
            return Ok(());
        }
        let now = node.now_at(self.clock.now());
        let durable = node.disk.read();
        self.observer.boot(agent, now, &durable);
        self.digest.boot(agent, now, &durable);
        let seed = node.boot_seed();
        node.machine = Some(Agent::boot(durable, node.facts(), seed, now));
        if let Some(at) = node.host.image_rollback_at() {
            self.schedule_at(agent, at, EventKind::ImageRollback);
        }
        self.drain(agent, now);
        self.feed_immediate_inputs(agent)
    }

    /// Feeds an input to an agent and executes the resulting actions.
    pub(super) fn feed_input(
        &mut self,
        agent: usize,
        input: Input<Agent>,
    ) -> Result<(), TightLoop> {
        let at = self.clock.now();
        let node = &mut self.nodes[agent];
        let now = node.now_at(at);
        let Some(machine) = &mut node.machine else {
            return Ok(());
        };
        notify_input(&mut self.observer, agent, now, &input, &mut node.host);
        self.digest.input(agent, now, &input);
        if node.loop_detector.count_input(at) > INPUTS_MAX {
            return Err(TightLoop {
                member: agent,
                at_ms: at.as_ms(),
                last: format!("{input:?}"),
            });
        }
        machine.handle(input, now);
        self.drain(agent, now);
        self.feed_immediate_inputs(agent)
    }

    fn feed_immediate_inputs(&mut self, agent: usize) -> Result<(), TightLoop> {
        match self.immediate_inputs.pop_front() {
            Some(input) => self.feed_input(agent, input),
            None => Ok(()),
        }
    }

    /// Executes an agent's pending actions and schedules its next wake-up.
    fn drain(&mut self, agent: usize, now: Now) {
        loop {
            let node = &mut self.nodes[agent];
            // The previous action may have crashed the agent.
            let Some(machine) = &mut node.machine else {
                return;
            };
            let Some(action) = machine.poll_action() else {
                break;
            };
            self.observer.action(agent, now, &action);
            self.digest.action(agent, now, &action);

            let immediate = match action {
                Action::Observe(ticket) => {
                    Some(Input::Observed(ticket, node.host.observe(now.monotonic)))
                }
                Action::Open(ticket, values) => {
                    Some(Input::Opened(ticket, node.host.open(&values)))
                }
                Action::Probe(ticket, task) => {
                    let evidence = node.host.probe_task(task.record(), &task);
                    Some(Input::Probed(ticket, evidence))
                }
                Action::Call(ticket, call) => {
                    self.call(agent, now, ticket, call);
                    None
                }
                Action::Store(ticket, durable) => {
                    self.store(agent, ticket, durable);
                    None
                }
                Action::Perform(ticket, task, deadline) => {
                    self.perform(agent, ticket, task, deadline);
                    None
                }
                Action::Lease(ticket, call, deadline) => {
                    self.lease(agent, ticket, call, deadline);
                    None
                }
                Action::Exit => {
                    self.nodes[agent].end_boot();
                    self.restart_agent(agent);
                    None
                }
                Action::Note(_) => None,
            };
            self.immediate_inputs.extend(immediate);
        }

        // An agent with immediate inputs pending is not waiting yet.
        if !self.immediate_inputs.is_empty() {
            return;
        }

        let node = &mut self.nodes[agent];
        if let Some(machine) = &node.machine {
            self.observer.on_settled(agent, machine);
        }

        let wake = node.machine.as_ref().and_then(Agent::poll_wake);
        self.observer.wake(agent, now, wake);
        self.digest.wake(agent, now, wake);
        if let Some((at, number)) = node.timer.set(wake.map(|wake| wake.at)) {
            let boot = node.boot;
            let kind = EventKind::Tick(number);
            self.clock.schedule(at, Scheduled { agent, boot, kind });
        }
    }
}
