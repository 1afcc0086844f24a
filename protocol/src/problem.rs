//! Error responses as the portal writes them: RFC 9457 problem details with the extension field
//! `code` (WIRE-4).
//!
//! [`crate::pbx::call`] parses them for the agent.

use serde_json::{Map, Value};

use crate::dialect::{Dialect, Message};
use crate::id::ReleaseVersion;
use crate::time::Timestamp;

crate::string_enum! {
    /// The protocol's error codes. Each has one HTTP status.
    pub enum ProblemCode ("problem code") {
        /// 400: the request has a syntax or shape error.
        InvalidRequest = "invalid_request",
        /// 400: the signature has already been used (SIGN-5).
        Replayed = "replayed",
        /// 400: a weak or duplicate key, or an invalid proof (KEY-1).
        InvalidKey = "invalid_key",
        /// 401: invalid signature or signature headers (SIGN-3, SIGN-6).
        BadSignature = "bad_signature",
        /// 401: no agent has this ID (SIGN-6).
        UnknownAgent = "unknown_agent",
        /// 401: the identity was revoked.
        Revoked = "revoked",
        /// 401 at enrollment: no such token, or it is bound to another cluster or node.
        InvalidToken = "invalid_token",
        /// 401 at enrollment: the token was already used with other keys or by another server
        /// (ENR-10).
        TokenUsed = "token_used",
        /// 401 at enrollment: the token has expired.
        TokenExpired = "token_expired",
        /// 401 at enrollment: the token is for another cluster, node or server.
        ServerMismatch = "server_mismatch",
        /// 404: no such path, release or operation.
        NotFound = "not_found",
        /// 405: wrong method. The `Allow` header names the correct one.
        MethodNotAllowed = "method_not_allowed",
        /// 413: more than 256 KiB (WIRE-2).
        BodyTooLarge = "body_too_large",
        /// 415: the request does not have exactly one JSON `Content-Type` (SIGN-6).
        UnsupportedMediaType = "unsupported_media_type",
        /// 409: the timestamp is off by more than 60 s. `portal_time` lets the agent correct it
        /// (SIGN-4).
        ClockSkew = "clock_skew",
        /// 409 at enrollment: the booted image does not match the node's release.
        ImageMismatch = "image_mismatch",
        /// 409 at enrollment: the configuration cannot be built yet.
        Conflict = "conflict",
        /// 426: the agent is too old. `release` names the release to upgrade to (ANS-6).
        ProtocolTooOld = "protocol_too_old",
        /// 429: `Retry-After` and `retry_after_seconds` (ANS-7).
        TooManyRequests = "too_many_requests",
        /// 503: the portal cannot process the request (KEY-4).
        Internal = "internal",
    }
}

impl ProblemCode {
    /// The HTTP status for this code.
    pub const fn status(self) -> u16 {
        match self {
            Self::InvalidRequest | Self::Replayed | Self::InvalidKey => 400,
            Self::BadSignature | Self::UnknownAgent | Self::Revoked => 401,
            Self::InvalidToken | Self::TokenUsed | Self::TokenExpired | Self::ServerMismatch => 401,
            Self::NotFound => 404,
            Self::MethodNotAllowed => 405,
            Self::ClockSkew | Self::ImageMismatch | Self::Conflict => 409,
            Self::BodyTooLarge => 413,
            Self::UnsupportedMediaType => 415,
            Self::ProtocolTooOld => 426,
            Self::TooManyRequests => 429,
            Self::Internal => 503,
        }
    }

    /// Whether the portal checks for this error only after it has checked that the agent is not
    /// revoked (SIGN-6). `not_found` is excluded because it also applies to unknown paths, which
    /// are checked first.
    pub const fn is_behind_revocation(self) -> bool {
        matches!(
            self,
            Self::ClockSkew
                | Self::Replayed
                | Self::TooManyRequests
                | Self::InvalidRequest
                | Self::ProtocolTooOld
        )
    }

    /// The human-readable title.
    pub const fn title(self) -> &'static str {
        match self {
            Self::InvalidRequest => "Invalid request",
            Self::Replayed => "Replayed",
            Self::InvalidKey => "Invalid key",
            Self::BadSignature => "Bad signature",
            Self::UnknownAgent => "Unknown agent",
            Self::Revoked => "Revoked",
            Self::InvalidToken => "Invalid token",
            Self::TokenUsed => "Token used",
            Self::TokenExpired => "Token expired",
            Self::ServerMismatch => "Server mismatch",
            Self::NotFound => "Not found",
            Self::MethodNotAllowed => "Method not allowed",
            Self::BodyTooLarge => "Body too large",
            Self::UnsupportedMediaType => "Unsupported media type",
            Self::ClockSkew => "Clock skew",
            Self::ImageMismatch => "Image mismatch",
            Self::Conflict => "Conflict",
            Self::ProtocolTooOld => "Protocol too old",
            Self::TooManyRequests => "Too many requests",
            Self::Internal => "Internal",
        }
    }
}

