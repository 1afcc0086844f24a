//! One HTTP/1.1 request on an open stream.
//!
//! hyper's buffers would be most of a connection's memory, and are costly to set up. Each thread
//! therefore has a pool of hyper connections without a stream, and a request borrows one.

use std::cell::RefCell;
use std::future::{Future, poll_fn};
use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http::header::CONTENT_LENGTH;
use http::{HeaderMap, Request, Version};
use http_body_util::Full;
use hyper::body::{Body, Incoming};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use tokio::time::{Instant, timeout_at};

use super::stream::{Stream, StreamSlot};
use super::{RawResponse, TimeoutMode};
use crate::failure::Failure;

/// The size limit of a response head. It leaves room for a proxy's cookies.
const HEAD_BYTES_MAX: usize = 16 * 1024;

/// Bounds the memory that a thread keeps after a burst, at about 30 KiB each.
const POOLED_MAX: usize = 128;

thread_local! {
    #[expect(clippy::vec_box, reason = "a connection is large, and every request moves it")]
    static POOL: RefCell<Vec<Box<ActiveConnection>>> = const { RefCell::new(Vec::new()) };
}

/// A connection in use.
pub(super) struct ActiveConnection {
    sender: http1::SendRequest<Full<Bytes>>,
    http: HttpDriver,
    pub(super) slot: StreamSlot,
    /// After an HTTP/1.0 response, hyper would send its next request as HTTP/1.0.
    is_downgraded: bool,
}

/// The reason that an open connection produced no response.
pub(super) enum ExchangeError {
    /// hyper returned the request without having started to write it.
    Unsent(Box<Request<Bytes>>),
    Hyper(hyper::Error),
    TooLarge,
    TimedOut,
}

impl ActiveConnection {
    /// Sends nothing: hyper's HTTP/1.1 handshake only sets up state.
    pub(super) async fn new(stream: Stream) -> Result<Box<Self>, Failure> {
        let active = match POOL.with_borrow_mut(Vec::pop) {
            Some(pooled) => pooled,
            None => {
                let slot = StreamSlot::default();
                let (sender, http) = http1::Builder::new()
                    .max_buf_size(HEAD_BYTES_MAX)
                    .max_header_size(HEAD_BYTES_MAX)
                    .handshake(TokioIo::new(slot.clone()))
                    .await
                    .map_err(|error| Failure::ConnectOther(io::Error::other(error)))?;
                Box::new(Self {
                    sender,
                    http: HttpDriver(Some(http)),
                    slot,
                    is_downgraded: false,
                })
            }
        };
        active.slot.insert(stream);
        Ok(active)
    }

    /// Returns the stream if it is reusable: both sides have finished this request and neither is
    /// closing.
    pub(super) fn into_reusable_stream(mut self: Box<Self>) -> Option<Stream> {
        let stream = self.slot.take();
        // With an empty slot, hyper fails if it has bytes left to parse or to write, so none can
        // reach another stream.
        self.http.poll(&mut Context::from_waker(Waker::noop()));
        if self.http.0.is_none() || !self.sender.is_ready() {
            return None;
        }
        POOL.with_borrow_mut(|pool| {
            if !self.is_downgraded && pool.len() < POOLED_MAX {
                pool.push(self);
            }
        });
        stream
    }

    pub(super) async fn send(
        &mut self,
        request: Request<Bytes>,
        bytes_max: usize,
    ) -> Result<RawResponse, ExchangeError> {
        let sent = self.sender.try_send_request(request.map(Full::new));
        let response = match self.http.drive(pin!(sent)).await {
            Ok(response) => response,
            Err(mut error) => {
                return Err(match error.take_message() {
                    Some(request) => {
                        let request = request.map(|body| body.into_inner().unwrap_or_default());
                        ExchangeError::Unsent(Box::new(request))
                    }
                    None => ExchangeError::Hyper(error.into_error()),
                });
            }
        };
        let (head, body) = response.into_parts();
        self.is_downgraded = head.version != Version::HTTP_11;
        if declared_length(&head.headers) > bytes_max as u64 {
            return Err(ExchangeError::TooLarge);
        }
        let body = self.body(body, bytes_max).await?;
        Ok(RawResponse {
            status: head.status.as_u16(),
            headers: head.headers,
            body,
        })
    }

    /// Reads the whole body. Most bodies arrive in one chunk, which is returned without copying.
    async fn body(&mut self, mut body: Incoming, bytes_max: usize) -> Result<Bytes, ExchangeError> {
        let mut first = Bytes::new();
        let mut buffer = BytesMut::new();
        while !body.is_end_stream() {
            let mut next = pin!(poll_fn(|context| Pin::new(&mut body).poll_frame(context)));
            // A small body has arrived together with the head.
            let arrived = next.as_mut().poll(&mut Context::from_waker(Waker::noop()));
            let frame = match arrived {
                Poll::Ready(frame) => frame,
                Poll::Pending => self.http.drive(next).await,
            };
            let Some(frame) = frame.transpose().map_err(ExchangeError::Hyper)? else {
                break;
            };
            let Ok(chunk) = frame.into_data() else {
                continue; // trailers
            };
            if first.len().max(buffer.len()) + chunk.len() > bytes_max {
                return Err(ExchangeError::TooLarge);
            }
            if first.is_empty() {
                first = chunk;
                continue;
            }
            if buffer.is_empty() {
                buffer.extend_from_slice(&first);
            }
            buffer.extend_from_slice(&chunk);
        }
        Ok(if buffer.is_empty() {
            first
        } else {
            buffer.freeze()
        })
    }
}

/// `Content-Length`, or 0 if it is absent. The HTTP library has already rejected a non-numeric
/// value.
pub(super) fn declared_length(headers: &HeaderMap) -> u64 {
    headers
        .get(CONTENT_LENGTH)
        .and_then(|value| value.to_str().ok()?.parse().ok())
        .unwrap_or(0)
}

/// hyper's connection future, which makes progress only while polled. It is dropped on completion,
/// which notifies pending requests.
struct HttpDriver(Option<http1::Connection<TokioIo<StreamSlot>, Full<Bytes>>>);

impl HttpDriver {
    /// Awaits `future` while also polling the connection.
    fn drive<F: Future>(&mut self, mut future: Pin<&mut F>) -> impl Future<Output = F::Output> {
        poll_fn(move |context| {
            self.poll(context);
            future.as_mut().poll(context)
        })
    }

    fn poll(&mut self, context: &mut Context<'_>) {
        if let Some(http) = &mut self.0
            && Pin::new(http).poll(context).is_ready()
        {
            self.0 = None;
        }
    }
}

/// A timeout that received bytes can extend.
#[derive(Clone, Copy)]
pub(super) struct RequestTimeout {
    pub(super) mode: TimeoutMode,
    pub(super) deadline: Instant,
    pub(super) limit: Duration,
}

impl RequestTimeout {
    /// Returns `None` on timeout.
    pub(super) async fn run<F: Future>(
        self,
        slot: &StreamSlot,
        mut future: Pin<&mut F>,
    ) -> Option<F::Output> {
        let mut deadline = self.deadline;
        loop {
            if let Ok(output) = timeout_at(deadline, future.as_mut()).await {
                return Some(output);
            }
            let extended_deadline = slot.times().last_in.map(|last| last + self.limit);
            match (self.mode, extended_deadline) {
                (TimeoutMode::Stall, Some(next)) if next > deadline => deadline = next,
                _ => return None,
            }
        }
    }
}
