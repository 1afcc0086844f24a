//! Calls from an agent to the portal. A call is sent (`call`), may be delayed at the portal
//! (`arrive`), is handled (`respond`) and ends at the agent (`finish_call`). A portal restart or a
//! cleared fault rule ends held calls early.

use agent_core::machine::{Call, Input, Ticket, Unreachable};
use agent_core::pbx::Agent;
use agent_core::time::Now;
use portal_core::{FAULT_POLL_INTERVAL, RequestFaults};
use protocol::endpoint::Endpoint;
use protocol::limits::{CONNECT_SECONDS_MAX, REQUEST_SECONDS_MAX};
use protocol::pbx::call::{Reply, Request};
use record::outcome::Class;
use record::{Label as _, Outcome};
use scenario::Fault;
use scenario::fault::rules::ClearedFlag;

use super::delivery::no_response_outcome;
use super::events::{EventKind, Scheduled};
use super::lifecycle::HeldRequest;
use super::wire::{RequestHash, WireRequest, WireResponse};
use super::{
    CrashTiming, Delivery, Observer, RandomFault, Simulation, Site, millis, random_faults,
};
use crate::host::Interruption;

/// A request in flight.
#[derive(Debug)]
pub(super) struct InFlightRequest {
    ticket: Ticket,
    endpoint: Endpoint,
    payload: WireRequest,
    /// [`Simulation::portal_restarts`] when it was sent.
    portal_restarts: u32,
    response_ms: u64,
    response_fate: ResponseFate,
    /// The faults that apply at the portal, determined on arrival.
    faults: Option<Box<RequestFaults>>,
    /// How long the request has waited at the portal.
    waited_ms: u64,
    /// Whether the request uses an existing connection.
    reused: bool,
}

/// The effect of faults on the response to a call or Lease request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ResponseFate {
    Delivered,
    /// The agent has stopped waiting for the response.
    Abandoned,
    Broken,
    Lost {
        after_ms: u64,
    },
    CrashAfter,
    CrashAs(Interruption),
}

/// The result of a call as it reaches the agent.
#[derive(Debug)]
pub(super) enum CallResult {
    Reply(Reply),
    /// The call ended with this outcome and no response.
    NoResponse(Outcome),
    /// The request could not be signed and was never sent.
    Unsigned(Unreachable),
    CrashBefore,
    CrashAs(Interruption),
}

/// Wall clock jumps: within the allowed skew, beyond it, and by hours and years.
const JUMPS_MS: [i64; 6] = [
    -1_000,
    30_000,
    -90_000,
    7_200_000,
    -86_400_000,
    157_788_000_000,
];

impl<O: Observer> Simulation<O> {
    pub(super) fn call(&mut self, agent: usize, now: Now, ticket: Ticket, call: Call<Request>) {
        let request_hash = RequestHash::of(&call.request);
        self.digest.call(agent, now, ticket, &call, request_hash);
        self.nodes[agent].pending_call = Some(ticket);
        let (endpoint, intended) = (call.request.endpoint(), call.intended);
        let wire = self.settings.wire;
        let dialect = &self.portal.settings().dialect;
        let payload = match wire.encode(dialect, &mut self.nodes[agent], call, request_hash) {
            Ok(payload) => payload,
            Err(error) => {
                self.observer.call_dropped(agent, endpoint, intended);
                let result = Box::new(CallResult::Unsigned(error));
                return self.schedule_after(agent, 0, EventKind::Replied(ticket, result));
            }
        };
        let now = self.clock.now();
        self.observer.call_sent(agent, now, endpoint, intended);
        let fault = self.draw_fault(agent, Site::Call);
        let planned = match endpoint {
            Endpoint::Sync => None,
            _ => self.record_opportunity(agent, Site::Call, self.step_of(agent)),
        };
        if let Some(interruption) = planned.filter(|it| it.effects == 0) {
            return self.crash_outside_task(agent, interruption);
        }
        let dialect = &self.portal.settings().dialect;
        let time_now = self.portal_now();
        let time = time_now.wall;
        let node = &mut self.nodes[agent];
        let request_ms = node.latency_rng.within(self.settings.one_way_ms);
        let response_ms = node.latency_rng.within(self.settings.one_way_ms);

        if !node.host.reaches_portal(endpoint, now) {
            node.has_connection = false;
            node.last_fault = node.last_fault.max(Some(now));
            let timeout_ms = CONNECT_SECONDS_MAX * 1_000;
            return self.fail_call(agent, ticket, timeout_ms, Outcome::TimedOutConnect);
        }
        let is_closed = self.portal.is_closed(now.as_ms());
        let has_connection = std::mem::replace(&mut node.has_connection, !is_closed);
        if is_closed {
            node.last_fault = node.last_fault.max(Some(now));
            return self.fail_call(agent, ticket, request_ms, Outcome::ConnectRefused);
        }
        let from = node.address.into();
        if !has_connection
            && let Some(Fault::Tls(_)) = self.portal.select_connection_fault(from, time_now)
        {
            node.has_connection = false;
            node.last_fault = node.last_fault.max(Some(now));
            return self.fail_call(agent, ticket, request_ms, Outcome::Tls);
        }
        let response_fate = match fault {
            Some(RandomFault::Crash(_, CrashTiming::Before)) => return self.crash(agent),
            Some(RandomFault::Unreachable) => {
                let (after_ms, outcome) = (node.fault_rng).pick([
                    (request_ms, Outcome::ConnectRefused),
                    (CONNECT_SECONDS_MAX * 1_000, Outcome::TimedOutConnect),
                ]);
                return self.fail_call(agent, ticket, after_ms, outcome);
            }
            Some(RandomFault::Refused(code)) => {
                let rejection =
                    random_faults::error_response(code, endpoint, time, &mut node.fault_rng);
                let response = WireResponse::injected(rejection, wire, dialect);
                let reply = response.into_reply(dialect, endpoint, &mut node.replies);
                let kind = EventKind::Replied(ticket, Box::new(CallResult::Reply(reply)));
                return self.schedule_after(agent, request_ms + response_ms, kind);
            }
            Some(RandomFault::AnswerLost) => ResponseFate::Lost {
                after_ms: (node.fault_rng)
                    .pick([response_ms, REQUEST_SECONDS_MAX * 1_000 - request_ms]),
            },
            Some(RandomFault::AnswerBroken) => ResponseFate::Broken,
            Some(RandomFault::ClockJumps) => {
                node.clock.jump(node.fault_rng.pick(JUMPS_MS));
                ResponseFate::Delivered
            }
            Some(RandomFault::Crash(_, CrashTiming::After)) => ResponseFate::CrashAfter,
            _ => planned.map_or(ResponseFate::Delivered, ResponseFate::CrashAs),
        };
        if let Some(RandomFault::Crash(_, CrashTiming::Inside)) = fault {
            let crash_ms = node.fault_rng.below(request_ms + response_ms);
            self.schedule_after(agent, crash_ms, EventKind::Crash);
        }
        let request = Box::new(InFlightRequest {
            ticket,
            endpoint,
            payload,
            portal_restarts: self.portal_restarts,
            response_ms,
            response_fate,
            faults: None,
            waited_ms: 0,
            reused: has_connection,
        });
        self.schedule_after(agent, request_ms, EventKind::Arrives(request));
    }

