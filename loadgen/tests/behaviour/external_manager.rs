//! Runs against a stand-in for the Manager of mieweb/opensource-server: source addresses, its rate
//! limiter, missing sites and a rejected key.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufReader, Write as _};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

use serde_json::{Value, json};

use super::portal::{Message, serve_text};
use super::program::{ProcessOutput, TestDir};

const KEY: &str = "key-of-the-stand-in";
/// The original's limit of failed requests for each address.
const FAILURES_MAX: u32 = 10;
const ALL_ENROLLED: &str = "expect = [{ enrolled = { exactly = 'all' } }]";

/// Follows the check-in route of version 2026.7.4: rate limiter, CSRF guard, authentication and
/// snapshot, in that order. It runs until the test process exits.
struct StandIn {
    port: u16,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    /// The sites from 1 to this one exist.
    last_site: u64,
    /// The number of check-ins after which `last_site` takes effect.
    sites_appear_after: u64,
    check_ins: u64,
    failures: BTreeMap<IpAddr, u32>,
    addresses_by_site: BTreeMap<u64, BTreeSet<IpAddr>>,
}

impl StandIn {
    fn with_sites(last_site: u64) -> Self {
        Self::serve(TcpListener::bind("127.0.0.1:0").unwrap(), last_site)
    }

    fn serve(listener: TcpListener, last_site: u64) -> Self {
        let port = listener.local_addr().unwrap().port();
        let state = Arc::new(Mutex::new(State {
            last_site,
            ..State::default()
        }));
        let shared = Arc::clone(&state);
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let state = Arc::clone(&shared);
                std::thread::spawn(move || serve_connection(stream, &state));
            }
        });
        Self { port, state }
    }

    fn url(&self) -> String {
        format!("http://127.0.0.1:{}", self.port)
    }

    /// The addresses from which each site's host connected, in the order of the sites.
    fn addresses(&self) -> Vec<String> {
        let state = self.state.lock().unwrap();
        let join = |addresses: &BTreeSet<IpAddr>| {
            let addresses: Vec<_> = addresses.iter().map(IpAddr::to_string).collect();
            addresses.join(" ")
        };
        state.addresses_by_site.values().map(join).collect()
    }

    fn lock_out(&self, address: Ipv4Addr) {
        let mut state = self.state.lock().unwrap();
        state.failures.insert(address.into(), FAILURES_MAX);
    }
}

fn serve_connection(mut stream: TcpStream, state: &Mutex<State>) -> Option<()> {
    let peer = stream.peer_addr().ok()?.ip();
    let mut requests = BufReader::new(stream.try_clone().ok()?);
    loop {
        let request = Message::read(&mut requests)?;
        let response = state.lock().unwrap().respond(peer, &request);
        response.write(&mut stream).ok()?;
    }
}

impl State {
    fn respond(&mut self, peer: IpAddr, request: &Message) -> Message {
        if !request.start_line.starts_with("POST /api/v1/agents ") {
            return Message::response(404, "text/html", "Cannot POST");
        }
        let report: Value = serde_json::from_slice(&request.body).unwrap();
        let site = report["siteId"].as_u64().unwrap();
        self.addresses_by_site.entry(site).or_default().insert(peer);
        let failures = self.failures.entry(peer).or_default();
        if *failures >= FAILURES_MAX {
            let text = "Too many requests, please try again later.";
            return Message::response(429, "text/html", text).with_header("retry-after", "300");
        }
        let is_trusted = peer == Ipv4Addr::LOCALHOST || peer == Ipv6Addr::LOCALHOST;
        let rejection = match request.header("authorization") {
            _ if is_trusted => None,
            None => Some((403, "csrf_invalid")),
            Some(value) if value == format!("Bearer {KEY}") => None,
            Some(_) => Some((401, "unauthorized")),
        };
        if let Some((status, code)) = rejection {
            *failures += 1;
            let body = json!({"error": {"code": code, "message": "rejected"}});
            return Message::response(status, "application/json", &body.to_string());
        }
        self.check_ins += 1;
        let exists = site <= self.last_site && self.check_ins > self.sites_appear_after;
        let tag = format!("\"{site}-{exists}\"");
        if request.header("if-none-match") == Some(&tag) {
            return Message::response(304, "application/json", "").with_header("etag", &tag);
        }
        let site = exists.then(|| {
            json!({
                "id": site, "name": "load", "internalDomain": null, "dhcpRange": null, "subnetMask": null,
                "gateway": null, "dnsForwarders": null, "nodes": [],
            })
        });
        let nginx = json!({"httpServices": [], "streamServices": [], "externalDomains": []});
        let body = json!({"data": {"site": site, "nginx": nginx}});
        Message::response(200, "application/json", &body.to_string()).with_header("etag", &tag)
    }
}

