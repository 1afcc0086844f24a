//! `loadgen capacity`: searches for the largest fleet that meets a scenario's expectations.

use std::time::Duration;

use clap::Args;
use console::Usage;
use console::mode::Mode;
use console::options::RunOptions;
use console::run::{Frontend, run_as};
use fleet::capacity::Settings;
use fleet::worker::Program;
use record::Exit;
use scenario::read_duration;

use crate::run::{COMMIT, VERSION};

pub(crate) const EXAMPLES: &str = "\
Examples:
  loadgen capacity large-fleet --agents 20000 --start 1000 \\
    --portal https://portal.example --tokens tokens.jsonl --i-own-this-target
  loadgen capacity my.toml --outage 1m --json | jq .capacity.agents

Exit codes:
  0    a fleet size was confirmed; it may be a lower bound
  1    no fleet size was confirmed, not even a single agent
  2    usage or scenario error
  3    the generator cannot run a single agent, or lost a process
  4    a preflight check failed, or the portal never responded
  5    no data to evaluate
  6    an invariant was violated, or the portal violated the protocol
  130  interrupted; a partial report was written";

const SEARCH: &str = "Search";

#[derive(Debug, Args)]
#[command(
    mut_arg("agents", |it| it.help("The largest fleet to try [default: the scenario's size]")),
    mut_arg("duration", |it| it.hide(true).env(None)),
    mut_arg("json", |it| it.help("Print a JSON object with verdict, exit_code, reason, result and capacity"))
)]
pub(crate) struct Options {
    #[command(flatten)]
    run: RunOptions,
    /// The first fleet size. A good guess saves time.
    #[arg(long, value_name = "N", default_value = "100", value_parser = clap::value_parser!(u64).range(1..), env = "LOADGEN_START", help_heading = SEARCH)]
    start: u64,
    /// Stop when a failing size is at most this much larger than a passing one.
    #[arg(long, value_name = "PERCENT", default_value = "5", value_parser = crate::compare::percent, env = "LOADGEN_PRECISION", help_heading = SEARCH)]
    precision: f64,
    /// Wait this long between a healthy fleet and its measurement [default: 2 sync intervals].
    #[arg(long, value_name = "D", value_parser = read_duration, env = "LOADGEN_SETTLE", help_heading = SEARCH)]
    settle: Option<Duration>,
    /// Measure each size for this long, and the result for twice as long [default: 3 sync intervals].
    #[arg(long, value_name = "D", value_parser = read_duration, env = "LOADGEN_MEASURE", help_heading = SEARCH)]
    measure: Option<Duration>,
    /// At each size, refuse connections for this long, and measure the agents' return.
    #[arg(long, value_name = "D", value_parser = read_duration, env = "LOADGEN_OUTAGE", help_heading = SEARCH)]
    outage: Option<Duration>,
}

pub(crate) fn search(options: Options, program: Program) -> Result<Exit, Usage> {
    if options.run.scenario.duration.is_some() {
        return Err(Usage("--duration: a search runs until it has a result; use --measure for the length of each step".to_owned()));
    }
    let settings = Settings {
        start: options.start,
        precision: options.precision / 100.0,
        settle: options.settle,
        measure: options.measure,
        outage: options.outage,
    };
    let frontend = Frontend {
        version: VERSION,
        commit: COMMIT,
        program,
        keeps_results: true,
        show: |_: &fleet::run::Run, _: &_| None,
    };
    run_as(Mode::Capacity(settings), options.run, frontend)
}
