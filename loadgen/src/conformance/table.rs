//! The selected conformance cases and their outcomes, as text, JSON and JUnit XML.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use agent_drive::secrets::{add_own_path, mask_command, scrub};
use clap::Args;
use fleet_cli::options::{heading, yes_or_no};
use fleet_cli::output::{print_diagnostic, print_line};
use fleet_cli::run::{decision_json, print_verdict, report_write_failure};
use fleet_conformance::{Basis, CaseOutcome, Coverage, Finding, decide};
use report::conformance::CaseReport;
use results::traffic::har;
use results::{Decision, Declarations, Exit, ExpectedFailures, Verdict, shared_secrets_clause};
use serde::Serialize;
use serde_json::{Value, json};
use tokio::time::Instant;

/// The number of a failure's last steps that are printed.
const STEPS_SHOWN: usize = 20;
const REPORT_FILE: &str = "conformance.html";

#[derive(Debug, Args)]
pub(super) struct OutputArgs {
    /// Run only the cases that the public protocol description requires.
    #[arg(long, env = "LOADGEN_PUBLIC_ONLY", value_parser = yes_or_no())]
    public_only: bool,
    /// List the cases without running them.
    #[arg(long, env = "LOADGEN_LIST", value_parser = yes_or_no())]
    pub(super) list: bool,
    /// Also write the results to FILE as JUnit XML.
    #[arg(long, value_name = "FILE", env = "LOADGEN_JUNIT", help_heading = heading::OUTPUT)]
    junit: Option<PathBuf>,
    /// Directory for the HAR files of failed cases, and for an HTML report that shows them.
    #[arg(
        long,
        value_name = "DIR",
        default_value = "conformance-evidence",
        env = "LOADGEN_EVIDENCE",
        help_heading = heading::OUTPUT
    )]
    evidence: PathBuf,
    /// Print JSON.
    #[arg(long, env = "LOADGEN_JSON", value_parser = yes_or_no(), help_heading = heading::OUTPUT)]
    pub(super) json: bool,
}

#[derive(Serialize)]
pub(super) struct Row {
    pub(super) id: &'static str,
    pub(super) basis: Basis,
    pub(super) rule: &'static str,
    pub(super) summary: &'static str,
}

/// The outcome of a case, as the reports show it.
struct Entry {
    outcome: CaseOutcome,
    /// The reason, if the case is declared as an expected failure.
    declared: Option<String>,
    har: Option<PathBuf>,
    /// The case's other differences.
    others: Vec<Entry>,
}

