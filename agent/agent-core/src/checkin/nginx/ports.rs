//! Decides which stream services can have their port. One unusable port would make nginx reject the
//! whole file.

use core::ops::RangeInclusive;
use std::collections::BTreeSet;

use super::Build;
use super::entries::{Entries, StreamEntry};
use super::own_settings::{LOAD_MODULE, MAIN, OwnSettings};
use crate::checkin::host_task::HostState;
use crate::checkin::local_settings::LocalSettings;

pub(super) const HTTP_PORT: u16 = 80;
pub(super) const HTTPS_PORT: u16 = 443;

/// A `listen` directive of the operator, for IPv4.
pub(super) struct Listener {
    pub(super) ports: RangeInclusive<u16>,
    pub(super) is_on_all_addresses: bool,
    is_udp: bool,
}

impl Listener {
    pub(super) fn parse(arguments: &[String]) -> Option<Self> {
        let (socket, options) = arguments.split_first()?;
        let (address, ports) = socket.rsplit_once(':').unwrap_or(("*", socket));
        if address.starts_with('[') {
            return None;
        }
        let (first, last) = ports.split_once('-').unwrap_or((ports, ports));
        Some(Self {
            ports: first.parse().ok()?..=last.parse().ok()?,
            is_on_all_addresses: ["*", "0.0.0.0"].contains(&address),
            is_udp: options.iter().any(|it| it == "udp" || it == "quic"),
        })
    }
}

/// Returns the streams whose ports can be opened, and a reason for each of the others.
pub(super) fn open_ports<'a>(
    entries: &'a Entries,
    build: Build,
    own: &OwnSettings,
    host_state: &HostState,
) -> (Vec<&'a StreamEntry>, Vec<String>) {
    let mut open = Vec::new();
    let mut problems = Vec::new();
    let mut modules = own.get(MAIN, LOAD_MODULE).iter();
    let has_module = build.stream || modules.any(|it| it.text.contains("ngx_stream_module"));
    if !has_module && !entries.streams.is_empty() {
        let reason = "nginx lacks the stream module; install libnginx-mod-stream";
        return (open, vec![reason.to_owned()]);
    }
    if let Some(path) = &own.foreign_stream_block
        && !entries.streams.is_empty()
    {
        let settings = LocalSettings::Nginx.path();
        let reason = format!(
            "TCP and UDP services are skipped, because {path} has a `stream` block; move it to {settings}"
        );
        return (open, vec![reason]);
    }

    let mut used_ports = BTreeSet::from([(HTTP_PORT, false), (HTTPS_PORT, false)]);
    if build.http3 {
        used_ports.insert((HTTPS_PORT, true));
    }
    let listeners = own_listeners(own);
    for stream in &entries.streams {
        let (port, is_udp) = (stream.port, stream.is_udp);
        let own_listener = listeners
            .iter()
            .find(|(it, _)| it.is_udp == is_udp && it.ports.contains(&port));
        let user = if let Some((_, path)) = own_listener {
            format!("a server in {path} uses")
        } else if host_state.busy_ports.contains(&(port, is_udp)) {
            "another program on this host uses".to_owned()
        } else if !used_ports.insert((port, is_udp)) {
            "another service already uses".to_owned()
        } else {
            open.push(stream);
            continue;
        };
        problems.push(format!("{} is {port}, which {user}", stream.field));
    }
    (open, problems)
}

/// The operator's listeners that exclude a stream service, each with its file. A stream server on
/// one address can share its port with a service.
fn own_listeners(own: &OwnSettings) -> Vec<(Listener, &str)> {
    let mut listeners = Vec::new();
    for context in ["http", "stream"] {
        for server in own.get(context, "server") {
            let all = server.inner("listen").filter_map(Listener::parse);
            let excluding = all.filter(|it| context == "http" || it.is_on_all_addresses);
            listeners.extend(excluding.map(|it| (it, server.source.path.as_str())));
        }
    }
    listeners
}
