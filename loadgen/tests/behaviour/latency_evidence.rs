//! The evidence of a failed `latency` expectation has only requests that exceeded its limit.

use std::fs;

use results::traffic::RecordedExchange;
use results::{Micros, RunResult};

use super::program::TestDir;

/// Far above the response time of a busy machine, and below the injected delays.
const LIMIT: Micros = Micros::from_ms(1_500);

/// The exchanges of each failed expectation. The run lasts until one fails.
///
/// `nodes` has more agents than the embedded portal's sample. Only its first and its last agent
/// start, because a busy machine would exceed the limit for a hundred enrollments. The `faults`
/// begin once those two and `others-1` have enrolled.
fn evidence(faults: [&str; 2], expect: &str) -> Vec<Vec<RecordedExchange>> {
    let idle: Vec<String> = (2..100).map(|number| format!("nodes-{number}")).collect();
    let [first, second] = faults;
    let dir = TestDir::with_scenario(&format!(
        r#"
name = "slow"
duration = "10m"
warm_up = "0s"
generator = {{ lateness_p99_at_most = "30s", dropped_share_at_most = 1.0 }}
population = [
  {{ name = "nodes", count = 100, tempo = 0.05, node = {{ boot_time = "30s" }} }},
  {{ name = "others", count = 1, tempo = 0.05, node = {{ boot_time = "30s" }} }},
]
timeline = [
  {{ at = "0s", do.inject = {{ name = "idle", fault.boot_delay = "1h", when.node = {idle:?} }} }},
  {{ once.requests = {{ endpoint = "enroll", count = 3 }}, do.inject = {first} }},
  {{ once.requests = {{ endpoint = "enroll", count = 3 }}, do.inject = {second} }},
]
expect = [{expect}]
"#
    ));
    dir.run(&["--abort-on-failure"]).assert_verdict(1, "FAIL");
    let result = RunResult::read(&fs::read(dir.path("out/result.json")).unwrap()).unwrap();
    result
        .details
        .failures
        .into_iter()
        .map(|it| it.exchanges)
        .collect()
}

fn assert_slow_requests_of(agent: &str, exchanges: &[RecordedExchange]) {
    assert!(!exchanges.is_empty());
    for exchange in exchanges {
        assert!(
            exchange.sender.starts_with(agent) && exchange.duration_us > LIMIT,
            "{exchange:#?}"
        );
        let problem = exchange.problem.as_deref().unwrap();
        assert!(problem.ends_with("above the limit of 1.5 s"), "{problem}");
    }
}

#[test]
fn each_limit_shows_the_slow_requests_of_its_own_population() {
    let evidence = evidence(
        [
            r#"{ name = "a", fault.delay = "3s", when = { endpoint = "sync", node = "nodes-100" } }"#,
            r#"{ name = "b", fault.delay = "4s", when = { endpoint = "sync", node = "others-1" } }"#,
        ],
        r#"{ latency = { of = "service", percentile = 100, at_most = "1500ms", population = "nodes" } },
           { latency = { of = "service", percentile = 100, at_most = "1500ms", population = "others" } }"#,
    );
    assert_slow_requests_of("nodes-100", &evidence[0]);
    assert_slow_requests_of("others-1", &evidence[1]);
}

#[test]
fn slow_errors_are_shown_and_quick_ones_are_not() {
    let evidence = evidence(
        [
            // In this order, no sync is slow without failing.
            r#"{ name = "a", fault.problem.code = "internal", when = { endpoint = "sync", node = ["others-1", "nodes-1"] } }"#,
            r#"{ name = "b", fault.delay = "3s", when = { endpoint = "sync", node = "others-1" } }"#,
        ],
        r#"{ latency = { of = "service", percentile = 100, at_most = "1500ms" } }"#,
    );
    assert_slow_requests_of("others-1", &evidence[0]);
    assert!(evidence[0].iter().all(|it| it.status == Some(503)));
}
