//! Tests over real sockets: TLS, framing, timeouts, shutdown and restarts under load.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use mock_portal::tls::{self, Certificate};
use mock_portal::wire::ConnectionTimeouts;
use mock_portal::{Config, RunningServer, Server, StartError};
use protocol::endpoint::Endpoint;
use protocol::outcome::Outcome;
use protocol::problem::ProblemCode;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use scenario::fault::profile::Profile;
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::client::{Agent, Message, SYNC, address, exchange, post, read_response, server};

/// A generous timeout that turns a hang into a failure.
const TEST_TIMEOUT: Duration = Duration::from_secs(60);

fn with_tls(config: &mut Config) {
    config.certificate = Some(Certificate::self_signed(None).unwrap());
}

fn connector(running: &RunningServer) -> TlsConnector {
    let mut roots = RootCertStore::empty();
    let ca = running.ca_pem.as_ref().unwrap();
    roots
        .add(CertificateDer::from_pem_slice(ca.as_bytes()).unwrap())
        .unwrap();
    let config = ClientConfig::builder_with_provider(tls::provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    TlsConnector::from(Arc::new(config))
}

async fn connect(
    connector: &TlsConnector,
    address: SocketAddr,
) -> std::io::Result<TlsStream<TcpStream>> {
    let name = ServerName::try_from("localhost").unwrap();
    connector
        .connect(name, TcpStream::connect(address).await?)
        .await
}

/// Enrolls an agent over a new connection.
async fn enroll(running: &RunningServer, connector: &TlsConnector, node: &str) -> Agent {
    let mut stream = connect(connector, address(&running.agents_url))
        .await
        .unwrap();
    Agent::enroll(&mut stream, &running.portal, node).await
}

// PostgreSQL cannot store U+0000 in any text type, although the mock could.
#[tokio::test]
async fn only_friendly_profile_accepts_nul_in_strings() {
    for (profile, status) in [(Profile::Strict, 400), (Profile::Friendly, 200)] {
        let running = server(|config| config.profile = profile).await;
        let mut stream = TcpStream::connect(address(&running.agents_url))
            .await
            .unwrap();
        let mut agent = Agent::enroll(&mut stream, &running.portal, "n1").await;
        let mut report = agent.report();
        report["problems"] = json!(["disk\0full"]);
        let sync = agent.signed("POST", SYNC, report.to_string().into_bytes());
        let response = exchange(&mut stream, &sync).await.unwrap();
        assert_eq!(response.status, status, "{:?}", response.json());
    }
}

#[tokio::test]
async fn tls_connections_are_reused_and_resumed() {
    let running = server(with_tls).await;
    let connector = connector(&running);
    let mut agent = enroll(&running, &connector, "n1").await;
    let mut stream = connect(&connector, address(&running.agents_url))
        .await
        .unwrap();
    for _ in 0..3 {
        assert_eq!(
            exchange(&mut stream, &agent.sync()).await.unwrap().status,
            200
        );
    }
    let lab = lab_call(&running, "GET", "/counters").await;
    let connections = &lab["connections"];
    assert_eq!(
        (&connections["tls_full"], &connections["tls_resumed"]),
        (&json!(1), &json!(1)),
        "{lab}"
    );
    assert_eq!(
        (&connections["open"], &connections["broken"]),
        (&json!(1), &json!(0)),
        "{lab}"
    );
    assert_eq!(running.counters().answered[Endpoint::Sync][Outcome::Ok], 3);

    let query = format!(
        "/journal?agent={}&endpoint=sync&code=ok&limit=2&bodies=true",
        agent.id
    );
    let journal = lab_call(&running, "GET", &query).await;
    let sequences: Vec<_> = journal["entries"]
        .as_array()
        .unwrap()
        .iter()
        .map(|line| &line["sequence"])
        .collect();
    assert_eq!(sequences, [&json!(3), &json!(4)], "{journal}");
    assert!(
        journal["entries"][1]["body"]
            .as_str()
            .unwrap()
            .contains("\"sequence\":3"),
        "{journal}"
    );
    let later = lab_call(&running, "GET", "/journal?since=1&limit=1").await;
    assert_eq!(
        (&later["entries"][0]["sequence"], &later["next"]),
        (&json!(2), &json!(2)),
        "{later}"
    );
    assert!(later["entries"][0].get("body").is_none(), "{later}");

    assert_eq!(
        lab_call(&running, "GET", "/agents?state=active").await["agents"][0]["id"],
        agent.id
    );
    let revoked = lab_call(&running, "POST", &format!("/agents/{}/revoke", agent.id)).await;
    assert_eq!(revoked["state"], "revoked");
    let response = exchange(&mut stream, &agent.sync()).await.unwrap();
    assert_eq!(response.status_and_code(), (401, "revoked".to_owned()));

    let mut plain = TcpStream::connect(address(&running.agents_url))
        .await
        .unwrap();
    plain.write_all(&agent.sync().bytes()).await.unwrap();
    timeout(TEST_TIMEOUT, plain.read_to_end(&mut Vec::new()))
        .await
        .unwrap()
        .ok();
    let mut http10 = connect(&connector, address(&running.agents_url))
        .await
        .unwrap();
    http10
        .write_all(b"POST /agent/v1/sync HTTP/1.0\r\n\r\n")
        .await
        .unwrap();
    assert_eq!(read_response(&mut http10).await.unwrap().status, 400);
    let before_reset = lab_call(&running, "POST", "/reset").await;
    let rejected =
        json!({"endpoint": "sync", "status": 400, "code": "invalid_request", "count": 1});
    let responses = before_reset["answers"].as_array().unwrap();
    assert!(responses.contains(&rejected), "{before_reset}");
    assert_eq!(before_reset["connections"]["tls_failed"], 1);
    let after_reset = lab_call(&running, "GET", "/counters").await;
    assert_eq!(
        (&after_reset["answers"], &after_reset["latencies"]),
        (&json!([]), &json!([]))
    );
    assert_eq!(
        lab_call(&running, "GET", "/journal").await,
        json!({"entries": [], "next": 6, "dropped": 0, "first": 7})
    );
    running.shutdown().await;
}

/// Makes a control call over a socket and asserts that it succeeds.
async fn lab_call(running: &RunningServer, method: &'static str, path: &str) -> serde_json::Value {
    let mut stream = TcpStream::connect(address(&running.lab_url)).await.unwrap();
    let path = format!("/_lab/v1{path}");
    let message = Message {
        method,
        path,
        headers: vec![],
        body: vec![],
    };
    let response = timeout(TEST_TIMEOUT, exchange(&mut stream, &message))
        .await
        .unwrap()
        .unwrap();
    assert_eq!(response.status, 200, "{:?}", response.json());
    response.json()
}

// rule WIRE-2, SIGN-6: a client that sends a whole oversized body receives the 413, and one that
// never stops is disconnected.
#[tokio::test]
async fn oversized_body_is_drained_for_one_second() {
    let running = server(with_tls).await;
    let connector = connector(&running);
    let mut stream = connect(&connector, address(&running.agents_url))
        .await
        .unwrap();
    let send_whole = async {
        stream
            .write_all(&post(SYNC, &vec![b' '; 4 << 20]).bytes())
            .await
            .unwrap();
        read_response(&mut stream).await
    };
    let response = timeout(TEST_TIMEOUT, send_whole).await.unwrap().unwrap();
    assert_eq!(
        response.status_and_code(),
        (413, "body_too_large".to_owned())
    );

    let mut stream = connect(&connector, address(&running.agents_url))
        .await
        .unwrap();
    let head = format!("POST {SYNC} HTTP/1.1\r\nHost: h\r\nContent-Length: 1000000000\r\n\r\n");
    stream.write_all(head.as_bytes()).await.unwrap();
    assert_eq!(
        timeout(TEST_TIMEOUT, read_response(&mut stream))
            .await
            .unwrap()
            .unwrap()
            .status,
        413
    );
    let responded_at = Instant::now();
    let cut_off = async {
        while stream.write_all(&[b' '; 512]).await.is_ok() && stream.flush().await.is_ok() {}
    };
    timeout(TEST_TIMEOUT, cut_off).await.unwrap();
    let drained = responded_at.elapsed();
    assert!(
        (Duration::from_millis(500)..Duration::from_secs(3)).contains(&drained),
        "drained for {drained:?}"
    );
    running.shutdown().await;
}

// rule WIRE-2: a client that sends `Expect: 100-continue` is rejected before it sends the body.
#[tokio::test]
async fn expect_continue_gets_early_response() {
    let running = server(|_| {}).await;
    let head = |length: usize| {
        let mut message = post(SYNC, b"");
        message.headers.push(("Expect", "100-continue".to_owned()));
        String::from_utf8(message.bytes())
            .unwrap()
            .replace("Content-Length: 0", &format!("Content-Length: {length}"))
    };
    let mut stream = TcpStream::connect(address(&running.agents_url))
        .await
        .unwrap();
    stream.write_all(head(2).as_bytes()).await.unwrap();
    assert_eq!(
        timeout(TEST_TIMEOUT, read_response(&mut stream))
            .await
            .unwrap()
            .unwrap()
            .status,
        100
    );
    stream.write_all(b"{}").await.unwrap();
    assert_eq!(
        timeout(TEST_TIMEOUT, read_response(&mut stream))
            .await
            .unwrap()
            .unwrap()
            .status,
        401
    );

    stream.write_all(head(1 << 20).as_bytes()).await.unwrap();
    assert_eq!(
        timeout(TEST_TIMEOUT, read_response(&mut stream))
            .await
            .unwrap()
            .unwrap()
            .status,
        413
    );
    let rest = timeout(TEST_TIMEOUT, stream.read_to_end(&mut Vec::new()))
        .await
        .unwrap();
    assert!(
        matches!(rest, Ok(0)),
        "the connection closes without a 100 response: {rest:?}"
    );
}

#[tokio::test]
async fn rejects_ambiguous_framing() {
    let strict = server(|_| {}).await;
    let friendly = server(|config| config.profile = Profile::Friendly).await;
    let chunked = "2\r\n{}\r\n0\r\n\r\n";
    let large = format!("X-Large: {}", "x".repeat(20_000));
    let many = (0..101)
        .map(|index| format!("X-{index}: x\r\n"))
        .collect::<String>();
    let post = |headers: &str, body: &str| {
        format!(
            "POST /agent/v1/enroll HTTP/1.1\r\nHost: h\r\nContent-Type: application/json\r\n{headers}\r\n\r\n{body}"
        )
    };
    // Each row has a label, a request and the responses of the strict and friendly profiles. Unlike
    // hyper's 400, the portal's has a code.
    let portal_error = (400, "invalid_request");
    let hyper_error = (400, "");
    let rows = [
        (
            "Content-Length",
            post("Content-Length: 2", "{}"),
            portal_error,
            portal_error,
        ),
        (
            "chunked",
            post("Transfer-Encoding: chunked", chunked),
            portal_error,
            portal_error,
        ),
        (
            "two equal lengths",
            post("Content-Length: 2\r\nContent-Length: 2", "{}"),
            portal_error,
            portal_error,
        ),
        (
            "two different lengths",
            post("Content-Length: 2\r\nContent-Length: 3", "{}"),
            hyper_error,
            hyper_error,
        ),
        (
            "a signed length",
            post("Content-Length: +2", "{}"),
            hyper_error,
            hyper_error,
        ),
        (
            "chunks in HTTP/1.0",
            post("Transfer-Encoding: chunked", chunked).replace("1.1", "1.0"),
            hyper_error,
            hyper_error,
        ),
        (
            "another transfer coding",
            post("Transfer-Encoding: gzip", chunked),
            hyper_error,
            hyper_error,
        ),
        (
            "a folded line",
            post("X: a\r\n b", ""),
            hyper_error,
            hyper_error,
        ),
        (
            "a space before the colon",
            post("Content-Length : 2", "{}"),
            hyper_error,
            hyper_error,
        ),
        (
            "not HTTP",
            "\u{16}\u{3}\u{1}\r\n\r\n".to_owned(),
            hyper_error,
            hyper_error,
        ),
        ("a large header", post(&large, ""), (431, ""), (431, "")),
        ("many headers", post(&many, ""), (431, ""), (431, "")),
    ];
    for (label, bytes, strict_expected, friendly_expected) in rows {
        for (running, (status, code)) in
            [(&strict, strict_expected), (&friendly, friendly_expected)]
        {
            let mut stream = TcpStream::connect(address(&running.agents_url))
                .await
                .unwrap();
            stream.write_all(bytes.as_bytes()).await.unwrap();
            let response = timeout(TEST_TIMEOUT, read_response(&mut stream))
                .await
                .unwrap()
                .unwrap();
            assert_eq!(
                response.status_and_code(),
                (status, code.to_owned()),
                "{label}"
            );
        }
    }

    // With both headers, in either order, the strict profile rejects the request and the friendly
    // one uses the chunks (RFC 9112, 6.3).
    for both in [
        "Content-Length: 2\r\nTransfer-Encoding: chunked",
        "Transfer-Encoding: chunked\r\nContent-Length: 2",
    ] {
        for (running, expected) in [(&strict, "RFC 9112, 6.1"), (&friendly, "missing field")] {
            let mut stream = TcpStream::connect(address(&running.agents_url))
                .await
                .unwrap();
            stream
                .write_all(post(both, chunked).as_bytes())
                .await
                .unwrap();
            let response = timeout(TEST_TIMEOUT, read_response(&mut stream))
                .await
                .unwrap()
                .unwrap();
            let detail = response.json()["detail"].as_str().unwrap().to_owned();
            assert!(
                response.status == 400 && detail.contains(expected),
                "{both:?}: {detail}"
            );
            timeout(TEST_TIMEOUT, stream.read_to_end(&mut Vec::new()))
                .await
                .expect("the connection ends")
                .unwrap();
        }
    }
    strict.shutdown().await;
    friendly.shutdown().await;
}

#[tokio::test]
async fn stalled_head_times_out_but_idle_connection_stays_open() {
    let timeouts = ConnectionTimeouts {
        handshake: Duration::from_millis(100),
        head: Duration::from_millis(100),
        idle: TEST_TIMEOUT,
    };
    let running = server(|config| config.timeouts = timeouts).await;
    let mut quiet = TcpStream::connect(address(&running.agents_url))
        .await
        .unwrap();
    let mut slow = TcpStream::connect(address(&running.agents_url))
        .await
        .unwrap();
    slow.write_all(b"POST /agent/v1/sync HT").await.unwrap();
    let result = timeout(TEST_TIMEOUT, slow.read_to_end(&mut Vec::new()))
        .await
        .expect("the head timeout closes the connection");
    assert!(
        matches!(result, Ok(0) | Err(_)),
        "unexpected response: {result:?}"
    );
    let response = timeout(TEST_TIMEOUT, exchange(&mut quiet, &post(SYNC, b"{}")))
        .await
        .unwrap()
        .unwrap();
    assert_eq!(response.status, 401, "the idle connection is still open");

    let with_tls = server(|config| {
        with_tls(config);
        config.timeouts = timeouts;
    })
    .await;
    let mut silent = TcpStream::connect(address(&with_tls.agents_url))
        .await
        .unwrap();
    timeout(TEST_TIMEOUT, silent.read_to_end(&mut Vec::new()))
        .await
        .expect("the handshake timeout closes the connection")
        .ok();
    assert_eq!(
        lab_call(&with_tls, "GET", "/counters").await["connections"]["tls_failed"],
        1
    );
}

#[tokio::test]
async fn shutdown_finishes_only_in_flight_requests() {
    let running = server(|_| {}).await;
    let server_address = address(&running.agents_url);
    let mut idle = TcpStream::connect(server_address).await.unwrap();
    assert_eq!(
        exchange(&mut idle, &post(SYNC, b"{}"))
            .await
            .unwrap()
            .status,
        401
    );
    let (mut busy, rest) = incomplete_request(server_address).await;
    let shutdown = tokio::spawn(running.shutdown());
    let closed = timeout(TEST_TIMEOUT, idle.read_to_end(&mut Vec::new()))
        .await
        .unwrap();
    assert!(
        matches!(closed, Ok(0)),
        "an idle connection is closed gracefully: {closed:?}"
    );
    busy.write_all(&rest).await.unwrap();
    let response = timeout(TEST_TIMEOUT, read_response(&mut busy))
        .await
        .unwrap();
    assert_eq!(
        response
            .expect("the in-flight request gets a response")
            .status,
        401
    );
    timeout(TEST_TIMEOUT, shutdown).await.unwrap().unwrap();
    assert!(
        TcpStream::connect(server_address).await.is_err(),
        "the port is closed"
    );
}

#[tokio::test]
async fn idle_connection_is_closed_gracefully() {
    let idle = Duration::from_millis(100);
    let running = server(|config| config.timeouts.idle = idle).await;
    let mut stream = TcpStream::connect(address(&running.agents_url))
        .await
        .unwrap();
    for _ in 0..2 {
        assert_eq!(
            exchange(&mut stream, &post(SYNC, b"{}"))
                .await
                .unwrap()
                .status,
            401
        );
    }
    let closed = timeout(TEST_TIMEOUT, stream.read_to_end(&mut Vec::new()))
        .await
        .expect("the idle timeout closes the connection");
    assert!(matches!(closed, Ok(0)), "{closed:?}");
    assert_eq!(
        lab_call(&running, "GET", "/counters").await["connections"]["broken"],
        0
    );
}

#[tokio::test]
async fn large_fleet_resumes_tls_sessions() {
    let running = server(with_tls).await;
    let server_address = address(&running.agents_url);
    let fleet: Vec<_> = (0..300).map(|_| connector(&running)).collect();
    for _ in 0..2 {
        for connector in &fleet {
            let mut stream = connect(connector, server_address).await.unwrap();
            assert_eq!(
                exchange(&mut stream, &post(SYNC, b"{}"))
                    .await
                    .unwrap()
                    .status,
                401
            );
        }
    }
    let connections = &lab_call(&running, "GET", "/counters").await["connections"];
    assert_eq!(
        (&connections["tls_full"], &connections["tls_resumed"]),
        (&json!(300), &json!(300))
    );
}

#[tokio::test]
async fn restart_drops_in_flight_requests() {
    let mut running = server(|_| {}).await;
    let server_address = address(&running.agents_url);
    let (mut busy, rest) = incomplete_request(server_address).await;
    timeout(Duration::from_secs(3), running.restart(false))
        .await
        .expect("a restart does not wait for in-flight requests")
        .unwrap();
    busy.write_all(&rest).await.ok();
    let response = timeout(TEST_TIMEOUT, read_response(&mut busy))
        .await
        .expect("the connection is gone");
    assert_eq!(response, None);
    let mut next = TcpStream::connect(server_address).await.unwrap();
    assert_eq!(
        exchange(&mut next, &post(SYNC, b"{}"))
            .await
            .unwrap()
            .status,
        401
    );
}

/// Returns a connection on which the server has read all but the last byte of a request, and that
/// byte.
async fn incomplete_request(server_address: SocketAddr) -> (TcpStream, Vec<u8>) {
    let mut busy = TcpStream::connect(server_address).await.unwrap();
    let mut other = TcpStream::connect(server_address).await.unwrap();
    let message = post(SYNC, b"{}");
    for stream in [&mut busy, &mut other] {
        assert_eq!(exchange(stream, &message).await.unwrap().status, 401);
    }
    let mut partial = message.bytes();
    let rest = partial.split_off(partial.len() - 1);
    busy.write_all(&partial).await.unwrap();
    // The server has one thread, so it has read the partial request by the time it responds on the
    // other connection.
    assert_eq!(exchange(&mut other, &message).await.unwrap().status, 401);
    (busy, rest)
}

#[tokio::test]
async fn address_in_use_error_has_address_and_hint() {
    let running = server(|_| {}).await;
    let mut config = Config::new(portal_core::Settings::of_seed(7));
    config.agents = address(&running.agents_url);
    let Err(error @ StartError::Bind(_)) = Server::start(config).await else {
        panic!("two servers on one address")
    };
    let text = error.to_string();
    assert!(
        text.contains(&address(&running.agents_url).to_string()),
        "{text}"
    );
    assert!(
        text.contains("in use") && text.contains("another port"),
        "{text}"
    );
}

/// Agents that sync in a loop, each on its own connection, reconnecting after errors.
struct Load {
    stop: Arc<AtomicBool>,
    counters: Arc<LoadCounters>,
    tasks: Vec<tokio::task::JoinHandle<()>>,
}

#[derive(Default)]
struct LoadCounters {
    ok: AtomicU64,
    unknown: AtomicU64,
    other: AtomicU64,
    broken: AtomicU64,
}

impl Load {
    fn start(connector: &TlsConnector, server_address: SocketAddr, agents: Vec<Agent>) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let counters = Arc::new(LoadCounters::default());
        let tasks = agents
            .into_iter()
            .map(|agent| {
                tokio::spawn(sync_loop(
                    agent,
                    connector.clone(),
                    server_address,
                    Arc::clone(&stop),
                    Arc::clone(&counters),
                ))
            })
            .collect();
        Self {
            stop,
            counters,
            tasks,
        }
    }

    /// Waits until the selected counter has increased by `increase`.
    async fn wait_for(&self, select: impl Fn(&LoadCounters) -> &AtomicU64, increase: u64) {
        let target = select(&self.counters).load(Relaxed) + increase;
        let reached = async {
            while select(&self.counters).load(Relaxed) < target {
                tokio::task::yield_now().await;
            }
        };
        timeout(TEST_TIMEOUT, reached)
            .await
            .expect("the load makes progress");
    }

    async fn finish(self) -> Arc<LoadCounters> {
        self.stop.store(true, Relaxed);
        for task in self.tasks {
            timeout(TEST_TIMEOUT, task)
                .await
                .expect("an agent hangs")
                .unwrap();
        }
        self.counters
    }
}

