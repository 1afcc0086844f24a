//! Tests the client that behaves like Go's. Each test runs the client and a scripted server side by
//! side.

#![expect(clippy::unwrap_used, reason = "a panic is how a test fails")]

use std::io::Write as _;
use std::time::Duration;

use agent_drive::transport::{Connection, Exchange, RawResponse, TimeoutMode, Timeouts};
use agent_drive::{Failure, Observer};
use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use h2::Reason;
use http::{HeaderMap, HeaderValue, Method};
use protocol::client::{HttpClient, HttpVersion};
use protocol::limits::BODY_BYTES_MAX;
use protocol::outcome::Outcome;
use tokio::join;
use tokio::time::Instant;

use crate::http2_server::{
    ACK, DATA, END_STREAM, Http2Server, PING, Peer, RST_STREAM, SETTINGS, WINDOW_UPDATE,
};
use crate::portal::{Server, ServerAction, ok};

const GZIP: (&str, &str) = ("content-encoding", "gzip");

/// Only [`skip`] lets these expire.
const TIMEOUTS: Timeouts = Timeouts {
    connect: Duration::from_secs(60),
    request: Duration::from_secs(60),
};

/// Advances the clock, which otherwise runs in real time because the sockets are real.
async fn skip(seconds: u64) {
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(seconds)).await;
    tokio::time::resume();
}

fn post() -> Exchange<'static> {
    Exchange {
        method: Method::POST,
        path: "/agent/v1/sync",
        headers: HeaderMap::new(),
        body: Bytes::from_static(b"{}"),
        timeout_mode: TimeoutMode::Whole,
    }
}

async fn send(connection: &mut Connection) -> Result<RawResponse, Failure> {
    connection.exchange(post(), &mut ()).await
}

fn gzip(body: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(body).unwrap();
    encoder.finish().unwrap()
}

#[track_caller]
fn assert_fails(result: Result<RawResponse, Failure>, outcome: Outcome, message: &str) {
    let failure = result.unwrap_err();
    assert_eq!(failure.outcome(), outcome, "{failure}");
    assert!(failure.to_string().starts_with(message), "{failure}");
}

async fn unconnected() -> (Http2Server, Connection) {
    let server = Http2Server::start().await;
    let connection = server.transport(TIMEOUTS, HeaderMap::new()).connection();
    (server, connection)
}

/// Sends a request that must arrive on a new connection, and returns that.
async fn reconnect(server: &Http2Server, connection: &mut Connection) -> Peer {
    let (response, peer) = join!(send(connection), async {
        let mut peer = server.accept().await;
        peer.serve().await;
        peer
    });
    assert_eq!(response.unwrap().body, "{}");
    peer
}

/// A connection that has served the request of stream 1.
async fn connected() -> (Http2Server, Connection, Peer) {
    let (server, mut connection) = unconnected().await;
    let mut peer = reconnect(&server, &mut connection).await;
    peer.ping().await;
    (server, connection, peer)
}

/// Checks that the next request uses the same connection, and that no other request precedes it.
async fn assert_reused(connection: &mut Connection, peer: &mut Peer, expected_stream: u32) {
    let (response, ()) = join!(send(connection), async {
        assert_eq!(peer.request().await, expected_stream);
        peer.respond_with(expected_stream, &[], b"again").await;
    });
    assert_eq!(response.unwrap().body, "again");
}

#[derive(Default)]
struct Events {
    names: Vec<&'static str>,
    times: Vec<Instant>,
}

impl Observer for Events {
    fn tls(&mut self, _: Duration, resumed: bool) {
        self.names.push(if resumed { "resumed" } else { "full" });
    }

    fn connected(&mut self, reused: bool) {
        self.names.push(if reused { "reused" } else { "new" });
    }

    fn first_byte_out(&mut self, at: Instant) {
        self.times.push(at);
    }

    fn last_byte_in(&mut self, at: Instant) {
        self.times.push(at);
    }
}

