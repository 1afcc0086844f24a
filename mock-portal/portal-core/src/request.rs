//! The portal's input types: raw HTTP requests, and typed requests for in-memory transports.

use protocol::id::AgentId;
use protocol::pbx::call::Request;
use protocol::sign::SigningPublicKey;
use protocol::time::{Timestamp, UnixSeconds};

/// The time of a request by the system clocks, before `crate::clock` applies the portal's offset
/// and drift.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PortalNow {
    pub wall: Timestamp,
    /// Monotonic milliseconds since an arbitrary origin.
    pub monotonic_ms: u64,
}

/// An HTTP request whose body has not been parsed.
#[derive(Debug, Clone, Copy)]
pub struct RawRequest<'a> {
    /// The method, as received.
    pub method: &'a str,
    /// The path and query after the base URL's prefix, as received.
    pub target: &'a str,
    /// The headers in order, including duplicates. Names may be in any case.
    pub headers: &'a [(&'a str, &'a [u8])],
    pub body: Body<'a>,
}

impl<'a> RawRequest<'a> {
    /// The values of all headers with this name.
    pub(crate) fn header_values(&self, name: &str) -> impl Iterator<Item = &'a [u8]> {
        self.headers
            .iter()
            .filter(move |(header, _)| header.eq_ignore_ascii_case(name))
            .map(|(_, value)| *value)
    }

    /// The first header with this name, if it is text.
    pub(crate) fn header(&self, name: &str) -> Option<&'a str> {
        std::str::from_utf8(self.header_values(name).next()?).ok()
    }
}

/// A request body.
#[derive(Debug, Clone, Copy)]
pub enum Body<'a> {
    /// The complete body, which may be empty.
    Complete(&'a [u8]),
    /// The received or declared size exceeds [`protocol::limits::BODY_BYTES_MAX`], so the body was
    /// not read in full (WIRE-2).
    TooLarge,
}

/// A request that is not serialized. The caller guarantees that `key` signed it at time `at`, over
/// the bytes that `fingerprint` represents. All later checks are the same as for a [`RawRequest`].
#[derive(Debug, Clone)]
pub struct TypedCall {
    /// The claimed sender, or `None` for `/enroll`, which is unsigned.
    pub agent: Option<AgentId>,
    /// The signing key. Ignored for `/enroll`.
    pub key: SigningPublicKey,
    /// The signature's timestamp. Ignored for `/enroll`.
    pub at: UnixSeconds,
    /// Represents the signed bytes. Two fingerprints are equal exactly when method, path, timestamp
    /// and body are equal.
    pub fingerprint: [u8; 16],
    pub request: Request,
}
