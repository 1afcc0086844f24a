//! What the program of a site's host takes, as it is given away: a run that ends in 304, on a host with systemd.
//! `cargo xtask bench site` calls this with that program, and knows the bounds.

#![expect(
    clippy::unwrap_used,
    reason = "a measurement that unwraps fails with the line that was wrong"
)]

#[expect(dead_code, reason = "tests of a host need more of it")]
#[path = "../../../e2e/container/mod.rs"]
mod container;

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{IpAddr, TcpListener};
use std::process::{Command, Stdio};

use mock_portal::{Config, Server};
use portal_core::Settings;
use portal_core::manager::KeyInput;
use protocol::checkin::SiteId;
use serde_json::json;
use tokio::time::Instant;

const PROGRAM: &str = "/usr/bin/opensource-agent";
const RUNS: usize = 51;

fn main() {
    let program = std::env::args()
        .skip(1)
        .find(|word| !word.starts_with("--"));
    measure(&program.expect("the program of a host, static"));
}

fn median(mut times: Vec<f64>) -> f64 {
    times.sort_by(f64::total_cmp);
    times[times.len() / 2]
}

/// How long something takes, half of the times, in milliseconds.
fn ms(runs: usize, mut once: impl FnMut()) -> f64 {
    let times = (0..runs).map(|_| {
        let begun = Instant::now();
        once();
        begun.elapsed().as_secs_f64() * 1e3
    });
    median(times.collect())
}

fn measure(program: &str) {
    let packages = "nginx,libnginx-mod-stream,dnsmasq,ssl-cert,openssl,curl";
    let image = container::image(
        env!("CARGO_MANIFEST_DIR"),
        &["site-host", "trixie", packages],
    );
    let host = container::Container::start(&image, |it| {
        testcontainers::ImageExt::with_cap_add(it, "NET_ADMIN")
    });
    let gateway = host.gateway();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let mut config = Config::new(Settings::of_seed(1));
    config.agents = (gateway, 0).into();
    let portal = runtime.block_on(Server::start(config)).unwrap();
    let site = json!({"name": "One", "domains": []});
    let site = serde_json::from_value(site).unwrap();
    portal.manager.put_site(SiteId(1), site).unwrap();
    let key = portal.manager.make_key(KeyInput { admin: true }).key;
    while !host.is_up() {
        std::thread::yield_now();
    }
    host.copy(program, PROGRAM);
    host.copy(
        concat!(env!("CARGO_MANIFEST_DIR"), "/../packaging/opensource/share"),
        "/usr/share/opensource-agent",
    );

    let pid = container::told(&["inspect", "--format", "{{.State.Pid}}", &host.id]);
    // In the host's place, and with nothing between this process and the program.
    let start = |manager: &str| {
        let mut run = Command::new("nsenter");
        run.args([
            "--target", &pid, "--mount", "--net", "--ipc", "--uts", PROGRAM,
        ])
        .env("SITE_ID", "1")
        .env("MANAGER_URL", manager)
        .env("API_KEY", &key)
        .stderr(Stdio::null());
        run
    };
    let pass = || assert!(start(&portal.manager_url).status().unwrap().success());
    pass();
    let asked = || portal.manager.site(SiteId(1)).unwrap().agents.len();
    assert_eq!(asked(), 1, "the site has one host");
    let pass_ms = ms(RUNS, pass);
    let node_ms = ms(RUNS, || {
        let node = Command::new("node").args(["-e", "0"]).status();
        assert!(node.expect("node is what it is held against").success());
    });

    let resident_mib = resident_mib(gateway, start);

    host.exec(&["sh", "-c", "cd /etc/ssl && cp certs/ssl-cert-snakeoil.pem certs/example.com.crt && cp private/ssl-cert-snakeoil.key private/example.com.key"]);
    let [small, large] = [1_000, 10_000].map(|count| {
        portal
            .manager
            .put_site(SiteId(1), serde_json::from_value(site_with(count)).unwrap())
            .unwrap();
        let apply_ms = ms(1, pass);
        let report = &portal.manager.site(SiteId(1)).unwrap().agents[0].services;
        assert_eq!(report["nginx"]["lastApply"], "success", "{report}");
        (apply_ms, ms(1, || drop(host.exec(&["nginx", "-q", "-t"]))))
    });
    let figures = json!({
        "pass_ms": pass_ms, "node_ms": node_ms, "resident_mib": resident_mib,
        "apply_1000_ms": small.0, "test_1000_ms": small.1, "apply_10000_ms": large.0, "test_10000_ms": large.1,
    });
    writeln!(std::io::stdout().lock(), "{figures}").unwrap();
}

/// The most that a run has of memory, looked at while it waits for its answer: it has opened everything by then.
fn resident_mib(gateway: IpAddr, start: impl Fn(&str) -> Command) -> f64 {
    let manager = TcpListener::bind((gateway, 0)).unwrap();
    let url = format!("http://{}", manager.local_addr().unwrap());
    let mut run = start(&url).spawn().unwrap();
    let (mut connection, _) = manager.accept().unwrap();
    assert!(connection.read(&mut [0; 4096]).unwrap() > 0);
    let status = fs::read_to_string(format!("/proc/{}/status", run.id())).unwrap();
    let highest = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    let highest = highest.unwrap().trim().trim_end_matches(" kB");
    connection
        .write_all(b"HTTP/1.1 304 Not Modified\r\n\r\n")
        .unwrap();
    drop(connection);
    assert!(run.wait().unwrap().success());
    highest.parse::<f64>().unwrap() / 1024.0
}

/// A site with `count` HTTP services.
fn site_with(count: usize) -> serde_json::Value {
    let service =
        |n| json!({"type": "http", "port": 80, "host": format!("h{n}"), "domain": "example.com"});
    let services: Vec<_> = (0..count).map(service).collect();
    let container = json!({"hostname": "web", "ipv4_address": "127.0.0.1", "services": services});
    json!({
        "name": "One",
        "domains": [{"name": "example.com"}],
        "nodes": [{"name": "n", "containers": [container]}],
    })
}
