//! One agent's HTTP/2 connection, with the settings and the reactions of Go's client.
//!
//! Like Go's read loop, a task drives the connection even while it is idle: it answers PING and
//! SETTINGS, and closes the socket after GOAWAY or the idle timeout.

use std::io;
use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::future::{BoxFuture, Either, select};
use h2::client::{Builder, ResponseFuture, SendRequest};
use h2::{Ping, PingPong, Reason, RecvStream};
use http::header::{CONNECTION, CONTENT_LENGTH, HOST, TE, TRANSFER_ENCODING, UPGRADE};
use http::uri::Scheme;
use http::{HeaderName, Method, Request, Uri, Version};
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::error::{ResponseError, Unprocessed};
use super::socket::{SharedActivity, Socket};
use super::{IDLE_TIMEOUT, Session, SessionState, StreamError, StreamLimits};
use crate::failure::Failure;
use crate::transport::active::declared_length;
use crate::transport::stream::{IoTimes, Stream};
use crate::transport::{RawResponse, TimeoutMode};

/// The SETTINGS that Go sends, besides `ENABLE_PUSH = 0`.
const STREAM_WINDOW: u32 = 4 << 20;
const FRAME_BYTES_MAX: u32 = 1 << 20;
const HEADER_LIST_BYTES_MAX: u32 = 10 << 20;

/// The protocol's initial window, plus Go's first WINDOW_UPDATE.
const CONNECTION_WINDOW: u32 = 65_535 + (1 << 30);

/// The limits on open streams that Go assumes before the server's SETTINGS, and if those have none.
const STREAMS_BEFORE_SETTINGS: usize = 100;
const STREAMS_WITHOUT_LIMIT: usize = 1_000;

/// The headers that HTTP/2 forbids.
const CONNECTION_HEADERS: [HeaderName; 6] = [
    CONNECTION,
    TE,
    TRANSFER_ENCODING,
    UPGRADE,
    HeaderName::from_static("keep-alive"),
    HeaderName::from_static("proxy-connection"),
];

struct Http2Session {
    sender: SendRequest<Bytes>,
    pings: Option<PingPong>,
    activity: SharedActivity,
    task: AbortHandle,
    /// The streams that were reset while the server was silent. As in Go, they count as open until
    /// it answers a PING, so that a dead connection is replaced at last.
    unconfirmed_resets: usize,
    /// Go does not reuse a connection on which the server reset a stream with PROTOCOL_ERROR.
    is_distrusted: bool,
}

/// Sends the connection preface. Like Go, it does not wait for the server's SETTINGS.
pub(super) async fn start(stream: Stream) -> Result<Box<dyn Session>, Failure> {
    let activity = SharedActivity::default();
    let socket = Socket {
        stream,
        activity: activity.clone(),
    };
    let handshake = Builder::new()
        .enable_push(false)
        .initial_window_size(STREAM_WINDOW)
        .max_frame_size(FRAME_BYTES_MAX)
        .max_header_list_size(HEADER_LIST_BYTES_MAX)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .initial_max_send_streams(STREAMS_BEFORE_SETTINGS)
        .handshake(socket);
    let Ok((sender, mut connection)) = handshake.await else {
        return Err(Failure::from_io(take_error(&activity), false));
    };
    let pings = connection.ping_pong();
    // Boxed, because the task's future would otherwise reserve its size twice.
    let task = tokio::spawn(drive(Box::new(connection), activity.clone()));
    Ok(Box::new(Http2Session {
        sender,
        pings,
        activity,
        task: task.abort_handle(),
        unconfirmed_resets: 0,
        is_distrusted: false,
    }))
}

/// Runs the connection until it ends or has been idle for too long. Its streams report any error.
async fn drive(mut connection: Box<h2::client::Connection<Socket>>, activity: SharedActivity) {
    loop {
        let now = Instant::now();
        let expires_at = activity.lock().idle_since.unwrap_or(now) + IDLE_TIMEOUT;
        if expires_at <= now {
            return;
        }
        if let Either::Left(_) = select(&mut connection, pin!(sleep_until(expires_at))).await {
            return;
        }
    }
}

impl Drop for Http2Session {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Session for Http2Session {
    fn idle_time(&self) -> Duration {
        let idle_since = self.activity.lock().idle_since;
        idle_since.map_or(Duration::ZERO, |it| it.elapsed())
    }

