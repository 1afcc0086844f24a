//! Finds the user at the other end of a loopback connection, in the kernel's socket tables.

use std::fs::File;
use std::io::Read;
use std::net::SocketAddr;

use procfs_core::net::{TcpNetEntries, TcpNetEntry};
use procfs_core::{ExplicitSystemInfo, FromReadSI as _};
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
        .find_map(|table| owner_in(table, client, server))
}

/// The owner of the client's end of the connection.
fn owner_in(table: impl Read, client: SocketAddr, server: SocketAddr) -> Option<u32> {
    // Addresses depend only on the byte order.
    let system = ExplicitSystemInfo {
        boot_time_secs: 0,
        ticks_per_second: 0,
        page_size: 0,
        is_little_endian: cfg!(target_endian = "little"),
    };
    let canonical = |address: SocketAddr| (address.ip().to_canonical(), address.port());
    let is_client = |socket: &&TcpNetEntry| {
        [socket.local_address, socket.remote_address].map(canonical)
            == [client, server].map(canonical)
    };

    let TcpNetEntries(sockets) = TcpNetEntries::from_read(table, &system).ok()?;
    // A socket that its process has closed has no inode, and is listed as root's.
    let open = sockets.iter().filter(is_client).find(|it| it.inode != 0)?;
    Some(open.uid)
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
        let table = format!("headings\n0: {mapped}:9C40 {mapped}:2117 01 0:0 00:0 0 1000 0 4711 1");
        let client = "127.0.0.1:40000".parse().unwrap();
        let server = "127.0.0.1:8471".parse().unwrap();
        assert_eq!(owner_in(table.as_bytes(), client, server), Some(1000));
        assert_eq!(owner_in(table.as_bytes(), server, client), None);
    }
}