pub(super) struct Table {
    pub(super) coverage: Option<Coverage>,
    pub(super) is_interrupted: bool,
    pub(super) declarations: Declarations,
    options: OutputArgs,
    cases: Vec<Row>,
    entries: Vec<Entry>,
    /// The time from each outcome to the one before, so that they add up even if cases overlap.
    durations: Vec<Duration>,
    started: Instant,
    /// Outcomes that wait for those of earlier cases.
    waiting: BTreeMap<usize, CaseOutcome>,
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
        if options.list {
            if options.json {
                print_line(&json!(cases).to_string());
            } else {
                for index in 0..cases.len() {
                    print_case(&cases, index, "");
                }
            }
            return None;
        }
        Some(Self {
            options,
            coverage: None,
            is_interrupted: false,
            cases,
            declarations: Declarations::default(),
            entries: Vec::new(),
            durations: Vec::new(),
            started: Instant::now(),
            waiting: BTreeMap::new(),
        })
    }

    /// The cases that have an outcome.
    fn results(&self) -> impl Iterator<Item = (&Row, &Entry)> {
        self.cases.iter().zip(&self.entries)
    }

    /// Records the outcome of a case, and prints those whose turn has come.
    pub(super) fn record(&mut self, index: usize, outcome: CaseOutcome) {
        self.waiting.insert(index, outcome);
        while let Some((index, mut outcome)) = self.waiting.remove_entry(&self.entries.len()) {
            let case = &self.cases[index];
            let declared = self.declarations.cases.iter().find(|it| it.name == case.id);
            let directory = &self.options.evidence;
            remove_hars(directory, case);
            let other = |(outcome, number)| Entry {
                declared: None,
                har: write_har(directory, case, number, &outcome),
                others: Vec::new(),
                outcome,
            };
            let entry = Entry {
                others: outcome.others.drain(..).zip(2..).map(other).collect(),
                declared: declared.map(|it| it.reason.clone()),
                har: write_har(directory, case, 1, &outcome),
                outcome,
            };
            let was_cut_off = self.is_interrupted && entry.verdict() == Verdict::NoData;
            if !self.options.json && !was_cut_off {
                print_case(&self.cases, index, &format!("{:<9}", entry.status()));
                for line in entry.details(case) {
                    print_line(&format!("           {line}"));
                }
            }
            self.entries.push(entry);
            self.durations.push(
                self.started
                    .elapsed()
                    .saturating_sub(self.durations.iter().sum()),
            );
        }
    }

    /// An expected failure counts neither as a pass nor as a failure.
    fn decide(&self) -> Decision {
        let mut expected = ExpectedFailures::new(&self.declarations.cases);
        let mut counted = Vec::new();
        for (case, entry) in self.results() {
            let verdict = entry.verdict();
            if expected.record(case.id, verdict).is_none() || verdict != Verdict::Fail {
                counted.push(entry.outcome.check.clone());
            }
        }

        let mut decision = decide(&counted);
        if counted.is_empty() && !self.entries.is_empty() {
            decision.exit = Exit::Passed;
        }
        let cannot_enroll = self
            .results()
            .any(|(case, entry)| case.id == "enroll" && entry.verdict() == Verdict::Fail);
        if decision.exit == Exit::Passed && cannot_enroll {
            decision.exit = Exit::NoData;
            decision.reason += ", no agent enrolled";
        }

        let is_used = |name: &String| {
            self.entries
                .iter()
                .any(|it| it.outcome.shared_secrets.contains(name))
        };
        let used: Vec<_> = self
            .declarations
            .shared_secrets
            .iter()
            .filter(|it| is_used(&it.name))
            .collect();
        for clause in expected
            .clauses()
            .into_iter()
            .chain(shared_secrets_clause(&used))
        {
            decision.reason += &format!(", {clause}");
        }
        if let Some(coverage) = &self.coverage {
            decision.reason += &format!("; {coverage}");
        }

        if self.is_interrupted {
            decision.exit = Exit::Interrupted;
            decision
                .reason
                .insert_str(0, "interrupted before the last case ended: ");
        }
        decision
    }

    /// # Panics
    /// If a case has no outcome.
    pub(super) fn conclude(self, not_covered: &str) -> Exit {
        assert_eq!(self.cases.len(), self.entries.len(), "a case has panicked");
        let mut decision = self.decide();

        if let Some(path) = &self.options.junit {
            let tests = self.results().map(|(case, entry)| {
                (
                    format!("{}: {}", case.id, case.summary),
                    entry.junit_verdict(),
                    entry.details(case).join("\n"),
                )
            });
            let suite = report::junit::timed_suite("conformance", &self.durations, tests);
            if let Err(error) = std::fs::write(path, scrub(&suite)) {
                decision = report_write_failure("JUnit report", path, &error, decision);
            }
        }

        let report = self.write_report(&decision, not_covered);
        if self.options.json {
            let mut output = decision_json(&decision, None);
            output["not_covered"] = json!(not_covered);
            output["coverage"] = json!(self.coverage);
            output["report"] = json!(report.as_ref().map(|it| it.to_string_lossy()));
            output["cases"] = self
                .results()
                .map(|(case, entry)| {
                    let mut row = entry.with_finding(case, json!(case));
                    row["status"] = json!(entry.status());
                    row["other_findings"] = entry
                        .others
                        .iter()
                        .map(|it| it.with_finding(case, json!({})))
                        .collect();
                    row["expected_failure"] = json!(entry.declared);
                    row
                })
                .collect();
            print_line(&output.to_string());
        } else {
            print_line(&format!("Not covered: {not_covered}."));
            if let Some(path) = report {
                print_line(&format!("Report: {}", path.display()));
            }
            print_verdict(&decision);
        }
        decision.exit
    }

    /// Writes the HTML report if there is evidence, or an earlier report to replace.
    fn write_report(&self, decision: &Decision, not_covered: &str) -> Option<PathBuf> {
        let directory = &self.options.evidence;
        if self.entries.iter().all(|it| it.har.is_none()) && !directory.join(REPORT_FILE).exists() {
            return None;
        }
        let cases = self.results().map(|(case, entry)| CaseReport {
            id: case.id,
            requirement: format!("{} ({})", case.summary, case.rule),
            status: entry.status(),
            details: entry.details(case),
            evidence: entry
                .har
                .as_ref()
                .map(|_| (har_name(case, 1), &entry.outcome.exchanges[..])),
        });
        let verdict = match decision.exit {
            Exit::Passed => Verdict::Pass,
            Exit::Failed => Verdict::Fail,
            _ => Verdict::NoData,
        };
        let about = format!("Not covered: {not_covered}.");
        let page = report::conformance::html(
            verdict,
            &decision.reason,
            &about,
            &cases.collect::<Vec<_>>(),
        );
        write_evidence(directory, REPORT_FILE, &page)
    }
}

