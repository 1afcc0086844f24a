//! Why an agent is idle or a version is blocked. Both appear in the stored state and in log events.

use std::fmt;

use protocol::problem::ProblemCode;
use serde::{Deserialize, Serialize};

/// The reason why an agent has stopped sending requests.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum IdleReason {
    /// The identity was revoked. The agent checks again once at each startup (ANS-4).
    Revoked {
        /// The portal's code, if it gave one.
        code: Option<ProblemCode>,
    },
    /// The token was rejected three times (ENR-7).
    TokenRefused {
        /// The last code; `None` if a crash lost the last response.
        code: Option<ProblemCode>,
    },
    /// The enrollment request was rejected with 400 three times (ANS-2).
    EnrollmentRefused {
        /// The last problem code, or the HTTP status if there was none.
        code: String,
    },
    /// The booted image is not that of the node's release (ENR-8).
    ImageMismatch,
    /// The stored identity is unreadable (FILE-13). A new identity requires a new server.
    IdentityLost,
}

impl fmt::Display for IdleReason {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Revoked { code: Some(code) } => match unauthorized(*code) {
                Some(text) => formatter.write_str(text),
                None => write!(formatter, "the agent's identity is revoked ({code})"),
            },
            Self::Revoked { code: None } => formatter.write_str("the agent's identity is revoked"),
            Self::TokenRefused { code: Some(code) } => {
                write!(
                    formatter,
                    "the enrollment token was rejected three times ({code})"
                )
            }
            Self::TokenRefused { code: None } => {
                formatter.write_str("the enrollment token was rejected three times")
            }
            Self::EnrollmentRefused { code } => {
                write!(
                    formatter,
                    "the enrollment request was rejected three times ({code})"
                )
            }
            Self::ImageMismatch => {
                formatter.write_str("the booted image does not match the node's release")
            }
            Self::IdentityLost => {
                formatter.write_str("cannot read the agent identity (identity.json)")
            }
        }
    }
}

/// Describes the 401 codes that stop an agent like a revocation, but have another cause.
pub(crate) fn unauthorized(code: ProblemCode) -> Option<&'static str> {
    match code {
        ProblemCode::BadSignature => Some(
            "the portal rejects the agent's signature (bad_signature); check the dialect, and that no proxy changes the \
             path, headers or body",
        ),
        ProblemCode::UnknownAgent => Some("the portal does not know the agent (unknown_agent)"),
        _ => None,
    }
}

/// The reason why a version is banned.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BanReason {
    /// The rollback timer reverted it.
    RolledBack,
    /// It does not run on this node.
    DoesNotRun,
    /// The portal no longer supports its protocol version.
    TooOld,
}

impl fmt::Display for BanReason {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::RolledBack => "it was rolled back, and will not be retried for six hours",
            Self::DoesNotRun => {
                "it does not run on this node, and will not be retried for six hours"
            }
            Self::TooOld => {
                "the portal rejects its protocol version; it will not be retried for six hours"
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log_event::LogEvent;

    #[test]
    fn only_revoked_code_is_described_as_revocation() {
        for (code, expected) in [
            (ProblemCode::Revoked, "identity is revoked"),
            (ProblemCode::BadSignature, "rejects the agent's signature"),
            (ProblemCode::UnknownAgent, "does not know the agent"),
        ] {
            let is_revoked = code == ProblemCode::Revoked;
            let code = Some(code);
            for text in [
                IdleReason::Revoked { code }.to_string(),
                LogEvent::Revoked { code }.to_string(),
            ] {
                assert!(text.contains(expected), "{text}");
                assert_eq!(text.contains("revoked"), is_revoked, "{text}");
            }
        }
    }
}
