//! Finds the user at the other end of a loopback connection, in the kernel's socket tables.

use std::fs::File;
use std::io::{BufRead as _, BufReader};
use std::net::{IpAddr, SocketAddr};

use tokio::sync::OnceCell;

const TABLES: [&str; 2] = ["/proc/net/tcp", "/proc/net/tcp6"];
/// The kernel can skip a row if other sockets close while the table is read.
const READS_MAX: usize = 3;
const ROOT: u32 = 0;

/// The client of one connection.
#[derive(Debug)]
pub(crate) struct Client {
    /// `None` if the connection had already ended when it was accepted.
    address: Option<SocketAddr>,
    server: SocketAddr,
    user: OnceCell<u32>,
}

/// Whether this system shows the owners of its sockets.
pub(crate) fn can_identify_clients() -> bool {
    File::open(TABLES[0]).is_ok()
}

/// Whether `user` is root, runs this process, or started it with `sudo`.
#[expect(
    clippy::disallowed_methods,
    reason = "sudo sets the variable; it is no setting"
)]
pub(super) fn is_trusted(user: u32) -> bool {
    let sudo_user = std::env::var("SUDO_UID")
        .ok()
        .and_then(|it| it.parse().ok());
    user == ROOT || user == rustix::process::geteuid().as_raw() || Some(user) == sudo_user
}

impl Client {
    pub(crate) fn new(address: Option<SocketAddr>, server: SocketAddr) -> Self {
        Self {
            address,
            server,
            user: OnceCell::new(),
        }
    }

    /// The ID of the user who owns the client's socket, if it can be found.
    pub(super) async fn user(&self) -> Option<u32> {
        let (client, server) = (self.address?, self.server);
        let look_up = async || {
            let task = tokio::task::spawn_blocking(move || find_owner(client, server));
            task.await.ok().flatten().ok_or(())
        };
        self.user.get_or_try_init(look_up).await.ok().copied()
    }
}

fn find_owner(client: SocketAddr, server: SocketAddr) -> Option<u32> {
    let tables = std::iter::repeat_n(TABLES, READS_MAX).flatten();
    tables
        .filter_map(|table| File::open(table).ok())
        .flat_map(|table| BufReader::new(table).lines().map_while(Result::ok))
        .find_map(|row| owner_in(&row, client, server))
}

/// The owner in a row, if that describes the client's end of the connection.
fn owner_in(row: &str, client: SocketAddr, server: SocketAddr) -> Option<u32> {
    let mut columns = row.split_ascii_whitespace().skip(1);
    for expected in [client, server] {
        if parse_address(columns.next()?)? != (expected.ip().to_canonical(), expected.port()) {
            return None;
        }
    }
    let user = columns.nth(4)?.parse().ok()?;
    // A socket that its process has closed has no inode, and is listed as root's.
    let inode = columns.nth(1)?;
    (inode != "0").then_some(user)
}

/// Parses `ADDRESS:PORT` in hex. The address consists of 32-bit words in the machine's byte order.
fn parse_address(text: &str) -> Option<(IpAddr, u16)> {
    let (address, port) = text.split_once(':')?;
    let mut bytes = Vec::new();
    for start in (0..address.len()).step_by(8) {
        let word = u32::from_str_radix(address.get(start..start + 8)?, 16).ok()?;
        bytes.extend(word.to_ne_bytes());
    }
    let address = match <[u8; 4]>::try_from(bytes.as_slice()) {
        Ok(v4) => IpAddr::from(v4),
        Err(_) => IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?),
    };
    Some((address.to_canonical(), u16::from_str_radix(port, 16).ok()?))
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn open_socket_has_an_owner_and_closed_one_has_none() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let server = listener.local_addr().unwrap();
        let stream = TcpStream::connect(server).unwrap();
        let (_accepted, client) = listener.accept().unwrap();
        let own = rustix::process::geteuid().as_raw();
        assert_eq!(find_owner(client, server), Some(own));
        drop(stream);
        assert_eq!(find_owner(client, server), None);
    }

    #[test]
    #[cfg(target_endian = "little")]
    fn reads_ipv4_client_with_ipv6_socket() {
        let mapped = "0000000000000000FFFF00000100007F";
        let row = format!("0: {mapped}:9C40 {mapped}:2117 01 0:0 00:0 0 1000 0 4711 1");
        let client = "127.0.0.1:40000".parse().unwrap();
        let server = "127.0.0.1:8471".parse().unwrap();
        assert_eq!(owner_in(&row, client, server), Some(1000));
        assert_eq!(owner_in(&row, server, client), None);
    }
}
