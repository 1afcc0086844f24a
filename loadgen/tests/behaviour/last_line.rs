//! The last line of a failed run states the measurement and names the fault, because a CI log may
//! show nothing else.

use std::fs;

use results::{Quantity, RunResult, Verdict};
use scenario::Scenario;

use crate::program::{ProcessOutput, TestDir};

/// Each plain fault, and the words that name it.
const FAULTS: [(&str, &str); 4] = [
    ("503", "HTTP 503"),
    ("426", "HTTP 426"),
    ("reset=before", "`reset`"),
    ("delay=4s", "slow responses"),
];

fn simulate(dir: &TestDir, arguments: &str) -> ProcessOutput {
    let line = format!("sim {arguments} --out out --summary compact");
    dir.call(&line.split(' ').collect::<Vec<_>>())
}

fn last_line(output: &ProcessOutput) -> &str {
    let line = output.stdout.lines().last().unwrap_or_default();
    line.split("; the run was changed by hand").next().unwrap()
}

/// Five minutes of 20 agents.
fn run(timeline: &[&str], expectation: &str) -> ProcessOutput {
    let steps: Vec<_> = timeline.iter().map(|it| format!("{{ {it} }}")).collect();
    let dir = TestDir::with_scenario(&format!(
        "name = 's'
        duration = '5m'
        population = [{{ name = 'a', count = 10 }}, {{ name = 'b', count = 10 }}]
        timeline = [{}]
        expect = [{{ {expectation} }}]",
        steps.join(", ")
    ));
    simulate(&dir, "s.toml")
}

/// Whether `line` starts with the value of a failed expectation, or names it before its limit.
fn has_figure_of_failure(line: &str, result: &RunResult) -> bool {
    let (measured, _) = line.split_once(" (expected ").unwrap();
    let words: Vec<_> = measured.split(' ').collect();
    let shares_of_counts: Vec<f64> = words
        .windows(3)
        .filter(|words| words[1] == "of")
        .filter_map(|words| Some(words[0].parse::<f64>().ok()? / words[2].parse::<f64>().ok()?))
        .collect();

    let failed = result.expectations.iter();
    let mut failed = failed.filter(|evaluation| evaluation.verdict == Verdict::Fail);
    failed.any(|evaluation| {
        let is_counted = matches!(evaluation.figure, Some(Quantity::Share(share))
            if shares_of_counts.iter().any(|counted| (counted - share).abs() < 1e-9));
        is_counted || measured.contains(&format!(" {}", evaluation.formatted_value().unwrap()))
    })
}

