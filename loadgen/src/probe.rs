//! `loadgen probe`: options, output and the proposed dialect file.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use clap::Args;
use fleet::plan::NotStarted;
use fleet::plan::credentials::TokenCommand;
use fleet_cli::Usage;
use fleet_cli::options::{heading, yes_or_no};
use fleet_cli::output::{print_diagnostic, print_line};
use fleet_cli::run::{
    create_listener, decision_json, interrupted, not_started, prepare, print_verdict,
    unless_interrupted,
};
use fleet_conformance::probe::{Probe, Report, Status};
use results::Exit;
use serde_json::json;

use crate::target::{PortalArgs, SharedArgs};

pub(crate) const EXAMPLES: &str = "\
Examples:
  loadgen probe --portal https://portal.example --tokens tokens.jsonl \\
    --release-key release.pub --i-own-this-target

Exit codes:
  0    enroll, sync and manifest passed in the given dialect
  1    the portal has another dialect, or a step failed
  2    usage error
  4    a preflight check failed
  5    a step could not be checked
  130  interrupted";

const NOT_COVERED: &str =
    "operations, events, key rotation and error responses; run `loadgen conformance` for those";

#[derive(Debug, Args)]
#[command(
    mut_arg("portal", |option| option.required(true)),
    mut_arg("declarations", |option| option.hide(true)),
    mut_arg("skip_memory_check", |option| option.hide(true)),
    mut_arg("tokens", |option| option.help("An unused enrollment token, in the formats of `run` [default: create it with --control]"))
)]
pub(crate) struct Options {
    #[command(flatten)]
    target: PortalArgs,
    /// Where to write a proposed dialect. An existing file is never replaced.
    #[arg(
        long,
        value_name = "FILE",
        default_value = "proposed-dialect.toml",
        env = "LOADGEN_PROPOSAL"
    )]
    proposal: PathBuf,
    /// Print the findings as JSON, and the exchanges on stderr.
    #[arg(long, env = "LOADGEN_JSON", value_parser = yes_or_no(), help_heading = heading::OUTPUT)]
    json: bool,
    #[command(flatten)]
    shared: Box<SharedArgs>,
}

pub(crate) fn probe(options: Options) -> Result<Exit, Usage> {
    let json = options.json;
    let listener = match create_listener() {
        Ok(listener) => listener,
        Err(error) => return Ok(not_started(vec![error], json)),
    };

    let token_command = TokenCommand::default();
    let (target, external) = options
        .target
        .into_options(*options.shared, token_command.clone());
    let print = if json { print_diagnostic } else { print_line };
    let was_interrupted = || Ok(interrupted("interrupted before the probe ended", json));
    let open_probe = move || Probe::open(&target, &external, print);
    let (probe, listener) = match prepare(listener, &token_command, open_probe) {
        None => return was_interrupted(),
        Some((Err(NotStarted::Usage(errors)), _)) => return Err(Usage(errors.join("\n"))),
        Some((Err(NotStarted::Preflight(errors)), _)) => return Ok(not_started(errors, json)),
        Some((Ok(probe), listener)) => (probe, listener),
    };

    let Some((report, _)) = unless_interrupted(listener, &token_command, move || probe.run())
    else {
        return was_interrupted();
    };

    let mut decision = report.decide();
    let path = &options.proposal;
    agent_drive::secrets::add_own_path(path);
    let written = report.proposal.as_ref().map(|text| write_new(path, text));
    match &written {
        Some(Ok(())) => {
            decision.reason += &format!(
                "; use --dialect {}",
                fleet::process::command::quoted(&path.to_string_lossy())
            );
        }
        Some(Err(error)) => {
            decision.reason += &format!(
                "; {} was not written ({error}); choose another --proposal",
                path.display()
            );
        }
        None => {}
    }

    if json {
        let mut output = decision_json(&decision, matches!(written, Some(Ok(()))).then_some(path));
        output["probe"] = json!(report);
        output["not_covered"] = json!(NOT_COVERED);
        print_line(&output.to_string());
    } else {
        print_findings(&report);
        // The token is used up, so the proposal must not be lost.
        if let (Some(Err(_)), Some(text)) = (&written, &report.proposal) {
            print_line("Proposed dialect:");
            text.lines()
                .for_each(|line| print_line(&format!("  {line}")));
        }
        if report.proposal.is_some() && report.steps.iter().all(|step| step.status != Status::Fail)
        {
            print_line(&format!("FOUND {}", decision.reason));
        } else {
            print_verdict(&decision);
        }
    }
    Ok(decision.exit)
}

fn print_findings(report: &Report) {
    print_line("");
    print_labelled("differs", &report.differences);
    print_labelled("unmapped", &report.unmapped);
    print_labelled("note", &report.notes);
    if !report.dialect_lines.is_empty() {
        print_line(
            "The portal's response names fields. Put these lines into a --dialect file, merged with any tables that it has:",
        );
        for line in &report.dialect_lines {
            print_line(&format!("  {line}"));
        }
    }
    for step in &report.steps {
        let detail = step
            .detail
            .as_ref()
            .map(|detail| format!(": {detail}"))
            .unwrap_or_default();
        print_line(&format!("{:<9}{}{detail}", step.status.label(), step.name));
    }
    print_line(&format!("Not covered: {NOT_COVERED}."));
}

fn print_labelled(label: &str, lines: &[String]) {
    for line in lines {
        print_line(&format!("{label:<9}{line}"));
    }
}

/// Creates the file, unless it already has this text.
fn write_new(path: &Path, text: &str) -> io::Result<()> {
    let is_same = fs::metadata(path).is_ok_and(|file| file.len() == text.len() as u64)
        && fs::read(path)? == text.as_bytes();
    if is_same {
        Ok(())
    } else {
        File::create_new(path)?.write_all(text.as_bytes())
    }
}
