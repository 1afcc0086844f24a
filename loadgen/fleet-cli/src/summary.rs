//! The text with which a run ends, in its compact and its full form.

use std::io;
use std::sync::OnceLock;

use clap::{Args, ValueEnum};
use results::summary::compact::{self, Line};
use results::{Conclusion, Decision, Exit, RunResult, Title, Titles};
use scenario::Scenario;
use scenario::expect::Expectation;

use crate::findings;
use crate::layout::Layout;
use crate::output::{print_line, print_wrapped_diagnostic, print_wrapped_line};
use crate::run::{SavedResult, print_notes_and_paths, summary_lines};

/// The column at which the full summary's expectations start.
const FULL_INDENT: usize = 8;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Form {
    Compact,
    Full,
}

/// Programs that were written before the option existed do not set it, and keep the full form.
static FORM: OnceLock<Form> = OnceLock::new();

#[derive(Debug, Clone, Copy, Args)]
pub struct SummaryOption {
    /// Summary at the end of a run. The full one adds the table after the warm-up, all errors,
    /// histories and notes, and sparklines.
    #[arg(
        long,
        global = true,
        value_enum,
        value_name = "FORM",
        default_value = "compact",
        env = "LOADGEN_SUMMARY"
    )]
    summary: Form,
}

impl SummaryOption {
    /// Selects the form for this process.
    pub fn apply(self) {
        FORM.get_or_init(|| self.summary);
    }
}

fn is_compact() -> bool {
    FORM.get() == Some(&Form::Compact)
}

/// Prints a run's summary, findings and verdict as text.
pub fn print_summary(
    result: &RunResult,
    saved: Option<SavedResult>,
    mut decision: Decision,
) -> Exit {
    let layout = Layout::of_stream(io::stdout());
    let print = |lines: Vec<String>| lines.iter().for_each(|line| print_line(line));
    let was_quit = saved.as_ref().is_some_and(|saved| saved.was_quit);
    if is_compact() {
        for note in result.notes.difference(&result.details.routine_notes) {
            print_wrapped_diagnostic(&format!("note: {note}"));
        }
        saved.iter().for_each(SavedResult::print_evidence);
        // If this version cannot parse a stored scenario, the expectations keep their full texts.
        let titles = Scenario::of_run(&result.run).map(|scenario| titles(&scenario));
        for line in compact::lines(result, &titles.unwrap_or_default(), layout.width()) {
            match line {
                Line::Row(row) => print_line(&row),
                Line::Text { text, indent } => print(layout.rows(&text, indent)),
            }
        }
        print(findings::in_brief(result, was_quit, layout));
        if let Some(saved) = saved {
            decision = saved.print_paths(decision);
        }
    } else {
        for line in summary_lines(result) {
            print(layout.rows(&line, FULL_INDENT));
        }
        decision = print_notes_and_paths(result, saved, decision);
        print(findings::in_full(&result.details, layout));
    }

    let mut conclusion = conclusion(result, &decision);
    if was_quit && let Ok(scenario) = Scenario::of_run(&result.run) {
        conclusion = verdict::conclusion_after_quit(&scenario, result, conclusion);
    }
    print_conclusion(&conclusion, &decision);
    decision.exit
}

/// The titles of a scenario's expectations.
pub fn titles(scenario: &Scenario) -> Titles {
    let title = |expectation: &Expectation| {
        Some(Title {
            name: expectation.title.clone()?,
            shown_as: expectation.shown_as.clone(),
        })
    };
    Titles::new(scenario.expect.iter().map(title).collect())
}

/// The stored conclusion, unless the decision has changed since, for example because a file could
/// not be written.
pub fn conclusion(result: &RunResult, decision: &Decision) -> Conclusion {
    let stored = result
        .details
        .conclusion
        .clone()
        .filter(|_| result.reason == decision.reason);
    stored.unwrap_or_else(|| Conclusion::of(decision))
}

pub fn print_conclusion(conclusion: &Conclusion, decision: &Decision) {
    let Some(verdict) = decision.verdict() else {
        return;
    };
    if !is_compact() && conclusion.sentence != decision.reason {
        print_wrapped_line(&format!(
            "reason: {} {}",
            verdict.capitals(),
            decision.reason
        ));
    }
    conclusion
        .lines(verdict)
        .iter()
        .for_each(|line| print_wrapped_line(line));
}
