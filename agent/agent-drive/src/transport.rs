//! The client transport: HTTP/1.1 over TLS, with one persistent connection per agent.
//!
//! The transport enforces the allowed destinations, timeouts and response size, and classifies
//! failures. Each request yields one raw response or one [`Failure`]. It does not sign, parse
//! bodies or follow redirects. It never resends a request, because the portal would reject the copy
//! as a replay.
//!
//! The calling future drives the connection, with no background task, so a call wakes only one task
//! and dropping it closes the socket. Between calls only the stream is kept. The next call checks
//! that it is still usable before it sends anything. A connection that is close to the server's
//! announced idle timeout is not reused.
//!
//! A load test can choose a client like Go's instead, which has its own rules in `go`.

mod active;
mod dial;
mod go;
mod idle_closes;
mod stream;
mod usage;

use std::fmt;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use http::header::{ACCEPT_ENCODING, HOST};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Uri};
use protocol::client::{HttpClient, HttpVersion};
use protocol::limits;
use protocol::text::{describe_compression, describe_redirect};
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::time::{Instant, sleep_until};
use tokio_rustls::TlsConnector;

use self::active::{ActiveConnection, ExchangeError, RequestTimeout};
pub(crate) use self::go::ResponseError;
use self::idle_closes::IdleCloses;
use self::stream::Stream;
pub use self::usage::ConnectionUsage;
use crate::base_url::{BaseUrl, Host};
use crate::failure::Failure;
use crate::header_files::{HeaderFiles, HeaderSource};
use crate::intercept::NoResponse;
use crate::keep_alive::IdleTimeout;
use crate::observe::Observer;
use crate::{dns, tcp, tls};

/// Ends the message of a [`Failure::StaleConnection`] whose likely cause is an idle timeout that
/// the server did not announce.
pub(crate) const NO_KEEP_ALIVE: &str = "the server announces no Keep-Alive timeout";

/// A request without `Accept-Encoding` accepts any coding, and the default client decodes none.
const IDENTITY: HeaderValue = HeaderValue::from_static("identity");

/// The connect and request timeouts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timeouts {
    /// Covers DNS, TCP and TLS together.
    pub connect: Duration,
    /// Covers a whole request, including connecting. For a download, limits the gap between two
    /// chunks.
    pub request: Duration,
}

impl Default for Timeouts {
    /// WIRE-7: 10 s to connect, 30 s for a request.
    fn default() -> Self {
        Self {
            connect: Duration::from_secs(limits::CONNECT_SECONDS_MAX),
            request: Duration::from_secs(limits::REQUEST_SECONDS_MAX),
        }
    }
}

/// The first address of `host` that accepts a connection, for a client that can use only one.
///
/// # Errors
/// If none does within the connect timeout (WIRE-7).
pub async fn reachable_address(host: &str, port: u16) -> io::Result<SocketAddr> {
    let opened = tokio::time::timeout(Timeouts::default().connect, async {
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

/// Connection settings. The default is the configuration of a real node.
#[derive(Debug, Clone)]
pub struct Settings {
    pub time_outs: Timeouts,
    /// An HTTP `CONNECT` proxy, such as `http://proxy:3128`. Used only for `https`.
    pub proxy: Option<Uri>,
    /// The size limit of a response body. A larger response is a failure (WIRE-2, CHK-10).
    pub response_bytes_max: usize,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            time_outs: Timeouts::default(),
            proxy: None,
            response_bytes_max: limits::BODY_BYTES_MAX,
        }
    }
}

/// How the request timeout is applied (WIRE-7).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TimeoutMode {
    /// The timeout covers the whole request.
    Whole,
    /// The timeout restarts with each received byte. For downloads, which may be slow but must not
    /// stall.
    Stall,
}

/// An HTTP request to send.
#[derive(Debug, Clone)]
pub struct Exchange<'a> {
    pub method: Method,
    /// The signed path, relative to the base URL (SIGN-2). Begins with `/`.
    pub path: &'a str,
    /// Headers other than `Host` and `Content-Length`.
    pub headers: HeaderMap,
    /// The body, empty for a `GET`.
    pub body: Bytes,
    /// How the request timeout is applied.
    pub timeout_mode: TimeoutMode,
}

