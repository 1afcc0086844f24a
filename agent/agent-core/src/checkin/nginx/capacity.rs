//! Divides a worker's connections and open files between UDP sessions and everything else (SVC-18).
//!
//! Only a timeout ends a UDP session, so a burst of clients keeps its connections for minutes. One
//! limit is per worker, as the connections are. Another is for the host's local ports, of which
//! each session takes one. Its counter is in shared memory, so it includes the workers from before
//! a reload.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::PATH;
use super::entries::StreamEntry;
use super::own_settings::{MAIN, OwnSettings, UDP_TIMEOUT};
use super::workers::FILES_PER_CHILD;
use crate::checkin::host_task::HostState;
use crate::checkin::local_settings::LocalSettings;

/// nginx appends a [`UdpDrop`] for each datagram that it drops at a limit.
pub const UDP_LIMIT_LOG: &str = "/var/log/nginx/udp-limit.log";
/// A drop is reported for this long.
pub const UDP_DROP_MINUTES: u32 = 15;

/// A worker's default connections for web sites and TCP services.
const OTHER_CONNECTIONS: u64 = 16_384;
const OPEN_FILES: u64 = 65_535;
/// systemd's default. A worker keeps it if the host does not allow `worker_rlimit_nofile`.
const INHERITED_OPEN_FILES: u64 = 1_024;
/// One for the client and one for the service.
const CONNECTIONS_PER_SESSION: u64 = 2;
const SESSIONS_PER_WORKER: u64 = 8_192;
/// The default for the current workers together.
const SESSIONS_OF_ALL_WORKERS: u64 = 16_384;
/// Linux's default range.
const LOCAL_PORTS: u64 = 28_232;
/// Precedes the host's counter in the template.
const COUNTER_PREFIX: &str = "$opensource_counter { UDP:PASSED ";
/// The highest value of `limit_conn`.
const SESSIONS_MAX: u64 = 65_535;
const LISTED_PORTS_MAX: usize = 10;
/// The timeout in the advice at the limit. It is how long Linux's connection tracking keeps a short
/// UDP exchange.
const ADVISED_TIMEOUT_SECONDS: u64 = 30;
/// A worker's HTTP/3 sockets, for IPv4 and IPv6.
const HTTP3_SOCKETS: u64 = 2;

/// A line of [`UDP_LIMIT_LOG`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct UdpDrop {
    pub port: u16,
    pub limit: u64,
    /// The configuration of 0.6.0 does not log it.
    #[serde(default)]
    timeout_ms: Option<u64>,
    /// Set if the limit for the whole host caused the drop.
    #[serde(default)]
    pub host: Option<HostLimit>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct HostLimit {
    sessions: u64,
    /// The key under which nginx counts the sessions.
    pub counter: u64,
}

/// The host's state at the end of [`UDP_LIMIT_LOG`], if that has a drop at the host's limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FullCounter {
    pub counter: u64,
    pub ms_since_drop: u64,
    /// The host's connected UDP sockets. Each session has one.
    pub sockets: u64,
}

impl UdpDrop {
    pub fn parse(line: &str) -> Option<Self> {
        let numbers: Result<Vec<u64>, _> = line.split_whitespace().map(str::parse).collect();
        let mut numbers = numbers.ok()?.into_iter();
        Some(Self {
            port: numbers.next()?.try_into().ok()?,
            limit: numbers.next()?,
            timeout_ms: numbers.next(),
            host: numbers
                .next()
                .zip(numbers.next())
                .map(|(sessions, counter)| HostLimit { sessions, counter }),
        })
    }
}

#[derive(Debug, Clone, Copy, Serialize)]
pub(super) struct UdpLimit {
    per_worker: u64,
    /// With several services, a burst for one leaves sessions for the others.
    per_service: Option<u64>,
    /// For all workers, including old ones.
    per_host: u64,
    counter: u64,
    /// The idle time that ends a session.
    timeout_ms: u64,
}

#[derive(Debug, Clone, Copy, Serialize)]
pub(super) struct Capacity {
    /// The defaults of `worker_connections` and `worker_rlimit_nofile`.
    connections: u64,
    default_open_files: u64,
    /// `None` without a UDP service.
    udp: Option<UdpLimit>,
    /// The sockets that the master opens at its start.
    pub(super) master_sockets: u64,
}

