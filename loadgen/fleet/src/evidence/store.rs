//! The captures of one metrics collector, in bounded memory.
//!
//! For each process and core, a run holds about the last thousand exchanges of enrollments, new
//! documents, operations, events and errors. A header's value is kept up to 2 KiB. Once a message
//! has about 3 KiB of long values, its further values are cut at 200 bytes. A cut ends in `…`.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use http::HeaderValue;
use protocol::endpoint::Endpoint;
use results::population::AgentName;
use results::traffic::WholeResponses;
use results::{CheckCounts, GROUPS_PER_KIND, GROUPS_PER_TOPIC, Micros};
use scenario::CompiledChecks;

use super::rejection::{AgentError, RejectionText};
use super::{Capture, Redactor};
use crate::evidence::latency_limit::{Excess, LatencyLimit};
use crate::evidence::offences::{Offences, Source};
use crate::plan::population::AgentSpec;

/// A routine sync is needed only until the content checks have seen it.
const RECENT_BYTES_MAX: usize = 512 << 10;
/// About a thousand enrollments, new documents, operations, events and errors.
const NOTABLE_BYTES_MAX: usize = 4 << 20;
/// The approximate size of a capture without its bodies and the values of its response headers.
const OVERHEAD_BYTES: usize = 2 << 10;

/// The settings that the agents of a shard share.
#[derive(Debug)]
pub(crate) struct Recording {
    pub redactor: Redactor,
    pub checks: CompiledChecks,
    pub latency_limits: Vec<LatencyLimit>,
    /// With the embedded portal, only the requests of a few agents are normally captured, to save
    /// CPU time. If this is set, those of all agents are, because the scenario's checks read every
    /// response, or because a fault may slow down the agents outside the sample.
    pub covers_all_agents: bool,
}

/// A capture with its agent.
#[derive(Debug)]
pub struct StoredCapture {
    pub(super) spec: Arc<AgentSpec>,
    /// Increases with each capture of a store, from 1.
    pub(super) number: u64,
    pub(super) endpoint: Endpoint,
    pub(super) capture: Capture,
    /// Whether the agent could not use the response, although its status is that of a success.
    pub(super) is_unreadable: bool,
}

impl StoredCapture {
    pub(super) fn agent(&self) -> AgentName {
        AgentName {
            cluster: self.spec.cluster.to_string(),
            node: self.spec.node.to_string(),
        }
    }

    pub(super) fn is_of(&self, agent: &AgentName) -> bool {
        self.spec.node.as_str() == agent.node && self.spec.cluster.as_str() == agent.cluster
    }

    pub(super) fn status(&self) -> Option<u16> {
        self.capture.response.as_ref().ok().map(|it| it.status)
    }

    pub(super) fn has_failed(&self) -> bool {
        self.is_unreadable || !matches!(self.status(), Some(200..=299 | 304))
    }

    fn bytes(&self) -> usize {
        let response = self.capture.response.as_ref();
        let received = response.map_or(0, |response| {
            let header_bytes: usize = response.headers.values().map(HeaderValue::len).sum();
            response.body.len() + header_bytes
        });
        OVERHEAD_BYTES + self.capture.body.len() + received
    }

    fn compacted(&self) -> Self {
        Self {
            spec: Arc::clone(&self.spec),
            capture: self.capture.compacted(),
            ..*self
        }
    }
}

/// The latest captures that fit a size. It always has room for one.
#[derive(Debug, Clone, Default)]
struct Ring {
    captures: VecDeque<Arc<StoredCapture>>,
    bytes: usize,
}

impl Ring {
    fn push(&mut self, capture: Arc<StoredCapture>, bytes_max: usize) {
        self.bytes += capture.bytes();
        while self.bytes > bytes_max
            && let Some(oldest) = self.captures.pop_front()
        {
            self.bytes -= oldest.bytes();
        }
        self.captures.push_back(capture);
    }

    fn get(&self, number: u64) -> Option<&Arc<StoredCapture>> {
        self.captures.iter().rfind(|it| it.number == number)
    }
}