/// An unparsed HTTP response with any status.
#[derive(Debug, Clone)]
pub struct RawResponse {
    /// May be a redirect status, since redirects are not followed (WIRE-3).
    pub status: u16,
    /// All header lines, including repeated ones.
    pub headers: HeaderMap,
    pub body: Bytes,
}

impl RawResponse {
    /// The names and values of the headers, in the form that `protocol` reads.
    pub(crate) fn header_pairs(&self) -> impl Iterator<Item = (&str, &[u8])> {
        let headers = self.headers.iter();
        headers.map(|(name, value)| (name.as_str(), value.as_bytes()))
    }

    /// Names a redirect's destination, or the compression of a body that is not JSON.
    pub fn describe_obstacle(&self) -> Option<String> {
        let headers: Vec<_> = self.header_pairs().collect();
        describe_redirect(self.status, &headers).or_else(|| {
            describe_compression(&headers)
                .filter(|_| !self.body.is_empty() && protocol::json::scan(&self.body).is_err())
        })
    }
}

/// The state shared by all connections to one portal.
#[derive(Debug, Clone)]
pub struct Transport {
    shared: Arc<Shared>,
    source: Option<IpAddr>,
    /// Whether `source` overrides the shared list, and excludes the other IP version.
    is_source_fixed: bool,
    may_go_stale: bool,
    /// See [`Self::accelerated`].
    is_accelerated: bool,
    /// Set if connections behave like those of Go's client.
    go: Option<Arc<go::Profile>>,
}

struct Shared {
    base: BaseUrl,
    /// Headers of every request, including `Host`.
    headers: Arc<HeaderMap>,
    /// Takes the place of `headers` if some of them come from a file.
    header_files: Option<HeaderFiles>,
    /// The headers that carry a request's ID. Those of the same name in `headers` are added to
    /// them.
    id_names: Vec<HeaderName>,
    /// Source addresses for round-robin assignment.
    sources: Vec<IpAddr>,
    next_source: AtomicUsize,
    secure: Option<TlsTarget>,
    timeouts: Timeouts,
    proxy: Option<Uri>,
    /// The addresses of the proxy if connections are tunnelled, otherwise of the portal.
    addresses: dns::Cache,
    response_bytes_max: usize,
    idle_closes: IdleCloses,
}

struct TlsTarget {
    config: ClientConfig,
    name: ServerName<'static>,
}

/// A host name that is not a valid TLS server name.
#[derive(Debug, thiserror::Error)]
#[error("portal URL {base}: the host is not a valid TLS server name")]
pub struct InvalidHost {
    base: BaseUrl,
}

impl Transport {
    /// Creates a transport to `base` without connecting. `tls` applies only to `https`. Its session
    /// store is ignored, because each connection has its own.
    pub fn new(base: BaseUrl, tls: &ClientConfig, settings: Settings) -> Result<Self, InvalidHost> {
        Self::customized(base, tls, settings, HeaderMap::new(), Vec::new())
    }

    /// Like [`Transport::new`]. `headers` replace those of the same name in every request, and
    /// connections are spread over `sources`.
    pub fn customized(
        base: BaseUrl,
        tls: &ClientConfig,
        settings: Settings,
        mut headers: HeaderMap,
        sources: Vec<IpAddr>,
    ) -> Result<Self, InvalidHost> {
        let name = match base.host() {
            Host::Address(address) => Some(ServerName::from(*address)),
            Host::Name(name) => ServerName::try_from(name.clone()).ok(),
        };
        let host = HeaderValue::from_str(base.authority()).ok();
        let (Some(name), Some(host)) = (name, host) else {
            return Err(InvalidHost { base });
        };
        let secure = base.is_secure().then(|| TlsTarget {
            config: tls.clone(),
            name,
        });
        headers.entry(HOST).or_insert(host);
        let shared = Shared {
            base,
            headers: Arc::new(headers),
            header_files: None,
            id_names: Vec::new(),
            sources,
            next_source: AtomicUsize::new(0),
            secure,
            timeouts: settings.time_outs,
            proxy: settings.proxy,
            addresses: dns::Cache::default(),
            response_bytes_max: settings.response_bytes_max,
            idle_closes: IdleCloses::default(),
        };
        Ok(Self {
            shared: Arc::new(shared),
            source: None,
            is_source_fixed: false,
            may_go_stale: true,
            is_accelerated: false,
            go: None,
        })
    }

