//! Stores the history of every agent in at most 1 KiB, and in about 100 bytes for a steady one.
//!
//! A history is a byte string of variable-length entries. Texts that agents have in common are
//! stored once, in a table of fixed size. An event or a short cycle of events that repeats only
//! increments counts, so the cause of a failure is not pushed out.
//!
//! A full history merges equal entries, then drops routine ones, then those in the middle, and
//! changes of version, clock or keys last. Texts are cut after 200 bytes, secrets are redacted and
//! control characters are escaped.

use std::collections::HashMap;
use std::sync::Arc;

use protocol::endpoint::Endpoint;
use protocol::id::AgentVersion;

use crate::base::micros::Micros;
use crate::base::text::truncate;
use crate::recording::population::history::{HistoryEvent, HistoryEventKind};
use protocol::label::Label as _;
use protocol::outcome::Outcome;

/// The size of one agent's entries. The rest of its 1 KiB is left for fixed fields.
const BYTES_MAX: usize = 960;
/// The size to which a full history is reduced, so that this is rarely needed.
const BYTES_AFTER_SHRINKING: usize = 768;
const TEXT_BYTES_MAX: usize = 200;
const SHARED_TEXTS_MAX: usize = 128;
/// The number of entries in the longest cycle that is collapsed.
const CYCLE_MAX: usize = 8;
/// The number of latest entries that a new one can form a repeated cycle with.
const TAIL_ENTRIES: usize = 2 * CYCLE_MAX - 1;
/// The number of latest entries that shrinking leaves as they are, if it can.
const RECENT: usize = 8;
/// A successful request that takes this long is a problem, and is not counted with the fast ones.
const SLOW: Micros = Micros::from_seconds(1);

const KINDS: [HistoryEventKind; 3] = [
    HistoryEventKind::Routine,
    HistoryEventKind::State,
    HistoryEventKind::Problem,
];

/// Encoded in place of an index into [`KINDS`].
const MILESTONE: usize = KINDS.len();

// An entry starts with a header. From its lowest bits up, that has the kind, the form of the text,
// and the text's index or length.
const KIND_MASK: usize = 0b11;
const FORM_SHIFT: u32 = 2;
const FORM_MASK: usize = 0b11;
const NUMBER_SHIFT: u32 = 4;
const FORM_REQUEST: usize = 0;
const FORM_SHARED: usize = 1;
const FORM_INLINE: usize = 2;

/// The histories of a collector's agents, by index. An agent that is not registered has no history,
/// and its events are ignored: the copy of a collector for an interim evaluation has the agents
/// without their histories.
#[derive(Debug, Clone, Default)]
pub struct Histories {
    agents: Vec<History>,
    texts: Vec<Arc<str>>,
    text_numbers: HashMap<Arc<str>, usize>,
    versions: Vec<AgentVersion>,
    /// A reused buffer for encoding.
    scratch: Vec<u8>,
}

#[derive(Debug, Clone, Default)]
struct History {
    bytes: Box<[u8]>,
    /// The offset of the last [`TAIL_ENTRIES`].
    tail: u16,
    /// The index of the version that the agent last reported, plus one.
    version: u16,
    omitted: u32,
    repeats: Repeats,
}

/// The repeats of a routine request in the last entry that are not encoded yet. Counting one does
/// not touch the entries.
#[derive(Debug, Clone, Copy, Default)]
struct Repeats {
    /// See [`Text::Request`]. `None` if the last entry is not a routine request.
    request: Option<u16>,
    count: u16,
    longest: u16,
    last: u64,
}

/// An event with a description that is free of secrets.
#[derive(Debug, Clone, Copy)]
pub struct Event<'a> {
    pub at: Micros,
    pub kind: HistoryEventKind,
    pub text: &'a str,
    /// Zero if no duration applies.
    pub duration: Micros,
    /// Whether other agents are likely to have the same text.
    pub is_common: bool,
    /// See [`HistoryEvent::milestone`]. Its kind is `State`.
    pub is_milestone: bool,
}

