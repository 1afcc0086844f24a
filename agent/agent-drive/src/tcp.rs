//! Opens a TCP connection to the first address of a host that accepts one.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::Duration;

use tokio::net::{TcpSocket, TcpStream};

use crate::failure::Failure;
use crate::race::first_success;

/// The head start of one address over the next, as RFC 8305 recommends.
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);

/// Connects from `source`, which applies only to addresses of its IP version. The caller sets the
/// timeout.
pub(crate) async fn connect(
    source: Option<IpAddr>,
    addresses: &[SocketAddr],
) -> Result<TcpStream, Failure> {
    if let [address] = addresses {
        return connect_one(source, *address).await;
    }
    let attempts: Vec<_> = alternate_versions(addresses)
        .into_iter()
        .map(|address| connect_one(source, address))
        .collect();
    // Boxed, so that connecting to a single address does not carry the state of a race.
    Box::pin(first_success(attempts, ATTEMPT_DELAY))
        .await
        .map_err(most_relevant)
}

/// Alternates IPv4 and IPv6, so that a broken path for one version costs a single delay.
fn alternate_versions(addresses: &[SocketAddr]) -> Vec<SocketAddr> {
    let mut ipv4_count = 0;
    let mut ipv6_count = 0;
    let mut ranked: Vec<_> = addresses
        .iter()
        .map(|address| {
            let count = if address.is_ipv6() {
                &mut ipv6_count
            } else {
                &mut ipv4_count
            };
            *count += 1;
            (*count, *address)
        })
        .collect();
    ranked.sort_by_key(|(rank, _)| *rank);
    ranked.into_iter().map(|(_, address)| address).collect()
}

/// A local limit invalidates a measurement, so it ranks first. A refused connection is more
/// informative than an unreachable address.
fn most_relevant(failures: Vec<Failure>) -> Failure {
    let rank = |failure: &Failure| match failure {
        Failure::ClientFiles | Failure::ClientPorts => 0,
        Failure::ConnectRefused => 1,
        _ => 2,
    };
    failures
        .into_iter()
        .min_by_key(rank)
        .unwrap_or_else(|| Failure::Dns(io::Error::other("the host has no address")))
}

async fn connect_one(source: Option<IpAddr>, address: SocketAddr) -> Result<TcpStream, Failure> {
    let source = source.filter(|it| it.is_ipv4() == address.is_ipv4());
    let failed = |error| classify(error, source, address);
    let socket = open_socket(source, address).map_err(failed)?;
    socket.connect(address).await.map_err(failed)
}

fn open_socket(source: Option<IpAddr>, address: SocketAddr) -> io::Result<TcpSocket> {
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4()?,
        SocketAddr::V6(_) => TcpSocket::new_v6()?,
    };
    if let Some(source) = source {
        socket.bind((source, 0).into())?;
    }
    socket.set_nodelay(true)?;
    Ok(socket)
}

fn classify(error: io::Error, source: Option<IpAddr>, address: SocketAddr) -> Failure {
    const ENFILE: i32 = 23;
    const EMFILE: i32 = 24;
    match (error.kind(), error.raw_os_error()) {
        (io::ErrorKind::ConnectionRefused, _) => Failure::ConnectRefused,
        // `bind` reports exhausted ports as EADDRINUSE, and `connect` as EADDRNOTAVAIL.
        (io::ErrorKind::AddrInUse, _) => Failure::ClientPorts,
        (io::ErrorKind::AddrNotAvailable, _) if has_source_address(source, address) => {
            Failure::ClientPorts
        }
        (io::ErrorKind::AddrNotAvailable, _) => Failure::ConnectOther(io::Error::new(
            error.kind(),
            format!("this machine has no source address for {}", address.ip()),
        )),
        (_, Some(EMFILE | ENFILE)) => Failure::ClientFiles,
        _ => Failure::ConnectOther(error),
    }
}

/// EADDRNOTAVAIL also means that the machine has no address to send from, as with IPv6 disabled.
/// Connecting a UDP socket makes the same choice of address, but needs no TCP port and sends
/// nothing.
fn has_source_address(source: Option<IpAddr>, address: SocketAddr) -> bool {
    let source = source.unwrap_or(match address {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    });
    UdpSocket::bind((source, 0))
        .and_then(|socket| socket.connect(address))
        .is_ok()
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;
    use tokio::time::timeout;

    use super::*;

    /// A socket that does not listen, and the address at which it refuses connections.
    fn refusing() -> (TcpSocket, SocketAddr) {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
        let address = socket.local_addr().unwrap();
        (socket, address)
    }

    #[tokio::test]
    async fn silent_and_refusing_addresses_do_not_hide_a_working_one() {
        // A listener with a full backlog drops SYNs.
        let (socket, silent) = refusing();
        let _listener = socket.listen(0).unwrap();
        let mut backlog = Vec::new();
        while let Ok(stream) = timeout(ATTEMPT_DELAY, TcpStream::connect(silent)).await {
            backlog.push(stream.unwrap());
        }
        let (_socket, refused) = refusing();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let working = listener.local_addr().unwrap();

        let addresses = [silent, refused, working];
        let stream = timeout(Duration::from_secs(60), connect(None, &addresses)).await;
        assert_eq!(stream.unwrap().unwrap().peer_addr().unwrap(), working);
    }

    #[tokio::test]
    async fn unusable_address_is_not_port_exhaustion() {
        let (_socket, refused) = refusing();
        // The machine does not have this source address, so `bind` fails with EADDRNOTAVAIL and
        // nothing is sent.
        let source = Some("2001:db8::1".parse().unwrap());
        let unusable = (Ipv6Addr::LOCALHOST, refused.port()).into();
        for addresses in [[refused, unusable], [unusable, refused]] {
            let failure = connect(source, &addresses).await.unwrap_err();
            assert!(matches!(failure, Failure::ConnectRefused), "{failure}");
        }
        let failure = connect(source, &[unusable]).await.unwrap_err();
        assert!(matches!(failure, Failure::ConnectOther(_)), "{failure}");
    }

    #[test]
    fn port_exhaustion_is_reported_before_other_failures() {
        let (_socket, address) = refusing();
        for kind in [io::ErrorKind::AddrNotAvailable, io::ErrorKind::AddrInUse] {
            let failures = vec![
                Failure::ConnectRefused,
                classify(kind.into(), None, address),
            ];
            assert!(matches!(most_relevant(failures), Failure::ClientPorts));
        }
    }

    #[test]
    fn ip_versions_alternate() {
        let [a, b, c, x] = ["127.0.0.1:1", "127.0.0.2:1", "127.0.0.3:1", "[::1]:1"]
            .map(|address| address.parse().unwrap());
        assert_eq!(alternate_versions(&[a, b, c, x]), [a, x, b, c]);
    }
}
