//! The command-line interface. Options can also be set through environment variables.

use std::path::PathBuf;
use std::str::FromStr;

use clap::{Arg, Args, Parser, Subcommand, ValueEnum};
use clap_complete::Shell;
use command_line::LogFormat;
use fleet::virtual_time::DIFFERENCES_FROM_LIVE;
use fleet_cli::options::heading::{self, EndHeading as _};
use fleet_cli::options::{
    ClientArgs, EXIT_CODES, LOG, LiveArgs, OutputArgs, PaceArgs, ScenarioArgs, WorkerOptions,
    yes_or_no,
};
use fleet_cli::read::{LoadError, ScenarioLoader};
use scenario::Scenario;

use crate::help::ArrangeHelp as _;
use crate::observe::{ObserveArgs, ObserveCommand as _};
use crate::suite::{MoreScenarios, SuiteArgs};

/// Load-test a portal with a fleet of real agent engines and get a verdict.
#[derive(Debug, Parser)]
#[command(name = "loadgen", version = env!("BUILD_VERSION"), after_help = format!("{EXAMPLES}\n\n{EXIT_CODES}"), arrange_help())]
#[command(next_help_heading = "Log and terminal")]
pub(crate) struct Cli<C: Subcommand> {
    #[command(subcommand)]
    pub command: C,
    /// Log filter: a level, or target=level,… Use agent_drive=info to log every agent event.
    #[arg(
        long,
        global = true,
        value_name = "FILTER",
        default_value = LOG,
        env = "LOADGEN_LOG"
    )]
    pub log: String,
    /// Log format.
    #[arg(
        long,
        global = true,
        value_enum,
        default_value_t,
        env = "LOADGEN_LOG_FORMAT"
    )]
    pub log_format: LogFormat,
    #[command(flatten)]
    pub terminal: TerminalOptions,
    #[command(flatten)]
    pub summary: fleet_cli::summary::SummaryOption,
}

/// Terminal capabilities.
#[derive(Debug, Args)]
pub(crate) struct TerminalOptions {
    /// Disable colours. Any non-empty value of the variable does the same.
    #[arg(
        long,
        global = true,
        value_name = "WORD",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "1",
        env = "NO_COLOR"
    )]
    pub no_color: Option<String>,
    /// Terminal type. If it is dumb or unset, colours and the dashboard are disabled.
    #[arg(long, global = true, value_name = "KIND", env = "TERM")]
    pub term: Option<String>,
}

impl TerminalOptions {
    /// Returns whether the terminal supports only plain lines of text.
    pub(crate) fn is_dumb(&self) -> bool {
        let kind = self.term.as_deref();
        kind.is_none_or(|kind| kind.is_empty() || kind == "dumb")
    }

    /// Returns whether colours are both supported and enabled.
    pub(crate) fn has_colors(&self) -> bool {
        !self.is_dumb() && self.no_color.as_deref().is_none_or(str::is_empty)
    }
}

// Keep these lines within 80 columns, because automatic wrapping would split the examples badly.
const EXAMPLES: &str = "\
Examples:
  loadgen run steady                        1,000 agents against a mock portal
  loadgen run steady --agents 100 --seed 7  100 agents with another seed
  loadgen run my.toml --portal https://portal.example --tokens tokens.jsonl \\
    --i-own-this-target                     test your own portal
  loadgen capacity large-fleet              find the largest fleet that passes
  loadgen sim steady                        run in virtual time
  loadgen explore steady                    search random faults for a failure
  loadgen list                              list the shipped scenarios
  loadgen explain steady                    preview a scenario
  loadgen show steady > my.toml             start a scenario of your own
  loadgen check my.toml                     validate it
  loadgen view out/result.json              replay a finished run";

const RUN_EXAMPLES: &str = "\
Examples:
  loadgen run steady --agents 100 --out out
  loadgen run steady --fault 503,at=40s,lasts=10s
  loadgen run my.toml --duration 10m --screen off
  loadgen run my.toml --json | jq -r .result
  loadgen run tests/ --out out
  loadgen run smoke --each agents=100,200,400
  loadgen run my.toml --portal http://127.0.0.1:8080 --tokens tokens.jsonl \\
    --observe http://127.0.0.1:8080/metrics
  loadgen run my.toml --portal https://portal.example --tokens tokens.jsonl \\
    --i-own-this-target";

