//! A TCP listener that fault rules can close temporarily.

use std::future::pending;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use socket2::{Domain, Protocol, Socket, Type};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

/// Large enough that the kernel refuses no connection when a whole fleet reconnects within one
/// second.
const BACKLOG: i32 = 4096;
/// The delay before retrying if the port cannot be reopened.
const REOPEN_RETRY_DELAY: Duration = Duration::from_millis(100);
/// After this time, the port belongs to another program.
const REOPEN_WAIT_MAX: Duration = Duration::from_secs(2);

/// Listening on an address failed. The message names the address and suggests a fix.
#[derive(Debug, thiserror::Error)]
#[error("cannot listen on {address}: {reason}")]
pub struct BindError {
    pub address: SocketAddr,
    /// The cause and a hint for the fix.
    reason: String,
    source: io::Error,
}

impl BindError {
    fn new(address: SocketAddr, source: io::Error) -> Self {
        let reason = match source.kind() {
            io::ErrorKind::AddrInUse => "the address is in use; stop the process that uses it, \
                 or choose another port (0 picks a free one)"
                .to_owned(),
            io::ErrorKind::AddrNotAvailable => "this machine does not have that address".to_owned(),
            io::ErrorKind::PermissionDenied => {
                "not allowed; ports below 1024 need privileges, choose a higher one".to_owned()
            }
            _ => "the operating system returned an error".to_owned(),
        };
        Self {
            address,
            reason,
            source,
        }
    }
}

/// Opens a listening socket; port 0 picks a free port. Must be called inside a tokio runtime.
///
/// # Errors
/// Fails if the address is in use, is not local or needs privileges.
pub fn listen(address: SocketAddr) -> Result<TcpListener, BindError> {
    let opened = bind(address).and_then(open);
    opened.map_err(|error| BindError::new(address, error))
}

/// Like [`listen`], for an address that this process has just closed. If another thread is starting
/// a program, that child still has a copy of the old socket until it has been loaded.
pub(crate) async fn listen_again(address: SocketAddr) -> Result<TcpListener, BindError> {
    let deadline = Instant::now() + REOPEN_WAIT_MAX;
    loop {
        match bind(address).and_then(open) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse && Instant::now() < deadline => {
                sleep(REOPEN_RETRY_DELAY).await;
            }
            opened => return opened.map_err(|error| BindError::new(address, error)),
        }
    }
}

/// Binds an address without listening. Connections are refused until `open` is called.
fn bind(address: SocketAddr) -> io::Result<Socket> {
    let socket = Socket::new(
        Domain::for_address(address),
        Type::STREAM,
        Some(Protocol::TCP),
    )?;
    // A restarted server must not wait for its old connections to time out.
    socket.set_reuse_address(true)?;
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    Ok(socket)
}

fn open(socket: Socket) -> io::Result<TcpListener> {
    socket.listen(BACKLOG)?;
    TcpListener::from_std(socket.into())
}

/// An interval in which the port is closed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClosedInterval {
    /// The start, inclusive.
    pub from: Instant,
    /// The end, exclusive, if known.
    pub until: Option<Instant>,
}

/// The currently known closed intervals. They may overlap or lie in the past.
pub(crate) type ClosedTimes = watch::Receiver<Vec<ClosedInterval>>;

/// A listener that stops listening during the closed intervals.
pub(super) struct Listener {
    address: SocketAddr,
    /// `None` while the port is closed.
    open: Option<TcpListener>,
    /// Reserves the port while it is closed. Otherwise another socket could take it, and a client
    /// that got it as its source port would connect to itself.
    reserved: Option<Socket>,
    closed: Option<ClosedTimes>,
}

impl Listener {
    /// If `closed` is `None`, the listener stays open and has no overhead.
    pub(super) fn new(open: TcpListener, closed: Option<ClosedTimes>) -> Self {
        let address = open.local_addr();
        Self {
            address: address.expect("a listening socket has a local address"),
            open: Some(open),
            reserved: None,
            closed,
        }
    }

