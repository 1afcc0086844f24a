//! Tests that evaluate expectations on recorded runs, and check the verdicts and messages.

use std::time::Duration;

use protocol::endpoint::Endpoint;
use protocol::outcome::Outcome;
use protocol::pbx::operation::OperationKind;
use protocol::problem::ProblemCode;
use results::population::{AgentName, Fleet, Kind, Offenders, OperationEnd};
use results::traffic::{Gauge, Recorder, Sample};
use results::{Evaluation, Micros, Verdict, Window};

use super::expectation::{Expectation, Expected};
use super::{Evidence, Limit, Time};
use crate::expect::limit::Headcount;
use crate::expect::time_range::TimeRange;
use crate::setup::share::Share;

const WINDOW: Window = Window {
    from: Micros::from_seconds(10),
    until: Micros::from_seconds(110),
};
const REPLAYED: Outcome = Outcome::Problem(ProblemCode::Replayed);

fn node(number: u64) -> impl Fn() -> AgentName {
    move || AgentName {
        cluster: "c".to_owned(),
        node: format!("n-{number}"),
    }
}

struct Run {
    recorder: Recorder,
    fleet: Fleet,
}

impl Run {
    fn empty() -> Self {
        Run {
            recorder: Recorder::new(WINDOW),
            fleet: Fleet::default(),
        }
    }

    /// 99 syncs that succeed after 5 ms and one that is rejected as a replay, all started 2 ms
    /// late, in seconds 10 to 109. A burst of 50 enrollments precedes them. Nine of ten agents
    /// are enrolled, and the second of two documents misses one agent.
    fn typical() -> Self {
        let mut run = Run::empty();
        for second in 0..100_u64 {
            let outcome = if second == 50 { REPLAYED } else { Outcome::Ok };
            run.request(Endpoint::Sync, outcome, 10 + second, 5);
            // Nine of ten agents are healthy, and eight from 70 s on.
            let at = Micros::from_seconds(10 + second);
            let healthy = 9 - second / 60;
            run.recorder.gauge(Gauge::Healthy, at, healthy);
            run.recorder.gauge(Gauge::InFlight, at, second / 60);
            run.recorder.gauge(Gauge::Down, at, 10 - healthy);
        }
        for _ in 0..50 {
            run.request(Endpoint::Enroll, Outcome::Ok, 1, 700);
        }
        run.fleet.agents = 10;
        run.fleet.enrolled = 9;
        run.fleet.syncs.expected_millionths = 110_000_000;
        run.fleet.syncs.missing_millionths = 11_000_000;
        for seconds in [5, 30, 31] {
            run.fleet.syncs.staleness.gap(Micros::from_seconds(seconds));
        }
        run.fleet.convergence.owed = 20;
        for seconds in 1..=19 {
            let latencies = &mut run.fleet.convergence.reached;
            latencies.record(Micros::from_seconds(seconds));
        }
        run.fleet.syncs.missing.record(Micros::ZERO, node(4));
        for _ in 0..8 {
            run.fleet
                .operation(&OperationKind::SnapshotSave, OperationEnd::Succeeded);
        }
        run.fleet
            .operation(&OperationKind::SnapshotSave, OperationEnd::Failed);
        let saves = &mut run.fleet.unsuccessful[Kind::from(&OperationKind::SnapshotSave)];
        saves[OperationEnd::Failed].record_at(Micros::from_seconds(60), Micros::ZERO, node(5));
        run
    }

    fn request(&mut self, endpoint: Endpoint, outcome: Outcome, second: u64, ms: u64) {
        let intended = Micros::from_seconds(second);
        let started = intended + Micros::from_ms(2);
        self.recorder.planned(endpoint, intended);
        self.recorder.started(endpoint, started);
        self.recorder.ended(&Sample {
            endpoint,
            outcome,
            intended,
            started,
            first_byte_out: Some(started + Micros::from_ms(1)),
            ended: intended + Micros::from_ms(ms),
            connect: None,
        });
    }

