//! What came to the agents' address, the newest requests of it, for people and for tests.
//!
//! A ring with two bounds, entries and bytes of bodies; what falls out is counted by its kind, so that nobody takes a
//! journal that forgot for a request that never came. An enrollment's body is kept without its token; a body whose
//! endpoint is not known is not kept at all, because nobody can say what is secret in it.
//!
//! - [`flag`]: what is odd about requests that were taken all the same.
//! - [`matching`]: which requests are meant, in every form in which that is said.
//! - [`verify`]: how many there were, held against how many there should be.
//! - [`wait`]: who waits for one that has not come yet.
//! - [`export`]: all of it as a file, without secrets.

pub mod export;
pub mod flag;
pub mod matching;
pub mod verify;
pub mod wait;

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use http::Method;
use percent_encoding::percent_decode_str;
use portal_core::{Explanation, KnownSecrets};
use protocol::endpoint::Endpoint;
use protocol::hash::Sha256Hex;
use protocol::id::{AgentId, ClusterId, NodeName};
use protocol::problem::ProblemCode;
use protocol::time::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

pub use flag::Flag;
pub use matching::{CodeFilter, Match};

use flag::{Habits, Made};
use verify::Forgotten;
use wait::Waiters;

/// How much a journal keeps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Capacity {
    /// Requests; at least 1.
    pub entries: usize,
    /// Bytes of their bodies together.
    pub body_bytes: usize,
}

impl Capacity {
    /// So many requests, with room for the bodies that agents usually send.
    pub const fn of(entries: usize) -> Self {
        Self {
            entries,
            body_bytes: entries.saturating_mul(2048),
        }
    }
}

impl Default for Capacity {
    fn default() -> Self {
        Self::of(10_000)
    }
}

/// A request that was answered, as it came and as it ended.
#[derive(Debug, Clone)]
pub struct Entry {
    /// When it was decided, by the machine's clock.
    pub at: Timestamp,
    /// The agent that it came from, as far as its headers say.
    pub agent: Option<AgentId>,
    /// Whether that was proved: by its signature, or by its enrollment.
    pub proven: bool,
    /// The node that it came from: that of the agent, or the one that wants to enroll.
    pub node: Option<Node>,
    /// The endpoint, where it had a route.
    pub endpoint: Option<Endpoint>,
    /// The method.
    pub method: Method,
    /// Path and query, cut at 512 bytes.
    pub target: String,
    /// The response status; 0 if a fault closed the connection instead.
    pub status: u16,
    /// The error code.
    pub code: Option<ProblemCode>,
    /// Whether a fault lost or truncated the response.
    pub lost: bool,
    /// From the head's arrival to the answer's hand-over, in microseconds: reading the body, deciding, encoding.
    pub latency_us: u64,
    /// What came with it.
    pub body: Kept,
    /// Which rule a refused request broke, what was expected and what came.
    pub explanation: Option<Box<Explanation>>,
    /// The names of the fault rules that it triggered.
    pub faults: Vec<String>,
    /// Anomalies of an accepted request.
    pub flags: Vec<Flag>,
    /// Paths of unknown body fields.
    pub unknown_members: Vec<String>,
}

/// A node of a cluster, as an enrollment names it.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct Node {
    /// The cluster.
    #[serde(rename = "cluster_id")]
    pub cluster: ClusterId,
    /// The node's name.
    #[serde(rename = "node_name")]
    pub name: NodeName,
}

impl Node {
    /// The node that an enrollment is for, as far as its body can be read.
    pub fn enrolling(body: &[u8]) -> Option<Self> {
        protocol::json::parse(body).ok()
    }

    /// The host that a check-in is of, as far as its body can be read: a site is a cluster of its own.
    pub fn checking_in(body: &[u8]) -> Option<Self> {
        let report: Value = serde_json::from_slice(body).ok()?;
        Some(Self {
            cluster: format!("site_{}", report["siteId"]).parse().ok()?,
            name: report["hostname"].as_str()?.parse().ok()?,
        })
    }
}

/// What is still known of an entry when it is forgotten: what has few values, so that counting it by all of them is
/// bounded, too.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Kind {
    endpoint: Option<Endpoint>,
    status: u16,
    code: Option<ProblemCode>,
    lost: bool,
    rule: Option<&'static str>,
    /// In the order of [`Flag::ALL`].
    flags: [bool; Flag::ALL.len()],
}