/// A directory with the key, and a scenario of four hosts that check in twice a second.
fn four_hosts(duration: &str, rest: &str) -> TestDir {
    four_hosts_with_boot_time("0s", duration, rest)
}

fn four_hosts_with_boot_time(boot_time: &str, duration: &str, rest: &str) -> TestDir {
    let dir = TestDir::with_scenario(&format!(
        r#"
name = "hosts"
duration = "{duration}"
generator = {{ lateness_p99_at_most = "30s", dropped_share_at_most = 1.0 }}
{rest}
[[population]]
name = "hosts"
protocol = "check-in"
count = 4
tempo = 0.02
node = {{ boot_time = "{boot_time}" }}
"#
    ));
    dir.write("key", KEY);
    dir
}

fn note(dir: &TestDir, part: &str) -> Option<String> {
    dir.result().notes.into_iter().find(|it| it.contains(part))
}

fn assert_announced(output: &ProcessOutput, addresses: &str) {
    let line = format!("source addresses: {addresses}");
    assert!(output.stderr.contains(&line), "{output:#?}");
}

#[test]
fn with_a_key_each_host_has_its_own_address() {
    let header = format!("--header=Authorization: Bearer {KEY}");
    let cases: [(&str, &[&str]); 4] = [
        ("127.0.0.1", &["--api-key-file=key"]),
        ("localhost", &["--api-key-file=key"]),
        ("127.0.0.1", &["--api-key-file=key", "--shards=2"]),
        ("127.0.0.1", &[&header]),
    ];
    for (host, options) in cases {
        let manager = StandIn::with_sites(4);
        let url = format!("http://{host}:{}", manager.port);
        let dir = four_hosts("3s", ALL_ENROLLED);
        let output = dir.run(&[&["--manager", &url], options].concat());
        output.assert_verdict(0, "PASS");
        assert_announced(&output, "each host has its own");
        assert_eq!(
            manager.addresses(),
            ["127.0.0.2", "127.0.0.3", "127.0.0.4", "127.0.0.5"]
        );
        assert_eq!(note(&dir, "understates"), None);
    }
}

#[test]
fn without_a_key_hosts_use_the_trusted_address() {
    let manager = StandIn::with_sites(4);
    let dir = four_hosts("3s", ALL_ENROLLED);
    let output = dir.run(&["--manager", &manager.url()]);
    output.assert_verdict(0, "PASS");
    assert_announced(&output, "all hosts share one");
    assert_eq!(manager.addresses(), ["127.0.0.1"; 4]);
    assert!(note(&dir, "understates").unwrap().contains("no API key"));
    assert_eq!(note(&dir, "HTTP 429"), None);
}

#[test]
fn given_addresses_are_used_and_each_host_keeps_one() {
    let manager = StandIn::with_sites(4);
    let dir = four_hosts("3s", ALL_ENROLLED);
    let given = "--source-address=127.0.9.1,127.0.9.2,127.0.9.3";
    dir.run(&["--manager", &manager.url(), "--api-key-file=key", given])
        .assert_verdict(0, "PASS");
    assert_eq!(
        manager.addresses(),
        ["127.0.9.1", "127.0.9.2", "127.0.9.3", "127.0.9.1"]
    );
}

#[test]
fn manager_on_ipv6_is_still_reached() {
    // Containers often have no IPv6. The unit tests cover the choice of addresses there too.
    let listener = match TcpListener::bind("[::1]:0") {
        Ok(listener) => listener,
        Err(error) => {
            // The test harness would hide the output of `eprintln!`.
            let notice =
                format!("skipped manager_on_ipv6_is_still_reached: no IPv6 loopback: {error}\n");
            std::io::stderr().write_all(notice.as_bytes()).unwrap();
            return;
        }
    };
    let manager = StandIn::serve(listener, 4);
    let url = format!("http://[::1]:{}", manager.port);
    let dir = four_hosts("3s", ALL_ENROLLED);
    let output = dir.run(&["--manager", &url, "--api-key-file=key"]);
    output.assert_verdict(0, "PASS");
    assert_announced(&output, "all hosts share one");
    assert_eq!(manager.addresses(), ["::1"; 4]);
    assert!(note(&dir, "no API key is verified").is_some());
}

