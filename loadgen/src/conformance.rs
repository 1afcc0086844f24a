//! `loadgen conformance portal`: options and output of the conformance check.

use std::path::PathBuf;

use clap::Args;
use clap::builder::PossibleValuesParser;
use console::Usage;
use console::options::{ExternalArgs, yes_or_no};
use console::output::{print_diagnostic, print_line};
use console::run::{
    create_listener, decision_json, interrupted, not_started, prepare, print_verdict,
    report_write_failure, unless_interrupted,
};
use fleet::credentials::TokenCommand;
use fleet::live::conformance::{Basis, Case, Check, Finding, NOT_COVERED, Session, cases, decide};
use fleet::run::NotStarted;
use record::{Exit, Verdict};
use serde_json::json;

use crate::target::TargetArgs;

pub(crate) const EXAMPLES: &str = "\
Examples:
  loadgen conformance portal --list
  loadgen conformance portal --portal http://127.0.0.1:8470 \\
    --control http://127.0.0.1:8471/_lab/v1 --release-key ready.json

Exit codes:
  0    all cases passed
  1    a case failed
  2    usage error
  4    a preflight check failed
  5    a case could not be tested";

#[derive(Debug, Args)]
#[command(mut_arg("portal", |it| it.required_unless_present("list")))]
pub(crate) struct Options {
    /// The side of the protocol to check.
    #[arg(value_parser = ["portal"])]
    subject: String,
    #[command(flatten)]
    target: TargetArgs,
    /// Run only these cases, separated by commas.
    #[arg(long, value_name = "ID", value_delimiter = ',', hide_possible_values = true, env = "LOADGEN_CASE", value_parser = PossibleValuesParser::new(cases().iter().map(|it| it.id)))]
    case: Vec<String>,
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
    json: bool,
    #[command(flatten)]
    external: Box<ExternalArgs>,
}

pub(crate) fn check(options: Options) -> Result<Exit, Usage> {
    let mut cases = cases();
    cases.retain(|case| {
        (options.case.is_empty() || options.case.iter().any(|id| id == case.id))
            && (!options.public_only || case.basis == Basis::Public)
    });
    if options.list {
        match options.json {
            true => print_line(&json!(cases).to_string()),
            false => (0..cases.len()).for_each(|index| print_case(&cases, index, "")),
        }
        return Ok(Exit::Held);
    }
    let listener = match create_listener() {
        Ok(listener) => listener,
        Err(error) => return Ok(not_started(vec![error], options.json)),
    };
    let token_command = TokenCommand::default();
    let (target, external) = options
        .target
        .into_options(*options.external, token_command.clone());
    let open_session = move || Session::open(&target, &external);
    let was_interrupted = || {
        Ok(interrupted(
            "interrupted before the last case ended",
            options.json,
        ))
    };
    let Some((opened, mut listener)) = prepare(listener, &token_command, open_session) else {
        return was_interrupted();
    };
    let mut session = match opened {
        Ok(session) => session,
        Err(NotStarted::Usage(errors)) => return Err(Usage(errors.join("\n"))),
        Err(NotStarted::Preflight(errors)) => return Ok(not_started(errors, options.json)),
    };
    let mut outcomes = Vec::new();
    for (index, &case) in cases.iter().enumerate() {
        if case.id == "replay-late" {
            print_diagnostic("the next case waits for about a minute");
        }
        let run_case = move || (session.run(case), session);
        let Some(result) = unless_interrupted(listener, &token_command, run_case) else {
            return was_interrupted();
        };
        let outcome;
        ((outcome, session), listener) = result;
        if !options.json {
            print_case(&cases, index, &format!("{:<9}", status(&outcome).0));
            details(case, &outcome)
                .iter()
                .for_each(|line| print_line(&format!("           {line}")));
        }
        outcomes.push(outcome);
    }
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
        if let Err(error) = std::fs::write(path, report::junit::suite("conformance", tests)) {
            decision = report_write_failure("JUnit report", path, &error, decision);
        }
    }
    if options.json {
        let mut output = decision_json(&decision, None);
        output["not_covered"] = json!(NOT_COVERED);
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
        print_line(&format!("Not covered: {NOT_COVERED}."));
        print_verdict(&decision);
    }
    Ok(decision.exit)
}

fn print_case(cases: &[&Case], index: usize, status: &str) {
    let case = cases[index];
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

fn details(case: &Case, outcome: &Check) -> Vec<String> {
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
fn repeat_command(case: &Case) -> String {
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
            (_, url) if url.starts_with("http") && url.contains(['@', '?']) => "…".to_owned(),
            _ => protocol::text::mask_urls(&argument),
        };
        command.push(crate::text::quoted(&argument));
    }
    format!("{} --case {}", command.join(" "), case.id)
}
