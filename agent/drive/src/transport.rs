//! The one client transport to a portal: HTTP/1.1 over TLS, one connection an agent, kept open between calls.
//!
//! It decides where a connection may go, how long it is waited for, how much of an answer is read, and how an exchange
//! that failed is called. It does not retry, does not follow redirects, does not sign and does not read bodies: one
//! request in, one raw answer or one [`Failure`] out. A request that was sent once is never sent again here; the portal
//! would take the second one for a replay.
//!
//! A connection is driven by the call that uses it, not by a task of its own: a call wakes one task, and dropping the
//! call closes the socket. Between two calls only the stream is kept, without the buffers of HTTP, which are most of what
//! an open connection takes; what the portal did to it meanwhile is looked at when the next call begins, before a byte of
//! it is sent. A connection that is close to the server's announced idle timeout is not reused.

use std::fmt;
use std::future::{Future, poll_fn, ready};
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http::header::{CONTENT_LENGTH, HOST};
use http::uri::Scheme;
use http::{HeaderMap, HeaderValue, Method, Request, Uri};
use http_body_util::Full;
use hyper::body::{Body, Incoming};
use hyper::client::conn::http1;
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::rt::TokioIo;
use protocol::limits;
use protocol::text::{describe_compression, describe_redirect};
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, HandshakeKind};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep_until, timeout_at};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tower::Service as _;

use crate::base_url::{BaseUrl, Host};
use crate::failure::Failure;
use crate::intercept::NoResponse;
use crate::keep_alive::IdleTimeout;
use crate::observe::Observer;
use crate::{dns, tcp, tls};

/// Bytes of an answer's head; a proxy's cookies fit in, a flood does not.
const HEAD_BYTES_MAX: usize = 16 * 1024;

/// Ends the message of a [`Failure::StaleConnection`] whose likely cause is an idle timeout that the server did not announce.
pub const NO_KEEP_ALIVE: &str = "the server announces no Keep-Alive timeout";

/// How long a portal may keep a call waiting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TimeOuts {
    /// For the connection: name, TCP and TLS together.
    pub connect: Duration,
    /// For a whole request, its connection included; for a download, between two pieces of it.
    pub request: Duration,
}

impl Default for TimeOuts {
    /// WIRE-7: 10 s to connect, 30 s for a request.
    fn default() -> Self {
        Self {
            connect: Duration::from_secs(limits::CONNECT_SECONDS_MAX),
            request: Duration::from_secs(limits::REQUEST_SECONDS_MAX),
        }
    }
}

/// Finds out whether anybody takes connections there; nothing is said to whoever does.
///
/// # Errors
/// When nobody does, or not in the time that a connection has (WIRE-7).
pub async fn knock(host: &str, port: u16) -> io::Result<()> {
    reachable_address(host, port).await.map(drop)
}

/// The first address of `host` that accepts a connection, for a client that can use only one.
///
/// # Errors
/// If none does within the connect timeout (WIRE-7).
pub async fn reachable_address(host: &str, port: u16) -> io::Result<SocketAddr> {
    let opened = tokio::time::timeout(TimeOuts::default().connect, async {
        let addresses = dns::lookup(host, port).await?;
        match tcp::connect(None, &addresses).await {
            Ok(stream) => stream.peer_addr(),
            Err(Failure::ConnectRefused) => Err(io::ErrorKind::ConnectionRefused.into()),
            Err(Failure::ConnectOther(error)) => Err(error),
            Err(failure) => Err(io::Error::other(failure)),
        }
    });
    opened.await?
}

/// How connections are made; the default is what a node does.
#[derive(Debug, Clone)]
pub struct Settings {
    /// How long they are waited for.
    pub time_outs: TimeOuts,
    /// A proxy that they are tunnelled through (HTTP `CONNECT`): `http://proxy:3128`. A portal on this machine is reached without.
    pub proxy: Option<Uri>,
    /// Bytes of an answer's body; a larger one is no answer (WIRE-2, CHK-10).
    pub answer_bytes_max: usize,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            time_outs: TimeOuts::default(),
            proxy: None,
            answer_bytes_max: limits::BODY_BYTES_MAX,
        }
    }
}