#[tokio::test]
async fn settings_and_window_are_those_of_go() {
    let (server, mut connection) = unconnected().await;
    let (response, _peer) = join!(send(&mut connection), async {
        let mut peer = server.accept().await;
        let settings = peer.next_of(SETTINGS).await.payload;
        let settings: Vec<_> = settings
            .chunks(6)
            .map(|it| (it[1], u32::from_be_bytes(it[2..].try_into().unwrap())))
            .collect();
        // ENABLE_PUSH, INITIAL_WINDOW_SIZE, MAX_FRAME_SIZE and MAX_HEADER_LIST_SIZE.
        assert_eq!(
            settings,
            [(2, 0), (4, 4 << 20), (5, 1 << 20), (6, 10 << 20)]
        );
        let update = peer.next_of(WINDOW_UPDATE).await;
        assert_eq!(update.payload, (1_u32 << 30).to_be_bytes());
        peer.serve().await;
        peer
    });
    assert_eq!(response.unwrap().status, 200);
    assert_eq!(connection.usage().version, Some(HttpVersion::Http2));
}

#[tokio::test]
async fn request_reaches_a_real_server_with_its_headers_and_a_body_beyond_the_window() {
    let server = Http2Server::start().await;
    let headers = [
        ("host", "portal.example"),
        ("keep-alive", "5"),
        ("x-key", "k"),
    ];
    let headers = headers.map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap()));
    let mut connection = server
        .transport(TIMEOUTS, headers.into_iter().collect())
        .connection();
    tokio::spawn(async move {
        let mut peer = h2::server::handshake(server.accept_tls().await)
            .await
            .unwrap();
        let (request, mut responder) = peer.accept().await.unwrap().unwrap();
        tokio::spawn(async move { peer.accept().await.is_none() });
        let (head, mut body) = request.into_parts();
        let mut length = 0;
        while let Some(chunk) = body.data().await {
            let chunk = chunk.unwrap();
            length += chunk.len();
            body.flow_control().release_capacity(chunk.len()).unwrap();
        }
        let mut response = http::Response::new(());
        *response.headers_mut() = head.headers;
        let declared = response.headers_mut().remove("content-length").unwrap();
        let echo = format!("{} {} {declared:?} {length}", head.method, head.uri);
        let mut stream = responder.send_response(response, false).unwrap();
        stream.send_data(echo.into(), true).unwrap();
    });
    let request = Exchange {
        body: vec![b' '; 200_000].into(),
        ..post()
    };
    let response = connection.exchange(request, &mut ()).await.unwrap();
    assert_eq!(
        response.body,
        "POST https://portal.example/agent/v1/sync \"200000\" 200000"
    );
    assert_eq!(response.headers.len(), 2, "{:?}", response.headers);
    assert_eq!(response.headers["accept-encoding"], "gzip");
    assert_eq!(response.headers["x-key"], "k");
}

#[tokio::test]
async fn connection_is_reused_and_its_successor_resumes_no_session() {
    let (server, mut connection, mut peer) = connected().await;
    let mut events = Events::default();
    let before = Instant::now();
    let (response, arrived) = join!(connection.exchange(post(), &mut events), async {
        let stream = peer.request().await;
        let arrived = Instant::now();
        peer.respond_with(stream, &[], b"{}").await;
        arrived
    });
    response.unwrap();
    assert_eq!(events.names, ["reused"]);
    assert!(
        [
            before,
            events.times[0],
            arrived,
            events.times[1],
            Instant::now()
        ]
        .is_sorted()
    );

    connection.close();
    peer.expect_close().await;
    let mut events = Events::default();
    let (response, _peer) = join!(connection.exchange(post(), &mut events), async {
        let mut peer = server.accept().await;
        peer.serve().await;
        peer
    });
    response.unwrap();
    assert_eq!(events.names, ["full", "new"]);
}

