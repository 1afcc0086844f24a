//! The `loadgen` binary: arguments, wiring and output. Fleets run in the `fleet` crate, and verdicts come from `scenario` and
//! `record`.

mod capacity;
mod check;
mod cli;
mod compare;
mod conformance;
mod described;
mod explain;
mod export;
mod kubernetes;
mod list;
mod merge;
mod metrics;
mod probe;
mod run;
mod screen;
mod sim;
mod target;
mod view;

use std::io::{self, IsTerminal as _};
use std::process::ExitCode;

use command_line::LogFormat;
use console::{Usage, output, worker};
use fleet::worker::Program;
use record::Exit;

use cli::{Called, Cli, Command, TerminalOptions};

/// Thousands of connections make and free buffers of all sizes: half the memory an agent of the system's allocator, and
/// less time in it.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let cli: Cli<Called> = match command_line::parse(Exit::Preflight.code()) {
        Ok(cli) => cli,
        Err(exit) => return exit,
    };
    let colors = cli.terminal.has_colors();
    let done = log(&cli.log, cli.log_format, colors).and_then(|()| match cli.command {
        Called::ByPeople(command) => {
            let program = run::part(&cli.log, cli.log_format);
            done(*command, &cli.terminal, program)
        }
        Called::Pod(options) => kubernetes::pod(&options, run::part(&cli.log, cli.log_format)),
        Called::Worker(options) => worker::work(options),
    });
    console::exit_code(done)
}

fn done(command: Command, terminal: &TerminalOptions, part: Program) -> Result<Exit, Usage> {
    match command {
        Command::Run(options) => run::run(options, terminal, part),
        Command::Capacity(options) => capacity::search(options, part),
        Command::Kubernetes(options) => kubernetes::command(options, part),
        Command::Merge(options) => merge::merge(options),
        Command::Sim(options) => sim::sim(options),
        Command::Check(options) => check::check(options),
        Command::Explain(options) => explain::explain(&options),
        Command::List(options) => Ok(list::list(&options)),
        Command::View(options) => view::view(options, terminal),
        Command::Show(options) => list::show(&options),
        Command::Report(options) => export::report(&options),
        Command::Compare(options) => compare::compare(&options),
        Command::Conformance(options) => conformance::check(options),
        Command::Probe(options) => probe::probe(options),
        Command::Reference => Ok(described::reference()),
        Command::Schema(options) => Ok(described::schema(&options)),
        Command::Completions(options) => Ok(described::completions(&options)),
        Command::Man(options) => described::man(&options),
    }
}

/// Logs go to stderr; stdout is for answers.
fn log(filter: &str, format: LogFormat, colors: bool) -> Result<(), Usage> {
    let filter = command_line::log_filter(filter).map_err(|error| {
        Usage(format!(
            "invalid --log {filter:?}: {error}; use a level (info) or target=level,… (agent_drive=debug)"
        ))
    })?;
    let subscriber = tracing_subscriber::fmt()
        // It would panic where nobody can be told.
        .log_internal_errors(false)
        .with_env_filter(filter)
        .with_writer(|| output::LogWriter)
        .with_ansi(colors && io::stderr().is_terminal());
    match format {
        LogFormat::Text => subscriber.init(),
        LogFormat::Json => subscriber.json().init(),
    }
    Ok(())
}
