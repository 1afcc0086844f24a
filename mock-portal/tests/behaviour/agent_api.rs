//! Tests of the agent API without sockets: request handling, responses and journal entries.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response, Version};
use http_body_util::{BodyExt as _, Full};
use hyper::body::{Body, Frame, SizeHint};
use mock_portal::agent_api::{Aborted, AgentApi, Wiring};
use mock_portal::clock::Clock;
use mock_portal::journal::{Capacity, Filter, Journal, Line};
use mock_portal::latency::Latencies;
use portal_core::control::ClockInput;
use portal_core::manager::{Manager, ManagerSettings};
use portal_core::{Portal, Settings};
use protocol::endpoint::Endpoint;
use protocol::limits;
use scenario::fault::profile::Profile;
use serde_json::{Value, json};

use super::client::{Agent, ENROLL, Message, SYNC, post, token};

pub(crate) struct Harness {
    api: AgentApi,
    pub(crate) portal: Arc<Portal>,
    pub(crate) journal: Arc<Journal>,
    latencies: Arc<Latencies>,
}

/// Creates a Manager without any sites.
pub(crate) fn manager(portal: &Portal) -> Arc<Manager> {
    let behaviour = ManagerSettings::of(Profile::Strict);
    Arc::new(Manager::new(
        behaviour,
        [0; 32],
        Arc::clone(portal.known_secrets()),
    ))
}

pub(crate) fn new_harness(profile: Profile) -> Harness {
    let settings = Settings::of_seed(7);
    let dialect = settings.dialect.clone();
    let portal = Arc::new(Portal::new(settings));
    let journal =
        Arc::new(Journal::new(Capacity::default()).with_redaction(portal.known_secrets()));
    let latencies = Arc::new(Latencies::default());
    let api = AgentApi::new(Wiring {
        portal: Arc::clone(&portal),
        manager: manager(&portal),
        dialect,
        profile,
        clock: Clock::start(),
        journal: Arc::clone(&journal),
        latencies: Arc::clone(&latencies),
        check_ins: Arc::default(),
        store: None,
        connections: Arc::default(),
    });
    Harness {
        api,
        portal,
        journal,
        latencies,
    }
}

impl Harness {
    pub(crate) async fn send(&self, message: &Message) -> Response<Value> {
        let request = request(message)
            .body(Full::new(Bytes::from(message.body.clone())))
            .unwrap();
        self.handle(request).await.unwrap()
    }

    async fn handle<B>(&self, request: Request<B>) -> Result<Response<Value>, Aborted>
    where
        B: Body<Data = Bytes> + Send + Unpin + 'static,
        B::Error: Send,
    {
        let (head, body) = self.api.handle(request, false).await?.into_parts();
        let body = body.collect().await.unwrap().to_bytes();
        Ok(Response::from_parts(
            head,
            serde_json::from_slice(&body).unwrap(),
        ))
    }

    fn journal(&self, bodies: bool) -> Vec<Line> {
        self.journal
            .page(&Filter {
                limit: 100,
                bodies,
                ..Filter::default()
            })
            .entries
    }

    /// Returns the response counts by endpoint and status. Status 0 means unanswered.
    fn response_counts(&self) -> Vec<(Option<Endpoint>, u16, u64)> {
        let counters = self.portal.control(Clock::start().now()).counters();
        counters
            .answers
            .into_iter()
            .map(|line| (line.endpoint, line.status, line.count))
            .collect()
    }

    pub(crate) async fn enroll(&self, node: &str) -> Agent {
        let mut agent = Agent::new(node);
        let response = self
            .send(&agent.enrollment(&token(&self.portal, node)))
            .await;
        assert_eq!(response.status(), 200, "{response:?}");
        agent.id = response.body()["agent_id"].as_str().unwrap().to_owned();
        agent
    }
}

