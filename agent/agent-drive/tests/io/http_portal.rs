//! Tests the HTTP portal client: the request on the wire, the parsed response and the metrics.

#![expect(clippy::unwrap_used, reason = "a panic is how a test fails")]

use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::portal::{Server, ServerAction, http_response, ok};
use agent_core::machine::{Action, Call, Input, KeyHandle, Machine, Stamp, Unreachable, Wake};
use agent_core::seed::Seed;
use agent_core::time::{Monotonic, Now};
use agent_drive::transport::{Timeouts, Transport};
use agent_drive::{CallRecord, DialectHeaders, HttpPortal, Meter, Signer};
use protocol::dialect::Dialect;
use protocol::endpoint::Endpoint;
use protocol::hash::Sha256Hex;
use protocol::id::ReleaseVersion;
use protocol::pbx::call::{Reply, Request};
use protocol::pbx::operation::OperationEvents;
use protocol::problem::ProblemCode;
use protocol::seal::SealingSecretKey;
use protocol::sign::{Signature, SigningKey, VerifyingKey, canonical};
use protocol::time::UnixSeconds;
use tokio::time::Instant;

const LONG: Timeouts = Timeouts {
    connect: Duration::from_secs(10),
    request: Duration::from_secs(30),
};

/// A machine that uses the portal protocol and takes no action.
#[derive(Debug)]
struct IdleMachine;

impl Machine for IdleMachine {
    type Durable = ();
    type Facts = ();
    type Observation = ();
    type Request = Request;
    type Reply = Reply;
    type Task = ();
    type Work = ();
    type Done = ();
    type LeaseCall = std::convert::Infallible;
    type LeaseReply = std::convert::Infallible;

    fn boot(_: Arc<()>, (): (), _: Seed, _: Now) -> Self {
        IdleMachine
    }
    fn handle(&mut self, _: Input<Self>, _: Now) {}
    fn poll_action(&mut self) -> Option<Action<Self>> {
        None
    }
    fn poll_wake(&self) -> Option<Wake> {
        None
    }
}

/// A signer with a single key.
struct OneKey(SigningKey);

impl Signer for OneKey {
    fn sign(&self, key: &KeyHandle, bytes: &[u8]) -> Option<Signature> {
        (key.signing == self.0.public()).then(|| self.0.sign(bytes))
    }
}

/// A meter that records its events as text.
#[derive(Clone, Default)]
struct RecordingMeter(Arc<Mutex<Vec<String>>>);

impl Meter for RecordingMeter {
    fn planned(&mut self, endpoint: Endpoint, intended: Monotonic) {
        self.record(format!("planned {endpoint} {}", intended.as_ms()));
    }
    fn dropped(&mut self, endpoint: Endpoint) {
        self.record(format!("dropped {endpoint}"));
    }
    fn started(&mut self, endpoint: Endpoint, _: Instant) {
        self.record(format!("started {endpoint}"));
    }
    fn ended(&mut self, call: &CallRecord) {
        assert!(call.started <= call.ended);
        if let Some(out) = call.first_byte_out {
            assert!(call.started <= out && out <= call.ended);
        }
        let connected = match call.connect {
            None => "kept",
            Some(connect) => {
                assert!(connect.total() >= connect.tcp);
                match connect.tls {
                    None => "plain",
                    Some((_, false)) => "full",
                    Some((_, true)) => "resumed",
                }
            }
        };
        let endpoint = call.endpoint;
        let outcome = call.outcome;
        self.record(format!("ended {endpoint} {outcome} {connected}"));
    }
}

impl RecordingMeter {
    fn record(&self, event: String) {
        self.0.lock().unwrap().push(event);
    }

    fn take(&self) -> Vec<String> {
        std::mem::take(&mut self.0.lock().unwrap())
    }
}

fn key() -> SigningKey {
    SigningKey::from_seed([7; 32])
}

fn handle(signing: &SigningKey) -> KeyHandle {
    KeyHandle {
        signing: signing.public(),
        sealing: SealingSecretKey::from_seed([8; 32]).public(),
    }
}

fn manifest(signing: &SigningKey) -> Call<Request> {
    Call {
        request: Request::Manifest("2026.11.1".parse::<ReleaseVersion>().unwrap()),
        stamp: Some(Stamp {
            agent: "agt_1".parse().unwrap(),
            key: handle(signing),
            at: UnixSeconds(1_796_000_000),
        }),
        intended: Monotonic::from_ms(5),
    }
}

fn new_client(transport: &Transport, meter: &RecordingMeter) -> HttpPortal<OneKey, RecordingMeter> {
    HttpPortal::new(
        transport,
        DialectHeaders::default(),
        OneKey(key()),
        meter.clone(),
    )
}

async fn call(
    client: &mut HttpPortal<OneKey, RecordingMeter>,
    call: Call<Request>,
) -> Result<Reply, Unreachable> {
    agent_core::port::Portal::<IdleMachine>::call(client, call).await
}

