//! Finds the ports that programs other than nginx are using. `nginx -t` does not notice them, but
//! the reload would fail. Also reads the sockets of nginx's master process.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};

use agent_drive::files::Root;
use procfs::ProcResult;
use procfs::net::{self, TcpState};
use procfs::process::{FDTarget, Process};

use crate::checkin::workers::master_pid;

/// Port numbers, each with whether it is UDP.
type Ports = BTreeSet<(u16, bool)>;

pub(super) fn busy(required: &Ports, nginx_runs: bool) -> Ports {
    // If nginx's own ports are unknown, no port is reported as busy.
    let Some(own) = nginx_ports().or_else(|| (!nginx_runs).then(Ports::new)) else {
        return Ports::new();
    };
    required
        .difference(&own)
        .copied()
        .filter(|&(port, is_udp)| {
            let address = (Ipv4Addr::UNSPECIFIED, port);
            let error = if is_udp {
                UdpSocket::bind(address).err()
            } else {
                TcpListener::bind(address).err()
            };
            error.is_some_and(|it| it.kind() == ErrorKind::AddrInUse)
        })
        .collect()
}

/// The IPv4 ports of the master process.
fn nginx_ports() -> Option<Ports> {
    let open_files = open_files(master_pid(&Root::new("/"))?).ok()?;
    let inodes = socket_inodes(&open_files);
    let tcp = net::tcp().ok()?.into_iter();
    let listening = tcp.filter(|it| it.state == TcpState::Listen && inodes.contains(&it.inode));
    let mut ports: Ports = listening
        .map(|it| (it.local_address.port(), false))
        .collect();
    for address in udp_addresses(&open_files).ok()? {
        ports.insert((address.port(), true));
    }
    Some(ports)
}

/// The target of each of a process's file descriptors.
pub(super) fn open_files(pid: u32) -> ProcResult<Vec<FDTarget>> {
    let files = Process::new(pid.cast_signed())?.fd()?;
    files.map(|file| Ok(file?.target)).collect()
}

/// With `reuseport`, this is the number of workers in the configuration that the master has loaded.
pub(super) fn most_udp_sockets_on_one_address(open_files: &[FDTarget]) -> ProcResult<u64> {
    let mut counts = BTreeMap::new();
    for address in udp_addresses(open_files)? {
        *counts.entry(address).or_insert(0) += 1;
    }
    Ok(counts.into_values().max().unwrap_or(0))
}

/// The local address of each IPv4 UDP socket among the files.
fn udp_addresses(open_files: &[FDTarget]) -> ProcResult<Vec<SocketAddr>> {
    // The table can repeat a row if other sockets open while it is read.
    let mut unseen = socket_inodes(open_files);
    let own = net::udp()?
        .into_iter()
        .filter(|it| unseen.remove(&it.inode));
    Ok(own.map(|it| it.local_address).collect())
}

fn socket_inodes(open_files: &[FDTarget]) -> BTreeSet<u64> {
    let inode = |file: &FDTarget| match file {
        FDTarget::Socket(inode) => Some(*inode),
        _ => None,
    };
    open_files.iter().filter_map(inode).collect()
}