/// What the time-out of a request counts (WIRE-7).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Patience {
    /// The whole request.
    Whole,
    /// The time without a byte: for downloads, which may be slow but must not stand still.
    Stall,
}

/// One request.
#[derive(Debug, Clone)]
pub struct Exchange<'a> {
    /// The method.
    pub method: Method,
    /// What follows the base URL: what is signed (SIGN-2). Begins with `/`.
    pub path: &'a str,
    /// Headers beside `Host` and `Content-Length`.
    pub headers: HeaderMap,
    /// The body, empty for a `GET`.
    pub body: Bytes,
    /// What its time-out counts.
    pub patience: Patience,
}

/// An answer as it came, whatever its status.
#[derive(Debug, Clone)]
pub struct Raw {
    /// The status, a redirect's too: none is followed (WIRE-3).
    pub status: u16,
    /// The headers, every line of them.
    pub headers: HeaderMap,
    /// The whole body.
    pub body: Bytes,
}

impl Raw {
    /// Names a redirect's destination, or the compression of a body that is not JSON.
    pub fn describe_obstacle(&self) -> Option<String> {
        let headers: Vec<(&str, &[u8])> = (self.headers.iter())
            .map(|(name, value)| (name.as_str(), value.as_bytes()))
            .collect();
        describe_redirect(self.status, &headers).or_else(|| {
            describe_compression(&headers)
                .filter(|_| !self.body.is_empty() && protocol::json::scan(&self.body).is_err())
        })
    }
}

/// What the connections to one portal share.
#[derive(Debug, Clone)]
pub struct Transport {
    shared: Arc<Shared>,
    source: Option<IpAddr>,
}

struct Shared {
    base: BaseUrl,
    /// Headers of every request, including `Host`.
    headers: HeaderMap,
    /// Source addresses that connections use in turn, and the next turn.
    sources: (Vec<IpAddr>, AtomicUsize),
    secure: Option<Secure>,
    time_outs: TimeOuts,
    proxy: Option<Uri>,
    /// The addresses of the proxy if connections are tunnelled, otherwise of the portal.
    addresses: dns::Cache,
    answer_bytes_max: usize,
    http: http1::Builder,
    /// Moments of [`Seen`] count from here.
    start: Instant,
}

struct Secure {
    config: ClientConfig,
    name: ServerName<'static>,
}

/// A host name that TLS cannot ask for.
#[derive(Debug, thiserror::Error)]
#[error("portal URL {base}: the host is not a valid TLS server name")]
pub struct HostRefused {
    base: BaseUrl,
}

impl Transport {
    /// A transport to the portal at `base`; no connection is opened yet. `tls` is used for `https` only; its sessions
    /// are not: each connection keeps its own.
    ///
    /// # Errors
    /// [`HostRefused`].
    pub fn new(base: BaseUrl, tls: &ClientConfig, settings: Settings) -> Result<Self, HostRefused> {
        Self::customized(base, tls, settings, HeaderMap::new(), Vec::new())
    }

    /// Like [`Transport::new`]. `headers` replace those of the same name in every request, and connections are spread over
    /// `sources`.
    ///
    /// # Errors
    /// [`HostRefused`].
    pub fn customized(
        base: BaseUrl,
        tls: &ClientConfig,
        settings: Settings,
        mut headers: HeaderMap,
        sources: Vec<IpAddr>,
    ) -> Result<Self, HostRefused> {
        let name = match base.host() {
            Host::Address(address) => Some(ServerName::from(*address)),
            Host::Name(name) => ServerName::try_from(name.clone()).ok(),
        };
        let host = HeaderValue::from_str(base.authority()).ok();
        let (Some(name), Some(host)) = (name, host) else {
            return Err(HostRefused { base });
        };
        let secure = base.is_secure().then(|| Secure {
            config: tls.clone(),
            name,
        });
        let mut http = http1::Builder::new();
        http.max_buf_size(HEAD_BYTES_MAX)
            .max_header_size(HEAD_BYTES_MAX);
        headers.entry(HOST).or_insert(host);
        let shared = Shared {
            base,
            headers,
            sources: (sources, AtomicUsize::new(0)),
            secure,
            time_outs: settings.time_outs,
            proxy: settings.proxy,
            addresses: dns::Cache::default(),
            answer_bytes_max: settings.answer_bytes_max,
            http,
            start: Instant::now(),
        };
        Ok(Self {
            shared: Arc::new(shared),
            source: None,
        })
    }

