//! `loadgen sim`: a scenario in virtual time, for one seed or for many.
//!
//! What comes of a run is told as `loadgen run` tells it. Of many, each that does not pass is told with the command that runs
//! it again, in the order of the seeds, and the worst one's exit code counts.

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::BufWriter;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use console::Usage;
use console::output::{self, one_line, print_diagnostic, print_line};
use console::read::scenario;
use console::run::{
    Interrupts, RESULTS, SavedResult, check_result_directory, create_listener,
    create_result_directory, decision_json, not_started, print_notes, print_steps, print_verdict,
    report, report_write_failure, set_result_aside,
};
use fleet::run::NotStarted;
use fleet::usage::runtime_threads;
use fleet::virtual_time::{
    Options, Processors, Progress, SimulationOutcome, Trace, Wire, simulate, unsupported_reason,
};
use record::evaluation::grouped;
use record::{Decision, Exit, Findings, Micros, RunResult, decide};
use scenario::Scenario;
use tokio::runtime::Runtime;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::{Instant, Interval, interval_at};

use crate::check::counted;
use crate::cli::{Seeds, SimOptions, WireChoice};
use crate::run::{COMMIT, VERSION};

/// How long nothing is told of the progress, and how often from then on.
const FIRST_LINE_AFTER: Duration = Duration::from_secs(2);
const LINE_EVERY: Duration = Duration::from_secs(5);

pub(crate) fn sim(options: SimOptions) -> Result<Exit, Usage> {
    #[cfg(mutants)]
    if let Some(mutant) = options.mutant.clone() {
        protocol::mutant::choose(mutant);
    }
    let scenario = scenario(&options.scenario)?;
    if let Some(why) = unsupported_reason(&scenario) {
        return Err(Usage(why));
    }
    if let Some(trace) = &options.trace
        && is_one_file(trace, Path::new(&options.scenario.scenario))
    {
        let trace = trace.display();
        return Err(Usage(format!(
            "--trace {trace}: this would overwrite the scenario; choose another file"
        )));
    }
    let (interrupts, runtime) = match create_listener() {
        Ok(onlooker) => create_listener,
        Err(missing) => return Ok(aborted(&options, scenario.seed, vec![missing])),
    };
    if let Err(missing) =
        check_result_directory(options.out.as_deref().unwrap_or(Path::new(RESULTS)))
    {
        return Ok(aborted(&options, scenario.seed, vec![missing]));
    }
    match options.seeds {
        None => one(scenario, &options, interrupts, &runtime),
        Some(seeds) => Ok(many(scenario, &options, seeds, interrupts, runtime)),
    }
}