impl Entry {
    fn kind(&self) -> Kind {
        Kind {
            endpoint: self.endpoint,
            status: self.status,
            code: self.code,
            lost: self.lost,
            rule: self.explanation.as_ref().map(|why| why.rule),
            flags: Flag::ALL.map(|flag| self.flags.contains(&flag)),
        }
    }
}

/// What is kept of a body.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Kept {
    /// All of it. Its hash is made when somebody asks.
    Whole(Bytes),
    /// All but its secrets.
    Redacted {
        /// The hash of the body as it came.
        hash: Sha256Hex,
        /// What is left.
        body: Bytes,
    },
    /// Nothing, since nobody can say what is secret in it.
    Withheld {
        /// The hash of the body as it came.
        hash: Sha256Hex,
    },
    /// It was not read to its end.
    Unread,
}

impl Kept {
    /// What may be kept of a request's body; none when it was not read to its end.
    pub fn of(endpoint: Option<Endpoint>, body: Option<&[u8]>) -> Self {
        let Some(body) = body else {
            return Self::Unread;
        };
        match endpoint {
            Some(
                Endpoint::Sync
                | Endpoint::Events
                | Endpoint::Manifest
                | Endpoint::RotateKey
                | Endpoint::CheckIn,
            ) => Self::Whole(Bytes::copy_from_slice(body)),
            Some(Endpoint::Enroll) => Self::enrollment(body, Some(body)),
            None => Self::Withheld {
                hash: Sha256Hex::of(body),
            },
        }
    }

    /// An enrollment is stored in canonical form, where the token's field is known, and without the token.
    pub(crate) fn enrollment(wire: &[u8], canonical: Option<&[u8]>) -> Self {
        let hash = Sha256Hex::of(wire);
        match canonical.and_then(without_token) {
            Some(body) => Self::Redacted { hash, body },
            None => Self::Withheld { hash },
        }
    }

    /// The hash of the body as it came.
    pub fn hash(&self) -> Option<Sha256Hex> {
        match self {
            Self::Whole(body) => Some(Sha256Hex::of(body)),
            Self::Redacted { hash, .. } | Self::Withheld { hash } => Some(*hash),
            Self::Unread => None,
        }
    }

    fn bytes(&self) -> Option<&Bytes> {
        match self {
            Self::Whole(body) | Self::Redacted { body, .. } => Some(body),
            Self::Withheld { .. } | Self::Unread => None,
        }
    }

    fn len(&self) -> usize {
        self.bytes().map_or(0, Bytes::len)
    }
}

/// An enrollment's body with its token taken out; none when it is no JSON object, and the token could be anywhere.
fn without_token(body: &[u8]) -> Option<Bytes> {
    let mut object: serde_json::Map<String, Value> = protocol::json::parse(body).ok()?;
    if let Some(token) = object.get_mut("token") {
        *token = REDACTED.into();
    }
    serde_json::to_vec(&object).ok().map(Bytes::from)
}

/// The newest requests.
#[derive(Debug)]
pub struct Journal {
    capacity: Capacity,
    ring: Mutex<Ring>,
    /// Secrets that are taken out of whatever is shown.
    secrets: Arc<KnownSecrets>,
    habits: Mutex<Habits>,
}

#[derive(Debug)]
struct Ring {
    entries: VecDeque<Entry>,
    body_bytes: usize,
    /// The number of the first entry that is still there; numbers begin at 1 and never come twice.
    first: u64,
    /// That of the first one since the start or the last reset.
    begins: u64,
    forgotten: HashMap<Kind, Forgotten>,
    waiters: Waiters,
}

/// A part of the journal.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Filter {
    /// Entries that this takes.
    pub matching: Match,
    /// With a number above this: the `next` of the page before. One that is not reached yet is of the journal before a
    /// restart, and everything is after it.
    pub since: Option<u64>,
    /// At most so many: the oldest of them with `since`, else the newest.
    pub limit: usize,
    /// Include the stored bodies.
    pub bodies: bool,
}

