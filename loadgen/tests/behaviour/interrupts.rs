//! Tests of interrupting a run: gracefully with one signal, immediately with two, and before it has
//! started.

use std::fs;
use std::sync::mpsc::{Receiver, channel};

use protocol::endpoint::Endpoint;
use results::RunResult;

use super::portal::{Portal, Proxy, ProxyAction, call_control};
use super::program::{
    ENROLLED, ProcessOutput, RunningProcess, TestDir, assert_counters_consistent,
    scenario_expecting,
};

/// Starts a ten-minute run through a proxy that drops syncs if `silent` is set. The receiver yields
/// the endpoint of each request.
fn start_long_run(
    dir: &TestDir,
    portal: &Portal,
    silent: bool,
) -> (RunningProcess, Receiver<String>, Proxy) {
    dir.write(
        "s.toml",
        scenario_expecting(ENROLLED).replace("\"2s\"", "\"10m\""),
    );
    dir.write("tokens", portal.tokens(5));
    let (sender, requests) = channel();
    let proxy = Proxy::start(portal.address(), move |_, request| {
        let _ = sender.send(request.endpoint().to_owned());
        match request.endpoint() {
            "sync" if silent => ProxyAction::Hang,
            _ => ProxyAction::Forward,
        }
    });
    let process = dir.start(&["--portal", &proxy.url, "--tokens", "tokens"]);
    (process, requests, proxy)
}

fn wait_for_syncs(requests: &Receiver<String>, count: usize) {
    let syncs = requests.iter().filter(|endpoint| endpoint == "sync");
    assert_eq!(syncs.take(count).count(), count);
}

/// Asserts that a run ended as interrupted, and returns its result.
fn assert_interrupted(dir: &TestDir, output: &ProcessOutput) -> RunResult {
    let last = output.assert_verdict(130, "ABORTED");
    assert_eq!(last, "ABORTED interrupted; the report is partial");
    let result = dir.result();
    assert!(result.interrupted);
    assert_eq!(
        (result.verdict, result.exit_code),
        (results::Verdict::Aborted, 130)
    );
    assert_counters_consistent(&result);
    result
}

// Ctrl-C keeps the measurements so far and evaluates the expectations on them.
// See https://github.com/artilleryio/artillery/issues/3406
#[test]
fn interrupted_run_writes_partial_report_130() {
    let runs = ["-INT", "-TERM"].map(|signal| {
        let dir = TestDir::new();
        let portal = Portal::plain();
        (start_long_run(&dir, &portal, false), dir, portal, signal)
    });
    for ((mut process, requests, _proxy), dir, _portal, signal) in runs {
        wait_for_syncs(&requests, 10);
        process.signal(signal);
        process.wait_for_line(
            "interrupted: waiting for requests in flight; interrupt again to report immediately",
        );
        let output = process.wait();
        let result = assert_interrupted(&dir, &output);
        assert!(result.account.total().successes() >= 10, "{signal}");
        // Rates cover only the time that actually elapsed.
        let window_secs = result.run.window.length().as_seconds();
        assert!(window_secs < 600.0, "{signal}: {window_secs} s");
        let sync = &result.figures.endpoints[Endpoint::Sync];
        assert_eq!(
            sync.successes_per_second,
            Some(sync.successes as f64 / window_secs)
        );
        let expected = "pass    all agents are enrolled: 5 of 5 (at the end)";
        assert!(output.stdout.contains(expected), "{output:#?}");
    }
}

// If a response never arrives, the first Ctrl-C waits briefly and the second does not
// wait.
// See https://github.com/artilleryio/artillery/issues/3406
#[test]
fn second_interrupt_reports_immediately_130() {
    let dir = TestDir::new();
    let portal = Portal::plain();
    let (mut process, requests, _proxy) = start_long_run(&dir, &portal, true);
    wait_for_syncs(&requests, 5);
    process.signal("-INT");
    process.wait_for_line("interrupted: waiting for requests in flight");
    process.signal("-INT");
    process.wait_for_line("interrupted: reporting immediately");
    let output = process.wait();
    let result = assert_interrupted(&dir, &output);
    // The requests are aborted instead of timing out.
    assert_eq!(
        result.account.total().ended[protocol::outcome::Outcome::Aborted],
        5
    );
}

// `timeout` signals its child and then the whole process group, so SIGTERM arrives twice.
#[test]
fn repeated_sigterm_stays_graceful_130() {
    let dir = TestDir::new();
    let portal = Portal::plain();
    let (mut process, requests, _proxy) = start_long_run(&dir, &portal, true);
    wait_for_syncs(&requests, 5);
    process.signal("-TERM");
    process.signal("-TERM");
    process.wait_for_line("interrupted: waiting for requests in flight");
    let output = process.wait();
    assert!(
        !output.stderr.contains("reporting immediately"),
        "{output:#?}"
    );
    assert_interrupted(&dir, &output);
}

// A previous result must not be mistaken for this run's, however this run ends.
#[test]
fn previous_result_is_renamed_at_start() {
    let dir = TestDir::new();
    let portal = Portal::plain();
    fs::create_dir(dir.path("out")).unwrap();
    dir.write("out/result.json", "of the run before");
    let (mut process, requests, _proxy) = start_long_run(&dir, &portal, false);
    wait_for_syncs(&requests, 5);
    assert!(!dir.path("out/result.json").exists());
    let previous = fs::read_to_string(dir.path("out/result-before.json")).unwrap();
    assert_eq!(previous, "of the run before");
    process.signal("-INT");
    process.wait_for_line("interrupted");
    assert_interrupted(&dir, &process.wait());
}

const KUBERNETES: [&str; 6] = [
    "kubernetes",
    "run",
    "s.toml",
    "--shards=1",
    "--image=i",
    "--out=out",
];

