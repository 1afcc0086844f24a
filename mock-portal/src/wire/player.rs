//! Plays a fault [`Script`] on a response: sends it in pieces, pauses and ends the connection.

use std::future::Future as _;
use std::io;
use std::mem::take;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf as _, Bytes};
use portal_core::fault::FAULT_POLL_INTERVAL;
use portal_core::fault::script::{End, Script, Step, Steps};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Instant, Sleep, sleep_until};
use tokio_rustls::server::TlsStream;

/// A TCP or TLS stream that can be closed with a reset.
pub(crate) trait Reset {
    /// Makes closing the stream send RST instead of FIN.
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

/// Sends one response according to its script.
#[derive(Debug)]
pub(super) struct ScriptPlayer {
    script: Script,
    /// Bytes that hyper has written but that have not been sent.
    written: Vec<u8>,
    /// `None` until the response is complete.
    steps: Option<Steps>,
    state: PlayerState,
    /// How long a hang lasts if the peer does not disconnect.
    hang_timeout: Duration,
}

#[derive(Debug)]
enum PlayerState {
    Sending(Bytes),
    Waiting(Pause),
    Hanging(Pause),
}

/// A wait that ends early once the script is over.
#[derive(Debug)]
struct Pause {
    until: Instant,
    timer: Pin<Box<Sleep>>,
}

impl Pause {
    fn new(duration: Duration) -> Self {
        let until = Instant::now() + duration;
        let timer = Box::pin(sleep_until(until.min(Instant::now() + FAULT_POLL_INTERVAL)));
        Self { until, timer }
    }

    fn poll(&mut self, script: &Script, context: &mut Context<'_>) -> Poll<()> {
        loop {
            ready!(self.timer.as_mut().poll(context));
            let now = Instant::now();
            if now >= self.until || script.is_cancelled() {
                return Poll::Ready(());
            }
            let next = self.until.min(now + FAULT_POLL_INTERVAL);
            self.timer.as_mut().reset(next);
        }
    }
}

impl ScriptPlayer {
    pub(super) fn new(script: Script, hang_timeout: Duration) -> Self {
        Self {
            script,
            written: Vec::new(),
            steps: None,
            state: PlayerState::Sending(Bytes::new()),
            hang_timeout,
        }
    }

    /// Buffers the bytes that hyper writes. The next flush marks the response as complete, because
    /// hyper writes a non-streamed body together with its head.
    pub(super) fn buffer(&mut self, bytes: &[u8]) {
        self.written.extend_from_slice(bytes);
    }

    /// Advances the script. Returns `Ok` if the connection continues normally afterwards, and an
    /// error if it must be dropped.
    pub(super) fn poll<T: AsyncRead + AsyncWrite + Reset + Unpin>(
        &mut self,
        stream: &mut T,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        let steps = self
            .steps
            .get_or_insert_with(|| self.script.steps(take(&mut self.written)));
        loop {
            match &mut self.state {
                PlayerState::Sending(chunk) => {
                    while chunk.has_remaining() {
                        match ready!(Pin::new(&mut *stream).poll_write(context, chunk))? {
                            0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                            sent => chunk.advance(sent),
                        }
                    }
                    ready!(Pin::new(&mut *stream).poll_flush(context))?;
                }
                PlayerState::Waiting(pause) => ready!(pause.poll(&self.script, context)),
                PlayerState::Hanging(pause) => {
                    if poll_disconnected(stream, context).is_pending() {
                        ready!(pause.poll(&self.script, context));
                    }
                    return Poll::Ready(Err(fault_error()));
                }
            }

            let is_over = self.script.is_cancelled();
            if is_over && steps.is_endless() {
                return Poll::Ready(Err(fault_error()));
            }
            self.state = match steps.next() {
                // The script is over, so send the rest without pauses.
                Some(Step::Wait(_)) if is_over => continue,
                Some(Step::Send(chunk)) => PlayerState::Sending(chunk.into()),
                Some(Step::Wait(duration)) => PlayerState::Waiting(Pause::new(duration)),
                Some(Step::End(End::Hang)) => PlayerState::Hanging(Pause::new(self.hang_timeout)),
                Some(Step::End(End::Close)) => return Poll::Ready(Err(fault_error())),
                Some(Step::End(End::Reset)) => {
                    stream.reset_at_end()?;
                    return Poll::Ready(Err(fault_error()));
                }
                None if self.written.is_empty() => return Poll::Ready(Ok(())),
                // This is the response to a pipelined request.
                None => PlayerState::Sending(take(&mut self.written).into()),
            };
        }
    }
}

/// Returns the error that makes hyper drop the connection without a graceful close.
fn fault_error() -> io::Error {
    io::Error::other("a fault has ended the connection")
}

/// Resolves when the peer disconnects. Only a read detects that, and hyper stops reading once it
/// writes a connection's last response. Received bytes are discarded, as on a hung portal.
fn poll_disconnected<T: AsyncRead + Unpin>(stream: &mut T, context: &mut Context<'_>) -> Poll<()> {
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
    use scenario::fault::{Cut, Fault, ResponsePart, Slow};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};