#[tokio::test]
async fn goaway_or_close_while_idle_costs_no_request() {
    for sends_go_away in [true, false] {
        let (server, mut connection, mut peer) = connected().await;
        if sends_go_away {
            peer.go_away(1, Reason::NO_ERROR).await;
        } else {
            peer.close().await;
        }
        // The client closes its side without waiting for its next request.
        peer.expect_close().await;
        reconnect(&server, &mut connection).await;
        assert!(!connection.usage().is_resent);
    }
}

#[tokio::test]
async fn request_above_the_last_stream_of_goaway_is_sent_on_a_new_connection() {
    let (server, mut connection, mut peer) = connected().await;
    let (response, _peer) = join!(send(&mut connection), async {
        assert_eq!(peer.request().await, 3);
        peer.go_away(1, Reason::NO_ERROR).await;
        peer.expect_close().await;
        let mut next = server.accept().await;
        next.serve().await;
        next
    });
    assert_eq!(response.unwrap().body, "{}");
    assert!(connection.usage().is_resent);
}

#[tokio::test]
async fn request_that_goaway_covers_is_completed_and_never_sent_again() {
    let (server, mut connection, mut peer) = connected().await;
    let (response, ()) = join!(send(&mut connection), async {
        let stream = peer.request().await;
        peer.go_away(stream, Reason::NO_ERROR).await;
        peer.ping().await;
        peer.respond_with(stream, &[], b"last").await;
    });
    assert_eq!(response.unwrap().body, "last");
    assert!(connection.usage().is_close_announced && !connection.is_open());

    let mut peer = reconnect(&server, &mut connection).await;
    let (response, ()) = join!(send(&mut connection), async {
        let stream = peer.request().await;
        peer.go_away(stream, Reason::INTERNAL_ERROR).await;
        peer.close().await;
    });
    let message =
        "the connection closed before the response was complete, after GOAWAY with INTERNAL_ERROR";
    assert_fails(response, Outcome::ClosedEarly, message);
    assert!(!connection.usage().is_resent);
}

#[tokio::test]
async fn goaway_with_an_error_fails_the_first_request_of_a_connection() {
    let (server, mut connection) = unconnected().await;
    let (response, _peer) = join!(send(&mut connection), async {
        let mut peer = server.accept().await;
        peer.request().await;
        peer.go_away(0, Reason::ENHANCE_YOUR_CALM).await;
        peer
    });
    let message = "the server rejected the first request of an HTTP/2 connection (GOAWAY with ENHANCE_YOUR_CALM)";
    assert_fails(response, Outcome::Reset, message);
}

#[tokio::test]
async fn close_without_goaway_fails_the_request() {
    for (begins_response, outcome) in [
        (false, Outcome::StaleConnection),
        (true, Outcome::ClosedEarly),
    ] {
        let (_server, mut connection, mut peer) = connected().await;
        let (response, ()) = join!(send(&mut connection), async {
            let stream = peer.request().await;
            if begins_response {
                peer.head(stream, &[]).await;
            }
            peer.close().await;
        });
        let failure = response.unwrap_err();
        assert_eq!(failure.outcome(), outcome, "{failure}");
        // `Keep-Alive` would not help this client.
        assert!(!connection.suspects_idle_timeout(&failure));
        assert!(!connection.is_open());
    }
}

#[tokio::test]
async fn refused_stream_is_sent_again_on_the_same_connection() {
    let (_server, mut connection, mut peer) = connected().await;
    let (response, ()) = join!(send(&mut connection), async {
        let stream = peer.request().await;
        peer.reset(stream, Reason::REFUSED_STREAM).await;
        peer.serve().await;
    });
    assert_eq!(response.unwrap().body, "{}");
    assert!(connection.usage().is_resent);
}

