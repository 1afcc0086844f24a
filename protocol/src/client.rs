//! The HTTP clients that an agent can use.

use crate::string_enum;

string_enum! {
    /// How simulated agents use HTTP and TLS.
    pub enum HttpClient ("client") {
        /// As pbx-agent and opensource-agent do: HTTP/1.1, no compression, and TLS sessions are
        /// resumed.
        Default = "default",
        /// As Go's default client does: HTTP/2 if the server offers it, gzip, and no TLS session is
        /// resumed.
        Go = "go",
    }
}

string_enum! {
    /// The protocol of a connection.
    pub enum HttpVersion ("HTTP version") {
        Http1 = "HTTP/1.1",
        Http2 = "HTTP/2",
    }
}
