//! `loadgen conformance`: its options, and the check of a portal.

mod agent;
mod table;

use clap::Args;
use clap::builder::PossibleValuesParser;
use console::Usage;
use console::options::ExternalArgs;
use console::output::print_diagnostic;
use console::run::{create_listener, interrupted, not_started, prepare, unless_interrupted};
use fleet::conformance::{NOT_COVERED, Session, cases};
use fleet::credentials::TokenCommand;
use fleet::run::NotStarted;
use record::Exit;

use self::table::{OutputArgs, Row, Table};
use crate::target::TargetArgs;

pub(crate) const EXAMPLES: &str = "\
Examples:
  loadgen conformance portal --list
  loadgen conformance portal --portal http://127.0.0.1:8470 \\
    --control http://127.0.0.1:8471/_lab/v1 --release-key ready.json
  loadgen conformance agent --help";

pub(crate) const EXIT_CODES: &str = "\
Exit codes:
  0    all cases passed
  1    a case failed
  2    usage error
  4    a preflight check failed
  5    a case could not be tested";

#[derive(Debug, Args)]
#[command(subcommand_negates_reqs = true, args_conflicts_with_subcommands = true, disable_help_subcommand = true, mut_arg("portal", |it| it.required_unless_present("list")))]
pub(crate) struct Options {
    /// Check a portal.
    #[arg(value_parser = ["portal"], required = true)]
    subject: Option<String>,
    #[command(subcommand)]
    other: Option<Subject>,
    #[command(flatten)]
    target: TargetArgs,
    /// Run only these cases, separated by commas.
    #[arg(long, value_name = "ID", value_delimiter = ',', hide_possible_values = true, env = "LOADGEN_CASE", value_parser = PossibleValuesParser::new(cases().iter().map(|it| it.id)))]
    case: Vec<String>,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    external: Box<ExternalArgs>,
}

#[derive(Debug, clap::Subcommand)]
enum Subject {
    /// Check an agent by its requests to a mock portal or Manager.
    #[command(after_help = format!("{}\n\n{EXIT_CODES}", agent::EXAMPLES))]
    Agent(Box<agent::Options>),
}

pub(crate) fn check(options: Options) -> Result<Exit, Usage> {
    if let Some(Subject::Agent(options)) = options.other {
        return agent::check(*options);
    }
    let (mut cases, json) = (cases(), options.output.json);
    let Some(mut table) = Table::select(&mut cases, &options.case, options.output, |it| Row {
        id: it.id,
        basis: it.basis,
        rule: it.rule,
        summary: it.summary,
    }) else {
        return Ok(Exit::Held);
    };
    let listener = match create_listener() {
        Ok(listener) => listener,
        Err(error) => return Ok(not_started(vec![error], json)),
    };
    let token_command = TokenCommand::default();
    let (target, external) = options
        .target
        .into_options(*options.external, token_command.clone());
    let open_session = move || Session::open(&target, &external);
    let was_interrupted = || Ok(interrupted("interrupted before the last case ended", json));
    let Some((opened, mut listener)) = prepare(listener, &token_command, open_session) else {
        return was_interrupted();
    };
    let mut session = match opened {
        Ok(session) => session,
        Err(NotStarted::Usage(errors)) => return Err(Usage(errors.join("\n"))),
        Err(NotStarted::Preflight(errors)) => return Ok(not_started(errors, json)),
    };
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
        table.record(index, outcome);
    }
    if let Some((Some(note), _)) =
        unless_interrupted(listener, &token_command, move || session.clean_up())
    {
        print_diagnostic(&note);
    }
    Ok(table.conclude(NOT_COVERED))
}
