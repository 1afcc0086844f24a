//! The faults of the wire of the mock portal, met by the transport that every agent has: what an answer becomes for it, and
//! whether it keeps the connection for the next request.

#![expect(
    clippy::unwrap_used,
    reason = "a test that unwraps fails with the line that was wrong"
)]

use std::convert::Infallible;
use std::net::Ipv4Addr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use agent_drive::tls::{Trust, client_config};
use agent_drive::{BaseUrl, Connection, Exchange, Settings, TimeoutMode, Timeouts, Transport};
use bytes::Bytes;
use http::{HeaderMap, Method, Request, Response};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::service::service_fn;
use mock_portal::serve::{self, ConnectionFaults, Connections, ListenerConfig, Phase};
use mock_portal::wire::{Progress, Script};
use protocol::dialect::Dialect;
use record::Outcome;
use scenario::Fault;
use scenario::fault::kind::{Bit, Cut, Framing, Http, ResponsePart, Slow};
use tokio::sync::watch;

type Struck = Arc<Mutex<Option<Fault>>>;

/// A portal that says `{}` to everything, and the fault that strikes its answers.
fn portal(phase: watch::Receiver<Phase>) -> (Transport, Struck) {
    let listener = serve::listen((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
    let url = format!("http://{}/agent/v1", listener.local_addr().unwrap());
    let face = ListenerConfig {
        tls: None,
        patience: mock_portal::wire::ConnectionTimeouts::default(),
        connections: Arc::new(Connections::default()),
        faults: ConnectionFaults::default(),
    };
    let fault = Struck::default();
    let struck = Arc::clone(&fault);
    let service = move |progress: Arc<Progress>| {
        let struck = Arc::clone(&struck);
        service_fn(move |request: Request<Incoming>| {
            progress.request_begins();
            let (struck, progress) = (Arc::clone(&struck), Arc::clone(&progress));
            async move {
                request.into_body().collect().await.unwrap();
                let mut answer = Response::new(Full::new(Bytes::from("{}")));
                if let Some(script) = Script::of(&*struck.lock().unwrap()) {
                    answer.extensions_mut().insert(script);
                }
                progress.request_answered(&mut answer);
                Ok::<_, Infallible>(answer)
            }
        })
    };
    tokio::spawn(serve::serve(listener, face, phase, service));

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

async fn ask(connection: &mut Connection) -> Outcome {
    let exchange = Exchange {
        method: Method::POST,
        path: "/agent/v1/sync",
        headers: HeaderMap::new(),
        body: Bytes::from("{}"),
        patience: TimeoutMode::Whole,
    };
    match connection.exchange(exchange, &mut ()).await {
        Ok(raw) => Outcome::of_status(raw.status),
        Err(failure) => failure.outcome(),
    }
}

#[tokio::test]
async fn an_agent_tells_the_faults_of_the_wire_apart_and_its_next_request_is_answered() {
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
            // hyper says of a chunk only that reading it failed, as it does of a connection.
            Framing::MalformedChunk => Outcome::Reset,
            Framing::TwoLengths => Outcome::BrokenAnswer,
            Framing::OversizedBody | Framing::EndlessBody => Outcome::AnswerTooLarge,
            Framing::NotModifiedWithBody => Outcome::of_status(304),
            // What is packed is never unpacked; that it is no JSON is found by whoever reads it.
            Framing::GzipBomb | Framing::Twice => Outcome::Ok,
        };
        (Fault::Framing(*framing), outcome)
    }));
    rows.extend(
        Http::ALL
            .iter()
            .map(|http| (Fault::Http(*http), Outcome::Ok)),
    );
    for (struck, outcome) in rows {
        let mut connection = transport.connection();
        *fault.lock().unwrap() = Some(struck.clone());
        assert_eq!(ask(&mut connection).await, outcome, "{struck:?}");
        *fault.lock().unwrap() = None;
        assert_eq!(ask(&mut connection).await, Outcome::Ok, "after {struck:?}");
    }
}
