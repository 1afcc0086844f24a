//! A client that behaves like Go's `http.DefaultClient`, for load tests that stand in for an agent
//! written in Go.
//!
//! It follows `net/http` of Go 1.26: HTTP/2 if ALPN selects it and otherwise HTTP/1.1, transparent
//! gzip, no TLS resumption, and an idle timeout of its own. Unlike Go, it sends a request again
//! only if the server reported that it had not processed it. Go also resends after a reset with
//! PROTOCOL_ERROR, and a `GET` after a reused HTTP/1.1 connection has closed, but the portal could
//! reject such a copy as a replay. All attempts count as one request, with one response time.
//!
//! The other differences from Go:
//!
//! - Response headers that HTTP/2 forbids, such as `Upgrade`, give PROTOCOL_ERROR.
//! - The key exchange is X25519, which is cheaper for the server than Go's X25519MLKEM768.
//! - A server may issue session tickets, which are discarded. Go requests none.
//! - The values of `--header` stay out of HTTP/2's compression table.
//! - An idle HTTP/1.1 connection is closed at the next request, not when its timeout passes.
//!
//! HTTP/2, gzip and the socket options are behind [`Extensions`], so that a program that never asks
//! for this client does not contain their code.

mod error;
mod gzip;
mod session;
mod socket;

use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::header::{ACCEPT_ENCODING, CONTENT_ENCODING, CONTENT_LENGTH, RANGE};
use http::{HeaderValue, Method, Request};
use protocol::client::HttpVersion;
use rustls::ClientConfig;
use rustls::client::Resumption;
use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep_until};

pub(crate) use self::error::ResponseError;
use self::error::Unprocessed;
use super::active::RequestTimeout;
use super::stream::{IoTimes, Stream};
use super::usage::CompressedBody;
use super::{Connection, Http1Attempt, RawResponse};
use crate::failure::Failure;
use crate::observe::Observer;

/// `DefaultTransport.IdleConnTimeout`.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_secs(90);

/// The `KeepAlive` of `DefaultTransport`'s dialer, and the interval that package `net` adds.
const TCP_KEEPALIVE_IDLE: Duration = Duration::from_secs(30);
const TCP_KEEPALIVE_INTERVAL: Duration = Duration::from_secs(15);

/// How often Go sends a request again that the server did not process.
const RESENDS_MAX: u8 = 7;

pub(super) const GZIP: HeaderValue = HeaderValue::from_static("gzip");
pub(super) const HTTP2_ALPN: &[u8] = b"h2";

/// What all Go clients of one transport share.
#[derive(Debug)]
pub(super) struct Profile {
    /// Without a session store, one configuration serves all connections.
    pub(super) tls: Option<Arc<ClientConfig>>,
    pub(super) extensions: &'static dyn Extensions,
}

impl Profile {
    pub(super) fn new(tls: Option<&ClientConfig>) -> Self {
        let tls = tls.cloned().map(|mut config| {
            config.alpn_protocols = vec![HTTP2_ALPN.to_vec(), b"http/1.1".to_vec()];
            config.resumption = Resumption::disabled();
            Arc::new(config)
        });
        Self {
            tls,
            extensions: &Linked,
        }
    }
}

/// The parts that the default client does not need.
pub(super) trait Extensions: std::fmt::Debug + Send + Sync {
    fn enable_tcp_keepalive(&self, stream: &TcpStream) -> io::Result<()>;

    /// Starts HTTP/2 on a stream whose TLS handshake selected it.
    fn start_http2(&self, stream: Stream) -> BoxFuture<'static, Result<Box<dyn Session>, Failure>>;

    fn decompress(&self, body: &[u8], bytes_max: usize) -> Result<Bytes, Failure>;
}

#[derive(Debug)]
struct Linked;

impl Extensions for Linked {
    fn enable_tcp_keepalive(&self, stream: &TcpStream) -> io::Result<()> {
        let keepalive = TcpKeepalive::new()
            .with_time(TCP_KEEPALIVE_IDLE)
            .with_interval(TCP_KEEPALIVE_INTERVAL);
        SockRef::from(stream).set_tcp_keepalive(&keepalive)
    }

    fn start_http2(&self, stream: Stream) -> BoxFuture<'static, Result<Box<dyn Session>, Failure>> {
        Box::pin(session::start(stream))
    }

    fn decompress(&self, body: &[u8], bytes_max: usize) -> Result<Bytes, Failure> {
        gzip::decompress(body, bytes_max)
    }
}

/// An HTTP/2 connection. Dropping it closes the socket.
pub(super) trait Session: Send + Sync {
    /// The time since its last request ended.
    fn idle_time(&self) -> Duration;

    fn state(&mut self) -> SessionState;

    /// Sends the request on a new stream. A timeout, or dropping the future, resets only that
    /// stream.
    fn send<'a>(
        &'a mut self,
        request: &'a Request<Bytes>,
        limits: StreamLimits,
    ) -> BoxFuture<'a, (Result<RawResponse, StreamError>, IoTimes)>;
}

/// Whether a [`Session`] can take another request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SessionState {
    Usable,
    /// The server has sent GOAWAY.
    GoingAway,
    Unusable,
}

#[derive(Clone, Copy)]
pub(super) struct StreamLimits {
    timeout: RequestTimeout,
    response_bytes_max: usize,
    /// Whether a close before any response counts as [`Failure::StaleConnection`].
    may_be_stale: bool,
}

/// Why a stream ended without a response.
pub(super) enum StreamError {
    /// The connection ended before any byte of the request was written.
    Unsent(Failure),
    Unprocessed(Unprocessed),
    Failed(Failure),
}

