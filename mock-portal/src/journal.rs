//! The request journal: the most recent requests to the agent API, for debugging and test
//! assertions.
//!
//! The journal is a ring buffer that is bounded by entry count and by total body size. Evicted
//! entries are counted by kind, so that an evicted request is not mistaken for one that never
//! arrived. Enrollment bodies are stored without their token. A body for an unknown endpoint is not
//! stored, because its secret fields are unknown.
//!
//! - `flight`: records a request on arrival and completes its entry.
//! - `flag`: anomalies of accepted requests.
//! - `matching`: request filters.
//! - `verify`: checks the number of matching requests.
//! - `wait`: waits for a matching request.
//! - `export`: exports the journal without secrets.

mod body;
pub(crate) mod check_in;
pub(crate) mod export;
mod flag;
pub(crate) mod flight;
mod matching;
pub(crate) mod verify;
mod wait;

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use http::Method;
use portal_core::{Explanation, KnownSecrets};
use protocol::endpoint::Endpoint;
use protocol::hash::Sha256Hex;
use protocol::id::{AgentId, ClusterId, NodeName};
use protocol::problem::ProblemCode;
use protocol::time::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

pub use self::check_in::CheckInReport;
use body::StoredBody;
use flag::{AnomalyDetector, Flag, RequestTiming};
pub use matching::Match;

use flight::OpenEntry;
use verify::EvictedEntries;
use wait::Waiters;

use crate::fault_log::FaultLog;
use crate::reset_gate::ResetGate;

const DEFAULT_ENTRIES: usize = 10_000;
const TYPICAL_BODY_BYTES: usize = 2048;

/// The size limits of a journal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Capacity {
    /// The maximum number of requests; at least 1.
    pub entries: usize,
    /// The maximum total size of their bodies.
    pub body_bytes: usize,
}

impl Capacity {
    /// Returns a capacity for `entries` requests with bodies of typical size.
    pub const fn of(entries: usize) -> Self {
        Self {
            entries,
            body_bytes: entries.saturating_mul(TYPICAL_BODY_BYTES),
        }
    }
}

impl Default for Capacity {
    fn default() -> Self {
        Self::of(DEFAULT_ENTRIES)
    }
}

/// A request and its outcome.
#[derive(Debug, Clone)]
pub struct Entry {
    /// The system time at which the request ended, or arrived if it is in flight.
    pub at: Timestamp,
    /// The agent ID that the request claims.
    pub agent: Option<AgentId>,
    /// Whether the agent was authenticated, by its signature or by enrolling.
    pub proven: bool,
    /// The agent's node, or the node that is trying to enroll.
    pub node: Option<Node>,
    /// The endpoint, if the request matched a route.
    pub endpoint: Option<Endpoint>,
    pub method: Method,
    /// The path and query, truncated to 512 bytes.
    pub target: String,
    /// The response status; 0 if the request is in flight or ended without a response.
    pub status: u16,
    /// The error code.
    pub code: Option<ProblemCode>,
    /// Whether a fault lost or truncated the response, or the connection closed before it.
    pub lost: bool,
    /// Microseconds from receiving the head to handing over the response. Covers reading the body,
    /// deciding and encoding.
    pub latency_us: u64,
    pub body: StoredBody,
    /// For a rejected request, the violated rule with the expected and received values.
    pub explanation: Option<Box<Explanation>>,
    /// The names of the fault rules that it triggered.
    pub faults: Vec<String>,
    /// Anomalies of an accepted request.
    pub flags: Vec<Flag>,
    /// Paths of unknown body fields.
    pub unknown_members: Vec<String>,
}

/// Identifies a node by cluster and name, as in an enrollment request.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct Node {
    #[serde(rename = "cluster_id")]
    pub cluster: ClusterId,
    #[serde(rename = "node_name")]
    pub name: NodeName,
}

impl Node {
    /// Extracts the node from an enrollment body, if the body can be parsed.
    pub(crate) fn from_enrollment(body: &[u8]) -> Option<Self> {
        protocol::json::parse(body).ok()
    }

    /// Extracts the host from a check-in body, if the body can be parsed. Each site is treated as a
    /// cluster.
    pub(crate) fn from_check_in(body: &[u8]) -> Option<Self> {
        let report: Value = serde_json::from_slice(body).ok()?;
        Some(Self {
            cluster: format!("site_{}", report["siteId"]).parse().ok()?,
            name: report["hostname"].as_str()?.parse().ok()?,
        })
    }
}

