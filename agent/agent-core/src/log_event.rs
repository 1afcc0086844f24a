//! The agents' log events. A driver turns each into a structured log entry and increments its
//! metric, so that logs, metrics and dashboards always agree.
//!
//! No event contains a secret. Requests and their outcomes are counted by the driver, which sees
//! the whole exchange.

use std::borrow::Cow;
use std::fmt;

use protocol::endpoint::Endpoint;
use protocol::id::{
    AgentId, AgentVersion, Generation, KeyId, NodeName, OperationId, ReleaseVersion,
};
use protocol::pbx::operation::{OperationKind, Reason, Step};
use protocol::pbx::sync::{AddonReport, AddonState, DocumentResult, OperationState};
use protocol::problem::ProblemCode;

use crate::checkin::log_event::LogEvent as CheckInEvent;
use crate::effect::FieldPath;
use crate::journal::Work;
use crate::reason::{BanReason, IdleReason, unauthorized};
pub use crate::severity::Severity;

/// An event for the log and the metrics.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum LogEvent {
    /// The agent has started.
    Booted {
        /// Whether an identity was on disk.
        enrolled: bool,
        /// The operation that was in progress.
        operation: Option<OperationId>,
        /// The reason why the agent stays idle, if it had given up earlier.
        idle: Option<IdleReason>,
    },
    /// A request failed and the agent backs off (ANS-8, and the rules that back off in the same
    /// way).
    BackedOff {
        endpoint: Endpoint,
        /// The HTTP status; `None` if no response arrived.
        status: Option<u16>,
        /// The problem code and detail, or the transport error.
        why: Cow<'static, str>,
        /// Consecutive failures.
        failures: u32,
        wait_ms: u64,
    },
    /// The portal sent `Retry-After` (ANS-7).
    PortalWait {
        endpoint: Endpoint,
        status: u16,
        /// The requested delay before clamping.
        raw_seconds: u64,
        wait_ms: u64,
    },
    /// The `Retry-After` header cannot be parsed (ANS-7).
    UnreadableRetryAfter {
        /// The header's value.
        raw: String,
    },
    /// A request was rejected with 400 (ANS-2).
    RequestRefused {
        endpoint: Endpoint,
        /// The problem code, or the HTTP status if there was none.
        code: String,
        detail: Option<String>,
        /// How often this request has been rejected.
        times: u32,
    },
    /// A request is signed again with the next timestamp (ANS-3).
    SignedAgain { endpoint: Endpoint },
    /// The clock offset was corrected (ANS-5).
    ClockCorrected {
        /// The offset from the raw clock, in milliseconds.
        offset_ms: i64,
    },
    /// The current key was rejected, so the other stored key is tried (ANS-4).
    OtherKeyTried,
    /// The agent considers its identity revoked (ANS-4).
    Revoked {
        /// The portal's code, if it gave one.
        code: Option<ProblemCode>,
    },
    /// The portal accepted a revoked agent's startup request (ANS-4).
    RevocationLifted,
    /// The portal rejects the protocol version as too old (ANS-6).
    ProtocolTooOld {
        endpoint: Endpoint,
        /// The release to update to, if the portal named one.
        release: Option<ReleaseVersion>,
    },
    /// The agent is enrolled, and its node is set up.
    Enrolled { agent: AgentId },
    /// The agent has abandoned its enrollment (ENR-7, ENR-8, ANS-2).
    EnrollmentGivenUp { reason: IdleReason },
    /// The agent has neither an identity nor an enrollment token.
    NoToken,
    /// A secret in the enrollment response cannot be decrypted. The request is retried.
    BootstrapUnopenable { field: FieldPath },
    /// The result of processing a desired-state document.
    Document {
        /// `None` if the document could not be parsed.
        generation: Option<Generation>,
        result: DocumentResult,
        message: Option<String>,
    },
    /// The document requires a different agent version.
    AgentVersionWanted { wanted: AgentVersion },
    /// An add-on's state has changed (ADD-7).
    Addon(AddonReport),
    /// An operation was accepted.
    OperationAccepted {
        operation: OperationId,
        kind: OperationKind,
    },
    /// An operation has ended, or was rejected before it started.
    OperationEnded {
        operation: OperationId,
        kind: OperationKind,
        state: OperationState,
        reason: Option<Reason>,
        message: Option<String>,
    },
    /// A finished operation was requested again, so its stored result is resent (OPS-7).
    OperationAnsweredAgain { operation: OperationId },
    /// An operation was resent with different content. The stored version is used (OPS-9).
    OperationChanged { operation: OperationId },
    /// An operation for another node was received (OPS-10).
    OperationForAnother {
        operation: OperationId,
        /// The node that the operation targets.
        target: NodeName,
    },
    /// An operation step has ended.
    StepEnded {
        operation: OperationId,
        step: Step,
        succeeded: bool,
    },
    /// The keys were rotated (OP-9).
    KeysRotated {
        /// The new signing key.
        key: KeyId,
    },
    /// Events are dropped, because the portal does not know the operation or cannot store them
    /// (OPS-8).
    EventsDropped { operation: OperationId, count: u64 },
    /// The portal rejected an event, which is dropped (ANS-2).
    EventUndeliverable {
        operation: OperationId,
        sequence: u64,
    },
    /// The state could not be persisted (FAIL-7).
    StoreFailed {
        /// The file and the error.
        message: String,
        /// Consecutive failures.
        failures: u32,
        wait_ms: u64,
    },
    /// The state can be persisted again (FAIL-7).
    StoreRecovered,
    /// A self-update has started (UPD-1).
    UpdateBegun { wanted: AgentVersion },
    /// A self-update was committed (UPD-2).
    Updated { version: AgentVersion },
    /// A self-update failed, and the version is banned (UPD-3).
    UpdateFailed {
        version: AgentVersion,
        reason: BanReason,
    },
    /// The release named by a 426 response cannot be used (ANS-6).
    UpdateRefused {
        release: ReleaseVersion,
        why: String,
    },
    /// This agent gained or lost the cluster leadership (SYNC-6).
    Leadership { leads: bool },
    /// k3s was restarted in the maintenance window to apply a drop-in (SYNC-5).
    K3sRestarted,
    /// A host task failed.
    TaskFailed { work: Work, message: String },
    /// A host task is past its deadline. The agent keeps waiting for it.
    TaskOverdue { work: Work },
    /// An event of the check-in agent.
    CheckIn(CheckInEvent),
}

