//! Per-call metrics: when a call is due, when it starts and how it ends.
//!
//! A meter receives each of these events exactly once per call, even if the call is cancelled. It
//! cannot influence the call. `()` is the no-op meter.

use std::time::Duration;

use agent_core::time::Monotonic;
use protocol::endpoint::Endpoint;
use protocol::outcome::Outcome;
use tokio::time::Instant;

use crate::observe::Observer;
use crate::transport::ConnectionUsage;

/// Receives the call events of one agent.
pub trait Meter: Send {
    /// A call is due.
    fn planned(&mut self, endpoint: Endpoint, intended: Monotonic) {
        let _ = (endpoint, intended);
    }

    /// A due call could not be sent and is abandoned.
    fn dropped(&mut self, endpoint: Endpoint) {
        let _ = endpoint;
    }

    /// A call was encoded, signed and passed to the transport.
    fn started(&mut self, endpoint: Endpoint, at: Instant) {
        let _ = (endpoint, at);
    }

    /// A started call has ended.
    fn ended(&mut self, call: &CallRecord) {
        let _ = call;
    }

    /// The sizes of both bodies, just before the end of a request that got a response.
    fn transferred(&mut self, _sent: usize, _received: usize) {}

    /// The HTTP status, just before the end of a request that got a response.
    fn responded(&mut self, _status: u16) {}

    /// How the request used its connection, just before its end.
    fn used_connection(&mut self, _usage: ConnectionUsage) {}

    /// The request in flight opened the connection of `_call`, and then needed another one.
    fn replaced_connection(&mut self, _call: &CallRecord) {}

    /// A simulated fault of the node keeps the request in flight from being sent.
    fn blocked(&mut self) {}
}

impl Meter for () {}

/// The outcome and timing of a finished call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CallRecord {
    pub endpoint: Endpoint,
    pub outcome: Outcome,
    /// When the call was due, on the machine's clock.
    pub intended: Monotonic,
    /// When the call was passed to the transport.
    pub started: Instant,
    /// When the first byte was sent, if any was.
    pub first_byte_out: Option<Instant>,
    /// The time of the last response byte, the failure, the timeout or the cancellation.
    pub ended: Instant,
    /// The timing of a new connection. `None` if a connection was reused or connecting failed.
    pub connect: Option<Connect>,
}

/// The duration of each phase of opening a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Connect {
    /// The DNS lookup. `None` for an IP address.
    pub dns: Option<Duration>,
    /// The TCP handshake.
    pub tcp: Duration,
    /// The TLS handshake, and whether it resumed a session. `None` for plain HTTP.
    pub tls: Option<(Duration, bool)>,
}

impl Connect {
    /// The sum of all phases.
    pub fn total(&self) -> Duration {
        let tls = self.tls.map_or(Duration::ZERO, |(elapsed, _)| elapsed);
        self.dns.unwrap_or_default() + self.tcp + tls
    }
}

/// A call in flight. Dropping it without calling `end` records the call as aborted.
pub(crate) struct InFlightCall<'a, M: Meter> {
    meter: &'a mut M,
    call: CallRecord,
    last_byte_in: Option<Instant>,
    connecting: Connect,
    ended: bool,
}

impl<'a, M: Meter> InFlightCall<'a, M> {
    pub(crate) fn start(meter: &'a mut M, endpoint: Endpoint, intended: Monotonic) -> Self {
        let started = Instant::now();
        meter.started(endpoint, started);
        Self {
            meter,
            call: CallRecord {
                endpoint,
                outcome: Outcome::Aborted,
                intended,
                started,
                first_byte_out: None,
                ended: started,
                connect: None,
            },
            last_byte_in: None,
            connecting: Connect::default(),
            ended: false,
        }
    }

    pub(crate) fn end(mut self, outcome: Outcome) {
        self.call.outcome = outcome;
        self.ended = true;
        self.report();
    }

    pub(crate) fn blocked(&mut self) {
        self.meter.blocked();
    }

    pub(crate) fn used_connection(&mut self, usage: ConnectionUsage) {
        self.meter.used_connection(usage);
    }

    pub(crate) fn transferred(&mut self, sent: usize, received: usize) {
        self.meter.transferred(sent, received);
    }

    pub(crate) fn responded(&mut self, status: u16) {
        self.meter.responded(status);
    }

    fn report(&mut self) {
        self.call.ended = match (self.ended, self.last_byte_in) {
            (true, Some(at)) => at,
            _ => Instant::now(),
        };
        self.meter.ended(&self.call);
    }
}

impl<M: Meter> Drop for InFlightCall<'_, M> {
    fn drop(&mut self) {
        if !self.ended {
            self.report();
        }
    }
}

impl<M: Meter> Observer for InFlightCall<'_, M> {
    fn dns(&mut self, elapsed: Duration) {
        self.connecting.dns = Some(elapsed);
    }

    fn tcp(&mut self, elapsed: Duration) {
        self.connecting.tcp = elapsed;
    }

    fn tls(&mut self, elapsed: Duration, resumed: bool) {
        self.connecting.tls = Some((elapsed, resumed));
    }

    fn connected(&mut self, reused: bool) {
        if reused {
            return;
        }
        if self.call.connect.is_some() {
            self.call.ended = Instant::now();
            self.meter.replaced_connection(&self.call);
        }
        self.call.connect = Some(self.connecting);
    }

    fn first_byte_out(&mut self, at: Instant) {
        self.call.first_byte_out = Some(at);
    }

    fn last_byte_in(&mut self, at: Instant) {
        self.last_byte_in = Some(at);
    }
}
