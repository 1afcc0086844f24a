//! Requests from an agent to its cluster's Lease API.

use agent_core::machine::{Deadline, LeaseFailure, Ticket};
use agent_core::pbx::lease::{LeaseCall, LeaseReply};

use super::calls::ResponseFate;
use super::events::EventKind;
use super::{CrashTiming, Observer, RandomFault, Simulation, Site};

/// A Lease request in flight.
#[derive(Debug)]
pub(super) struct InFlightLease {
    ticket: Ticket,
    call: LeaseCall,
    response_fate: ResponseFate,
}

impl<O: Observer> Simulation<O> {
    pub(super) fn lease(
        &mut self,
        agent: usize,
        ticket: Ticket,
        call: LeaseCall,
        deadline: Deadline,
    ) {
        let now = self.clock.now();
        let fault = self.draw_fault(agent, Site::Lease);
        let node = &mut self.nodes[agent];
        let remaining_ms = deadline.0.as_ms().saturating_sub(now.as_ms());
        let request_ms = (node.host.lease_cost_ms() / 2).min(remaining_ms);
        let response_fate = match fault {
            Some(RandomFault::Crash(_, CrashTiming::Before)) => return self.crash(agent),
            Some(RandomFault::LeaseUnheard) => {
                return self.schedule_lease_reply(
                    agent,
                    ticket,
                    remaining_ms,
                    Err(lease_timeout()),
                );
            }
            Some(RandomFault::LeaseAnswerLost) => ResponseFate::Lost {
                after_ms: remaining_ms,
            },
            Some(RandomFault::Crash(_, CrashTiming::After)) => ResponseFate::CrashAfter,
            _ => ResponseFate::Delivered,
        };
        if let Some(RandomFault::Crash(_, CrashTiming::Inside)) = fault {
            let crash_ms = node.fault_rng.below(2 * request_ms);
            self.schedule_after(agent, crash_ms, EventKind::Crash);
        }
        let request = self.pools.lease_requests.wrap(InFlightLease {
            ticket,
            call,
            response_fate,
        });
        self.schedule_after(agent, request_ms, EventKind::LeaseArrives(request));
    }

    /// Handles a Lease request that reaches the API, even if its sender has crashed.
    pub(super) fn deliver_lease_request(
        &mut self,
        agent: usize,
        is_alive: bool,
        request: &InFlightLease,
    ) {
        let &InFlightLease {
            ticket,
            ref call,
            response_fate,
        } = request;
        let node = &mut self.nodes[agent];
        let reply = match self.observer.choose_lease_error(agent, call) {
            Some(error) => Err(LeaseFailure { why: error.into() }),
            None => node.host.lease(call, self.clock.now()),
        };
        let response_ms = node.host.lease_cost_ms() / 2;
        match response_fate {
            _ if !is_alive => {}
            ResponseFate::Delivered | ResponseFate::Abandoned | ResponseFate::Broken => {
                self.schedule_lease_reply(agent, ticket, response_ms, reply);
            }
            ResponseFate::Lost { after_ms } => {
                self.schedule_lease_reply(agent, ticket, after_ms, Err(lease_timeout()));
            }
            ResponseFate::CrashAfter | ResponseFate::CrashAs(_) => {
                self.schedule_after(agent, response_ms, EventKind::Crash);
            }
        }
    }

    fn schedule_lease_reply(
        &mut self,
        agent: usize,
        ticket: Ticket,
        after_ms: u64,
        reply: Result<LeaseReply, LeaseFailure>,
    ) {
        let reply = self.pools.lease_replies.wrap(reply);
        self.schedule_after(agent, after_ms, EventKind::Leased(ticket, reply));
    }
}

fn lease_timeout() -> LeaseFailure {
    LeaseFailure {
        why: "the request timed out".into(),
    }
}