    fn evaluate(&self, expected: Expected) -> Evaluation {
        let mut recorder = self.recorder.clone();
        let recorded = recorder.metrics();
        let evidence = Evidence {
            window: WINDOW,
            agents: self.fleet.agents,
            updatable: self.fleet.agents,
            account: &recorded.account,
            samples: &recorded.samples,
            excerpts: &recorded.excerpts,
            series: &recorded.series,
            fleet: &self.fleet,
        };
        let expectation = Expectation {
            command_times: super::CommandTimes::default(),
            agent_version: None,
            title: None,
            shown_as: None,
            on_failure: None,
            each: Vec::new(),
            population: None,
            expected,
            allow_empty: false,
            agents: self.fleet.agents,
        };
        expectation.evaluate(&evidence)
    }
}

fn latency_of(of: Time, percentile: f64, at_most_ms: u64) -> Expected {
    Expected::Latency {
        of,
        endpoint: Some(Endpoint::Sync),
        outcome: Some(Outcome::Ok.into()),
        percentile,
        at_most: Duration::from_millis(at_most_ms),
        during: TimeRange::default(),
    }
}

fn share(share: f64) -> Share {
    Share::new(share).unwrap()
}

/// One row per kind of expectation: a passing limit, a narrowly failing one, and the failure
/// message.
fn rows() -> Vec<(Expected, Expected, &'static str)> {
    use Limit::{AtLeast, AtMost, Exactly};
    let secs = Duration::from_secs;
    let during = TimeRange::default();
    let count = |limit| Expected::Count {
        endpoint: Some(Endpoint::Sync),
        outcome: REPLAYED.into(),
        limit,
        during,
    };
    let share_of = |limit| Expected::Share {
        endpoint: Some(Endpoint::Sync),
        outcome: Outcome::Ok.into(),
        limit,
        during,
    };
    let throughput = |limit| Expected::Throughput {
        outcomes: super::expectation::Outcomes::Successes,
        endpoint: Endpoint::Sync,
        limit,
        during,
    };
    let converged = |within| Expected::Convergence {
        share: share(0.9),
        within: secs(within),
    };
    let saved = |state, limit| Expected::Operations {
        kind: OperationKind::SnapshotSave,
        state,
        limit,
    };
    let agents = |state, limit| Expected::Agents {
        state,
        limit,
        during,
    };
    let healthy = |limit| agents(Gauge::Healthy, limit);
    let missing = |at_most| Expected::SyncDeficit {
        at_most: share(at_most),
        during,
    };
    let stale = |at_most| Expected::Staleness {
        percentile: 100.0,
        at_most: secs(at_most),
        during,
    };
    vec![
        (
            latency_of(Time::Response, 99.0, 5),
            latency_of(Time::Response, 99.0, 4),
            "99 % of sync requests with outcome `ok` finish within 4 ms of being due: 5 ms (10 s to 110 s), violated first at 10 s",
        ),
        (
            latency_of(Time::Service, 50.0, 2),
            latency_of(Time::Service, 50.0, 1),
            "50 % of sync requests end as `ok` within 1 ms of being sent: 2 ms (10 s to 110 s), violated first at 10 s",
        ),
        (
            latency_of(Time::Lateness, 99.9, 2),
            latency_of(Time::Lateness, 99.9, 1),
            "99.9 % of requests start at most 1 ms late: 2 ms (10 s to 110 s), violated first at 10 s",
        ),
        (
            count(Exactly(1)),
            count(AtMost(0)),
            "no sync requests end as `replayed`: 1 (whole run), violated first at 60 s",
        ),
        (
            share_of(AtLeast(share(0.99))),
            share_of(AtLeast(share(0.999))),
            "at least 99.9 % of sync requests end as `ok`: 99 % (10 s to 110 s), violated first at 60 s",
        ),
        (
            throughput(AtLeast(0.99)),
            throughput(AtLeast(1.0)),
            "the rate of successful sync requests is at least 1/s: 0.99/s (10 s to 110 s), violated first at 60 s",
        ),
        (
            Expected::Enrolled {
                limit: AtLeast(Headcount::Count(9)),
            },
            Expected::Enrolled {
                limit: Exactly(Headcount::All),
            },
            "all agents are enrolled: 9 of 10 (at the end)",
        ),
        (
            converged(18),
            converged(17),
            "90 % of the agents apply a new document within 17 s: 85 % (whole run)",
        ),
        (
            stale(31),
            stale(30),
            "no agent goes longer than 30 s without a successful sync: 31 s (whole run)",
        ),
        (
            missing(0.1),
            missing(0.09),
            "at most 9 % of the expected syncs are missing: 10 % (10 s to 110 s), violated by n-4 in c",
        ),
        (
            saved(OperationEnd::Succeeded, Exactly(Headcount::Count(8))),
            saved(OperationEnd::Succeeded, Exactly(Headcount::All)),
            "all `snapshot.save` operations end as `succeeded`: 8 of 9 (at the end), violated first at 60 s, by n-5 in c",
        ),
        (
            saved(OperationEnd::Failed, AtMost(Headcount::Count(1))),
            saved(OperationEnd::Failed, AtMost(Headcount::Count(0))),
            "no `snapshot.save` operations end as `failed`: 1 of 9 (at the end), violated first at 60 s, by n-5 in c",
        ),
        (
            healthy(AtLeast(share(0.8))),
            healthy(AtLeast(share(0.81))),
            "at least 81 % of the agents are `healthy` at all times: 80 % (10 s to 110 s), violated first at 70 s",
        ),
        (
            healthy(AtMost(share(0.9))),
            healthy(AtMost(share(0.89))),
            "at most 89 % of the agents are `healthy` at any time: 90 % (10 s to 110 s), violated first at 10 s",
        ),
        (
            agents(Gauge::InFlight, AtMost(share(0.1))),
            agents(Gauge::InFlight, AtMost(share(0.09))),
            "at most 9 % of the agents are `in_flight` at any time: 10 % (10 s to 110 s), violated first at 70 s",
        ),
    ]
}

