//! Tests that produce each exit code. A test's name ends with the code that it expects.

use std::time::Duration;

use protocol::endpoint::Endpoint;

use super::portal::{Message, Portal, Proxy, ProxyAction, send_stray_request, unreachable_url};
use super::program::{
    DOCUMENT, ENROLLED, RunningProcess, TestDir, assert_counters_consistent, scenario_expecting,
    small_scenario,
};

/// An operation. Together with a document, it gives every kind of expectation data to evaluate.
const SAVE_STEP: &str = r#"
[[timeline]]
at = "800ms"
do.operation = { kind = "snapshot.save", params = { name = "nightly" } }
"#;

/// Expectations of every kind that a healthy run passes.
const PASSING: &[&str] = &[
    r#"latency = { of = "lateness", percentile = 99, at_most = "30s" }"#,
    r#"latency = { of = "connect", percentile = 99, at_most = "30s" }"#,
    r#"latency = { of = "service", endpoint = "sync", percentile = 99, at_most = "30s" }"#,
    r#"latency = { of = "response", endpoint = "sync", percentile = 50, at_most = "30s" }"#,
    r#"count = { endpoint = "sync", outcome = "ok", at_least = 5 }"#,
    r#"share = { endpoint = "sync", outcome = "ok", at_least = 1.0 }"#,
    r#"throughput = { endpoint = "sync", at_least = 1 }"#,
    r#"enrolled = { exactly = "all" }"#,
    r#"convergence = { share = 1.0, within = "30s" }"#,
    r#"staleness = { at_most = "7s" }"#,
    r#"sync_deficit = { at_most = 0.99 }"#,
    r#"operations = { kind = "snapshot.save", state = "succeeded", exactly = "all" }"#,
    r#"share = { endpoint = "sync", outcome = "ok", at_least = 1.0, from = "1s" }"#,
    r#"latency = { of = "response", endpoint = "sync", percentile = 50, at_most = "30s", from = "1s" }"#,
    r#"results = { once = "all" }"#,
    r#"recovery = { after = "1s", share = 0.2, within = "6s" }"#,
    r#"agents = { state = "connected", at_least = 0.2, from = "1s" }"#,
    r#"retries = { at_most = 2 }"#,
    r#"peak = { at_most = 100, steady = { to = "1s" } }"#,
    r#"duplicate_identities = { at_most = 0 }"#,
];

