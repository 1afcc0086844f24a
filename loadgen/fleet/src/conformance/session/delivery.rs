//! Sends requests as an agent does: a transient failure is retried, and a skewed clock corrected.

use std::time::Duration;

use agent_core::port::Clock as _;
use agent_drive::{Connection, Exchange, Failure, RawResponse, TimeoutMode};
use futures_util::future::join_all;
use http::header::{CONTENT_TYPE, RETRY_AFTER};
use http::{HeaderMap, HeaderName, HeaderValue, Method};
use protocol::endpoint::Endpoint;
use serde_json::Value;
use tokio::time::{Instant, sleep_until};

use super::{Session, wire};
use crate::conformance::exchanges::ExchangeLog;
use crate::conformance::message::{Keys, Request, Response, canonical_route};
use crate::conformance::{Check, Finding, failed, untested};
use crate::evidence::Capture;

const RETRY_DELAYS_MS: [u64; 7] = [50, 100, 250, 500, 1_000, 2_000, 4_000];
/// The number of retries once a request has used them all, so that a broken portal does not take minutes.
const QUICK_RETRIES: usize = 3;
const RETRY_AFTER_SECONDS_MAX: u64 = 10;

/// How retries have ended so far.
#[derive(Clone, Copy, Default, PartialEq)]
pub(super) enum Availability {
    #[default]
    Available,
    /// The last retries did not outlast an outage or a rate limit.
    Unavailable,
    /// A request kept failing while the portal served others.
    Defective,
}

/// A connection, and the log of its exchanges.
pub(in crate::conformance) struct Channel<'a> {
    pub(in crate::conformance) connection: Connection,
    pub(in crate::conformance) log: &'a ExchangeLog,
}

/// The last attempt of a request.
pub(in crate::conformance) struct Delivered {
    pub(in crate::conformance) request: Request,
    pub(in crate::conformance) response: Response,
    pub(in crate::conformance) was_retried: bool,
}

enum NoResponse {
    /// A deploy or a closed idle connection can cause it.
    Transient(String),
    Final(Finding),
}

impl From<NoResponse> for Finding {
    fn from(error: NoResponse) -> Self {
        match error {
            NoResponse::Transient(reason) => untested(reason),
            NoResponse::Final(finding) => finding,
        }
    }
}

pub(in crate::conformance) fn is_transient(status: u16) -> bool {
    status == 429 || status >= 500
}

/// Whether the portal cannot build the node's configuration yet.
fn is_postponed(request: &Request, response: &Response) -> bool {
    request.path == "/enroll"
        && !request.provokes_conflict
        && response.error(409, "conflict").is_ok()
}

pub(in crate::conformance) async fn pause(duration: Duration) {
    sleep_until(Instant::now() + duration).await;
}

