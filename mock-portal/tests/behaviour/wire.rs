//! The faults of connections, as a client on a real socket meets them: which byte is the last, and whether RST, FIN or
//! nothing follows. Each closed list of faults is gone through as a whole; pauses are tested in virtual time, beside what
//! makes them.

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
use mock_portal::serve::{self, Closed, ConnectionFaults, Connections, Face, Phase};
use mock_portal::tls::{self, Certificate, TlsFaults};
use mock_portal::wire::{Patience, Progress, Script};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{CertificateError, ClientConfig, RootCertStore};
use scenario::fault::kind::{Bit, Cut, Framing, Http, ResponsePart, Slow, Tls};
use scenario::{Fault, Share};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::task::{JoinHandle, yield_now};
use tokio::time::{Instant, timeout};
use tokio_rustls::TlsConnector;

use super::client::{Message, exchange, post};

/// Nothing here takes so long; a test that hangs fails instead.
const LONG: Duration = Duration::from_secs(60);
const BODY: &str = r#"{"answer": "0123456789"}"#;

trait Stream: AsyncRead + AsyncWrite + Unpin {}
impl<T: AsyncRead + AsyncWrite + Unpin> Stream for T {}

/// A portal that says [`BODY`] to everything.
struct Portal {
    at: SocketAddr,
    /// What strikes requests to `/0`, `/1` and so on.
    faults: Arc<Mutex<Vec<Vec<Fault>>>>,
    connector: Option<TlsConnector>,
    connections: Arc<Connections>,
    phase: watch::Sender<Phase>,
    serving: JoinHandle<()>,
}

