//! Tests of `loadgen capacity` against portals with a known limit.

use std::cell::OnceCell;
use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::SeqCst};

use protocol::endpoint::Endpoint;
use protocol::outcome::Outcome;
use results::Verdict;
use results::capacity::{Capacity, LimitedBy, Purpose};

use super::observe::Exporter;
use super::portal::{Message, Portal, Proxy, ProxyAction};
use super::program::{
    ENROLLED, ProcessOutput, RunningProcess, TestDir, assert_counters_consistent,
    scenario_expecting,
};

const SYNCS_SUCCEED: &str = r#"share = { endpoint = "sync", outcome = "ok", at_least = 0.8 }"#;

fn start(dir: &TestDir, options: &[&str]) -> RunningProcess {
    let arguments = [&["capacity", "s.toml", "--out=out"], options].concat();
    RunningProcess::start(&mut dir.loadgen(&arguments))
}

/// Runs a search to completion. Each progress line resets the test's hang timeout.
fn search(dir: &TestDir, options: &[&str]) -> (ProcessOutput, Capacity) {
    let mut process = start(dir, options);
    process.wait_for_line("result: ");
    (process.wait(), dir.result().capacity.unwrap())
}

fn sizes(capacity: &Capacity) -> Vec<(u64, Purpose, Verdict)> {
    capacity
        .steps
        .iter()
        .map(|it| (it.agents, it.purpose, it.verdict))
        .collect()
}

/// Rejects syncs while more than `limit` connections are open.
fn limiting_proxy(portal: &Portal, limit: usize) -> Proxy {
    thread_local! {
        /// Each connection has its own thread, and holds a reference until that ends.
        static CONNECTION: OnceCell<Arc<()>> = const { OnceCell::new() };
    }
    let connections = Arc::new(());
    Proxy::start(portal.address(), move |_, request| {
        CONNECTION.with(|it| drop(it.get_or_init(|| Arc::clone(&connections)).clone()));
        if request.endpoint() == "sync" && Arc::strong_count(&connections) - 1 > limit {
            ProxyAction::Respond(Message::response(503, "text/plain", "too many connections"))
        } else {
            ProxyAction::Forward
        }
    })
}

#[test]
fn finds_known_limit_with_one_enrollment_per_agent() {
    let dir = TestDir::with_scenario(&scenario_expecting(SYNCS_SUCCEED));
    let portal = Portal::plain();
    dir.write("tokens", portal.tokens(12));
    let url = limiting_proxy(&portal, 11).url;
    let (output, capacity) = search(
        &dir,
        &[
            "--portal",
            &url,
            "--tokens=tokens",
            "--agents=12",
            "--start=10",
            "--shards=2",
        ],
    );
    assert_eq!(
        output.assert_verdict(0, "PASS"),
        "PASS capacity is 11 agents; 12 do not pass (at least 80 % of sync requests end as `ok`: 0 %)"
    );
    assert_eq!(
        sizes(&capacity),
        [
            (10, Purpose::Probe, Verdict::Pass),
            (12, Purpose::Probe, Verdict::Fail),
            (11, Purpose::Probe, Verdict::Pass),
            (12, Purpose::Recheck, Verdict::Fail),
            (11, Purpose::Confirm, Verdict::Pass),
        ]
    );
    assert_eq!(
        (capacity.agents, capacity.limited_by),
        (Some(11), Some(LimitedBy::Portal))
    );
    let result = dir.result();
    assert_counters_consistent(&result);
    assert_eq!(result.account.endpoint(Endpoint::Enroll).started, 12);
    assert_eq!(result.run.window, capacity.steps[4].window);
    let report = fs::read_to_string(dir.path("out/report.html")).unwrap();
    assert!(report.contains("Response time against agents") && report.contains(">recheck<"));
}