#[test]
fn each_kind_passes_and_fails_at_its_limit() {
    let run = Run::typical();
    for (passing, failing, line) in rows() {
        let passed = run.evaluate(passing);
        assert_eq!(passed.verdict, Verdict::Pass, "{passed}");
        let failed = run.evaluate(failing);
        assert_eq!(failed.to_string(), format!("fail    {line}"));
    }
    let mut duplicated = Run::typical();
    let duplicates = |at_most| Expected::DuplicateIdentities { at_most };
    assert_eq!(duplicated.evaluate(duplicates(0)).verdict, Verdict::Pass);
    duplicated.fleet.duplicate_identities = 1;
    assert_eq!(
        duplicated.evaluate(duplicates(0)).to_string(),
        "fail    no agent has a duplicate identity: 1 (at the end)"
    );
}

// An expectation without data never passes.
// See https://github.com/grafana/k6/issues/1346
#[test]
fn missing_data_never_passes() {
    let run = Run::empty();
    let duplicates = Expected::DuplicateIdentities { at_most: 0 };
    let rows = rows()
        .into_iter()
        .flat_map(|(passing, failing, _)| [passing, failing]);
    for expected in rows.chain([duplicates]) {
        let evaluation = run.evaluate(expected);
        assert_eq!(evaluation.verdict, Verdict::NoData, "{evaluation}");
        assert_eq!(evaluation.figure, None, "{evaluation}");
    }
}

// Timeouts count in the failure share, but not in the percentiles of successes.
// See https://github.com/grafana/k6/issues/925
#[test]
fn timeouts_count_as_failures_not_as_latency() {
    let mut run = Run::typical();
    for _ in 0..100 {
        run.request(Endpoint::Sync, Outcome::TimedOutAnswer, 60, 30_000);
    }
    let ok = latency_of(Time::Response, 100.0, 5);
    assert_eq!(run.evaluate(ok).verdict, Verdict::Pass);
    let failed = Expected::Share {
        endpoint: Some(Endpoint::Sync),
        outcome: Outcome::TimedOutAnswer.into(),
        limit: Limit::Exactly(share(0.5)),
        during: TimeRange::default(),
    };
    assert_eq!(run.evaluate(failed).verdict, Verdict::Pass);
}

// A portal that stalls every request has a throughput of zero.
#[test]
fn stalled_requests_give_zero_throughput() {
    let throughput = |limit| Expected::Throughput {
        outcomes: super::expectation::Outcomes::Successes,
        endpoint: Endpoint::Sync,
        limit,
        during: TimeRange::default(),
    };
    let mut run = Run::empty();
    let expectations = [Limit::AtLeast(1.0), Limit::AtMost(1.0)].map(throughput);
    let verdicts = |run: &Run| {
        expectations
            .clone()
            .map(|expected| run.evaluate(expected).verdict)
    };
    assert_eq!(verdicts(&run), [Verdict::NoData; 2]);
    run.recorder
        .planned(Endpoint::Sync, Micros::from_seconds(20));
    run.recorder
        .started(Endpoint::Sync, Micros::from_seconds(20));
    assert_eq!(verdicts(&run), [Verdict::Fail, Verdict::NoData]);
}

