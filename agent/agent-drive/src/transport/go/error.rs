//! The failures that only the Go client has.

use std::io;

use protocol::outcome::Outcome;

use crate::failure::Failure;

/// How a server reported that it had not processed a request (RFC 9113, section 8.7).
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Unprocessed {
    #[error("REFUSED_STREAM")]
    RefusedStream,
    #[error("GOAWAY")]
    GoAway,
}

/// Codes are shown as RFC 9113 names them.
#[derive(Debug, thiserror::Error)]
pub enum ResponseError {
    #[error("the server reset the HTTP/2 stream ({0:?})")]
    StreamReset(h2::Reason),
    #[error("the server rejected the first request of an HTTP/2 connection (GOAWAY with {0:?})")]
    ConnectionRejected(h2::Reason),
    #[error("the connection closed before the response was complete, after GOAWAY with {0:?}")]
    ClosedAfterGoAway(h2::Reason),
    #[error("the server did not accept the request in {attempts} attempts (HTTP/2 {cause})")]
    NeverAccepted { cause: Unprocessed, attempts: u8 },
    #[error(
        "timed out: the server did not accept the request (HTTP/2 {cause}; attempts: {attempts})"
    )]
    NotAcceptedInTime { cause: Unprocessed, attempts: u8 },
    #[error("the response is not valid HTTP/2 ({0:?}){hint}", hint = invalid_response_hint(*.0))]
    InvalidHttp2(h2::Reason),
    #[error("the response has `Content-Encoding: gzip`, but its body is not valid gzip: {0}")]
    InvalidGzip(io::Error),
}

/// h2 rejects a response with such a header, but does not report the header's name or that this was
/// the reason.
fn invalid_response_hint(reason: h2::Reason) -> &'static str {
    if reason == h2::Reason::PROTOCOL_ERROR {
        "; check it for a header that HTTP/2 forbids but Go tolerates: Upgrade, Connection, Keep-Alive, Proxy-Connection or Transfer-Encoding"
    } else {
        ""
    }
}

impl ResponseError {
    pub(crate) fn outcome(&self) -> Outcome {
        match self {
            Self::StreamReset(_) | Self::ConnectionRejected(_) | Self::NeverAccepted { .. } => {
                Outcome::Reset
            }
            Self::ClosedAfterGoAway(_) => Outcome::ClosedEarly,
            Self::NotAcceptedInTime { .. } => Outcome::TimedOutAnswer,
            Self::InvalidHttp2(_) | Self::InvalidGzip(_) => Outcome::BrokenAnswer,
        }
    }
}

impl From<ResponseError> for Failure {
    fn from(error: ResponseError) -> Self {
        Self::GoClient(error)
    }
}
