//! Applies the active fault rules ([`scenario::fault`]) to a request and its response.
//!
//! The server calls [`Portal::select_faults`] for each request, which usually selects none.
//! Otherwise the server:
//!
//! 1. Waits for [`RequestFaults::delay`], and while the portal is paused
//!    ([`RequestFaults::pause_wait`]).
//! 2. Calls [`RequestFaults::prepare`] for faults that change state first.
//! 3. Gets the response from [`RequestFaults::respond`].
//! 4. Corrupts the encoded response with [`RequestFaults::corrupt`] and delivers it according to a
//!    [`Script`].
//!
//! A fault that turns out to have no effect is dropped and does not count as injected.
//!
//! - `tamper`: wrong documents, operations and manifests.
//! - `bytes`: corrupt JSON and headers.
//! - [`relay`]: the same faults in front of an external portal or Manager.
//! - [`script`]: which bytes of a response are sent, when they are sent, and how the connection
//!   ends.

mod bytes;
mod date;
pub mod relay;
pub mod script;
mod tamper;

use core::net::IpAddr;
use protocol::dialect::{Dialect, HeaderField, Message};
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use protocol::endpoint::{self, Endpoint};
use protocol::id::{AgentId, AgentVersion, ReleaseVersion};
use protocol::pbx::call::Request;
use protocol::pbx::enroll::EnrollRequest;
use protocol::problem::{Problem, ProblemCode};
use protocol::time::Timestamp;
use scenario::fault::{
    ActiveRule, AgentIdentifiers, ClearedFlag, Cut, Fault, FaultContext, FaultSite, Operation,
    Problem as ProblemFault, Redirect, Snapshot, TriggeredFault,
};
use scenario::fault_family;

use crate::portal::Portal;
use crate::request::{Body, PortalNow, RawRequest};
use crate::response::{Content, EncodedResponse, Explanation, PortalResponse, Rejection};
use crate::state::Changes;
use script::{Script, Step};

/// The default `Retry-After` for an error code that requires one.
const RETRY_AFTER_SECONDS: u64 = 30;
/// How often a request that a fault is blocking checks whether the rule has been removed.
pub const FAULT_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The faults triggered by one request.
#[derive(Debug, Clone)]
pub struct RequestFaults {
    triggered: Vec<TriggeredFault>,
    sender: Sender,
    endpoint: Option<Endpoint>,
    /// The request target. Empty for typed requests.
    target: String,
}

/// The sender that a request claims. It is not authenticated.
#[derive(Debug, Clone, Default)]
struct Sender {
    agent: Option<AgentId>,
    node: Option<String>,
    cluster: Option<String>,
}

impl Portal {
    /// Selects the faults for a request, or returns `None` if no rule triggers.
    pub fn select_faults(&self, request: &RawRequest<'_>, now: PortalNow) -> Option<RequestFaults> {
        if !self.has_faults.load(Relaxed) {
            return None;
        }
        let dialect = &self.settings().dialect;
        let route = endpoint::route(dialect, request.method, request.target).ok();
        let endpoint = route.map(|route| route.endpoint);
        let sender = self.token_holder(request, endpoint).unwrap_or_else(|| {
            Sender::of(request, endpoint, dialect, |agent| self.sender_of(agent))
        });
        self.record_version(&sender, || reported_version(request, endpoint, dialect));
        let faults = self.trigger_faults(sender, endpoint, now, |fault, sender| {
            self.is_applicable(fault, sender)
        })?;
        Some(RequestFaults {
            target: request.target.to_owned(),
            ..faults
        })
    }

    /// The node of an enrollment's token, if the dialect omits its names from the request.
    fn token_holder(&self, request: &RawRequest<'_>, endpoint: Option<Endpoint>) -> Option<Sender> {
        let (Some(Endpoint::Enroll), Body::Complete(body)) = (endpoint, request.body) else {
            return None;
        };
        let dialect = &self.settings().dialect;
        let omits = |field| dialect.omits(Message::EnrollRequest, field);
        if !omits("cluster_id") && !omits("node_name") {
            return None;
        }
        let body = dialect.to_canonical(Message::EnrollRequest, body).ok()?;
        let enrollment: EnrollRequest = serde_json::from_slice(&body).ok()?;
        let binding = self.binding_of(&enrollment.token)?;
        Some(Sender {
            agent: None,
            node: Some(binding.node_name.to_string()),
            cluster: Some(binding.cluster.to_string()),
        })
    }

