//! `loadgen sim --seeds`: runs a range of seeds in parallel, and reports them in order.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};

use fleet::plan::NotStarted;
use fleet::usage::runtime_threads;
use fleet::virtual_time::outcome::SimulationOutcome;
use fleet::virtual_time::{Options, Processors, Progress, simulate_scenario};
use fleet_cli::output::{self, one_line, print_diagnostic, print_line};
use fleet_cli::run::{Interrupts, SavedResult, create_result_directory, decision_json};
use fleet_cli::summary::conclusion;
use fleet_cli::summary::print_conclusion;
use results::{Conclusion, Decision, Exit, RunResult, grouped, pluralize};
use scenario::Scenario;
use tokio::runtime::Runtime;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use verdict::{Ending, SeedDecisions};

use super::{fleet_options, panicked, print_seed_json, progress_ticker, repeat_command};
use crate::cli::{Seeds, SimOptions};

/// The run of one seed, or the decision if it panicked or did not start.
type SeedOutcome = Result<Box<SimulationOutcome>, Decision>;

/// The data that the worker threads share.
struct SweepInput {
    scenario: Scenario,
    options: Options,
    /// The seeds that have not been run yet.
    queue: Mutex<RangeInclusive<u64>>,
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
    let name = scenario.name.clone();
    let fleet_options = Options {
        processors: Processors::default(),
        ..fleet_options(options.wire)
    };
    let shared = Arc::new(SweepInput {
        scenario,
        options: fleet_options,
        queue: Mutex::new(seeds.first..=seeds.last),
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
        seeds,
        name,
        next: seeds.first,
        waiting: BTreeMap::new(),
        decisions: SeedDecisions::default(),
        has_result: false,
        qualified: 0,
        first_qualified: None,
    };
    let is_complete = runtime.block_on(sweep.follow(&mut results, &mut interrupts));
    // Do not wait for runs in progress; they end with the process.
    runtime.shutdown_background();
    sweep.finish(is_complete)
}

/// Runs seeds until the queue is empty.
fn run_worker(input: &SweepInput, sender: &UnboundedSender<(u64, SeedOutcome)>) {
    let SweepInput {
        scenario,
        options,
        queue,
    } = input;
    let take_seed = || queue.lock().unwrap_or_else(PoisonError::into_inner).next();
    while let Some(seed) = take_seed() {
        let mut scenario = scenario.clone();
        scenario.seed = seed;
        scenario.spec.seed = Some(seed);
        // A panic is a finding for this seed and must not stop the sweep.
        let run = AssertUnwindSafe(|| simulate_scenario(&scenario, options, &Progress::default()));
        let outcome = match catch_unwind(run) {
            Ok(Ok(simulated)) => Ok(Box::new(simulated)),
            Ok(Err(NotStarted::Usage(reason) | NotStarted::Preflight(reason))) => {
                Err(Ending::NotStarted(&reason).decide())
            }
            Err(panic) => Err(panicked(&*panic)),
        };
        if sender.send((seed, outcome)).is_err() {
            return;
        }
    }
    options.processors.release();
}

/// Collects and reports the outcomes of a range of seeds.
struct Sweep<'a> {
    options: &'a SimOptions,
    seeds: Seeds,
    name: String,
    /// The next seed to report. Seeds are reported in order.
    next: u64,
    /// Outcomes that arrived before that of an earlier seed.
    waiting: BTreeMap<u64, SeedOutcome>,
    decisions: SeedDecisions,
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
                _ = ticks.tick() => output::progress(&self.progress()),
            }
        }
    }

    fn progress(&self) -> String {
        let Seeds { first, last } = self.seeds;
        let total = pluralize((last - first).saturating_add(1), "seed");
        let completed = self.next - first;
        let failed = completed - self.decisions.passed();
        format!("{} of {total}, {failed} did not pass", grouped(completed))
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
        let last_line = result.as_ref().map(|it| conclusion(it, &decision).sentence);
        let brief = Decision {
            exit: decision.exit,
            reason: last_line.unwrap_or_else(|| decision.reason.clone()),
        };
        // Store the result of the first failing seed only.
        let file = result
            .filter(|_| decision.exit != Exit::Passed && !self.has_result)
            .and_then(|result| self.store_result(seed, &result));
        if self.options.output.json {
            let output = decision_json(&decision, file.as_deref());
            print_seed_json(output, self.options, seed);
        } else if decision.exit != Exit::Passed {
            let line = brief.line().unwrap_or_default();
            let repeat = repeat_command(self.options, seed);
            print_line(&format!("seed {seed}: {line}; again: {repeat}"));
        }
        if decision.exit == Exit::Passed && !caveats.is_empty() {
            self.qualified += 1;
            self.first_qualified
                .get_or_insert_with(|| format!("seed {seed}: {}", caveats.join("; ")));
        }
        self.decisions.add(seed, &brief);
    }

    /// Writes the result of a seed and returns its path.
    fn store_result(&mut self, seed: u64, result: &RunResult) -> Option<PathBuf> {
        self.has_result = true;
        let out = create_result_directory(self.options.output.out.clone(), &self.name);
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
    fn finish(mut self, is_complete: bool) -> Exit {
        if !is_complete {
            let progress = self.progress();
            self.decisions.interrupt(&progress);
        }
        let mut decision = self.decisions.decide();
        if decision.exit == Exit::Passed {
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
        if !self.options.output.json {
            print_conclusion(&Conclusion::of(&decision), &decision);
        } else if !is_complete {
            // Without this message, the missing seeds would appear to have passed.
            print_diagnostic(&decision.reason);
        }
        decision.exit
    }
}
