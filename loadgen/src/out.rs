//! Takes over the `--out` of a command before anything can fail, so that CI never publishes an
//! earlier run's verdict for it.

use std::env;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt as _;
use std::path::PathBuf;

use clap::CommandFactory as _;
use fleet_cli::reserve_out;
use fleet_cli::run::not_started;
use results::Exit;

use crate::cli::{AnyCommand, Cli, Command};

/// The commands whose `--out` is never one of their inputs.
const RUN_COMMANDS: [&str; 3] = ["run", "sim", "capacity"];

/// Returns the exit status if another run is using the directory.
pub(crate) fn reserve(command: &Command) -> Option<Exit> {
    let output = match command {
        Command::Run(options) => &options.live.output,
        Command::Capacity(options) => &options.live.output,
        Command::Sim(options) => &options.output,
        Command::Kubernetes(options) => options.output_of_run()?,
        _ => return None,
    };
    let error = reserve_out(output.out.as_deref()).err()?;
    Some(not_started(vec![error.to_string()], output.json))
}

/// For a command line that was rejected.
#[expect(
    clippy::disallowed_methods,
    reason = "the parser has stopped before it read the variable"
)]
pub(crate) fn set_aside_after_usage_error() {
    let program = Cli::<AnyCommand>::command().ignore_errors(true);
    let matches = program.try_get_matches().unwrap_or_default();
    if matches
        .subcommand_name()
        .is_some_and(|name| RUN_COMMANDS.contains(&name))
    {
        let out =
            out_argument(env::args_os()).or_else(|| env::var_os("LOADGEN_OUT").map(PathBuf::from));
        // A directory that another run is using has that run's files.
        let _ = reserve_out(out.as_deref());
    }
}

/// The parser stops at the first error, which may precede `--out`.
fn out_argument(mut arguments: impl Iterator<Item = OsString>) -> Option<PathBuf> {
    while let Some(argument) = arguments.next() {
        if argument == "--out" {
            return arguments.next().map(PathBuf::from);
        }
        if let Some(value) = argument.as_bytes().strip_prefix(b"--out=") {
            return Some(OsStr::from_bytes(value).into());
        }
    }
    None
}
