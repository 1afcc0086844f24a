//! The connection layer below HTTP: timeouts, request details that hyper hides, and wire-level
//! faults.
//!
//! hyper uses one timeout both for reading a head and for waiting for the next request. An agent
//! keeps its connection open and sends a request every 30 s, but a head that takes that long is an
//! attack or a fault. This module separates the two timeouts by observing when bytes arrive.
//!
//! Bytes pass through unchanged unless a response has a [`Script`] in its extensions, which defines
//! the bytes to send, their timing and how the connection ends. For all other responses, the
//! overhead is one atomic load.

pub(crate) mod player;

use std::future::poll_fn;
use std::io;
use std::mem::MaybeUninit;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf as _, Bytes};
use http::Response;
use http::header::CONNECTION;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep};

use player::{Reset, ScriptPlayer};
use portal_core::fault::script::Script;

/// The timeouts of a connection. After a slow response, the idle timeout can start late by the
/// shorter of `head` and `idle`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ConnectionTimeouts {
    /// For the TLS handshake.
    pub handshake: Duration,
    /// From the first byte of a request head to the last.
    pub head: Duration,
    /// Between two requests. Use at least 75 s, more than twice an agent's sync interval, so that
    /// the server never closes a connection while a request is in flight.
    pub idle: Duration,
}

impl Default for ConnectionTimeouts {
    fn default() -> Self {
        Self {
            handshake: Duration::from_secs(10),
            head: Duration::from_secs(10),
            idle: Duration::from_secs(90),
        }
    }
}

/// The state of a connection, shared between its stream and its request handler.
#[derive(Debug, Default)]
pub struct Progress {
    phase: AtomicU8,
    content_length_line: AtomicBool,
    /// Whether hyper has been given the whole of the last response, and nothing reads its request.
    may_suspend: AtomicBool,
    /// Whether everything that hyper has written has been sent.
    is_flushed: AtomicBool,
    responses: AtomicU32,
    /// The script for the response that hyper writes next.
    script: Mutex<Option<Box<Script>>>,
    peer: Option<SocketAddr>,
}

/// The connection is idle between requests.
const WAITING: u8 = 0;
/// A part of a request head has arrived.
const HEAD: u8 = 1;
/// The head is complete, and the handler has not responded yet.
const BUSY: u8 = 2;
/// A script is sending the response or has ended the connection.
const SCRIPTED: u8 = 3;

impl Progress {
    /// Creates the state for a connection from `peer`.
    pub fn from(peer: Option<SocketAddr>) -> Self {
        Self {
            peer,
            ..Self::default()
        }
    }

    pub fn peer(&self) -> Option<SocketAddr> {
        self.peer
    }

    /// Marks a request head as complete. Returns whether a `Content-Length` line has arrived since
    /// the previous head. hyper removes that header if `Transfer-Encoding` is also present, so this
    /// is the only way to detect a head with both.
    ///
    /// Pipelined requests can cause a false positive, but agents do not pipeline.
    pub fn request_begins(&self) -> bool {
        self.phase.store(BUSY, Relaxed);
        self.may_suspend.store(false, Relaxed);
        self.content_length_line.swap(false, Relaxed)
    }

    /// Marks the response as handed over, so that the connection is idle again.
    pub fn request_ended(&self) {
        self.phase.store(WAITING, Relaxed);
    }

    /// Like [`Self::request_ended`], but plays the [`Script`] in the response's extensions, if any.
    /// The response body must not be streamed. If another task still reads the request's body, the
    /// response must have `Connection: close`.
    pub fn response_sent<B>(&self, response: &mut Response<B>) {
        let Some(script) = response.extensions_mut().remove::<Script>() else {
            let closes = response.headers().contains_key(CONNECTION);
            self.may_suspend.store(!closes, Relaxed);
            self.responses.fetch_add(1, Relaxed);
            return self.request_ended();
        };
        *self.script.lock().unwrap_or_else(PoisonError::into_inner) = Some(Box::new(script));
        self.phase.store(SCRIPTED, Relaxed);
    }

