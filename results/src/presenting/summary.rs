//! The text summary of a finished run: requests by endpoint, errors, invariants and agent
//! histories.
//!
//! Lines can contain text from the target. The caller removes control characters before printing
//! them.
pub mod compact;
mod injected;

use std::cmp::Reverse;
use std::collections::BTreeSet;

use crate::base::text::{grouped, pluralize};
use crate::diagnosis::Finding;
use crate::judging::evaluation::{Evaluation, Quantity};
use crate::judging::verdict::Verdict;
use crate::presenting::requests::{Row, has_warm_up, measured, whole_run};
pub use crate::presenting::sparkline::sparklines;
use crate::recording::population::history::{AgentHistory, HistoryEvent};
use crate::recording::traffic::error_statuses::error_name;
use crate::recording::traffic::responses::{ErrorCount, Occurrences, Violation};
use crate::result_file::result::RunResult;
use protocol::label::Label as _;

/// Error kinds listed under each heading. The result file has the rest.
const ERRORS_SHOWN: usize = 12;

/// The widths of the table's first column, and of each other.
const NAME_WIDTH: usize = 10;
const CELL_WIDTH: usize = 9;

/// The number of histories in the summary, and of entries in each.
const BRIEF_HISTORIES: usize = 3;
const BRIEF_EVENTS: usize = 12;

/// The abridged history of the first agent of each failed expectation. No agent appears twice.
pub fn brief_histories(result: &RunResult) -> Vec<String> {
    let mut seen = BTreeSet::new();
    let firsts = result
        .expectations
        .iter()
        .filter_map(|it| Some((it, it.histories().first()?)));
    firsts
        .filter(|(_, history)| seen.insert(history.agent.clone()))
        .take(BRIEF_HISTORIES)
        .flat_map(|(it, history)| history_lines(&it.text, &history.brief(BRIEF_EVENTS)))
        .collect()
}

/// All stored histories, by failed expectation.
pub fn histories(result: &RunResult) -> Vec<String> {
    result
        .expectations
        .iter()
        .flat_map(|evaluation| {
            evaluation
                .histories()
                .iter()
                .flat_map(|history| history_lines(&evaluation.text, history))
        })
        .collect()
}

fn history_lines(expectation: &str, history: &AgentHistory) -> Vec<String> {
    let mut lines = vec![format!(
        "history of {}, for: {expectation}",
        history.title()
    )];
    lines.extend(history.events.iter().map(HistoryEvent::line));
    lines.push(String::new());
    lines
}

/// A table with one row per endpoint for the whole run and for the time after the warm-up, followed
/// by the errors.
pub fn requests(result: &RunResult) -> Vec<String> {
    [request_tables(result), errors(result)].concat()
}

/// [`requests`] without the errors.
pub fn request_tables(result: &RunResult) -> Vec<String> {
    let mut lines = table(result, &whole_run(result), usize::MAX);
    let measured = measured(result);
    if has_warm_up(result) && !measured.is_empty() {
        lines.push(format!("after the warm-up of {}:", result.run.window.from));
        lines.extend(table(result, &measured, usize::MAX).into_iter().skip(1));
    }
    lines.push(String::new());
    lines
}

/// Errors by status and code, the most frequent first, each with an example.
pub fn errors(result: &RunResult) -> Vec<String> {
    error_lists(&result.fleet.responses.errors)
}

/// Like [`errors`], with the whole response where the example is only a part of it.
pub fn whole_errors(result: &RunResult) -> Vec<String> {
    error_lists(&result.errors_with_whole_responses())
}

fn error_lists(errors: &[ErrorCount]) -> Vec<String> {
    let (injected, real) = errors.iter().partition(|error| error.kind.injected);
    [
        error_list("errors:", real, ERRORS_SHOWN),
        error_list("injected errors:", injected, ERRORS_SHOWN),
    ]
    .concat()
}

/// Leaves out the least important columns until the table fits `width`.
fn table(result: &RunResult, rows: &[Row], width: usize) -> Vec<String> {
    let titles = [
        "requests", "rate", "errors", "injected", "p50", "p95", "p99", "max",
    ];
    let mut errors = result.fleet.responses.errors.iter();
    let mut hidden = Vec::new();
    if !errors.any(|error| error.kind.injected) {
        hidden.push("injected");
    }
    for title in ["rate", "p95", "max"] {
        if NAME_WIDTH + CELL_WIDTH * (titles.len() - hidden.len()) > width {
            hidden.push(title);
        }
    }

    let line = |name: &str, cells: [String; 8]| {
        let columns = titles.iter().zip(cells);
        let shown = columns.filter(|(title, _)| !hidden.contains(title));
        let cells: String = shown
            .map(|(_, cell)| format!(" {cell:>0$}", CELL_WIDTH - 1))
            .collect();
        format!("{name:<NAME_WIDTH$}{cells}")
    };
    let mut lines = vec![line("endpoint", titles.map(str::to_owned))];
    for row in rows {
        let [p50, p95, p99, max] = row.percentiles();
        let cells = [
            grouped(row.requests),
            Quantity::PerSecond(row.rate).to_string(),
            grouped(row.errors.saturating_sub(row.injected)),
            grouped(row.injected),
            p50,
            p95,
            p99,
            max,
        ];
        lines.push(line(row.endpoint.label(), cells));
    }
    lines
}

