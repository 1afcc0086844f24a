//! Tests of connection faults as a client on a real socket sees them: the last byte received, and
//! whether RST, FIN or nothing follows. Every variant of each fault enum is covered. Pauses are
//! tested in virtual time, next to their implementation.

use std::convert::Infallible;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::service::service_fn;
use mock_portal::serve::{
    self, ClosedInterval, ConnectionFaults, Connections, ListenerConfig, Phase,
};
use mock_portal::tls::{self, Certificate, TlsFaults};
use mock_portal::wire::{ConnectionTimeouts, Progress};
use portal_core::fault::script::Script;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{CertificateError, ClientConfig, RootCertStore};
use scenario::Share;
use scenario::fault::{Bit, Cut, Fault, Framing, Http, ResponsePart, Slow, Tls};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::task::{JoinHandle, yield_now};
use tokio::time::{Instant, timeout};
use tokio_rustls::TlsConnector;

use super::client::{Message, exchange, post};

/// A generous timeout that turns a hang into a failure.
const TEST_TIMEOUT: Duration = Duration::from_secs(60);
const BODY: &str = r#"{"answer": "0123456789"}"#;

trait Stream: AsyncRead + AsyncWrite + Unpin {}
impl<T: AsyncRead + AsyncWrite + Unpin> Stream for T {}

/// A server that responds to every request with [`BODY`].
struct FaultServer {
    address: SocketAddr,
    /// The faults for requests to `/0`, `/1` and so on.
    faults: Arc<Mutex<Vec<Vec<Fault>>>>,
    connector: Option<TlsConnector>,
    connections: Arc<Connections>,
    phase: watch::Sender<Phase>,
    task: JoinHandle<()>,
}

