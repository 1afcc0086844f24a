//! The check-in agent's log events.

use std::fmt;

use protocol::checkin::snapshot::MailStatus;
use protocol::checkin::{CheckInErrorResponse, EntityTag, LastApply, Service, VolumeId};

use crate::severity::Severity;

/// A log event of the check-in agent.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum LogEvent {
    /// The Manager sent a changed snapshot.
    NewSnapshot { tag: Option<EntityTag> },
    /// The previous run was interrupted during an apply, which is now rolled back.
    TakesBack { service: Service },
    /// A service's files were replaced and loaded.
    Applied {
        service: Service,
        files: Vec<String>,
    },
    /// A service is left unchanged.
    Idle {
        service: Service,
        /// The settings that the site lacks.
        why: String,
    },
    /// A service's configuration was not applied, or only in part.
    NotApplied {
        service: Service,
        /// The reported status.
        last: LastApply,
        why: String,
    },
    /// The mail group is enabled, but this host does not hold the claim (MAIL-2).
    NoMail { status: MailStatus },
    /// A service was stopped because the mail claim was lost (MAIL-3).
    Ended { service: Service },
    /// The mailbox of a deleted account was removed (MAIL-4).
    MailboxRemoved { name: String },
    /// Scanning or removing mailboxes failed.
    Mailboxes { why: String },
    /// A volume's directory could not be set up.
    NoVolume { volume: VolumeId, why: String },
    /// The state could not be persisted. Work that depends on it is postponed.
    StoreFailed {
        /// The file and the error.
        message: String,
    },
    /// The run has ended.
    Leaves(RunOutcome),
}

/// The outcome of a run (CHK-9).
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum RunOutcome {
    /// The Manager has received the host's current state.
    Finished,
    /// The Manager did not respond.
    Unreachable(String),
    /// The Manager rejected the check-in.
    Refused(CheckInErrorResponse),
}

impl LogEvent {
    pub fn severity(&self) -> Severity {
        match self {
            Self::NewSnapshot { .. }
            | Self::Applied { .. }
            | Self::Idle { .. }
            | Self::Ended { .. }
            | Self::NoMail { .. }
            | Self::MailboxRemoved { .. } => Severity::Info,
            Self::TakesBack { .. }
            | Self::NotApplied { .. }
            | Self::NoVolume { .. }
            | Self::Mailboxes { .. }
            | Self::StoreFailed { .. } => Severity::Warn,
            Self::Leaves(RunOutcome::Finished) => Severity::Debug,
            Self::Leaves(RunOutcome::Unreachable(_) | RunOutcome::Refused(_)) => Severity::Error,
        }
    }
}

impl fmt::Display for LogEvent {
    /// Formats the event as a log message.
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NewSnapshot { tag: Some(tag) } => write!(formatter, "new snapshot {tag}"),
            Self::NewSnapshot { tag: None } => formatter.write_str("new snapshot, without a tag"),
            Self::TakesBack { service } => write!(
                formatter,
                "{service}: the last run was interrupted; restoring the previous configuration"
            ),
            Self::Applied { service, files } => {
                write!(formatter, "{service}: applied, {}", files.join(", "))
            }
            Self::Idle { service, why } | Self::NotApplied { service, why, .. } => {
                write!(formatter, "{service}: {why}")
            }
            Self::NoMail { status } => {
                let reason = match status {
                    MailStatus::Holder => "this host holds the claim",
                    MailStatus::Conflict => "another host holds the claim",
                    MailStatus::Unsupported => {
                        "not configured in the Manager, or its database is unsupported"
                    }
                    MailStatus::MissingPackages => {
                        "required programs are missing; see the Manager's host list"
                    }
                };
                write!(formatter, "mail: {reason}")
            }
            Self::Ended { service } => write!(
                formatter,
                "{service}: stopped because this host lost the mail claim; its files and the mailboxes remain"
            ),
            Self::MailboxRemoved { name } => write!(
                formatter,
                "mailbox {name}: removed because its account was deleted and the retention period has passed"
            ),
            Self::Mailboxes { why } => write!(formatter, "mailboxes of deleted accounts: {why}"),
            Self::NoVolume { volume, why } => write!(formatter, "volume {volume}: {why}"),
            Self::StoreFailed { message } => {
                write!(formatter, "cannot replace files: {message}")
            }
            Self::Leaves(RunOutcome::Finished) => formatter.write_str("done"),
            Self::Leaves(RunOutcome::Unreachable(error)) => {
                write!(formatter, "cannot reach the Manager: {error}")
            }
            Self::Leaves(RunOutcome::Refused(rejection)) => {
                write!(formatter, "the Manager rejected the check-in: {rejection}")
            }
        }
    }
}