fn request(message: &Message) -> http::request::Builder {
    let builder = Request::builder()
        .method(message.method)
        .uri(&message.path)
        .header("Host", "127.0.0.1");
    message
        .headers
        .iter()
        .fold(builder, |builder, (name, value)| {
            builder.header(*name, value)
        })
}

// Without a clock offset, hyper adds a `Date` with the system time, which equals the portal's.
#[tokio::test]
async fn date_header_reflects_clock_offset() {
    let harness = new_harness(Profile::Strict);
    let mut agent = harness.enroll("n1").await;
    let without_offset = harness.send(&agent.sync()).await;
    assert!(
        !without_offset.headers().contains_key("date"),
        "{without_offset:?}"
    );
    let long_ago = ClockInput {
        offset_ms: -1_000_000_000_000,
        drift_ppm: 0,
    };
    harness
        .portal
        .control(Clock::start().now())
        .set_clock(long_ago);
    let with_offset = harness.send(&agent.sync()).await;
    let date = with_offset.headers()["date"].to_str().unwrap();
    let year = &with_offset.body()["portal_time"].as_str().unwrap()[..4];
    assert!(date.contains(&format!(" {year} ")), "{with_offset:?}");
}

#[tokio::test]
async fn journal_records_enrollment_and_sync() {
    let harness = new_harness(Profile::Strict);
    let mut agent = harness.enroll("n1").await;
    let response = harness.send(&agent.sync()).await;
    assert_eq!(
        (
            response.status().as_u16(),
            &response.headers()["content-type"]
        ),
        (200, &"application/json".parse().unwrap())
    );
    assert!(response.body()["portal_time"].is_string(), "{response:?}");

    let journal = harness.journal(true);
    let entries: Vec<_> = journal
        .iter()
        .map(|line| (line.endpoint, line.status, line.proven, line.code))
        .collect();
    assert_eq!(
        entries,
        [
            (Some(Endpoint::Enroll), 200, true, None),
            (Some(Endpoint::Sync), 200, true, None)
        ]
    );
    assert!(
        journal.iter().all(|line| line
            .agent
            .as_ref()
            .is_some_and(|id| id.as_str() == agent.id)),
        "{journal:?}"
    );
    assert!(
        !format!("{journal:?}").contains("pbxe_"),
        "a token is in the journal: {journal:?}"
    );
    assert!(
        journal[1].body.as_ref().unwrap().contains("\"sequence\":1"),
        "{journal:?}"
    );
    let measured: Vec<_> = harness
        .latencies
        .lines()
        .iter()
        .map(|line| (line.endpoint, line.count))
        .collect();
    assert_eq!(measured, [(Endpoint::Enroll, 1), (Endpoint::Sync, 1)]);
}

#[tokio::test]
async fn bad_signature_explanation_gives_byte_offset() {
    let harness = new_harness(Profile::Strict);
    let agent = harness.enroll("n1").await;
    // A trailing newline in the signed string is a common implementation error (SIGN-2).
    let mut message = agent.signed("POST", SYNC, b"{}".to_vec());
    let timestamp: u64 = message.headers[1].1.parse().unwrap();
    let body = protocol::hash::Sha256Hex::of(b"{}");
    let signed = format!("POST\n{SYNC}\n{timestamp}\n{body}\n");
    message.headers[2].1 = agent.key.sign(signed.as_bytes()).to_string();

    let response = harness.send(&message).await;
    assert_eq!(
        (response.status().as_u16(), &response.body()["code"]),
        (401, &json!("bad_signature"))
    );
    assert_eq!(response.headers()["www-authenticate"], "Pbx");
    let line = harness.journal(false).pop().unwrap();
    assert_eq!(
        (line.agent.unwrap().as_str(), line.proven),
        (agent.id.as_str(), false)
    );
    let explanation = serde_json::to_value(line.explanation.unwrap()).unwrap();
    assert_eq!(explanation["signature"]["canonical"], signed.trim_end());
    let near_miss = &explanation["signature"]["near_miss"];
    assert_eq!(
        (&near_miss["search"], &near_miss["offset"]),
        (&json!("found"), &json!(signed.len() - 1)),
        "{explanation}"
    );
    assert_eq!(
        (&near_miss["expected"], &near_miss["came"]),
        (&Value::Null, &json!(b'\n')),
        "{explanation}"
    );
}

