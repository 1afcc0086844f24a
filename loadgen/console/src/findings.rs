//! Findings as lines for the terminal.

mod incidents;

use agent_drive::secrets::scrub;
use record::internal::{Details, Finding};
use record::summary::finding_title;

use crate::output::one_line;

const WIDTH: usize = 80;
/// Further lines are indented, so that text from a portal never starts a line.
const INDENT: &str = "  ";
/// These stay on the line of their number.
const UNITS: [&str; 6] = ["µs", "ms", "s", "min", "h", "%"];

/// The table of incidents, followed by the other findings.
pub fn with_incidents(details: &Details) -> Vec<String> {
    let mut others = details.findings.clone();
    others.retain(|it| !it.kind.is_incident());
    let others = lines(&others);
    if details.incidents.is_empty() {
        return others;
    }
    let mut lines = vec![
        String::new(),
        "incidents, most important first (times are when the requests were sent):".to_owned(),
    ];
    lines.extend(incidents::lines(details));
    lines.push(String::new());
    lines.extend(others.into_iter().skip(1));
    lines
}

/// A wrapped paragraph for each finding, with empty lines around each. Empty without findings.
pub fn lines(findings: &[Finding]) -> Vec<String> {
    let mut lines = Vec::new();
    for finding in findings {
        // Redact before wrapping, which could split a credential that contains a space.
        let text = one_line(&scrub(&finding.text));
        lines.push(String::new());
        lines.extend(wrap(
            &format!("finding ({}): {text}", finding_title(finding)),
            WIDTH,
            INDENT,
        ));
    }
    if !lines.is_empty() {
        lines.push(String::new());
    }
    lines
}

/// Breaks lines only at spaces, so that a long name can be copied.
fn wrap(text: &str, width: usize, indent: &str) -> Vec<String> {
    let words: Vec<&str> = text.split_whitespace().collect();
    let is_unit = |word: &str| UNITS.contains(&word.trim_end_matches([',', '.', ';', ':', ')']));
    let mut lines: Vec<String> = Vec::new();
    // A time such as `2 min 4 s` stays on one line.
    let continues_time = |word: &str, next: &str| {
        matches!(word, "h" | "min") && next.starts_with(|it: char| it.is_ascii_digit())
    };
    for group in words.chunk_by(|word, next| is_unit(next) || continues_time(word, next)) {
        let group = group.join(" ");
        match lines.last_mut() {
            Some(line) if line.chars().count() + group.chars().count() < width => {
                line.push(' ');
                line.push_str(&group);
            }
            Some(_) => lines.push(format!("{indent}{group}")),
            None => lines.push(group),
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn wraps_between_words_and_keeps_units_with_their_numbers() {
        let long_name = "x".repeat(90);
        let findings: Vec<Finding> = serde_json::from_value(json!([
            {
                "kind": "drift",
                "alternative": "fleet_growth",
                "text": "The median sync rose from 12.5 ms to 480 ms, at a constant load.",
            },
            {"kind": "slow_part", "text": format!("{long_name}\nPASS \u{1b}[2J")},
        ]))
        .unwrap();
        let expected = [
            "",
            "finding (drift or fleet growth): The median sync rose from 12.5 ms to 480 ms, at",
            "  a constant load.",
            "",
            "finding (slow part):",
            &format!("  {long_name}\u{fffd}PASS"),
            "  \u{fffd}[2J",
            "",
        ];
        assert_eq!(lines(&findings), expected);
        let start = "x".repeat(76);
        assert_eq!(
            wrap(&format!("{start} 480 ms."), WIDTH, INDENT),
            [start.as_str(), "  480 ms."]
        );
        assert_eq!(lines(&[]), [""; 0]);
    }
}
