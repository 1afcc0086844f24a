//! Takes one agent through enroll, sync and manifest, and finds the dialect that the portal
//! accepts.
//!
//! This module sends the requests. `variants` lists the request formats to try, `responses` parses
//! the responses, `complaints` and `advice` interpret rejected fields, and `mask` redacts the
//! output. Only the enrollment changes settings that all messages share, so a later step cannot
//! invalidate an earlier one.
//!
//! The probe suggests dialect lines only if the response names a field. A field that the response
//! calls unknown must have been sent, and a field that it calls missing must not have been sent.

mod advice;
mod complaints;
mod mask;
mod report;
mod responses;
mod settings;
mod variants;

use agent_drive::secrets::redact_known;
use agent_drive::transport::RawResponse;
use fleet::plan::NotStarted;
use fleet::setup::options::{ExternalOptions, Options};
use protocol::dialect::{Dialect, Message};
use protocol::endpoint::Endpoint;
use protocol::time::UnixSeconds;
use results::run::Capability;
use serde_json::{Value, json};

use self::advice::Advice;
use self::mask::Mask;
use self::report::Step;
pub use self::report::{Report, Status};
use self::responses::Response;
use self::settings::Settings;
use super::message::Request;
use super::session::{Agent, wire};
use super::{Check, Finding, Session, failed, precondition, state, untested};

/// A portal that is ready to be probed.
pub struct Probe {
    session: Session,
    mask: Mask,
    print: fn(&str),
    requests: usize,
    notes: Vec<String>,
    unmapped: Vec<String>,
    /// What the rejection of a step says about its fields.
    advice: Option<Advice>,
}

impl Probe {
    /// Runs the preflight checks. `print` receives the lines of each exchange, without secrets or
    /// control characters.
    ///
    /// # Errors
    /// If the options are invalid, or the portal or its adapter cannot be reached.
    pub fn open(
        options: &Options,
        external: &ExternalOptions,
        print: fn(&str),
    ) -> Result<Self, NotStarted> {
        let session = Session::open_for(Some(1), options, external)?;
        Ok(Self {
            mask: Mask::default(),
            session,
            print,
            requests: 0,
            notes: Vec::new(),
            unmapped: Vec::new(),
            advice: None,
        })
    }

    /// Runs the three steps.
    pub fn run(mut self) -> Report {
        let configured = Settings::of(&self.session.dialect);
        let outcomes = match self.enroll() {
            Err(finding) => [
                Err(finding),
                Err(untested("needs an enrollment")),
                Err(untested("needs an enrollment")),
            ],
            Ok(agent) => match self.sync(&agent) {
                Err(finding) => [
                    Ok(()),
                    Err(finding),
                    Err(untested("needs an accepted sync")),
                ],
                Ok(document) => [Ok(()), document, self.manifest(&agent)],
            },
        };

        let steps = ["enroll", "sync", "manifest"]
            .into_iter()
            .zip(outcomes)
            .map(|(name, outcome)| {
                let (status, detail) = match outcome {
                    Ok(()) => (Status::Pass, None),
                    Err(Finding::Failed { expected, received }) => (
                        Status::Fail,
                        Some(format!(
                            "expected {expected}; received {}",
                            self.mask.message(&received)
                        )),
                    ),
                    Err(Finding::Untested { reason, .. }) => {
                        (Status::Untested, Some(self.mask.message(&reason)))
                    }
                };
                Step {
                    name,
                    status,
                    detail,
                }
            });

        let detected = Settings::of(&self.session.dialect);
        let differences = detected.differences(&configured);
        let dialect_lines = self
            .advice
            .as_ref()
            .map(|it| it.lines(&configured.dialect()))
            .unwrap_or_default();
        Report {
            steps: steps.collect(),
            requests: self.requests,
            proposal: (!differences.is_empty()).then(|| detected.to_toml()),
            differences: differences.iter().map(|it| self.mask.own(it)).collect(),
            unmapped: self.unmapped.iter().map(|it| self.mask.text(it)).collect(),
            notes: self.notes,
            dialect_lines: dialect_lines.iter().map(|it| redact_known(it)).collect(),
        }
    }