impl Capacity {
    pub(super) fn new(streams: &[&StreamEntry], own: &OwnSettings, host_state: &HostState) -> Self {
        let workers = own.number(MAIN, "worker_processes");
        let workers = workers.unwrap_or(host_state.cpus).max(1);
        let ports = streams.len() as u64;
        let udp_ports = streams.iter().filter(|it| it.is_udp).count() as u64;
        // A UDP service has one socket for each worker.
        let sockets = udp_ports.saturating_mul(workers - 1).saturating_add(ports);

        let host_open_files = host_state.open_files_max.unwrap_or(u64::MAX);
        let default_open_files = OPEN_FILES.min(host_open_files);
        let open_files = match own.number(MAIN, "worker_rlimit_nofile") {
            Some(files) if files > host_open_files => INHERITED_OPEN_FILES,
            Some(files) => files,
            None => default_open_files,
        };
        // UDP gets half of the connections and half of the files, of which a session needs one.
        let by_connections = match own.number("events", "worker_connections") {
            Some(connections) => connections.saturating_sub(ports) / 2 / CONNECTIONS_PER_SESSION,
            None => SESSIONS_PER_WORKER.min(SESSIONS_OF_ALL_WORKERS / workers),
        };
        let by_files = open_files.saturating_sub(sockets) / 2;
        let per_worker = by_connections.min(by_files).clamp(1, SESSIONS_MAX);
        // A quarter of the ports stays free. dnsmasq alone may use 4,096.
        let local_ports = host_state.local_ports.unwrap_or(LOCAL_PORTS);
        let timeout_ms = own.udp_timeout_ms();
        let udp = (udp_ports > 0).then(|| UdpLimit {
            per_worker,
            per_service: (udp_ports > 1).then_some(per_worker - per_worker / 4),
            per_host: (local_ports - local_ports / 4).clamp(1, SESSIONS_MAX),
            counter: counter(host_state, local_ports, timeout_ms),
            timeout_ms,
        });
        let udp_connections = udp.map_or(0, |it| it.per_worker * CONNECTIONS_PER_SESSION);
        Self {
            connections: OTHER_CONNECTIONS + udp_connections + ports,
            default_open_files,
            udp,
            master_sockets: workers
                .saturating_mul(HTTP3_SOCKETS + FILES_PER_CHILD)
                .saturating_add(sockets),
        }
    }

    /// Describes the recent drops with the current limit and timeout, and how to avoid them.
    pub(super) fn udp_problem(&self, drops: &BTreeSet<UdpDrop>) -> Option<String> {
        let limit = self.udp?;
        let drops: Vec<&UdpDrop> = drops
            .iter()
            .filter(|it| it.limit == limit.per_worker)
            .filter(|it| it.timeout_ms.is_none_or(|ms| ms == limit.timeout_ms))
            .filter(|it| it.host.is_none_or(|host| host.sessions == limit.per_host))
            .collect();
        let ports: BTreeSet<u16> = drops.iter().map(|it| it.port).collect();
        let ports: Vec<String> = ports.iter().map(u16::to_string).collect();
        let port_list = match ports.len() {
            0 => return None,
            1 => format!("port {}", ports[0]),
            2..=LISTED_PORTS_MAX => format!("ports {}", ports.join(", ")),
            count => format!("{count} ports"),
        };
        let mut reached = Vec::new();
        if drops.iter().any(|it| it.host.is_none()) {
            reached.push(format!("{} sessions per worker", limit.per_worker));
            reached.extend(limit.per_service.map(|it| format!("{it} for one service")));
        }
        if drops.iter().any(|it| it.host.is_some()) {
            reached.push(format!(
                "{} sessions in current and old workers together",
                limit.per_host
            ));
        }
        let sessions = reached.join(", ");
        let path = LocalSettings::Nginx.path();
        let remedy = if limit.timeout_ms > ADVISED_TIMEOUT_SECONDS * 1_000 {
            format!("set `{UDP_TIMEOUT} {ADVISED_TIMEOUT_SECONDS}s;`")
        } else {
            format!("shorten `{UDP_TIMEOUT}`")
        };
        Some(format!(
            "within the last {UDP_DROP_MINUTES} minutes, nginx dropped datagrams of new clients on UDP {port_list} at its limit ({sessions}); \
             to end idle sessions sooner, {remedy} in {path}"
        ))
    }
}

