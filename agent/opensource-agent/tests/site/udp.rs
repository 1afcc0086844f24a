//! UDP services behind the real nginx. The test is both their clients and their backend.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::time::Duration;

use serde_json::json;

use crate::containers::{Host, IMAGE};
use crate::lab::{SITE, TIMEOUT, site};
use crate::network::{begin_request, finish_request};

const PORTS: [u16; 2] = [5_353, 5_354];
pub(crate) const TCP_PORT: u16 = 2_222;
pub(crate) const WORKER: &str = "worker process";
pub(crate) const OLD_WORKER: &str = "worker process is shutting down";
const WEB: &str = "https://web.example.com/";
/// The configuration that 0.5.0 wrote for one UDP service, without its `http` block.
const RELEASED: &str = include_str!("../fixtures/nginx-aff4621.conf");
/// Few enough for any socket buffer.
const BATCH: usize = 100;

pub(crate) struct Site {
    pub(crate) host: Host,
    pub(crate) address: IpAddr,
    pub(crate) backend: UdpSocket,
}

impl Site {
    pub(crate) fn new(ports: &[u16]) -> Self {
        Self::with_services("nginx", ports)
    }

    pub(crate) fn with_services(services: &str, ports: &[u16]) -> Self {
        Self::on(
            Host::new(&IMAGE, &format!("AGENT_SERVICES={services}\n")),
            ports,
        )
    }

    fn on(host: Host, ports: &[u16]) -> Self {
        host.sh("mkdir /etc/opensource-agent");
        let backend = UdpSocket::bind((host.backend.ip(), 0)).unwrap();
        let address = host.sh("hostname -I | cut -d ' ' -f 1").parse().unwrap();
        let site = Self {
            host,
            address,
            backend,
        };
        site.configure(&["web.example.com"], ports);
        site
    }

    pub(crate) fn configure(&self, names: &[&str], ports: &[u16]) {
        let udp_port = self.backend.local_addr().unwrap().port();
        let tcp_port = self.host.backend.port();
        let udp = ports
            .iter()
            .map(|port| json!({"type": "udp", "port": udp_port, "external_port": port}));
        let http = names.iter().map(|name| {
            let (host, domain) = name.split_once('.').unwrap();
            json!({"type": "http", "port": tcp_port, "host": host, "domain": domain})
        });
        // The IDs count from 1.
        let mut services: Vec<_> = udp.chain(http).collect();
        services.push(json!({"type": "tcp", "port": tcp_port, "external_port": TCP_PORT}));
        let mut site = site();
        site["domains"] = json!([{"name": "example.com"}]);
        site["nodes"][0]["containers"] = json!([{"hostname": "web", "ipv4_address": self.host.backend.ip(), "services": services}]);
        let site = serde_json::from_value(site).unwrap();
        self.host.portal.manager.put_site(SITE, site).unwrap();
    }

    /// The number of nginx's processes with this title.
    pub(crate) fn count(&self, title: &str) -> usize {
        let titles = self.host.sh("ps -o args= -C nginx");
        let titles = titles.lines().map(str::trim);
        titles
            .filter(|it| it.strip_prefix("nginx: ") == Some(title))
            .count()
    }

    /// Runs the agent with these settings of the operator, and waits until only the new workers
    /// take datagrams.
    pub(crate) fn apply(&self, workers: usize, settings: &str) {
        let settings = format!("worker_processes {workers}; {settings}");
        self.host
            .write("/etc/opensource-agent/nginx.conf", &settings);
        self.host.run();
        // Sessions keep old workers, for which the report may have a warning.
        let report = self.host.reported_status("nginx");
        assert!(report.starts_with("success"), "{report}");
        self.wait_for_workers(workers);
    }

    pub(crate) fn wait_for_workers(&self, count: usize) {
        self.host
            .wait_until("the old workers have stopped listening", |_| {
                self.count(WORKER) == count
            });
    }

    fn client(&self) -> UdpSocket {
        UdpSocket::bind((self.host.backend.ip(), 0)).unwrap()
    }

    fn receive(&self, timeout: Duration) -> Option<SocketAddr> {
        self.backend.set_read_timeout(Some(timeout)).unwrap();
        let (_, peer) = self.backend.recv_from(&mut [0; 8]).ok()?;
        Some(peer)
    }

