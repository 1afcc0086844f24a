//! The selected conformance cases and their outcomes, as text, JSON and JUnit XML.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use console::options::yes_or_no;
use console::output::print_line;
use console::run::{decision_json, print_verdict, report_write_failure};
use fleet::conformance::{Basis, Check, Finding, decide};
use record::{Exit, Verdict};
use serde::Serialize;
use serde_json::json;
use tokio::time::Instant;

#[derive(Debug, Args)]
pub(super) struct OutputArgs {
    /// Run only the cases that the public protocol description requires.
    #[arg(long, env = "LOADGEN_PUBLIC_ONLY", value_parser = yes_or_no())]
    public_only: bool,
    /// List the cases without running them.
    #[arg(long, env = "LOADGEN_LIST", value_parser = yes_or_no())]
    list: bool,
    /// Also write the results to FILE as JUnit XML.
    #[arg(long, value_name = "FILE", env = "LOADGEN_JUNIT")]
    junit: Option<PathBuf>,
    /// Print JSON.
    #[arg(long, env = "LOADGEN_JSON", value_parser = yes_or_no())]
    pub(super) json: bool,
}

#[derive(Serialize)]
pub(super) struct Row {
    pub(super) id: &'static str,
    pub(super) basis: Basis,
    pub(super) rule: &'static str,
    pub(super) summary: &'static str,
}

pub(super) struct Table {
    options: OutputArgs,
    cases: Vec<Row>,
    outcomes: Vec<Check>,
    /// The time from each outcome to the one before, so that they add up even if cases overlap.
    durations: Vec<Duration>,
    started: Instant,
    /// Outcomes that wait for those of earlier cases.
    waiting: BTreeMap<usize, Check>,
}

impl Table {
    /// Keeps the selected cases. With `--list`, it prints them and returns `None`.
    pub(super) fn select<C>(
        cases: &mut Vec<C>,
        ids: &[String],
        options: OutputArgs,
        row: fn(&C) -> Row,
    ) -> Option<Self> {
        cases.retain(|case| {
            let Row { id, basis, .. } = row(case);
            (ids.is_empty() || ids.iter().any(|it| it == id))
                && (!options.public_only || basis == Basis::Public)
        });
        let cases: Vec<_> = cases.iter().map(row).collect();
        match (options.list, options.json) {
            (true, true) => print_line(&json!(cases).to_string()),
            (true, false) => (0..cases.len()).for_each(|index| print_case(&cases, index, "")),
            (false, _) => {
                return Some(Self {
                    options,
                    cases,
                    outcomes: Vec::new(),
                    durations: Vec::new(),
                    started: Instant::now(),
                    waiting: BTreeMap::new(),
                });
            }
        }
        None
    }

    /// Records the outcome of a case, and prints those whose turn has come.
    pub(super) fn record(&mut self, index: usize, outcome: Check) {
        self.waiting.insert(index, outcome);
        while let Some((index, outcome)) = self.waiting.remove_entry(&self.outcomes.len()) {
            if !self.options.json {
                print_case(&self.cases, index, &format!("{:<9}", status(&outcome).0));
                for line in details(&self.cases[index], &outcome) {
                    print_line(&format!("           {line}"));
                }
            }
            self.outcomes.push(outcome);
            self.durations.push(
                self.started
                    .elapsed()
                    .saturating_sub(self.durations.iter().sum()),
            );
        }
    }

    /// # Panics
    /// If a case has no outcome.
    pub(super) fn conclude(self, not_covered: &str) -> Exit {
        let Self {
            options,
            cases,
            outcomes,
            ..
        } = self;
        assert_eq!(cases.len(), outcomes.len(), "a case has panicked");
        let mut decision = decide(&outcomes);
        let results = || cases.iter().zip(&outcomes);
        if let Some(path) = &options.junit {
            let tests = results().map(|(case, outcome)| {
                (
                    format!("{}: {}", case.id, case.summary),
                    status(outcome).1,
                    details(case, outcome).join("\n"),
                )
            });
            if let Err(error) = std::fs::write(
                path,
                report::junit::timed_suite("conformance", &self.durations, tests),
            ) {
                decision = report_write_failure("JUnit report", path, &error, decision);
            }
        }
        if options.json {
            let mut output = decision_json(&decision, None);
            output["not_covered"] = json!(not_covered);
            output["cases"] = results()
                .map(|(case, outcome)| {
                    let mut row = json!(case);
                    row["status"] = json!(status(outcome).0);
                    row["finding"] = json!(outcome.as_ref().err());
                    row["repeat"] = json!(repeat_command(case));
                    row
                })
                .collect();
            print_line(&output.to_string());
        } else {
            print_line(&format!("Not covered: {not_covered}."));
            print_verdict(&decision);
        }
        decision.exit
    }
}

fn print_case(cases: &[Row], index: usize, status: &str) {
    let case = &cases[index];
    if index == 0 || cases[index - 1].basis != case.basis {
        print_line(match case.basis {
            Basis::Public => "Required by the public protocol description:",
            Basis::Project => "Choices of pbx-lab (omit with --public-only):",
        });
    }
    print_line(&format!(
        "  {status}{:<20}{} ({})",
        case.id, case.summary, case.rule
    ));
}

fn status(outcome: &Check) -> (&'static str, Verdict) {
    match outcome {
        Ok(()) => ("pass", Verdict::Pass),
        Err(Finding::Failed { .. }) => ("fail", Verdict::Fail),
        Err(Finding::Untested { .. }) => ("untested", Verdict::NoData),
    }
}

fn details(case: &Row, outcome: &Check) -> Vec<String> {
    match outcome {
        Ok(()) => Vec::new(),
        Err(Finding::Untested { reason }) => vec![reason.clone()],
        Err(Finding::Failed { expected, received }) => vec![
            format!("expected: {expected}"),
            format!("received: {received}"),
            format!("repeat:   {}", repeat_command(case)),
        ],
    }
}

/// This command line for a single case, with credentials replaced by `…`.
fn repeat_command(case: &Row) -> String {
    let mut arguments = std::env::args_os()
        .map(|argument| argument.to_string_lossy().into_owned())
        .flat_map(|argument| match argument.split_once('=') {
            Some((option, value)) if option.starts_with("--") && option != "--no-color" => {
                vec![option.to_owned(), value.to_owned()]
            }
            _ => vec![argument],
        });
    let mut command = Vec::<String>::new();
    while let Some(argument) = arguments.next() {
        let argument = match (command.last().map(String::as_str), argument.as_str()) {
            (_, "--case" | "--junit") => {
                arguments.next();
                continue;
            }
            (Some("--header" | "--control-header"), header) if !header.starts_with('@') => {
                format!("{}: …", header.split(':').next().unwrap_or_default())
            }
            (Some("--command"), command) => protocol::text::mask_urls(command),
            (_, url) if url.starts_with("http") && url.contains(['@', '?']) => "…".to_owned(),
            _ => protocol::text::mask_urls(&argument),
        };
        command.push(crate::text::quoted(&argument));
    }
    format!("{} --case {}", command.join(" "), case.id)
}
