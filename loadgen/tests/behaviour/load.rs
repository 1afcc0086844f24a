//! Tests of load generation: a thousand agents, ten times the request rate, different thread
//! counts, a suspended generator and the shipped enrollment storm.

use std::time::Duration;

use protocol::endpoint::Endpoint;
use protocol::outcome::Outcome;
use results::{Histogram, Micros};

use super::pauses::repeat_after_pauses;
use super::portal::{Portal, Proxy, ProxyAction};
use super::program::{
    DOCUMENT, ENROLLED, RunningProcess, TestDir, assert_counters_consistent, scenario_expecting,
    small_scenario,
};

/// The agents boot together, so they also enroll and fetch their first manifest together. Requests
/// in the same second sign the same bytes, and none of them is a replay.
#[test]
fn thousand_agents_fetch_same_manifest_concurrently() {
    let scenario = small_scenario(&format!(
        "{DOCUMENT}\n[[expect]]\n{ENROLLED}\n[[expect]]\n\
         count = {{ endpoint = \"manifest\", outcome = \"ok\", exactly = 1000 }}\n[[expect]]\n\
         share = {{ endpoint = \"manifest\", outcome = \"ok\", at_least = 1.0 }}\n"
    ));
    let scenario = scenario
        .replace("count = 5", "count = 1000")
        .replace("tempo = 0.01", "tempo = 0.05")
        .replace("\"2s\"", "\"12s\"");
    let dir = TestDir::with_scenario(&scenario);
    let output = dir.call(&["sim", "s.toml", "--wire", "signed", "--out", "out"]);
    output.assert_verdict(0, "PASS");
    let result = dir.result();
    assert_counters_consistent(&result);
    let fetched = |second| result.series.started_in(second, Endpoint::Manifest);
    let peak = (0..result.series.len()).map(fetched).max();
    assert!(peak >= Some(200), "{peak:?}");
}

// The shipped scenario reaches a verdict without edits: 20 s is enough for the storm's first syncs.
#[test]
fn shipped_enrollment_storm_passes() {
    let dir = TestDir::new();
    let arguments = [
        "sim",
        "enrollment-storm",
        "--agents",
        "50",
        "--duration",
        "20s",
    ];
    let output = dir.call(&arguments);
    output.assert_verdict(0, "PASS");
}

// If the generator is suspended while agents are due to start, the delay counts as
// lateness and not as the portal's service time.
// See https://github.com/tsenart/vegeta/issues/223
// See https://github.com/gatling/gatling/issues/3736
#[test]
fn delayed_starts_count_as_lateness() {
    repeat_after_pauses(suspend_after_the_first_start);
}

fn suspend_after_the_first_start() {
    const SUSPENDED: Duration = Duration::from_secs(2);
    let dir = TestDir::new();
    let portal = Portal::plain();
    let arrival = "count = 5\narrival = { ramp = { over = \"1500ms\" } }";
    let scenario = scenario_expecting(ENROLLED)
        .replace("count = 5", arrival)
        .replace("\"2s\"", "\"5s\"");
    dir.write("s.toml", scenario);
    dir.write("tokens", portal.tokens(5));
    let (proxy, requests) = Proxy::observing(portal.address());
    let process = dir.start(&["--portal", &proxy.url, "--tokens", "tokens"]);
    // The first agent has started. The others become due while the generator is suspended.
    assert!(requests.iter().any(|endpoint| endpoint == "enroll"));
    process.signal("-STOP");
    while requests.recv_timeout(SUSPENDED).is_ok() {}
    process.signal("-CONT");
    process.wait().assert_verdict(0, "PASS");
    let result = dir.result();
    assert_counters_consistent(&result);
    let slow_count = |times: &Histogram| times.count() - times.count_within(Micros::from_ms(500));
    let enrolled = result.samples.cell(Endpoint::Enroll, Outcome::Ok).unwrap();
    // Only the request that was in flight during the suspension can have a long service time.
    assert!(slow_count(&enrolled.service) <= 1, "{enrolled:?}");
    assert!(slow_count(&enrolled.response) >= 3, "{enrolled:?}");
    assert!(
        slow_count(&result.samples.lateness) >= 3,
        "{:?}",
        result.figures
    );
}

// The number of threads does not affect the measurements.
// See https://github.com/puppetlabs/puppetdb/issues/3740
#[test]
fn request_rate_is_independent_of_thread_count() {
    const AGENTS: u64 = 5;
    let scenario = scenario_expecting(ENROLLED).replace("\"2s\"", "\"4s\"");
    let runs = ["1", "2", "16"].map(|threads| {
        let dir = TestDir::with_scenario(&scenario);
        let mut command = dir.loadgen(&["run", "s.toml", "--out", "out"]);
        command.env("TOKIO_WORKER_THREADS", threads);
        (RunningProcess::start(&mut command), dir, threads)
    });
    for (process, dir, threads) in runs {
        process.wait().assert_verdict(0, "PASS");
        let result = dir.result();
        assert_counters_consistent(&result);
        // Each agent syncs immediately and then every 250 to 350 ms. The lower bound is loose to
        // allow for a busy machine.
        let max_syncs = AGENTS * (4_000 / 250 + 1);
        let syncs = result.account.endpoint(Endpoint::Sync).started;
        let range = 2 * AGENTS..=max_syncs;
        assert!(range.contains(&syncs), "{threads} threads: {syncs} syncs");
    }
}

// Agents that try to sync ten times faster than the portal responds still get as many
// responses.
// See https://github.com/envoyproxy/nighthawk/issues/576
#[test]
fn overload_does_not_reduce_sync_throughput() {
    // A sync takes most of an interval at the first tempo, and eight intervals at the second. The
    // runs are simultaneous, so a busy machine slows both.
    let runs = ["0.02", "0.002"].map(|tempo| {
        let dir = TestDir::new();
        let portal = Portal::plain();
        let scenario = scenario_expecting(ENROLLED)
            .replace("tempo = 0.01", &format!("tempo = {tempo}"))
            .replace("\"2s\"", "\"10s\"");
        dir.write("s.toml", scenario);
        dir.write("tokens", portal.tokens(5));
        let proxy = Proxy::start(portal.address(), |_, request| match request.endpoint() {
            "sync" => ProxyAction::Delay(Duration::from_millis(480)),
            _ => ProxyAction::Forward,
        });
        let process = dir.start(&["--portal", &proxy.url, "--tokens", "tokens"]);
        (process, dir, portal)
    });
    let [normal, overloaded] = runs.map(|(process, dir, _portal)| {
        process.wait().assert_verdict(0, "PASS");
        let result = dir.result();
        assert_counters_consistent(&result);
        let missing = result.figures.sync_deficit.unwrap().share;
        (result.samples.count(Endpoint::Sync, Outcome::Ok), missing)
    });
    assert!(
        overloaded.0 * 10 >= normal.0 * 9,
        "{overloaded:?} after {normal:?}"
    );
    assert!(normal.0 > 0, "{normal:?}");
    // The missing syncs are reported as a deficit.
    assert!(overloaded.1 > 0.5, "{overloaded:?}");
}
