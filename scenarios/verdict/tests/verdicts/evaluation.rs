//! Tests of the verdict on a whole run. Each alters a passing result and checks the exit code and
//! the verdict line.

#![expect(clippy::panic, reason = "a panic in a helper fails the calling test")]

use std::collections::{BTreeMap, BTreeSet};

use protocol::endpoint::Endpoint;
use protocol::hash::Sha256Hex;
use protocol::outcome::Outcome;
use protocol::time::Timestamp;
use results::invariant::{Invariant, InvariantReport};
use results::population::{
    AgentName, Fleet, IndexRange, Offenders, PopulationPart, Protocol, Recovery,
};
use results::run::Capability;
use results::traffic::{Recorder, Sample};
use results::{Micros, RunInfo, RunResult, Verdict};
use scenario::RunSpec;
use scenario::Scenario;
use scenario::expect::Evidence;

const TEXT: &str = r#"
name = "small"
duration = "100s"
warm_up = "10s"
referees = [6]

[[population]]
name = "nodes"
count = 10

[[expect]]
enrolled = { exactly = "all" }

[[expect]]
share = { endpoint = "sync", outcome = "ok", at_least = 0.99 }

[[expect]]
convergence = { share = 1.0, within = "30s", allow_empty = true }
"#;

fn scenario() -> Scenario {
    Scenario::parse("small.toml", TEXT).unwrap_or_else(|e| panic!("{e}"))
}

/// Records a sync that is due at `second`, starts `late_ms` late and ends with `outcome`.
fn request(recorder: &mut Recorder, second: u64, late_ms: u64, outcome: Outcome) {
    let intended = Micros::from_seconds(second);
    let started = intended + Micros::from_ms(late_ms);
    recorder.planned(Endpoint::Sync, intended);
    recorder.started(Endpoint::Sync, started);
    recorder.ended(&Sample {
        endpoint: Endpoint::Sync,
        outcome,
        intended,
        started,
        first_byte_out: Some(started),
        ended: started + Micros::from_ms(5),
        connect: None,
    });
}

/// A run of ten agents and a hundred syncs. `change` returns the lateness in milliseconds and the
/// outcome for each second.
fn run(change: impl Fn(u64) -> (u64, Outcome)) -> RunResult {
    let scenario = scenario();
    let info = RunInfo {
        scenario: scenario.name.clone(),
        scenario_toml: scenario.text.clone(),
        scenario_sha256: Sha256Hex::of(TEXT.as_bytes()),
        overrides: scenario.stored_overrides(),
        seed: scenario.seed,
        window: scenario.window(),
        portal: None,
        versions: BTreeMap::new(),
        commit: None,
        started_at: Timestamp::from_unix_ms(0),
        ended_at: Timestamp::from_unix_ms(100_000),
        hosts: BTreeSet::new(),
    };
    let nodes = PopulationPart {
        name: "nodes".to_owned(),
        protocol: Protocol::Pbx,
        count: 10,
        ranges: vec![IndexRange {
            first: 0,
            count: 10,
        }],
    };
    let mut result = RunResult::new(info, vec![nodes]);
    let mut recorder = Recorder::new(scenario.window());
    for second in 0..100 {
        let (late_ms, outcome) = change(second);
        request(&mut recorder, second, late_ms, outcome);
    }
    let fleet = Fleet {
        agents: 10,
        enrolled: 10,
        ..Fleet::default()
    };
    result.fill(recorder.metrics().clone(), fleet);
    result.referees = vec![InvariantReport {
        number: 6,
        name: "pace".to_owned(),
        owed: true,
        judged: 90,
        breaches: 0,
        broken: BTreeSet::new(),
    }];
    result
}

fn on_time(_: u64) -> (u64, Outcome) {
    (1, Outcome::Ok)
}

/// The test scenario with different expectations.
fn expecting(expected: &[&str]) -> Scenario {
    let (head, _) = TEXT.split_once("[[expect]]").unwrap_or_else(|| panic!());
    let text = expected.iter().fold(head.to_owned(), |text, entry| {
        format!("{text}[[expect]]\n{entry}\n")
    });
    Scenario::parse("small.toml", &text).unwrap_or_else(|e| panic!("{text}{e}"))
}

fn name(agent: u64) -> AgentName {
    AgentName {
        cluster: "c".to_owned(),
        node: format!("n-{agent}"),
    }
}