fn error_list(title: &str, mut errors: Vec<&ErrorCount>, shown: usize) -> Vec<String> {
    if errors.is_empty() {
        return Vec::new();
    }
    errors.sort_by_key(|error| Reverse(error.occurrences.count));
    let mut lines = vec![title.to_owned()];
    for ErrorCount { kind, occurrences } in errors.iter().take(shown) {
        let name = error_name(kind.outcome, kind.status, kind.code.as_deref());
        let example = occurrences
            .example
            .as_ref()
            .filter(|text| **text != name)
            .map_or_else(String::new, |text| format!(": {text}"));
        lines.push(format!(
            "{:>8}  {} {name}{example}",
            grouped(occurrences.count),
            kind.endpoint
        ));
    }
    if let more @ 1.. = errors.len().saturating_sub(shown) {
        lines.push(format!(
            "{:>8}  and {} in result.json",
            "",
            pluralize(more as u64, "more kind")
        ));
    }
    lines.push(String::new());
    lines
}

/// The name of a finding's pattern in lower case, such as `drift or fleet growth`.
pub fn finding_title(finding: &Finding) -> String {
    let kinds = std::iter::once(finding.kind).chain(finding.alternative);
    let names: Vec<_> = kinds.map(|it| it.label().replace('_', " ")).collect();
    names.join(" or ")
}

/// One line for each protocol violation.
pub fn violations(result: &RunResult) -> Vec<String> {
    let violations = result.fleet.responses.violations.iter();
    violations
        .map(|(rule, occurrences)| violation(*rule, occurrences))
        .collect()
}
pub fn violation(rule: Violation, occurrences: &Occurrences) -> String {
    format!(
        "{}: {} (count: {})",
        rule.text(),
        occurrences.example.as_deref().unwrap_or_default(),
        grouped(occurrences.count)
    )
}

/// One line for each expectation. None fails in an overloaded run, whose own lateness may be the
/// cause.
pub fn expectations(result: &RunResult) -> Vec<String> {
    let line = |(index, evaluation): (usize, &Evaluation)| {
        let verdict = shown_verdict(result, evaluation);
        if let Some(sentence) = result.details.sentence_of(index) {
            return format!("{verdict:<7} {sentence}");
        }
        let caption = result.details.caption_of(index);
        let evaluation = evaluation.under_caption(&caption);
        format!(
            "{verdict:<7} {}",
            evaluation.message_with_value(caption.value)
        )
    };
    result.expectations.iter().enumerate().map(line).collect()
}

fn shown_verdict(result: &RunResult, evaluation: &Evaluation) -> Verdict {
    match (evaluation.verdict, result.verdict) {
        (Verdict::Fail, Verdict::Overloaded) => Verdict::Overloaded,
        (verdict, _) => verdict,
    }
}

/// One line for each invariant that was violated or lacked required data, and one for all that
/// passed.
pub fn invariants(result: &RunResult) -> Vec<String> {
    let (mut lines, passed) = invariant_problems(result);
    if !passed.is_empty() {
        lines.push(format!("invariants passed: {}", passed.join(", ")));
    }
    lines
}

/// The lines of the invariants that did not pass, and the names of those that did.
fn invariant_problems(result: &RunResult) -> (Vec<String>, Vec<&'static str>) {
    let mut lines: Vec<String> = violations(result)
        .iter()
        .map(|text| format!("fail    {text}"))
        .collect();
    let mut passed = Vec::new();
    for report in &result.referees {
        let name = format!(
            "invariant {} ({})",
            crate::judging::invariant::name(report.number),
            report.name
        );
        match (report.judged, report.breaches) {
            (checks, count @ 1..)
                if result.verdict == Verdict::Overloaded
                    && crate::judging::invariant::checks_durations(report.number) =>
            {
                lines.push(format!(
                    "{name}: not evaluated, because the generator's lateness can explain the {count} of {checks} checks that did not pass"
                ));
            }
            (checks, violation_count @ 1..) => {
                lines.push(format!(
                    "{name}: {}, {}",
                    pluralize(checks, "check"),
                    pluralize(violation_count, "violation")
                ));
            }
            (0, _) if report.owed => lines.push(format!("{name}: not checked")),
            (0, _) => {}
            _ => passed.push(crate::judging::invariant::name(report.number)),
        }
    }
    (lines, passed)
}
