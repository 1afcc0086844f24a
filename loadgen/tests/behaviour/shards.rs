//! Tests that splitting a fleet into processes changes neither its counts nor its verdict, and
//! tests of losing a process.

use std::collections::BTreeSet;
use std::process::Command;

use protocol::endpoint::Endpoint;
use protocol::outcome::Outcome;
use results::RunResult;
use results::population::IndexRange;
use results::traffic::Gauge;

use super::portal::{Portal, Proxy};
use super::program::{
    DOCUMENT, ENROLLED, RunningProcess, TestDir, assert_counters_consistent, scenario_expecting,
    small_scenario,
};

/// Seven agents in four clusters, with a key rotation, a portal restart and revocations.
fn eventful_scenario() -> String {
    let timeline = r#"
[[timeline]]
at = "500ms"
do = { operation = { kind = "agent.rotate_key", share = 0.5 } }

[[timeline]]
at = "1s"
do = { restart_portal = { with_data = true } }

[[timeline]]
at = "1500ms"
do = { revoke = { share = 0.3 } }

[[expect]]
"#;
    small_scenario(&format!(
        "{DOCUMENT}{timeline}enrolled = {{ exactly = 5 }}\n"
    ))
    .replace("count = 5", "count = 7\nservers_per_cluster = 2")
    .replace("\"2s\"", "\"3s\"")
}

/// The counts that do not depend on sync timing.
fn counts(result: &RunResult) -> impl PartialEq + std::fmt::Debug + use<> {
    let outcomes = |endpoint| result.account.endpoint(endpoint).ended.clone();
    let rotated = (&result.fleet.operations, &result.fleet.results);
    (
        [Endpoint::Enroll, Endpoint::RotateKey].map(outcomes),
        format!("{rotated:?}"),
        (result.fleet.enrolled, result.fleet.idle),
        result.populations.clone(),
        result.fleet.duplicate_identities,
    )
}

// The number of agents and their request rate do not depend on the number of processes.
// See https://github.com/puppetlabs/puppetdb/issues/3740
// Shards merge exactly, and the sum matches the counters of all portals.
// See https://github.com/locustio/locust/issues/2708
#[test]
fn sharding_does_not_change_results() {
    let run = |shards: &[&str]| {
        let dir = TestDir::with_scenario(&eventful_scenario());
        let output = dir.run(shards);
        output.assert_verdict(0, "PASS");
        let result = dir.result();
        assert_counters_consistent(&result);
        assert!(result.portal.is_some());
        (output, result)
    };
    let (unsplit, split) = std::thread::scope(|scope| {
        let unsplit = scope.spawn(|| run(&[]));
        let split = [1, 3].map(|shards: u64| {
            let run = &run;
            let shards = shards.to_string();
            scope.spawn(move || run(&["--shards", &shards]))
        });
        (
            unsplit.join().unwrap().1,
            split.map(|split| split.join().unwrap()),
        )
    });
    assert_eq!(unsplit.generator.processes, 1);
    assert_eq!(
        unsplit.fleet.idle, 2,
        "the share applies to the whole fleet, not to each shard"
    );
    for ((output, result), shards) in split.iter().zip([1, 3]) {
        assert_eq!(counts(result), counts(&unsplit), "{shards} shards");
        assert_eq!(result.generator.processes, shards + 1);
        let portals: BTreeSet<&str> = output
            .stderr
            .lines()
            .filter(|line| line.starts_with("portal: embedded, "))
            .collect();
        assert_eq!(
            portals.len() as u64,
            shards,
            "one portal per shard: {}",
            output.stderr
        );
        let syncs = |result: &RunResult| result.account.endpoint(Endpoint::Sync).planned;
        let split_syncs = syncs(result);
        let unsplit_syncs = syncs(&unsplit);
        // Three runs share this machine, so their sync counts vary. A shard counted twice would
        // exceed this tolerance.
        assert!(
            split_syncs.abs_diff(unsplit_syncs) * 2 < unsplit_syncs,
            "{split_syncs} and {unsplit_syncs} syncs"
        );
        let peak = (0..result.series.len())
            .map(|second| result.series.gauge_in(second, Gauge::Connected))
            .fold(0.0, f64::max);
        assert_eq!(peak, 7.0, "gauges add up");
    }
}

