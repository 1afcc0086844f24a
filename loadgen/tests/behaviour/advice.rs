//! Follows the advice of each `NO_DATA` about an expectation, and requires a verdict afterwards.

use super::program::{ProcessOutput, TestDir, scenario_expecting};

const SAVE: &str = "{ at = '2m', do.operation = { kind = 'snapshot.save', params.name = 'a' } }";
const LAST_SAVE: &str =
    "{ at = '599s', do.operation = { kind = 'snapshot.save', params.name = 'a' } }";
const ROTATE: &str = "{ at = '2m', do.operation.kind = 'agent.rotate_key' }";
const REVOKE: &str = "{ at = '1m', do.revoke.share = 1 }";
const DOCUMENT: &str =
    "{ at = '2m', do.set_document = { release = '2026.11.1', agent_version = '1.4.0' } }";
const RELEASE: &str =
    "{ at = '1m', do.release = { version = '2026.12.1', agent_version = '1.5.0' } }";
const UPDATE: &str =
    "{ at = '2m', do.set_document = { release = '2026.12.1', agent_version = '1.5.0' } }";
const OUTAGE: &str = "{ at = '1m', do.inject = { name = 'f', fault = 503, lasts = '1h' } }";
const NO_ENROLLMENT: &str = "{ at = '0s', do.inject = { name = 'f', fault = 503, when.endpoint = 'enroll', lasts = '1h' } }";
const NO_EVENTS: &str = "{ at = '0s', do.inject = { name = 'f', fault = 503, when.endpoint = 'events', lasts = '1h' } }";

/// A run that ends in `NO_DATA`.
struct Undecided {
    text: String,
    options: &'static [&'static str],
    output: ProcessOutput,
}

fn simulate(text: &str, options: &[&str]) -> ProcessOutput {
    TestDir::with_scenario(text).call(&[&["sim", "s.toml"], options].concat())
}

fn scenario(steps: &[&str], expectation: &str) -> String {
    format!(
        "name = 's'\nduration = '10m'\ninvariants = []\npopulation = [{{ name = 'n', count = 10 }}]\n\
         timeline = [{}]\nexpect = [{{ {expectation} }}]",
        steps.join(", ")
    )
}

#[track_caller]
fn undecided(steps: &[&str], expectation: &str) -> Undecided {
    Undecided::new(scenario(steps, expectation), &[])
}

impl Undecided {
    #[track_caller]
    fn new(text: String, options: &'static [&'static str]) -> Self {
        let output = simulate(&text, options);
        output.assert_verdict(5, "NO_DATA");
        Self {
            text,
            options,
            output,
        }
    }

    /// Requires `advice` in the last line.
    #[track_caller]
    fn advises(self, advice: &str) -> Self {
        let last = self.output.stdout.lines().last().unwrap();
        assert!(last.contains(advice), "{}\n{last}", self.text);
        self
    }

    #[track_caller]
    fn assert_decided_by_edit(self, old: &str, new: &str) -> Self {
        assert!(self.text.contains(old), "{}", self.text);
        assert_decided(&simulate(&self.text.replacen(old, new, 1), self.options));
        self
    }

    #[track_caller]
    fn assert_decided_by_steps(self, steps: &[&str]) -> Self {
        let timeline = format!("timeline = [{}, ", steps.join(", "));
        self.assert_decided_by_edit("timeline = [", &timeline)
    }

    #[track_caller]
    fn assert_decided_by_options(self, options: &[&str]) -> Self {
        assert_decided(&simulate(&self.text, options));
        self
    }
}

#[track_caller]
fn assert_decided(output: &ProcessOutput) {
    assert!(matches!(output.status.code(), Some(0 | 1)), "{output:#?}");
}

