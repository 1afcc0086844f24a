//! The agent API: converts HTTP requests into `portal-core` calls and the results into HTTP
//! responses.
//!
//! The handler reads the body up to its size limit, passes the request unchanged to `portal-core`,
//! and encodes the response. The journal has the request from its arrival. All protocol decisions,
//! including routing, belong to `portal-core`. A strict profile first rejects unusual HTTP (see
//! [`crate::strictness`]).

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http::header::{CONNECTION, EXPECT, HeaderValue};
use http::request::Parts;
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Body as HttpBody;
use portal_core::fault::RequestFaults;
use portal_core::manager::{CheckInResponse, Manager, ManagerRequest, ManagerRoute};
use portal_core::{
    Body, Changes, Content, EncodedResponse, Explanation, Portal, PortalResponse, RawRequest,
    Rejection,
};
use protocol::checkin;
use protocol::dialect::Dialect;
use protocol::endpoint::{self, Endpoint};
use protocol::id::AgentId;
use protocol::limits;
use protocol::problem::{Problem, ProblemCode};
use tokio::time::Instant;

use crate::clock::Clock;
use crate::journal::flight::{Arrival, Flight, Outcome};
use crate::journal::{Journal, Node};
use crate::latency::Latencies;
use crate::serve::Connections;
use crate::store::{PersistError, Store, commit_delay};
use crate::strictness;
use scenario::fault::profile::Profile;

/// Reading stops when a body exceeds this size (WIRE-2).
const BODY_BYTES_MAX: u64 = limits::BODY_BYTES_MAX as u64;
/// How long the rest of a body is read and discarded after a 413 response (SIGN-6).
const DRAIN_TIMEOUT: Duration = Duration::from_secs(limits::DRAIN_SECONDS_MAX);
/// Timeout for receiving a body (WIRE-7).
pub(crate) const BODY_TIME_MAX: Duration = Duration::from_secs(limits::REQUEST_SECONDS_MAX);

/// Request extension with the client's IP address. A request without it is treated as coming from
/// loopback.
#[derive(Debug, Clone, Copy)]
pub struct Peer(pub IpAddr);

/// The request handler of the agent API.
pub struct AgentApi {
    portal: Arc<Portal>,
    manager: Arc<Manager>,
    dialect: Dialect,
    profile: Profile,
    clock: Clock,
    journal: Arc<Journal>,
    latencies: Arc<Latencies>,
    check_ins: Arc<CheckIns>,
    store: Option<Arc<Store>>,
    connections: Arc<Connections>,
}

/// Counts the Manager's responses by status since the start or the last reset. The portal counts
/// all other responses.
#[derive(Debug, Default)]
pub struct CheckIns(Mutex<BTreeMap<u16, u64>>);

impl CheckIns {
    pub fn by_status(&self) -> BTreeMap<u16, u64> {
        self.lock().clone()
    }

    pub fn clear(&self) {
        self.lock().clear();
    }

    fn count(&self, status: u16) {
        *self.lock().entry(status).or_default() += 1;
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u16, u64>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Counts a request as unanswered when dropped, which happens if the client disconnects and hyper
/// cancels the handler.
struct UnansweredGuard<'a> {
    portal: &'a Portal,
    endpoint: Option<Endpoint>,
}

impl UnansweredGuard<'_> {
    /// Disarms the guard. The code that produces the response counts the request instead.
    fn disarm(self) {
        std::mem::forget(self);
    }
}

impl Drop for UnansweredGuard<'_> {
    fn drop(&mut self) {
        self.portal.count_unanswered(self.endpoint);
    }
}

/// The reason why a request ended without a response. Its connection is closed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Aborted {
    /// The connection failed while the body was being read, or a reset ended the request.
    #[error("the body was truncated")]
    Broken,
    /// The body did not arrive within the request timeout (WIRE-7).
    #[error("the body was not complete within {} s", BODY_TIME_MAX.as_secs())]
    Stalled,
}

/// The dependencies of an [`AgentApi`].
pub struct Wiring {
    pub portal: Arc<Portal>,
    pub manager: Arc<Manager>,
    /// The wire names of headers and JSON fields.
    pub dialect: Dialect,
    /// Determines how strictly HTTP is checked.
    pub profile: Profile,
    pub clock: Clock,
    pub journal: Arc<Journal>,
    pub latencies: Arc<Latencies>,
    pub check_ins: Arc<CheckIns>,
    /// Persists the portal's changes, if there is a data file.
    pub store: Option<Arc<Store>>,
    /// The agents' connections, whose number decides how long the store gathers changes.
    pub connections: Arc<Connections>,
}