impl FaultServer {
    fn start(certificate: Option<&Certificate>, connection_faults: ConnectionFaults) -> Self {
        let listener = serve::listen((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
        let address = listener.local_addr().unwrap();
        let connections = Arc::new(Connections::default());
        let listener_config = ListenerConfig {
            tls: certificate.map(|certificate| certificate.server_config().unwrap()),
            timeouts: ConnectionTimeouts::default(),
            connections: Arc::clone(&connections),
            faults: connection_faults,
        };
        let faults = Arc::new(Mutex::new(Vec::<Vec<Fault>>::new()));
        let shared_faults = Arc::clone(&faults);
        let service = move |progress: Arc<Progress>| {
            let shared_faults = Arc::clone(&shared_faults);
            service_fn(move |request: Request<Incoming>| {
                progress.request_begins();
                let shared_faults = Arc::clone(&shared_faults);
                let progress = Arc::clone(&progress);
                async move {
                    let number: usize = request.uri().path()[1..].parse().unwrap();
                    request.into_body().collect().await.unwrap();
                    let mut response = Response::new(Full::new(Bytes::from(BODY)));
                    if let Some(script) =
                        Script::from_faults(&shared_faults.lock().unwrap()[number])
                    {
                        response.extensions_mut().insert(script);
                    }
                    progress.response_sent(&mut response);
                    Ok::<_, Infallible>(response)
                }
            })
        };
        let (phase, phase_receiver) = watch::channel(Phase::Serving);
        let task = tokio::spawn(serve::serve(
            listener,
            listener_config,
            phase_receiver,
            service,
        ));
        Self {
            address,
            faults,
            connector: certificate.map(connector),
            connections,
            phase,
            task,
        }
    }

    /// Builds a request that triggers `faults`.
    fn request_with(&self, faults: &[Fault]) -> Message {
        let mut all = self.faults.lock().unwrap();
        all.push(faults.to_vec());
        post(&format!("/{}", all.len() - 1), b"{}")
    }

    async fn connect(&self) -> io::Result<Box<dyn Stream>> {
        let tcp = TcpStream::connect(self.address).await?;
        let Some(connector) = &self.connector else {
            return Ok(Box::new(tcp));
        };
        let name = ServerName::try_from("localhost").unwrap();
        Ok(Box::new(connector.connect(name, tcp).await?))
    }

    /// Opens a connection and sends a single request that triggers `faults`.
    async fn send_request(&self, faults: &[Fault]) -> Box<dyn Stream> {
        let mut stream = self.connect().await.unwrap();
        let mut request = self.request_with(faults);
        request.headers.push(("Connection", "close".to_owned()));
        stream.write_all(&request.bytes()).await.unwrap();
        stream.flush().await.unwrap();
        stream
    }

    /// Sends a request that triggers `faults` on a new connection. Returns the received bytes and
    /// how the connection ended.
    async fn fetch(&self, faults: &[Fault]) -> (Vec<u8>, Ending) {
        let mut stream = self.send_request(faults).await;
        let mut received = Vec::new();
        let result = timeout(TEST_TIMEOUT, stream.read_to_end(&mut received)).await;
        let ending = match result.expect("the connection ends") {
            Ok(_) => Ending::Graceful,
            Err(error) => match error.kind() {
                io::ErrorKind::ConnectionReset => Ending::Rst,
                io::ErrorKind::UnexpectedEof => Ending::Fin,
                other => panic!("{other:?}: {error}"),
            },
        };
        (received, ending)
    }

    /// Returns how a bare FIN appears to the client. Without TLS, it cannot be distinguished from a
    /// graceful close.
    fn fin(&self) -> Ending {
        match self.connector {
            Some(_) => Ending::Fin,
            None => Ending::Graceful,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Ending {
    Rst,
    /// A TCP FIN without a TLS `close_notify`.
    Fin,
    /// A TLS `close_notify`, or a FIN if there is no TLS.
    Graceful,
}

fn connector(certificate: &Certificate) -> TlsConnector {
    let ca = certificate.ca_pem().unwrap().as_bytes();
    let mut roots = RootCertStore::empty();
    roots
        .add(CertificateDer::from_pem_slice(ca).unwrap())
        .unwrap();
    let config = ClientConfig::builder_with_provider(tls::provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    TlsConnector::from(Arc::new(config))
}

/// Starts one server without TLS and one with TLS.
fn plain_and_tls() -> [FaultServer; 2] {
    let certificate = Certificate::self_signed(None).unwrap();
    [None, Some(&certificate)].map(|tls| FaultServer::start(tls, ConnectionFaults::default()))
}

#[tokio::test]
async fn connection_ends_at_configured_byte() {
    let half = Share::new(0.5).unwrap();
    for server in plain_and_tls() {
        let (whole, ending) = server.fetch(&[]).await;
        assert!(whole.ends_with(BODY.as_bytes()));
        assert_eq!(ending, Ending::Graceful);
        let past_end = Fault::Reset(Cut::Byte(1_048_576));
        let (received, ending) = server.fetch(&[past_end]).await;
        assert_eq!((received.len(), ending), (whole.len(), Ending::Graceful));
        for (cut, sent) in [
            (Cut::Before, 0),
            (Cut::After, 0),
            (Cut::Byte(17), 17),
            (Cut::Part(half), whole.len() / 2),
        ] {
            let (received, ending) = server.fetch(&[Fault::Reset(cut)]).await;
            assert_eq!((received.len(), ending), (sent, Ending::Rst), "{cut:?}");
            let (received, ending) = server.fetch(&[Fault::Close(cut)]).await;
            assert_eq!((received.len(), ending), (sent, server.fin()), "{cut:?}");

            // Later requests complete, while the hanging connection gets neither data nor a close.
            let mut hanging = server.send_request(&[Fault::Hang(cut)]).await;
            let received = timeout(TEST_TIMEOUT, hanging.read_exact(&mut vec![0; sent])).await;
            received
                .expect("the bytes before the hang are sent")
                .unwrap();
            for _ in 0..2 {
                server.fetch(&[]).await;
            }
            let more = timeout(Duration::ZERO, hanging.read(&mut [0])).await;
            assert!(more.is_err(), "{cut:?}: {more:?}");
        }
        let broken = server
            .connections
            .broken
            .load(std::sync::atomic::Ordering::Relaxed);
        assert_eq!(
            broken, 0,
            "connections that a fault ends are not counted as broken"
        );
    }
}

#[tokio::test]
async fn slow_or_corrupted_response_leaves_connection_usable() {
    for server in plain_and_tls() {
        let mut stream = server.connect().await.unwrap();
        let slow = Slow {
            bytes: 50,
            every: Duration::from_millis(1),
            part: ResponsePart::All,
        };
        let (last, _) = server.fetch(&[]).await;
        let head = last.len() - BODY.len() - "connection: close\r\n".len();
        let flip = Fault::FlipBit(Bit::OfByte(u64::try_from(head).unwrap()));
        let rows = [
            (vec![Fault::Slow(slow)], BODY.to_owned()),
            (vec![flip], BODY.replacen('{', "z", 1)),
            (vec![], BODY.to_owned()),
        ];
        for (faults, body) in rows {
            let response = timeout(
                TEST_TIMEOUT,
                exchange(&mut stream, &server.request_with(&faults)),
            )
            .await;
            assert_eq!(response.unwrap().unwrap().body, body.as_bytes());
        }
    }
}

#[tokio::test]
async fn shutdown_does_not_wait_for_endless_responses() {
    let endless = Fault::Framing(Framing::EndlessBody);
    for (server, fault) in plain_and_tls()
        .into_iter()
        .zip([Fault::Hang(Cut::After), endless])
    {
        let _connection = server.send_request(&[fault]).await;
        for _ in 0..2 {
            server.fetch(&[]).await;
        }
        // With a paused clock, any wait shows up as elapsed time without slowing the test.
        tokio::time::pause();
        let started_at = Instant::now();
        server.phase.send_replace(Phase::Ending);
        server.task.await.unwrap();
        assert_eq!(started_at.elapsed(), Duration::ZERO);
        tokio::time::resume();
    }
}

#[tokio::test]
async fn framing_faults_appear_on_wire() {
    for server in plain_and_tls() {
        for framing in Framing::ALL {
            let mut faults = vec![Fault::Framing(*framing)];
            if *framing == Framing::EndlessBody {
                faults.push(Fault::Close(Cut::Byte(1 << 20)));
            }
            let (received, ending) = server.fetch(&faults).await;
            let end = received.windows(4).position(|bytes| bytes == b"\r\n\r\n");
            let (head, body) = received.split_at(end.unwrap() + 4);
            let head = std::str::from_utf8(head).unwrap();
            let starts = |start: &str| body.starts_with(start.as_bytes());
            // Whether the fault is visible in the bytes, and whether it ends the connection
            // abruptly.
            let (is_visible, is_abrupt) = match framing {
                Framing::MalformedChunk => (starts(&format!("19\r\n{BODY} \r\nnumber\r\n")), true),
                Framing::TwoLengths => (head.matches("content-length: ").count() == 2, true),
                Framing::NotModifiedWithBody => (head.contains(" 304 ") && starts(BODY), false),
                Framing::OversizedBody => (body.len() == 300 * 1024 && starts(BODY), false),
                Framing::EndlessBody => (received.len() == 1 << 20, true),
                Framing::GzipBomb => (head.contains(": gzip\r\n") && body.len() > 190_000, false),
                Framing::Twice => (
                    received[..received.len() / 2] == received[received.len() / 2..],
                    false,
                ),
            };
            assert!(is_visible, "{framing:?}: {head}");
            let expected = if is_abrupt {
                server.fin()
            } else {
                Ending::Graceful
            };
            assert_eq!(ending, expected, "{framing:?}");
        }
    }
}

#[tokio::test]
async fn http_variations_appear_on_wire() {
    for server in plain_and_tls() {
        for http in Http::ALL {
            let (received, ending) = server.fetch(&[Fault::Http(*http)]).await;
            let received = String::from_utf8(received).unwrap();
            let is_visible = match http {
                Http::OtherHead => {
                    received.contains("\r\nCONTENT-LENGTH: 24\r\n") && received.len() > 4_096
                }
                Http::NoDate => !received.contains("date: "),
                Http::Chunked => {
                    received.contains("chunked\r\n") && received.ends_with("\r\n0\r\n\r\n")
                }
                // Write boundaries are not reliably visible through a socket.
                Http::Writes => received.ends_with(BODY),
            };
            assert!(is_visible, "{http:?}: {received}");
            assert_eq!(ending, Ending::Graceful, "{http:?}");
        }
    }
}

#[tokio::test]
async fn tls_faults_cause_matching_client_errors() {
    let certificate = Certificate::self_signed(None).unwrap();
    let (chain, key) = certificate.pem().unwrap();
    let from_files = Certificate::from_der(
        Certificate::read_chain(chain.as_bytes()).unwrap(),
        Certificate::read_key(key.as_bytes()).unwrap(),
    );
    for (valid, is_generated) in [(&certificate, true), (&from_files, false)] {
        let fault = Arc::new(Mutex::new(None));
        let shared_fault = Arc::clone(&fault);
        let faults = ConnectionFaults {
            tls: Some(Arc::new(TlsFaults::new(valid, move |_| {
                *shared_fault.lock().unwrap()
            }))),
            ..ConnectionFaults::default()
        };
        let server = FaultServer::start(Some(&certificate), faults);
        for kind in Tls::ALL {
            // First get a session from the valid certificate. Resuming it must not bypass the
            // fault.
            *fault.lock().unwrap() = None;
            let (received, _) = server.fetch(&[]).await;
            assert!(received.ends_with(BODY.as_bytes()));

            *fault.lock().unwrap() = Some(*kind);
            let result = timeout(TEST_TIMEOUT, server.connect()).await.unwrap();
            let error = result.err().expect("the client rejects the connection");
            let tls_error: Option<&rustls::Error> =
                error.get_ref().and_then(|cause| cause.downcast_ref());
            let certificate_error = match tls_error {
                Some(rustls::Error::InvalidCertificate(cause)) => Some(cause),
                _ => None,
            };
            let is_expected = match (kind, certificate_error) {
                (Tls::Expired, Some(cause)) => matches!(
                    cause,
                    CertificateError::Expired | CertificateError::ExpiredContext { .. }
                ),
                (Tls::NotYetValid, Some(cause)) => matches!(
                    cause,
                    CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. }
                ),
                (Tls::OtherName, Some(cause)) if is_generated => matches!(
                    cause,
                    CertificateError::NotValidForName
                        | CertificateError::NotValidForNameContext { .. }
                ),
                (Tls::OtherName | Tls::UnknownAuthority, Some(cause)) => {
                    *cause == CertificateError::UnknownIssuer
                }
                (Tls::Closed, _) => error.kind() == io::ErrorKind::UnexpectedEof,
                (Tls::Plain, _) => matches!(tls_error, Some(rustls::Error::InvalidMessage(_))),
                (_, None) => false,
            };
            assert!(is_expected, "{kind:?}: {error:?}");
        }
        let mut plain = TcpStream::connect(server.address).await.unwrap();
        let response = timeout(
            TEST_TIMEOUT,
            exchange(&mut plain, &server.request_with(&[])),
        )
        .await;
        assert_eq!(response.unwrap().unwrap().status, 200, "HTTP without TLS");
    }
}

#[tokio::test]
async fn silent_connection_does_not_consume_tls_fault() {
    let certificate = Certificate::self_signed(None).unwrap();
    let once = Mutex::new(Some(Tls::Closed));
    let select_fault = move |_| once.lock().unwrap().take();
    let faults = ConnectionFaults {
        tls: Some(Arc::new(TlsFaults::new(&certificate, select_fault))),
        ..ConnectionFaults::default()
    };
    let server = FaultServer::start(Some(&certificate), faults);
    drop(TcpStream::connect(server.address).await.unwrap());
    let _silent = TcpStream::connect(server.address).await.unwrap();
    let result = timeout(TEST_TIMEOUT, server.connect()).await.unwrap();
    assert!(
        result.is_err(),
        "the fault triggers for the first client that sends data"
    );
    let (received, _) = server.fetch(&[]).await;
    assert!(received.ends_with(BODY.as_bytes()));
}

#[tokio::test]
async fn closed_port_drops_and_refuses_connections_then_reopens() {
    let (sender, closed) = watch::channel(vec![]);
    let faults = ConnectionFaults {
        closed: Some(closed),
        ..ConnectionFaults::default()
    };
    let server = FaultServer::start(None, faults);
    for _ in 0..2 {
        let mut connection = server.connect().await.unwrap();
        let response = exchange(&mut connection, &server.request_with(&[])).await;
        assert_eq!(response.unwrap().status, 200);
        sender.send_replace(vec![ClosedInterval {
            from: Instant::now(),
            until: None,
        }]);
        // A connection just before the port closes is accepted or reset.
        let is_refused = |connected: io::Result<_>| {
            connected.is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused)
        };
        let until_refused = async {
            while !is_refused(server.connect().await) {
                yield_now().await;
            }
        };
        timeout(TEST_TIMEOUT, until_refused)
            .await
            .expect("connections are refused");
        let response = timeout(
            TEST_TIMEOUT,
            exchange(&mut connection, &server.request_with(&[])),
        )
        .await;
        assert!(
            response.unwrap().is_none(),
            "the open connection was dropped"
        );

        sender.send_replace(vec![]);
        let opened = async {
            while server.connect().await.is_err() {
                yield_now().await;
            }
        };
        timeout(TEST_TIMEOUT, opened).await.unwrap();
        assert!(server.fetch(&[]).await.0.ends_with(BODY.as_bytes()));
    }
}