/// Two syncs per second, which fail from second 40. In seconds 60 and 61 the agents return in a
/// burst of late requests.
fn outage_run(scenario: &Scenario) -> RunResult {
    let mut result = run(on_time);
    let mut recorder = Recorder::new(result.run.window).with_windows(scenario.excerpts());
    for second in 0..100 {
        let (count, late_ms, outcome) = match second {
            40..60 => (2, 1, Outcome::Reset),
            60..62 => (8, 90, Outcome::Ok),
            _ => (2, 1, Outcome::Ok),
        };
        for _ in 0..count {
            request(&mut recorder, second, late_ms, outcome);
        }
    }
    let mut fleet = result.fleet.clone();
    fleet.unwanted = scenario
        .violation_criteria()
        .into_iter()
        .map(Offenders::of)
        .collect();
    // The agents recover one second apart, and the last one never does.
    let mut recovery = Recovery::after(Micros::from_seconds(60));
    recovery.owed = 10;
    for agent in 0..9 {
        let recovery_time = Micros::from_seconds(agent + 1);
        recovery.record(|| name(agent), recovery_time);
        let since = Micros::from_seconds(40);
        let until = recovery.after + recovery_time;
        fleet.syncs.staleness.gap(until.since(since));
        for excerpt in recorder.windows_mut() {
            if let Some(gap) = excerpt.window.clamped_duration(since, until) {
                excerpt.syncs.staleness.gap(gap);
            }
        }
        for offenders in &mut fleet.unwanted {
            if let Some((at, gap)) = offenders.of.check_sync_gap(since, until, result.run.window) {
                offenders.agents.record_at(at, gap, || name(agent));
            }
        }
    }
    recovery.worst.record(Micros::from_seconds(40), || name(9));
    fleet.recoveries.push(recovery);
    fleet.enrolled = 9;
    fleet.not_enrolled.record(Micros::ZERO, || name(3));
    fleet.results.once = 9;
    fleet.results.missing = 1;
    result.fill(recorder.metrics().clone(), fleet);
    result
}

/// Evaluates a run, and checks the verdict line and the exit code in both the decision and the
/// result.
fn check(result: &mut RunResult, code: u8, line: &str) {
    let decision = verdict::evaluate(&scenario(), result);
    assert_eq!(decision.line().as_deref(), Some(line));
    assert_eq!(decision.exit.code(), code, "{line}");
    assert_eq!(result.exit_code, code, "{line}");
    assert_eq!(
        format!("{} {}", result.verdict.capitals(), result.reason),
        line
    );
    assert_eq!(result.expectations.len(), 3);
}

#[test]
fn healthy_run_passes() {
    let mut result = run(on_time);
    check(&mut result, 0, "PASS 3 expectations passed");
    // An expectation with `allow_empty` is reported as `no_data`, but does not prevent a pass.
    assert_eq!(result.expectations[2].verdict, Verdict::NoData);
    // Evaluation is idempotent.
    let before = result.clone();
    check(&mut result, 0, "PASS 3 expectations passed");
    assert_eq!(result, before);
}

// Errors that no expectation covers are reported, but do not fail the run.
// See https://github.com/SvenskaSpel/locust-plugins/issues/113
#[test]
fn errors_without_expectation_do_not_fail_run() {
    let mut result = run(|second| match second {
        5 | 50 => (1, Outcome::Reset),
        _ => on_time(second),
    });
    let text = TEXT.replacen("at_least = 0.99", "at_least = 0.5", 1);
    let lenient = Scenario::parse("small.toml", &text).unwrap_or_else(|e| panic!("{e}"));
    assert_eq!(verdict::evaluate(&lenient, &mut result).exit.code(), 0);
    assert_eq!(result.account.total().ended[Outcome::Reset], 2);
}

// A fleet that is smaller than planned does not pass.
// See https://github.com/giltene/wrk2/issues/134
#[test]
fn failed_expectation_fails_run() {
    let mut result = run(on_time);
    result.fleet.enrolled = 9;
    check(
        &mut result,
        1,
        "FAIL all agents are enrolled: 9 of 10 (at the end)",
    );

    let mut result = run(|second| match second {
        50 => (1, Outcome::TimedOutAnswer),
        _ => on_time(second),
    });
    check(
        &mut result,
        1,
        "FAIL at least 99 % of sync requests end as `ok`: 98.89 % (10 s to 100 s), violated first at 50 s",
    );
}

#[test]
fn overloaded_generator_overrides_expectations() {
    let mut late = run(|_| (150, Outcome::TimedOutAnswer));
    late.account.started(Endpoint::Enroll);
    late.account.planned(Endpoint::Enroll);
    late.account.ended(Endpoint::Enroll, Outcome::Ok);
    check(
        &mut late,
        3,
        "OVERLOADED the generator could not keep up: 99 % of requests started at most 150 ms late, 100 ms is allowed; try fewer `--agents` or an idle machine",
    );
    assert_eq!(late.expectations[1].verdict, Verdict::Fail);
    let lines = results::summary::expectations(&late);
    assert!(lines[1].starts_with("overloaded "), "{lines:?}");

    let mut dropped = run(on_time);
    dropped.account.planned(Endpoint::Sync);
    dropped.account.dropped(Endpoint::Sync);
    check(
        &mut dropped,
        3,
        "OVERLOADED the generator could not keep up: it dropped 1 of 101 requests, 0.1 % is allowed; try fewer `--agents` or an idle machine",
    );

    // The generator's own limits are never attributed to the portal.
    // See https://github.com/gorilla/websocket/issues/678
    // See https://github.com/nghttp2/nghttp2/issues/932
    for (outcome, resource) in [
        (Outcome::ClientPorts, "source ports"),
        (Outcome::ClientFiles, "file descriptors"),
    ] {
        let mut exhausted = run(|second| match second {
            5 => (1, outcome),
            _ => on_time(second),
        });
        check(
            &mut exhausted,
            3,
            &format!("OVERLOADED the generator ran out of {resource}: 1 requests were not sent"),
        );
    }
}

#[test]
fn unresponsive_portal_aborts_run() {
    let mut result = run(|second| match second {
        0..3 => (1, Outcome::TimedOutConnect),
        _ => (1, Outcome::ConnectRefused),
    });
    check(
        &mut result,
        4,
        "ABORTED the portal never responded: 100 requests were sent, most often `connect_refused` (97)",
    );
}

