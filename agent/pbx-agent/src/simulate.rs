//! `pbx-agent simulate`: load-tests a portal with this binary's engine on simulated nodes (CMD-5).
//! It needs no root, has no embedded portal and writes only the files that the user names.

use std::process::ExitCode;

use clap::{ArgGroup, Args, Command, Id};
use command_line::LogFormat;
use fleet_cli::mode::Mode;
use fleet_cli::options::{
    ConnectionArgs, ControlArgs, DeclarationsArgs, DialectArgs, LiveArgs, WorkerOptions,
};
use fleet_cli::run::{Frontend, load_and_run, not_started};
use fleet_cli::{exit_code, worker};

const NAME: &str = env!("CARGO_PKG_NAME");

#[derive(Debug, Args)]
#[command(arrange_headings())]
pub(crate) struct Options {
    #[command(flatten)]
    live: LiveArgs,
    #[command(flatten)]
    summary: fleet_cli::summary::SummaryOption,
}

trait ArrangeHeadings {
    /// Replaces `loadgen`'s headings by one, for the options that describe access to the portal.
    fn arrange_headings(self) -> Self;
}

impl ArrangeHeadings for Command {
    fn arrange_headings(self) -> Self {
        // clap makes a group of the fields of each struct.
        let structs = [
            ControlArgs::group_id(),
            ConnectionArgs::group_id(),
            DialectArgs::group_id(),
            DeclarationsArgs::group_id(),
        ];
        let external: Vec<Id> = self
            .get_groups()
            .filter(|group| structs.iter().flatten().any(|id| id == group.get_id()))
            .flat_map(ArgGroup::get_args)
            .cloned()
            .collect();
        self.mut_args(|option| {
            let is_external = external.contains(option.get_id());
            option.help_heading(is_external.then_some("External target"))
        })
    }
}

pub(crate) fn simulate(options: Options, log: &str, format: LogFormat) -> ExitCode {
    options.summary.apply();
    let output = &options.live.output;
    if let Err(error) =
        fleet_cli::reserve_out(output.out.as_deref(), fleet_cli::PassedRuns::SetAside)
    {
        return exit_code(Ok(not_started(vec![error.to_string()], output.json)));
    }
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
    exit_code(load_and_run(mode, options.live, frontend))
}

/// Runs one shard of a simulation.
pub(crate) fn run_worker(options: WorkerOptions) -> ExitCode {
    exit_code(worker::work(options))
}
