//! Finds the open sessions of stream services, in the kernel's socket tables (proc_net(5)).

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader};
use std::net::{IpAddr, SocketAddr};

use agent_core::checkin::last_use::TrackedStream;
use agent_drive::files::Root;

const ESTABLISHED: &str = "01";

/// The IDs of the streams for which nginx is connected to the backend.
pub(super) fn streams_in_use(root: &Root, streams: &[TrackedStream]) -> Vec<u64> {
    if streams.is_empty() {
        return Vec::new();
    }
    let mut local_ports = BTreeSet::new();
    let mut peers = BTreeSet::new();
    for table in ["tcp", "tcp6", "udp", "udp6"] {
        let is_udp = table.starts_with("udp");
        let Ok(file) = File::open(root.path(format!("/proc/net/{table}"))) else {
            continue;
        };
        let lines = BufReader::new(file).lines().map_while(Result::ok);
        for (local, peer) in lines.filter_map(|line| parse_connection(&line)) {
            local_ports.insert((local.port(), is_udp));
            peers.insert((peer, is_udp));
        }
    }
    // UDP clients share the listening socket, so only the backend's side is visible.
    let is_in_use = |stream: &&TrackedStream| {
        peers.contains(&(stream.backend, stream.is_udp))
            && (stream.is_udp || local_ports.contains(&(stream.port, false)))
    };
    streams.iter().filter(is_in_use).map(|it| it.id).collect()
}

pub(super) fn connected_udp_sockets(root: &Root) -> io::Result<u64> {
    let mut count = 0;
    for table in ["/proc/net/udp", "/proc/net/udp6"] {
        let file = match File::open(root.path(table)) {
            // The kernel has no IPv6.
            Err(error) if error.kind() == io::ErrorKind::NotFound && table.ends_with('6') => break,
            file => file?,
        };
        for line in BufReader::new(file).lines() {
            count += u64::from(parse_connection(&line?).is_some());
        }
    }
    Ok(count)
}

/// The local and remote address of a connected socket.
fn parse_connection(line: &str) -> Option<(SocketAddr, SocketAddr)> {
    let mut fields = line.split_whitespace().skip(1);
    let local = fields.next()?;
    let peer = fields.next()?;
    fields.next().filter(|state| *state == ESTABLISHED)?;
    Some((parse_address(local)?, parse_address(peer)?))
}

/// An address is printed as 32-bit words in the machine's byte order.
fn parse_address(text: &str) -> Option<SocketAddr> {
    let (words, port) = text.split_once(':')?;
    let mut bytes = Vec::new();
    for start in (0..words.len()).step_by(8) {
        let word = u32::from_str_radix(words.get(start..start + 8)?, 16).ok()?;
        bytes.extend(word.to_ne_bytes());
    }
    let address = match <[u8; 4]>::try_from(&bytes[..]) {
        Ok(ipv4) => IpAddr::from(ipv4),
        Err(_) => IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?),
    };
    Some((address, u16::from_str_radix(port, 16).ok()?).into())
}
