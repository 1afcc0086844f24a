//! Tests of `--tempo`, and of a `--duration` that is too short for skipped steps.

use protocol::endpoint::Endpoint;
use record::Verdict;
use scenario::internal::Scenario;

use super::portal::Portal;
use super::program::{ENROLLED, TestDir, scenario_expecting, small_scenario};

#[test]
fn tempo_reaches_the_workers_the_result_and_the_verdict() {
    let syncs = r#"count = { endpoint = "sync", outcome = "ok", at_least = 11 }"#;
    // At the real pace, no agent would sync three times.
    let dir = TestDir::with_scenario(&scenario_expecting(syncs).replace("tempo = 0.01", ""));
    let output = dir.call(&[
        "run",
        "s.toml",
        "--tempo=0.005",
        "--shards=2",
        "--duration=4s",
        "--out=out",
    ]);
    output.assert_verdict(0, "PASS");
    let result = dir.result();
    assert_eq!(
        result.reason,
        "1 expectation passed; at the real pace, this is the request rate of 1,000 agents"
    );
    assert!(output.stdout.trim_end().ends_with(&result.reason));
    assert_eq!(result.run.overrides["--tempo"], "0.005");
    assert_eq!(
        Scenario::of_run(&result.run).unwrap().populations[0].tempo,
        0.005
    );
}

#[test]
fn tempo_is_validated_and_previewed() {
    let dir = TestDir::with_scenario(&scenario_expecting(ENROLLED));
    for command in ["run", "capacity", "sim", "explain", "check"] {
        let output = dir.call(&[command, "s.toml", "--tempo=10"]);
        assert_eq!(output.status.code(), Some(2));
        assert!(
            output
                .stderr
                .contains("for 10 times the real pace, use 0.1"),
            "{output:#?}"
        );
    }
    let preview = dir.call(&["explain", "s.toml", "--tempo=0.5"]).stdout;
    assert!(preview.contains("a sync every 15.0 s"), "{preview}");
}

#[test]
fn duration_ignores_only_the_steps_that_are_skipped() {
    let rest = r#"
        [[timeline]]
        at = "50s"
        do.operation = { kind = "agent.rotate_key" }
        [[expect]]
        enrolled = { exactly = "all" }
        [[expect]]
        count = { endpoint = "rotate-key", outcome = "ok", at_least = 1, from = "50s" }
    "#;
    let text = small_scenario(rest).replace("\"2s\"", "\"1m\"\noptional = [\"operation\"]");
    let dir = TestDir::with_scenario(&text);
    let portal = Portal::plain();
    dir.write("tokens", portal.tokens(5));
    let run = |options: &[&str]| {
        dir.call(&[&["run", "s.toml", "--duration=2s", "--out=out"], options].concat())
    };
    let target = format!("--portal={}", portal.running.manager_url);
    let control = format!("--control={}", portal.running.lab_url);

    let too_short = [
        "--duration: timeline[0].at: 50s is not before the end",
        "--duration: expect[1]",
    ];
    run(&[]).assert_usage_error(&too_short);
    run(&[&target, &control]).assert_usage_error(&too_short);

    let output = run(&[&target, "--tokens=tokens", "--shards=2"]);
    let line = output.assert_verdict(0, "PASS");
    assert!(
        line.contains("skipped as optional: 1 expectation and 1 step"),
        "{line}"
    );
    let result = dir.result();
    assert_eq!(result.expectations[1].verdict, Verdict::Skipped);
    assert_eq!(result.account.endpoint(Endpoint::Enroll).started, 5);
    assert_eq!(dir.call(&["view", "out"]).status.code(), Some(0));
}

#[test]
fn run_reports_only_a_tempo_that_the_variable_changed() {
    let dir = TestDir::with_scenario(&scenario_expecting(ENROLLED));
    for (value, arguments, notes) in [
        ("0.005", &["run", "s.toml", "--shards=2"][..], 1),
        ("0.005", &["sim", "s.toml"], 1),
        ("0.005", &["sim", "s.toml", "--tempo=0.005"], 0),
        ("0.01", &["sim", "s.toml"], 0),
    ] {
        let output = dir
            .loadgen(arguments)
            .env("LOADGEN_TEMPO", value)
            .output()
            .unwrap();
        let stderr = String::from_utf8(output.stderr).unwrap();
        let note = format!("LOADGEN_TEMPO changes the scenario's tempo from 0.01 to {value}");
        assert_eq!(
            stderr.matches(&note).count(),
            notes,
            "{arguments:?}: {stderr}"
        );
    }
}
