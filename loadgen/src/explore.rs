//! `loadgen explore` and `loadgen shrink`: find a failure in virtual time, and write the smallest
//! scenario that shows it.

use std::panic::resume_unwind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use fleet::explore::{Explorer, Search};
use fleet_cli::Usage;
use fleet_cli::options::{ScenarioArgs, yes_or_no};
use fleet_cli::output::{self, one_line, print_diagnostic, print_line};
use fleet_cli::read::{LoadError, LoadedScenario, ScenarioLoader};
use fleet_cli::run::{
    RESULTS, check_result_directory, create_listener, create_result_directory, decision_json,
    not_started, print_verdict,
};
use results::{Decision, Exit, Micros, pluralize};
use scenario::RunSpec;
use scenario::draft::Draft;
use scenario::{Assignment, Parameters, Scenario, read_duration};
use serde_json::{Value, json};
use tokio::time::{Instant, interval_at, sleep_until};
use verdict::shrink::Case;

use crate::cli::SEED_MAX;
use crate::output_file::write_scenario;
use fleet::process::command::quoted;

pub(crate) const EXPLORE_EXAMPLES: &str = "\
Examples:
  loadgen explore two-servers
  loadgen explore my.toml --runs 100000 --time-limit 10m --keep-going
  loadgen explore my.toml --seed 17 --runs 1    repeat one schedule

Only the scenario's populations and initial document are used.

Exit codes:
  0    no schedule failed
  1    a fleet did not recover
  2    usage or scenario error
  4    the output cannot be written
  6    an invariant was violated, or an agent or the portal panicked
  130  interrupted";

pub(crate) const SHRINK_EXAMPLES: &str = "\
Examples:
  loadgen shrink my.toml
  loadgen shrink my.toml --seed 17 --out small

Exit codes:
  1    an expectation fails
  2    usage or scenario error
  4    the output cannot be written
  5    nothing fails, so there is nothing to shrink
  6    an invariant is violated, or an agent or the portal panics
  130  interrupted";

/// The size to which a larger fleet is scaled by default. Many small runs find more than a few
/// large ones.
const DEFAULT_AGENTS: u64 = 12;
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Debug, Args)]
pub(crate) struct ExploreOptions {
    /// A scenario file, or the name of a shipped scenario.
    #[arg(value_name = "FILE|NAME")]
    scenario: String,
    /// Total number of agents. Populations keep their proportions [default: at most 12].
    #[arg(long, value_name = "N", env = "LOADGEN_AGENTS")]
    agents: Option<u64>,
    /// Seed of the first schedule; the others count up from it [default: the scenario's].
    #[arg(long, value_name = "N", env = "LOADGEN_SEED")]
    seed: Option<u64>,
    /// Value of a parameter, such as nodes=6. Repeatable. Takes the names in the scenario's
    /// `parameters` table, and `agents` and `tempo` (docs/parameters.md).
    #[arg(long, value_name = "NAME=VALUE")]
    set: Vec<Assignment>,
    /// Maximum number of schedules.
    #[arg(long, value_name = "N", default_value_t = 200, value_parser = clap::value_parser!(u64).range(1..), env = "LOADGEN_RUNS")]
    runs: u64,
    /// Start no schedule after this much real time, such as 10m. Shrinking is not limited.
    #[arg(long, visible_alias = "time-limit", value_name = "D", value_parser = read_duration, env = "LOADGEN_TIME")]
    time: Option<Duration>,
    /// Continue after a failure, and shrink the first failure of each check.
    #[arg(long, env = "LOADGEN_KEEP_GOING", value_parser = yes_or_no())]
    keep_going: bool,
    #[command(flatten)]
    common: CommonOptions,
}

#[derive(Debug, Args)]
pub(crate) struct ShrinkOptions {
    #[command(flatten)]
    scenario: ScenarioArgs,
    #[command(flatten)]
    common: CommonOptions,
}

#[derive(Debug, Args)]
struct CommonOptions {
    /// Directory for the shrunk scenarios. No file is overwritten
    /// [default: a new one under loadgen-results].
    #[arg(long, value_name = "DIR", env = "LOADGEN_OUT")]
    out: Option<PathBuf>,
    /// Print the verdict and the findings as one JSON object.
    #[arg(long, env = "LOADGEN_JSON", value_parser = yes_or_no())]
    json: bool,
    /// Enable a deliberate defect in the agent or portal (protocol/src/mutant.rs).
    #[cfg(any(debug_assertions, mutants))]
    #[arg(long, hide = true, value_name = "NAME", value_parser = crate::cli::mutant_names())]
    mutant: Option<String>,
}

