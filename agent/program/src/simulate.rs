//! `pbx-agent simulate`: agents that load a portal, each this program's engine over a simulated node (CMD-5). It needs no root,
//! has no portal of its own, and writes to no file that is not named.

use std::process::ExitCode;

use command_line::LogFormat;
use console::options::{RunOptions, WorkerOptions};
use console::run::{Frontend, run};
use console::{exit_code, worker};

const NAME: &str = env!("CARGO_PKG_NAME");

pub(crate) fn simulate(options: RunOptions, log: &str, format: LogFormat) -> ExitCode {
    let words = ["--log", log, "--log-format", format.as_str(), "worker"];
    let face = Frontend {
        version: (NAME, env!("CARGO_PKG_VERSION")),
        commit: None,
        program: worker::program(NAME, &words),
        keeps_results: false,
        show: |_: &_, _: &_| None,
    };
    exit_code(run(options, face))
}

/// Is a part of a simulation.
pub(crate) fn work(options: WorkerOptions) -> ExitCode {
    exit_code(worker::work(options))
}
