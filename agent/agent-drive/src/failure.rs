//! The ways that a request can fail without a response, classified by how an operator would react.
//!
//! Each maps to one [`Outcome`]. This mapping is the only place that attributes a failure to the
//! client or the server.

use std::io;

use protocol::outcome::Outcome;

use crate::transport::ResponseError;

/// The reason that a request got no response. Messages describe only the cause; the agent decides
/// when to retry.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    #[error("cannot resolve the host name: {0}")]
    Dns(io::Error),
    #[error("the connection was refused")]
    ConnectRefused,
    /// The connection failed for a reason not listed here.
    #[error("cannot connect: {0}")]
    ConnectOther(io::Error),
    /// No source port is left on this machine.
    #[error("no source port is left for a connection to the portal")]
    ClientPorts,
    /// No file descriptor is left in this process.
    #[error("no file descriptor is left for a connection")]
    ClientFiles,
    /// The TLS handshake failed, or a TLS error occurred later.
    #[error("TLS failed: {0}")]
    Tls(io::Error),
    /// The connect timeout expired (WIRE-7).
    #[error("timed out while connecting")]
    TimedOutConnect,
    /// The connection broke after the request had begun.
    #[error("the connection broke: {0}")]
    Reset(io::Error),
    /// A failure that only the Go client has. Most of them leave the connection open.
    #[error("{0}")]
    GoClient(ResponseError),
    /// The connection closed during the response, or a new connection closed before it.
    #[error("the connection closed before the response was complete")]
    ClosedEarly,
    /// A reused connection closed before the first byte of the response, because the portal closed
    /// it while the request was in flight.
    #[error("the reused connection closed before the response began")]
    StaleConnection,
    /// The response exceeds the limit of WIRE-2. The rest was not read.
    #[error("the response is too large")]
    AnswerTooLarge,
    #[error("the response is not valid HTTP: {0}")]
    NotHttp(hyper::Error),
    /// The request timeout expired before the response was complete (WIRE-7).
    #[error("timed out waiting for the response")]
    TimedOutAnswer,
}

impl Failure {
    /// The outcome that a run records for this failure.
    pub fn outcome(&self) -> Outcome {
        match self {
            Failure::Dns(_) => Outcome::Dns,
            Failure::ConnectRefused => Outcome::ConnectRefused,
            Failure::ConnectOther(_) => Outcome::ConnectOther,
            Failure::ClientPorts => Outcome::ClientPorts,
            Failure::ClientFiles => Outcome::ClientFiles,
            Failure::Tls(_) => Outcome::Tls,
            Failure::TimedOutConnect => Outcome::TimedOutConnect,
            Failure::Reset(_) => Outcome::Reset,
            Failure::GoClient(error) => error.outcome(),
            Failure::ClosedEarly => Outcome::ClosedEarly,
            Failure::StaleConnection => Outcome::StaleConnection,
            Failure::AnswerTooLarge => Outcome::AnswerTooLarge,
            Failure::NotHttp(_) => Outcome::BrokenAnswer,
            Failure::TimedOutAnswer => Outcome::TimedOutAnswer,
        }
    }

    /// Classifies an error that occurred during a request. `reused` means that the connection
    /// served an earlier request.
    pub(crate) fn from_hyper(error: hyper::Error, reused: bool, no_bytes_received: bool) -> Self {
        if error.is_parse_too_large() {
            return Failure::AnswerTooLarge;
        }
        if error.is_parse() {
            return Failure::NotHttp(error);
        }
        Self::from_io(io_cause(&error), reused && no_bytes_received)
    }

    /// Classifies the error that ended a connection during a request. `is_stale` means that the
    /// connection had served an earlier request, and that nothing arrived since.
    pub(crate) fn from_io(cause: io::Error, is_stale: bool) -> Self {
        if cause
            .get_ref()
            .is_some_and(|inner| inner.is::<rustls::Error>())
        {
            return Failure::Tls(cause);
        }
        match cause.kind() {
            _ if is_stale => Failure::StaleConnection,
            io::ErrorKind::UnexpectedEof => Failure::ClosedEarly,
            _ => Failure::Reset(cause),
        }
    }
}

/// The underlying I/O error, or `UnexpectedEof` if hyper reports only an incomplete message.
fn io_cause(error: &hyper::Error) -> io::Error {
    use std::error::Error;
    let mut cause = error.source();
    while let Some(inner) = cause {
        if let Some(io) = inner.downcast_ref::<io::Error>() {
            // `io::Error` is not `Clone`, so rebuild it from its OS code, or from its kind and
            // cause.
            return match (io.raw_os_error(), tls_error(io)) {
                (Some(code), _) => io::Error::from_raw_os_error(code),
                (None, Some(tls)) => io::Error::new(io.kind(), tls),
                (None, None) => io::Error::new(io.kind(), io.to_string()),
            };
        }
        cause = inner.source();
    }
    io::Error::from(io::ErrorKind::UnexpectedEof)
}

fn tls_error(error: &io::Error) -> Option<rustls::Error> {
    error.get_ref()?.downcast_ref::<rustls::Error>().cloned()
}
