//! `loadgen conformance`: its options, and the check of a portal.

mod agent;
mod table;

use std::time::Duration;

use clap::Args;
use clap::builder::PossibleValuesParser;
use fleet::plan::NotStarted;
use fleet::plan::credentials::TokenCommand;
use fleet_cli::Usage;
use fleet_cli::options::{heading, yes_or_no};
use fleet_cli::output::print_diagnostic;
use fleet_cli::run::{SignalEffect, create_listener, interrupted, not_started, prepare};
use fleet_conformance::{Case, MAX_LAG, ModelOptions, NOT_COVERED, Session, Steps, cases};
use results::Exit;

use self::table::{OutputArgs, Row, Table};
use crate::target::{PortalArgs, SharedArgs};

pub(crate) const EXAMPLES: &str = "\
Examples:
  loadgen conformance portal --list
  loadgen conformance agent --list";

const PORTAL_EXAMPLES: &str = "\
Examples:
  loadgen conformance portal --list
  loadgen conformance portal --portal http://127.0.0.1:8470 \\
    --control http://127.0.0.1:8471/_lab/v1 --release-key ready.json";

pub(crate) const EXIT_CODES: &str = "\
Exit codes:
  0    all cases passed
  1    a case failed
  2    usage error
  4    a preflight check failed
  5    a case could not be tested";

#[derive(Debug, Args)]
#[command(
    subcommand_negates_reqs = true,
    args_conflicts_with_subcommands = true,
    disable_help_subcommand = true,
    override_usage = "loadgen conformance <COMMAND>",
    mut_args = |option| option.hide(true)
)]
pub(crate) struct Options {
    #[command(subcommand)]
    command: Option<Subject>,
    /// Options may also precede the word `portal`, which then is no subcommand.
    #[arg(value_name = "COMMAND", value_parser = ["portal"])]
    subject: Option<String>,
    #[command(flatten)]
    portal: PortalOptions,
}

#[derive(Debug, Args)]
struct PortalOptions {
    #[command(flatten)]
    target: PortalArgs,
    /// Run only these cases, separated by commas. `model` selects all that compare the portal with
    /// the model.
    #[arg(long, value_name = "ID", value_delimiter = ',', hide_possible_values = true, env = "LOADGEN_CASE", value_parser = PossibleValuesParser::new(case_ids().chain([MODEL])))]
    case: Vec<String>,
    /// Seed for the order and the values of the model cases.
    #[arg(long, value_name = "N", default_value = "1", env = "LOADGEN_SEED", help_heading = heading::SCENARIO)]
    seed: u64,
    /// Perform only the first N of the model's sequences, as a quick sample. The verdict gives
    /// their share. [default: all]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=256), env = "LOADGEN_SEQUENCES")]
    sequences: Option<u16>,
    /// End the model's search after this time. If it is incomplete, cases without a difference are
    /// untested. [default: none]
    #[arg(long, value_name = "D", value_parser = read_time_limit, env = "LOADGEN_TIME_LIMIT")]
    time_limit: Option<Duration>,
    /// Send at most N requests a second. The check also slows down when it gets a 429.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..), env = "LOADGEN_MAX_RATE")]
    max_rate: Option<u32>,
    /// Do not restart the portal, even if its adapter can.
    #[arg(long, env = "LOADGEN_NO_RESTART", value_parser = yes_or_no())]
    no_restart: bool,
    /// Time that a new document, operation or report may take to appear, from 1s to 30s.
    /// [default: 15s]
    #[arg(long, value_name = "D", value_parser = read_max_lag, env = "LOADGEN_MAX_LAG")]
    max_lag: Option<Duration>,
    /// Replay these steps of a failed model case instead of searching.
    #[arg(long, value_name = "STEPS", requires = "case", env = "LOADGEN_STEPS")]
    steps: Option<Steps>,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    shared: Box<SharedArgs>,
}

#[derive(Debug, clap::Subcommand)]
enum Subject {
    /// Check a portal by its responses.
    #[command(after_help = format!("{PORTAL_EXAMPLES}\n\n{EXIT_CODES}"))]
    #[command(mut_arg("portal", |option| option.required_unless_present("list")))]
    #[command(mut_arg("skip_memory_check", |option| option.hide(true)))]
    Portal(Box<PortalOptions>),
    /// Check an agent by its requests to a mock portal or Manager.
    #[command(after_help = format!("{}\n\n{EXIT_CODES}", agent::EXAMPLES))]
    Agent(Box<agent::Options>),
}

/// The prefix of the model's cases, which selects them all.
const MODEL: &str = "model";

fn read_max_lag(text: &str) -> Result<Duration, &'static str> {
    let allowed = Duration::from_secs(1)..=Duration::from_secs(30);
    Some(scenario::read_duration(text)?)
        .filter(|duration| allowed.contains(duration))
        .ok_or("it must be between 1s and 30s")
}

