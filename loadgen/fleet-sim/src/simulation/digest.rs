//! The digest of a run's trace: 128-bit XXH3 over all inputs and actions of the machines, in order.
//! It only has to distinguish runs, so it is not cryptographic.
//!
//! Equal digests mean identical runs. Messages are hashed by value and not by encoding, so a run
//! has the same digest on every [`Wire`](super::Wire).

use std::fmt::{Display, Formatter};
use std::hash::{Hash, Hasher};

use agent_core::machine::{Action, Call, Input, Ticket, Unreachable, Wake};
use agent_core::pbx::Agent;
use agent_core::pbx::durable::Durable;
use agent_core::time::Now;
use protocol::checkin;
use protocol::json::RawJson;
use protocol::pbx::call::{ErrorResponse, Reply, Request, ResponseBody};
use protocol::pbx::sync::SyncResponse;
use twox_hash::XxHash3_128;

use super::check_in::CheckInEvent;
use super::wire::RequestHash;

/// The digest of a trace or of a prefix of it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Digest(u128);

impl Digest {
    /// Combines the digests of a run's shards, in order.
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

/// The running hash of a trace.
#[derive(Clone, Default)]
pub(super) struct TraceDigest {
    hash: XxHash3_128,
    pending: Pending,
    /// Each agent's last document and its hash, since most responses repeat it.
    documents: Vec<Option<(RawJson, u128)>>,
}

/// Bytes that are buffered but not yet hashed.
#[derive(Debug, Clone, Default)]
struct Pending(Vec<u8>);

/// The kind of a trace entry. The discriminants are hashed.
#[derive(Debug, Clone, Copy)]
#[repr(u8)]
enum EntryKind {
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
    Log,
    Wake,
    CheckIn,
}

/// The agent and the time of a trace entry.
type Origin = (usize, Now);

impl TraceDigest {
    pub(super) fn value(&self) -> Digest {
        let mut hasher = self.hash.clone();
        hasher.write(&self.pending.0);
        Digest(hasher.finish_128())
    }

    pub(super) fn boot(&mut self, agent: usize, now: Now, durable: &Durable) {
        self.add(EntryKind::Boot, (agent, now), durable);
    }

    pub(super) fn input(&mut self, agent: usize, now: Now, input: &Input<Agent>) {
        let origin = (agent, now);
        match input {
            Input::Tick => self.add(EntryKind::Tick, origin, ()),
            Input::Observed(ticket, observation) => {
                self.add(EntryKind::Observed, origin, (ticket, observation));
            }
            Input::Reply(ticket, reply) => self.reply(origin, *ticket, reply),
            Input::Stored(ticket, result) => self.add(EntryKind::Stored, origin, (ticket, result)),
            Input::Opened(ticket, result) => self.add(EntryKind::Opened, origin, (ticket, result)),
            Input::Progress(ticket, lines) => {
                self.add(EntryKind::Progress, origin, (ticket, lines));
            }
            Input::Performed(ticket, result) => {
                self.add(EntryKind::Performed, origin, (ticket, result));
            }
            Input::Probed(ticket, evidence) => {
                self.add(EntryKind::Probed, origin, (ticket, evidence));
            }
            Input::Leased(ticket, reply) => self.add(EntryKind::Leased, origin, (ticket, reply)),
        }
    }

    fn reply(&mut self, origin: Origin, ticket: Ticket, reply: &Result<Reply, Unreachable>) {
        match reply {
            Ok(Reply::Done(ResponseBody::Sync(response))) => {
                let SyncResponse {
                    portal_time,
                    desired,
                    operation,
                } = &**response;
                let (agent, _) = origin;
                let document = desired.as_ref().map(|raw| self.document(agent, raw));
                let response = (ticket, portal_time, document, operation);
                self.add(EntryKind::Synced, origin, response);
            }
            Ok(Reply::Refused(error)) => {
                // The human-readable detail can differ between wire formats.
                let error = ErrorResponse {
                    detail: None,
                    ..error.clone()
                };
                self.add(EntryKind::Refused, origin, (ticket, error));
            }
            _ => self.add(EntryKind::Replied, origin, (ticket, reply)),
        }
    }

