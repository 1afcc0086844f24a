//! Keeps the alert rules, the samples for their test and the manual's tables and examples equal to
//! the lists of conditions.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::path::Path;

use super::{Alert, Condition, Kind, add_gauges, consolidate, node, site};
use crate::textfile::Textfile;

/// Each agent's name, the gauge of its conditions, and their kinds.
const AGENTS: [(&str, &str, &[&Kind]); 2] = [
    ("pbx-agent", "pbx_agent_condition", node::KINDS),
    (
        "opensource-agent",
        "opensource_agent_condition",
        site::KINDS,
    ),
];

/// A failure that is present for half of two hours must alert, although scrapes miss a part of it.
const WAIT_MINUTES_MAX: u32 = 45;

/// The period in which a rule adds up the time of its condition.
fn window_minutes(wait_minutes: u32) -> u32 {
    assert!(
        wait_minutes <= WAIT_MINUTES_MAX,
        "an alert may wait for {WAIT_MINUTES_MAX} minutes at most"
    );
    (4 * wait_minutes).min(120)
}

/// An expression for the series of `selector` that have failed recently.
///
/// The period bridges pauses of half an hour. One failed sample lasts for up to two minutes, the
/// longest scrape interval that we support.
fn failed_recently(selector: &str) -> String {
    format!("count_over_time({selector}[35m:30s]) > 4")
}

/// The template of the annotation `subjects`, as the lines of a folded YAML scalar.
///
/// Hosts can share an `instance`, so a subject is listed only if all its other labels are those of
/// the alert.
fn subjects_template(gauge: &str) -> String {
    let query = failed_recently(&format!(
        "{gauge}{{code=%q, instance=%q, severity!='info'}}"
    ));
    let each_subject = format!(
        r#"{{{{ range printf "{query}" $labels.code $labels.instance | query | sortByLabel "subject" -}}}}"#
    );
    let lines = [
        &each_subject,
        "{{ $same := eq (len .Labels) (len $labels) -}}",
        r#"{{ range $name, $value := .Labels }}{{ if and (ne $name "subject") (ne $value (index $labels $name)) }}{{ $same = false }}{{ end }}{{ end -}}"#,
        "{{ if $same }}{{ .Labels.subject }} {{ end }}{{ end }}",
    ];
    lines.map(|line| format!("            {line}\n")).concat()
}

