//! The errors of a control adapter and of the calls to it.

use std::io;

use agent_drive::Failure;
use agent_drive::transport::InvalidHost;
use http::method::InvalidMethod;

use super::adapter::{CALL_TIMEOUT, RETRY_DELAYS_MS};
use crate::plan::token_file::FieldError;

/// An adapter cannot be opened.
#[derive(Debug, thiserror::Error)]
pub(crate) enum OpenError {
    /// The functions of the client return only a message.
    #[error("{message}")]
    ClientOptions { message: String },
    #[error(transparent)]
    Host(#[from] InvalidHost),
    #[error("cannot start the command: {0}")]
    Start(io::Error),
}

/// Why a call that may have reached the adapter has no usable response.
#[derive(Debug, thiserror::Error)]
pub(super) enum CallFailure {
    #[error("no response before the run ended; the call may have taken effect")]
    Abandoned,
    /// The status asks for a retry.
    #[error("status {status}")]
    Unavailable { status: u16 },
    #[error("{last} (after {} retries)", RETRY_DELAYS_MS.len())]
    RetriesExhausted { last: Box<CallFailure> },
    #[error(transparent)]
    Method(InvalidMethod),
    #[error(transparent)]
    Transport(Failure),
    #[error("{}; the limit is 4 MiB", Failure::AnswerTooLarge)]
    TooLarge,
    /// The adapter rejected the credentials, and the latest change of their file was not applied.
    #[error("status {status} with the previous headers; {file_error}")]
    StaleHeaders { status: u16, file_error: String },
    /// The body of a success cannot be read, for example because it is compressed.
    #[error("{description}")]
    UnreadableBody { description: String },
    #[error(transparent)]
    Serialize(serde_json::Error),
    #[error("the command was stopped after an earlier failure")]
    CommandStopped,
    #[error("no response within {} s; flush stdout after each line", CALL_TIMEOUT.as_secs())]
    CommandTimedOut,
    #[error("the command exited; it must keep answering one JSON line per request line")]
    CommandExited,
    #[error(r#"expected one line of {{"status": …, "body": …}}, at most 4 MiB; log to stderr"#)]
    InvalidLine,
}

/// A response is an error, or lacks a value that the call must return.
#[derive(Debug, thiserror::Error)]
pub(super) enum ResponseError {
    #[error("status {status}{}{}", detail_clause(detail.as_deref()), status_hint(*status))]
    Status { status: u16, detail: Option<String> },
    #[error("`{name}` is missing or invalid in the response; see docs/own-portal.md")]
    Field { name: &'static str },
    #[error("expected `servers` and `document` in the response; see docs/own-portal.md")]
    Cluster,
    #[error("`last_report` is missing")]
    NoLastReport,
    #[error(transparent)]
    Token(#[from] FieldError),
}

fn detail_clause(detail: Option<&str>) -> String {
    detail.map_or_else(String::new, |text| format!(": {text}"))
}

fn status_hint(status: u16) -> &'static str {
    match status {
        401 | 403 => "; pass credentials with --control-header",
        404 => "; check the adapter's base URL and routes; that of a mock portal is its lab_url",
        _ => "",
    }
}