#[tokio::test]
async fn refusals_back_off_until_the_request_times_out() {
    let (_server, mut connection, mut peer) = connected().await;
    let started = Instant::now();
    let mut arrivals = Vec::new();
    let refuse = async {
        // The waits of 1 s, 2 s, 4 s and so on follow the second attempt, each with up to a tenth
        // more.
        for wait in [0, 2, 3, 5, 9, 18, 60] {
            let stream = peer.request().await;
            arrivals.push(started.elapsed().as_secs());
            peer.reset(stream, Reason::REFUSED_STREAM).await;
            if wait > 0 {
                peer.ping().await;
                tokio::task::yield_now().await;
                skip(wait).await;
            }
        }
    };
    let (response, ()) = join!(send(&mut connection), refuse);
    let message =
        "timed out: the server did not accept the request (HTTP/2 REFUSED_STREAM; attempts: 7)";
    assert_fails(response, Outcome::TimedOutAnswer, message);
    assert!(arrivals[2] >= 1 && arrivals[6] >= 31, "{arrivals:?}");
}

#[tokio::test]
async fn other_resets_fail_only_their_request() {
    for (reason, begins_response) in [
        (Reason::INTERNAL_ERROR, false),
        (Reason::CANCEL, false),
        (Reason::NO_ERROR, true),
        // A server that has begun to respond has processed the request, whatever it claims.
        (Reason::REFUSED_STREAM, true),
    ] {
        let (_server, mut connection, mut peer) = connected().await;
        let (response, ()) = join!(send(&mut connection), async {
            let stream = peer.request().await;
            if begins_response {
                peer.head(stream, &[]).await;
            }
            peer.reset(stream, reason).await;
        });
        let message = format!("the server reset the HTTP/2 stream ({reason:?})");
        assert_fails(response, Outcome::Reset, &message);
        assert!(connection.usage().keeps_http2);
        assert_reused(&mut connection, &mut peer, 5).await;
    }
}

/// Go sends this request again, although the server may have processed it.
#[tokio::test]
async fn protocol_error_ends_the_request_and_the_connection() {
    let (server, mut connection, mut peer) = connected().await;
    let (response, ()) = join!(send(&mut connection), async {
        let stream = peer.request().await;
        peer.reset(stream, Reason::PROTOCOL_ERROR).await;
        peer.expect_close().await;
    });
    assert_fails(
        response,
        Outcome::Reset,
        "the server reset the HTTP/2 stream",
    );
    reconnect(&server, &mut connection).await;
}

#[tokio::test]
async fn body_of_another_length_than_declared_is_broken() {
    let (_server, mut connection, mut peer) = connected().await;
    let (response, ()) = join!(send(&mut connection), async {
        let stream = peer.request().await;
        peer.respond_with(stream, &[("content-length", "9")], b"{}")
            .await;
    });
    assert_fails(
        response,
        Outcome::BrokenAnswer,
        "the response is not valid HTTP/2",
    );
}

#[tokio::test]
async fn error_for_a_forbidden_header_lists_those_headers() {
    let (_server, mut connection, mut peer) = connected().await;
    let (response, ()) = join!(send(&mut connection), async {
        let stream = peer.request().await;
        peer.respond_with(stream, &[("upgrade", "h2,h2c")], b"{}")
            .await;
    });
    assert_fails(
        response,
        Outcome::BrokenAnswer,
        "the response is not valid HTTP/2 (PROTOCOL_ERROR); check it for a header that HTTP/2 forbids but Go tolerates: Upgrade",
    );
}

#[tokio::test]
async fn timeout_resets_the_stream_and_keeps_the_connection() {
    let (_server, mut connection, mut peer) = connected().await;
    let (response, stream) = join!(send(&mut connection), async {
        let stream = peer.request().await;
        peer.head(stream, &[]).await;
        peer.ping().await;
        skip(60).await;
        stream
    });
    assert_fails(response, Outcome::TimedOutAnswer, "timed out");
    let reset = peer.next_of(RST_STREAM).await;
    assert_eq!(reset.stream, stream);
    assert_eq!(reset.payload, u32::from(Reason::CANCEL).to_be_bytes());
    // The late response must not be taken for that of the next request.
    peer.send(DATA, END_STREAM, stream, b"late").await;
    assert_reused(&mut connection, &mut peer, 5).await;
}

