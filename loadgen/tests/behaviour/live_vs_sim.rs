//! Tests that a scenario gives the same verdict for each expectation, and similar request counts,
//! live and in virtual time.
//!
//! Agents choose the same random delays in both modes. The remaining difference is the wall clock:
//! the duration of a live request depends on the machine and shifts later requests, so the counts
//! at the end differ slightly. [`super::check_in`] compares the check-in scenarios in the same way.

use std::collections::BTreeSet;

use protocol::endpoint::Endpoint;
use results::{Exit, RunResult, Verdict};

use super::pauses::repeat_after_pauses;
use super::program::{DOCUMENT, TestDir, assert_counters_consistent, small_scenario};

/// Each scenario's name, its timeline and expectations, and the expected exit status.
const SCENARIOS: [(&str, &str, Exit); 6] = [
    (
        "calm",
        r#"
[[expect]]
share = { endpoint = "sync", outcome = "ok", at_least = 1.0 }
[[expect]]
convergence = { share = 1.0, within = "3s" }
[[expect]]
count = { endpoint = "sync", outcome = "ok", at_least = 100 }
"#,
        Exit::Passed,
    ),
    (
        "operations",
        r#"
[[timeline]]
at = "1500ms"
do.operation = { kind = "snapshot.save", params = { name = "nightly" } }
[[timeline]]
at = "2s"
do.operation = { kind = "agent.rotate_key" }
[[expect]]
operations = { kind = "snapshot.save", state = "succeeded", exactly = "all" }
[[expect]]
results = { once = "all" }
"#,
        Exit::Passed,
    ),
    (
        "outage",
        r#"
[[timeline]]
at = "1500ms"
do.inject = { name = "gone", fault = "refuse", lasts = "500ms" }
[[expect]]
count = { endpoint = "sync", outcome = "connect_refused", at_least = 10 }
[[expect]]
recovery = { after = "2s", share = 1.0, within = "1900ms" }
"#,
        Exit::Passed,
    ),
    (
        "refusals",
        r#"
[[timeline]]
at = "1s"
do.inject = { name = "some", fault = { problem = { code = "internal" } }, when = { endpoint = "sync", every = 4 } }
[[expect]]
share = { endpoint = "sync", outcome = "ok", at_least = 0.99 }
[[expect]]
retries = { endpoint = "sync", at_most = 2 }
"#,
        Exit::Failed,
    ),
    (
        "wires",
        r#"
[[timeline]]
at = "500ms"
do.inject = { name = "in-chunks", fault = { http = "chunked" }, when = { endpoint = "sync", every = 2 } }
[[timeline]]
at = "500ms"
do.inject = { name = "bit", fault = { flip_bit = "anywhere" }, when = { endpoint = "sync", probability = 0.3 } }
[[timeline]]
at = "500ms"
do.inject = { name = "cut", fault = { close = { byte = 150 } }, when = { endpoint = "sync", probability = 0.2 } }
[[timeline]]
at = "500ms"
do.inject = { name = "behind-the-end", fault = { reset = { byte = 1_000_000 } }, when = { endpoint = "sync" } }
[[expect]]
count = { endpoint = "sync", outcome = "closed_early", at_least = 5 }
[[expect]]
count = { endpoint = "sync", outcome = "broken_answer", at_least = 5 }
"#,
        // One of the rules never triggers.
        Exit::NoData,
    ),
    (
        "nobody",
        r#"
[[expect]]
count = { endpoint = "manifest", outcome = "not_found", exactly = 0 }
[[expect]]
staleness = { at_most = "1ms" }
"#,
        Exit::Failed,
    ),
];

/// Whether two request counts differ by no more than wall-clock timing can explain.
fn is_near(one: u64, other: u64) -> bool {
    let larger = one.max(other);
    larger - one.min(other) <= 5 + larger / 5
}

/// Runs a scenario live and in virtual time. Both runs must end with `exit`.
pub(super) fn run_live_and_simulated(
    scenario: &str,
    options: &[&str],
    exit: Exit,
) -> (RunResult, RunResult) {
    let dir = TestDir::with_scenario(scenario);
    let run = |command: &str| -> RunResult {
        let output = dir.call(&[&[command, "s.toml", "--out", "out"], options].concat());
        assert_eq!(
            output.status.code(),
            Some(i32::from(exit.code())),
            "{output:#?}"
        );
        let result = dir.result();
        assert_counters_consistent(&result);
        result
    };
    (run("run"), run("sim"))
}