/// Each kind of expectation that measures requests, with `selection` among its keys.
fn about_requests(selection: &str) -> [String; 7] {
    [
        format!("latency = {{ {selection}, p99 = '1s' }}"),
        format!("latency = {{ {selection}, outcome = 'ok', p99 = '1s' }}"),
        format!("retries = {{ {selection}, at_most = 500 }}"),
        format!("share = {{ {selection}, outcome = 'ok', at_least = 0.9 }}"),
        format!("count = {{ {selection}, outcome = 'error', at_most = 0 }}"),
        format!("count = {{ {selection}, outcome = 'error', at_most_per_agent = 0 }}"),
        format!("throughput = {{ {selection}, at_most = 9 }}"),
    ]
}

#[test]
fn endpoint_without_requests() {
    for expectation in about_requests("endpoint = 'events'") {
        undecided(&[], &expectation)
            .advises("add an `operation` step in that time")
            .assert_decided_by_steps(&[SAVE]);
    }
    for expectation in about_requests("endpoint = 'rotate-key'") {
        undecided(&[], &expectation)
            .advises("queue `agent.rotate_key` in that time")
            .assert_decided_by_steps(&[ROTATE]);
    }
    for expectation in about_requests("endpoint = 'manifest'") {
        undecided(&[], &expectation)
            .advises("publish and set a new release in that time")
            .assert_decided_by_steps(&[RELEASE, UPDATE]);
    }
}

#[test]
fn time_range_without_requests() {
    for version in ["", ", agent_version = '1.4.0'"] {
        for expectation in about_requests(&format!("endpoint = 'enroll', from = '5m'{version}")) {
            undecided(&[], &expectation)
                .advises("`from = \"0s\"`")
                .assert_decided_by_edit("from = '5m'", "from = '0s'");
        }
    }

    let others = [
        "staleness = { at_most = '1m', from = '5m' }".to_owned(),
        "sync_deficit = { at_most = 0.1, from = '5m' }".to_owned(),
        "peak = { at_most_of_fleet = 1, from = '5m' }".to_owned(),
    ];
    let about_syncs = about_requests("endpoint = 'sync', from = '5m'");
    for expectation in about_syncs.iter().chain(&others) {
        undecided(&[REVOKE], expectation)
            .advises("widen the time range")
            .assert_decided_by_edit("from = '5m'", "from = '0s'");
    }
    undecided(&[REVOKE], "recovery = { after = '5m', within = '1m' }")
        .advises("move `after`")
        .assert_decided_by_edit("after = '5m'", "after = '40s'");
}

#[test]
fn requests_that_a_fault_prevents() {
    for expectation in about_requests("endpoint = 'sync'") {
        undecided(&[NO_ENROLLMENT], &expectation)
            .advises("end those failures first")
            .assert_decided_by_edit("'1h'", "'1m'");
    }
    for expectation in about_requests("endpoint = 'events'") {
        undecided(&[OUTAGE, SAVE], &expectation)
            .advises("let the agents sync afterwards")
            .assert_decided_by_edit("'1h'", "'2m'");
    }
    undecided(&[NO_ENROLLMENT], "duplicate_identities.at_most = 0")
        .advises("fix their enrollment")
        .assert_decided_by_edit("'1h'", "'1m'");
}

#[test]
fn requests_without_the_needed_outcome() {
    for expectation in &about_requests("endpoint = 'events'")[..3] {
        undecided(&[NO_EVENTS, SAVE], expectation)
            .advises("end their failures before the time range ends")
            .assert_decided_by_edit("'1h'", "'3m'");
    }
    undecided(&[], "latency = { outcome = 503, p99 = '1s' }")
        .advises("inject a fault that causes it, or change `outcome`")
        .assert_decided_by_steps(&[OUTAGE])
        .assert_decided_by_edit("503", "'ok'");
}

#[test]
fn agents_that_start_too_late() {
    for expectation in [
        "share = { endpoint = 'sync', outcome = 'ok', at_least = 1 }",
        "staleness.at_most = '1m'",
        "sync_deficit.at_most = 0.1",
        "peak.at_most_of_fleet = 1",
        "duplicate_identities.at_most = 0",
    ] {
        let text = scenario(&[], expectation).replace("10 }", "10, node.boot_time = '15m' }");
        Undecided::new(text, &[])
            .advises("start them earlier, or run longer")
            .assert_decided_by_edit("'15m'", "'15s'")
            .assert_decided_by_options(&["--duration=30m"]);
    }
}

