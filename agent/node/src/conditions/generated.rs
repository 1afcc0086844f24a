//! Keeps the alert rules and the manual's tables equal to the lists of conditions.

use std::fmt::Write as _;
use std::path::Path;

use super::{Alert, Kind, node, site};

/// Each agent's name, its kinds, and the expression that is true while it writes no metrics.
const AGENTS: [(&str, &[&Kind], &str); 2] = [
    (
        "pbx-agent",
        node::KINDS,
        "pbx_agent_heartbeat_timestamp_seconds == pbx_agent_heartbeat_timestamp_seconds offset 5m",
    ),
    (
        "opensource-agent",
        site::KINDS,
        "opensource_agent_last_run_timestamp_seconds == opensource_agent_last_run_timestamp_seconds offset 12m",
    ),
];

fn rules(agent: &str, kinds: &[&Kind], is_silent: &str) -> String {
    let gauge = format!("{}_condition", agent.replace('-', "_"));
    let mut text = String::new();
    for kind in kinds {
        let Alert::After(name, minutes) = kind.alert else {
            continue;
        };
        let Kind {
            code,
            meaning,
            remedy,
            ..
        } = kind;
        let severity = kind.severity.as_str();
        let summary = meaning.trim_end_matches('.');
        writeln!(
            text,
            "      - alert: {name}
        expr: {gauge}{{code=\"{code}\", severity!=\"info\"}} unless ignoring (code, severity, subject) ({is_silent})
        for: {minutes}m
        labels: {{ code: {code}, severity: {severity} }}
        annotations:
          summary: {summary:?}
          description: \"{remedy}. `{agent} status` has the message.\""
        )
        .unwrap();
    }
    text
}

fn table(kinds: &[&Kind]) -> String {
    let mut text =
        "| `code` | Meaning | Remedy | Alert | Explained by |\n|---|---|---|---|---|\n".to_owned();
    for kind in kinds {
        let severity = kind.severity.as_str();
        let alert = match kind.alert {
            Alert::None => "None".to_owned(),
            Alert::Silence(name) => format!("`{name}`, {severity}"),
            Alert::After(name, minutes) => format!("`{name}`, {severity}, after {minutes} min"),
        };
        let causes =
            Vec::from_iter(kind.follows.iter().map(|cause| format!("`{}`", cause.code))).join(", ");
        let Kind {
            code,
            meaning,
            remedy,
            ..
        } = kind;
        writeln!(
            text,
            "| `{code}` | {meaning} | {remedy} | {alert} | {causes} |"
        )
        .unwrap();
    }
    text
}

/// Compares or replaces the text between two marker lines.
#[expect(clippy::disallowed_methods, reason = "a test cannot take options")]
fn assert_current(file: &str, start: &str, end: &str, expected: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../..")
        .join(file);
    let text = std::fs::read_to_string(&path).unwrap();
    let (before, rest) = text.split_once(start).unwrap();
    let (actual, after) = rest.split_once(end).unwrap();
    if std::env::var_os("UPDATE_PAGE").is_some() {
        std::fs::write(path, [before, start, expected, end, after].concat()).unwrap();
    } else {
        assert!(
            actual == expected,
            "{file} is out of date: UPDATE_PAGE=1 cargo test --workspace --lib conditions::generated"
        );
    }
}

// rule CMD-13
#[test]
fn alerts_and_manual_are_current() {
    for (agent, kinds, is_silent) in AGENTS {
        let start = format!("# Generated from the conditions of {agent}.\n");
        let end = "      # End of the generated rules.";
        assert_current(
            "dashboards/alerts.yml",
            &start,
            end,
            &rules(agent, kinds, is_silent),
        );
        let start = format!("<!-- Generated from the conditions of {agent}. -->\n\n");
        let end = "\n<!-- End of the generated table. -->";
        assert_current("docs/conditions.md", &start, end, &table(kinds));
    }
}
