//! `loadgen run --abort-on-failure`.

use record::Micros;

use super::program::{Place, adds_up, small};

const REJECT: &str = r#"[[timeline]]
at = "1s"
do.inject = { name = "down", fault = { problem = { code = "internal" } }, lasts = "2s" }
"#;

fn lasting(duration: &str, expected: &str) -> Place {
    let scenario = small(&format!("{REJECT}[[expect]]\n{expected}\n"));
    Place::with(&scenario.replacen("\"2s\"", &format!("\"{duration}\""), 1))
}

#[test]
fn a_run_that_cannot_pass_stops_and_fails() {
    for expected in [
        r#"share = { endpoint = "sync", outcome = "ok", at_least = 0.9999 }"#,
        r#"count = { outcome = "internal", exactly = 1 }"#,
        r#"latency = { of = "response", percentile = 99.9, at_most = "1us" }"#,
    ] {
        let place = lasting("10m", expected);
        let done = place.run(&["--abort-on-failure"]);
        assert!(
            done.ended(1, "FAIL")
                .contains("stopped early: --abort-on-failure"),
            "{done:#?}"
        );
        let result = place.result();
        adds_up(&result);
        assert!(!result.interrupted && result.run.window.until < Micros::from_seconds(60));
    }
}

#[test]
fn a_run_that_can_still_pass_continues() {
    // At the first evaluation, after 5 s, too many syncs have failed so far.
    let place = lasting(
        "20s",
        r#"share = { endpoint = "sync", outcome = "ok", at_least = 0.75 }"#,
    );
    place.run(&["--abort-on-failure"]).ended(0, "PASS");
    assert_eq!(place.result().stopped, None);
}
