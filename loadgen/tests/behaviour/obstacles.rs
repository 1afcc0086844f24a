//! Runs that cannot pass, or that did not test what they say.

use results::Micros;

use super::program::{ENROLLED, TestDir, scenario_expecting, small_scenario};

const HEADLINE: &str = "this run cannot end in PASS";

#[test]
fn check_rejects_an_update_without_a_release_and_a_run_warns_first() {
    let dir = TestDir::with_scenario(&scenario_expecting(
        "updated = { to = '1.5.0', exactly = 'all' }",
    ));
    dir.call(&["check", "s.toml"])
        .assert_usage_error(&["no release has agent version 1.5.0"]);
    let output = dir.run(&["--abort-on-failure", "--duration", "10m"]);
    assert!(output.stderr.starts_with(HEADLINE), "{output:#?}");
    assert!(
        output
            .assert_verdict(5, "NO_DATA")
            .contains("publish one with a `release` step")
    );
    assert!(dir.result().run.window.until < Micros::from_seconds(60));
}

#[test]
fn a_peak_is_decided_or_names_the_agents_that_it_needs() {
    let dir = TestDir::new();
    let output = dir.call(&["sim", "portal-outage", "--agents", "6", "--out", "out"]);
    assert!(
        output.stderr.starts_with(HEADLINE) && output.stderr.contains("--agents 10 or more"),
        "{output:#?}"
    );
    output.assert_verdict(5, "NO_DATA");

    let output = dir.call(&["sim", "portal-outage", "--agents", "10", "--seeds", "1..20"]);
    output.assert_verdict(0, "PASS");
    let output = dir.call(&["sim", "portal-outage", "--agents", "10", "--out", "out"]);
    let peak = output
        .stdout
        .lines()
        .find(|line| line.contains("the peak rate"))
        .unwrap();
    assert!(
        peak.starts_with("pass") && peak.contains("is random variation"),
        "{peak}"
    );
}

#[test]
fn a_clock_must_jump_while_agents_run() {
    for (at, code, verdict) in [("0s", 0, "PASS"), ("5s", 5, "NO_DATA"), ("30s", 0, "PASS")] {
        let steps = format!(
            "[[timeline]]\nat = '{at}'\ndo.inject = {{ name = 'back', fault.node_clock.offset = '-1h' }}\n[[expect]]\n{ENROLLED}\n"
        );
        // At this tempo, the nodes boot for 15 s.
        let dir = TestDir::with_scenario(&small_scenario(&steps).replace("\"0s\"", "\"25m\""));
        let output = dir.call(&["sim", "s.toml", "--duration", "1m", "--out", "out"]);
        let is_premature = output
            .assert_verdict(code, verdict)
            .contains("before any agent had enrolled");
        assert_eq!(is_premature, code == 5);
    }
}

#[test]
fn crash_before_the_agents_start_has_one_remedy() {
    let dir = TestDir::with_scenario(&format!(
        "name = 'early'\nduration = '1m'\npopulation = [{{ name = 'nodes', count = 4, arrival.ramp.over = '30s' }}]\n\
         [[timeline]]\nat = '1s'\ndo.crash.share = 1.0\n[[expect]]\n{ENROLLED}\n"
    ));
    let output = dir.call(&["sim", "s.toml", "--out", "out"]);
    let verdict = output.assert_verdict(5, "NO_DATA");
    assert!(
        verdict.ends_with("had not started yet; move the step to a later time"),
        "{verdict}"
    );
}