/// The key under which evicted entries are counted. Every field has few possible values, so the
/// number of keys is bounded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct EntryKind {
    endpoint: Option<Endpoint>,
    status: u16,
    code: Option<ProblemCode>,
    lost: bool,
    in_flight: bool,
    rule: Option<&'static str>,
    /// In the order of [`Flag::ALL`].
    flags: [bool; Flag::ALL.len()],
}

impl Entry {
    fn kind(&self) -> EntryKind {
        EntryKind {
            endpoint: self.endpoint,
            status: self.status,
            code: self.code,
            lost: self.lost,
            in_flight: self.is_in_flight(),
            rule: self
                .explanation
                .as_ref()
                .map(|explanation| explanation.rule),
            flags: Flag::ALL.map(|flag| self.flags.contains(&flag)),
        }
    }
}

/// A bounded log of the most recent requests.
#[derive(Debug)]
pub struct Journal {
    capacity: Capacity,
    ring: Mutex<Ring>,
    /// Secrets that are redacted from all output.
    secrets: Arc<KnownSecrets>,
    detector: Mutex<AnomalyDetector>,
    pub(crate) fault_log: FaultLog,
    pub(crate) gate: ResetGate,
}

#[derive(Debug)]
struct Ring {
    entries: VecDeque<Entry>,
    body_bytes: usize,
    /// The sequence number of the oldest stored entry. Numbers start at 1 and are never reused.
    first: u64,
    /// The sequence number of the first entry since the start or the last reset.
    first_since_reset: u64,
    evicted: HashMap<EntryKind, EvictedEntries>,
    waiters: Waiters,
    /// The requests in flight, by ID. There is at most one for each connection.
    open: BTreeMap<u64, OpenEntry>,
    /// The last ID of a request in flight or a waiter. IDs are never reused.
    last_id: u64,
    /// How often the journal has been cleared.
    clears: u64,
}

/// Selects a page of the journal.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Filter {
    pub matching: Match,
    /// Only entries with a higher sequence number; use `next` of the previous page. A number that
    /// has not been reached yet is from before a restart, and selects all entries. Requests in
    /// flight have no number yet, so they are listed only without `since`, at the end.
    pub since: Option<u64>,
    /// The page size. The page holds the oldest matches if `since` is set, otherwise the newest.
    pub limit: usize,
    /// Include the stored bodies.
    pub bodies: bool,
}

/// A page of entries, oldest first.
#[derive(Debug, Clone, PartialEq, Serialize, JsonSchema)]
pub struct Page {
    /// The entries.
    pub entries: Vec<Line>,
    /// The `since` value for the next page.
    pub next: u64,
    /// Entries evicted since the start or the last reset.
    pub dropped: u64,
    /// The number of the oldest stored entry, or of the next one if the journal is empty.
    pub first: u64,
}

/// An entry as the control API shows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
#[schemars(rename = "JournalLine")]
pub struct Line {
    /// The sequence number, assigned when the request ends; 0 while it is in flight.
    pub sequence: u64,
    /// The system time at which the request ended, or arrived if it is in flight.
    pub at: Timestamp,
    /// The claimed agent ID.
    pub agent: Option<AgentId>,
    /// Whether the signature verified.
    pub proven: bool,
    /// The node that sent the request, if known.
    pub node: Option<NodeName>,
    /// The node's cluster.
    pub cluster: Option<ClusterId>,
    /// The endpoint, if the request matched a route.
    pub endpoint: Option<Endpoint>,
    /// The method.
    pub method: String,
    /// Path and query.
    pub target: String,
    /// The response status; 0 if the request is in flight or ended without a response.
    pub status: u16,
    /// The error code.
    pub code: Option<ProblemCode>,
    /// Whether a fault lost or truncated the response, or the connection closed before it.
    pub lost: bool,
    /// The processing time in microseconds; so far, if the request is in flight.
    pub latency_us: u64,
    /// The body's hash.
    pub body_sha256: Option<Sha256Hex>,
    /// The stored body, if requested.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub body: Option<String>,
    /// Why it was rejected or got no response.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub explanation: Option<Box<Explanation>>,
    /// The names of the fault rules that it triggered.
    pub faults: Vec<String>,
    /// Anomalies of an accepted request.
    pub flags: Vec<Flag>,
    /// Paths of the first ten unknown body fields.
    pub unknown_members: Vec<String>,
}

