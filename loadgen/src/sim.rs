//! `loadgen sim`: runs a scenario in virtual time, for one seed or a range of seeds.
//!
//! A single run is reported as by `loadgen run`. For a range, each seed that does not pass is
//! printed in seed order with the command that repeats it, and the worst exit code is returned.

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, BufWriter, LineWriter};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use console::Usage;
use console::output::{self, one_line, print_diagnostic, print_line};
use console::read::load_paced_scenario;
use console::run::{
    Interrupts, RESULTS, SavedResult, check_result_directory, create_listener,
    create_result_directory, decision_json, not_started, print_steps, print_summary,
    report_write_failure, set_result_aside, summary_json,
};
use console::summary::print_conclusion;
use fleet::internal::SimulationOutcome;
use fleet::run::NotStarted;
use fleet::usage::runtime_threads;
use fleet::virtual_time::{Options, Processors, Progress, Trace, Wire, simulate_scenario};
use record::evaluation::grouped;
use record::internal::{Conclusion, RunResult};
use record::timeline::Unavailable;
use record::{Decision, Exit, Findings, Micros, decide};
use scenario::PortalKind;
use scenario::internal::Scenario;
use tokio::runtime::Runtime;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::{Instant, Interval, interval_at};

use crate::cli::{Seeds, SimOptions, WireChoice};
use crate::text::{pluralize, quoted};
use crate::version::{COMMIT, VERSION};

/// The delay before the first progress line, and the interval between later ones.
const PROGRESS_DELAY: Duration = Duration::from_secs(2);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

pub(crate) fn sim(options: SimOptions) -> Result<Exit, Usage> {
    #[cfg(any(debug_assertions, mutants))]
    if let Some(mutant) = options.mutant.clone() {
        protocol::mutant::choose(mutant);
    }
    let scenario = load_paced_scenario(&options.scenario, options.pace)?;
    if let Some(trace) = &options.trace
        && is_same_file(trace, Path::new(&options.scenario.scenario))
    {
        let trace = trace.display();
        return Err(Usage(format!(
            "--trace {trace}: this would overwrite the scenario; choose another file"
        )));
    }
    let (interrupts, runtime) = match create_listener() {
        Ok(listener) => listener,
        Err(missing) => return Ok(abort(&options, scenario.seed, vec![missing])),
    };
    if let Err(missing) =
        check_result_directory(options.out.as_deref().unwrap_or(Path::new(RESULTS)))
    {
        return Ok(abort(&options, scenario.seed, vec![missing]));
    }
    for line in scenario
        .obstacles(PortalKind::Embedded, &Unavailable::new())
        .announcement()
    {
        print_diagnostic(&line);
    }
    if let Some(warning) = scenario.tempo_warning() {
        print_diagnostic(&format!("warning: {warning}"));
    }
    match options.seeds {
        None => run_single(scenario, &options, interrupts, &runtime),
        Some(seeds) => Ok(run_sweep(scenario, &options, seeds, interrupts, runtime)),
    }
}

/// Returns whether two paths refer to the same existing file.
fn is_same_file(path: &Path, other: &Path) -> bool {
    let path = path.canonicalize();
    let other = other.canonicalize();
    matches!((path, other), (Ok(path), Ok(other)) if path == other)
}

fn fleet_options(wire: WireChoice) -> Options {
    Options {
        wire: match wire {
            WireChoice::Typed => Wire::Typed,
            WireChoice::Json => Wire::Json,
            WireChoice::Signed => Wire::Signed,
        },
        processors: Processors::others(),
        trace: None,
        versions: [(VERSION.0.to_owned(), VERSION.1.to_owned())].into(),
        commit: COMMIT.map(str::to_owned),
    }
}

/// Reports why the run cannot start.
fn abort(options: &SimOptions, seed: u64, missing: Vec<String>) -> Exit {
    if !options.json {
        return not_started(missing, false);
    }
    let decision = decide(&Findings {
        preflight: missing,
        ..Findings::default()
    });
    print_line(&seed_json(
        decision_json(&decision, None),
        seed,
        &repeat_command(options, seed),
    ));
    decision.exit
}

