//! Clients cannot tell the agent's nginx from one with a plain configuration and plain reloads.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::thread;

use crate::lab::TIMEOUT;
use crate::udp::{OLD_WORKER, Site, TCP_PORT};

const UDP_PORT: u16 = 5_353;
const WORKERS: usize = 4;
const CHANGES: usize = 3;
/// Each datagram of a burst comes from the same address, and from another port.
const DATAGRAMS: usize = 100;
const SESSIONS_PER_ADDRESS: usize = 60;
/// Long enough for the sessions to outlast the next change.
const UDP_TIMEOUT: &str = "10s";

/// The results of the traffic around one change.
#[derive(Debug, PartialEq, Eq)]
struct Round {
    datagrams_delivered: usize,
    /// The status of a request through the TCP service; `None` if nginx closed the connection.
    stream_status: Option<u16>,
    new_name_status: u16,
    previous_name_status: u16,
}

fn name(change: usize) -> String {
    format!("web{change}.example.com")
}

/// The operator's limit for a block.
fn limit(zone: &str) -> String {
    format!(
        "limit_conn_zone $binary_remote_addr zone={zone}:1m; limit_conn {zone} {SESSIONS_PER_ADDRESS};"
    )
}

fn apply_with_agent(site: &Site, name: &str) {
    let (http_limit, stream_limit) = (limit("web"), limit("streams"));
    site.configure(&[name], &[UDP_PORT]);
    site.apply(
        WORKERS,
        &format!("udp_timeout {UDP_TIMEOUT}; http {{ {http_limit} }} stream {{ {stream_limit} }}"),
    );
}

fn apply_by_hand(site: &Site, name: &str) {
    let (http_limit, stream_limit) = (limit("web"), limit("streams"));
    let tcp_backend = site.host.backend;
    let udp_backend = site.backend.local_addr().unwrap();
    let configuration = format!(
        "user www-data;
        worker_processes {WORKERS};
        pid /run/nginx.pid;
        include /etc/nginx/modules-enabled/*.conf;
        events {{}}
        http {{
            {http_limit}
            ssl_certificate /etc/ssl/certs/example.com.crt;
            ssl_certificate_key /etc/ssl/private/example.com.key;
            server {{ listen 443 ssl default_server; return 404; }}
            server {{
                listen 443 ssl;
                server_name {name};
                location / {{ proxy_pass http://{tcp_backend}; }}
            }}
        }}
        stream {{
            {stream_limit}
            server {{ listen {TCP_PORT}; proxy_pass {tcp_backend}; }}
            server {{
                listen {UDP_PORT} udp reuseport;
                proxy_timeout {UDP_TIMEOUT};
                proxy_pass {udp_backend};
            }}
        }}"
    );
    site.host.write("/etc/nginx/nginx.conf", &configuration);
    site.host.sh("systemctl reload nginx");
    site.host.wait_until_served(&format!("https://{name}/"));
    site.wait_for_workers(WORKERS);
}

fn stream_status(site: &Site) -> Option<u16> {
    let mut connection = TcpStream::connect((site.address, TCP_PORT)).unwrap();
    connection.set_read_timeout(Some(TIMEOUT)).unwrap();
    let request = b"GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n";
    connection.write_all(request).ok()?;
    let mut response = String::new();
    connection.read_to_string(&mut response).ok()?;
    response.split(' ').nth(1)?.parse().ok()
}

/// On a new host, fills the limit before each change, and uses the other services after the
/// sessions have ended.
fn send_traffic(apply: fn(&Site, &str)) -> Vec<Round> {
    let site = Site::new(&[UDP_PORT]);
    let status = |change| site.host.status(&format!("https://{}/", name(change)));
    apply(&site, &name(0));

    let mut rounds = Vec::new();
    for change in 1..=CHANGES {
        let datagrams_delivered = site.burst(DATAGRAMS, UDP_PORT);
        apply(&site, &name(change));
        site.host.wait_until("the old workers have exited", |_| {
            site.count(OLD_WORKER) == 0
        });
        rounds.push(Round {
            datagrams_delivered,
            stream_status: stream_status(&site),
            new_name_status: status(change),
            previous_name_status: status(change - 1),
        });
    }
    rounds
}

// rule SVC-16: 0.7.0 ended old workers, whose sessions then counted against the limit for ever.
#[test]
fn operators_limit_acts_as_with_plain_reloads() {
    let (managed, plain) = thread::scope(|scope| {
        let plain = scope.spawn(|| send_traffic(apply_by_hand));
        (send_traffic(apply_with_agent), plain.join().unwrap())
    });
    assert_eq!(managed, plain);

    let expected = Round {
        datagrams_delivered: SESSIONS_PER_ADDRESS,
        stream_status: Some(200),
        new_name_status: 200,
        previous_name_status: 404,
    };
    assert!(plain.iter().all(|round| *round == expected), "{plain:?}");
}
