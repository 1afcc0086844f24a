//! What is seen of a part: all of it goes into its tally, and into the trace if there is one.

use std::fmt::{self, Debug};
use std::io::{self, Write};
use std::sync::{Arc, Mutex, PoisonError};

use agent_core::machine::{Action, Input, Wake};
use agent_core::pbx::Agent;
use agent_core::pbx::durable::Durable;
use agent_core::time::{Monotonic, Now};
use agent_drive::driver::log_event;
use fleet_sim::host::SimHost;
use fleet_sim::simulation::Observer;
use protocol::endpoint::Endpoint;
use protocol::id::NodeName;
use protocol::pbx::call::ResponseBody;
use record::series::Gauge;
use record::{Micros, Outcome, Sample};
use serde::Serialize;
use tracing::error_span;

use crate::metrics::tally::{Tally, moment};

/// The eyes on a part.
pub(super) struct Eyes {
    /// One collector for each population that has separate metrics, and one for the rest.
    pub(super) tallies: Vec<Tally>,
    /// For each agent, its collector and its number there.
    seats: Vec<(usize, usize)>,
    /// The call of each member that is under way.
    calls: Vec<Option<UnderWay>>,
    /// What their nodes are called.
    names: Vec<NodeName>,
    trace: Option<Trace>,
}

#[derive(Debug, Clone, Copy)]
struct UnderWay {
    endpoint: Endpoint,
    intended: Micros,
    started: Micros,
}

impl Eyes {
    pub(super) fn new(trace: Option<Trace>) -> Self {
        Self {
            tallies: Vec::new(),
            seats: Vec::new(),
            calls: Vec::new(),
            names: Vec::new(),
            trace,
        }
    }

    /// The tally has taken in another member.
    pub(super) fn admitted(&mut self, node: NodeName, seat: (usize, usize)) {
        self.seats.push(seat);
        self.calls.push(None);
        self.names.push(node);
    }

    /// An agent's collector, and its number there.
    pub(super) fn tally(&mut self, member: usize) -> (&mut Tally, usize) {
        let (tally, seat) = self.seats[member];
        (&mut self.tallies[tally], seat)
    }

    pub(super) fn name(&self, member: usize) -> &NodeName {
        &self.names[member]
    }

    pub(super) fn is_traced(&self) -> bool {
        self.trace.is_some()
    }

    /// Members that wait for an answer.
    pub(super) fn waiting(&self) -> u64 {
        self.tallies
            .iter()
            .map(|tally| tally.gauges[Gauge::InFlight])
            .sum()
    }

    /// Calls that are still under way are cut off.
    pub(super) fn cut_off(&mut self, at: Monotonic) {
        for member in 0..self.calls.len() {
            self.call_ended(member, at, Outcome::Aborted);
        }
    }

    #[inline]
    fn traced(&self, member: usize, at: Monotonic, kind: EventKind, what: &dyn Debug) {
        if let Some(trace) = &self.trace {
            trace.event(at, &self.names[member], kind, what);
        }
    }
}

impl Observer for Eyes {
    fn boot(&mut self, member: usize, now: Now, durable: &Durable) {
        self.traced(member, now.monotonic, EventKind::Starts, durable);
        let (tally, seat) = self.tally(member);
        tally.boot(seat, now, durable);
    }

    fn input(&mut self, member: usize, now: Now, input: &Input<Agent>) {
        self.traced(member, now.monotonic, EventKind::Hears, input);
        let (tally, seat) = self.tally(member);
        tally.input(seat, now, input);
    }

    fn response(&mut self, member: usize, body: &ResponseBody, host: &mut SimHost) {
        let (tally, seat) = self.tally(member);
        if let Some(new) = tally.new_content(seat, body) {
            tally.check_content(seat, new.open(body, &mut |sealed| host.reveal(sealed)));
        }
    }

