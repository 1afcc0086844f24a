//! Tests of `loadgen explore` and `loadgen shrink`.

use std::fs;

use serde_json::{Value, json};

use super::program::{RunningProcess, TestDir};

/// The outage outlasts the recovery deadline. The other steps are irrelevant.
const FAILING: &str = r#"
name = "late"
duration = "60s"
population = [{ name = "a", count = 30, tempo = 0.05 }, { name = "b", count = 10, tempo = 0.05 }]
expect = [{ enrolled = { exactly = "all" } }, { recovery = { after = "21s", within = "2s" } }]
timeline = [
    { at = "10s", do.operation = { kind = "agent.rotate_key" } },
    { at = "12s", do.inject = { name = "slow", fault = { delay = "10ms" }, lasts = "5s" } },
    { at = "20s", do.inject = { name = "outage", fault = "partition", lasts = "10s" } },
    { at = "40s", do.operation = { kind = "snapshot.save", params = { name = "n" } } },
]
"#;

#[test]
fn correct_agent_gives_no_finding_and_no_file() {
    let dir = TestDir::new();
    for name in ["steady", "operations-mix", "damaged-servers"] {
        let output = dir.call(&["explore", name, "--agents", "4", "--runs", "10"]);
        let line = output.assert_verdict(0, "PASS");
        assert_eq!(line, "PASS no failure in 10 schedules with 4 agents");
    }
    assert!(dir.entries().is_empty());
}

#[test]
fn time_limit_ends_search() {
    let arguments = ["explore", "steady", "--runs", "999999999", "--time", "1ms"];
    TestDir::new().call(&arguments).assert_verdict(0, "PASS");
}

#[test]
fn fleet_that_cannot_recover_is_found_and_shrunk_repeatably() {
    // Each task takes longer than the whole run.
    let dir = TestDir::with_scenario(
        r#"
        name = "slow"
        duration = "1m"
        population = [{ name = "a", count = 3, tempo = 0.2, node = { task_cost = "10h" } }]
        expect = [{ enrolled = { exactly = "all" } }]
        "#,
    );
    for _ in 0..2 {
        let output = dir.call(&["explore", "s.toml", "--out", "out"]);
        assert!(output.stdout.contains("to 1 agent, 0 steps"), "{output:?}");
        output.assert_verdict(1, "FAIL");
    }
    let read = |name| fs::read_to_string(dir.path(name)).unwrap();
    assert_eq!(read("out/enrolled.toml"), read("out/enrolled-2.toml"));
}

#[test]
fn shrunk_scenario_keeps_only_cause_and_overwrites_nothing() {
    let dir = TestDir::with_scenario(FAILING);
    dir.write("recovery.toml", "mine");
    let output = dir.call(&["shrink", "s.toml", "--out", ".", "--json"]);
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    let report: Value = serde_json::from_str(&output.stdout).unwrap();
    let finding = &report["findings"][0];
    let size = |name: &str| json!([finding[name]["agents"], finding[name]["steps"]]);
    assert_eq!(
        (size("original"), size("shrunk")),
        (json!([40, 4]), json!([1, 1]))
    );
    assert_eq!(finding["command"], "loadgen sim ./recovery-2.toml");
    let read = |name| fs::read_to_string(dir.path(name)).unwrap();
    assert_eq!(read("recovery.toml"), "mine");
    assert!(read("recovery-2.toml").contains("do.inject = { name = \"outage\""));
    let again = dir.call(&["sim", "recovery-2.toml"]);
    assert!(again.assert_verdict(1, "FAIL").contains("recover within"));
}

#[test]
fn scenario_with_relative_deadline_is_shrunk() {
    let dir = TestDir::with_scenario(&FAILING.replace("\"21s\"", "\"outage.start + 1s\""));
    let output = dir.call(&["shrink", "s.toml", "--out", "."]);
    assert!(output.stdout.contains("to 1 agent, 1 step"), "{output:?}");
}

#[test]
fn shrunk_scenario_still_reaches_portal() {
    // Without the first population, the portal would never respond.
    let dir = TestDir::with_scenario(
        r#"
        name = "cut-off"
        duration = "30s"
        population = [{ name = "a", count = 3, tempo = 0.05 }, { name = "b", count = 3, tempo = 0.05 }]
        expect = [{ enrolled = { exactly = "all" } }]
        timeline = [{ at = "0s", do.inject = { name = "cut", fault = "partition", when = { node = "b-*" }, lasts = "1m" } }]
        "#,
    );
    dir.call(&["shrink", "s.toml", "--out", "."])
        .assert_verdict(1, "FAIL");
    dir.call(&["sim", "enrolled.toml"])
        .assert_verdict(1, "FAIL");
}

#[test]
fn passing_scenario_has_nothing_to_shrink() {
    let output = TestDir::new().call(&["shrink", "steady", "--agents", "10"]);
    assert!(
        output
            .assert_verdict(5, "NO_DATA")
            .contains("nothing to shrink")
    );
}

#[test]
fn check_in_fleet_is_rejected() {
    let output = TestDir::new().call(&["explore", "check-in-fleet"]);
    assert_eq!(output.status.code(), Some(2));
    assert!(output.stderr.contains("only generated for `pbx` agents"));
}

#[test]
fn interrupt_ends_search() {
    let dir = TestDir::new();
    let mut command = dir.loadgen(&["explore", "steady", "--runs", "999999999"]);
    let mut process = RunningProcess::start(&mut command);
    process.wait_for_line(" of 999,999,999 schedules, no failure");
    process.signal("-INT");
    process.wait().assert_verdict(130, "ABORTED");
}