impl AgentApi {
    pub fn new(wiring: Wiring) -> Self {
        let Wiring {
            portal,
            manager,
            dialect,
            profile,
            clock,
            journal,
            latencies,
            check_ins,
            store,
            connections,
        } = wiring;
        Self {
            portal,
            manager,
            dialect,
            profile,
            clock,
            journal,
            latencies,
            check_ins,
            store,
            connections,
        }
    }

    /// Handles one request. `content_length_line` is the result of
    /// [`crate::wire::Progress::request_begins`].
    ///
    /// # Errors
    /// Fails if the body does not arrive or a reset ends the request. No response can be sent in
    /// that case.
    pub async fn handle<B>(
        &self,
        request: Request<B>,
        content_length_line: bool,
    ) -> Result<Response<Full<Bytes>>, Aborted>
    where
        B: HttpBody<Data = Bytes> + Send + Unpin + 'static,
        B::Error: Send,
    {
        let (head, mut body) = request.into_parts();
        let target = head
            .uri
            .path_and_query()
            .map_or(head.uri.path(), |target| target.as_str());

        let endpoint = self.endpoint(&head, target);
        let tap = head.extensions.get::<Arc<crate::tap::Tap>>();
        let stays_open = tap.is_some_and(|tap| tap.stays_open);
        if stays_open && self.portal.is_closed(self.clock.now().monotonic_ms) {
            let check_in =
                ManagerRoute::of(head.method.as_str(), target).map(|_| Endpoint::CheckIn);
            let mut flight = self.arrive(&head, target, endpoint.or(check_in)).await;
            flight.read_body(&mut body, &self.dialect).await?;
            flight.refuse();
            return Err(Aborted::Broken);
        }

        // A dialect may give one of the portal's endpoints the Manager's path.
        if endpoint.is_none_or(|it| it == Endpoint::CheckIn)
            && let Some(route) = ManagerRoute::of(head.method.as_str(), target)
        {
            return self.check_in(route, head, body).await;
        }
        if endpoint.is_none()
            && head.method == http::Method::POST
            && let Some(service) = checkin::parse_last_access_path(head.uri.path())
        {
            return self.last_access(service, head, body).await;
        }

        // Declared before the guard, so that a reset also waits for the guard to count.
        let mut flight = self.arrive(&head, target, endpoint).await;
        if self.profile.is_strict()
            && let Some(explanation) = strictness::check(&head, content_length_line)
        {
            let rejection = self.reject_http(flight, endpoint, explanation);
            return Ok(close_after(rejection, &head, body));
        }

        let guard = UnansweredGuard {
            portal: &self.portal,
            endpoint,
        };
        let body_bytes = flight.read_body(&mut body, &self.dialect).await.inspect_err(|aborted| {
            tracing::debug!(%target, reason = %aborted, "request aborted while reading its body");
        })?;

        let headers = raw_headers(&head);
        let raw = RawRequest {
            method: head.method.as_str(),
            target,
            headers: &headers,
            body: body_bytes
                .as_ref()
                .map_or(Body::TooLarge, |body| Body::Complete(body)),
        };
        let mut triggered = self.portal.select_faults(&raw, self.clock.now());
        if let Some(triggered) = &mut triggered {
            flight.record_faults(triggered.names());
            flight.log_faults(triggered);
            flight.unless_reset(self.apply_delays(triggered)).await?;
            for changes in triggered.prepare(&self.portal, self.clock.now()) {
                // A write failure is permanent, so the `persist` call below reports it.
                self.persist(&changes).await.ok();
            }
        }
        guard.disarm();

        let now = flight.now();
        let handle_request = |now| self.portal.respond(&raw, now);
        let (decision, changes) = match &mut triggered {
            None => handle_request(now),
            Some(triggered) => triggered.respond(&self.portal, now, handle_request),
        };
        if self.store.is_some() {
            // The changes stand even if the client does not wait for the disk.
            flight.record_decision(Outcome::of(&decision, &self.dialect));
        }

        // Persist the changes before the response reveals them.
        let decision = match self.persist(&changes).await {
            Ok(()) => decision,
            Err(error) => persist_error_response(decision, error),
        };

        let now = flight.now();
        let mut encoded = decision.encode(&self.dialect);
        flight.rewrite(&mut encoded);
        if let Some(triggered) = &mut triggered {
            triggered.corrupt(&self.portal, &mut encoded, now);
        }
        encoded.date(&self.portal, now);

        if let Some(endpoint) = decision.endpoint {
            self.latencies.record(endpoint, flight.elapsed());
        }
        let mut outcome = with_faults(Outcome::of(&decision, &self.dialect), triggered.as_ref());
        if let Some(body) = &body_bytes {
            flight.flag(&mut outcome, body, &self.dialect);
        }
        flight.record_response(&encoded, decision.success_body(), triggered.as_ref());
        flight.finish(outcome);

        let mut response = to_http_response(encoded);
        let script = triggered.as_ref().and_then(RequestFaults::script);
        if let Some(script) = script {
            response.extensions_mut().insert(script);
        }
        Ok(if body_bytes.is_none() {
            close_after(response, &head, body)
        } else {
            response
        })
    }

