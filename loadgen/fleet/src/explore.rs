//! Searches random schedules for failures, and shrinks failing scenarios, in virtual time on all
//! CPUs.
//!
//! `fleet_sim` generates the schedules and `scenario` chooses how to shrink them. This module runs
//! them. The results depend on the seeds, but not on the number of CPUs.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;

use fleet_sim::simulation::schedule::Schedule;
use results::population::Protocol;
use results::{Exit, grouped, pluralize};
use scenario::Scenario;
use scenario::draft::Draft;
use verdict::finding::{Check, Failure};
use verdict::shrink::{Case, Runner};

use crate::panics::lock;
use crate::plan::NotStarted;
use crate::usage::runtime_threads;
use crate::virtual_time::{Options, Processors, Progress, simulate_scenario};
use fleet_sim::simulation::Wire;

/// Random fault schedules cannot run on a fleet.
#[derive(Debug, thiserror::Error)]
pub enum SearchError {
    #[error(
        "population `{0}` uses the check-in protocol, but schedules are only generated for `pbx` agents; remove it"
    )]
    CheckInPopulation(String),
    #[error("the schedule of seed {seed} cannot run on this fleet: {reason}")]
    Schedule { seed: u64, reason: String },
}

/// A draft scenario could not be run.
#[derive(Debug, thiserror::Error)]
enum DraftError {
    #[error("{0}")]
    Invalid(scenario::ValidationErrors),
    #[error("{}", reasons.join("; "))]
    NotStarted { reasons: Vec<String> },
}

enum ScheduleOutcome {
    Stopped,
    Passed,
    Failed(Box<Case>),
}

/// Why a search ended before its last seed.
#[derive(PartialEq)]
enum SearchEnd {
    Stopped,
    FirstFailure,
}

/// Runs scenarios, and lets another thread follow or stop the work.
#[derive(Debug, Default)]
pub struct Explorer(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// The runs in progress, by their number.
    running: BTreeMap<u64, Progress>,
    runs: u64,
    is_out_of_time: bool,
    is_stopped: bool,
    /// `None` unless schedules are searched.
    search: Option<SearchProgress>,
    /// The smallest failing scenario so far.
    smallest: Option<ScenarioSize>,
}

#[derive(Debug, Clone, Copy)]
struct SearchProgress {
    planned: u64,
    finished: u64,
    failed: u64,
}

#[derive(Debug, Clone, Copy)]
struct ScenarioSize {
    agents: u64,
    steps: usize,
}

/// The result of a search.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Search {
    /// The number of schedules that ran to their end.
    pub schedules: u64,
    /// The number of those that failed.
    pub failed: u64,
    /// For each failed check, the first seed and its scenario.
    pub findings: Vec<(u64, Case)>,
}

impl Explorer {
    /// Lets the search finish its current schedules, but start no others.
    pub fn end_search(&self) {
        self.state().is_out_of_time = true;
    }

    /// Abandons the runs in progress, and starts no others.
    pub fn stop(&self) {
        let mut state = self.state();
        state.is_stopped = true;
        state.running.values().for_each(Progress::end);
    }

    pub fn is_stopped(&self) -> bool {
        self.state().is_stopped
    }

    /// A progress line.
    pub fn status(&self) -> String {
        let state = self.state();
        if let Some(ScenarioSize { agents, steps }) = state.smallest {
            return format!(
                "shrinking: {} and {} still fail, after {} in all",
                pluralize(agents, "agent"),
                pluralize(steps as u64, "step"),
                pluralize(state.runs, "run")
            );
        }

        let Some(search) = state.search else {
            return "running the scenario".to_owned();
        };
        let failures = match search.failed {
            0 => "no failure".to_owned(),
            failed => format!("{} failed", grouped(failed)),
        };
        let planned = pluralize(search.planned, "schedule");
        format!("{} of {planned}, {failures}", grouped(search.finished))
    }

    /// Runs the schedule of each seed on the fleet of `scenario`, whose file is `fleet`. Stops at
    /// the first failure unless `keep_going` is set.
    ///
    /// # Errors
    /// If the schedules cannot run on this fleet.
    pub fn search_schedules(
        &self,
        scenario: &Scenario,
        fleet: &Draft,
        seeds: RangeInclusive<u64>,
        keep_going: bool,
    ) -> Result<Search, SearchError> {
        let mut populations = scenario.populations.iter();
        if let Some(population) =
            populations.find(|population| population.protocol != Protocol::Pbx)
        {
            return Err(SearchError::CheckInPopulation(population.name.clone()));
        }
        let (first, last) = seeds.into_inner();
        let count = usize::try_from(last - first).map_or(usize::MAX, |span| span.saturating_add(1));

        let publish = |search: &Search| {
            self.state().search = Some(SearchProgress {
                planned: count as u64,
                finished: search.schedules,
                failed: search.failed,
            });
        };
        publish(&Search::default());
        let search = Mutex::new(Search::default());
        let end = self.first(count, |index| {
            if index > 0 && self.state().is_out_of_time {
                return Some(Ok(SearchEnd::Stopped));
            }
            let seed = first + index as u64;
            let case = match self.run_schedule(seed, scenario, fleet) {
                Ok(ScheduleOutcome::Passed) => None,
                Ok(ScheduleOutcome::Failed(case)) => Some(*case),
                Ok(ScheduleOutcome::Stopped) => return Some(Ok(SearchEnd::Stopped)),
                Err(error) => return Some(Err(error)),
            };

            let mut search = lock(&search);
            search.schedules += 1;
            let has_failed = case.is_some();
            if let Some(case) = case {
                search.add(seed, case);
            }
            publish(&search);
            (has_failed && !keep_going).then_some(Ok(SearchEnd::FirstFailure))
        });

        let mut search = search.into_inner().unwrap_or_else(PoisonError::into_inner);
        // Other CPUs may have run later seeds, which must not change the result.
        if let Some((index, reason)) = end
            && reason? == SearchEnd::FirstFailure
        {
            search.schedules = index as u64 + 1;
            search.failed = 1;
            search.findings.truncate(1);
        }
        Ok(search)
    }

