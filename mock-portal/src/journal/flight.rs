//! Requests in flight: recorded on arrival, and completed however they end.
//!
//! An entry gets its sequence number when its request ends. A reader that follows a cursor thus
//! sees every request once, with its outcome, and a request that is held for an hour does not hold
//! up the reader. Until then the number is [`IN_FLIGHT`].

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::request::Parts;
use hyper::body::Body;
use portal_core::fault::RequestFaults;
use portal_core::{EncodedResponse, Explanation, PortalNow, PortalResponse};
use protocol::dialect::{Dialect, HeaderField};
use protocol::endpoint::Endpoint;
use protocol::id::AgentId;
use protocol::pbx::call::ResponseBody;
use protocol::problem::ProblemCode;
use protocol::time::Timestamp;
use results::Micros;
use tokio::sync::mpsc::OwnedPermit;
use tokio::time::Instant;

use super::flag::{BodyFields, RequestTiming, report_hash};
use super::{Entry, Journal, Line, Match, Node, Page, Ring};
use crate::agent_api::{Aborted, BODY_TIME_MAX, read_body};
use crate::clock::Clock;
use crate::journal::body::StoredBody;
use crate::journal::flag::Flag;
use crate::reset_gate::Pass;
use crate::tap::{Capture, Messages, Tap};

/// The sequence number of a request that has not ended.
pub(super) const IN_FLIGHT: u64 = 0;
/// The size limit of a stored request target.
const TARGET_BYTES_MAX: usize = 512;

/// The journal's record of a request in flight.
#[derive(Debug)]
pub(super) struct OpenEntry {
    pub(super) entry: Entry,
    pub(super) arrived: Instant,
    /// The journal's last sequence number on arrival.
    pub(super) preceded_by: u64,
}

impl OpenEntry {
    /// Returns the entry with the time that it has been in flight as its latency.
    pub(super) fn snapshot(&self) -> (u64, Entry) {
        let entry = Entry {
            latency_us: Micros::from(self.arrived.elapsed()).0,
            ..self.entry.clone()
        };
        (IN_FLIGHT, entry)
    }
}

impl Entry {
    /// Only a lost response has no status once its request has ended.
    pub(super) fn is_in_flight(&self) -> bool {
        self.status == 0 && !self.lost
    }
}

impl Line {
    /// Whether the request has not ended yet.
    pub fn is_in_flight(&self) -> bool {
        self.sequence == IN_FLIGHT
    }
}

impl Ring {
    /// Iterates over the matching requests in flight, oldest first.
    pub(super) fn open_matches<'a>(
        &'a self,
        matching: &'a Match,
    ) -> impl DoubleEndedIterator<Item = &'a OpenEntry> {
        self.open
            .values()
            .filter(|open| matching.matches(&open.entry))
    }
}

/// What the head of a request reveals.
pub(crate) struct Arrival<'a> {
    pub(crate) head: &'a Parts,
    pub(crate) target: &'a str,
    pub(crate) endpoint: Option<Endpoint>,
    pub(crate) dialect: &'a Dialect,
}

/// How a request ended.
#[derive(Debug, Default)]
pub(crate) struct Outcome {
    pub(crate) status: u16,
    pub(crate) code: Option<ProblemCode>,
    pub(crate) lost: bool,
    pub(crate) proven: bool,
    /// The authenticated agent, which replaces the claimed one.
    pub(crate) agent: Option<AgentId>,
    pub(crate) explanation: Option<Box<Explanation>>,
    /// The fault rules that had an effect, which replace the triggered ones.
    pub(crate) faults: Option<Vec<String>>,
    pub(crate) flags: Vec<Flag>,
    pub(crate) unknown_members: Vec<String>,
}

impl Outcome {
    pub(crate) fn of(decision: &PortalResponse, dialect: &Dialect) -> Self {
        Self {
            status: decision.success_body().map_or(decision.status(), |body| {
                dialect.success_statuses(body.endpoint())[0]
            }),
            code: decision.code(),
            proven: decision.agent.is_some(),
            agent: decision.agent.clone(),
            explanation: match decision.success_body() {
                Some(_) => None,
                None => decision.clone().into_explanation(),
            },
            ..Self::default()
        }
    }