    /// Returns a transport whose IPv4 connections use this source address. IPv6 connections are
    /// unaffected.
    #[must_use]
    pub fn with_source_address(&self, source: Ipv4Addr) -> Self {
        Self {
            source: Some(source.into()),
            ..self.clone()
        }
    }

    /// Returns a transport whose connections all use this source address, and therefore its IP
    /// version.
    #[must_use]
    pub fn with_fixed_source(&self, source: IpAddr) -> Self {
        Self {
            source: Some(source),
            is_source_fixed: true,
            ..self.clone()
        }
    }

    /// For a server that never closes an idle connection unannounced. A broken connection is then
    /// reported as what it is.
    #[must_use]
    pub fn without_stale_connections(self) -> Self {
        Self {
            may_go_stale: false,
            ..self
        }
    }

    /// For agents that sync more often than real ones. Their connections avoid a short idle timeout
    /// that only they could meet.
    #[must_use]
    pub fn accelerated(self) -> Self {
        Self {
            is_accelerated: true,
            ..self
        }
    }

    /// Makes the connections behave like those of this client.
    #[must_use]
    pub fn with_client(self, client: HttpClient) -> Self {
        let tls = self.shared.secure.as_ref().map(|it| &it.config);
        let go = match client {
            HttpClient::Default => None,
            HttpClient::Go => Some(Arc::new(go::Profile::new(tls))),
        };
        Self { go, ..self }
    }

    /// Rereads the files among `sources` when they change. The transport must not have been cloned
    /// yet.
    pub(crate) fn rereading(
        mut self,
        option: &'static str,
        sources: &[HeaderSource],
        reserved: Vec<HeaderName>,
        id_names: Vec<HeaderName>,
    ) -> Self {
        let shared = Arc::get_mut(&mut self.shared).expect("a new transport is not shared");
        shared.id_names = id_names;
        shared.header_files =
            HeaderFiles::new(option, sources, reserved, Arc::clone(&shared.headers));
        self
    }

    /// The headers that the next request would get. The user's values are marked as sensitive.
    pub fn headers(&self) -> Arc<HeaderMap> {
        let files = self.shared.header_files.as_ref();
        files.map_or_else(|| Arc::clone(&self.shared.headers), HeaderFiles::current)
    }

    /// Why the latest change of a header file was not applied.
    pub fn header_file_error(&self) -> Option<String> {
        self.shared.header_files.as_ref()?.error()
    }

    pub fn base(&self) -> &BaseUrl {
        &self.shared.base
    }

    /// Creates a connection for one agent. Its first exchange opens it.
    pub fn connection(&self) -> Connection {
        let secure = self.shared.secure.as_ref();
        let (client, config) = match &self.go {
            Some(profile) => (HttpClient::Go, profile.tls.clone()),
            None => (
                HttpClient::Default,
                secure.map(|it| tls::with_session_store(&it.config)),
            ),
        };
        let Shared {
            sources,
            next_source,
            ..
        } = &*self.shared;
        Connection {
            shared: Arc::clone(&self.shared),
            source: if self.is_source_fixed || sources.is_empty() {
                self.source
            } else {
                Some(sources[next_source.fetch_add(1, Relaxed) % sources.len()])
            },
            is_source_fixed: self.is_source_fixed || !sources.is_empty(),
            tls: config.map(TlsConnector::from),
            idle_stream: None,
            peer: None,
            idle_timeout: None,
            may_go_stale: self.may_go_stale,
            is_accelerated: self.is_accelerated,
            go: self.go.as_ref().map(|it| it.extensions),
            session: None,
            usage: ConnectionUsage::new(client),
        }
    }
}

impl fmt::Debug for Shared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Transport")
            .field("base", &self.base)
            .field("time_outs", &self.timeouts)
            .finish_non_exhaustive()
    }
}

/// One agent's connection. If it is closed, the next exchange reopens it.
pub struct Connection {
    shared: Arc<Shared>,
    source: Option<IpAddr>,
    /// Whether addresses of another IP version than that of `source` are excluded.
    is_source_fixed: bool,
    tls: Option<TlsConnector>,
    /// The stream between two exchanges, and the time of its last response.
    idle_stream: Option<(Stream, Instant)>,
    /// The address at the other end of the latest connection.
    peer: Option<IpAddr>,
    /// The timeout that the server announced on the latest connection.
    idle_timeout: Option<IdleTimeout>,
    may_go_stale: bool,
    is_accelerated: bool,
    /// Set for a client like Go's.
    go: Option<&'static dyn go::Extensions>,
    /// Takes the place of `idle_stream` if the server chose HTTP/2.
    session: Option<Box<dyn go::Session>>,
    /// How the latest exchange used the connection.
    usage: ConnectionUsage,
}

