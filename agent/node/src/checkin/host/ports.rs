//! Finds the ports that programs other than nginx are using. `nginx -t` does not notice them, but
//! the reload would fail.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, ErrorKind};
use std::net::{Ipv4Addr, TcpListener, UdpSocket};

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

/// The ports of the master process (proc_net(5)).
fn nginx_ports() -> Option<Ports> {
    const LISTEN: &str = "0A";
    let pid: u32 = fs::read_to_string("/run/nginx.pid")
        .ok()?
        .trim()
        .parse()
        .ok()?;
    let links = fs::read_dir(format!("/proc/{pid}/fd")).ok()?.map(|entry| {
        fs::read_link(entry.ok()?.path())
            .ok()?
            .into_os_string()
            .into_string()
            .ok()
    });
    let sockets: BTreeSet<String> = links.collect::<Option<_>>()?;
    let mut ports = Ports::new();
    for (table, is_udp) in [("/proc/net/tcp", false), ("/proc/net/udp", true)] {
        for line in BufReader::new(File::open(table).ok()?).lines().skip(1) {
            let line = line.ok()?;
            let columns: Vec<&str> = line.split_whitespace().collect();
            let [_, local, _, state, _, _, _, _, _, inode, ..] = columns[..] else {
                return None;
            };
            // Listeners come before the connections, of which there may be many.
            if !is_udp && state != LISTEN {
                break;
            }
            if sockets.contains(&format!("socket:[{inode}]")) {
                let (_, port) = local.split_once(':')?;
                ports.insert((u16::from_str_radix(port, 16).ok()?, is_udp));
            }
        }
    }
    Some(ports)
}
