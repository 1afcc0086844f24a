//! `loadgen sim`: runs a scenario in virtual time, for one seed or a range of seeds.
//!
//! A single run is reported as by `loadgen run`. For a range, each seed that does not pass is
//! printed in seed order with the command that repeats it, and the worst exit code is returned.

mod sweep;

use std::any::Any;
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufWriter, LineWriter};
use std::panic::resume_unwind;
use std::path::Path;
use std::time::Duration;

use fleet::plan::NotStarted;
use fleet::virtual_time::outcome::SimulationOutcome;
use fleet::virtual_time::trace::Trace;
use fleet::virtual_time::{Options, Processors, Progress, simulate_scenario};
use fleet_cli::Usage;
use fleet_cli::output::{self, print_diagnostic, print_line};
use fleet_cli::read::ScenarioLoader;
use fleet_cli::run::{
    Interrupts, RESULTS, SavedResult, check_result_directory, create_listener,
    create_result_directory, decision_json, not_started, print_steps, report_write_failure,
    summary_json,
};
use fleet_cli::summary::print_summary;
use fleet_sim::simulation::Wire;
use results::{Decision, Exit, Micros};
use scenario::{PortalKind, Scenario};
use tokio::runtime::Runtime;
use tokio::time::{Instant, Interval, interval_at};
use verdict::Ending;

use self::sweep::run_sweep;
use crate::cli::{SimOptions, WireChoice};
use crate::output_file::WriteError;
use crate::suite;
use crate::text::quoted_file;
use crate::version::{COMMIT, NAME, VERSION_WITH_BUILD};
use fleet::process::command::quoted;

/// The delay before the first progress line, and the interval between later ones.
const PROGRESS_DELAY: Duration = Duration::from_secs(2);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

pub(crate) fn sim(options: SimOptions) -> Result<Exit, Usage> {
    if options.output.requests {
        return Err(Usage(
            "--requests: only a live run writes requests.csv; in virtual time, --trace FILE writes \
             every request and response"
                .to_owned(),
        ));
    }
    #[cfg(any(debug_assertions, mutants))]
    if let Some(mutant) = options.mutant.clone() {
        protocol::mutant::choose(mutant);
    }
    if let Some(names) = options.suite.of_suite(&options.scenario)? {
        return suite::virtual_time::run(&names, &options);
    }

    let source = ScenarioLoader::new(&options.scenario).read_source()?;
    let (scenario, notes) = load(&options, &source)?;
    notes.iter().for_each(|note| print_diagnostic(note));
    if let Some(trace) = &options.trace
        && is_same_file(trace, Path::new(&options.scenario.name))
    {
        let trace = trace.display();
        return Err(Usage(format!(
            "--trace {trace}: this would overwrite the scenario; choose another file"
        )));
    }
    let (interrupts, runtime) = match create_listener() {
        Ok(listener) => listener,
        Err(problem) => return Ok(abort(&options, scenario.seed, vec![problem])),
    };
    if let Err(problem) =
        check_result_directory(options.output.out.as_deref().unwrap_or(Path::new(RESULTS)))
    {
        return Ok(abort(&options, scenario.seed, vec![problem]));
    }
    for line in warnings(&scenario) {
        print_diagnostic(&line);
    }
    match options.seeds {
        None => run_single(scenario, &options, interrupts, &runtime),
        Some(seeds) => Ok(run_sweep(scenario, &options, seeds, interrupts, runtime)),
    }
}

/// Validates the text of a scenario with the options applied. Also returns the notes to print.
pub(crate) fn load(options: &SimOptions, source: &str) -> Result<(Scenario, Vec<String>), Usage> {
    let (loaded, notes) = ScenarioLoader::new(&options.scenario)
        .with_pace(&options.pace)
        .with_client(&options.client)
        .load_with_notes(source)?;
    let mut scenario = options.faults.add_to(loaded.scenario)?;
    options.output.add_tags(&mut scenario)?;
    Ok((scenario, notes))
}

/// The lines to print before a run starts.
pub(crate) fn warnings(scenario: &Scenario) -> Vec<String> {
    let obstacles = scenario.obstacles(PortalKind::Embedded, &scenario.unavailable_in_simulation());
    let mut lines = obstacles.announcement();
    lines.extend(scenario.tempo_warning().map(|it| format!("warning: {it}")));
    lines
}

/// The decision for one of several runs, which a panic must not stop.
pub(crate) fn panicked(panic: &(dyn Any + Send)) -> Decision {
    Ending::SimulationPanicked(panic_message(panic)).decide()
}

pub(crate) fn panic_message(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    text.or_else(|| panic.downcast_ref::<&str>().copied())
        .unwrap_or("no message")
}

/// Returns whether two paths refer to the same existing file.
fn is_same_file(path: &Path, other: &Path) -> bool {
    let path = path.canonicalize();
    let other = other.canonicalize();
    matches!((path, other), (Ok(path), Ok(other)) if path == other)
}

pub(crate) fn fleet_options(wire: WireChoice) -> Options {
    Options {
        wire: match wire {
            WireChoice::Typed => Wire::Typed,
            WireChoice::Json => Wire::Json,
            WireChoice::Signed => Wire::Signed,
        },
        processors: Processors::others(),
        trace: None,
        versions: [(NAME.to_owned(), VERSION_WITH_BUILD.to_owned())].into(),
        commit: COMMIT.map(str::to_owned),
    }
}

