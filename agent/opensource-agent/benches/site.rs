//! Benchmarks the release binary of `opensource-agent` on a host with systemd, mainly for a run
//! that ends in 304. `cargo xtask bench site` passes the binary's path and checks the limits.

#![expect(
    clippy::unwrap_used,
    reason = "a failed unwrap shows the line at which the benchmark failed"
)]

#[expect(dead_code, reason = "the host tests use the rest of this module")]
#[path = "../../../e2e/container/mod.rs"]
mod container;

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{IpAddr, TcpListener};
use std::ops::Range;
use std::process::{Command, Stdio};

use mock_portal::{Config, Server};
use portal_core::Settings;
use portal_core::manager::KeyInput;
use protocol::checkin::SiteId;
use serde_json::json;
use tokio::time::Instant;

const BINARY: &str = "/usr/bin/opensource-agent";
const RUNS: usize = 51;

fn main() {
    let binary = std::env::args().skip(1).find(|arg| !arg.starts_with("--"));
    measure(&binary.expect("the path of a static opensource-agent binary"));
}

fn median(mut times: Vec<f64>) -> f64 {
    times.sort_by(f64::total_cmp);
    times[times.len() / 2]
}

/// The median duration of `once` over `runs` calls, in milliseconds.
fn median_ms(runs: usize, mut once: impl FnMut()) -> f64 {
    let times = (0..runs).map(|_| {
        let start = Instant::now();
        once();
        start.elapsed().as_secs_f64() * 1e3
    });
    median(times.collect())
}

fn measure(binary: &str) {
    let packages = "nginx,libnginx-mod-stream,libnginx-mod-http-js,dnsmasq,ssl-cert,openssl,curl";
    let image = container::image(
        env!("CARGO_MANIFEST_DIR"),
        &["site-host", "trixie", packages],
    );
    let host = container::Container::start(&image, &["--cap-add=NET_ADMIN"]);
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
    host.copy(binary, BINARY);
    host.copy(
        concat!(env!("CARGO_MANIFEST_DIR"), "/../packaging/opensource/share"),
        "/usr/share/opensource-agent",
    );

    let pid = container::docker_stdout(&["inspect", "--format", "{{.State.Pid}}", &host.id]);
    // Run in the host's namespaces, without the overhead of `docker exec`.
    let enter = |program: &str| {
        let mut command = Command::new("nsenter");
        command.args([
            "--target", &pid, "--mount", "--net", "--ipc", "--uts", program,
        ]);
        command
    };
    let start = |manager: &str| {
        let mut run = enter(BINARY);
        run.env("SITE_ID", "1")
            .env("MANAGER_URL", manager)
            .env("API_KEY", &key)
            .stderr(Stdio::null());
        run
    };
    let load = BackgroundLoad::start(&host);
    let pass = || assert!(start(&portal.manager_url).status().unwrap().success());
    pass();
    let agent_count = || portal.manager.site(SiteId(1)).unwrap().agents.len();
    assert_eq!(agent_count(), 1, "the site has one host");
    let pass_ms = median_ms(RUNS, pass);
    let node_ms = median_ms(RUNS, || {
        let node = Command::new("node").args(["-e", "0"]).status();
        assert!(node.expect("node is needed as the baseline").success());
    });

    let resident_mib = resident_mib(gateway, start);

    host.exec(&[
        "sh",
        "-c",
        "cd /etc/ssl && cp certs/ssl-cert-snakeoil.pem certs/example.com.crt && \
         cp private/ssl-cert-snakeoil.key private/example.com.key",
    ]);
    let mut results = json!({"pass_ms": pass_ms, "node_ms": node_ms, "resident_mib": resident_mib});
    let test = || {
        assert!(
            enter("/usr/sbin/nginx")
                .args(["-q", "-t"])
                .status()
                .unwrap()
                .success()
        );
    };
    // The wall time, and the CPU time of the command and of nginx's master process.
    let time = |once: &dyn Fn()| {
        let before = nginx_and_children_cpu_ms(&host);
        let wall_ms = median_ms(1, once);
        (wall_ms, nginx_and_children_cpu_ms(&host) - before)
    };
    for count in [1_000, 10_000] {
        let samples = [0, 1, 2].map(|revision| {
            let site = serde_json::from_value(site_with(count, revision)).unwrap();
            portal.manager.put_site(SiteId(1), site).unwrap();
            let apply = time(&pass);
            let report = &portal.manager.site(SiteId(1)).unwrap().agents[0].services;
            assert_eq!(report["nginx"]["lastApply"], "success", "{report}");
            host.exec(&[
                "grep",
                "-q",
                &format!("h0-{revision}"),
                "/etc/nginx/nginx.conf",
            ]);
            let test = time(&test);
            [apply.0, test.0, apply.1 / test.1]
        });
        let column = |index: usize| json!(median(samples.map(|it| it[index]).into()));
        results[format!("apply_{count}_ms")] = column(0);
        results[format!("test_{count}_ms")] = column(1);
        results[format!("cpu_ratio_{count}")] = column(2);
    }
    results["others_percent"] = load.percent(&host).into();
    writeln!(std::io::stdout().lock(), "{results}").unwrap();
}

