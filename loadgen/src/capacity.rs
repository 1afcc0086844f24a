//! `loadgen capacity`: searches for the largest fleet that meets a scenario's expectations.

use std::time::Duration;

use clap::{Arg, Args};
use fleet::live::capacity::Settings;
use fleet::worker::Program;
use fleet_cli::Usage;
use fleet_cli::mode::Mode;
use fleet_cli::options::{LiveArgs, ScenarioArgs};
use fleet_cli::read::load_for_live_run;
use fleet_cli::run::{Frontend, run_loaded};
use results::Exit;
use scenario::read_duration;

use crate::observe::{ObserveArgs, ObserveCommand as _};
use crate::version::{COMMIT, VERSION};

pub(crate) const EXAMPLES: &str = "\
Examples:
  loadgen capacity large-fleet --agents 20000 --start 1000 \\
    --portal https://portal.example --tokens tokens.jsonl --i-own-this-target
  loadgen capacity my.toml --tempo 0.1      ten times as fast
  loadgen capacity my.toml --outage 1m --json | jq .capacity.agents";

pub(crate) const EXIT_CODES: &str = "\
Exit codes:
  0    a fleet size passed; it may be a lower bound
  1    no fleet size passed, or the portal stopped serving one that had
  2    usage or scenario error
  3    the generator cannot run a single agent, or lost a process
  4    a preflight check failed, or the portal never responded
  5    no data to evaluate
  6    an invariant was violated, or the portal violated the protocol
  130  interrupted; a partial report was written";

const SEARCH: &str = "Search";

/// Adapts an option of `run` to a search.
pub(crate) fn adapt_option(option: Arg) -> Arg {
    match option.get_id().as_str() {
        "agents" => option.help("The largest fleet to try [default: the scenario's size]"),
        "duration" | "ramp" => option.hide(true).env(None),
        "json" => {
            option.help("Print a JSON object with verdict, exit_code, reason, result and capacity")
        }
        _ => option,
    }
}

#[derive(Debug, Args)]
#[command(mut_args = adapt_option, confirm_observed_urls())]
pub(crate) struct Options {
    #[command(flatten)]
    pub live: Box<LiveArgs>,
    #[command(flatten)]
    search: SearchArgs,
    #[command(flatten)]
    observe: ObserveArgs,
}

#[derive(Debug, Args)]
pub(crate) struct SearchArgs {
    /// The first fleet size. It should pass; about half the limit saves the most time.
    #[arg(long, value_name = "N", default_value = "100", value_parser = clap::value_parser!(u64).range(1..), env = "LOADGEN_START", help_heading = SEARCH)]
    start: u64,
    /// Stop when a failing size is at most this much larger than a passing one.
    #[arg(long, value_name = "PERCENT", default_value = "5", value_parser = crate::compare::percent, env = "LOADGEN_PRECISION", help_heading = SEARCH)]
    precision: f64,
    /// Wait this long between a healthy fleet and its measurement [default: 2 sync intervals].
    #[arg(long, value_name = "D", value_parser = read_duration, env = "LOADGEN_SETTLE", help_heading = SEARCH)]
    settle: Option<Duration>,
    /// Measure each size for this long, and the result for twice as long
    /// [default: 3 sync intervals].
    #[arg(long, value_name = "D", value_parser = read_duration, env = "LOADGEN_MEASURE", help_heading = SEARCH)]
    measure: Option<Duration>,
    /// At each size, refuse connections for this long, and measure the agents' return.
    #[arg(long, value_name = "D", value_parser = read_duration, env = "LOADGEN_OUTAGE", help_heading = SEARCH)]
    outage: Option<Duration>,
}

impl SearchArgs {
    pub(crate) fn settings(&self, scenario: &ScenarioArgs) -> Result<Settings, Usage> {
        if scenario.duration.is_some() {
            return Err(Usage(
                "--duration: a search runs until it has a result; \
                 use --measure for the length of each step"
                    .to_owned(),
            ));
        }
        Ok(Settings {
            start: self.start,
            precision: self.precision / 100.0,
            settle: self.settle,
            measure: self.measure,
            outage: self.outage,
        })
    }
}

pub(crate) fn search(options: Options, program: Program) -> Result<Exit, Usage> {
    let settings = options.search.settings(&options.live.scenario)?;
    let observer = options.observe.observer(&options.live.target)?;
    let mut scenario = load_for_live_run(&options.live)?.scenario;
    scenario.spec.is_observed = observer.is_active();
    let frontend = Frontend {
        version: VERSION,
        commit: COMMIT,
        program,
        keeps_results: true,
        show: |run: &fleet::live::run::Run, _: &_| {
            observer.start(run, fleet_cli::output::print_diagnostic);
            None
        },
    };
    let preparer = Box::new(fleet::live::run::prepare_run);
    let mode = Mode::Capacity(settings);
    let save_more = |_: &_, _: &_| Vec::new();
    run_loaded(scenario, preparer, mode, *options.live, frontend, save_more)
}
