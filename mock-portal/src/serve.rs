//! The accept loop, used by both the agent API and the control API.
//!
//! It handles sockets, TLS handshakes, keep-alive and shutdown, and passes requests to a service.
//! It replaces axum's loop because a load test needs a deep backlog, a server that survives running
//! out of file descriptors, and control over individual connections.

pub(crate) mod listener;

use std::future::poll_fn;
use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::task::Poll;
use std::time::Duration;

use agent_drive::error_chain;
use http::{Request, Response};
use hyper::body::{Body, Incoming};
use hyper::server::conn::http1;
use hyper::service::Service;
use hyper_util::rt::TokioIo;
use rustix::io::Errno;
use rustls::HandshakeKind;
use rustls::ServerConfig;
use rustls::server::Acceptor;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};
use tokio_rustls::{LazyConfigAcceptor, TlsAcceptor};

use crate::tls::{TlsFaultAction, TlsFaults};
use crate::wire::player::Reset;
use crate::wire::{ConnectionTimeouts, MonitoredStream, Progress};
pub(crate) use listener::listen_again;
pub use listener::{BindError, ClosedInterval, listen};
use listener::{ClosedTimes, Listener};

/// The size limit of a request head and of its read buffer. hyper responds with 431 to a longer
/// head.
const HEAD_BYTES_MAX: usize = 16 * 1024;
/// How long in-flight requests may take during shutdown.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the loop waits for a free descriptor before it retries.
const DESCRIPTOR_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Connection counters since the server started.
#[derive(Debug, Default)]
pub struct Connections {
    pub accepted: AtomicU64,
    /// Currently open connections.
    pub open: AtomicU64,
    /// Successful full TLS handshakes.
    pub tls_full: AtomicU64,
    /// Successful resumed TLS handshakes.
    pub tls_resumed: AtomicU64,
    /// TLS handshakes that failed or timed out.
    pub tls_failed: AtomicU64,
    /// Connections that ended with an invalid or timed-out head, or in the middle of a message.
    /// Excludes those closed by a fault.
    pub broken: AtomicU64,
    /// The number of times that `accept` failed for lack of file descriptors.
    pub out_of_descriptors: AtomicU64,
}

/// The lifecycle phase of a listener.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    Serving,
    /// Graceful shutdown: no new connections are accepted, and in-flight requests get a few seconds
    /// to finish.
    Ending,
    /// All connections are dropped immediately, as in a power failure.
    Killed,
}

/// The configuration of one listener.
pub struct ListenerConfig {
    pub tls: Option<Arc<ServerConfig>>,
    pub timeouts: ConnectionTimeouts,
    pub connections: Arc<Connections>,
    pub faults: ConnectionFaults,
}

/// The faults that apply to a listener's connections before the agent is identified. The default
/// has none.
#[derive(Debug, Clone, Default)]
pub struct ConnectionFaults {
    /// The intervals in which the port is closed. Closing it also drops open connections.
    pub closed: Option<ClosedTimes>,
    /// Ignored if the listener does not use TLS.
    pub tls: Option<Arc<TlsFaults>>,
}