    fn unanswered(rule: &'static str, expected: &str, came: &str) -> Self {
        Self {
            lost: true,
            explanation: Some(Box::new(Explanation {
                rule,
                expected: expected.to_owned(),
                came: came.to_owned(),
                signature: None,
            })),
            ..Self::default()
        }
    }

    fn aborted(reason: &str) -> Self {
        Self::unanswered("aborted", "a complete exchange", reason)
    }
}

/// A request in flight. Dropping it completes its entry; hyper does that when the client
/// disconnects.
pub(crate) struct Flight<'a> {
    journal: &'a Journal,
    clock: Clock,
    id: u64,
    started_at: Duration,
    endpoint: Option<Endpoint>,
    agent: Option<AgentId>,
    /// What the entry will show if the request ends now.
    outcome: Option<Outcome>,
    pass: Pass<'a>,
    /// Whether the claimed agent has enrolled.
    is_known: bool,
    tapped: Option<Box<Tapped>>,
}

/// The copy of an exchange that is being made for a tap's observer.
struct Tapped {
    tap: Arc<Tap>,
    messages: Messages,
    /// The slot in the observer's channel that was reserved on arrival.
    permit: OwnedPermit<Capture>,
}

impl Journal {
    /// Records a request whose head has arrived. `node_of` looks up the node of the agent that it
    /// claims to be.
    pub(crate) async fn arrive(
        &self,
        arrival: Arrival<'_>,
        clock: Clock,
        node_of: impl FnOnce(&AgentId) -> Option<Node>,
    ) -> Flight<'_> {
        let mut reserved = None;
        // The reservation fails if the observer has finished.
        if let Some(tap) = arrival.head.extensions.get::<Arc<Tap>>()
            && let Ok(permit) = tap.observer.clone().reserve_owned().await
        {
            reserved = Some((tap, permit));
        }
        let pass = self.gate.enter().await;
        let started_at = clock.elapsed();

        let Arrival {
            head,
            target,
            endpoint,
            dialect,
        } = arrival;
        let agent: Option<AgentId> = dialect
            .header_field(HeaderField::AgentId, |name| {
                head.headers.get(name)?.to_str().ok()
            })
            .filter(|_| endpoint != Some(Endpoint::CheckIn))
            .and_then(|id| id.parse().ok());
        let entry = Entry {
            at: clock.now().wall,
            node: agent.as_ref().and_then(node_of),
            agent: agent.clone(),
            proven: false,
            endpoint,
            method: head.method.clone(),
            target: target[..target.floor_char_boundary(TARGET_BYTES_MAX)].to_owned(),
            status: 0,
            code: None,
            lost: false,
            latency_us: 0,
            body: StoredBody::Unread,
            explanation: None,
            faults: Vec::new(),
            flags: Vec::new(),
            unknown_members: Vec::new(),
        };

        let is_known = entry.node.is_some();
        let tapped = reserved.map(|(tap, permit)| {
            let messages = Messages {
                headers: head.headers.clone(),
                connection: head.extensions.get().cloned().unwrap_or_default(),
                ..Messages::default()
            };
            Box::new(Tapped {
                tap: Arc::clone(tap),
                messages,
                permit,
            })
        });

        let mut ring = self.ring();
        let id = ring.next_id();
        let open = OpenEntry {
            entry,
            arrived: Instant::now(),
            preceded_by: ring.last(),
        };
        ring.open.insert(id, open);

        Flight {
            journal: self,
            clock,
            id,
            started_at,
            endpoint,
            agent,
            outcome: None,
            pass,
            is_known,
            tapped,
        }
    }

    /// Returns the oldest `limit` matching requests in flight.
    pub(crate) fn in_flight(&self, matching: &Match, limit: usize, bodies: bool) -> Page {
        let ring = self.ring();
        let open = ring.open_matches(matching).take(limit);
        let selected = open.map(OpenEntry::snapshot).collect();
        let next = ring.last();
        self.page_of(ring, selected, next, bodies)
    }
}

