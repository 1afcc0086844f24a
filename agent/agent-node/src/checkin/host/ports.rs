//! Finds the ports that programs other than nginx are using. `nginx -t` does not notice them, but
//! the reload would fail. Also reads the sockets of nginx's master process.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, ErrorKind};
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::path::PathBuf;

use agent_drive::files::Root;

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

/// The ports of the master process.
fn nginx_ports() -> Option<Ports> {
    let open_files = open_files(master_pid(&Root::new("/"))?).ok()?;
    let mut ports = Ports::new();
    for is_udp in [false, true] {
        for address in listeners(&open_files, is_udp).ok()?.into_values() {
            let (_, port) = address.split_once(':')?;
            ports.insert((u16::from_str_radix(port, 16).ok()?, is_udp));
        }
    }
    Some(ports)
}

/// The target of each of a process's file descriptors.
pub(super) fn open_files(pid: u32) -> io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(format!("/proc/{pid}/fd"))? {
        match fs::read_link(entry?.path()) {
            // The master closes two sockets for each worker that exits.
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            target => files.push(target?),
        }
    }
    Ok(files)
}

/// With `reuseport`, this is the number of workers in the configuration that the master has loaded.
pub(super) fn most_udp_sockets_on_one_address(open_files: &[PathBuf]) -> io::Result<u64> {
    let mut counts = BTreeMap::new();
    for address in listeners(open_files, true)?.into_values() {
        *counts.entry(address).or_insert(0) += 1;
    }
    Ok(counts.into_values().max().unwrap_or(0))
}

/// The local address of each listening IPv4 socket among the files, by inode (proc_net(5)).
fn listeners(open_files: &[PathBuf], is_udp: bool) -> io::Result<BTreeMap<String, String>> {
    const LISTEN: &str = "0A";
    let open_files: BTreeSet<&str> = open_files.iter().filter_map(|it| it.to_str()).collect();
    let table = if is_udp {
        "/proc/net/udp"
    } else {
        "/proc/net/tcp"
    };
    let mut listeners = BTreeMap::new();
    for line in BufReader::new(File::open(table)?).lines().skip(1) {
        let line = line?;
        let columns: Vec<&str> = line.split_whitespace().collect();
        let [_, local, _, state, _, _, _, _, _, inode, ..] = columns[..] else {
            return Err(io::Error::other(format!("{table} has an unknown format")));
        };
        // Listeners come before the connections, of which there may be many.
        if !is_udp && state != LISTEN {
            break;
        }
        if open_files.contains(format!("socket:[{inode}]").as_str()) {
            listeners.insert(inode.to_owned(), local.to_owned());
        }
    }
    Ok(listeners)
}