/// An agent's wait after a failed request.
#[derive(Debug, Clone, Copy)]
pub enum Wait {
    Backoff(Micros),
    RetryAfter(Micros),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Text<'a> {
    /// An endpoint and an outcome, as one index.
    Request(usize),
    /// An index into the table of texts.
    Shared(usize),
    Inline(&'a [u8]),
}

/// A decoded entry. Times are in milliseconds.
#[derive(Debug, Clone, Copy)]
struct Entry<'a> {
    kind: HistoryEventKind,
    text: Text<'a>,
    first: u64,
    last: u64,
    count: u64,
    longest: u64,
    backoff: u64,
    retry_after: u64,
    is_milestone: bool,
}

impl Histories {
    pub fn register(&mut self) {
        self.agents.push(History::default());
    }

    /// Records a request that has no error details. A repeat of the last entry neither formats nor
    /// allocates.
    pub fn request(
        &mut self,
        index: usize,
        at: Micros,
        (endpoint, outcome): (Endpoint, Outcome),
        duration: Micros,
    ) {
        let kind = if outcome.is_success() && duration < SLOW {
            HistoryEventKind::Routine
        } else {
            HistoryEventKind::Problem
        };
        let text = Text::Request(outcome.index() * Endpoint::all().len() + endpoint.index());
        self.push(index, Entry::new(at, kind, text, duration));
    }

    /// Whether a text is in the table, and so has been redacted before.
    pub fn is_shared(&self, text: &str) -> bool {
        self.text_numbers.contains_key(text)
    }

    pub fn event(&mut self, index: usize, event: Event<'_>) {
        let text: &str = &truncate(event.text, TEXT_BYTES_MAX);
        let text = match self.text_numbers.get(text) {
            Some(number) => Text::Shared(*number),
            None if event.is_common && self.texts.len() < SHARED_TEXTS_MAX => {
                let text = Arc::<str>::from(text);
                let number = self.texts.len();
                self.texts.push(Arc::clone(&text));
                self.text_numbers.insert(text, number);
                Text::Shared(number)
            }
            None => Text::Inline(text.as_bytes()),
        };
        self.push(
            index,
            Entry {
                is_milestone: event.is_milestone,
                ..Entry::new(event.at, event.kind, text, event.duration)
            },
        );
    }

    /// Adds a wait to the request that failed at `failed_at`. Returns `false` if the history has no
    /// such request.
    pub fn add_wait(&mut self, index: usize, failed_at: Micros, wait: Wait) -> bool {
        let Some(history) = self.agents.get_mut(index) else {
            return false;
        };
        let bytes = history.bytes.clone();
        let mut entries: Vec<_> = decode(&bytes).collect();
        // The agent's warnings about a response have its time, but no duration.
        let Some(failure) = entries.iter_mut().rfind(|entry| {
            entry.kind == HistoryEventKind::Problem
                && entry.last == failed_at.0 / 1_000
                && entry.longest > 0
        }) else {
            return false;
        };
        let (longest, duration) = match wait {
            Wait::Backoff(duration) => (&mut failure.backoff, duration),
            Wait::RetryAfter(duration) => (&mut failure.retry_after, duration),
        };
        *longest = duration.0.div_ceil(1_000).max(*longest);
        history.store(entries, &mut self.scratch);
        true
    }

    fn push(&mut self, index: usize, entry: Entry<'_>) {
        if let Some(history) = self.agents.get_mut(index) {
            history.push(entry, &mut self.scratch);
        }
    }

    /// The version that the agent last reported.
    pub fn version(&self, index: usize) -> Option<&AgentVersion> {
        let number = self.agents.get(index)?.version.checked_sub(1)?;
        self.versions.get(usize::from(number))
    }