#[test]
fn spoilt_search_gives_the_measured_bounds() {
    let dir = TestDir::with_scenario(&scenario_expecting(SYNCS_SUCCEED));
    let portal = Portal::plain();
    dir.write("tokens", portal.tokens(12));
    let enrolled = AtomicU32::new(0);
    // Once the largest fleet has enrolled, no size passes any more.
    let proxy = Proxy::start(portal.address(), move |_, request| {
        let count = enrolled.fetch_add(u32::from(request.endpoint() == "enroll"), SeqCst);
        match request.endpoint() {
            "sync" if count > 11 => ProxyAction::Respond(Message::response(503, "text/plain", "")),
            _ => ProxyAction::Forward,
        }
    });
    let options = [
        "--tokens=tokens",
        "--agents=12",
        "--start=7",
        "--precision=60",
    ];
    let (output, capacity) = search(&dir, &[&["--portal", &proxy.url], &options[..]].concat());
    let line = output.assert_verdict(1, "FAIL");
    let bounds = "no stable capacity: a fleet of 7 passed and one of 12 did not, but later ";
    assert!(line.contains(bounds), "{line}");
    assert_eq!((capacity.agents, capacity.upper_bound), (None, Some(12)));
}

#[test]
fn outage_precedes_each_measurement() {
    let dir = TestDir::with_scenario(&scenario_expecting(SYNCS_SUCCEED));
    let portal = Portal::plain();
    dir.write("tokens", portal.tokens(5));
    let (output, capacity) = search(
        &dir,
        &[
            "--portal",
            &portal.running.manager_url,
            "--tokens=tokens",
            "--outage=2s",
        ],
    );
    assert_eq!(
        output.assert_verdict(0, "PASS"),
        "PASS capacity after an outage of 2 s is at least 5 agents; raise --agents to search further"
    );
    assert_eq!(capacity.limited_by, Some(LimitedBy::Maximum));
    let result = dir.result();
    assert!(
        result.account.total().ended[Outcome::ConnectRefused] >= 10,
        "each agent experiences both outages"
    );
    assert_eq!(
        (
            result.fleet.recoveries[0].owed,
            result.fleet.recoveries[0].back.count()
        ),
        (5, 5)
    );
}

#[test]
fn late_generator_is_not_blamed_on_portal() {
    let dir =
        TestDir::with_scenario(&scenario_expecting(SYNCS_SUCCEED).replace("\"30s\"", "\"1us\""));
    let (output, capacity) = search(&dir, &["--start=1"]);
    assert!(
        output
            .assert_verdict(3, "OVERLOADED")
            .contains("the generator cannot run a single agent")
    );
    assert_eq!(capacity.limited_by, Some(LimitedBy::Generator));
}

#[test]
fn fails_if_single_agent_does_not_pass() {
    let dir = TestDir::with_scenario(&scenario_expecting(
        r#"latency = { of = "response", percentile = 50, at_most = "1us" }"#,
    ));
    let (output, capacity) = search(&dir, &["--start=1"]);
    assert!(
        output
            .assert_verdict(1, "FAIL")
            .contains("not even a single agent passes")
    );
    assert_eq!(capacity.agents, None);
}

#[test]
fn interrupted_search_confirms_no_capacity() {
    let dir = TestDir::with_scenario(&scenario_expecting(SYNCS_SUCCEED));
    let mut process = start(&dir, &["--start=4"]);
    process.wait_for_line("measuring 5 agents");
    process.signal("-INT");
    assert_eq!(
        process.wait().assert_verdict(130, "ABORTED"),
        "ABORTED the search did not finish; 4 agents passed, unconfirmed"
    );
    assert_eq!(dir.result().capacity.unwrap().agents, None);
}

#[test]
fn rejects_search_that_cannot_be_evaluated() {
    let dir = TestDir::with_scenario(&scenario_expecting(ENROLLED));
    start(&dir, &[])
        .wait()
        .assert_usage_error(&["no expectation applies to every fleet size"]);
    dir.call(&["capacity", "large-fleet", "--measure=10s"])
        .assert_usage_error(&["--measure: at least 60 s is needed"]);
    dir.call(&["capacity", "large-fleet", "--duration=1h"])
        .assert_usage_error(&["use --measure"]);
}