#[test]
fn missing_data_gives_no_data_verdict() {
    let mut result = run(on_time);
    result.fleet.agents = 0;
    check(
        &mut result,
        5,
        "NO_DATA all agents are enrolled: no data (at the end; no agent was observed; widen the time range, or run longer)",
    );

    // A required invariant that was never checked, or has no report.
    for reports in [
        vec![InvariantReport {
            judged: 0,
            ..run(on_time).referees.remove(0)
        }],
        Vec::new(),
    ] {
        let mut result = run(on_time);
        result.referees = reports;
        check(
            &mut result,
            5,
            "NO_DATA invariant pacing was never checked, but the scenario requires it: it needs `pbx` agents, and a long enough run; otherwise remove it from `invariants`",
        );
    }
    // The message says if the invariant is required only by default.
    let by_default = TEXT.replacen("referees = [6]\n", "", 1);
    let by_default = Scenario::parse("small.toml", &by_default).unwrap_or_else(|e| panic!("{e}"));
    assert_eq!(
        verdict::evaluate(&by_default, &mut run(on_time))
            .line()
            .as_deref(),
        Some(
            "NO_DATA invariant unique-signatures was never checked, but this scenario requires it by default: it needs `pbx` agents, and a long enough run; otherwise set `invariants = [\"pacing\"]`"
        )
    );
}

// An expectation about the final state is pending during the run. An exceeded maximum is final.
#[test]
fn final_state_expectations_are_pending_during_run() {
    let scenario = expecting(&[
        r#"enrolled = { exactly = "all" }"#,
        r#"convergence = { share = 1.0, within = "30s" }"#,
        r#"count = { endpoint = "sync", outcome = "ok", at_least = 1000 }"#,
        r#"operations = { kind = "snapshot.save", state = "succeeded", exactly = "all" }"#,
        r#"count = { endpoint = "sync", outcome = "ok", at_most = 5 }"#,
        r#"operations = { kind = "snapshot.save", state = "failed", at_most = 0 }"#,
        r#"duplicate_identities = { at_most = 0 }"#,
        r#"share = { endpoint = "sync", outcome = "ok", at_least = 0.99 }"#,
    ]);
    let mut result = run(on_time);
    result.fleet.enrolled = 3;
    let evidence = Evidence::from(&result);
    let so_far: Vec<Verdict> = scenario
        .expect
        .iter()
        .map(|expected| expected.evaluate_so_far(&evidence).verdict)
        .collect();
    use Verdict::{Fail, NoData, SoFar};
    assert_eq!(
        so_far,
        [SoFar, SoFar, SoFar, SoFar, Fail, NoData, SoFar, SoFar]
    );
    let enrolled = scenario.expect[0].evaluate_so_far(&evidence);
    assert_eq!(
        enrolled.to_string(),
        "so_far  all agents are enrolled: 3 of 10 (so far)"
    );
    // The period is "so far" instead of "at the end", and a measurement window shows its current
    // end.
    let period = |index: usize| scenario.expect[index].evaluate_so_far(&evidence).place;
    assert_eq!([6, 7].map(period), ["so far", "10 s to 100 s"]);
    verdict::evaluate(&scenario, &mut result);
    assert_eq!(result.expectations[0].verdict, Fail);
}

#[test]
fn running_expectation_fails_only_when_unrecoverable() {
    let scenario = expecting(&[
        r#"share = { endpoint = "sync", outcome = "ok", at_least = 0.99 }"#,
        r#"share = { endpoint = "sync", outcome = "ok", at_least = 1.0 }"#,
        r#"latency = { of = "response", percentile = 99, at_most = "1ms" }"#,
        r#"latency = { of = "response", percentile = 100, at_most = "1ms" }"#,
        r#"retries = { at_most = 1.01 }"#,
        r#"count = { outcome = "reset", exactly = 0 }"#,
    ]);
    let result = outage_run(&scenario);
    let evidence = Evidence::from(&result);
    for (expectation, so_far) in scenario
        .expect
        .iter()
        .zip([Verdict::SoFar, Verdict::Fail].repeat(3))
    {
        assert_eq!(expectation.evaluate(&evidence).verdict, Verdict::Fail);
        assert_eq!(
            expectation.evaluate_so_far(&evidence).verdict,
            so_far,
            "{}",
            expectation.text()
        );
    }
}