/// Loads the scenario with the fleet size of its file, and returns the size that the options ask
/// for.
fn load_unscaled(options: &ExploreOptions) -> Result<(LoadedScenario, Option<u64>), LoadError> {
    let mut args = ScenarioArgs {
        name: options.scenario.clone(),
        agents: options.agents,
        seed: options.seed,
        set: options.set.clone(),
        ..ScenarioArgs::default()
    };
    let loader = ScenarioLoader::new(&args);
    let source = loader.read_source()?;
    let option = loader.agents_option().map_err(LoadError::Mistakes)?;
    let assigned = Parameters::resolve(&options.scenario, &source, &options.set)
        .map_err(LoadError::Mistakes)?
        .agents();

    args.agents = None;
    args.set
        .retain(|it| assigned.is_none() || !it.sets_agents());
    let loaded = ScenarioLoader::new(&args).load_source(&source)?;
    // What remains is a parameter `agents` that the scenario declares itself.
    let has_own_size = args.set.iter().any(Assignment::sets_agents);
    let own_size = has_own_size.then(|| loaded.scenario.agents());
    Ok((loaded, assigned.or(option).or(own_size)))
}

pub(crate) fn explore(options: ExploreOptions) -> Result<Exit, Usage> {
    let (loaded, agents) = load_unscaled(&options)?;
    let LoadedScenario {
        mut scenario,
        source,
    } = loaded;

    let mut fleet =
        Draft::from_source(&scenario, &source).map_err(|error| Usage(error.to_string()))?;
    // The scenario's own steps and expectations might not be valid for a smaller fleet.
    fleet.remove("/timeline");
    // The warm-up may be relative to a step.
    fleet.remove("/warm_up");
    fleet.set("expect", json!([{"duplicate_identities": {"at_most": 0}}]));
    let default = DEFAULT_AGENTS.max(scenario.populations.len() as u64);
    let overrides = RunSpec {
        agents: agents.or((scenario.agents() > default).then_some(default)),
        ..RunSpec::default()
    };

    let source = fleet.to_string();
    scenario = Scenario::parse_with(&scenario.name, &source, overrides)
        .map_err(|errors| Usage(errors.to_string()))?;
    let fleet = Draft::from_source(&scenario, &source).map_err(|error| Usage(error.to_string()))?;

    let last = scenario.seed.saturating_add(options.runs - 1);
    let seeds = scenario.seed..=last.min(SEED_MAX);
    let name = scenario.name.clone();
    let agents = pluralize(scenario.agents(), "agent");
    let search = move |explorer: &Explorer| {
        explorer
            .search_schedules(&scenario, &fleet, seeds, options.keep_going)
            .map_err(|error| Usage(error.to_string()))
    };
    let without_failure = |schedules| {
        let schedules = pluralize(schedules, "schedule");
        (
            Exit::Passed,
            format!("no failure in {schedules} with {agents}"),
        )
    };

    execute(
        &options.common,
        &name,
        options.time,
        search,
        without_failure,
    )
}

pub(crate) fn shrink(options: &ShrinkOptions) -> Result<Exit, Usage> {
    let LoadedScenario { scenario, source } = ScenarioLoader::new(&options.scenario).load()?;
    let draft = Draft::from_source(&scenario, &source).map_err(|error| Usage(error.to_string()))?;
    let seed = scenario.seed;
    let run = move |explorer: &Explorer| {
        let failures = explorer.failures(&draft).map_err(Usage)?;
        let mut search = Search::default();
        search.schedules = u64::from(failures.is_some());
        if let Some(failure) = failures.into_iter().flatten().next() {
            search.failed = 1;
            search.findings.push((seed, Case::new(draft, failure)));
        }
        Ok(search)
    };
    let without_failure = |_| {
        let reason = format!(
            "nothing to shrink: no check fails in virtual time with seed {seed}; look for a failing seed with `loadgen sim --seeds`"
        );
        (Exit::NoData, reason)
    };
    execute(&options.common, &scenario.name, None, run, without_failure)
}