/// Serves `listener` until `phase` changes, then returns once the last connection has ended.
/// `service` creates a service for each connection.
pub async fn serve<M, S, B>(
    listener: TcpListener,
    listener_config: ListenerConfig,
    mut phase: watch::Receiver<Phase>,
    service: M,
) where
    M: Fn(Arc<Progress>) -> S,
    S: Service<Request<Incoming>, Response = Response<B>> + Send + 'static,
    S::Future: Send,
    S::Error: std::error::Error + Send + Sync + 'static,
    B: Body + Send + 'static,
    B::Data: Send,
    B::Error: std::error::Error + Send + Sync + 'static,
{
    let mut listener = Listener::new(listener, listener_config.faults.closed);
    let acceptor = listener_config.tls.map(TlsAcceptor::from);
    let tls_faults = listener_config.faults.tls.filter(|_| acceptor.is_some());
    let http = http();
    let mut tasks = JoinSet::new();

    loop {
        let stream = tokio::select! {
            biased;
            _ = phase.changed() => break,
            Some(_) = tasks.join_next(), if !tasks.is_empty() => continue,
            accepted = listener.accept() => match accepted {
                Ok(Some(stream)) => stream,
                // A fault closed the port. Drop all connections, as if the server had died.
                Ok(None) => {
                    tasks.abort_all();
                    continue;
                }
                Err(error) => {
                    if is_out_of_descriptors(&error) {
                        if listener_config.connections.out_of_descriptors.fetch_add(1, Relaxed) == 0 {
                            tracing::warn!(%error, "no descriptor left for a connection; waiting for one to close");
                        }
                        // Retrying immediately would spin, because the kernel reports the same
                        // connection again.
                        let closed = tokio::time::timeout(DESCRIPTOR_RETRY_DELAY, tasks.join_next());
                        tokio::select! { biased; _ = phase.changed() => break, _ = closed => {} }
                    }
                    // Any other error means that the connection closed before it was accepted.
                    continue;
                }
            },
        };

        listener_config.connections.accepted.fetch_add(1, Relaxed);
        let peer = stream.peer_addr().ok();
        let progress = Arc::new(Progress::from(peer));
        let connection = Connection {
            service: service(Arc::clone(&progress)),
            progress,
            http: http.clone(),
            timeouts: listener_config.timeouts,
            connections: Arc::clone(&listener_config.connections),
            phase: phase.clone(),
            tls_faults: tls_faults.clone().zip(peer.map(|it| it.ip())),
        };
        tasks.spawn(connection.run(stream, acceptor.clone()));
    }

    drop(listener);
    let killed = async {
        loop {
            if *phase.borrow_and_update() == Phase::Killed || phase.changed().await.is_err() {
                return;
            }
        }
    };
    let drained = async { while tasks.join_next().await.is_some() {} };
    tokio::select! {
        biased;
        () = killed => {}
        _ = tokio::time::timeout(DRAIN_TIMEOUT, drained) => {}
    }
    tasks.shutdown().await;
}

/// Closes a connection during the TLS handshake, after reading the ClientHello and without
/// responding.
async fn hang_up(stream: TcpStream, deadline: Instant) {
    let hello = LazyConfigAcceptor::new(Acceptor::default(), stream);
    // Dropping the result closes the connection.
    let _ = timeout_at(deadline, hello).await;
}

/// Returns the HTTP/1.1 settings of both listeners. [`MonitoredStream`] enforces the timeouts.
fn http() -> http1::Builder {
    let mut http = http1::Builder::new();
    http.header_read_timeout(None)
        .max_buf_size(HEAD_BYTES_MAX)
        .max_header_size(HEAD_BYTES_MAX);
    http
}

/// Returns whether the process or the system lacks the resources for another connection.
fn is_out_of_descriptors(error: &io::Error) -> bool {
    let exhausted = [Errno::MFILE, Errno::NFILE, Errno::NOBUFS, Errno::NOMEM];
    Errno::from_io_error(error).is_some_and(|errno| exhausted.contains(&errno))
}

/// Runs hyper until the connection ends, or returns `None` once it is between two requests.
async fn run_until_idle<C>(connection: &mut C, progress: &Progress) -> Option<C::Output>
where
    C: Future + Unpin,
{
    poll_fn(|context| {
        loop {
            let responses = progress.responses();
            if let Poll::Ready(result) = Pin::new(&mut *connection).poll(context) {
                return Poll::Ready(Some(result));
            }
            if !progress.is_idle() {
                return Poll::Pending;
            }
            // hyper needs another poll after a response to notice a request body that was not read.
            if progress.responses() == responses {
                return Poll::Ready(None);
            }
        }
    })
    .await
}

struct Connection<S> {
    service: S,
    progress: Arc<Progress>,
    http: http1::Builder,
    timeouts: ConnectionTimeouts,
    connections: Arc<Connections>,
    phase: watch::Receiver<Phase>,
    /// The TLS faults that may apply, and the peer's address.
    tls_faults: Option<(Arc<TlsFaults>, IpAddr)>,
}

/// Decrements the count of open connections when dropped.
struct OpenGuard(Arc<Connections>);

impl Drop for OpenGuard {
    fn drop(&mut self) {
        self.0.open.fetch_sub(1, Relaxed);
    }
}

