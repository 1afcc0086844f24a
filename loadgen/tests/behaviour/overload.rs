//! Tests of a generator that cannot keep up: the forecast, `--ramp`, and what a late run says.

use std::time::Duration;

use results::Micros;

use super::portal::sleep;
use super::program::{ENROLLED, RunningProcess, TestDir, scenario_expecting};

/// A suspension fails this expectation for every agent.
const FRESH: &str = r#"staleness = { at_most = "1s" }"#;

/// A run whose five agents may be 900 ms late.
fn strict_scenario(expected: &str, duration: &str) -> TestDir {
    let scenario = scenario_expecting(expected)
        .replace("duration = \"2s\"", &format!("duration = \"{duration}\""))
        .replace("p99_at_most = \"30s\"", "p99_at_most = \"900ms\"");
    TestDir::with_scenario(&scenario)
}

/// Makes the next request of every agent late.
fn suspend(process: &RunningProcess) {
    process.signal("-STOP");
    sleep(Duration::from_secs(2));
    process.signal("-CONT");
}

#[test]
fn late_run_reports_its_lateness_and_names_no_agent() {
    let dir = strict_scenario(FRESH, "16s");
    let mut process = dir.start(&[]);
    process.wait_for_line(" of 16 s: ");
    suspend(&process);
    let line = process.wait_for_line("LATE by ");
    assert!(
        line.starts_with("LATE by ") || line.starts_with("OVERLOADED, LATE by "),
        "{line}"
    );
    process.wait_for_line("this run can only end as OVERLOADED, because ");
    let output = process.wait();
    output.assert_verdict(3, "OVERLOADED");
    assert!(output.stdout.contains("\noverloaded "), "{}", output.stdout);
    assert!(
        !output.stdout.contains("history of") && !output.stdout.contains("clu_"),
        "{}",
        output.stdout
    );
    assert!(
        dir.result()
            .expectations
            .iter()
            .all(|evaluation| evaluation.histories().is_empty())
    );
}

#[test]
fn abort_on_failure_stops_a_run_that_can_only_be_overloaded() {
    let dir = strict_scenario(ENROLLED, "20s");
    let scenario = std::fs::read_to_string(dir.path("s.toml")).unwrap();
    dir.write("s.toml", scenario.replace("count = 5", "count = 40"));
    let mut process = dir.start(&["--abort-on-failure"]);
    process.wait_for_line(" of 20 s: ");
    for _ in 0..2 {
        suspend(&process);
        sleep(Duration::from_millis(500));
    }
    process.wait().assert_verdict(3, "OVERLOADED");
    let result = dir.result();
    assert!(
        result.stopped.is_some() && result.run.window.until < Micros::from_seconds(20),
        "{:?}",
        result.run.window
    );
}

#[test]
fn explain_measures_the_machine_and_names_a_fleet_that_fits() {
    let dir = TestDir::new();
    let output = dir.call(&[
        "explain",
        "large-fleet",
        "--agents",
        "200000",
        "--tempo",
        "0.001",
    ]);
    assert!(output.stdout.contains("CPU: about "), "{}", output.stdout);
    let advice = output
        .stdout
        .lines()
        .find(|line| line.contains("will probably not keep up"));
    assert!(
        advice.is_some_and(|line| line.contains("`--agents ") && !line.contains("--ramp")),
        "{}",
        output.stdout
    );
}

#[test]
fn small_run_is_not_measured() {
    let output = TestDir::with_scenario(&scenario_expecting(ENROLLED)).call(&["explain", "s.toml"]);
    assert!(
        output.stdout.contains("memory: ") && !output.stdout.contains("CPU"),
        "{}",
        output.stdout
    );
}

#[test]
fn ramp_reaches_every_shard_and_the_result() {
    let dir = TestDir::with_scenario(&scenario_expecting(ENROLLED));
    dir.run(&["--ramp", "5s", "--shards", "2"])
        .assert_verdict(0, "PASS");
    let result = dir.result();
    assert_eq!(result.run.overrides["--ramp"], "5s");
    assert_eq!(result.run.window.until, Micros::from_seconds(7));
    let enrollments = |second| {
        result
            .series
            .started_in(second, protocol::endpoint::Endpoint::Enroll)
    };
    assert!((4..result.series.len()).map(enrollments).sum::<u64>() >= 1);
}
