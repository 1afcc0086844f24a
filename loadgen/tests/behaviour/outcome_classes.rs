//! Classes and HTTP statuses as the `outcome` of an expectation or a condition.

use results::{Quantity, Verdict};

use super::program::TestDir;

/// Each of the five agents and five hosts gets each of these errors once.
const FLEET: &str = "
name = 'classes'
duration = '15m'
population = [{ name = 'nodes', count = 5 }, { name = 'hosts', count = 5, protocol = 'check-in' }]
timeline = [
    { at = '2m', do.inject = { name = 'a', fault.page = 502, times = 1 } },
    { at = '4m', do.inject = { name = 'b', fault.page = 503, times = 1 } },
    { at = '6m', do.inject = { name = 'c', fault.problem.code = 'internal', times = 1 } },
    { at = '8m', do.inject = { name = 'd', fault.page = 401, times = 1 } },
    { at = '10m', do.inject = { name = 'e', fault.reset = 'before', times = 1 } },
    { once.requests = { outcome = '5xx', count = 30 }, do.clear = 'a' },
]
";

#[test]
fn statuses_are_counted_whether_a_portal_or_a_proxy_sends_them() {
    let rows = [
        ("outcome = 502, at_most = 0", 10),
        ("outcome = '503', at_most = 0", 20),
        ("outcome = 503, at_most = 0, from = '5m'", 10),
        ("outcome = 503, at_most = 0, population = 'hosts'", 10),
        ("outcome = 504, at_most = 0", 0),
        ("outcome = 401, at_most = 0", 10),
        ("outcome = '4xx', at_most = 0", 10),
        ("outcome = '5xx', at_most = 0", 30),
        ("outcome = '5xx', at_most_per_agent = 0", 3),
        ("outcome = 'error', at_most = 0", 50),
        ("outcome = 'error', at_most_per_agent = 0", 5),
    ];
    let expectations = rows.map(|(keys, _)| format!("[[expect]]\ncount = {{ {keys} }}\n"));
    let dir = TestDir::with_scenario(&format!("{FLEET}{}", expectations.concat()));
    let output = dir.call(&["sim", "s.toml", "--out", "out"]);
    assert!(!output.assert_verdict(1, "FAIL").contains("never reached"));
    for (evaluation, (keys, count)) in dir.result().expectations.iter().zip(rows) {
        assert_eq!(evaluation.figure, Some(Quantity::Count(count)), "{keys}");
        assert_eq!(evaluation.histories().is_empty(), count == 0, "{keys}");
    }
}

#[test]
fn success_includes_the_304_of_a_check_in() {
    let dir = TestDir::with_scenario(
        "name = 'healthy'
        duration = '15m'
        population = [{ name = 'sites', count = 10, protocol = 'check-in' }]
        expect = [
            { share = { endpoint = 'check-in', outcome = 'ok', at_least = 0.99 } },
            { share = { endpoint = 'check-in', outcome = 'success', at_least = 1 } },
            { share = { endpoint = 'check-in', outcome = 304, at_least = 0.9 } },
            { latency = { of = 'response', outcome = 'success', percentile = 99, at_most = '1s' } },
            { throughput = { endpoint = 'check-in', outcome = 'error', at_most = 0.001 } },
            { count = { outcome = 'success', at_most_per_agent = 20 } },
        ]",
    );
    dir.call(&["sim", "s.toml", "--out", "out"])
        .assert_verdict(1, "FAIL");
    let evaluations = dir.result().expectations;
    let failed = evaluations.iter().map(|it| it.verdict != Verdict::Pass);
    assert!(
        failed.eq([true, false, false, false, false, true]),
        "{evaluations:#?}"
    );
    assert!(evaluations[0].place.contains("`outcome = \"success\"`"));
}

#[test]
fn count_without_an_outcome_includes_successes_and_failures() {
    let dir = TestDir::with_scenario(
        "name = 's'\nduration = '5m'\npopulation = [{ name = 'n', count = 5 }]
        timeline = [{ at = '0s', do.inject = { name = 'x', fault = 503, when.endpoint = 'enroll', times = 2 } }]
        expect = [
            { count = { endpoint = 'enroll', exactly = 15 } },
            { count = { endpoint = 'enroll', outcome = 'all', exactly = 15, from = '0s', to = '4m' } },
            { count = { endpoint = 'enroll', at_most_per_agent = 3 } },
            { count = { endpoint = 'enroll', outcome = 'all', at_most_per_agent = 2 } },
            { count = { endpoint = 'enroll', at_most = 14 } },
        ]",
    );
    dir.call(&["sim", "s.toml", "--out", "out"])
        .assert_verdict(1, "FAIL");

    let expectations = dir.result().expectations;
    let measured: Vec<_> = expectations
        .iter()
        .map(|it| format!("{} {}", it.verdict, it.figure.unwrap()))
        .collect();
    assert_eq!(
        measured,
        ["pass 15", "pass 15", "pass 3", "fail 3", "fail 15"]
    );
    assert_eq!(
        expectations[2].text,
        "for each agent, at most 3 enroll requests are sent"
    );
}
