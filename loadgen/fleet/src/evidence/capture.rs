//! An exchange as it was on the wire.

use std::fmt;

use agent_drive::secrets::redact_known;
use agent_drive::transport::{Connection, Exchange, RawResponse};
use http::header::{ACCEPT_ENCODING, CONTENT_TYPE};
use http::{HeaderMap, HeaderValue, Method};
use protocol::client::HttpVersion;
use protocol::text::printable;
use protocol::time::Timestamp;
use results::Micros;
use serde_json::Value;

/// The response headers in which frameworks and gateways return their own ID.
pub(super) const ID_HEADERS: [&str; 6] = [
    "x-request-id",
    "request-id",
    "x-correlation-id",
    "traceresponse",
    "x-amzn-requestid",
    "cf-ray",
];
const ID_BYTES_MAX: usize = 128;

/// A request and its response, with their secrets. It shares the bodies' memory with the exchange.
#[derive(Clone)]
pub struct Capture {
    pub(crate) at: Timestamp,
    pub(crate) duration: Micros,
    pub(crate) method: Method,
    /// Relative to the base URL.
    pub(crate) path: String,
    pub(crate) headers: HeaderMap,
    pub(crate) body: bytes::Bytes,
    /// The response, or why there is none.
    pub(crate) response: Result<RawResponse, String>,
    /// The ID that a placeholder in `--header` gave the request.
    pub request_id: Option<String>,
    pub(super) is_control: bool,
    pub(super) is_http2: bool,
    /// The size in which the response's body was received, if the client decompressed it.
    pub(super) compressed_bytes: Option<usize>,
}

impl Capture {
    /// Captures a request that is about to be sent.
    pub fn of_request(exchange: &Exchange<'_>, at: Timestamp) -> Self {
        Self {
            at,
            duration: Micros::ZERO,
            method: exchange.method.clone(),
            path: exchange.path.to_owned(),
            headers: exchange.headers.clone(),
            body: exchange.body.clone(),
            response: Err(String::new()),
            request_id: None,
            is_control: false,
            is_http2: false,
            compressed_bytes: None,
        }
    }

    /// Adds the response, or why there is none.
    pub fn finish(self, duration: Micros, response: Result<RawResponse, String>) -> Self {
        Self {
            duration,
            response,
            ..self
        }
    }

    /// Completes a finished capture with what `connection` added to the request and removed from
    /// the response.
    #[must_use]
    pub fn as_sent_by(mut self, connection: &Connection) -> Self {
        let usage = connection.usage();
        self.headers
            .entry(ACCEPT_ENCODING)
            .or_insert(connection.accept_encoding());
        if let Ok(response) = &mut self.response {
            usage.restore_headers(response);
        }
        self.is_http2 = usage.version == Some(HttpVersion::Http2);
        self.compressed_bytes = usage.compressed.map(|it| it.bytes);
        self
    }

    /// Captures a call to the control adapter, with the status and body of its response.
    pub fn of_control_call(
        (method, path, body): (&str, &str, &Value),
        at: Timestamp,
        duration: Micros,
        response: Result<(u16, &Value), String>,
    ) -> Self {
        let json = HeaderValue::from_static("application/json");
        let mut headers = HeaderMap::new();
        headers.insert(CONTENT_TYPE, json);
        let encode = |body: &Value| match body {
            Value::Null => bytes::Bytes::new(),
            _ => body.to_string().into(),
        };
        Self {
            at,
            duration,
            method: method.parse().unwrap_or_default(),
            path: path.to_owned(),
            headers: headers.clone(),
            body: encode(body),
            response: response.map(|(status, body)| RawResponse {
                status,
                headers,
                body: encode(body),
            }),
            request_id: None,
            is_control: true,
            is_http2: false,
            compressed_bytes: None,
        }
    }

    /// A copy that does not keep the connection's read buffer in memory.
    pub(super) fn compacted(&self) -> Self {
        let response = self.response.as_ref().map(|response| RawResponse {
            status: response.status,
            headers: response
                .headers
                .iter()
                .filter_map(|(name, value)| {
                    Some((
                        name.clone(),
                        HeaderValue::from_bytes(value.as_bytes()).ok()?,
                    ))
                })
                .collect(),
            body: bytes::Bytes::copy_from_slice(&response.body),
        });
        Self {
            response: response.map_err(String::clone),
            ..self.clone()
        }
    }

    /// A phrase with the request's ID, or else with the portal's.
    pub(super) fn describe_id(&self) -> Option<String> {
        Some(match &self.request_id {
            Some(id) => format!("request ID {id}"),
            None => format!(
                "the portal's request ID {}",
                printable(&redact_known(self.portal_request_id()?))
            ),
        })
    }

    /// Whether `text` contains the ID that we gave the request.
    pub(super) fn has_request_id(&self, text: &str) -> bool {
        self.request_id.as_ref().is_some_and(|it| text.contains(it))
    }

    /// The portal's ID for the request, unless it only echoes ours. It is not redacted.
    pub(crate) fn portal_request_id(&self) -> Option<&str> {
        let headers = &self.response.as_ref().ok()?.headers;
        let has_ours = |text: &str| self.has_request_id(text);
        let sent = self
            .headers
            .iter()
            .filter(|(_, value)| value.to_str().is_ok_and(has_ours));
        let names = sent.map(|(name, _)| name.as_str()).chain(ID_HEADERS);
        let mut values = names.filter_map(|name| headers.get(name)?.to_str().ok());
        values.find(|it| !has_ours(it) && it.len() <= ID_BYTES_MAX)
    }
}

impl fmt::Debug for Capture {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Capture").finish_non_exhaustive()
    }
}