/// How one attempt over HTTP/1.1 ended.
enum Http1Attempt {
    Ended(Result<RawResponse, Failure>),
    /// The connection closed while idle. No byte of the request was sent, so another attempt is not
    /// a resend.
    Unsent(Box<Request<Bytes>>),
}

impl Connection {
    /// Whether a reusable connection is held; the portal may have closed it since.
    pub fn is_open(&self) -> bool {
        match (self.go, self.idle_timeout) {
            // Go ignores `Keep-Alive`.
            (Some(_), _) => self.idle_time().is_some_and(|idle| idle < go::IDLE_TIMEOUT),
            (None, Some(timeout)) => self.idle_time().is_some_and(|idle| timeout.allows(idle)),
            (None, None) => self.idle_stream.is_some(),
        }
    }

    /// The time since the last response, if its connection is still held.
    pub fn idle_time(&self) -> Option<Duration> {
        match &self.session {
            Some(session) => Some(session.idle_time()),
            None => self.idle_stream.as_ref().map(|(_, since)| since.elapsed()),
        }
    }

    /// Whether the latest exchange probably failed because of an idle timeout that the server
    /// should have announced.
    pub fn suspects_idle_timeout(&self, failure: &Failure) -> bool {
        matches!(failure, Failure::StaleConnection)
            && self.idle_timeout.is_none()
            && self.go.is_none()
    }

    /// How the latest exchange used the connection.
    pub fn usage(&self) -> ConnectionUsage {
        ConnectionUsage {
            keeps_http2: self.session.is_some(),
            ..self.usage
        }
    }

    /// Forgets the latest exchange, before a request that an interceptor may never send.
    pub(crate) fn reset_usage(&mut self) {
        self.usage = ConnectionUsage::new(self.usage.client);
    }

    /// The `Accept-Encoding` of a request for which the user has set none.
    pub fn accept_encoding(&self) -> HeaderValue {
        match self.usage.client {
            HttpClient::Default => IDENTITY,
            HttpClient::Go => go::GZIP,
        }
    }

    /// Describes the failure of this connection's latest exchange.
    pub fn describe(&self, failure: Failure) -> NoResponse {
        let is_unannounced = self.suspects_idle_timeout(&failure);
        let mut no_response = NoResponse::from(failure);
        if is_unannounced {
            no_response.reason = format!("{}; {NO_KEEP_ALIVE}", no_response.reason);
        }
        no_response
    }

    /// The address at the other end of the latest connection, which is the proxy's if there is one.
    pub fn peer(&self) -> Option<IpAddr> {
        self.peer
    }

    /// Closes the connection. The next exchange opens a new one.
    pub fn close(&mut self) {
        self.idle_stream = None;
        self.session = None;
    }

    /// Sends one request and reads its response. Over HTTP/1.1, an error or dropping the future
    /// closes the connection.
    pub async fn exchange(
        &mut self,
        exchange: Exchange<'_>,
        observer: &mut (impl Observer + ?Sized),
    ) -> Result<RawResponse, Failure> {
        let limit = self.shared.timeouts.request;
        let timeout = RequestTimeout {
            mode: exchange.timeout_mode,
            deadline: Instant::now() + limit,
            limit,
        };
        self.reset_usage();
        let mut request = self.shared.request(exchange)?;
        if let Some(extensions) = self.go {
            // Boxed, so that the default client's requests do not carry its state.
            return Box::pin(self.exchange_like_go(extensions, request, timeout, observer)).await;
        }
        let headers = request.headers_mut();
        headers.entry(ACCEPT_ENCODING).or_insert(IDENTITY);
        loop {
            let (stream, reused) = self.open(timeout.deadline, observer).await?;
            match self
                .send_http1(stream, reused, request, timeout, observer)
                .await
            {
                Http1Attempt::Ended(result) => return result,
                Http1Attempt::Unsent(unsent) => request = *unsent,
            }
        }
    }