fn progress_ticker() -> Interval {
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
    let out = match create_result_directory(options.out.clone(), &scenario.name) {
        Ok(out) => out,
        Err(missing) => return Ok(abort(options, scenario.seed, vec![missing])),
    };
    set_result_aside(&out);
    let trace = match options.trace.as_deref().map(open_trace).transpose() {
        Ok(trace) => trace,
        Err(missing) => return Ok(abort(options, scenario.seed, vec![missing])),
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
        Ok(Err(NotStarted::Preflight(missing))) => return Ok(abort(options, seed, missing)),
        Err(join_error) => resume_unwind(join_error.into_panic()),
    };
    // A failed trace changes the exit code but not the stored result.
    let decision = match (&options.trace, trace.map(|trace| trace.finish())) {
        (Some(file), Some(Err(error))) => report_write_failure("trace", file, &error, decision),
        _ => decision,
    };
    print_steps(&result.timeline, &mut BTreeSet::new());
    let stored = Some(SavedResult::save(&result, &out));
    if !options.json {
        return Ok(print_summary(&result, stored, decision));
    }
    let (output, exit) = summary_json(&result, stored, decision);
    print_line(&seed_json(output, seed, &repeat_command(options, seed)));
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

fn open_trace(path: &Path) -> Result<Trace, String> {
    let file = File::create(path);
    let trace = file.map(|file| Trace::to(BufWriter::new(file)));
    trace.map_err(|error| format!("--trace {}: cannot write: {error}", path.display()))
}

/// Adds the seed, and the command that repeats it, to the JSON of a verdict.
fn seed_json(mut output: serde_json::Value, seed: u64, repeat: &str) -> String {
    output["seed"] = seed.into();
    output["command"] = repeat.into();
    output.to_string()
}

/// Returns the shortest command that repeats the run with `seed`.
fn repeat_command(options: &SimOptions, seed: u64) -> String {
    let mut command = format!(
        "loadgen sim {} --seed {seed}",
        quoted_file(&options.scenario.scenario)
    );
    if let Some(agents) = options.scenario.agents {
        command.push_str(&format!(" --agents {agents}"));
    }
    if let Some(duration) = &options.scenario.duration {
        command.push_str(&format!(" --duration {}", quoted(duration)));
    }
    if let Some(ramp) = options.pace.ramp() {
        command.push_str(&format!(" --ramp {ramp}"));
    }
    if options.pace.real_pace() {
        command.push_str(" --real-pace");
    }
    if let Some(tempo) = options.pace.get() {
        command.push_str(&format!(" --tempo {tempo}"));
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

/// Quotes a path for the shell, so that `loadgen` does not take it for an option either.
fn quoted_file(file: &str) -> String {
    if file.starts_with('-') {
        quoted(&format!("./{file}"))
    } else {
        quoted(file)
    }
}

/// The run of one seed, or the decision if it panicked or did not start.
type SeedOutcome = Result<Box<SimulationOutcome>, Decision>;

/// The seeds that have not been run yet, shared by the worker threads.
struct SeedQueue(Mutex<Option<Seeds>>);

impl SeedQueue {
    fn take(&self) -> Option<u64> {
        let mut remaining = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let Seeds { first, last } = (*remaining)?;
        *remaining = (first < last).then(|| Seeds {
            first: first + 1,
            last,
        });
        Some(first)
    }
}

/// Runs each seed, with one worker thread per CPU. Workers that run out of seeds lend their CPUs to
/// the remaining runs.
fn run_sweep(
    scenario: Scenario,
    options: &SimOptions,
    seeds: Seeds,
    mut interrupts: Interrupts,
    runtime: Runtime,
) -> Exit {
    if let Some(out) = &options.out {
        set_result_aside(out);
    }
    let name = scenario.name.clone();
    let fleet_options = Options {
        processors: Processors::default(),
        ..fleet_options(options.wire)
    };
    let shared = Arc::new((scenario, fleet_options, SeedQueue(Mutex::new(Some(seeds)))));
    let (sender, mut results) = unbounded_channel();
    for _ in 0..runtime_threads() {
        let shared = Arc::clone(&shared);
        let sender = sender.clone();
        runtime.spawn_blocking(move || run_worker(&shared.0, &shared.1, &shared.2, &sender));
    }
    drop(sender);
    let mut sweep = Sweep {
        options,
        name,
        next: seeds.first,
        waiting: BTreeMap::new(),
        findings: Findings::default(),
        has_result: false,
        qualified: 0,
        first_qualified: None,
    };
    let is_complete = runtime.block_on(sweep.follow(seeds, &mut results, &mut interrupts));
    // Do not wait for runs in progress; they end with the process.
    runtime.shutdown_background();
    sweep.finish(seeds, is_complete)
}

/// Runs seeds until the queue is empty.
fn run_worker(
    scenario: &Scenario,
    options: &Options,
    queue: &SeedQueue,
    sender: &UnboundedSender<(u64, SeedOutcome)>,
) {
    while let Some(seed) = queue.take() {
        let mut scenario = scenario.clone();
        scenario.seed = seed;
        scenario.overrides.seed = Some(seed);
        // A panic is a finding for this seed and must not stop the sweep.
        let run = AssertUnwindSafe(|| simulate_scenario(&scenario, options, &Progress::default()));
        let outcome = match catch_unwind(run) {
            Ok(Ok(simulated)) => Ok(Box::new(simulated)),
            Ok(Err(NotStarted::Usage(reason) | NotStarted::Preflight(reason))) => {
                Err(decide(&Findings {
                    preflight: reason,
                    ..Findings::default()
                }))
            }
            Err(panic) => Err(decide(&Findings {
                broken: vec![format!(
                    "the simulation panicked: {}",
                    panic_message(&*panic)
                )],
                ..Findings::default()
            })),
        };
        if sender.send((seed, outcome)).is_err() {
            return;
        }
    }
    options.processors.release();
}

fn panic_message(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    text.or_else(|| panic.downcast_ref::<&str>().copied())
        .unwrap_or("no message")
}

/// Collects and reports the outcomes of a range of seeds.
struct Sweep<'a> {
    options: &'a SimOptions,
    name: String,
    /// The next seed to report. Seeds are reported in order.
    next: u64,
    /// Outcomes that arrived before that of an earlier seed.
    waiting: BTreeMap<u64, SeedOutcome>,
    findings: Findings,
    /// Whether the result of a failing seed has been stored.
    has_result: bool,
    /// The number of seeds that passed with a caveat.
    qualified: u64,
    /// The first of them, with its caveats.
    first_qualified: Option<String>,
}

impl Sweep<'_> {
    /// Reports outcomes as they arrive. Returns `false` if an interrupt or a closed stdout ended
    /// the sweep early.
    async fn follow(
        &mut self,
        seeds: Seeds,
        results: &mut UnboundedReceiver<(u64, SeedOutcome)>,
        interrupts: &mut Interrupts,
    ) -> bool {
        let mut ticks = progress_ticker();
        loop {
            tokio::select! {
                biased;
                _ = interrupts.next() => return false,
                outcome = results.recv() => match outcome {
                    Some((seed, outcome)) => {
                        self.waiting.insert(seed, outcome);
                        while let Some(outcome) = self.waiting.remove(&self.next) {
                            self.record(self.next, outcome);
                            self.next = self.next.saturating_add(1);
                        }
                        if !output::is_stdout_open() {
                            return false;
                        }
                    }
                    None => return true,
                },
                _ = ticks.tick() => {
                    let completed = self.next - seeds.first;
                    output::progress(&format!("{}, {} did not pass", format_progress(completed, seeds), completed - self.findings.held));
                }
            }
        }
    }

    fn record(&mut self, seed: u64, outcome: SeedOutcome) {
        let (decision, caveats, result) = match outcome {
            Ok(simulated) => (
                simulated.decision,
                simulated.caveats,
                Some(simulated.result),
            ),
            Err(decision) => (decision, Vec::new(), None),
        };
        // Store the result of the first failing seed only.
        let stored = match (decision.exit, result) {
            (Exit::Held, _) | (_, None) => None,
            (_, Some(_)) if self.has_result => None,
            (_, Some(result)) => Some(self.store_result(seed, &result)),
        };
        let repeat = repeat_command(self.options, seed);
        if self.options.json {
            let file = stored.flatten();
            let output = decision_json(&decision, file.as_deref());
            print_line(&seed_json(output, seed, &repeat));
        } else if decision.exit != Exit::Held {
            let line = decision.line().unwrap_or_default();
            print_line(&format!("seed {seed}: {line}; again: {repeat}"));
        }
        if decision.exit == Exit::Held && !caveats.is_empty() {
            self.qualified += 1;
            self.first_qualified
                .get_or_insert_with(|| format!("seed {seed}: {}", caveats.join("; ")));
        }
        self.findings.add(&format!("seed {seed}"), &decision);
    }

    /// Writes the result of a seed and returns its path.
    fn store_result(&mut self, seed: u64, result: &RunResult) -> Option<PathBuf> {
        self.has_result = true;
        let out = create_result_directory(self.options.out.clone(), &self.name);
        match out.and_then(|out| SavedResult::save(result, &out).file()) {
            Ok(file) => {
                print_diagnostic(&format!("result of seed {seed}: {}", file.display()));
                Some(file)
            }
            Err(reason) => {
                let message = format!("the result of seed {seed} was not written: {reason}");
                print_diagnostic(&one_line(&message));
                None
            }
        }
    }

    /// Prints the overall verdict and returns the exit code.
    fn finish(mut self, seeds: Seeds, is_complete: bool) -> Exit {
        let completed = self.next - seeds.first;
        if !is_complete {
            let failed = completed - self.findings.held;
            let message = format!(
                "interrupted: {}, {failed} did not pass",
                format_progress(completed, seeds)
            );
            self.findings.interrupted.push(message);
        }
        let mut decision = record::verdict::decide_runs(&self.findings);
        if decision.exit == Exit::Held {
            decision.reason = format!("{} passed", pluralize(self.findings.held, "seed"));
            if let Some(first) = &self.first_qualified {
                decision.reason += &format!(
                    ", {} with caveats, such as {first}",
                    grouped(self.qualified)
                );
            }
        }
        match self.options.json {
            false => print_conclusion(&Conclusion::of(&decision), &decision),
            // Without this message, the missing seeds would appear to have passed.
            true if !is_complete => print_diagnostic(&decision.reason),
            true => {}
        }
        decision.exit
    }
}

fn format_progress(completed: u64, Seeds { first, last }: Seeds) -> String {
    let total = (last - first).saturating_add(1);
    format!("{} of {}", grouped(completed), pluralize(total, "seed"))
}