/// Expectations of every kind that a healthy run fails, each with the start of the expected reason.
/// Text after `…` must appear somewhere in the reason.
///
/// Two kinds have their own tests below: a duplicate identity violates an invariant first, and a
/// sync deficit needs a slow portal.
const FAILING: &[(&str, &str)] = &[
    (
        r#"latency = { of = "lateness", percentile = 99, at_most = "1us" }"#,
        "99 % of requests start at most 1 µs late: …, violated first at ",
    ),
    (
        r#"latency = { of = "connect", percentile = 99, at_most = "1us" }"#,
        "99 % of connections are made within 1 µs: …, violated first at ",
    ),
    (
        r#"latency = { of = "service", endpoint = "sync", percentile = 99, at_most = "1us" }"#,
        "99 % of sync requests finish within 1 µs of being sent: ",
    ),
    (
        r#"latency = { of = "response", endpoint = "sync", percentile = 50, at_most = "1us" }"#,
        "50 % of sync requests finish within 1 µs of being due: ",
    ),
    (
        r#"count = { endpoint = "sync", outcome = "ok", exactly = 0 }"#,
        "no sync requests end as `ok`: ",
    ),
    (
        r#"share = { endpoint = "sync", outcome = "ok", at_most = 0.5 }"#,
        "at most 50 % of sync requests end as `ok`: 100 %…, violated first at ",
    ),
    (
        r#"share = { endpoint = "sync", outcome = "ok", at_most = 0.5, from = "1s" }"#,
        "from 1 s on, at most 50 % of sync requests end as `ok`: 100 % (1 s to 8 s), violated first at 1 s",
    ),
    (
        r#"throughput = { endpoint = "sync", at_least = 1000000 }"#,
        "the rate of successful sync requests is at least 1000000/s: ",
    ),
    (
        r#"enrolled = { exactly = 4 }"#,
        "exactly 4 agents are enrolled: 5 of 5 (at the end)",
    ),
    (
        r#"convergence = { share = 1.0, within = "1us" }"#,
        "all agents apply a new document within 1 µs: 0 %…, violated first at ",
    ),
    (
        r#"staleness = { at_most = "1us" }"#,
        "no agent goes longer than 1 µs without a successful sync: …, violated first at ",
    ),
    (
        // Syncs are timed in whole milliseconds, so none can fall in this window.
        r#"recovery = { after = "1000500us", within = "1us" }"#,
        "after 1 s, all agents recover within 1 µs: 0 %; the slowest took … (1 s to 1 s), violated first at 1 s, by nodes-",
    ),
    (
        r#"agents = { state = "healthy", at_most = 0.1 }"#,
        "at most 10 % of the agents are `healthy` at any time: …, by nodes-",
    ),
    (
        "retries = { at_most = 0.5 }",
        "there are at most 0.5 times as many requests as successes: 1.0 times",
    ),
    (
        "results = { once = 0 }",
        "no operation results reach the portal exactly once: 5 of 5",
    ),
    (
        r#"operations = { kind = "snapshot.save", state = "failed", exactly = "all" }"#,
        "all `snapshot.save` operations end as `failed`: 0",
    ),
];

/// Long enough for the snapshots to finish on a busy machine.
fn with_snapshots(expectations: &str) -> String {
    small_scenario(&format!("{DOCUMENT}{SAVE_STEP}{expectations}")).replacen("\"2s\"", "\"8s\"", 1)
}

#[test]
fn passing_expectations_exit_0() {
    let expected: String = PASSING
        .iter()
        .map(|line| format!("[[expect]]\n{line}\n"))
        .collect();
    let dir = TestDir::with_scenario(&with_snapshots(&expected));
    let output = dir.run(&[]);
    let last = output.assert_verdict(0, "PASS");
    assert_eq!(last, "PASS 20 expectations passed");
    let passed = output
        .stdout
        .lines()
        .filter(|line| line.starts_with("pass "));
    assert_eq!(passed.count(), 20, "{output:#?}");
    let result = dir.result();
    assert_counters_consistent(&result);
    let text = format!("{output:?}{}", result.to_text());
    assert!(!text.contains("canary-"), "a secret is in {text}");
}

#[test]
fn failing_expectations_exit_1() {
    let runs: Vec<_> = FAILING
        .iter()
        .map(|(expected, prefix)| {
            let dir = TestDir::with_scenario(&with_snapshots(&format!("[[expect]]\n{expected}\n")));
            (dir.start(&[]), dir, prefix)
        })
        .collect();
    for (process, dir, prefix) in runs {
        let output = process.wait();
        let last = output.assert_verdict(1, "FAIL");
        let (prefix, detail) = prefix.split_once('…').unwrap_or((prefix, ""));
        let prefix = format!("FAIL {prefix}");
        assert!(last.starts_with(&prefix) && last.contains(detail), "{last}");
        let result = dir.result();
        assert_eq!((result.exit_code, result.expectations.len()), (1, 1));
        assert_counters_consistent(&result);
    }
}

