//! The agents' address: from HTTP to the portal's decision and back.
//!
//! It reads a body up to its limit, hands everything to `portal-core` as it came, writes the answer down, and notes
//! both in the journal. It decides nothing of the protocol; the routes, too, are the core's. What a strict portal has
//! against the HTTP itself is refused before ([`crate::strictness`]).

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http::header::{CONNECTION, EXPECT, HeaderValue};
use http::request::Parts;
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Body as HttpBody;
use portal_core::manager::{ManagerRequest, ManagerRoute};
use portal_core::{
    Body, Changes, Content, EncodedResponse, Explanation, Manager, Portal, PortalResponse,
    RawRequest, Rejection, RequestFaults,
};
use protocol::checkin;
use protocol::dialect::Dialect;
use protocol::endpoint::{self, Endpoint};
use protocol::id::AgentId;
use protocol::limits;
use protocol::problem::{Problem, ProblemCode};
use tokio::time::Instant;

use crate::clock::Clock;
use crate::journal::flag::{Made, Members};
use crate::journal::{Entry, Flag, Journal, Kept, Node};
use crate::latency::Latencies;
use crate::store::{NotKept, Store};
use crate::strictness;
pub use scenario::Profile;

/// A body longer than this is read no further (WIRE-2).
const BODY_BYTES_MAX: u64 = limits::BODY_BYTES_MAX as u64;
/// Once an answer says 413, how long the rest of the body is read and thrown away (SIGN-6).
const DRAIN: Duration = Duration::from_secs(limits::DRAIN_SECONDS_MAX);
/// How long a body may take to arrive (WIRE-7).
pub(crate) const BODY_TIME_MAX: Duration = Duration::from_secs(limits::REQUEST_SECONDS_MAX);

/// Who is on the other end of a request's connection; this process itself, where there is none.
#[derive(Debug, Clone, Copy)]
pub struct Peer(pub IpAddr);

/// The agents' side of a portal.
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
}

/// What the Manager has answered, by status, from the start or the last reset. The portal counts all the others itself.
#[derive(Debug, Default)]
pub struct CheckIns(Mutex<BTreeMap<u16, u64>>);

impl CheckIns {
    /// How often it gave each status.
    pub fn by_status(&self) -> BTreeMap<u16, u64> {
        self.counted().clone()
    }

    /// Begins again at 0.
    pub fn clear(&self) {
        self.counted().clear();
    }

    fn count(&self, status: u16) {
        *self.counted().entry(status).or_default() += 1;
    }

    fn counted(&self) -> MutexGuard<'_, BTreeMap<u16, u64>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A request that nobody has answered yet. Dropped as that, by hyper where its client goes away, it is counted as never
/// answered.
struct Unanswered<'a> {
    portal: &'a Portal,
    endpoint: Option<Endpoint>,
}

impl Unanswered<'_> {
    /// Whoever answers it now counts it.
    fn answered(self) {
        std::mem::forget(self);
    }
}

impl Drop for Unanswered<'_> {
    fn drop(&mut self) {
        self.portal.count_unanswered(self.endpoint);
    }
}

/// A request that ended before it could be answered; its connection is closed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Aborted {
    /// The connection broke inside the body.
    #[error("the body was truncated")]
    Broken,
    /// The body took longer than a whole request may (WIRE-7).
    #[error("the body was not complete within {} s", BODY_TIME_MAX.as_secs())]
    Stalled,
}

/// The parts of an [`AgentApi`].
pub struct Wiring {
    /// Decides.
    pub portal: Arc<Portal>,
    /// Answers check-ins.
    pub manager: Arc<Manager>,
    /// How headers and members are named.
    pub dialect: Dialect,
    /// How much of HTTP passes.
    pub profile: Profile,
    /// Tells the time.
    pub clock: Clock,
    /// Keeps what came.
    pub journal: Arc<Journal>,
    /// Keeps how long it took.
    pub latencies: Arc<Latencies>,
    /// Counts what the Manager answers.
    pub check_ins: Arc<CheckIns>,
    /// Keeps what the portal changes.
    pub store: Option<Arc<Store>>,
}