    /// The same for connections that leave from this address of the machine, in place of the system's choice. Those over IPv6
    /// do not.
    #[must_use]
    pub fn leaving_from(&self, source: Ipv4Addr) -> Self {
        Self {
            shared: Arc::clone(&self.shared),
            source: Some(source.into()),
        }
    }

    /// Where it leads.
    pub fn base(&self) -> &BaseUrl {
        &self.shared.base
    }

    /// A connection of one agent; opened by its first exchange.
    pub fn connection(&self) -> Connection {
        let secure = self.shared.secure.as_ref();
        let session = secure.map(|it| tls::with_own_session(&it.config));
        let (sources, turn) = &self.shared.sources;
        Connection {
            shared: Arc::clone(&self.shared),
            source: match sources.len() {
                0 => self.source,
                count => Some(sources[turn.fetch_add(1, Relaxed) % count]),
            },
            tls: session.map(TlsConnector::from),
            kept: None,
            idle_timeout: None,
        }
    }
}

impl fmt::Debug for Shared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Transport")
            .field("base", &self.base)
            .field("time_outs", &self.time_outs)
            .finish_non_exhaustive()
    }
}

/// One agent's connection. It is open or it is not; the next exchange opens it again.
pub struct Connection {
    shared: Arc<Shared>,
    source: Option<IpAddr>,
    tls: Option<TlsConnector>,
    kept: Option<Tap>,
    /// The timeout that the server announced on the latest connection.
    idle_timeout: Option<IdleTimeout>,
}

impl Connection {
    /// Whether a reusable connection is held; the portal may have closed it since.
    pub fn is_open(&self) -> bool {
        match self.idle_timeout {
            Some(timeout) => self.idle_time().is_some_and(|idle| timeout.allows(idle)),
            None => self.kept.is_some(),
        }
    }

    /// The time since the last response, if its connection is still held.
    pub fn idle_time(&self) -> Option<Duration> {
        Some(self.kept.as_ref()?.seen.last_in()?.elapsed())
    }

    /// Describes the failure of this connection's latest exchange.
    pub fn describe(&self, failure: Failure) -> NoResponse {
        let is_unannounced =
            matches!(failure, Failure::StaleConnection) && self.idle_timeout.is_none();
        let mut described = NoResponse::from(failure);
        if is_unannounced {
            described.reason = format!("{}; {NO_KEEP_ALIVE}", described.reason);
        }
        described
    }

    /// Closes the connection. The next exchange opens a new one.
    pub fn close(&mut self) {
        self.kept = None;
    }

