//! Sends requests as an agent does: a transient failure is retried, and a skewed clock corrected.

use std::time::Duration;

use agent_core::port::Clock as _;
use agent_drive::Failure;
use agent_drive::transport::{Connection, Exchange, RawResponse, TimeoutMode};
use fleet::evidence::Capture;
use fleet::targets::control::ControlError;
use futures_util::future::join_all;
use http::header::{CONTENT_TYPE, RETRY_AFTER};
use http::{HeaderMap, HeaderName, HeaderValue, Method};
use protocol::endpoint::Endpoint;
use protocol::text::mask_url;
use protocol::time::UnixSeconds;
use serde_json::Value;
use tokio::sync::SemaphorePermit;
use tokio::time::{Instant, sleep};

use super::{IN_FLIGHT_MAX, Session, wire};
use crate::exchanges::ExchangeLog;
use crate::message::{Keys, Request, Response, Sender, canonical_route};
use crate::{Check, Finding, failed, untested};

/// Enough attempts for a portal that sheds every second request, and enough time for a deploy.
const RETRY_DELAYS_MS: [u64; 13] = [
    50, 100, 250, 250, 250, 250, 250, 500, 500, 1_000, 1_000, 2_000, 2_000,
];
/// After this many 503s, the check's own load may be the cause, so the request is retried while no
/// other is in flight.
const SHED_ATTEMPTS: usize = 3;
/// The number of retries once a request has used them all, so that a broken portal does not take
/// minutes.
const QUICK_RETRIES: usize = 3;
const RETRY_AFTER_SECONDS_MAX: u64 = 10;
/// How long a request waits for a rate limit to admit it, or for a restart to end.
const WAIT_MAX: Duration = Duration::from_secs(120);
const WAIT_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// After this time, a `clock_skew` for a request that was signed in advance may be right.
const SIGNATURE_AGE_MAX: Duration = Duration::from_secs(30);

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
pub(crate) struct Channel<'a> {
    pub(crate) connection: Connection,
    pub(crate) log: &'a ExchangeLog,
    /// Whether the last request failed its case with server errors, which a partial outage could
    /// also cause.
    pub(crate) has_server_error: bool,
}

/// The last attempt of a request.
pub(crate) struct Delivered {
    pub(crate) request: Request,
    pub(crate) response: Response,
    pub(crate) was_retried: bool,
}