// Agents should sync every 300 ms, but the portal takes a second per sync. The missing
// syncs are measured.
// See https://github.com/puppetlabs/puppetdb/issues/3862
#[test]
fn sync_deficit_fails_run_1() {
    let portal = Portal::plain();
    let slow = Proxy::start(portal.address(), |_, request| match request.endpoint() {
        "sync" => ProxyAction::Delay(Duration::from_secs(1)),
        _ => ProxyAction::Forward,
    });
    let dir = TestDir::with_scenario(&scenario_expecting("sync_deficit = { at_most = 0.1 }"));
    dir.write("tokens", portal.tokens(5));
    let output = dir.run(&["--portal", &slow.url, "--tokens", "tokens"]);
    let last = output.assert_verdict(1, "FAIL");
    let prefix = "FAIL at most 10 % of the expected syncs are missing: ";
    assert!(last.starts_with(prefix), "{last}");
    assert_counters_consistent(&dir.result());
}

#[test]
fn reports_all_validation_errors_2() {
    let dir = TestDir::with_scenario(
        r#"# Five mistakes.
name = "five"
duration = 120

[[population]]
name = "nodes"
cuont = 1000
count = -5

[[expect]]
share = { endpoint = "synk", outcome = "ok", at_least = 1.5 }
"#,
    );
    let expected = [
        "s.toml:3:12: duration: ",
        "s.toml:7:1: population[0].cuont: unknown key; did you mean `count`?",
        "s.toml:8:9: population[0].count: ",
        "s.toml:11:22: expect[0].share.endpoint: unknown endpoint `synk`; did you mean `sync`?",
        "s.toml:11:57: expect[0].share.at_least: ",
    ];
    dir.run(&[]).assert_usage_error(&expected);
    dir.call(&["check", "s.toml"]).assert_usage_error(&expected);
    assert_eq!(dir.entries(), ["s.toml".to_owned()].into());
}

// A generator that was suspended does not catch up in a burst, and does not evaluate the
// portal.
// See https://github.com/tokio-rs/tokio/issues/2301
#[test]
fn overloaded_generator_exits_3() {
    const STOPPED: Duration = Duration::from_secs(2);
    let scenario = scenario_expecting(ENROLLED)
        .replace("duration = \"2s\"", "duration = \"5s\"")
        .replace("p99_at_most = \"30s\"", "p99_at_most = \"900ms\"");
    let dir = TestDir::with_scenario(&scenario);
    let portal = Portal::plain();
    dir.write("tokens", portal.tokens(5));
    let (proxy, requests) = Proxy::observing(portal.address());
    let process = dir.start(&["--portal", &proxy.url, "--tokens", "tokens"]);
    let syncs = requests.iter().filter(|endpoint| endpoint == "sync");
    assert_eq!(syncs.take(20).count(), 20);
    process.signal("-STOP");
    while requests.recv_timeout(STOPPED).is_ok() {}
    process.signal("-CONT");
    let output = process.wait();
    let last = output.assert_verdict(3, "OVERLOADED");
    let prefix = "OVERLOADED the generator could not keep up: 99 % of requests started at most ";
    assert!(last.starts_with(prefix), "{last}");
    let result = dir.result();
    assert_counters_consistent(&result);
    // Each agent syncs every 250 to 350 ms, plus once on resuming. Missed syncs are not made up.
    let syncs: Vec<u64> = (0..result.series.len())
        .map(|second| result.series.started_in(second, Endpoint::Sync))
        .collect();
    assert!(syncs.iter().all(|count| *count <= 5 * 5), "{syncs:?}");
}

#[test]
fn unreachable_portal_aborts_run_4() {
    let closing = Proxy::start(([127, 0, 0, 1], 1).into(), |_, _| ProxyAction::DropResponse).url;
    let silent = Proxy::start(([127, 0, 0, 1], 1).into(), |_, _| ProxyAction::Hang).url;
    let cases = [
        (unreachable_url(), "refused"),
        (closing, ""),
        (silent, ""),
        ("https://portal.invalid".to_owned(), "portal.invalid"),
    ];
    let runs: Vec<_> = cases
        .iter()
        .map(|(url, expected)| {
            let dir = TestDir::with_scenario(&scenario_expecting(ENROLLED));
            dir.write("tokens", Portal::plain().tokens(5));
            let process =
                dir.start(&["--portal", url, "--tokens", "tokens", "--i-own-this-target"]);
            (process, dir, url, expected)
        })
        .collect();
    for (process, dir, url, expected) in runs {
        let output = process.wait();
        let last = output.assert_verdict(4, "ABORTED");
        let prefix = format!("ABORTED the portal at {url}");
        assert!(
            last.starts_with(&prefix) && last.contains(expected),
            "{last}"
        );
        assert!(output.elapsed < Duration::from_secs(30), "{output:#?}");
        assert!(!dir.path("out/result.json").exists());
    }
}