    /// Sends one request and reads its answer. Dropping the future closes the connection.
    ///
    /// # Errors
    /// [`Failure`]; the connection is closed then.
    pub async fn exchange(
        &mut self,
        exchange: Exchange<'_>,
        observer: &mut (impl Observer + ?Sized),
    ) -> Result<Raw, Failure> {
        let shared = Arc::clone(&self.shared);
        let begun = Instant::now();
        let patience = exchange.patience;
        let deadline = begun + shared.time_outs.request;
        let mut request = shared.request(exchange)?;
        loop {
            let (stream, kept) = match self.take_kept().await {
                Some(stream) => (stream, true),
                // Boxed, because the handshake's state would otherwise be allocated and moved for every request.
                None => (Box::pin(self.connect(begun, observer)).await?, false),
            };
            if !kept {
                self.idle_timeout = None;
            }
            observer.connected(kept);
            let mut open = Open::new(stream, &shared.http).await?;
            open.seen.begin();
            let wait = Wait {
                patience,
                deadline,
                limit: shared.time_outs.request,
            };
            let seen = Arc::clone(&open.seen);
            let answered = wait
                .over(&seen, open.answer(request, shared.answer_bytes_max))
                .await
                .unwrap_or(Err(Broken::TimedOut));
            if let Some(at) = seen.first_out() {
                observer.first_byte_out(at);
            }
            let failure = match answered {
                Ok(raw) => {
                    if let Some(at) = seen.last_in() {
                        observer.last_byte_in(at);
                    }
                    self.idle_timeout = IdleTimeout::announced(&raw.headers).or(self.idle_timeout);
                    self.kept = open.at_rest().await;
                    return Ok(raw);
                }
                // Closed while it was idle: nothing of the request has left, so this is no second sending of it.
                Err(Broken::Unsent(unsent)) if kept && seen.first_out().is_none() => {
                    request = *unsent;
                    continue;
                }
                Err(Broken::Unsent(_)) if kept => Failure::StaleConnection,
                Err(Broken::Unsent(_)) => Failure::ClosedEarly,
                Err(Broken::Hyper(error)) => {
                    Failure::exchanging(error, kept, seen.last_in().is_none())
                }
                Err(Broken::TooLarge) => Failure::AnswerTooLarge,
                Err(Broken::TimedOut) => Failure::TimedOutAnswer,
            };
            return Err(failure);
        }
    }

    /// What comes of an exchange while nothing gets through: what is open ends, and another connection does not come about in
    /// time.
    pub async fn finds_nobody(&mut self) -> Failure {
        self.kept = None;
        let time_outs = self.shared.time_outs;
        let deadline = Instant::now() + time_outs.connect.min(time_outs.request);
        sleep_until(deadline).await;
        Failure::TimedOutConnect
    }

    /// The kept stream, if the portal has neither closed it meanwhile nor said anything that nobody asked for.
    async fn take_kept(&mut self) -> Option<Tap> {
        let is_reusable = self.is_open();
        let mut stream = self.kept.take().filter(|_| is_reusable)?;
        let is_silent = poll_fn(|context| {
            let mut byte = [0];
            let read = Pin::new(&mut stream).poll_read(context, &mut ReadBuf::new(&mut byte));
            Poll::Ready(read.is_pending())
        });
        is_silent.await.then_some(stream)
    }

    /// Opens a connection.
    async fn connect(
        &self,
        begun: Instant,
        observer: &mut (impl Observer + ?Sized),
    ) -> Result<Tap, Failure> {
        let time_outs = self.shared.time_outs;
        let deadline = begun + time_outs.connect.min(time_outs.request);
        let connected = timeout_at(deadline, self.dial(observer)).await;
        let stream = connected.unwrap_or(Err(Failure::TimedOutConnect))?;
        Ok(Tap {
            stream,
            seen: Arc::new(Seen::new(self.shared.start)),
        })
    }

    /// Name, TCP, TLS.
    async fn dial(&self, observer: &mut (impl Observer + ?Sized)) -> Result<Stream, Failure> {
        let shared = &*self.shared;
        let started = Instant::now();
        if let (Some(proxy), Some(_)) = (&shared.proxy, &shared.secure) {
            let tcp = Box::pin(shared.tunnel(proxy, self.source)).await?;
            observer.tcp(started.elapsed());
            return self.secured(tcp, observer).await;
        }
        let mut addresses = shared.addresses(observer).await?;
        let Some(&first) = addresses.first() else {
            let reason = "no usable address; plain http is for loopback only";
            return Err(Failure::Dns(io::Error::other(reason)));
        };
        // A source address that the user chose is never replaced silently.
        if let Some(source) = self.source.filter(|_| !shared.sources.0.is_empty()) {
            addresses.retain(|address| address.is_ipv4() == source.is_ipv4());
        }
        if addresses.is_empty() {
            let reason = format!("{first} and the source address are of different IP versions");
            return Err(Failure::ConnectOther(io::Error::other(reason)));
        }
        let started = Instant::now();
        let tcp = tcp::connect(self.source, &addresses).await?;
        observer.tcp(started.elapsed());
        self.secured(tcp, observer).await
    }

