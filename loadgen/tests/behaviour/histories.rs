//! Tests of the agent histories that explain a failed expectation.

use std::fs;

use results::{RunResult, Verdict};
use scenario::Scenario;

use super::program::{DOCUMENT, ENROLLED, TestDir, scenario_expecting, small_scenario};

/// A 426 storm, and an update that no release provides.
const STORM: &str = r#"
[[timeline]]
at = "500ms"
do.inject = { name = "old", fault = { problem = { code = "protocol_too_old" } }, when = { endpoint = "sync" }, lasts = "1s" }
[[timeline]]
at = "500ms"
do.inject = { name = "elsewhere", fault = { delay = "1ms" }, when = { node = "nodes-5" }, lasts = "1s" }
[[expect]]
updated = { to = "1.5.0", exactly = "all" }
"#;

fn history_text(result: &RunResult, expectation: usize) -> String {
    let events = &result.expectations[expectation].histories()[0].events;
    events.iter().map(|it| it.line() + "\n").collect()
}

#[test]
fn output_explains_update_without_release() {
    let dir = TestDir::with_scenario(&small_scenario(STORM));
    for command in [&["sim"][..], &["run"], &["run", "--shards=2"]] {
        let output = dir.call(&[command, &["s.toml", "--out", "out"]].concat());
        let verdict = output.assert_verdict(1, "FAIL");
        for part in [
            "by nodes-1, ",
            "no release has agent version 1.5.0",
            "5 agents run 1.4.0",
        ] {
            assert!(verdict.contains(part), "{part}: {verdict}");
        }
        let view = dir.call(&["view", "out"]).stdout;
        let page = fs::read_to_string(dir.path("out/report.html")).unwrap();
        for text in [&output.stdout, &view, &page] {
            for part in ["nodes-1", "sync: HTTP 426 protocol_too_old"] {
                assert!(text.contains(part), "{part}: {text}");
            }
        }
        let result = dir.result();
        assert_eq!(result.expectations[0].histories().len(), 3);
        let history = history_text(&result, 0);
        for part in ["runs agent 1.4.0", "> fault `old`: ", "> fault `old` ends"] {
            assert!(history.contains(part), "{part}: {history}");
        }
        assert!(!history.contains("elsewhere"), "{history}");
        let mut again = result.clone();
        verdict::evaluate(&Scenario::of_run(&result.run).unwrap(), &mut again);
        assert_eq!(again.expectations, result.expectations);
    }
}

#[test]
fn every_kind_of_failure_has_histories() {
    let timeline = r#"
[[timeline]]
at = "300ms"
do.operation = { kind = "snapshot.save", params = { name = "a" } }
[[timeline]]
at = "4s"
do.inject = { name = "down", fault = { problem = { code = "internal" } }, lasts = "1m" }
"#;
    let expectations = [
        "enrolled = { exactly = 2 }",
        r#"operations = { kind = "snapshot.save", state = "succeeded", at_most = 0 }"#,
        r#"operations = { kind = "snapshot.save", state = "failed", at_least = 1 }"#,
        r#"recovery = { after = "5s", share = 1.0, within = "1s" }"#,
        r#"count = { endpoint = "sync", outcome = "ok", at_least = 100000 }"#,
        r#"share = { endpoint = "sync", outcome = "ok", at_least = 1.0 }"#,
    ];
    let expectations = expectations
        .map(|it| format!("[[expect]]\n{it}\n"))
        .concat();
    let scenario = small_scenario(&format!("{DOCUMENT}{timeline}{expectations}"));
    let dir = TestDir::with_scenario(&scenario.replace(r#"duration = "2s""#, r#"duration = "8s""#));
    let output = dir.call(&["sim", "s.toml", "--out", "out"]);
    let verdict = output.assert_verdict(1, "FAIL");
    assert!(
        verdict.ends_with("(and 5 more failed expectations)"),
        "{verdict}"
    );
    let result = dir.result();
    for evaluation in &result.expectations {
        assert_eq!(evaluation.verdict, Verdict::Fail, "{evaluation}");
        let named = evaluation.broke.as_ref().unwrap().agents();
        let with_history = evaluation.histories().iter().map(|it| &it.agent);
        assert!(with_history.eq(&named[..3]), "{evaluation}");
    }
    assert!(result.expectations[4].to_string().contains("for example"));
    assert!(history_text(&result, 1).contains("operation step "));
    assert!(!result.to_text().contains("canary-"));
}

#[test]
fn agent_that_never_got_its_operation_has_a_history() {
    let dir = TestDir::with_scenario(&small_scenario(
        r#"
[[timeline]]
at = "500ms"
do.inject = { name = "down", fault = { problem = { code = "internal" } }, when = { endpoint = "sync", node = "nodes-4" } }
[[timeline]]
at = "700ms"
do.operation = { kind = "snapshot.save", params = { name = "a" } }
[[expect]]
operations = { kind = "snapshot.save", state = "unfinished", at_most = 0 }
"#,
    ).replace(r#"duration = "2s""#, r#"duration = "4s""#));
    for command in [&["sim"][..], &["run", "--shards=2"]] {
        dir.call(&[command, &["s.toml", "--out", "out"]].concat())
            .assert_verdict(1, "FAIL");
        let result = dir.result();
        let histories = result.expectations[0].histories();
        assert_eq!(histories.len(), 1, "{histories:?}");
        assert_eq!(histories[0].agent.node, "nodes-4");
    }
}

#[test]
fn passing_result_stores_no_history() {
    let dir = TestDir::with_scenario(&scenario_expecting(ENROLLED));
    dir.call(&["sim", "s.toml", "--out", "out"])
        .assert_verdict(0, "PASS");
    assert!(!dir.result().to_text().contains(r#""histor"#));
}

#[test]
fn summary_has_one_line_for_a_failure_and_every_change_of_version_clock_and_keys() {
    let dir = TestDir::with_scenario(
        r#"
name = "changes"
duration = "20m"
population = [{ name = "nodes", count = 1, node.clock_offset = "-10m" }]
timeline = [
  { at = "2m", do.operation = { kind = "agent.rotate_key" } },
  { at = "4m", do.release = { version = "2026.12.1", agent_version = "1.5.0" } },
  { at = "5m", do.inject = { name = "old", fault.problem.code = "protocol_too_old", when.endpoint = "sync", lasts = "2m" } },
  { at = "15m", do.inject = { name = "busy", fault.problem = { code = "too_many_requests", retry_after = "40" } } },
]
expect = [{ enrolled = { exactly = 0 } }]
"#,
    );
    let output = dir.call(&["sim", "s.toml", "--out", "out"]);
    output.assert_verdict(1, "FAIL");
    for part in [
        "history of nodes-1 (",
        "its own clock is behind by 10 min",
        "keys rotated",
        "now runs agent 1.5.0 instead of 1.4.0",
        " for Retry-After",
    ] {
        assert!(output.stdout.contains(part), "{part}: {}", output.stdout);
    }
    let history = history_text(&dir.result(), 0);
    assert!(history.contains("naming release 2026.12.1"), "{history}");
    for line in history.lines().filter(|line| line.contains(" ! ")) {
        assert!(line.contains("! sync: HTTP 4"), "{history}");
        assert_eq!(
            line.contains("HTTP 426"),
            line.contains("; backing off for "),
            "{history}"
        );
    }
}
