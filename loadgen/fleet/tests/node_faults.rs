//! Checks that each node fault appears in the trace of a virtual run, and does not appear without
//! its rule.

#![expect(
    clippy::unwrap_used,
    reason = "an unwrap in a test reports the failing line"
)]

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::sync::{Arc, Mutex};

use fleet::virtual_time::{
    Options, Processors, Progress, SimulationOutcome, Trace, Wire, simulate,
};
use scenario::Scenario;
use scenario::fault::kind::{Disk, Fetch, TaskPhase};

const SAVE: &str = r#"
    [[timeline]]
    at = "20s"
    do.operation = { kind = "snapshot.save", params = { name = "nightly" } }
"#;
const UPDATE: &str = r#"
    [[timeline]]
    at = "20s"
    do.release = { version = "2026.12.1", agent_version = "1.5.0", floor = 13 }
    [[timeline]]
    at = "20s"
    do.set_document = { release = "2026.12.1", agent_version = "1.5.0" }
"#;
const UPGRADE: &str = r#"
    [[timeline]]
    at = "20s"
    do.release = { version = "2026.12.1", agent_version = "1.4.0", floor = 13 }
    [[timeline]]
    at = "20s"
    do.operation = { kind = "cluster.upgrade", params = { release = "2026.12.1" } }
"#;
const CRASH: &str = r#"
    [[timeline]]
    at = "20s"
    do.crash = { share = 1 }
"#;

/// An in-memory trace.
#[derive(Clone, Default)]
struct TraceBuffer(Arc<Mutex<Vec<u8>>>);

impl Write for TraceBuffer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().unwrap().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Simulates one node for five minutes with these steps. `rule` is injected after 15 s.
fn run(rule: Option<&str>, steps: &str) -> (SimulationOutcome, String) {
    let rule = rule.map_or_else(String::new, |rule| {
        format!("[[timeline]]\nat = \"15s\"\ndo.inject = {{ name = \"it\", {rule} }}\n")
    });
    let text = format!(
        r#"
        name = "node"
        duration = "5m"
        population = [{{ name = "nodes", count = 1, tempo = 0.2, labels = {{ site = "here" }} }}]
        portal.document = {{ release = "2026.11.1", agent_version = "1.4.0" }}
        expect = [{{ enrolled = {{ exactly = "all" }} }}]
        {rule}{steps}"#
    );
    let scenario = Scenario::parse("node.toml", &text).unwrap_or_else(|error| panic!("{error}"));
    let buffer = TraceBuffer::default();
    let trace = Trace::to(buffer.clone());
    let options = Options {
        wire: Wire::Typed,
        processors: Processors::default(),
        trace: Some(trace.clone()),
        versions: BTreeMap::new(),
        commit: None,
    };
    let outcome = simulate(&scenario, &options, &Progress::default()).unwrap();
    trace.finish().unwrap();
    let written = buffer.0.lock().unwrap().clone();
    (outcome, String::from_utf8(written).unwrap())
}

#[test]
fn each_node_fault_appears_in_trace() {
    let rule = |key: &str, value: &str| format!(r#"fault.{key} = "{value}""#);
    let disks = Disk::ALL.iter().map(|disk| {
        let marker = match disk {
            Disk::Full => "No space left on device",
            Disk::ReadOnly => "Read-only file system",
        };
        (rule("disk", disk.word()), SAVE, marker)
    });
    let fetches = Fetch::ALL.iter().map(|fetch| match fetch {
        Fetch::OtherHash => (
            rule("fetch", fetch.word()),
            UPDATE,
            "SHA-256 does not match",
        ),
    });
    let others = [
        (r#"fault.task = "fails""#, SAVE, "injected task failure"),
        (r#"fault = "unhealthy""#, UPGRADE, "last health check"),
        (r#"fault = "partition""#, "", "timed_out_connect"),
        (r#"fault = "api_down""#, "", "api: Down"),
        ("fault.node_clock = { offset_ms = 90_000 }", "", "ClockSkew"),
    ];
    let others = others.map(|(rule, steps, marker)| (rule.to_owned(), steps, marker));
    for (rule, steps, marker) in disks.chain(fetches).chain(others) {
        let (outcome, trace) = run(Some(&rule), steps);
        let times = |trace: &str| trace.matches(marker).count();
        assert!(outcome.result.fleet.struck["it"] > 0, "{rule}");
        let (_, baseline) = run(None, steps);
        // Compares counts, because the API of a booting node is also down for a while.
        assert!(
            times(&trace) > times(&baseline),
            "{rule}: the fault did not add any `{marker}`"
        );
    }
}

/// The times of the agent's starts, in milliseconds.
fn starts(trace: &str) -> Vec<u64> {
    let lines = trace
        .lines()
        .filter(|line| line.contains(r#""kind":"starts""#));
    let at = |line: &str| {
        let line: serde_json::Value = serde_json::from_str(line).unwrap();
        line["at_ms"].as_u64().unwrap()
    };
    lines.map(at).collect()
}

#[test]
fn operation_continues_after_power_cut_during_task() {
    for crash_point in TaskPhase::ALL {
        let rule = format!(
            r#"fault.crash = "{}", when.step = "save", times = 1"#,
            crash_point.word()
        );
        let (outcome, trace) = run(Some(&rule), SAVE);
        assert_eq!(starts(&trace).len(), 2, "{rule}");
        assert_eq!(outcome.result.fleet.struck["it"], 1, "{rule}");
        assert!(
            trace.contains("Succeeded"),
            "{rule}: the save should continue"
        );
    }
}

#[test]
fn boot_delay_postpones_start_by_its_duration() {
    let restart_time = |rule| starts(&run(rule, CRASH).1)[1];
    let usual = restart_time(None);
    let slow = restart_time(Some(r#"fault.boot_delay = "90s""#));
    assert_eq!(slow, usual + 90_000);
}

// The task is idempotent, so only the rule's injection count shows that it was repeated.
#[test]
fn repeated_task_has_same_result() {
    let (outcome, trace) = run(Some(r#"fault.task = "repeats", when.step = "save""#), SAVE);
    assert_eq!(outcome.result.fleet.struck["it"], 1);
    let (_, once) = run(None, SAVE);
    let successes = |trace: &str| trace.matches("Succeeded").count();
    assert_eq!(successes(&trace), successes(&once));
}

#[test]
fn rules_select_nodes_by_label_and_number() {
    for when in [r#"label = { site = "here" }"#, r##"node = "nodes-#""##] {
        let rule = format!("fault = \"partition\", when = {{ {when} }}");
        assert!(
            run(Some(&rule), "").0.result.fleet.struck["it"] > 0,
            "{when}"
        );
    }
    let rule = r#"fault = "partition", when.node = "nodes-2""#;
    assert_eq!(run(Some(rule), "").0.result.fleet.struck["it"], 0);
}