    fn action(&mut self, member: usize, now: Now, action: &Action<Agent>) {
        self.traced(member, now.monotonic, EventKind::Wants, action);
        if let Action::Note(note) = action {
            let node = &self.names[member];
            error_span!(target: "agent_drive", "agent", %node).in_scope(|| log_event(note));
        }
        let (tally, seat) = self.tally(member);
        tally.action(seat, now, action);
    }

    fn wake(&mut self, member: usize, now: Now, wake: Option<Wake>) {
        self.traced(member, now.monotonic, EventKind::Waits, &wake);
        let (tally, seat) = self.tally(member);
        tally.wake(seat, now, wake);
    }

    fn call_sent(&mut self, member: usize, at: Monotonic, endpoint: Endpoint, intended: Monotonic) {
        let call = UnderWay {
            endpoint,
            intended: moment(intended),
            started: moment(at),
        };
        let (tally, seat) = self.tally(member);
        tally.recorder.planned(endpoint, call.intended);
        tally.started(seat, endpoint, call.started);
        self.calls[member] = Some(call);
    }

    fn call_dropped(&mut self, member: usize, endpoint: Endpoint, intended: Monotonic) {
        let (tally, _) = self.tally(member);
        tally.recorder.planned(endpoint, moment(intended));
        tally.recorder.dropped(endpoint);
    }

    fn call_ended(&mut self, member: usize, at: Monotonic, outcome: Outcome) {
        let Some(call) = self.calls[member].take() else {
            return;
        };
        let sample = Sample {
            endpoint: call.endpoint,
            outcome,
            intended: call.intended,
            started: call.started,
            first_byte_out: Some(call.started),
            ended: moment(at),
            connect: None,
        };
        let (tally, seat) = self.tally(member);
        tally.ended(seat, &sample);
    }

    fn gone(&mut self, member: usize, at: Monotonic) {
        self.traced(member, at, EventKind::Ends, &());
        self.call_ended(member, at, Outcome::Aborted);
        let (tally, seat) = self.tally(member);
        tally.moved(seat, Gauge::Down, moment(at));
    }
}

/// Where the events of a run are written, a JSON object a line, each before it happens: after a panic the last line is what
/// led to it.
#[derive(Clone)]
pub struct Trace(Arc<Mutex<Lines>>);

struct Lines {
    to: Box<dyn Write + Send>,
    /// Why nothing more can be written.
    failed: Option<io::Error>,
}

/// An event.
#[derive(Serialize)]
struct Line<'a> {
    /// When, from the start of the run.
    at_ms: u64,
    /// The node's name.
    agent: &'a NodeName,
    kind: EventKind,
    /// What, in the words of the engine.
    what: String,
}

/// What an agent does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
enum EventKind {
    /// With this on disk.
    Starts,
    /// It is told this.
    Hears,
    /// It wants this done.
    Wants,
    /// It has nothing to do until then.
    Waits,
    /// Its node crashes, or its program ends.
    Ends,
}

impl Trace {
    /// A trace that is written there; a buffer is the caller's.
    pub fn to(to: impl Write + Send + 'static) -> Self {
        Self(Arc::new(Mutex::new(Lines {
            to: Box::new(to),
            failed: None,
        })))
    }

    fn event(&self, at: Monotonic, agent: &NodeName, kind: EventKind, what: &dyn Debug) {
        let line = Line {
            at_ms: at.as_ms(),
            agent,
            kind,
            what: format!("{what:?}"),
        };
        let mut lines = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if lines.failed.is_none() {
            let text = serde_json::to_string(&line).map_err(io::Error::from);
            let written = text.and_then(|text| writeln!(lines.to, "{text}"));
            lines.failed = written.err();
        }
    }

    /// Writes what is in its buffer.
    ///
    /// # Errors
    /// Why a line of it could not be written, the first time.
    pub fn finish(&self) -> io::Result<()> {
        let mut lines = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        match lines.failed.take() {
            Some(error) => Err(error),
            None => lines.to.flush(),
        }
    }
}

impl Debug for Trace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Trace").finish_non_exhaustive()
    }
}
