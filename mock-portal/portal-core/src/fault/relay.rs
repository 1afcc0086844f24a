//! Fault injection in front of an external portal or Manager, which needs no cooperation from it.
//!
//! The load generator and `mock-portal proxy` do the I/O. For each request they call, in this
//! order:
//!
//! 1. [`Relay::begin`], then wait while [`Passage::next_wait`] says so.
//! 2. [`Passage::local_response`]. If there is none, they forward the request and pass the response
//!    to [`Passage::rewrite`].
//! 3. [`Passage::finish`], and deliver the response as its script says.
//!
//! Faults that replay a document, operation or manifest use the responses that the relay has seen.

mod content;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use http::header::{CONNECTION, CONTENT_LENGTH, IF_NONE_MATCH, TRANSFER_ENCODING};
use http::{HeaderMap, HeaderValue, Method};
use protocol::dialect::Message;
use protocol::endpoint::{self, Route};
use protocol::id::AgentId;
use protocol::problem::ProblemCode;
use scenario::fault::Fault;
use scenario::fault_family;

pub use self::content::INJECTED_OPERATION;
use self::content::ResponseHistory;
use super::script::Script;
use super::{RequestFaults, Sender, reported_version, retain_effective};
use crate::manager::ManagerResponse;
use crate::portal::Portal;
use crate::request::{Body, PortalNow, RawRequest};
use crate::response::{Content, EncodedResponse, Explanation, PortalResponse, Rejection};

/// Response headers that faults read or change. All others pass through.
const FAULT_HEADERS: [&str; 5] = ["Content-Type", "Date", "ETag", "Location", "Retry-After"];

/// Fault rules, and the responses remembered for them.
pub struct Relay {
    rules: Arc<Portal>,
    history: Mutex<ResponseHistory>,
}

/// A request on its way to the target.
#[derive(Debug, Clone, Copy)]
pub struct Outgoing<'a> {
    pub method: &'a Method,
    /// The signed path.
    pub path: &'a str,
    pub headers: &'a HeaderMap,
    pub body: &'a [u8],
    /// The sender's cluster and node. If absent, the relay uses the names that it saw at
    /// enrollment.
    pub sender: Option<(&'a str, &'a str)>,
}

/// One request passing through a [`Relay`].
#[derive(Debug)]
pub struct Passage<'a> {
    relay: &'a Relay,
    pub(crate) faults: RequestFaults,
    route: Option<Route>,
    if_none_match: Option<String>,
    explanation: Option<Box<Explanation>>,
}

impl Relay {
    /// Applies the fault rules and the dialect of `rules`, a portal that serves no agent itself.
    pub fn new(rules: Arc<Portal>) -> Self {
        Self {
            rules,
            history: Mutex::default(),
        }
    }

    /// The portal whose control calls add and clear the rules.
    pub fn rules(&self) -> &Portal {
        &self.rules
    }

    /// Lets rules match an agent by the scenario's names too; see
    /// [`scenario::fault::FaultRules::alias`].
    pub fn alias(&self, real: (&str, &str), alias: (&str, &str)) {
        self.rules.fault_rules().alias(real, alias);
    }

    /// Selects the faults for a request.
    pub fn begin(&self, request: Outgoing<'_>, now: PortalNow) -> Passage<'_> {
        let headers: Vec<(&str, &[u8])> = request
            .headers
            .iter()
            .map(|(name, value)| (name.as_str(), value.as_bytes()))
            .collect();
        let raw = RawRequest {
            method: request.method.as_str(),
            target: request.path,
            headers: &headers,
            body: Body::Complete(request.body),
        };
        let dialect = &self.rules.settings().dialect;
        let route = endpoint::route(dialect, raw.method, raw.target).ok();
        let endpoint = route.as_ref().map(|route| route.endpoint);
        let mut sender = Sender::of(&raw, endpoint, dialect, |agent| {
            self.history().sender(agent)
        });
        if let Some((cluster, node)) = request.sender {
            sender.cluster = Some(cluster.to_owned());
            sender.node = Some(node.to_owned());
        }
        self.rules
            .record_version(&sender, || reported_version(&raw, endpoint, dialect));
        let selected = self
            .rules
            .trigger_faults(sender.clone(), endpoint, now, |_, _| true);
        Passage {
            relay: self,
            faults: RequestFaults {
                triggered: selected.map(|faults| faults.triggered).unwrap_or_default(),
                sender,
                endpoint,
                target: request.path.to_owned(),
            },
            route,
            if_none_match: raw.header(IF_NONE_MATCH.as_str()).map(str::to_owned),
            explanation: None,
        }
    }

    /// The cluster and node of an agent whose enrollment the relay saw.
    pub fn node_of(&self, agent: &AgentId) -> Option<(String, String)> {
        let sender = self.history().sender(agent.clone());
        sender.cluster.zip(sender.node)
    }

    /// Forgets injected revocations and remembered responses. The agents' names stay, because the
    /// target still knows them.
    pub fn reset(&self) {
        self.history().reset();
    }

    fn history(&self) -> MutexGuard<'_, ResponseHistory> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl std::fmt::Debug for Relay {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Relay").finish_non_exhaustive()
    }
}