    fn state(&mut self) -> SessionState {
        let context = &mut Context::from_waker(Waker::noop());
        match self.sender.poll_ready(context) {
            Poll::Ready(Ok(())) => {}
            Poll::Ready(Err(error)) if is_server_go_away(&error) => return SessionState::GoingAway,
            Poll::Ready(Err(_)) | Poll::Pending => return SessionState::Unusable,
        }
        if self.unconfirmed_resets > 0
            && let Some(pings) = &mut self.pings
            && pings.poll_pong(context).is_ready()
        {
            self.unconfirmed_resets = 0;
        }
        let streams_max = self.sender.current_max_send_streams();
        let is_full = self.unconfirmed_resets >= streams_max.min(STREAMS_WITHOUT_LIMIT);
        if is_full || self.is_distrusted || self.idle_time() >= IDLE_TIMEOUT {
            SessionState::Unusable
        } else {
            SessionState::Usable
        }
    }

    fn send<'a>(
        &'a mut self,
        request: &'a Request<Bytes>,
        limits: StreamLimits,
    ) -> BoxFuture<'a, (Result<RawResponse, StreamError>, IoTimes)> {
        Box::pin(async move {
            let activity = self.activity.clone();
            let _busy = activity.begin_request();
            let result = self.exchange(request, limits).await;
            let times = activity.lock().times;
            (result, times)
        })
    }
}

/// Why a response was not read to its end.
enum ReadError {
    /// No part of the response had arrived.
    BeforeHead(h2::Error),
    InBody(h2::Error),
    TooLarge,
    TimedOut,
}

impl Http2Session {
    async fn exchange(
        &mut self,
        request: &Request<Bytes>,
        limits: StreamLimits,
    ) -> Result<RawResponse, StreamError> {
        let body = request.body();
        let (response, mut stream) = match self
            .sender
            .send_request(head_of(request)?, body.is_empty())
        {
            Ok(opened) => opened,
            Err(error) if is_server_go_away(&error) && error.reason() == Some(Reason::NO_ERROR) => {
                return Err(StreamError::Unprocessed(Unprocessed::GoAway));
            }
            Err(error) => return Err(StreamError::Unsent(self.classify(&error, limits))),
        };
        if !body.is_empty() {
            // This fails only if the stream has already ended, and then the response has the cause.
            let _ = stream.send_data(body.clone(), true);
        }
        let is_first = stream.stream_id().as_u32() == 1;
        match read_response(response, limits).await {
            Ok(response) => Ok(response),
            Err(ReadError::BeforeHead(error)) => Err(self.rule_on(&error, is_first, limits)),
            Err(ReadError::InBody(error)) => {
                // The server had begun to respond, even if all of it arrived with the close.
                let limits = StreamLimits {
                    may_be_stale: false,
                    ..limits
                };
                Err(StreamError::Failed(self.classify(&error, limits)))
            }
            Err(ReadError::TooLarge) => {
                stream.send_reset(Reason::CANCEL);
                Err(StreamError::Failed(Failure::AnswerTooLarge))
            }
            Err(ReadError::TimedOut) => {
                stream.send_reset(Reason::CANCEL);
                self.ping_if_silent();
                Err(StreamError::Failed(Failure::TimedOutAnswer))
            }
        }
    }

    /// Decides whether a request without any response may have been processed.
    fn rule_on(&mut self, error: &h2::Error, is_first: bool, limits: StreamLimits) -> StreamError {
        // `h2` reports the server's GOAWAY only to the streams above its last stream ID. Go does
        // not repeat the first request of a connection after an error, because the next connection
        // would fare no better.
        if is_server_go_away(error) && (!is_first || error.reason() == Some(Reason::NO_ERROR)) {
            return StreamError::Unprocessed(Unprocessed::GoAway);
        }
        if error.is_reset() && error.is_remote() && error.reason() == Some(Reason::REFUSED_STREAM) {
            return StreamError::Unprocessed(Unprocessed::RefusedStream);
        }
        let failure = self.classify(error, limits);
        if self.activity.lock().times.first_out.is_none() {
            StreamError::Unsent(failure)
        } else {
            StreamError::Failed(failure)
        }
    }

    fn classify(&mut self, error: &h2::Error, limits: StreamLimits) -> Failure {
        let Some(reason) = error.reason() else {
            return self.classify_close(error, limits);
        };
        if is_server_go_away(error) {
            ResponseError::ConnectionRejected(reason).into()
        } else if error.is_remote() {
            self.is_distrusted |= reason == Reason::PROTOCOL_ERROR;
            ResponseError::StreamReset(reason).into()
        } else {
            ResponseError::InvalidHttp2(reason).into()
        }
    }