// A low open file limit is reported before the run, with a remedy, and never silently
// caps the fleet.
// See https://github.com/nghttp2/nghttp2/issues/932
#[test]
fn low_open_file_limit_aborts_before_run_4() {
    let dir = TestDir::with_scenario(&scenario_expecting(ENROLLED));
    let program = env!("CARGO_BIN_EXE_loadgen");
    let script =
        format!("ulimit -n 300; exec '{program}' run s.toml --out out --agents 101 --shards 1");
    let mut limited = dir.shell(&script);
    let output = RunningProcess::start(&mut limited).wait();
    let last = output.assert_verdict(4, "ABORTED");
    let expected = "ABORTED 101 agents need 301 open files and a process may have 300: raise the hard limit (`ulimit -Hn 301`), or \
                    leave `--shards` out";
    assert_eq!(last, expected);
    assert!(!dir.path("out").exists());
}

#[test]
fn portal_that_responds_only_to_preflight_aborts_run_4() {
    // The reachability check gets a response, but the agents do not.
    let url = Proxy::start(([127, 0, 0, 1], 1).into(), |_, request| {
        if request.start_line.starts_with("GET") {
            ProxyAction::Respond(Message::response(404, "text/plain", ""))
        } else {
            ProxyAction::DropResponse
        }
    })
    .url;
    let dir = TestDir::with_scenario(&scenario_expecting(ENROLLED));
    dir.write("tokens", Portal::plain().tokens(5));
    let output = dir.run(&["--portal", &url, "--tokens", "tokens"]);
    let last = output.assert_verdict(4, "ABORTED");
    assert!(
        last.starts_with("ABORTED the portal never responded: "),
        "{last}"
    );
    assert_counters_consistent(&dir.result());
}

