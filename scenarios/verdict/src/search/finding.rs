//! The failed checks of a run, in a form that can be compared between runs.

use results::{Decision, Exit, RunResult, Verdict, invariant, pluralize};

use crate::evaluation::wording;
use crate::reasons::Reasons;

/// A check that can fail. Two runs fail in the same way if the same check fails.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Check {
    /// The run must not panic with this message, which has its digits removed.
    Panic(String),
    /// The request counters of the agents and the portal must agree.
    RequestCounters,
    /// Each agent must have exactly one identity of its own.
    Identities,
    /// The portal must not violate the protocol in this way.
    Protocol(String),
    /// The invariant with this number.
    Invariant(u8),
    /// The expectation at this index.
    Expectation(usize),
}

/// A failed check.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Failure {
    pub check: Check,
    /// A one-line description.
    pub message: String,
}

impl Failure {
    /// The failure of a run that panicked.
    pub fn panic(message: &str) -> Self {
        Self {
            check: Check::Panic(message.replace(|char: char| char.is_ascii_digit(), "")),
            message: format!("the simulation panicked: {message}"),
        }
    }

    /// The failures of an evaluated run, causes before their likely effects. Missing data is not a
    /// failure.
    pub fn all_in(result: &RunResult) -> Vec<Self> {
        let mut failures = Vec::new();
        let mut add = |check, message| failures.push(Self { check, message });
        if let Some(error) = result.counter_errors().first() {
            let message = format!("request counters are inconsistent: {error}");
            add(Check::RequestCounters, message);
        }
        if result.fleet.duplicate_identities > 0 {
            add(
                Check::Identities,
                wording::problem::duplicates(result.fleet.duplicate_identities),
            );
        }
        let violations = result.fleet.responses.violations.iter();
        for ((violation, _), message) in violations.zip(results::summary::violations(result)) {
            add(Check::Protocol(violation.text().to_string()), message);
        }
        for report in result.referees.iter().filter(|it| it.breaches > 0) {
            let example = report.broken.first().map_or("no details", String::as_str);
            let name = invariant::name(report.number);
            let message = format!("invariant {name} ({}): {example}", report.name);
            add(Check::Invariant(report.number), message);
        }
        for (index, evaluation) in result.expectations.iter().enumerate() {
            if evaluation.verdict == Verdict::Fail {
                add(Check::Expectation(index), evaluation.message());
            }
        }
        failures
    }
}

/// The verdict on a search that found `failures` in `runs` runs; `None` if it finished without any.
pub fn decide(failures: &[&Failure], runs: u64, is_interrupted: bool) -> Option<Decision> {
    let mut reasons = Reasons::default();
    for failure in failures {
        let exit = match failure.check {
            Check::Expectation(_) => Exit::Failed,
            _ => Exit::Broken,
        };
        reasons.push(exit, failure.message.clone());
    }
    if is_interrupted {
        let message = match failures {
            [] => format!("interrupted after {}", pluralize(runs, "run")),
            _ => "interrupted; the scenarios above fail, but may not be the smallest".to_owned(),
        };
        reasons.push(Exit::Interrupted, message);
    }
    Some(reasons.decide(0)).filter(|decision| decision.exit != Exit::Passed)
}