const SIM_EXAMPLES: &str = "\
Examples:
  loadgen sim steady --agents 100
  loadgen sim tests/ --out out               a run for each tests/*.toml
  loadgen sim steady --each agents=10,100    a run for each value
  loadgen sim two-servers --seeds 1..1000    a run for each of these seeds
  loadgen sim storm-426 --agents 30 --history bad-1
  loadgen sim steady --seed 17 --agents 10 --trace trace.jsonl
  loadgen sim steady --seeds 1..50 --json | jq -c 'select(.exit_code != 0)'

A seed always gives the same run; compare the digest in the notes on stderr.";

const SIM_EXIT_CODES: &str = "\
Exit codes:
  0    all expectations passed
  1    an expectation failed
  2    usage or scenario error
  4    the run could not start, or its output cannot be written
  5    no data to evaluate, or part of the scenario was skipped
  6    an invariant was violated
  130  interrupted
With several seeds or runs, the worst one is returned.";

const CHECK_EXAMPLES: &str = "\
Examples:
  loadgen check my.toml
  loadgen check tests/
  loadgen check my.toml --agents 100000 --json";

const EXPLAIN_EXAMPLES: &str = "\
Examples:
  loadgen explain steady
  loadgen explain my.toml --agents 10000 --duration 1h
  loadgen explain steady --json | jq .forecast.syncs_per_second";

const LIST_EXAMPLES: &str = "\
Examples:
  loadgen list
  loadgen list --json | jq -r '.[].name'";

const SHOW_EXAMPLES: &str = "\
Examples:
  loadgen show steady > my.toml
  loadgen show portal-outage | less";

const REFERENCE_EXAMPLES: &str = "\
Examples:
  loadgen reference | less
  loadgen reference | grep -A 12 expect.peak";

const SCHEMA_EXAMPLES: &str = "\
Examples:
  loadgen schema scenario > scenario.json   then `#:schema ./scenario.json` as
                                            the first line of a scenario
  loadgen schema result";

const COMPLETIONS_EXAMPLES: &str = "\
Examples:
  loadgen completions bash > ~/.local/share/bash-completion/completions/loadgen
  loadgen completions zsh > ~/.zfunc/_loadgen
  loadgen completions fish > ~/.config/fish/completions/loadgen.fish";

const MAN_EXAMPLES: &str = "\
Examples:
  loadgen man | man -l -
  loadgen man ~/.local/share/man/man1";

const VIEW_EXAMPLES: &str = "\
Examples:
  loadgen view out/result.json     open the dashboard; Space replays the run
  loadgen view out --screen off    print the summary
  loadgen view runs/*              print a table of several runs
  ssh lab cat out/result.json | loadgen view /dev/stdin

The input must be a regular file or an open pipe, such as /dev/stdin or <(…).

Exit codes:
  0    the file was read, regardless of its verdict
  2    the file is unreadable or inconsistent
  130  interrupted";

/// When to show the terminal dashboard.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum ScreenChoice {
    /// If stdout and stderr are terminals.
    #[default]
    Auto,
    /// If stderr is a terminal.
    On,
    /// Never; print plain lines.
    Off,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run a scenario and print its verdict.
    #[command(after_help = format!("{RUN_EXAMPLES}\n\n{EXIT_CODES}"))]
    Run(LiveRunOptions),
    /// Find the largest fleet that meets a scenario's expectations.
    #[command(after_help = format!("{}\n\n{}", crate::capacity::EXAMPLES, crate::capacity::EXIT_CODES))]
    Capacity(crate::capacity::Options),
    /// Run a scenario from the pods of a Kubernetes cluster.
    #[command(after_help = crate::kubernetes::EXAMPLES)]
    Kubernetes(crate::kubernetes::Options),
    /// Merge the results of shards into one verdict and one report.
    #[command(after_help = format!("{}\n\n{EXIT_CODES}", crate::merge::EXAMPLES))]
    Merge(crate::merge::Options),
    /// Run a scenario in virtual time: fast, and repeatable by seed.
    #[command(after_help = format!("{SIM_EXAMPLES}\n\nUnlike in a live run, {DIFFERENCES_FROM_LIVE}.\n\n{SIM_EXIT_CODES}"))]
    Sim(SimOptions),
    /// Search random faults and operations for a failure.
    #[command(after_help = crate::explore::EXPLORE_EXAMPLES)]
    Explore(crate::explore::ExploreOptions),
    /// Reduce a failing scenario to the fewest agents and steps.
    #[command(after_help = crate::explore::SHRINK_EXAMPLES)]
    Shrink(crate::explore::ShrinkOptions),
    /// Validate a scenario and list all errors.
    #[command(after_help = CHECK_EXAMPLES)]
    Check(CheckCommand),
    /// Show a scenario's load and resource needs without running it.
    #[command(after_help = EXPLAIN_EXAMPLES)]
    Explain(ExplainOptions),
    /// List the shipped scenarios.
    #[command(after_help = LIST_EXAMPLES)]
    List(ListOptions),
    /// Print a shipped scenario's file.
    #[command(after_help = SHOW_EXAMPLES)]
    Show(ShowOptions),
    /// Print the scenario reference as Markdown.
    #[command(after_help = REFERENCE_EXAMPLES)]
    Reference,
    /// Replay a finished run in the terminal, or print its summary.
    #[command(after_help = VIEW_EXAMPLES)]
    View(ViewOptions),
    /// Print results as HTML, JUnit XML, Markdown or CSV.
    #[command(after_help = crate::export::EXAMPLES)]
    Report(crate::export::Options),
    /// Compare a result with baselines, and optionally fail on a regression.
    #[command(after_help = crate::compare::EXAMPLES)]
    Compare(crate::compare::Options),
    /// Check that a portal or an agent follows the protocol.
    #[command(after_help = format!("{}\n\n{}", crate::conformance::EXAMPLES, crate::conformance::EXIT_CODES))]
    Conformance(crate::conformance::Options),
    /// Show an agent's exchanges with a portal, and propose a dialect.
    #[command(after_help = crate::probe::EXAMPLES)]
    Probe(crate::probe::Options),
    /// Print the JSON Schema of scenarios, results or dialect files.
    #[command(after_help = SCHEMA_EXAMPLES)]
    Schema(SchemaOptions),
    /// Print a shell completion script.
    #[command(after_help = COMPLETIONS_EXAMPLES)]
    Completions(CompletionsOptions),
    /// Print the manual page, or write one for each command.
    #[command(after_help = MAN_EXAMPLES)]
    Man(ManOptions),
}

/// The user-facing commands and the internal ones that a run starts.
#[derive(Debug, Subcommand)]
pub(crate) enum AnyCommand {
    #[command(flatten)]
    User(Box<Command>),
    /// Internal: run one shard, controlled through stdin and stdout.
    #[command(hide = true)]
    Worker(WorkerOptions),
    /// Internal: run one shard of `loadgen kubernetes run` in its pod.
    #[command(hide = true)]
    Pod(crate::kubernetes::PodOptions),
}

#[derive(Debug, Args)]
pub(crate) struct ViewOptions {
    /// A result.json, or the directory that contains it. Several results, or a suite's directory,
    /// give a table with one row for each run.
    #[arg(value_name = "FILE|DIR", required = true)]
    pub results: Vec<PathBuf>,
    #[command(flatten)]
    pub screen: ScreenOptions,
}

#[derive(Debug, Args)]
#[command(
    mut_arg("command", |option| option.conflicts_with_all(["target", "shard", "shards"])),
    mut_arg("builds", |option| option.conflicts_with_all(["target", "shard", "shards"])),
    mut_group("BuildArgs", |group| group.requires("process")),
    confirm_observed_urls()
)]
pub(crate) struct LiveRunOptions {
    #[command(flatten)]
    pub live: Box<LiveArgs>,
    #[command(flatten)]
    pub suite: SuiteArgs,
    #[command(flatten)]
    pub faults: FaultOptions,
    /// Number of a suite's runs that go side by side, each with its own mock portal.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=256), help_heading = heading::SCENARIO)]
    pub jobs: u16,
    /// Stop as soon as the run can no longer pass.
    #[arg(long, env = "LOADGEN_ABORT_ON_FAILURE", value_parser = yes_or_no(), help_heading = heading::SCENARIO)]
    pub abort_on_failure: bool,
    /// Run only this part of the fleet, such as 0/4, for `loadgen merge`. Ends with exit code 5.
    #[arg(
        long,
        value_name = "INDEX/COUNT",
        requires = "start_at",
        conflicts_with = "abort_on_failure",
        env = "LOADGEN_SHARD",
        help_heading = heading::PROCESSES
    )]
    pub shard: Option<results::ShardId>,
    /// Start time of all shards, such as 2027-01-15T10:00:00Z.
    #[arg(
        long,
        value_name = "TIME",
        requires = "shard",
        env = "LOADGEN_START_AT",
        help_heading = heading::PROCESSES
    )]
    pub start_at: Option<protocol::time::Timestamp>,
    /// Serve Prometheus metrics at this address during the run, such as 127.0.0.1:9464.
    #[arg(long, value_name = "IP:PORT", env = "LOADGEN_METRICS", help_heading = heading::OUTPUT)]
    pub metrics: Option<std::net::SocketAddr>,
    #[command(flatten)]
    pub observe: Box<ObserveArgs>,
    #[command(flatten)]
    pub screen: ScreenOptions,
    #[command(flatten)]
    pub build: Box<crate::agent_build::BuildArgs>,
    /// The populations that run --command, separated by commas [default: all].
    #[arg(long, value_name = "NAME", value_delimiter = ',', requires = "process", help_heading = crate::agent_build::HEADING)]
    pub population: Vec<String>,
    /// For tests: make the dashboard panic at this second of the run, to check that the terminal is
    /// restored.
    #[cfg(debug_assertions)]
    #[arg(long, value_name = "SECOND", hide = true)]
    pub screen_breaks_at: Option<u64>,
}

#[derive(Debug, Clone, Args)]
#[command(
    mut_args = describe_sim_out,
    mut_arg("json", |option| option.help("Print one JSON line per seed, or an array for a suite")),
    mut_arg("requests", |option| option.hide(true).env(None)),
    reject_observe("a run in virtual time has no real target to observe; use `loadgen run`")
)]
pub(crate) struct SimOptions {
    #[command(flatten)]
    pub scenario: ScenarioArgs,
    #[command(flatten)]
    pub suite: SuiteArgs,
    #[command(flatten)]
    pub pace: PaceArgs,
    #[command(flatten)]
    pub client: ClientArgs,
    #[command(flatten)]
    pub faults: FaultOptions,
    /// Run once for each seed in this inclusive range, and print a command that repeats each
    /// failure. In a suite, every run gets every seed.
    #[arg(long, value_name = "A..B", conflicts_with = "trace")]
    pub seeds: Option<Seeds>,
    /// How messages travel between agents and portal. More realistic modes are slower.
    #[arg(
        long,
        value_name = "WIRE",
        value_enum,
        default_value_t,
        env = "LOADGEN_WIRE"
    )]
    pub wire: WireChoice,
    /// Write every event to FILE as JSON Lines with at_ms, agent, event and the event's fields.
    #[arg(long, value_name = "FILE", env = "LOADGEN_TRACE", help_heading = heading::OUTPUT)]
    pub trace: Option<PathBuf>,
    /// Print the whole history of one agent, such as nodes-7, before the summary.
    #[arg(long, value_name = "AGENT", conflicts_with_all = ["seeds", "trace", "json"], help_heading = heading::OUTPUT)]
    pub history: Option<String>,
    #[command(flatten)]
    pub output: OutputArgs,
    /// Enable a deliberate defect in the agent or portal (protocol/src/mutant.rs).
    #[cfg(any(debug_assertions, mutants))]
    #[arg(long, hide = true, value_name = "NAME", value_parser = mutant_names())]
    pub mutant: Option<String>,
}

fn describe_sim_out(option: Arg) -> Arg {
    if option.get_id() != "out" {
        return option;
    }
    option.help(
        "Directory for the results; with --seeds, of the first failing seed \
         [default: a new one under loadgen-results]",
    )
}

/// An inclusive range of seeds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Seeds {
    pub first: u64,
    pub last: u64,
}

/// Each seed must be valid for `--seed`, which the command that repeats a failure uses.
pub(crate) const SEED_MAX: u64 = i64::MAX as u64;

#[derive(Debug, thiserror::Error)]
pub(crate) enum SeedsError {
    #[error("expected two integers, such as 1..1000")]
    Syntax,
    #[error("a seed is at most {SEED_MAX}")]
    TooLarge,
    #[error("the range is reversed; use {last}..{first}")]
    Reversed { first: u64, last: u64 },
}

impl FromStr for Seeds {
    type Err = SeedsError;

    fn from_str(text: &str) -> Result<Self, SeedsError> {
        let (first, last) = text.split_once("..").ok_or(SeedsError::Syntax)?;
        let first: u64 = first.parse().map_err(|_| SeedsError::Syntax)?;
        let last: u64 = last.parse().map_err(|_| SeedsError::Syntax)?;
        if first.max(last) > SEED_MAX {
            return Err(SeedsError::TooLarge);
        }
        if first > last {
            return Err(SeedsError::Reversed { first, last });
        }
        Ok(Self { first, last })
    }
}

/// How realistically messages are encoded.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum WireChoice {
    /// Pass messages in memory, without serializing or signing them.
    #[default]
    Typed,
    /// Serialize messages as JSON.
    Json,
    /// Serialize as HTTP, and sign and verify every request.
    Signed,
}

/// Options of the terminal dashboard.
#[derive(Debug, Args)]
#[command(next_help_heading = heading::OUTPUT, end_heading())]
pub(crate) struct ScreenOptions {
    /// When to show the terminal dashboard.
    #[arg(
        long,
        value_name = "WHEN",
        value_enum,
        default_value_t,
        env = "LOADGEN_SCREEN"
    )]
    pub screen: ScreenChoice,
    /// Use only ASCII characters in the dashboard.
    #[arg(long, env = "LOADGEN_ASCII", value_parser = yes_or_no())]
    pub ascii: bool,
}

/// Options of `loadgen check` and `loadgen explain`.
#[derive(Debug, Clone, Args)]
pub(crate) struct CheckOptions {
    #[command(flatten)]
    pub scenario: ScenarioArgs,
    #[command(flatten)]
    pub pace: PaceArgs,
    #[command(flatten)]
    pub client: ClientArgs,
    /// Print JSON, including errors.
    #[arg(long, env = "LOADGEN_JSON", value_parser = yes_or_no(), help_heading = heading::OUTPUT)]
    pub json: bool,
}

impl CheckOptions {
    pub(crate) fn loader(&self) -> ScenarioLoader<'_> {
        ScenarioLoader::new(&self.scenario)
            .with_pace(&self.pace)
            .with_client(&self.client)
    }
}

#[derive(Debug, Args)]
pub(crate) struct CheckCommand {
    #[command(flatten)]
    pub check: CheckOptions,
    #[command(flatten)]
    pub more: MoreScenarios,
}

#[derive(Debug, Args)]
pub(crate) struct ExplainOptions {
    #[command(flatten)]
    pub check: CheckOptions,
    #[command(flatten)]
    pub faults: FaultOptions,
}

/// The faults to add to a scenario.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = heading::SCENARIO, end_heading())]
pub(crate) struct FaultOptions {
    /// Add a fault, such as 503,at=40s,lasts=10s. Repeatable. Takes the faults and selectors of
    /// `mock-portal fault add`, as in delay=2s,endpoint=sync,share=30%, and `at`, `lasts`, `times`
    /// and `name`. By default, it starts 10 s after the warm-up and lasts 30 s; both are less in a
    /// short run.
    #[arg(long, value_name = "FAULT")]
    pub fault: Vec<String>,
}

impl FaultOptions {
    pub(crate) fn add_to(&self, scenario: Scenario) -> Result<Scenario, LoadError> {
        scenario
            .with_faults(&self.fault)
            .map_err(LoadError::Mistakes)
    }
}

#[derive(Debug, Args)]
pub(crate) struct ListOptions {
    /// Print JSON.
    #[arg(long, env = "LOADGEN_JSON", value_parser = yes_or_no())]
    pub json: bool,
}

#[derive(Debug, Args)]
pub(crate) struct SchemaOptions {
    /// The file type.
    #[arg(value_enum)]
    pub file: SchemaKind,
}

/// A file type that has a JSON Schema.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum SchemaKind {
    /// A scenario.
    Scenario,
    /// The result of a run.
    Result,
    /// A dialect file.
    Dialect,
}

#[derive(Debug, Args)]
pub(crate) struct ShowOptions {
    /// A name from `loadgen list`.
    #[arg(value_name = "NAME")]
    pub scenario: String,
}

#[derive(Debug, Args)]
pub(crate) struct CompletionsOptions {
    /// The shell.
    #[arg(value_enum)]
    pub shell: Shell,
}

#[derive(Debug, Args)]
pub(crate) struct ManOptions {
    /// Output directory [default: print the main page to stdout].
    #[arg(value_name = "DIR")]
    pub folder: Option<PathBuf>,
}

#[cfg(any(debug_assertions, mutants))]
pub(crate) fn mutant_names() -> clap::builder::ValueParser {
    let parse = |name: &str| {
        let known = env!("MUTANT_NAMES").to_lowercase();
        if known.split(',').any(|mutant| mutant == name) {
            Ok(name.to_owned())
        } else {
            Err(format!("no such mutant; use {}", known.replace(',', ", ")))
        }
    };
    parse.into()
}
