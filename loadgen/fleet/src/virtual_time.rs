//! Runs a scenario in virtual time, with the same agents, timeline, metrics and verdict as a live
//! run, but without sockets or waiting. The same seed gives the same run, which its digest
//! confirms.
//!
//! The fleet is divided into small partitions of whole clusters. Each is an independent simulation
//! with its own portal, so a CPU can run one partition to the end while its data stays in the
//! cache. Their metrics are merged like those of shards.
//!
//! - `layout`: the agents of each partition.
//! - `partition`: one partition, and the timeline backend for it.
//! - `observer`: the metrics of a partition.
//! - `trace`: the [`Trace`] of all events, or of one agent.
//!
//! Partitions have about 100 agents, regardless of the number of CPUs, so a seed gives the same run
//! on every machine.

mod layout;
mod observer;
pub mod outcome;
mod partition;
pub mod trace;

use std::collections::BTreeMap;
use std::ops::Range;
use std::panic::resume_unwind;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use agent_core::time::Monotonic;
use protocol::time::Timestamp;
use results::population::Protocol;
use results::traffic::{Gauge, RequestCounters};
use results::{ByLabel, Generator, Micros, RunInfo, RunResult, Window};
use scenario::Scenario;

use fleet_sim::simulation::{Digest, STARTED_AT, Wire};

use self::partition::Partition;
use self::trace::Trace;
use crate::metrics::report::{PartReport, ResultMerger, redacted_tags, run_info};
use crate::panics::lock;
use crate::plan::{NotStarted, preflight_failed};
use crate::targets::control::ControlError;
use crate::timeline::agenda::Agenda;
use crate::usage;

/// The differences between virtual time and a live run. Everything else uses the same code,
/// including fault injection.
pub const DIFFERENCES_FROM_LIVE: &str = "requests take a simulated 10 to 80 ms and never start late, \
     connections survive broken responses and idle periods, and encryption is simulated";

/// The number of agents in a partition, before rounding to whole clusters. Their state, their nodes
/// and their portal fit into one CPU's cache. Changing this number changes the run for every seed.
const PARTITION_AGENTS: u64 = 100;

/// The options of a virtual run that are not part of its scenario.
#[derive(Debug, Clone)]
pub struct Options {
    /// How much of the real wire format is used between agents and portal.
    pub wire: Wire,
    /// The CPUs that the run may use besides the calling thread. A traced run uses none.
    pub processors: Processors,
    /// The trace to which each event is written before it is handled.
    pub trace: Option<Trace>,
    /// The version of each binary, for the result.
    pub versions: BTreeMap<String, String>,
    /// The commit that the binary was built from, for the result.
    pub commit: Option<String>,
}

/// A pool of idle CPUs that concurrent runs share. A run takes idle CPUs to simulate more
/// partitions in parallel. Clones share the same pool.
#[derive(Debug, Clone, Default)]
pub struct Processors(Arc<AtomicUsize>);

impl Processors {
    /// A pool of all of the machine's CPUs except the caller's.
    pub fn others() -> Self {
        Self(Arc::new(AtomicUsize::new(usage::runtime_threads() - 1)))
    }

    /// Adds one CPU to the pool.
    pub fn release(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }

    /// Takes an idle CPU, if there is one, until the guard is dropped.
    fn take(&self) -> Option<ProcessorGuard<'_>> {
        let one_less = |free: usize| free.checked_sub(1);
        let result = self
            .0
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, one_less);
        result.ok().map(|_| ProcessorGuard(self))
    }
}

/// Returns its CPU to the pool when dropped.
struct ProcessorGuard<'a>(&'a Processors);

impl Drop for ProcessorGuard<'_> {
    fn drop(&mut self) {
        self.0.release();
    }
}

/// A handle for reading a run's progress and ending it early. Clones share the same state.
#[derive(Debug, Clone, Default)]
pub struct Progress(Arc<Mutex<ProgressState>>);

#[derive(Debug, Default)]
struct ProgressState {
    /// The virtual time that each partition has reached.
    partitions: Vec<Duration>,
    /// Whether the run was ended early.
    is_ended: bool,
}