/// Finds failures with `find`, shrinks and writes them, and prints the verdict.
fn execute(
    options: &CommonOptions,
    name: &str,
    time: Option<Duration>,
    find: impl FnOnce(&Explorer) -> Result<Search, Usage> + Send + 'static,
    without_failure: impl FnOnce(u64) -> (Exit, String),
) -> Result<Exit, Usage> {
    #[cfg(any(debug_assertions, mutants))]
    if let Some(mutant) = options.mutant.clone() {
        protocol::mutant::choose(mutant);
    }
    let directory = options.out.as_deref().unwrap_or(Path::new(RESULTS));
    let listener = check_result_directory(directory).and_then(|()| create_listener());
    let (mut interrupts, runtime) = match listener {
        Ok(listener) => listener,
        Err(problem) => return Ok(not_started(vec![problem], options.json)),
    };
    print_first_panic_only();
    let explorer = Arc::new(Explorer::default());
    let worker = Arc::clone(&explorer);
    let mut work = runtime.spawn_blocking(move || {
        let found = find(&worker)?;
        let shrunk = found
            .findings
            .iter()
            .map(|(_, case)| verdict::shrink::shrink(case.clone(), &*worker));
        let shrunk: Vec<Case> = shrunk.collect();
        Ok::<_, Usage>((found, shrunk))
    });
    let joined = runtime.block_on(async {
        let mut ticks = interval_at(Instant::now() + PROGRESS_INTERVAL, PROGRESS_INTERVAL);
        let mut deadline = time.and_then(|time| Instant::now().checked_add(time));
        loop {
            tokio::select! {
                biased;
                joined = &mut work => break joined,
                _ = interrupts.next() => explorer.stop(),
                () = sleep_until(deadline.unwrap_or_else(Instant::now)), if deadline.is_some() => {
                    explorer.end_search();
                    deadline = None;
                }
                _ = ticks.tick() => output::progress(&explorer.status()),
            }
        }
    });
    let joined = joined.unwrap_or_else(|error| resume_unwind(error.into_panic()));
    let (found, shrunk) = joined?;

    let mut reports = Vec::new();
    let mut out = None;
    for ((seed, original), case) in found.findings.iter().zip(&shrunk) {
        let out = out.get_or_insert_with(|| create_result_directory(options.out.clone(), name));
        let text = format!("# {}\n{}", one_line(&case.failure.message), case.draft);
        let file = match out {
            Ok(out) => write_scenario(out, case.name(), &text)
                .inspect_err(|error| print_diagnostic(&one_line(&error.to_string())))
                .ok(),
            Err(reason) => {
                print_diagnostic(&one_line(reason));
                None
            }
        };
        let report = report(*seed, original, case, file.as_deref(), options);
        if !options.json {
            print_finding(&report, original, case);
        }
        reports.push(report);
    }
    let runs = found.schedules;
    let failures: Vec<_> = shrunk.iter().map(|case| &case.failure).collect();
    let decision =
        verdict::finding::decide(&failures, runs, explorer.is_stopped()).unwrap_or_else(|| {
            let (exit, reason) = without_failure(runs);
            Decision { exit, reason }
        });
    if options.json {
        let mut object = decision_json(&decision, None);
        object["runs"] = runs.into();
        object["failed_runs"] = found.failed.into();
        object["findings"] = reports.into();
        print_line(&object.to_string());
    } else {
        print_verdict(&decision);
    }
    Ok(decision.exit)
}

/// Shrinking repeats a panic many times, but its location is needed only once.
fn print_first_panic_only() {
    let print = std::panic::take_hook();
    let once = std::sync::Once::new();
    std::panic::set_hook(Box::new(move |panic| once.call_once(|| print(panic))));
}

#[cfg_attr(
    not(any(debug_assertions, mutants)),
    expect(unused_variables, reason = "only `--mutant` is repeated")
)]
fn report(
    seed: u64,
    original: &Case,
    case: &Case,
    file: Option<&Path>,
    options: &CommonOptions,
) -> Value {
    let size = |draft: &Draft| {
        json!({
            "agents": draft.agents(),
            "steps": draft.steps(),
            "seconds": draft.duration().as_secs(),
        })
    };
    let file = file.map(Path::to_string_lossy);
    let command = file
        .as_deref()
        .map(|file| format!("loadgen sim {}", quoted(file)));
    #[cfg(any(debug_assertions, mutants))]
    let command = match &options.mutant {
        Some(mutant) => command.map(|command| format!("{command} --mutant {mutant}")),
        None => command,
    };
    json!({
        "check": case.name(),
        "seed": seed,
        "reason": case.failure.message,
        "original": size(&original.draft),
        "shrunk": size(&case.draft),
        "file": file,
        "command": command,
    })
}

fn print_finding(report: &Value, original: &Case, case: &Case) {
    let size = |draft: &Draft| {
        let agents = pluralize(draft.agents(), "agent");
        let steps = pluralize(draft.steps() as u64, "step");
        format!("{agents}, {steps}, {}", Micros::from(draft.duration()))
    };
    print_line(&format!(
        "seed {}: {}",
        report["seed"], original.failure.message
    ));
    let from = size(&original.draft);
    let to = size(&case.draft);
    print_line(&format!("  shrunk from {from} to {to}"));
    for step in case
        .draft
        .to_scenario()
        .iter()
        .flat_map(|scenario| &scenario.timeline)
    {
        print_line(&format!(
            "    at {}: {}",
            Micros::from(step.at),
            step.text()
        ));
    }
    if let Some(command) = report["command"].as_str() {
        print_line(&format!("  again: {command}"));
    }
}