/// The anomalies in an agent's stored requests.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, JsonSchema)]
#[schemars(rename = "Oddities")]
pub struct AgentAnomalies {
    /// Anomalies of accepted requests.
    pub flags: BTreeSet<Flag>,
    /// Paths of unknown body fields.
    pub unknown_members: BTreeSet<String>,
}

/// The journal's fill level.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, JsonSchema)]
#[schemars(rename = "JournalFill")]
pub struct JournalUsage {
    /// Stored entries.
    pub entries: u64,
    /// The maximum number of entries; fewer fit if bodies are large.
    pub capacity: u64,
    /// Entries evicted since the start or the last reset.
    pub dropped: u64,
}

impl Journal {
    pub fn new(capacity: Capacity) -> Self {
        let capacity = Capacity {
            entries: capacity.entries.max(1),
            ..capacity
        };
        Self {
            capacity,
            ring: Mutex::new(Ring::starting_at(1)),
            secrets: Arc::default(),
            detector: Mutex::new(AnomalyDetector::with_time_scale(1.0)),
            fault_log: FaultLog::default(),
            gate: ResetGate::default(),
        }
    }

    /// Sets the time scale at which the agents run: 1 is real time, and smaller values are faster.
    #[must_use]
    pub(crate) fn with_time_scale(self, time_scale: f64) -> Self {
        Self {
            detector: Mutex::new(AnomalyDetector::with_time_scale(time_scale)),
            ..self
        }
    }

    /// Redacts `secrets` from all output, in case an agent leaks them.
    #[must_use]
    pub fn with_redaction(self, secrets: &Arc<KnownSecrets>) -> Self {
        Self {
            secrets: Arc::clone(secrets),
            ..self
        }
    }

    /// Adds an entry, notifies matching waiters and evicts the oldest entries if the journal is
    /// full.
    pub fn push(&self, entry: Entry) {
        self.ring().push(entry, self.capacity);
    }

    /// Removes all entries, including those in flight, and fails all pending waits. Sequence
    /// numbers continue, so that a paging reader misses no later entry.
    pub fn clear(&self) {
        let mut ring = self.ring();
        *ring = Ring {
            last_id: ring.last_id,
            clears: ring.clears + 1,
            ..Ring::starting_at(ring.last() + 1)
        };
        self.detector().clear();
    }

    /// Returns the timing anomalies of a request; see `AnomalyDetector::evaluate`.
    pub fn evaluate(&self, agent: &AgentId, timing: RequestTiming) -> Vec<Flag> {
        self.detector().evaluate(agent, timing)
    }

