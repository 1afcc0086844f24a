//! What the portal answers, and why it refuses. Writing an answer down is here; sending it is not.

use http::StatusCode;
use protocol::dialect::{Dialect, Message};
use protocol::endpoint::Endpoint;
use protocol::id::AgentId;
use protocol::pbx::call::{ErrorResponse, Reply, ResponseBody, read_reply};
use protocol::problem::{Problem, ProblemCode};
use schemars::JsonSchema;
use serde::Serialize;

/// An answer, decided and not yet written.
#[derive(Debug, Clone, PartialEq)]
pub struct Answer {
    /// The endpoint, where the request had a route.
    pub endpoint: Option<Endpoint>,
    /// The agent, once it is proven: its signature was right, or it was enrolled.
    pub agent: Option<AgentId>,
    /// What it says.
    pub content: Content,
}

/// What an answer says.
#[derive(Debug, Clone, PartialEq)]
pub enum Content {
    /// 200.
    Done(ResponseBody),
    /// Anything else.
    Refused(Box<Refused>),
    /// Not the portal's word, which has heard nothing of the request.
    Unheard {
        /// The status of a page that comes instead; 0 where nothing does.
        status: u16,
        /// For the journal.
        explanation: Box<Explanation>,
    },
}

/// A refusal: what the agent is told, and what the portal's own people are told.
#[derive(Debug, Clone, PartialEq)]
pub struct Refused {
    /// For the agent.
    pub problem: Problem,
    /// What `Allow` says, with 405 only.
    pub allow: Option<&'static str>,
    /// For the journal.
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

/// An answer as HTTP has it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Encoded {
    /// The status.
    pub status: u16,
    /// The headers, but for those that belong to the connection (`Date`, `Content-Length`).
    pub headers: Vec<(&'static str, String)>,
    /// The body.
    pub body: Vec<u8>,
}

impl Encoded {
    /// All of it as HTTP/1.1, as hyper writes it. A `Date` that it does not have is there as well, and not the right one.
    pub fn written(&self) -> Vec<u8> {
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

impl Refused {
    /// A refusal by this rule. What it says to the agent is made of the same words.
    pub(crate) fn new(
        code: ProblemCode,
        rule: &'static str,
        expected: impl Into<String>,
        came: impl Into<String>,
    ) -> Box<Self> {
        let explanation = Explanation {
            rule,
            expected: expected.into(),
            came: came.into(),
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

impl Answer {
    /// The HTTP status in the default dialect.
    pub fn status(&self) -> u16 {
        match &self.content {
            Content::Done(_) => 200,
            Content::Refused(refused) => refused.problem.status,
            Content::Unheard { status, .. } => *status,
        }
    }

    /// The problem's code, of a refusal.
    pub fn code(&self) -> Option<ProblemCode> {
        self.refused().map(|refused| refused.problem.code)
    }

    /// The refusal, if it is one.
    pub fn refused(&self) -> Option<&Refused> {
        match &self.content {
            Content::Refused(refused) => Some(refused),
            Content::Done(_) | Content::Unheard { .. } => None,
        }
    }

    /// Why it is not what was asked for, if it is not.
    pub fn into_explanation(self) -> Option<Box<Explanation>> {
        match self.content {
            Content::Done(_) => None,
            Content::Refused(refused) => Some(Box::new(refused.explanation)),
            Content::Unheard { explanation, .. } => Some(explanation),
        }
    }

    /// The answer's body, if it is no refusal.
    pub fn done(&self) -> Option<&ResponseBody> {
        match &self.content {
            Content::Done(body) => Some(body),
            Content::Refused(_) | Content::Unheard { .. } => None,
        }
    }

    /// Writes it for HTTP.
    pub fn encode(&self, dialect: &Dialect) -> Encoded {
        match &self.content {
            Content::Done(body) => Encoded {
                status: dialect.success_statuses(body.endpoint())[0],
                headers: vec![("Content-Type", "application/json".to_owned())],
                body: match Message::response(body.endpoint()) {
                    Some(message) => dialect.to_wire(message, body.to_json()),
                    None => body.to_json(),
                },
            },
            Content::Refused(refused) => {
                let mut headers = vec![("Content-Type", dialect.error_content_type().to_owned())];
                headers.extend(refused.problem.headers());
                headers.extend(refused.allow.map(|allow| ("Allow", allow.to_owned())));
                Encoded {
                    status: refused.problem.status,
                    headers,
                    body: refused.problem.encode(dialect),
                }
            }
            // The fault that is in the portal's place writes its page itself.
            Content::Unheard { status, .. } => Encoded {
                status: *status,
                headers: Vec::new(),
                body: Vec::new(),
            },
        }
    }

    /// What an agent learns from it when it arrives whole, for worlds without bytes.
    pub fn into_reply(self) -> Reply {
        match self.content {
            Content::Done(body) => Reply::Done(body),
            Content::Refused(refused) => Reply::Refused(ErrorResponse::from(&refused.problem)),
            Content::Unheard { status, .. } => {
                let endpoint = self.endpoint.unwrap_or(Endpoint::CheckIn);
                read_reply(&Dialect::default(), endpoint, status, &[], &[])
            }
        }
    }
}
