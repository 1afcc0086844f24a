//! What a suite keeps of a run. The result itself is only on disk.

use std::path::{Path, PathBuf};

use fleet::plan::NotStarted;
use fleet_cli::run::{SavedResult, decision_json};
use fleet_cli::summary::conclusion;
use results::Exit;
use results::{Conclusion, Decision, RunResult};
use serde_json::{Value, json};
use verdict::Ending;

#[derive(Debug, Clone)]
pub(super) struct Outcome {
    pub decision: Decision,
    /// The last lines of the same run alone.
    pub conclusion: Conclusion,
    /// The `result.json`, if it was written.
    pub file: Option<PathBuf>,
    /// The lines that the run alone would print as notes.
    pub notes: Vec<String>,
    /// The object that the run alone would print for `--json`.
    pub json: Value,
    pub is_earlier: bool,
}

impl Outcome {
    pub(super) fn of_result(result: &RunResult, saved: &SavedResult, decision: Decision) -> Self {
        Self::of_file(result, saved.path(), saved.report_failure(decision))
    }

    /// A PASS that `--only-failed` keeps.
    pub(super) fn of_earlier(result: &RunResult, file: PathBuf) -> Self {
        let decision = Decision {
            exit: Exit::Passed,
            reason: result.reason.clone(),
        };
        Self {
            is_earlier: true,
            ..Self::of_file(result, Some(&file), decision)
        }
    }

    fn of_file(result: &RunResult, file: Option<&Path>, decision: Decision) -> Self {
        let mut json = decision_json(&decision, file);
        if !result.details.findings.is_empty() {
            json["findings"] = json!(result.details.findings);
        }
        let notes = result.notes.difference(&result.details.routine_notes);
        Self {
            conclusion: conclusion(result, &decision),
            file: file.map(Path::to_owned),
            is_earlier: false,
            notes: notes.map(|note| format!("note: {note}")).collect(),
            decision,
            json,
        }
    }

    pub(super) fn without_result(decision: Decision) -> Self {
        Self {
            conclusion: Conclusion::of(&decision),
            file: None,
            is_earlier: false,
            notes: Vec::new(),
            json: decision_json(&decision, None),
            decision,
        }
    }

    pub(super) fn interrupted(reason: &str) -> Self {
        Self::without_result(Ending::Interrupted(reason).decide())
    }

    /// A run whose preflight checks found these problems.
    pub(super) fn aborted(problems: Vec<String>) -> Self {
        // The reason quotes only the first.
        let notes = problems.iter().skip(1).map(|it| format!("also: {it}"));
        Self {
            notes: notes.collect(),
            ..Self::without_result(Ending::NotStarted(&problems).decide())
        }
    }
}

impl From<NotStarted> for Outcome {
    /// A usage error that only the target could reveal aborts its run, because exit code 2 would
    /// say that nothing ran.
    fn from((NotStarted::Usage(problems) | NotStarted::Preflight(problems)): NotStarted) -> Self {
        let lines = problems.iter().flat_map(|problem| problem.lines());
        Self::aborted(lines.map(str::to_owned).collect())
    }
}