    pub fn set_version(&mut self, index: usize, version: &AgentVersion) {
        let known = self.versions.iter().position(|it| it == version);
        let number = known.unwrap_or_else(|| {
            self.versions.push(version.clone());
            self.versions.len() - 1
        });
        if let Some(history) = self.agents.get_mut(index) {
            history.version = u16::try_from(number + 1).unwrap_or(0);
        }
    }

    pub fn is_empty(&self) -> bool {
        self.agents.is_empty()
    }

    /// The agent's events, and the number of omitted ones.
    pub fn events(&self, index: usize) -> Option<(Vec<HistoryEvent>, u64)> {
        let mut history = self.agents.get(index)?.clone();
        history.encode_repeats(&mut Vec::new());
        let events = decode(&history.bytes).map(|entry| {
            let text = match entry.text {
                Text::Request(number) => {
                    let endpoints = Endpoint::all();
                    let outcome = Outcome::ALL[number / endpoints.len()];
                    format!("{}: {outcome}", endpoints[number % endpoints.len()])
                }
                Text::Shared(number) => self.texts[number].to_string(),
                Text::Inline(bytes) => String::from_utf8_lossy(bytes).into_owned(),
            };
            let mut event = HistoryEvent::new(Micros::from_ms(entry.first), entry.kind, text);
            event.until = Micros::from_ms(entry.last);
            event.count = entry.count;
            let duration = |ms| (ms > 0).then(|| Micros::from_ms(ms));
            event.longest = duration(entry.longest);
            event.backoff = duration(entry.backoff);
            event.retry_after = duration(entry.retry_after);
            event.milestone = entry.is_milestone;
            event
        });
        Some((events.collect(), history.omitted.into()))
    }
}

impl History {
    fn push(&mut self, new: Entry<'_>, scratch: &mut Vec<u8>) {
        let request = match (new.kind, new.text) {
            (HistoryEventKind::Routine, Text::Request(number)) => u16::try_from(number).ok(),
            _ => None,
        };
        let repeats = &mut self.repeats;
        if request.is_some()
            && repeats.request == request
            && let Some(count) = repeats.count.checked_add(1)
            && let Ok(longest) = u16::try_from(new.longest)
        {
            repeats.count = count;
            repeats.last = repeats.last.max(new.last);
            repeats.longest = repeats.longest.max(longest);
            return;
        }
        self.encode_repeats(scratch);
        self.append(new, scratch);
        self.repeats.request = request;
    }

    fn encode_repeats(&mut self, scratch: &mut Vec<u8>) {
        let repeats = std::mem::take(&mut self.repeats);
        if let Some(request) = repeats.request.filter(|_| repeats.count > 0) {
            let entry = Entry {
                count: repeats.count.into(),
                ..Entry::new(
                    Micros::from_ms(repeats.last),
                    HistoryEventKind::Routine,
                    Text::Request(request.into()),
                    Micros::from_ms(repeats.longest.into()),
                )
            };
            self.append(entry, scratch);
        }
    }

    /// Usually only the tail has to be decoded and encoded again.
    fn append(&mut self, new: Entry<'_>, scratch: &mut Vec<u8>) {
        let bytes = std::mem::take(&mut self.bytes);
        let (older, tail) = bytes.split_at(self.tail.into());
        let mut entries = Vec::with_capacity(TAIL_ENTRIES + 1);
        entries.extend(decode(tail));
        let tail_entries = entries.len();
        entries.push(new);
        collapse_cycle(&mut entries);

        if entries.len() >= tail_entries {
            let tail = encode(older, &entries, scratch);
            if scratch.len() <= BYTES_MAX {
                return self.replace(scratch, tail);
            }
        }
        let mut entries: Vec<_> = decode(older).chain(entries).collect();
        while collapse_cycle(&mut entries) {}
        self.store(entries, scratch);
    }