impl Passage<'_> {
    /// The faults that apply. A fault is dropped as soon as it turns out to have no effect.
    pub fn applied_faults(&self) -> impl Iterator<Item = &Fault> {
        self.faults.applied_faults()
    }

    /// The names of the rules behind `Self::faults`.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.faults.names()
    }

    /// Why [`Self::local_response`] failed the request, if it did.
    pub fn explanation(&self) -> Option<&Explanation> {
        self.explanation.as_deref()
    }

    /// See [`RequestFaults::next_wait`].
    pub fn next_wait(&self, waited: Duration, now: PortalNow) -> Option<Duration> {
        self.faults.next_wait(&self.relay.rules, waited, now)
    }

    /// How far ahead the target's clock should appear, in milliseconds.
    pub fn clock_offset_ms(&self, now: PortalNow) -> i64 {
        self.faults.shifted_now(now).wall.unix_ms() - now.wall.unix_ms()
    }

    /// The response that replaces the target's. If there is one, the request must not be forwarded.
    pub fn local_response(
        &mut self,
        request_body: &[u8],
        now: PortalNow,
    ) -> Option<EncodedResponse> {
        let rules = &self.relay.rules;
        let RequestFaults {
            triggered, sender, ..
        } = &mut self.faults;
        retain_effective(triggered, rules, |triggered| match triggered.rule.fault {
            Fault::Revoke => self.relay.history().revoke(sender),
            // `next_wait` and `clock_offset_ms` implement these.
            Fault::Pause | Fault::Delay(_) | Fault::Clock(_) => true,
            fault_family!(connection | replacement | content | encoding | delivery | node) => true,
        });
        let content = match self.faults.intercept(rules, now) {
            Some((response, _)) => response.content,
            None if self.relay.history().is_revoked(&self.faults.sender) => {
                Content::Refused(Rejection::new(
                    ProblemCode::Revoked,
                    "fault",
                    "an active agent",
                    "an agent that a fault revoked",
                ))
            }
            None => Content::Done(content::acknowledge_injected(
                self.route.as_ref()?,
                &rules.settings().dialect,
                request_body,
            )?),
        };
        let response = PortalResponse {
            endpoint: self.faults.endpoint,
            agent: None,
            content,
        };
        let encoded = response.encode(&rules.settings().dialect);
        self.explanation = response.into_explanation();
        Some(encoded)
    }

    /// Adjusts the headers of a request before it is forwarded. A fault can only change a snapshot
    /// that the Manager sends.
    pub fn prepare(&self, headers: &mut HeaderMap) {
        if self.faults.has_snapshot_fault() {
            headers.remove(IF_NONE_MATCH);
        }
    }

    /// Applies content faults to the target's response. Headers that no fault affects stay in
    /// `headers`.
    pub fn rewrite(
        &mut self,
        status: u16,
        headers: &mut HeaderMap,
        body: &[u8],
        now: PortalNow,
    ) -> EncodedResponse {
        let mut response = ManagerResponse {
            status,
            headers: Vec::new(),
            body: body.to_vec(),
            code: None,
        };
        for name in FAULT_HEADERS {
            let values = headers.get_all(name).iter();
            response.headers.extend(
                values.map(|value| (name, String::from_utf8_lossy(value.as_bytes()).into_owned())),
            );
            headers.remove(name);
        }
        for framing in [CONNECTION, CONTENT_LENGTH, TRANSFER_ENCODING] {
            headers.remove(framing);
        }

        let rules = &self.relay.rules;
        let dialect = &rules.settings().dialect;
        let route = self
            .route
            .as_ref()
            .filter(|route| dialect.success_statuses(route.endpoint).contains(&status));
        // Faults work on the canonical form. A body that none of them changes is passed on byte for
        // byte.
        let message = route.map_or(Some(Message::Error), |route| {
            Message::response(route.endpoint)
        });
        let mut canonical = message.and_then(|message| dialect.to_canonical(message, body).ok());
        let mut is_altered = false;
        let RequestFaults {
            triggered, sender, ..
        } = &mut self.faults;

        if let (Some(route), Some(body)) = (route, &canonical) {
            self.relay.history().observe(route, sender, body);
        }
        retain_effective(triggered, rules, |triggered| match &triggered.rule.fault {
            Fault::Snapshot(fault) => {
                response.tamper(*fault, self.if_none_match.as_deref(), now.monotonic_ms)
            }
            fault @ (Fault::Document(_) | Fault::Operation(_) | Fault::Manifest(_)) => {
                let altered = route.zip(canonical.as_ref()).and_then(|(route, body)| {
                    self.relay
                        .history()
                        .alter(fault, route, sender, body, rules, now)
                });
                let Some(body) = altered else {
                    return false;
                };
                canonical = Some(body.into());
                is_altered = true;
                true
            }
            fault_family!(connection | processing | replacement | encoding | delivery | node) => {
                true
            }
        });

        let offset_ms = self.clock_offset_ms(now);
        if offset_ms != 0 {
            // `finish` writes the shifted date.
            response.headers.retain(|(name, _)| *name != "Date");
            if let Some(shifted) = canonical
                .as_ref()
                .and_then(|body| content::shift_time(body, offset_ms))
            {
                canonical = Some(shifted.into());
                is_altered = true;
            }
        }

        if is_altered
            && let Some(message) = message
            && let Some(body) = canonical
        {
            response.body = dialect.to_wire(message, body.into_owned());
        }
        EncodedResponse {
            status: response.status,
            headers: response.headers,
            body: response.body,
        }
    }

    /// Applies the faults that affect bytes and headers. Returns the delivery script, if a fault
    /// affects delivery.
    pub fn finish(&mut self, response: &mut EncodedResponse, now: PortalNow) -> Option<Script> {
        self.faults.corrupt(&self.relay.rules, response, now);
        self.faults.script()
    }
}

impl EncodedResponse {
    /// Appends its headers to `headers`, leaving out values that HTTP does not allow.
    pub fn append_headers(&self, headers: &mut HeaderMap) {
        for (name, value) in &self.headers {
            if let (Ok(name), Ok(value)) = (
                name.parse::<http::HeaderName>(),
                HeaderValue::from_str(value),
            ) {
                headers.append(name, value);
            }
        }
    }
}
