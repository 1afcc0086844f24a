//! Tests of the capacity search against modelled portals whose true limit is known.

#![expect(clippy::unwrap_used, reason = "a helper that panics fails its test")]

use std::collections::{BTreeMap, BTreeSet};

use protocol::hash::Sha256Hex;
use protocol::time::Timestamp;
use results::capacity::{Capacity, LimitedBy, Measurement, Purpose};
use results::diagnosis::{Finding, FindingKind};
use results::traffic::Gauge;
use results::{Decision, Details, Distribution, Exit, Micros, RunInfo, RunResult, Verdict, Window};
use scenario::Scenario;
use scenario::expect::Evidence;
use verdict::capacity::Search;

const SCENARIO: &str = r#"
    name = "s"
    duration = "1m"
    population = [{ name = "nodes", count = 100000, tempo = 0.1 }]
    expect = [{ latency = { of = "response", endpoint = "sync", percentile = 99, at_most = "1s" } }]
"#;
const INTERVAL_SECONDS: f64 = 3.0;
const STEP_SECONDS: u64 = 25;

/// A pool of workers with a queue. Times are in seconds.
#[derive(Debug, Clone, Copy)]
struct Portal {
    workers: f64,
    service: f64,
    per_enrolled_agent: f64,
    /// The service time grows by this with each step of the search.
    per_step: f64,
    /// With more enrolled agents than this, the service time is multiplied by that.
    cliff: (u64, f64),
    /// The number of steps after an overload that are too slow.
    backlog_steps: u32,
    /// The largest relative error of a measured time.
    noise: f64,
}

const PLAIN: Portal = Portal {
    workers: 8.0,
    service: 0.02,
    per_enrolled_agent: 0.0,
    per_step: 0.0,
    cliff: (u64::MAX, 1.0),
    backlog_steps: 0,
    noise: 0.0,
};

impl Portal {
    /// The median and the 99th percentile, from Sakasegawa's approximation of the mean wait.
    fn times(self, running: u64, enrolled: u64, step: u64) -> [f64; 2] {
        let factor = if enrolled > self.cliff.0 {
            self.cliff.1
        } else {
            1.0
        };
        let growth = self.per_enrolled_agent * enrolled as f64 + self.per_step * step as f64;
        let service = factor * (self.service + growth);
        let load = running as f64 / INTERVAL_SECONDS * service / self.workers;
        if load >= 1.0 {
            return [service + 2.0 * load, service + 3.0 * load];
        }
        let busy = load.powf((2.0 * (self.workers + 1.0)).sqrt() - 1.0);
        let wait = busy / (self.workers * (1.0 - load)) * service / 2.0;
        [service + 0.5 * wait, service + 4.6 * wait]
    }

    /// The largest fleet that passes on an empty database.
    fn limit(self) -> u64 {
        let passes = |agents: &u64| self.times(*agents, *agents, 0)[1] <= 1.0;
        (1..).take_while(passes).last().unwrap()
    }

    fn search(self, start: u64, precision: f64, seed: u64) -> Outcome {
        self.search_with(
            Search {
                start,
                maximum: 100_000,
                precision,
            },
            seed,
        )
    }

    fn search_with(self, search: Search, seed: u64) -> Outcome {
        let scenario = Scenario::parse("s", SCENARIO).unwrap();
        let mut random = seed;
        let mut steps = Vec::new();
        let mut enrolled = 0;
        let mut backlog = 0;
        while let Some((agents, purpose)) = verdict::capacity::next_size(&scenario, &search, &steps)
        {
            assert!(steps.len() < 100, "the search of {self:?} does not end");
            enrolled = agents.max(enrolled);
            let number = steps.len() as u64;
            let times = self.times(agents, enrolled, number);
            let delay = 1.5 * f64::from(backlog);
            backlog = if times[1] > 1.0 {
                self.backlog_steps
            } else {
                backlog.saturating_sub(1)
            };
            random = random
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1_442_695_040_888_963_407);
            let error = 1.0 + self.noise * ((random >> 33) as f64 / f64::from(1_u32 << 30) - 1.0);
            steps.push(measurement(
                number,
                agents,
                purpose,
                times.map(|it| (it + delay) * error),
            ));
        }
        evaluate(&scenario, search.conclude(steps))
    }
}