    /// Adds a call whose request has the hash `request_hash`.
    pub(super) fn call(
        &mut self,
        agent: usize,
        now: Now,
        ticket: Ticket,
        call: &Call<Request>,
        request_hash: RequestHash,
    ) {
        let call = (ticket, request_hash, &call.stamp, call.intended);
        self.add(EntryKind::Call, (agent, now), call);
    }

    /// Adds any action other than a call.
    pub(super) fn action(&mut self, agent: usize, now: Now, action: &Action<Agent>) {
        let origin = (agent, now);
        match action {
            Action::Observe(ticket) => self.add(EntryKind::Observe, origin, ticket),
            Action::Call(..) => {}
            Action::Store(ticket, durable) => self.add(EntryKind::Store, origin, (ticket, durable)),
            Action::Open(ticket, values) => self.add(EntryKind::Open, origin, (ticket, values)),
            Action::Perform(ticket, task, deadline) => {
                self.add(EntryKind::Perform, origin, (ticket, task, deadline));
            }
            Action::Probe(ticket, task) => self.add(EntryKind::Probe, origin, (ticket, task)),
            Action::Lease(ticket, call, deadline) => {
                self.add(EntryKind::Lease, origin, (ticket, call, deadline));
            }
            Action::Exit => self.add(EntryKind::Exit, origin, ()),
            Action::Note(event) => self.add(EntryKind::Log, origin, event),
        }
    }

    pub(super) fn wake(&mut self, agent: usize, now: Now, wake: Option<Wake>) {
        self.add(EntryKind::Wake, (agent, now), wake);
    }

    /// Adds an event of a check-in agent. Its types do not implement `Hash`, so this hashes their
    /// `Debug` output, and the snapshot that the output omits.
    pub(super) fn check_in(&mut self, agent: usize, now: Now, event: CheckInEvent<'_>) {
        let snapshot = match event {
            CheckInEvent::Input(Input::Reply(_, Ok(checkin::Reply::Snapshot { snapshot, .. }))) => {
                Some(snapshot.as_str())
            }
            _ => None,
        };
        let value = (format!("{event:?}"), snapshot);
        self.add(EntryKind::CheckIn, (agent, now), value);
    }

    fn add(&mut self, kind: EntryKind, (agent, now): Origin, value: impl Hash) {
        if self.pending.0.len() >= PENDING_BYTES {
            self.hash.write(&self.pending.0);
            self.pending.0.clear();
        }
        let Now { monotonic, wall } = now;
        // Write the header as one fixed-size block.
        let tag = (kind as u64) << 56 | agent as u64;
        let mut head = [0; 24];
        head[..8].copy_from_slice(&tag.to_le_bytes());
        head[8..16].copy_from_slice(&monotonic.as_ms().to_le_bytes());
        head[16..].copy_from_slice(&wall.unix_ms().to_le_bytes());
        self.pending.write(&head);
        value.hash(&mut self.pending);
    }

    fn document(&mut self, agent: usize, raw: &RawJson) -> u128 {
        if self.documents.len() <= agent {
            self.documents.resize(agent + 1, None);
        }
        match &mut self.documents[agent] {
            Some((last, hash)) if last.is_same_as(raw) => *hash,
            other => {
                let hash = XxHash3_128::oneshot(raw.get().as_bytes());
                *other = Some((raw.clone(), hash));
                hash
            }
        }
    }
}

/// The buffer size, since hashing a few bytes costs as much as hashing a block.
const PENDING_BYTES: usize = 4096;

impl Hasher for Pending {
    fn write(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
    }

    fn finish(&self) -> u64 {
        // Unused: `TraceDigest::value` finishes the hash.
        0
    }
}
