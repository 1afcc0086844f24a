//! Calls from an agent to the portal or the Manager. A call is sent (`connect`, `send`), may be
//! delayed at the portal (`arrive`), is handled (`respond`) and ends at the agent. A portal restart
//! or a cleared fault rule ends held calls early. Only `call` and `finish_call` are specific to
//! pbx.

use agent_core::machine::{Call, Input, Ticket, Unreachable};
use agent_core::pbx::Agent;
use agent_core::time::Now;
use portal_core::fault::{FAULT_POLL_INTERVAL, RequestFaults};
use protocol::checkin;
use protocol::endpoint::Endpoint;
use protocol::label::Label as _;
use protocol::limits::{CONNECT_SECONDS_MAX, REQUEST_SECONDS_MAX};
use protocol::outcome::{Class, Outcome};
use protocol::pbx::call::{Reply, Request};
use scenario::fault::{ClearedFlag, Fault};
use scenario::fault_family;

use super::events::{EventKind, Scheduled};
use super::link::HeldRequest;
use super::manager::{CheckInRequest, read_response};
use super::pool::Pooled;
use super::wire::{RequestHash, WireRequest, WireResponse};
use super::{CrashTiming, Delivery, Observer, RandomFault, Simulation, Site, random_faults};
use crate::host::{Interruption, ms};

const CONNECT_TIMEOUT_MS: u64 = CONNECT_SECONDS_MAX * 1_000;
const REQUEST_TIMEOUT_MS: u64 = REQUEST_SECONDS_MAX * 1_000;

/// A request in flight.
#[derive(Debug)]
pub(super) struct InFlightRequest {
    ticket: Ticket,
    endpoint: Endpoint,
    payload: Payload,
    /// [`Simulation::portal_restarts`] when it was sent.
    portal_restarts: u32,
    response_ms: u64,
    response_fate: ResponseFate,
    /// The faults that apply at the portal, determined on arrival.
    faults: Option<Box<RequestFaults>>,
    /// How long the request has waited at the portal.
    waited_ms: u64,
}

/// The content of a request.
#[derive(Debug)]
pub(super) enum Payload {
    Pbx(WireRequest),
    CheckIn(CheckInRequest),
}

/// The one-way latencies of a call.
#[derive(Debug, Clone, Copy)]
pub(super) struct Latency {
    request_ms: u64,
    response_ms: u64,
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

/// A response that injected faults kept from the agent.
struct FailedDelivery {
    outcome: Outcome,
    faults: Box<RequestFaults>,
    /// The one-way latency of the response.
    latency_ms: u64,
    /// The latency and the delay that the faults add.
    response_ms: u64,
}

/// The result of a call as it reaches the agent.
#[derive(Debug)]
pub(super) enum CallResult {
    Reply(Reply),
    CheckIn(checkin::Reply),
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
        self.nodes[agent].link.pending_call = Some(ticket);

