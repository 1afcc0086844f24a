//! The rules that an agent's traffic must follow at all times. Conformance cases provoke them, and
//! scenario runs report them as invariants.
//!
//! The bounds admit other readings of the public protocol description than ours. Times are only
//! checked against lower bounds, which a busy machine cannot violate.

pub mod backoff;
mod check_in;
mod documents;
mod events;
mod flood;
mod pacing;
mod rejections;
mod trials;

use std::collections::VecDeque;
use std::time::Duration;

use portal_core::NearMiss;
use protocol::checkin::SiteId;
use protocol::endpoint::Endpoint;
use protocol::id::AgentVersion;
use protocol::problem::ProblemCode;
use protocol::verified::ReleaseKeys;
use results::invariant::Invariant;
use results::population::{IdleWhy, Protocol};

use super::exchange::Exchange;

pub struct Violation {
    pub expected: String,
    pub received: String,
}

/// The checks that an event allowed.
#[derive(Default)]
pub struct Checks(pub Vec<(Invariant, Option<Violation>)>);

impl Checks {
    pub(super) fn has_flood(&self) -> bool {
        self.0
            .iter()
            .any(|it| matches!(it, (Invariant::NoFlood, Some(_))))
    }

    fn ensure(
        &mut self,
        invariant: Invariant,
        holds: bool,
        expected: impl ToString,
        received: impl ToString,
    ) {
        let violation = (!holds).then(|| Violation {
            expected: expected.to_string(),
            received: received.to_string(),
        });
        self.0.push((invariant, violation));
    }
}

/// The latest values by key. It bounds the memory that an agent can make the monitor use.
struct Recent<K, V>(VecDeque<(K, V)>);

impl<K, V> Default for Recent<K, V> {
    fn default() -> Self {
        Self(VecDeque::new())
    }
}

impl<K: PartialEq, V: Default> Recent<K, V> {
    const ENTRIES_MAX: usize = 256;

    fn get(&self, key: &K) -> Option<&V> {
        self.0
            .iter()
            .find(|(it, _)| it == key)
            .map(|(_, value)| value)
    }

    fn entry(&mut self, key: K) -> &mut V {
        let known = self
            .0
            .iter()
            .position(|(it, _)| *it == key)
            .and_then(|index| self.0.remove(index));
        self.0
            .push_front(known.unwrap_or_else(|| (key, V::default())));
        self.0.truncate(Self::ENTRIES_MAX);
        let (_, value) = &mut self.0[0];
        value
    }
}

pub struct Monitor {
    secrets: Vec<String>,
    flood: flood::Flood,
    pacing: pacing::Pacing,
    rejections: rejections::Rejections,
    documents: documents::Documents,
    trials: trials::Trials,
    events: events::Events,
    check_ins: check_in::CheckIns,
}

impl Monitor {
    pub(super) fn new(tempo: f64, site: SiteId, keys: ReleaseKeys, secrets: &[String]) -> Self {
        Self {
            secrets: secrets.to_vec(),
            flood: flood::Flood::new(tempo),
            pacing: pacing::Pacing::new(tempo),
            rejections: rejections::Rejections::default(),
            documents: documents::Documents::new(keys),
            trials: trials::Trials::new(tempo),
            events: events::Events::default(),
            check_ins: check_in::CheckIns::new(site, tempo),
        }
    }

    pub fn restarted(&mut self) {
        self.pacing.restarted();
        self.rejections.restarted();
        self.check_ins.restarted();
    }

    pub fn download_failed(&mut self) {
        self.pacing.download_failed();
    }

    pub(crate) fn clock_jumped(&mut self) {
        self.pacing.clock_jumped();
    }