impl Session {
    pub(in crate::conformance) fn channel<'a>(&self, log: &'a ExchangeLog) -> Channel<'a> {
        Channel {
            connection: self.transport.connection(),
            log,
        }
    }

    /// Sends a canonical request in the dialect once, and returns the response as it was received.
    pub(in crate::conformance) fn transmit(&self, request: &Request) -> Check<RawResponse> {
        let mut channel = self.channel(&self.log);
        Ok(self.block_on(self.exchange(&mut channel, request))?)
    }

    /// Sends a request without changing it, and returns the canonical form of the response.
    pub(in crate::conformance) fn send(&self, request: &Request) -> Check<Response> {
        let was_sent = !(self.sent.lock()).insert(request.signatures.concat());
        let mut channel = self.channel(&self.log);
        let delivered = self.block_on(self.deliver(&mut channel, || request.clone()))?;
        if delivered.was_retried && delivered.response.code == "replayed" && !was_sent {
            self.is_disturbed.set(true);
            return Err(untested(
                "a transient failure used up the request's signature",
            ));
        }
        Ok(delivered.response)
    }

    /// Sends all requests at once, each on a connection that is already open. None is retried.
    pub(in crate::conformance) fn send_together(
        &self,
        requests: &[Request],
    ) -> Check<Vec<Response>> {
        let mut channels: Vec<_> = requests.iter().map(|_| self.channel(&self.log)).collect();
        let raw = self.block_on(async {
            // Any response will do. A portal may close the connection after an error, so this is only an attempt.
            let opener = Request::get("/");
            join_all(channels.iter_mut().map(|it| self.exchange(it, &opener))).await;
            let pairs = channels.iter_mut().zip(requests);
            join_all(pairs.map(|(channel, request)| self.exchange(channel, request))).await
        });
        let may_pass = |status| is_transient(status) || status == 409;
        let is_disturbed =
            (raw.iter()).any(|it| it.as_ref().map_or(true, |it| may_pass(it.status)));
        *self.is_disturbed.lock() |= is_disturbed;
        let pairs = requests.iter().zip(raw);
        pairs
            .map(|(request, raw)| self.response(request, raw?))
            .collect()
    }

    /// Like [`Self::deliver`], for a request that `sign` dates with the session's clock. Corrects that clock once.
    pub(in crate::conformance) async fn deliver_on_time(
        &self,
        channel: &mut Channel<'_>,
        sign: impl Fn() -> Request,
    ) -> Check<Delivered> {
        let delivered = self.deliver(channel, &sign).await?;
        if delivered.response.code != "clock_skew" {
            return Ok(delivered);
        }
        self.correct_clock(&delivered.response.json);
        self.deliver(channel, sign).await
    }

    /// Sends the request that `build` returns, and a new one after each transient failure.
    pub(in crate::conformance) async fn deliver(
        &self,
        channel: &mut Channel<'_>,
        build: impl Fn() -> Request,
    ) -> Check<Delivered> {
        let availability = self.availability.get();
        let mut delays = RETRY_DELAYS_MS.into_iter().take(match availability {
            Availability::Available => RETRY_DELAYS_MS.len(),
            _ => QUICK_RETRIES,
        });
        // Whether only this request fails, and with a status that does not claim overload.
        let mut is_defect = availability != Availability::Unavailable;
        let (mut attempts, mut witnesses) = (0, 0);
        loop {
            let request = build();
            attempts += 1;
            let (cause, retry_after) = match self.exchange(channel, &request).await {
                Ok(raw) if !is_transient(raw.status) => {
                    if availability == Availability::Unavailable {
                        self.availability.set(Availability::Available);
                    }
                    let response = self.response(&request, raw)?;
                    if !is_postponed(&request, &response) {
                        return Ok(Delivered {
                            response,
                            was_retried: attempts > 1,
                            request,
                        });
                    }
                    is_defect = false;
                    ("HTTP 409 conflict".to_owned(), Duration::ZERO)
                }
                Ok(raw) => {
                    is_defect &= !matches!(raw.status, 429 | 503 | 504);
                    (format!("HTTP {}", raw.status), retry_after(&raw))
                }
                Err(NoResponse::Transient(reason)) => {
                    is_defect = false;
                    (reason, Duration::ZERO)
                }
                Err(NoResponse::Final(finding)) => return Err(finding),
            };
            if is_defect && attempts > 1 {
                witnesses += u32::from(self.serves_other_requests().await);
            }
            let is_soon = retry_after.as_secs() <= RETRY_AFTER_SECONDS_MAX;
            if let Some(delay) = delays.next().filter(|_| is_soon) {
                pause(retry_after.max(Duration::from_millis(delay))).await;
                continue;
            }
            let target = self.describe(&request);
            if is_defect && attempts > QUICK_RETRIES && witnesses as usize + 2 >= attempts {
                self.availability.set(Availability::Defective);
                return Err(failed(
                    format!("a response to {target} that is not a server error"),
                    format!("{cause} in {attempts} attempts, while other requests were served"),
                ));
            }
            if self.availability.get() == Availability::Available {
                self.availability.set(Availability::Unavailable);
            }
            return Err(untested(format!(
                "{target} still got {cause} at attempt {attempts}; check the portal's logs, load and rate limits"
            )));
        }
    }

    /// Sends requests that change nothing, but for which the portal must read its database.
    async fn serves_other_requests(&self) -> bool {
        let request = Request::get("/releases/1999.1.1/manifest");
        let stranger = self.sign_as("agt_conformance_unknown", Keys([7; 32]), request, 0);
        let enrollment = self.last_enrollment.get();
        let log = ExchangeLog::default();
        let mut channel = self.channel(&log);
        for request in [Some(stranger), enrollment].iter().flatten() {
            let response = self.exchange(&mut channel, request).await;
            if response.is_ok_and(|it| !is_transient(it.status)) {
                return true;
            }
        }
        false
    }

    async fn exchange(
        &self,
        channel: &mut Channel<'_>,
        request: &Request,
    ) -> Result<RawResponse, NoResponse> {
        let invalid = |error: &dyn ToString| NoResponse::Final(untested(error.to_string()));
        let mut headers = HeaderMap::new();
        if request.method != Method::GET && !request.content_type.is_empty() {
            headers.insert(CONTENT_TYPE, HeaderValue::from_static(request.content_type));
        }
        for (name, value) in wire::headers(&self.dialect, request) {
            headers.append(
                HeaderName::try_from(name).map_err(|it| invalid(&it))?,
                HeaderValue::try_from(value).map_err(|it| invalid(&it))?,
            );
        }
        let path = wire::path(&self.dialect, request);
        let exchange = Exchange {
            method: request.method.clone(),
            path: &path,
            headers,
            body: wire::body(&self.dialect, request).into(),
            patience: TimeoutMode::Whole,
        };
        let _permit = self.in_flight.acquire().await;
        let result = self
            .send_logged(channel, self.sender(request), exchange)
            .await;
        if request.path == "/enroll" && result.as_ref().is_ok_and(|it| it.status < 300) {
            self.last_enrollment.set(Some(request.clone()));
        }
        result.map_err(|failure| match failure {
            Failure::ConnectRefused
            | Failure::Reset(_)
            | Failure::ClosedEarly
            | Failure::StaleConnection => NoResponse::Transient(format!("no response ({failure})")),
            _ => invalid(&format!("{}: {failure}", self.describe(request))),
        })
    }

    async fn send_logged(
        &self,
        channel: &mut Channel<'_>,
        sender: String,
        mut exchange: Exchange<'_>,
    ) -> Result<RawResponse, Failure> {
        let request_id =
            (self.request_ids.as_ref()).map(|it| it.add(&mut exchange.headers, "conformance"));
        let (mut capture, started) = (
            Capture::of_request(&exchange, self.clock.now().wall.corrected(0)),
            Instant::now(),
        );
        capture.request_id = request_id;
        let result = channel.connection.exchange(exchange, &mut ()).await;
        let response = result.as_ref().cloned().map_err(ToString::to_string);
        channel
            .log
            .push(sender, capture.finish(started.elapsed().into(), response));
        result
    }

    /// Makes a call to the control adapter, and returns the status and body of its response.
    pub(in crate::conformance) async fn call_adapter(
        &self,
        log: &ExchangeLog,
        method: &'static str,
        path: &str,
        body: Value,
    ) -> Result<(u16, Value), String> {
        let adapter = self.control.as_ref().ok_or("needs --control")?;
        let _permit = self.in_flight.acquire().await;
        let (at, started) = (self.clock.now().wall.corrected(0), Instant::now());
        let result =
            (adapter.request(method, path, body.clone()).await).map_err(|it| it.to_string());
        let response = result
            .as_ref()
            .map(|(status, body)| (*status, body))
            .map_err(String::clone);
        let capture = Capture::of_control_call(
            (method, path, &body),
            at,
            started.elapsed().into(),
            response,
        );
        log.push("control adapter".to_owned(), capture);
        result
    }

    /// The node that a request claims to come from.
    fn sender(&self, request: &Request) -> String {
        let named = request
            .agent_id
            .as_ref()
            .and_then(|id| self.names.lock().get(id).cloned());
        let enrolling = || {
            let body: Value = serde_json::from_str(&request.body).ok()?;
            Some(format!(
                "{} of cluster {}",
                body["node_name"].as_str()?,
                body["cluster_id"].as_str()?
            ))
        };
        named
            .or_else(enrolling)
            .unwrap_or_else(|| "unknown node".to_owned())
    }

    fn describe(&self, request: &Request) -> String {
        format!("{} {}", request.method, wire::path(&self.dialect, request))
    }

    fn response(&self, request: &Request, raw: RawResponse) -> Check<Response> {
        let endpoint = canonical_route(&request.path).map_or(Endpoint::Sync, |it| it.endpoint);
        let request = self.describe(request);
        let raw = (self.dialect)
            .response_to_canonical(endpoint, raw.status, &raw.body)
            .map(|(status, body)| RawResponse {
                status,
                headers: raw.headers.clone(),
                body: body.into_owned().into(),
            })
            .map_err(|error| {
                failed(
                    format!("a response to {request} in the dialect's form"),
                    error,
                )
            })?;
        let json: Value = serde_json::from_slice(&raw.body).unwrap_or_default();
        Ok(Response {
            code: json["code"].as_str().unwrap_or_default().to_owned(),
            raw,
            json,
            request,
        })
    }
}

fn retry_after(response: &RawResponse) -> Duration {
    let seconds = (response.headers.get(RETRY_AFTER)).and_then(|it| it.to_str().ok()?.parse().ok());
    Duration::from_secs(seconds.unwrap_or(0))
}
