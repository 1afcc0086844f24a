//! Passes a partition's events to its collectors, and to the trace if there is one.

mod check_in;

use agent_core::machine::{Action, Input, Wake};
use agent_core::pbx::Agent;
use agent_core::pbx::durable::Durable;
use agent_core::time::{Monotonic, Now};
use agent_drive::log_event;
use fleet_sim::host::{DatastoreEvent, SimHost};
use fleet_sim::simulation::{CheckInEvent, Observer};
use protocol::endpoint::Endpoint;
use protocol::id::NodeName;
use protocol::outcome::Outcome;
use protocol::pbx::call::ResponseBody;
use results::Micros;
use results::traffic::{Gauge, Sample};
use tracing::error_span;

use super::trace::{Entry, Trace};
use crate::metrics::collector::{MetricsCollector, run_time};

/// Observes the simulation of one partition.
#[derive(Default)]
pub(super) struct PartitionObserver {
    /// One collector for each population that has separate metrics, and one for the rest.
    pub(super) collectors: Vec<MetricsCollector>,
    /// Each agent's position among the collectors.
    slots: Vec<AgentSlot>,
    /// Each agent's request in flight.
    calls: Vec<Option<InFlightRequest>>,
    /// Each agent's node name.
    names: Vec<NodeName>,
    pub(super) trace: Option<Trace>,
    /// Each agent's state as last traced. Empty without a trace.
    traced_states: Vec<Gauge>,
}

/// The index of an agent's collector, and the agent's index in that collector.
#[derive(Debug, Clone, Copy)]
pub(super) struct AgentSlot {
    pub(super) collector: usize,
    pub(super) index: usize,
}

#[derive(Debug, Clone, Copy)]
struct InFlightRequest {
    endpoint: Endpoint,
    intended: Micros,
    started: Micros,
}

impl PartitionObserver {
    pub(super) fn new(trace: Option<Trace>) -> Self {
        Self {
            trace,
            ..Self::default()
        }
    }

    /// Adds an agent that has been registered with a collector.
    pub(super) fn add_agent(&mut self, node: NodeName, slot: AgentSlot) {
        self.slots.push(slot);
        self.calls.push(None);
        self.names.push(node);
        if self.is_traced() {
            self.traced_states.push(Gauge::Waiting);
        }
    }

    /// An agent's collector, and its index in that collector.
    pub(super) fn collector(&mut self, agent: usize) -> (&mut MetricsCollector, usize) {
        let AgentSlot { collector, index } = self.slots[agent];
        (&mut self.collectors[collector], index)
    }

    pub(super) fn name(&self, agent: usize) -> &NodeName {
        &self.names[agent]
    }

    pub(super) fn is_traced(&self) -> bool {
        self.trace.is_some()
    }

    /// The number of agents that are waiting for a response.
    pub(super) fn in_flight(&self) -> u64 {
        self.collectors
            .iter()
            .map(|collector| collector.gauges[Gauge::InFlight])
            .sum()
    }

    /// Aborts the requests that are still in flight.
    pub(super) fn abort_requests(&mut self, at: Monotonic) {
        for agent in 0..self.calls.len() {
            self.call_ended(agent, at, Outcome::Aborted);
        }
    }

    /// Adds a timeline step to the history that is being written, if its agent is in this
    /// partition.
    pub(super) fn trace_step(&self, at: Monotonic, step: &str) {
        if self.trace.as_ref().is_some_and(Trace::is_history) {
            for agent in 0..self.names.len() {
                self.trace_event(agent, at, || Entry::step(step));
            }
        }
    }

    /// Traces the agent's state if it has changed.
    #[inline]
    fn trace_state(&mut self, agent: usize, at: Monotonic) {
        if self.is_traced() {
            let (collector, index) = self.collector(agent);
            let (state, _) = collector.state(index);
            if std::mem::replace(&mut self.traced_states[agent], state) != state {
                self.trace_event(agent, at, || Entry::state(state));
            }
        }
    }