/// The key of the host's counter. nginx never subtracts the sessions of a worker that was killed,
/// so a counter that is full while the host has few sockets is replaced.
fn counter(host_state: &HostState, local_ports: u64, timeout_ms: u64) -> u64 {
    let current = host_state.text(PATH);
    let installed = current
        .rsplit_once(COUNTER_PREFIX)
        .and_then(|(_, rest)| rest.split(';').next()?.parse::<u32>().ok())
        .map_or(1, u64::from);
    let is_wrong = host_state.udp_full_counter.is_some_and(|full| {
        // After an older drop, the sessions may have timed out. The new counter misses the open
        // sessions, so they must fit into the free quarter of the ports.
        full.counter == installed
            && full.ms_since_drop <= timeout_ms / 10
            && full.sockets < local_ports / 8
    });
    installed + u64::from(is_wrong)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkin::nginx::includes::IncludedFiles;
    use crate::checkin::task::File;

    fn capacity(udp_services: u16, cpus: u64, open_files_max: u64, settings: &str) -> Capacity {
        let streams: Vec<StreamEntry> = (0..=udp_services)
            .map(|index| StreamEntry {
                id: None,
                field: String::new(),
                port: 2_000 + index,
                is_udp: index > 0,
                backend: ([10, 0, 0, 1], 53).into(),
            })
            .collect();
        let host_state = HostState {
            cpus,
            open_files_max: Some(open_files_max),
            ..HostState::default()
        };
        let own = OwnSettings::new(settings, &IncludedFiles::new()).unwrap();
        Capacity::new(&streams.iter().collect::<Vec<_>>(), &own, &host_state)
    }

    const PLENTY: u64 = 1 << 20;

    // rule SVC-18
    #[test]
    fn svc_18_limit_follows_the_scarcest_resource() {
        for (cpus, open_files_max, settings, expected) in [
            (1, PLENTY, "", 8_192),
            (2, PLENTY, "", 8_192),
            (16, PLENTY, "", 1_024),
            (16, PLENTY, "worker_processes 4;", 4_096),
            (16, PLENTY, "worker_processes auto;", 1_024),
            (1, 4_096, "", 2_047),
            (1, 4_096, "worker_rlimit_nofile 9999;", 511),
            (16, PLENTY, "events { worker_connections 40002; }", 10_000),
            (1, PLENTY, "events { worker_connections 1; }", 1),
            (1, PLENTY, "events { worker_connections many; }", 8_192),
            (1, PLENTY, "events { worker_connections 999999; }", 32_766),
            (
                1,
                PLENTY,
                "events { worker_connections 999999; } worker_rlimit_nofile 999999;",
                65_535,
            ),
        ] {
            let limit = capacity(1, cpus, open_files_max, settings).udp.unwrap();
            assert_eq!(limit.per_worker, expected, "{cpus} CPUs, {settings}");
        }
        assert_eq!(capacity(0, 1, PLENTY, "").connections, 16_385);
        assert_eq!(capacity(1, 1, PLENTY, "").connections, 32_770);
        assert_eq!(capacity(100, 16, PLENTY, "").master_sockets, 1_665);
    }

    // rule SVC-18
    #[test]
    fn svc_18_message_names_the_limit_that_was_reached() {
        let problem = |line| {
            let drops = [UdpDrop::parse(line).unwrap()].into();
            capacity(1, 1, PLENTY, "").udp_problem(&drops)
        };
        for (line, expected) in [
            ("53 8192 600000", "(8192 sessions per worker)"),
            ("53 8192 600000 21174 ", "(8192 sessions per worker)"),
            (
                "53 8192 600000 21174 1",
                "(21174 sessions in current and old workers together)",
            ),
        ] {
            assert!(problem(line).unwrap().contains(expected), "{line}");
        }
        assert_eq!(
            problem("53 8192 600000 750 1"),
            None,
            "the range has changed"
        );
    }

    // rule SVC-18
    #[test]
    fn svc_18_counter_is_replaced_only_if_it_is_full_without_sessions() {
        let file = File::world_readable(PATH, format!("map $a {COUNTER_PREFIX}7; }}"));
        for (full, expected) in [
            (None, 7),
            (Some((7, 500, 100)), 8),
            (Some((7, 500, 21_174)), 7),
            (Some((7, 500, 4_000)), 7),
            (Some((7, 61_000, 100)), 7),
            (Some((6, 500, 100)), 7),
        ] {
            let host_state = HostState {
                files: [(PATH.to_owned(), file.expected_state())].into(),
                udp_full_counter: full.map(|(counter, ms_since_drop, sockets)| FullCounter {
                    counter,
                    ms_since_drop,
                    sockets,
                }),
                ..HostState::default()
            };
            assert_eq!(
                counter(&host_state, LOCAL_PORTS, 600_000),
                expected,
                "{full:?}"
            );
        }
    }

    // rule SVC-18
    #[test]
    fn svc_18_setting_in_the_message_keeps_the_limits_and_ends_the_problem() {
        for (services, cpus) in [(1, 1), (1, 4), (3, 16)] {
            let before = capacity(services, cpus, PLENTY, "");
            let limit = before.udp.unwrap().per_worker;
            let drop_at = |ms| [UdpDrop::parse(&format!("2001 {limit} {ms}")).unwrap()].into();
            let problem = before.udp_problem(&drop_at(600_000)).unwrap();

            let after = capacity(services, cpus, PLENTY, problem.split('`').nth(1).unwrap());
            assert_eq!(after.udp.unwrap().per_worker, limit);
            assert_eq!(after.connections, before.connections);
            assert_eq!(after.udp_problem(&drop_at(600_000)), None);
            let problem = after.udp_problem(&drop_at(30_000)).unwrap();
            assert!(problem.contains("shorten `udp_timeout`"), "{problem}");
        }
    }
}