    fn store(&mut self, mut entries: Vec<Entry<'_>>, scratch: &mut Vec<u8>) {
        let mut tail = encode(&[], &entries, scratch);
        if scratch.len() > BYTES_MAX {
            while scratch.len() > BYTES_AFTER_SHRINKING {
                let dropped = u32::try_from(shrink(&mut entries)).unwrap_or(u32::MAX);
                self.omitted = self.omitted.saturating_add(dropped);
                tail = encode(&[], &entries, scratch);
            }
        }
        self.replace(scratch, tail);
    }

    fn replace(&mut self, bytes: &[u8], tail: usize) {
        self.bytes = bytes.into();
        self.tail = tail as u16;
    }
}

/// Merges the last entries into those before them, if they repeat them. A cycle with a change of
/// state stays as it is, so that two outages remain distinct.
fn collapse_cycle(entries: &mut Vec<Entry<'_>>) -> bool {
    for period in 1..=CYCLE_MAX.min(entries.len() / 2) {
        let start = entries.len() - period;
        let (earlier, repeat) = entries[start - period..].split_at_mut(period);
        let repeats = |(one, other): (&Entry<'_>, &Entry<'_>)| {
            one.is_like(other) && one.kind != HistoryEventKind::State
        };
        if earlier.iter().zip(repeat.iter()).all(repeats) {
            for (one, other) in earlier.iter_mut().zip(repeat.iter()) {
                one.absorb(other);
            }
            entries.truncate(start);
            return true;
        }
    }
    false
}

/// Removes one entry, and returns the number of events that are lost. It prefers to count an old
/// entry with an equal one, then to drop the oldest routine entry, and then the one in the middle.
/// The first problem, the last event and the milestones go last.
fn shrink(entries: &mut Vec<Entry<'_>>) -> u64 {
    let old = &entries[..entries.len().saturating_sub(RECENT)];
    let duplicate = old.iter().enumerate().find_map(|(index, entry)| {
        Some((old[..index].iter().position(|it| it.is_like(entry))?, index))
    });
    let routine = old
        .iter()
        .position(|it| it.kind == HistoryEventKind::Routine);
    if let Some((first, second)) = duplicate {
        let removed = entries.remove(second);
        entries[first].absorb(&removed);
        return 0;
    }
    let mut problems = entries
        .iter()
        .map(|it| it.kind == HistoryEventKind::Problem);
    let first_problem = problems.position(|is_problem| is_problem);
    let middle = (0..entries.len()).min_by_key(|&index| {
        let is_end = Some(index) == first_problem || index + 1 == entries.len();
        (
            is_end,
            entries[index].is_milestone,
            index.abs_diff(entries.len() / 2),
        )
    });
    entries.remove(routine.or(middle).unwrap_or(0)).count
}

impl<'a> Entry<'a> {
    fn new(at: Micros, kind: HistoryEventKind, text: Text<'a>, duration: Micros) -> Self {
        Self {
            kind,
            text,
            first: at.0 / 1_000,
            last: at.0 / 1_000,
            count: 1,
            longest: duration.0.div_ceil(1_000),
            backoff: 0,
            retry_after: 0,
            is_milestone: false,
        }
    }

    fn is_like(&self, other: &Entry<'_>) -> bool {
        self.kind == other.kind && self.text == other.text
    }

    fn absorb(&mut self, other: &Entry<'_>) {
        self.first = self.first.min(other.first);
        self.last = self.last.max(other.last);
        self.count += other.count;
        self.longest = self.longest.max(other.longest);
        self.backoff = self.backoff.max(other.backoff);
        self.retry_after = self.retry_after.max(other.retry_after);
    }

