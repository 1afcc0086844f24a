//! A request and its response, decoded into the canonical dialect.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use crate::evidence;
use agent_drive::transport::{RawResponse, TimeoutMode};
use http::HeaderMap;
use mock_portal::journal::{CheckInReport, Entry};
use mock_portal::tap::{Capture, Messages};
use portal_core::Explanation;
use protocol::checkin;
use protocol::dialect::{Dialect, HeaderField};
use protocol::endpoint::{self, Endpoint, Route};
use protocol::hash::Sha256Hex;
use protocol::json::{self, JsonError};
use protocol::outcome::Outcome;
use protocol::pbx::call::{ErrorResponse, Reply, Request, ResponseBody, read_reply};
use protocol::pbx::sync::SyncReport;
use protocol::problem::ProblemCode;
use scenario::fault::Fault;
use tokio::time::Instant;

pub struct Exchange {
    pub began: Duration,
    pub ended: Duration,
    pub entry: Entry,
    pub messages: Messages,
    /// `None` for a check-in or an invalid request.
    pub request: Option<Request>,
    /// Equal for requests with the same path and body.
    pub digest: Sha256Hex,
    /// The time in the signature, in Unix seconds.
    pub signed_at: Option<u64>,
    pub(super) signature: Option<String>,
    pub outcome: Outcome,
    /// `None` unless the response certainly reached the agent.
    pub(crate) reply: Option<Reply>,
    pub manager_reply: Option<checkin::Reply>,
}

impl Exchange {
    pub(super) fn read(capture: Capture, dialect: &Dialect, origin: Instant) -> Self {
        let Capture {
            began,
            ended,
            entry,
            messages,
        } = capture;
        let header = |name: &str| messages.headers.get(name)?.to_str().ok();
        let route = endpoint::route(dialect, entry.method.as_str(), &entry.target).ok();
        let digest = digest(route.as_ref(), &entry.target, &messages.body, dialect);
        let mut exchange = Self {
            began: began - origin,
            ended: ended - origin,
            request: route.and_then(|route| read_request(route, &messages.body, dialect)),
            digest,
            signed_at: dialect
                .header_field(HeaderField::Timestamp, header)
                .and_then(|it| Some(dialect.parse_timestamp(it)?.0)),
            signature: dialect
                .header_field(HeaderField::Signature, header)
                .map(str::to_owned),
            outcome: Outcome::Aborted,
            reply: None,
            manager_reply: None,
            entry,
            messages,
        };
        exchange.read_response(dialect);
        exchange
    }

    fn read_response(&mut self, dialect: &Dialect) {
        if self.messages.faults.contains(&Fault::Refuse) {
            self.outcome = Outcome::ConnectRefused;
        }
        let (Some(endpoint), Some(response)) = (self.entry.endpoint, &self.messages.response)
        else {
            return;
        };
        if let Some(outcome) = self.messages.faults.iter().find_map(Fault::loss) {
            self.outcome = outcome;
            return;
        }
        let names: Vec<_> = response
            .headers
            .iter()
            .map(|(name, _)| name.to_lowercase())
            .collect();
        let values = response.headers.iter().map(|(_, value)| value.as_bytes());
        let headers: Vec<_> = names.iter().map(String::as_str).zip(values).collect();
        // The agent may give up on a slow response.
        let arrives = !self.has_fault(|it| matches!(it, Fault::Slow(_)));
        if endpoint == Endpoint::CheckIn {
            let reply = checkin::read_reply(response.status, &headers, &response.body);
            self.outcome = Outcome::of_check_in(&reply);
            self.manager_reply = arrives.then_some(reply);
        } else {
            let reply = read_reply(dialect, endpoint, response.status, &headers, &response.body);
            self.outcome = Outcome::of(&reply);
            self.reply = arrives.then_some(reply);
        }
    }
    pub fn is(&self, endpoint: Endpoint) -> bool {
        self.entry.endpoint == Some(endpoint)
    }

    /// Whether the portal applied a matching fault to this exchange.
    pub(super) fn has_fault(&self, is_match: impl Fn(&Fault) -> bool) -> bool {
        self.messages.faults.iter().any(is_match)
    }

    /// Whether the response is missing, or a fault destroys it on its way.
    pub fn is_lost(&self) -> bool {
        self.messages.response.is_none() || self.has_fault(|it| it.loss().is_some())
    }
    /// Whether a fault holds back the response, and the agent has not given up on it.
    pub(crate) fn is_awaited(&self) -> bool {
        self.outcome == Outcome::TimedOutAnswer && self.messages.connection.is_open()
    }