    /// Handles a request that reaches the portal. A fault may delay it first.
    pub(super) fn arrive(&mut self, agent: usize, boot: u32, mut request: InFlightRequest) {
        let (now, portal_now) = (self.clock.now(), self.portal_now());
        if request.faults.is_none() {
            let faults = request.payload.faults(&self.portal, portal_now);
            request.faults = faults.map(Box::new);
        }
        let mut wait_ms = 0;
        if let Some(faults) = &request.faults {
            let node = &mut self.nodes[agent];
            node.last_fault = node.last_fault.max(Some(now));
            let delay_ms = millis(faults.delay()).saturating_sub(request.waited_ms);
            wait_ms = match delay_ms {
                0 => {
                    let stall = faults.pause_wait(&self.portal, portal_now);
                    stall.map_or(0, millis)
                }
                _ => delay_ms.min(millis(FAULT_POLL_INTERVAL)),
            };
        }
        if wait_ms == 0 {
            return self.respond(agent, boot, request);
        }
        // After its request timeout, the agent no longer receives the response.
        let remaining_ms = (REQUEST_SECONDS_MAX * 1_000).saturating_sub(request.waited_ms);
        request.waited_ms += wait_ms;
        let is_alive = self.nodes[agent].boot == boot;
        if is_alive
            && request.response_fate != ResponseFate::Abandoned
            && wait_ms + request.response_ms > remaining_ms
        {
            request.response_fate = ResponseFate::Abandoned;
            self.fail_call(agent, request.ticket, remaining_ms, Outcome::TimedOutAnswer);
        }
        if is_alive && request.response_fate != ResponseFate::Abandoned {
            self.nodes[agent].held = Some(HeldRequest {
                ticket: request.ticket,
                reused: request.reused,
                hang_faults: None,
            });
        }
        let kind = EventKind::Arrives(Box::new(request));
        (self.clock).schedule(now.plus_ms(wait_ms), Scheduled { agent, boot, kind });
    }