// rule SIGN-1, rule SIGN-2, rule SIGN-3: each of the three headers appears once, and the signature
// covers the path after the base URL.
#[tokio::test]
async fn signature_covers_path_after_base_url() {
    let server = Server::tls([not_found(), not_found()]).await;
    for prefix in ["", "/stripped/by/a/proxy"] {
        let meter = RecordingMeter::default();
        let transport = server.transport_with_prefix(prefix, LONG);
        let reply = call(&mut new_client(&transport, &meter), manifest(&key()))
            .await
            .unwrap();
        assert!(
            matches!(reply, Reply::Refused(error) if error.code == Some(ProblemCode::NotFound))
        );

        let request = server.requests().pop().unwrap();
        let path = "/agent/v1/releases/2026.11.1/manifest";
        assert!(
            request.starts_with(&format!("GET {prefix}{path} HTTP/1.1\r\n")),
            "{request}"
        );
        let header = |name: &str| {
            let mut lines = request
                .lines()
                .filter_map(|line| line.strip_prefix(name)?.strip_prefix(": "));
            let value = lines.next().unwrap().to_owned();
            assert_eq!(lines.next(), None, "{name} twice");
            value
        };
        assert_eq!(header("pbx-agent-id"), "agt_1");
        assert_eq!(header("pbx-timestamp"), "1796000000");
        let signature: Signature = header("pbx-signature").parse().unwrap();
        let signed = canonical(
            &Dialect::default(),
            "GET",
            path,
            UnixSeconds(1_796_000_000),
            &Sha256Hex::of(b""),
        );
        assert!(
            VerifyingKey::parse(&key().public())
                .unwrap()
                .verify(&signed, &signature)
        );
    }
}

// rule WIRE-7: only a manifest download may exceed the request timeout, as long as data keeps
// arriving.
#[tokio::test]
async fn only_manifest_download_may_be_slow() {
    let one_second = Timeouts {
        request: Duration::from_secs(1),
        ..LONG
    };
    let events = Request::Events {
        operation: "op_1".parse().unwrap(),
        body: Arc::new(OperationEvents::new(Vec::new()).unwrap()),
    };
    for (request, succeeds) in [(manifest(&key()).request, true), (events, false)] {
        let mut head = http_response("404 Not Found", "{\"code\": \"not_found\"}");
        let body = head.split_off(head.len() - 20);
        let drip = ServerAction::Drip(head, body, Duration::from_millis(80));
        let server = Server::tls([drip]).await;
        let slow = Call {
            request,
            ..manifest(&key())
        };
        let transport = server.transport(one_second);
        let reply = call(
            &mut new_client(&transport, &RecordingMeter::default()),
            slow,
        )
        .await;
        assert_eq!(reply.is_ok(), succeeds, "{reply:?}");
    }
}

fn not_found() -> ServerAction {
    let body = r#"{"type":"about:blank","title":"Not found","status":404,"code":"not_found"}"#;
    ServerAction::Send(http_response("404 Not Found", body))
}

#[tokio::test]
async fn each_call_is_metered_once() {
    let html =
        b"HTTP/1.1 502 Bad Gateway\r\nContent-Type: text/html\r\nContent-Length: 6\r\n\r\n<html>";
    let server = Server::tls([
        not_found(),
        ok("[]"),
        ServerAction::Send(html.to_vec()),
        ServerAction::SendAndClose(Vec::new()),
        ServerAction::SendAndClose(Vec::new()),
        ServerAction::Hang,
    ])
    .await;
    let meter = RecordingMeter::default();
    let transport = server.transport(LONG);
    let mut client = new_client(&transport, &meter);
    for expected in [
        "ended manifest not_found full",
        "ended manifest broken_answer kept",
        "ended manifest other_5xx kept",
        "ended manifest stale_connection kept",
        "ended manifest closed_early resumed",
    ] {
        let _ = call(&mut client, manifest(&key())).await;
        assert_eq!(
            meter.take(),
            ["planned manifest 5", "started manifest", expected]
        );
    }

    // Cancel the call while it waits, as a crash or the end of a run does.
    let mut cancelled = Box::pin(call(&mut client, manifest(&key())));
    tokio::select! {
        biased;
        _ = &mut cancelled => unreachable!("the server never responds"),
        () = async { while server.requests().len() < 6 { tokio::task::yield_now().await; } } => {}
    }
    drop(cancelled);
    assert_eq!(
        meter.take(),
        [
            "planned manifest 5",
            "started manifest",
            "ended manifest aborted resumed"
        ]
    );
}

#[tokio::test]
async fn missing_key_sends_nothing_and_counts_as_dropped() {
    let server = Server::plain([]).await;
    let meter = RecordingMeter::default();
    let mut client = new_client(&server.transport(LONG), &meter);
    let unknown_key = SigningKey::from_seed([9; 32]);
    let error = call(&mut client, manifest(&unknown_key))
        .await
        .unwrap_err()
        .to_string();
    assert!(error.contains("signing key is missing"), "{error}");
    assert_eq!(meter.take(), ["planned manifest 5", "dropped manifest"]);
    assert_eq!(server.connections(), 0);
}