    fn encode(&self, out: &mut Vec<u8>) {
        let (form, number, inline) = match self.text {
            Text::Request(number) => (FORM_REQUEST, number, &[][..]),
            Text::Shared(number) => (FORM_SHARED, number, &[][..]),
            Text::Inline(bytes) => (FORM_INLINE, bytes.len(), bytes),
        };
        let kind = if self.is_milestone {
            MILESTONE
        } else {
            KINDS.iter().position(|it| *it == self.kind).unwrap_or(0)
        };
        let header = (number << NUMBER_SHIFT) | (form << FORM_SHIFT) | kind;
        write_number(out, header as u64);
        out.extend_from_slice(inline);
        for number in [self.first, self.longest, self.count] {
            write_number(out, number);
        }
        if self.count > 1 {
            write_number(out, self.last - self.first);
        }
        if KINDS.get(kind) == Some(&HistoryEventKind::Problem) {
            write_number(out, self.backoff);
            write_number(out, self.retry_after);
        }
    }
}

/// Replaces the content of `out` with `older` and the entries. Returns the offset of the last
/// [`TAIL_ENTRIES`] of them.
fn encode(older: &[u8], entries: &[Entry<'_>], out: &mut Vec<u8>) -> usize {
    out.clear();
    out.extend_from_slice(older);
    let (head, tail) = entries.split_at(entries.len().saturating_sub(TAIL_ENTRIES));
    head.iter().for_each(|entry| entry.encode(out));
    let offset = out.len();
    tail.iter().for_each(|entry| entry.encode(out));
    offset
}

fn decode(mut bytes: &[u8]) -> impl Iterator<Item = Entry<'_>> {
    std::iter::from_fn(move || {
        let header = read_number(&mut bytes)? as usize;
        let text = match ((header >> FORM_SHIFT) & FORM_MASK, header >> NUMBER_SHIFT) {
            (FORM_REQUEST, number) => Text::Request(number),
            (FORM_SHARED, number) => Text::Shared(number),
            (_, length) => {
                let (text, rest) = bytes.split_at_checked(length)?;
                bytes = rest;
                Text::Inline(text)
            }
        };
        let first = read_number(&mut bytes)?;
        let longest = read_number(&mut bytes)?;
        let count = read_number(&mut bytes)?;
        let span = match count {
            1 => 0,
            _ => read_number(&mut bytes)?,
        };
        let kind = *KINDS
            .get(header & KIND_MASK)
            .unwrap_or(&HistoryEventKind::State);
        let mut read_wait = || match kind {
            HistoryEventKind::Problem => read_number(&mut bytes),
            _ => Some(0),
        };
        Some(Entry {
            kind,
            text,
            first,
            last: first + span,
            count,
            longest,
            backoff: read_wait()?,
            retry_after: read_wait()?,
            is_milestone: header & KIND_MASK == MILESTONE,
        })
    })
}