    /// Returns whether a script controls the connection or has ended it.
    pub(crate) fn is_scripted(&self) -> bool {
        self.phase.load(Relaxed) == SCRIPTED
    }

    /// Returns whether the last response has been sent completely, and no byte has arrived since.
    pub(crate) fn is_idle(&self) -> bool {
        self.phase.load(Relaxed) == WAITING
            && self.may_suspend.load(Relaxed)
            && self.is_flushed.load(Relaxed)
    }

    /// The number of responses without a script so far. It wraps around.
    pub(crate) fn responses(&self) -> u32 {
        self.responses.load(Relaxed)
    }
}

/// Enough for a whole sync, so that it needs no second read.
const FIRST_READ_BYTES: usize = 8 * 1024;

/// A TCP or TLS stream that enforces timeouts and plays fault scripts.
#[derive(Debug)]
pub(crate) struct MonitoredStream<T> {
    inner: T,
    progress: Arc<Progress>,
    timeouts: ConnectionTimeouts,
    timer: Pin<Box<Sleep>>,
    /// The phase that `timer` was started for; none if it must be restarted.
    timer_phase: Option<u8>,
    line: LineFinder,
    /// Bytes that have arrived while hyper was not running.
    unread: Bytes,
    /// Whether the end of the stream has been hidden from hyper once.
    end_deferred: bool,
    player: Option<Box<ScriptPlayer>>,
}

impl<T> MonitoredStream<T> {
    pub(crate) fn new(inner: T, timeouts: ConnectionTimeouts, progress: Arc<Progress>) -> Self {
        Self {
            inner,
            progress,
            timeouts,
            timer: Box::pin(sleep(timeouts.idle)),
            timer_phase: Some(WAITING),
            line: LineFinder::default(),
            unread: Bytes::new(),
            end_deferred: false,
            player: None,
        }
    }

    /// Returns the script player that intercepts writes, if a script is active.
    fn player(&mut self) -> Option<&mut ScriptPlayer> {
        if self.player.is_none() && self.progress.is_scripted() {
            let mut script = self
                .progress
                .script
                .lock()
                .unwrap_or_else(PoisonError::into_inner);
            let hang_timeout = self.timeouts.idle;
            self.player = script
                .take()
                .map(|script| Box::new(ScriptPlayer::new(*script, hang_timeout)));
        }
        self.player.as_deref_mut()
    }

    /// Completes when the connection has been idle for too long, or fails when a request's head
    /// takes too long.
    fn poll_timeout(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let phase = self.progress.phase.load(Relaxed);
        loop {
            if self.timer_phase.replace(phase) != Some(phase) {
                let limit = match phase {
                    WAITING => self.timeouts.idle,
                    HEAD => self.timeouts.head,
                    _ => self.timeouts.head.min(self.timeouts.idle),
                };
                self.timer.as_mut().reset(Instant::now() + limit);
            }
            ready!(self.timer.as_mut().poll(context));
            match phase {
                // The end of the stream makes hyper close without an error.
                WAITING => return Poll::Ready(Ok(())),
                HEAD => {
                    return Poll::Ready(Err(io::Error::new(
                        io::ErrorKind::TimedOut,
                        "timed out reading the request headers",
                    )));
                }
                // A request has no limit here, but its end may not cause another read, so the timer
                // keeps running.
                _ => self.timer_phase = None,
            }
        }
    }
}

impl<T: AsyncRead + Unpin> MonitoredStream<T> {
    /// Takes back the bytes that hyper has read but not parsed when it is suspended.
    pub(crate) fn suspend(&mut self, unparsed: &[u8]) {
        self.progress.may_suspend.store(false, Relaxed);
        self.unread = [unparsed, &self.unread].concat().into();
    }

