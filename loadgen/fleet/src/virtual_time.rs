//! A scenario in virtual time: the members, the time line, the counting and the verdict of a live run, without a socket and
//! without waiting. The same seed is the same run, and its digest says so.
//!
//! The fleet is in small parts of whole clusters, whatever the machine: each is a simulation of its own with a portal of its
//! own. They know nothing of each other, so each goes through the run by itself, one after the other on each processor, while
//! all that it touches is at hand; and what they have counted is merged as shards are.
//!
//! - `part`: a part, and what the time line does to it.
//! - `eyes`: what is counted of it, and its [`Trace`].
//!
//! Parts have about 100 agents, whatever the number of CPUs. They fit the CPU cache, and a seed gives the same run on every
//! machine.

mod eyes;
mod part;

use std::collections::BTreeMap;
use std::num::NonZero;
use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use agent_core::time::Monotonic;
use protocol::time::Timestamp;
use record::label::ByLabel;
use record::micros::Window;
use record::result::{Generator, Protocol, RunInfo};
use record::series::Gauge;
use record::{Decision, Micros, RequestCounters, RunResult};
use scenario::{Population, Scenario};

use fleet_sim::simulation::STARTED_AT;
pub use fleet_sim::simulation::{Digest, Wire};

pub use self::eyes::Trace;
use self::part::Part;
use crate::metrics::report::{Merged, PartReported, run_info};
use crate::plan::NotStarted;
use crate::target::embedded::PortalRefused;
use crate::timeline::agenda::{Agenda, Due};
use crate::usage;

/// What is otherwise in virtual time than live. All else is decided by the same code; what a request meets, too.
pub const OTHERWISE: &str = "requests take a simulated 10 to 80 ms and never start late, connections survive broken responses and idle periods, and \
 encryption is simulated";

/// So many agents are in a part, but for what whole clusters make of it. What so few agents, their nodes and their portal
/// remember fits into a processor's own cache. Another number would be another run.
const PART_AGENTS: u64 = 100;

/// What a run in virtual time is given beside its scenario.
#[derive(Debug, Clone)]
pub struct Options {
    /// How much of the real wire there is between agents and portal.
    pub wire: Wire,
    /// What it may work on beside the caller's thread. A run that is traced does not.
    pub processors: Processors,
    /// Where its events are written before they happen.
    pub trace: Option<Trace>,
    /// Versions by program, for the result.
    pub versions: BTreeMap<String, String>,
    /// The commit that the program was built from, for the result.
    pub commit: Option<String>,
}

/// A run that is over.
#[derive(Debug)]
pub struct Simulated {
    /// What came of it, judged.
    pub result: RunResult,
    /// The verdict.
    pub decision: Decision,
    /// What went through all machines: two runs with one digest were the same run.
    pub digest: Digest,
}

/// Processors that have nothing to do, for all runs that are under way: one that finds some has its parts go on there too. A
/// clone is another handle to the same.
#[derive(Debug, Clone, Default)]
pub struct Processors(Arc<AtomicUsize>);

impl Processors {
    /// All of the machine but the caller's own.
    pub fn others() -> Self {
        let all = thread::available_parallelism().map_or(1, NonZero::get);
        Self(Arc::new(AtomicUsize::new(all - 1)))
    }

    /// Somebody who worked on one is through.
    pub fn give(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }

    /// One, until it is dropped, if there is any.
    fn take(&self) -> Option<Taken<'_>> {
        let one_less = |free: usize| free.checked_sub(1);
        let taken = (self.0).fetch_update(Ordering::Relaxed, Ordering::Relaxed, one_less);
        taken.ok().map(|_| Taken(self))
    }
}

/// A processor that a run works on.
struct Taken<'a>(&'a Processors);

impl Drop for Taken<'_> {
    fn drop(&mut self) {
        self.0.give();
    }
}

/// How far a run is, and how it is ended before its time. A clone is another handle to the same.
#[derive(Debug, Clone, Default)]
pub struct Progress(Arc<Mutex<Reached>>);

#[derive(Debug, Default)]
struct Reached {
    /// How far each part is.
    parts: Vec<Duration>,
    /// Whether somebody has ended the run.
    is_ended: bool,
}

impl Progress {
    /// How much virtual time has passed, the mean of all parts.
    pub fn at(&self) -> Duration {
        let reached = self.lock();
        let parts = u32::try_from(reached.parts.len()).unwrap_or(u32::MAX);
        let all: Duration = reached.parts.iter().sum();
        all.checked_div(parts).unwrap_or_default()
    }

    /// Ends the run. It reports those parts that are through; where none is, those that have come the furthest.
    pub fn end(&self) {
        self.lock().is_ended = true;
    }

    fn is_ended(&self) -> bool {
        self.lock().is_ended
    }