#[test]
fn step_with_too_few_requests_for_its_percentile_is_named() {
    let expected = "latency = { endpoint = 'sync', percentile = 99, at_most = '30s' }";
    let dir = TestDir::with_scenario(&scenario_expecting(expected));
    let (output, _) = search(&dir, &["--agents=3", "--start=3", "--summary=compact"]);
    let clause = "too few requests for a reliable p99";
    assert!(output.assert_verdict(0, "PASS").contains(clause));
    let note = format!("note: {clause}: ");
    assert!(output.stderr.contains(&note), "{output:#?}");
    assert!(output.stderr.contains(" with 3 agents (confirm)"));
}

const SYNCS_ARE_FAST: &str = "latency = { endpoint = 'sync', percentile = 50, at_most = '30s' }";

fn expecting_all(expectations: &[&str]) -> TestDir {
    TestDir::with_scenario(&scenario_expecting(&expectations.join("\n[[expect]]\n")))
}

/// The verdicts of a search from 3 to 4 agents, whose limit is 3.
const THREE_OF_FOUR: [(u64, Purpose, Verdict); 5] = [
    (3, Purpose::Probe, Verdict::Pass),
    (4, Purpose::Probe, Verdict::Fail),
    (3, Purpose::Recheck, Verdict::Pass),
    (4, Purpose::Recheck, Verdict::Fail),
    (3, Purpose::Confirm, Verdict::Pass),
];

#[test]
fn shares_and_counts_decide_each_size_and_no_other() {
    // The search leaves out the first, so a worker must number the others as the coordinator does.
    let expected = [
        "share = { endpoint = 'sync', outcome = 429, at_least = '1%' }",
        "share = { endpoint = 'sync', outcome = 503, at_most = '1%' }",
        "count = { outcome = '5xx', at_most = 0 }",
        "count = { outcome = 'error', at_most = 0 }",
        "count = { outcome = 'error', at_most_per_agent = 0 }",
    ];
    std::thread::scope(|scope| {
        for limit in &expected[1..] {
            scope.spawn(move || {
                let dir = expecting_all(&[expected[0], limit]);
                let portal = Portal::plain();
                dir.write("tokens", portal.tokens(4));
                let url = limiting_proxy(&portal, 3).url;
                let options = ["--tokens=tokens", "--agents=4", "--start=3", "--shards=2"];
                let (output, capacity) =
                    search(&dir, &[&["--portal", &url], &options[..]].concat());
                let line = output.assert_verdict(0, "PASS");
                assert_eq!(sizes(&capacity), THREE_OF_FOUR, "{limit}: {output:#?}");
                assert!(
                    output.stdout.contains("with 1 qualification"),
                    "{output:#?}"
                );
                let left_out = "not tested in a search: at least 1 % of sync requests";
                assert!(line.contains(left_out), "{line}");
            });
        }
    });
}

#[test]
fn metric_limits_decide_each_size_and_no_other() {
    let dir = expecting_all(&[
        SYNCS_ARE_FAST,
        "metric = { name = 'errors_total', at_most = 0 }",
    ]);
    let is_overloaded = Arc::new(AtomicBool::new(false));
    let exporter = Exporter::with_page({
        let is_overloaded = Arc::clone(&is_overloaded);
        let errors = AtomicU32::new(0);
        move || {
            errors.fetch_add(u32::from(is_overloaded.load(SeqCst)), SeqCst);
            format!("errors_total {}\n", errors.load(SeqCst))
        }
    });
    let mut process = start(&dir, &[&exporter.option(), "--agents=4", "--start=3"]);
    for (agents, ..) in THREE_OF_FOUR {
        process.wait_for_line(&format!("measuring {agents} agents"));
        is_overloaded.store(agents == 4, SeqCst);
    }
    process.wait_for_line("result: ");
    let output = process.wait();
    output.assert_verdict(0, "PASS");
    assert_eq!(sizes(&dir.result().capacity.unwrap()), THREE_OF_FOUR);
    assert!(!output.stderr.contains("cannot pass"), "{output:#?}");
    let passed = "errors_total rises by at most 0 per second: 0 per second";
    assert!(output.stdout.contains(passed), "{output:#?}");
}