    /// Waits until a read has something to report. It holds no buffer meanwhile.
    pub(crate) async fn readable(&mut self) {
        if !self.unread.is_empty() {
            return;
        }
        poll_fn(|context| {
            let mut bytes = [MaybeUninit::uninit(); FIRST_READ_BYTES];
            let mut buffer = ReadBuf::uninit(&mut bytes);
            // After an error or a timeout, the next read reports the end of the stream.
            let _ = ready!(Pin::new(&mut *self).poll_read(context, &mut buffer));
            self.unread = Bytes::copy_from_slice(buffer.filled());
            Poll::Ready(())
        })
        .await;
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for MonitoredStream<T> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if !this.unread.is_empty() {
            let length = this.unread.len().min(buffer.remaining());
            buffer.put_slice(&this.unread[..length]);
            this.unread.advance(length);
            return Poll::Ready(Ok(()));
        }

        let before = buffer.filled().len();
        let Poll::Ready(result) = Pin::new(&mut this.inner).poll_read(context, buffer) else {
            return this.poll_timeout(context);
        };
        let received = &buffer.filled()[before..];
        let phase = this.progress.phase.load(Relaxed);
        // If the client closes right after its request, hyper drops the handler without showing it
        // that request. Let the handler run once; the next read reports the end again.
        if received.is_empty() && phase == BUSY && !this.end_deferred {
            this.end_deferred = true;
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        result?;
        if !received.is_empty() && phase != HEAD {
            // A whole request can begin and end between two pending reads, which then see the same
            // phase.
            this.timer_phase = None;
            if phase == WAITING {
                this.progress.phase.store(HEAD, Relaxed);
            }
        }
        if this.line.feed(received) {
            this.progress.content_length_line.store(true, Relaxed);
        }
        Poll::Ready(Ok(()))
    }
}

impl<T: AsyncRead + AsyncWrite + Reset + Unpin> AsyncWrite for MonitoredStream<T> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.progress.is_flushed.store(false, Relaxed);
        if let Some(player) = self.player() {
            player.buffer(bytes);
            return Poll::Ready(Ok(bytes.len()));
        }
        Pin::new(&mut self.inner).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = &mut *self;
        if let Some(player) = &mut this.player {
            ready!(player.poll(&mut this.inner, context))?;
            this.player = None;
            this.progress.request_ended();
        }
        ready!(Pin::new(&mut this.inner).poll_flush(context))?;
        this.progress.is_flushed.store(true, Relaxed);
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(context)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.progress.is_flushed.store(false, Relaxed);
        if let Some(player) = self.player() {
            slices.iter().for_each(|slice| player.buffer(slice));
            return Poll::Ready(Ok(slices.iter().map(|slice| slice.len()).sum()));
        }
        Pin::new(&mut self.inner).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }
}

/// Finds a line that starts with `content-length`, even across reads. A JSON body never contains
/// one, because raw line breaks occur only between tokens.
#[derive(Debug, Default)]
struct LineFinder {
    /// The length of the needle's prefix that the latest bytes match.
    matched: usize,
}

const NEEDLE: &[u8] = b"\ncontent-length";

