//! The default summary, which fits one screen if nothing is wrong. Its most important lines come
//! last.

pub use super::injected::lines as injected_lines;
use super::{BRIEF_EVENTS, error_list, history_lines, invariant_problems, shown_verdict, table};
use crate::judging::evaluation::Evaluation;
use crate::judging::titles::Titles;
use crate::judging::verdict::Verdict;
use crate::presenting::requests::whole_run;
use crate::recording::run::CommandRun;
use crate::recording::traffic::responses::ErrorKind;
use crate::recording::traffic::sent::{Origin, Symptom};
use crate::result_file::result::RunResult;
use protocol::label::Label as _;

const ERRORS_SHOWN: usize = 3;
/// The columns at which wrapped text continues: that of any line, of an error, and of an event in a
/// history.
const INDENT: usize = 2;
const ERROR_INDENT: usize = 10;
const EVENT_INDENT: usize = 16;

/// A line of the summary.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Line {
    /// A row of a table, which must not be wrapped.
    Row(String),
    /// A text that may be wrapped. Its further rows start at the column `indent`.
    Text { text: String, indent: usize },
}

impl Line {
    fn text(text: String, indent: usize) -> Self {
        Self::Text { text, indent }
    }
}

/// Everything above the incidents. The table of endpoints fits `width`.
pub fn lines(result: &RunResult, titles: &Titles, width: usize) -> Vec<Line> {
    let plain = |text| Line::text(text, INDENT);
    let mut history = history(result, titles).unwrap_or_default().into_iter();
    let mut lines = Vec::new();
    lines.extend(history.next().map(plain));
    lines.extend(history.map(|it| Line::text(it, EVENT_INDENT)));
    lines.extend(result.details.clients.lines().into_iter().map(plain));

    let rows = match &result.capacity {
        Some(capacity) => capacity.table(),
        None => [
            table(result, &whole_run(result), width),
            vec![String::new()],
        ]
        .concat(),
    };
    lines.extend(rows.into_iter().map(Line::Row));

    let commands = CommandRun::all_in(&result.timeline);
    lines.extend(commands.map(ToString::to_string).map(plain));
    lines.extend(expectations(result, titles));
    let (mut invariants, passed) = invariant_problems(result);
    invariants.extend(result.details.content_violations.lines(&result.referees));
    if !passed.is_empty() {
        invariants.push(format!("invariants passed: {}", passed.len()));
    }
    lines.extend(invariants.into_iter().map(plain));

    // The incidents count the errors, but lack their messages.
    if result.verdict != Verdict::Pass || result.run.portal.is_some() {
        let errors = result.fleet.responses.errors.iter();
        let unexplained = errors.filter(|it| !is_injected(result, &it.kind));
        let mut errors = error_list("errors:", unexplained.collect(), ERRORS_SHOWN);
        errors.pop();
        lines.extend(errors.into_iter().map(|it| Line::text(it, ERROR_INDENT)));
    }
    lines
}

/// The embedded portal does not mark its faults, so only the incidents show which errors they
/// explain.
fn is_injected(result: &RunResult, kind: &ErrorKind) -> bool {
    let symptom = Symptom::of_failure(kind.outcome, kind.status);
    let incidents = result.details.incidents.iter();
    let mut alike = incidents
        .filter(|it| it.endpoints == [kind.endpoint])
        .filter(|it| it.measured.as_ref().is_some_and(|it| it.symptom == symptom))
        .peekable();
    let are_all_injected = alike.peek().is_some() && alike.all(|it| it.origin == Origin::Injected);
    kind.injected || are_all_injected && result.run.portal.is_none()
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

fn expectations(result: &RunResult, titles: &Titles) -> Vec<Line> {
    let verdict = |evaluation: &Evaluation| shown_verdict(result, evaluation);
    let labels = result
        .expectations
        .iter()
        .map(|it| verdict(it).label().len());
    let indent = labels.max().unwrap_or(0) + INDENT;

    let line = |(index, evaluation): (usize, &Evaluation)| {
        let statement = statement(result, index, titles.of(index, evaluation));
        Line::text(
            format!("{:<indent$}{statement}", verdict(evaluation)),
            indent,
        )
    };
    result.expectations.iter().enumerate().map(line).collect()
}

/// What should be true, with its value and its limit. Unless it passed, the details follow.
fn statement(result: &RunResult, index: usize, title: Option<&str>) -> String {
    if let Some(sentence) = result.details.sentence_of(index) {
        return sentence.to_owned();
    }

    // Without an incident, only this line says who was affected.
    let mut incidents = result.details.incidents.iter();
    let evaluation = if incidents.any(|it| it.explains.contains(&index)) {
        result.expectations[index].naming_few()
    } else {
        result.expectations[index].clone()
    };

    let caption = result.details.caption_of(index);
    let Some(title) = title else {
        let evaluation = evaluation.under_caption(&caption);
        // The text of a deadline has its period already, and the line should fit 80 columns.
        if evaluation.verdict == Verdict::Pass
            && !evaluation.place.contains(';')
            && let Some(time) = evaluation.measured.as_ref().and_then(|it| it.text.as_ref())
        {
            return format!("{}: {time}", evaluation.text);
        }
        return evaluation.message_with_cause(caption.value);
    };
    match caption.measurement.or_else(|| evaluation.formatted_value()) {
        Some(value) if evaluation.verdict == Verdict::Pass => {
            let limit = evaluation
                .measured
                .as_ref()
                .map_or(evaluation.bound, |it| it.limit);
            format!(
                "{title}: {} ({limit})",
                evaluation.with_measured_text(value)
            )
        }
        value => evaluation.under_title(title).message_with_cause(value),
    }
}