/// Entries, the oldest first.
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
    /// Its number.
    pub sequence: u64,
    /// When it was decided, by the machine's clock.
    pub at: Timestamp,
    /// The claimed agent ID.
    pub agent: Option<AgentId>,
    /// Whether the signature verified.
    pub proven: bool,
    /// The node that it came from, as far as that is known.
    pub node: Option<NodeName>,
    /// The node's cluster.
    pub cluster: Option<ClusterId>,
    /// The endpoint, where it had a route.
    pub endpoint: Option<Endpoint>,
    /// The method.
    pub method: String,
    /// Path and query.
    pub target: String,
    /// The response status; 0 if a fault closed the connection instead.
    pub status: u16,
    /// The error code.
    pub code: Option<ProblemCode>,
    /// Whether a fault lost or truncated the response.
    pub lost: bool,
    /// The processing time in microseconds.
    pub latency_us: u64,
    /// The body's hash.
    pub body_sha256: Option<Sha256Hex>,
    /// The stored body, if requested.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub body: Option<String>,
    /// Why it was rejected.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub explanation: Option<Box<Explanation>>,
    /// The names of the fault rules that it triggered.
    pub faults: Vec<String>,
    /// Anomalies of an accepted request.
    pub flags: Vec<Flag>,
    /// Paths of the first ten unknown body fields.
    pub unknown_members: Vec<String>,
}

/// What is odd about an agent, by the requests of it that the journal still has.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Oddities {
    /// Anomalies of accepted requests.
    pub flags: BTreeSet<Flag>,
    /// Paths of unknown body fields.
    pub unknown_members: BTreeSet<String>,
}

/// How full the journal is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, JsonSchema)]
#[schemars(rename = "JournalFill")]
pub struct Fill {
    /// Stored entries.
    pub entries: u64,
    /// The maximum number of entries; fewer fit if bodies are large.
    pub capacity: u64,
    /// Entries evicted since the start or the last reset.
    pub dropped: u64,
}

impl Journal {
    /// An empty journal.
    pub fn new(capacity: Capacity) -> Self {
        let capacity = Capacity {
            entries: capacity.entries.max(1),
            ..capacity
        };
        Self {
            capacity,
            ring: Mutex::new(Ring::beginning_at(1)),
            secrets: Arc::default(),
            habits: Mutex::new(Habits::at_tempo(1.0)),
        }
    }

    /// The same journal, for agents that live at another tempo than a node's: below 1 they are faster.
    #[must_use]
    pub fn at_tempo(self, tempo: f64) -> Self {
        Self {
            habits: Mutex::new(Habits::at_tempo(tempo)),
            ..self
        }
    }

    /// The same journal; it shows none of these secrets where agents leak them.
    #[must_use]
    pub fn without(self, secrets: &Arc<KnownSecrets>) -> Self {
        Self {
            secrets: Arc::clone(secrets),
            ..self
        }
    }

    /// Adds an entry and tells who waits for it; the oldest make room.
    pub fn push(&self, entry: Entry) {
        let mut ring = self.ring();
        let number = ring.last() + 1;
        ring.waiters.tell(number, &entry);
        ring.body_bytes += entry.body.len();
        ring.entries.push_back(entry);
        while ring.entries.len() > self.capacity.entries
            || (ring.body_bytes > self.capacity.body_bytes && ring.entries.len() > 1)
        {
            ring.forget_oldest();
        }
    }

    /// Forgets everything; numbers go on, so that whoever reads page by page misses nothing. Who waits for an entry is told that
    /// none will come.
    pub fn clear(&self) {
        let mut ring = self.ring();
        *ring = Ring::beginning_at(ring.last() + 1);
        self.habits().clear();
    }

    /// What is odd about how an agent has asked; see [`Habits::judge`].
    pub fn judge(&self, agent: &AgentId, made: Made) -> Vec<Flag> {
        self.habits().judge(agent, made)
    }

