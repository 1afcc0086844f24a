//! Tests of `loadgen sim --trace`, `--history` and its logs.

use std::fs;

use serde_json::{Value, json};

use super::program::TestDir;

const STORM: &str = r#"
name = "storm"
duration = "5m"
invariants = []

[[population]]
name = "n"
count = 12

[portal.document]
release = "2026.11.1"
agent_version = "1.4.0"

[[timeline]]
at = "2m"
do.inject = { name = "busy", fault.problem.code = "internal", when.endpoint = "sync", lasts = "40s" }

[[timeline]]
at = "1m"
do.operation = { kind = "snapshot.save", params.name = "nightly" }

[[expect]]
enrolled = { exactly = "all" }
"#;

#[test]
fn trace_has_structured_fields_and_no_secret() {
    let dir = TestDir::with_scenario(STORM);
    dir.call(&["sim", "s.toml", "--trace", "trace"])
        .assert_verdict(0, "PASS");
    let text = fs::read_to_string(dir.path("trace")).unwrap();
    let events: Vec<Value> = text
        .lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect();
    let first = |pattern: Value| {
        let fields = pattern.as_object().unwrap();
        let matches = |event: &&Value| {
            event["agent"] == "n-1" && fields.iter().all(|(key, value)| event[key] == *value)
        };
        events
            .iter()
            .find(matches)
            .unwrap_or_else(|| panic!("no {pattern}"))
    };

    let rejected =
        first(json!({"event": "response", "status": 503, "code": "internal", "ok": false}));
    let at_ms = rejected["at_ms"].as_u64().unwrap();
    assert!((120_000..160_000).contains(&at_ms), "{rejected}");
    let request = first(json!({"event": "request", "ticket": rejected["ticket"]}));
    assert_eq!(request["endpoint"], "sync");
    assert_eq!(request["agent_version"], "1.4.0");
    let fault = first(json!({"event": "fault", "name": "busy"}));
    assert!(
        (request["at_ms"].as_u64().unwrap()..=at_ms).contains(&fault["at_ms"].as_u64().unwrap())
    );
    assert_eq!(
        first(json!({"event": "state", "state": "backing_off"}))["at_ms"],
        at_ms
    );
    first(json!({"event": "wait", "reason": "backoff"}));

    for unwanted in ["Ticket(", "Some(", "sealed", "canary", "token\":"] {
        assert!(!text.contains(unwanted), "{unwanted}");
    }
}

#[test]
fn history_shows_one_agent_without_changing_the_run() {
    let dir = TestDir::with_scenario(STORM);
    let output = dir.call(&["sim", "s.toml", "--history", "n-12", "--out", "out"]);
    output.assert_verdict(0, "PASS");
    let mut rest = output.stdout.as_str();
    for expected in [
        "agent started",
        "> enroll: agent 1.4.0",
        "state: healthy",
        "(snapshot.save)",
        "step: operation ",
        "timeline: fault `busy`",
        "fault `busy` applies to the request",
        "< HTTP 503 internal",
        "state: backing_off",
        "state: healthy",
    ] {
        let (_, after) = rest
            .split_once(expected)
            .unwrap_or_else(|| panic!("no {expected:?} in order: {}", output.stdout));
        rest = after;
    }
    assert_eq!(output.stdout.matches("> enroll").count(), 1);

    let notes = dir.result().notes;
    dir.call(&["sim", "s.toml", "--out", "out"])
        .assert_verdict(0, "PASS");
    assert_eq!(dir.result().notes, notes, "the notes include the digest");
}

#[test]
fn history_of_unknown_agent_is_rejected() {
    let dir = TestDir::with_scenario(STORM);
    for agent in ["n-13", "n-0", "n-01", "m-1", "n"] {
        let output = dir.call(&["sim", "s.toml", "--history", agent]);
        assert_eq!(output.status.code(), Some(2), "{output:#?}");
        assert!(
            output.stderr.contains("its agents are n-1 to n-12"),
            "{output:#?}"
        );
    }
}

#[test]
fn logs_carry_virtual_time() {
    let dir = TestDir::with_scenario(STORM);
    let output = dir.call(&["sim", "s.toml", "--log", "info", "--log-format", "json"]);
    let logs = output
        .stderr
        .lines()
        .filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let mut failures = logs.filter(|log| {
        log["fields"]["message"]
            .as_str()
            .is_some_and(|it| it.contains("503"))
    });
    let at_ms = failures.next().unwrap()["span"]["at_ms"].as_u64().unwrap();
    assert!((120_000..160_000).contains(&at_ms), "{at_ms}");
}
