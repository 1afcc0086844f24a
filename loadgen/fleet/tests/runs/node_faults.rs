//! Checks that each node fault appears in the trace of a virtual run, and does not appear without
//! its rule.

#![expect(
    clippy::unwrap_used,
    reason = "an unwrap in a test reports the failing line"
)]

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::sync::{Arc, Mutex};

use fleet::virtual_time::outcome::SimulationOutcome;
use fleet::virtual_time::trace::Trace;
use fleet::virtual_time::{Options, Processors, Progress, simulate_scenario};
use fleet_sim::simulation::Wire;
use scenario::Scenario;
use scenario::fault::{Disk, Fetch, TaskPhase};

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

const SUCCEEDED: &str = r#""state":"succeeded""#;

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
    let outcome = simulate_scenario(&scenario, &options, &Progress::default()).unwrap();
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
        (r#"fault = "api_down""#, "", r#""api":"down""#),
        (
            "fault.node_clock = { offset_ms = 90_000 }",
            "",
            r#""code":"clock_skew""#,
        ),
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
            trace.contains(SUCCEEDED),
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
    let successes = |trace: &str| trace.matches(SUCCEEDED).count();
    assert!(successes(&once) > 0);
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

/// Simulates 20 nodes for 20 minutes, with timeline steps given as a time and the rest of the step.
fn run_timeline(steps: &[(&str, String)], expect: &str) -> (Scenario, results::RunResult) {
    let steps: String = steps
        .iter()
        .map(|(at, step)| format!("[[timeline]]\nat = \"{at}\"\n{step}\n"))
        .collect();
    let text = format!(
        "name = \"timeline\"\nduration = \"20m\"\npopulation = [{{ name = \"n\", count = 20 }}]\n{steps}[[expect]]\n{expect}"
    );
    let scenario = Scenario::parse("timeline.toml", &text).unwrap();
    let options = Options {
        wire: Wire::Typed,
        processors: Processors::default(),
        trace: None,
        versions: BTreeMap::new(),
        commit: None,
    };
    let outcome = simulate_scenario(&scenario, &options, &Progress::default()).unwrap();
    (scenario, outcome.result)
}

const ENROLLED: &str = r#"enrolled = { at_least = 1 }"#;

fn inject(name: &str, rule: &str) -> String {
    format!("do.inject = {{ name = \"{name}\", {rule} }}")
}

fn clear(name: &str) -> String {
    format!("do.clear = \"{name}\"")
}

#[test]
fn rule_without_lasts_is_active_until_cleared() {
    let silent = r#"count = { outcome = "ok", exactly = 0, from = "2m", to = "15m" }"#;
    let conditional = format!("once.requests = {{ count = 1 }}\n{}", clear("a"));
    for fault in [r#"fault = "refuse""#, r#"fault = "partition""#] {
        for ending in [&clear("a"), "do = \"clear_faults\"", &conditional] {
            let steps = [("1m", inject("a", fault)), ("15m", ending.to_owned())];
            let (scenario, result) = run_timeline(&steps, silent);
            assert_eq!(result.exit_code, 0, "{fault}, {ending}: {}", result.reason);
            assert_eq!(scenario.fault_warnings(), [""; 0]);
            let until = scenario.fault_periods(&result)[0].window.until;
            assert_eq!(until.as_seconds().round() as u64 / 10, 90);
        }
    }
}

#[test]
fn overlapping_node_clocks_add_up() {
    // Each offset alone is within the portal's tolerance.
    let ahead = r#"fault.node_clock = { offset_ms = 40_000 }, lasts = "5m""#;
    let skewed = r#"count = { outcome = "clock_skew", at_least = 20 }"#;
    let steps = [("1m", inject("a", ahead)), ("1m", inject("b", ahead))];
    assert_eq!(run_timeline(&steps[..1], skewed).1.exit_code, 1);
    let (_, result) = run_timeline(&steps, skewed);
    assert_eq!(result.exit_code, 0, "{}", result.reason);
    assert_eq!(
        [result.fleet.struck["a"], result.fleet.struck["b"]],
        [20, 20]
    );
}

#[test]
fn overlapping_boot_delays_add_up() {
    let second = inject("second", r#"fault.boot_delay = "30s""#);
    let steps = format!("{CRASH}[[timeline]]\nat = \"16s\"\n{second}\n");
    let usual = starts(&run(None, CRASH).1)[1];
    let slow = starts(&run(Some(r#"fault.boot_delay = "90s""#), &steps).1)[1];
    assert_eq!(slow, usual + 120_000);
}

#[test]
fn overlapping_api_outages_both_count() {
    let down = |lasts| format!("fault = \"api_down\", lasts = \"{lasts}\"");
    let steps = [
        ("1m", inject("a", &down("5m"))),
        ("2m", inject("b", &down("1m"))),
    ];
    let (_, result) = run_timeline(&steps, ENROLLED);
    assert_eq!(
        [result.fleet.struck["a"], result.fleet.struck["b"]],
        [20, 20]
    );
}

#[test]
fn hidden_node_rule_still_counts_events() {
    let first = inject("a", r#"fault = "partition", when.to = 1, lasts = "5m""#);
    let both = inject("b", r#"fault = "partition", when.to = 2, lasts = "5m""#);
    let (_, result) = run_timeline(&[("1m", first), ("1m", both)], ENROLLED);
    assert_eq!(
        [result.fleet.struck["a"], result.fleet.struck["b"]],
        [20, 20]
    );
}

#[test]
fn fault_without_effect_prevents_a_pass() {
    let late_refuse = r#"fault = "refuse", when.after = "5m""#;
    let first = |fault: &str| ("1m", inject("first", &format!("{fault}, lasts = \"5m\"")));
    let second = |fault: &str| ("2m", inject("a", &format!("{fault}, lasts = \"1m\"")));
    let pair = |a, b| (vec![first(a), second(b)], "fault `first` hides it");
    let rows = [
        (
            vec![("16m", inject("a", late_refuse))],
            "it would start at 21 min, but the run ends at 20 min",
        ),
        (
            vec![("1m", inject("a", late_refuse)), ("2m", clear("a"))],
            "it would start at 6 min, but it is cleared at 2 min",
        ),
        (
            vec![second(
                r#"fault.page = 502, when = { node = "typo-1", probability = 0.5 }"#,
            )],
            "it is random and may have missed",
        ),
        (
            vec![second(r#"fault = "partition", when.node = "typo-*""#)],
            "it found nothing to change",
        ),
        pair(r#"fault = "partition""#, r#"fault = "refuse""#),
        pair(r#"fault = "refuse""#, "fault.page = 502"),
        pair(
            r#"fault.content_type = "a/b""#,
            r#"fault.content_type = "c/d""#,
        ),
        pair(
            r#"fault.framing = "endless_body""#,
            r#"fault.framing = "twice""#,
        ),
        pair(
            r#"fault.json = "empty""#,
            r#"fault.json = "byte_order_mark""#,
        ),
    ];
    for (steps, reason) in rows {
        let (scenario, result) = run_timeline(&steps, ENROLLED);
        assert_eq!(result.exit_code, 5, "{steps:?}: {}", result.reason);
        assert!(result.reason.contains(reason), "{}", result.reason);
        let predicted = scenario.no_data_warnings(scenario::PortalKind::Embedded);
        assert_eq!(predicted.len(), usize::from(reason.contains("would start")));
    }
}

#[test]
fn fault_that_ends_early_or_is_partly_hidden_qualifies_pass() {
    let slow = |rest: &str| ("1m", inject("a", &format!("fault.delay = \"1s\"{rest}")));
    let page = |name, rest: &str| inject(name, &format!("fault.page = 502, lasts = \"5m\"{rest}"));
    let rows = [
        (
            vec![slow(r#", lasts = "2m""#), ("5m", clear("a"))],
            Some("fault `a` expires at 3 min, before the step that clears it at 5 min"),
        ),
        (vec![slow(r#", lasts = "4m""#), ("5m", clear("a"))], None),
        (
            vec![slow("")],
            Some("fault `a` expires at 11 min, after the default of 10m"),
        ),
        (
            vec![
                ("1m", page("a", ", when.share = 0.5")),
                ("2m", page("b", "")),
            ],
            Some("fault `a` hides fault `b` from 2 min to 6 min"),
        ),
        (
            vec![
                ("1m", page("a", r#", when.node = "n-1*""#)),
                ("2m", page("b", r#", when.node = "n-2*""#)),
            ],
            None,
        ),
    ];
    for (steps, warning) in rows {
        let (scenario, result) = run_timeline(&steps, ENROLLED);
        assert_eq!(result.exit_code, 0, "{}", result.reason);
        let warnings = scenario.fault_warnings();
        assert_eq!(warnings.len(), warning.iter().len(), "{warnings:?}");
        for (actual, expected) in warnings.iter().zip(warning) {
            assert!(actual.starts_with(expected), "{actual}");
            assert!(result.reason.contains(actual) && result.notes.contains(actual));
        }
    }
}

#[test]
fn misspelled_name_among_several_is_reported() {
    let rule = inject(
        "a",
        r#"fault.delay = "1s", when.node = ["n-1", "m-2"], lasts = "2m""#,
    );
    let (_, result) = run_timeline(&[("1m", rule)], ENROLLED);
    let warning = "fault `a` selects `m-2`, which matches no node of this run";
    assert!(result.reason.contains(warning), "{}", result.reason);
}

#[test]
fn portal_reset_ends_rules_at_portal_only() {
    let steps = [
        (
            "1m",
            inject("portal", r#"fault.delay = "1s", lasts = "5m""#),
        ),
        ("1m", inject("node", r#"fault = "api_down", lasts = "5m""#)),
        ("2m", "do = \"reset_portal\"".to_owned()),
    ];
    let (scenario, result) = run_timeline(&steps, ENROLLED);
    let warning = "fault `portal` ends at 2 min, because `reset_portal` removes the portal's rules";
    assert!(result.notes.contains(warning), "{:?}", result.notes);
    let periods = scenario.fault_periods(&result);
    let ends: Vec<u64> = periods
        .iter()
        .map(|it| it.window.until.0 / 1_000_000)
        .collect();
    assert_eq!(ends, [120, 360, 120]);
}

#[test]
fn numeric_name_does_not_clear_another_rule() {
    let steps = [
        ("1m", inject("outage", r#"fault = "refuse", lasts = "5m""#)),
        ("2m", inject("1", r#"fault = "api_down", lasts = "1m""#)),
    ];
    let silent = r#"count = { outcome = "ok", exactly = 0, from = "2m", to = "6m" }"#;
    let (_, result) = run_timeline(&steps, silent);
    assert_eq!(result.exit_code, 0, "{}", result.reason);
}
