//! The stream of an HTTP/2 connection, and what the connection's task and the current request both
//! know about it.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Instant;

use crate::transport::stream::{IoTimes, Stream};

#[derive(Default)]
pub(super) struct Activity {
    /// Since the start of the latest request.
    pub(super) times: IoTimes,
    /// `None` until the first request has ended, and during a request.
    pub(super) idle_since: Option<Instant>,
    /// The first error of the stream. `h2` keeps only its text, which would hide a TLS error.
    pub(super) error: Option<io::Error>,
}

/// Clones share the [`Activity`].
#[derive(Clone, Default)]
pub(super) struct SharedActivity(Arc<Mutex<Activity>>);

impl SharedActivity {
    pub(super) fn lock(&self) -> MutexGuard<'_, Activity> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Marks the connection as busy until the result is dropped.
    pub(super) fn begin_request(&self) -> RequestGuard<'_> {
        let mut activity = self.lock();
        activity.times = IoTimes::default();
        activity.idle_since = None;
        RequestGuard(self)
    }

    fn keep_error<T>(&self, polled: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        polled.map_err(|error| {
            let kind = error.kind();
            self.lock().error.get_or_insert(error);
            kind.into()
        })
    }
}

pub(super) struct RequestGuard<'a>(&'a SharedActivity);

impl Drop for RequestGuard<'_> {
    fn drop(&mut self) {
        self.0.lock().idle_since = Some(Instant::now());
    }
}

/// A stream that records its [`Activity`].
pub(super) struct Socket {
    pub(super) stream: Stream,
    pub(super) activity: SharedActivity,
}

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let polled = self.stream.reader().poll_read(context, buffer);
        if buffer.filled().len() > before {
            self.activity.lock().times.last_in = Some(Instant::now());
        }
        self.activity.keep_error(polled)
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[io::IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.activity
            .lock()
            .times
            .first_out
            .get_or_insert_with(Instant::now);
        let polled = self.stream.writer().poll_write_vectored(context, slices);
        self.activity.keep_error(polled)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = self.stream.writer().poll_flush(context);
        self.activity.keep_error(polled)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream.writer().poll_shutdown(context)
    }
}