    /// Classifies an error without an HTTP/2 error code.
    fn classify_close(&mut self, error: &h2::Error, limits: StreamLimits) -> Failure {
        if !error.is_io() {
            return unsendable(error);
        }
        let context = &mut Context::from_waker(Waker::noop());
        if let Poll::Ready(Err(cause)) = self.sender.poll_ready(context)
            && let Some(reason) = cause.reason().filter(|_| is_server_go_away(&cause))
        {
            return ResponseError::ClosedAfterGoAway(reason).into();
        }
        let is_silent = self.activity.lock().times.last_in.is_none();
        Failure::from_io(take_error(&self.activity), limits.may_be_stale && is_silent)
    }

    /// After a timeout, asks a server that has sent nothing since the request whether it is still
    /// there.
    fn ping_if_silent(&mut self) {
        if self.activity.lock().times.last_in.is_some() {
            return;
        }
        if self.unconfirmed_resets == 0
            && let Some(pings) = &mut self.pings
        {
            // This fails only on a closed connection, which the next request replaces.
            let _ = pings.send_ping(Ping::opaque());
        }
        self.unconfirmed_resets += 1;
    }
}

fn is_server_go_away(error: &h2::Error) -> bool {
    error.is_go_away() && error.is_remote()
}

/// The error that ended the stream. A regular close has none.
fn take_error(activity: &SharedActivity) -> io::Error {
    let error = activity.lock().error.take();
    error.unwrap_or_else(|| io::ErrorKind::UnexpectedEof.into())
}

fn unsendable(error: &dyn std::fmt::Display) -> Failure {
    let message = format!("the request cannot be sent over HTTP/2: {error}");
    Failure::ConnectOther(io::Error::other(message))
}

/// Converts the head of an HTTP/1.1 request: `Host` becomes the authority.
fn head_of(request: &Request<Bytes>) -> Result<Request<()>, StreamError> {
    let invalid = |error: &dyn std::fmt::Display| StreamError::Failed(unsendable(error));
    let mut headers = request.headers().clone();
    let host = headers.remove(HOST);
    let host = host.as_ref().map_or(&[][..], |it| it.as_bytes());
    let mut parts = request.uri().clone().into_parts();
    parts.scheme = Some(Scheme::HTTPS);
    parts.authority = Some(
        host.try_into()
            .map_err(|_| invalid(&"invalid Host header"))?,
    );
    for name in CONNECTION_HEADERS {
        headers.remove(name);
    }
    if !request.body().is_empty() || request.method() == Method::POST {
        headers.insert(CONTENT_LENGTH, request.body().len().into());
    }
    let mut head = Request::new(());
    *head.method_mut() = request.method().clone();
    *head.uri_mut() = Uri::from_parts(parts).map_err(|error| invalid(&error))?;
    *head.version_mut() = Version::HTTP_2;
    *head.headers_mut() = headers;
    Ok(head)
}

async fn read_response(
    response: ResponseFuture,
    limits: StreamLimits,
) -> Result<RawResponse, ReadError> {
    let response = timeout_at(limits.timeout.deadline, response).await;
    let response = response.map_err(|_| ReadError::TimedOut)?;
    let (head, body) = response.map_err(ReadError::BeforeHead)?.into_parts();
    // A 304 may state the length of a body that it does not have.
    if !body.is_end_stream() && declared_length(&head.headers) > limits.response_bytes_max as u64 {
        return Err(ReadError::TooLarge);
    }
    Ok(RawResponse {
        status: head.status.as_u16(),
        headers: head.headers,
        body: read_body(body, limits).await?,
    })
}

/// Copies the body, because a part of the connection's read buffer would keep `h2` from reusing
/// that buffer.
async fn read_body(mut body: RecvStream, limits: StreamLimits) -> Result<Bytes, ReadError> {
    let timeout = limits.timeout;
    let mut buffer = BytesMut::new();
    loop {
        // Only this stream's progress extends the deadline, and a PING does not.
        let deadline = match timeout.mode {
            TimeoutMode::Whole => timeout.deadline,
            TimeoutMode::Stall => Instant::now() + timeout.limit,
        };
        let next = timeout_at(deadline, body.data()).await;
        let Some(chunk) = next.map_err(|_| ReadError::TimedOut)? else {
            return Ok(buffer.freeze());
        };
        let chunk = chunk.map_err(ReadError::InBody)?;
        if buffer.len() + chunk.len() > limits.response_bytes_max {
            return Err(ReadError::TooLarge);
        }
        buffer.extend_from_slice(&chunk);
        // This fails only if the stream has ended, and then the next read has the cause.
        let _ = body.flow_control().release_capacity(chunk.len());
    }
}