    /// Some parts go on to a moment, unless the run ends before.
    fn goes_on(&self, parts: &[Part<'_>], to: Duration) -> bool {
        let mut reached = self.lock();
        if reached.is_ended {
            return false;
        }
        for part in parts {
            reached.parts[part.number()] = to;
        }
        true
    }

    fn lock(&self) -> MutexGuard<'_, Reached> {
        locked(&self.0)
    }
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Why a scenario cannot be run in virtual time, whatever its seed.
pub fn not_here(scenario: &Scenario) -> Option<String> {
    let checks_in = |population: &&Population| population.protocol == Protocol::CheckIn;
    let population = scenario.populations.iter().find(checks_in)?;
    Some(format!(
        "population `{}` uses the check-in protocol, which virtual time does not support; use `loadgen run`",
        population.name
    ))
}

/// Runs a scenario to its end.
///
/// # Errors
/// When its portals refuse what they are to begin with, or the system gives no threads.
///
/// # Panics
/// With the panic of an agent or a portal.
pub fn simulate(
    scenario: &Scenario,
    options: &Options,
    progress: &Progress,
) -> Result<Simulated, NotStarted> {
    if let Some(why) = not_here(scenario) {
        return Err(NotStarted::Usage(vec![why]));
    }
    let clusters: u64 = scenario.populations.iter().map(Population::clusters).sum();
    let agents: u64 = scenario.populations.iter().map(|it| it.count).sum();
    let parts = agents.div_ceil(PART_AGENTS).min(clusters).max(1) as usize;
    progress.lock().parts = vec![Duration::ZERO; parts];
    // A condition is about the whole fleet, and a trace has its events in their order.
    let together = options.trace.is_some() || Agenda::has_conditions(scenario);
    let run = Run {
        scenario,
        options,
        progress,
        parts,
        at_once: if together { parts } else { 1 },
        next: AtomicUsize::new(0),
        sum: Mutex::new(Sum::new(scenario, options, Duration::ZERO)),
    };
    let worked: Result<Vec<()>, NotStarted> = thread::scope(|scope| {
        let mut others = Vec::new();
        let here = run.work(|| {
            while run.has_more()
                && let Some(processor) = options.processors.take()
            {
                let run = &run;
                let other = thread::Builder::new().spawn_scoped(scope, move || {
                    let _until_the_end = processor;
                    run.work(|| {})
                });
                others.push(other);
            }
        });
        let others = others.into_iter().map(|other| match other {
            Ok(other) => match other.join() {
                Ok(worked) => worked,
                Err(panic) => std::panic::resume_unwind(panic),
            },
            Err(error) => Err(NotStarted::Preflight(vec![format!(
                "cannot start a simulation thread: {error}"
            )])),
        });
        std::iter::once(here).chain(others).collect()
    });
    worked?;
    let sum = run.sum.into_inner().unwrap_or_else(PoisonError::into_inner);
    Ok(sum.judged(parts))
}

/// A run under way, for all threads that work at it.
struct Run<'a> {
    scenario: &'a Scenario,
    options: &'a Options,
    progress: &'a Progress,
    /// How many parts there are.
    parts: usize,
    /// How many of them go through the run together.
    at_once: usize,
    /// The first part that nobody has begun.
    next: AtomicUsize,
    sum: Mutex<Sum<'a>>,
}

impl Run<'_> {
    /// Whether there are parts that nobody has begun.
    fn has_more(&self) -> bool {
        self.next.load(Ordering::Relaxed) < self.parts && !self.progress.is_ended()
    }

    /// Brings parts through the run until none is left; does something as soon as it has taken one.
    fn work(&self, mut has_taken: impl FnMut()) -> Result<(), NotStarted> {
        while self.has_more() {
            let first = self.next.fetch_add(self.at_once, Ordering::Relaxed);
            if first >= self.parts {
                break;
            }
            has_taken();
            // Nobody needs the others any more.
            let ended = self.run(first..first + self.at_once);
            let ended = ended.inspect_err(|_| self.progress.end())?;
            locked(&self.sum).add(ended);
        }
        Ok(())
    }

    fn run(&self, numbers: Range<usize>) -> Result<Ended, NotStarted> {
        let before = usage::thread_cpu_us();
        let parts =
            numbers.map(|number| Part::new(self.scenario, self.options, number, self.parts));
        let parts: Result<Vec<Part<'_>>, PortalRefused> = parts.collect();
        let mut parts = parts.map_err(|why| NotStarted::Preflight(vec![why.to_string()]))?;
        let reached = go(&mut parts, self.scenario, self.progress);
        let mut parts: Vec<PartEnded> = parts.into_iter().map(Part::end).collect();
        if let Some(first) = parts.first_mut() {
            first.reported.shard.generator.cpu_us = usage::thread_cpu_us() - before;
        }
        Ok(Ended { reached, parts })
    }
}

/// Parts that have gone through the run together.
struct Ended {
    /// How far they came.
    reached: Duration,
    parts: Vec<PartEnded>,
}

/// A part that has ended.
struct PartEnded {
    number: usize,
    reported: PartReported,
    digest: Digest,
    ended_at: Timestamp,
}