#[tokio::test]
async fn silent_connection_is_replaced_when_unconfirmed_resets_fill_it() {
    const MAX_CONCURRENT_STREAMS_2: [u8; 6] = [0, 3, 0, 0, 0, 2];
    for answers_ping in [false, true] {
        let (server, mut connection, mut peer) = connected().await;
        peer.send(SETTINGS, 0, 0, &MAX_CONCURRENT_STREAMS_2).await;
        peer.ping().await;
        for _ in 0..2 {
            let (response, ()) = join!(send(&mut connection), async {
                peer.request().await;
                skip(60).await;
            });
            assert_fails(response, Outcome::TimedOutAnswer, "timed out");
            if answers_ping {
                let ping = peer.next_of(PING).await;
                peer.send(PING, ACK, 0, &ping.payload).await;
                peer.ping().await;
            }
        }
        if answers_ping {
            assert_reused(&mut connection, &mut peer, 7).await;
        } else {
            reconnect(&server, &mut connection).await;
        }
    }
}

#[tokio::test]
async fn only_its_own_bytes_keep_a_download_alive() {
    for sends_data in [true, false] {
        let (_server, mut connection, mut peer) = connected().await;
        let download = Exchange {
            timeout_mode: TimeoutMode::Stall,
            ..post()
        };
        let mut observer = ();
        let (response, ()) = join!(connection.exchange(download, &mut observer), async {
            let stream = peer.request().await;
            peer.head(stream, &[]).await;
            for _ in 0..3 {
                if sends_data {
                    peer.send(DATA, 0, stream, b"x").await;
                }
                peer.ping().await;
                tokio::task::yield_now().await;
                skip(25).await;
            }
            peer.ping().await;
            peer.send(DATA, END_STREAM, stream, &[]).await;
        });
        if sends_data {
            assert_eq!(response.unwrap().body, "xxx");
        } else {
            assert_fails(response, Outcome::TimedOutAnswer, "timed out");
        }
    }
}

#[tokio::test]
async fn connection_closes_after_90_idle_seconds() {
    let (server, mut connection, mut peer) = connected().await;
    for stream in [3, 5] {
        skip(60).await;
        assert_reused(&mut connection, &mut peer, stream).await;
    }
    skip(90).await;
    peer.expect_close().await;
    assert!(!connection.is_open());
    reconnect(&server, &mut connection).await;
    assert!(connection.usage().follows_own_close);
}

#[tokio::test]
async fn gzip_is_decompressed_within_the_size_limit() {
    let (_server, mut connection, mut peer) = connected().await;
    let largest = vec![b' '; BODY_BYTES_MAX];
    let valid = gzip(b"{}");
    let mut wrong_checksum = valid.clone();
    wrong_checksum[valid.len() - 8] ^= 1;
    let too_large = Err(Outcome::AnswerTooLarge);
    let broken = Err(Outcome::BrokenAnswer);
    for (name, body, expected) in [
        ("valid", valid.clone(), Ok(2)),
        ("two members", valid.repeat(2), Ok(4)),
        ("largest", gzip(&largest), Ok(BODY_BYTES_MAX)),
        (
            "too large",
            [gzip(&largest), gzip(b" ")].concat(),
            too_large,
        ),
        ("bomb", gzip(&largest).repeat(100), too_large),
        ("not gzip", b"{}".to_vec(), broken),
        ("truncated", valid[..valid.len() - 1].to_vec(), broken),
        ("wrong checksum", wrong_checksum, broken),
        ("trailing bytes", [&valid[..], b"garbage"].concat(), broken),
    ] {
        let (response, ()) = join!(send(&mut connection), async {
            let stream = peer.request().await;
            peer.respond_with(stream, &[GZIP], &body).await;
        });
        if let Ok(mut response) = response.as_ref().cloned() {
            assert!(response.headers.is_empty(), "{name}");
            let usage = connection.usage();
            assert_eq!(usage.compressed.unwrap().bytes, body.len(), "{name}");
            usage.restore_headers(&mut response);
            assert_eq!(response.headers["content-encoding"], "gzip");
        }
        let length = response.map(|it| it.body.len()).map_err(|it| it.outcome());
        assert_eq!(length, expected, "{name}");
    }
}