/// Recent exchanges, and those that a failure is likely to need. It is empty in virtual time.
#[derive(Debug, Clone, Default)]
pub(crate) struct Store {
    pub recording: Option<Arc<Recording>>,
    count: u64,
    /// By agent, the number of its latest capture.
    latest: Vec<u64>,
    /// By agent, whether that capture belongs to the request in flight.
    is_in_flight: Vec<bool>,
    recent: Ring,
    notable: Ring,
    failed: BTreeMap<(Endpoint, Option<u16>), Vec<Arc<StoredCapture>>>,
    /// The slowest successes of the whole run.
    slowest: BTreeMap<Endpoint, Vec<Arc<StoredCapture>>>,
    /// By latency expectation, the slowest requests above its limit.
    over_limit: BTreeMap<usize, Vec<(Excess, Arc<StoredCapture>)>>,
    /// Protocol violations and failures of user-defined checks.
    pub offences: Offences,
    pub checks: BTreeMap<String, CheckCounts>,
    pub whole_responses: WholeResponses,
}

impl Store {
    /// Stores the exchange of the agent's request in flight.
    pub(crate) fn push(
        &mut self,
        agent: usize,
        spec: &Arc<AgentSpec>,
        endpoint: Endpoint,
        capture: Capture,
    ) {
        self.count += 1;
        self.latest.resize(self.latest.len().max(agent + 1), 0);
        self.latest[agent] = self.count;
        self.is_in_flight.resize(self.latest.len(), false);
        self.is_in_flight[agent] = true;
        let mut stored = Arc::new(StoredCapture {
            spec: Arc::clone(spec),
            number: self.count,
            endpoint,
            capture,
            is_unreadable: false,
        });
        if stored.has_failed() || !matches!(endpoint, Endpoint::Sync | Endpoint::CheckIn) {
            stored = Arc::new(stored.compacted());
            self.notable.push(Arc::clone(&stored), NOTABLE_BYTES_MAX);
        } else {
            self.recent.push(Arc::clone(&stored), RECENT_BYTES_MAX);
        }
        if stored.has_failed() {
            self.retain_first_failures(stored);
            return;
        }
        let slowest = self.slowest.entry(endpoint).or_default();
        retain_slowest(slowest, stored, |it| it.capture.duration);
    }

    fn retain_first_failures(&mut self, stored: Arc<StoredCapture>) {
        let kind = (stored.endpoint, stored.status());
        if self.failed.len() < GROUPS_PER_KIND || self.failed.contains_key(&kind) {
            let first = self.failed.entry(kind).or_default();
            if first.len() < GROUPS_PER_TOPIC {
                first.push(stored);
            }
        }
    }

    /// Records that the agent could not use the response to its request in flight.
    pub(crate) fn mark_unreadable(&mut self, agent: usize) {
        if self.is_in_flight.get(agent) != Some(&true) {
            return;
        }
        let number = self.latest[agent];
        let stored = self.recent.get(number).or_else(|| self.notable.get(number));
        if let Some(stored) = stored.filter(|stored| !stored.has_failed()) {
            let marked = StoredCapture {
                is_unreadable: true,
                ..stored.compacted()
            };
            self.retain_first_failures(Arc::new(marked));
        }
    }

    /// Ends the agent's request, and keeps its capture for each limit that it exceeded.
    pub(crate) fn end_request(&mut self, agent: usize, excesses: Vec<Excess>) {
        // A request that was cut off, or that a fault kept from being sent, has no capture.
        let is_captured = self.is_in_flight.get_mut(agent).is_some_and(std::mem::take);
        if !is_captured || excesses.is_empty() {
            return;
        }
        let number = self.latest[agent];
        let Some(stored) = self.recent.get(number).or_else(|| self.notable.get(number)) else {
            return;
        };
        for excess in excesses {
            let slowest = self.over_limit.entry(excess.expectation).or_default();
            retain_slowest(slowest, (excess, Arc::clone(stored)), |(excess, _)| {
                excess.measured
            });
        }
    }