/// An error response that is ready to be serialized.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Problem {
    /// The HTTP status. It matches the code unless an injected fault overrides it.
    pub status: u16,
    /// The code (WIRE-4).
    pub code: ProblemCode,
    /// A human-readable summary of the code.
    pub title: String,
    /// The specific problem with this request, and how to fix it.
    pub detail: String,
    /// The portal's time. Always set for `clock_skew` (SIGN-4).
    pub portal_time: Option<Timestamp>,
    /// The release to upgrade to. Always set for `protocol_too_old` (ANS-6).
    pub release: Option<ReleaseVersion>,
    /// The retry delay. Always set for `too_many_requests` (ANS-7).
    pub retry_after_seconds: Option<u64>,
}

impl Problem {
    /// The content type of a problem (RFC 9457).
    pub const CONTENT_TYPE: &'static str = "application/problem+json";

    /// Creates a problem with the code's status and title. The caller sets the optional fields.
    pub fn new(code: ProblemCode, detail: impl Into<String>) -> Self {
        Self {
            status: code.status(),
            code,
            title: code.title().to_owned(),
            detail: detail.into(),
            portal_time: None,
            release: None,
            retry_after_seconds: None,
        }
    }

    /// The body in the dialect's form.
    pub fn encode(&self, dialect: &Dialect) -> Vec<u8> {
        let mut fields = Map::new();
        let mut put = |name: &str, value: Value| fields.insert(name.to_owned(), value);
        put("type", "about:blank".into());
        put("title", self.title.as_str().into());
        put("status", self.status.into());
        put("detail", self.detail.as_str().into());
        put("code", self.code.as_str().into());
        if let Some(portal_time) = self.portal_time {
            put("portal_time", portal_time.to_string().into());
        }
        if let Some(release) = &self.release {
            put("release", release.as_str().into());
        }
        if let Some(seconds) = self.retry_after_seconds {
            put("retry_after_seconds", seconds.into());
        }
        let body =
            serde_json::to_vec(&fields).expect("a map of strings and numbers always encodes");
        dialect.to_wire(Message::Error, body)
    }

    /// The headers that the protocol requires with this error: `WWW-Authenticate` (401), `Upgrade`
    /// (426) and `Retry-After` (429, 503). `Allow` comes from [`crate::endpoint::RouteError`]
    /// instead.
    pub fn headers(&self) -> Vec<(&'static str, String)> {
        let mut headers = Vec::new();
        match self.status {
            401 => headers.push(("WWW-Authenticate", "Pbx".to_owned())),
            426 => headers.push(("Upgrade", "pbx-agent/2".to_owned())),
            _ => {}
        }
        if let Some(seconds) = self.retry_after_seconds {
            headers.push(("Retry-After", seconds.to_string()));
        }
        headers
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_code_has_documented_status_wire_4() {
        let mut by_status = std::collections::BTreeMap::<u16, Vec<&str>>::new();
        for code in ProblemCode::ALL {
            by_status
                .entry(code.status())
                .or_default()
                .push(code.as_str());
            assert_eq!(code.as_str().parse(), Ok(*code));
        }
        let actual: Vec<_> = by_status
            .into_iter()
            .map(|(status, codes)| (status, codes.join(" ")))
            .collect();
        let table = [
            (400, "invalid_request replayed invalid_key"),
            (
                401,
                "bad_signature unknown_agent revoked invalid_token token_used token_expired server_mismatch",
            ),
            (404, "not_found"),
            (405, "method_not_allowed"),
            (409, "clock_skew image_mismatch conflict"),
            (413, "body_too_large"),
            (415, "unsupported_media_type"),
            (426, "protocol_too_old"),
            (429, "too_many_requests"),
            (503, "internal"),
        ];
        assert_eq!(
            actual,
            table.map(|(status, codes)| (status, codes.to_owned()))
        );
    }

    #[test]
    fn encodes_rfc_9457_with_extension_fields_wire_4() {
        let problem = Problem {
            portal_time: Some("2026-11-30T01:02:03Z".parse().unwrap()),
            ..Problem::new(ProblemCode::ClockSkew, "61 s behind")
        };
        let expected = serde_json::json!({
            "type": "about:blank", "title": "Clock skew", "status": 409, "code": "clock_skew", "detail": "61 s behind",
            "portal_time": "2026-11-30T01:02:03Z",
        });
        let body: Value = serde_json::from_slice(&problem.encode(&Dialect::default())).unwrap();
        assert_eq!(body, expected);

        let dialect =
            serde_json::from_str(r#"{"member_code": "err", "member_retry_after_seconds": "wait"}"#)
                .unwrap();
        let problem = Problem {
            retry_after_seconds: Some(7),
            ..Problem::new(ProblemCode::TooManyRequests, "too fast")
        };
        let body: Value = serde_json::from_slice(&problem.encode(&dialect)).unwrap();
        assert_eq!(
            (&body["err"], &body["wait"]),
            (&"too_many_requests".into(), &7.into())
        );
        assert_eq!(problem.headers(), [("Retry-After", "7".to_owned())]);
    }

    #[test]
    fn status_determines_headers() {
        for code in ProblemCode::ALL {
            let names: Vec<_> = Problem::new(*code, "")
                .headers()
                .into_iter()
                .map(|(name, _)| name)
                .collect();
            let expected: &[&str] = match code.status() {
                401 => &["WWW-Authenticate"],
                426 => &["Upgrade"],
                _ => &[],
            };
            assert_eq!(names, expected, "{code}");
        }
    }
}
