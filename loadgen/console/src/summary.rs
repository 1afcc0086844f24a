//! The text with which a run ends, in its compact and its full form.

use std::sync::OnceLock;

use clap::{Args, ValueEnum};
use record::internal::{Conclusion, RunResult, Titles};
use record::summary::compact;
use record::{Decision, Exit};
use scenario::internal::Scenario;

use crate::findings;
use crate::output::{one_line, print_diagnostic, print_line};
use crate::run::{SavedResult, print_notes, summary_lines};

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Form {
    Compact,
    Full,
}

/// Programs that were written before the option existed do not set it, and keep the full form.
static FORM: OnceLock<Form> = OnceLock::new();

#[derive(Debug, Clone, Copy, Args)]
pub struct SummaryOption {
    /// Summary at the end of a run. The full one adds the table after the warm-up, all errors, histories and notes, and sparklines.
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
    let print = |lines: Vec<String>| lines.iter().for_each(|line| print_line(line));
    if is_compact() {
        for note in result.notes.difference(&result.details.routine_notes) {
            print_diagnostic(&one_line(&format!("note: {note}")));
        }
        saved.iter().for_each(SavedResult::print_evidence);
        // If this version cannot parse a stored scenario, the expectations keep their full texts.
        let titles = Scenario::of_run(&result.run).map(|scenario| titles(&scenario));
        print(compact::lines(result, &titles.unwrap_or_default()));
        print(findings::with_incidents(&result.details));
        if let Some(saved) = saved {
            decision = saved.print_paths(decision);
        }
    } else {
        print(summary_lines(result));
        decision = print_notes(result, saved, decision);
        print(findings::with_incidents(&result.details));
    }
    print_conclusion(&conclusion(result, &decision), &decision);
    decision.exit
}

/// The titles of a scenario's expectations.
pub fn titles(scenario: &Scenario) -> Titles {
    scenario.expect.iter().map(|it| it.title.clone()).collect()
}

/// The stored conclusion, unless the decision has changed since, for example because a file could not be written.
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
        print_line(&format!(
            "reason: {} {}",
            verdict.capitals(),
            decision.reason
        ));
    }
    conclusion
        .lines(verdict)
        .iter()
        .for_each(|line| print_line(line));
}
