//! One connection below HTTP: how long it may be silent, what hyper does not tell about a request, and the faults of the
//! wire.
//!
//! hyper has one clock for a head that is being read and for a connection that waits for the next request. An agent
//! calls every 30 s and keeps its connection; a head that takes so long is an attack or a fault. So the two are told
//! apart here, by looking at when bytes come.
//!
//! No byte is changed, but for an answer that has a [`Script`] in its extensions: it says what is sent, when, and how the
//! connection ends. All others pay one look at an atomic for it.

mod play;

use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use http::Response;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep_until};

use play::Play;
pub use play::Reset;
pub use portal_core::fault::script::Script;

/// How long a connection may keep the server waiting. After a slow response, the idle time can start late by the shorter of
/// `head` and `idle`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Patience {
    /// For the TLS handshake.
    pub handshake: Duration,
    /// From a head's first byte to its last.
    pub head: Duration,
    /// Between two requests. At least 75 s: more than twice an agent's pace, so that the server is never the one that
    /// closes while a request is on its way.
    pub idle: Duration,
}

impl Default for Patience {
    fn default() -> Self {
        Self {
            handshake: Duration::from_secs(10),
            head: Duration::from_secs(10),
            idle: Duration::from_secs(90),
        }
    }
}

/// What a connection is at; shared by the socket's side and the requests' side of it.
#[derive(Debug, Default)]
pub struct Progress {
    phase: AtomicU8,
    content_length_line: AtomicBool,
    /// Of the answer that hyper writes next.
    script: Mutex<Option<Box<Script>>>,
    peer: Option<IpAddr>,
}

const WAITING: u8 = 0;
const HEAD: u8 = 1;
const BUSY: u8 = 2;
/// An answer is sent as its script has it, or the script has ended the connection.
const SCRIPTED: u8 = 3;

impl Progress {
    /// Of a connection from there.
    pub fn from(peer: Option<IpAddr>) -> Self {
        Self {
            peer,
            ..Self::default()
        }
    }

    /// Who is on the other end.
    pub fn peer(&self) -> Option<IpAddr> {
        self.peer
    }

    /// A request's head is complete. Tells whether a `Content-Length` line came since the last one: hyper takes it out
    /// where `Transfer-Encoding` stands beside it, so this is the only trace of a head that has both.
    ///
    /// A client that sends a second request before it has the first one's answer can be taken for one; agents do not.
    pub fn request_begins(&self) -> bool {
        self.phase.store(BUSY, Relaxed);
        self.content_length_line.swap(false, Relaxed)
    }

    /// The answer is on its way; the next request may be waited for.
    pub fn request_ended(&self) {
        self.phase.store(WAITING, Relaxed);
    }

    /// The same for an answer that may have a [`Script`] in its extensions, which is played then. Its body must be there as
    /// a whole.
    pub fn request_answered<B>(&self, answer: &mut Response<B>) {
        let Some(script) = answer.extensions_mut().remove::<Script>() else {
            return self.request_ended();
        };
        *self.script.lock().unwrap_or_else(PoisonError::into_inner) = Some(Box::new(script));
        self.phase.store(SCRIPTED, Relaxed);
    }

    /// Whether a script has the connection, or has ended it.
    pub(crate) fn is_scripted(&self) -> bool {
        self.phase.load(Relaxed) == SCRIPTED
    }
}

/// A socket, or TLS over one, that watches its own progress.
#[derive(Debug)]
pub struct Watched<T> {
    inner: T,
    progress: Arc<Progress>,
    patience: Patience,
    timer: Pin<Box<Sleep>>,
    /// The phase that `timer` was started for; none if it must be restarted.
    timed: Option<u8>,
    line: LineFinder,
    play: Option<Box<Play>>,
}

impl<T> Watched<T> {
    /// Watches `inner` from now on.
    pub fn new(inner: T, patience: Patience, progress: Arc<Progress>) -> Self {
        Self {
            inner,
            progress,
            patience,
            timer: Box::pin(sleep_until(Instant::now() + patience.idle)),
            timed: Some(WAITING),
            line: LineFinder::default(),
            play: None,
        }
    }

    /// Who gets what is written now, if not the socket.
    fn play(&mut self) -> Option<&mut Play> {
        if self.play.is_none() && self.progress.is_scripted() {
            let mut script = (self.progress.script.lock()).unwrap_or_else(PoisonError::into_inner);
            let silence = self.patience.idle;
            self.play = (script.take()).map(|script| Box::new(Play::new(*script, silence)));
        }
        self.play.as_deref_mut()
    }