    pub(super) fn exited(&mut self, protocol: Protocol, description: &str) -> Checks {
        let mut checks = Checks::default();
        self.trials.exited(self.documents.pending_update());
        match protocol {
            Protocol::CheckIn => self.check_ins.exited(description, &mut checks),
            Protocol::Pbx => checks.ensure(
                Invariant::ValidRequests,
                self.pending_update().is_some() || self.trials.is_running(),
                "a process that keeps running, even when it is idle (CMD-1)",
                description,
            ),
        }
        self.redacted(checks)
    }

    pub(super) fn printed(&mut self, bytes: usize, at: Duration) -> Checks {
        let mut checks = Checks::default();
        self.flood.printed(bytes, at, &mut checks);
        checks
    }

    pub(super) fn exchange(&mut self, exchange: &Exchange) -> Checks {
        let mut checks = Checks::default();
        self.flood.observe(exchange, &mut checks);
        if exchange.is(Endpoint::CheckIn) {
            self.check_ins.observe(exchange, &mut checks);
        } else {
            self.check_request(exchange, &mut checks);
            self.rejections
                .observe(exchange, self.events.is_rotating(), &mut checks);
            self.pacing.observe(exchange, &mut checks);
            self.documents.observe(exchange, &mut checks);
            self.trials.observe(exchange, &mut checks);
            self.events.observe(exchange, &mut checks);
        }
        self.redacted(checks)
    }

    fn check_request(&self, exchange: &Exchange, checks: &mut Checks) {
        use ProblemCode::{
            BadSignature, BodyTooLarge, InvalidKey, InvalidRequest, MethodNotAllowed, NotFound,
            ServerMismatch, TokenUsed, UnsupportedMediaType,
        };

        let name = exchange.name();
        let body = String::from_utf8_lossy(&exchange.messages.body);
        let leaks = self.secrets.iter().any(|it| body.contains(it));
        if !exchange.is(Endpoint::Enroll) && !self.secrets.is_empty() {
            checks.ensure(
                Invariant::NoSecretLeak,
                !leaks,
                "no secret in a request (SEAL-4)",
                format_args!("{name} with a secret in clear"),
            );
        }
        let is_agents_error = match exchange.entry.code {
            // An agent with two keys finds the valid one by trying.
            Some(BadSignature) => !self.events.is_rotating(),
            Some(NotFound) => exchange.entry.endpoint.is_none(),
            Some(
                InvalidRequest | InvalidKey | MethodNotAllowed | BodyTooLarge
                | UnsupportedMediaType | TokenUsed | ServerMismatch,
            ) => true,
            _ => false,
        };
        let violation = exchange
            .rejection()
            .filter(|_| is_agents_error)
            .map(|rejection| Violation {
                expected: format!("{} ({})", rejection.expected, rejection.rule),
                received: match rejection.signature.as_ref().map(|it| &it.near_miss) {
                    Some(NearMiss::Found { mistake, .. } | NearMiss::OtherKey { mistake }) => {
                        format!("{name}: {mistake}")
                    }
                    _ => format!("{name}: {}", rejection.came),
                },
            });
        checks.0.push((Invariant::ValidRequests, violation));
    }

    fn redacted(&self, mut checks: Checks) -> Checks {
        for violation in checks.0.iter_mut().filter_map(|(_, it)| it.as_mut()) {
            violation.received = self.redact(&violation.received);
        }
        checks
    }

    pub fn redact(&self, text: &str) -> String {
        agent_drive::secrets::redact(text)
    }

    /// Whether the current run has sent a check-in.
    pub fn has_checked_in(&self) -> bool {
        self.check_ins.count > 0
    }

    /// Why the agent must send nothing more.
    pub fn idle(&self) -> Option<IdleWhy> {
        self.rejections.idle()
    }

    /// Whether the agent has shown that it installed this version.
    pub(crate) fn has_tried(&self, version: &AgentVersion) -> bool {
        self.trials.has_tried(version)
    }

    /// The version in the latest valid manifest, if the agent runs another.
    pub(crate) fn pending_update(&self) -> Option<&AgentVersion> {
        self.documents.pending_update()
    }
}
