//! `loadgen sim` for a suite: one worker thread for each CPU takes the runs in order. A worker that
//! finds none left lends its CPU to the remaining runs.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use fleet::usage::runtime_threads;
use fleet::virtual_time::{Options, Processors, Progress, simulate_scenario};
use fleet_cli::Usage;
use fleet_cli::options::ScenarioArgs;
use fleet_cli::output::{self, print_diagnostic};
use fleet_cli::run::{Interrupts, SavedResult, create_listener, create_result_directory};
use results::Exit;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use super::arguments::{Restriction, enforce};
use super::earlier::Target;
use super::ledger::Ledger;
use super::outcome::Outcome;
use super::plan::{Loaded, PlannedRun, plan};
use crate::cli::SimOptions;
use crate::sim;

pub(crate) fn run(names: &[String], options: &SimOptions) -> Result<Exit, Usage> {
    enforce(restrictions(options))?;
    let alone = |arguments: &ScenarioArgs| SimOptions {
        scenario: arguments.clone(),
        ..options.clone()
    };
    let load = |arguments: &ScenarioArgs, text: &str| {
        let (scenario, mut notes) = sim::load(&alone(arguments), text)?;
        notes.extend(sim::warnings(&scenario));
        Ok(Loaded { scenario, notes })
    };
    let runs = plan(
        names,
        &options.scenario,
        &options.suite.each,
        options.seeds,
        load,
    )?;

    let repeat = |run: &PlannedRun| sim::repeat_command(&alone(&run.arguments), run.scenario.seed);
    let commands = runs.iter().map(repeat).collect();
    let mut ledger = Ledger::new(&runs, commands, options.output.json);
    let resume = options.suite.only_failed.then_some(Target::VirtualTime);
    let opened = create_listener().and_then(|listener| {
        ledger
            .open(options.output.out.clone(), resume)
            .map(|()| listener)
    });
    let (mut interrupts, runtime) = match opened {
        Ok(listener) => listener,
        Err(problem) => return Ok(ledger.abort(problem)),
    };
    let pending = ledger.pending();
    for &index in &pending {
        ledger.print_notes(index, &runs[index].notes);
    }

    let queue = Queue {
        runs: &runs,
        directories: ledger.directories(),
        progress: runs.iter().map(|_| Progress::default()).collect(),
        pending,
        next: AtomicUsize::new(0),
        options: Options {
            processors: Processors::default(),
            ..sim::fleet_options(options.wire)
        },
    };
    thread::scope(|scope| {
        let (sender, mut outcomes) = unbounded_channel();
        for worker in 0..runtime_threads() {
            let queue = &queue;
            let sender = sender.clone();
            let spawned = thread::Builder::new().spawn_scoped(scope, move || queue.work(&sender));
            // One worker is enough to finish the suite.
            if let (0, Err(error)) = (worker, spawned) {
                return Ok(ledger.abort(format!("cannot start a simulation thread: {error}")));
            }
        }
        drop(sender);
        runtime.block_on(follow(&queue, &mut outcomes, &mut interrupts, &mut ledger));
        Ok(ledger.finish())
    })
}

fn restrictions(options: &SimOptions) -> [Restriction; 2] {
    [
        Restriction {
            option: "--trace",
            is_violated: options.trace.is_some(),
            reason: "its file holds the events of one run; give it one scenario, without --each",
        },
        Restriction {
            option: "--history",
            is_violated: options.history.is_some(),
            reason: "it follows an agent of one run; give it one scenario, without --each",
        },
    ]
}

/// Records the outcomes as they arrive, until all workers have ended.
async fn follow(
    queue: &Queue<'_>,
    outcomes: &mut UnboundedReceiver<(usize, Outcome)>,
    interrupts: &mut Interrupts,
    ledger: &mut Ledger<'_>,
) {
    let mut ticks = sim::progress_ticker();
    loop {
        tokio::select! {
            biased;
            _ = interrupts.next() => {
                queue.stop();
                print_diagnostic("interrupted: reporting partial results");
            }
            received = outcomes.recv() => {
                let Some((index, outcome)) = received else {
                    return;
                };
                ledger.record(index, outcome);
                ledger.print_rows();
            }
            _ = ticks.tick() => {
                ledger.checkpoint();
                output::progress(&ledger.progress());
            }
        }
    }
}

/// The data that the workers share. Each list but `pending` has an item for each run.
struct Queue<'a> {
    runs: &'a [PlannedRun],
    directories: Vec<PathBuf>,
    progress: Vec<Progress>,
    /// The indexes of the runs to perform.
    pending: Vec<usize>,
    /// The first of those that no worker has taken.
    next: AtomicUsize,
    options: Options,
}

impl Queue<'_> {
    fn work(&self, outcomes: &UnboundedSender<(usize, Outcome)>) {
        while let Some(&index) = self.pending.get(self.next.fetch_add(1, Ordering::Relaxed)) {
            let outcome = catch_unwind(AssertUnwindSafe(|| self.simulate(index)))
                .unwrap_or_else(|panic| Outcome::without_result(sim::panicked(&*panic)));
            if outcomes.send((index, outcome)).is_err() {
                return;
            }
        }
        self.options.processors.release();
    }

    fn simulate(&self, index: usize) -> Outcome {
        let scenario = &self.runs[index].scenario;
        let directory = self.directories[index].clone();
        let directory = match create_result_directory(Some(directory), &scenario.name) {
            Ok(directory) => directory,
            Err(problem) => return Outcome::aborted(vec![problem]),
        };
        let simulated = match simulate_scenario(scenario, &self.options, &self.progress[index]) {
            Ok(simulated) => simulated,
            Err(not_started) => return not_started.into(),
        };

        let saved = SavedResult::save_in_suite(&simulated.result, &directory);
        let mut outcome = Outcome::of_result(&simulated.result, &saved, simulated.decision);
        // Every run has a digest, which would hide the notes that matter. The result keeps it.
        let digest = simulated.digest.to_string();
        outcome.notes.retain(|note| !note.ends_with(&digest));
        outcome
    }

    /// Ends the runs in progress, and starts no more.
    fn stop(&self) {
        self.next.fetch_max(self.runs.len(), Ordering::Relaxed);
        self.progress.iter().for_each(Progress::end);
    }
}