impl AgentApi {
    /// Puts the parts together.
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
        }
    }

    /// Answers one request. `content_length_line` is what [`crate::wire::Progress::request_begins`] told.
    ///
    /// # Errors
    /// When the body did not come; there is nothing to answer then.
    pub async fn answer<B>(
        &self,
        request: Request<B>,
        content_length_line: bool,
    ) -> Result<Response<Full<Bytes>>, Aborted>
    where
        B: HttpBody<Data = Bytes> + Send + Unpin + 'static,
        B::Error: Send,
    {
        let begun = self.clock.elapsed();
        let (head, mut body) = request.into_parts();
        let target = head
            .uri
            .path_and_query()
            .map_or(head.uri.path(), |target| target.as_str());

        let endpoint = self.endpoint(&head, target);
        // A dialect may give one of the portal's endpoints the Manager's path.
        if endpoint.is_none_or(|it| it == Endpoint::CheckIn)
            && let Some(place) = ManagerRoute::of(head.method.as_str(), target)
        {
            return self.check_in(place, head, body, begun).await;
        }
        if self.profile.is_strict()
            && let Some(explanation) = strictness::against(&head, content_length_line)
        {
            let refused = self.refuse_http(&head, target, endpoint, explanation, begun);
            return Ok(last(refused, &head, body));
        }
        let unanswered = Unanswered {
            portal: &self.portal,
            endpoint,
        };
        let read = read(&mut body).await.inspect_err(|aborted| {
            tracing::debug!(%target, reason = %aborted, "request aborted while reading its body");
        })?;

        let headers: Vec<(&str, &[u8])> = head
            .headers
            .iter()
            .map(|(name, value)| (name.as_str(), value.as_bytes()))
            .collect();
        let raw = RawRequest {
            method: head.method.as_str(),
            target,
            headers: &headers,
            body: read
                .as_ref()
                .map_or(Body::TooLarge, |body| Body::Complete(body)),
        };
        let mut strikes = self.portal.select_faults(&raw, self.clock.now());
        if let Some(strikes) = &mut strikes {
            self.waits(strikes).await;
            for changes in strikes.prepare(&self.portal, self.clock.now()) {
                // What cannot be kept now cannot be kept below either, and is told there.
                self.keep(&changes).await.ok();
            }
        }
        unanswered.answered();
        let now = self.clock.now();
        let ask = |now| self.portal.respond(&raw, now);
        let (answer, changes) = match &mut strikes {
            None => ask(now),
            Some(strikes) => strikes.respond(&self.portal, now, ask),
        };
        // What it tells of is kept first.
        let answer = match self.keep(&changes).await {
            Ok(()) => answer,
            Err(why) => not_kept(answer, why),
        };
        let now = self.clock.now();
        let mut encoded = answer.encode(&self.dialect);
        if let Some(strikes) = &mut strikes {
            strikes.corrupt(&self.portal, &mut encoded, now);
        }
        encoded.date(&self.portal, now);
        let latency = self.clock.elapsed().saturating_sub(begun);
        if let Some(endpoint) = answer.endpoint {
            self.latencies.record(endpoint, latency);
        }
        let mut flags = Vec::new();
        let mut unknown_members = Vec::new();
        let canonical = (answer.endpoint.zip(read.as_deref()))
            .and_then(|(endpoint, body)| self.dialect.request_to_canonical(endpoint, body).ok());
        if let (Some(endpoint), Some(agent), Some(_)) = (answer.endpoint, &answer.agent, &read) {
            let body = canonical.as_deref().unwrap_or_default();
            let members = Members::of(endpoint, body);
            flags = self.journal.judge(
                agent,
                Made {
                    endpoint,
                    began: begun,
                    ended: begun + latency,
                    excused: answer.code().is_some() || strikes.is_some() || members.is_first,
                },
            );
            if !members.unknown.is_empty() {
                flags.push(Flag::UnknownMembers);
            }
            unknown_members = members.unknown;
        }
        let agent = answer.agent.clone().or_else(|| self.claimed(&head));
        let enrolls = canonical
            .as_deref()
            .filter(|_| answer.endpoint == Some(Endpoint::Enroll));
        self.journal.push(Entry {
            at: now.wall,
            proven: answer.agent.is_some(),
            node: self
                .node(agent.as_ref())
                .or_else(|| Node::enrolling(enrolls?)),
            endpoint: answer.endpoint,
            method: head.method.clone(),
            target: cut(target),
            status: (answer.success_body()).map_or(answer.status(), |it| {
                self.dialect.success_statuses(it.endpoint())[0]
            }),
            code: answer.code(),
            lost: strikes.as_ref().is_some_and(RequestFaults::is_truncated),
            latency_us: micros(latency),
            body: match (answer.endpoint, read.as_deref()) {
                (Some(Endpoint::Enroll), Some(wire)) => Kept::enrollment(wire, enrolls),
                (endpoint, body) => Kept::of(endpoint, body),
            },
            agent,
            explanation: answer.into_explanation(),
            faults: (strikes.iter().flat_map(RequestFaults::names))
                .map(str::to_owned)
                .collect(),
            flags,
            unknown_members,
        });

        let mut response = response(encoded);
        let script = strikes.as_ref().and_then(RequestFaults::script);
        if let Some(script) = script {
            response.extensions_mut().insert(script);
        }
        Ok(if read.is_none() {
            last(response, &head, body)
        } else {
            response
        })
    }

    /// A check-in is the Manager's affair, which is a program of others and takes what HTTP allows.
    async fn check_in<B>(
        &self,
        place: ManagerRoute,
        head: Parts,
        mut body: B,
        begun: Duration,
    ) -> Result<Response<Full<Bytes>>, Aborted>
    where
        B: HttpBody<Data = Bytes> + Send + Unpin + 'static,
        B::Error: Send,
    {
        let endpoint = Endpoint::CheckIn;
        let unanswered = Unanswered {
            portal: &self.portal,
            endpoint: Some(endpoint),
        };
        let read = read(&mut body).await?;
        let headers = head.headers.iter();
        let headers: Vec<(&str, &[u8])> = headers
            .map(|(name, value)| (name.as_str(), value.as_bytes()))
            .collect();
        let raw = RawRequest {
            method: head.method.as_str(),
            target: checkin::PATH,
            headers: &headers,
            body: (read.as_ref()).map_or(Body::TooLarge, |body| Body::Complete(body)),
        };
        let mut strikes = self.portal.select_faults(&raw, self.clock.now());
        if let Some(strikes) = &strikes {
            self.waits(strikes).await;
        }
        unanswered.answered();
        let now = self.clock.now();
        let instead = (strikes.as_ref()).and_then(|it| it.intercept(&self.portal, now));
        // Of a snapshot that a fault makes another one the Manager does not know the tag.
        let is_another = strikes
            .as_ref()
            .is_some_and(RequestFaults::has_snapshot_fault);
        let is_tag = |(name, _): &&(&str, &[u8])| is_another && *name == "if-none-match";
        let sent = headers.iter().find(is_tag);
        let sent = sent.and_then(|(_, tag)| std::str::from_utf8(tag).ok());
        let headers: Vec<(&str, &[u8])> = (headers.iter().filter(|header| !is_tag(header)))
            .copied()
            .collect();
        let asked = ManagerRequest {
            place,
            peer: head
                .extensions
                .get::<Peer>()
                .map_or(Ipv4Addr::LOCALHOST.into(), |peer| peer.0),
            method: head.method.as_str(),
            headers: &headers,
            body: read.as_deref(),
        };
        let (mut encoded, code, explanation) = match instead {
            Some((answer, _)) => {
                let encoded = answer.encode(&self.dialect);
                (encoded, answer.code(), answer.into_explanation())
            }
            None => {
                let mut said = self.manager.respond(&asked, now.wall);
                if let Some(strikes) = &mut strikes {
                    let since = u64::try_from(self.clock.elapsed().as_nanos());
                    strikes.tamper_with_snapshot(&self.portal, |fault| {
                        said.tamper(fault, sent, since.unwrap_or_default())
                    });
                }
                self.check_ins.count(said.status);
                let explanation = said.code.map(|code| {
                    Box::new(Explanation {
                        rule: "MGR-3",
                        expected: "a valid check-in".to_owned(),
                        came: code.to_owned(),
                        signature: None,
                    })
                });
                let encoded = EncodedResponse {
                    status: said.status,
                    headers: said.headers,
                    body: said.body,
                };
                (encoded, None, explanation)
            }
        };
        if let Some(strikes) = &mut strikes {
            strikes.corrupt(&self.portal, &mut encoded, now);
        }
        let latency = self.clock.elapsed().saturating_sub(begun);
        self.latencies.record(endpoint, latency);
        self.journal.push(Entry {
            at: now.wall,
            proven: explanation.is_none(),
            node: read.as_deref().and_then(Node::checking_in),
            agent: None,
            endpoint: Some(endpoint),
            method: head.method.clone(),
            target: cut(head.uri.path()),
            status: encoded.status,
            code,
            lost: strikes.as_ref().is_some_and(RequestFaults::is_truncated),
            latency_us: micros(latency),
            body: Kept::of(Some(endpoint), read.as_deref()),
            explanation,
            faults: (strikes.iter().flat_map(RequestFaults::names))
                .map(str::to_owned)
                .collect(),
            flags: Vec::new(),
            unknown_members: Vec::new(),
        });
        let mut response = response(encoded);
        let script = strikes.as_ref().and_then(RequestFaults::script);
        if let Some(script) = script {
            response.extensions_mut().insert(script);
        }
        Ok(match read {
            Some(_) => response,
            None => last(response, &head, body),
        })
    }

    /// What strikes a request may keep it waiting.
    async fn waits(&self, strikes: &RequestFaults) {
        let begun = Instant::now();
        while let Some(still) = strikes.next_wait(&self.portal, begun.elapsed(), self.clock.now()) {
            tokio::time::sleep_until(Instant::now() + still).await;
        }
    }

    async fn keep(&self, changes: &Changes) -> Result<(), NotKept> {
        match &self.store {
            Some(store) => store.keep(&self.portal, changes).await,
            None => Ok(()),
        }
    }

    /// Answers a request whose HTTP a strict portal does not take. The connection ends with it, for its framing may
    /// be what is wrong.
    fn refuse_http(
        &self,
        head: &Parts,
        target: &str,
        endpoint: Option<Endpoint>,
        explanation: Explanation,
        begun: Duration,
    ) -> Response<Full<Bytes>> {
        let detail = format!(
            "{}: expected {}; got {} (the profile `friendly` allows it)",
            explanation.rule, explanation.expected, explanation.came
        );
        let refused = Rejection {
            problem: Problem::new(ProblemCode::InvalidRequest, detail),
            allow: None,
            explanation,
        };
        let answer = PortalResponse {
            endpoint,
            agent: None,
            content: Content::Refused(Box::new(refused)),
        };
        self.portal.count(&answer);
        let encoded = answer.encode(&self.dialect);
        let agent = self.claimed(head);
        self.journal.push(Entry {
            at: self.clock.now().wall,
            proven: false,
            node: self.node(agent.as_ref()),
            agent,
            endpoint,
            method: head.method.clone(),
            target: cut(target),
            status: answer.status(),
            code: answer.code(),
            lost: false,
            latency_us: micros(self.clock.elapsed().saturating_sub(begun)),
            body: Kept::Unread,
            explanation: answer.into_explanation(),
            faults: Vec::new(),
            flags: Vec::new(),
            unknown_members: Vec::new(),
        });
        response(encoded)
    }

    /// The endpoint that a head names.
    fn endpoint(&self, head: &Parts, target: &str) -> Option<Endpoint> {
        endpoint::route(&self.dialect, head.method.as_str(), target)
            .ok()
            .map(|route| route.endpoint)
    }

    /// The node of an agent that is enrolled.
    fn node(&self, agent: Option<&AgentId>) -> Option<Node> {
        let (cluster, name) = self.portal.node_of(agent?)?;
        Some(Node { cluster, name })
    }

    /// The agent that a head names, proved or not.
    fn claimed(&self, head: &Parts) -> Option<AgentId> {
        head.headers
            .get(self.dialect.header_agent_id())?
            .to_str()
            .ok()?
            .parse()
            .ok()
    }
}

