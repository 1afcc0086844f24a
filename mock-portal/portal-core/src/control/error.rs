//! The errors of control calls, with their hints.

use std::fmt;

use protocol::id::{AgentId, ClusterId, OperationId};
use protocol::json::JsonError;
use scenario::{ValidationError, ValidationErrors};

/// The reason why a control call failed. Messages suggest a fix where possible.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ControlError {
    /// 404.
    UnknownAgent(AgentId),
    /// 404.
    UnknownCluster(ClusterId),
    /// 404.
    UnknownOperation(OperationId),
    /// 400.
    Invalid {
        /// The invalid request field.
        member: String,
        /// The problem, and the values that are allowed.
        why: String,
    },
    /// 400.
    Manifest(JsonError),
    /// 400.
    Fault(ValidationErrors),
    /// 404.
    UnknownFault(String),
}

impl ControlError {
    pub(super) fn invalid(field: &str, message: String) -> Self {
        Self::Invalid {
            member: field.to_owned(),
            why: message,
        }
    }

    pub fn status(&self) -> u16 {
        match self {
            Self::UnknownAgent(_)
            | Self::UnknownCluster(_)
            | Self::UnknownOperation(_)
            | Self::UnknownFault(_) => 404,
            Self::Invalid { .. } | Self::Manifest(_) | Self::Fault(_) => 400,
        }
    }

    /// The problem, and the fix if there is a separate one.
    pub fn detail_and_hint(&self) -> (String, Option<String>) {
        let unknown = |detail, hint: &str| (detail, Some(hint.to_owned()));
        match self {
            Self::UnknownAgent(id) => unknown(format!("no agent {id}"), "GET /agents lists them"),
            Self::UnknownCluster(id) => {
                unknown(format!("no cluster {id}"), "POST /tokens creates one")
            }
            Self::UnknownOperation(id) => unknown(
                format!("no operation {id}"),
                "POST /clusters/{id}/operations creates one and returns its ID",
            ),
            Self::UnknownFault(name) => {
                unknown(format!("no fault rule {name}"), "GET /faults lists them")
            }
            Self::Invalid { member, why } => (format!("{member}: {why}"), None),
            Self::Manifest(error) => (format!("invalid manifest: {error}"), None),
            Self::Fault(errors) => {
                let mut errors: Vec<ValidationError> = errors.iter().cloned().collect();
                // Several errors each keep their own suggestion.
                let hint = match &mut errors[..] {
                    [only] => only.suggestion.take().map(|it| it.to_string()),
                    _ => None,
                };
                let messages: Vec<String> = errors.iter().map(ToString::to_string).collect();
                (
                    format!("invalid fault rule: {}", messages.join(" | ")),
                    hint,
                )
            }
        }
    }
}

impl fmt::Display for ControlError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.detail_and_hint() {
            (detail, Some(hint)) => write!(f, "{detail}; {hint}"),
            (detail, None) => f.write_str(&detail),
        }
    }
}

impl std::error::Error for ControlError {}