fn measurement(number: u64, agents: u64, purpose: Purpose, times: [f64; 2]) -> Measurement {
    let [p50, p99] = times.map(|seconds| Micros((seconds * 1e6) as u64));
    let passes = p99 <= Micros::from_seconds(1);
    Measurement {
        agents,
        purpose,
        window: Window {
            from: Micros::from_seconds(STEP_SECONDS * number + 16),
            until: Micros::from_seconds(STEP_SECONDS * (number + 1)),
        },
        verdict: if passes { Verdict::Pass } else { Verdict::Fail },
        reason: if passes { "" } else { "too slow" }.to_owned(),
        requests_per_second: agents as f64 / INTERVAL_SECONDS,
        error_share: None,
        response: Some(Distribution {
            count: 3 * agents,
            p50,
            p95: Micros(p50.0.midpoint(p99.0)),
            p99,
            max: p99,
        }),
        lateness_p99: Some(Micros::from_ms(1)),
    }
}

struct Outcome {
    capacity: Capacity,
    decision: Decision,
    findings: Vec<Finding>,
}

fn empty_result(scenario: &Scenario) -> RunResult {
    let info = RunInfo {
        scenario: scenario.name.clone(),
        scenario_toml: scenario.text.clone(),
        scenario_sha256: Sha256Hex::of(scenario.text.as_bytes()),
        overrides: BTreeMap::new(),
        seed: scenario.seed,
        window: scenario.window(),
        portal: None,
        versions: BTreeMap::new(),
        commit: None,
        started_at: Timestamp::from_unix_ms(0),
        ended_at: Timestamp::from_unix_ms(60_000),
        hosts: BTreeSet::new(),
    };
    RunResult::new(info, Vec::new())
}

fn evaluate(scenario: &Scenario, capacity: Capacity) -> Outcome {
    let mut result = empty_result(scenario);
    let decision =
        verdict::capacity::evaluate_search(scenario, &mut result, capacity.clone(), Vec::new());
    Outcome {
        capacity,
        decision,
        findings: result.details.findings,
    }
}

impl Outcome {
    fn kind(&self) -> Option<FindingKind> {
        self.findings.first().map(|it| it.kind)
    }

    /// Whether the search passed with bounds that are right, give or take `tolerance`.
    fn contains(&self, limit: u64, tolerance: f64) -> bool {
        let bounds = self.capacity.agents.zip(self.capacity.upper_bound);
        self.decision.exit == Exit::Passed
            && bounds.is_some_and(|(lower, upper)| {
                lower as f64 <= limit as f64 * (1.0 + tolerance)
                    && upper as f64 > limit as f64 * (1.0 - tolerance)
            })
    }

    fn is_close_to(&self, limit: u64) -> bool {
        let agents = self.capacity.agents.unwrap_or(0);
        agents.abs_diff(limit) as f64 <= 0.1 * limit as f64
    }
}

impl std::fmt::Display for Outcome {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let table = self.capacity.table().join("\n");
        write!(f, "\n{table}{}\n{:?}", self.decision.reason, self.findings)
    }
}

/// Portals of many sizes with these costs of an enrolled agent, each with several first sizes below
/// its limit.
fn portals(costs: &[f64]) -> Vec<(Portal, u64)> {
    let mut portals = Vec::new();
    for workers in [1.0, 2.0, 4.0, 9.0, 16.0, 64.0] {
        for service in [0.005, 0.02, 0.07, 0.3] {
            for &per_enrolled_agent in costs {
                let portal = Portal {
                    workers,
                    service,
                    per_enrolled_agent,
                    ..PLAIN
                };
                let limit = portal.limit();
                if limit >= 30 {
                    portals.extend([10, 6, 3, 2].map(|part| (portal, limit / part)));
                }
            }
        }
    }
    portals
}

const FLEET_COSTS: [f64; 5] = [0.000_001, 0.000_01, 0.000_1, 0.001, 0.01];

#[test]
fn request_bound_portal_gets_a_confirmed_limit() {
    for (portal, start) in portals(&[0.0]) {
        let outcome = portal.search(start, 0.05, 0);
        let limit = portal.limit();
        assert!(
            outcome.contains(limit, 0.0) && outcome.is_close_to(limit),
            "{portal:?}{outcome}"
        );
        assert!(
            !outcome.decision.reason.contains("between"),
            "{portal:?}{outcome}"
        );
        assert_eq!(
            outcome.kind(),
            Some(FindingKind::Saturation),
            "{portal:?}{outcome}"
        );
        assert!(outcome.capacity.steps.len() <= 22, "{portal:?}{outcome}");
    }
}

