//! Gives a finished run its verdict, in three steps:
//!
//! 1. `measure` evaluates each expectation, check and invariant, and finds the run's incidents.
//! 2. `decide` turns the measurements into typed problems and qualifications. The worst problem
//!    gives the exit status.
//! 3. `wording` writes the reason, the last line and the notes. The summary and the JUnit report
//!    show those.
//!
//! No step interprets a text. To correct a verdict, change `decide`; to correct a sentence, change
//! `wording`.
//!
//! `diagnosis` gives `results` the faults that can explain an incident. `certain_overload` and
//! `rejection` recognize two verdicts that are certain before a run ends.
//!
//! The verdict on a single expectation belongs in `scenario::expect`.
//!
//! A `Problem` keeps a run from passing, and a `Qualification` does not. An expectation's stored
//! `text` must not change, because it is a JUnit name; give it a `Caption` instead.

pub(crate) mod certain_overload;
pub(crate) mod decide;
pub(crate) mod diagnosis;
pub(crate) mod measure;
pub(crate) mod rejection;
pub(crate) mod wording;

use results::population::{HISTORIES_MAX, ProcessEvidence};
use results::run::CommandRun;
use results::{Decision, Details, RunResult};
use results::{Evaluation, Verdict};

use self::decide::Assessment;
use self::measure::Measurements;
use self::wording::Texts;
use scenario::{PortalKind, Scenario};

/// Evaluates a run of this scenario, writes each expectation's evaluation and the verdict into
/// `result`, and returns the verdict. Any earlier evaluation is replaced.
pub fn evaluate(scenario: &Scenario, result: &mut RunResult) -> Decision {
    let (decision, _) = evaluate_in(scenario, result, Clock::Real);
    decision
}

/// Like [`evaluate`], without the trends and the real pace of a live run. Also returns
/// the clauses that qualify the verdict.
pub fn evaluate_with_caveats(
    scenario: &Scenario,
    result: &mut RunResult,
) -> (Decision, Vec<String>) {
    evaluate_in(scenario, result, Clock::Virtual)
}

/// The time in which a run took place.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Clock {
    Real,
    Virtual,
}

fn evaluate_in(
    scenario: &Scenario,
    result: &mut RunResult,
    clock: Clock,
) -> (Decision, Vec<String>) {
    let scenario = &*scenario.with_command_ends(&CommandRun::ends_in(&result.timeline));
    let declarations = result.details.declarations.clone();
    let measurements = Measurements::take(scenario, &declarations, result, clock);

    let run = FinishedRun::new(scenario, result, &result.details);
    let assessment = Assessment::new(run, &measurements);
    let texts = Texts::new(run, &measurements, &assessment, clock);

    let outcome = texts.store(scenario, result);
    keep_failing_processes(result);
    outcome
}

/// Keeps the evidence of the agent processes that a failure is about. If it names none, any will
/// do as an example.
fn keep_failing_processes(result: &mut RunResult) {
    let failed = result
        .expectations
        .iter()
        .filter(|it| it.verdict == Verdict::Fail);
    let named: Vec<_> = failed
        .flat_map(Evaluation::histories)
        .map(|it| &it.agent)
        .collect();
    let is_failing = |it: &ProcessEvidence| it.has_violated_invariant || named.contains(&&it.agent);
    let processes = &mut result.details.processes;
    processes.sort_by_key(|it| (!is_failing(it), it.agent.clone()));
    let failing = processes.iter().filter(|it| is_failing(it)).count();
    processes.truncate(match result.verdict {
        Verdict::Pass => 0,
        _ => failing.clamp(1, HISTORIES_MAX),
    });
}

/// A scenario together with what a run of it has recorded.
#[derive(Clone, Copy)]
pub(crate) struct FinishedRun<'a> {
    scenario: &'a Scenario,
    result: &'a RunResult,
    details: &'a Details,
}

impl<'a> FinishedRun<'a> {
    pub(crate) fn new(scenario: &'a Scenario, result: &'a RunResult, details: &'a Details) -> Self {
        Self {
            scenario,
            result,
            details,
        }
    }
}

fn portal_kind_of(result: &RunResult) -> PortalKind {
    match result.run.portal {
        None => PortalKind::Embedded,
        Some(_) => PortalKind::Foreign,
    }
}