fn read_time_limit(text: &str) -> Result<Duration, &'static str> {
    let allowed = Duration::from_secs(1)..=Duration::from_hours(24);
    Some(scenario::read_duration(text)?)
        .filter(|duration| allowed.contains(duration))
        .ok_or("it must be between 1s and 24h")
}

fn case_ids() -> impl Iterator<Item = &'static str> {
    cases().into_iter().map(|case| case.id)
}

pub(crate) fn check(options: Options) -> Result<Exit, Usage> {
    match options.command {
        Some(Subject::Agent(options)) => agent::check(*options),
        Some(Subject::Portal(options)) => check_portal(*options),
        None if options.subject.is_none() => Err(Usage(
            "say what to check: `loadgen conformance portal` or `loadgen conformance agent`"
                .to_owned(),
        )),
        None if options.portal.target.portal.is_none() && !options.portal.output.list => Err(
            Usage("`loadgen conformance portal` needs --portal URL".to_owned()),
        ),
        None => check_portal(options.portal),
    }
}

fn check_portal(options: PortalOptions) -> Result<Exit, Usage> {
    let mut cases = cases();
    let mut ids = options.case;
    let json = options.output.json;

    if ids.iter().any(|id| id == MODEL) {
        ids.extend(
            case_ids()
                .filter(|id| id.starts_with(MODEL))
                .map(str::to_owned),
        );
    }

    let declarations = options.shared.declarations.load()?;
    if let Some(unknown) = declarations
        .cases
        .iter()
        .find(|declared| case_ids().all(|id| id != declared.name))
    {
        return Err(Usage(format!(
            "--declarations: there is no case {:?}; see --list",
            unknown.name
        )));
    }

    let Some(mut table) = Table::select(&mut cases, &ids, options.output, |case| Row {
        id: case.id,
        basis: case.basis,
        rule: case.rule,
        summary: case.summary,
    }) else {
        return Ok(Exit::Passed);
    };
    table.declarations.clone_from(&declarations);

    let listener = match create_listener() {
        Ok(listener) => listener,
        Err(error) => return Ok(not_started(vec![error], json)),
    };
    let token_command = TokenCommand::default();
    let (target, external) = options
        .target
        .into_options(*options.shared, token_command.clone());
    let clusters = external.clusters.clone();
    let open_session = move || Session::open(&target, &external);
    let was_interrupted = || {
        if let Some(note) = clusters.remainder_note() {
            print_diagnostic(&note);
        }
        Ok(interrupted("interrupted before the last case ended", json))
    };
    let Some((opened, (mut signals, runtime))) = prepare(listener, &token_command, open_session)
    else {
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
        time_limit: options.time_limit,
        may_restart: !options.no_restart,
        print_progress: |line| print_diagnostic(line),
    };
    let max_lag = options.max_lag.unwrap_or(MAX_LAG);
    session.plan(&cases, model, max_lag, options.max_rate, declarations);

    let interrupt = session.interrupt();
    let mut task = runtime.spawn_blocking(move || run_cases(session, &cases, table, json));
    let ended = runtime.block_on(async {
        loop {
            tokio::select! {
                ended = &mut task => return Some(ended),
                effect = signals.next() => match (interrupt.send_replace(true), effect) {
                    (false, _) => print_diagnostic("interrupted: reporting and cleaning up; interrupt again to exit immediately"),
                    (true, SignalEffect::Harder) => return None,
                    (true, SignalEffect::Gently) => {}
                },
            }
        }
    });
    runtime.shutdown_background();

    match ended {
        Some(Ok(exit)) => Ok(exit),
        Some(Err(panicked)) => std::panic::resume_unwind(panicked.into_panic()),
        None => was_interrupted(),
    }
}

fn run_cases(mut session: Session, cases: &[&Case], mut table: Table, json: bool) -> Exit {
    for (index, case) in cases.iter().enumerate() {
        if case.id == "replay-late" && !table.is_interrupted {
            print_diagnostic("the next case waits for up to a minute");
        }
        let outcome = session.run_with_evidence(case);
        if session.refusal().is_some() {
            break;
        }
        table.is_interrupted = *session.interrupt().borrow();
        table.record(index, outcome);
    }
    table.coverage = session.coverage();
    let refusal = session.refusal();
    for note in [session.unchecked_note(), session.clean_up()]
        .iter()
        .flatten()
    {
        print_diagnostic(note);
    }
    if let Some(refusal) = refusal {
        return not_started(vec![refusal], json);
    }
    let mut not_covered = match &table.coverage {
        Some(coverage) => coverage.unavailable.clone(),
        None => vec!["token expiry", "restarts"],
    };
    not_covered.push(NOT_COVERED);
    table.conclude(&not_covered.join(", "))
}