    use super::super::{ConnectionTimeouts, MonitoredStream, Progress};
    use super::*;

    const RESPONSE: &[u8] = b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n{}";

    impl Reset for DuplexStream {
        fn reset_at_end(&self) -> io::Result<()> {
            Ok(())
        }
    }

    /// Writes the response as hyper does. Returns each read as (milliseconds, bytes), and the time
    /// at which the connection ended, if it did.
    async fn play_script(faults: &[Fault]) -> (Vec<(u128, usize)>, Option<u128>) {
        let (mut client, server) = tokio::io::duplex(1024);
        let progress = Arc::new(Progress::default());
        let mut stream =
            MonitoredStream::new(server, ConnectionTimeouts::default(), Arc::clone(&progress));
        progress.request_begins();
        let mut response = Response::new(());
        response
            .extensions_mut()
            .insert(Script::from_faults(faults).expect("the faults are wire faults"));
        progress.response_sent(&mut response);

        let started_at = Instant::now();
        let server_task = async move {
            let (head, body) = RESPONSE.split_at(RESPONSE.len() - 2);
            stream.write_all(head).await.unwrap();
            stream.write_all(body).await.unwrap();
            match stream.flush().await {
                Ok(()) => Some(stream),
                Err(_) => None,
            }
        };
        let client_task = async {
            let mut reads = Vec::new();
            let mut buffer = [0; 1024];
            loop {
                let day = Duration::from_secs(86_400);
                let read = tokio::time::timeout(day, client.read(&mut buffer)).await;
                let elapsed_ms = started_at.elapsed().as_millis();
                match read {
                    Err(_) => return (reads, None),
                    Ok(read) => match read.unwrap() {
                        0 => return (reads, Some(elapsed_ms)),
                        bytes => reads.push((elapsed_ms, bytes)),
                    },
                }
            }
        };
        let (_stream, observed) = tokio::join!(server_task, client_task);
        observed
    }

    #[tokio::test(start_paused = true)]
    async fn slow_response_is_paced_and_connection_stays_open() {
        let slow = |part, bytes| {
            let every = Duration::from_millis(250);
            [Fault::Slow(Slow { bytes, every, part })]
        };
        let observed = play_script(&slow(ResponsePart::All, 15)).await;
        assert_eq!(observed, (vec![(0, 15), (250, 15), (500, 10)], None));
        let observed = play_script(&slow(ResponsePart::Body, 1)).await;
        assert_eq!(observed, (vec![(0, 38), (250, 1), (500, 1)], None));
    }

    #[tokio::test(start_paused = true)]
    async fn hang_lasts_until_idle_timeout() {
        let observed = play_script(&[Fault::Hang(Cut::Byte(7))]).await;
        assert_eq!(observed, (vec![(0, 7)], Some(90_000)));
        let observed = play_script(&[Fault::Hang(Cut::After)]).await;
        assert_eq!(observed, (vec![], Some(90_000)));
    }
}
