//! How the control API refuses: what was wrong, why, and what to do.

use axum::response::{IntoResponse, Response};
use http::{HeaderValue, StatusCode, header};
use protocol::problem::Problem;
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::Serialize;

use crate::journal::verify::{Found, NotSo};

/// The `code` of a control API error.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "RefusalCode")]
pub enum Code {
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

/// A refused control call. It changed nothing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusal {
    /// The kind.
    pub code: Code,
    /// What was wrong and why.
    pub detail: String,
    /// What to do.
    pub hint: String,
    /// Where it was asked whether requests had come: those that had.
    pub found: Option<Box<Found>>,
}

impl Refusal {
    /// A refusal with its reason and the way out.
    pub fn new(code: Code, detail: impl Into<String>, hint: impl Into<String>) -> Self {
        Self {
            code,
            detail: detail.into(),
            hint: hint.into(),
            found: None,
        }
    }

    /// Invalid syntax, structure or values.
    pub fn invalid(detail: impl Into<String>, hint: impl Into<String>) -> Self {
        Self::new(Code::InvalidRequest, detail, hint)
    }

    /// What the path names is not there.
    pub fn not_found(detail: impl Into<String>, hint: impl Into<String>) -> Self {
        Self::new(Code::NotFound, detail, hint)
    }
}

impl From<NotSo> for Refusal {
    fn from(why: NotSo) -> Self {
        Self {
            found: Some(why.found),
            ..Self::new(Code::Conflict, why.detail, why.hint)
        }
    }
}

/// An error response (RFC 9457). Nothing was changed.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Refusal")]
struct Body<'a> {
    r#type: &'static str,
    title: &'a str,
    status: u16,
    code: Code,
    /// What was wrong and why.
    detail: &'a str,
    /// What to do.
    hint: &'a str,
    #[serde(flatten)]
    found: Option<&'a Found>,
}

/// The JSON Schema of a refusal's body.
pub(crate) fn schema(generator: &mut SchemaGenerator) -> Schema {
    generator.subschema_for::<Body<'static>>()
}

impl IntoResponse for Refusal {
    fn into_response(self) -> Response {
        let status = self.code.status();
        let body = Body {
            r#type: "about:blank",
            title: status.canonical_reason().unwrap_or_default(),
            status: status.as_u16(),
            code: self.code,
            detail: &self.detail,
            hint: &self.hint,
            found: self.found.as_deref(),
        };
        let mut response = (status, super::line(&body)).into_response();
        let headers = response.headers_mut();
        headers.insert(
            header::CONTENT_TYPE,
            HeaderValue::from_static(Problem::CONTENT_TYPE),
        );
        if self.code == Code::Unauthorized {
            headers.insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        response
    }
}

/// `; did you mean …?` for the known word that is nearest to `word`, if one is near.
pub(super) fn suggestion<'a>(
    word: &str,
    known: impl IntoIterator<Item = &'a str>,
) -> Option<&'a str> {
    let distance = |name: &str| {
        strsim::damerau_levenshtein(&word.to_ascii_lowercase(), &name.to_ascii_lowercase())
    };
    let near = |name: &str| 1 + name.len() / 4;
    known
        .into_iter()
        .map(|name| (distance(name), name))
        .filter(|(distance, name)| *distance <= near(name))
        .min_by_key(|(distance, _)| *distance)
        .map(|(_, name)| name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_near_word_is_suggested_and_a_far_one_is_not() {
        let known = ["cluster_id", "node_name", "count", "limit"];
        for (word, suggested) in [
            ("clusterid", Some("cluster_id")),
            ("node-name", Some("node_name")),
            ("Count", Some("count")),
            ("limti", Some("limit")),
            ("colour", None),
            ("", None),
        ] {
            assert_eq!(suggestion(word, known), suggested, "{word}");
        }
    }
}
