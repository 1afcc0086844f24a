//! Connects one live agent to its collector, and timestamps its events.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use agent_core::checkin;
use agent_core::machine::{Action, Input, Wake};
use agent_core::pbx::Agent;
use agent_core::pbx::durable::Durable;
use agent_core::port::Watch;
use agent_core::time::{Monotonic, Now};
use agent_drive::transport::ConnectionUsage;
use agent_drive::{CallRecord, Meter, SystemClock};
use protocol::endpoint::Endpoint;
use protocol::outcome::Class;
use results::Micros;
use results::traffic::{ConnectTimes, Gauge, Sample, TlsTimes};
use tokio::time::Instant;

use super::{MetricsCollector, lock, run_time};

/// One live agent's handle to its collector. It implements the agent's `Meter` and `Watch`.
#[derive(Debug, Clone)]
pub(crate) struct AgentRecorder {
    collector: Arc<Mutex<MetricsCollector>>,
    index: usize,
    clock: SystemClock,
    /// How late this boot started, which adds to the lateness of its first request.
    start_delay: Micros,
    /// Held until the request ends, to lock the collector only once.
    body_bytes: BodyBytes,
    /// Held for the same reason.
    usage: Option<ConnectionUsage>,
    status: Option<u16>,
}

/// The body sizes of a request and its response.
#[derive(Debug, Clone, Copy, Default)]
struct BodyBytes {
    sent: usize,
    received: usize,
}

impl AgentRecorder {
    /// Creates the recorder for the agent at `index` in `collector`.
    pub(crate) fn new(
        collector: &Arc<Mutex<MetricsCollector>>,
        index: usize,
        clock: SystemClock,
    ) -> Self {
        Self {
            collector: Arc::clone(collector),
            index,
            clock,
            start_delay: Micros::ZERO,
            body_bytes: BodyBytes::default(),
            usage: None,
            status: None,
        }
    }

    /// Records the agent's start.
    pub(crate) fn agent_started(&self) {
        let at = self.micros(Instant::now());
        self.collector().agent_started(self.index, at);
    }

    /// A copy for a boot that started `delay` late. The agent does not know about the delay, so its
    /// first request was due that much earlier than it reports.
    pub(crate) fn with_start_delay(&self, delay: Duration) -> Self {
        Self {
            start_delay: delay.into(),
            ..self.clone()
        }
    }

    /// Updates the collector; `update` also gets the agent's index and the current time.
    pub(crate) fn record(&self, update: impl FnOnce(&mut MetricsCollector, usize, Micros)) {
        update(
            &mut self.collector(),
            self.index,
            self.micros(Instant::now()),
        );
    }

    /// Like [`Self::record`], without reading the clock.
    pub(crate) fn with_collector<T>(
        &self,
        update: impl FnOnce(&mut MetricsCollector, usize) -> T,
    ) -> T {
        update(&mut self.collector(), self.index)
    }

    /// Records that the agent's connection closed at the end of a check-in run.
    pub(crate) fn connection_closed(&self) {
        self.collector().set_connected(self.index, false);
    }

    /// When a request was due. The first request after a boot is corrected by the start delay.
    fn due(&self, intended: Monotonic) -> Micros {
        run_time(intended).since(self.start_delay)
    }

    /// Records a change of the agent's state.
    pub(crate) fn set_state(&self, to: Gauge) {
        let at = self.micros(Instant::now());
        self.collector().set_state(self.index, to, at);
    }

    fn sample(&self, call: &CallRecord) -> Sample {
        let started = self.micros(call.started);
        // The wait for a timer tick is planned, so it is neither lateness nor part of the response
        // time.
        let tick_wait =
            run_time(self.clock.next_tick(call.intended)).since(run_time(call.intended));
        let due = self.due(call.intended);
        Sample {
            endpoint: call.endpoint,
            outcome: call.outcome,
            intended: due + tick_wait.min(started.since(due)),
            started,
            first_byte_out: call.first_byte_out.map(|at| self.micros(at)),
            ended: self.micros(call.ended),
            connect: call.connect.map(|connect| ConnectTimes {
                total: connect.total().into(),
                dns: connect.dns.map(Micros::from),
                tcp: Some(connect.tcp.into()),
                tls: connect.tls.map(|(duration, resumed)| TlsTimes {
                    took: duration.into(),
                    resumed,
                }),
            }),
        }
    }