#[test]
fn rejects_more_shards_than_clusters_4() {
    let dir = TestDir::with_scenario(&eventful_scenario());
    let output = dir.run(&["--shards", "5"]);
    let last = output.assert_verdict(4, "ABORTED");
    assert_eq!(
        last,
        "ABORTED 5 shards for 4 clusters: a cluster is never split; use fewer shards (`--shards 4`)"
    );
    assert!(!dir.path("out").exists());
}

// Connections beyond one process's open file limit are spread over several processes.
// See https://github.com/nghttp2/nghttp2/issues/932
#[test]
fn shards_automatically_under_open_file_limit_0() {
    let dir = TestDir::with_scenario(&scenario_expecting(ENROLLED).replace("\"2s\"", "\"6s\""));
    let program = env!("CARGO_BIN_EXE_loadgen");
    let script = format!("ulimit -n 300; exec '{program}' run s.toml --out out --agents 150");
    let output = RunningProcess::start(&mut dir.shell(&script)).wait();
    output.assert_verdict(0, "PASS");
    let expected =
        "open files: 275 needed in each process (2 for agents, 2 for their portals), 300 allowed";
    assert!(output.stderr.contains(expected), "{output:#?}");
    let result = dir.result();
    assert_counters_consistent(&result);
    assert_eq!(
        (result.fleet.enrolled, result.generator.processes),
        (150, 3)
    );
}

/// The PID and role of each worker process.
pub(crate) fn workers(run_process: &RunningProcess) -> Vec<(u32, String)> {
    let threads = std::fs::read_dir(format!("/proc/{}/task", run_process.id())).unwrap();
    let children: String = threads
        .filter_map(|thread| std::fs::read_to_string(thread.ok()?.path().join("children")).ok())
        .collect();
    let worker = |pid: &str| {
        let arguments = std::fs::read_to_string(format!("/proc/{pid}/cmdline")).ok()?;
        let (_, role) = arguments.rsplit_once("\0worker\0")?;
        Some((pid.parse().ok()?, role.trim_end_matches('\0').to_owned()))
    };
    children.split_whitespace().filter_map(worker).collect()
}

pub(crate) fn kill(pid: u32) {
    signal("-KILL", pid);
}

fn signal(signal: &str, pid: u32) {
    let status = Command::new("sh")
        .args(["-c", "kill $0 $1", signal, &pid.to_string()])
        .status()
        .unwrap();
    assert!(status.success());
}

/// Starts a ten-minute run with two shards.
fn start_long_run() -> (TestDir, RunningProcess) {
    let dir = TestDir::with_scenario(&scenario_expecting(ENROLLED).replace("\"2s\"", "\"10m\""));
    let mut run_process = dir.start(&["--shards", "2"]);
    run_process.wait_for_line("5 s of 10 min: 5/5 enrolled");
    (dir, run_process)
}

#[test]
fn shards_share_cores_and_disable_huge_pages() {
    let (_dir, run_process) = start_long_run();
    let cores = std::thread::available_parallelism().unwrap().get();
    let mut shards = workers(&run_process);
    shards.retain(|(_, role)| role == "agents");
    assert_eq!(shards.len(), 2);
    for (pid, _) in shards {
        let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
        assert!(status.contains("THP_enabled:\t0"), "{status}");
        let threads = std::fs::read_dir(format!("/proc/{pid}/task")).unwrap();
        // The others are the main thread, the one that reads commands, and the one that copies
        // metrics.
        assert!(threads.count() <= cores.div_ceil(2) + 3, "{status}");
    }
}

