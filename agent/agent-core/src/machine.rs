//! The interface between an agent's state machine and its I/O driver.
//!
//! The driver passes one input ([`Machine::handle`]), drains all actions
//! ([`Machine::poll_action`]), and then reads the next deadline ([`Machine::poll_wake`]). The
//! driver waits, sends, writes and runs tasks, but makes no decisions.
//!
//! [`Machine::boot`] is the only constructor. A crash is modelled by dropping the machine and
//! booting another from the same disk, so recovery is an ordinary start. The interface is generic
//! over the machine's protocol.

use std::borrow::Cow;
use std::fmt;
use std::sync::Arc;

use protocol::limits::LOG_LINE_BYTES_MAX;
use protocol::seal::{Sealed, SealingPublicKey};
use protocol::sign::SigningPublicKey;
use protocol::time::UnixSeconds;
use serde::{Deserialize, Serialize};

pub use crate::effect::{Evidence, FieldPath, StoreFailure, Ticket};
use crate::journal::Recorded;
use crate::log_event::LogEvent;
use crate::seed::Seed;
use crate::time::{Monotonic, Now};

/// A sans-I/O state machine that makes all of an agent's decisions.
pub trait Machine: Sized + Send + fmt::Debug {
    /// The persisted state.
    type Durable: Clone + fmt::Debug + Send + Sync + 'static;
    /// The settings passed at boot.
    type Facts: Clone + fmt::Debug + Send + Sync + 'static;
    /// The observed state of the node.
    type Observation: Clone + fmt::Debug + Send + Sync + 'static;
    /// A request to the control plane.
    type Request: Clone + fmt::Debug + Send + Sync + 'static;
    /// A response from the control plane.
    type Reply: Clone + fmt::Debug + Send + Sync + 'static;
    /// A task for the host.
    type Task: fmt::Debug + Send + Sync + 'static;
    /// The unit of work that is recorded before a task is issued.
    type Work: fmt::Debug + Send + Sync + 'static;
    /// The output of a successful task.
    type Done: Clone + fmt::Debug + Send + Sync + 'static;
    /// A request for a lease shared with other agents; [`Infallible`](std::convert::Infallible) if
    /// there is none.
    type LeaseCall: Clone + fmt::Debug + Send + Sync + 'static;
    /// The response to a lease request.
    type LeaseReply: Clone + fmt::Debug + Send + Sync + 'static;

    /// Starts a machine from the persisted state. `seed` must be different for each boot.
    fn boot(durable: Arc<Self::Durable>, facts: Self::Facts, seed: Seed, now: Now) -> Self;

    /// Handles one input. An input whose ticket is not outstanding is ignored.
    fn handle(&mut self, input: Input<Self>, now: Now);

    /// Returns the next action. Call this until it returns `None`, after the boot and after each
    /// input.
    fn poll_action(&mut self) -> Option<Action<Self>>;

    /// Returns when to send the next [`Input::Tick`] if no other input arrives first. Call this
    /// after draining the actions. The time may be in the past, and an early tick is harmless.
    fn poll_wake(&self) -> Option<Wake>;
}

/// An input from the driver.
#[derive(Debug)]
pub enum Input<M: Machine> {
    /// The wake time has been reached. May also be sent at any other time.
    Tick,
    /// The result of [`Action::Observe`].
    Observed(Ticket, M::Observation),
    /// The result of [`Action::Call`].
    Reply(Ticket, Result<M::Reply, Unreachable>),
    /// The result of [`Action::Store`]. `Ok` means that the state is durably on disk.
    Stored(Ticket, Result<(), StoreFailure>),
    /// The result of [`Action::Open`].
    Opened(Ticket, Result<(), Unopenable>),
    /// Log lines of a running task. A driver that is short of memory may drop them.
    Progress(Ticket, Vec<LogLine>),
    /// The result of [`Action::Perform`].
    Performed(Ticket, Result<M::Done, TaskFailure>),
    /// The result of [`Action::Probe`].
    Probed(Ticket, Evidence<M::Done>),
    /// The result of [`Action::Lease`].
    Leased(Ticket, Result<M::LeaseReply, LeaseFailure>),
}

/// An action for the driver to perform.
#[derive(Debug)]
pub enum Action<M: Machine> {
    /// Observe the node. Requested before each report.
    Observe(Ticket),
    /// Send a request to the control plane. At most one is in flight.
    Call(Ticket, Call<M::Request>),
    /// Persist this state atomically and durably: after a crash, the disk has either the old or the
    /// new state. Actions that depend on it wait for the result. At most one is in flight.
    Store(Ticket, Arc<M::Durable>),
    /// Check that each sealed value can be decrypted with one of the node's keys. The plaintext
    /// must not be retained.
    Open(Ticket, Vec<(FieldPath, Sealed)>),
    /// Run a task on the node, concurrently with other actions, and report its result by the
    /// deadline. Tasks are never cancelled. At most one task or [`Action::Probe`] is in flight.
    Perform(Ticket, Recorded<M::Task, M::Work>, Deadline),
    /// Check, without changing the node, how far a task had progressed when a crash interrupted it.
    Probe(Ticket, Recorded<M::Task, M::Work>),
    /// Send a lease request and report its result by the deadline. It runs concurrently with other
    /// actions, because the holder must be able to renew during a 30-minute task. At most one is in
    /// flight.
    Lease(Ticket, M::LeaseCall, Deadline),
    /// Exit the process, so that the supervisor starts the binary that is now installed. No action
    /// or input follows (UPD-1).
    Exit,
    /// Log an event. There is no result.
    Note(LogEvent),
}