/// Formats an optional part of a message, with the separator that precedes it.
fn suffix(separator: &str, part: Option<impl fmt::Display>) -> String {
    part.map_or_else(String::new, |part| format!("{separator}{part}"))
}

fn seconds(ms: u64) -> f64 {
    ms as f64 / 1_000.0
}

impl fmt::Display for LogEvent {
    /// Formats the event as a log message.
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = match self {
            Self::Booted {
                enrolled,
                operation,
                idle,
            } => {
                let identity = if *enrolled {
                    "enrolled"
                } else {
                    "not enrolled yet"
                };
                match (idle, operation) {
                    (Some(reason), _) => format!("starting idle: {reason}"),
                    (None, Some(operation)) => {
                        format!("starting, {identity}, resuming operation {operation}")
                    }
                    (None, None) => format!("starting, {identity}"),
                }
            }
            Self::BackedOff {
                endpoint,
                status,
                why,
                failures,
                wait_ms,
            } => {
                let status = suffix(" ", *status);
                let wait = seconds(*wait_ms);
                format!(
                    "{endpoint} failed{status}: {why}; retrying in {wait} s (consecutive failures: {failures})"
                )
            }
            Self::PortalWait {
                endpoint,
                status,
                raw_seconds,
                wait_ms,
            } => format!(
                "{endpoint} {status}: Retry-After is {raw_seconds} s; retrying in {} s",
                seconds(*wait_ms)
            ),
            Self::UnreadableRetryAfter { raw } => {
                format!("ignoring an invalid Retry-After: {raw:?}")
            }
            Self::RequestRefused {
                endpoint,
                code,
                detail,
                times,
            } => {
                let detail = suffix(": ", detail.as_deref());
                format!("{endpoint} was rejected (attempt {times}): {code}{detail}")
            }
            Self::SignedAgain { endpoint } => {
                format!("{endpoint}: signing again with the next timestamp")
            }
            Self::ClockCorrected { offset_ms } => {
                format!("the portal's clock differs by {offset_ms} ms; using the portal's time")
            }
            Self::OtherKeyTried => {
                "the current key was rejected; trying the other stored key".into()
            }
            Self::Revoked { code: Some(code) } => match unauthorized(*code) {
                Some(text) => format!("{text}; idle"),
                None => format!("the identity is revoked ({code}); idle"),
            },
            Self::Revoked { code: None } => "the identity is revoked; idle".into(),
            Self::RevocationLifted => "the portal accepts the identity again".into(),
            Self::ProtocolTooOld { endpoint, release } => {
                let named = match release {
                    Some(release) => format!("release {release}"),
                    None => "no release".to_owned(),
                };
                format!("{endpoint}: the protocol is too old; the portal names {named}")
            }
            Self::Enrolled { agent } => format!("enrolled as {agent}"),
            Self::EnrollmentGivenUp { reason } => format!("enrollment abandoned: {reason}; idle"),
            Self::NoToken => "neither an identity nor a token; idle".into(),
            Self::BootstrapUnopenable { field } => {
                format!("cannot decrypt {field} in the enrollment response; retrying")
            }
            Self::Document {
                generation,
                result,
                message,
            } => {
                let generation = suffix(" ", *generation);
                let message = suffix(": ", message.as_deref());
                format!("document{generation}: {result}{message}")
            }
            Self::AgentVersionWanted { wanted } => {
                format!("the desired state requires agent {wanted}")
            }
            Self::Addon(AddonReport {
                name,
                state,
                message,
            }) => {
                let message = suffix(": ", message.as_deref());
                format!("add-on {name}: {state}{message}")
            }
            Self::OperationAccepted { operation, kind } => {
                format!("operation {operation} accepted: {kind}")
            }
            Self::OperationEnded {
                operation,
                kind,
                state,
                reason,
                message,
            } => {
                let reason = reason.as_ref().map(|reason| format!(" ({reason})"));
                let reason = reason.unwrap_or_default();
                let message = suffix(": ", message.as_deref());
                format!("operation {operation}, {kind}: {state}{reason}{message}")
            }
            Self::OperationAnsweredAgain { operation } => {
                format!("operation {operation} already finished; resending its result")
            }
            Self::OperationChanged { operation } => {
                format!(
                    "operation {operation} was resent with different content; keeping the original"
                )
            }
            Self::OperationForAnother { operation, target } => {
                format!("operation {operation} is for {target}; ignored")
            }
            Self::StepEnded {
                operation,
                step,
                succeeded,
            } => {
                let outcome = if *succeeded { "succeeded" } else { "failed" };
                format!("operation {operation}: step {step} {outcome}")
            }
            Self::KeysRotated { key } => format!("keys rotated; now signing with {key}"),
            Self::EventsDropped { operation, count } => {
                format!(
                    "the portal does not accept the events of operation {operation}; {count} are dropped"
                )
            }
            Self::EventUndeliverable {
                operation,
                sequence,
            } => {
                format!(
                    "the portal rejected event {sequence} of operation {operation}; dropping it"
                )
            }
            Self::StoreFailed {
                message,
                failures,
                wait_ms,
            } => format!(
                "cannot save the state (attempt {failures}): {message}; retrying in {} s",
                seconds(*wait_ms)
            ),
            Self::StoreRecovered => "the state can be saved again".into(),
            Self::UpdateBegun { wanted } => format!("updating the agent to {wanted}"),
            Self::Updated { version } => format!("update to {version} committed"),
            Self::UpdateFailed { version, reason } => {
                format!("update to {version} failed: {reason}")
            }
            Self::UpdateRefused { release, why } => {
                format!("cannot use release {release} from the 426 response: {why}")
            }
            Self::Leadership { leads: true } => "became the cluster leader".into(),
            Self::Leadership { leads: false } => "no longer the cluster leader".into(),
            Self::K3sRestarted => "k3s was restarted, in the maintenance window".into(),
            Self::TaskFailed { work, message } => format!("{work} failed: {message}"),
            Self::TaskOverdue { work } => format!("{work} is past its deadline; still waiting"),
            Self::CheckIn(event) => event.to_string(),
        };
        formatter.write_str(&text)
    }
}