#[test]
fn wrong_keys_lock_out_the_hosts_at_the_same_address() {
    let manager = StandIn::with_sites(4);
    let dir = TestDir::with_scenario(
        r#"
name = "lockout"
duration = "4s"
generator = { lateness_p99_at_most = "30s", dropped_share_at_most = 1.0 }
population = [{ name = "hosts", protocol = "check-in", count = 24, tempo = 0.02, wrong_keys = 0.5, node = { boot_time = "0s" } }]
portal.check_in_keys = true
expect = [{ count = { endpoint = "check-in", outcome = "too_many_requests", at_most = 0 } }]
"#,
    );
    dir.write("key", KEY);
    dir.run(&["--manager", &manager.url(), "--api-key-file=key"])
        .assert_verdict(1, "FAIL");
    assert_eq!(manager.addresses(), ["127.0.0.2"; 24]);
    assert!(note(&dir, "HTTP 429").unwrap().contains("`wrong_keys`"));
}

#[test]
fn lockout_is_explained_only_if_hosts_share_the_address() {
    let manager = StandIn::with_sites(4);
    manager.lock_out(Ipv4Addr::LOCALHOST);
    manager.lock_out(Ipv4Addr::new(127, 0, 0, 2));
    let dir = four_hosts("3s", ALL_ENROLLED);
    dir.run(&["--manager", &manager.url()])
        .assert_verdict(1, "FAIL");
    let limited = dir.result().fleet.responses.errors[0].occurrences.count;
    let text = note(&dir, "hosts shared").unwrap();
    let measured =
        format!("{limited} of {limited} check-ins got HTTP 429 while 4 hosts shared one source");
    assert!(text.starts_with(&measured), "{text}");
    assert!(text.contains("--source-address"), "{text}");

    let dir = four_hosts("3s", ALL_ENROLLED);
    dir.run(&["--manager", &manager.url(), "--api-key-file=key"])
        .assert_verdict(1, "FAIL");
    assert_eq!(note(&dir, "hosts shared"), None);
}

#[test]
fn injected_429s_are_not_blamed_on_the_address() {
    let manager = StandIn::with_sites(4);
    let rest = r#"
timeline = [{ at = "0s", do.inject = { name = "limit", fault = { page = 429 }, times = 1 } }]
expect = [{ count = { endpoint = "check-in", outcome = "too_many_requests", at_least = 1 } }]
"#;
    let dir = four_hosts("3s", rest);
    dir.run(&["--manager", &manager.url()])
        .assert_verdict(0, "PASS");
    assert_eq!(note(&dir, "hosts shared"), None);
}

#[test]
fn run_stops_when_sites_are_missing() {
    for (last_site, shards, reason) in [
        (
            0,
            "--shards=1",
            "4 of 4 hosts it answered (first: site 1); create sites 1 to 4",
        ),
        (
            3,
            "--shards=2",
            "1 of 4 hosts it answered (first: site 4); create sites 1 to 4, or run fewer hosts",
        ),
    ] {
        let manager = StandIn::with_sites(last_site);
        let dir = four_hosts("2m", ALL_ENROLLED);
        let output = dir.run(&["--manager", &manager.url(), shards]);
        let verdict = output.assert_verdict(5, "NO_DATA");
        let reason = format!("the Manager had no site for {reason}");
        assert!(verdict.contains(&reason), "{output:#?}");
        assert_eq!(dir.result().stopped, Some(reason));
    }
}

#[test]
fn capacity_search_stops_when_sites_are_missing() {
    let manager = StandIn::with_sites(0);
    let dir = four_hosts(
        "2m",
        "expect = [{ latency = { of = 'response', percentile = 99, at_most = '20s' } }]",
    );
    let url = manager.url();
    let output = dir.call(&[
        "capacity",
        "s.toml",
        "--out=out",
        "--manager",
        &url,
        "--agents=4",
        "--start=4",
    ]);
    assert!(!output.status.success(), "{output:#?}");
    let reason = dir.result().stopped.unwrap();
    assert!(reason.contains("had no site for 4 of 4"), "{reason}");
}

