//! The digest of a run's trace: XXH3, 128 bits, over everything that went through the machines, in its order. It tells
//! runs apart that nobody forges, so it need not be hard to forge.
//!
//! Two runs with one digest were the same run. What the agents learn and want counts, by value; how it travelled does not,
//! so a run has the same digest over every wire that carries the same.

use std::fmt::{Debug, Display, Formatter};
use std::hash::{Hash, Hasher};

use agent_core::machine::{Action, Call, Input, Ticket, Unreachable, Wake};
use agent_core::pbx::Agent;
use agent_core::pbx::durable::Durable;
use agent_core::time::Now;
use protocol::json::RawJson;
use protocol::pbx::call::{ErrorResponse, Reply, Request, ResponseBody};
use protocol::pbx::sync::SyncResponse;
use twox_hash::XxHash3_128;

use super::wire::Content;

/// The digest of a trace, or of its beginning.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Digest(u128);

impl Digest {
    /// The digest of a run that was made in parts, of theirs in their order.
    pub fn of_parts(parts: impl IntoIterator<Item = Self>) -> Self {
        let mut hash = XxHash3_128::new();
        for part in parts {
            hash.write(&part.0.to_le_bytes());
        }
        Self(hash.finish_128())
    }
}

impl Display for Digest {
    fn fmt(&self, formatter: &mut Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "{:032x}", self.0)
    }
}

/// The digest so far.
#[derive(Clone, Default)]
pub(super) struct TraceDigest {
    hash: XxHash3_128,
    pending: Pending,
    /// The document that each agent got last, with its hash: most answers bring the same one again.
    documents: Vec<Option<(RawJson, u128)>>,
}

impl Debug for TraceDigest {
    fn fmt(&self, formatter: &mut Formatter<'_>) -> std::fmt::Result {
        formatter
            .debug_tuple("TraceDigest")
            .field(&self.value())
            .finish()
    }
}

/// What is not hashed yet.
#[derive(Debug, Clone, Default)]
struct Pending(Vec<u8>);

/// What went through a machine.
#[derive(Debug, Clone, Copy)]
#[repr(u8)]
enum Kind {
    Boot,
    Tick,
    Observed,
    Synced,
    Refused,
    Replied,
    Stored,
    Opened,
    Progress,
    Performed,
    Probed,
    Leased,
    Observe,
    Call,
    Store,
    Open,
    Perform,
    Probe,
    Lease,
    Exit,
    Note,
    Wake,
}

/// The member at whose machine it was, and when.
type Place = (usize, Now);

impl TraceDigest {
    /// Of everything so far.
    pub(super) fn value(&self) -> Digest {
        let mut whole = self.hash.clone();
        whole.write(&self.pending.0);
        Digest(whole.finish_128())
    }

    pub(super) fn boot(&mut self, member: usize, now: Now, durable: &Durable) {
        self.add(Kind::Boot, (member, now), durable);
    }

    pub(super) fn input(&mut self, member: usize, now: Now, input: &Input<Agent>) {
        let place = (member, now);
        match input {
            Input::Tick => self.add(Kind::Tick, place, ()),
            Input::Observed(ticket, seen) => self.add(Kind::Observed, place, (ticket, seen)),
            Input::Reply(ticket, reply) => self.reply(place, *ticket, reply),
            Input::Stored(ticket, result) => self.add(Kind::Stored, place, (ticket, result)),
            Input::Opened(ticket, result) => self.add(Kind::Opened, place, (ticket, result)),
            Input::Progress(ticket, lines) => self.add(Kind::Progress, place, (ticket, lines)),
            Input::Performed(ticket, result) => self.add(Kind::Performed, place, (ticket, result)),
            Input::Probed(ticket, evidence) => self.add(Kind::Probed, place, (ticket, evidence)),
            Input::Leased(ticket, reply) => self.add(Kind::Leased, place, (ticket, reply)),
        }
    }

    fn reply(&mut self, place: Place, ticket: Ticket, reply: &Result<Reply, Unreachable>) {
        match reply {
            Ok(Reply::Done(ResponseBody::Sync(answer))) => {
                let SyncResponse {
                    portal_time,
                    desired,
                    operation,
                } = &**answer;
                let (member, _) = place;
                let document = desired.as_ref().map(|raw| self.document(member, raw));
                let answer = (ticket, portal_time, document, operation);
                self.add(Kind::Synced, place, answer);
            }
            Ok(Reply::Refused(refusal)) => {
                // What a refusal says to people may name what only one wire has.
                let refusal = ErrorResponse {
                    detail: None,
                    ..refusal.clone()
                };
                self.add(Kind::Refused, place, (ticket, refusal));
            }
            _ => self.add(Kind::Replied, place, (ticket, reply)),
        }
    }

    /// A call, whose request is `content`.
    pub(super) fn call(
        &mut self,
        member: usize,
        now: Now,
        ticket: Ticket,
        call: &Call<Request>,
        content: Content,
    ) {
        let call = (ticket, content, &call.stamp, call.intended);
        self.add(Kind::Call, (member, now), call);
    }

    /// What else a machine wants.
    pub(super) fn action(&mut self, member: usize, now: Now, action: &Action<Agent>) {
        let place = (member, now);
        match action {
            Action::Observe(ticket) => self.add(Kind::Observe, place, ticket),
            Action::Call(..) => {}
            Action::Store(ticket, durable) => self.add(Kind::Store, place, (ticket, durable)),
            Action::Open(ticket, values) => self.add(Kind::Open, place, (ticket, values)),
            Action::Perform(ticket, task, deadline) => {
                self.add(Kind::Perform, place, (ticket, task, deadline));
            }
            Action::Probe(ticket, task) => self.add(Kind::Probe, place, (ticket, task)),
            Action::Lease(ticket, call, deadline) => {
                self.add(Kind::Lease, place, (ticket, call, deadline));
            }
            Action::Exit => self.add(Kind::Exit, place, ()),
            Action::Note(note) => self.add(Kind::Note, place, note),
        }
    }

    pub(super) fn wake(&mut self, member: usize, now: Now, wake: Option<Wake>) {
        self.add(Kind::Wake, (member, now), wake);
    }

    fn add(&mut self, kind: Kind, (member, now): Place, what: impl Hash) {
        if self.pending.0.len() >= PENDING_BYTES {
            self.hash.write(&self.pending.0);
            self.pending.0.clear();
        }
        let Now { monotonic, wall } = now;
        // In one piece of fixed size.
        let begin = (kind as u64) << 56 | member as u64;
        let mut head = [0; 24];
        head[..8].copy_from_slice(&begin.to_le_bytes());
        head[8..16].copy_from_slice(&monotonic.as_ms().to_le_bytes());
        head[16..].copy_from_slice(&wall.unix_ms().to_le_bytes());
        self.pending.write(&head);
        what.hash(&mut self.pending);
    }

    fn document(&mut self, member: usize, raw: &RawJson) -> u128 {
        if self.documents.len() <= member {
            self.documents.resize(member + 1, None);
        }
        match &mut self.documents[member] {
            Some((last, hash)) if last.is_same_as(raw) => *hash,
            other => {
                let hash = XxHash3_128::oneshot(raw.get().as_bytes());
                *other = Some((raw.clone(), hash));
                hash
            }
        }
    }
}

/// How much is gathered before it is hashed: hashing a few bytes costs as much as hashing a block.
const PENDING_BYTES: usize = 4096;

impl Hasher for Pending {
    fn write(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
    }

    fn finish(&self) -> u64 {
        // Only `TraceDigest::value` ends a hash.
        0
    }
}