    /// The exchange as the agent saw it.
    pub fn as_evidence(&self) -> evidence::Capture {
        let request = agent_drive::transport::Exchange {
            method: self.entry.method.clone(),
            path: &self.entry.target,
            headers: self.messages.headers.clone(),
            body: self.messages.body.clone(),
            timeout_mode: TimeoutMode::Whole,
        };
        let response = self.messages.response.as_ref().filter(|_| !self.is_lost());
        let response = response.map(|encoded| {
            let mut headers = HeaderMap::new();
            encoded.append_headers(&mut headers);
            RawResponse {
                status: encoded.status,
                headers,
                body: encoded.body.clone().into(),
            }
        });
        evidence::Capture::of_request(&request, self.entry.at).finish(
            self.ended.saturating_sub(self.began).into(),
            response.ok_or_else(|| match self.outcome {
                Outcome::TimedOutAnswer => "a fault held back the response".to_owned(),
                outcome => format!("ended `{outcome}`"),
            }),
        )
    }

    pub fn is_injected(&self) -> bool {
        !self.entry.faults.is_empty() || self.messages.is_rewritten
    }

    /// The content of a successful response, even if it may not have arrived.
    pub(crate) fn content(&self) -> Option<&ResponseBody> {
        match (&self.reply, self.messages.is_rewritten) {
            (Some(Reply::Done(content)), true) => Some(content),
            (_, true) => None,
            (_, false) => self.messages.content.as_ref(),
        }
    }
    pub fn error(&self) -> Option<&ErrorResponse> {
        match &self.reply {
            Some(Reply::Refused(error)) => Some(error),
            _ => None,
        }
    }
    pub fn code(&self) -> Option<ProblemCode> {
        self.error()?.code
    }

    /// Why the portal rejected the request on its merits.
    pub(super) fn rejection(&self) -> Option<&Explanation> {
        let is_injected = self.has_fault(|it| matches!(it, Fault::Problem(_)));
        self.entry
            .explanation
            .as_deref()
            .filter(|_| !is_injected && self.entry.code.is_some())
    }
    pub fn report(&self) -> Option<&SyncReport> {
        match &self.request {
            Some(Request::Sync(report)) => Some(report),
            _ => None,
        }
    }
    pub fn check_in(&self) -> Result<CheckInReport, JsonError> {
        json::parse(&self.messages.body)
    }
    pub fn sent_tag(&self) -> Option<&str> {
        self.messages.headers.get("if-none-match")?.to_str().ok()
    }
    pub fn received_tag(&self) -> Option<&str> {
        let response = self
            .messages
            .response
            .as_ref()
            .filter(|it| it.status == 200)?;
        response
            .headers
            .iter()
            .find(|(name, _)| *name == "ETag")
            .map(|(_, tag)| tag.as_str())
    }

    /// The endpoint, for messages.
    pub(crate) fn name(&self) -> &str {
        self.entry
            .endpoint
            .map_or(&self.entry.target, |it| it.label())
    }
}

impl fmt::Display for Exchange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} at {}, ended `{}`",
            self.name(),
            results::Micros::from(self.began).format_precisely(),
            self.outcome
        )?;
        if let Some(SyncReport {
            document,
            agent_version,
            ..
        }) = self.report()
        {
            write!(
                f,
                ", with version {agent_version} and generation {} `{}`",
                document.seen_generation, document.result
            )?;
            if let Some(message) = &document.message {
                write!(f, ": {:.200}", agent_drive::secrets::redact(message))?;
            }
        }
        Ok(())
    }
}

/// A dialect can add the time to a request, so what it adds does not distinguish a retry from a new
/// request.
fn digest(route: Option<&Route>, target: &str, body: &[u8], dialect: &Dialect) -> Sha256Hex {
    let canonical = route
        .filter(|_| dialect.shapes_requests())
        .and_then(|route| {
            let body = dialect.request_to_canonical(route.endpoint, body).ok()?;
            Some([route.path(dialect).as_bytes(), &body].concat())
        });
    Sha256Hex::of(&canonical.unwrap_or_else(|| [target.as_bytes(), body].concat()))
}

fn read_request(route: Route, body: &[u8], dialect: &Dialect) -> Option<Request> {
    let body = dialect.request_to_canonical(route.endpoint, body).ok()?;
    Some(match route.endpoint {
        Endpoint::Enroll => Request::Enroll(Arc::new(json::parse(&body).ok()?)),
        Endpoint::Sync => Request::Sync(Arc::new(json::parse(&body).ok()?)),
        Endpoint::Events => Request::Events {
            operation: route.operation?,
            body: Arc::new(json::parse(&body).ok()?),
        },
        Endpoint::Manifest => Request::Manifest(route.release?),
        Endpoint::RotateKey => Request::RotateKey(Arc::new(json::parse(&body).ok()?)),
        Endpoint::CheckIn => return None,
    })
}