    /// Passes the report that a service was used to the Manager. Fault rules do not apply.
    async fn last_access<B>(
        &self,
        service: u64,
        head: Parts,
        mut body: B,
    ) -> Result<Response<Full<Bytes>>, Aborted>
    where
        B: HttpBody<Data = Bytes> + Send + Unpin + 'static,
        B::Error: Send,
    {
        let mut flight = self.arrive(&head, head.uri.path(), None).await;
        flight.read_body(&mut body, &self.dialect).await?;
        let headers = raw_headers(&head);
        let peer = peer_address(&head);
        let now = self.clock.now().wall;
        let response = self
            .manager
            .record_last_access(service, peer, &headers, now);
        let response = CheckInResponse::from(response);
        flight.finish(Outcome {
            status: response.encoded.status,
            proven: response.explanation.is_none(),
            explanation: response.explanation,
            ..Outcome::default()
        });
        Ok(to_http_response(response.encoded))
    }

    /// Passes a check-in to the Manager. The real Manager is third-party software that accepts any
    /// valid HTTP, so the strict checks do not apply.
    async fn check_in<B>(
        &self,
        route: ManagerRoute,
        head: Parts,
        mut body: B,
    ) -> Result<Response<Full<Bytes>>, Aborted>
    where
        B: HttpBody<Data = Bytes> + Send + Unpin + 'static,
        B::Error: Send,
    {
        let endpoint = Endpoint::CheckIn;
        let mut flight = self.arrive(&head, head.uri.path(), Some(endpoint)).await;
        let guard = UnansweredGuard {
            portal: &self.portal,
            endpoint: Some(endpoint),
        };

        let body_bytes = flight.read_body(&mut body, &self.dialect).await?;
        let headers = raw_headers(&head);
        let raw = RawRequest {
            method: head.method.as_str(),
            target: checkin::PATH,
            headers: &headers,
            body: body_bytes
                .as_ref()
                .map_or(Body::TooLarge, |body| Body::Complete(body)),
        };

        let mut triggered = self.portal.select_faults(&raw, self.clock.now());
        if let Some(triggered) = &triggered {
            flight.record_faults(triggered.names());
            flight.log_faults(triggered);
            flight.unless_reset(self.apply_delays(triggered)).await?;
        }
        guard.disarm();

        let now = self.clock.now();
        let manager_request = ManagerRequest {
            place: route,
            peer: peer_address(&head),
            method: head.method.as_str(),
            headers: &headers,
            body: body_bytes.as_deref(),
        };
        let nonce = u64::try_from(self.clock.elapsed().as_nanos()).unwrap_or_default();
        let CheckInResponse {
            encoded,
            manager_status,
            code,
            explanation,
            ..
        } = self.manager.respond_with_faults(
            &manager_request,
            &self.portal,
            triggered.as_mut(),
            now,
            nonce,
        );

        if let Some(status) = manager_status {
            self.check_ins.count(status);
        }
        self.latencies.record(endpoint, flight.elapsed());
        let mut outcome = Outcome {
            status: encoded.status,
            code,
            proven: explanation.is_none(),
            explanation,
            ..Outcome::default()
        };
        flight.flag(
            &mut outcome,
            body_bytes.as_deref().unwrap_or_default(),
            &self.dialect,
        );
        flight.record_response(&encoded, None, triggered.as_ref());
        flight.finish(with_faults(outcome, triggered.as_ref()));

        let mut response = to_http_response(encoded);
        let script = triggered.as_ref().and_then(RequestFaults::script);
        if let Some(script) = script {
            response.extensions_mut().insert(script);
        }
        Ok(match body_bytes {
            Some(_) => response,
            None => close_after(response, &head, body),
        })
    }