/// Why a call to the control adapter has no response.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AdapterError {
    #[error("needs --control")]
    Missing,
    #[error(transparent)]
    Failed(#[from] ControlError),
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

pub(crate) fn is_transient(status: u16) -> bool {
    status == 429 || status >= 500
}

/// Whether the portal cannot build the node's configuration yet.
fn is_postponed(request: &Request, response: &Response) -> bool {
    request.path == "/enroll"
        && !request.provokes_conflict
        && response.error(409, "conflict").is_ok()
}

impl Session {
    pub(crate) fn channel<'a>(&self, log: &'a ExchangeLog) -> Channel<'a> {
        Channel {
            connection: self.transport.connection(),
            log,
            has_server_error: false,
        }
    }

    /// Waits until a request may be sent. It counts as in flight until the result is dropped.
    pub(crate) async fn turn(&self) -> Option<SemaphorePermit<'_>> {
        let turn = async {
            let permit = self.in_flight.acquire().await.ok();
            self.pacer.wait().await;
            permit
        };
        self.unless_interrupted(turn).await.ok()?
    }

    /// Like [`Self::turn`], for a request that may already have the portal to itself.
    async fn next_turn(&self, is_alone: bool) -> Option<SemaphorePermit<'_>> {
        if is_alone {
            self.pacer.wait().await;
            return None;
        }
        self.turn().await
    }

    /// Waits for the requests in flight, and holds back all others until the result is dropped.
    /// That does not help in an outage.
    async fn exclusive_turn(&self) -> Option<SemaphorePermit<'_>> {
        let is_worthwhile = || self.availability.get() != Availability::Unavailable;
        if !is_worthwhile() {
            return None;
        }
        let permits = self.in_flight.acquire_many(IN_FLIGHT_MAX as u32).await;
        permits.ok().filter(|_| is_worthwhile())
    }

    /// Waits for `duration`, or until the check is interrupted.
    pub(crate) async fn pause(&self, duration: Duration) {
        _ = self.unless_interrupted(sleep(duration)).await;
    }

    /// Restarts the portal, and waits until it and its adapter respond again.
    pub(crate) async fn restart(&self) -> Check {
        let adapter = self.adapter()?;
        let restart = async {
            adapter.restart().await.map_err(untested)?;
            self.restarted_at.set(Some(Instant::now()));
            while self.may_be_restarting() {
                sleep(WAIT_POLL_INTERVAL).await;
                if self.serves_other_requests(false, false).await
                    && adapter
                        .request("GET", "/capabilities", Value::Null)
                        .await
                        .is_ok()
                {
                    return Ok(());
                }
            }
            Err(untested(format!(
                "the portal did not respond within {} s of POST /restart; check its logs, or pass --no-restart",
                WAIT_MAX.as_secs()
            )))
        };
        self.unless_interrupted(restart).await?
    }

    /// The adapter responds once a restart has begun, so the outage can come later.
    fn may_be_restarting(&self) -> bool {
        self.restarted_at
            .get()
            .is_some_and(|it| it.elapsed() < WAIT_MAX)
    }

    /// Gives the next request all its retries again.
    pub(crate) fn reset_retries(&self) {
        self.availability.set(Availability::Available);
    }

    /// Sends a canonical request in the dialect once, and returns the response as it was received.
    pub(crate) fn transmit(&self, request: &Request) -> Check<RawResponse> {
        let mut channel = self.channel(&self.log);
        Ok(self.block_on(self.exchange(&mut channel, request))?)
    }

    /// Sends a request without changing it, and returns the canonical form of the response.
    pub(crate) fn send(&self, request: &Request) -> Check<Response> {
        let was_sent = !self.sent.lock().insert(request.signatures.concat());
        let mut channel = self.channel(&self.log);
        let started = Instant::now();
        let delivered = self.block_on(self.deliver(&mut channel, || request.clone()))?;
        let is_used_up = match delivered.response.code.as_str() {
            "replayed" => !was_sent,
            "clock_skew" => started.elapsed() > SIGNATURE_AGE_MAX,
            _ => false,
        };
        if delivered.was_retried && is_used_up {
            self.is_disturbed.set(true);
            return Err(untested(
                "a transient failure used up the request's signature",
            ));
        }
        Ok(delivered.response)
    }

    /// Sends all requests at once, each on a connection that is already open. None is retried.
    pub(crate) fn send_together(&self, requests: &[Request]) -> Check<Vec<Response>> {
        let mut channels: Vec<_> = requests.iter().map(|_| self.channel(&self.log)).collect();
        let raw = self.block_on(async {
            // Any response will do. A portal may close the connection after an error, so this is
            // only an attempt.
            let opener = Request::get("/");
            join_all(channels.iter_mut().map(async |channel| {
                let _turn = self.turn().await;
                self.exchange(channel, &opener).await
            }))
            .await;
            // A rate limiter must have room for the burst.
            for _ in requests {
                self.pacer.wait().await;
            }
            if self.pacer.has_met_limit() {
                self.pause(Duration::from_secs(1)).await;
            }
            let pairs = channels.iter_mut().zip(requests);
            join_all(pairs.map(|(channel, request)| self.exchange(channel, request))).await
        });
        let may_pass = |status| is_transient(status) || status == 409;
        let is_disturbed = raw
            .iter()
            .any(|it| it.as_ref().map_or(true, |it| may_pass(it.status)));
        *self.is_disturbed.lock() |= is_disturbed;
        if raw.iter().flatten().filter(|it| it.status == 429).count() + 1 >= requests.len() {
            return Err(untested(format!(
                "the rate limit admits no simultaneous requests; allow a burst of {}",
                requests.len()
            )));
        }
        let pairs = requests.iter().zip(raw);
        pairs
            .map(|(request, raw)| self.response(request, raw?))
            .collect()
    }

    /// Like [`Self::deliver`], for a request that `sign` dates with the session's clock. Corrects
    /// that clock once.
    pub(crate) async fn deliver_on_time(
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
    pub(crate) async fn deliver(
        &self,
        channel: &mut Channel<'_>,
        build: impl Fn() -> Request,
    ) -> Check<Delivered> {
        channel.has_server_error = false;
        self.unless_interrupted(Box::pin(self.retry(channel, build)))
            .await?
    }

    async fn retry(
        &self,
        channel: &mut Channel<'_>,
        build: impl Fn() -> Request,
    ) -> Check<Delivered> {
        let availability = self.availability.get();
        let may_wait = availability != Availability::Unavailable;
        // Whether every attempt got a server error, and how often another request was served in
        // between.
        let mut is_defect = may_wait;
        let mut others_served = 0;
        let started = Instant::now();
        let mut attempts = 0;
        let mut was_retried = false;
        let mut times_shed = 0;
        let mut exclusive = None;

        loop {
            let is_alone = exclusive.is_some();
            let turn = self.next_turn(is_alone).await;
            let request = build();
            let sent_at = Instant::now();
            let result = self.exchange(channel, &request).await;
            drop(turn);

            let status = result.as_ref().map_or(0, |it| it.status);
            let (cause, retry_after) = match result {
                Ok(raw) if !is_transient(raw.status) => {
                    if availability == Availability::Unavailable {
                        self.availability.set(Availability::Available);
                    }
                    let response = self.response(&request, raw)?;
                    if !is_postponed(&request, &response) {
                        return Ok(Delivered {
                            response,
                            was_retried,
                            request,
                        });
                    }
                    ("HTTP 409 conflict".to_owned(), Duration::ZERO)
                }
                Ok(raw) => {
                    let delay = retry_after(&raw);
                    let summary = self.response(&request, raw).map(|it| it.summary());
                    (summary.unwrap_or_else(|_| format!("HTTP {status}")), delay)
                }
                Err(NoResponse::Transient(reason)) => (reason, Duration::ZERO),
                Err(NoResponse::Final(finding)) => return Err(finding),
            };
            was_retried = true;

            let is_expected = self
                .is_expected_failure(status, retry_after, started, is_alone)
                .await;
            if may_wait && is_expected {
                exclusive = None;
                sleep(retry_after.max(WAIT_POLL_INTERVAL)).await;
                continue;
            }

            attempts += 1;
            is_defect &= status >= 500;
            if is_defect && attempts > 1 {
                others_served += u32::from(
                    self.serves_other_requests(matches!(status, 503 | 504), is_alone)
                        .await,
                );
            }

            times_shed += usize::from(status == 503);
            if status == 503 && times_shed == SHED_ATTEMPTS {
                self.pacer.record_shedding(sent_at);
                exclusive = self.exclusive_turn().await;
            }

            // Another request may have used all its retries in the meantime.
            let is_first_failure = availability == Availability::Available
                && self.availability.get() == Availability::Available;
            let is_soon = retry_after.as_secs() <= RETRY_AFTER_SECONDS_MAX;
            let may_retry = is_soon && (is_first_failure || attempts <= QUICK_RETRIES);
            if let Some(delay) = RETRY_DELAYS_MS.get(attempts - 1).filter(|_| may_retry) {
                sleep(retry_after.max(Duration::from_millis(*delay))).await;
                continue;
            }

            let target = self.describe(&request);
            if is_defect && attempts > QUICK_RETRIES && others_served as usize + 2 >= attempts {
                self.availability.set(Availability::Defective);
                channel.has_server_error = true;
                self.needs_confirmation.set(matches!(status, 503 | 504));
                return Err(failed(
                    format!("a response to {target} that is not a server error"),
                    format!("in {attempts} attempts, while other requests were served: {cause}"),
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

    /// Whether a rate limit, an announced outage or a restart explains a failure, so that waiting
    /// for its end costs no attempt. `status` is 0 without a response, and `started` is the time of
    /// the first attempt.
    async fn is_expected_failure(
        &self,
        status: u16,
        retry_after: Duration,
        started: Instant,
        is_alone: bool,
    ) -> bool {
        let is_in_time = started.elapsed().saturating_add(retry_after) < WAIT_MAX;
        match status {
            429 => is_in_time,
            503 if retry_after.as_secs() > RETRY_AFTER_SECONDS_MAX => is_in_time,
            _ => {
                retry_after < WAIT_MAX
                    && self.may_be_restarting()
                    && !self.serves_other_requests(false, is_alone).await
            }
        }
    }

    /// Sends requests that change nothing, but for which the portal must read its database. With
    /// `must_be_valid`, it is not enough that it rejects an unknown agent.
    async fn serves_other_requests(&self, must_be_valid: bool, is_alone: bool) -> bool {
        let request = Request::get("/releases/1999.1.1/manifest");
        let stranger = wire::sign(
            &self.dialect,
            request,
            "agt_conformance_unknown",
            Keys([7; 32]),
            UnixSeconds(self.now().unix_seconds().unsigned_abs()),
        );
        let enrollment = self.last_enrollment.get();
        let log = ExchangeLog::default();
        let mut channel = self.channel(&log);
        for request in [(!must_be_valid).then_some(stranger), enrollment]
            .iter()
            .flatten()
        {
            let _turn = self.next_turn(is_alone).await;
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
        let dated = request.dated(self.now());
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
        let path = wire::path(&self.dialect, &dated);
        let exchange = Exchange {
            method: request.method.clone(),
            path: &path,
            headers,
            body: wire::body(&self.dialect, &dated).into(),
            timeout_mode: TimeoutMode::Whole,
        };
        let started = Instant::now();
        let result = self
            .send_logged(channel, self.sender(request), exchange)
            .await;
        if let Ok(response) = &result {
            self.pacer.record(started, response.status);
        }
        if request.path == "/enroll" && result.as_ref().is_ok_and(|it| it.status < 300) {
            self.last_enrollment.set(Some(request.clone()));
        }
        result.map_err(|failure| match failure {
            Failure::ConnectRefused
            | Failure::Reset(_)
            | Failure::GoClient(_)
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
        let request_id = self
            .request_ids
            .as_ref()
            .map(|it| it.add(&mut exchange.headers, "conformance"));
        let mut capture = Capture::of_request(&exchange, self.clock.now().wall.corrected(0));
        let started = Instant::now();
        capture.request_id = request_id;
        let result = channel.connection.exchange(exchange, &mut ()).await;
        let response = result.as_ref().cloned().map_err(ToString::to_string);
        let capture = capture.finish(started.elapsed().into(), response);
        channel
            .log
            .push(sender, capture.as_sent_by(&channel.connection));
        result
    }

    /// Makes a call to the control adapter, and returns the status and body of its response.
    pub(crate) async fn call_adapter(
        &self,
        log: &ExchangeLog,
        method: &'static str,
        path: &str,
        body: Value,
    ) -> Result<(u16, Value), AdapterError> {
        let adapter = self.control.as_ref().ok_or(AdapterError::Missing)?;
        let _turn = self.turn().await;
        let at = self.clock.now().wall.corrected(0);
        let started = Instant::now();
        let result = adapter.request(method, path, body.clone()).await;
        let response = result
            .as_ref()
            .map(|(status, body)| (*status, body))
            .map_err(ToString::to_string);
        let capture = Capture::of_control_call(
            (method, path, &body),
            at,
            started.elapsed().into(),
            response,
        );
        log.push("control adapter".to_owned(), capture);
        Ok(result?)
    }

    /// The node that a request claims to come from.
    fn sender(&self, request: &Request) -> String {
        let named = request
            .agent_id
            .as_ref()
            .and_then(|id| self.names.lock().get(id).cloned());
        let sender = named.unwrap_or_else(|| Sender::of_enrollment(&request.body));
        match sender.node_name.zip(sender.cluster_id) {
            Some((node, cluster)) => format!("{node} of cluster {cluster}"),
            None => "unknown node".to_owned(),
        }
    }

    fn describe(&self, request: &Request) -> String {
        let target = wire::path(&self.dialect, request);
        // A dialect's query can hold a credential or the time.
        let shown = match target.split_once('?') {
            Some((path, _)) if !request.path.contains('?') => path.to_owned(),
            _ if self.dialect.shapes_requests() => mask_url(&target),
            _ => target,
        };
        format!("{} {shown}", request.method)
    }

    fn response(&self, request: &Request, raw: RawResponse) -> Check<Response> {
        let endpoint = canonical_route(&request.path).map_or(Endpoint::Sync, |it| it.endpoint);
        let request = self.describe(request);
        let raw = self
            .dialect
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
    let seconds = response
        .headers
        .get(RETRY_AFTER)
        .and_then(|it| it.to_str().ok()?.parse().ok());
    Duration::from_secs(seconds.unwrap_or(0))
}
