//! The portal's responses, the reasons for its rejections, and their HTTP encoding.

use http::StatusCode;
use protocol::dialect::{Dialect, Message};
use protocol::endpoint::Endpoint;
use protocol::id::AgentId;
use protocol::pbx::call::{ErrorResponse, Reply, ResponseBody, read_reply};
use protocol::problem::{Problem, ProblemCode};
use schemars::JsonSchema;
use serde::Serialize;

/// A response before it is encoded.
#[derive(Debug, Clone, PartialEq)]
pub struct PortalResponse {
    /// The endpoint, if the request matched a route.
    pub endpoint: Option<Endpoint>,
    /// The authenticated agent: its signature was valid, or this request enrolled it.
    pub agent: Option<AgentId>,
    pub content: Content,
}

/// The outcome of a request.
#[derive(Debug, Clone, PartialEq)]
pub enum Content {
    /// Success (200).
    Done(ResponseBody),
    /// An error response.
    Refused(Box<Rejection>),
    /// A fault intercepted the request before it reached the portal.
    Unheard {
        /// The status of the page that is sent instead, or 0 if nothing is sent.
        status: u16,
        explanation: Box<Explanation>,
    },
}

/// An error response, with an explanation for the portal's operator.
#[derive(Debug, Clone, PartialEq)]
pub struct Rejection {
    /// The error that is sent to the agent.
    pub problem: Problem,
    /// The value of the `Allow` header, for 405 only.
    pub allow: Option<&'static str>,
    /// The explanation that is written to the journal.
    pub explanation: Explanation,
}

/// Why a request was rejected. Values that might be secret are omitted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Explanation {
    /// The ID of the violated rule in `docs/rules.md`.
    pub rule: &'static str,
    /// The expected value.
    pub expected: String,
    /// The received value.
    pub came: String,
    /// Details of a wrong signature.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub signature: Option<Box<SignatureExplanation>>,
}

/// The likely cause of a wrong signature.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
pub struct SignatureExplanation {
    /// The bytes that the portal expected to be signed (SIGN-2), as text.
    pub canonical: String,
    /// The result of trying common signing mistakes.
    pub near_miss: NearMiss,
}

/// The result of trying common signing mistakes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case", tag = "search")]
pub enum NearMiss {
    /// The signature is valid for different bytes.
    Found {
        /// A description of the mistake.
        mistake: String,
        /// The bytes that were signed, as text.
        signed: String,
        /// Where the first byte differs, from 0.
        offset: usize,
        /// The expected byte; null past the end.
        expected: Option<u8>,
        /// The signed byte; null past the end.
        came: Option<u8>,
    },
    /// The right bytes were signed with an inactive key.
    OtherKey {
        /// A description of that key.
        mistake: String,
    },
    /// No known mistake matches.
    NotFound {
        /// How many were tried.
        tried: usize,
    },
    /// Not tried: there were too many wrong signatures within a minute.
    NotSearched,
}

/// A response encoded for HTTP.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EncodedResponse {
    pub status: u16,
    /// The headers, except connection-level ones (`Date`, `Content-Length`).
    pub headers: Vec<(&'static str, String)>,
    pub body: Vec<u8>,
}

impl EncodedResponse {
    /// Serializes the response as HTTP/1.1, as hyper would. If `Date` is missing, a placeholder of
    /// the same length is added.
    pub fn to_http1(&self) -> Vec<u8> {
        let status = StatusCode::from_u16(self.status).unwrap_or(StatusCode::SERVICE_UNAVAILABLE);
        let reason = status.canonical_reason().unwrap_or("<none>");
        let mut head = format!("HTTP/1.1 {} {reason}\r\n", status.as_str());
        for (name, value) in &self.headers {
            head.push_str(&format!("{}: {value}\r\n", name.to_ascii_lowercase()));
        }
        let body: &[u8] = match status {
            StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED => &[],
            _ => {
                head.push_str(&format!("content-length: {}\r\n", self.body.len()));
                &self.body
            }
        };
        if !self.has_date() {
            head.push_str("date: Thu, 01 Jan 1970 00:00:00 GMT\r\n");
        }
        [head.as_bytes(), b"\r\n", body].concat()
    }