    #[inline]
    fn trace_event(&self, agent: usize, at: Monotonic, entry: impl FnOnce() -> Entry) {
        if let Some(trace) = &self.trace {
            trace.write(at, &self.names[agent], entry);
        }
    }
}

impl Observer for PartitionObserver {
    fn boot(&mut self, agent: usize, now: Now, durable: &Durable) {
        self.trace_event(agent, now.monotonic, || Entry::boot::<Agent>(durable));
        let (collector, index) = self.collector(agent);
        collector.boot(index, now, durable);
    }

    fn on_datastore(&mut self, agent: usize, now: Now, event: DatastoreEvent) {
        let (collector, index) = self.collector(agent);
        collector.on_datastore(index, now, event);
    }

    fn input(&mut self, agent: usize, now: Now, input: &Input<Agent>) {
        self.trace_event(agent, now.monotonic, || Entry::input(input));
        let (collector, index) = self.collector(agent);
        collector.on_input(index, now, input);
    }

    fn response(&mut self, agent: usize, body: &ResponseBody, host: &mut SimHost) {
        let (collector, index) = self.collector(agent);
        if let Some(new) = collector.new_content(index, body) {
            collector.check_content(index, new.open(body, &mut |sealed| host.reveal(sealed)));
        }
    }

    fn action(&mut self, agent: usize, now: Now, action: &Action<Agent>) {
        self.trace_event(agent, now.monotonic, || Entry::action(action));
        if let Action::Note(event) = action {
            let node = &self.names[agent];
            let at_ms = now.monotonic.as_ms();
            error_span!(target: "agent_drive", "agent", %node, at_ms).in_scope(|| log_event(event));
        }
        let (collector, index) = self.collector(agent);
        collector.on_action(index, now, action);
    }

    fn wake(&mut self, agent: usize, now: Now, wake: Option<Wake>) {
        self.trace_event(agent, now.monotonic, || Entry::wait(wake));
        let (collector, index) = self.collector(agent);
        collector.wake(index, now, wake);
        self.trace_state(agent, now.monotonic);
    }

    fn fault(&mut self, agent: usize, at: Monotonic, name: &str) {
        self.trace_event(agent, at, || Entry::fault(name));
    }

    fn check_in(&mut self, agent: usize, now: Now, event: CheckInEvent<'_>) {
        self.record_check_in(agent, now, event);
    }

    fn call_sent(&mut self, agent: usize, at: Monotonic, endpoint: Endpoint, intended: Monotonic) {
        let call = InFlightRequest {
            endpoint,
            intended: run_time(intended),
            started: run_time(at),
        };
        let (collector, index) = self.collector(agent);
        collector.recorder.planned(endpoint, call.intended);
        collector.started(index, endpoint, call.started);
        self.calls[agent] = Some(call);
    }

    fn call_dropped(&mut self, agent: usize, endpoint: Endpoint, intended: Monotonic) {
        let (collector, _) = self.collector(agent);
        collector.recorder.planned(endpoint, run_time(intended));
        collector.recorder.dropped(endpoint);
    }

    fn call_ended(&mut self, agent: usize, at: Monotonic, outcome: Outcome) {
        let Some(call) = self.calls[agent].take() else {
            return;
        };
        let sample = Sample {
            endpoint: call.endpoint,
            outcome,
            intended: call.intended,
            started: call.started,
            first_byte_out: Some(call.started),
            ended: run_time(at),
            connect: None,
        };
        let (collector, index) = self.collector(agent);
        collector.ended(index, &sample);
    }

    fn gone(&mut self, agent: usize, at: Monotonic) {
        self.trace_event(agent, at, Entry::stop);
        self.call_ended(agent, at, Outcome::Aborted);
        let (collector, index) = self.collector(agent);
        collector.set_state(index, Gauge::Down, run_time(at));
        self.trace_state(agent, at);
    }
}