    /// Counts the requests with each flag since the start or the last reset.
    pub fn flagged(&self) -> BTreeMap<&'static str, u64> {
        let ring = self.ring();
        let stored = ring.entries.iter().map(|entry| (entry.kind(), 1));
        let evicted = ring.evicted.iter();
        let kinds =
            stored.chain(evicted.map(|(kind, evicted_entries)| (*kind, evicted_entries.count)));
        let mut flagged = BTreeMap::new();
        for (kind, count) in kinds {
            for flag in Flag::ALL {
                let count = if kind.flags[flag as usize] { count } else { 0 };
                *flagged.entry(flag.as_str()).or_default() += count;
            }
        }
        flagged
    }

    /// Collects the anomalies in an agent's stored requests.
    pub fn anomalies(&self, agent: &AgentId) -> AgentAnomalies {
        let ring = self.ring();
        let is_from_agent = |entry: &&Entry| entry.proven && entry.agent.as_ref() == Some(agent);
        let mut anomalies = AgentAnomalies::default();
        for entry in ring.entries.iter().filter(is_from_agent) {
            anomalies.flags.extend(&entry.flags);
            let unknown = entry.unknown_members.iter();
            anomalies
                .unknown_members
                .extend(unknown.map(|path| self.redact(path)));
        }
        anomalies
    }

    fn detector(&self) -> MutexGuard<'_, AnomalyDetector> {
        self.detector.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn usage(&self) -> JournalUsage {
        let ring = self.ring();
        JournalUsage {
            entries: ring.entries.len() as u64,
            capacity: self.capacity.entries as u64,
            dropped: ring.first - ring.first_since_reset,
        }
    }

    /// Returns the entries that `filter` selects.
    pub fn page(&self, filter: &Filter) -> Page {
        let ring = self.ring();
        let matches = ring.after(filter.since.unwrap_or(0));
        let matches = matches.filter(|(_, entry)| filter.matching.matches(entry));
        let numbered = |(number, entry): (u64, &Entry)| (number, entry.clone());
        let selected: Vec<(u64, Entry)> = match filter.since {
            Some(_) => matches.take(filter.limit).map(numbered).collect(),
            None => {
                let newest = ring
                    .open_matches(&filter.matching)
                    .rev()
                    .map(OpenEntry::snapshot)
                    .chain(matches.rev().map(numbered));
                let mut newest: Vec<_> = newest.take(filter.limit).collect();
                newest.reverse();
                newest
            }
        };
        // More matches may follow a full page. Any other page has covered the whole journal.
        let next = match selected.last() {
            Some((number, _)) if filter.since.is_some() && selected.len() == filter.limit => {
                *number
            }
            _ => ring.last(),
        };
        self.page_of(ring, selected, next, filter.bodies)
    }

    fn page_of(
        &self,
        ring: MutexGuard<'_, Ring>,
        selected: Vec<(u64, Entry)>,
        next: u64,
        bodies: bool,
    ) -> Page {
        let first = ring.first;
        let dropped = ring.first - ring.first_since_reset;
        // Release the lock before hashing, so that requests are not blocked.
        drop(ring);
        let entries = selected
            .into_iter()
            .map(|(number, entry)| self.line(number, entry, bodies))
            .collect();
        Page {
            entries,
            next,
            dropped,
            first,
        }
    }

    fn ring(&self) -> MutexGuard<'_, Ring> {
        self.ring.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Ring {
    fn starting_at(number: u64) -> Self {
        Self {
            entries: VecDeque::new(),
            body_bytes: 0,
            first: number,
            first_since_reset: number,
            evicted: HashMap::new(),
            waiters: Waiters::default(),
            open: BTreeMap::new(),
            last_id: 0,
            clears: 0,
        }
    }

    fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    fn push(&mut self, entry: Entry, capacity: Capacity) {
        let number = self.last() + 1;
        self.waiters.notify(number, &entry);
        self.body_bytes += entry.body.len();
        self.entries.push_back(entry);
        while self.entries.len() > capacity.entries
            || (self.body_bytes > capacity.body_bytes && self.entries.len() > 1)
        {
            self.evict_oldest();
        }
    }

    /// Returns the sequence number of the last entry, or 0 if there has been none.
    fn last(&self) -> u64 {
        self.first + self.entries.len() as u64 - 1
    }

    /// Iterates over the entries after `since`, with their sequence numbers; see [`Filter::since`].
    fn after(&self, since: u64) -> impl DoubleEndedIterator<Item = (u64, &Entry)> {
        let position = if since > self.last() { 0 } else { since };
        let skipped = (position + 1).saturating_sub(self.first);
        let numbered = move |(offset, entry)| (self.first + skipped + offset as u64, entry);
        // The cast is lossless: `skipped` is at most the number of entries.
        self.entries
            .range(skipped as usize..)
            .enumerate()
            .map(numbered)
    }

    fn evict_oldest(&mut self) {
        if let Some(entry) = self.entries.pop_front() {
            self.body_bytes -= entry.body.len();
            let evicted_entries = EvictedEntries::single(self.first, entry.at);
            let total = self.evicted.entry(entry.kind());
            total
                .and_modify(|total| *total = total.merge(evicted_entries))
                .or_insert(evicted_entries);
            self.first += 1;
        }
    }
}

/// The placeholder for redacted text.
const REDACTED: &str = "(redacted)";

/// The prefix of the portal's enrollment tokens.
const TOKEN_PREFIX: &str = "pbxe_";

/// The byte ranges of enrollment tokens, including those issued by another portal.
fn find_tokens(text: &[u8]) -> Vec<Range<usize>> {
    let token = |start: usize| {
        let length = text[start + TOKEN_PREFIX.len()..]
            .iter()
            .take_while(|byte| byte.is_ascii_alphanumeric())
            .count();
        start..start + TOKEN_PREFIX.len() + length
    };
    memchr::memmem::find_iter(text, TOKEN_PREFIX)
        .map(token)
        .collect()
}