impl Portal {
    fn start(certificate: Option<&Certificate>, of_connections: ConnectionFaults) -> Self {
        let listener = serve::listen((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
        let at = listener.local_addr().unwrap();
        let connections = Arc::new(Connections::default());
        let face = Face {
            tls: certificate.map(|certificate| certificate.server_config().unwrap()),
            patience: Patience::default(),
            connections: Arc::clone(&connections),
            faults: of_connections,
        };
        let faults = Arc::new(Mutex::new(Vec::<Vec<Fault>>::new()));
        let struck = Arc::clone(&faults);
        let service = move |progress: Arc<Progress>| {
            let struck = Arc::clone(&struck);
            service_fn(move |request: Request<Incoming>| {
                progress.request_begins();
                let (struck, progress) = (Arc::clone(&struck), Arc::clone(&progress));
                async move {
                    let number: usize = request.uri().path()[1..].parse().unwrap();
                    request.into_body().collect().await.unwrap();
                    let mut answer = Response::new(Full::new(Bytes::from(BODY)));
                    if let Some(script) = Script::of(&struck.lock().unwrap()[number]) {
                        answer.extensions_mut().insert(script);
                    }
                    progress.request_answered(&mut answer);
                    Ok::<_, Infallible>(answer)
                }
            })
        };
        let (phase, watched) = watch::channel(Phase::Serving);
        let serving = tokio::spawn(serve::serve(listener, face, watched, service));
        Self {
            at,
            faults,
            connector: certificate.map(connector),
            connections,
            phase,
            serving,
        }
    }

    /// A request that meets these.
    fn struck(&self, faults: &[Fault]) -> Message {
        let mut all = self.faults.lock().unwrap();
        all.push(faults.to_vec());
        post(&format!("/{}", all.len() - 1), b"{}")
    }

    async fn connect(&self) -> io::Result<Box<dyn Stream>> {
        let tcp = TcpStream::connect(self.at).await?;
        let Some(connector) = &self.connector else {
            return Ok(Box::new(tcp));
        };
        let name = ServerName::try_from("localhost").unwrap();
        Ok(Box::new(connector.connect(name, tcp).await?))
    }

    /// A new connection whose only request is sent, and struck.
    async fn asked(&self, faults: &[Fault]) -> Box<dyn Stream> {
        let mut stream = self.connect().await.unwrap();
        let mut request = self.struck(faults);
        request.headers.push(("Connection", "close".to_owned()));
        stream.write_all(&request.bytes()).await.unwrap();
        stream.flush().await.unwrap();
        stream
    }

    /// What comes on a new connection when faults strike its only request, and how the connection ends.
    async fn ask(&self, faults: &[Fault]) -> (Vec<u8>, Ending) {
        let mut stream = self.asked(faults).await;
        let mut came = Vec::new();
        let ended = timeout(LONG, stream.read_to_end(&mut came)).await;
        let ending = match ended.expect("it ends") {
            Ok(_) => Ending::Farewell,
            Err(error) => match error.kind() {
                io::ErrorKind::ConnectionReset => Ending::Rst,
                io::ErrorKind::UnexpectedEof => Ending::Fin,
                other => panic!("{other:?}: {error}"),
            },
        };
        (came, ending)
    }

    /// A FIN that no farewell of TLS has announced; without TLS there is no other.
    fn fin(&self) -> Ending {
        match self.connector {
            Some(_) => Ending::Fin,
            None => Ending::Farewell,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Ending {
    Rst,
    /// The end of TCP inside of TLS.
    Fin,
    /// An end in order: TLS's own, or TCP's where there is no TLS.
    Farewell,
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

/// One without TLS and one with it.
fn both() -> [Portal; 2] {
    let certificate = Certificate::self_signed(None).unwrap();
    [None, Some(&certificate)].map(|tls| Portal::start(tls, ConnectionFaults::default()))
}

#[tokio::test]
async fn a_connection_ends_at_its_byte_in_the_way_that_is_said() {
    let half = Share::new(0.5).unwrap();
    for portal in both() {
        let (whole, ending) = portal.ask(&[]).await;
        assert!(whole.ends_with(BODY.as_bytes()));
        assert_eq!(ending, Ending::Farewell);
        let behind_its_end = Fault::Reset(Cut::Byte(1_048_576));
        let (came, ending) = portal.ask(&[behind_its_end]).await;
        assert_eq!((came.len(), ending), (whole.len(), Ending::Farewell));
        for (cut, sent) in [
            (Cut::Before, 0),
            (Cut::After, 0),
            (Cut::Byte(17), 17),
            (Cut::Part(half), whole.len() / 2),
        ] {
            let (came, ending) = portal.ask(&[Fault::Reset(cut)]).await;
            assert_eq!((came.len(), ending), (sent, Ending::Rst), "{cut:?}");
            let (came, ending) = portal.ask(&[Fault::Close(cut)]).await;
            assert_eq!((came.len(), ending), (sent, portal.fin()), "{cut:?}");

            // Silence: what was answered later is there, and here there is neither a byte nor an end.
            let mut hangs = portal.asked(&[Fault::Hang(cut)]).await;
            let came = timeout(LONG, hangs.read_exact(&mut vec![0; sent])).await;
            came.expect("it is sent").unwrap();
            for _ in 0..2 {
                portal.ask(&[]).await;
            }
            let more = timeout(Duration::ZERO, hangs.read(&mut [0])).await;
            assert!(more.is_err(), "{cut:?}: {more:?}");
        }
        let broken = portal
            .connections
            .broken
            .load(std::sync::atomic::Ordering::Relaxed);
        assert_eq!(broken, 0, "what a fault ends did not break");
    }
}

#[tokio::test]
async fn an_answer_that_is_slow_or_wrong_in_a_bit_leaves_the_connection_as_it_is() {
    for portal in both() {
        let mut stream = portal.connect().await.unwrap();
        let slow = Slow {
            bytes: 50,
            every: Duration::from_millis(1),
            part: ResponsePart::All,
        };
        let (last, _) = portal.ask(&[]).await;
        let head = last.len() - BODY.len() - "connection: close\r\n".len();
        let flip = Fault::FlipBit(Bit::OfByte(u64::try_from(head).unwrap()));
        let rows = [
            (vec![Fault::Slow(slow)], BODY.to_owned()),
            (vec![flip], BODY.replacen('{', "z", 1)),
            (vec![], BODY.to_owned()),
        ];
        for (faults, body) in rows {
            let answer = timeout(LONG, exchange(&mut stream, &portal.struck(&faults))).await;
            assert_eq!(answer.unwrap().unwrap().body, body.as_bytes());
        }
    }
}

#[tokio::test]
async fn a_server_that_ends_waits_for_no_answer_without_end() {
    let endless = Fault::Framing(Framing::EndlessBody);
    for (portal, fault) in both().into_iter().zip([Fault::Hang(Cut::After), endless]) {
        let _struck = portal.asked(&[fault]).await;
        for _ in 0..2 {
            portal.ask(&[]).await;
        }
        // What would be waited for is seen, and takes no time.
        tokio::time::pause();
        let begun = Instant::now();
        portal.phase.send_replace(Phase::Ending);
        portal.serving.await.unwrap();
        assert_eq!(begun.elapsed(), Duration::ZERO);
        tokio::time::resume();
    }
}

#[tokio::test]
async fn each_wrong_framing_is_on_the_wire() {
    for portal in both() {
        for framing in Framing::ALL {
            let mut faults = vec![Fault::Framing(*framing)];
            if *framing == Framing::EndlessBody {
                faults.push(Fault::Close(Cut::Byte(1 << 20)));
            }
            let (came, ending) = portal.ask(&faults).await;
            let end = came.windows(4).position(|bytes| bytes == b"\r\n\r\n");
            let (head, body) = came.split_at(end.unwrap() + 4);
            let head = std::str::from_utf8(head).unwrap();
            let starts = |start: &str| body.starts_with(start.as_bytes());
            // Whether it is what it should be, and whether the connection breaks off with it.
            let (is_there, breaks_off) = match framing {
                Framing::MalformedChunk => (starts(&format!("19\r\n{BODY} \r\nnumber\r\n")), true),
                Framing::TwoLengths => (head.matches("content-length: ").count() == 2, true),
                Framing::NotModifiedWithBody => (head.contains(" 304 ") && starts(BODY), false),
                Framing::OversizedBody => (body.len() == 300 * 1024 && starts(BODY), false),
                Framing::EndlessBody => (came.len() == 1 << 20, true),
                Framing::GzipBomb => (head.contains(": gzip\r\n") && body.len() > 190_000, false),
                Framing::Twice => (came[..came.len() / 2] == came[came.len() / 2..], false),
            };
            assert!(is_there, "{framing:?}: {head}");
            let expected = match breaks_off {
                true => portal.fin(),
                false => Ending::Farewell,
            };
            assert_eq!(ending, expected, "{framing:?}");
        }
    }
}

#[tokio::test]
async fn each_other_way_to_write_http_is_on_the_wire() {
    for portal in both() {
        for http in Http::ALL {
            let (came, ending) = portal.ask(&[Fault::Http(*http)]).await;
            let came = String::from_utf8(came).unwrap();
            let is_there = match http {
                Http::OtherHead => {
                    came.contains("\r\nCONTENT-LENGTH: 24\r\n") && came.len() > 4_096
                }
                Http::NoDate => !came.contains("date: "),
                Http::Chunked => came.contains("chunked\r\n") && came.ends_with("\r\n0\r\n\r\n"),
                // How bytes lie in writes is not to be seen behind a socket for sure.
                Http::Writes => came.ends_with(BODY),
            };
            assert!(is_there, "{http:?}: {came}");
            assert_eq!(ending, Ending::Farewell, "{http:?}");
        }
    }
}

#[tokio::test]
async fn each_fault_of_tls_is_what_a_client_says_it_is() {
    let certificate = Certificate::self_signed(None).unwrap();
    let (chain, key) = certificate.pem().unwrap();
    let given = Certificate::given(
        Certificate::read_chain(chain.as_bytes()).unwrap(),
        Certificate::read_key(key.as_bytes()).unwrap(),
    );
    for (right, is_ours) in [(&certificate, true), (&given, false)] {
        let fault = Arc::new(Mutex::new(None));
        let struck = Arc::clone(&fault);
        let faults = ConnectionFaults {
            tls: Some(Arc::new(TlsFaults::new(right, move |_| {
                *struck.lock().unwrap()
            }))),
            ..ConnectionFaults::default()
        };
        let portal = Portal::start(Some(&certificate), faults);
        for kind in Tls::ALL {
            // With a session of the right certificate, which must not help.
            *fault.lock().unwrap() = None;
            let (came, _) = portal.ask(&[]).await;
            assert!(came.ends_with(BODY.as_bytes()));

            *fault.lock().unwrap() = Some(*kind);
            let refused = timeout(LONG, portal.connect()).await.unwrap();
            let error = refused.err().expect("no client takes it");
            let said: Option<&rustls::Error> =
                error.get_ref().and_then(|cause| cause.downcast_ref());
            let of_certificate = match said {
                Some(rustls::Error::InvalidCertificate(why)) => Some(why),
                _ => None,
            };
            let is_said = match (kind, of_certificate) {
                (Tls::Expired, Some(why)) => matches!(
                    why,
                    CertificateError::Expired | CertificateError::ExpiredContext { .. }
                ),
                (Tls::NotYetValid, Some(why)) => matches!(
                    why,
                    CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. }
                ),
                (Tls::OtherName, Some(why)) if is_ours => matches!(
                    why,
                    CertificateError::NotValidForName
                        | CertificateError::NotValidForNameContext { .. }
                ),
                (Tls::OtherName | Tls::UnknownAuthority, Some(why)) => {
                    *why == CertificateError::UnknownIssuer
                }
                (Tls::Closed, _) => error.kind() == io::ErrorKind::UnexpectedEof,
                (Tls::Plain, _) => matches!(said, Some(rustls::Error::InvalidMessage(_))),
                (_, None) => false,
            };
            assert!(is_said, "{kind:?}: {error:?}");
        }
        let mut plain = TcpStream::connect(portal.at).await.unwrap();
        let answer = timeout(LONG, exchange(&mut plain, &portal.struck(&[]))).await;
        assert_eq!(answer.unwrap().unwrap().status, 200, "HTTP without TLS");
    }
}

#[tokio::test]
async fn who_connects_and_says_nothing_uses_up_no_fault_of_tls() {
    let certificate = Certificate::self_signed(None).unwrap();
    let once = Mutex::new(Some(Tls::Closed));
    let strikes = move |_| once.lock().unwrap().take();
    let faults = ConnectionFaults {
        tls: Some(Arc::new(TlsFaults::new(&certificate, strikes))),
        ..ConnectionFaults::default()
    };
    let portal = Portal::start(Some(&certificate), faults);
    drop(TcpStream::connect(portal.at).await.unwrap());
    let _silent = TcpStream::connect(portal.at).await.unwrap();
    let refused = timeout(LONG, portal.connect()).await.unwrap();
    assert!(refused.is_err(), "it is there for whoever speaks");
    let (came, _) = portal.ask(&[]).await;
    assert!(came.ends_with(BODY.as_bytes()));
}

#[tokio::test]
async fn a_closed_address_hangs_up_refuses_whoever_is_new_and_is_opened_again() {
    let (tell, closed) = watch::channel(vec![]);
    let faults = ConnectionFaults {
        closed: Some(closed),
        ..ConnectionFaults::default()
    };
    let portal = Portal::start(None, faults);
    for _ in 0..2 {
        let mut kept = portal.connect().await.unwrap();
        let answer = exchange(&mut kept, &portal.struck(&[])).await;
        assert_eq!(answer.unwrap().status, 200);
        tell.send_replace(vec![Closed {
            from: Instant::now(),
            until: None,
        }]);
        // One that came just before is taken, or reset.
        let is_refused = |connected: io::Result<_>| {
            connected.is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused)
        };
        let refused = async {
            while !is_refused(portal.connect().await) {
                yield_now().await;
            }
        };
        timeout(LONG, refused).await.expect("nobody listens");
        let answer = timeout(LONG, exchange(&mut kept, &portal.struck(&[]))).await;
        assert!(answer.unwrap().is_none(), "nobody is there any more");

        tell.send_replace(vec![]);
        let opened = async {
            while portal.connect().await.is_err() {
                yield_now().await;
            }
        };
        timeout(LONG, opened).await.unwrap();
        assert!(portal.ask(&[]).await.0.ends_with(BODY.as_bytes()));
    }
}