#[tokio::test]
async fn large_body_is_rejected_before_its_end() {
    let length = (BODY_BYTES_MAX + 1).to_string();
    for is_declared in [true, false] {
        let (_server, mut connection, mut peer) = connected().await;
        let (response, ()) = join!(send(&mut connection), async {
            let stream = peer.request().await;
            if is_declared {
                peer.head(stream, &[("content-length", &length)]).await;
            } else {
                peer.head(stream, &[]).await;
                for chunk in vec![0; BODY_BYTES_MAX + 1].chunks(1 << 16) {
                    peer.send(DATA, 0, stream, chunk).await;
                }
            }
            assert_eq!(peer.next_of(RST_STREAM).await.stream, stream);
        });
        assert_fails(
            response,
            Outcome::AnswerTooLarge,
            "the response is too large",
        );
    }
}

#[tokio::test]
async fn users_accept_encoding_turns_decompression_off() {
    let server = Http2Server::start().await;
    let header = (
        http::header::ACCEPT_ENCODING,
        HeaderValue::from_static("gzip"),
    );
    let mut connection = server
        .transport(TIMEOUTS, [header].into_iter().collect())
        .connection();
    let (response, _peer) = join!(send(&mut connection), async {
        let mut peer = server.accept().await;
        let stream = peer.request().await;
        peer.respond_with(stream, &[GZIP], &gzip(b"{}")).await;
        peer
    });
    let obstacle = response.unwrap().describe_obstacle().unwrap();
    assert!(obstacle.starts_with("the body is compressed"), "{obstacle}");
}

#[tokio::test]
async fn falls_back_to_http1_with_gzip_and_ignores_keep_alive() {
    let body = gzip(b"{}");
    let head = format!(
        "HTTP/1.1 200 OK\r\nContent-Encoding: GZIP\r\nKeep-Alive: timeout=5\r\nContent-Length: {}\r\n\r\n",
        body.len()
    );
    let actions = vec![ServerAction::Send([head.as_bytes(), &body].concat()); 3];
    for server in [
        Server::tls(actions.clone()).await,
        Server::plain(actions).await,
    ] {
        let transport = server.transport(TIMEOUTS).with_client(HttpClient::Go);
        let mut connection = transport.connection();
        for (idle_seconds, connections) in [(0, 1), (30, 1), (90, 2)] {
            skip(idle_seconds).await;
            let mut events = Events::default();
            let response = connection.exchange(post(), &mut events).await.unwrap();
            assert_eq!(response.body, "{}");
            assert_eq!(server.connections(), connections);
            assert!(!events.names.contains(&"resumed"));
        }
        assert_eq!(connection.usage().version, Some(HttpVersion::Http1));
        let request = &server.requests()[0];
        assert!(request.contains("accept-encoding: gzip\r\n"), "{request}");
    }
}

#[tokio::test]
async fn default_client_accepts_only_identity_unless_configured() {
    let server = Server::plain([ok("1"), ok("2")]).await;
    let mut connection = server.transport(TIMEOUTS).connection();
    send(&mut connection).await.unwrap();
    let mut request = post();
    request
        .headers
        .insert("accept-encoding", HeaderValue::from_static("br"));
    connection.exchange(request, &mut ()).await.unwrap();
    for (request, coding) in server.requests().iter().zip(["identity", "br"]) {
        let lines: Vec<_> = request
            .lines()
            .filter(|it| it.starts_with("accept-encoding"))
            .collect();
        assert_eq!(lines, [format!("accept-encoding: {coding}")]);
    }
}