    /// TLS over a connection, where the portal's address asks for it.
    async fn secured(
        &self,
        tcp: TcpStream,
        observer: &mut (impl Observer + ?Sized),
    ) -> Result<Stream, Failure> {
        let (Some(tls), Some(secure)) = (&self.tls, &self.shared.secure) else {
            return Ok(Stream::Plain(tcp));
        };
        let started = Instant::now();
        let stream = tls
            .connect(secure.name.clone(), tcp)
            .await
            .map_err(Failure::Tls)?;
        let resumed = stream.get_ref().1.handshake_kind() == Some(HandshakeKind::Resumed);
        observer.tls(started.elapsed(), resumed);
        Ok(Stream::Tls(Box::new(stream)))
    }
}

impl Shared {
    fn request(&self, exchange: Exchange<'_>) -> Result<Request<Full<Bytes>>, Failure> {
        // A path is made of checked words, so this says no only if that stops being true.
        let target = self
            .base
            .target(exchange.path)
            .map_err(|error| Failure::ConnectOther(io::Error::other(error)))?;
        let mut request = Request::new(Full::new(exchange.body));
        *request.method_mut() = exchange.method;
        *request.uri_mut() = Uri::from(target);
        *request.headers_mut() = exchange.headers;
        for name in self.headers.keys() {
            request.headers_mut().remove(name);
        }
        for (name, value) in &self.headers {
            request.headers_mut().append(name, value.clone());
        }
        Ok(request)
    }

    /// The portal's addresses, in the resolver's order, without those that must not be called (WIRE-3).
    async fn addresses(
        &self,
        observer: &mut (impl Observer + ?Sized),
    ) -> Result<Vec<SocketAddr>, Failure> {
        let port = self.base.port();
        let name = match self.base.host() {
            Host::Address(address) => return Ok(vec![SocketAddr::new(*address, port)]),
            Host::Name(name) => name,
        };
        let started = Instant::now();
        let found = self.addresses.lookup(name, port).await;
        let found = found.map_err(Failure::Dns)?;
        observer.dns(started.elapsed());
        Ok(found
            .into_iter()
            .filter(|address| self.base.allows(address))
            .collect())
    }

    /// A way through a proxy to the portal, whose name the proxy looks up.
    async fn tunnel(&self, proxy: &Uri, source: Option<IpAddr>) -> Result<TcpStream, Failure> {
        let host = proxy.host().unwrap_or_default();
        let port = proxy.port_u16().unwrap_or(80);
        let failed = |error: &dyn fmt::Display| {
            Failure::ConnectOther(io::Error::other(format!("proxy {host}:{port}: {error}")))
        };
        if proxy.scheme() != Some(&Scheme::HTTP) {
            return Err(failed(&"its URL must begin with http://"));
        }
        let portal: Uri = format!("https://{}", self.base.authority())
            .parse()
            .map_err(|error| failed(&error))?;
        let addresses = self.addresses.lookup(host, port).await;
        let addresses = addresses.map_err(|error| failed(&error))?;
        let mut stream = match tcp::connect(source, &addresses).await {
            Ok(stream) => Some(TokioIo::new(stream)),
            Err(limit @ (Failure::ClientPorts | Failure::ClientFiles)) => return Err(limit),
            Err(failure) => return Err(failed(&failure)),
        };
        let connector =
            tower::service_fn(move |_| ready(stream.take().ok_or("the tunnel connects only once")));
        let open = Tunnel::new(proxy.clone(), connector).call(portal);
        Ok(open.await.map_err(|error| failed(&error))?.into_inner())
    }
}

/// A connection in use.
struct Open {
    sender: http1::SendRequest<Full<Bytes>>,
    http: Http,
    seen: Arc<Seen>,
}

