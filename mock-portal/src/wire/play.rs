//! Does to an answer what its [`Script`] says: sends it piece by piece, waits, ends the connection.

use std::future::Future as _;
use std::io;
use std::mem::take;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf as _, Bytes};
use portal_core::FAULT_POLL_INTERVAL;
use portal_core::fault::script::{End, Script, Step, Steps};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Instant, Sleep, sleep_until};
use tokio_rustls::server::TlsStream;

/// A TCP connection, or TLS over one, that can end in a reset.
pub trait Reset {
    /// Makes its end a reset (RST) in place of a farewell.
    ///
    /// # Errors
    /// When the system refuses it.
    fn reset_at_end(&self) -> io::Result<()>;
}

impl Reset for TcpStream {
    fn reset_at_end(&self) -> io::Result<()> {
        self.set_zero_linger()
    }
}

impl Reset for TlsStream<TcpStream> {
    fn reset_at_end(&self) -> io::Result<()> {
        self.get_ref().0.set_zero_linger()
    }
}

/// An answer in the hands of its script.
#[derive(Debug)]
pub(super) struct Play {
    script: Script,
    /// What hyper has written and nobody has sent.
    written: Vec<u8>,
    /// None until the answer is whole.
    steps: Option<Steps>,
    now: Now,
    /// How long a silence lasts whose peer stays.
    silence: Duration,
}

#[derive(Debug)]
enum Now {
    Sends(Bytes),
    Waits(Pause),
    Hangs(Pause),
}

/// A wait that ends early once the script is over.
#[derive(Debug)]
struct Pause {
    until: Instant,
    look: Pin<Box<Sleep>>,
}

impl Pause {
    fn new(span: Duration) -> Self {
        let until = Instant::now() + span;
        let look = Box::pin(sleep_until(until.min(Instant::now() + FAULT_POLL_INTERVAL)));
        Self { until, look }
    }

    fn poll(&mut self, script: &Script, context: &mut Context<'_>) -> Poll<()> {
        loop {
            ready!(self.look.as_mut().poll(context));
            let now = Instant::now();
            if now >= self.until || script.is_cancelled() {
                return Poll::Ready(());
            }
            let next = self.until.min(now + FAULT_POLL_INTERVAL);
            self.look.as_mut().reset(next);
        }
    }
}

impl Play {
    pub(super) fn new(script: Script, silence: Duration) -> Self {
        Self {
            script,
            written: Vec::new(),
            steps: None,
            now: Now::Sends(Bytes::new()),
            silence,
        }
    }

    /// Takes what hyper writes. A flush tells that it is a whole answer: a body that is there at once is written with its
    /// head.
    pub(super) fn take(&mut self, bytes: &[u8]) {
        self.written.extend_from_slice(bytes);
    }

    /// Goes on. Ready when the script is over: the connection goes on as any other, or is to be dropped for an error.
    pub(super) fn poll<T: AsyncRead + AsyncWrite + Reset + Unpin>(
        &mut self,
        stream: &mut T,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        let steps = self
            .steps
            .get_or_insert_with(|| self.script.steps(take(&mut self.written)));
        loop {
            match &mut self.now {
                Now::Sends(piece) => {
                    while piece.has_remaining() {
                        match ready!(Pin::new(&mut *stream).poll_write(context, piece))? {
                            0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                            sent => piece.advance(sent),
                        }
                    }
                    ready!(Pin::new(&mut *stream).poll_flush(context))?;
                }
                Now::Waits(pause) => ready!(pause.poll(&self.script, context)),
                Now::Hangs(pause) => {
                    if poll_gone(stream, context).is_pending() {
                        ready!(pause.poll(&self.script, context));
                    }
                    return Poll::Ready(Err(ended()));
                }
            }
            let is_over = self.script.is_cancelled();
            if is_over && steps.is_endless() {
                return Poll::Ready(Err(ended()));
            }
            self.now = match steps.next() {
                // The rest comes at once.
                Some(Step::Wait(_)) if is_over => continue,
                Some(Step::Send(piece)) => Now::Sends(piece.into()),
                Some(Step::Wait(span)) => Now::Waits(Pause::new(span)),
                Some(Step::End(End::Hang)) => Now::Hangs(Pause::new(self.silence)),
                Some(Step::End(End::Close)) => return Poll::Ready(Err(ended())),
                Some(Step::End(End::Reset)) => {
                    stream.reset_at_end()?;
                    return Poll::Ready(Err(ended()));
                }
                None if self.written.is_empty() => return Poll::Ready(Ok(())),
                // The answer to a request that the peer has sent ahead.
                None => Now::Sends(take(&mut self.written).into()),
            };
        }
    }
}