impl LogEvent {
    pub fn severity(&self) -> Severity {
        match self {
            Self::Revoked { .. } | Self::EnrollmentGivenUp { .. } | Self::NoToken => {
                Severity::Error
            }
            Self::Document { result, .. } => match result {
                DocumentResult::Applied => Severity::Info,
                DocumentResult::Pending => Severity::Debug,
                DocumentResult::ManifestRejected
                | DocumentResult::UnsealedSecret
                | DocumentResult::UnopenableSecret
                | DocumentResult::StaleDocument
                | DocumentResult::Failed => Severity::Warn,
            },
            Self::Addon(report) => match report.state {
                AddonState::Applied | AddonState::Removed => Severity::Info,
                AddonState::Pending => Severity::Debug,
                AddonState::Failed | AddonState::Unknown(_) => Severity::Warn,
            },
            Self::OperationEnded { state, .. } => match state {
                OperationState::Running | OperationState::Succeeded => Severity::Info,
                OperationState::Failed | OperationState::Unsupported | OperationState::Refused => {
                    Severity::Warn
                }
            },
            Self::CheckIn(event) => event.severity(),
            Self::Booted { .. }
            | Self::RevocationLifted
            | Self::Enrolled { .. }
            | Self::AgentVersionWanted { .. }
            | Self::OperationAccepted { .. }
            | Self::OperationAnsweredAgain { .. }
            | Self::KeysRotated { .. }
            | Self::StoreRecovered
            | Self::UpdateBegun { .. }
            | Self::Updated { .. }
            | Self::Leadership { .. }
            | Self::K3sRestarted => Severity::Info,
            Self::SignedAgain { .. } | Self::StepEnded { .. } => Severity::Debug,
            Self::BackedOff { .. }
            | Self::PortalWait { .. }
            | Self::UnreadableRetryAfter { .. }
            | Self::RequestRefused { .. }
            | Self::ClockCorrected { .. }
            | Self::OtherKeyTried
            | Self::ProtocolTooOld { .. }
            | Self::BootstrapUnopenable { .. }
            | Self::OperationChanged { .. }
            | Self::OperationForAnother { .. }
            | Self::EventsDropped { .. }
            | Self::EventUndeliverable { .. }
            | Self::StoreFailed { .. }
            | Self::TaskFailed { .. }
            | Self::UpdateFailed { .. }
            | Self::UpdateRefused { .. }
            | Self::TaskOverdue { .. } => Severity::Warn,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_format_as_log_messages() {
        let operation = OperationId::new("op_1").unwrap();
        let rows = [
            (
                LogEvent::Booted {
                    enrolled: true,
                    operation: Some(operation.clone()),
                    idle: None,
                },
                "starting, enrolled, resuming operation op_1",
            ),
            (
                LogEvent::Booted {
                    enrolled: false,
                    operation: None,
                    idle: Some(IdleReason::TokenRefused { code: None }),
                },
                "starting idle: the enrollment token was rejected three times",
            ),
            (
                LogEvent::BackedOff {
                    endpoint: Endpoint::Sync,
                    status: Some(503),
                    why: "unavailable".into(),
                    failures: 2,
                    wait_ms: 4_500,
                },
                "sync failed 503: unavailable; retrying in 4.5 s (consecutive failures: 2)",
            ),
            (
                LogEvent::Document {
                    generation: Some(Generation(18)),
                    result: DocumentResult::Failed,
                    message: Some("no room".to_owned()),
                },
                "document 18: failed: no room",
            ),
            (
                LogEvent::OperationEnded {
                    operation,
                    kind: OperationKind::SnapshotSave,
                    state: OperationState::Succeeded,
                    reason: None,
                    message: None,
                },
                "operation op_1, snapshot.save: succeeded",
            ),
            (
                LogEvent::EnrollmentGivenUp {
                    reason: IdleReason::TokenRefused { code: None },
                },
                "enrollment abandoned: the enrollment token was rejected three times; idle",
            ),
        ];
        for (event, text) in rows {
            assert_eq!(event.to_string(), text);
        }
    }
}