/// Why an open connection gave no answer.
enum Broken {
    /// hyper gave the request back: it had not begun to write it.
    Unsent(Box<Request<Full<Bytes>>>),
    Hyper(hyper::Error),
    TooLarge,
    TimedOut,
}

impl From<hyper::Error> for Broken {
    fn from(error: hyper::Error) -> Self {
        Broken::Hyper(error)
    }
}

impl Open {
    /// Nothing is sent here: hyper's handshake of HTTP/1.1 makes values only.
    async fn new(stream: Tap, http: &http1::Builder) -> Result<Self, Failure> {
        let seen = Arc::clone(&stream.seen);
        let (sender, http) = http
            .handshake(TokioIo::new(stream))
            .await
            .map_err(|error| Failure::ConnectOther(io::Error::other(error)))?;
        Ok(Self {
            sender,
            http: Http(Some(http)),
            seen,
        })
    }

    /// The stream, if another request may follow on it: both sides are through with this one and neither closes.
    async fn at_rest(mut self) -> Option<Tap> {
        let ready = poll_fn(|context| Poll::Ready(self.sender.poll_ready(context)));
        let Poll::Ready(Ok(())) = self.http.drive(ready).await else {
            return None;
        };
        let parts = self.http.0?.into_parts();
        parts.read_buf.is_empty().then(|| parts.io.into_inner())
    }

    async fn answer(
        &mut self,
        request: Request<Full<Bytes>>,
        bytes_max: usize,
    ) -> Result<Raw, Broken> {
        let sent = self.sender.try_send_request(request);
        let response = match self.http.drive(sent).await {
            Ok(response) => response,
            Err(mut error) => {
                return Err(match error.take_message() {
                    Some(request) => Broken::Unsent(Box::new(request)),
                    None => Broken::Hyper(error.into_error()),
                });
            }
        };
        let (head, body) = response.into_parts();
        if declared_length(&head.headers) > bytes_max as u64 {
            return Err(Broken::TooLarge);
        }
        let body = self.body(body, bytes_max).await?;
        Ok(Raw {
            status: head.status.as_u16(),
            headers: head.headers,
            body,
        })
    }

    /// The whole body. Most come in one piece, which is handed on as it is.
    async fn body(&mut self, mut body: Incoming, bytes_max: usize) -> Result<Bytes, Broken> {
        let mut first = Bytes::new();
        let mut whole = BytesMut::new();
        loop {
            let frame = self
                .http
                .drive(poll_fn(|context| Pin::new(&mut body).poll_frame(context)))
                .await;
            let Some(frame) = frame.transpose()? else {
                break;
            };
            let Ok(piece) = frame.into_data() else {
                continue; // trailers
            };
            if first.len().max(whole.len()) + piece.len() > bytes_max {
                return Err(Broken::TooLarge);
            }
            if first.is_empty() {
                first = piece;
                continue;
            }
            if whole.is_empty() {
                whole.extend_from_slice(&first);
            }
            whole.extend_from_slice(&piece);
        }
        Ok(if whole.is_empty() {
            first
        } else {
            whole.freeze()
        })
    }
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connection")
            .field("base", &self.shared.base)
            .field("open", &self.is_open())
            .finish_non_exhaustive()
    }
}

/// `Content-Length`, or 0 where there is none; hyper has refused one that is no number.
fn declared_length(headers: &HeaderMap) -> u64 {
    headers
        .get(CONTENT_LENGTH)
        .and_then(|value| value.to_str().ok()?.parse().ok())
        .unwrap_or(0)
}

/// hyper's side of the connection, which does nothing unless it is polled. Gone when it has ended: whoever still waits
/// for it is told by its drop.
struct Http(Option<http1::Connection<TokioIo<Tap>, Full<Bytes>>>);

impl Http {
    /// Waits for `wanted` and keeps the connection going meanwhile.
    async fn drive<F: Future>(&mut self, wanted: F) -> F::Output {
        let mut wanted = pin!(wanted);
        poll_fn(|context| {
            if let Some(http) = &mut self.0
                && Pin::new(http).poll(context).is_ready()
            {
                self.0 = None;
            }
            wanted.as_mut().poll(context)
        })
        .await
    }
}

