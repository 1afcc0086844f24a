//! DHCP with real clients, dead daemons, and a host without IPv6.

use serde_json::json;

use crate::containers::{Host, IMAGE};
use crate::lab::{SITE, site};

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

fn lease(host: &Host, mac: &str) -> String {
    let output = host.sh(&format!("ip -n client link set eth0 address {mac} && ip netns exec client busybox udhcpc -fnq -t 20 -T 1 -s /bin/true 2>&1"));
    output
        .split_once("lease of ")
        .unwrap()
        .1
        .split(' ')
        .next()
        .unwrap()
        .to_owned()
}

// rules SVC-4, SVC-12
#[test]
fn addresses_move_and_dead_daemons_return() {
    let host = Host::new(&IMAGE, "");
    host.sh("ip netns add client && ip link add site type veth peer name eth0 netns client &&
        ip address add 10.0.0.1/24 dev site && ip link set site up && ip -n client link set eth0 up");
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

    host.sh("systemctl stop nginx; systemctl reset-failed");
    host.disable_ipv6("nginx opensource-agent");
    host.create_certificate("example.org");
    host.configure_site(&["web.example.com"], &[]);
    host.run();
    assert_eq!(host.reported_status("nginx"), "success");
    assert!(!host.sh("ss -Hltn").contains("[::]:443"));

    host.sh("systemctl kill --signal=KILL nginx dnsmasq");
    host.wait_until("both have failed", |host| {
        host.sh("systemctl is-failed nginx dnsmasq; true") == "failed\nfailed"
    });
    host.run();
    assert_eq!(host.status("https://web.example.com/"), 200);
    assert!(host.resolve("web.one.internal").is_some());

    host.sh("systemctl stop nginx; echo nonsense > /etc/nginx/conf.d/own.conf");
    host.run();
    assert!(
        host.reported_status("nginx")
            .starts_with("failure not running")
    );
}
