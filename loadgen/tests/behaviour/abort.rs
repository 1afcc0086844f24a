//! Tests of `loadgen run --abort-on-failure`.

use results::Micros;

use super::program::{TestDir, assert_counters_consistent, small_scenario};

const REJECT: &str = r#"[[timeline]]
at = "1s"
do.inject = { name = "down", fault = { problem = { code = "internal" } }, lasts = "2s" }
"#;

fn scenario_dir(duration: &str, expected: &str) -> TestDir {
    let scenario = small_scenario(&format!("{REJECT}[[expect]]\n{expected}\n"));
    TestDir::with_scenario(&scenario.replacen("\"2s\"", &format!("\"{duration}\""), 1))
}

#[test]
fn stops_early_when_run_cannot_pass() {
    for expected in [
        r#"share = { endpoint = "sync", outcome = "ok", at_least = 0.9999 }"#,
        r#"count = { outcome = "internal", exactly = 1 }"#,
        r#"latency = { of = "response", percentile = 99.9, at_most = "1us" }"#,
    ] {
        let dir = scenario_dir("10m", expected);
        let output = dir.run(&["--abort-on-failure"]);
        assert!(
            output
                .assert_verdict(1, "FAIL")
                .contains("stopped early: --abort-on-failure"),
            "{output:#?}"
        );
        let result = dir.result();
        assert_counters_consistent(&result);
        assert!(!result.interrupted && result.run.window.until < Micros::from_seconds(60));
    }
}

#[test]
fn continues_while_run_can_still_pass() {
    // At the first evaluation, after 5 s, too many syncs have failed so far.
    let dir = scenario_dir(
        "20s",
        r#"share = { endpoint = "sync", outcome = "ok", at_least = 0.75 }"#,
    );
    dir.run(&["--abort-on-failure"]).assert_verdict(0, "PASS");
    assert_eq!(dir.result().stopped, None);
}
