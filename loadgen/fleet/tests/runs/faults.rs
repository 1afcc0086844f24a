//! Tests the agents' transport against the mock portal's wire faults: the outcome of each faulty
//! response, and whether the next request on the connection succeeds.

#![expect(
    clippy::unwrap_used,
    reason = "an unwrap in a test reports the failing line"
)]

use std::convert::Infallible;
use std::net::Ipv4Addr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use agent_drive::BaseUrl;
use agent_drive::tls::{Trust, client_config};
use agent_drive::transport::{Connection, Exchange, Settings, TimeoutMode, Timeouts, Transport};
use bytes::Bytes;
use http::{HeaderMap, Method, Request, Response};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::service::service_fn;
use mock_portal::serve::{self, ConnectionFaults, Connections, ListenerConfig, Phase};
use mock_portal::wire::Progress;
use portal_core::fault::script::Script;
use protocol::dialect::Dialect;
use protocol::outcome::Outcome;
use scenario::fault::{Bit, Cut, Fault, Framing, Http, ResponsePart, Slow};
use tokio::sync::watch;

type FaultSlot = Arc<Mutex<Option<Fault>>>;

/// Starts a portal that responds with `{}` to every request. Also returns the slot for the fault
/// that it applies.
fn portal(phase: watch::Receiver<Phase>) -> (Transport, FaultSlot) {
    let listener = serve::listen((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
    let url = format!("http://{}/agent/v1", listener.local_addr().unwrap());
    let listener_config = ListenerConfig {
        tls: None,
        timeouts: mock_portal::wire::ConnectionTimeouts::default(),
        connections: Arc::new(Connections::default()),
        faults: ConnectionFaults::default(),
    };
    let fault = FaultSlot::default();
    let slot = Arc::clone(&fault);
    let service = move |progress: Arc<Progress>| {
        let slot = Arc::clone(&slot);
        service_fn(move |request: Request<Incoming>| {
            progress.request_begins();
            let slot = Arc::clone(&slot);
            let progress = Arc::clone(&progress);
            async move {
                request.into_body().collect().await.unwrap();
                let mut response = Response::new(Full::new(Bytes::from("{}")));
                if let Some(script) = Script::from_faults(&*slot.lock().unwrap()) {
                    response.extensions_mut().insert(script);
                }
                progress.response_sent(&mut response);
                Ok::<_, Infallible>(response)
            }
        })
    };
    tokio::spawn(serve::serve(listener, listener_config, phase, service));

    let settings = Settings {
        time_outs: Timeouts {
            connect: Duration::from_secs(60),
            request: Duration::from_secs(60),
        },
        ..Settings::default()
    };
    let base = BaseUrl::parse(&url, &Dialect::default()).unwrap();
    let tls = client_config(&Trust::Only(Vec::new())).unwrap();
    (Transport::new(base, &tls, settings).unwrap(), fault)
}

async fn send_sync(connection: &mut Connection) -> Outcome {
    let exchange = Exchange {
        method: Method::POST,
        path: "/agent/v1/sync",
        headers: HeaderMap::new(),
        body: Bytes::from("{}"),
        timeout_mode: TimeoutMode::Whole,
    };
    match connection.exchange(exchange, &mut ()).await {
        Ok(raw) => Outcome::of_status(raw.status),
        Err(failure) => failure.outcome(),
    }
}

#[tokio::test]
async fn transport_classifies_wire_faults_and_recovers() {
    let (_serving, phase) = watch::channel(Phase::Serving);
    let (transport, fault) = portal(phase);
    let slow = Slow {
        bytes: 10,
        every: Duration::from_millis(1),
        part: ResponsePart::All,
    };
    let mut rows = vec![
        (Fault::Reset(Cut::After), Outcome::Reset),
        (Fault::Reset(Cut::Byte(20)), Outcome::Reset),
        (Fault::Close(Cut::After), Outcome::ClosedEarly),
        (Fault::Close(Cut::Byte(20)), Outcome::ClosedEarly),
        (Fault::FlipBit(Bit::OfByte(0)), Outcome::BrokenAnswer),
        (Fault::Slow(slow), Outcome::Ok),
    ];
    rows.extend(Framing::ALL.iter().map(|framing| {
        let outcome = match framing {
            // hyper reports a malformed chunk only as a read error, like a broken connection.
            Framing::MalformedChunk => Outcome::Reset,
            Framing::TwoLengths => Outcome::BrokenAnswer,
            Framing::OversizedBody | Framing::EndlessBody => Outcome::AnswerTooLarge,
            Framing::NotModifiedWithBody => Outcome::of_status(304),
            // The transport never decompresses a body. The parser later finds that it is not JSON.
            Framing::GzipBomb | Framing::Twice => Outcome::Ok,
        };
        (Fault::Framing(*framing), outcome)
    }));
    rows.extend(
        Http::ALL
            .iter()
            .map(|http| (Fault::Http(*http), Outcome::Ok)),
    );
    for (injected, outcome) in rows {
        let mut connection = transport.connection();
        *fault.lock().unwrap() = Some(injected.clone());
        assert_eq!(send_sync(&mut connection).await, outcome, "{injected:?}");
        *fault.lock().unwrap() = None;
        assert_eq!(
            send_sync(&mut connection).await,
            Outcome::Ok,
            "after {injected:?}"
        );
    }
}