    /// The addresses from which the service sees 1,000 datagrams of one client.
    fn peers_of(&self, client: &UdpSocket, port: u16) -> BTreeSet<SocketAddr> {
        let mut peers = BTreeSet::new();
        for _ in 0..200 {
            for _ in 0..5 {
                client.send_to(b"ping", (self.address, port)).unwrap();
            }
            peers.extend((0..5).map(|_| self.receive(TIMEOUT).unwrap()));
        }
        peers
    }

    /// Sends one datagram from each of `count` different ports, and returns how many arrive.
    pub(crate) fn burst(&self, count: usize, port: u16) -> usize {
        // Below the range from which the kernel assigns ports.
        let mut clients = (10_000..32_000)
            .filter_map(|source| UdpSocket::bind((self.host.backend.ip(), source)).ok());
        let mut arrived = 0;
        for _ in 0..count / BATCH {
            for client in clients.by_ref().take(BATCH) {
                client.send_to(b"ping", (self.address, port)).unwrap();
            }
            let arrivals = std::iter::from_fn(|| self.receive(Duration::from_millis(500)));
            arrived += arrivals.take(BATCH).count();
        }
        arrived + std::iter::from_fn(|| self.receive(Duration::from_secs(1))).count()
    }

    /// Runs the agent, and returns the problem that it reports.
    fn assert_limit_is_reported(&self) -> String {
        assert_eq!(self.host.status(WEB), 200);
        self.host.run();
        assert_eq!(self.host.alerting(), ["udp_limit_reached null"]);
        let report = self.host.reported_status("nginx");
        assert!(
            report.starts_with("failure") && report.contains("on UDP port 5353 at its limit"),
            "{report}"
        );
        report
    }
}

// rule SVC-18
// https://github.com/NginxProxyManager/nginx-proxy-manager/issues/5275
#[test]
fn udp_client_stays_on_one_worker_after_the_upgrade_of_a_running_nginx() {
    let site = Site::new(&PORTS[..1]);
    let host = &site.host;
    let backend = site.backend.local_addr().unwrap().to_string();
    let released = RELEASED
        .replace("10.0.0.11:53", &backend)
        .replace("worker_processes auto", "worker_processes 4");
    let load_released = |verb: &str| {
        host.write("/etc/nginx/nginx.conf", &released);
        host.sh(&format!("systemctl {verb} nginx"));
    };
    let sockets = || host.sh("ss -Hlun 'sport = 5353'").lines().count();
    load_released("restart");
    let client = site.client();
    site.peers_of(&client, PORTS[0]);
    assert_eq!(sockets(), 1);
    let master = host.sh("cat /run/nginx.pid");

    // Each worker has 50 sessions.
    site.apply(4, "events { worker_connections 202; }");
    assert_eq!(host.sh("cat /run/nginx.pid"), master);
    assert_eq!(sockets(), 4);
    assert_eq!(site.peers_of(&client, PORTS[0]).len(), 1);
    // Every worker gets clients.
    assert_eq!(site.burst(500, PORTS[0]), 4 * 50 - 1);

    // A run without a change keeps the session. A reload replaces it with one other.
    let peers = site.peers_of(&client, PORTS[0]);
    host.run();
    assert_eq!(site.peers_of(&client, PORTS[0]), peers);
    site.apply(2, "");
    assert_eq!(site.peers_of(&client, PORTS[0]).len(), 1);

    // The way back to 0.5.0.
    load_released("reload");
    site.wait_for_workers(4);
    host.wait_until("one socket is left", |_| sockets() == 1);
    assert_eq!(site.burst(200, PORTS[0]), 200);
}

// rule SVC-18
#[test]
fn udp_burst_leaves_the_web_up_and_is_reported() {
    let site = Site::new(&PORTS[..1]);
    site.apply(1, "");
    let client = site.client();
    let peers = site.peers_of(&client, PORTS[0]);
    assert_eq!(site.burst(9_000, PORTS[0]), 8_191);
    site.assert_limit_is_reported();
    assert_eq!(
        site.host.sh(
            "cat /var/log/nginx/stream-access.log; grep limiting /var/log/nginx/error.log; true"
        ),
        ""
    );
    // The report lasts, and a client with a session keeps it.
    site.assert_limit_is_reported();
    assert_eq!(site.peers_of(&client, PORTS[0]), peers);
}

