//! The default summary, which fits one screen if nothing is wrong. Its most important lines come last.

use super::{BRIEF_EVENTS, error_list, history_lines, invariant_problems, table};
use crate::evaluation::Evaluation;
use crate::micros::Micros;
use crate::requests::whole_run;
use crate::result::complete::RunResult;
use crate::sent::Origin;
use crate::titles::Titles;
use crate::verdict::Verdict;

pub const WIDTH: usize = 100;
const ERRORS_SHOWN: usize = 3;

/// Everything above the incidents.
pub fn lines(result: &RunResult, titles: &Titles) -> Vec<String> {
    let mut lines = history(result, titles).unwrap_or_default();
    lines.extend(result.details.clients.lines());
    match &result.capacity {
        Some(capacity) => lines.extend(capacity.table()),
        None => {
            lines.extend(table(result, &whole_run(result)));
            lines.push(String::new());
        }
    }
    lines.extend(expectations(result, titles));
    let (problems, passed) = invariant_problems(result);
    lines.extend(problems);
    lines.extend(result.details.content_violations.lines(&result.referees));
    if !passed.is_empty() {
        lines.push(format!("invariants passed: {}", passed.len()));
    }
    // The incidents count the errors, but lack their messages.
    let errors = result
        .fleet
        .responses
        .errors
        .iter()
        .filter(|it| !it.kind.injected);
    if result.verdict != Verdict::Pass || result.run.portal.is_some() {
        let mut errors = error_list("errors:", errors.collect(), ERRORS_SHOWN);
        errors.pop();
        lines.extend(errors);
    }
    lines
}

/// One agent's history, unless the whole fleet suffered from an incident of the target.
fn history(result: &RunResult, titles: &Titles) -> Option<Vec<String>> {
    let has_incident = result
        .details
        .incidents
        .iter()
        .any(|it| it.origin == Origin::Target);
    let is_about_agents =
        |it: &Evaluation| !has_incident || it.violated_duty().is_some() || it.naming_few() == *it;
    let mut failed = result
        .expectations
        .iter()
        .enumerate()
        .filter(|(_, it)| is_about_agents(it));
    failed.find_map(|(index, evaluation)| {
        Some(history_lines(
            titles.of(index, evaluation).unwrap_or(&evaluation.text),
            &evaluation.histories().first()?.brief(BRIEF_EVENTS),
        ))
    })
}

fn expectations(result: &RunResult, titles: &Titles) -> Vec<String> {
    let window = result.run.window;
    let default_place = format!("{} to {}", window.from, window.until);
    let mut has_heading = false;
    let mut lines = Vec::new();
    for (index, evaluation) in result.expectations.iter().enumerate() {
        let verdict = match (evaluation.verdict, result.verdict) {
            (Verdict::Fail, Verdict::Overloaded) => Verdict::Overloaded,
            (verdict, _) => verdict,
        };
        if let Some(sentence) = result.details.sentence_of(index) {
            lines.push(format!("{verdict:<7} {sentence}"));
            continue;
        }
        if let Some(title) = titles.of(index, evaluation) {
            lines.push(format!("{verdict:<7} {}", titled(evaluation, title)));
            continue;
        }
        let mut line = format!(
            "{verdict:<7} {}",
            evaluation.naming_few().message_with_cause()
        );
        if line.chars().count() > WIDTH
            && verdict == Verdict::Pass
            && evaluation.place == default_place
            && let Some(value) = evaluation.formatted_value()
        {
            has_heading = window.from > Micros::ZERO;
            line = format!("{verdict:<7} {}: {value}", evaluation.text);
        }
        lines.push(line);
    }
    if has_heading {
        lines.insert(0, format!("expectations ({default_place}, unless stated):"));
    }
    lines
}

/// The title and the value. Unless it passed, the limit and the details follow.
fn titled(evaluation: &Evaluation, title: &str) -> String {
    match evaluation.formatted_value() {
        Some(value) if evaluation.verdict == Verdict::Pass => format!("{title}: {value}"),
        _ => evaluation
            .naming_few()
            .under_title(title)
            .message_with_cause(),
    }
}