impl Journal {
    /// Converts an entry to its redacted output form.
    fn line(&self, sequence: u64, entry: Entry, bodies: bool) -> Line {
        let explanation = entry.explanation.map(|mut explanation| {
            explanation.came = self.redact(&explanation.came);
            // The canonical string of a signature includes the path.
            explanation
                .signature
                .take_if(|signed| self.redact(&signed.canonical) != signed.canonical);
            explanation
        });
        let (node, cluster) = entry.node.map(|node| (node.name, node.cluster)).unzip();
        let body = entry.body.bytes().filter(|_| bodies);
        let unknown = entry.unknown_members.iter();
        Line {
            sequence,
            at: entry.at,
            agent: entry.agent,
            proven: entry.proven,
            node,
            cluster,
            endpoint: entry.endpoint,
            method: entry.method.to_string(),
            target: self.redact(&entry.target),
            status: entry.status,
            code: entry.code,
            lost: entry.lost,
            latency_us: entry.latency_us,
            body_sha256: entry.body.hash(),
            body: body.map(|body| self.redact(&String::from_utf8_lossy(body))),
            explanation,
            faults: entry.faults,
            flags: entry.flags,
            unknown_members: unknown.map(|path| self.redact(path)).collect(),
        }
    }

    /// Redacts tokens and secrets anywhere in a path, message, name or body.
    fn redact(&self, text: &str) -> String {
        let tokens = redaction::find_unescaped(text, find_tokens);
        self.secrets.redact_with(text, tokens)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use serde_json::json;

    use super::*;

    /// Builds an entry. Agent `a` runs on node `n-a` of cluster `c`.
    pub(crate) fn entry(
        agent: &str,
        endpoint: Endpoint,
        code: Option<ProblemCode>,
        body: &str,
    ) -> Entry {
        Entry {
            at: Timestamp::from_unix_ms(0),
            agent: Some(agent.parse().unwrap()),
            proven: code.is_none(),
            node: Some(Node {
                cluster: "c".parse().unwrap(),
                name: format!("n-{agent}").parse().unwrap(),
            }),
            endpoint: Some(endpoint),
            method: Method::POST,
            target: String::new(),
            status: code.map_or(200, |code| code.status()),
            code,
            lost: false,
            latency_us: 0,
            body: StoredBody::of(Some(endpoint), Some(body.as_bytes())),
            explanation: None,
            faults: Vec::new(),
            flags: Vec::new(),
            unknown_members: Vec::new(),
        }
    }

    fn numbers(page: &Page) -> Vec<u64> {
        page.entries.iter().map(|line| line.sequence).collect()
    }

    fn newest(limit: usize) -> Filter {
        Filter {
            limit,
            ..Filter::default()
        }
    }

    #[test]
    fn evicts_and_counts_oldest_entries() {
        let journal = Journal::new(Capacity {
            entries: 3,
            body_bytes: 100,
        });
        for _ in 0..5 {
            journal.push(entry("a", Endpoint::Sync, None, "{}"));
        }
        let page = journal.page(&newest(10));
        assert_eq!(
            (numbers(&page), page.next, page.dropped),
            (vec![3, 4, 5], 5, 2)
        );

        journal.push(entry("a", Endpoint::Sync, None, &"x".repeat(99)));
        let page = journal.page(&newest(10));
        assert_eq!(
            (numbers(&page), page.dropped),
            (vec![6], 5),
            "the total body size is also bounded"
        );
        journal.push(entry("a", Endpoint::Sync, None, &"x".repeat(1000)));
        assert_eq!(
            numbers(&journal.page(&newest(10))),
            [7],
            "the newest entry is stored regardless of its size"
        );

        journal.clear();
        let page = journal.page(&newest(10));
        assert_eq!((numbers(&page), page.next, page.dropped), (vec![], 7, 0));
        assert_eq!(page.first, 8, "readers can detect the cleared entries");
        journal.push(entry("a", Endpoint::Sync, None, &"x".repeat(100)));
        assert_eq!(
            numbers(&journal.page(&newest(10))),
            [8],
            "clearing also resets the byte count"
        );
    }

    pub(crate) fn matching(json: Value) -> Match {
        serde_json::from_value(json).unwrap()
    }

    #[test]
    fn filter_selects_matching_entries() {
        let journal = Journal::new(Capacity::default());
        let skewed = Some(ProblemCode::ClockSkew);
        let replayed = Some(ProblemCode::Replayed);
        journal.push(entry("a", Endpoint::Enroll, None, "{}"));
        journal.push(entry("a", Endpoint::Sync, skewed, "{}"));
        journal.push(entry("b", Endpoint::Sync, None, "{}"));
        let explanation = Explanation {
            rule: "SIGN-5",
            expected: String::new(),
            came: String::new(),
            signature: None,
        };
        journal.push(Entry {
            explanation: Some(Box::new(explanation)),
            ..entry("b", Endpoint::Sync, replayed, "{}")
        });
        journal.push(Entry {
            flags: vec![Flag::TooOften],
            agent: None,
            node: None,
            endpoint: None,
            ..entry("x", Endpoint::Sync, Some(ProblemCode::NotFound), "{}")
        });

        let rows: &[(Value, &[u64])] = &[
            (json!({}), &[1, 2, 3, 4, 5]),
            (json!({"agent": "a"}), &[1, 2]),
            (json!({"node": "n-b"}), &[3, 4]),
            (json!({"cluster": "c"}), &[1, 2, 3, 4]),
            (json!({"cluster": "other"}), &[]),
            (json!({"endpoint": "sync"}), &[2, 3, 4]),
            (json!({"code": "ok"}), &[1, 3]),
            (json!({"code": "refused"}), &[2, 4, 5]),
            (json!({"code": "replayed"}), &[4]),
            (json!({"status": 409}), &[2]),
            (json!({"rule": "SIGN"}), &[4]),
            (json!({"rule": "SIGN-5", "agent": "b"}), &[4]),
            (json!({"flag": "too_often"}), &[5]),
            (json!({"flag": "no_jitter"}), &[]),
            (json!({"rule": "SIGN-5", "agent": "a"}), &[]),
        ];
        for (filter_json, expected) in rows {
            let filter = Filter {
                matching: matching(filter_json.clone()),
                ..newest(10)
            };
            assert_eq!(numbers(&journal.page(&filter)), *expected, "{filter_json}");
        }

        for (since, limit, expected) in [
            (None, 2, &[4, 5][..]),
            (Some(2), 10, &[3, 4, 5]),
            (Some(2), 1, &[3]),
            (Some(5), 10, &[]),
            (Some(9), 10, &[1, 2, 3, 4, 5]),
        ] {
            let filter = Filter {
                since,
                ..newest(limit)
            };
            assert_eq!(numbers(&journal.page(&filter)), expected, "{filter:?}");
        }
    }

    #[test]
    fn paging_returns_each_entry_once() {
        let journal = Journal::new(Capacity::default());
        for number in 1..=25 {
            let agent = if number % 2 == 0 { "a" } else { "b" };
            journal.push(entry(agent, Endpoint::Sync, None, "{}"));
        }
        let mut filter = Filter {
            matching: matching(json!({"agent": "a"})),
            since: Some(0),
            limit: 5,
            ..Filter::default()
        };
        let mut collected = Vec::new();
        loop {
            let page = journal.page(&filter);
            if page.entries.is_empty() {
                break;
            }
            collected.extend(numbers(&page));
            filter.since = Some(page.next);
        }
        assert_eq!(collected, (1..=12).map(|half| 2 * half).collect::<Vec<_>>());
        assert_eq!(filter.since, Some(25));
    }

    #[test]
    fn redacts_token_and_hashes_original_body() {
        let body = r#"{"protocol":1,"token":"pbxe_secret","node_name":"n"}"#;
        let stored = StoredBody::of(Some(Endpoint::Enroll), Some(body.as_bytes()));
        assert_eq!(stored.hash(), Some(Sha256Hex::of(body.as_bytes())));
        let journal = Journal::new(Capacity::default());
        journal.push(entry("a", Endpoint::Enroll, None, body));
        for malformed in [
            r#"{"token":"pbxe_secret""#,
            r#"["pbxe_secret"]"#,
            r#"{"token":"pbxe_secret","token":"x"}"#,
        ] {
            journal.push(entry("a", Endpoint::Enroll, None, malformed));
        }
        let page = journal.page(&Filter {
            bodies: true,
            ..newest(10)
        });
        assert!(
            page.entries[0].body.as_ref().unwrap().contains("node_name"),
            "{page:?}"
        );
        for line in &page.entries {
            assert!(!format!("{line:?}").contains("secret"), "{line:?}");
        }
        let unrouted = StoredBody::of(None, Some(body.as_bytes()));
        assert_eq!(
            unrouted,
            StoredBody::Withheld {
                hash: Sha256Hex::of(body.as_bytes())
            }
        );
        assert_eq!(StoredBody::of(Some(Endpoint::Sync), None).hash(), None);
    }
}
