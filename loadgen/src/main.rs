//! The `loadgen` binary: arguments, wiring and output. Fleets run in the `fleet` crate, and
//! verdicts come from `verdict`.

mod agent_build;
mod capacity;
mod check;
mod cli;
mod compare;
mod conformance;
mod docs;
mod explain;
mod explore;
mod export;
mod faults;
mod help;
mod kubernetes;
mod list;
mod masked_options;
mod merge;
mod metrics;
mod observe;
mod out;
mod output_file;
mod probe;
mod repetition;
mod result_file;
mod run;
mod screen;
mod sim;
mod suite;
mod table;
mod target;
mod text;
mod tips;
mod version;
mod view;

use std::io::{self, IsTerminal as _};
use std::process::ExitCode;

use command_line::LogFormat;
use fleet::worker::Program;
use fleet_cli::{Usage, output, worker};
use results::Exit;
use tracing_subscriber::prelude::*;

use cli::{AnyCommand, Cli, Command, TerminalOptions};

/// Thousands of connections allocate and free buffers of all sizes. Compared with the system
/// allocator, mimalloc halves the memory per agent and takes less CPU time.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    #[cfg(feature = "fast-signing")]
    fleet::acceleration::accelerate_cryptography();
    let cli: Cli<AnyCommand> =
        match command_line::parse_with_tips(Exit::Preflight.code(), tips::TIPS) {
            Ok(cli) => cli,
            Err(exit) => {
                if exit == ExitCode::from(Exit::Usage.code()) {
                    out::set_aside_after_usage_error();
                }
                return exit;
            }
        };
    // Errors, and the commands that repeat a run, name the user's files.
    for argument in std::env::args_os().map(std::path::PathBuf::from) {
        if argument.exists() {
            agent_drive::secrets::add_own_path(&argument);
        }
    }
    cli.summary.apply();
    if let AnyCommand::User(command) = &cli.command
        && let Some(exit) = out::reserve(command)
    {
        return fleet_cli::exit_code(Ok(exit));
    }
    let colors = cli.terminal.has_colors();
    let result = init_logging(&cli.log, cli.log_format, colors).and_then(|()| match cli.command {
        AnyCommand::User(command) => {
            let program = run::worker_program(&cli.log, cli.log_format);
            dispatch(*command, &cli.terminal, program)
        }
        AnyCommand::Pod(options) => {
            kubernetes::pod(&options, run::worker_program(&cli.log, cli.log_format))
        }
        AnyCommand::Worker(options) => worker::work(options),
    });
    fleet_cli::exit_code(result)
}

fn dispatch(
    command: Command,
    terminal: &TerminalOptions,
    worker_program: Program,
) -> Result<Exit, Usage> {
    masked_options::reject()?;
    match command {
        Command::Run(options) => run::run(options, terminal, worker_program),
        Command::Capacity(options) => capacity::search(options, worker_program),
        Command::Kubernetes(options) => kubernetes::command(options, worker_program),
        Command::Merge(options) => merge::merge(options),
        Command::Sim(options) => sim::sim(options),
        Command::Explore(options) => explore::explore(options),
        Command::Shrink(options) => explore::shrink(&options),
        Command::Check(options) => check::check(&options),
        Command::Explain(options) => explain::explain(&options),
        Command::List(options) => Ok(list::list(&options)),
        Command::View(options) => view::view(options, terminal),
        Command::Show(options) => list::show(&options),
        Command::Report(options) => export::report(&options),
        Command::Compare(options) => compare::compare(&options),
        Command::Conformance(options) => conformance::check(options),
        Command::Probe(options) => probe::probe(options),
        Command::Reference => Ok(docs::reference()),
        Command::Schema(options) => Ok(docs::schema(&options)),
        Command::Completions(options) => Ok(docs::completions(&options)),
        Command::Man(options) => docs::man(&options),
    }
}

/// Sends logs to stderr, since stdout is reserved for results.
fn init_logging(filter: &str, format: LogFormat, colors: bool) -> Result<(), Usage> {
    let filter = command_line::log_filter(filter).map_err(|error| {
        Usage(format!(
            "invalid --log {filter:?}: {error}; use a level (info) or target=level,… (agent_drive=debug)"
        ))
    })?;
    let subscriber = tracing_subscriber::registry().with(filter);
    let lines = tracing_subscriber::fmt::layer()
        // Logging an internal error would panic if stderr is closed.
        .log_internal_errors(false)
        .with_writer(|| output::LogWriter)
        .with_ansi(colors && io::stderr().is_terminal());
    match format {
        LogFormat::Text => subscriber.with(lines).init(),
        LogFormat::Json => subscriber.with(lines.json()).init(),
    }
    Ok(())
}
