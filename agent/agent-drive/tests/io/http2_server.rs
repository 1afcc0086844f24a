//! An HTTP/2 server that a test drives frame by frame. A library would not send the illegal or
//! ill-timed ones.

#![expect(clippy::unwrap_used, reason = "a panic is how a test fails")]

use std::sync::Arc;

use agent_drive::BaseUrl;
use agent_drive::tls::{Trust, client_config};
use agent_drive::transport::{Settings, Timeouts, Transport};
use h2::Reason;
use protocol::client::HttpClient;
use protocol::dialect::Dialect;
use rustls::ServerConfig;
use rustls::pki_types::PrivateKeyDer;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

pub(crate) const DATA: u8 = 0;
pub(crate) const HEADERS: u8 = 1;
pub(crate) const RST_STREAM: u8 = 3;
pub(crate) const SETTINGS: u8 = 4;
pub(crate) const PING: u8 = 6;
pub(crate) const GOAWAY: u8 = 7;
pub(crate) const WINDOW_UPDATE: u8 = 8;

pub(crate) const END_STREAM: u8 = 1;
pub(crate) const ACK: u8 = 1;
const END_HEADERS: u8 = 4;

const PREFACE: &[u8; 24] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const FRAME_BYTES_MAX: usize = 16_384;

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Frame {
    pub(crate) kind: u8,
    pub(crate) flags: u8,
    pub(crate) stream: u32,
    pub(crate) payload: Vec<u8>,
}

/// A TLS listener that offers only HTTP/2, and issues session tickets.
pub(crate) struct Http2Server {
    listener: TcpListener,
    acceptor: TlsAcceptor,
    trust: Trust,
}

impl Http2Server {
    pub(crate) async fn start() -> Self {
        let certified = rcgen::generate_simple_self_signed(["127.0.0.1".into()]).unwrap();
        let key = PrivateKeyDer::try_from(certified.signing_key.serialize_der()).unwrap();
        let certificate = certified.cert.der().clone();
        let mut config = ServerConfig::builder_with_provider(agent_drive::tls::provider())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![certificate.clone()], key)
            .unwrap();
        config.alpn_protocols = vec![b"h2".to_vec()];
        config.ticketer = rustls::crypto::ring::Ticketer::new().unwrap();
        Self {
            listener: TcpListener::bind("127.0.0.1:0").await.unwrap(),
            acceptor: Arc::new(config).into(),
            trust: Trust::Only(vec![certificate]),
        }
    }

    /// A transport of the Go client, which adds `headers` to every request.
    pub(crate) fn transport(&self, timeouts: Timeouts, headers: http::HeaderMap) -> Transport {
        let url = format!("https://{}", self.listener.local_addr().unwrap());
        let base = BaseUrl::parse(&url, &Dialect::default()).unwrap();
        let settings = Settings {
            time_outs: timeouts,
            ..Settings::default()
        };
        let tls = client_config(&self.trust).unwrap();
        Transport::customized(base, &tls, settings, headers, Vec::new())
            .unwrap()
            .with_client(HttpClient::Go)
    }

    pub(crate) async fn accept_tls(&self) -> TlsStream<TcpStream> {
        let (stream, _) = self.listener.accept().await.unwrap();
        stream.set_nodelay(true).unwrap();
        self.acceptor.accept(stream).await.unwrap()
    }

    /// Accepts a connection, and sends empty SETTINGS.
    pub(crate) async fn accept(&self) -> Peer {
        let mut peer = Peer(self.accept_tls().await);
        let mut preface = [0; PREFACE.len()];
        peer.0.read_exact(&mut preface).await.unwrap();
        assert_eq!(&preface, PREFACE);
        peer.send(SETTINGS, 0, 0, &[]).await;
        peer
    }
}

/// The server's end of a connection.
pub(crate) struct Peer(TlsStream<TcpStream>);

impl Peer {
    /// The next frame, or `None` once the client has closed the connection.
    pub(crate) async fn next(&mut self) -> Option<Frame> {
        let mut head = [0; 9];
        self.0.read_exact(&mut head).await.ok()?;
        let mut payload = vec![0; u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize];
        self.0.read_exact(&mut payload).await.ok()?;
        // The client's larger window applies only after this.
        if head[3] == SETTINGS && head[4] != ACK {
            self.send(SETTINGS, ACK, 0, &[]).await;
        }
        Some(Frame {
            kind: head[3],
            flags: head[4],
            stream: u32::from_be_bytes([head[5], head[6], head[7], head[8]]),
            payload,
        })
    }

    /// Skips to the next frame of this kind.
    pub(crate) async fn next_of(&mut self, kind: u8) -> Frame {
        loop {
            let frame = self.next().await.expect("the connection is open");
            if frame.kind == kind {
                return frame;
            }
        }
    }

    /// Reads a request whose body is one frame, and returns its stream.
    pub(crate) async fn request(&mut self) -> u32 {
        self.next_of(DATA).await.stream
    }

    /// Waits for the client to close the connection, and fails if it sends a request before that.
    pub(crate) async fn expect_close(&mut self) {
        while let Some(frame) = self.next().await {
            assert_ne!(frame.kind, HEADERS, "an unexpected request");
        }
    }

    /// Returns once the client has handled all earlier frames.
    pub(crate) async fn ping(&mut self) {
        self.send(PING, 0, 0, b"barrier!").await;
        while self.next_of(PING).await.flags != ACK {}
    }

    pub(crate) async fn send(&mut self, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
        let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
        let frame = [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat();
        self.0.write_all(&frame).await.unwrap();
        self.0.flush().await.unwrap();
    }

    /// Sends the head of a 200. Each header is an HPACK literal of less than 127 bytes.
    pub(crate) async fn head(&mut self, stream: u32, headers: &[(&str, &str)]) {
        let mut block = Vec::new();
        for (name, value) in [(":status", "200")].iter().chain(headers) {
            block.push(0);
            for text in [name, value] {
                block.push(u8::try_from(text.len()).unwrap());
                block.extend(text.bytes());
            }
        }
        self.send(HEADERS, END_HEADERS, stream, &block).await;
    }

    pub(crate) async fn respond_with(
        &mut self,
        stream: u32,
        headers: &[(&str, &str)],
        body: &[u8],
    ) {
        self.head(stream, headers).await;
        for chunk in body.chunks(FRAME_BYTES_MAX) {
            self.send(DATA, 0, stream, chunk).await;
        }
        self.send(DATA, END_STREAM, stream, &[]).await;
    }

    /// Reads a request, and responds with `{}`.
    pub(crate) async fn serve(&mut self) {
        let stream = self.request().await;
        self.respond_with(stream, &[], b"{}").await;
    }

    pub(crate) async fn reset(&mut self, stream: u32, reason: Reason) {
        let payload = u32::from(reason).to_be_bytes();
        self.send(RST_STREAM, 0, stream, &payload).await;
    }

    pub(crate) async fn go_away(&mut self, last_stream: u32, reason: Reason) {
        let payload = [last_stream.to_be_bytes(), u32::from(reason).to_be_bytes()];
        self.send(GOAWAY, 0, 0, payload.as_flattened()).await;
    }

    /// Closes the sending side, so that unread frames cause no TCP reset.
    pub(crate) async fn close(&mut self) {
        self.0.shutdown().await.unwrap();
    }
}
