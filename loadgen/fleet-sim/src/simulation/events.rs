//! The events in the simulation's queue, and the dispatch of each to its handler.

use agent_core::machine::{Input, LeaseFailure, StoreFailure, Ticket};
use agent_core::pbx::lease::LeaseReply;
use agent_core::time::Monotonic;

use super::calls::{CallResult, InFlightRequest};
use super::lease::InFlightLease;
use super::pool::Pooled;
use super::tasks::TaskEnd;
use super::writes::WriteResult;
use super::{Observer, PowerCut, Simulation, TightLoop};
use crate::host::CrashScope;

/// A scheduled event for one agent. Kept small, because the heap moves it several times.
#[derive(Debug)]
pub(super) struct Scheduled {
    pub(super) agent: usize,
    /// The boot that the event belongs to.
    pub(super) boot: u32,
    pub(super) kind: EventKind,
}

/// The `u64` tag makes the value move in whole words. Overlapping partial moves would stall store
/// forwarding.
#[derive(Debug)]
#[repr(u64)]
pub(super) enum EventKind {
    PowerOn,
    /// The agent's process starts.
    AgentStart,
    Tick(u32),
    Arrives(Pooled<InFlightRequest>),
    Replied(Ticket, Pooled<CallResult>),
    Stored(Ticket, Box<WriteResult>),
    Performed(Ticket, TaskEnd),
    /// The task of a check-in host completes or reaches its deadline.
    HostTaskEnds(Ticket),
    LeaseArrives(Pooled<InFlightLease>),
    Leased(Ticket, Pooled<Result<LeaseReply, LeaseFailure>>),
    Crash,
    PowerCut(Box<PowerCut>),
    /// The rollback timer of an image upgrade. Ignored if it was disarmed.
    ImageRollback,
    /// The rollback timer of a self-update. Ignored if it was disarmed or re-armed.
    BinaryRollback,
}

impl<O: Observer> Simulation<O> {
    pub(super) fn dispatch(&mut self, scheduled: Scheduled) -> Result<(), TightLoop> {
        if self.is_host(scheduled.agent) {
            return self.dispatch_to_host(scheduled);
        }

        let Scheduled { agent, boot, kind } = scheduled;
        let is_alive = self.nodes[agent].boot == boot;

        match kind {
            // A request in flight arrives even if its sender has crashed.
            EventKind::Arrives(request) => self.arrive(agent, boot, request),
            EventKind::LeaseArrives(request) => {
                let request = self.pools.lease_requests.take(request);
                self.deliver_lease_request(agent, is_alive, &request);
            }
            // The node's timer and power do not depend on the agent being alive.
            EventKind::BinaryRollback => self.fire_binary_rollback(agent),
            EventKind::PowerCut(cut) => self.cut_power(agent, *cut),

            // The other events need an agent that is alive and not frozen.
            _ if !is_alive => {}
            kind if let Some(until) = self.nodes[agent].freeze_end(self.clock.now()) => {
                self.clock.schedule(until, Scheduled { agent, boot, kind });
            }
            EventKind::PowerOn => {
                let delay_ms = self.nodes[agent].host.boot_delay_ms(self.clock.now());
                self.schedule_after(agent, delay_ms, EventKind::AgentStart);
            }
            EventKind::AgentStart => return self.start(agent),
            EventKind::Tick(number) => {
                if self.nodes[agent].timer.fire(number) {
                    return self.feed_input(agent, Input::Tick);
                }
            }
            EventKind::Replied(ticket, result) => {
                let result = self.pools.results.take(result);
                if let Some(input) = self.finish_call(agent, ticket, result) {
                    return self.feed_input(agent, input);
                }
            }
            EventKind::Stored(ticket, result) => return self.finish_store(agent, ticket, *result),
            EventKind::Performed(ticket, task_end) => {
                return self.finish_task(agent, ticket, task_end);
            }
            EventKind::Crash => self.crash(agent),
            EventKind::ImageRollback => {
                let now = self.clock.now();
                let node = &mut self.nodes[agent];
                if node.host.image_rollback_at().is_some_and(|at| at <= now) {
                    node.crash(node.now_at(now), Some(CrashScope::Power));
                    self.schedule_power_on(agent, 0);
                }
            }
            EventKind::Leased(ticket, reply) => {
                let reply = self.pools.lease_replies.take(reply);
                return self.feed_input(agent, Input::Leased(ticket, reply));
            }
            EventKind::HostTaskEnds(_) => {}
        }
        Ok(())
    }

    fn finish_store(
        &mut self,
        agent: usize,
        ticket: Ticket,
        result: WriteResult,
    ) -> Result<(), TightLoop> {
        let node = &mut self.nodes[agent];
        match result {
            WriteResult::Durable => {
                node.disk.finish();
                self.feed_input(agent, Input::Stored(ticket, Ok(())))
            }
            WriteResult::Failed(message) => {
                node.fail_store();
                let message = format!("state.json: {message}");
                let failed = Err(StoreFailure { message });
                self.feed_input(agent, Input::Stored(ticket, failed))
            }
            WriteResult::CrashAfter => {
                node.disk.finish();
                self.crash(agent);
                Ok(())
            }
        }
    }

    pub(super) fn schedule_after(&mut self, agent: usize, ms: u64, kind: EventKind) {
        self.schedule_at(agent, self.clock.now().plus_ms(ms), kind);
    }

    /// Schedules an event for an agent's current or next boot. A time in the past means now.
    pub(super) fn schedule_at(&mut self, agent: usize, at: Monotonic, kind: EventKind) {
        let boot = self.boot_of(agent);
        self.clock.schedule(at, Scheduled { agent, boot, kind });
    }
}