/// A time-out that knows whether bytes are still coming.
struct Wait {
    patience: Patience,
    deadline: Instant,
    limit: Duration,
}

impl Wait {
    /// `None` when it took too long.
    async fn over<F: Future>(self, seen: &Seen, wanted: F) -> Option<F::Output> {
        let mut wanted = pin!(wanted);
        let mut deadline = self.deadline;
        loop {
            if let Ok(done) = timeout_at(deadline, wanted.as_mut()).await {
                return Some(done);
            }
            let still_moving = seen.last_in().map(|last| last + self.limit);
            match (self.patience, still_moving) {
                (Patience::Stall, Some(next)) if next > deadline => deadline = next,
                _ => return None,
            }
        }
    }
}

/// When bytes went and came, since the request began. Shared by the socket's side and the request's side.
#[derive(Debug)]
struct Seen {
    start: Instant,
    first_out: AtomicU64,
    last_in: AtomicU64,
}

/// No byte yet. Other values are nanoseconds since the start of the transport.
const NEVER: u64 = u64::MAX;

impl Seen {
    fn new(start: Instant) -> Self {
        Self {
            start,
            first_out: AtomicU64::new(NEVER),
            last_in: AtomicU64::new(NEVER),
        }
    }

    fn begin(&self) {
        self.first_out.store(NEVER, Relaxed);
        self.last_in.store(NEVER, Relaxed);
    }

    fn nanos(&self) -> u64 {
        u64::try_from(self.start.elapsed().as_nanos()).unwrap_or(NEVER - 1)
    }

    fn at(&self, moment: &AtomicU64) -> Option<Instant> {
        match moment.load(Relaxed) {
            NEVER => None,
            nanos => Some(self.start + Duration::from_nanos(nanos)),
        }
    }

    fn first_out(&self) -> Option<Instant> {
        self.at(&self.first_out)
    }

    fn last_in(&self) -> Option<Instant> {
        self.at(&self.last_in)
    }
}

enum Stream {
    Plain(TcpStream),
    Tls(Box<TlsStream<TcpStream>>),
}

/// A stream that notes when its bytes move; it changes none.
struct Tap {
    stream: Stream,
    seen: Arc<Seen>,
}

impl Tap {
    fn writing(&self) {
        if self.seen.first_out.load(Relaxed) == NEVER {
            self.seen.first_out.store(self.seen.nanos(), Relaxed);
        }
    }
}

impl AsyncRead for Tap {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let polled = match &mut self.stream {
            Stream::Plain(stream) => Pin::new(stream).poll_read(context, buffer),
            Stream::Tls(stream) => Pin::new(stream).poll_read(context, buffer),
        };
        if buffer.filled().len() > before {
            self.seen.last_in.store(self.seen.nanos(), Relaxed);
        }
        polled
    }
}

impl AsyncWrite for Tap {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.writing();
        match &mut self.stream {
            Stream::Plain(stream) => Pin::new(stream).poll_write(context, bytes),
            Stream::Tls(stream) => Pin::new(stream).poll_write(context, bytes),
        }
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.writing();
        match &mut self.stream {
            Stream::Plain(stream) => Pin::new(stream).poll_write_vectored(context, slices),
            Stream::Tls(stream) => Pin::new(stream).poll_write_vectored(context, slices),
        }
    }

    fn is_write_vectored(&self) -> bool {
        match &self.stream {
            Stream::Plain(stream) => stream.is_write_vectored(),
            Stream::Tls(stream) => stream.is_write_vectored(),
        }
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.stream {
            Stream::Plain(stream) => Pin::new(stream).poll_flush(context),
            Stream::Tls(stream) => Pin::new(stream).poll_flush(context),
        }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.stream {
            Stream::Plain(stream) => Pin::new(stream).poll_shutdown(context),
            Stream::Tls(stream) => Pin::new(stream).poll_shutdown(context),
        }
    }
}