    fn run_schedule(
        &self,
        seed: u64,
        scenario: &Scenario,
        fleet: &Draft,
    ) -> Result<ScheduleOutcome, SearchError> {
        let schedule = Schedule::generate(seed, scenario, fleet);
        let failures = self
            .failures(schedule.draft())
            .map_err(|reason| SearchError::Schedule { seed, reason })?;
        let Some(failures) = failures else {
            return Ok(ScheduleOutcome::Stopped);
        };

        let failure = failures.into_iter().find(|failure| match failure.check {
            Check::Invariant(number) => schedule.checks(number),
            _ => true,
        });
        Ok(match failure {
            Some(failure) => {
                ScheduleOutcome::Failed(Box::new(Case::new(schedule.draft().clone(), failure)))
            }
            None => ScheduleOutcome::Passed,
        })
    }

    /// Runs a scenario and returns its failures, or `None` if it was stopped.
    ///
    /// # Errors
    /// If the scenario is invalid or cannot start.
    pub fn failures(&self, draft: &Draft) -> Result<Option<Vec<Failure>>, String> {
        let evaluated = self.evaluate(draft).map_err(|error| error.to_string())?;
        Ok(evaluated.map(|(_, failures)| failures))
    }

    /// Like [`Self::failures`], with the exit status that `loadgen sim` would have.
    fn evaluate(&self, draft: &Draft) -> Result<Option<(Exit, Vec<Failure>)>, DraftError> {
        let progress = Progress::default();
        let scenario = draft.to_scenario().map_err(DraftError::Invalid)?;
        let number = {
            let mut state = self.state();
            if state.is_stopped {
                return Ok(None);
            }
            state.runs += 1;
            let number = state.runs;
            state.running.insert(number, progress.clone());
            number
        };
        let options = Options {
            wire: Wire::Typed,
            processors: Processors::default(),
            trace: None,
            versions: BTreeMap::new(),
            commit: None,
        };
        let run = AssertUnwindSafe(|| simulate_scenario(&scenario, &options, &progress));
        let outcome = catch_unwind(run);
        self.state().running.remove(&number);
        match outcome {
            Ok(Ok(outcome)) if outcome.result.interrupted => Ok(None),
            Ok(Ok(outcome)) => Ok(Some((
                outcome.decision.exit,
                Failure::all_in(&outcome.result),
            ))),
            Ok(Err(NotStarted::Usage(reasons) | NotStarted::Preflight(reasons))) => {
                Err(DraftError::NotStarted { reasons })
            }
            Err(panic) => {
                let message = panic.downcast_ref::<String>().map(String::as_str);
                let message = message.or_else(|| panic.downcast_ref::<&str>().copied());
                let failure = Failure::panic(message.unwrap_or("no message"));
                Ok(Some((Exit::Broken, vec![failure])))
            }
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.0)
    }
}

impl Search {
    /// Counts a failure, and keeps the lowest seed of each check.
    fn add(&mut self, seed: u64, case: Case) {
        self.failed += 1;
        let mut findings = self.findings.iter_mut();
        match findings.find(|(_, known)| known.name() == case.name()) {
            Some((known_seed, _)) if *known_seed < seed => {}
            Some(known) => *known = (seed, case),
            None => self.findings.push((seed, case)),
        }
        self.findings.sort_by_key(|(seed, _)| *seed);
    }
}

impl Runner for Explorer {
    fn run(&self, draft: &Draft) -> Option<Vec<Failure>> {
        let (exit, failures) = self.evaluate(draft).ok()??;
        // A run in which the portal never responds is reported as aborted, not as failed.
        (exit != Exit::Preflight).then_some(failures)
    }

    fn first<T: Send>(
        &self,
        count: usize,
        test: impl Fn(usize) -> Option<T> + Sync,
    ) -> Option<(usize, T)> {
        let next = AtomicUsize::new(0);
        let found = Mutex::new(BTreeMap::new());
        // Indices are taken in order and every test finishes, so the lowest match is never missed.
        let work = || {
            while lock(&found).is_empty() && !self.is_stopped() {
                let index = next.fetch_add(1, Relaxed);
                if index >= count {
                    return;
                }
                if let Some(value) = test(index) {
                    lock(&found).insert(index, value);
                }
            }
        };
        thread::scope(|scope| {
            for _ in 1..runtime_threads().min(count) {
                // If no thread can be started, this one does all the work.
                if thread::Builder::new().spawn_scoped(scope, work).is_err() {
                    break;
                }
            }
            work();
        });
        lock(&found).pop_first()
    }

    fn progress(&self, draft: &Draft) {
        self.state().smallest = Some(ScenarioSize {
            agents: draft.agents(),
            steps: draft.steps(),
        });
    }
}