        let endpoint = call.request.endpoint();
        let intended = call.intended;
        let wire = self.settings.wire;
        let dialect = &self.portal.settings().dialect;
        let time = self.wall();
        let payload = match wire.encode(dialect, &mut self.nodes[agent], call, request_hash, time) {
            Ok(payload) => payload,
            Err(error) => {
                self.observer.call_dropped(agent, endpoint, intended);
                return self.schedule_result(agent, ticket, 0, CallResult::Unsigned(error));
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

        let latency = self.draw_latency(agent);
        let Latency {
            request_ms,
            response_ms,
        } = latency;
        if let Err(rule) = self.nodes[agent].host.route_to_portal(endpoint, now) {
            if let Some(rule) = rule {
                self.observer.fault(agent, now, &rule);
            }
            self.link(agent).has_connection = false;
            self.mark_faulted(agent);
            return self.fail_call(agent, ticket, CONNECT_TIMEOUT_MS, Outcome::TimedOutConnect);
        }
        if !self.connect(agent, ticket, latency) {
            return;
        }

        let dialect = &self.portal.settings().dialect;
        let time = self.wall();
        let node = &mut self.nodes[agent];
        let response_fate = match fault {
            Some(RandomFault::Crash(_, CrashTiming::Before)) => return self.crash(agent),
            Some(RandomFault::Unreachable) => {
                let (after_ms, outcome) = node.fault_rng.pick([
                    (request_ms, Outcome::ConnectRefused),
                    (CONNECT_TIMEOUT_MS, Outcome::TimedOutConnect),
                ]);
                return self.fail_call(agent, ticket, after_ms, outcome);
            }
            Some(RandomFault::Refused(code)) => {
                let rejection =
                    random_faults::error_response(code, endpoint, time, &mut node.fault_rng);
                let response = WireResponse::injected(rejection, wire, dialect);
                let reply = response.into_reply(dialect, endpoint, &mut node.replies);
                let result = CallResult::Reply(reply);
                return self.schedule_result(agent, ticket, request_ms + response_ms, result);
            }
            Some(RandomFault::AnswerLost) => ResponseFate::Lost {
                after_ms: node
                    .fault_rng
                    .pick([response_ms, REQUEST_TIMEOUT_MS - request_ms]),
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

        let payload = Payload::Pbx(payload);
        self.send(agent, ticket, latency, endpoint, payload, response_fate);
    }

    pub(super) fn draw_latency(&mut self, agent: usize) -> Latency {
        let one_way_ms = self.settings.one_way_ms;
        let rng = &mut self.link(agent).latency_rng;
        Latency {
            request_ms: rng.within(one_way_ms),
            response_ms: rng.within(one_way_ms),
        }
    }

    /// Opens a connection unless the agent has one. If that fails, fails the call and returns
    /// `false`.
    pub(super) fn connect(&mut self, agent: usize, ticket: Ticket, latency: Latency) -> bool {
        let now = self.portal_now();
        let link = self.link(agent);
        let reused = link.has_connection;
        let from = link.address.into();
        let failure = if self.portal.is_closed(now.monotonic_ms) {
            Some(Outcome::ConnectRefused)
        } else if !reused && let Some(fault) = self.portal.connection_fault(from, now) {
            match fault {
                Fault::Tls(_) => Some(Outcome::Tls),
                // `is_closed` has decided that.
                Fault::Refuse => None,
                fault_family!(processing | replacement | content | encoding | delivery | node) => {
                    None
                }
            }
        } else {
            None
        };
        self.link(agent).has_connection = failure.is_none();
        if let Some(outcome) = failure {
            self.mark_faulted(agent);
            self.fail_call(agent, ticket, latency.request_ms, outcome);
        }
        failure.is_none()
    }

    pub(super) fn send(
        &mut self,
        agent: usize,
        ticket: Ticket,
        latency: Latency,
        endpoint: Endpoint,
        payload: Payload,
        response_fate: ResponseFate,
    ) {
        let request = self.pools.requests.wrap(InFlightRequest {
            ticket,
            endpoint,
            payload,
            portal_restarts: self.portal_restarts,
            response_ms: latency.response_ms,
            response_fate,
            faults: None,
            waited_ms: 0,
        });
        self.schedule_after(agent, latency.request_ms, EventKind::Arrives(request));
    }

    /// Handles a request that reaches the portal. A fault may delay it first.
    pub(super) fn arrive(&mut self, agent: usize, boot: u32, request: Pooled<InFlightRequest>) {
        let mut request = self.pools.requests.take(request);
        let now = self.clock.now();
        let portal_now = self.portal_now();

        if request.faults.is_none() {
            let faults = match &request.payload {
                Payload::Pbx(request) => request.faults(&self.portal, portal_now),
                Payload::CheckIn(request) => request.faults(&self.portal, portal_now),
            };
            for name in faults.iter().flat_map(RequestFaults::names) {
                self.observer.fault(agent, now, name);
            }
            request.faults = faults.map(Box::new);
        }

        let mut wait_ms = 0;
        if let Some(faults) = &request.faults {
            self.mark_faulted(agent);
            let delay_ms = ms(faults.delay()).saturating_sub(request.waited_ms);
            wait_ms = if delay_ms == 0 {
                let stall = faults.pause_wait(&self.portal, portal_now);
                stall.map_or(0, ms)
            } else {
                delay_ms.min(ms(FAULT_POLL_INTERVAL))
            };
        }
        if wait_ms == 0 {
            return self.respond(agent, boot, request);
        }

        // After its request timeout, the agent no longer receives the response.
        let remaining_ms = REQUEST_TIMEOUT_MS.saturating_sub(request.waited_ms);
        request.waited_ms += wait_ms;
        let is_alive = self.boot_of(agent) == boot;
        if is_alive
            && request.response_fate != ResponseFate::Abandoned
            && wait_ms + request.response_ms > remaining_ms
        {
            request.response_fate = ResponseFate::Abandoned;
            self.fail_call(agent, request.ticket, remaining_ms, Outcome::TimedOutAnswer);
        }

        if is_alive && request.response_fate != ResponseFate::Abandoned {
            self.link(agent).held = Some(HeldRequest {
                ticket: request.ticket,
                hang_faults: None,
            });
        }

        let kind = EventKind::Arrives(self.pools.requests.wrap(request));
        self.clock
            .schedule(now.plus_ms(wait_ms), Scheduled { agent, boot, kind });
    }

    fn respond(&mut self, agent: usize, boot: u32, request: InFlightRequest) {
        let is_alive = self.boot_of(agent) == boot;
        let InFlightRequest {
            ticket,
            endpoint,
            payload,
            portal_restarts,
            mut response_ms,
            response_fate,
            faults,
            waited_ms: _,
        } = request;
        let held = &mut self.link(agent).held;
        held.take_if(|held| is_alive && held.ticket == ticket);

        if portal_restarts != self.portal_restarts {
            if is_alive {
                self.fail_call(agent, ticket, response_ms, Outcome::Reset);
            }
            return;
        }

        let now = self.portal_now();
        let response = match faults {
            None => match payload {
                Payload::Pbx(request) => request.deliver(&self.portal, now),
                Payload::CheckIn(request) => {
                    WireResponse::Bytes(self.deliver_check_in(&request, None))
                }
            },
            Some(mut faults) => {
                let encoded = match payload {
                    Payload::Pbx(request) => {
                        request.deliver_with_faults(&self.portal, now, &mut faults)
                    }
                    Payload::CheckIn(request) => self.deliver_check_in(&request, Some(&mut faults)),
                };

                let latency_ms = response_ms;
                let delivery = Delivery::of(faults.script(), encoded, false);
                response_ms = response_ms.saturating_add(ms(delivery.later));
                match delivery.received {
                    Ok(bytes) => WireResponse::Bytes(bytes),
                    Err(_) if !is_alive => return,
                    Err(outcome) => {
                        let failure = FailedDelivery {
                            outcome,
                            faults,
                            latency_ms,
                            response_ms,
                        };
                        return self.fail_delivery(agent, ticket, failure);
                    }
                }
            }
        };

        if !is_alive || response_fate == ResponseFate::Abandoned {
            return;
        }
        if response_ms > REQUEST_TIMEOUT_MS {
            return self.fail_call(agent, ticket, REQUEST_TIMEOUT_MS, Outcome::TimedOutAnswer);
        }
        self.send_response(
            agent,
            ticket,
            endpoint,
            response,
            response_fate,
            response_ms,
        );
    }

    /// Ends a call whose response an injected fault has cut off or withheld.
    fn fail_delivery(&mut self, agent: usize, ticket: Ticket, failure: FailedDelivery) {
        let hangs = failure.outcome == Outcome::TimedOutAnswer;

        if hangs && failure.faults.removal_flags().any(ClearedFlag::is_set) {
            // The rule was cleared while the request was delayed.
            self.fail_call(agent, ticket, failure.latency_ms, Outcome::ClosedEarly);
        } else if hangs || failure.response_ms > REQUEST_TIMEOUT_MS {
            self.link(agent).held = Some(HeldRequest {
                ticket,
                hang_faults: Some(failure.faults),
            });
            self.fail_call(agent, ticket, REQUEST_TIMEOUT_MS, Outcome::TimedOutAnswer);
        } else {
            self.fail_call(agent, ticket, failure.response_ms, failure.outcome);
        }
    }

    /// Schedules the result that the agent gets from a response after `response_ms`.
    fn send_response(
        &mut self,
        agent: usize,
        ticket: Ticket,
        endpoint: Endpoint,
        response: WireResponse,
        response_fate: ResponseFate,
        response_ms: u64,
    ) {
        let dialect = &self.portal.settings().dialect;
        if self.is_host(agent) {
            let result = read_response(response.into_bytes(dialect));
            return self.schedule_result(agent, ticket, response_ms, result);
        }

        let node = &mut self.nodes[agent];
        let call_result = match response_fate {
            ResponseFate::Lost { after_ms } => {
                let outcome = if after_ms > response_ms {
                    Outcome::TimedOutAnswer
                } else {
                    Outcome::Reset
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
        self.schedule_result(agent, ticket, response_ms, call_result);
    }

    fn fail_call(&mut self, agent: usize, ticket: Ticket, after_ms: u64, outcome: Outcome) {
        self.schedule_result(agent, ticket, after_ms, CallResult::NoResponse(outcome));
    }

    fn schedule_result(&mut self, agent: usize, ticket: Ticket, after_ms: u64, result: CallResult) {
        let result = self.pools.results.wrap(result);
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
        let pending = &mut self.nodes[agent].link.pending_call;
        pending.take_if(|pending| *pending == ticket)?;
        let (outcome, reply) = match result {
            CallResult::Reply(reply) => (Outcome::of(&reply), Ok(reply)),
            CallResult::NoResponse(outcome) => {
                let message = outcome.label().into();
                (outcome, Err(Unreachable { why: message }))
            }
            CallResult::Unsigned(error) => return Some(Input::Reply(ticket, Err(error))),
            CallResult::CheckIn(_) => unreachable!("only hosts check in"),
            CallResult::CrashBefore => {
                self.crash(agent);
                return None;
            }
            CallResult::CrashAs(interruption) => {
                self.crash_outside_task(agent, interruption);
                return None;
            }
        };
        self.record_call_end(agent, outcome);
        Some(Input::Reply(ticket, reply))
    }

    /// Reports the end of a call. Only a complete response keeps the connection open.
    pub(super) fn record_call_end(&mut self, agent: usize, outcome: Outcome) {
        self.link(agent).has_connection &= outcome.class() == Class::Answered;
        self.observer.call_ended(agent, self.clock.now(), outcome);
    }

    /// Restarts the portal instantly, with or without its data. Drops its connections and all
    /// requests in flight or held.
    pub fn restart_portal(&mut self, with_data: bool) {
        if !with_data {
            self.manager.reset();
            self.control().restart_without_data();
        }
        self.portal_restarts += 1;
        for agent in 0..self.agent_count() {
            self.link(agent).has_connection = false;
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
        let one_way_ms = self.settings.one_way_ms;
        for agent in 0..self.agent_count() {
            let link = self.link(agent);
            if let Some(HeldRequest { ticket, .. }) = link.held.take_if(|held| predicate(held)) {
                let response_ms = link.latency_rng.within(one_way_ms);
                self.fail_call(agent, ticket, response_ms, outcome);
            }
        }
    }
}
