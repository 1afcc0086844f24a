//! Tests that a portal that slows down over time is reported, without false positives.

#![expect(clippy::unwrap_used, reason = "a helper that panics fails its test")]

use std::collections::{BTreeMap, BTreeSet};

use protocol::endpoint::Endpoint;
use protocol::hash::Sha256Hex;
use protocol::outcome::Outcome;
use protocol::time::Timestamp;
use results::diagnosis::FindingKind;
use results::population::Fleet;
use results::traffic::{Gauge, Recorder, Sample};
use results::{Micros, RunInfo, RunResult, Verdict};
use scenario::Scenario;

const TEXT: &str = r#"
name = "trend"
duration = "140s"
warm_up = "20s"
referees = []
population = [{ name = "nodes", count = 100 }]
expect = [{ latency = { of = "response", endpoint = "sync", percentile = 50, at_most = "1s" } }]
"#;

const PLAIN: &str = "1 expectation passed";

fn empty() -> (Scenario, RunResult) {
    let scenario = Scenario::parse("trend.toml", TEXT).unwrap();
    let info = RunInfo {
        scenario: scenario.name.clone(),
        scenario_toml: TEXT.to_owned(),
        scenario_sha256: Sha256Hex::of(TEXT.as_bytes()),
        overrides: BTreeMap::new(),
        seed: 1,
        window: scenario.window(),
        portal: None,
        versions: BTreeMap::new(),
        commit: None,
        started_at: Timestamp::from_unix_ms(0),
        ended_at: Timestamp::from_unix_ms(140_000),
        hosts: BTreeSet::new(),
    };
    (scenario, RunResult::new(info, Vec::new()))
}

/// One second of a run.
#[derive(Clone, Copy)]
struct Second {
    agents: u64,
    syncs: u64,
    lateness_ms: u64,
    service_ms: u64,
}

fn with_service_ms(service_ms: u64) -> Second {
    Second {
        agents: 100,
        syncs: 3,
        lateness_ms: 0,
        service_ms,
    }
}

fn run(mut at: impl FnMut(u64) -> Second) -> RunResult {
    let (scenario, mut result) = empty();
    let mut recorder = Recorder::new(scenario.window());
    for second in 0..140 {
        let it = at(second);
        let intended = Micros::from_seconds(second);
        recorder.gauge(Gauge::Healthy, intended, it.agents);
        recorder.gauge(Gauge::Waiting, intended, 100 - it.agents);
        let started = intended + Micros::from_ms(it.lateness_ms);
        for _ in 0..it.syncs {
            recorder.planned(Endpoint::Sync, intended);
            recorder.started(Endpoint::Sync, started);
            recorder.ended(&Sample {
                endpoint: Endpoint::Sync,
                outcome: Outcome::Ok,
                intended,
                started,
                first_byte_out: Some(started),
                ended: started + Micros::from_ms(it.service_ms),
                connect: None,
            });
        }
    }
    let fleet = Fleet {
        agents: 100,
        ..Fleet::default()
    };
    result.fill(recorder.metrics().clone(), fleet);
    verdict::evaluate(&scenario, &mut result);
    result
}

#[test]
fn drift_qualifies_pass_and_is_a_finding_on_failure() {
    let result = run(|second| with_service_ms(if second < 90 { 10 } else { 80 }));
    assert_eq!(result.reason, format!("{PLAIN}; the portal slowed down"));
    assert_eq!(result.details.findings[0].kind, FindingKind::Drift);
    assert_eq!(result.exit_code, 0);

    let result = run(|second| with_service_ms(20 * second));
    assert_eq!(result.verdict, Verdict::Fail);
    assert_eq!(result.details.findings[0].kind, FindingKind::Drift);
}

#[test]
fn overloaded_run_has_no_findings() {
    let result = run(|second| Second {
        lateness_ms: if second == 30 || second == 31 { 900 } else { 0 },
        ..with_service_ms(5 * second)
    });
    assert_eq!(result.verdict, Verdict::Overloaded);
    assert_eq!(result.details.findings, []);
}

#[test]
fn detects_slowdown_after_ramp() {
    let result = run(|second| Second {
        agents: (2 * second).min(100),
        syncs: (second / 10).min(5),
        ..with_service_ms(second * second / 100)
    });
    assert!(result.reason.contains("slowed down"), "{}", result.reason);
}

#[test]
fn other_changes_are_not_reported() {
    type Case = (&'static str, fn(u64) -> Second);
    let cases: [Case; 8] = [
        ("constant", |_| with_service_ms(50)),
        ("fast warm-up", |at| {
            with_service_ms(if at < 20 { 1 } else { 50 })
        }),
        ("tiny increase", |at| with_service_ms(1 + at / 40)),
        ("one slow spell", |at| {
            with_service_ms(if (97..123).contains(&at) { 500 } else { 10 })
        }),
        ("getting faster", |at| with_service_ms(150 - at)),
        ("growing fleet", |at| Second {
            agents: at * 100 / 140,
            ..with_service_ms(at)
        }),
        ("growing rate", |at| Second {
            syncs: at / 10,
            ..with_service_ms(at)
        }),
        ("late generator", |at| Second {
            lateness_ms: at / 5,
            ..with_service_ms(1)
        }),
    ];
    for (name, at) in cases {
        let result = run(at);
        assert_eq!((&*result.reason, result.notes.len()), (PLAIN, 0), "{name}");
    }
}

#[test]
fn scattered_response_times_are_not_reported() {
    let mut state = 1_u64;
    for _ in 0..300 {
        let result = run(|_| {
            state = state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1);
            Second {
                syncs: 1,
                ..with_service_ms(1 << ((state >> 33) % 9))
            }
        });
        assert_eq!(result.reason, PLAIN);
    }
}
