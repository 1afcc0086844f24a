//! `pbx-agent simulate`: load-tests a portal with this binary's engine on simulated nodes (CMD-5).
//! It needs no root, has no embedded portal and writes only the files that the user names.

use std::process::ExitCode;

use clap::Args;
use command_line::LogFormat;
use console::mode::Mode;
use console::options::{PaceOptions, RunOptions, WorkerOptions};
use console::run::{Frontend, run_at_tempo};
use console::{exit_code, worker};

const NAME: &str = env!("CARGO_PKG_NAME");

#[derive(Debug, Args)]
pub(crate) struct Options {
    #[command(flatten)]
    run: RunOptions,
    #[command(flatten)]
    pace: PaceOptions,
    #[command(flatten)]
    summary: console::summary::SummaryOption,
}

pub(crate) fn simulate(options: Options, log: &str, format: LogFormat) -> ExitCode {
    options.summary.apply();
    let args = ["--log", log, "--log-format", format.as_str(), "worker"];
    let frontend = Frontend {
        version: (
            NAME,
            concat!(env!("CARGO_PKG_VERSION"), "+", env!("BUILD_ID")),
        ),
        commit: option_env!("BUILD_COMMIT"),
        program: worker::program(NAME, &args),
        keeps_results: false,
        show: |_: &_, _: &_| None,
    };
    let mode = Mode::Whole {
        abort_on_failure: false,
    };
    exit_code(run_at_tempo(mode, options.run, options.pace, frontend))
}

/// Runs one shard of a simulation.
pub(crate) fn run_worker(options: WorkerOptions) -> ExitCode {
    exit_code(worker::work(options))
}
