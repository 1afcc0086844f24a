//! Finds the open sessions of stream services, in the kernel's socket tables (proc_net(5)).

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;

use agent_core::checkin::last_use::TrackedStream;
use agent_drive::files::Root;
use procfs::net::{TcpNetEntries, TcpState, UdpNetEntries, UdpState};
use procfs::{FromReadSI as _, ProcError, ProcResult, current_system_info};

/// The local and the remote address of a connected socket.
type Connection = (SocketAddr, SocketAddr);

/// The IDs of the streams for which nginx is connected to the backend.
pub(super) fn streams_in_use(root: &Root, streams: &[TrackedStream]) -> Vec<u64> {
    if streams.is_empty() {
        return Vec::new();
    }

    let mut local_ports = BTreeSet::new();
    let mut peers = BTreeSet::new();
    for (connections, is_udp) in [
        (tcp_connections(root, "tcp"), false),
        (tcp_connections(root, "tcp6"), false),
        (udp_connections(root, "udp"), true),
        (udp_connections(root, "udp6"), true),
    ] {
        let connections = match connections {
            Ok(connections) => connections,
            // The kernel has no IPv6.
            Err(ProcError::NotFound(_)) => continue,
            Err(error) => {
                tracing::warn!("cannot check which stream services are in use: {error}");
                continue;
            }
        };
        for (local, peer) in connections {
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
    let ipv4 = udp_connections(root, "udp").map_err(io::Error::other)?;
    let ipv6 = match udp_connections(root, "udp6") {
        // The kernel has no IPv6.
        Err(ProcError::NotFound(_)) => Vec::new(),
        connections => connections.map_err(io::Error::other)?,
    };
    Ok((ipv4.len() + ipv6.len()) as u64)
}

fn tcp_connections(root: &Root, table: &str) -> ProcResult<Vec<Connection>> {
    let file = root.path("/proc/net").join(table);
    let TcpNetEntries(sockets) = TcpNetEntries::from_file(file, current_system_info())?;
    let connected = sockets
        .iter()
        .filter(|it| it.state == TcpState::Established);
    Ok(connected
        .map(|it| (it.local_address, it.remote_address))
        .collect())
}

fn udp_connections(root: &Root, table: &str) -> ProcResult<Vec<Connection>> {
    let file = root.path("/proc/net").join(table);
    let UdpNetEntries(sockets) = UdpNetEntries::from_file(file, current_system_info())?;
    let connected = sockets
        .iter()
        .filter(|it| it.state == UdpState::Established);
    Ok(connected
        .map(|it| (it.local_address, it.remote_address))
        .collect())
}
