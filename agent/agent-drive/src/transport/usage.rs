//! How a request used its connection, for the measurements of a load test.

use http::HeaderValue;
use http::header::{CONTENT_ENCODING, CONTENT_LENGTH};
use protocol::client::{HttpClient, HttpVersion};

use super::RawResponse;
use super::go::GZIP;

/// The facts about a request that its response does not show.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct ConnectionUsage {
    pub client: HttpClient,
    /// `None` if the request got no connection.
    pub version: Option<HttpVersion>,
    /// Set if the client decompressed the response.
    pub compressed: Option<CompressedBody>,
    /// Whether the request was sent again, because the server had not processed it.
    pub is_resent: bool,
    /// Whether the server had sent GOAWAY by the end of the request.
    pub is_close_announced: bool,
    /// Whether the client's own idle timeout had closed the previous connection.
    pub follows_own_close: bool,
    /// Whether an HTTP/2 connection is still open, which it can be after a failure.
    pub keeps_http2: bool,
}

/// A response body as it was received.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CompressedBody {
    pub bytes: usize,
    /// Whether the response had a `Content-Length`.
    pub(super) had_length: bool,
}

impl ConnectionUsage {
    pub(super) fn new(client: HttpClient) -> Self {
        Self {
            client,
            version: None,
            compressed: None,
            is_resent: false,
            is_close_announced: false,
            follows_own_close: false,
            keeps_http2: false,
        }
    }

    /// Puts back the headers that decompression removed, so that evidence and checks see what the
    /// server sent.
    pub fn restore_headers(&self, response: &mut RawResponse) {
        let Some(compressed) = self.compressed else {
            return;
        };
        response.headers.insert(CONTENT_ENCODING, GZIP);
        if compressed.had_length {
            let length = HeaderValue::from(compressed.bytes);
            response.headers.insert(CONTENT_LENGTH, length);
        }
    }
}