/// A body that announces its length and panics if it is read.
struct UnreadableBody(u64);

impl Body for UnreadableBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        panic!("{} bytes were announced and read", self.0)
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.0)
    }
}

// rule WIRE-2: a body with an excessive announced length is rejected unread, and a streamed body at
// the limit.
#[tokio::test]
async fn oversized_body_is_not_read_completely() {
    let harness = new_harness(Profile::Strict);
    let limit = limits::BODY_BYTES_MAX as u64;
    // With this header, the body is not drained.
    let head = || request(&post(ENROLL, b"")).header("Expect", "100-continue");
    let response = harness
        .handle(head().body(UnreadableBody(limit + 1)).unwrap())
        .await
        .unwrap();
    assert_eq!(
        (response.status().as_u16(), &response.body()["code"]),
        (413, &json!("body_too_large"))
    );
    assert_eq!(response.headers()["connection"], "close");

    for (kib, status) in [(256, 400), (257, 413)] {
        let body = Chunks::new(kib, BodyEnd::Complete);
        let polled = Arc::clone(&body.polled);
        let response = harness.handle(head().body(body).unwrap()).await.unwrap();
        assert_eq!(response.status(), status, "{kib} KiB");
        assert!(
            polled.load(Relaxed) <= 257,
            "reading continued past the limit"
        );
    }
    assert_eq!(
        harness
            .journal(true)
            .first()
            .map(|line| (line.body_sha256, line.body.clone())),
        Some((None, None))
    );
}

/// A body of `count` KiB of spaces, with a configurable ending.
struct Chunks {
    count: usize,
    polled: Arc<AtomicUsize>,
    end: BodyEnd,
}

#[derive(Debug, Clone, Copy)]
enum BodyEnd {
    Complete,
    Broken,
    Never,
}

impl Chunks {
    fn new(count: usize, end: BodyEnd) -> Self {
        Self {
            count,
            polled: Arc::default(),
            end,
        }
    }
}

impl Body for Chunks {
    type Data = Bytes;
    type Error = &'static str;

    fn poll_frame(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, &'static str>>> {
        if self.polled.fetch_add(1, Relaxed) < self.count {
            return Poll::Ready(Some(Ok(Frame::data(Bytes::from_static(&[b' '; 1024])))));
        }
        match self.end {
            BodyEnd::Complete => Poll::Ready(None),
            BodyEnd::Broken => Poll::Ready(Some(Err("reset"))),
            BodyEnd::Never => Poll::Pending,
        }
    }
}

// rule WIRE-7: a request whose body does not arrive gets no response and is counted as unanswered.
#[tokio::test(start_paused = true)]
async fn incomplete_body_aborts_request() {
    let harness = new_harness(Profile::Strict);
    for (end, aborted) in [
        (BodyEnd::Broken, Aborted::Broken),
        (BodyEnd::Never, Aborted::Stalled),
    ] {
        let start = tokio::time::Instant::now();
        let response = harness
            .handle(request(&post(SYNC, b"")).body(Chunks::new(1, end)).unwrap())
            .await;
        assert_eq!(response.unwrap_err(), aborted);
        let waited = start.elapsed().as_secs();
        assert_eq!(
            waited,
            if matches!(end, BodyEnd::Never) {
                limits::REQUEST_SECONDS_MAX
            } else {
                0
            }
        );
    }
    let unrouted = harness
        .handle(
            request(&post("/nowhere", b""))
                .body(Chunks::new(0, BodyEnd::Broken))
                .unwrap(),
        )
        .await;
    assert_eq!(unrouted.unwrap_err(), Aborted::Broken);
    assert_eq!(
        harness.response_counts(),
        [(None, 0, 1), (Some(Endpoint::Sync), 0, 2)]
    );
    let ends: Vec<_> = harness
        .journal(false)
        .into_iter()
        .map(|line| (line.status, line.lost, line.explanation.unwrap().rule))
        .collect();
    assert_eq!(
        ends,
        [
            (0, true, "aborted"),
            (0, true, "WIRE-7"),
            (0, true, "aborted")
        ]
    );
}