#[test]
fn lost_shard_ends_run_without_evaluation_3() {
    let check = |role: &str, note: &str| {
        let (dir, run_process) = start_long_run();
        let workers = workers(&run_process);
        let roles: Vec<&str> = workers.iter().map(|(_, role)| role.as_str()).collect();
        assert_eq!(roles, ["portal", "agents", "portal", "agents"]);
        let first = workers.iter().find(|(_, worker_role)| worker_role == role);
        kill(first.unwrap().0);
        let output = run_process.wait();
        let last = output.assert_verdict(3, "OVERLOADED");
        assert_eq!(
            last,
            "OVERLOADED 2 of 5 agents of `nodes` are missing from this result, so it cannot be evaluated"
        );
        let result = dir.result();
        assert!(result.notes.contains(note), "{:?}", result.notes);
        // The other shard's counters are present and match its portal's.
        assert_counters_consistent(&result);
        let rest = IndexRange { first: 2, count: 3 };
        assert_eq!(result.populations[0].ranges, [rest]);
        assert_eq!(result.fleet.enrolled, 3);
    };
    let reason = "its process exited (killed, possibly out of memory)";
    std::thread::scope(|scope| {
        for role in ["agents", "portal"] {
            scope.spawn(move || {
                check(role, &format!("the {role} of shard 0 is lost: {reason}"));
            });
        }
    });
}

#[test]
fn workers_exit_with_their_parent() {
    let (_dir, run_process) = start_long_run();
    let workers = workers(&run_process);
    assert_eq!(workers.len(), 4);
    kill(run_process.id());
    drop(run_process);
    for (pid, role) in workers {
        // If the worker does not exit, `timeout` fails.
        let status = Command::new("timeout")
            .args(["60", "tail", "-f", "/dev/null", "--pid", &pid.to_string()])
            .status()
            .unwrap();
        assert!(status.success(), "the {role} worker is still running");
    }
}

#[test]
fn interrupt_ends_all_shards_with_report_130() {
    let (dir, run_process) = start_long_run();
    run_process.signal("-INT");
    run_process.wait().assert_verdict(130, "ABORTED");
    let result = dir.result();
    assert_counters_consistent(&result);
    assert!(result.interrupted);
    assert_eq!(result.populations[0].agent_count(), 5);
    assert_eq!(result.fleet.enrolled, 5);
}

// A stopped worker must not delay the report of the others.
#[test]
fn second_interrupt_skips_unresponsive_shard_130() {
    let (dir, mut run_process) = start_long_run();
    let workers = workers(&run_process);
    let agents = workers.iter().find(|(_, role)| role == "agents").unwrap();
    signal("-STOP", agents.0);
    run_process.signal("-INT");
    run_process.wait_for_line("interrupted: waiting for requests in flight");
    run_process.signal("-INT");
    run_process.wait().assert_verdict(130, "ABORTED");
    let result = dir.result();
    let note = "the shard 0 is lost: it did not respond immediately";
    assert!(result.notes.contains(note), "{:?}", result.notes);
    assert_counters_consistent(&result);
    assert_eq!(result.populations[0].agent_count(), 3);
}

// Identities belong to agents and not to shards, so a run with a different shard count reuses them.
#[test]
fn identities_are_reused_across_shard_counts() {
    let portal = Portal::plain();
    let dir = TestDir::with_scenario(&scenario_expecting(ENROLLED));
    dir.write("tokens", portal.tokens(5));
    let run = |extra: &[&str]| {
        dir.run_with_identities(&portal, extra)
            .assert_verdict(0, "PASS");
        let result = dir.result();
        assert_counters_consistent(&result);
        result.account.endpoint(Endpoint::Enroll).ended[Outcome::Ok]
    };
    assert_eq!(run(&["--tokens", "tokens", "--shards", "2"]), 5);
    assert_eq!(run(&["--seed", "2", "--shards", "5"]), 0);
    assert_eq!(run(&["--seed", "3"]), 0);
    assert_eq!(portal.agents().len(), 5);
}

#[test]
fn detects_duplicate_identity_across_shards_6() {
    let portal = Portal::plain();
    let proxy = Proxy::duplicating_enrollment(portal.address());
    let dir = TestDir::with_scenario(&scenario_expecting(ENROLLED));
    dir.write("tokens", portal.tokens(5));
    let options = ["--portal", &proxy.url, "--tokens", "tokens"];
    let output = dir.run(&[&options[..], &["--shards", "5"]].concat());
    let last = output.assert_verdict(6, "FAIL");
    assert_eq!(
        last,
        "FAIL 4 identities are duplicated or shared between agents (and 1 more problem)"
    );
}
