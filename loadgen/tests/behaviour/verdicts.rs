//! Tests of verdicts on fleets that lose agents, on misleading responses, and on runs that end too
//! early.

use results::Verdict::{self, Fail, NoData, Pass};
use results::{Quantity, RunResult};

use super::program::TestDir;

const FLEET: &str = r#"
name = "verdicts"
duration = "10m"
referees = []
population = [{ name = "a", count = 15 }, { name = "b", count = 5 }]
portal.document = { release = "2026.11.1", agent_version = "1.4.0" }
"#;

const NEW_DOCUMENT: &str =
    r#"at = "4m", do.set_document = { release = "2026.11.1", agent_version = "1.4.0" }"#;

const FLEET_EXPECTATIONS: [&str; 5] = [
    r#"recovery = { after = "3m", within = "1m" }"#,
    r#"convergence = { share = 1.0, within = "2m" }"#,
    "sync_deficit = { at_most = 0.05 }",
    r#"staleness = { at_most = "2m" }"#,
    r#"staleness = { percentile = 80, at_most = "2m" }"#,
];

fn scenario(steps: &[&str], expect: &[&str]) -> TestDir {
    let list = |items: &[&str]| {
        items
            .iter()
            .map(|it| format!("{{ {it} }}"))
            .collect::<Vec<_>>()
            .join(", ")
    };
    let dir = TestDir::new();
    dir.write(
        "verdicts.toml",
        format!(
            "{FLEET}timeline = [{}]\nexpect = [{}]\n",
            list(steps),
            list(expect)
        ),
    );
    dir
}

fn simulate(steps: &[&str], expect: &[&str]) -> (Vec<Verdict>, RunResult) {
    let dir = scenario(steps, expect);
    let output = dir.call(&["sim", "verdicts.toml", "--out", "out"]);
    assert_ne!(output.status.code(), Some(2), "{}", output.stderr);
    let result = dir.result();
    (
        result.expectations.iter().map(|it| it.verdict).collect(),
        result,
    )
}

/// A fault for population `a`, three quarters of the fleet.
fn fault(at: &str, kind: &str) -> String {
    format!(r#"at = "{at}", do.inject = {{ name = "f", fault = {kind}, when.node = "a-*" }}"#)
}

fn lockout() -> String {
    fault("2m", r#"{ problem.code = "bad_signature" }"#)
}

#[test]
fn lost_agents_count_against_every_fleet_statistic() {
    for step in [
        lockout(),
        fault("0s", "{ page = 502 }"),
        fault("0s", r#"{ problem.code = "too_many_requests" }"#),
    ] {
        let (verdicts, result) = simulate(&[&step, NEW_DOCUMENT], &FLEET_EXPECTATIONS);
        assert_eq!(verdicts, [Fail; 5], "{step}");
        assert_eq!(result.fleet.lost, 15);
        for share in &result.expectations[..2] {
            assert_eq!(share.figure, Some(Quantity::Share(0.25)));
        }
    }
}

#[test]
fn agents_stopped_by_scenario_are_exempt() {
    for step in [
        r#"at = "2m", do.revoke.share = 0.75"#,
        &fault("2m", r#""revoke""#),
        &fault("0s", r#"{ problem.code = "invalid_token" }"#),
    ] {
        let (verdicts, result) = simulate(&[step, NEW_DOCUMENT], &FLEET_EXPECTATIONS);
        assert_eq!(verdicts, [Pass; 5], "{step}");
        assert_eq!((result.fleet.idle, result.fleet.lost), (15, 0));
    }
}

#[test]
fn expectations_can_be_limited_to_a_population() {
    let save = r#"at = "4m", do.operation = { kind = "snapshot.save", params.name = "x" }"#;
    let expect = [
        r#"enrolled = { population = "b", exactly = "all" }"#,
        r#"share = { population = "b", endpoint = "sync", outcome = "ok", at_least = 1.0, from = "1m" }"#,
        r#"results = { population = "b", once = 5 }"#,
        r#"count = { population = "a", outcome = "bad_signature", exactly = 15 }"#,
    ];
    let (_, result) = simulate(&[&lockout(), save], &expect);
    assert_eq!(
        result.reason,
        "4 expectations passed; 15 of 20 agents gave up or never enrolled; 15 of 159 sync requests failed (most often `bad_signature`)"
    );
    let expect = [
        r#"enrolled = { population = "a", exactly = "all" }"#,
        r#"results = { once = "all" }"#,
    ];
    let (_, result) = simulate(&[&lockout(), save], &expect);
    let actual: Vec<_> = result
        .expectations
        .iter()
        .filter_map(|it| it.formatted_value())
        .collect();
    assert_eq!(actual, ["0 of 15", "5 of 20"]);
}

#[test]
fn an_unknown_population_is_rejected() {
    let dir = scenario(
        &[],
        &[r#"enrolled = { population = "c", exactly = "all" }"#],
    );
    let output = dir.call(&["sim", "verdicts.toml"]);
    assert_eq!(output.status.code(), Some(2), "{output:#?}");
    assert!(
        output.stderr.contains("there is no population `c`"),
        "{}",
        output.stderr
    );
}

#[test]
fn proxy_429_counts_as_rate_limiting_and_304_as_failed_sync() {
    for (page, expect) in [
        (
            "{ page = 429 }",
            r#"count = { outcome = "too_many_requests", exactly = 0 }"#,
        ),
        (
            "{ page = 304 }",
            r#"retries = { endpoint = "sync", at_most = 1.01 }"#,
        ),
    ] {
        let (verdicts, result) = simulate(&[&fault("2m", page)], &[expect]);
        assert_eq!((verdicts, result.exit_code), (vec![Fail], 1), "{page}");
    }
}

#[test]
fn operation_cut_off_by_end_of_run_is_unfinished() {
    let save = r#"at = "598s", do.operation = { kind = "snapshot.save", params.name = "x" }"#;
    let (verdicts, result) = simulate(
        &[save],
        &[r#"operations = { kind = "snapshot.save", state = "succeeded", exactly = "all" }"#],
    );
    assert_eq!(verdicts, [NoData]);
    assert!(
        result.reason.contains("20 unfinished when the run ended"),
        "{}",
        result.reason
    );
}

#[test]
fn released_results_round_trip() {
    let first = include_str!("../fixtures/result-63906f7.json");
    assert_eq!(
        RunResult::read(first.as_bytes()).unwrap().to_text(),
        first.trim_end()
    );
    for with_details in [
        include_str!("../fixtures/result-aff4621.json"),
        include_str!("../fixtures/result-542f69a.json"),
        include_str!("../fixtures/result-8a8ea4d9.json"),
        include_str!("../fixtures/result-0.8.0.json"),
        include_str!("../fixtures/result-0.9.0.json"),
    ] {
        let result = RunResult::read(with_details.as_bytes()).unwrap();
        assert_eq!(result.to_text(), with_details.trim_end());
    }
}