    fn respond(&mut self, agent: usize, boot: u32, request: InFlightRequest) {
        let is_alive = self.nodes[agent].boot == boot;
        let InFlightRequest {
            ticket,
            endpoint,
            payload,
            portal_restarts,
            mut response_ms,
            response_fate,
            faults,
            waited_ms: _,
            reused,
        } = request;
        let held = &mut self.nodes[agent].held;
        held.take_if(|held| is_alive && held.ticket == ticket);
        if portal_restarts != self.portal_restarts {
            if is_alive {
                self.fail_call(
                    agent,
                    ticket,
                    response_ms,
                    no_response_outcome(reused, Outcome::Reset),
                );
            }
            return;
        }
        let now = self.portal_now();
        let response = match faults {
            None => payload.deliver(&self.portal, now),
            Some(mut faults) => {
                let encoded = payload.deliver_with_faults(&self.portal, now, &mut faults);
                let delivery = Delivery::of(faults.script(), encoded, reused);
                response_ms = response_ms.saturating_add(millis(delivery.later));
                match delivery.heard {
                    Ok(bytes) => WireResponse::Bytes(bytes),
                    Err(_) if !is_alive => return,
                    Err(outcome)
                        if outcome == Outcome::TimedOutAnswer
                            || response_ms > REQUEST_SECONDS_MAX * 1_000 =>
                    {
                        self.nodes[agent].held = Some(HeldRequest {
                            ticket,
                            reused,
                            hang_faults: Some(faults),
                        });
                        let after_ms = REQUEST_SECONDS_MAX * 1_000;
                        return self.fail_call(agent, ticket, after_ms, Outcome::TimedOutAnswer);
                    }
                    Err(outcome) => return self.fail_call(agent, ticket, response_ms, outcome),
                }
            }
        };
        if !is_alive || response_fate == ResponseFate::Abandoned {
            return;
        }
        if response_ms > REQUEST_SECONDS_MAX * 1_000 {
            let after_ms = REQUEST_SECONDS_MAX * 1_000;
            return self.fail_call(agent, ticket, after_ms, Outcome::TimedOutAnswer);
        }
        let dialect = &self.portal.settings().dialect;
        let node = &mut self.nodes[agent];
        let call_result = match response_fate {
            ResponseFate::Lost { after_ms } => {
                let outcome = match after_ms > response_ms {
                    true => Outcome::TimedOutAnswer,
                    false => Outcome::Reset,
                };
                return self.fail_call(agent, ticket, after_ms, outcome);
            }
            ResponseFate::Delivered | ResponseFate::Abandoned => {
                CallResult::Reply(response.into_reply(dialect, endpoint, &mut node.replies))
            }
            ResponseFate::Broken => {
                let broken =
                    random_faults::corrupt(response.into_bytes(dialect), &mut node.fault_rng);
                let broken = WireResponse::Bytes(broken);
                CallResult::Reply(broken.into_reply(dialect, endpoint, &mut node.replies))
            }
            ResponseFate::CrashAfter => CallResult::CrashBefore,
            ResponseFate::CrashAs(interruption) => CallResult::CrashAs(interruption),
        };
        self.schedule_after(
            agent,
            response_ms,
            EventKind::Replied(ticket, Box::new(call_result)),
        );
    }

    fn fail_call(&mut self, agent: usize, ticket: Ticket, after_ms: u64, outcome: Outcome) {
        let result = Box::new(CallResult::NoResponse(outcome));
        self.schedule_after(agent, after_ms, EventKind::Replied(ticket, result));
    }

    /// Ends a call and returns the machine's input. Returns `None` if the node crashes first or the
    /// call had already ended.
    pub(super) fn finish_call(
        &mut self,
        agent: usize,
        ticket: Ticket,
        result: CallResult,
    ) -> Option<Input<Agent>> {
        let pending = &mut self.nodes[agent].pending_call;
        pending.take_if(|pending| *pending == ticket)?;
        let (outcome, reply) = match result {
            CallResult::Reply(reply) => (Outcome::of(&reply), Ok(reply)),
            CallResult::NoResponse(outcome) => {
                let message = outcome.label().into();
                (outcome, Err(Unreachable { why: message }))
            }
            CallResult::Unsigned(error) => return Some(Input::Reply(ticket, Err(error))),
            CallResult::CrashBefore => {
                self.crash(agent);
                return None;
            }
            CallResult::CrashAs(interruption) => {
                self.crash_outside_task(agent, interruption);
                return None;
            }
        };
        self.nodes[agent].has_connection &= outcome.class() == Class::Answered;
        self.observer.call_ended(agent, self.clock.now(), outcome);
        Some(Input::Reply(ticket, reply))
    }

    /// Restarts the portal instantly, with or without its data. Drops its connections and all
    /// requests in flight or held.
    pub fn restart_portal(&mut self, with_data: bool) {
        if !with_data {
            self.control().restart_without_data();
        }
        self.portal_restarts += 1;
        for node in &mut self.nodes {
            node.has_connection = false;
        }
        self.fail_held_requests(|_| true, Outcome::Reset);
    }

    /// Closes the connections that were held by fault rules that have since been cleared.
    pub fn release_held_requests(&mut self) {
        let is_released = |held: &HeldRequest| {
            let faults = held.hang_faults.as_ref();
            faults.is_some_and(|faults| faults.removal_flags().any(ClearedFlag::is_set))
        };
        self.fail_held_requests(is_released, Outcome::ClosedEarly);
    }

    fn fail_held_requests(&mut self, predicate: impl Fn(&HeldRequest) -> bool, outcome: Outcome) {
        for agent in 0..self.nodes.len() {
            let node = &mut self.nodes[agent];
            if let Some(HeldRequest { ticket, reused, .. }) =
                node.held.take_if(|held| predicate(held))
            {
                let response_ms = node.latency_rng.within(self.settings.one_way_ms);
                self.fail_call(
                    agent,
                    ticket,
                    response_ms,
                    no_response_outcome(reused, outcome),
                );
            }
        }
    }
}
