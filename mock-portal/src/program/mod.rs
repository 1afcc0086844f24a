//! Command dispatch, output and exit codes of `mock-portal`.
//!
//! Exit codes: 0 for success, 1 for failure and 2 for wrong usage (invalid arguments, or an invalid
//! file that they name). An error is one line on stderr with the cause and a hint. Stdout carries
//! only results.

mod cli;
mod client;
mod docs;
mod fault;
mod journal;
mod keys;
mod node;
mod openapi;
mod resources;
mod serve;
mod tips;
mod token;

use std::io::{IsTerminal as _, Read as _, Write as _};
use std::process::ExitCode;

use command_line::{LogFormat, StdoutError};
use mock_portal::strictness;
use portal_core::manager::ManagerSettings;
use protocol::dialect::Dialect;
use scenario::fault::profile;
use tracing_subscriber::prelude::*;

use cli::{Cli, Command};

/// The error of a command.
enum Failure {
    /// Invalid arguments, or an invalid file that they name. Exit code 2.
    Usage(anyhow::Error),
    /// Any other error. Exit code 1.
    Failed(anyhow::Error),
}

/// The exit code of [`Failure::Failed`].
const EXIT_FAILED: u8 = 1;
/// The exit code of [`Failure::Usage`].
const EXIT_USAGE: u8 = 2;

impl From<anyhow::Error> for Failure {
    fn from(error: anyhow::Error) -> Self {
        Self::Failed(error)
    }
}

pub(crate) fn main() -> ExitCode {
    let cli = match command_line::parse_with_tips(EXIT_FAILED, tips::TIPS) {
        Ok(cli) => cli,
        Err(exit) => return exit,
    };
    match run(cli) {
        Ok(()) => ExitCode::SUCCESS,
        Err(Failure::Usage(error)) => report_error(&error, EXIT_USAGE),
        Err(Failure::Failed(error)) => report_error(&error, EXIT_FAILED),
    }
}

fn run(cli: Cli) -> Result<(), Failure> {
    init_logging(&cli.log, cli.log_format)?;
    match cli.command {
        Command::Serve(options) => serve::run(options),
        Command::Proxy(options) => serve::proxy(options),
        Command::Node(options) => node::run(options),
        Command::Keys(command) => keys::run(command),
        Command::Token(options) => token::run(options),
        Command::Document(command) => resources::document(command),
        Command::Operation(command) => resources::operation(command),
        Command::Release(command) => resources::release(command),
        Command::Fault(command) => fault::run(command),
        Command::Profiles => {
            let describe_behaviour = |profile| {
                [
                    strictness::describe(profile),
                    ManagerSettings::of(profile).describe(),
                ]
                .concat()
            };
            Ok(print_bytes(
                profile::describe_all(describe_behaviour).as_bytes(),
            )?)
        }
        Command::Journal(options) => journal::run(options),
        Command::Openapi(options) => openapi::run(&options),
        Command::Completions(options) => docs::completions(&options),
        Command::Man(options) => docs::man(&options),
    }
}

fn report_error(error: &anyhow::Error, code: u8) -> ExitCode {
    let text = protocol::text::printable(&format!("{error:#}").replace('\n', " "));
    // If stderr is closed, the error cannot be reported anywhere.
    let _ = writeln!(std::io::stderr(), "mock-portal: {text}");
    ExitCode::from(code)
}

/// Sends logs to stderr, since stdout is reserved for results.
fn init_logging(filter: &str, format: LogFormat) -> Result<(), Failure> {
    let filter = command_line::log_filter(filter).map_err(|error| {
        Failure::Usage(anyhow::anyhow!(
            "invalid --log {filter:?}: {error}; use a level (info) or target=level,… (mock_portal=debug)"
        ))
    })?;
    let subscriber = tracing_subscriber::registry().with(filter);
    let lines = tracing_subscriber::fmt::layer()
        // Logging an internal error would panic if stderr is closed.
        .log_internal_errors(false)
        .with_ansi(std::io::stderr().is_terminal())
        .with_writer(std::io::stderr);
    match format {
        LogFormat::Text => subscriber.with(lines).init(),
        LogFormat::Json => subscriber.with(lines.json()).init(),
    }
    Ok(())
}

/// Reads the file that `--dialect` names. Without one, returns the default dialect.
fn read_dialect(path: Option<&std::path::Path>) -> Result<Dialect, Failure> {
    let dialect = path.map(agent_drive::client::read_dialect).transpose();
    Ok(dialect.map_err(usage)?.unwrap_or_default())
}

fn usage(message: String) -> Failure {
    Failure::Usage(anyhow::Error::msg(message))
}

/// Prints one JSON line and flushes it, because scripts read it from a pipe.
fn print_json(value: &impl serde::Serialize) -> anyhow::Result<()> {
    let mut line = serde_json::to_vec(value)?;
    line.push(b'\n');
    print_bytes(&line)
}

/// Writes to stdout.
fn print_bytes(bytes: &[u8]) -> anyhow::Result<()> {
    command_line::print(bytes).map_err(|error| anyhow::anyhow!("{}", StdoutError(&error)))
}

/// The size limit for input files.
const FILE_BYTES_MAX: usize = 1 << 20;

/// Reads a file. `option` names the command-line option in error messages.
fn read_file(option: &str, path: &std::path::Path) -> Result<Vec<u8>, Failure> {
    let mut bytes = Vec::new();
    let result = std::fs::File::open(path).and_then(|file| {
        let limit = FILE_BYTES_MAX as u64 + 1;
        file.take(limit).read_to_end(&mut bytes)
    });
    let reason = match result {
        Ok(_) if bytes.len() <= FILE_BYTES_MAX => return Ok(bytes),
        Ok(_) => format!("it is larger than {} KiB", FILE_BYTES_MAX / 1024),
        Err(error) => format!("cannot read the file: {error}"),
    };
    Err(usage(format!("{option} {}: {reason}", path.display())))
}