/// Appends a number in LEB128.
fn write_number(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

fn read_number(bytes: &mut &[u8]) -> Option<u64> {
    let length = bytes.iter().position(|byte| *byte < 0x80)? + 1;
    let (digits, rest) = bytes.split_at(length);
    *bytes = rest;
    Some(
        digits
            .iter()
            .rev()
            .fold(0, |number, byte| (number << 7) | u64::from(byte & 0x7f)),
    )
}

#[cfg(test)]
mod tests {
    use super::HistoryEventKind::{Problem, Routine, State};
    use super::*;

    /// One agent, with one event every second.
    struct Agent(Histories, u64);

    impl Agent {
        fn new() -> Self {
            let mut histories = Histories::default();
            histories.register();
            Self(histories, 0)
        }

        fn sync(&mut self, ms: u64) {
            self.1 += 1;
            let at = Micros::from_seconds(self.1);
            let request = (Endpoint::Sync, Outcome::Ok);
            self.0.request(0, at, request, Micros::from_ms(ms));
        }

        fn event(&mut self, kind: HistoryEventKind, text: &str) {
            self.1 += 1;
            let event = Event {
                at: Micros::from_seconds(self.1),
                kind,
                text,
                duration: Micros::ZERO,
                is_common: true,
                is_milestone: text.starts_with("runs agent"),
            };
            self.0.event(0, event);
            assert!(self.bytes() <= 1_000, "{} bytes", self.bytes());
        }

        fn bytes(&self) -> usize {
            size_of::<History>() + self.0.agents[0].bytes.len()
        }

        fn lines(&self) -> Vec<String> {
            let (events, _) = self.0.events(0).unwrap();
            events.iter().map(ToString::to_string).collect()
        }

        /// The number of events, including omitted ones.
        fn count(&self) -> u64 {
            let (events, omitted) = self.0.events(0).unwrap();
            events.iter().map(|it| it.count).sum::<u64>() + omitted
        }
    }

    #[test]
    fn steady_agent_needs_about_100_bytes() {
        let mut agent = Agent::new();
        for step in 0..10 {
            agent.event(Routine, &format!("startup step {step}"));
        }
        (0..100_000).for_each(|_| agent.sync(40));
        assert!(agent.bytes() <= 112, "{} bytes", agent.bytes());
        assert_eq!(agent.count(), 100_010);
    }

    #[test]
    fn repeats_collapse_but_outages_and_slow_requests_stay_distinct() {
        let mut agent = Agent::new();
        for _ in 0..2 {
            for _ in 0..3 {
                agent.event(Problem, "failed");
                agent.event(Problem, "backing off");
            }
            agent.event(State, "healthy");
            (0..3).for_each(|ms| agent.sync(40 + ms));
        }
        agent.sync(2_000);
        assert_eq!(
            agent.lines(),
            [
                "failed (3 times until 5.0 s)",
                "backing off (3 times until 6.0 s)",
                "healthy",
                "sync: ok (3 times until 10.0 s, longest 42 ms)",
                "failed (3 times until 15.0 s)",
                "backing off (3 times until 16.0 s)",
                "healthy",
                "sync: ok (3 times until 20.0 s, longest 42 ms)",
                "sync: ok (2 s)",
            ]
        );
    }

    #[test]
    fn longest_cycle_collapses_after_many_other_events() {
        let mut agent = Agent::new();
        for step in 0..40 {
            agent.event(Routine, &format!("startup step {step}"));
        }
        for step in (0..CYCLE_MAX).cycle().take(5 * CYCLE_MAX) {
            agent.event(Routine, &format!("cycle step {step}"));
        }
        let (events, omitted) = agent.0.events(0).unwrap();
        let counts: Vec<u64> = events.iter().map(|it| it.count).collect();
        assert_eq!(counts, [&[1; 40][..], &[5; CYCLE_MAX]].concat());
        assert_eq!(omitted, 0);
    }

    #[test]
    fn flapping_does_not_push_out_the_cause() {
        let mut agent = Agent::new();
        for round in 0..1_000 {
            if round == 500 {
                agent.event(Problem, "the cause");
            }
            agent.event(Problem, "failed");
            agent.event(State, "healthy");
            agent.sync(40);
        }
        assert!(agent.lines().contains(&"the cause".to_owned()));
        assert_eq!((agent.count(), agent.0.agents[0].omitted), (3_001, 0));
    }

    #[test]
    fn long_distinct_texts_stay_within_1_kib() {
        let mut agent = Agent::new();
        agent.event(Problem, "the cause");
        for number in 0..2_000 {
            let text = format!("{number} {}", "é".repeat(number % 300));
            agent.event(KINDS[number % 3], &text);
        }
        let lines = agent.lines();
        assert_eq!(lines[0], "the cause");
        assert!(lines.last().unwrap().starts_with("1999 é"));
        assert_eq!(agent.count(), 2_001);
        assert_eq!(agent.0.texts.len(), SHARED_TEXTS_MAX);
    }

    #[test]
    fn failures_do_not_push_out_milestones() {
        let mut agent = Agent::new();
        for number in 0..1_000 {
            agent.event(Problem, &format!("{number} {}", "x".repeat(150)));
            if number % 100 == 50 {
                agent.event(State, &format!("runs agent 1.{number}.0"));
            }
        }
        let (events, _) = agent.0.events(0).unwrap();
        assert_eq!(events.iter().filter(|it| it.milestone).count(), 10);
    }
}