    /// How many requests had each flag, since the start or the last reset.
    pub fn flagged(&self) -> BTreeMap<&'static str, u64> {
        let ring = self.ring();
        let there = ring.entries.iter().map(|entry| (entry.kind(), 1));
        let forgotten = ring.forgotten.iter();
        let kinds = there.chain(forgotten.map(|(kind, gone)| (*kind, gone.count)));
        let mut flagged = BTreeMap::new();
        for (kind, count) in kinds {
            for flag in Flag::ALL {
                let count = if kind.flags[flag as usize] { count } else { 0 };
                *flagged.entry(flag.as_str()).or_default() += count;
            }
        }
        flagged
    }

    /// What was odd about an agent's requests, as far as they are still there.
    pub fn oddities(&self, agent: &AgentId) -> Oddities {
        let ring = self.ring();
        let is_its = |entry: &&Entry| entry.proven && entry.agent.as_ref() == Some(agent);
        let mut odd = Oddities::default();
        for entry in ring.entries.iter().filter(is_its) {
            odd.flags.extend(&entry.flags);
            let unknown = entry.unknown_members.iter();
            odd.unknown_members
                .extend(unknown.map(|path| self.shown(path)));
        }
        odd
    }

    fn habits(&self) -> MutexGuard<'_, Habits> {
        self.habits.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// How full it is.
    pub fn fill(&self) -> Fill {
        let ring = self.ring();
        Fill {
            entries: ring.entries.len() as u64,
            capacity: self.capacity.entries as u64,
            dropped: ring.first - ring.begins,
        }
    }

    /// The entries that a filter lets through.
    pub fn page(&self, filter: &Filter) -> Page {
        let ring = self.ring();
        let asked = ring.after(filter.since.unwrap_or(0));
        let asked = asked.filter(|(_, entry)| filter.matching.takes(entry));
        let numbered = |(number, entry): (u64, &Entry)| (number, entry.clone());
        let found: Vec<(u64, Entry)> = match filter.since {
            Some(_) => asked.take(filter.limit).map(numbered).collect(),
            None => {
                let mut newest: Vec<_> = asked.rev().take(filter.limit).map(numbered).collect();
                newest.reverse();
                newest
            }
        };
        // A page that is full may have left something behind its last entry; another one has seen everything.
        let next = match found.last() {
            Some((number, _)) if filter.since.is_some() && found.len() == filter.limit => *number,
            _ => ring.last(),
        };
        let (first, dropped) = (ring.first, ring.first - ring.begins);
        // Hashing takes time: no request should wait for it.
        drop(ring);
        let entries = found
            .into_iter()
            .map(|(number, entry)| self.line(number, entry, filter.bodies))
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
    fn beginning_at(number: u64) -> Self {
        Self {
            entries: VecDeque::new(),
            body_bytes: 0,
            first: number,
            begins: number,
            forgotten: HashMap::new(),
            waiters: Waiters::default(),
        }
    }

    /// The number of the last entry; 0 before the first.
    fn last(&self) -> u64 {
        self.first + self.entries.len() as u64 - 1
    }

    /// The entries with a number above `since`, with their numbers; see [`Filter::since`].
    fn after(&self, since: u64) -> impl DoubleEndedIterator<Item = (u64, &Entry)> {
        let seen = if since > self.last() { 0 } else { since };
        let skipped = (seen + 1).saturating_sub(self.first);
        let numbered = move |(at, entry)| (self.first + skipped + at as u64, entry);
        // What is skipped is not longer than the entries, whose number is a `usize`.
        self.entries
            .range(skipped as usize..)
            .enumerate()
            .map(numbered)
    }

    fn forget_oldest(&mut self) {
        if let Some(entry) = self.entries.pop_front() {
            self.body_bytes -= entry.body.len();
            let gone = Forgotten::one(self.first, entry.at);
            let before = self.forgotten.entry(entry.kind());
            before
                .and_modify(|before| *before = before.and(gone))
                .or_insert(gone);
            self.first += 1;
        }
    }
}

/// What stands where something is left out.
const REDACTED: &str = "(redacted)";

/// How the portal's enrollment tokens begin.
const TOKEN: &str = "pbxe_";

/// Takes out enrollment tokens, made here or elsewhere.
fn without_tokens(text: &str) -> String {
    let mut parts = text.split(TOKEN);
    let mut left = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        left.push_str(REDACTED);
        left.push_str(part.trim_start_matches(|c: char| c.is_ascii_alphanumeric()));
    }
    left
}