    /// Like [`Self::select_faults`], for a typed request.
    pub fn select_faults_typed(
        &self,
        agent: Option<&AgentId>,
        request: &Request,
        now: PortalNow,
    ) -> Option<RequestFaults> {
        if !self.has_faults.load(Relaxed) {
            return None;
        }
        let sender = match (request, agent) {
            (Request::Enroll(request), _) => Sender {
                agent: None,
                node: Some(request.node_name.to_string()),
                cluster: Some(request.cluster_id.to_string()),
            },
            (_, Some(agent)) => self.sender_of(agent.clone()),
            (_, None) => Sender::default(),
        };
        self.record_version(&sender, || match request {
            Request::Enroll(request) => Some(request.agent_version.clone()),
            Request::Sync(report) => Some(report.agent_version.clone()),
            _ => None,
        });
        self.trigger_faults(sender, Some(request.endpoint()), now, |fault, sender| {
            self.is_applicable(fault, sender)
        })
    }

    /// Selects the fault for a new connection from `from`: a TLS fault or a refused connection.
    pub fn connection_fault(&self, from: IpAddr, now: PortalNow) -> Option<Fault> {
        if !self.has_faults.load(Relaxed) {
            return None;
        }
        let from = from.to_canonical().to_string();
        let context = FaultContext {
            site: FaultSite::Connection,
            // A node has not identified itself yet, so rules match its source address.
            subject: AgentIdentifiers {
                node: Some(&from),
                ..AgentIdentifiers::default()
            },
            endpoint: None,
            step: None,
            at_ms: now.monotonic_ms,
        };
        let triggered = self.fault_rules().trigger_first(&context)?;
        Some(triggered.rule.fault.clone())
    }

    /// The rules that act on connections, including expired ones.
    pub fn connection_rules(&self) -> Vec<ActiveRule> {
        let rules = self.fault_rules();
        let all = rules.rules().iter();
        all.filter(|active| active.rule.fault.site() == FaultSite::Connection)
            .cloned()
            .collect()
    }

    /// Whether the portal refuses connections at the given monotonic time.
    pub fn is_closed(&self, at_ms: u64) -> bool {
        self.has_faults.load(Relaxed)
            && self.closed_times().into_iter().any(|(from_ms, until_ms)| {
                from_ms <= at_ms && until_ms.is_none_or(|until_ms| at_ms < until_ms)
            })
    }

    /// The monotonic time ranges, as start and optional end, in which the portal refuses
    /// connections.
    pub fn closed_times(&self) -> Vec<(u64, Option<u64>)> {
        let rules = self.fault_rules();
        let closing = rules
            .rules()
            .iter()
            .filter(|active| active.rule.fault == Fault::Refuse);
        closing.map(ActiveRule::active_period).collect()
    }

    /// Reads the version in a request only if a rule selects by version, because that parses the
    /// body a second time.
    fn record_version(&self, sender: &Sender, read: impl FnOnce() -> Option<AgentVersion>) {
        let is_needed = self.fault_rules().selects_versions();
        if is_needed && let Some(version) = read() {
            self.fault_rules()
                .note_version(sender.identifiers(), version);
        }
    }

    fn trigger_faults(
        &self,
        sender: Sender,
        endpoint: Option<Endpoint>,
        now: PortalNow,
        is_applicable: impl Fn(&Fault, &Sender) -> bool,
    ) -> Option<RequestFaults> {
        let context = FaultContext {
            site: FaultSite::Request,
            subject: sender.identifiers(),
            endpoint,
            step: None,
            at_ms: now.monotonic_ms,
        };
        let is_applicable = |fault: &Fault| is_applicable(fault, &sender);
        let triggered = self.fault_rules().trigger(&context, is_applicable);
        (!triggered.is_empty()).then_some(RequestFaults {
            triggered,
            sender,
            endpoint,
            target: String::new(),
        })
    }

    fn sender_of(&self, agent: AgentId) -> Sender {
        let shard = self.agent_shard(&agent);
        let stored = shard.state.agents.get(&agent);
        Sender {
            node: stored.map(|stored| stored.node_name.to_string()),
            cluster: stored.map(|stored| stored.cluster.to_string()),
            agent: Some(agent),
        }
    }
}