/// The peak resident memory of a run, sampled while it waits for the response. It has opened
/// everything by then.
fn resident_mib(gateway: IpAddr, start: impl Fn(&str) -> Command) -> f64 {
    let manager = TcpListener::bind((gateway, 0)).unwrap();
    let url = format!("http://{}", manager.local_addr().unwrap());
    let mut run = start(&url).spawn().unwrap();
    let (mut connection, _) = manager.accept().unwrap();
    assert!(connection.read(&mut [0; 4096]).unwrap() > 0);
    let status = fs::read_to_string(format!("/proc/{}/status", run.id())).unwrap();
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    let peak = peak.unwrap().trim().trim_end_matches(" kB");
    connection
        .write_all(b"HTTP/1.1 304 Not Modified\r\n\r\n")
        .unwrap();
    drop(connection);
    assert!(run.wait().unwrap().success());
    peak.parse::<f64>().unwrap() / 1024.0
}

/// The sum of these fields of a line of `/proc`, which counts in ticks of 10 ms.
fn ticks_ms(line: &str, fields: Range<usize>) -> f64 {
    let fields = line.split_whitespace().take(fields.end).skip(fields.start);
    fields.map(|it| it.parse::<f64>().unwrap() * 10.0).sum()
}

/// The CPU time of nginx's master process and of this process's finished children
/// (proc_pid_stat(5)).
fn nginx_and_children_cpu_ms(host: &container::Container) -> f64 {
    let master = host.exec(&["sh", "-c", "cat /proc/$(cat /run/nginx.pid)/stat"]);
    ticks_ms(&master, 13..15) + ticks_ms(&fs::read_to_string("/proc/self/stat").unwrap(), 15..17)
}

/// The CPU time since the boot, in milliseconds.
struct BackgroundLoad {
    others: f64,
    total: f64,
}

impl BackgroundLoad {
    fn start(host: &container::Container) -> Self {
        let own = nginx_and_children_cpu_ms(host)
            + ticks_ms(&fs::read_to_string("/proc/self/stat").unwrap(), 13..15);
        let system = fs::read_to_string("/proc/stat").unwrap();
        let total = ticks_ms(&system, 1..9);
        let idle = ticks_ms(&system, 4..6);
        Self {
            others: total - idle - own,
            total,
        }
    }

    /// The share of all CPUs that other programs have used since the start.
    fn percent(&self, host: &container::Container) -> f64 {
        let now = Self::start(host);
        (100.0 * (now.others - self.others) / (now.total - self.total)).max(0.0)
    }
}

/// A site with `count` HTTP services, whose names depend on `revision`.
fn site_with(count: usize, revision: usize) -> serde_json::Value {
    let service = |n| json!({"type": "http", "port": 80, "host": format!("h{n}-{revision}"), "domain": "example.com"});
    let services: Vec<_> = (0..count).map(service).collect();
    let container = json!({"hostname": "web", "ipv4_address": "127.0.0.1", "services": services});
    json!({
        "name": "One",
        "domains": [{"name": "example.com"}],
        "nodes": [{"name": "n", "containers": [container]}],
    })
}