impl Journal {
    /// An entry as it is shown.
    fn line(&self, sequence: u64, entry: Entry, bodies: bool) -> Line {
        let explanation = entry.explanation.map(|mut why| {
            why.came = self.shown(&why.came);
            // What was to be signed has the path in it.
            (why.signature).take_if(|signed| self.shown(&signed.canonical) != signed.canonical);
            why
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
            target: self.shown(&entry.target),
            status: entry.status,
            code: entry.code,
            lost: entry.lost,
            latency_us: entry.latency_us,
            body_sha256: entry.body.hash(),
            body: body.map(|body| self.shown_body(body)),
            explanation,
            faults: entry.faults,
            flags: entry.flags,
            unknown_members: unknown.map(|path| self.shown(path)).collect(),
        }
    }

    /// A text without tokens and secrets, wherever they stand in it: in a path, in a message, in a name.
    fn shown(&self, text: &str) -> String {
        let without = |text: &str| self.secrets.redact(&without_tokens(text));
        // In a path `%70` is a `p`.
        let decoded = percent_decode_str(text).decode_utf8_lossy();
        match without(&decoded) {
            left if left != *decoded => left,
            _ => without(text),
        }
    }

    /// The same for a body, whose JSON can write a `p` as `\u0070`.
    fn shown_body(&self, body: &[u8]) -> String {
        let text = String::from_utf8_lossy(body);
        let plain = serde_json::from_str(&text).map(|json: Value| json.to_string());
        let left = plain.map(|plain| (self.shown(&plain), plain));
        match left {
            Ok((left, plain)) if left != plain => left,
            _ => self.shown(&text),
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use serde_json::json;

    use super::*;

    /// A request of agent `a` on node `n-a` of cluster `c`.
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
            body: Kept::of(Some(endpoint), Some(body.as_bytes())),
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
    fn the_oldest_make_room_and_are_counted() {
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
            "bytes are a bound too"
        );
        journal.push(entry("a", Endpoint::Sync, None, &"x".repeat(1000)));
        assert_eq!(
            numbers(&journal.page(&newest(10))),
            [7],
            "the newest stays, however large"
        );

        journal.clear();
        let page = journal.page(&newest(10));
        assert_eq!((numbers(&page), page.next, page.dropped), (vec![], 7, 0));
        assert_eq!(page.first, 8, "whoever had read less has missed it all");
        journal.push(entry("a", Endpoint::Sync, None, &"x".repeat(100)));
        assert_eq!(
            numbers(&journal.page(&newest(10))),
            [8],
            "the bytes were forgotten too"
        );
    }

    /// A match as its JSON says.
    pub(crate) fn matching(json: Value) -> Match {
        serde_json::from_value(json).unwrap()
    }

    #[test]
    fn a_filter_takes_what_it_names() {
        let journal = Journal::new(Capacity::default());
        let (skewed, replayed) = (Some(ProblemCode::ClockSkew), Some(ProblemCode::Replayed));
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
        for (said, found) in rows {
            let filter = Filter {
                matching: matching(said.clone()),
                ..newest(10)
            };
            assert_eq!(numbers(&journal.page(&filter)), *found, "{said}");
        }
        for (since, limit, found) in [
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
            assert_eq!(numbers(&journal.page(&filter)), found, "{filter:?}");
        }
    }

    #[test]
    fn whoever_follows_by_next_misses_nothing_and_sees_nothing_twice() {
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
        let mut seen = Vec::new();
        loop {
            let page = journal.page(&filter);
            if page.entries.is_empty() {
                break;
            }
            seen.extend(numbers(&page));
            filter.since = Some(page.next);
        }
        assert_eq!(seen, (1..=12).map(|half| 2 * half).collect::<Vec<_>>());
        assert_eq!(filter.since, Some(25));
    }

    #[test]
    fn no_token_stays_and_the_hash_is_of_what_came() {
        let body = r#"{"protocol":1,"token":"pbxe_secret","node_name":"n"}"#;
        let kept = Kept::of(Some(Endpoint::Enroll), Some(body.as_bytes()));
        assert_eq!(kept.hash(), Some(Sha256Hex::of(body.as_bytes())));
        let journal = Journal::new(Capacity::default());
        journal.push(entry("a", Endpoint::Enroll, None, body));
        for broken in [
            r#"{"token":"pbxe_secret""#,
            r#"["pbxe_secret"]"#,
            r#"{"token":"pbxe_secret","token":"x"}"#,
        ] {
            journal.push(entry("a", Endpoint::Enroll, None, broken));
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
        let nowhere = Kept::of(None, Some(body.as_bytes()));
        assert_eq!(
            nowhere,
            Kept::Withheld {
                hash: Sha256Hex::of(body.as_bytes())
            }
        );
        assert_eq!(Kept::of(Some(Endpoint::Sync), None).hash(), None);
    }
}
