//! Faults, expectations and charts by agent version.

use std::fs;

use super::portal::Portal;
use super::program::{TestDir, small_scenario};

const DEMAND: &str = r#"
[[timeline]]
at = "1s"
do.release = { version = "2026.12.1", agent_version = "1.10.0" }

[[timeline]]
at = "2s"
do.inject = { name = "old", fault.problem.code = "protocol_too_old", when = { endpoint = "sync", agent_version.below = "1.9.0" } }

[[expect]]
on_failure = "did not update after a 426"
agents = { agent_version.below = "1.9.0", state = "enrolled", at_most = 0, from = "8s" }

[[expect]]
share = { agent_version = "1.10.0", endpoint = "sync", outcome = "ok", at_least = 1 }

[[expect]]
count = { agent_version = "1.4.0", endpoint = "sync", outcome = "ok", exactly = 0, from = "4s", allow_empty = true }
"#;

fn ten_seconds(steps: &str) -> TestDir {
    TestDir::with_scenario(&small_scenario(steps).replacen("\"2s\"", "\"10s\"", 1))
}

#[test]
fn a_426_ends_for_each_agent_when_it_has_updated() {
    let dir = ten_seconds(DEMAND);
    for wire in ["typed", "json", "signed"] {
        dir.call(&["sim", "s.toml", "--out", "out", "--wire", wire])
            .assert_verdict(0, "PASS");
    }
    dir.run(&["--shards", "2", "--abort-on-failure"])
        .assert_verdict(0, "PASS");
    let report = fs::read_to_string(dir.path("out/report.html")).unwrap();
    assert!(report.contains("Agents by version") && !report.contains("clock offset"));
    dir.call(&["view", "out"]).assert_verdict(0, "PASS");
}

#[test]
fn agents_that_cannot_update_fail_with_the_duty_and_their_histories() {
    let blocked = "[[timeline]]\nat = '0s'\ndo.inject = { name = 'bad', fault.manifest = 'tampered', when.node = 'nodes-2' }\n";
    let dir = ten_seconds(&format!("{DEMAND}{blocked}"));
    for command in ["sim", "run"] {
        let output = dir.call(&[command, "s.toml", "--out", "out"]);
        let verdict = output.assert_verdict(1, "FAIL");
        assert!(
            verdict.contains("did not update after a 426; expected: agents below version 1.9.0"),
            "{verdict}"
        );
        assert!(
            verdict.contains("20 %") && verdict.contains("by nodes-2"),
            "{verdict}"
        );
        assert_eq!(dir.result().expectations[0].histories().len(), 1);
    }
}

#[test]
fn faults_in_front_of_an_external_portal_select_versions() {
    let portal = Portal::plain();
    for (bound, code, verdict) in [("below", 0, "PASS"), ("at_least", 5, "NO_DATA")] {
        let dir = TestDir::with_scenario(&small_scenario(&format!(
            "[[timeline]]\nat = '1s'\ndo.inject = {{ name = 'slow', fault.delay = '1ms', when.agent_version.{bound} = '1.5.0' }}\n\
             [[expect]]\nenrolled.exactly = 'all'\n"
        )));
        dir.write("tokens", portal.tokens(5));
        dir.run(&["--portal", &portal.running.agents_url, "--tokens", "tokens"])
            .assert_verdict(code, verdict);
    }
}

#[test]
fn the_report_charts_clock_offsets_that_differ() {
    let dir = TestDir::new();
    dir.call(&["sim", "clock-skew", "--agents", "30", "--out", "out"])
        .assert_verdict(0, "PASS");
    let report = fs::read_to_string(dir.path("out/report.html")).unwrap();
    assert!(
        report.contains("Agents by reported clock offset") && !report.contains("Agents by version")
    );
}

#[test]
fn each_expectation_that_selects_versions_has_an_entry_in_the_result() {
    let count = "[[expect]]\ncount = { agent_version = '1.4.0', endpoint = 'sync', outcome = 'ok', at_least = 1 }\n";
    let dir = ten_seconds(&[count, &count.replace("at_least = 1", "at_least = 2")].concat());
    dir.call(&["sim", "s.toml", "--out", "out"])
        .assert_verdict(0, "PASS");
    let result = fs::read_to_string(dir.path("out/result.json")).unwrap();
    let result: serde_json::Value = serde_json::from_str(&result).unwrap();
    let [first, second] = &result["details"]["cohorts"].as_array().unwrap()[..] else {
        panic!("{}", result["details"]["cohorts"]);
    };
    assert_eq!(second[0], first[0].as_u64().unwrap() + 1);
    assert_eq!(second[1], first[1]);
    dir.call(&["view", "out"]).assert_verdict(0, "PASS");
}