/// Each run lasts longer than it takes to confirm a missing site.
#[test]
fn run_continues_unless_a_needed_site_is_missing() {
    let run = |url: &str, expectations: &str, code: i32, verdict: &str| {
        // One second at the hosts' tempo, so that a fault at 0s precedes their first check-in.
        let dir = four_hosts_with_boot_time("50s", "12s", expectations);
        dir.run(&["--manager", url]).assert_verdict(code, verdict);
        assert_eq!(dir.result().stopped, None);
        note(&dir, "had no site")
    };
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let manager = StandIn::with_sites(4);
            manager.state.lock().unwrap().sites_appear_after = 4;
            assert_eq!(run(&manager.url(), ALL_ENROLLED, 0, "PASS"), None);
        });
        scope.spawn(|| {
            let on_purpose = "expect = [{ enrolled = { exactly = 3 } }]";
            let text = run(&StandIn::with_sites(3).url(), on_purpose, 0, "PASS");
            assert!(text.unwrap().contains("1 of 4 hosts"));
        });
        scope.spawn(|| {
            let wrong_url = format!("{}/wrong", StandIn::with_sites(0).url());
            assert_eq!(run(&wrong_url, ALL_ENROLLED, 1, "FAIL"), None);
        });
        scope.spawn(|| {
            let other_server = serve_text(200, r#"{"data": {}}"#);
            assert_eq!(run(&other_server, ALL_ENROLLED, 1, "FAIL"), None);
        });
        scope.spawn(|| {
            let fault = "timeline = [{ at = '0s', do.inject = { name = 'x', fault = { snapshot = 'other_site' } } }]";
            let rest = format!("{fault}\n{ALL_ENROLLED}");
            assert_eq!(run(&StandIn::with_sites(4).url(), &rest, 1, "FAIL"), None);
        });
    });
}

#[test]
fn run_stops_when_every_key_is_rejected_and_keeps_its_exit_code() {
    let share = "warm_up = '12s'\nexpect = [{ share = { endpoint = 'check-in', outcome = 'not_modified', at_least = 0.9 } }]";
    let latency =
        "expect = [{ latency = { endpoint = 'check-in', outcome = 'not_modified', p99 = '1s' } }]";
    std::thread::scope(|scope| {
        for (expectations, option, code, verdict) in [
            (ALL_ENROLLED, "--shards=2", 1, "FAIL"),
            (share, "--source-address=127.0.9.1", 1, "FAIL"),
            (latency, "--shards=1", 5, "NO_DATA"),
        ] {
            scope.spawn(move || {
                let manager = StandIn::with_sites(4);
                let dir = four_hosts("2m", expectations);
                dir.write("key", "Wrong-key-4711");
                let output = dir.run(&["--manager", &manager.url(), "--api-key-file=key", option]);
                let reason = output.assert_verdict(code, verdict);
                assert!(
                    reason.contains("no host checked in: HTTP 401 unauthorized"),
                    "{reason}"
                );
                assert!(
                    reason.contains("with the API key in key (--api-key-file)"),
                    "{reason}"
                );
                assert!(dir.result().stopped.is_some());
                assert!(!output.stdout.contains("inject a fault"), "{output:#?}");
            });
        }
    });
}

/// Each run lasts longer than it takes to confirm a rejected key.
#[test]
fn run_continues_if_a_rejection_is_allowed_injected_or_partial() {
    let injected = format!(
        "{ALL_ENROLLED}\ntimeline = [{{ at = '0s', do.inject = {{ name = 'x', fault.page = 401 }} }}]"
    );
    let one_trusted = "--source-address=127.0.0.1,127.0.9.2,127.0.9.3,127.0.9.4";
    std::thread::scope(|scope| {
        for (rest, option, code, verdict) in [
            (
                "expect = [{ enrolled = { exactly = 0 } }]",
                "--shards=1",
                0,
                "PASS",
            ),
            (injected.as_str(), "--shards=1", 1, "FAIL"),
            (ALL_ENROLLED, one_trusted, 1, "FAIL"),
        ] {
            scope.spawn(move || {
                let manager = StandIn::with_sites(4);
                let dir = four_hosts("12s", rest);
                dir.write("key", "Wrong-key-4711");
                dir.run(&["--manager", &manager.url(), "--api-key-file=key", option])
                    .assert_verdict(code, verdict);
                assert_eq!(dir.result().stopped, None);
            });
        }
    });
}
