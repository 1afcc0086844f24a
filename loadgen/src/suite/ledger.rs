//! Records the outcomes of a suite in its directory, and prints its rows and its last line.
//!
//! The files are written before the first run starts, with every run marked as interrupted. A
//! suite that is killed therefore never leaves a PASS.

use std::io;
use std::path::PathBuf;

use agent_drive::files::{Durability, replace};
use agent_drive::secrets::{add_own_path, scrub};
use fleet::process::command::quoted;
use fleet_cli::output::{one_line, print_diagnostic, print_line};
use fleet_cli::reports::{FILE_MODE, HTML};
use fleet_cli::run::{
    create_result_directory, not_started, print_verdict, report_write_failure, set_suite_aside,
};
use results::{Exit, SUITE_FILE, Suite, SuiteRun};
use serde_json::{Value, json};

use super::earlier::{self, Target};
use super::outcome::Outcome;
use super::plan::PlannedRun;
use crate::table::{KnownRuns, write_suite_reports};

/// Names the default directory, as a scenario's name does for a single run.
const DIRECTORY_STEM: &str = "suite";
/// The reason that remains in the files if the suite is killed.
const UNRECORDED: &str = "the suite did not record the end of this run";
const NOT_RUN: &str = "not run, because the suite was interrupted";
/// Fits every verdict except `OVERLOADED`.
const VERDICT_WIDTH: usize = 8;
/// One long name must not push all reasons off the screen.
const LABEL_WIDTH_MAX: usize = 40;

pub(super) struct Ledger<'a> {
    runs: &'a [PlannedRun],
    /// For each run, the command that repeats it alone.
    commands: Vec<String>,
    outcomes: Vec<Option<Outcome>>,
    out: PathBuf,
    json: bool,
    /// The number of runs whose rows have been printed.
    printed: usize,
    /// Spares each checkpoint the reading of all earlier results.
    known: KnownRuns,
}

impl<'a> Ledger<'a> {
    pub(super) fn new(runs: &'a [PlannedRun], commands: Vec<String>, json: bool) -> Self {
        Self {
            runs,
            commands,
            outcomes: vec![None; runs.len()],
            out: PathBuf::new(),
            json,
            printed: 0,
            known: KnownRuns::new(),
        }
    }

    /// Creates the suite's directory and its files. With a target to `resume` for, it keeps the
    /// earlier results that passed.
    pub(super) fn open(
        &mut self,
        out: Option<PathBuf>,
        resume: Option<Target<'_>>,
    ) -> Result<(), String> {
        self.out = create_result_directory(out, DIRECTORY_STEM)?;
        if let Some(target) = resume {
            match earlier::outcomes(&self.out, self.runs, target) {
                Some(outcomes) => self.outcomes = outcomes,
                None => print_diagnostic(
                    "note: --only-failed: --out has no earlier suite, so every run starts",
                ),
            }
        }
        let mut to_run = Vec::new();
        let mut reused = Vec::new();
        for (run, outcome) in self.runs.iter().zip(&self.outcomes) {
            match outcome {
                Some(_) => reused.push(run.directory.as_str()),
                None => to_run.push(run.directory.as_str()),
            }
        }
        set_suite_aside(&self.out, &to_run, &reused);
        let written = self.write_files();
        written.map_err(|error| format!("{}: cannot write: {error}", self.out.display()))
    }

    /// The runs that have no outcome yet, in order.
    pub(super) fn pending(&self) -> Vec<usize> {
        (0..self.runs.len())
            .filter(|it| self.outcomes[*it].is_none())
            .collect()
    }

    /// Reports a problem that keeps all runs from starting.
    pub(super) fn abort(mut self, problem: String) -> Exit {
        if !self.json {
            return not_started(vec![problem], false);
        }
        print_diagnostic(&problem);
        self.outcomes.fill(Some(Outcome::aborted(vec![problem])));
        self.print_json();
        Exit::Preflight
    }

    /// The directory for the result of each run.
    pub(super) fn directories(&self) -> Vec<PathBuf> {
        let runs = self.runs.iter();
        runs.map(|run| self.out.join(&run.directory)).collect()
    }

    pub(super) fn record(&mut self, index: usize, outcome: Outcome) {
        self.outcomes[index] = Some(outcome);
    }

    /// Stores the outcomes so far. An error is reported when [`Self::finish`] meets it again.
    pub(super) fn checkpoint(&mut self) {
        let _ = self.write_files();
    }

    pub(super) fn progress(&self) -> String {
        let ended = self.outcomes.iter().flatten();
        let failed = ended.clone().filter(|it| it.decision.exit != Exit::Passed);
        format!(
            "runs finished: {} of {}, {} did not pass",
            ended.count(),
            self.runs.len(),
            failed.count()
        )
    }

    pub(super) fn label(&self, index: usize) -> String {
        one_line(&self.entry(index).label())
    }

    /// Prints lines about one run to stderr.
    pub(super) fn print_notes(&self, index: usize, notes: &[String]) {
        let label = self.label(index);
        for note in notes {
            print_diagnostic(&format!("{label}: {note}"));
        }
    }

