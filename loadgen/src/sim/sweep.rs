//! `loadgen sim --seeds`: runs a range of seeds in parallel, and reports them in order.

use std::any::Any;
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};

use console::output::{self, one_line, print_diagnostic, print_line};
use console::run::{
    Interrupts, SavedResult, create_result_directory, decision_json, set_result_aside,
};
use console::summary::print_conclusion;
use fleet::internal::SimulationOutcome;
use fleet::run::NotStarted;
use fleet::usage::runtime_threads;
use fleet::virtual_time::{Options, Processors, Progress, simulate_scenario};
use record::evaluation::grouped;
use record::internal::{Conclusion, RunResult};
use record::{Decision, Exit, Findings, decide};
use scenario::internal::Scenario;
use tokio::runtime::Runtime;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use super::{fleet_options, progress_ticker, repeat_command, seed_json};
use crate::cli::{Seeds, SimOptions};
use crate::text::pluralize;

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

/// The data that the worker threads share.
struct SweepInput {
    scenario: Scenario,
    options: Options,
    queue: SeedQueue,
}

/// Runs each seed, with one worker thread per CPU. Workers that run out of seeds lend their CPUs to
/// the remaining runs.
pub(super) fn run_sweep(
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
    let shared = Arc::new(SweepInput {
        scenario,
        options: fleet_options,
        queue: SeedQueue(Mutex::new(Some(seeds))),
    });
    let (sender, mut results) = unbounded_channel();
    for _ in 0..runtime_threads() {
        let shared = Arc::clone(&shared);
        let sender = sender.clone();
        runtime.spawn_blocking(move || run_worker(&shared, &sender));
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
fn run_worker(input: &SweepInput, sender: &UnboundedSender<(u64, SeedOutcome)>) {
    let SweepInput {
        scenario,
        options,
        queue,
    } = input;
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
    /// The number of seeds that passed with a qualification.
    qualified: u64,
    /// The first of them, with its qualifications.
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
                    let failed = completed - self.findings.held;
                    let progress = format_progress(completed, seeds);
                    output::progress(&format!("{progress}, {failed} did not pass"));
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
            if !self.options.faults.fault.is_empty() {
                decision.reason += " (changed by hand, with --fault)";
            }
            if let Some(first) = &self.first_qualified {
                decision.reason += &format!(
                    ", {} with qualifications, such as {first}",
                    grouped(self.qualified)
                );
            }
        }
        if !self.options.json {
            print_conclusion(&Conclusion::of(&decision), &decision);
        } else if !is_complete {
            // Without this message, the missing seeds would appear to have passed.
            print_diagnostic(&decision.reason);
        }
        decision.exit
    }
}

fn format_progress(completed: u64, Seeds { first, last }: Seeds) -> String {
    let total = (last - first).saturating_add(1);
    format!("{} of {}", grouped(completed), pluralize(total, "seed"))
}