#[test]
fn operations() {
    let succeeded = "operations = { kind = 'snapshot.save', state = 'succeeded', exactly = 'all' }";
    for expectation in [succeeded, "results.once = 'all'"] {
        undecided(&[], expectation)
            .advises("add an `operation` step")
            .assert_decided_by_steps(&[SAVE]);
        undecided(&[LAST_SAVE], expectation)
            .advises("run longer")
            .assert_decided_by_options(&["--duration=20m"]);
    }

    let failed = "operations = { kind = 'snapshot.save', state = 'failed', at_most = 0 }";
    undecided(&[LAST_SAVE], failed)
        .advises("run longer, or expect `succeeded`")
        .assert_decided_by_options(&["--duration=20m"]);
    undecided(&[REVOKE, SAVE], failed)
        .advises("expect `succeeded`, or remove what stalls them")
        .assert_decided_by_edit(failed, succeeded)
        .assert_decided_by_edit(&format!("{REVOKE}, "), "");
}

#[test]
fn documents() {
    let convergence = "convergence = { share = 1, within = '2m' }";
    let converged = "agents = { state = 'converged', at_least = 1, from = '5m' }";
    for expectation in [convergence, converged] {
        undecided(&[], expectation)
            .advises("a `set_document` step")
            .assert_decided_by_steps(&[DOCUMENT]);
    }
    undecided(&[REVOKE, DOCUMENT], convergence)
        .advises("set one earlier")
        .assert_decided_by_edit("at = '2m'", "at = '0s'");
}

#[test]
fn updates_and_versions() {
    let none_updated = "updated = { to = '1.5.0', at_most = 0 }";
    undecided(&[], none_updated)
        .advises("publish one with a `release` step, and name it in a document")
        .assert_decided_by_steps(&[RELEASE, UPDATE]);
    undecided(&[RELEASE], none_updated)
        .advises("name it in a `set_document` step")
        .assert_decided_by_steps(&[UPDATE]);

    let late = UPDATE.replace("2m", "599s");
    undecided(&[RELEASE, &late], none_updated)
        .advises("demand it earlier, or set `allow_empty = true`")
        .assert_decided_by_edit("599s", "2m")
        .assert_decided_by_edit("at_most = 0", "at_most = 0, allow_empty = true");
    for expectation in [
        "share = { endpoint = 'sync', outcome = 'ok', at_least = 1, agent_version = '1.5.0' }",
        "agents = { state = 'backing_off', at_most = 0.1, agent_version = '1.5.0' }",
    ] {
        undecided(&[RELEASE, &late], expectation)
            .advises("make agents update to it earlier")
            .assert_decided_by_edit("599s", "2m");
    }
}

#[test]
fn options_that_leave_too_little() {
    let rare =
        "{ at = '0s', do.inject = { name = 'f', fault = 503, when.node = 'n-1', lasts = '1m' } }";
    let healthy = "agents = { state = 'backing_off', at_most = 0.05 }";
    let text = scenario(&[rare], healthy).replace("count = 10", "count = 100");
    Undecided::new(text, &["--agents=5"])
        .advises("try more `--agents`")
        .assert_decided_by_options(&["--agents=50"]);

    let text = scenario(&[], "staleness.at_most = '10s'").replace("10 }", "10, tempo = 0.2 }");
    Undecided::new(text, &["--tempo=1"])
        .advises("use --real-pace instead")
        .assert_decided_by_options(&["--real-pace"]);
}

#[test]
fn connections_in_virtual_time() {
    for expectation in [
        "latency = { of = 'connect', p99 = '10s' }",
        "agents = { state = 'connected', at_least = 0.5 }",
    ] {
        let text = scenario_expecting(expectation);
        Undecided::new(text.clone(), &[]).advises("use `loadgen run`");
        assert_decided(&TestDir::with_scenario(&text).run(&[]));
    }
}
