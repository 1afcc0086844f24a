//! A scripted HTTP server with byte-level control, over TLS or plain TCP.
//!
//! It has no portal logic. It reads each request, records it for the test and performs the next
//! scripted action.

#![expect(clippy::unwrap_used, reason = "a panic is how a test fails")]

use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use agent_drive::BaseUrl;
use agent_drive::tls::{Trust, client_config};
use agent_drive::transport::{Settings, Timeouts, Transport};
use protocol::dialect::Dialect;
use rustls::ServerConfig;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;

/// The server's reaction to one request.
#[derive(Debug, Clone)]
pub(crate) enum ServerAction {
    /// Sends these bytes and waits for the next request.
    Send(Vec<u8>),
    /// Sends these bytes and closes the connection gracefully.
    SendAndClose(Vec<u8>),
    /// Reads only the request head, then sends these bytes and closes.
    SendAfterHead(Vec<u8>),
    /// Closes the connection with a reset.
    Reset,
    /// Never responds.
    Hang,
    /// Sends the first part, then repeats the second until the client disconnects.
    Flood(Vec<u8>, Vec<u8>),
    /// Sends the first part, then each byte of the second after a pause.
    Drip(Vec<u8>, Vec<u8>, Duration),
}

/// A 200 response with a JSON body.
pub(crate) fn ok(body: &str) -> ServerAction {
    ServerAction::Send(http_response("200 OK", body))
}

pub(crate) fn http_response(status: &str, body: &str) -> Vec<u8> {
    format!(
        "HTTP/1.1 {status}\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    )
    .into_bytes()
}

/// A running server and the requests that it received.
#[derive(Clone)]
pub(crate) struct Server {
    pub(crate) address: SocketAddr,
    pub(crate) trust: Trust,
    pub(crate) secure: bool,
    state: Arc<ServerState>,
}

#[derive(Default)]
struct ServerState {
    actions: Mutex<std::collections::VecDeque<ServerAction>>,
    requests: Mutex<Vec<String>>,
    connections: AtomicUsize,
    closed: AtomicUsize,
    flooded_bytes: AtomicUsize,
}

impl Server {
    /// Starts a TLS server with a self-signed certificate.
    pub(crate) async fn tls(actions: impl IntoIterator<Item = ServerAction>) -> Self {
        let certified =
            rcgen::generate_simple_self_signed(["localhost".into(), "127.0.0.1".into()]).unwrap();
        let key = PrivateKeyDer::try_from(certified.signing_key.serialize_der()).unwrap();
        let certificate: CertificateDer<'static> = certified.cert.der().clone();
        let mut config = ServerConfig::builder_with_provider(agent_drive::tls::provider())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![certificate.clone()], key)
            .unwrap();
        config.ticketer = rustls::crypto::ring::Ticketer::new().unwrap();
        Self::start(
            actions,
            Some(Arc::new(config)),
            Trust::Only(vec![certificate]),
        )
        .await
    }

    /// Starts a plain HTTP server.
    pub(crate) async fn plain(actions: impl IntoIterator<Item = ServerAction>) -> Self {
        Self::start(actions, None, Trust::Only(Vec::new())).await
    }

    async fn start(
        actions: impl IntoIterator<Item = ServerAction>,
        tls: Option<Arc<ServerConfig>>,
        trust: Trust,
    ) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let server = Self {
            address: listener.local_addr().unwrap(),
            trust,
            secure: tls.is_some(),
            state: Arc::default(),
        };
        *server.state.actions.lock().unwrap() = actions.into_iter().collect();
        let state = Arc::clone(&server.state);
        tokio::spawn(async move {
            loop {
                let (stream, _) = listener.accept().await.unwrap();
                state.connections.fetch_add(1, SeqCst);
                let state = Arc::clone(&state);
                let tls = tls.clone();
                tokio::spawn(async move {
                    stream.set_nodelay(true).unwrap();
                    let reset = Reset::of(&stream);
                    match tls {
                        None => serve(stream, &state, &reset).await,
                        Some(tls) => {
                            if let Ok(stream) = TlsAcceptor::from(tls).accept(stream).await {
                                serve(stream, &state, &reset).await;
                            }
                        }
                    }
                    state.closed.fetch_add(1, SeqCst);
                });
            }
        });
        server
    }

    pub(crate) fn url(&self, prefix: &str) -> String {
        let scheme = if self.secure { "https" } else { "http" };
        format!("{scheme}://{}{prefix}", self.address)
    }

    pub(crate) fn transport(&self, timeouts: Timeouts) -> Transport {
        self.transport_with_prefix("", timeouts)
    }

    pub(crate) fn transport_with_prefix(&self, prefix: &str, timeouts: Timeouts) -> Transport {
        let base = BaseUrl::parse(&self.url(prefix), &Dialect::default()).unwrap();
        let settings = Settings {
            time_outs: timeouts,
            ..Settings::default()
        };
        Transport::new(base, &client_config(&self.trust).unwrap(), settings).unwrap()
    }

    /// The complete requests, in order of arrival.
    pub(crate) fn requests(&self) -> Vec<String> {
        self.state.requests.lock().unwrap().clone()
    }

    pub(crate) fn connections(&self) -> usize {
        self.state.connections.load(SeqCst)
    }

    pub(crate) fn flooded_bytes(&self) -> usize {
        self.state.flooded_bytes.load(SeqCst)
    }

    /// Waits until this many connections have closed on the server side.
    pub(crate) async fn wait_closed(&self, connections: usize) {
        while self.state.closed.load(SeqCst) < connections {
            tokio::task::yield_now().await;
        }
    }
}