    /// Completes when the connection has been idle for too long, or fails when a request's head takes too long.
    fn poll_timeout(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let phase = self.progress.phase.load(Relaxed);
        loop {
            if self.timed.replace(phase) != Some(phase) {
                let limit = match phase {
                    WAITING => self.patience.idle,
                    HEAD => self.patience.head,
                    _ => self.patience.head.min(self.patience.idle),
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
                // A request has no limit here, but its end may not cause another read, so the timer keeps running.
                _ => self.timed = None,
            }
        }
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for Watched<T> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let before = buffer.filled().len();
        let Poll::Ready(()) = Pin::new(&mut this.inner).poll_read(context, buffer)? else {
            return this.poll_timeout(context);
        };
        let came = &buffer.filled()[before..];
        let phase = this.progress.phase.load(Relaxed);
        if !came.is_empty() && phase != HEAD {
            // A whole request can begin and end between two pending reads, which then see the same phase.
            this.timed = None;
            if phase == WAITING {
                this.progress.phase.store(HEAD, Relaxed);
            }
        }
        if this.line.feed(came) {
            this.progress.content_length_line.store(true, Relaxed);
        }
        Poll::Ready(Ok(()))
    }
}

impl<T: AsyncRead + AsyncWrite + Reset + Unpin> AsyncWrite for Watched<T> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if let Some(play) = self.play() {
            play.take(bytes);
            return Poll::Ready(Ok(bytes.len()));
        }
        Pin::new(&mut self.inner).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = &mut *self;
        if let Some(play) = &mut this.play {
            ready!(play.poll(&mut this.inner, context))?;
            this.play = None;
            this.progress.request_ended();
        }
        Pin::new(&mut this.inner).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(context)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if let Some(play) = self.play() {
            slices.iter().for_each(|slice| play.take(slice));
            return Poll::Ready(Ok(slices.iter().map(|slice| slice.len()).sum()));
        }
        Pin::new(&mut self.inner).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }
}

/// Finds a line that begins with `content-length`, however the bytes are cut into reads. A body of JSON never holds
/// one: a raw line break is only ever between its tokens.
#[derive(Debug, Default)]
struct LineFinder {
    /// How much of the needle the last bytes are.
    matched: usize,
}

const NEEDLE: &[u8] = b"\ncontent-length";

impl LineFinder {
    fn feed(&mut self, bytes: &[u8]) -> bool {
        let (mut found, mut at) = (false, 0);
        while at < bytes.len() {
            if self.matched == 0 {
                // The needle's first byte occurs nowhere else in it, so nothing before the next one matters.
                match bytes[at..].iter().position(|byte| *byte == b'\n') {
                    Some(skip) => at += skip,
                    None => return found,
                }
            }
            if bytes[at].to_ascii_lowercase() == NEEDLE[self.matched] {
                self.matched += 1;
                at += 1;
                if self.matched == NEEDLE.len() {
                    (found, self.matched) = (true, 0);
                }
            } else if self.matched == 0 {
                at += 1;
            } else {
                self.matched = 0; // and the same byte again, as a possible first one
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
    fn a_content_length_line_is_found_however_it_is_cut() {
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
    async fn silence_is_judged_by_what_the_connection_is_at() {
        let patience = Patience {
            handshake: Duration::from_secs(1),
            head: Duration::from_secs(10),
            idle: Duration::from_secs(90),
        };
        /// Reads until the watched end gives up, and tells after how many seconds, and how.
        async fn ends(
            mut watched: Watched<tokio::io::DuplexStream>,
        ) -> (u64, Result<usize, io::ErrorKind>) {
            let start = Instant::now();
            let reading = async {
                loop {
                    match watched.read(&mut [0; 64]).await {
                        Ok(0) => return Ok(0),
                        Ok(_) => {}
                        Err(error) => return Err(error.kind()),
                    }
                }
            };
            let day = Duration::from_secs(86_400);
            let ended = tokio::time::timeout(day, reading)
                .await
                .expect("it gives up within a day");
            (start.elapsed().as_secs(), ended)
        }
        let connection = || {
            let (client, server) = tokio::io::duplex(1024);
            let progress = Arc::new(Progress::default());
            (
                client,
                Watched::new(server, patience, Arc::clone(&progress)),
                progress,
            )
        };

        let (_client, watched, _progress) = connection();
        assert_eq!(ends(watched).await, (90, Ok(0)), "idle: closed in peace");

        let (mut client, watched, _progress) = connection();
        client.write_all(b"GET / HTT").await.unwrap();
        let (seconds, ended) = ends(watched).await;
        assert_eq!(ended, Err(io::ErrorKind::TimedOut), "a head that stalls");
        assert!((10..=20).contains(&seconds), "{seconds} s");

        let (client, watched, progress) = connection();
        progress.request_begins();
        let answered = async {
            tokio::time::timeout(Duration::from_secs(3600), std::future::pending::<()>())
                .await
                .unwrap_err();
            progress.request_ended();
            client
        };
        let (_client, (seconds, ended)) = tokio::join!(answered, ends(watched));
        assert_eq!(
            ended,
            Ok(0),
            "a request that takes an hour is not the connection's silence"
        );
        assert!((3690..=3710).contains(&seconds), "{seconds} s");
    }

    #[tokio::test(start_paused = true)]
    async fn timeouts_restart_with_each_request() {
        // Seconds between the two halves of a head, and between requests.
        for (head, pause) in [(0, 30), (0, 89), (9, 1), (9, 0)] {
            let (mut client, server) = tokio::io::duplex(1024);
            let progress = Arc::new(Progress::default());
            let mut watched = Watched::new(server, Patience::default(), Arc::clone(&progress));
            let start = Instant::now();
            let requests = async {
                for _ in 0..20 {
                    for seconds in [pause, head] {
                        sleep_until(Instant::now() + Duration::from_secs(seconds)).await;
                        client.write_all(b"x").await.unwrap();
                    }
                }
            };
            let served = async {
                let mut count = 0;
                while watched.read_exact(&mut [0; 2]).await.is_ok() {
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