    /// Takes the idle stream or connects, and returns whether the stream is reused.
    async fn open(
        &mut self,
        deadline: Instant,
        observer: &mut (impl Observer + ?Sized),
    ) -> Result<(Stream, bool), Failure> {
        if let Some(stream) = self.take_idle_stream() {
            observer.connected(true);
            return Ok((stream, true));
        }
        // Boxed, because the handshake's state would otherwise be allocated and moved for every
        // request.
        let stream = Box::pin(self.connect(deadline, observer)).await?;
        self.idle_timeout = None;
        self.peer = stream.peer();
        observer.connected(false);
        Ok((stream, false))
    }

    async fn send_http1(
        &mut self,
        stream: Stream,
        reused: bool,
        request: Request<Bytes>,
        timeout: RequestTimeout,
        observer: &mut (impl Observer + ?Sized),
    ) -> Http1Attempt {
        self.usage.version = Some(HttpVersion::Http1);
        let mut active = match ActiveConnection::new(stream).await {
            Ok(active) => active,
            Err(failure) => return Http1Attempt::Ended(Err(failure)),
        };

        let slot = active.slot.clone();
        let result = timeout
            .run(
                &slot,
                pin!(active.send(request, self.shared.response_bytes_max)),
            )
            .await
            .unwrap_or(Err(ExchangeError::TimedOut));

        let io_times = slot.times();
        if let Some(at) = io_times.first_out {
            observer.first_byte_out(at);
        }

        let failure = match result {
            Ok(raw) => {
                if let Some(at) = io_times.last_in {
                    observer.last_byte_in(at);
                }
                self.idle_timeout = IdleTimeout::announced(&raw.headers).or(self.idle_timeout);
                self.idle_stream = active.into_reusable_stream().zip(io_times.last_in);
                return Http1Attempt::Ended(Ok(raw));
            }
            Err(ExchangeError::Unsent(unsent)) if reused && io_times.first_out.is_none() => {
                return Http1Attempt::Unsent(unsent);
            }
            Err(ExchangeError::Unsent(_)) if reused => Failure::StaleConnection,
            Err(ExchangeError::Unsent(_)) => Failure::ClosedEarly,
            Err(ExchangeError::Hyper(error)) => Failure::from_hyper(
                error,
                reused && self.may_go_stale,
                io_times.last_in.is_none(),
            ),
            Err(ExchangeError::TooLarge) => Failure::AnswerTooLarge,
            Err(ExchangeError::TimedOut) => Failure::TimedOutAnswer,
        };
        Http1Attempt::Ended(Err(failure))
    }

    /// Simulates an exchange during a network partition: closes the connection and waits for the
    /// connect timeout.
    pub(crate) async fn simulate_connect_timeout(&mut self) -> Failure {
        self.close();
        self.reset_usage();
        let timeouts = self.shared.timeouts;
        let deadline = Instant::now() + timeouts.connect.min(timeouts.request);
        sleep_until(deadline).await;
        Failure::TimedOutConnect
    }

    /// Takes the idle stream, unless the portal has closed it or sent unsolicited data.
    fn take_idle_stream(&mut self) -> Option<Stream> {
        let is_reusable = self.is_open();
        let (mut stream, since) = self.idle_stream.take().filter(|_| is_reusable)?;
        let mut is_usable = stream.is_silent();
        if self.is_accelerated {
            let closes = &self.shared.idle_closes;
            is_usable = closes.allows(since.elapsed(), is_usable, Instant::now());
        }
        is_usable.then_some(stream)
    }
}

impl Shared {
    fn request(&self, exchange: Exchange<'_>) -> Result<Request<Bytes>, Failure> {
        // Paths are built from validated segments, so this should never fail.
        let target = self
            .base
            .target(exchange.path)
            .map_err(|error| Failure::ConnectOther(io::Error::other(error)))?;
        let mut request = Request::new(exchange.body);
        *request.method_mut() = exchange.method;
        *request.uri_mut() = Uri::from(target);
        *request.headers_mut() = exchange.headers;
        let reread = self.header_files.as_ref().map(HeaderFiles::current);
        let headers = reread.as_deref().unwrap_or(&self.headers);
        for name in headers.keys().filter(|it| !self.id_names.contains(it)) {
            request.headers_mut().remove(name);
        }
        for (name, value) in headers {
            request.headers_mut().append(name, value.clone());
        }
        Ok(request)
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
