//! Tests of `--fault`, which adds a step to a scenario.

use std::fs;

use results::RunResult;
use results::run::StepStatus;
use serde_json::Value;

use crate::portal::Portal;
use crate::program::{ENROLLED, TestDir, scenario_expecting};

const STEADY: [&str; 4] = ["sim", "steady", "--agents", "20"];
const BY_HAND: &str = "the run was changed by hand (1 fault added)";

/// How often the fault of this name was injected.
pub(crate) fn injections(result: &RunResult, name: &str) -> u64 {
    let start = format!("fault `{name}`");
    let step = result
        .timeline
        .iter()
        .find(|it| it.what.starts_with(&start));
    match &step.unwrap().became {
        StepStatus::Done(outcome) => outcome.struck.unwrap(),
        other => panic!("{name}: {other:?}"),
    }
}

#[test]
fn fault_is_a_step_in_the_summary_the_report_and_the_verdict() {
    let dir = TestDir::new();
    let options = ["--fault", "503,at=40s,lasts=10s", "--out=out"];
    let output = dir.call(&[&STEADY[..], &options].concat());
    assert!(output.assert_verdict(1, "FAIL").contains(BY_HAND));
    assert!(output.stdout.contains("injected"), "{output:#?}");
    assert!(output.stderr.contains("timeline, 40 s: fault `manual-1`"));

    assert!(injections(&dir.result(), "manual-1") > 0);
    let report = fs::read_to_string(dir.path("out/report.html")).unwrap();
    assert!(report.contains("manual-1") && report.contains(BY_HAND));
    assert!(!dir.path("out/scenario.toml").exists());
}

#[test]
fn compare_needs_the_same_faults_in_both_runs() {
    let dir = TestDir::new();
    let plain = dir.call(&[&STEADY[..], &["--out=plain"]].concat());
    assert!(!plain.stdout.contains("by hand"), "{plain:#?}");
    for out in ["--out=one", "--out=other"] {
        let output = dir.call(&[&STEADY[..], &["--fault=delay=1ms", out]].concat());
        assert!(output.assert_verdict(0, "PASS").contains(BY_HAND));
    }

    let output = dir.call(&["compare", "plain", "one", "--threshold=20"]);
    let verdict = output.assert_verdict(5, "NO_DATA");
    assert!(verdict.contains("different timeline"), "{verdict}");
    let output = dir.call(&["compare", "other", "one"]);
    assert!(!output.stderr.contains("not comparable"), "{output:#?}");
}

#[test]
fn command_of_a_seed_repeats_its_faults() {
    let dir = TestDir::new();
    let options = ["--fault=503,node=nodes-*", "--fault=429,at=70s", "--json"];
    let output = dir.call(&[&STEADY[..], &options].concat());
    let line: Value = serde_json::from_str(&output.stdout).unwrap();
    let command = line["command"].as_str().unwrap();
    assert!(
        command.contains(" --fault '503,node=nodes-*' --fault ") && command.contains("429,at=70s"),
        "{command}"
    );
}

#[test]
fn explain_lists_the_step_or_the_error() {
    let dir = TestDir::new();
    let explain = |fault: &str| {
        let output = dir.call(&["explain", "smoke", "--json", "--fault", fault]);
        let json: Value = serde_json::from_str(&output.stdout).unwrap();
        (output.status.code(), json)
    };
    let (code, json) = explain("refuse,at=0s,name=down");
    assert_eq!(code, Some(0));
    let timeline = json["timeline"].to_string();
    assert!(timeline.contains("fault `down`"), "{timeline}");

    let (code, json) = explain("refuse,at=1h");
    assert_eq!((code, &json[0]["option"]), (Some(2), &"--fault".into()));
}

#[test]
fn step_after_a_shorter_duration_is_an_error_and_creates_no_file() {
    let dir = TestDir::with_scenario(&scenario_expecting(ENROLLED));
    let before = dir.entries();
    dir.run(&["--duration=1s", "--fault=503,at=1500ms"])
        .assert_usage_error(&[
            "--fault: `503,at=1500ms`: the step would not start before the end of the run, 1s",
        ]);
    assert_eq!(dir.entries(), before);
}

#[test]
fn live_run_injects_it_in_shards_and_in_front_of_a_portal() {
    let dir = TestDir::with_scenario(&scenario_expecting(ENROLLED));
    let portal = Portal::plain();
    dir.write("tokens.jsonl", portal.tokens(5));
    let url = portal.running.agents_url.as_str();
    for target in [
        &["--shards=2"][..],
        &["--portal", url, "--tokens=tokens.jsonl"],
    ] {
        let fault = ["--duration=4s", "--fault=503,endpoint=sync,lasts=1h"];
        let output = dir.run(&[target, &fault].concat());
        assert!(output.assert_verdict(0, "PASS").contains(BY_HAND));
        assert!(injections(&dir.result(), "manual-1") > 0);
    }
}

#[test]
fn hidden_label_does_not_count_as_a_change_on_the_dashboard() {
    let dir = TestDir::with_scenario(
        "name = 's'\nduration = '1s'\nexpect = [{ duplicate_identities.at_most = 0 }]\n\
         population = [{ name = 'n', count = 1, labels = { api_key = 'Wq3zLm8vXc5nBt2k' } }]",
    );
    dir.call(&["run", "s.toml", "--out=out"]);
    assert!(dir.result().run.scenario_toml.contains("[redacted 1]"));
    assert!(!dir.path("out/scenario.toml").exists());
}