/// What is answered instead of what the portal decided and could not keep (KEY-4).
fn not_kept(answer: PortalResponse, why: NotKept) -> PortalResponse {
    let refused = Rejection {
        problem: Problem::new(ProblemCode::Internal, why.to_string()),
        allow: None,
        explanation: Explanation {
            rule: "KEY-4",
            expected: "a data file that can be written".to_owned(),
            came: why.to_string(),
            signature: None,
        },
    };
    PortalResponse {
        content: Content::Refused(Box::new(refused)),
        ..answer
    }
}

/// Reads a body; none when it is larger than WIRE-2 allows, which a `Content-Length` tells before any byte of it.
pub(crate) async fn read<B>(body: &mut B) -> Result<Option<Bytes>, Aborted>
where
    B: HttpBody<Data = Bytes> + Unpin,
{
    if body.size_hint().lower() > BODY_BYTES_MAX {
        return Ok(None);
    }
    match tokio::time::timeout(BODY_TIME_MAX, collect(body)).await {
        Ok(read) => read,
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
    let mut whole = BytesMut::with_capacity(first.len() + rest.len());
    whole.extend_from_slice(&first);
    whole.extend_from_slice(&rest);
    Ok(Some(whole.freeze()))
}

/// An answer to a request whose body was not read: the last one of its connection. What is left of the body is read and
/// thrown away for a moment, so that a client that is still sending reads its answer instead of a reset (SIGN-6).
pub(crate) fn last<B>(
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
    // A client that waits for `100 Continue` has not begun to send, and would begin if the body were read.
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
    // Whether it ended or took too long, the connection is closed.
    let _ = tokio::time::timeout(DRAIN, rest).await;
}

pub(crate) fn response(encoded: EncodedResponse) -> Response<Full<Bytes>> {
    let mut response = Response::new(());
    *response.status_mut() =
        StatusCode::from_u16(encoded.status).unwrap_or(StatusCode::SERVICE_UNAVAILABLE);
    encoded.append_headers(response.headers_mut());
    response.map(|()| Full::new(Bytes::from(encoded.body)))
}

/// At most 512 bytes of a target.
fn cut(target: &str) -> String {
    target[..target.floor_char_boundary(512)].to_owned()
}

fn micros(span: Duration) -> u64 {
    u64::try_from(span.as_micros()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use hyper::server::conn::http1;
    use hyper::service::service_fn;
    use hyper_util::rt::TokioIo;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    // Which faults of the wire change an answer is known before hyper has written it.
    #[tokio::test(start_paused = true)]
    async fn hyper_writes_an_answer_as_its_faults_take_it_to_be() {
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
            let due = encoded.to_http1();
            let service = service_fn(move |_| {
                let answer = response(encoded.clone());
                async { Ok::<_, Infallible>(answer) }
            });
            let (mut client, server) = tokio::io::duplex(4096);
            let serving = http1::Builder::new().serve_connection(TokioIo::new(server), service);
            let mut came = vec![0; due.len()];
            let asking = async {
                client.write_all(b"GET / HTTP/1.1\r\n\r\n").await.unwrap();
                let all = client.read_exact(&mut came);
                let _ = tokio::time::timeout(BODY_TIME_MAX, all).await;
            };
            tokio::select! {
                biased;
                _ = serving => {}
                () = asking => {}
            }
            let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
            assert_eq!(text(came), text(due));
        }
    }
}
