//! What is worth knowing of a run.

use std::fmt;

use protocol::checkin::{
    CheckInErrorResponse, EntityTag, LastApply, MailStatus, Service, VolumeId,
};

use crate::note::Severity;

/// Something worth knowing.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Note {
    /// There is another snapshot than before.
    NewSnapshot {
        /// Its tag.
        tag: Option<EntityTag>,
    },
    /// An apply was cut off in the last run, and is taken back.
    TakesBack {
        /// The service.
        service: Service,
    },
    /// A service's files were replaced, and it has taken them.
    Applied {
        /// The service.
        service: Service,
        /// The files.
        files: Vec<String>,
    },
    /// There is nothing to do for a service.
    Idle {
        /// The service.
        service: Service,
        /// What the site would have to say.
        why: String,
    },
    /// Something stands in the way of a service's configuration.
    NotApplied {
        /// The service.
        service: Service,
        /// What was reported.
        last: LastApply,
        /// Why.
        why: String,
    },
    /// The mail is not this host's, although it would look after it (MAIL-2).
    NoMail {
        /// Why not.
        status: MailStatus,
    },
    /// A service has ended with the claim (MAIL-3).
    Ended {
        /// The service.
        service: Service,
    },
    /// The mailbox of a deleted account is gone (MAIL-4).
    MailboxRemoved {
        /// Its name.
        name: String,
    },
    /// Nobody knows which mailboxes are of no use, or they cannot be removed.
    Mailboxes {
        /// Why.
        why: String,
    },
    /// A volume's directory is not as it should be.
    NoVolume {
        /// The volume.
        volume: VolumeId,
        /// Why.
        why: String,
    },
    /// The record cannot be written: what needs it is left for later.
    StoreFailed {
        /// Which file and why.
        message: String,
    },
    /// The run ends.
    Leaves(Ending),
}

/// How a run ends (CHK-9).
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Ending {
    /// The Manager knows how the host is.
    Finished,
    /// The Manager did not answer.
    Unreachable(String),
    /// The Manager answered that it will not.
    Refused(CheckInErrorResponse),
}

impl Note {
    /// How much it matters.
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
            Self::Leaves(Ending::Finished) => Severity::Debug,
            Self::Leaves(Ending::Unreachable(_) | Ending::Refused(_)) => Severity::Error,
        }
    }
}

impl fmt::Display for Note {
    /// As a person reads it in a log: `nginx: in force, /etc/nginx/nginx.conf`.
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
                let why = match status {
                    MailStatus::Holder => "this host holds the claim",
                    MailStatus::Conflict => "another host holds the claim",
                    MailStatus::Unsupported => {
                        "not configured in the Manager, or its database is unsupported"
                    }
                    MailStatus::MissingPackages => {
                        "required programs are missing; see the Manager's host list"
                    }
                };
                write!(formatter, "mail: {why}")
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
            Self::Leaves(Ending::Finished) => formatter.write_str("done"),
            Self::Leaves(Ending::Unreachable(why)) => {
                write!(formatter, "cannot reach the Manager: {why}")
            }
            Self::Leaves(Ending::Refused(refusal)) => {
                write!(formatter, "the Manager rejected the check-in: {refusal}")
            }
        }
    }
}
