//! Error responses of the control API. Each has a code, a description and a hint for the fix.

use axum::response::{IntoResponse, Response};
use http::{HeaderValue, StatusCode, header};
use protocol::problem::Problem;
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::Serialize;

use crate::journal::verify::{MatchResult, VerificationError};

/// The `code` of a control API error.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "RefusalCode")]
pub(crate) enum Code {
    /// Invalid syntax, structure or values.
    InvalidRequest,
    /// The token is missing or wrong.
    Unauthorized,
    /// A cross-origin browser request.
    Forbidden,
    /// No such call, agent, cluster, operation or release.
    NotFound,
    /// The call exists with another method.
    MethodNotAllowed,
    /// The request conflicts with the current state, or a verification failed.
    Conflict,
    /// The request's body is too large.
    TooLarge,
    /// The portal cannot write its data file.
    Internal,
}

impl Code {
    pub(crate) const fn status(self) -> StatusCode {
        match self {
            Self::InvalidRequest => StatusCode::BAD_REQUEST,
            Self::Unauthorized => StatusCode::UNAUTHORIZED,
            Self::Forbidden => StatusCode::FORBIDDEN,
            Self::NotFound => StatusCode::NOT_FOUND,
            Self::MethodNotAllowed => StatusCode::METHOD_NOT_ALLOWED,
            Self::Conflict => StatusCode::CONFLICT,
            Self::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
            Self::Internal => StatusCode::SERVICE_UNAVAILABLE,
        }
    }
}

/// The error of a rejected control call. The call changed nothing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ControlApiError {
    pub code: Code,
    /// Describes the problem.
    pub detail: String,
    /// Suggests a fix.
    pub hint: String,
    /// The matching requests, if a journal verification or wait failed.
    pub found: Option<Box<MatchResult>>,
}

impl ControlApiError {
    pub(crate) fn new(code: Code, detail: impl Into<String>, hint: impl Into<String>) -> Self {
        Self {
            code,
            detail: detail.into(),
            hint: hint.into(),
            found: None,
        }
    }

    /// Invalid syntax, structure or values.
    pub(crate) fn invalid(detail: impl Into<String>, hint: impl Into<String>) -> Self {
        Self::new(Code::InvalidRequest, detail, hint)
    }

    /// The resource in the path does not exist.
    pub(crate) fn not_found(detail: impl Into<String>, hint: impl Into<String>) -> Self {
        Self::new(Code::NotFound, detail, hint)
    }
}

impl From<VerificationError> for ControlApiError {
    fn from(error: VerificationError) -> Self {
        Self {
            found: Some(error.found),
            ..Self::new(Code::Conflict, error.detail, error.hint)
        }
    }
}

/// An error response (RFC 9457). Nothing was changed.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Refusal")]
struct ErrorBody<'a> {
    r#type: &'static str,
    title: &'a str,
    status: u16,
    code: Code,
    /// A description of the problem.
    detail: &'a str,
    /// A suggested fix.
    hint: &'a str,
    #[serde(flatten)]
    found: Option<&'a MatchResult>,
}

/// Returns the JSON Schema of an error response body.
pub(crate) fn schema(generator: &mut SchemaGenerator) -> Schema {
    generator.subschema_for::<ErrorBody<'static>>()
}

impl IntoResponse for ControlApiError {
    fn into_response(self) -> Response {
        let status = self.code.status();
        let body = ErrorBody {
            r#type: "about:blank",
            title: status.canonical_reason().unwrap_or_default(),
            status: status.as_u16(),
            code: self.code,
            detail: &self.detail,
            hint: &self.hint,
            found: self.found.as_deref(),
        };
        let content_type = [(header::CONTENT_TYPE, Problem::CONTENT_TYPE)];
        let mut response = (status, content_type, super::json_line(&body)).into_response();
        if self.code == Code::Unauthorized {
            let headers = response.headers_mut();
            headers.insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        response
    }
}

/// Returns the known name that is most similar to `input`, if any is close enough to suggest.
pub(super) fn suggestion<'a>(
    input: &str,
    known: impl IntoIterator<Item = &'a str>,
) -> Option<&'a str> {
    let distance = |name: &str| {
        strsim::damerau_levenshtein(&input.to_ascii_lowercase(), &name.to_ascii_lowercase())
    };
    let max_distance = |name: &str| 1 + name.len() / 4;
    known
        .into_iter()
        .map(|name| (distance(name), name))
        .filter(|(distance, name)| *distance <= max_distance(name))
        .min_by_key(|(distance, _)| *distance)
        .map(|(_, name)| name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suggests_only_similar_names() {
        let known = ["cluster_id", "node_name", "count", "limit"];
        for (input, suggested) in [
            ("clusterid", Some("cluster_id")),
            ("node-name", Some("node_name")),
            ("Count", Some("count")),
            ("limti", Some("limit")),
            ("colour", None),
            ("", None),
        ] {
            assert_eq!(suggestion(input, known), suggested, "{input}");
        }
    }
}