    /// Prints the rows of the finished runs that follow no unfinished one.
    pub(super) fn print_rows(&mut self) {
        let label_widths = self.runs.iter().map(|run| row_label(run).chars().count());
        let label_width = label_widths.max().unwrap_or(0).min(LABEL_WIDTH_MAX);
        let verdict_width = self.outcomes.iter().flatten().map(|it| verdict(it).len());
        let verdict_width = verdict_width.fold(VERDICT_WIDTH, usize::max);

        while let Some(Some(outcome)) = self.outcomes.get(self.printed) {
            if !self.json {
                print_line(&format!(
                    "{:verdict_width$} {:label_width$}   {}{}",
                    verdict(outcome),
                    row_label(&self.runs[self.printed]),
                    outcome.conclusion.sentence,
                    if outcome.is_earlier {
                        " (earlier attempt)"
                    } else {
                        ""
                    }
                ));
            }
            self.printed += 1;
        }
    }

    /// Reports the suite, in which a run without an outcome has not started.
    pub(super) fn finish(mut self) -> Exit {
        for outcome in &mut self.outcomes {
            outcome.get_or_insert_with(|| Outcome::interrupted(NOT_RUN));
        }
        // Write first, because a stalled terminal may block the output forever.
        self.known.clear();
        let written = self.write_files();
        self.print_rows();
        self.print_remarks();

        let mut decision = self.suite().decision();
        let report = self.out.join(HTML);
        match written {
            Ok(()) => print_diagnostic(&format!("report: {}", report.display())),
            Err(error) => decision = report_write_failure("report", &report, &error, decision),
        }
        if self.json {
            self.print_json();
        } else {
            print_verdict(&decision);
        }
        decision.exit
    }

    /// Prints each run's notes, qualifications and further failures, and how to repeat it if it
    /// did not pass.
    fn print_remarks(&self) {
        for (index, outcome) in self.outcomes.iter().flatten().enumerate() {
            self.print_notes(index, &outcome.notes);
            self.print_notes(index, &outcome.conclusion.remarks);
            if !matches!(outcome.decision.exit, Exit::Passed | Exit::Interrupted) {
                self.print_notes(index, &[format!("to repeat: {}", self.commands[index])]);
            }
        }
        let mut outcomes = self.outcomes.iter().flatten();
        let passed = outcomes
            .clone()
            .filter(|it| it.decision.exit == Exit::Passed)
            .count();
        if passed > 0 && outcomes.any(|it| it.decision.exit != Exit::Passed) {
            let out = quoted(&self.out.to_string_lossy());
            print_diagnostic(&format!(
                "to repeat only the runs that did not pass, add: --only-failed --out {out}"
            ));
        }
    }

    fn print_json(&self) {
        let mut objects = Vec::new();
        for (index, outcome) in self.outcomes.iter().flatten().enumerate() {
            let run = &self.runs[index];
            let mut object = outcome.json.clone();
            object["name"] = json!(run.name);
            object["parameters"] = json!(run.scenario.parameters);
            object["seed"] = json!(run.scenario.seed);
            if outcome.is_earlier {
                object["earlier_attempt"] = json!(true);
            }
            object["command"] = json!(self.commands[index]);
            objects.push(object);
        }
        print_line(&Value::Array(objects).to_string());
    }

    fn entry(&self, index: usize) -> SuiteRun {
        let run = &self.runs[index];
        let outcome = self.outcomes[index].as_ref();
        let parameters = run.values.iter();
        let has_result = outcome.is_some_and(|it| it.file.is_some());
        SuiteRun {
            name: scrub(&run.name),
            parameters: parameters
                .map(|(name, value)| (name.clone(), scrub(value)))
                .collect(),
            exit: outcome.map_or(Exit::Interrupted, |it| it.decision.exit),
            reason: scrub(outcome.map_or(UNRECORDED, |it| &it.conclusion.sentence)),
            is_qualified: outcome.is_some_and(|it| it.conclusion.is_qualified),
            is_earlier: outcome.is_some_and(|it| it.is_earlier),
            directory: has_result.then(|| run.directory.clone()),
        }
    }

    fn suite(&self) -> Suite {
        Suite {
            runs: (0..self.runs.len()).map(|it| self.entry(it)).collect(),
        }
    }

    fn write_files(&mut self) -> io::Result<()> {
        let suite = self.suite();
        let listed = self.write_list(&suite);
        let report = write_suite_reports(&self.out, &suite, &mut self.known)?;
        add_own_path(&report);
        listed
    }

    fn write_list(&self, suite: &Suite) -> io::Result<()> {
        let text = serde_json::to_string_pretty(suite)? + "\n";
        let file = self.out.join(SUITE_FILE);
        replace(&file, FILE_MODE, text.as_bytes(), Durability::ProgramEnd)
            .map_err(|error| io::Error::new(error.kind(), format!("{SUITE_FILE}: {error}")))
    }
}

pub(super) fn verdict(outcome: &Outcome) -> &'static str {
    let verdict = outcome.decision.verdict();
    verdict.map_or("", results::Verdict::capitals)
}

/// The name, and after two spaces the values.
fn row_label(run: &PlannedRun) -> String {
    let mut label = run.name.clone();
    for (position, (name, value)) in run.values.iter().enumerate() {
        let gap = if position == 0 { "  " } else { " " };
        label += &format!("{gap}{name}={value}");
    }
    label
}