#[test]
fn enrolled_agents_do_not_lower_the_result() {
    for (portal, start) in portals(&FLEET_COSTS) {
        let outcome = portal.search(start, 0.05, 0);
        let limit = portal.limit();
        assert!(
            outcome.contains(limit, 0.08) && outcome.is_close_to(limit),
            "{limit} {portal:?}{outcome}"
        );
        if portal.per_enrolled_agent * limit as f64 > portal.service {
            assert!(outcome.contains(limit, 0.0), "{limit} {portal:?}{outcome}");
            assert_eq!(
                outcome.kind(),
                Some(FindingKind::FleetGrowth),
                "{portal:?}{outcome}"
            );
        }
    }
}

#[test]
fn noise_rarely_misleads_the_search() {
    let cases = [portals(&[0.0]), portals(&FLEET_COSTS)].concat();
    let mut misled = Vec::new();
    for (seed, (portal, start)) in (0..).zip(&cases) {
        let outcome = Portal {
            noise: 0.05,
            ..*portal
        }
        .search(*start, 0.05, seed);
        let limit = portal.limit();
        if outcome.decision.exit == Exit::Passed {
            assert!(outcome.contains(limit, 0.15), "{limit} {portal:?}{outcome}");
        }
        let blames_fleet =
            portal.per_enrolled_agent == 0.0 && outcome.kind() == Some(FindingKind::FleetGrowth);
        if !outcome.is_close_to(limit) || blames_fleet {
            misled.push(format!("{limit} {portal:?}{outcome}"));
        }
    }
    println!("{} of {} searches were misled", misled.len(), cases.len());
    assert!(
        20 * misled.len() <= cases.len(),
        "{}",
        misled[..4].join("\n")
    );
}

#[test]
fn backlog_after_an_overload_does_not_lower_the_result() {
    for (portal, start) in portals(&[0.0]) {
        for backlog_steps in 1..=3 {
            let outcome = Portal {
                backlog_steps,
                ..portal
            }
            .search(start, 0.05, 0);
            let limit = portal.limit();
            assert!(
                outcome.contains(limit, 0.0) && outcome.is_close_to(limit),
                "{portal:?}{outcome}"
            );
            assert!(
                outcome.findings[0].text.contains("leaves a backlog"),
                "{portal:?}{outcome}"
            );
        }
    }
}

/// Nine workers, and 10 ms for each enrolled agent.
const SCANNING: Portal = Portal {
    workers: 9.0,
    service: 0.0,
    per_enrolled_agent: 0.01,
    ..PLAIN
};

#[test]
fn spoilt_search_gives_the_measured_bounds_and_the_cost() {
    let outcome = SCANNING.search(20, 0.2, 0);
    assert_eq!(
        outcome.decision.reason,
        "capacity is between 40 and 57 agents; 57 do not pass (too slow); each thousand enrolled agents add 10 s to a response; at the \
         real pace, this is the request rate of 400 agents, but that many enrolled agents would be slower"
    );
    assert_eq!(outcome.findings[0].alternative, None, "{outcome}");
}

#[test]
fn cost_of_enrolled_agents_is_measured_below_the_limit_too() {
    let search = Search {
        start: 10,
        maximum: 40,
        precision: 0.05,
    };
    let outcome = SCANNING.search_with(search, 0);
    assert_eq!(outcome.capacity.limited_by, Some(LimitedBy::Maximum));
    assert!(
        outcome.decision.reason.contains("add 10 s to a response"),
        "{outcome}"
    );
    assert_eq!(outcome.findings[0].alternative, Some(FindingKind::Drift));

    let steps = PLAIN.search_with(search, 0).capacity.steps;
    assert!(steps.iter().all(|it| it.purpose != Purpose::Recheck));
}

#[test]
fn failed_first_size_gives_only_a_lower_bound() {
    let outcome = SCANNING.search(80, 0.05, 0);
    let reason = &outcome.decision.reason;
    assert!(reason.starts_with("capacity is at least "), "{outcome}");
    assert!(
        reason.contains("while 80 are enrolled") && reason.contains("a smaller --start"),
        "{outcome}"
    );

    let outcome = SCANNING.search(120, 0.05, 0);
    assert_eq!(outcome.decision.exit, Exit::Failed);
    assert!(
        outcome
            .decision
            .reason
            .starts_with("not even a single agent passes while 120 are enrolled"),
        "{outcome}"
    );
}