    fn collector(&self) -> MutexGuard<'_, MetricsCollector> {
        lock(&self.collector)
    }

    fn micros(&self, at: Instant) -> Micros {
        Micros::from(at.saturating_duration_since(self.clock.started()))
    }
}

impl Meter for AgentRecorder {
    fn planned(&mut self, endpoint: Endpoint, intended: Monotonic) {
        self.collector()
            .recorder
            .planned(endpoint, self.due(intended));
    }

    fn dropped(&mut self, endpoint: Endpoint) {
        self.start_delay = Micros::ZERO;
        self.collector().recorder.dropped(endpoint);
    }

    fn started(&mut self, endpoint: Endpoint, at: Instant) {
        let at = self.micros(at);
        self.collector().started(self.index, endpoint, at);
    }

    fn blocked(&mut self) {
        self.collector().blocked(self.index);
    }

    fn transferred(&mut self, sent: usize, received: usize) {
        self.body_bytes = BodyBytes { sent, received };
    }

    fn responded(&mut self, status: u16) {
        self.status = Some(status);
    }

    fn used_connection(&mut self, usage: ConnectionUsage) {
        self.usage = Some(usage);
    }

    fn replaced_connection(&mut self, call: &CallRecord) {
        let sample = self.sample(call);
        self.collector().record_replaced_connection(&sample);
    }

    fn ended(&mut self, call: &CallRecord) {
        let sample = self.sample(call);
        self.start_delay = Micros::ZERO;
        let BodyBytes { sent, received } = std::mem::take(&mut self.body_bytes);
        let usage = self.usage.take();
        let status = self.status.take();
        let compressed = usage.and_then(|it| it.compressed);
        let received = compressed.map_or(received, |it| it.bytes);
        let is_connected =
            sample.outcome.class() == Class::Answered || usage.is_some_and(|it| it.keeps_http2);
        let mut collector = self.collector();
        if let Some(usage) = usage {
            collector.record_usage(self.index, usage);
        }
        if let Some(observed) = collector.observations(self.index) {
            observed.status = status;
        }
        collector.traffic.record(call.endpoint, sent, received);
        collector.ended(self.index, &sample);
        collector.set_connected(self.index, is_connected);
    }
}

impl Watch<checkin::Agent> for AgentRecorder {
    fn boot(&mut self, now: Now, _: &checkin::durable::Durable) {
        self.collector()
            .process_started(self.index, run_time(now.monotonic));
    }

    fn input(&mut self, _: Now, input: &Input<checkin::Agent>) {
        // Locks the collector only for the events that it records.
        if let Input::Reply(..) = input {
            self.collector().check_in_input(self.index, input);
        }
    }

    fn action(&mut self, now: Now, action: &Action<checkin::Agent>) {
        if let Action::Call(..) | Action::Store(..) | Action::Note(_) = action {
            let at = run_time(now.monotonic);
            self.collector().check_in_action(self.index, action, at);
        }
    }
}

impl Watch<Agent> for AgentRecorder {
    fn boot(&mut self, now: Now, durable: &Durable) {
        self.collector().boot(self.index, now, durable);
    }

    fn input(&mut self, now: Now, input: &Input<Agent>) {
        self.collector().on_input(self.index, now, input);
    }

    fn action(&mut self, now: Now, action: &Action<Agent>) {
        self.collector().on_action(self.index, now, action);
    }

    fn wake(&mut self, now: Now, wake: Option<Wake>) {
        self.collector().wake(self.index, now, wake);
    }
}
