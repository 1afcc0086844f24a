//! Faults of nodes, each seen in the trace of a run in virtual time, and not seen without its rule.

#![expect(
    clippy::unwrap_used,
    reason = "a test that unwraps fails with the line that was wrong"
)]

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::sync::{Arc, Mutex};

use fleet::virtual_time::{Options, Processors, Progress, Simulated, Trace, Wire, simulate};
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

/// What was written of a run.
#[derive(Clone, Default)]
struct Lines(Arc<Mutex<Vec<u8>>>);

impl Write for Lines {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().unwrap().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A node's day of five minutes with these steps, and a rule from its 15th second on.
fn run(rule: Option<&str>, steps: &str) -> (Simulated, String) {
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
    let scenario = Scenario::parse("node.toml", &text).unwrap_or_else(|why| panic!("{why}"));
    let lines = Lines::default();
    let trace = Trace::to(lines.clone());
    let options = Options {
        wire: Wire::Typed,
        processors: Processors::default(),
        trace: Some(trace.clone()),
        versions: BTreeMap::new(),
        commit: None,
    };
    let simulated = simulate(&scenario, &options, &Progress::default()).unwrap();
    trace.finish().unwrap();
    let written = lines.0.lock().unwrap().clone();
    (simulated, String::from_utf8(written).unwrap())
}

#[test]
fn each_fault_of_a_node_is_seen_in_the_trace_of_a_run() {
    let rule = |key: &str, word: &str| format!(r#"fault.{key} = "{word}""#);
    let disks = Disk::ALL.iter().map(|disk| {
        let seen = match disk {
            Disk::Full => "No space left on device",
            Disk::ReadOnly => "Read-only file system",
        };
        (rule("disk", disk.word()), SAVE, seen)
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
    let others = others.map(|(rule, steps, seen)| (rule.to_owned(), steps, seen));
    for (rule, steps, seen) in disks.chain(fetches).chain(others) {
        let (simulated, trace) = run(Some(&rule), steps);
        let times = |trace: &str| trace.matches(seen).count();
        assert!(simulated.result.fleet.struck["it"] > 0, "{rule}");
        let (_, without) = run(None, steps);
        // A node that starts has no API either, for a while.
        assert!(times(&trace) > times(&without), "{rule}: no `{seen}` more");
    }
}

/// When an agent starts, in milliseconds.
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
fn a_node_loses_its_power_at_a_task_and_goes_on_with_its_operation() {
    for moment in TaskPhase::ALL {
        let rule = format!(
            r#"fault.crash = "{}", when.step = "save", times = 1"#,
            moment.word()
        );
        let (simulated, trace) = run(Some(&rule), SAVE);
        assert_eq!(starts(&trace).len(), 2, "{rule}");
        assert_eq!(simulated.result.fleet.struck["it"], 1, "{rule}");
        assert!(trace.contains("Succeeded"), "{rule}: the save goes on");
    }
}

#[test]
fn a_slow_start_is_longer_by_what_it_says() {
    let after_the_crash = |rule| starts(&run(rule, CRASH).1)[1];
    let usual = after_the_crash(None);
    let slow = after_the_crash(Some(r#"fault.boot_delay = "90s""#));
    assert_eq!(slow, usual + 90_000);
}

// What is done twice comes to the same, so only the rule's own count tells it from what is done once.
#[test]
fn a_task_that_is_done_twice_comes_to_the_same() {
    let (simulated, trace) = run(Some(r#"fault.task = "repeats", when.step = "save""#), SAVE);
    assert_eq!(simulated.result.fleet.struck["it"], 1);
    let (_, once) = run(None, SAVE);
    let of_the_save = |trace: &str| trace.matches("Succeeded").count();
    assert_eq!(of_the_save(&trace), of_the_save(&once));
}

#[test]
fn rules_pick_nodes_by_label_and_by_number() {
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