/// `number` counts the case's differences from 1.
fn har_name(case: &Row, number: usize) -> String {
    match number {
        1 => format!("{}.har", case.id),
        _ => format!("{}.{number}.har", case.id),
    }
}

/// Removes the files of an earlier check.
fn remove_hars(directory: &Path, case: &Row) {
    let mut number = 1;
    while std::fs::remove_file(directory.join(har_name(case, number))).is_ok() {
        number += 1;
    }
}

fn write_har(
    directory: &Path,
    case: &Row,
    number: usize,
    outcome: &CaseOutcome,
) -> Option<PathBuf> {
    if outcome.exchanges.is_empty() {
        return None;
    }
    let text = har(
        &format!("{}: {}", case.id, case.summary),
        &outcome.exchanges,
    );
    write_evidence(directory, &har_name(case, number), &text)
}

/// A file that cannot be written is reported, and does not change the verdict.
fn write_evidence(directory: &Path, name: &str, text: &str) -> Option<PathBuf> {
    let path = directory.join(name);
    add_own_path(&path);
    match std::fs::create_dir_all(directory).and_then(|()| std::fs::write(&path, scrub(text))) {
        Ok(()) => Some(path),
        Err(error) => {
            print_diagnostic(&format!(
                "cannot write {}: {error}; choose another directory with --evidence",
                path.display()
            ));
            None
        }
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
        "  {status}{:<19} {} ({})",
        case.id, case.summary, case.rule
    ));
}

impl Entry {
    fn verdict(&self) -> Verdict {
        match self.outcome.check {
            Ok(()) => Verdict::Pass,
            Err(Finding::Failed { .. }) => Verdict::Fail,
            Err(Finding::Untested { .. }) => Verdict::NoData,
        }
    }