#[test]
fn every_shipped_scenario_names_the_fault_that_makes_it_fail() {
    let mut wrong = Vec::new();
    // The 30 days of `soak` would take minutes, and `deploy` needs a live run.
    for listed in scenario::shipped::shipped()
        .iter()
        .filter(|it| !["soak", "deploy"].contains(&it.name))
    {
        let name = listed.name;
        let seconds = Scenario::parse(name, listed.text)
            .unwrap()
            .duration
            .as_secs();
        let start = seconds / 4;
        for (fault, words) in FAULTS {
            let dir = TestDir::new();
            let fault = format!("{fault},at={start}s,lasts={}s", seconds - start);
            let output = simulate(&dir, &format!("{name} --agents 12 --fault {fault}"));
            let line = last_line(&output);
            // Not every scenario limits response times, and `playground` limits no errors.
            let may_pass = words == "slow responses" || name == "playground";
            if output.status.code() != Some(1) && may_pass {
                continue;
            }

            println!("{name} --fault {fault}: {line}");
            let result = fs::read(dir.path("out/result.json")).unwrap_or_default();
            let is_right = output.status.code() == Some(1)
                && line.contains(words)
                && has_figure_of_failure(line, &RunResult::read(&result).unwrap());
            if !is_right {
                wrong.push(format!("{name} --fault {fault}: {line}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn added_fault_is_named_instead_of_the_scenarios_own_and_its_duty() {
    for (arguments, expected) in [
        (
            "portal-outage --agents 60 --fault 503,at=95s,lasts=85s",
            "FAIL after 90 s, only 5 of 60 agents synced again within 75 s (expected all): HTTP 503 from 95 s (injected); the slowest took over 90 s (nodes-1)",
        ),
        (
            "steady --agents 60 --fault 413,endpoint=events,at=0s,lasts=120s",
            "FAIL 36.12 % of the expected syncs were missing (expected at most 2 %); meanwhile: HTTP 413 on events for all 60 agents (injected); worst: nodes-1",
        ),
        (
            "clock-skew --agents 10 --fault 426,share=50%",
            "FAIL 13.33 % of the expected syncs were missing (expected at most 5 %): HTTP 426 from 40 s (injected); worst: nodes-3",
        ),
    ] {
        assert_eq!(last_line(&simulate(&TestDir::new(), arguments)), expected);
    }
}

#[test]
fn incident_on_another_endpoint_is_named_only_beside_a_failure_of_its_time_and_agents() {
    const OPERATION: &str = "do.operation = { kind = 'snapshot.save', params.name = 'x' }";
    let rejected_events = |when: &str| {
        format!(
            "do.inject = {{ name = 'big', fault = 413, lasts = '1m', when = {{ endpoint = 'events'{when} }} }}"
        )
    };
    let many_syncs = "count = { endpoint = 'sync', outcome = 'ok', at_least = 1000, from = '3m', population = 'a' }";
    for (at, when, is_named) in [
        ("3m", "", true),
        ("1m", "", false),
        ("3m", ", population = 'b'", false),
    ] {
        let steps = [
            format!("at = '{at}', {}", rejected_events(when)),
            format!("at = '{at}', {OPERATION}"),
        ];
        let output = run(&[&steps[0], &steps[1]], many_syncs);
        let line = last_line(&output);
        assert!(line.contains("syncs succeeded in population `a`"), "{line}");
        assert_eq!(line.contains("413"), is_named, "{at}{when}: {line}");
        assert!(!line.contains("): HTTP 413"), "{line}");
    }
}

#[test]
fn duty_stays_if_only_the_scenarios_own_fault_happened() {
    let output = simulate(
        &TestDir::new(),
        "wave-429 --agents 12 --mutant ignores-retry-after",
    );
    let line = last_line(&output);
    assert!(
        line.starts_with("FAIL did not wait after a 429; 12 of 12 agents sent a sync"),
        "{line}"
    );
    assert!(!line.contains("meanwhile"), "{line}");
}

#[test]
fn report_has_the_measured_time_too() {
    let dir = TestDir::new();
    simulate(&dir, "api-down --agents 20");
    let report = dir.call(&["report", "out", "--format", "markdown"]).stdout;
    let row = report
        .lines()
        .find(|it| it.contains("at least 10 % of the agents apply"));
    assert!(
        row.is_some_and(|row| row.contains("10 % took up to 6.57 s")),
        "{report}"
    );
}

#[test]
fn summary_counts_agents_and_names_the_unit_of_each_figure() {
    for (arguments, expected, stored) in [
        (
            "api-down --agents 20",
            "pass  at least 10 % of the agents apply a new document within 15 s: 10 % took up to 6.57 s",
            "10 % of the agents apply a new document within 15 s",
        ),
        (
            "revocation-wave --agents 30",
            "pass  all but the revoked fifth stay enrolled: 24 of 30 agents were `enrolled` (at least 79 %)",
            "agents that keep running although a fifth is revoked [at least 79 % of the agents are `enrolled` at all times]",
        ),
    ] {
        let dir = TestDir::new();
        let output = simulate(&dir, arguments);
        assert!(
            output.stdout.lines().any(|it| it == expected),
            "{}",
            output.stdout
        );
        let junit = fs::read_to_string(dir.path("out/junit.xml")).unwrap();
        assert!(junit.contains(&format!("name=\"{stored}\"")), "{junit}");
    }
}