impl Sender {
    fn identifiers(&self) -> AgentIdentifiers<'_> {
        AgentIdentifiers {
            agent: self.agent.as_ref(),
            node: self.node.as_deref(),
            cluster: self.cluster.as_deref(),
        }
    }

    /// The sender that a request claims; `look_up` finds the node of an enrolled agent.
    fn of(
        request: &RawRequest<'_>,
        endpoint: Option<Endpoint>,
        dialect: &Dialect,
        look_up: impl FnOnce(AgentId) -> Self,
    ) -> Self {
        match (endpoint, request.body) {
            (Some(Endpoint::Enroll), Body::Complete(body)) => enroll_sender(
                &dialect
                    .to_canonical(Message::EnrollRequest, body)
                    .unwrap_or_default(),
            ),
            (Some(Endpoint::CheckIn), Body::Complete(body)) => check_in_sender(body),
            _ => dialect
                .header_field(HeaderField::AgentId, |name| request.header(name))
                .and_then(|agent| agent.parse().ok())
                .map_or_else(Self::default, look_up),
        }
    }
}

/// The agent version in an enrollment or a sync.
fn reported_version(
    request: &RawRequest<'_>,
    endpoint: Option<Endpoint>,
    dialect: &Dialect,
) -> Option<AgentVersion> {
    #[derive(serde::Deserialize)]
    struct Versioned {
        agent_version: AgentVersion,
    }

    let (Some(endpoint @ (Endpoint::Enroll | Endpoint::Sync)), Body::Complete(body)) =
        (endpoint, request.body)
    else {
        return None;
    };
    let body = dialect.request_to_canonical(endpoint, body).ok()?;
    let versioned: Versioned = serde_json::from_slice(&body).ok()?;
    Some(versioned.agent_version)
}

/// The sender that a check-in claims. Each site counts as its own cluster.
fn check_in_sender(body: &[u8]) -> Sender {
    let body: serde_json::Value = serde_json::from_slice(body).unwrap_or_default();
    let hostname = body.get("hostname").and_then(serde_json::Value::as_str);
    Sender {
        agent: None,
        node: hostname.map(str::to_owned),
        cluster: body.get("siteId").map(|site| format!("site_{site}")),
    }
}

/// The sender that an enrollment request claims.
fn enroll_sender(body: &[u8]) -> Sender {
    let body: serde_json::Value = serde_json::from_slice(body).unwrap_or_default();
    let text = |name: &str| body.get(name)?.as_str().map(str::to_owned);
    Sender {
        agent: None,
        node: text("node_name"),
        cluster: text("cluster_id"),
    }
}

impl RequestFaults {
    /// The faults, in the order of their rules.
    pub fn applied_faults(&self) -> impl Iterator<Item = &Fault> {
        self.triggered.iter().map(|triggered| &triggered.rule.fault)
    }