impl LineFinder {
    fn feed(&mut self, bytes: &[u8]) -> bool {
        let mut found = false;
        let mut index = 0;
        while index < bytes.len() {
            if self.matched == 0 {
                // The needle's first byte occurs only once in it, so it is safe to skip to the next
                // newline.
                match memchr::memchr(b'\n', &bytes[index..]) {
                    Some(skip) => index += skip,
                    None => return found,
                }
            }
            if bytes[index].to_ascii_lowercase() == NEEDLE[self.matched] {
                self.matched += 1;
                index += 1;
                if self.matched == NEEDLE.len() {
                    found = true;
                    self.matched = 0;
                }
            } else if self.matched == 0 {
                index += 1;
            } else {
                self.matched = 0; // retry the same byte as the start of a match
            }
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[test]
    fn finds_content_length_across_reads() {
        let rows: &[(&str, bool)] = &[
            ("POST / HTTP/1.1\r\nContent-Length: 1\r\n\r\n", true),
            ("POST / HTTP/1.1\r\nCONTENT-LENGTH:1\r\n", true),
            ("a\n\ncontent-length", true),
            ("a\ncontent-\ncontent-length", true),
            ("POST / HTTP/1.1\r\nX-Content-Length: 1\r\n", false),
            ("{\"content-length\": 1}", false),
            ("\ncontent-lengt", false),
        ];
        for (text, found) in rows {
            for cut in 0..=text.len() {
                let mut line = LineFinder::default();
                let (head, tail) = text.as_bytes().split_at(cut);
                assert_eq!(
                    line.feed(head) | line.feed(tail),
                    *found,
                    "{text:?} cut at {cut}"
                );
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn timeout_depends_on_connection_phase() {
        let timeouts = ConnectionTimeouts {
            handshake: Duration::from_secs(1),
            head: Duration::from_secs(10),
            idle: Duration::from_secs(90),
        };
        /// Reads until the stream ends. Returns the elapsed seconds and the result.
        async fn read_until_closed(
            mut stream: MonitoredStream<tokio::io::DuplexStream>,
        ) -> (u64, Result<usize, io::ErrorKind>) {
            let start = Instant::now();
            let reading = async {
                loop {
                    match stream.read(&mut [0; 64]).await {
                        Ok(0) => return Ok(0),
                        Ok(_) => {}
                        Err(error) => return Err(error.kind()),
                    }
                }
            };
            let day = Duration::from_secs(86_400);
            let result = tokio::time::timeout(day, reading)
                .await
                .expect("the stream ends within a day");
            (start.elapsed().as_secs(), result)
        }
        let connection = || {
            let (client, server) = tokio::io::duplex(1024);
            let progress = Arc::new(Progress::default());
            (
                client,
                MonitoredStream::new(server, timeouts, Arc::clone(&progress)),
                progress,
            )
        };

        let (_client, stream, _progress) = connection();
        assert_eq!(
            read_until_closed(stream).await,
            (90, Ok(0)),
            "an idle connection closes without an error"
        );

        let (mut client, stream, _progress) = connection();
        client.write_all(b"GET / HTT").await.unwrap();
        let (seconds, result) = read_until_closed(stream).await;
        assert_eq!(
            result,
            Err(io::ErrorKind::TimedOut),
            "a stalled head times out"
        );
        assert!((10..=20).contains(&seconds), "{seconds} s");

        let (client, stream, progress) = connection();
        progress.request_begins();
        let slow_request = async {
            tokio::time::timeout(Duration::from_secs(3600), std::future::pending::<()>())
                .await
                .unwrap_err();
            progress.request_ended();
            client
        };
        let (_client, (seconds, result)) = tokio::join!(slow_request, read_until_closed(stream));
        assert_eq!(result, Ok(0), "a slow request does not count as idle time");
        assert!((3690..=3710).contains(&seconds), "{seconds} s");
    }

    #[tokio::test(start_paused = true)]
    async fn timeouts_restart_with_each_request() {
        // Seconds between the two halves of a head, and between requests.
        for (head, pause) in [(0, 30), (0, 89), (9, 1), (9, 0)] {
            let (mut client, server) = tokio::io::duplex(1024);
            let progress = Arc::new(Progress::default());
            let mut stream =
                MonitoredStream::new(server, ConnectionTimeouts::default(), Arc::clone(&progress));
            let start = Instant::now();
            let requests = async {
                for _ in 0..20 {
                    for seconds in [pause, head] {
                        sleep(Duration::from_secs(seconds)).await;
                        client.write_all(b"x").await.unwrap();
                    }
                }
            };
            let served = async {
                let mut count = 0;
                while stream.read_exact(&mut [0; 2]).await.is_ok() {
                    progress.request_begins();
                    progress.request_ended();
                    count += 1;
                }
                count
            };
            let ((), served) = tokio::join!(requests, served);
            assert_eq!(served, 20, "head {head} s, pause {pause} s");
            assert_eq!(start.elapsed().as_secs(), 20 * (head + pause) + 90);
        }
    }
}
