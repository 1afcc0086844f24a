//! Timing hooks of the transport: connection phases, the first byte sent and the last byte
//! received.
//!
//! An observer cannot influence the request. Instants come from tokio's clock, so they follow
//! paused time in tests. `()` is the no-op observer.

use std::time::Duration;

use tokio::time::Instant;

/// Receives the events of one exchange in the order of these methods. A reused connection skips the
/// first three.
pub trait Observer {
    /// The host name was resolved. Not called for an IP address.
    fn dns(&mut self, elapsed: Duration) {
        let _ = elapsed;
    }

    /// The TCP handshake completed.
    fn tcp(&mut self, elapsed: Duration) {
        let _ = elapsed;
    }

    /// The TLS handshake completed, possibly by resuming an earlier session. Not called for plain
    /// HTTP.
    fn tls(&mut self, elapsed: Duration, resumed: bool) {
        let _ = (elapsed, resumed);
    }

    /// The connection is ready for the request. `reused` means that it served an earlier request.
    fn connected(&mut self, reused: bool) {
        let _ = reused;
    }

    /// The first byte of the request was written to the connection.
    fn first_byte_out(&mut self, at: Instant) {
        let _ = at;
    }

    /// The last byte of the response body was read.
    fn last_byte_in(&mut self, at: Instant) {
        let _ = at;
    }
}

impl Observer for () {}