    fn enroll(&mut self) -> Check<Agent> {
        let node = self.session.node()?;
        let request = Request::post("/enroll", node.enrollment());
        let variants = variants::for_enrollment(&self.session.dialect);
        let raw = self.first_accepted(Endpoint::Enroll, variants, |_| request.clone())?;
        let accepted = wire::body(&self.session.dialect, &request);
        let response = Response::new(Endpoint::Enroll, &raw);
        self.adopt(
            &response,
            response.fit_enrollment(&self.session.dialect, node.keys),
        );
        let (id, enrollment) = response.enrollment(&self.session.dialect, node.keys)?;
        // The response changed how the request is written. The protocol allows repeating an
        // enrollment.
        if wire::body(&self.session.dialect, &request) != accepted {
            let raw =
                self.first_accepted(Endpoint::Enroll, vec![self.session.dialect.clone()], |_| {
                    request.clone()
                })?;
            Response::new(Endpoint::Enroll, &raw).enrollment(&self.session.dialect, node.keys)?;
        }
        self.session.set_clock(&enrollment);
        Ok(Agent {
            node,
            id,
            enrollment,
        })
    }

    /// The outer result is that of the request, and the inner one that of the response and its
    /// document.
    fn sync(&mut self, agent: &Agent) -> Check<Check> {
        let is_set = self.session.needs(Capability::Document).map(|()| {
            precondition(
                "setting a document",
                state::put_document(&self.session, agent, 7),
            )
        });
        if let Ok(Ok(document)) = &is_set {
            self.mask.add_all(document);
        }
        let variants = variants::for_signature(&self.session.dialect);
        let raw = self.first_accepted(Endpoint::Sync, variants, |session| {
            session.signed_sync(agent, 0)
        })?;
        let response = Response::new(Endpoint::Sync, &raw);
        self.adopt(&response, response.fit(&self.session.dialect));
        let has_document = response.has_document(&self.session.dialect, agent.node.keys);
        Ok(has_document.and_then(|has_document| match is_set {
            _ if has_document => Ok(()),
            Ok(Ok(_)) => Err(failed(
                "the document that was set, in `desired` \
                 or a field that [fields.sync_response] names",
                "no document",
            )),
            Ok(Err(finding)) => Err(finding),
            Err(_) => Err(untested(
                "the sync was accepted, but its response has no document; \
                 pass --control, or a token for a cluster that has one",
            )),
        }))
    }

    fn manifest(&mut self, agent: &Agent) -> Check {
        let (release, request) = state::manifest_request(&self.session, agent)?;
        let dialect = vec![self.session.dialect.clone()];
        let raw = self.first_accepted(Endpoint::Manifest, dialect, |session| {
            session.sign(agent, request.clone(), 0)
        })?;
        let response = Response::new(Endpoint::Manifest, &raw);
        self.adopt(&response, response.fit_manifest(&self.session.dialect));
        let (envelope, payload) = response.envelope(&self.session.dialect)?;
        (self.print)(&format!("  payload: {}", self.mask.body(&envelope.payload)));
        self.note_fields(Message::Manifest, &payload);
        self.session.needs(Capability::ReleaseKey).map_err(|_| {
            untested("the manifest was received, but verifying it needs --release-key")
        })?;
        let keys = self
            .session
            .release_keys
            .clone()
            .with_dialect(&self.session.dialect);
        let verified = keys.verify(&envelope, &release);
        verified
            .map(drop)
            .map_err(|error| failed("a manifest that verifies with --release-key", error))
    }

    fn adopt(&mut self, response: &Response<'_>, dialect: Dialect) {
        self.session.dialect = dialect;
        self.note_fields(response.message, &response.json);
    }

    fn note_fields(&mut self, message: Message, body: &Value) {
        let settings = Settings::of(&self.session.dialect);
        let unmapped = responses::unmapped(&settings, message, body);
        let absent = responses::absent(&settings, message, body);
        if !unmapped.is_empty() && !absent.is_empty() {
            self.notes.push(format!(
                "{0} has no {1}; if an unmapped field has that meaning, name it in [fields.{0}]",
                message.name(),
                absent.join(", ")
            ));
        }
        self.unmapped.extend(
            unmapped
                .iter()
                .map(|name| format!("{}.{name}", message.name())),
        );
    }