/// Reports why the run cannot start.
fn abort(options: &SimOptions, seed: u64, problems: Vec<String>) -> Exit {
    if !options.output.json {
        return not_started(problems, false);
    }
    let decision = Ending::NotStarted(&problems).decide();
    print_seed_json(decision_json(&decision, None), options, seed);
    decision.exit
}

pub(crate) fn progress_ticker() -> Interval {
    interval_at(Instant::now() + PROGRESS_DELAY, PROGRESS_INTERVAL)
}

/// Runs the scenario with its own seed.
fn run_single(
    scenario: Scenario,
    options: &SimOptions,
    mut interrupts: Interrupts,
    runtime: &Runtime,
) -> Result<Exit, Usage> {
    let history = options.history.as_deref().map(|agent| {
        Trace::for_node(&scenario, agent, LineWriter::new(Stdout))
            .map_err(|error| Usage(format!("--history: {error}")))
    });
    let history = history.transpose()?;

    // Create the output directory first, because the trace file may be inside it.
    let out = match create_result_directory(options.output.out.clone(), &scenario.name) {
        Ok(out) => out,
        Err(problem) => return Ok(abort(options, scenario.seed, vec![problem])),
    };
    let trace = match options.trace.as_deref().map(open_trace).transpose() {
        Ok(trace) => trace,
        Err(error) => {
            let problem = format!("--trace {error}");
            return Ok(abort(options, scenario.seed, vec![problem]));
        }
    };

    let fleet_options = Options {
        trace: trace.clone().or(history),
        ..fleet_options(options.wire)
    };
    let seed = scenario.seed;
    let duration = Micros::from(scenario.duration);
    let progress = Progress::default();
    let run_progress = progress.clone();
    let mut running =
        runtime.spawn_blocking(move || simulate_scenario(&scenario, &fleet_options, &run_progress));

    let joined = runtime.block_on(async {
        let mut ticks = progress_ticker();
        loop {
            tokio::select! {
                biased;
                joined = &mut running => break joined,
                _ = interrupts.next() => {
                    print_diagnostic("interrupted: reporting partial results");
                    progress.end();
                }
                _ = ticks.tick() => {
                    output::progress(&format!("{} of {duration} simulated", Micros::from(progress.at())));
                }
            }
        }
    });

    let SimulationOutcome {
        result, decision, ..
    } = match joined {
        Ok(Ok(simulated)) => simulated,
        Ok(Err(NotStarted::Usage(errors))) => return Err(Usage(errors.join("\n"))),
        Ok(Err(NotStarted::Preflight(problems))) => return Ok(abort(options, seed, problems)),
        Err(join_error) => resume_unwind(join_error.into_panic()),
    };

    // A failed trace changes the exit code but not the stored result.
    let decision = match (&options.trace, trace.map(|trace| trace.finish())) {
        (Some(file), Some(Err(error))) => report_write_failure("trace", file, &error, decision),
        _ => decision,
    };

    print_steps(&result.timeline, &mut BTreeSet::new());
    let stored = Some(SavedResult::save(&result, &out));
    if !options.output.json {
        return Ok(print_summary(&result, stored, decision));
    }
    let (output, exit) = summary_json(&result, stored, decision);
    print_seed_json(output, options, seed);
    Ok(exit)
}

/// Writes to standard output like the summary, whose write errors set the exit code.
struct Stdout;

impl io::Write for Stdout {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        output::print_bytes(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn open_trace(path: &Path) -> Result<Trace, WriteError> {
    let file = File::create(path).map_err(|error| WriteError {
        path: path.to_owned(),
        error,
    })?;
    Ok(Trace::to(BufWriter::new(file)))
}

/// Prints the JSON of a verdict, with the seed and the command that repeats it.
fn print_seed_json(mut output: serde_json::Value, options: &SimOptions, seed: u64) {
    output["seed"] = seed.into();
    output["command"] = repeat_command(options, seed).into();
    print_line(&output.to_string());
}

/// Returns the shortest command that repeats the run with `seed`.
pub(crate) fn repeat_command(options: &SimOptions, seed: u64) -> String {
    let mut command = format!(
        "loadgen sim {} --seed {seed}",
        quoted_file(&options.scenario.name)
    );
    // `--set` may have overridden LOADGEN_AGENTS or LOADGEN_TEMPO.
    let assignments = &options.scenario.set;
    for assignment in assignments {
        command.push_str(&format!(" --set {}", quoted(&assignment.to_string())));
    }
    if let Some(agents) = options.scenario.agents
        && !assignments.iter().any(|it| it.sets_agents())
    {
        command.push_str(&format!(" --agents {agents}"));
    }
    if let Some(duration) = &options.scenario.duration {
        command.push_str(&format!(" --duration {}", quoted(duration)));
    }
    if let Some(ramp) = options.pace.ramp {
        command.push_str(&format!(" --ramp {ramp}"));
    }
    if options.pace.real_pace {
        command.push_str(" --real-pace");
    }
    if let Some(tempo) = options.pace.tempo()
        && !assignments.iter().any(|it| it.sets_tempo())
    {
        command.push_str(&format!(" --tempo {tempo}"));
    }
    for fault in &options.faults.fault {
        command.push_str(&format!(" --fault {}", quoted(fault)));
    }
    #[cfg(any(debug_assertions, mutants))]
    if let Some(mutant) = &options.mutant {
        command.push_str(&format!(" --mutant {mutant}"));
    }
    command.push_str(match options.wire {
        WireChoice::Typed => "",
        WireChoice::Json => " --wire json",
        WireChoice::Signed => " --wire signed",
    });
    command
}