impl Progress {
    /// The elapsed virtual time, as the mean over all partitions.
    pub fn at(&self) -> Duration {
        let state = lock(&self.0);
        let partitions = u32::try_from(state.partitions.len()).unwrap_or(u32::MAX);
        let all: Duration = state.partitions.iter().sum();
        all.checked_div(partitions).unwrap_or_default()
    }

    /// Ends the run early. The result covers the partitions that have finished or, if none has,
    /// those that got furthest.
    pub fn end(&self) {
        lock(&self.0).is_ended = true;
    }

    fn is_ended(&self) -> bool {
        lock(&self.0).is_ended
    }

    /// Records that `partitions` advance to `to`. Returns `false` if the run has been ended.
    fn advance_to(&self, partitions: &[Partition<'_>], to: Duration) -> bool {
        let mut state = lock(&self.0);
        if state.is_ended {
            return false;
        }
        for partition in partitions {
            state.partitions[partition.number()] = to;
        }
        true
    }
}

/// Runs a scenario to its end.
///
/// # Errors
/// If a portal rejects its initial state, or a thread cannot be started.
///
/// # Panics
/// If an agent or a portal panics.
pub fn simulate_scenario(
    scenario: &Scenario,
    options: &Options,
    progress: &Progress,
) -> Result<outcome::SimulationOutcome, NotStarted> {
    let partitions = layout::partition_count(scenario);
    lock(&progress.0).partitions = vec![Duration::ZERO; partitions];

    // Conditions apply to the whole fleet and a trace must be in time order, so both need all
    // partitions in lockstep.
    let lockstep = options.trace.is_some() || Agenda::has_conditions(scenario);
    let run = SharedRun {
        scenario,
        options,
        progress,
        partitions,
        batch_size: if lockstep { partitions } else { 1 },
        next: AtomicUsize::new(0),
        totals: Mutex::new(RunTotals::new(scenario, options, Duration::ZERO)),
    };

    let results: Result<Vec<()>, NotStarted> = thread::scope(|scope| {
        let mut others = Vec::new();
        let own_result = run.work(|| {
            while run.has_more()
                && let Some(processor) = options.processors.take()
            {
                let run = &run;
                let other = thread::Builder::new().spawn_scoped(scope, move || {
                    let _guard = processor;
                    run.work(|| {})
                });
                others.push(other);
            }
        });

        let others = others.into_iter().map(|other| match other {
            Ok(other) => other.join().unwrap_or_else(|panic| resume_unwind(panic)),
            Err(error) => Err(preflight_failed(format!(
                "cannot start a simulation thread: {error}"
            ))),
        });
        std::iter::once(own_result).chain(others).collect()
    });
    results?;

    let totals = run
        .totals
        .into_inner()
        .unwrap_or_else(PoisonError::into_inner);
    Ok(totals.evaluate(partitions))
}

/// The state of a run that its threads share.
struct SharedRun<'a> {
    scenario: &'a Scenario,
    options: &'a Options,
    progress: &'a Progress,
    partitions: usize,
    /// The number of partitions that run in lockstep.
    batch_size: usize,
    /// The first partition that has not been started.
    next: AtomicUsize,
    totals: Mutex<RunTotals<'a>>,
}

impl SharedRun<'_> {
    /// Whether any partition remains to be started.
    fn has_more(&self) -> bool {
        self.next.load(Ordering::Relaxed) < self.partitions && !self.progress.is_ended()
    }

    /// Runs batches of partitions until none is left. Calls `on_claim` after claiming each batch.
    fn work(&self, mut on_claim: impl FnMut()) -> Result<(), NotStarted> {
        while self.has_more() {
            let first = self.next.fetch_add(self.batch_size, Ordering::Relaxed);
            if first >= self.partitions {
                break;
            }
            on_claim();
            // An error ends the run, so that the other threads stop too.
            let batch = self.run(first..first + self.batch_size);
            let batch = batch.inspect_err(|_| self.progress.end())?;
            lock(&self.totals).add(batch);
        }
        Ok(())
    }

    fn run(&self, numbers: Range<usize>) -> Result<FinishedBatch, NotStarted> {
        let before = usage::thread_cpu_us();
        let partitions = numbers
            .map(|number| Partition::new(self.scenario, self.options, number, self.partitions));
        let partitions: Result<Vec<Partition<'_>>, ControlError> = partitions.collect();
        let mut partitions = partitions.map_err(preflight_failed)?;
        let reached = run_timeline(&mut partitions, self.scenario, self.progress);
        let mut partitions: Vec<FinishedPartition> =
            partitions.into_iter().map(Partition::end).collect();
        if let Some(first) = partitions.first_mut() {
            first.report.shard.generator.cpu_us = usage::thread_cpu_us() - before;
        }
        Ok(FinishedBatch {
            reached,
            partitions,
        })
    }
}

