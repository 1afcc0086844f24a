//! A listening address, which can be closed for some time.

use std::future::pending;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use socket2::{Domain, Protocol, Socket, Type};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

/// Connections that may wait to be accepted: a fleet that comes back in one second must not be refused by the kernel.
const BACKLOG: i32 = 4096;
/// How long the address is left alone when it cannot be opened again.
const TAKEN: Duration = Duration::from_millis(100);

/// An address that cannot be listened on; says which and what to do.
#[derive(Debug, thiserror::Error)]
#[error("cannot listen on {address}: {why}")]
pub struct BindError {
    /// The address.
    pub address: SocketAddr,
    /// What the system says, in its words or clearer ones, and what to do.
    why: String,
    source: io::Error,
}

impl BindError {
    fn new(address: SocketAddr, source: io::Error) -> Self {
        let why = match source.kind() {
            io::ErrorKind::AddrInUse => {
                "the address is in use; stop the process that uses it, or choose another port (0 picks a free one)".to_owned()
            }
            io::ErrorKind::AddrNotAvailable => "this machine does not have that address".to_owned(),
            io::ErrorKind::PermissionDenied => {
                "not allowed; ports below 1024 need privileges, choose a higher one".to_owned()
            }
            _ => "the operating system returned an error".to_owned(),
        };
        Self {
            address,
            why,
            source,
        }
    }
}

/// Opens a listening socket; port 0 picks a free one. To be called inside a tokio runtime.
///
/// # Errors
/// When the address is in use, not this machine's, or not allowed.
pub fn listen(address: SocketAddr) -> Result<TcpListener, BindError> {
    let opened = bind(address).and_then(open);
    opened.map_err(|error| BindError::new(address, error))
}

/// Takes an address. Who calls there is refused until it is opened.
fn bind(address: SocketAddr) -> io::Result<Socket> {
    let socket = Socket::new(
        Domain::for_address(address),
        Type::STREAM,
        Some(Protocol::TCP),
    )?;
    socket.set_reuse_address(true)?; // a server that starts again must not wait for its old connections to fade
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    Ok(socket)
}

fn open(socket: Socket) -> io::Result<TcpListener> {
    socket.listen(BACKLOG)?;
    TcpListener::from_std(socket.into())
}

/// A time in which nobody listens.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Closed {
    /// Its first moment.
    pub from: Instant,
    /// The first moment after it, if it is known.
    pub until: Option<Instant>,
}

/// All times in which nobody listens, as far as they are known now. They may overlap, and may be over.
pub type ClosedTimes = watch::Receiver<Vec<Closed>>;

/// An address that listens, but for some times.
pub(super) struct Listener {
    address: SocketAddr,
    /// None while it is closed.
    open: Option<TcpListener>,
    /// The address while it is closed. Nobody else gets it, not even a client as the port that it calls from, which would
    /// then have called itself.
    held: Option<Socket>,
    closed: Option<ClosedTimes>,
}

impl Listener {
    /// Without times it is open for good, at no cost.
    pub(super) fn new(open: TcpListener, closed: Option<ClosedTimes>) -> Self {
        let address = open.local_addr();
        Self {
            address: address.expect("a socket that listens has an address"),
            open: Some(open),
            held: None,
            closed,
        }
    }

    /// The next connection, or none when the address has just been closed. Nothing is lost when the future is dropped.
    pub(super) async fn accept(&mut self) -> io::Result<Option<TcpStream>> {
        loop {
            if let Some(listener) = &self.open {
                tokio::select! {
                    biased;
                    () = until(&mut self.closed, true) => {}
                    accepted = listener.accept() => return accepted.map(|(stream, _)| Some(stream)),
                }
                self.open = None;
                self.held = bind(self.address).ok();
                tracing::info!(address = %self.address, "port closed by a fault rule");
                return Ok(None);
            }
            until(&mut self.closed, false).await;
            let held = self.held.take().map_or_else(|| bind(self.address), Ok);
            match held.and_then(open) {
                Ok(listener) => self.open = Some(listener),
                Err(error) => {
                    tracing::warn!(%error, address = %self.address, "cannot reopen the port yet; retrying");
                    sleep_until(Instant::now() + TAKEN).await;
                }
            }
        }
    }
}

/// Returns when the address is to be closed, or when it is to be open.
async fn until(closed: &mut Option<ClosedTimes>, is_closed: bool) {
    let Some(times) = closed else {
        if is_closed {
            pending::<()>().await;
        }
        return;
    };
    loop {
        let (is_closed_now, change) = at(&times.borrow_and_update(), Instant::now());
        if is_closed_now == is_closed {
            return;
        }
        let told = async {
            if times.changed().await.is_err() {
                pending::<()>().await; // nobody is left who could say more
            }
        };
        let changes = async {
            match change {
                Some(moment) => sleep_until(moment).await,
                None => pending().await,
            }
        };
        tokio::select! {
            () = told => {}
            () = changes => {}
        }
    }
}

/// Whether the address is closed now, and when that may change next.
fn at(times: &[Closed], now: Instant) -> (bool, Option<Instant>) {
    let is_now = |time: &Closed| time.from <= now && time.until.is_none_or(|until| now < until);
    let moments = times.iter().flat_map(|time| [Some(time.from), time.until]);
    let next = moments.flatten().filter(|moment| *moment > now).min();
    (times.iter().any(is_now), next)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_address_is_closed_at_the_times_that_are_told() {
        let begun = Instant::now();
        let after = |seconds| begun + Duration::from_secs(seconds);
        let time = |from, until: Option<u64>| Closed {
            from: after(from),
            until: until.map(after),
        };
        let (tell, times) =
            watch::channel(vec![time(0, Some(1)), time(5, Some(8)), time(7, Some(9))]);
        let mut times = Some(times);
        for (is_closed, since) in [(true, 0), (false, 1), (true, 5), (false, 9)] {
            until(&mut times, is_closed).await;
            assert_eq!(begun.elapsed().as_secs(), since, "closed: {is_closed}");
        }

        let cleared = async {
            sleep_until(after(20)).await;
            tell.send_replace(vec![time(20, None)]);
            sleep_until(after(30)).await;
            tell.send_replace(vec![]);
        };
        let seen = async {
            until(&mut times, true).await;
            let closed = begun.elapsed().as_secs();
            until(&mut times, false).await;
            (closed, begun.elapsed().as_secs())
        };
        assert_eq!(tokio::join!(cleared, seen).1, (20, 30));
    }
}