/// Turns the close of a socket into a reset.
struct Reset(socket2::Socket);

impl Reset {
    fn of(stream: &TcpStream) -> Self {
        Self(socket2::SockRef::from(stream).try_clone().unwrap())
    }

    fn arm(&self) {
        self.0.set_linger(Some(Duration::ZERO)).unwrap();
    }
}

async fn serve<S: AsyncRead + AsyncWrite + Unpin>(
    mut stream: S,
    state: &ServerState,
    reset: &Reset,
) {
    loop {
        let head_only = matches!(
            state.actions.lock().unwrap().front(),
            Some(ServerAction::SendAfterHead(_))
        );
        let Some(request) = read_request(&mut stream, head_only).await else {
            return;
        };
        state.requests.lock().unwrap().push(request);
        let action = state.actions.lock().unwrap().pop_front();
        match action.expect("the script has an action for every request") {
            ServerAction::Send(bytes) => stream.write_all(&bytes).await.unwrap(),
            ServerAction::SendAndClose(bytes) | ServerAction::SendAfterHead(bytes) => {
                stream.write_all(&bytes).await.unwrap();
                stream.shutdown().await.unwrap();
                return;
            }
            ServerAction::Reset => return reset.arm(),
            ServerAction::Hang => std::future::pending().await,
            ServerAction::Flood(head, chunk) => {
                stream.write_all(&head).await.unwrap();
                while stream.write_all(&chunk).await.is_ok() {
                    state.flooded_bytes.fetch_add(chunk.len(), SeqCst);
                }
                return;
            }
            ServerAction::Drip(head, bytes, pause) => {
                stream.write_all(&head).await.unwrap();
                let mut interval = tokio::time::interval(pause);
                for byte in bytes {
                    interval.tick().await;
                    if stream.write_all(&[byte]).await.is_err() || stream.flush().await.is_err() {
                        return;
                    }
                }
            }
        }
    }
}

/// Reads one request. Returns `None` if the connection closed.
async fn read_request<S: AsyncRead + Unpin>(stream: &mut S, head_only: bool) -> Option<String> {
    let mut bytes = Vec::new();
    let total_length = loop {
        if let Some(head) = bytes.windows(4).position(|w| w == b"\r\n\r\n") {
            let text = String::from_utf8_lossy(&bytes[..head]).to_ascii_lowercase();
            let length = text
                .lines()
                .find_map(|line| line.strip_prefix("content-length:"))
                .map_or(0, |value| value.trim().parse::<usize>().unwrap());
            break head + 4 + if head_only { 0 } else { length };
        }
        read_some(stream, &mut bytes).await?;
    };
    while bytes.len() < total_length {
        read_some(stream, &mut bytes).await?;
    }
    Some(String::from_utf8_lossy(&bytes).into_owned())
}

async fn read_some<S: AsyncRead + Unpin>(stream: &mut S, bytes: &mut Vec<u8>) -> Option<()> {
    match stream.read_buf(bytes).await {
        Ok(0) | Err(_) => None,
        Ok(_) => Some(()),
    }
}