impl<S, B> Connection<S>
where
    S: Service<Request<Incoming>, Response = Response<B>> + Send,
    S::Future: Send,
    S::Error: std::error::Error + Send + Sync + 'static,
    B: Body + Send + 'static,
    B::Data: Send,
    B::Error: std::error::Error + Send + Sync + 'static,
{
    async fn run(mut self, stream: TcpStream, acceptor: Option<TlsAcceptor>) {
        self.connections.open.fetch_add(1, Relaxed);
        let _open = OpenGuard(Arc::clone(&self.connections));
        // A failure here only adds milliseconds of latency.
        let _ = stream.set_nodelay(true);
        let Some(acceptor) = acceptor else {
            return self.serve_http(stream).await;
        };

        let deadline = Instant::now() + self.timeouts.handshake;
        let acceptor = match self.tls_fault(&stream, deadline).await {
            None => acceptor,
            Some(TlsFaultAction::Certificate(config)) => config.into(),
            Some(TlsFaultAction::Plain) => return self.serve_http(stream).await,
            Some(TlsFaultAction::Closed) => {
                self.connections.tls_failed.fetch_add(1, Relaxed);
                return hang_up(stream, deadline).await;
            }
        };

        let handshake = timeout_at(deadline, acceptor.accept(stream));
        let result = tokio::select! {
            biased;
            result = handshake => result,
            _ = self.phase.changed() => return,
        };
        let stream = match result {
            Ok(Ok(stream)) => stream,
            Ok(Err(error)) => {
                self.connections.tls_failed.fetch_add(1, Relaxed);
                return tracing::debug!(%error, "a TLS handshake failed");
            }
            Err(_) => {
                self.connections.tls_failed.fetch_add(1, Relaxed);
                return tracing::debug!("a TLS handshake took too long");
            }
        };

        let counter = match stream.get_ref().1.handshake_kind() {
            Some(HandshakeKind::Resumed) => &self.connections.tls_resumed,
            _ => &self.connections.tls_full,
        };
        counter.fetch_add(1, Relaxed);
        self.serve_http(stream).await;
    }

    /// Returns the TLS fault for this connection, if any. A connection that sends nothing, such as
    /// a port probe, triggers no fault.
    async fn tls_fault(&mut self, stream: &TcpStream, deadline: Instant) -> Option<TlsFaultAction> {
        let (faults, peer) = self.tls_faults.as_ref()?;
        let mut first = [0];
        let peeked = timeout_at(deadline, stream.peek(&mut first));
        // Use a clone, so that the handshake also sees the phase change.
        let mut phase = self.phase.clone();
        let peeked = tokio::select! {
            biased;
            peeked = peeked => peeked.ok()?.ok()?,
            _ = phase.changed() => return None,
        };
        (peeked > 0).then(|| faults.trigger(*peer)).flatten()
    }

    async fn serve_http<T>(mut self, stream: T)
    where
        T: AsyncRead + AsyncWrite + Reset + Unpin + Send + 'static,
    {
        let progress = Arc::clone(&self.progress);
        let mut stream = Box::new(MonitoredStream::new(stream, self.timeouts, progress));
        let mut service = self.service;
        let mut shutdown = std::pin::pin!(self.phase.changed());

        // hyper's state and buffers are most of a connection's memory, and an agent is idle nearly
        // all the time. So they exist only from a request's first byte to the end of its response.
        let result = loop {
            let io = TokioIo::new(stream);
            let mut connection = Box::new(self.http.serve_connection(io, service));
            tokio::select! {
                biased;
                ended = run_until_idle(&mut *connection, &self.progress) => {
                    if let Some(result) = ended {
                        break result;
                    }
                }
                _ = shutdown.as_mut() => {
                    // A scripted hang or endless body would block the shutdown.
                    if self.progress.is_scripted() {
                        return;
                    }
                    Pin::new(&mut *connection).graceful_shutdown();
                    break connection.await;
                }
            }

            (stream, service) = {
                // Moving the box here frees it before the wait.
                let connection = connection;
                let parts = connection.into_parts();
                let mut stream = parts.io.into_inner();
                stream.suspend(&parts.read_buf);
                (stream, parts.service)
            };
            tokio::select! {
                biased;
                () = stream.readable() => {}
                _ = shutdown.as_mut() => {
                    // The client may have gone already.
                    let _ = stream.shutdown().await;
                    return;
                }
            }
        };
        if let Err(error) = result
            && !self.progress.is_scripted()
        {
            self.connections.broken.fetch_add(1, Relaxed);
            tracing::debug!(error = %error_chain(&error), "a connection broke");
        }
    }
}