/// What hyper is told so that it drops the connection without a farewell.
fn ended() -> io::Error {
    io::Error::other("a fault has ended the connection")
}

/// Whether the peer has gone. Only who reads learns of it, and hyper reads no more when this answer was to be the last.
/// What the peer says in the meantime is lost on a portal that hangs.
fn poll_gone<T: AsyncRead + Unpin>(stream: &mut T, context: &mut Context<'_>) -> Poll<()> {
    let mut bytes = [0; 512];
    loop {
        let mut buffer = ReadBuf::new(&mut bytes);
        let read = ready!(Pin::new(&mut *stream).poll_read(context, &mut buffer));
        if read.is_err() || buffer.filled().is_empty() {
            return Poll::Ready(());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use http::Response;
    use scenario::Fault;
    use scenario::fault::kind::{Cut, ResponsePart, Slow};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};

    use super::super::{Patience, Progress, Watched};
    use super::*;

    const ANSWER: &[u8] = b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n{}";

    impl Reset for DuplexStream {
        fn reset_at_end(&self) -> io::Result<()> {
            Ok(())
        }
    }

    /// Writes the answer as hyper does, and tells what comes of it: how many bytes after how many milliseconds, and when
    /// the connection ended, if it did.
    async fn played(faults: &[Fault]) -> (Vec<(u128, usize)>, Option<u128>) {
        let (mut client, server) = tokio::io::duplex(1024);
        let progress = Arc::new(Progress::default());
        let mut watched = Watched::new(server, Patience::default(), Arc::clone(&progress));
        progress.request_begins();
        let mut response = Response::new(());
        response
            .extensions_mut()
            .insert(Script::of(faults).expect("faults of the wire"));
        progress.request_answered(&mut response);

        let begun = Instant::now();
        let served = async move {
            let (head, body) = ANSWER.split_at(ANSWER.len() - 2);
            watched.write_all(head).await.unwrap();
            watched.write_all(body).await.unwrap();
            match watched.flush().await {
                Ok(()) => Some(watched),
                Err(_) => None,
            }
        };
        let read = async {
            let mut pieces = Vec::new();
            let mut buffer = [0; 1024];
            loop {
                let day = Duration::from_secs(86_400);
                let read = tokio::time::timeout(day, client.read(&mut buffer)).await;
                let after = begun.elapsed().as_millis();
                match read {
                    Err(_) => return (pieces, None),
                    Ok(read) => match read.unwrap() {
                        0 => return (pieces, Some(after)),
                        bytes => pieces.push((after, bytes)),
                    },
                }
            }
        };
        let (_kept, seen) = tokio::join!(served, read);
        seen
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_answer_comes_at_its_pace_and_the_connection_stays() {
        let slow = |part, bytes| {
            let every = Duration::from_millis(250);
            [Fault::Slow(Slow { bytes, every, part })]
        };
        let seen = played(&slow(ResponsePart::All, 15)).await;
        assert_eq!(seen, (vec![(0, 15), (250, 15), (500, 10)], None));
        let seen = played(&slow(ResponsePart::Body, 1)).await;
        assert_eq!(seen, (vec![(0, 38), (250, 1), (500, 1)], None));
    }

    #[tokio::test(start_paused = true)]
    async fn a_silence_lasts_as_long_as_a_connection_may_be_idle() {
        let seen = played(&[Fault::Hang(Cut::Byte(7))]).await;
        assert_eq!(seen, (vec![(0, 7)], Some(90_000)));
        let seen = played(&[Fault::Hang(Cut::After)]).await;
        assert_eq!(seen, (vec![], Some(90_000)));
    }
}