fn rules(agent: &str, gauge: &str, kinds: &[&Kind]) -> String {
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
        let series = format!("{gauge}{{code=\"{code}\", severity!=\"info\"}}");
        let recently = failed_recently(&series);
        let window = window_minutes(minutes);
        let half_minutes = 2 * minutes;
        writeln!(
            text,
            "      - alert: {name}
        expr: >-
          {recently}
          and ignoring (alertname, alertstate, severity) (
          count_over_time({series}[{window}m:30s]) > {half_minutes}
          or ALERTS{{alertname=\"{name}\", code=\"{code}\"}})
        labels: {{ code: {code}, severity: {severity} }}
        annotations:
          summary: {summary:?}
          description: \"{remedy}. `{agent} status` has the message.\""
        )
        .unwrap();
        if kind.has_subjects {
            text.push_str("          subjects: >-\n");
            text.push_str(&subjects_template(gauge));
        }
    }
    text
}

/// The series that the agent exports while these kinds are present.
fn exported(gauge: &'static str, present: &[&Kind], kinds: &[&Kind]) -> BTreeSet<String> {
    let mut conditions = Vec::new();
    for kind in present {
        if kind.has_subjects {
            conditions.extend(["a", "b"].map(|it| kind.about(it, [kind.code, it].concat())));
        } else {
            conditions.push(kind.with(kind.code));
        }
    }
    series(gauge, conditions, kinds)
}

/// The series that the agent exports for these conditions, without their values.
fn series(
    gauge: &'static str,
    mut conditions: Vec<Condition>,
    kinds: &[&Kind],
) -> BTreeSet<String> {
    consolidate(&mut conditions, kinds);
    let mut file = Textfile::default();
    add_gauges(&mut file, gauge, "total", &conditions);
    let text = file.text();
    let samples = text.lines().filter(|line| line.starts_with(gauge));
    samples
        .map(|line| line.strip_suffix(" 1").unwrap().to_owned())
        .collect()
}

/// A line for each kind, and for each pair in which one changes the series of the other.
fn samples(gauge: &'static str, kinds: &[&Kind]) -> String {
    let of = |present: &[&Kind]| exported(gauge, present, kinds);
    let written: Vec<_> = kinds
        .iter()
        .filter(|it| !matches!(it.alert, Alert::Silence(_)))
        .collect();
    let mut text = String::new();
    for (index, one) in written.iter().enumerate() {
        let alone: Vec<String> = of(&[one]).into_iter().collect();
        writeln!(text, "{} {}", one.code, alone.join(" ")).unwrap();
        for other in &written[..index] {
            let together = of(&[one, other]);
            if together != &of(&[one]) | &of(&[other]) {
                let series = together.into_iter().collect::<Vec<_>>().join(" ");
                writeln!(text, "{}+{} {series}", one.code, other.code).unwrap();
            }
        }
    }
    text
}

fn table(kinds: &[&Kind]) -> String {
    let mut text = "| `code` | Meaning | Remedy | Alert |\n|---|---|---|---|\n".to_owned();
    for kind in kinds {
        let severity = kind.severity.as_str();
        let alert = match kind.alert {
            Alert::None => "None".to_owned(),
            Alert::Silence(name) => format!("`{name}`, {severity}"),
            Alert::After(name, minutes) => format!(
                "`{name}`, {severity}, after {minutes} of {} min",
                window_minutes(minutes)
            ),
        };
        let Kind {
            code,
            meaning,
            remedy,
            ..
        } = kind;
        writeln!(text, "| `{code}` | {meaning} | {remedy} | {alert} |").unwrap();
    }
    text
}

/// The heading of the manual's section that begins with this kind.
fn heading(kind: &Kind) -> Option<&'static str> {
    let headings = [
        (&node::NOT_RUNNING, "Processes"),
        (&node::DISK_FULL, "Disk and files"),
        (&node::RECOVERY_INCOMPLETE, "Restores"),
        (&node::K3S_DOWN, "k3s and the portal"),
        (&node::NO_RELEASE_KEYS, "Updates and desired state"),
        (&node::CLUSTER_UPKEEP_FAILED, "Cluster maintenance"),
        (&node::SERVER_ID_UNVERIFIED, "Other problems"),
        (&site::NOT_RUNNING, "Runs and daemons"),
        (&site::CHANGE_NOT_APPLIED, "Changes and other work"),
    ];
    // Both agents have a `not_running`, so the code alone is ambiguous.
    headings
        .into_iter()
        .find(|(first, _)| first.code == kind.code && first.meaning == kind.meaning)
        .map(|(_, heading)| heading)
}

/// A typical subject, for the manual's example of a kind that has subjects.
fn example_subject(agent: &str, kind: &Kind) -> &'static str {
    match (agent, kind.code) {
        ("pbx-agent", "unit_restarting") => "k3s.service",
        ("pbx-agent", "addon_failed" | "addon_pending") => "database",
        ("pbx-agent", "duty_failing") => "lease",
        ("pbx-agent", "k3s_settings_differ") => "token",
        (_, "service_down" | "service_restarting") => "nginx",
        (_, "change_not_applied" | "not_applied_yet") => "dnsmasq",
        (_, "certificate_expired") => "/etc/ssl/certs/example.com.crt",
        (_, "volume_failed") => "7",
        (_, "duty_failing") => "mailboxes",
        (_, code) => panic!("add an example subject for `{code}` of {agent}"),
    }
}

/// A PromQL query for the hosts that have this kind of condition: the series that the agent exports
/// for it.
fn example_query(agent: &str, gauge: &'static str, kind: &Kind, kinds: &[&Kind]) -> String {
    let code = kind.code;
    if let Alert::Silence(name) = kind.alert {
        return format!("ALERTS{{alertname=\"{name}\"}}  # {code}: the agent writes no metrics\n");
    }
    let condition = if kind.has_subjects {
        kind.about(example_subject(agent, kind), code)
    } else {
        kind.with(code)
    };
    let exported = series(gauge, vec![condition], kinds);
    assert_eq!(exported.len(), 1, "`{code}` must export one series");
    exported.into_iter().map(|line| line + "\n").collect()
}

/// The manual's sections, each with a table of related kinds and a query for each kind.
fn manual(agent: &str, gauge: &'static str, kinds: &[&Kind]) -> String {
    let sections: Vec<String> = kinds
        .chunk_by(|_, next| heading(next).is_none())
        .map(|section| {
            let title = heading(section[0]).expect("an agent's first kind has a heading");
            let queries: String = section
                .iter()
                .map(|kind| example_query(agent, gauge, kind, kinds))
                .collect();
            format!(
                "### {title}\n\n{}\n```promql\n{queries}```\n",
                table(section)
            )
        })
        .collect();
    sections.join("\n")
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
    for (agent, gauge, kinds) in AGENTS {
        let start = format!("# Generated from the conditions of {agent}.\n");
        let end = "      # End of the generated rules.";
        assert_current(
            "dashboards/alerts.yml",
            &start,
            end,
            &rules(agent, gauge, kinds),
        );
        assert_current(
            "e2e/dashboards/tests/condition_series.txt",
            &start,
            "# End",
            &samples(gauge, kinds),
        );
        let start = format!("<!-- Generated from the conditions of {agent}. -->\n\n");
        let end = "\n<!-- End of the generated table. -->";
        assert_current(
            "docs/conditions.md",
            &start,
            end,
            &manual(agent, gauge, kinds),
        );
    }
}
