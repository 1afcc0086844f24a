//! DHCP with real clients, dead and stopped daemons, and a host without IPv6.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use serde_json::{Value, json};

use crate::containers::{Host, IMAGE};
use crate::lab::{SITE, TIMEOUT, site};

fn reserve(host: &Host, mac: &str) {
    let mut site = site();
    site["nodes"][0]["containers"] =
        json!([{"hostname": "db", "ipv4_address": "10.0.0.150", "mac_address": mac}]);
    host.portal
        .manager
        .put_site(SITE, serde_json::from_value(site).unwrap())
        .unwrap();
    host.run();
    assert_eq!(host.reported_status("dnsmasq"), "success");
}

pub(crate) fn add_client_network(host: &Host) {
    host.sh("ip netns add client && ip link add site type veth peer name eth0 netns client &&
        ip address add 10.0.0.1/24 dev site && ip link set site up && ip -n client link set eth0 up");
}

pub(crate) fn lease(host: &Host, mac: &str) -> String {
    let output = host.sh(&format!(
        "ip -n client link set eth0 address {mac} && \
         ip netns exec client busybox udhcpc -fnq -t 20 -T 1 -s /bin/true 2>&1"
    ));
    output
        .split_once("lease of ")
        .unwrap()
        .1
        .split(' ')
        .next()
        .unwrap()
        .to_owned()
}

pub(crate) fn kill(host: &Host, unit: &str) {
    // The tests restart units faster than systemd's limit allows.
    host.sh(&format!(
        "systemctl reset-failed {unit}; systemctl kill --signal=KILL {unit}"
    ));
    host.wait_until("the unit has failed", |host| {
        host.container.status_of(&["systemctl", "is-failed", unit]) == Some(0)
    });
}

/// The agent dies at each of its crash points, of which one is right after it has stopped dnsmasq.
fn interrupted_lease_release_is_completed(host: &Host) {
    host.sh("systemctl reset-failed; systemctl stop dnsmasq; mkdir /srv/crashes
        echo '0 02:00:00:00:00:0d 10.0.0.150 * *' > /var/lib/misc/dnsmasq.leases; systemctl start dnsmasq");
    let run = ["sh", "-c", "PBX_CRASH_ONCE=/srv/crashes opensource-agent"];
    let is_down = || {
        host.container
            .status_of(&["systemctl", "is-active", "dnsmasq"])
            == Some(3)
    };
    host.wait_until("the agent has died with dnsmasq stopped", |host| {
        assert_ne!(host.container.status_of(&run), Some(0));
        is_down()
    });
    host.run();
    assert_eq!(host.reported_status("dnsmasq"), "success");
    assert!(!is_down());
    host.sh("systemctl stop dnsmasq");
    host.assert_suspended("dnsmasq", "was stopped");
    host.sh("systemctl reset-failed; systemctl start dnsmasq");
}

// rules SVC-4, SVC-12
#[test]
fn addresses_move_and_dead_daemons_return() {
    let host = Host::new(&IMAGE, "");
    add_client_network(&host);
    let [old, new, other] = ["0a", "0b", "0c"].map(|it| format!("02:00:00:00:00:{it}"));
    reserve(&host, &old);
    assert_eq!(lease(&host, &old), "10.0.0.150");
    let dynamic = lease(&host, &other);
    reserve(&host, &new);
    assert_eq!(lease(&host, &new), "10.0.0.150");
    assert!(
        host.sh("cat /var/lib/misc/dnsmasq.leases")
            .contains(&format!("{other} {dynamic} "))
    );
    let process = host.sh("pidof dnsmasq");
    host.run();
    assert_eq!(host.sh("pidof dnsmasq"), process);

    interrupted_lease_release_is_completed(&host);

    host.disable_ipv6("nginx opensource-agent");
    kill(&host, "nginx");
    host.create_certificate("example.org");
    host.configure_site(&["web.example.com"], &[]);
    host.run();
    assert_eq!(host.reported_status("nginx"), "success");
    assert!(!host.sh("ss -Hltn").contains("[::]:443"));

    kill(&host, "nginx");
    kill(&host, "dnsmasq");
    host.run();
    assert_eq!(host.status("https://web.example.com/"), 200);
    assert!(host.resolve("web.one.internal").is_some());

    kill(&host, "nginx");
    host.sh("echo nonsense > /etc/nginx/conf.d/own.conf");
    host.run();
    assert!(
        host.reported_status("nginx")
            .starts_with("failure not running")
    );
}

/// Without forwarders, dnsmasq answers all queries for internal names itself.
fn set_containers(host: &Host, containers: &[(&str, u8)]) {
    let containers = containers.iter().map(|(name, number)| {
        json!({"hostname": name, "ipv4_address": format!("10.0.0.{number}"), "mac_address": mac(*number)})
    });
    let mut site = site();
    site["dns_forwarders"] = Value::Null;
    site["nodes"][0]["containers"] = containers.collect();
    let site = serde_json::from_value(site).unwrap();
    host.portal.manager.put_site(SITE, site).unwrap();
    // The test restarts dnsmasq faster than systemd's limit allows.
    host.sh("systemctl reset-failed");
    host.run();
}

fn mac(number: u8) -> String {
    format!("02:00:00:00:00:{number:02x}")
}

// rule SVC-12
#[test]
fn svc_12_removed_container_no_longer_resolves() {
    let host = Host::new(&IMAGE, "AGENT_SERVICES=dnsmasq\n");
    add_client_network(&host);
    let resolves = |name: &str| host.resolve(&format!("{name}.one.internal")).is_some();
    let containers = [("db", 11), ("web", 12), ("old", 13), ("idle", 14)];
    set_containers(&host, &containers);
    for (name, number) in [("db", 11), ("web", 12), ("old", 13), ("laptop", 99)] {
        host.sh(&format!(
            "ip -n client link set eth0 address {} && \
             ip netns exec client busybox udhcpc -fnq -t 20 -T 1 -s /bin/true -x hostname:{name} 2>&1",
            mac(number)
        ));
    }

    // A container without a lease needs no restart.
    let process = host.sh("pidof dnsmasq");
    set_containers(&host, &containers[..3]);
    assert_eq!(host.sh("pidof dnsmasq"), process);

    set_containers(&host, &[("web", 12), ("renamed", 13)]);
    assert_eq!(host.reported_status("dnsmasq"), "success");
    assert_eq!(["db", "old"].map(resolves), [false; 2]);
    assert_eq!(["web", "renamed", "laptop"].map(resolves), [true; 3]);
    let process = host.sh("pidof dnsmasq");
    host.run();
    assert_eq!(host.sh("pidof dnsmasq"), process);

    // A removal while the operator keeps dnsmasq down.
    host.sh("systemctl stop dnsmasq");
    set_containers(&host, &[("renamed", 13)]);
    host.sh("systemctl start dnsmasq");
    host.run();
    assert_eq!(["web", "laptop"].map(resolves), [false, true]);
}

/// Asserts that a connection from [`begin_request`] still works.
pub(crate) fn finish_request(mut connection: TcpStream) {
    let mut response = String::new();
    connection.write_all(b"\r\n").unwrap();
    connection.read_to_string(&mut response).unwrap();
    assert!(response.starts_with("HTTP/1.1 200"), "{response}");
}

/// Opens a connection to a port of the host, and leaves a request unfinished.
pub(crate) fn begin_request(host: &Host, port: u16) -> TcpStream {
    let address = host.sh("hostname -I | cut -d ' ' -f 1");
    let mut connection = TcpStream::connect((&*address, port)).unwrap();
    connection.set_read_timeout(Some(TIMEOUT)).unwrap();
    connection
        .write_all(b"GET /held HTTP/1.1\r\nHost: a\r\nConnection: close\r\n")
        .unwrap();
    connection
}

// rules SVC-4, SVC-13
// A DHCP server that the operator has disabled must stay stopped.
#[test]
fn operator_decisions_and_open_connections_last() {
    let host = Host::new(&IMAGE, "");
    host.create_certificate("example.org");
    let stream = [json!({"type": "tcp", "port": host.backend.port(), "external_port": 2222})];
    host.configure_site(&["web.example.com"], &stream);
    // A first installation: one package's daemon has failed, and the other's was never started.
    host.sh("echo nonsense >> /etc/dnsmasq.conf
        printf '[Unit]\\nConditionPathExists=/run/installed\\n' | systemctl edit --stdin nginx");
    host.reboot();
    assert_eq!(
        host.sh("touch /run/installed; systemctl is-active nginx dnsmasq; true"),
        "inactive\nfailed"
    );
    let assert_works = || {
        host.run();
        for service in ["nginx", "dnsmasq"] {
            assert_eq!(host.reported_status(service), "success");
        }
        host.wait_until_served("https://web.example.com/");
        assert!(host.resolve("web.one.internal").is_some());
    };
    assert_works();

    let held =
        [(80, "301"), (2222, "200")].map(|(port, status)| (begin_request(&host, port), status));
    let dnsmasq = host.sh("pidof dnsmasq");
    host.create_certificate("example.com");
    host.sh("echo >> /var/lib/dnsmasq/hosts");
    host.configure_site(&["web.example.com", "new.example.com"], &stream);
    assert_works();
    assert_eq!(host.status("https://new.example.com/"), 200);
    assert_eq!(host.sh("pidof dnsmasq"), dnsmasq);
    for (mut connection, status) in held {
        let mut response = String::new();
        connection.write_all(b"\r\n").unwrap();
        connection.read_to_string(&mut response).unwrap();
        assert!(
            response.starts_with(&format!("HTTP/1.1 {status}")),
            "{response}"
        );
    }

    // With an open connection, the stop times out and leaves the unit failed. Debian's timeout
    // equals that of the stop command, so either could end first.
    let _held = begin_request(&host, 2222);
    host.sh("printf '[Service]\\nTimeoutStopSec=1\\n' | systemctl edit --stdin nginx");
    assert_eq!(
        host.sh("systemctl stop nginx; systemctl is-failed nginx"),
        "failed"
    );
    host.configure_site(&["web.example.com", "later.example.com"], &[]);
    host.assert_suspended("nginx", "was stopped");
    assert!(
        host.sh("opensource-agent check")
            .contains("nginx: nginx.service was stopped")
    );
    host.sh("systemctl start nginx");
    assert_eq!(host.status("https://later.example.com/"), 200);

    host.sh("systemctl disable --now dnsmasq; rm /etc/dnsmasq.conf
        printf '[Unit]\\nWants=dnsmasq.service\\n' | systemctl edit --stdin nginx");
    kill(&host, "nginx");
    host.assert_suspended("dnsmasq", "is disabled");
    assert_eq!(host.status("https://web.example.com/"), 200);
    host.sh(
        "grep dhcp-authoritative /etc/dnsmasq.conf && systemctl revert nginx && \
         systemctl mask --now nginx",
    );
    host.reboot();
    host.sh("rm /etc/nginx/nginx.conf /var/lib/opensource-agent/state.json*");
    host.assert_suspended("dnsmasq", "is disabled");
    host.assert_suspended("nginx", "is masked");
    host.sh("systemctl unmask nginx; systemctl enable --now dnsmasq");
    assert_works();
}

// rules SVC-15, SVC-16
#[test]
fn old_workers_are_reported_and_can_be_limited() {
    let host = Host::new(&IMAGE, "AGENT_SERVICES=nginx\nMETRICS_DIR=/srv\n");
    host.create_certificate("example.org");
    let stream = [json!({"type": "tcp", "port": host.backend.port(), "external_port": 2222})];
    let wait_for_old_workers = |count: usize| {
        host.wait_until("the idle workers have exited", |host| {
            let titles = host.sh("ps -o args= -C nginx");
            let current: usize = host.sh("getconf _NPROCESSORS_ONLN").parse().unwrap();
            titles.matches("shutting down").count() == count
                && titles.matches("worker").count() == current + count
        });
    };
    let change = |number: usize| {
        host.configure_site(&[&format!("web{number}.example.com")], &stream);
        host.run();
    };
    change(0);
    let mut held = Vec::new();
    for number in 1..=4 {
        held.push(begin_request(&host, 2222));
        change(number);
        wait_for_old_workers(number);
    }
    host.run();
    let report = host.reported_status("nginx");
    assert!(report.starts_with("success 4 old workers"), "{report}");
    let status = host.sh("opensource-agent status; cat /srv/opensource-agent.prom");
    assert!(
        status.contains(" 4, using up to")
            && !status.contains(" 0 MiB")
            && status.contains("nginx_old_workers 4"),
        "{status}"
    );

    let own = "worker_shutdown_timeout soon; worker_rlimit_nofile 9999; stream { proxy_timeout 12h; } http { server_tokens on; }";
    host.sh(&format!(
        "mkdir /etc/opensource-agent; echo '{own}' > /etc/opensource-agent/nginx.conf"
    ));
    host.run();
    let report = host.reported_status("nginx");
    assert!(
        report.starts_with("failure") && report.contains("check your settings"),
        "{report}"
    );
    host.sh("nginx -t && sed -i s/soon/1s/ /etc/opensource-agent/nginx.conf");
    host.run();
    wait_for_old_workers(4);
    let mut limited = begin_request(&host, 2222);
    change(5);
    assert_eq!(limited.read(&mut [0]).unwrap(), 0);

    // Workers from before the limit keep their connections.
    held.push(begin_request(&host, 2222));
    held.into_iter().for_each(finish_request);
    wait_for_old_workers(0);
    host.run();
    assert_eq!(host.reported_status("nginx"), "success");
}