    /// The status in text, JSON and HTML.
    fn status(&self) -> &'static str {
        match self.verdict() {
            Verdict::Pass => "pass",
            Verdict::Fail if self.declared.is_some() => "xfail",
            Verdict::Fail => "fail",
            _ => "untested",
        }
    }

    /// JUnit XML has no expected failures, so they appear as skipped.
    fn junit_verdict(&self) -> Verdict {
        match self.verdict() {
            Verdict::Fail if self.declared.is_some() => Verdict::Skipped,
            verdict => verdict,
        }
    }

    fn with_finding(&self, case: &Row, mut row: Value) -> Value {
        let reproduction = self.outcome.reproduction.as_ref();
        row["finding"] = json!(self.outcome.check.as_ref().err());
        row["repeat"] = json!(self.repeat_command(case));
        row["steps"] = json!(reproduction.map(|it| &it.descriptions));
        row["note"] = json!(reproduction.and_then(|it| it.note));
        row["evidence"] = json!(self.har.as_ref().map(|it| it.to_string_lossy()));
        row
    }

    fn details(&self, case: &Row) -> Vec<String> {
        let (expected, received) = match &self.outcome.check {
            Ok(()) => {
                let Some(reason) = &self.declared else {
                    return Vec::new();
                };
                return vec![format!(
                    "passed, but is declared as an expected failure ({reason}); \
                     remove the declaration"
                )];
            }
            Err(Finding::Untested { reason, .. }) => return vec![reason.clone()],
            Err(Finding::Failed { expected, received }) => (expected, received),
        };

        let mut lines = Vec::new();
        if let Some(reason) = &self.declared {
            lines.push(format!("declared: {reason}"));
        }

        let reproduction = self.outcome.reproduction.as_ref();
        let steps = reproduction.map_or(&[][..], |it| &it.descriptions);
        // Most steps of a sequence that was not shrunk are unrelated.
        let is_shrunk = reproduction.is_some_and(|it| it.steps.is_some());
        let first = steps
            .len()
            .saturating_sub(if is_shrunk { STEPS_SHOWN } else { 1 });
        for (index, step) in steps.iter().enumerate().skip(first) {
            let heading = if index == first { "steps:" } else { "" };
            lines.push(format!("{heading:<10}{}. {step}", index + 1));
        }

        lines.extend([
            format!("expected: {expected}"),
            format!("received: {received}"),
        ]);

        if let (Some(path), Some(last)) = (&self.har, self.outcome.exchanges.last()) {
            let mut ids = String::new();
            if let Some(id) = &last.request_id {
                ids += &format!(", request ID {id}");
            }
            if let Some(id) = &last.portal_request_id {
                ids += &format!(", portal's ID {id}");
            }
            lines.push(format!(
                "evidence: {} (last request by {}{ids})",
                path.display(),
                last.sender
            ));
        }

        if let Some(note) = reproduction.and_then(|it| it.note) {
            lines.push(format!("note:     {note}"));
        }
        let command = self.repeat_command(case);
        lines.push(format!("repeat:   {command}"));
        if command.contains('…') {
            lines.push("          first fill in the real value for each `…`".to_owned());
        }

        for (other, number) in self.others.iter().zip(2..) {
            lines.push(format!("difference {number} of {}:", self.others.len() + 1));
            lines.extend(other.details(case));
        }
        lines
    }

    fn repeat_command(&self, case: &Row) -> String {
        let steps = self
            .outcome
            .reproduction
            .as_ref()
            .and_then(|it| Some(format!(" --steps {}", it.steps.as_ref()?)));
        repeat_command(case) + &steps.unwrap_or_default()
    }
}

/// Whether the argument of `--header` is neither a file nor a bare placeholder.
fn may_be_secret(header: &str) -> bool {
    let value = header.split_once(':').map(|(_, value)| value.trim());
    !header.starts_with('@') && !matches!(value, Some("{request_id}" | "{traceparent}"))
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
            (_, "--case" | "--junit" | "--steps") => {
                arguments.next();
                continue;
            }
            (Some("--header" | "--control-header"), header) if may_be_secret(header) => {
                format!("{}: …", header.split(':').next().unwrap_or_default())
            }
            (Some("--command"), command) => mask_command(command),
            (_, source) if source.starts_with("cmd:") => {
                format!("cmd:{}", mask_command(&source["cmd:".len()..]))
            }
            (_, url) if url.starts_with("http") && url.contains(['@', '?']) => "…".to_owned(),
            _ => protocol::text::mask_urls(&argument),
        };
        command.push(fleet::process::command::quoted(&argument));
    }
    format!("{} --case {}", command.join(" "), case.id)
}