// An expectation without samples does not pass.
// See https://github.com/grafana/k6/issues/1346
#[test]
fn expectation_without_samples_exits_5() {
    let cases = [
        // No agent rotates its keys.
        (
            scenario_expecting(
                r#"latency = { of = "response", endpoint = "rotate-key", percentile = 99, at_most = "1h" }"#,
            ),
            "99 % of rotate-key requests",
        ),
        // No agent starts.
        (
            scenario_expecting(r#"share = { endpoint = "sync", outcome = "ok", at_least = 0.5 }"#)
                .replace("boot_time = \"0s\"", "boot_time = \"10h\""),
            "at least 50 % of sync requests end as `ok`: no data",
        ),
        (
            scenario_expecting(r#"convergence = { share = 0.5, within = "1h" }"#),
            "50 % of the agents",
        ),
        // A required invariant is never checked.
        (
            scenario_expecting(r#"duplicate_identities = { at_most = 0, allow_empty = true }"#)
                .replace("[6, 12]", "[9]")
                .replace("boot_time = \"0s\"", "boot_time = \"10h\""),
            "invariant no-secret-leak was never checked, but the scenario requires it: it needs a document with secrets; otherwise remove it from `invariants`",
        ),
    ];
    let runs: Vec<_> = cases
        .iter()
        .map(|(scenario, prefix)| {
            let dir = TestDir::with_scenario(&scenario.replace("[6, 12]", "[]"));
            (dir.start(&[]), dir, prefix)
        })
        .collect();
    // With `allow_empty`, an expectation without samples does not fail the run.
    let allowed = cases[0].0.replace("\"1h\"", "\"1h\", allow_empty = true");
    let allowed = TestDir::with_scenario(&format!("{allowed}[[expect]]\n{ENROLLED}\n")).run(&[]);
    assert_eq!(
        allowed.assert_verdict(0, "PASS"),
        "PASS 2 expectations passed"
    );
    for (process, dir, prefix) in runs {
        let output = process.wait();
        let last = output.assert_verdict(5, "NO_DATA");
        assert!(last.starts_with(&format!("NO_DATA {prefix}")), "{last}");
        assert_eq!(dir.result().exit_code, 5);
    }
}

// A one-second run with one request or none reports the observed rate, or no rate.
// See https://github.com/giltene/wrk2/issues/138
#[test]
fn one_second_run_has_valid_statistics() {
    // The node either enrolls but is too late to sync within the second, or does not boot at all.
    let expected = r#"count = { endpoint = "enroll", outcome = "ok", exactly = 1 }"#;
    for (boot_time, code, verdict) in [("0s", 0, "PASS"), ("10h", 5, "NO_DATA")] {
        let boot_setting = format!("boot_time = \"{boot_time}\"");
        let scenario = scenario_expecting(expected)
            .replace("boot_time = \"0s\"", &boot_setting)
            .replace("tempo = 0.01", "tempo = 0.2")
            .replace("[6, 12]", "[]");
        let dir = TestDir::with_scenario(&scenario);
        let output = dir.run(&["--agents", "1", "--duration", "1s"]);
        output.assert_verdict(code, verdict);
        let result = dir.result();
        assert_counters_consistent(&result);
        let enrollments = u64::from(code == 0);
        assert_eq!(result.account.total().started, enrollments);
        let statistics = &result.figures;
        let enroll = &statistics.endpoints[Endpoint::Enroll];
        assert_eq!(
            enroll.successes_per_second,
            (enrollments == 1).then_some(1.0)
        );
        assert_eq!(
            statistics.lateness.map_or(0, |lateness| lateness.count),
            enrollments
        );
        let sync = &statistics.endpoints[Endpoint::Sync];
        assert_eq!((sync.successes_per_second, sync.error_share), (None, None));
        assert_eq!(statistics.sync_deficit, None);
    }
}

// A request that no agent sent makes the portal's counters disagree with the generator's.
// See https://github.com/giltene/wrk2/issues/56
#[test]
fn request_counter_mismatch_exits_6() {
    let dir = TestDir::with_scenario(&scenario_expecting(ENROLLED));
    let mut process = dir.start(&[]);
    let url = process.embedded_portal_url();
    send_stray_request(&url);
    let output = process.wait();
    let last = output.assert_verdict(6, "FAIL");
    assert!(
        last.starts_with("FAIL request counters are inconsistent: sync: the portal "),
        "{last}"
    );
    assert!(!dir.result().counter_errors().is_empty());
}

#[test]
fn duplicate_identity_exits_6() {
    let portal = Portal::plain();
    let proxy = Proxy::duplicating_enrollment(portal.address());
    // Four of the five agents get another agent's identity and cannot open its secrets. The
    // duplicate identities take precedence over the failed expectation.
    let dir = TestDir::with_scenario(&scenario_expecting(ENROLLED));
    dir.write("tokens", portal.tokens(5));
    let output = dir.run(&["--portal", &proxy.url, "--tokens", "tokens"]);
    let last = output.assert_verdict(6, "FAIL");
    let agents = last
        .strip_prefix("FAIL 4 identities are duplicated or shared between agents, violated by ");
    assert_eq!(
        agents.map(|agents| agents.split(", ").count()),
        Some(4),
        "{last}"
    );
    assert!(
        output
            .stdout
            .contains("fail    all agents are enrolled: 1 of 5"),
        "{output:#?}"
    );
}