#[test]
fn sudden_change_fails_with_the_measured_bounds() {
    for factor in [20.0, 1000.0] {
        let outcome = Portal {
            cliff: (500, factor),
            ..PLAIN
        }
        .search(100, 0.05, 0);
        assert_eq!(outcome.decision.exit, Exit::Failed, "{outcome}");
        assert_eq!(outcome.capacity.agents, None);
        let bounds =
            "no stable capacity: a fleet of 500 passed and one of 1,000 did not, but later ";
        assert!(outcome.decision.reason.starts_with(bounds), "{outcome}");
        assert_eq!(
            outcome.findings[0].alternative,
            Some(FindingKind::FleetGrowth)
        );
    }
}

#[test]
fn drift_is_not_taken_for_fleet_growth() {
    for (portal, start) in portals(&[0.0]) {
        for share in [0.05, 0.2, 1.0] {
            let portal = Portal {
                per_step: share * portal.service,
                ..portal
            };
            let outcome = portal.search(start, 0.05, 0);
            let is_certain =
                |it: &Finding| it.kind == FindingKind::FleetGrowth && it.alternative.is_none();
            assert!(
                !outcome.findings.iter().any(is_certain),
                "{portal:?}{outcome}"
            );
        }
    }
}

#[test]
fn size_with_a_new_queue_is_confirmed_before_more_agents_enroll() {
    let scenario = Scenario::parse("s", SCENARIO).unwrap();
    let search = Search {
        start: 100,
        maximum: 500,
        precision: 0.05,
    };
    let after = |median| {
        vec![
            measurement(0, 108, Purpose::Probe, [0.227, 0.338]),
            measurement(1, 118, Purpose::Probe, [median, 0.925]),
        ]
    };
    let next =
        |steps: &[Measurement]| verdict::capacity::next_size(&scenario, &search, steps).unwrap();
    assert_eq!(next(&after(0.25)).1, Purpose::Probe);
    let mut steps = after(0.712);
    assert_eq!(next(&steps), (118, Purpose::Confirm));
    steps.push(measurement(2, 118, Purpose::Confirm, [0.712, 0.925]));
    assert_eq!(next(&steps), (123, Purpose::Probe));
}

#[test]
fn slow_confirmation_is_reported() {
    let scenario = Scenario::parse("s", SCENARIO).unwrap();
    let search = Search {
        start: 100,
        maximum: 100,
        precision: 0.05,
    };
    let reason = |seconds| {
        let steps = vec![
            measurement(0, 100, Purpose::Probe, [0.01; 2]),
            measurement(1, 100, Purpose::Confirm, [seconds; 2]),
        ];
        evaluate(&scenario, search.conclude(steps)).decision.reason
    };
    assert!(reason(0.06).contains("; the portal slowed down during the search"));
    assert!(!reason(0.02).contains("during the search"));
}

#[test]
fn window_without_requests_fails_only_if_agents_wait_to_retry() {
    let scenario = Scenario::parse("s", SCENARIO).unwrap();
    let measure = |state: Gauge, seconds: std::ops::Range<u64>| {
        let mut result = empty_result(&scenario);
        for second in seconds {
            result.series.gauge(state, Micros::from_seconds(second), 7);
        }
        let evidence = Evidence {
            window: Window {
                from: Micros::from_seconds(10),
                until: Micros::from_seconds(20),
            },
            ..Evidence::from(&result)
        };
        let (step, size) = verdict::capacity::measure(
            &scenario,
            &evidence,
            &Details::default(),
            Purpose::Probe,
            None,
        );
        // A result is inconsistent if no expectation has its verdict.
        assert!(size.evaluations.iter().any(|it| it.verdict == step.verdict));
        step
    };
    for state in [Gauge::BackingOff, Gauge::ToldToWait] {
        let step = measure(state, 0..20);
        assert_eq!(step.verdict, Verdict::Fail);
        assert!(step.reason.contains("waiting to retry"), "{}", step.reason);
    }
    assert_eq!(measure(Gauge::Healthy, 0..20).verdict, Verdict::NoData);
    assert_eq!(measure(Gauge::BackingOff, 0..10).verdict, Verdict::NoData);
}