/// A request with its signing parameters and scheduled time.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Call<R> {
    pub request: R,
    /// The signing parameters; `None` if the request is authenticated in another way.
    pub stamp: Option<Stamp>,
    /// When the request was due; latency is measured from here. Never later than the action itself.
    pub intended: Monotonic,
}

/// The parameters for signing a request. The machine chooses them, and the driver has the private
/// key.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Stamp {
    pub agent: protocol::id::AgentId,
    pub key: KeyHandle,
    /// The timestamp to sign.
    pub at: UnixSeconds,
}

/// Identifies a signing key and a sealing key that a host task generated. The private keys never
/// enter a machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct KeyHandle {
    pub signing: SigningPublicKey,
    /// The key that secrets are sealed to.
    pub sealing: SealingPublicKey,
}

/// The time and reason of a machine's next timer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Wake {
    pub at: Monotonic,
    pub why: WakeReason,
}

impl Wake {
    /// Returns the earliest wake. On a tie, the first in the array wins.
    pub(crate) fn first_of<const N: usize>(wakes: [Option<Wake>; N]) -> Option<Wake> {
        let mut first: Option<Wake> = None;
        for wake in wakes {
            if let Some(wake) = wake
                && first.is_none_or(|first| wake.at < first.at)
            {
                first = Some(wake);
            }
        }
        first
    }
}

/// The reason for a timer. Each has bounds that an invariant checker can verify.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum WakeReason {
    /// The first sync, at most [`first_sync_ms_max`](crate::limits::Limits::first_sync_ms_max)
    /// after startup (SYNC-10).
    FirstSync,
    /// The next sync, one interval after the previous one was due (SYNC-1).
    SyncDue,
    /// Backoff after failed requests (ANS-8, and the rules that back off in the same way).
    Backoff {
        /// Consecutive failures, from 1.
        failures: u32,
    },
    /// The portal sent `Retry-After` (ANS-7).
    PortalsWord {
        /// The requested delay, capped at one day. The actual delay is up to
        /// [`retry_after_spread_ms_max`](crate::limits::Limits::retry_after_spread_ms_max) longer.
        seconds: u64,
    },
    /// A request is signed again after [`SIGN_AGAIN_MS`](crate::limits::SIGN_AGAIN_MS), with the
    /// next timestamp, a corrected clock or another key (ANS-3, ANS-4, ANS-5).
    SignAgain,
    /// The cluster configuration is due to be reapplied (SYNC-3).
    Reapply,
    /// The lease is renewed or polled, at most
    /// [`lease_alone_ms`](crate::limits::Limits::lease_alone_ms) after the last response (SYNC-6).
    Lease,
    /// The maintenance window opens for a pending k3s restart (SYNC-5).
    WindowOpens,
    /// A failed host task is retried with backoff.
    TaskRetry {
        /// Consecutive failures, from 1.
        failures: u32,
    },
    /// An operation step polls again, [`health_look_ms`](crate::limits::Limits::health_look_ms)
    /// after its last check (OP-6).
    LooksAgain,
    /// A failed write of the state is retried with backoff (FAIL-7).
    StoreRetry {
        /// Consecutive failures, from 1.
        failures: u32,
    },
    /// A host task reaches its deadline.
    TaskDeadline,
}

/// The time by which a task must end. The driver enforces it by reporting a failure; the machine
/// only logs an overrun.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Deadline(pub Monotonic);

/// No complete response arrived in time, because of a DNS, connection, TLS or transfer failure.
#[derive(Debug, Clone, PartialEq, Eq, Hash, thiserror::Error)]
#[error("{why}")]
pub struct Unreachable {
    /// The cause, for the log.
    pub why: Cow<'static, str>,
}

/// A lease request failed or timed out. A write may still have taken effect.
#[derive(Debug, Clone, PartialEq, Eq, Hash, thiserror::Error)]
#[error("{why}")]
pub struct LeaseFailure {
    /// The cause, for the log.
    pub why: Cow<'static, str>,
}

/// A sealed value cannot be decrypted.
#[derive(Debug, Clone, PartialEq, Eq, Hash, thiserror::Error)]
#[error("{field} cannot be decrypted")]
pub struct Unopenable {
    pub field: FieldPath,
}

/// The error of a failed host task.
#[derive(Debug, Clone, PartialEq, Eq, Hash, thiserror::Error)]
#[error("{message}")]
pub struct TaskFailure {
    pub message: String,
    /// The last lines of the task's log that the host retained. The machine truncates them to 200
    /// (OPS-3).
    pub log_tail: Vec<LogLine>,
}

/// A log line of at most 1 KiB, without a line break (OPS-8).
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct LogLine(String);

impl LogLine {
    /// Truncates the text at the first line break, or at the last character boundary within 1 KiB.
    pub fn new(line: impl Into<String>) -> Self {
        let mut line = line.into();
        line.truncate(line.floor_char_boundary(LOG_LINE_BYTES_MAX));
        if let Some(end) = line.find(['\n', '\r']) {
            line.truncate(end);
        }
        Self(line)
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    pub fn into_string(self) -> String {
        self.0
    }
}

impl From<&str> for LogLine {
    fn from(line: &str) -> Self {
        Self::new(line)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ops_8_log_line_is_truncated_to_1_kib_at_char_boundary() {
        assert_eq!(LogLine::new("x".repeat(2000)).as_str().len(), 1024);
        let truncated = LogLine::new(format!("{}é", "x".repeat(1023)));
        assert_eq!(truncated.as_str(), "x".repeat(1023));
        assert_eq!(LogLine::new("one\ntwo").as_str(), "one");
    }
}
