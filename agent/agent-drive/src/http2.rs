//! Recognizes a server that accepts only HTTP/2.

use std::io;

use rustls::AlertDescription::NoApplicationProtocol;

/// The types of the frames with which an HTTP/2 server can start.
const SETTINGS: u8 = 4;
const GOAWAY: u8 = 7;

fn error() -> io::Error {
    io::Error::new(
        io::ErrorKind::Unsupported,
        "the port accepts only HTTP/2; agents need HTTP/1.1",
    )
}

pub(crate) fn explain_handshake_error(cause: io::Error) -> io::Error {
    match cause.get_ref().and_then(|it| it.downcast_ref()) {
        Some(rustls::Error::AlertReceived(NoApplicationProtocol)) => error(),
        _ => cause,
    }
}

/// Fails if a response starts with the header of a SETTINGS or GOAWAY frame.
pub(crate) fn check_first_bytes(bytes: &[u8]) -> io::Result<()> {
    // A frame header has three bytes for the length, the type, the flags, and four bytes for the
    // stream.
    match bytes {
        [0, 0, _, SETTINGS | GOAWAY, 0, 0, 0, 0, 0, ..] => Err(error()),
        _ => Ok(()),
    }
}