    async fn arrive(&self, head: &Parts, target: &str, endpoint: Option<Endpoint>) -> Flight<'_> {
        let arrival = Arrival {
            head,
            target,
            endpoint,
            dialect: &self.dialect,
        };
        let node_of = |agent: &AgentId| {
            let (cluster, name) = self.portal.node_of(agent)?;
            Some(Node { cluster, name })
        };
        self.journal.arrive(arrival, self.clock, node_of).await
    }

    /// Sleeps for as long as the triggered faults delay the request.
    async fn apply_delays(&self, triggered: &RequestFaults) {
        let started_at = Instant::now();
        while let Some(remaining) =
            triggered.next_wait(&self.portal, started_at.elapsed(), self.clock.now())
        {
            tokio::time::sleep(remaining).await;
        }
    }

    async fn persist(&self, changes: &Changes) -> Result<(), PersistError> {
        let Some(store) = &self.store else {
            return Ok(());
        };
        let delay = commit_delay(self.connections.open.load(Relaxed));
        store.persist_within(&self.portal, changes, delay).await
    }

    /// Rejects a request that fails the strict HTTP checks. The connection is closed afterwards,
    /// because its framing may be invalid.
    fn reject_http(
        &self,
        mut flight: Flight<'_>,
        endpoint: Option<Endpoint>,
        explanation: Explanation,
    ) -> Response<Full<Bytes>> {
        let detail = format!(
            "{}: expected {}; got {} (the profile `friendly` allows it)",
            explanation.rule, explanation.expected, explanation.came
        );
        let rejection = Rejection {
            problem: Problem::new(ProblemCode::InvalidRequest, detail),
            allow: None,
            explanation,
        };
        let decision = PortalResponse {
            endpoint,
            agent: None,
            content: Content::Refused(Box::new(rejection)),
        };
        self.portal.count(&decision);
        let encoded = decision.encode(&self.dialect);
        flight.record_response(&encoded, None, None);
        flight.finish(Outcome::of(&decision, &self.dialect));
        to_http_response(encoded)
    }

    fn endpoint(&self, head: &Parts, target: &str) -> Option<Endpoint> {
        endpoint::route(&self.dialect, head.method.as_str(), target)
            .ok()
            .map(|route| route.endpoint)
    }
}

/// The headers in the form that `portal-core` takes.
fn raw_headers(head: &Parts) -> Vec<(&str, &[u8])> {
    head.headers
        .iter()
        .map(|(name, value)| (name.as_str(), value.as_bytes()))
        .collect()
}

fn peer_address(head: &Parts) -> IpAddr {
    match head.extensions.get() {
        Some(Peer(address)) => *address,
        None => Ipv4Addr::LOCALHOST.into(),
    }
}

/// Adds the faults that had an effect to an outcome.
fn with_faults(outcome: Outcome, triggered: Option<&RequestFaults>) -> Outcome {
    Outcome {
        lost: triggered.is_some_and(RequestFaults::is_truncated),
        faults: triggered.map(|it| it.names().map(str::to_owned).collect()),
        ..outcome
    }
}

/// Replaces a response with an internal error because its changes could not be persisted (KEY-4).
fn persist_error_response(decision: PortalResponse, error: PersistError) -> PortalResponse {
    let rejection = Rejection {
        problem: Problem::new(ProblemCode::Internal, error.to_string()),
        allow: None,
        explanation: Explanation {
            rule: "KEY-4",
            expected: "a data file that can be written".to_owned(),
            came: error.to_string(),
            signature: None,
        },
    };
    PortalResponse {
        content: Content::Refused(Box::new(rejection)),
        ..decision
    }
}