async fn sync_loop(
    mut agent: Agent,
    connector: TlsConnector,
    server_address: SocketAddr,
    stop: Arc<AtomicBool>,
    counters: Arc<LoadCounters>,
) {
    let mut connection = None;
    while !stop.load(Relaxed) {
        let mut stream = match connection.take() {
            Some(stream) => stream,
            None => match connect(&connector, server_address).await {
                Ok(stream) => stream,
                Err(_) => {
                    counters.broken.fetch_add(1, Relaxed);
                    tokio::task::yield_now().await;
                    continue;
                }
            },
        };
        let counter = match exchange(&mut stream, &agent.sync()).await {
            None => &counters.broken,
            Some(response) => {
                connection = Some(stream);
                match response.status_and_code() {
                    (200, _) => &counters.ok,
                    (401, code) if code == "unknown_agent" => &counters.unknown,
                    _ => &counters.other,
                }
            }
        };
        counter.fetch_add(1, Relaxed);
    }
}

async fn fleet(running: &RunningServer, connector: &TlsConnector) -> Vec<Agent> {
    let mut agents = Vec::new();
    for index in 0..20 {
        agents.push(enroll(running, connector, &format!("n{index}")).await);
    }
    agents
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reset_under_load_loses_no_counts() {
    let running = server(with_tls).await;
    let connector = connector(&running);
    let agents = fleet(&running, &connector).await;
    let load = Load::start(&connector, address(&running.agents_url), agents);
    load.wait_for(|counters| &counters.ok, 100).await;
    let before = lab_call(&running, "POST", "/reset").await;
    load.wait_for(|counters| &counters.unknown, 100).await;
    let counters = load.finish().await;
    let ok = counters.ok.load(Relaxed);
    let unknown = counters.unknown.load(Relaxed);
    assert_eq!(
        (counters.other.load(Relaxed), counters.broken.load(Relaxed)),
        (0, 0),
        "a reset causes no other errors"
    );

    let count = |view: &serde_json::Value, code: serde_json::Value| -> u64 {
        view["answers"]
            .as_array()
            .unwrap()
            .iter()
            .filter(|line| line["endpoint"] == "sync" && line["code"] == code)
            .map(|line| line["count"].as_u64().unwrap())
            .sum()
    };
    let after = lab_call(&running, "GET", "/counters").await;
    assert_eq!(count(&before, json!(null)) + count(&after, json!(null)), ok);
    assert_eq!(
        count(&before, json!("unknown_agent")) + count(&after, json!("unknown_agent")),
        unknown
    );

    let reenrolled = enroll(&running, &connector, "n0").await;
    assert_eq!(
        reenrolled.key.public(),
        Agent::new("n0").key.public(),
        "the same keys enroll with a new token"
    );
    running.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restart_without_data_under_load_yields_unknown_agent() {
    let mut running = server(with_tls).await;
    let connector = connector(&running);
    let url = running.agents_url.clone();
    let release_keys = running.release_keys.clone();
    let agents = fleet(&running, &connector).await;
    let load = Load::start(&connector, address(&url), agents);
    for round in 1..=3 {
        load.wait_for(
            |counters| {
                if round == 1 {
                    &counters.ok
                } else {
                    &counters.unknown
                }
            },
            100,
        )
        .await;
        timeout(TEST_TIMEOUT, running.restart(false))
            .await
            .expect("a restart hangs")
            .unwrap();
        load.wait_for(|counters| &counters.unknown, 100).await;
    }
    let counters = load.finish().await;
    assert_eq!(
        counters.other.load(Relaxed),
        0,
        "a restarted portal responds only with unknown_agent"
    );
    assert!(
        counters.broken.load(Relaxed) >= 20,
        "every connection broke at least once"
    );

    // Every response that an agent read was counted. A response on a broken connection may have
    // been counted but not read.
    let answered = &running.counters().answered[Endpoint::Sync];
    let unknown = answered[Outcome::Problem(ProblemCode::UnknownAgent)];
    let read = (counters.ok.load(Relaxed), counters.unknown.load(Relaxed));
    assert!(
        answered[Outcome::Ok] >= read.0 && unknown >= read.1,
        "{answered:?} {read:?}"
    );
    let lost = answered[Outcome::Ok] + unknown - read.0 - read.1;
    assert!(
        lost <= counters.broken.load(Relaxed),
        "{lost} responses were lost on {:?} broken connections",
        counters.broken
    );

    assert_eq!(
        (&running.agents_url, &running.release_keys),
        (&url, &release_keys)
    );
    let mut agent = enroll(&running, &connector, "n0").await;
    let mut stream = connect(&connector, address(&url)).await.unwrap();
    assert_eq!(
        exchange(&mut stream, &agent.sync()).await.unwrap().status,
        200
    );
    running.shutdown().await;
}
