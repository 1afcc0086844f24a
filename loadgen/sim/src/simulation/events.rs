//! The events in the simulation's queue, and the dispatch of each to its handler.

use agent_core::machine::{Input, LeaseFailure, StoreFailure, Ticket};
use agent_core::pbx::lease::LeaseReply;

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

        // A request in flight arrives even if its sender has crashed.
        if let EventKind::Arrives(request) = kind {
            self.arrive(agent, boot, request);
            return Ok(());
        }
        if let EventKind::LeaseArrives(request) = kind {
            let request = self.pools.lease_requests.take(request);
            self.deliver_lease_request(agent, is_alive, &request);
            return Ok(());
        }
        // The node's timer and power do not depend on the agent being alive.
        if let EventKind::BinaryRollback = kind {
            self.fire_binary_rollback(agent);
            return Ok(());
        }
        if let EventKind::PowerCut(cut) = kind {
            self.cut_power(agent, *cut);
            return Ok(());
        }

        if !is_alive {
            return Ok(());
        }
        if let Some(until) = self.nodes[agent].freeze_end(self.clock.now()) {
            self.clock.schedule(until, Scheduled { agent, boot, kind });
            return Ok(());
        }

        match kind {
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
            EventKind::Arrives(_)
            | EventKind::HostTaskEnds(_)
            | EventKind::LeaseArrives(_)
            | EventKind::BinaryRollback
            | EventKind::PowerCut(_) => {}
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
        let boot = self.boot_of(agent);
        let at = self.clock.now().plus_ms(ms);
        self.clock.schedule(at, Scheduled { agent, boot, kind });
    }
}
