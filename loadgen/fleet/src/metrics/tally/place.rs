//! Connects one live agent to its collector, and timestamps its events.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use agent_core::checkin;
use agent_core::log_event::LogEvent;
use agent_core::machine::{Action, Input, Wake};
use agent_core::pbx::Agent;
use agent_core::pbx::durable::Durable;
use agent_core::port::Watch;
use agent_core::time::{Monotonic, Now};
use agent_drive::{CallRecord, Meter, SystemClock};
use protocol::endpoint::Endpoint;
use record::outcome::Class;
use record::series::Gauge;
use record::{ConnectTimes, Micros, Sample, TlsTimes};
use tokio::time::Instant;

use super::{Tally, lock, moment};

/// One live member's way to its tally: its meter and its watch.
#[derive(Debug, Clone)]
pub struct Place {
    tally: Arc<Mutex<Tally>>,
    member: usize,
    clock: SystemClock,
    /// By how much the first request of this start is late already, since the start was.
    begun_late: Micros,
}

impl Place {
    /// The place of a member in its tally.
    pub fn new(tally: &Arc<Mutex<Tally>>, member: usize, clock: SystemClock) -> Self {
        Self {
            tally: Arc::clone(tally),
            member,
            clock,
            begun_late: Micros::ZERO,
        }
    }

    /// The member begins.
    pub fn began(&self) {
        let at = self.micros(Instant::now());
        self.tally().began(self.member, at);
    }

    /// The same place for a start that came so late. The agent does not know, so what it asks for first was due so much
    /// before it says.
    pub fn begun_late(&self, by: Duration) -> Self {
        Self {
            begun_late: by.into(),
            ..self.clone()
        }
    }

    /// Updates the collector; `update` also gets the agent's number and the current time.
    pub(crate) fn record(&self, update: impl FnOnce(&mut Tally, usize, Micros)) {
        update(&mut self.tally(), self.member, self.micros(Instant::now()));
    }

    /// Like [`Self::record`], without reading the clock.
    pub(crate) fn with_tally<T>(&self, update: impl FnOnce(&mut Tally, usize) -> T) -> T {
        update(&mut self.tally(), self.member)
    }

    /// The member's connection has ended with its run.
    pub fn closed(&self) {
        self.tally().set_connected(self.member, false);
    }

    /// When a request was due: an agent's first word in a start, by when it should have begun.
    fn due(&self, intended: Monotonic) -> Micros {
        moment(intended).since(self.begun_late)
    }

    /// The member is somewhere else from now on.
    pub fn moved(&self, to: Gauge) {
        let at = self.micros(Instant::now());
        self.tally().moved(self.member, to, at);
    }

    fn tally(&self) -> MutexGuard<'_, Tally> {
        lock(&self.tally)
    }

    fn micros(&self, at: Instant) -> Micros {
        Micros::from(at.saturating_duration_since(self.clock.started()))
    }
}

impl Meter for Place {
    fn planned(&mut self, endpoint: Endpoint, intended: Monotonic) {
        self.tally().recorder.planned(endpoint, self.due(intended));
    }

    fn dropped(&mut self, endpoint: Endpoint) {
        self.begun_late = Micros::ZERO;
        self.tally().recorder.dropped(endpoint);
    }

    fn started(&mut self, endpoint: Endpoint, at: Instant) {
        let at = self.micros(at);
        self.tally().started(self.member, endpoint, at);
    }

    fn ended(&mut self, call: &CallRecord) {
        let sample = Sample {
            endpoint: call.endpoint,
            outcome: call.outcome,
            intended: self.due(call.intended),
            started: self.micros(call.started),
            first_byte_out: call.first_byte_out.map(|at| self.micros(at)),
            ended: self.micros(call.ended),
            connect: call.connect.map(|connect| ConnectTimes {
                total: connect.total().into(),
                dns: connect.dns.map(Micros::from),
                tcp: Some(connect.tcp.into()),
                tls: connect.tls.map(|(took, resumed)| TlsTimes {
                    took: took.into(),
                    resumed,
                }),
            }),
        };
        self.begun_late = Micros::ZERO;
        let mut tally = self.tally();
        tally.ended(self.member, &sample);
        tally.set_connected(self.member, sample.outcome.class() == Class::Answered);
    }
}

impl Watch<checkin::Agent> for Place {
    fn boot(&mut self, now: Now, _: &checkin::durable::Durable) {
        self.tally().runs(self.member, moment(now.monotonic));
    }

    fn input(&mut self, _: Now, input: &Input<checkin::Agent>) {
        if let Input::Reply(_, reply) = input {
            self.tally().list_manager_error(self.member, reply);
        }
    }

    fn action(&mut self, now: Now, action: &Action<checkin::Agent>) {
        match action {
            Action::Store(_, durable) => {
                self.tally()
                    .has_applied(self.member, durable.applied.as_ref());
            }
            Action::Note(LogEvent::CheckIn(note)) => {
                let at = moment(now.monotonic);
                self.tally().noted_on_host(self.member, note, at);
            }
            _ => {}
        }
    }
}

impl Watch<Agent> for Place {
    fn boot(&mut self, now: Now, durable: &Durable) {
        self.tally().boot(self.member, now, durable);
    }

    fn input(&mut self, now: Now, input: &Input<Agent>) {
        self.tally().input(self.member, now, input);
    }

    fn action(&mut self, now: Now, action: &Action<Agent>) {
        self.tally().action(self.member, now, action);
    }

    fn wake(&mut self, now: Now, wake: Option<Wake>) {
        self.tally().wake(self.member, now, wake);
    }
}