/// A batch of partitions that ran in lockstep.
struct FinishedBatch {
    /// The virtual time that the batch reached.
    reached: Duration,
    partitions: Vec<FinishedPartition>,
}

/// The outcome of one partition.
struct FinishedPartition {
    number: usize,
    report: PartReport,
    digest: Digest,
    ended_at: Timestamp,
}

/// Runs partitions through the timeline, and samples their gauges each second. Returns the virtual
/// time that they reached.
fn run_timeline(
    partitions: &mut [Partition<'_>],
    scenario: &Scenario,
    progress: &Progress,
) -> Duration {
    let duration = scenario.duration;
    let mut agenda = Agenda::new(scenario);
    let mut reached = Duration::ZERO;
    let mut second = 1;
    while reached < duration {
        let next_step = agenda.next_at().unwrap_or(duration);
        let next = Duration::from_secs(second).min(next_step).min(duration);
        if !progress.advance_to(partitions, next) {
            break;
        }
        if !advance(partitions, monotonic(next)) {
            // An agent is in a busy loop, so these partitions count as finished.
            return duration;
        }
        reached = next;
        if reached == duration {
            break;
        }
        let due = agenda.take_due(reached);
        if !due.is_empty() {
            perform_steps(partitions, due);
            // The immediate effects of the steps belong to this second's sample.
            if !advance(partitions, monotonic(reached)) {
                return duration;
            }
        }
        if reached >= Duration::from_secs(second) {
            partitions.iter_mut().for_each(Partition::sample_gauges);
            second += 1;
            if agenda.has_waiting_steps() {
                let (gauges, counters) = fleet_state(partitions);
                perform_steps(partitions, agenda.take_satisfied(&gauges, &counters));
            }
        }
    }
    reached
}

/// Performs each due step in every partition, in order.
fn perform_steps(partitions: &mut [Partition<'_>], due: Vec<usize>) {
    for number in due {
        for partition in partitions.iter_mut() {
            partition.step(number);
        }
    }
}

/// The gauges and request counters of all partitions together.
fn fleet_state(partitions: &mut [Partition<'_>]) -> (ByLabel<Gauge, u64>, RequestCounters) {
    let mut gauges = ByLabel::<Gauge, u64>::default();
    let mut counters = RequestCounters::default();
    for collector in partitions.iter_mut().flat_map(Partition::collectors_mut) {
        for (gauge, count) in collector.gauges.iter() {
            gauges[gauge] += count;
        }
        counters.add(&collector.recorder.metrics().account);
    }
    (gauges, counters)
}

/// Processes all events up to `until`. Returns `false` if an agent is in a busy loop. With a trace,
/// events are processed in time order across the whole fleet.
fn advance(partitions: &mut [Partition<'_>], until: Monotonic) -> bool {
    if partitions.iter().any(Partition::is_traced) {
        while let Some((at, partition)) = partitions
            .iter_mut()
            .filter_map(|partition| Some((partition.next_at()?, partition)))
            .min_by_key(|(at, _)| *at)
            && at <= until
        {
            if !partition.run_until(at) {
                return false;
            }
        }
    }
    partitions
        .iter_mut()
        .all(|partition| partition.run_until(until))
}

/// Merges the partitions that reached the latest virtual time, which is the end of the run unless
/// it was ended early.
struct RunTotals<'a> {
    scenario: &'a Scenario,
    options: &'a Options,
    reached: Duration,
    merger: ResultMerger,
    digests: BTreeMap<usize, Digest>,
}

impl<'a> RunTotals<'a> {
    fn new(scenario: &'a Scenario, options: &'a Options, reached: Duration) -> Self {
        crate::plan::secrets::register_credentials(&Default::default(), scenario);
        let whole = scenario.window();
        let window = Window {
            until: Micros::from(reached).max(whole.from).min(whole.until),
            ..whole
        };
        let run = RunInfo {
            versions: options.versions.clone(),
            commit: options.commit.clone(),
            ..run_info(scenario, window, STARTED_AT, STARTED_AT)
        };
        Self {
            scenario,
            options,
            reached,
            merger: ResultMerger::new(RunResult::new(run, Vec::new())),
            digests: BTreeMap::new(),
        }
    }

    fn add(&mut self, batch: FinishedBatch) {
        if batch.reached < self.reached {
            return;
        }
        if batch.reached > self.reached {
            *self = Self::new(self.scenario, self.options, batch.reached);
        }
        for partition in batch.partitions {
            self.digests.insert(partition.number, partition.digest);
            self.merger.add(partition.report);
            let run = &mut self.merger.result.run;
            run.ended_at = run.ended_at.max(partition.ended_at);
        }
    }

    /// Evaluates the result of a run that has this number of partitions.
    fn evaluate(self, partitions: usize) -> outcome::SimulationOutcome {
        let digest = Digest::of_parts(self.digests.values().copied());
        let mut result = self.merger.finish();
        result.unavailable = self.scenario.unavailable_in_simulation();
        result.details.parameters = self.scenario.parameters.clone();
        result.details.written_load = self.scenario.written_load.clone();
        result.details.tags = redacted_tags(&self.scenario.spec.tags);
        result.details.virtual_time = Some(true);
        result.details.declarations = self.scenario.spec.declarations.clone();
        result.interrupted =
            self.digests.len() < partitions || self.reached < self.scenario.duration;
        result.generator = Generator {
            processes: 1,
            rss_bytes_peak: usage::rss_bytes_peak(),
            files_peak: usage::open_files(),
            ..result.generator
        };

        let wire = match self.options.wire {
            Wire::Typed => "messages were passed in memory",
            Wire::Json => "messages were serialized as JSON",
            Wire::Signed => "messages were signed and serialized as HTTP",
        };
        let has = |protocol| {
            self.scenario
                .populations
                .iter()
                .any(|it| it.protocol == protocol)
        };
        let wire = match (has(Protocol::Pbx), has(Protocol::CheckIn)) {
            (_, false) => wire.to_owned(),
            (true, true) => format!("pbx {wire}, and check-ins were serialized as JSON"),
            (false, true) => "check-ins were serialized as JSON".to_owned(),
        };
        result.add_routine_note(format!(
            "virtual time: {wire}; unlike in a live run, {DIFFERENCES_FROM_LIVE}"
        ));
        result.notes.extend(self.scenario.unused_client_note());
        result.notes.insert(format!("digest: {digest}"));
        if let Some(name) = protocol::mutant::chosen() {
            result.details.mutant = Some(name.to_owned());
            result
                .notes
                .insert(format!("this run had a deliberate defect: --mutant {name}"));
        }

        let (decision, caveats) = verdict::evaluate_with_caveats(self.scenario, &mut result);
        outcome::SimulationOutcome {
            result,
            decision,
            caveats,
            digest,
        }
    }
}

/// Converts a time since the start of the run to the simulation's clock.
fn monotonic(offset: Duration) -> Monotonic {
    Monotonic::from_ms(ms(offset))
}

fn ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn digest_does_not_depend_on_cpus_and_cpus_are_returned() {
        let steady = scenario::shipped::find("steady").unwrap();
        let mut scenario = Scenario::parse(steady.name, steady.text).unwrap();
        scenario.populations[0].count = 3 * PARTITION_AGENTS;
        scenario.duration = Duration::from_secs(30);
        let digest = |processors: &Processors| {
            let options = Options {
                wire: Wire::Typed,
                processors: processors.clone(),
                trace: None,
                versions: BTreeMap::new(),
                commit: None,
            };
            let outcome = simulate_scenario(&scenario, &options, &Progress::default());
            outcome.map(|it| it.digest).expect("the run starts")
        };
        let none = Processors::default();
        let two = Processors::default();
        two.release();
        two.release();
        assert_eq!(digest(&none), digest(&two));
        assert_eq!([none, two].map(|it| it.0.load(Ordering::Relaxed)), [0, 2]);
    }
}