impl Flight<'_> {
    /// The agent ID in the request's headers, which is not authenticated.
    pub(crate) fn claimed_agent(&self) -> Option<&AgentId> {
        self.agent.as_ref()
    }

    /// The portal's time for this request.
    pub(crate) fn now(&self) -> PortalNow {
        let mut now = self.clock.now();
        if let Some(tapped) = &self.tapped {
            let offset_ms = (tapped.tap.clock_offset_ms)();
            now.wall = Timestamp::from_unix_ms(now.wall.unix_ms().saturating_sub(offset_ms));
        }
        now
    }

    /// Lets the tap, if there is one, change a successful response.
    pub(crate) fn rewrite(&mut self, response: &mut EncodedResponse) {
        if let Some(tapped) = &mut self.tapped
            && let Some(rewrite) = tapped.tap.rewrite.get()
            && let Some(endpoint) = self.endpoint
            && response.status < 300
            && let Some(body) = rewrite(endpoint, &response.body)
        {
            response.body = body;
            tapped.messages.is_rewritten = true;
        }
    }

    /// Logs the faults that had an effect, and copies the response for the tap, if there is one.
    pub(crate) fn record_response(
        &mut self,
        response: &EncodedResponse,
        content: Option<&ResponseBody>,
        faults: Option<&RequestFaults>,
    ) {
        if let Some(faults) = faults {
            self.log_faults(faults);
        }
        if let Some(Tapped { messages, .. }) = self.tapped.as_deref_mut() {
            messages.response = Some(response.clone());
            messages.content = content.cloned();
            messages.faults = faults
                .iter()
                .flat_map(|it| it.applied_faults())
                .cloned()
                .collect();
        }
    }

    /// Ends a request that could not have arrived if the `refuse` fault had closed the port.
    pub(crate) fn refuse(mut self) {
        self.outcome = Some(Outcome::aborted("a `refuse` fault closed the connection"));
        if let Some(Tapped { messages, .. }) = self.tapped.as_deref_mut() {
            messages.faults = vec![scenario::fault::Fault::Refuse];
        }
    }

    pub(crate) fn elapsed(&self) -> Duration {
        self.clock.elapsed().saturating_sub(self.started_at)
    }

    /// Runs `work`, unless a reset ends the request first.
    pub(crate) async fn unless_reset<T>(
        &mut self,
        work: impl Future<Output = T>,
    ) -> Result<T, Aborted> {
        let output = tokio::select! {
            biased;
            output = work => Some(output),
            () = self.pass.interrupted() => None,
        };
        output.ok_or_else(|| {
            self.outcome = Some(Outcome::aborted("a reset closed the connection"));
            Aborted::Broken
        })
    }

    /// Reads and records the body. Returns `None` if it is too large.
    pub(crate) async fn read_body<B>(
        &mut self,
        body: &mut B,
        dialect: &Dialect,
    ) -> Result<Option<Bytes>, Aborted>
    where
        B: Body<Data = Bytes> + Unpin,
    {
        let result = self.unless_reset(read_body(body)).await?;
        match &result {
            Ok(Some(body)) => self.record_body(body, dialect),
            Ok(None) => {}
            Err(Aborted::Broken) => {
                let reason = "the connection closed before the body was complete";
                self.outcome = Some(Outcome::aborted(reason));
            }
            Err(Aborted::Stalled) => {
                let expected = format!("the whole body within {} s", BODY_TIME_MAX.as_secs());
                self.outcome = Some(Outcome::unanswered(
                    "WIRE-7",
                    &expected,
                    "an incomplete body",
                ));
            }
        }
        result
    }

    fn record_body(&mut self, body: &Bytes, dialect: &Dialect) {
        if let Some(Tapped { messages, .. }) = self.tapped.as_deref_mut() {
            messages.body = body.clone();
        }
        let body = &body[..];
        let (stored, node) = match self.endpoint {
            Some(Endpoint::Enroll) => {
                let canonical = dialect.request_to_canonical(Endpoint::Enroll, body).ok();
                let canonical = canonical.as_deref();
                let node = canonical.and_then(Node::from_enrollment);
                (StoredBody::enrollment(body, canonical), node)
            }
            Some(Endpoint::CheckIn) => (
                StoredBody::of(self.endpoint, Some(body)),
                Node::from_check_in(body),
            ),
            endpoint => (StoredBody::of(endpoint, Some(body)), None),
        };
        self.update(|entry| {
            entry.body = stored;
            entry.node = node.or(entry.node.take());
        });
    }

    /// Records the fault rules that the request triggered.
    pub(crate) fn record_faults<'n>(&self, names: impl Iterator<Item = &'n str>) {
        let names: Vec<String> = names.map(str::to_owned).collect();
        if !names.is_empty() {
            self.update(|entry| entry.faults = names);
        }
    }

    /// Adds the request to the fault log, if that has been started.
    pub(crate) fn log_faults(&self, faults: &RequestFaults) {
        self.journal.fault_log.record_request(self.endpoint, faults);
    }

    /// Records a decision whose response is not ready. If the request ends now, the response is
    /// lost.
    pub(crate) fn record_decision(&mut self, outcome: Outcome) {
        self.outcome = Some(Outcome {
            lost: true,
            ..outcome
        });
    }

    /// Adds the anomalies of a request to its outcome.
    pub(crate) fn flag(&self, outcome: &mut Outcome, body: &[u8], dialect: &Dialect) {
        if self.endpoint == Some(Endpoint::CheckIn) {
            outcome.unknown_members = BodyFields::inspect(Endpoint::CheckIn, body).unknown;
            if !outcome.unknown_members.is_empty() {
                outcome.flags.push(Flag::UnknownMembers);
            }
        }

        // An injected error comes before authentication, so the claimed agent is used.
        if matches!(outcome.status, 429 | 500..)
            && self.is_known
            && let Some(agent) = &self.agent
            && self
                .journal
                .detector()
                .lacks_backoff(agent, self.started_at)
        {
            outcome.flags.push(Flag::TooOften);
        }

        let (Some(endpoint), Some(agent)) = (self.endpoint, &outcome.agent) else {
            return;
        };
        let canonical = dialect.request_to_canonical(endpoint, body).ok();
        let canonical = canonical.as_deref().unwrap_or_default();
        let hash = report_hash(canonical).filter(|_| endpoint == Endpoint::Sync);
        let is_same_report = hash.is_some()
            && self
                .journal
                .detector()
                .known_report(agent)
                .is_some_and(|known| *known == hash);
        let fields = if is_same_report {
            BodyFields::default()
        } else {
            BodyFields::inspect(endpoint, canonical)
        };

        let timing = RequestTiming {
            endpoint,
            began: self.started_at,
            ended: self.clock.elapsed(),
            excused: outcome.code.is_some() || outcome.faults.is_some() || fields.is_first,
        };
        outcome.flags.extend(self.journal.evaluate(agent, timing));

        if !fields.unknown.is_empty() {
            outcome.flags.push(Flag::UnknownMembers);
        } else if !is_same_report && let Some(known) = self.journal.detector().known_report(agent) {
            *known = hash;
        }
        outcome.unknown_members = fields.unknown;
    }

    pub(crate) fn finish(mut self, outcome: Outcome) {
        self.outcome = Some(outcome);
    }

    fn update(&self, change: impl FnOnce(&mut Entry)) {
        if let Some(open) = self.journal.ring().open.get_mut(&self.id) {
            change(&mut open.entry);
        }
    }
}