    /// Returns the next connection, or `None` if the port has just been closed. This method is
    /// cancel safe.
    pub(super) async fn accept(&mut self) -> io::Result<Option<TcpStream>> {
        loop {
            if let Some(listener) = &self.open {
                tokio::select! {
                    biased;
                    () = wait_for_state(&mut self.closed, true) => {}
                    accepted = listener.accept() => return accepted.map(|(stream, _)| Some(stream)),
                }
                self.open = None;
                self.reserved = bind(self.address).ok();
                tracing::info!(address = %self.address, "port closed by a fault rule");
                return Ok(None);
            }
            wait_for_state(&mut self.closed, false).await;
            let reserved = self.reserved.take().map_or_else(|| bind(self.address), Ok);
            match reserved.and_then(open) {
                Ok(listener) => self.open = Some(listener),
                Err(error) => {
                    tracing::warn!(%error, address = %self.address, "cannot reopen the port yet; retrying");
                    sleep(REOPEN_RETRY_DELAY).await;
                }
            }
        }
    }
}

/// Waits until the schedule says that the port is closed (`is_closed`) or open.
async fn wait_for_state(closed: &mut Option<ClosedTimes>, is_closed: bool) {
    let Some(intervals) = closed else {
        if is_closed {
            pending::<()>().await;
        }
        return;
    };
    loop {
        let (is_closed_now, change) = state_at(&intervals.borrow_and_update(), Instant::now());
        if is_closed_now == is_closed {
            return;
        }
        let updated = async {
            if intervals.changed().await.is_err() {
                pending::<()>().await; // the sender is gone, so there will be no more updates
            }
        };
        let next_boundary = async {
            match change {
                Some(instant) => sleep_until(instant).await,
                None => pending().await,
            }
        };
        tokio::select! {
            () = updated => {}
            () = next_boundary => {}
        }
    }
}

/// Returns whether the port is closed at `now`, and the next instant at which that may change.
fn state_at(intervals: &[ClosedInterval], now: Instant) -> (bool, Option<Instant>) {
    let contains_now = |interval: &ClosedInterval| {
        interval.from <= now && interval.until.is_none_or(|until| now < until)
    };
    let boundaries = intervals
        .iter()
        .flat_map(|interval| [Some(interval.from), interval.until]);
    let next = boundaries.flatten().filter(|instant| *instant > now).min();
    (intervals.iter().any(contains_now), next)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn restart_waits_for_a_copy_of_the_old_socket_but_not_for_ever() {
        let copy = listen(([127, 0, 0, 1], 0).into()).unwrap();
        let address = copy.local_addr().unwrap();
        let error = listen_again(address).await.unwrap_err();
        assert!(error.to_string().contains("in use"), "{error}");

        let release = async {
            sleep(REOPEN_WAIT_MAX / 2).await;
            drop(copy);
        };
        let (reopened, ()) = tokio::join!(listen_again(address), release);
        assert_eq!(reopened.unwrap().local_addr().unwrap(), address);
    }

    #[tokio::test(start_paused = true)]
    async fn port_follows_closed_intervals() {
        let started_at = Instant::now();
        let after = |seconds| started_at + Duration::from_secs(seconds);
        let interval = |from, until: Option<u64>| ClosedInterval {
            from: after(from),
            until: until.map(after),
        };
        let (sender, intervals) = watch::channel(vec![
            interval(0, Some(1)),
            interval(5, Some(8)),
            interval(7, Some(9)),
        ]);
        let mut intervals = Some(intervals);
        for (is_closed, expected_seconds) in [(true, 0), (false, 1), (true, 5), (false, 9)] {
            wait_for_state(&mut intervals, is_closed).await;
            assert_eq!(
                started_at.elapsed().as_secs(),
                expected_seconds,
                "closed: {is_closed}"
            );
        }

        let update = async {
            sleep_until(after(20)).await;
            sender.send_replace(vec![interval(20, None)]);
            sleep_until(after(30)).await;
            sender.send_replace(vec![]);
        };
        let observe = async {
            wait_for_state(&mut intervals, true).await;
            let closed = started_at.elapsed().as_secs();
            wait_for_state(&mut intervals, false).await;
            (closed, started_at.elapsed().as_secs())
        };
        assert_eq!(tokio::join!(update, observe).1, (20, 30));
    }
}