/// Lets parts go through the run: the time line, and a look at the gauges each second. Tells how far they came.
fn go(parts: &mut [Part<'_>], scenario: &Scenario, progress: &Progress) -> Duration {
    let duration = scenario.duration;
    let mut agenda = Agenda::of(scenario);
    let (mut reached, mut second) = (Duration::ZERO, 1);
    while reached < duration {
        let next_step = agenda.next_at().unwrap_or(duration);
        let next = Duration::from_secs(second).min(next_step).min(duration);
        if !progress.goes_on(parts, next) {
            break;
        }
        if !advance(parts, monotonic(next)) {
            // Nothing more comes of them: they are through.
            return duration;
        }
        reached = next;
        if reached == duration {
            break;
        }
        let due = agenda.by(reached);
        if !due.is_empty() {
            go_through(parts, due);
            // What it does at once is seen in this second.
            if !advance(parts, monotonic(reached)) {
                return duration;
            }
        }
        if reached >= Duration::from_secs(second) {
            parts.iter_mut().for_each(Part::look);
            second += 1;
            if agenda.is_waited_for() {
                let (gauges, account) = stand(parts);
                go_through(parts, agenda.once(&gauges, &account));
            }
        }
    }
    reached
}

/// Does steps of the time line in all parts, one after the other.
fn go_through(parts: &mut [Part<'_>], due: Vec<Due<'_>>) {
    for (number, action) in due {
        for part in parts.iter_mut() {
            part.step(number, action);
        }
    }
}

/// How things stand in all parts together.
fn stand(parts: &mut [Part<'_>]) -> (ByLabel<Gauge, u64>, RequestCounters) {
    let (mut gauges, mut account) = (ByLabel::<Gauge, u64>::default(), RequestCounters::default());
    for tally in parts.iter_mut().flat_map(Part::tallies_mut) {
        for (gauge, count) in tally.gauges.iter() {
            gauges[gauge] += count;
        }
        account.add(&tally.recorder.metrics().account);
    }
    (gauges, account)
}

/// Lets everything happen that happens by a moment, unless an agent runs in a loop. In a trace, what happens first in the
/// whole fleet comes first.
fn advance(parts: &mut [Part<'_>], until: Monotonic) -> bool {
    if parts.iter().any(Part::is_traced) {
        while let Some((at, part)) = parts
            .iter_mut()
            .filter_map(|part| Some((part.next_at()?, part)))
            .min_by_key(|(at, _)| *at)
            && at <= until
        {
            if !part.run_until(at) {
                return false;
            }
        }
    }
    parts.iter_mut().all(|part| part.run_until(until))
}

/// What parts come to that have reached one moment: the furthest, which is the end of the run unless somebody has ended it.
struct Sum<'a> {
    scenario: &'a Scenario,
    options: &'a Options,
    reached: Duration,
    merged: Merged,
    digests: BTreeMap<usize, Digest>,
}

impl<'a> Sum<'a> {
    fn new(scenario: &'a Scenario, options: &'a Options, reached: Duration) -> Self {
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
            merged: Merged::into(RunResult::new(run, Vec::new())),
            digests: BTreeMap::new(),
        }
    }

    fn add(&mut self, ended: Ended) {
        if ended.reached < self.reached {
            return;
        }
        if ended.reached > self.reached {
            *self = Self::new(self.scenario, self.options, ended.reached);
        }
        for part in ended.parts {
            self.digests.insert(part.number, part.digest);
            self.merged.add(part.reported);
            let run = &mut self.merged.result.run;
            run.ended_at = run.ended_at.max(part.ended_at);
        }
    }

    /// The result of a run of so many parts.
    fn judged(self, parts: usize) -> Simulated {
        let digest = Digest::of_parts(self.digests.values().copied());
        let mut result = self.merged.whole();
        result.interrupted = self.digests.len() < parts || self.reached < self.scenario.duration;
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
        result.notes.insert(format!(
            "virtual time: {wire}; unlike in a live run, {OTHERWISE}"
        ));
        result.notes.insert(format!("digest: {digest}"));
        let decision = self.scenario.evaluate(&mut result);
        Simulated {
            result,
            decision,
            digest,
        }
    }
}

/// A moment of the run, as the clock of a simulation has it.
fn monotonic(moment: Duration) -> Monotonic {
    Monotonic::from_ms(ms(moment))
}

fn ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use scenario::shipped;

    use super::*;

    #[test]
    fn a_run_comes_to_the_same_wherever_it_works_and_gives_back_what_it_took() {
        let steady = shipped::find("steady").unwrap();
        let mut scenario = Scenario::parse(steady.name, steady.text).unwrap();
        scenario.populations[0].count = 3 * PART_AGENTS;
        scenario.duration = Duration::from_secs(30);
        let digest = |processors: &Processors| {
            let options = Options {
                wire: Wire::Typed,
                processors: processors.clone(),
                trace: None,
                versions: BTreeMap::new(),
                commit: None,
            };
            let simulated = simulate(&scenario, &options, &Progress::default());
            simulated.map(|it| it.digest).expect("it starts")
        };
        let (none, two) = (Processors::default(), Processors::default());
        two.give();
        two.give();
        assert_eq!(digest(&none), digest(&two));
        assert_eq!([none, two].map(|it| it.0.load(Ordering::Relaxed)), [0, 2]);
    }
}