/// Whether two names lead to one file that is there.
fn is_one_file(one: &Path, other: &Path) -> bool {
    let (one, other) = (one.canonicalize(), other.canonicalize());
    matches!((one, other), (Ok(one), Ok(other)) if one == other)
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

/// Tells why no run can be had.
fn aborted(options: &SimOptions, seed: u64, missing: Vec<String>) -> Exit {
    if !options.json {
        return not_started(missing, false);
    }
    let decision = decide(&Findings {
        preflight: missing,
        ..Findings::default()
    });
    print_line(&of_seed(seed, &decision, None, &again(options, seed)));
    decision.exit
}

/// When the progress is told.
fn lines() -> Interval {
    interval_at(Instant::now() + FIRST_LINE_AFTER, LINE_EVERY)
}

/// A run for the scenario's own seed.
fn one(
    scenario: Scenario,
    options: &SimOptions,
    mut interrupts: Interrupts,
    runtime: &Runtime,
) -> Result<Exit, Usage> {
    // The trace may lie beside the result, in a folder that is not there yet.
    let out = match create_result_directory(options.out.clone(), &scenario.name) {
        Ok(out) => out,
        Err(missing) => return Ok(aborted(options, scenario.seed, vec![missing])),
    };
    set_result_aside(&out);
    let trace = match options.trace.as_deref().map(open_trace).transpose() {
        Ok(trace) => trace,
        Err(missing) => return Ok(aborted(options, scenario.seed, vec![missing])),
    };
    let fleet_options = Options {
        trace: trace.clone(),
        ..fleet_options(options.wire)
    };
    let (seed, duration) = (scenario.seed, Micros::from(scenario.duration));
    let progress = Progress::default();
    let of_run = progress.clone();
    let mut running = runtime.spawn_blocking(move || simulate(&scenario, &fleet_options, &of_run));
    let ended = runtime.block_on(async {
        let mut lines = lines();
        loop {
            tokio::select! {
                biased;
                ended = &mut running => break ended,
                _ = interrupts.next() => {
                    print_diagnostic("interrupted: reporting partial results");
                    progress.end();
                }
                _ = lines.tick() => {
                    output::progress(&format!("{} of {duration} simulated", Micros::from(progress.at())));
                }
            }
        }
    });
    let SimulationOutcome {
        result, decision, ..
    } = match ended {
        Ok(Ok(simulated)) => simulated,
        Ok(Err(NotStarted::Usage(mistakes))) => return Err(Usage(mistakes.join("\n"))),
        Ok(Err(NotStarted::Preflight(missing))) => return Ok(aborted(options, seed, missing)),
        Err(panicked) => resume_unwind(panicked.into_panic()),
    };
    // The run is what it was: its result says so, and the program's end that nobody can look into it.
    let decision = match (&options.trace, trace.map(|trace| trace.finish())) {
        (Some(file), Some(Err(error))) => report_write_failure("trace", file, &error, decision),
        _ => decision,
    };
    print_steps(&result.timeline, &mut BTreeSet::new());
    let kept = Some(SavedResult::write(&result, &out));
    if !options.json {
        return Ok(report(&result, kept, decision));
    }
    let file = kept
        .as_ref()
        .and_then(SavedResult::path)
        .map(Path::to_owned);
    let decision = print_notes(&result, kept, decision);
    let again = again(options, seed);
    print_line(&of_seed(seed, &decision, file.as_deref(), &again));
    Ok(decision.exit)
}

fn open_trace(path: &Path) -> Result<Trace, String> {
    let file = File::create(path);
    let trace = file.map(|file| Trace::to(BufWriter::new(file)));
    trace.map_err(|error| format!("--trace {}: cannot write: {error}", path.display()))
}

fn of_seed(seed: u64, decision: &Decision, result: Option<&Path>, again: &str) -> String {
    let mut told = decision_json(decision, result);
    output["seed"] = seed.into();
    output["command"] = again.into();
    output.to_string()
}

/// The shortest command that runs a seed again.
fn again(options: &SimOptions, seed: u64) -> String {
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
    #[cfg(mutants)]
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

/// A file as a shell and `loadgen` take it.
fn quoted_file(file: &str) -> String {
    match file.starts_with('-') {
        true => quoted(&format!("./{file}")),
        false => quoted(file),
    }
}

/// A word as a shell takes it.
pub(crate) fn quoted(word: &str) -> String {
    let is_plain = |char: char| char.is_ascii_alphanumeric() || "/._-+:,@%".contains(char);
    match !word.is_empty() && word.chars().all(is_plain) {
        true => word.to_owned(),
        false => format!("'{}'", word.replace('\'', r"'\''")),
    }
}

/// What came of one of many seeds.
type Ended = Result<Box<SimulationOutcome>, Decision>;

/// Seeds that are still to be run, for all who run them.
struct Left(Mutex<Option<Seeds>>);

impl Left {
    fn take(&self) -> Option<u64> {
        let mut left = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let Seeds { first, last } = (*left)?;
        *left = (first < last).then(|| Seeds {
            first: first + 1,
            last,
        });
        Some(first)
    }
}

/// A run for each seed, as many at once as there are processors, each on one of them, and the last ones on those too that
/// have no seed left.
fn many(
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
    let shared = Arc::new((scenario, fleet_options, Left(Mutex::new(Some(seeds)))));
    let (ended, mut results) = unbounded_channel();
    for _ in 0..runtime_threads() {
        let (shared, ended) = (Arc::clone(&shared), ended.clone());
        runtime.spawn_blocking(move || work(&shared.0, &shared.1, &shared.2, &ended));
    }
    drop(ended);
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
    let is_whole = runtime.block_on(sweep.follow(seeds, &mut results, &mut interrupts));
    // Runs that are under way end with the program.
    runtime.shutdown_background();
    sweep.end(seeds, is_whole)
}

/// Runs one seed after the other.
fn work(
    scenario: &Scenario,
    options: &Options,
    left: &Left,
    ended: &UnboundedSender<(u64, Ended)>,
) {
    while let Some(seed) = left.take() {
        let mut scenario = scenario.clone();
        scenario.seed = seed;
        scenario.overrides.seed = Some(seed);
        // A seed that makes an agent panic is what is looked for.
        let run = AssertUnwindSafe(|| simulate(&scenario, options, &Progress::default()));
        let came = match catch_unwind(run) {
            Ok(Ok(simulated)) => Ok(Box::new(simulated)),
            Ok(Err(NotStarted::Usage(why) | NotStarted::Preflight(why))) => {
                Err(decide(&Findings {
                    preflight: why,
                    ..Findings::default()
                }))
            }
            Err(panic) => Err(decide(&Findings {
                broken: vec![format!("it panicked: {}", said(&*panic))],
                ..Findings::default()
            })),
        };
        if ended.send((seed, came)).is_err() {
            return;
        }
    }
    options.processors.release();
}

fn said(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    text.or_else(|| panic.downcast_ref::<&str>().copied())
        .unwrap_or("no message")
}

/// What came of all seeds so far.
struct Sweep<'a> {
    options: &'a SimOptions,
    name: String,
    /// The seed that is told next: they are, in their order.
    next: u64,
    /// Those that have ended before an earlier one.
    waiting: BTreeMap<u64, Ended>,
    findings: Findings,
    /// Whether the result of one that did not pass is kept.
    has_result: bool,
    /// The number of seeds that passed with a caveat.
    qualified: u64,
    /// The first of them, with its caveats.
    first_qualified: Option<String>,
}

impl Sweep<'_> {
    /// Tells what comes, until everything has or somebody interrupts; whether everything has.
    async fn follow(
        &mut self,
        seeds: Seeds,
        results: &mut UnboundedReceiver<(u64, Ended)>,
        interrupts: &mut Interrupts,
    ) -> bool {
        let mut lines = lines();
        loop {
            tokio::select! {
                biased;
                _ = interrupts.next() => return false,
                ended = results.recv() => match ended {
                    Some((seed, ended)) => {
                        self.waiting.insert(seed, ended);
                        while let Some(ended) = self.waiting.remove(&self.next) {
                            self.see(self.next, ended);
                            self.next = self.next.saturating_add(1);
                        }
                        if !output::is_stdout_open() {
                            return false;
                        }
                    }
                    None => return true,
                },
                _ = lines.tick() => {
                    let done = self.next - seeds.first;
                    output::progress(&format!("{}, {} did not pass", of(done, seeds), done - self.findings.held));
                }
            }
        }
    }

    fn see(&mut self, seed: u64, ended: Ended) {
        let (decision, result) = match ended {
            Ok(simulated) => (simulated.decision, Some(simulated.result)),
            Err(decision) => (decision, None),
        };
        // Of all that do not pass the first one is looked into.
        let kept = match (decision.exit, result) {
            (Exit::Held, _) | (_, None) => None,
            (_, Some(_)) if self.has_result => None,
            (_, Some(result)) => Some(self.keep(seed, &result)),
        };
        let again = again(self.options, seed);
        if self.options.json {
            let file = kept.flatten();
            print_line(&of_seed(seed, &decision, file.as_deref(), &again));
        } else if decision.exit != Exit::Held {
            let line = decision.line().unwrap_or_default();
            print_line(&format!("seed {seed}: {line}; again: {again}"));
        }
        if let (Exit::Held, Some((_, caveats))) = (decision.exit, decision.reason.split_once("; "))
        {
            self.qualified += 1;
            self.first_qualified
                .get_or_insert_with(|| format!("seed {seed}: {caveats}"));
        }
        self.findings.add(&format!("seed {seed}"), &decision);
    }

    /// Writes the result of a seed; answers where it is.
    fn keep(&mut self, seed: u64, result: &RunResult) -> Option<PathBuf> {
        self.has_result = true;
        let out = create_result_directory(self.options.out.clone(), &self.name);
        match out.and_then(|out| SavedResult::write(result, &out).file()) {
            Ok(file) => {
                print_diagnostic(&format!("result of seed {seed}: {}", file.display()));
                Some(file)
            }
            Err(why) => {
                let lost = format!("the result of seed {seed} was not written: {why}");
                print_diagnostic(&one_line(&lost));
                None
            }
        }
    }

    /// The verdict on all of them.
    fn end(mut self, seeds: Seeds, is_whole: bool) -> Exit {
        let done = self.next - seeds.first;
        if !is_whole {
            let failed = done - self.findings.held;
            let told = format!("interrupted: {}, {failed} did not pass", of(done, seeds));
            self.findings.interrupted.push(output);
        }
        let mut decision = decide(&self.findings);
        if decision.exit == Exit::Held {
            decision.reason = format!("{} passed", counted(self.findings.held, "seed"));
            if let Some(first) = &self.first_qualified {
                decision.reason += &format!(
                    ", {} with caveats, such as {first}",
                    grouped(self.qualified)
                );
            }
        }
        match self.options.json {
            false => print_verdict(&decision),
            // Else what is missing would look as if it had passed.
            true if !is_whole => print_diagnostic(&decision.reason),
            true => {}
        }
        decision.exit
    }
}

fn of(done: u64, Seeds { first, last }: Seeds) -> String {
    let all = (last - first).saturating_add(1);
    format!("{} of {}", grouped(done), counted(all, "seed"))
}
