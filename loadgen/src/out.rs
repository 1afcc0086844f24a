//! Takes over the `--out` of a command before anything can fail, so that CI never publishes an
//! earlier run's verdict for it.

use std::env;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use clap::CommandFactory as _;
use fleet_cli::PassedRuns;
use fleet_cli::options::OutputArgs;
use fleet_cli::reserve_out;
use fleet_cli::run::not_started;
use results::Exit;

use crate::cli::{AnyCommand, Cli, Command};
use crate::merge::replaced_input;

/// Returns the exit status if another run is using the directory.
pub(crate) fn reserve(command: &Command) -> Option<Exit> {
    let (out, json) = match command {
        Command::Run(options) => out_and_json(&options.live.output),
        Command::Capacity(options) => out_and_json(&options.live.output),
        Command::Sim(options) => out_and_json(&options.output),
        Command::Kubernetes(options) => options.output(),
        Command::Merge(options) => options.output(),
        _ => None,
    }?;
    let only_failed = match command {
        Command::Run(options) => options.suite.only_failed,
        Command::Sim(options) => options.suite.only_failed,
        _ => false,
    };
    let error = reserve_out(Some(out), passed_runs(only_failed)).err()?;
    Some(not_started(vec![error.to_string()], json))
}

fn passed_runs(only_failed: bool) -> PassedRuns {
    if only_failed {
        PassedRuns::Kept
    } else {
        PassedRuns::SetAside
    }
}

fn out_and_json(output: &OutputArgs) -> Option<(&Path, bool)> {
    Some((output.out.as_deref()?, output.json))
}

/// For a command line that was rejected.
#[expect(
    clippy::disallowed_methods,
    reason = "the parser has stopped before it read the variable"
)]
pub(crate) fn set_aside_after_usage_error() {
    let program = Cli::<AnyCommand>::command().ignore_errors(true);
    let matches = program.try_get_matches().unwrap_or_default();
    let Some((name, command)) = matches.subcommand() else {
        return;
    };
    let arguments = env::args_os().skip(1).skip_while(|it| it != name).skip(1);
    let (out, others) = split_off_out(arguments);
    let Some(out) = out.or_else(|| env::var_os("LOADGEN_OUT").map(PathBuf::from)) else {
        return;
    };
    let would_store_result = match name {
        "run" | "sim" | "capacity" => true,
        "kubernetes" => command.subcommand().is_some() && !others.contains(&"--print".into()),
        // After an unknown option, any argument may be an input.
        "merge" => replaced_input(&out, &others).is_none(),
        _ => false,
    };
    if would_store_result {
        // A directory that another run is using has that run's files.
        let _ = reserve_out(
            Some(&out),
            passed_runs(others.contains(&"--only-failed".into())),
        );
    }
}

/// Returns the first value of `--out`, and the other arguments. The parser stops at the first
/// error, which may precede `--out`.
fn split_off_out(mut arguments: impl Iterator<Item = OsString>) -> (Option<PathBuf>, Vec<PathBuf>) {
    let mut others = Vec::new();
    let mut out = None;
    while out.is_none()
        && let Some(argument) = arguments.next()
    {
        if argument == "--out" {
            out = arguments.next().map(PathBuf::from);
        } else if let Some(value) = argument.as_bytes().strip_prefix(b"--out=") {
            out = Some(OsStr::from_bytes(value).into());
        } else {
            others.push(argument.into());
        }
    }
    others.extend(arguments.map(PathBuf::from));
    (out, others)
}