    /// The sender that the request claims.
    pub fn sender(&self) -> AgentIdentifiers<'_> {
        self.sender.identifiers()
    }

    /// The names of the triggered rules.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.triggered
            .iter()
            .map(|triggered| triggered.rule.name.as_str())
    }

    /// The removal flags of the triggered rules that can stall a response.
    pub fn removal_flags(&self) -> impl Iterator<Item = &ClearedFlag> {
        let can_stall = |triggered: &&TriggeredFault| {
            matches!(
                triggered.rule.fault,
                Fault::Hang(_) | Fault::Slow(_) | Fault::Framing(_)
            )
        };
        self.triggered
            .iter()
            .filter(can_stall)
            .map(|triggered| &triggered.taken_back)
    }

    /// The total delay before the request is processed. Rules that have since been removed do not
    /// count.
    pub fn delay(&self) -> Duration {
        let delays = self
            .triggered
            .iter()
            .filter(|triggered| !triggered.taken_back.is_set())
            .filter_map(|triggered| match &triggered.rule.fault {
                Fault::Delay(cost) => Some(cost.at(triggered.draw)),
                _ => None,
            });
        delays.sum()
    }

    /// How long to wait before checking again whether the portal is paused, or `None` if it is not
    /// paused. The caller must poll, because the rule can be removed at any time.
    pub fn pause_wait(&self, portal: &Portal, now: PortalNow) -> Option<Duration> {
        let mut pauses = self
            .triggered
            .iter()
            .filter(|triggered| triggered.rule.fault == Fault::Pause);
        let has_pause = pauses.clone().next().is_some();
        if !has_pause {
            return None;
        }
        let rules = portal.fault_rules();
        let remaining =
            pauses.find_map(|triggered| rules.remaining(triggered, now.monotonic_ms))?;
        Some(remaining.min(FAULT_POLL_INTERVAL))
    }

    /// How long to wait before checking again whether a request that has `waited` is still delayed
    /// or paused; none once it may proceed.
    pub fn next_wait(&self, portal: &Portal, waited: Duration, now: PortalNow) -> Option<Duration> {
        match self.delay().saturating_sub(waited) {
            Duration::ZERO => self.pause_wait(portal, now),
            remaining => Some(remaining.min(FAULT_POLL_INTERVAL)),
        }
    }

    /// Whether a fault ends the connection before the whole response is sent. Call this after
    /// [`Self::corrupt`].
    pub fn is_truncated(&self) -> bool {
        self.applied_faults().any(|fault| fault.cut().is_some())
    }

    /// Applies the faults that change the portal's state before it processes the request.
    pub fn prepare(&mut self, portal: &Portal, now: PortalNow) -> Vec<Changes> {
        let mut prepared = Vec::new();
        retain_effective(&mut self.triggered, portal, |triggered| {
            let changes = match &triggered.rule.fault {
                Fault::Revoke => self.sender.revoke(portal, now),
                Fault::Operation(Operation::Second) => {
                    prepared.extend(self.sender.hand_out_next(portal, now));
                    return true;
                }
                Fault::Operation(kind @ (Operation::Unknown | Operation::WeakKey)) => {
                    self.sender.post_operation(*kind, portal, now)
                }
                // `next_wait` and `shifted_now` implement these.
                Fault::Pause | Fault::Delay(_) | Fault::Clock(_) => return true,
                fault_family!(connection | replacement | content | encoding | delivery | node) => {
                    return true;
                }
            };
            let had_effect = changes.is_some();
            prepared.extend(changes);
            had_effect
        });
        prepared
    }

    /// Produces the response. Unless a fault intercepts the request, `handle` is called with the
    /// time shifted by any clock faults.
    pub fn respond(
        &mut self,
        portal: &Portal,
        now: PortalNow,
        handle: impl FnOnce(PortalNow) -> (PortalResponse, Changes),
    ) -> (PortalResponse, Changes) {
        if let Some(intercepted) = self.intercept(portal, now) {
            return intercepted;
        }
        let (mut response, changes) = handle(self.shifted_now(now));
        retain_effective(&mut self.triggered, portal, |triggered| {
            self.sender
                .tamper(&triggered.rule.fault, portal, &mut response)
        });
        (response, changes)
    }

    /// The response that a fault sends instead of the portal or the Manager. `None` if the request
    /// should reach them.
    pub fn intercept(&self, portal: &Portal, now: PortalNow) -> Option<(PortalResponse, Changes)> {
        let intercepted = |status| Content::Unheard {
            status,
            explanation: Box::new(self.explanation()),
        };
        // These faults are mutually exclusive, so at most one matches.
        let content = self.applied_faults().find_map(|fault| match fault {
            Fault::Problem(problem) => {
                let latest = || portal.releases().latest().clone();
                let time = portal.instant(self.shifted_now(now)).time;
                Some(self.rejection(injected_problem(problem, latest, time)))
            }
            Fault::Page(status) | Fault::Redirect(Redirect { status, .. }) => {
                u16::try_from(*status).ok().map(intercepted)
            }
            fault_family!(delivery) => (fault.cut() == Some(Cut::Before)).then(|| intercepted(0)),
            fault_family!(connection | processing | content | encoding | node) => None,
        })?;
        let response = PortalResponse {
            endpoint: self.endpoint,
            agent: None,
            content,
        };
        Some(portal.count_response((response, Changes::default())))
    }

    /// Whether a fault will tamper with the Manager's snapshot.
    pub(crate) fn has_snapshot_fault(&self) -> bool {
        self.applied_faults()
            .any(|fault| matches!(fault, Fault::Snapshot(_)))
    }

    /// Calls `tamper` for each snapshot fault. The callback returns whether it changed the
    /// response.
    pub(crate) fn tamper_with_snapshot(
        &mut self,
        portal: &Portal,
        mut tamper: impl FnMut(Snapshot) -> bool,
    ) {
        retain_effective(&mut self.triggered, portal, |triggered| {
            match &triggered.rule.fault {
                Fault::Snapshot(snapshot) => tamper(*snapshot),
                _ => true,
            }
        });
    }

    /// Corrupts the encoded response. Afterwards, only the faults that had an effect remain.
    pub fn corrupt(&mut self, portal: &Portal, encoded: &mut EncodedResponse, now: PortalNow) {
        let portal_time = self.shifted_now(now).wall;
        let date = self
            .applied_faults()
            .fold(portal_time, |date, fault| match fault {
                Fault::DateOffsetMs(offset_ms) => {
                    Timestamp::from_unix_ms(date.unix_ms().saturating_add(*offset_ms))
                }
                _ => date,
            });
        retain_effective(&mut self.triggered, portal, |triggered| {
            let age_ms = now.monotonic_ms.saturating_sub(triggered.since_ms);
            let activated_ms = portal_time.unix_ms().saturating_sub_unsigned(age_ms);
            let context = bytes::FaultContext {
                time: portal_time,
                date,
                activated_at: Timestamp::from_unix_ms(activated_ms),
                random: triggered.draw,
                target: &self.target,
            };
            let before = encoded.clone();
            bytes::corrupt_in_dialect(
                &portal.settings().dialect,
                self.endpoint,
                &triggered.rule.fault,
                encoded,
                &context,
            );
            match &triggered.rule.fault {
                Fault::ContentType(_) | Fault::Json(_) => *encoded != before,
                Fault::Clock(clock) => clock.total_offset_ms(age_ms) != 0,
                _ => true,
            }
        });
        self.drop_invisible_faults(portal, encoded);
    }

    /// Drops faults that make no difference on the wire, such as a cut or bit flip past the end of
    /// the response, or chunking of an empty body.
    fn drop_invisible_faults(&mut self, portal: &Portal, encoded: &EncodedResponse) {
        let Some(script) = Script::from_faults(self.applied_faults()) else {
            return;
        };
        let bytes = encoded.to_http1();
        let steps = script.steps(bytes.clone());
        if steps.is_endless() {
            return;
        }
        let steps: Vec<Step> = steps.collect();
        let mut index = 0;
        while let Some(triggered) = self.triggered.get(index) {
            let others = self.applied_faults().enumerate();
            let others =
                others.filter_map(|(other_index, fault)| (other_index != index).then_some(fault));
            let others = Script::from_faults(others).unwrap_or_default();
            let is_invisible = Script::from_faults([&triggered.rule.fault]).is_some()
                && others.steps(bytes.clone()).eq(steps.iter().cloned());
            if is_invisible {
                portal.revert_injection(&self.triggered.remove(index));
            } else {
                index += 1;
            }
        }
    }

    /// `now`, shifted by this request's clock faults.
    fn shifted_now(&self, now: PortalNow) -> PortalNow {
        let offsets = self
            .triggered
            .iter()
            .map(|triggered| match &triggered.rule.fault {
                Fault::Clock(clock) => {
                    clock.total_offset_ms(now.monotonic_ms.saturating_sub(triggered.since_ms))
                }
                _ => 0,
            });
        let time_ms = offsets.fold(now.wall.unix_ms(), i64::saturating_add);
        PortalNow {
            wall: Timestamp::from_unix_ms(time_ms),
            ..now
        }
    }

    fn rejection(&self, problem: Problem) -> Content {
        let allow = self.endpoint.map(Endpoint::method);
        Content::Refused(Box::new(Rejection {
            allow: allow.filter(|_| problem.code == ProblemCode::MethodNotAllowed),
            explanation: self.explanation(),
            problem,
        }))
    }

    fn explanation(&self) -> Explanation {
        let intercepts = |triggered: &&TriggeredFault| match &triggered.rule.fault {
            Fault::Problem(_) | Fault::Page(_) | Fault::Redirect(_) => true,
            fault => fault.cut() == Some(Cut::Before),
        };
        let name = self
            .triggered
            .iter()
            .find(intercepts)
            .map_or("", |triggered| triggered.rule.name.as_str());
        Explanation {
            rule: "fault",
            expected: "a normal response".to_owned(),
            came: format!("injected by fault `{name}`; the request was not processed"),
            signature: None,
        }
    }
}