    /// The agent's latest exchange, which is then kept as a notable one.
    pub(crate) fn retain_latest(&mut self, agent: usize) -> Option<Source> {
        let number = self.latest.get(agent).copied().filter(|it| *it > 0)?;
        let is_latest = |it: &Arc<StoredCapture>| it.number == number;
        if let Some(position) = self.recent.captures.iter().rposition(is_latest) {
            let stored = self.recent.captures.remove(position)?;
            self.recent.bytes -= stored.bytes();
            self.notable
                .push(Arc::new(stored.compacted()), NOTABLE_BYTES_MAX);
        }
        self.source(self.notable.get(number)?)
    }

    /// The redacted response of the agent's latest exchange, if it has the error's 4xx status.
    pub(crate) fn latest_rejection(
        &self,
        agent: usize,
        error: AgentError<'_>,
    ) -> Option<RejectionText> {
        let number = *self.latest.get(agent)?;
        let stored = self.notable.get(number)?;
        let response = stored
            .capture
            .response
            .as_ref()
            .ok()
            .filter(|it| it.status == error.status)?;
        let mask = self
            .recording
            .as_ref()?
            .redactor
            .rejection_mask(&stored.capture)?;
        Some(mask.describe(error, &response.body))
    }

    /// The latest notable exchange in which the agent can have received sealed secrets.
    pub(crate) fn latest_with_secrets(&self, agent: &AgentName) -> Option<Source> {
        let stored = self.notable.captures.iter().rfind(|stored| {
            matches!(stored.endpoint, Endpoint::Enroll | Endpoint::Sync)
                && !stored.has_failed()
                && stored.is_of(agent)
        })?;
        self.source(stored)
    }

    fn source(&self, stored: &Arc<StoredCapture>) -> Option<Source> {
        self.recording.as_ref()?;
        Some(Source {
            agent: stored.agent(),
            number: Some(stored.number),
            request_id: stored.capture.describe_id(),
            capture: Some(Arc::clone(stored)),
        })
    }

    /// Counts the outcome of a user-defined check on the agent's latest exchange.
    pub(crate) fn count_check(
        &mut self,
        agent: usize,
        at: Micros,
        name: &str,
        outcome: Result<(), String>,
    ) {
        let mut counts = CheckCounts {
            passed: outcome.is_ok().into(),
            failed: outcome.is_err().into(),
            first_failure: None,
        };
        let known = self.checks.get(name).map_or(0, |it| it.failed);
        if let Err(cause) = outcome
            && known < GROUPS_PER_TOPIC as u64
            && let Some(source) = self.retain_latest(agent)
        {
            let cause = source.cite(cause);
            // The padded time makes the first failure sort first.
            let message = format!("{:>9.3} s: {}: {cause}", at.as_seconds(), source.agent);
            self.offences.record(name, None, &message, &source);
            counts.first_failure = Some((at, source.agent, cause));
        }
        match self.checks.get_mut(name) {
            Some(known) => known.add(counts),
            None => drop(self.checks.insert(name.to_owned(), counts)),
        }
    }

    /// The slowest requests above the limit of each latency expectation.
    pub(crate) fn over_limit(&self) -> impl Iterator<Item = (Excess, Arc<StoredCapture>)> {
        self.over_limit.values().flatten().cloned()
    }

    /// Every capture that is still in memory, some more than once.
    pub(crate) fn captures(&self) -> impl Iterator<Item = Arc<StoredCapture>> {
        let samples = self.failed.values().chain(self.slowest.values()).flatten();
        let rings = self.recent.captures.iter().chain(&self.notable.captures);
        rings
            .chain(samples)
            .cloned()
            .chain(self.offences.captures())
    }
}

/// Adds `candidate` to a list of the slowest few, if it is one of them.
fn retain_slowest<T>(slowest: &mut Vec<T>, candidate: T, duration: impl Fn(&T) -> Micros) {
    let position = slowest.partition_point(|it| duration(it) >= duration(&candidate));
    if position < GROUPS_PER_TOPIC {
        slowest.insert(position, candidate);
        slowest.truncate(GROUPS_PER_TOPIC);
    }
}