impl Drop for Flight<'_> {
    fn drop(&mut self) {
        let outcome = self
            .outcome
            .take()
            .unwrap_or_else(|| Outcome::aborted("the connection closed before the response"));
        let at = self.clock.now().wall;
        let latency_us = Micros::from(self.elapsed()).0;
        // One lock for both steps, so that a reader finds the request exactly once.
        let mut ring = self.journal.ring();
        // The entry is gone if the journal was cleared.
        let Some(OpenEntry { entry, arrived, .. }) = ring.open.remove(&self.id) else {
            return;
        };
        let entry = Entry {
            at,
            latency_us,
            agent: outcome.agent.or(entry.agent),
            proven: outcome.proven,
            status: outcome.status,
            code: outcome.code,
            lost: outcome.lost || outcome.status == 0,
            explanation: outcome.explanation,
            faults: outcome.faults.unwrap_or(entry.faults),
            flags: outcome.flags,
            unknown_members: outcome.unknown_members,
            ..entry
        };
        if let Some(tapped) = self.tapped.take() {
            let Tapped {
                messages, permit, ..
            } = *tapped;
            permit.send(Capture {
                began: arrived,
                ended: Instant::now(),
                entry: entry.clone(),
                messages,
            });
        }
        ring.push(entry, self.journal.capacity);
    }
}
