//! Tests the transport against a scripted server: results, the number of requests sent and observer
//! events.

use std::net::IpAddr;
use std::time::Duration;

use crate::portal::{Server, ServerAction, http_response, ok};
use agent_drive::transport::{
    Connection, Exchange, RawResponse, Settings, TimeoutMode, Timeouts, Transport,
};
use agent_drive::{BaseUrl, Failure, Observer};
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method};
use protocol::dialect::Dialect;
use protocol::limits::BODY_BYTES_MAX;
use protocol::outcome::Outcome;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpListener;
use tokio::time::Instant;

const LONG: Timeouts = Timeouts {
    connect: Duration::from_secs(10),
    request: Duration::from_secs(30),
};

fn post(body: &'static str) -> Exchange<'static> {
    let mut headers = HeaderMap::new();
    headers.insert("content-type", HeaderValue::from_static("application/json"));
    Exchange {
        method: Method::POST,
        path: "/agent/v1/sync",
        headers,
        body: Bytes::from_static(body.as_bytes()),
        timeout_mode: TimeoutMode::Whole,
    }
}

async fn send(connection: &mut Connection, body: &'static str) -> Result<RawResponse, Failure> {
    connection.exchange(post(body), &mut ()).await
}

async fn outcome(connection: &mut Connection) -> Outcome {
    match send(connection, "{}").await {
        Ok(raw) => Outcome::of_status(raw.status),
        Err(failure) => failure.outcome(),
    }
}

/// An observer that records event names and timestamps.
#[derive(Debug, Default)]
struct RecordingObserver {
    events: Vec<&'static str>,
    first_byte_out: Option<Instant>,
    last_byte_in: Option<Instant>,
}

impl Observer for RecordingObserver {
    fn dns(&mut self, _: Duration) {
        self.events.push("dns");
    }
    fn tcp(&mut self, _: Duration) {
        self.events.push("tcp");
    }
    fn tls(&mut self, _: Duration, resumed: bool) {
        self.events
            .push(if resumed { "tls resumed" } else { "tls full" });
    }
    fn connected(&mut self, reused: bool) {
        self.events.push(if reused { "kept" } else { "new" });
    }
    fn first_byte_out(&mut self, at: Instant) {
        self.first_byte_out = Some(at);
    }
    fn last_byte_in(&mut self, at: Instant) {
        self.last_byte_in = Some(at);
    }
}

// rule WIRE-1: one connection serves consecutive calls.
#[tokio::test]
async fn connection_is_reused_and_timings_are_reported() {
    let server = Server::tls([ok("1"), ok("2"), ok("3")]).await;
    let mut connection = server.transport(LONG).connection();
    assert!(!connection.is_open());
    for (body, events) in [
        ("1", &["tcp", "tls full", "new"][..]),
        ("2", &["kept"]),
        ("3", &["kept"]),
    ] {
        let mut observer = RecordingObserver::default();
        let before = Instant::now();
        let raw = connection
            .exchange(post("{}"), &mut observer)
            .await
            .unwrap();
        assert_eq!((raw.status, &raw.body[..]), (200, body.as_bytes()));
        assert_eq!(observer.events, events);
        let out = observer.first_byte_out.unwrap();
        let last = observer.last_byte_in.unwrap();
        assert!(before <= out && out <= last && last <= Instant::now());
    }
    assert!(connection.is_open());
    assert_eq!(server.connections(), 1);
    let first = &server.requests()[0];
    assert!(
        first.starts_with("POST /agent/v1/sync HTTP/1.1\r\n"),
        "{first}"
    );
    assert!(
        first.contains(&format!("host: {}\r\n", server.address)),
        "{first}"
    );
}

// rule SIGN-2: the base URL's prefix is part of the request target, but not of the signed path.
#[tokio::test]
async fn base_url_prefix_precedes_path() {
    let server = Server::plain([ok("1")]).await;
    let transport = server.transport_with_prefix("/some/prefix/agent/v1", LONG);
    send(&mut transport.connection(), "{}").await.unwrap();
    let first = &server.requests()[0];
    assert!(
        first.starts_with("POST /some/prefix/agent/v1/sync HTTP/1.1\r\n"),
        "{first}"
    );
}

// Only the connection that created a session resumes it.
// See https://github.com/oxidezap/whatsapp-rust/issues/1245
#[tokio::test]
async fn distinguishes_full_and_resumed_handshakes() {
    let close = || ServerAction::SendAndClose(http_response("200 OK", "1"));
    let server = Server::tls([close(), close(), close()]).await;
    let transport = server.transport(LONG);
    let mut one = transport.connection();
    let mut other = transport.connection();
    let mut rows = Vec::new();
    for (index, connection) in [&mut one, &mut other].into_iter().chain([]).enumerate() {
        let mut observer = RecordingObserver::default();
        connection
            .exchange(post("{}"), &mut observer)
            .await
            .unwrap();
        server.wait_closed(index + 1).await;
        rows.push(observer.events);
    }
    let mut observer = RecordingObserver::default();
    one.exchange(post("{}"), &mut observer).await.unwrap();
    rows.push(observer.events);
    assert_eq!(
        rows,
        [
            ["tcp", "tls full", "new"],
            ["tcp", "tls full", "new"],
            ["tcp", "tls resumed", "new"]
        ]
    );
}

// A close while idle is not a failure, and a close during a request has its own outcome.
// Neither causes a resend.
// See https://github.com/hyperium/hyper/issues/2136
#[tokio::test]
async fn request_is_never_sent_twice() {
    let rows = [
        // Closed detectably after the first response: the client reconnects and loses nothing.
        (
            ServerAction::SendAndClose(http_response("200 OK", "1")),
            ok("2"),
            Outcome::Ok,
            2,
        ),
        // Closed while the second request was in flight.
        (
            ok("1"),
            ServerAction::SendAndClose(Vec::new()),
            Outcome::StaleConnection,
            1,
        ),
        (ok("1"), ServerAction::Reset, Outcome::StaleConnection, 1),
        // Part of the response arrived, so this is not the idle-close race.
        (
            ok("1"),
            ServerAction::SendAndClose(b"HTTP/1.1 2".to_vec()),
            Outcome::ClosedEarly,
            1,
        ),
    ];
    for (first, second, expected, connections) in rows {
        for secure in [true, false] {
            let actions = [first.clone(), second.clone()];
            let server = if secure {
                Server::tls(actions).await
            } else {
                Server::plain(actions).await
            };
            let mut connection = server.transport(LONG).connection();
            assert_eq!(outcome(&mut connection).await, Outcome::Ok);
            if matches!(first, ServerAction::SendAndClose(_)) {
                server.wait_closed(1).await;
            }
            let context = format!("{first:?} then {second:?}, secure {secure}");
            assert_eq!(outcome(&mut connection).await, expected, "{context}");
            assert_eq!(server.requests().len(), 2, "{context}");
            assert_eq!(server.connections(), connections, "{context}");
            assert_eq!(connection.is_open(), expected == Outcome::Ok, "{context}");
        }
    }
}

// Data that arrives between two calls is not a response. The next request must use a new
// connection.
#[tokio::test]
async fn unsolicited_data_is_not_a_response() {
    let two_at_once = [
        http_response("200 OK", "1"),
        http_response("200 OK", "forged"),
    ]
    .concat();
    for secure in [true, false] {
        let actions = [ServerAction::Send(two_at_once.clone()), ok("2")];
        let server = if secure {
            Server::tls(actions).await
        } else {
            Server::plain(actions).await
        };
        let mut connection = server.transport(LONG).connection();
        for (body, connections) in [("1", 1), ("2", 2)] {
            let raw = send(&mut connection, "{}").await.unwrap();
            assert_eq!(&raw.body[..], body.as_bytes(), "secure {secure}");
            assert_eq!(server.connections(), connections, "secure {secure}");
        }
    }
}

#[tokio::test]
async fn broken_new_connection_is_not_stale() {
    for (action, expected) in [
        (ServerAction::SendAndClose(Vec::new()), Outcome::ClosedEarly),
        (
            ServerAction::SendAndClose(b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\n123".to_vec()),
            Outcome::ClosedEarly,
        ),
        (ServerAction::Reset, Outcome::Reset),
        (
            ServerAction::SendAndClose(b"SSH-2.0-OpenSSH_9.6\r\n".to_vec()),
            Outcome::BrokenAnswer,
        ),
        (
            ServerAction::SendAndClose(b"HTTP/1.1 200 OK\r\nContent-Length: x\r\n\r\n".to_vec()),
            Outcome::BrokenAnswer,
        ),
    ] {
        let server = Server::plain([action.clone()]).await;
        assert_eq!(
            outcome(&mut server.transport(LONG).connection()).await,
            expected,
            "{action:?}"
        );
        assert_eq!(server.requests().len(), 1, "{action:?}");
    }
}

// rule WIRE-2
#[tokio::test]
async fn response_body_limit_is_256_kib() {
    let max = "x".repeat(BODY_BYTES_MAX);
    let chunked = |bytes: usize| {
        let head = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n";
        ServerAction::Send(
            format!("{head}{bytes:x}\r\n{}\r\n0\r\n\r\n", "x".repeat(bytes)).into_bytes(),
        )
    };
    for (action, expected) in [
        (ok(&max), Ok(BODY_BYTES_MAX)),
        (ok(&format!("{max}x")), Err(Outcome::AnswerTooLarge)),
        (chunked(BODY_BYTES_MAX), Ok(BODY_BYTES_MAX)),
        (chunked(BODY_BYTES_MAX + 1), Err(Outcome::AnswerTooLarge)),
    ] {
        let server = Server::tls([action]).await;
        let result = send(&mut server.transport(LONG).connection(), "{}").await;
        let actual = result
            .map(|raw| raw.body.len())
            .map_err(|failure| failure.outcome());
        assert_eq!(actual, expected);
    }
}

// rule WIRE-2: the client stops reading instead of discarding the rest.
#[tokio::test]
async fn stops_reading_endless_response() {
    let chunk = || {
        let mut chunk = b"10000\r\n".to_vec();
        chunk.extend_from_slice(&[b'x'; 0x10000]);
        chunk.extend_from_slice(b"\r\n");
        chunk
    };
    let chunked = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n".to_vec();
    let header = b"HTTP/1.1 200 OK\r\nX-Endless: ".to_vec();
    for action in [
        ServerAction::Flood(chunked, chunk()),
        ServerAction::Flood(header, vec![b'y'; 4096]),
    ] {
        let server = Server::plain([action]).await;
        let mut connection = server.transport(LONG).connection();
        assert_eq!(outcome(&mut connection).await, Outcome::AnswerTooLarge);
        server.wait_closed(1).await;
        // Includes the bytes that the kernel buffered before the close.
        assert!(
            server.flooded_bytes() < 16 << 20,
            "{}",
            server.flooded_bytes()
        );
    }
}

// rule WIRE-3
#[tokio::test]
async fn redirect_is_returned_and_not_followed() {
    for status in [
        "301 Moved",
        "302 Found",
        "303 See Other",
        "307 Temporary Redirect",
        "308 Permanent Redirect",
    ] {
        let target = Server::plain([ok("1")]).await;
        let redirect = format!(
            "HTTP/1.1 {status}\r\nLocation: {}\r\nContent-Length: 0\r\n\r\n",
            target.url("/agent/v1/sync")
        );
        let server = Server::plain([ServerAction::Send(redirect.into_bytes())]).await;
        let raw = send(&mut server.transport(LONG).connection(), "{}")
            .await
            .unwrap();
        assert_eq!(raw.status.to_string(), status[..3]);
        assert!(raw.headers.contains_key("location"));
        assert_eq!(
            (server.requests().len(), target.connections()),
            (1, 0),
            "{status}"
        );
    }
}

#[tokio::test]
async fn classifies_connection_failures() {
    let free = TcpListener::bind("127.0.0.1:0")
        .await
        .unwrap()
        .local_addr()
        .unwrap();
    let untrusted = Server::tls([]).await;
    let plain_listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let plain_address = plain_listener.local_addr().unwrap();
    tokio::spawn(async move {
        let (mut stream, _) = plain_listener.accept().await.unwrap();
        stream
            .write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n")
            .await
            .unwrap();
    });
    let rows = [
        (format!("http://{free}"), Outcome::ConnectRefused),
        ("https://portal.invalid".to_owned(), Outcome::Dns),
        (untrusted.url(""), Outcome::Tls),
        (
            format!("https://localhost:{}", plain_address.port()),
            Outcome::Tls,
        ),
    ];
    let no_roots =
        agent_drive::tls::client_config(&agent_drive::tls::Trust::Only(Vec::new())).unwrap();
    for (url, expected) in rows {
        let base = BaseUrl::parse(&url, &Dialect::default()).unwrap();
        let transport = Transport::new(base, &no_roots, Settings::default()).unwrap();
        assert_eq!(
            outcome(&mut transport.connection()).await,
            expected,
            "{url}"
        );
    }
}

// rule WIRE-7
#[tokio::test]
async fn enforces_connect_and_request_timeouts() {
    let defaults = Settings::default().time_outs;
    assert_eq!(defaults.connect, Duration::from_secs(10));
    assert_eq!(defaults.request, Duration::from_secs(30));

    let short = Timeouts {
        connect: Duration::from_millis(100),
        request: Duration::from_millis(200),
    };
    let head = || b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\n".to_vec();
    // Accepts TCP but never starts TLS.
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let base = BaseUrl::parse(
        &format!("https://{}", silent.local_addr().unwrap()),
        &Dialect::default(),
    );
    let no_roots =
        agent_drive::tls::client_config(&agent_drive::tls::Trust::Only(Vec::new())).unwrap();
    let never = Duration::from_secs(3600);
    let short_connect = Timeouts {
        request: never,
        ..short
    };
    let settings = Settings {
        time_outs: short_connect,
        ..Settings::default()
    };
    let silent = Transport::new(base.unwrap(), &no_roots, settings).unwrap();
    let mut connection = silent.connection();
    let result = tokio::time::timeout(LONG.request, outcome(&mut connection)).await;
    assert_eq!(
        result.expect("connecting has its own timeout"),
        Outcome::TimedOutConnect
    );

    for action in [
        ServerAction::Hang,
        ServerAction::Drip(head(), b"12".to_vec(), never),
    ] {
        let server = Server::tls([action.clone()]).await;
        let mut connection = server.transport(short).connection();
        let before = Instant::now();
        assert_eq!(
            outcome(&mut connection).await,
            Outcome::TimedOutAnswer,
            "{action:?}"
        );
        assert!(before.elapsed() >= short.request, "{action:?}");
        assert!(
            !connection.is_open(),
            "{action:?}: a late response would be mistaken for the next one"
        );
    }
}

// rule WIRE-7: a download is limited by stall time, not by total time.
#[tokio::test]
async fn slow_download_succeeds_and_stalled_download_times_out() {
    let one_second = Timeouts {
        connect: Duration::from_secs(1),
        request: Duration::from_secs(1),
    };
    let drip = |bytes: &str, length: usize| {
        let head = format!("HTTP/1.1 200 OK\r\nContent-Length: {length}\r\n\r\n");
        ServerAction::Drip(head.into_bytes(), bytes.into(), Duration::from_millis(250))
    };
    for (timeout_mode, action, expected) in [
        (TimeoutMode::Stall, drip("1234567", 7), Ok(7)),
        (
            TimeoutMode::Whole,
            drip("1234567", 7),
            Err(Outcome::TimedOutAnswer),
        ),
        (
            TimeoutMode::Stall,
            drip("1234", 7),
            Err(Outcome::TimedOutAnswer),
        ),
    ] {
        let server = Server::plain([action, ServerAction::Hang]).await;
        let request = Exchange {
            timeout_mode,
            ..post("{}")
        };
        let result = server
            .transport(one_second)
            .connection()
            .exchange(request, &mut ())
            .await;
        let actual = result
            .map(|raw| raw.body.len())
            .map_err(|failure| failure.outcome());
        assert_eq!(actual, expected, "{timeout_mode:?}");
    }
}

// rule WIRE-2: the agent can read a 413 that the portal sends before receiving the whole body.
#[tokio::test]
async fn reads_response_sent_before_request_completes() {
    let early = ServerAction::SendAfterHead(http_response("413 Content Too Large", "{}"));
    let server = Server::plain([early]).await;
    let big = Exchange {
        body: Bytes::from(vec![b'x'; 8 << 20]),
        ..post("")
    };
    let raw = server
        .transport(LONG)
        .connection()
        .exchange(big, &mut ())
        .await
        .unwrap();
    assert_eq!((raw.status, &raw.body[..]), (413, &b"{}"[..]));
}

#[tokio::test]
async fn reads_close_delimited_response() {
    let close_delimited =
        || ServerAction::SendAndClose(b"HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n123".to_vec());
    let server = Server::plain([close_delimited(), close_delimited()]).await;
    let mut connection = server.transport(LONG).connection();
    for connections in 1..=2 {
        assert_eq!(send(&mut connection, "{}").await.unwrap().body, "123");
        assert_eq!(server.connections(), connections);
    }
}

// An agent crash drops the future, which must close the socket.
#[tokio::test]
async fn dropped_exchange_closes_connection() {
    let server = Server::tls([ServerAction::Hang]).await;
    let mut connection = server.transport(LONG).connection();
    let mut exchange = Box::pin(send(&mut connection, "{}"));
    tokio::select! {
        biased;
        _ = &mut exchange => unreachable!("the server never responds"),
        () = async { while server.requests().is_empty() { tokio::task::yield_now().await; } } => {}
    }
    drop(exchange);
    assert!(!connection.is_open());
}

#[tokio::test]
async fn connection_uses_given_source_address() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let base = BaseUrl::parse(
        &format!("http://{}", listener.local_addr().unwrap()),
        &Dialect::default(),
    );
    let no_roots =
        agent_drive::tls::client_config(&agent_drive::tls::Trust::Only(Vec::new())).unwrap();
    let transport = Transport::new(base.unwrap(), &no_roots, Settings::default()).unwrap();
    for source in [[127, 0, 0, 2], [127, 3, 2, 1]] {
        let mut connection = transport.with_source_address(source.into()).connection();
        let accept = async { listener.accept().await.unwrap().1.ip() };
        tokio::select! {
            biased;
            _ = send(&mut connection, "{}") => unreachable!("the server never responds"),
            from = accept => assert_eq!(from, IpAddr::from(source)),
        }
    }
}

#[tokio::test]
async fn connection_is_not_reused_near_announced_idle_timeout() {
    let response = || {
        ServerAction::Send(http_response(
            "200 OK\r\nKeep-Alive: timeout=600, max=100",
            "{}",
        ))
    };
    let server = Server::plain([response(), response(), response()]).await;
    let mut connection = server.transport(LONG).connection();
    for (idle_seconds, connections) in [(0, 1), (500, 1), (599, 2)] {
        tokio::time::pause();
        tokio::time::advance(Duration::from_secs(idle_seconds)).await;
        tokio::time::resume();
        assert_eq!(connection.is_open(), idle_seconds == 500);
        assert_eq!(outcome(&mut connection).await, Outcome::Ok);
        assert_eq!(server.connections(), connections, "{idle_seconds} s");
    }
}

#[tokio::test]
async fn stale_connection_reports_missing_keep_alive_timeout() {
    for (head, is_named) in [
        ("200 OK", true),
        ("200 OK\r\nKeep-Alive: timeout=600", false),
    ] {
        let server = Server::plain([
            ServerAction::Send(http_response(head, "{}")),
            ServerAction::Reset,
        ])
        .await;
        let mut connection = server.transport(LONG).connection();
        send(&mut connection, "{}").await.unwrap();
        let failure = send(&mut connection, "{}").await.unwrap_err();
        assert_eq!(connection.suspects_idle_timeout(&failure), is_named);
        let described = connection.describe(failure);
        assert_eq!(described.outcome, Outcome::StaleConnection);
        assert_eq!(described.reason.contains("no Keep-Alive timeout"), is_named);
    }
}

/// Connections on one thread share hyper's state, so no response may leave anything in it.
#[tokio::test]
async fn response_does_not_affect_another_connection() {
    for response in [
        "HTTP/1.0 200 OK\r\nConnection: keep-alive\r\nContent-Length: 1\r\n\r\n1",
        "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 1\r\n\r\n1",
        "HTTP/1.1 200 OK\r\nContent-Length: 1\r\n\r\n1HTTP/1.1 204 Forged\r\n\r\n",
        "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\n1\r\n0\r\nTrailer: 1\r\n\r\nextra",
        "HTTP/1.1 204 No Content\r\n\r\nextra",
        "HTTP/1.1 101 Switching Protocols\r\nUpgrade: other\r\n\r\nextra",
    ] {
        let server = Server::plain([ServerAction::Send(response.into()), ok("2")]).await;
        let transport = server.transport(LONG);
        send(&mut transport.connection(), "{}").await.unwrap();
        let raw = send(&mut transport.connection(), "{}").await.unwrap();
        assert_eq!((raw.status, &raw.body[..]), (200, &b"2"[..]), "{response}");
        let requests = server.requests();
        assert_eq!(requests[0], requests[1], "{response}");
    }
}

#[tokio::test]
async fn unsent_body_does_not_reach_another_connection() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let server = Server::plain([ok("2")]).await;
    let mut early = server.clone();
    early.address = listener.local_addr().unwrap();
    let respond_without_reading = async {
        let (mut stream, _) = listener.accept().await.unwrap();
        stream.peek(&mut [0]).await.unwrap();
        stream
            .write_all(&http_response("413 Too Large", ""))
            .await
            .unwrap();
        stream
    };
    let mut connection = early.transport(LONG).connection();
    // More than the sockets' buffers hold.
    let large = Exchange {
        body: vec![b'x'; 64 << 20].into(),
        ..post("")
    };
    let observer = &mut ();
    let (raw, _open) = tokio::join!(
        connection.exchange(large, observer),
        respond_without_reading
    );
    assert_eq!(raw.unwrap().status, 413);
    assert!(!connection.is_open());

    send(&mut server.transport(LONG).connection(), "{}")
        .await
        .unwrap();
    assert!(server.requests()[0].starts_with("POST "));
}
