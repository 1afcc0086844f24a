//! The byte stream of a connection, and the slot through which hyper borrows it for one request.

use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::Instant;
use tokio_rustls::client::TlsStream;

use super::go::HTTP2_ALPN;
use crate::http2;

pub(super) enum Stream {
    Plain(TcpStream),
    Tls(Box<TlsStream<TcpStream>>),
}

impl Stream {
    /// Whether the server has neither closed the stream nor sent anything.
    pub(super) fn is_silent(&mut self) -> bool {
        let context = &mut Context::from_waker(Waker::noop());
        self.reader()
            .poll_read(context, &mut ReadBuf::new(&mut [0]))
            .is_pending()
    }

    pub(super) fn peer(&self) -> Option<IpAddr> {
        let tcp = match self {
            Self::Plain(stream) => stream,
            Self::Tls(stream) => stream.get_ref().0,
        };
        tcp.peer_addr().ok().map(|address| address.ip())
    }

    /// Whether the TLS handshake selected HTTP/2. Like Go, the client never uses HTTP/2 without
    /// TLS.
    pub(super) fn is_http2(&self) -> bool {
        match self {
            Self::Plain(_) => false,
            Self::Tls(stream) => stream.get_ref().1.alpn_protocol() == Some(HTTP2_ALPN),
        }
    }

    pub(super) fn reader(&mut self) -> Pin<&mut dyn AsyncRead> {
        match self {
            Self::Plain(stream) => Pin::new(stream) as _,
            Self::Tls(stream) => Pin::new(&mut **stream) as _,
        }
    }

    pub(super) fn writer(&mut self) -> Pin<&mut dyn AsyncWrite> {
        match self {
            Self::Plain(stream) => Pin::new(stream) as _,
            Self::Tls(stream) => Pin::new(&mut **stream) as _,
        }
    }
}

/// The times of a request's first write and last read.
#[derive(Clone, Copy, Default)]
pub(super) struct IoTimes {
    pub(super) first_out: Option<Instant>,
    pub(super) last_in: Option<Instant>,
}

/// Holds the stream of the current request and records its [`IoTimes`]. Clones share the slot.
///
/// An empty slot has nothing to read, and writing to it fails.
#[derive(Clone, Default)]
pub(super) struct StreamSlot(Arc<Mutex<Contents>>);

#[derive(Default)]
struct Contents {
    stream: Option<Stream>,
    times: IoTimes,
}

impl StreamSlot {
    pub(super) fn insert(&self, stream: Stream) {
        *self.lock() = Contents {
            stream: Some(stream),
            times: IoTimes::default(),
        };
    }

    pub(super) fn take(&self) -> Option<Stream> {
        self.lock().stream.take()
    }

    pub(super) fn times(&self) -> IoTimes {
        self.lock().times
    }

    fn lock(&self) -> MutexGuard<'_, Contents> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl AsyncRead for StreamSlot {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Contents {
            stream: Some(stream),
            times,
        } = &mut *self.lock()
        else {
            return Poll::Pending;
        };
        let before = buffer.filled().len();
        let polled = stream.reader().poll_read(context, buffer);
        if buffer.filled().len() > before && times.last_in.replace(Instant::now()).is_none() {
            http2::check_first_bytes(&buffer.filled()[before..])?;
        }
        polled
    }
}

impl AsyncWrite for StreamSlot {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[io::IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let Contents {
            stream: Some(stream),
            times,
        } = &mut *self.lock()
        else {
            return Poll::Ready(Err(io::ErrorKind::NotConnected.into()));
        };
        times.first_out.get_or_insert_with(Instant::now);
        stream.writer().poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let stream = &mut self.lock().stream;
        stream
            .as_mut()
            .map_or(Poll::Ready(Ok(())), |it| it.writer().poll_flush(context))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let stream = &mut self.lock().stream;
        stream
            .as_mut()
            .map_or(Poll::Ready(Ok(())), |it| it.writer().poll_shutdown(context))
    }
}
