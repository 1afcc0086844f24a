//! The verdict on a whole run: a result, changed in one way, and the exit code and last line that come of it.

#![expect(
    clippy::panic,
    reason = "a helper that panics fails its test with the line that was wrong"
)]

use std::collections::{BTreeMap, BTreeSet};

use protocol::endpoint::Endpoint;
use protocol::hash::Sha256Hex;
use protocol::time::Timestamp;
use record::agents::AgentName;
use record::fleet::{Fleet, Recovery};
use record::micros::Micros;
use record::offenders::Offenders;
use record::outcome::Outcome;
use record::recorder::Recorder;
use record::result::{IndexRange, InvariantReport, PopulationPart, Protocol, RunInfo, RunResult};
use record::samples::Sample;
use record::verdict::Verdict;
use scenario::{Evidence, Overrides, Scenario};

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

/// A request that is due at `second`, started `late_ms` after that, and ends so.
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

/// A run in which all is well: ten agents, a hundred syncs, these of them with another end or late.
fn run(change: impl Fn(u64) -> (u64, Outcome)) -> RunResult {
    let scenario = scenario();
    let info = RunInfo {
        scenario: scenario.name.clone(),
        scenario_toml: scenario.text.clone(),
        scenario_sha256: Sha256Hex::of(TEXT.as_bytes()),
        overrides: scenario.overrides.given(),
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

fn well(_: u64) -> (u64, Outcome) {
    (1, Outcome::Ok)
}

/// The scenario with other expectations.
fn expecting(expected: &[&str]) -> Scenario {
    let (head, _) = TEXT.split_once("[[expect]]").unwrap_or_else(|| panic!());
    let text = expected.iter().fold(head.to_owned(), |text, one| {
        format!("{text}[[expect]]\n{one}\n")
    });
    Scenario::parse("small.toml", &text).unwrap_or_else(|e| panic!("{text}{e}"))
}

fn name(agent: u64) -> AgentName {
    AgentName {
        cluster: "c".to_owned(),
        node: format!("n-{agent}"),
    }
}

/// Two syncs a second; from the 40th on they fail; in the 60th and the 61st everybody is back at once, and late.
fn bad_day(scenario: &Scenario) -> RunResult {
    let mut result = run(well);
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
    fleet.unwanted = scenario.unwanted().into_iter().map(Offenders::of).collect();
    // Each comes back a second after the one before, and the last not at all.
    let mut recovery = Recovery::after(Micros::from_seconds(60));
    recovery.owed = 10;
    for agent in 0..9 {
        let took = Micros::from_seconds(agent + 1);
        recovery.record(|| name(agent), took);
        let (since, until) = (Micros::from_seconds(40), recovery.after + took);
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

/// Judges a run and checks the last line, the exit code, and that the result says the same.
fn check(result: &mut RunResult, code: u8, line: &str) {
    let decision = scenario().judge(result);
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
fn a_run_in_which_all_is_well_passes() {
    let mut result = run(well);
    check(&mut result, 0, "PASS 3 expectations passed");
    // What may be empty is told as what it is, and is no fault.
    assert_eq!(result.expectations[2].verdict, Verdict::NoData);
    // Judging again changes nothing.
    let before = result.clone();
    check(&mut result, 0, "PASS 3 expectations passed");
    assert_eq!(result, before);
}

// case L21: errors that nothing is expected of are told, and fail nothing.
#[test]
fn an_error_without_an_expectation_fails_nothing() {
    let mut result = run(|second| match second {
        5 | 50 => (1, Outcome::Reset),
        _ => well(second),
    });
    let fewer = TEXT.replacen("at_least = 0.99", "at_least = 0.5", 1);
    let lenient = Scenario::parse("small.toml", &fewer).unwrap_or_else(|e| panic!("{e}"));
    assert_eq!(lenient.judge(&mut result).exit.code(), 0);
    assert_eq!(result.account.total().ended[Outcome::Reset], 2);
}

// case L37: a fleet that is smaller than it was to be is not a pass.
#[test]
fn an_expectation_that_does_not_hold_fails_the_run() {
    let mut result = run(well);
    result.fleet.enrolled = 9;
    check(
        &mut result,
        1,
        "FAIL all agents are enrolled: 9 of 10 (at the end)",
    );

    let mut result = run(|second| match second {
        50 => (1, Outcome::TimedOutAnswer),
        _ => well(second),
    });
    check(
        &mut result,
        1,
        "FAIL at least 99 % of sync requests end `ok`: 98.89 % (10 s to 100 s), broken first at 50 s",
    );
}

#[test]
fn a_generator_that_cannot_keep_up_judges_nothing() {
    let mut late = run(|_| (150, Outcome::TimedOutAnswer));
    late.account.started(Endpoint::Enroll);
    late.account.planned(Endpoint::Enroll);
    late.account.ended(Endpoint::Enroll, Outcome::Ok);
    check(
        &mut late,
        3,
        "OVERLOADED the generator could not keep up: 99 % of requests started at most 150 ms late, 100 ms is allowed; try fewer `--agents` or an idle machine",
    );

    let mut dropped = run(well);
    dropped.account.planned(Endpoint::Sync);
    dropped.account.dropped(Endpoint::Sync);
    check(
        &mut dropped,
        3,
        "OVERLOADED the generator could not keep up: it dropped 1 of 101 requests, 0.1 % is allowed; try fewer `--agents` or an idle machine",
    );

    // case L30, L31: the generator's own limits are never the portal's fault.
    for (outcome, what) in [
        (Outcome::ClientPorts, "source ports"),
        (Outcome::ClientFiles, "file descriptors"),
    ] {
        let mut short = run(|second| match second {
            5 => (1, outcome),
            _ => well(second),
        });
        check(
            &mut short,
            3,
            &format!("OVERLOADED the generator ran out of {what}: 1 requests were not sent"),
        );
    }
}

#[test]
fn a_portal_that_never_answers_is_not_there() {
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
fn without_data_there_is_no_verdict() {
    let mut result = run(well);
    result.fleet.agents = 0;
    check(
        &mut result,
        5,
        "NO_DATA all agents are enrolled: no data (at the end)",
    );

    // A referee that is owed and saw nothing, or is not there at all.
    for referees in [
        vec![InvariantReport {
            judged: 0,
            ..run(well).referees.remove(0)
        }],
        Vec::new(),
    ] {
        let mut result = run(well);
        result.referees = referees;
        check(
            &mut result,
            5,
            "NO_DATA invariant 6 was never checked, but `referees` requires it: it needs `pbx` agents, and time for it; or leave it out: `referees = []`",
        );
    }
    // One that nobody has named says so.
    let by_default = TEXT.replacen("referees = [6]\n", "", 1);
    let by_default = Scenario::parse("small.toml", &by_default).unwrap_or_else(|e| panic!("{e}"));
    assert_eq!(
        by_default.judge(&mut run(well)).line().as_deref(),
        Some(
            "NO_DATA invariant 12 was never checked, but this scenario requires it by default: it needs `pbx` agents, and time for it; or name the others: `referees = [6]`"
        )
    );
}

// What only the end can tell is neither failed nor held before: more may come. What would be too much stays so.
#[test]
fn what_is_of_the_end_is_open_until_then() {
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
    let mut result = run(well);
    result.fleet.enrolled = 3;
    let evidence = Evidence::from(&result);
    let so_far: Vec<Verdict> = scenario
        .expect
        .iter()
        .map(|expected| expected.judge_so_far(&evidence).verdict)
        .collect();
    use Verdict::{Fail, NoData, Pass, SoFar};
    assert_eq!(
        so_far,
        [SoFar, SoFar, SoFar, SoFar, Fail, NoData, Pass, Pass]
    );
    let enrolled = scenario.expect[0].judge_so_far(&evidence);
    assert_eq!(
        enrolled.to_string(),
        "so_far  all agents are enrolled: 3 of 10 (so far)"
    );
    // Nothing is at the end yet; what is judged after a warm-up says until when.
    let place = |at: usize| scenario.expect[at].judge_so_far(&evidence).place;
    assert_eq!([6, 7].map(place), ["so far", "10 s to 100 s"]);
    scenario.judge(&mut result);
    assert_eq!(result.expectations[0].verdict, Fail);
}

#[test]
fn a_running_expectation_fails_only_once_it_cannot_recover() {
    let scenario = expecting(&[
        r#"share = { endpoint = "sync", outcome = "ok", at_least = 0.99 }"#,
        r#"share = { endpoint = "sync", outcome = "ok", at_least = 1.0 }"#,
        r#"latency = { of = "response", percentile = 99, at_most = "1ms" }"#,
        r#"latency = { of = "response", percentile = 100, at_most = "1ms" }"#,
        r#"retries = { at_most = 1.01 }"#,
        r#"count = { outcome = "reset", exactly = 0 }"#,
    ]);
    let result = bad_day(&scenario);
    let evidence = Evidence::from(&result);
    for (expectation, so_far) in scenario
        .expect
        .iter()
        .zip([Verdict::SoFar, Verdict::Fail].repeat(3))
    {
        assert_eq!(expectation.judge(&evidence).verdict, Verdict::Fail);
        assert_eq!(
            expectation.judge_so_far(&evidence).verdict,
            so_far,
            "{}",
            expectation.text()
        );
    }
}

/// What holds of the bad day, what does not by a little, and how that is told.
const BAD_DAY: &[(&str, &str, &str)] = &[
    (
        r#"count = { outcome = "reset", exactly = 0, from = "60s" }"#,
        r#"count = { outcome = "reset", at_most = 20, from = "30s", to = "60s" }"#,
        "from 30 s to 60 s at most 20 requests end `reset`: 40 (30 s to 60 s), broken first at 50 s",
    ),
    (
        r#"share = { endpoint = "sync", outcome = "ok", at_least = 1.0, from = "60s" }"#,
        r#"share = { endpoint = "sync", outcome = "ok", at_least = 1.0, from = "59s" }"#,
        "from 59 s on at least 100 % of sync requests end `ok`: 97.87 % (59 s to 100 s), broken first at 59 s",
    ),
    (
        r#"share = { endpoint = "sync", outcome = "reset", at_most = 0.0, to = "40s" }"#,
        r#"share = { endpoint = "sync", outcome = "reset", at_most = 0.5, from = "30s", to = "60s" }"#,
        "from 30 s to 60 s at most 50 % of sync requests end `reset`: 66.67 % (30 s to 60 s), broken first at 40 s",
    ),
    (
        r#"throughput = { endpoint = "sync", at_least = 2, from = "60s" }"#,
        r#"throughput = { endpoint = "sync", at_least = 1.5, from = "20s", to = "60s" }"#,
        "from 20 s to 60 s at least 1.5/s of sync requests succeed: 1/s (20 s to 60 s), broken first at 40 s",
    ),
    (
        r#"latency = { of = "response", endpoint = "sync", percentile = 100, at_most = "6ms", from = "62s" }"#,
        r#"latency = { of = "response", percentile = 90, at_most = "50ms", from = "55s", to = "65s" }"#,
        "from 55 s to 65 s 90 % of requests with outcome `ok` finish within 50 ms of being due: 95 ms (55 s to 65 s), broken first at 60 s",
    ),
    (
        r#"retries = { endpoint = "sync", at_most = 1, from = "60s" }"#,
        r#"retries = { at_most = 2.9, from = "30s", to = "60s" }"#,
        "from 30 s to 60 s there are at most 2.9 times as many requests as successes: 3 times (30 s to 60 s), broken first at 40 s",
    ),
    // Without a success there is no end to it.
    (
        "retries = { at_most = 1.3 }",
        r#"retries = { at_most = 40, from = "40s", to = "60s" }"#,
        "from 40 s to 60 s there are at most 40 times as many requests as successes: 41 times (40 s to 60 s)",
    ),
    (
        r#"recovery = { after = "60s", share = 0.9, within = "9s" }"#,
        r#"recovery = { after = "60s", within = "8s" }"#,
        "after 60 s, 100 % of the agents recover within 8 s: 80 % (60 s to 68 s), broken first at 68 s, by n-9, n-8",
    ),
    (
        "results = { once = 9 }",
        r#"results = { once = "all" }"#,
        "all operation results reach the portal exactly once: 9 of 10 (at the end)",
    ),
    (
        r#"staleness = { at_most = "29s" }"#,
        r#"staleness = { at_most = "22s" }"#,
        "no agent goes longer than 22 s without a successful sync: 29 s (whole run), broken first at 62 s, by n-8, n-7, n-6, n-5, n-4 and 2 more",
    ),
    // A gap that was over before does not count, and one that was not counts from its beginning.
    (
        r#"staleness = { at_most = "29s", from = "65s" }"#,
        r#"staleness = { at_most = "28s", from = "65s" }"#,
        "from 65 s on no agent goes longer than 28 s without a successful sync: 29 s (65 s to 100 s), broken first at 68 s, by n-8",
    ),
    (
        "enrolled = { at_least = 9 }",
        r#"enrolled = { exactly = "all" }"#,
        "all agents are enrolled: 9 of 10 (at the end), broken by n-3",
    ),
];

// case L38: who comes back, when, and how many at once, is judged apart from the outage itself.
#[test]
fn a_bad_day_is_judged_by_its_parts() {
    for (holds, fails, told) in BAD_DAY {
        let held = expecting(&[holds]);
        let held = held.judge(&mut bad_day(&held));
        assert_eq!(
            held.line().as_deref(),
            Some("PASS 1 expectation passed; 40 of 212 sync requests failed (most often `reset`)"),
            "{holds}"
        );
        let failed = expecting(&[fails]);
        let mut result = bad_day(&failed);
        let failed = failed.judge(&mut result);
        assert_eq!(failed.line(), Some(format!("FAIL {told}")));
        // The file says the same.
        let read: RunResult = serde_json::from_str(&result.to_text()).unwrap();
        assert_eq!(read.expectations, result.expectations);
    }
}

/// Twenty syncs a second by a hundred agents, and so many in the 50th.
fn with_a_busy_second(count: u64) -> RunResult {
    let mut result = run(well);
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

// What chance adds is no fault, and where it is more than the limit itself, nobody can tell.
#[test]
fn the_busiest_second_is_held_against_its_limit_and_chance() {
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
        let mut result = with_a_busy_second(count);
        let decision = expecting(&[expected]).judge(&mut result);
        assert_eq!(decision.exit.code(), code, "{expected}: {decision:?}");
        if code == 1 {
            let told = decision.line().unwrap_or_default();
            assert!(told.ends_with("broken first at 50 s"), "{told}");
        }
    }
}

// case L18: what is kept of a run from before does not tell, and a part of it that nobody called in, is no pass.
#[test]
fn a_part_of_a_run_that_nobody_knows_of_is_no_pass() {
    let mut file: serde_json::Value =
        serde_json::from_str(&bad_day(&scenario()).to_text()).unwrap();
    let fleet = file["fleet"].as_object_mut().unwrap();
    fleet.remove("recoveries");
    fleet["results"]["once"] = 0.into();
    fleet["results"]["missing"] = 0.into();
    let old: RunResult = serde_json::from_value(file).unwrap();
    let parts = BAD_DAY.iter().map(|(holds, ..)| *holds);
    // Who was started in which second has always been kept.
    let parts =
        parts.filter(|one| one.contains("from =") && !one.contains("peak") || one.contains("once"));
    for one in parts.chain([r#"recovery = { after = "60s", within = "9s" }"#]) {
        let decision = expecting(&[one]).judge(&mut old.clone());
        assert_eq!(decision.exit.code(), 5, "{one}: {decision:?}");
    }
}

// The same minutes are judged alike, however long the run goes on.
#[test]
fn a_part_is_judged_by_what_is_in_it_in_a_run_of_any_length() {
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
        let mut result = run(well);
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
        result.fill(recorder.metrics().clone(), result.fleet.clone());
        scenario.judge(&mut result);
        let told = result.expectations.iter().map(|one| {
            let came = one.formatted_value().unwrap_or_default();
            format!("{} {came} ({})", one.verdict, one.place)
        });
        assert_eq!(
            told.collect::<Vec<_>>(),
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

// What lies ahead is open; what is over is judged, though the run goes on.
#[test]
fn a_part_that_has_not_begun_is_open() {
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
    let mut result = bad_day(&scenario);
    result.run.window.until = Micros::from_seconds(70);
    let evidence = Evidence::from(&result);
    let judged = scenario
        .expect
        .iter()
        .map(|one| one.judge_so_far(&evidence));
    let judged: Vec<_> = judged
        .map(|one| (one.verdict, one.broke.is_some()))
        .collect();
    use Verdict::{Fail, SoFar};
    let open = (SoFar, false);
    let failed = (Fail, true);
    let due = [open, open, open, (Fail, false), open, failed, open, failed];
    assert_eq!(judged, due);
}

#[test]
fn an_invariant_that_broke_outweighs_what_held() {
    let mut vanished = run(well);
    vanished.account.planned(Endpoint::Events);
    check(
        &mut vanished,
        6,
        "FAIL request counters are inconsistent: events: 1 planned, but 0 started and 0 dropped",
    );

    let mut breached = run(well);
    breached.referees[0].breaches = 2;
    breached.referees[0]
        .broken
        .insert("agent 7 came 3 s early".to_owned());
    check(
        &mut breached,
        6,
        "FAIL invariant 6 (pace) had 2 violations: agent 7 came 3 s early",
    );

    let mut doubled = run(well);
    doubled.fleet.duplicate_identities = 1;
    check(
        &mut doubled,
        6,
        "FAIL 1 identities are duplicated or shared between agents",
    );
    let (at, span) = (Micros::from_seconds(3), Micros::ZERO);
    doubled.fleet.doubled.record_at(at, span, || name(7));
    let line =
        "FAIL 1 identities are duplicated or shared between agents, broken first at 3 s, by n-7";
    check(&mut doubled, 6, line);
}

// Of some hundred requests one began four seconds late: then a task may have taken as much longer than the Lease lasted.
#[test]
fn a_generator_that_was_late_is_no_proof_against_an_agent() {
    let leaders = |mut result: RunResult| {
        result.referees.push(InvariantReport {
            number: 13,
            name: "leaders".to_owned(),
            breaches: 1,
            broken: BTreeSet::from(["agent 7 changed the cluster".to_owned()]),
            ..result.referees[0].clone()
        });
        result
    };
    let seen = "invariant 13 (leaders) had 1 violation: agent 7 changed the cluster";
    check(&mut leaders(run(well)), 6, &format!("FAIL {seen}"));
    let mut late = run(well);
    late.samples.lateness.record(Micros::from_ms(4_000));
    for _ in 0..100 {
        late.samples.lateness.record(Micros::from_ms(1));
    }
    check(
        &mut leaders(late),
        3,
        &format!(
            "OVERLOADED the generator was up to 4 s late, which may have caused this: {seen}; try fewer `--agents` or an idle machine"
        ),
    );
}

// case L46: an interrupted run has a report, and says that it was.
#[test]
fn an_interrupted_run_is_judged_so_far_and_never_passes() {
    let mut result = run(well);
    result.interrupted = true;
    result.fleet.enrolled = 3;
    check(
        &mut result,
        130,
        "ABORTED interrupted; the report is partial",
    );
    assert_eq!(result.expectations[0].verdict, Verdict::Fail);
    assert_eq!(result.expectations[1].verdict, Verdict::Pass);
    let read = RunResult::read(result.to_text().as_bytes()).unwrap();
    assert!(read.interrupted);
}

// A limit is meant for the fleet of the file. Of a smaller one, what chance explains says nothing; what it does not, fails.
#[test]
fn a_fleet_that_is_too_small_fails_by_no_chance() {
    let ten = Overrides {
        agents: Some(10),
        ..Overrides::default()
    };
    let of_a_thousand = TEXT.replacen("count = 10", "count = 1000", 1);
    let small = Scenario::parse_with("small.toml", &of_a_thousand, ten);
    let small = small.unwrap_or_else(|e| panic!("{e}"));
    let rows = [
        (
            90,
            5,
            "NO_DATA at least 99 % of sync requests end `ok`: 98.89 % (10 s to 100 s), which may be random variation in a fleet this small",
        ),
        (
            9,
            1,
            "FAIL at least 99 % of sync requests end `ok`: 88.89 % (10 s to 100 s), broken first at 18 s",
        ),
    ];
    for (one_in, code, line) in rows {
        let mut result = run(|second| match second > 0 && second % one_in == 0 {
            true => (1, Outcome::Reset),
            false => well(second),
        });
        let decision = small.judge(&mut result);
        assert_eq!(decision.line().as_deref(), Some(line));
        assert_eq!(decision.exit.code(), code);
        let read = RunResult::read(result.to_text().as_bytes());
        assert!(read.is_ok(), "{read:?}");
        // Where the file says ten, ten are as many as there should be.
        assert_eq!(scenario().judge(&mut result).exit.code(), 1);
    }
}

// What its rest could have brought is not known; what was over by then is.
#[test]
fn a_run_that_ends_before_its_time_fails_nothing_that_was_still_to_come() {
    let scenario = expecting(&[
        r#"enrolled = { exactly = "all" }"#,
        r#"recovery = { after = "60s", within = "20s" }"#,
        r#"recovery = { after = "60s", within = "5s" }"#,
        r#"count = { outcome = "ok", at_least = 1000, from = "80s" }"#,
        r#"count = { outcome = "reset", at_most = 5 }"#,
        r#"throughput = { endpoint = "sync", at_least = 1 }"#,
    ]);
    let mut result = bad_day(&scenario);
    result.interrupted = true;
    result.run.window.until = Micros::from_seconds(70);
    scenario.judge(&mut result);
    let verdicts: Vec<Verdict> = result.expectations.iter().map(|one| one.verdict).collect();
    use Verdict::{Fail, NoData, Pass};
    assert_eq!(verdicts, [NoData, NoData, Fail, NoData, Fail, Pass]);
    let enrolled = "no_data all agents are enrolled: no data (at the end)";
    assert_eq!(result.expectations[0].to_string(), enrolled);
}

// case L26: a merged result is judged anew, from the scenario that it carries.
#[test]
fn a_result_carries_the_scenario_that_it_can_be_judged_by() {
    let mut result = run(well);
    let kept =
        Scenario::parse("result", &result.run.scenario_toml).unwrap_or_else(|e| panic!("{e}"));
    assert_eq!(kept.judge(&mut result).exit.code(), 0);
}

// case L20: in which order things are expected changes neither the verdict nor what is said of each.
#[test]
fn the_order_of_what_is_expected_changes_no_verdict() {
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
    // All holds; one fails; one has no data, and another fails or does not.
    let rows = [
        (10, "allow_empty = true", 0),
        (9, "allow_empty = true", 1),
        (9, "allow_empty = false", 1),
        (10, "allow_empty = false", 5),
    ];
    for (enrolled, allowed, code) in rows {
        for order in orders {
            let shuffled = order
                .map(|at| format!("[[expect]]{}", expected[at]))
                .concat();
            let text = format!("{head}{shuffled}").replace("allow_empty = true", allowed);
            let shuffled = Scenario::parse("small.toml", &text).unwrap_or_else(|e| panic!("{e}"));
            let mut result = run(well);
            result.fleet.enrolled = enrolled;
            let decision = shuffled.judge(&mut result);
            assert_eq!(decision.exit.code(), code, "{order:?} {allowed}");
            let mut said: Vec<String> = result
                .expectations
                .iter()
                .map(|it| it.to_string())
                .collect();
            said.sort();
            let mut in_order = run(well);
            in_order.fleet.enrolled = enrolled;
            let text = TEXT.replace("allow_empty = true", allowed);
            let first = Scenario::parse("small.toml", &text).unwrap_or_else(|e| panic!("{e}"));
            first.judge(&mut in_order);
            let mut due: Vec<String> = in_order
                .expectations
                .iter()
                .map(|it| it.to_string())
                .collect();
            due.sort();
            assert_eq!(said, due, "{order:?} {allowed}");
        }
    }
}

#[test]
fn invariants_are_accepted_by_name() {
    let parse = |list| Scenario::parse("small.toml", &TEXT.replacen("[6]", list, 1));
    let verdict = |list| parse(list).unwrap().judge(&mut run(well)).line();
    assert_eq!(verdict("['pacing']").unwrap(), "PASS 3 expectations passed");
    assert_eq!(
        verdict("[6, 'unique-signatures']").unwrap(),
        verdict("[6, 12]").unwrap()
    );
    let error = parse("['pace']").err().unwrap().to_string();
    assert!(error.contains("stop-when-rejected, pacing"), "{error}");
}