/// For `outage_run`: an expectation that passes, one that narrowly fails, and the failure message.
const OUTAGE_CASES: &[(&str, &str, &str)] = &[
    (
        r#"count = { outcome = "reset", exactly = 0, from = "60s" }"#,
        r#"count = { outcome = "reset", at_most = 20, from = "30s", to = "60s" }"#,
        "from 30 s to 60 s, at most 20 requests end as `reset`: 40 (30 s to 60 s), violated first at 50 s",
    ),
    (
        r#"share = { endpoint = "sync", outcome = "ok", at_least = 1.0, from = "60s" }"#,
        r#"share = { endpoint = "sync", outcome = "ok", at_least = 1.0, from = "59s" }"#,
        "from 59 s on, all sync requests end as `ok`: 97.87 % (59 s to 100 s), violated first at 59 s",
    ),
    (
        r#"share = { endpoint = "sync", outcome = "reset", at_most = 0.0, to = "40s" }"#,
        r#"share = { endpoint = "sync", outcome = "reset", at_most = 0.5, from = "30s", to = "60s" }"#,
        "from 30 s to 60 s, at most 50 % of sync requests end as `reset`: 66.67 % (30 s to 60 s), violated first at 40 s",
    ),
    (
        r#"throughput = { endpoint = "sync", at_least = 2, from = "60s" }"#,
        r#"throughput = { endpoint = "sync", at_least = 1.5, from = "20s", to = "60s" }"#,
        "from 20 s to 60 s, the rate of successful sync requests is at least 1.5/s: 1/s (20 s to 60 s), violated first at 40 s",
    ),
    (
        r#"latency = { of = "response", endpoint = "sync", percentile = 100, at_most = "6ms", from = "62s" }"#,
        r#"latency = { of = "response", percentile = 90, at_most = "50ms", from = "55s", to = "65s" }"#,
        "from 55 s to 65 s, 90 % of requests finish within 50 ms of being due: 95 ms (55 s to 65 s), violated first at 60 s",
    ),
    (
        r#"retries = { endpoint = "sync", at_most = 1, from = "60s" }"#,
        r#"retries = { at_most = 2.9, from = "30s", to = "60s" }"#,
        "from 30 s to 60 s, there are at most 2.9 times as many requests as successes: 3 times (30 s to 60 s), violated first at 40 s",
    ),
    // Without any success, the ratio is reported as its lower bound.
    (
        "retries = { at_most = 1.3 }",
        r#"retries = { at_most = 40, from = "40s", to = "60s" }"#,
        "from 40 s to 60 s, there are at most 40 times as many requests as successes: 41 times (40 s to 60 s; a lower bound, because no request succeeded in 40 attempts)",
    ),
    (
        r#"recovery = { after = "60s", share = 0.9, within = "9s" }"#,
        r#"recovery = { after = "60s", within = "8s" }"#,
        "after 60 s, all agents recover within 8 s: 80 %; the slowest took over 40 s (60 s to 68 s), violated first at 68 s, by n-9 in c, n-8 in c",
    ),
    (
        "results = { once = 9 }",
        r#"results = { once = "all" }"#,
        "all operation results reach the portal exactly once: 9 of 10 (at the end)",
    ),
    (
        r#"staleness = { at_most = "29s" }"#,
        r#"staleness = { at_most = "22s" }"#,
        "no agent goes longer than 22 s without a successful sync: 29 s (whole run), violated first at 62 s, by n-8 in c, n-7 in c, n-6 in c, n-5 in c, n-4 in c and 2 more",
    ),
    // A gap that ended before the range is ignored, and one that overlaps it counts in full.
    (
        r#"staleness = { at_most = "29s", from = "65s" }"#,
        r#"staleness = { at_most = "28s", from = "65s" }"#,
        "from 65 s on, no agent goes longer than 28 s without a successful sync: 29 s (65 s to 100 s), violated first at 68 s, by n-8 in c",
    ),
    (
        "enrolled = { at_least = 9 }",
        r#"enrolled = { exactly = "all" }"#,
        "all agents are enrolled: 9 of 10 (at the end), violated by n-3 in c",
    ),
];

// Which agents recover, when, and how many at once, is evaluated separately from the
// outage itself.
// See https://github.com/fleetdm/fleet/issues/42848
#[test]
fn outage_is_evaluated_by_time_range() {
    for (passing, failing, message) in OUTAGE_CASES {
        let scenario = expecting(&[passing]);
        let decision = verdict::evaluate(&scenario, &mut outage_run(&scenario));
        assert_eq!(
            decision.line().as_deref(),
            Some(
                "PASS 1 expectation passed; 40 of 212 sync requests failed (most often `reset`), counting the warm-up"
            ),
            "{passing}"
        );
        let scenario = expecting(&[failing]);
        let mut result = outage_run(&scenario);
        let decision = verdict::evaluate(&scenario, &mut result);
        assert_eq!(decision.line(), Some(format!("FAIL {message}")));
        // The evaluations survive serialization.
        let reloaded: RunResult = serde_json::from_str(&result.to_text()).unwrap();
        assert_eq!(reloaded.expectations, result.expectations);
    }
}

/// A hundred agents send twenty syncs per second, and `count` in second 50.
fn with_busy_second(count: u64) -> RunResult {
    let mut result = run(on_time);
    let mut recorder = Recorder::new(result.run.window);
    for second in 0..100 {
        for _ in 0..if second == 50 { count } else { 20 } {
            request(&mut recorder, second, 1, Outcome::Ok);
        }
    }
    let fleet = Fleet {
        agents: 100,
        ..result.fleet.clone()
    };
    result.fill(recorder.metrics().clone(), fleet);
    result
}