pub(super) fn assert_same_verdicts(name: &str, live: &RunResult, simulated: &RunResult) {
    let verdicts = |result: &RunResult| -> Vec<(String, Verdict)> {
        result
            .expectations
            .iter()
            .map(|it| (it.text.clone(), it.verdict))
            .collect()
    };
    assert_eq!(verdicts(live), verdicts(simulated), "{name}");
    assert_eq!(live.fleet.enrolled, simulated.fleet.enrolled, "{name}");
}

/// Compares the injections of each rule, and the requests by endpoint and outcome.
pub(super) fn assert_similar_counts(name: &str, live: &RunResult, simulated: &RunResult) {
    let injections = |result: &RunResult| result.portal.clone().unwrap().struck;
    let simulated_injections = injections(simulated);
    for (rule, times) in injections(live) {
        let simulated_count = simulated_injections[&rule];
        assert!(
            is_near(times, simulated_count) && (times == 0) == (simulated_count == 0),
            "{name}: `{rule}` triggered {times} times live, {simulated_count} times in virtual time"
        );
    }
    for endpoint in Endpoint::ALL {
        let outcomes = |result: &RunResult| result.account.endpoint(*endpoint).ended.clone();
        let live = outcomes(live);
        let simulated = outcomes(simulated);
        for (outcome, count) in live.iter() {
            let simulated_count = simulated[outcome];
            assert!(
                is_near(*count, simulated_count),
                "{name}: {count} {endpoint} requests end as `{outcome}` live, {simulated_count} in virtual time"
            );
        }
    }
}

#[test]
fn live_and_simulated_runs_agree() {
    // Two at a time, because live runs that compete for the CPU send fewer requests.
    SCENARIOS.chunks(2).for_each(compare_side_by_side);
}

fn compare_side_by_side(scenarios: &[(&str, &str, Exit)]) {
    std::thread::scope(|scope| {
        for &(name, extra, exit) in scenarios {
            scope.spawn(move || {
                repeat_after_pauses(|| {
                    let scenario = small_scenario(&format!("{DOCUMENT}{extra}"));
                    let size = ["--agents", "20", "--duration", "4s"];
                    let (live, simulated) = run_live_and_simulated(&scenario, &size, exit);
                    assert_same_verdicts(name, &live, &simulated);
                    assert_similar_counts(name, &live, &simulated);
                });
            });
        }
    });
}

/// A run so short that no agent has time for a second connection.
const TLS_FAULTS: &str = r#"
name = "doors"
seed = 1
duration = "4s"
generator = { lateness_p99_at_most = "30s", dropped_share_at_most = 1.0 }

[[population]]
name = "nodes"
count = 12
node = { boot_time = "1s", task_cost = "1ms" }

[[timeline]]
at = "0s"
do.inject = { name = "door", fault = { tls = "closed" }, when = { probability = 0.3 } }

[[expect]]
enrolled = { at_least = 1 }
"#;

// TLS fails before the portal knows which agent is connecting.
#[test]
fn tls_faults_do_not_depend_on_fleet_size() {
    let dir = TestDir::with_scenario(TLS_FAULTS);
    let not_enrolled = |command: &str, agents: &str| -> BTreeSet<String> {
        dir.call(&[command, "s.toml", "--agents", agents, "--out", "out"]);
        dir.result()
            .fleet
            .not_enrolled
            .names()
            .into_iter()
            .map(|agent| agent.node)
            .collect()
    };
    let in_fleet = not_enrolled("run", "12");
    assert!(
        in_fleet.contains("nodes-1") && (2..5).contains(&in_fleet.len()),
        "{in_fleet:?}"
    );
    assert_eq!(not_enrolled("sim", "12"), in_fleet);
    for command in ["run", "sim"] {
        let alone = not_enrolled(command, "1");
        assert_eq!(alone, ["nodes-1".to_owned()].into(), "{command}");
    }
}
