//! The reports that accompany a result file.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use agent_drive::files::{Durability, replace};
use agent_drive::secrets::{add_own_path, scrub};
use clap::ValueEnum;
use report::FaultBand;
use results::population::{AGENT_LOG_FILE, AGENT_REQUESTS_FILE, ProcessEvidence};
use results::traffic::har;
use results::{ERRORS_FILE, RunResult};
use scenario::Scenario;
use scenario::timeline::Action;

/// The HTML report's file name.
pub const HTML: &str = "report.html";
/// The JUnit report's file name.
pub const JUNIT: &str = "junit.xml";

/// The permissions of results and reports, before the umask applies.
pub const FILE_MODE: u32 = 0o666;

/// The JUnit file that has a run's test cases. CI would count them twice if two files had them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Junit {
    Own,
    OfSuite,
}

/// A form in which a result can be shown.
#[derive(Debug, Clone, Copy, ValueEnum)]
pub enum Format {
    Html,
    Junit,
    Markdown,
    Csv,
    Har,
}

impl Format {
    /// The report, without the user's credentials.
    pub fn render(self, result: &RunResult) -> String {
        scrub(&match self {
            Self::Html => html_report(result),
            Self::Junit => report::junit::run_suite(result),
            Self::Markdown => report::markdown_report(result),
            Self::Csv => report::csv_report(result),
            Self::Har => {
                // A file keeps its last exchanges, and the first failure matters most.
                let mut exchanges = result.details.unexplained_errors.clone();
                for failure in result.details.failures.iter().rev() {
                    exchanges.extend_from_slice(&failure.exchanges);
                }
                har(&result.reason, &exchanges)
            }
        })
    }
}

/// The HTML report, with the scenario's faults as bands.
pub(crate) fn html_report(result: &RunResult) -> String {
    let (bands, descriptions, about) = Scenario::of_run(&result.run)
        .map(|it| (fault_bands(&it, result), descriptions(&it), it.about))
        .unwrap_or_default();
    report::html_report(result, &about, &bands, &descriptions)
}

/// Writes the reports, and the evidence for each failed check, for the unexplained errors and for
/// failed agent processes. Adds the paths of the evidence to `evidence_files`.
pub(crate) fn write(
    result: &RunResult,
    directory: &Path,
    junit: Junit,
    evidence_files: &mut Vec<PathBuf>,
) -> io::Result<()> {
    let write = |name: &str, text: String| {
        let file = directory.join(name);
        add_own_path(&file);
        match replace(&file, FILE_MODE, text.as_bytes(), Durability::ProgramEnd) {
            Ok(()) => Ok(file),
            Err(error) => Err(io::Error::new(error.kind(), format!("{name}: {error}"))),
        }
    };
    // The HTML report links to these names.
    for (index, check) in result.details.failures.iter().enumerate() {
        add_own_path(Path::new(&check.file_name(index)));
    }
    for name in [ERRORS_FILE, AGENT_REQUESTS_FILE, AGENT_LOG_FILE] {
        add_own_path(Path::new(name));
    }
    if junit == Junit::Own {
        write(JUNIT, Format::Junit.render(result))?;
    }
    write(HTML, Format::Html.render(result))?;
    for (index, check) in result.details.failures.iter().enumerate() {
        if !check.exchanges.is_empty() {
            evidence_files.push(write(
                &check.file_name(index),
                scrub(&har(&check.message, &check.exchanges)),
            )?);
        }
    }
    let errors = &result.details.unexplained_errors;
    if !errors.is_empty() {
        let text = har("Errors that no fault explains", errors);
        evidence_files.push(write(ERRORS_FILE, scrub(&text))?);
    }
    let processes = &result.details.processes;
    if !processes.is_empty() {
        let exchanges: Vec<_> = processes
            .iter()
            .flat_map(|it| it.exchanges.clone())
            .collect();
        let text = har(&result.reason, &exchanges);
        evidence_files.push(write(AGENT_REQUESTS_FILE, scrub(&text))?);
        evidence_files.push(write(AGENT_LOG_FILE, scrub(&agent_logs(processes)))?);
    }
    Ok(())
}

fn agent_logs(processes: &[ProcessEvidence]) -> String {
    let log = |process: &ProcessEvidence| {
        let command = process.command.as_deref().unwrap_or("started by hand");
        format!(
            "# {}: {command}\n{}\n",
            process.agent,
            process.log.join("\n")
        )
    };
    processes.iter().map(log).collect()
}

fn fault_bands(scenario: &Scenario, result: &RunResult) -> Vec<FaultBand> {
    let bands = scenario
        .fault_periods(result)
        .into_iter()
        .map(|period| FaultBand {
            name: period.name,
            window: period.window,
        });
    bands.collect()
}

/// The effect of each rule and command by name. A name that is used for different rules gets all
/// their descriptions.
fn descriptions(scenario: &Scenario) -> BTreeMap<String, String> {
    let mut texts = BTreeMap::<String, Vec<String>>::new();
    for injection in scenario.fault_rules() {
        let texts = texts.entry(injection.rule.name.clone()).or_default();
        texts.push(injection.rule.description());
        texts.dedup();
    }
    for step in scenario
        .timeline
        .iter()
        .filter(|it| matches!(it.action, Action::Command(_)))
    {
        let name = format!("command {}", step.name.as_deref().unwrap_or_default());
        texts.insert(
            name,
            vec!["your own command, from `--step-command`".to_owned()],
        );
    }
    texts
        .into_iter()
        .map(|(name, texts)| (name, texts.join("; then ")))
        .collect()
}
