//! Findings as lines for the terminal.

mod incidents;

use results::diagnosis::Finding;
use results::summary::compact::injected_lines;
use results::summary::finding_title;
use results::traffic::Origin;
use results::{Details, RunResult, Verdict};

use self::incidents::Detail;
use crate::layout::{Layout, redacted_line, wrap};

/// A wider paragraph is hard to read.
const PARAGRAPH_WIDTH: usize = 80;
/// Further lines are indented, so that text from a portal never starts a line.
const INDENT: &str = "  ";

/// The table of incidents with all notes, followed by the other findings.
pub fn with_incidents(details: &Details) -> Vec<String> {
    in_full(details, Layout::Pipe)
}

/// Like [`with_incidents`], for any layout.
pub(crate) fn in_full(details: &Details, layout: Layout) -> Vec<String> {
    let table = incidents::lines(
        &details.incidents,
        details.omitted_incidents,
        Detail::Full,
        layout.width(),
    );
    sections([table, trends(details, layout)])
}

/// For the compact summary. Each injected symptom is one line in a PASS, and if the user quit
/// before anything had failed.
pub(crate) fn in_brief(result: &RunResult, was_quit: bool, layout: Layout) -> Vec<String> {
    let details = &result.details;
    let mut listed = details.incidents.clone();
    let mut injected = Vec::new();
    let has_failure = result
        .expectations
        .iter()
        .any(|it| it.verdict == Verdict::Fail)
        || result.referees.iter().any(|report| report.breaches > 0);
    let is_good = result.verdict == Verdict::Pass || (was_quit && !has_failure);
    if is_good && listed.iter().all(|it| it.measured.is_some()) {
        listed.retain(|it| it.origin != Origin::Injected);
        for line in injected_lines(details, result.run.window.until) {
            injected.extend(layout.rows(&line, INDENT.len()));
        }
    }

    let table = incidents::lines(
        &listed,
        details.omitted_incidents,
        Detail::Brief,
        layout.width(),
    );
    sections([table, trends(details, layout), injected])
}

/// A wrapped paragraph for each finding, with empty lines around each. Empty without findings.
pub fn lines(findings: &[Finding]) -> Vec<String> {
    sections(findings.iter().map(|it| paragraph(it, PARAGRAPH_WIDTH)))
}

fn trends(details: &Details, layout: Layout) -> Vec<String> {
    let trends = details.findings.iter().filter(|it| !it.kind.is_incident());
    let width = layout.width().min(PARAGRAPH_WIDTH);
    let paragraphs: Vec<_> = trends.map(|it| paragraph(it, width)).collect();
    paragraphs.join(&String::new())
}

fn paragraph(finding: &Finding, width: usize) -> Vec<String> {
    let text = redacted_line(&finding.text);
    let title = finding_title(finding);
    wrap(&format!("finding ({title}): {text}"), width, INDENT)
}

/// Puts empty lines around the sections that have any text.
fn sections(sections: impl IntoIterator<Item = Vec<String>>) -> Vec<String> {
    let mut lines = Vec::new();
    for section in sections.into_iter().filter(|it| !it.is_empty()) {
        lines.push(String::new());
        lines.extend(section);
    }
    if !lines.is_empty() {
        lines.push(String::new());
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
            wrap(&format!("{start} 480 ms."), PARAGRAPH_WIDTH, INDENT),
            [start.as_str(), "  480 ms."]
        );
        assert_eq!(lines(&[]), [""; 0]);
    }
}