/// Calls `apply` for each fault in order. If it returns false, the fault had no effect, so it is
/// dropped and its injection is not counted.
fn retain_effective(
    triggered: &mut Vec<TriggeredFault>,
    portal: &Portal,
    mut apply: impl FnMut(&TriggeredFault) -> bool,
) {
    let ineffective = triggered.extract_if(.., |triggered| !apply(triggered));
    ineffective.for_each(|triggered| portal.revert_injection(&triggered));
}

/// Builds an injected error response with the extra fields that its code requires.
fn injected_problem(
    fault: &ProblemFault,
    latest: impl FnOnce() -> ReleaseVersion,
    time: Timestamp,
) -> Problem {
    let mut problem = Problem::new(fault.code, "rejected by an injected fault");
    let reported_ms = time.unix_ms().saturating_add(fault.portal_time_offset_ms);
    match fault.code {
        ProblemCode::ClockSkew => problem.portal_time = Some(Timestamp::from_unix_ms(reported_ms)),
        ProblemCode::ProtocolTooOld => {
            problem.release = Some(fault.release.clone().unwrap_or_else(latest));
        }
        ProblemCode::TooManyRequests if fault.retry_after.is_none() => {
            problem.retry_after_seconds = Some(RETRY_AFTER_SECONDS);
        }
        _ => {}
    }
    problem
}