impl Connection {
    pub(super) async fn exchange_like_go(
        &mut self,
        extensions: &'static dyn Extensions,
        mut request: Request<Bytes>,
        timeout: RequestTimeout,
        observer: &mut (impl Observer + ?Sized),
    ) -> Result<RawResponse, Failure> {
        let is_gzip_requested = request_gzip(&mut request);
        self.usage.follows_own_close = self.idle_time().is_some_and(|it| it >= IDLE_TIMEOUT);
        let mut response = self
            .send_like_go(extensions, request, timeout, observer)
            .await?;
        if is_gzip_requested && is_gzip(&response) {
            let body = extensions.decompress(&response.body, self.shared.response_bytes_max)?;
            // Like Go, remove the headers that describe the compressed body.
            response.headers.remove(CONTENT_ENCODING);
            self.usage.compressed = Some(CompressedBody {
                bytes: std::mem::replace(&mut response.body, body).len(),
                had_length: response.headers.remove(CONTENT_LENGTH).is_some(),
            });
        }
        Ok(response)
    }

    /// Sends the request until the server has processed it, or may have.
    async fn send_like_go(
        &mut self,
        extensions: &'static dyn Extensions,
        mut request: Request<Bytes>,
        timeout: RequestTimeout,
        observer: &mut (impl Observer + ?Sized),
    ) -> Result<RawResponse, Failure> {
        let mut resends = 0;
        loop {
            self.check_session();
            let reused = self.session.is_some();
            if reused {
                observer.connected(true);
            } else {
                let (stream, is_idle_stream) = self.open(timeout.deadline, observer).await?;
                if !stream.is_http2() {
                    // Boxed, so that a request over HTTP/2 does not carry its state.
                    let attempt =
                        self.send_http1(stream, is_idle_stream, request, timeout, observer);
                    match Box::pin(attempt).await {
                        Http1Attempt::Ended(result) => return result,
                        Http1Attempt::Unsent(unsent) => request = *unsent,
                    }
                    continue;
                }

                self.usage.version = Some(HttpVersion::Http2);
                let started =
                    tokio::time::timeout_at(timeout.deadline, extensions.start_http2(stream));
                self.session = Some(started.await.unwrap_or(Err(Failure::TimedOutAnswer))?);
            }

            let cause = match self.send_http2(&request, reused, timeout, observer).await {
                Ok(response) => return Ok(response),
                Err(StreamError::Unsent(_)) if reused => continue,
                Err(StreamError::Unsent(failure) | StreamError::Failed(failure)) => {
                    return Err(failure);
                }
                Err(StreamError::Unprocessed(cause)) => cause,
            };

            let attempts = resends + 1;
            if resends == RESENDS_MAX {
                return Err(ResponseError::NeverAccepted { cause, attempts }.into());
            }
            if resends > 0 {
                let resend_at = Instant::now() + backoff(resends);
                sleep_until(resend_at.min(timeout.deadline)).await;
            }
            if Instant::now() >= timeout.deadline {
                return Err(ResponseError::NotAcceptedInTime { cause, attempts }.into());
            }

            resends += 1;
            self.usage.is_resent = true;
        }
    }

    /// Makes one attempt on the session.
    async fn send_http2(
        &mut self,
        request: &Request<Bytes>,
        reused: bool,
        timeout: RequestTimeout,
        observer: &mut (impl Observer + ?Sized),
    ) -> Result<RawResponse, StreamError> {
        let Some(session) = &mut self.session else {
            return Err(StreamError::Unsent(Failure::ClosedEarly));
        };
        self.usage.version = Some(HttpVersion::Http2);
        let limits = StreamLimits {
            timeout,
            response_bytes_max: self.shared.response_bytes_max,
            may_be_stale: reused && self.may_go_stale,
        };
        let (result, times) = session.send(request, limits).await;
        if let Some(at) = times.first_out {
            observer.first_byte_out(at);
        }
        if let (Ok(_), Some(at)) = (&result, times.last_in) {
            observer.last_byte_in(at);
        }
        self.usage.is_close_announced = self.check_session() == SessionState::GoingAway;
        if matches!(result, Err(StreamError::Unsent(_))) {
            self.session = None;
        }
        result
    }

    /// Closes the session unless it can take another request.
    fn check_session(&mut self) -> SessionState {
        let state = match &mut self.session {
            Some(session) => session.state(),
            None => SessionState::Unusable,
        };
        if state != SessionState::Usable {
            self.session = None;
        }
        state
    }
}

/// Adds `Accept-Encoding: gzip` where Go does. It decompresses only the responses to those
/// requests.
fn request_gzip(request: &mut Request<Bytes>) -> bool {
    let is_head = request.method() == Method::HEAD;
    let headers = request.headers_mut();
    let is_requested =
        !is_head && !headers.contains_key(ACCEPT_ENCODING) && !headers.contains_key(RANGE);
    if is_requested {
        headers.insert(ACCEPT_ENCODING, GZIP);
    }
    is_requested
}

fn is_gzip(response: &RawResponse) -> bool {
    let coding = response.headers.get(CONTENT_ENCODING);
    !response.body.is_empty()
        && coding.is_some_and(|it| it.as_bytes().eq_ignore_ascii_case(b"gzip"))
}

/// The wait after this number of resends, from 1: one second, doubled each time, plus up to a
/// tenth.
fn backoff(resends: u8) -> Duration {
    let base = Duration::from_secs(1 << (resends - 1));
    // Each `RandomState` has its own random keys.
    let random = RandomState::new().hash_one(()) as f64 / u64::MAX as f64;
    base + base.mul_f64(0.1 * random)
}