// Even if a run cannot start, an earlier passing result must not remain in its place.
#[test]
fn failed_start_leaves_no_stale_result_4() {
    let dir = TestDir::with_scenario(&scenario_expecting(ENROLLED));
    fs::create_dir(dir.path("out")).unwrap();
    let unreachable_portal = ["--portal", "http://127.0.0.1:1", "--tokens", "none"];
    let bad_trace_path = ["sim", "s.toml", "--out", "out", "--trace", "none/trace"];
    for arguments in [
        &[&["run", "s.toml", "--out", "out"][..], &unreachable_portal].concat()[..],
        &[&KUBERNETES[..], &unreachable_portal].concat(),
        &bad_trace_path,
    ] {
        dir.write("out/result.json", "of the run before");
        dir.call(arguments).assert_verdict(4, "ABORTED");
        assert!(!dir.path("out/result.json").exists(), "{arguments:?}");
        let previous = fs::read_to_string(dir.path("out/result-before.json")).unwrap();
        assert_eq!(previous, "of the run before");
    }
}

// The first Ctrl-C does not wait forever either.
// See https://github.com/artilleryio/artillery/issues/3406
#[test]
fn single_interrupt_ends_hanging_run_130() {
    let dir = TestDir::new();
    let portal = Portal::plain();
    let (mut process, requests, _proxy) = start_long_run(&dir, &portal, true);
    wait_for_syncs(&requests, 5);
    process.signal("-INT");
    process.wait_for_line("interrupted: waiting for requests in flight");
    let output = process.wait();
    let result = assert_interrupted(&dir, &output);
    assert_eq!(
        result.account.total().ended[protocol::outcome::Outcome::Aborted],
        5
    );
    // The grace period does not count toward staleness.
    let longest = result.fleet.syncs.staleness.quantile(1.0).unwrap();
    assert!(longest <= result.run.window.until, "{longest}");
}

#[test]
fn interrupt_before_start_writes_no_files_130() {
    let (sender, requests) = channel();
    let silent = Proxy::start(([127, 0, 0, 1], 1).into(), move |_, _| {
        let _ = sender.send(());
        ProxyAction::Hang
    });
    let dir = TestDir::with_scenario(&scenario_expecting(ENROLLED));
    dir.write("tokens", Portal::plain().tokens(5));
    let before = dir.entries();
    let process = dir.start(&["--portal", &silent.url, "--tokens", "tokens"]);
    requests.recv().unwrap();
    process.signal("-INT");
    let output = process.wait();
    let last = output.assert_verdict(130, "ABORTED");
    assert_eq!(last, "ABORTED interrupted before the run started");
    assert_eq!(dir.entries(), before);
}

// The token command and all of its child processes must end with the run.
#[test]
fn interrupt_stops_token_command_130() {
    let commands = [
        (&["run", "s.toml"][..], "the run started"),
        (&KUBERNETES, "the run started"),
        (&["conformance", "portal"], "the last case ended"),
        (&["probe"], "the probe ended"),
    ];
    for (command, phase) in commands {
        for signal in ["-INT", "-TERM", "-HUP"] {
            let dir = TestDir::with_scenario(&scenario_expecting(ENROLLED));
            let token_command = "cmd:echo making >&2; sleep 600; cat tokens";
            let target = ["--portal", "http://127.0.0.1:1", "--tokens", token_command];
            let mut process = RunningProcess::start(dir.loadgen(command).args(target));
            process.wait_for_line("making");
            process.signal(signal);
            let output = process.wait();
            let last = output.assert_verdict(130, "ABORTED");
            assert_eq!(last, format!("ABORTED interrupted before {phase}"));
        }
    }
}

// Progress is printed every five seconds, as plain text that fits common terminal widths.
// See https://github.com/grafana/k6/issues/1580
#[test]
fn embedded_portal_run_prints_progress_and_handles_interrupt_130() {
    let dir = TestDir::with_scenario(&scenario_expecting(ENROLLED).replace("\"2s\"", "\"10m\""));
    let mut process = dir.start(&[]);
    let line = process.wait_for_line("5 s of 10 min:");
    assert!(line.contains("5 s of 10 min: 5/5 enrolled | "), "{line}");
    assert!(line.contains("expectations: 1 pending"), "{line}");
    assert!(line.chars().count() <= 120, "{line}");
    process.signal("-INT");
    let output = process.wait();
    assert_eq!(
        output.stderr.matches(" enrolled | ").count(),
        1,
        "{output:#?}"
    );
    let result = assert_interrupted(&dir, &output);
    assert!(result.portal.is_some());
    assert_eq!(result.fleet.enrolled, 5);
}

#[test]
fn fault_cleared_through_control_api_keeps_injection_count() {
    let fault_step = "[[timeline]]\nat = \"0s\"\ndo.inject = { name = \"storm\", fault = { delay = \"1ms\" } }\n";
    let endless = scenario_expecting(ENROLLED).replace("\"2s\"", "\"10m\"");
    let dir = TestDir::with_scenario(&format!("{endless}\n{fault_step}"));
    let mut process = dir.start(&[]);
    let line = process.wait_for_line("mock-portal fault clear --lab-url ");
    let (_, lab_url) = line.rsplit_once(' ').unwrap();
    process.wait_for_line(" 5/5 enrolled");
    let (status, cleared) = call_control(lab_url, "DELETE", "/faults", "");
    assert_eq!(
        (status, &cleared["faults"][0]["name"]),
        (200, &"storm".into())
    );
    process.signal("-INT");
    let result = assert_interrupted(&dir, &process.wait());
    let injections = result.portal.unwrap().struck["storm"];
    assert!(injections > 0 && cleared["faults"][0]["struck"] == injections);
}