#[test]
fn failure_names_time_and_agents() {
    let mut run = Run::typical();
    let during = TimeRange::default();
    let none = Expected::Count {
        endpoint: Some(Endpoint::Sync),
        outcome: REPLAYED.into(),
        limit: Limit::AtMost(0),
        during,
    };
    let all = Expected::Share {
        endpoint: Some(Endpoint::Sync),
        outcome: Outcome::Ok.into(),
        limit: Limit::AtLeast(Share::ALL),
        during,
    };
    let until_90s = TimeRange {
        to: Some(Duration::from_secs(90)),
        ..during
    };
    let none_in_range = Expected::Count {
        endpoint: None,
        outcome: REPLAYED.into(),
        limit: Limit::AtMost(0),
        during: until_90s,
    };
    run.recorder = run.recorder.with_windows(none_in_range.excerpt(WINDOW));
    run.request(Endpoint::Sync, REPLAYED, 60, 5);
    for second in 20..30 {
        run.request(Endpoint::Sync, Outcome::Ok, second, 20);
    }
    let fast = latency_of(Time::Response, 100.0, 4);
    let healthy = |limit| Expected::Agents {
        state: Gauge::Healthy,
        limit,
        during,
    };
    for (expected, suffix) in [
        (none, ", violated first at 60 s, by n-7 in c"),
        (all, ", violated first at 60 s, by n-8 in c"),
        (none_in_range, ", violated first at 60 s, by n-9 in c"),
        (fast, "; 1 of 10 agents had slow requests"),
        (latency_of(Time::Response, 100.0, 10), ", by n-11 in c"),
        (
            healthy(Limit::AtLeast(share(0.81))),
            ", violated first at 70 s, by n-12 in c",
        ),
        (
            healthy(Limit::AtMost(share(0.89))),
            ", violated first at 10 s, by n-13 in c",
        ),
        (
            Expected::Convergence {
                share: Share::ALL,
                within: Duration::from_secs(17),
            },
            ", violated first at 33 s, by n-14 in c",
        ),
        (
            Expected::Staleness {
                percentile: 100.0,
                at_most: Duration::from_secs(30),
                during,
            },
            ", violated first at 33 s, by n-15 in c",
        ),
    ] {
        let criterion = expected.violation_criterion(WINDOW).unwrap();
        let mut offenders = Offenders::of(criterion);
        let number = 7 + run.fleet.unwanted.len() as u64;
        let at = Micros::from_seconds(33);
        offenders.agents.record_at(at, Micros::ZERO, node(number));
        run.fleet.unwanted.push(offenders);
        let message = run.evaluate(expected).to_string();
        assert!(message.ends_with(suffix), "{message}");
    }
}

#[test]
fn shares_exclude_aborted_requests() {
    let mut run = Run::empty();
    run.request(Endpoint::Sync, Outcome::Aborted, 60, 1);
    let all_ok = Expected::Share {
        endpoint: Some(Endpoint::Sync),
        outcome: Outcome::Ok.into(),
        limit: Limit::AtLeast(Share::ALL),
        during: TimeRange::default(),
    };
    assert_eq!(run.evaluate(all_ok.clone()).verdict, Verdict::NoData);
    run.request(Endpoint::Sync, Outcome::Ok, 60, 5);
    assert_eq!(run.evaluate(all_ok).verdict, Verdict::Pass);
}

#[test]
fn counts_default_to_whole_run_and_all_endpoints() {
    let run = Run::typical();
    let ok = |endpoint, count| Expected::Count {
        endpoint,
        outcome: Outcome::Ok.into(),
        limit: Limit::Exactly(count),
        during: TimeRange::default(),
    };
    for (endpoint, count) in [
        (Some(Endpoint::Enroll), 50),
        (Some(Endpoint::Sync), 99),
        (None, 149),
    ] {
        let evaluation = run.evaluate(ok(endpoint, count));
        assert_eq!(evaluation.verdict, Verdict::Pass, "{evaluation}");
    }
    let never_called = run.evaluate(ok(Some(Endpoint::RotateKey), 0));
    assert_eq!(never_called.verdict, Verdict::NoData);
}