// rule SVC-18
#[test]
fn udp_limit_covers_all_services_and_workers_and_its_advice_ends_the_condition() {
    let site = Site::new(&PORTS);
    // Each worker has 100 sessions, and 75 for one service.
    site.apply(
        2,
        "events { worker_connections 403; } stream { access_log off; }",
    );
    assert_eq!(site.burst(400, PORTS[0]), 150);
    let report = site.assert_limit_is_reported();
    assert_eq!(site.burst(400, PORTS[1]), 50);
    assert_eq!(site.host.status(WEB), 200);

    site.apply(2, report.split('`').nth(1).unwrap());
    assert_eq!(site.host.alerting(), [""; 0]);
    assert_eq!(site.burst(200, PORTS[0]), 200);

    // Old workers still have the earlier sessions.
    site.host.sh("systemctl restart nginx");

    // Idle sessions make room, and a TCP session outlasts their timeout.
    site.apply(1, "events { worker_connections 803; } udp_timeout 1s;");
    let connection = begin_request(&site.host, TCP_PORT);
    for _ in 0..2 {
        assert_eq!(site.burst(100, PORTS[0]), 100);
        site.host.wait_until("the sessions have ended", |host| {
            host.sh("ss -Hun state established").is_empty()
        });
    }
    finish_request(connection);

    // The operator's own limit still applies, and is not reported as the agent's.
    site.apply(
        2,
        "stream { limit_conn_zone $binary_remote_addr zone=own:1m; limit_conn own 5; }",
    );
    assert_eq!(site.burst(100, PORTS[0]), 5);
    site.host.run();
    assert_eq!(site.host.alerting(), [""; 0]);
}

/// A site whose host has 1,000 local ports.
fn site_with_few_ports() -> Site {
    let options = ["--sysctl=net.ipv4.ip_local_port_range=40000 40999"];
    let host = Host::with_options(&IMAGE, "AGENT_SERVICES=nginx\n", &options);
    let site = Site::on(host, &PORTS[..1]);
    site.apply(1, "");
    site
}

// rule SVC-18
#[test]
fn sessions_of_old_and_new_workers_leave_local_ports_for_the_host() {
    let site = site_with_few_ports();
    let host = &site.host;
    let sessions = || host.sh("ss -Hun state established").lines().count();
    let connection = begin_request(host, TCP_PORT);
    assert_eq!(site.burst(600, PORTS[0]), 600);

    site.configure(&["web.example.com", "new.example.com"], &PORTS[..1]);
    site.apply(1, "");
    assert_eq!(host.status("https://new.example.com/"), 200);
    assert_eq!(site.burst(600, PORTS[0]), 150);
    let configuration = host.sh("cat /etc/nginx/nginx.conf");
    let report = site.assert_limit_is_reported();
    assert!(
        report.contains("750 sessions in current and old"),
        "{report}"
    );
    assert_eq!(host.sh("cat /etc/nginx/nginx.conf"), configuration);
    assert_eq!(sessions(), 750);
    host.sh("bash -c 'exec 3<> /dev/udp/127.0.0.1/53'");
    finish_request(connection);
}

// rule SVC-18
#[test]
fn sessions_of_a_killed_worker_do_not_block_new_clients() {
    let site = site_with_few_ports();
    let host = &site.host;
    assert_eq!(site.burst(700, PORTS[0]), 700);
    host.sh("kill -KILL $(ps -o pid= --ppid $(cat /run/nginx.pid))");
    host.wait_until_served(WEB);
    assert_eq!(site.burst(100, PORTS[0]), 50);

    site.assert_limit_is_reported();
    site.wait_for_workers(1);
    assert_eq!(site.burst(700, PORTS[0]), 700);
}

// rule SVC-18
#[test]
fn udp_sockets_of_many_workers_fit_into_the_open_files() {
    let ports: Vec<u16> = (5_000..5_150).collect();
    let site = Site::new(&ports);
    site.apply(8, "");
    assert_eq!(site.burst(100, 5_149), 100);
    site.host.sh("systemctl restart nginx");
    assert_eq!(site.burst(100, 5_149), 100);
}