    /// Sends a request in each dialect until the portal accepts one, which the session then keeps.
    fn first_accepted(
        &mut self,
        endpoint: Endpoint,
        dialects: Vec<Dialect>,
        build: impl Fn(&mut Session) -> Request,
    ) -> Check<RawResponse> {
        let before = self.session.dialect.clone();
        let mut rejections = Vec::new();
        let mut all_advice = Vec::new();
        for dialect in dialects {
            let changes = Settings::of(&dialect)
                .changes(&Settings::of(&before))
                .join(", ");
            self.session.dialect = dialect;
            let request = build(&mut self.session).dated(self.session.now());
            let sent = self.exchange(endpoint, &changes, &request);
            let dialect = std::mem::replace(&mut self.session.dialect, before.clone());
            let raw = sent?;
            if (200..300).contains(&raw.status) {
                self.session.dialect = dialect;
                return Ok(raw);
            }
            let rejection = variants::Rejection::new(&dialect, &raw, changes);
            let body = wire::body(&dialect, &request);
            let advice = Advice::new(endpoint, &dialect, &body, raw.status, &raw.body);
            // The variants of a signed request differ only in the signature, which cannot supply a
            // field.
            let is_final =
                rejection.is_final() || (endpoint != Endpoint::Enroll && !advice.is_empty());
            all_advice.push(advice);
            rejections.push(rejection);
            if is_final {
                break;
            }
        }
        self.advice = Advice::best(all_advice);
        Err(variants::explain(
            endpoint,
            &rejections,
            self.advice.is_some(),
        ))
    }

    /// Sends a request, and prints it and its response.
    fn exchange(
        &mut self,
        endpoint: Endpoint,
        changes: &str,
        request: &Request,
    ) -> Check<RawResponse> {
        self.requests += 1;
        self.print_request(endpoint, changes, request);
        let raw = self.session.transmit(request)?;
        self.print_response(request, &raw);
        Ok(raw)
    }

    fn print_request(&self, endpoint: Endpoint, changes: &str, request: &Request) {
        let dialect = &self.session.dialect;
        let with = if changes.is_empty() { "" } else { " with " };
        let mut lines = vec![
            format!("{}. {endpoint}{with}{changes}", self.requests),
            format!("  > {} {}", request.method, wire::path(dialect, request)),
        ];
        lines.extend(
            wire::headers(dialect, request)
                .iter()
                .map(|(name, value)| format!("  > {name}: {value}")),
        );

        let mut redacted = request.clone();
        if let Ok(mut body) = serde_json::from_str::<Value>(&request.body) {
            if let Some(token) = body.get_mut("token") {
                *token = json!(redaction::REDACTED);
                redacted.body = body.to_string();
            }
            lines.push(format!(
                "  > {}",
                String::from_utf8_lossy(&wire::body(dialect, &redacted))
            ));
        }

        if let (Some(id), Some(at)) = (
            &request.agent_id,
            request.timestamp.as_deref().and_then(UnixSeconds::parse),
        ) {
            let signed = wire::signed_bytes(dialect, request, id, at);
            lines.push(format!(
                "  signed string: {:?}",
                String::from_utf8_lossy(&signed)
            ));
        }

        for line in lines {
            (self.print)(&self.mask.own(&line));
        }
    }

    fn print_response(&mut self, request: &Request, raw: &RawResponse) {
        let rejection = self.mask.rejection(request, raw.status, &raw.body);
        let body =
            rejection.unwrap_or_else(
                || match fleet::evidence::error_text(raw.status, &raw.body) {
                    Some(text) => self.mask.message(text),
                    None => self.mask.body(&raw.body),
                },
            );
        let header = |name| {
            raw.headers
                .get(name)
                .map(|it| self.mask.text(&String::from_utf8_lossy(it.as_bytes())))
        };

        (self.print)(
            format!(
                "  < HTTP {} {}",
                raw.status,
                header("content-type").unwrap_or_default()
            )
            .trim_end(),
        );
        if let Some(encoding) = header("content-encoding") {
            (self.print)(&format!("  < Content-Encoding: {encoding}"));
        }
        (self.print)(&format!("  < {body}"));
    }
}