    pub(crate) fn has_date(&self) -> bool {
        self.headers.iter().any(|(name, _)| *name == "Date")
    }
}

impl Rejection {
    /// Creates a rejection under `rule`. The detail that the agent receives is built from the same
    /// explanation.
    pub(crate) fn new(
        code: ProblemCode,
        rule: &'static str,
        expected: impl Into<String>,
        actual: impl Into<String>,
    ) -> Box<Self> {
        let explanation = Explanation {
            rule,
            expected: expected.into(),
            came: actual.into(),
            signature: None,
        };
        let detail = format!(
            "{rule}: expected {}; got {}",
            explanation.expected, explanation.came
        );
        Box::new(Self {
            problem: Problem::new(code, detail),
            allow: None,
            explanation,
        })
    }
}

impl PortalResponse {
    /// The HTTP status in the default dialect.
    pub fn status(&self) -> u16 {
        match &self.content {
            Content::Done(_) => 200,
            Content::Refused(rejection) => rejection.problem.status,
            Content::Unheard { status, .. } => *status,
        }
    }

    /// The error code, if the request was rejected.
    pub fn code(&self) -> Option<ProblemCode> {
        self.rejection().map(|rejection| rejection.problem.code)
    }

    pub fn rejection(&self) -> Option<&Rejection> {
        match &self.content {
            Content::Refused(rejection) => Some(rejection),
            Content::Done(_) | Content::Unheard { .. } => None,
        }
    }

    /// The reason why the request did not succeed, or `None` if it did.
    pub fn into_explanation(self) -> Option<Box<Explanation>> {
        match self.content {
            Content::Done(_) => None,
            Content::Refused(rejection) => Some(Box::new(rejection.explanation)),
            Content::Unheard { explanation, .. } => Some(explanation),
        }
    }

    /// The response body, if the request succeeded.
    pub fn success_body(&self) -> Option<&ResponseBody> {
        match &self.content {
            Content::Done(body) => Some(body),
            Content::Refused(_) | Content::Unheard { .. } => None,
        }
    }

    /// Encodes the response for HTTP.
    pub fn encode(&self, dialect: &Dialect) -> EncodedResponse {
        match &self.content {
            Content::Done(body) => EncodedResponse {
                status: dialect.success_statuses(body.endpoint())[0],
                headers: vec![("Content-Type", "application/json".to_owned())],
                body: match Message::response(body.endpoint()) {
                    Some(message) => dialect.to_wire(message, body.to_json()),
                    None => body.to_json(),
                },
            },
            Content::Refused(rejection) => {
                let mut headers = vec![("Content-Type", dialect.error_content_type().to_owned())];
                headers.extend(rejection.problem.headers());
                headers.extend(rejection.allow.map(|allow| ("Allow", allow.to_owned())));
                EncodedResponse {
                    status: rejection.problem.status,
                    headers,
                    body: rejection.problem.encode(dialect),
                }
            }
            // The intercepting fault writes its own page.
            Content::Unheard { status, .. } => EncodedResponse {
                status: *status,
                headers: Vec::new(),
                body: Vec::new(),
            },
        }
    }

    /// Converts the response to the reply that an agent would decode from it, for typed (in-memory)
    /// transports.
    pub fn into_reply(self) -> Reply {
        match self.content {
            Content::Done(body) => Reply::Done(body),
            Content::Refused(rejection) => Reply::Refused(ErrorResponse::from(&rejection.problem)),
            Content::Unheard { status, .. } => {
                let endpoint = self.endpoint.unwrap_or(Endpoint::CheckIn);
                read_reply(&Dialect::default(), endpoint, status, &[], &[])
            }
        }
    }
}