/// Reads a body. Returns `None` if it exceeds the limit of WIRE-2; with a `Content-Length`, this is
/// known before reading.
pub(crate) async fn read_body<B>(body: &mut B) -> Result<Option<Bytes>, Aborted>
where
    B: HttpBody<Data = Bytes> + Unpin,
{
    if body.size_hint().lower() > BODY_BYTES_MAX {
        return Ok(None);
    }
    match tokio::time::timeout(BODY_TIME_MAX, collect(body)).await {
        Ok(result) => result,
        Err(_) => Err(Aborted::Stalled),
    }
}

async fn collect<B>(body: &mut B) -> Result<Option<Bytes>, Aborted>
where
    B: HttpBody<Data = Bytes> + Unpin,
{
    let mut first = Bytes::new();
    let mut rest = BytesMut::new();
    while let Some(frame) = body.frame().await {
        let Ok(data) = frame.map_err(|_| Aborted::Broken)?.into_data() else {
            continue;
        };
        if (first.len() + rest.len() + data.len()) as u64 > BODY_BYTES_MAX {
            return Ok(None);
        }
        if first.is_empty() {
            first = data; // most bodies are one frame, and are not copied
        } else {
            rest.extend_from_slice(&data);
        }
    }
    if rest.is_empty() {
        return Ok(Some(first));
    }
    let mut joined = BytesMut::with_capacity(first.len() + rest.len());
    joined.extend_from_slice(&first);
    joined.extend_from_slice(&rest);
    Ok(Some(joined.freeze()))
}

/// Closes the connection after responding to a request whose body was not read. The rest of the
/// body is drained briefly, so that a client that is still sending receives the response instead of
/// a reset (SIGN-6).
pub(crate) fn close_after<B>(
    mut response: Response<Full<Bytes>>,
    head: &Parts,
    body: B,
) -> Response<Full<Bytes>>
where
    B: HttpBody<Data = Bytes> + Send + Unpin + 'static,
    B::Error: Send,
{
    response
        .headers_mut()
        .insert(CONNECTION, HeaderValue::from_static("close"));
    // A client that waits for `100 Continue` has not started sending, and reading the body would
    // make it start.
    if !head.headers.contains_key(EXPECT) {
        tokio::spawn(drain(body));
    }
    response
}

async fn drain<B>(mut body: B)
where
    B: HttpBody<Data = Bytes> + Unpin,
{
    let rest = async { while let Some(Ok(_)) = body.frame().await {} };
    // The connection is closed whether or not the drain times out.
    let _ = tokio::time::timeout(DRAIN_TIMEOUT, rest).await;
}

pub(crate) fn to_http_response(encoded: EncodedResponse) -> Response<Full<Bytes>> {
    let mut response = Response::new(());
    *response.status_mut() =
        StatusCode::from_u16(encoded.status).unwrap_or(StatusCode::SERVICE_UNAVAILABLE);
    encoded.append_headers(response.headers_mut());
    response.map(|()| Full::new(Bytes::from(encoded.body)))
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use hyper::server::conn::http1;
    use hyper::service::service_fn;
    use hyper_util::rt::TokioIo;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    // Wire faults rely on predicting the exact bytes that hyper writes.
    #[tokio::test(start_paused = true)]
    async fn hyper_output_matches_predicted_bytes() {
        for status in [200, 204, 304, 409, 503, 599] {
            let header = |name, value: &str| (name, value.to_owned());
            let encoded = EncodedResponse {
                status,
                headers: vec![
                    header("Content-Type", "application/json"),
                    header("Date", "Sun, 06 Nov 1994 08:49:37 GMT"),
                    header("Retry-After", "1"),
                    header("Retry-After", "2"),
                ],
                body: b"{}".to_vec(),
            };
            let expected = encoded.to_http1();
            let service = service_fn(move |_| {
                let reply = to_http_response(encoded.clone());
                async { Ok::<_, Infallible>(reply) }
            });
            let (mut client, server) = tokio::io::duplex(4096);
            let server_task = http1::Builder::new().serve_connection(TokioIo::new(server), service);
            let mut actual = vec![0; expected.len()];
            let client_task = async {
                client.write_all(b"GET / HTTP/1.1\r\n\r\n").await.unwrap();
                let read_response = client.read_exact(&mut actual);
                let _ = tokio::time::timeout(BODY_TIME_MAX, read_response).await;
            };
            tokio::select! {
                biased;
                _ = server_task => {}
                () = client_task => {}
            }
            let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
            assert_eq!(text(actual), text(expected));
        }
    }
}
