//! Tests of `--tempo` and `--real-pace`, and of a `--duration` that is too short for skipped steps.

use protocol::endpoint::Endpoint;
use results::Verdict;
use scenario::Scenario;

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
        "--duration: the shortest that works is ",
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

#[test]
fn real_pace_reaches_the_workers_and_the_result() {
    // At the file's tempo, each host would check in six times in the run's 4 s.
    let text = r#"
        name = "s"
        duration = "80ms"
        generator.lateness_p99_at_most = "10s"
        population = [{ name = "hosts", protocol = "check-in", count = 200, tempo = 0.02, node.boot_time = "0s" }]
        expect = [{ count = { outcome = "not_modified", at_most_per_agent = 2 } }]
    "#;
    let dir = TestDir::with_scenario(text);
    let output = dir.call(&["run", "s.toml", "--real-pace", "--shards=2", "--out=out"]);
    output.assert_verdict(0, "PASS");
    let note = "note: at the real pace, the scenario takes 4 s";
    assert_eq!(output.stderr.matches(note).count(), 1, "{output:#?}");
    let stored = Scenario::of_run(&dir.result().run).unwrap();
    assert_eq!(stored.duration.as_secs(), 4);
    assert_eq!(stored.populations[0].tempo, 1.0);
}

#[test]
fn real_pace_is_repeated_and_is_not_compared_with_another_pace() {
    let dir = TestDir::new();
    let sim = |options: &[&str]| {
        dir.call(
            &[
                &["sim", "check-in-fleet", "--agents=20", "--duration=450s"],
                options,
            ]
            .concat(),
        )
    };
    let output = sim(&["--real-pace", "--out=real", "--json"]);
    assert_eq!(output.status.code(), Some(0), "{output:#?}");
    assert!(
        output.stdout.contains("--duration 450s --real-pace"),
        "{output:#?}"
    );
    sim(&["--out=fast"]).assert_verdict(0, "PASS");
    let output = dir.call(&["compare", "fast", "real", "--threshold=10"]);
    let last = output.assert_verdict(5, "NO_DATA");
    assert!(
        last.contains("--real-pace: not given in the baseline"),
        "{last}"
    );
    sim(&["--real-pace", "--tempo=0.5"])
        .assert_usage_error(&["the real pace is tempo 1, but --tempo is 0.5"]);
}

#[test]
fn tempo_that_leaves_too_little_time_is_announced_5() {
    let dir = TestDir::new();
    let call = |command| dir.call(&[command, "check-in-fleet", "--agents=50", "--tempo=1"]);
    let warning = "warning: the scenario's times are written for tempo 0.2";
    for command in ["sim", "check", "explain"] {
        let output = call(command);
        assert!(
            output.stderr.contains(warning) || output.stdout.contains(warning),
            "{output:#?}"
        );
    }
    let output = call("sim");
    let last = output.assert_verdict(5, "NO_DATA");
    assert!(
        last.contains("too short at --tempo 1; use --real-pace"),
        "{last}"
    );

    let dir = TestDir::with_scenario(&scenario_expecting(ENROLLED));
    let output = dir.run(&["--tempo=0.1"]);
    assert!(output.stderr.contains("may be too short"), "{output:#?}");
}
