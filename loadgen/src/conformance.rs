//! `loadgen conformance`: its options, and the check of a portal.

mod agent;
mod table;

use std::time::Duration;

use clap::Args;
use clap::builder::PossibleValuesParser;
use console::Usage;
use console::options::ExternalArgs;
use console::output::print_diagnostic;
use console::run::{create_listener, interrupted, not_started, prepare, unless_interrupted};
use fleet::conformance::{Basis, NOT_COVERED, Session, aliases, cases};
use fleet::credentials::TokenCommand;
use fleet::internal::{MAX_LAG, ModelOptions, SEQUENCES, Steps};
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
    /// Run only these cases, separated by commas. `model` selects all that compare the portal with the model.
    #[arg(long, value_name = "ID", value_delimiter = ',', hide_possible_values = true, env = "LOADGEN_CASE", value_parser = PossibleValuesParser::new(case_ids().chain([MODEL])))]
    case: Vec<String>,
    /// Seed for the random sequences of the model cases.
    #[arg(long, value_name = "N", default_value = "1", env = "LOADGEN_SEED")]
    seed: u64,
    /// Number of random sequences. Each creates two clusters with up to three agents each.
    #[arg(long, value_name = "N", default_value_t = SEQUENCES, value_parser = clap::value_parser!(u16).range(1..=256), env = "LOADGEN_SEQUENCES")]
    sequences: u16,
    /// Time that a new document, operation or report may take to appear, from 1s to 30s. [default: 15s]
    #[arg(long, value_name = "D", value_parser = read_max_lag, env = "LOADGEN_MAX_LAG")]
    max_lag: Option<Duration>,
    /// Replay these steps of a failed model case instead of random sequences.
    #[arg(long, value_name = "STEPS", requires = "case", env = "LOADGEN_STEPS")]
    steps: Option<Steps>,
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

/// The prefix of the model's cases, which selects them all.
const MODEL: &str = "model";

fn read_max_lag(text: &str) -> Result<Duration, &'static str> {
    let allowed = Duration::from_secs(1)..=Duration::from_secs(30);
    Some(scenario::read_duration(text)?)
        .filter(|it| allowed.contains(it))
        .ok_or("it must be between 1s and 30s")
}

fn case_ids() -> impl Iterator<Item = &'static str> {
    cases().into_iter().chain(aliases()).map(|it| it.id)
}

pub(crate) fn check(options: Options) -> Result<Exit, Usage> {
    if let Some(Subject::Agent(options)) = options.other {
        return agent::check(*options);
    }
    let (mut cases, mut ids, json) = (cases(), options.case, options.output.json);
    if ids.iter().any(|it| it == MODEL) {
        ids.extend(
            case_ids()
                .filter(|it| it.starts_with(MODEL))
                .map(str::to_owned),
        );
    }
    cases.extend(
        aliases()
            .into_iter()
            .filter(|case| ids.iter().any(|it| it == case.id)),
    );
    cases.sort_by_key(|case| case.basis == Basis::Project);
    let declarations = options.external.declarations()?;
    if let Some(unknown) = (declarations.cases.iter()).find(|it| case_ids().all(|id| id != it.name))
    {
        return Err(Usage(format!(
            "--declarations: there is no case {:?}; see --list",
            unknown.name
        )));
    }
    let Some(table) = Table::select(&mut cases, &ids, options.output, |it| Row {
        id: it.id,
        basis: it.basis,
        rule: it.rule,
        summary: it.summary,
    }) else {
        return Ok(Exit::Held);
    };
    let mut table = table.with_declarations(declarations.clone());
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
    let model = ModelOptions {
        seed: options.seed,
        sequences: options.sequences,
        steps: options.steps,
        print_progress: |line| print_diagnostic(line),
    };
    let max_lag = options.max_lag.unwrap_or(MAX_LAG);
    session.plan(&cases, model, max_lag, declarations);
    for (index, &case) in cases.iter().enumerate() {
        if case.id == "replay-late" {
            print_diagnostic("the next case waits for up to a minute");
        }
        let run_case = move || (session.run_with_evidence(case), session);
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