// The limit allows for random variation. If the allowance exceeds the limit itself, the result is
// inconclusive.
#[test]
fn peak_limit_allows_for_random_variation() {
    let of_mean = r#"peak = { at_most = 1.5, steady = { to = "40s" } }"#;
    let of_fleet = "peak = { at_most_of_fleet = 0.2 }";
    let rows = [
        (of_mean, 51, 0),
        (of_mean, 52, 1),
        (
            r#"peak = { at_most = 0.5, steady = { to = "40s" } }"#,
            52,
            5,
        ),
        (of_fleet, 37, 0),
        (of_fleet, 38, 1),
        ("peak = { at_most_of_fleet = 0.15 }", 38, 5),
    ];
    for (expected, count, code) in rows {
        let mut result = with_busy_second(count);
        let decision = verdict::evaluate(&expecting(&[expected]), &mut result);
        assert_eq!(decision.exit.code(), code, "{expected}: {decision:?}");
        if code == 1 {
            let message = decision.line().unwrap_or_default();
            assert!(message.ends_with("violated first at 50 s"), "{message}");
        }
    }
}

// A time range that an older result did not record, or that had no requests, does not
// pass.
// See https://github.com/grafana/k6/issues/1346
#[test]
fn unrecorded_time_range_does_not_pass() {
    let mut file: serde_json::Value =
        serde_json::from_str(&outage_run(&scenario()).to_text()).unwrap();
    let fleet = file["fleet"].as_object_mut().unwrap();
    fleet.remove("recoveries");
    fleet["results"]["once"] = 0.into();
    fleet["results"]["missing"] = 0.into();
    let old = serde_json::from_value::<RunResult>(file).unwrap();
    let ranged = OUTAGE_CASES.iter().map(|(passing, ..)| *passing);
    // Exclude peaks, because request starts per second have always been recorded.
    let ranged = ranged.filter(|entry| {
        entry.contains("from =") && !entry.contains("peak") || entry.contains("once")
    });
    for entry in ranged.chain([r#"recovery = { after = "60s", within = "9s" }"#]) {
        let decision = verdict::evaluate(&expecting(&[entry]), &mut old.clone());
        assert_eq!(decision.exit.code(), 5, "{entry}: {decision:?}");
    }
}

// A time range gets the same evaluation regardless of the run's length.
#[test]
fn time_range_evaluation_is_independent_of_run_length() {
    let expected = r#"
        [[expect]]
        share = { endpoint = "sync", outcome = "reset", at_most = 0.0, from = "61s", to = "62s" }
        [[expect]]
        latency = { of = "response", percentile = 100, at_most = "6ms", from = "61s", to = "62s" }
        [[expect]]
        latency = { of = "response", outcome = "reset", percentile = 100, at_most = "1ms", to = "61s" }
        [[expect]]
        count = { outcome = "ok", exactly = 2, from = "61s", to = "63s" }
    "#;
    for duration in ["100s", "30m", "24h"] {
        let text = TEXT.replacen("100s", duration, 1);
        let (head, _) = text.split_once("[[expect]]").unwrap_or_else(|| panic!());
        let scenario = Scenario::parse("long.toml", &format!("{head}{expected}"));
        let scenario = scenario.unwrap_or_else(|e| panic!("{e}"));
        let mut result = run(on_time);
        result.run.window = scenario.window();
        let mut recorder = Recorder::new(scenario.window()).with_windows(scenario.excerpts());
        for second in [60, 61, 62, 63, scenario.duration.as_secs() - 1] {
            let (late_ms, outcome) = match second {
                60 => (1, Outcome::Reset),
                61 | 62 => (1, Outcome::Ok),
                _ => (90, Outcome::Ok),
            };
            request(&mut recorder, second, late_ms, outcome);
        }
        let fleet = result.fleet.clone();
        result.fill(recorder.metrics().clone(), fleet);
        verdict::evaluate(&scenario, &mut result);
        let summaries = result.expectations.iter().map(|evaluation| {
            let measured = evaluation.formatted_value().unwrap_or_default();
            format!("{} {measured} ({})", evaluation.verdict, evaluation.place)
        });
        assert_eq!(
            summaries.collect::<Vec<_>>(),
            [
                "pass 0 % (61 s to 62 s)",
                "pass 6 ms (61 s to 62 s)",
                "fail 6 ms (10 s to 61 s)",
                "pass 2 (61 s to 63 s)",
            ],
            "{duration}"
        );
    }
}

// During a run, future time ranges are pending, and past ones are final.
#[test]
fn future_time_range_is_pending() {
    let scenario = expecting(&[
        r#"share = { endpoint = "sync", outcome = "ok", at_least = 1.0, from = "80s" }"#,
        r#"count = { outcome = "reset", at_most = 0, from = "80s" }"#,
        r#"count = { outcome = "ok", at_least = 1000, to = "80s" }"#,
        r#"count = { outcome = "ok", at_least = 1000, to = "70s" }"#,
        r#"recovery = { after = "60s", within = "20s" }"#,
        r#"recovery = { after = "60s", within = "5s" }"#,
        r#"results = { once = "all" }"#,
        r#"share = { endpoint = "sync", outcome = "ok", at_least = 1.0, from = "20s", to = "50s" }"#,
    ]);
    let mut result = outage_run(&scenario);
    result.run.window.until = Micros::from_seconds(70);
    let evidence = Evidence::from(&result);
    let evaluations = scenario
        .expect
        .iter()
        .map(|expectation| expectation.evaluate_so_far(&evidence));
    let verdicts: Vec<_> = evaluations
        .map(|evaluation| (evaluation.verdict, evaluation.broke.is_some()))
        .collect();
    use Verdict::{Fail, SoFar};
    let pending = (SoFar, false);
    let failed = (Fail, true);
    let expected_states = [
        pending,
        pending,
        pending,
        (Fail, false),
        pending,
        failed,
        pending,
        failed,
    ];
    assert_eq!(verdicts, expected_states);
}

#[test]
fn invariant_violation_overrides_passed_expectations() {
    let mut inconsistent = run(on_time);
    inconsistent.account.planned(Endpoint::Events);
    check(
        &mut inconsistent,
        6,
        "FAIL request counters are inconsistent: events: 1 planned, but 0 started and 0 dropped",
    );

    let mut violated = run(on_time);
    violated.referees[0].breaches = 2;
    violated.referees[0]
        .broken
        .insert("agent 7 came 3 s early".to_owned());
    check(
        &mut violated,
        6,
        "FAIL invariant pacing (pace) had 2 violations: agent 7 came 3 s early",
    );

    let mut duplicated = run(on_time);
    duplicated.fleet.duplicate_identities = 1;
    check(
        &mut duplicated,
        6,
        "FAIL 1 identity is duplicated or shared between agents",
    );
    let at = Micros::from_seconds(3);
    let span = Micros::ZERO;
    duplicated.fleet.doubled.record_at(at, span, || name(7));
    let line = "FAIL 1 identity is duplicated or shared between agents, violated first at 3 s, by n-7 in c";
    check(&mut duplicated, 6, line);
}

// One of about two hundred requests started four seconds late, so the generator may have delayed a
// task until its Lease expired.
#[test]
fn late_generator_explains_timing_violation() {
    let leaders = |mut result: RunResult| {
        let first = result.referees[0].clone();
        result.referees.push(InvariantReport {
            number: 13,
            name: "leaders".to_owned(),
            breaches: 1,
            broken: BTreeSet::from(["agent 7 changed the cluster".to_owned()]),
            ..first
        });
        result
    };
    let violation =
        "invariant single-leader (leaders) had 1 violation: agent 7 changed the cluster";
    check(&mut leaders(run(on_time)), 6, &format!("FAIL {violation}"));
    let mut late = run(on_time);
    late.samples.lateness.record(Micros::from_ms(4_000));
    for _ in 0..100 {
        late.samples.lateness.record(Micros::from_ms(1));
    }
    let mut late = leaders(late);
    check(
        &mut late,
        3,
        "OVERLOADED the generator was up to 4 s late, so invariant single-leader could not be evaluated; try fewer `--agents` or an idle machine",
    );
    let lines = results::summary::invariants(&late);
    assert!(
        lines[0].starts_with("invariant single-leader (leaders): not evaluated, because"),
        "{lines:?}"
    );
    // Allowing the lateness does not make a Lease longer.
    let mut lenient = scenario();
    lenient.generator.lateness_p99_at_most = std::time::Duration::from_secs(60);
    for (tempo, code) in [(1.0, 6), (0.2, 3), (0.001, 3)] {
        lenient.populations[0].tempo = tempo;
        assert_eq!(
            verdict::evaluate(&lenient, &mut late).exit.code(),
            code,
            "{tempo}"
        );
    }
}

#[test]
fn late_warm_up_is_a_note() {
    // An overloaded run has no better latencies to refer to.
    for (late_seconds, code, has_note) in [(0, 0, false), (10, 0, true), (100, 3, false)] {
        let mut result = run(|second| (if second < late_seconds { 900 } else { 1 }, Outcome::Ok));
        assert_eq!(
            verdict::evaluate(&scenario(), &mut result).exit.code(),
            code
        );
        let notes = &result.notes;
        let is_about_warm_up = |it: &String| it.contains("could not keep up during the warm-up");
        assert_eq!(notes.iter().any(is_about_warm_up), has_note, "{notes:?}");
    }
}

// An interrupted run has a report that is marked as interrupted.
// See https://github.com/artilleryio/artillery/issues/3406
#[test]
fn interrupted_run_is_evaluated_but_never_passes() {
    let mut result = run(on_time);
    result.interrupted = true;
    result.fleet.enrolled = 3;
    check(
        &mut result,
        130,
        "ABORTED interrupted; the report is partial",
    );
    assert_eq!(result.expectations[0].verdict, Verdict::Fail);
    assert_eq!(result.expectations[1].verdict, Verdict::Pass);
    let reloaded = RunResult::read(result.to_text().as_bytes()).unwrap();
    assert!(reloaded.interrupted);
}

// Limits are chosen for the fleet size in the file. In a smaller fleet, a failure is inconclusive
// if random variation explains it.
#[test]
fn random_variation_does_not_fail_reduced_fleet() {
    let ten = RunSpec {
        agents: Some(10),
        ..RunSpec::default()
    };
    let large_fleet = TEXT.replacen("count = 10", "count = 1000", 1);
    let small = Scenario::parse_with("small.toml", &large_fleet, ten);
    let small = small.unwrap_or_else(|e| panic!("{e}"));
    let rows = [
        (
            90,
            5,
            "NO_DATA at least 99 % of sync requests end as `ok`: 98.89 % (10 s to 100 s), which may be random variation in a fleet this small; try more `--agents`",
        ),
        (
            9,
            1,
            "FAIL at least 99 % of sync requests end as `ok`: 88.89 % (10 s to 100 s), violated first at 18 s",
        ),
    ];
    for (one_in, code, line) in rows {
        let mut result = run(|second| {
            if second > 0 && second % one_in == 0 {
                (1, Outcome::Reset)
            } else {
                on_time(second)
            }
        });
        let decision = verdict::evaluate(&small, &mut result);
        assert_eq!(decision.line().as_deref(), Some(line));
        assert_eq!(decision.exit.code(), code);
        let reloaded = RunResult::read(result.to_text().as_bytes());
        assert!(reloaded.is_ok(), "{reloaded:?}");
        // If the file itself specifies ten agents, there is no allowance.
        assert_eq!(verdict::evaluate(&scenario(), &mut result).exit.code(), 1);
    }
}

// After an early end, only the expectations that were already decided can fail.
#[test]
fn early_end_does_not_fail_pending_expectations() {
    let scenario = expecting(&[
        r#"enrolled = { exactly = "all" }"#,
        r#"recovery = { after = "60s", within = "20s" }"#,
        r#"recovery = { after = "60s", within = "5s" }"#,
        r#"count = { outcome = "ok", at_least = 1000, from = "80s" }"#,
        r#"count = { outcome = "reset", at_most = 5 }"#,
        r#"throughput = { endpoint = "sync", at_least = 1 }"#,
    ]);
    let mut result = outage_run(&scenario);
    result.interrupted = true;
    result.run.window.until = Micros::from_seconds(70);
    verdict::evaluate(&scenario, &mut result);
    let verdicts: Vec<Verdict> = result
        .expectations
        .iter()
        .map(|evaluation| evaluation.verdict)
        .collect();
    use Verdict::{Fail, NoData, Pass};
    assert_eq!(verdicts, [NoData, NoData, Fail, NoData, Fail, Pass]);
    let enrolled =
        "no_data all agents are enrolled: no data (at the end; the run ended early; let it finish)";
    assert_eq!(result.expectations[0].to_string(), enrolled);
}

#[test]
fn run_that_stopped_itself_is_not_advised_to_finish() {
    let scenario = expecting(&[r#"enrolled = { exactly = "all" }"#]);
    let mut result = outage_run(&scenario);
    result.stopped = Some("the Manager had no site".to_owned());
    result.run.window.until = Micros::from_seconds(70);
    verdict::evaluate(&scenario, &mut result);
    assert_eq!(
        result.expectations[0].to_string(),
        "no_data all agents are enrolled: no data (at the end; the run stopped early)"
    );
}

#[test]
fn rate_of_a_run_that_ended_in_its_warm_up_covers_the_time_that_it_ran() {
    let mut result = run(on_time);
    result.run.window.until = result.run.window.from;
    result.series = results::traffic::Series::new();
    let last_second = Micros::from_seconds(3);
    result.series.planned(Endpoint::Sync, last_second);
    let rows = results::requests::whole_run(&result);
    assert!(rows[0].requests > 0);
    assert_eq!(rows[0].rate, rows[0].requests as f64 / 4.0);
}

// A merged result is evaluated again, using the scenario that it contains.
// See https://github.com/cognizant-ai-lab/neuro-san/pull/1250
#[test]
fn result_can_be_evaluated_with_embedded_scenario() {
    let mut result = run(on_time);
    let embedded =
        Scenario::parse("result", &result.run.scenario_toml).unwrap_or_else(|e| panic!("{e}"));
    assert_eq!(verdict::evaluate(&embedded, &mut result).exit.code(), 0);
}

// The order of expectations affects neither the verdict nor their messages.
// See https://github.com/goss-org/goss/issues/1109
#[test]
fn expectation_order_does_not_affect_verdict() {
    let (head, expected) = TEXT.split_once("[[expect]]").unwrap_or_else(|| panic!());
    let expected: Vec<&str> = expected.split("[[expect]]").collect();
    let orders = [
        [0, 1, 2],
        [0, 2, 1],
        [1, 0, 2],
        [1, 2, 0],
        [2, 0, 1],
        [2, 1, 0],
    ];
    // All pass; one fails; one fails and one has no data; one has no data.
    let rows = [
        (10, "allow_empty = true", 0),
        (9, "allow_empty = true", 1),
        (9, "allow_empty = false", 1),
        (10, "allow_empty = false", 5),
    ];
    for (enrolled, allowed, code) in rows {
        for order in orders {
            let shuffled = order
                .map(|index| format!("[[expect]]{}", expected[index]))
                .concat();
            let text = format!("{head}{shuffled}").replace("allow_empty = true", allowed);
            let shuffled = Scenario::parse("small.toml", &text).unwrap_or_else(|e| panic!("{e}"));
            let mut result = run(on_time);
            result.fleet.enrolled = enrolled;
            let decision = verdict::evaluate(&shuffled, &mut result);
            assert_eq!(decision.exit.code(), code, "{order:?} {allowed}");
            let mut messages: Vec<String> = result
                .expectations
                .iter()
                .map(|it| it.to_string())
                .collect();
            messages.sort();
            let mut in_order = run(on_time);
            in_order.fleet.enrolled = enrolled;
            let text = TEXT.replace("allow_empty = true", allowed);
            let first = Scenario::parse("small.toml", &text).unwrap_or_else(|e| panic!("{e}"));
            verdict::evaluate(&first, &mut in_order);
            let mut baseline: Vec<String> = in_order
                .expectations
                .iter()
                .map(|it| it.to_string())
                .collect();
            baseline.sort();
            assert_eq!(messages, baseline, "{order:?} {allowed}");
        }
    }
}

#[test]
fn invariants_are_accepted_by_name() {
    let parse = |list| Scenario::parse("small.toml", &TEXT.replacen("[6]", list, 1));
    let verdict = |list| verdict::evaluate(&parse(list).unwrap(), &mut run(on_time)).line();
    assert_eq!(verdict("['pacing']").unwrap(), "PASS 3 expectations passed");
    assert_eq!(
        verdict("[6, 'unique-signatures']").unwrap(),
        verdict("[6, 12]").unwrap()
    );
    let error = parse("['pace']").err().unwrap().to_string();
    assert!(error.contains("stop-when-rejected, pacing"), "{error}");
}

fn requiring(list: &str) -> Scenario {
    Scenario::parse("small.toml", &TEXT.replacen("[6]", list, 1)).expect("the scenario is valid")
}

#[test]
fn every_required_invariant_passes_only_if_it_was_checked() {
    for (number, invariant) in (1..).zip(Invariant::ALL) {
        let mut scenario = requiring(&format!("['{invariant}']"));
        assert_eq!(
            scenario.referees,
            requiring(&format!("[{number}]")).referees
        );
        for processes in [None, Some("nodes".to_owned())] {
            scenario.processes.populations.extend(processes);
            let mut result = run(on_time);
            result.referees.clear();
            let line = verdict::evaluate(&scenario, &mut result).line().unwrap();
            assert!(
                line.starts_with(&format!("NO_DATA invariant {invariant} was never")),
                "{line}"
            );
            let report = &mut result.referees[0];
            assert_eq!((report.number, report.owed), (number, true));
            report.judged = 1;
            assert_eq!(verdict::evaluate(&scenario, &mut result).exit.code(), 0);
        }
    }
}

#[test]
fn missing_capability_waives_an_invariant_only_if_it_is_optional() {
    for (optional, code, expected) in [
        ("[]", 5, "the scenario requires it: needs --control"),
        (
            "['document']",
            0,
            "; untested at this target: no-secret-leak",
        ),
    ] {
        let scenario = requiring(&format!(
            "[9]\noptional = {optional}\nportal.document = {{ release = '2026.11.1', agent_version = '1.4.0' }}"
        ));
        let mut result = run(on_time);
        result.referees[0].number = 9;
        result.unavailable = [(Capability::Document, "needs --control".to_owned())].into();
        let decision = verdict::evaluate(&scenario, &mut result);
        assert_eq!(decision.exit.code(), code, "{decision:?}");
        assert!(decision.reason.contains(expected), "{decision:?}");
    }
}

#[test]
fn own_list_of_invariants_stays_required_under_a_shipped_name() {
    // The first list is that of `portal-outage`.
    for list in ["[1, 6, 9, 12]", "[1, 6]"] {
        let mut scenario = requiring(list);
        scenario.name = "portal-outage".to_owned();
        scenario.processes.populations.insert("nodes".to_owned());
        let mut result = run(on_time);
        let checked = [6, 9, 12].map(|number| InvariantReport {
            number,
            ..result.referees[0].clone()
        });
        result.referees = checked.into();
        let decision = verdict::evaluate(&scenario, &mut result);
        assert_eq!(decision.exit.code(), 5, "{decision:?}");
        assert!(decision.reason.contains("steps-recorded"), "{decision:?}");
    }
}

#[test]
fn limits_of_none_one_and_all_are_put_into_words() {
    for (expectation, text) in [
        (
            "agents = { state = 'idle', at_most = 0.0, from = '20s' }",
            "from 20 s on, no agent is `idle` at any time",
        ),
        (
            "count = { outcome = 'reset', at_least = 1 }",
            "at least 1 request ends as `reset`",
        ),
        (
            "share = { endpoint = 'sync', outcome = 'ok', at_least = 1.0 }",
            "all sync requests end as `ok`",
        ),
    ] {
        let scenario = Scenario::parse("s", &format!("{TEXT}[[expect]]\n{expectation}")).unwrap();
        assert_eq!(scenario.expect[3].text(), text);
    }
}

#[test]
fn expected_failure_is_declared_by_its_text() {
    let text = format!("{TEXT}[[expect]]\ncount = {{ outcome = 'ok', exactly = 0 }}");
    let scenario = Scenario::parse("s", &text).unwrap();
    for (name, code) in [
        ("no requests end as `ok`", 0),
        ("no requests end as `reset`", 1),
    ] {
        let file = format!("expected_failure = [{{ check = '{name}', reason = 'known' }}]");
        let mut result = run(on_time);
        result.details.declarations = scenario::parse_declarations("d", &file).unwrap();
        assert_eq!(
            verdict::evaluate(&scenario, &mut result).exit.code(),
            code,
            "{name}"
        );
    }
}

#[test]
fn window_that_has_not_begun_shows_its_start() {
    let mut result = run(on_time);
    result.run.window.until = Micros::from_seconds(5);
    let evaluation = scenario().expect[1].evaluate_so_far(&Evidence::from(&result));
    assert_eq!(evaluation.place, "starts at 10 s");
    assert_eq!(evaluation.verdict, Verdict::SoFar);
}