#[tokio::test(start_paused = true)]
async fn cancelled_request_is_counted_once() {
    let harness = new_harness(Profile::Strict);
    let delay_rule = json!({"name": "late", "fault": {"delay": "1m"}});
    let control = harness.portal.control(Clock::start().now());
    control.add_fault(&delay_rule).unwrap();
    for path in [SYNC, "/api/v1/agents"] {
        let message = post(path, b"{}");
        let timeout = Duration::from_secs(1);
        let response = tokio::time::timeout(timeout, harness.send(&message)).await;
        assert!(response.is_err(), "{response:?}");
    }
    let endpoints = [Endpoint::Sync, Endpoint::CheckIn];
    assert_eq!(
        harness.response_counts(),
        endpoints.map(|endpoint| (Some(endpoint), 0, 1))
    );
}

#[tokio::test]
async fn only_strict_profile_rejects_unusual_http() {
    let http10 = |message: &Message| {
        request(message)
            .version(Version::HTTP_10)
            .body(Full::new(Bytes::from(message.body.clone())))
            .unwrap()
    };
    let strict = new_harness(Profile::Strict);
    let mut agent = strict.enroll("n1").await;
    let response = strict.handle(http10(&agent.sync())).await.unwrap();
    assert_eq!(
        (response.status().as_u16(), &response.body()["code"]),
        (400, &json!("invalid_request"))
    );
    assert_eq!(response.headers()["connection"], "close");
    assert!(
        response.body()["detail"]
            .as_str()
            .unwrap()
            .contains("RFC 9112, 2.3"),
        "{response:?}"
    );
    assert!(
        strict
            .response_counts()
            .contains(&(Some(Endpoint::Sync), 400, 1))
    );
    let line = strict.journal(false).pop().unwrap();
    assert_eq!(
        (line.explanation.unwrap().rule, line.endpoint),
        ("RFC 9112, 2.3", Some(Endpoint::Sync))
    );

    let friendly = new_harness(Profile::Friendly);
    let mut agent = friendly.enroll("n1").await;
    let response = friendly.handle(http10(&agent.sync())).await.unwrap();
    assert_eq!(response.status(), 200, "{response:?}");
    let mut absolute = agent.sync();
    absolute.path = format!("http://127.0.0.1:8470{SYNC}");
    assert_eq!(
        friendly.send(&absolute).await.status(),
        200,
        "the signature covers only the path"
    );
}

// rule SIGN-6: the route and the method are checked before the size, even if the body is not read.
#[tokio::test]
async fn route_is_checked_before_body_size() {
    let harness = new_harness(Profile::Strict);
    let too_large = limits::BODY_BYTES_MAX as u64 + 1;
    for (method, path, status) in [
        ("POST", "/nowhere", 404),
        ("PUT", SYNC, 405),
        ("POST", SYNC, 413),
    ] {
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header("Host", "h")
            .header("Expect", "100-continue");
        let response = harness
            .handle(request.body(UnreadableBody(too_large)).unwrap())
            .await
            .unwrap();
        assert_eq!(response.status(), status, "{method} {path}");
        assert_eq!(
            response
                .headers()
                .get("allow")
                .map(|allow| allow.as_bytes()),
            (status == 405).then_some(&b"POST"[..])
        );
    }
}
