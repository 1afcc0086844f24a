//! The second step of an evaluation: decides which measurements keep the run from passing, and
//! which only qualify its verdict. It changes nothing, and writes no sentence.

pub(crate) mod failure;
pub(crate) mod failures;
pub(crate) mod overloads;
mod planned_rejection;
pub(crate) mod problem;
pub(crate) mod qualification;
pub(crate) mod tested_failures;

use results::Exit;
use results::invariant::Invariant;
use results::traffic::Origin;

use self::failure::Failure;
use self::problem::Problem;
use self::qualification::Qualification;
use super::FinishedRun;
use super::diagnosis::related::Source;
use super::measure::Measurements;
use super::measure::requirements::Requirement;
use super::rejection::Rejection;
use scenario::expect::Expected;

pub(super) struct Assessment<'a> {
    pub(super) exit: Exit,
    /// The requirements that passed, or that were allowed to have nothing to measure.
    pub(super) passed: u64,
    /// All problems, also those that a worse one outranks.
    pub(super) problems: Vec<Problem<'a>>,
    pub(super) qualifications: Vec<Qualification<'a>>,
    /// The default invariants that this run need not check.
    pub(super) waived: Vec<Invariant>,
    /// Set if the problems all come from an external target that let no agent in.
    pub(super) rejection: Option<Rejection<'a>>,
}

impl<'a> Assessment<'a> {
    pub(super) fn new(run: FinishedRun<'a>, measurements: &'a Measurements<'a>) -> Self {
        let requirements = &measurements.requirements;
        let waived = waived_defaults(run, measurements);
        let problems = Problem::all_in(run, measurements, &waived);
        let exit = Exit::worst(problems.iter().map(Problem::exit));

        let mut qualifications = match exit {
            Exit::Passed => Qualification::of_pass(run, measurements),
            _ => Qualification::of_failure(run, exit, &problems),
        };
        if exit == Exit::Passed && !waived.is_empty() {
            qualifications.push(Qualification::UncheckedAfterRejection(waived.clone()));
        }
        qualifications.extend(Qualification::of_declarations(
            &measurements.failed_checks,
            run.details,
        ));
        if exit == Exit::Passed {
            qualifications.extend(Qualification::of_trend(run.details));
        }

        let passed = requirements.iter().filter(|it| counts_as_passed(it));
        Self {
            exit,
            passed: passed.count() as u64,
            problems,
            qualifications,
            waived,
            rejection: Rejection::as_only_cause(run, requirements, exit),
        }
    }

    pub(super) fn is_overloaded(&self) -> bool {
        self.with_exit(Exit::Overloaded).next().is_some()
    }

    /// The problems that the last lines name, the worst first.
    pub(super) fn ranked_problems(&self, run: FinishedRun<'_>) -> Vec<&Problem<'a>> {
        let mut ranked: Vec<_> = self.with_exit(self.exit).collect();
        // An interruption must not hide what the run had already found.
        if self.exit == Exit::Interrupted {
            for exit in [Exit::Preflight, Exit::Broken, Exit::Overloaded] {
                ranked.extend(self.with_exit(exit));
            }
        }
        // The failures of an overloaded run may be the generator's own.
        if matches!(self.exit, Exit::Broken | Exit::Interrupted) && !self.is_overloaded() {
            ranked.extend(self.with_exit(Exit::Failed));
        }
        ranked.sort_by_key(|problem| match problem {
            Problem::Failed(failure) => Some(Rank::of(*failure, run)),
            _ => None,
        });
        ranked
    }

    fn with_exit(&self, exit: Exit) -> impl Iterator<Item = &Problem<'a>> {
        let problems = self.problems.iter();
        problems.filter(move |problem| problem.exit() == exit)
    }
}

fn waived_defaults(run: FinishedRun<'_>, measurements: &Measurements<'_>) -> Vec<Invariant> {
    if !planned_rejection::is_tested(run, &measurements.requirements) {
        return Vec::new();
    }
    let unchecked = measurements.unchecked_invariants.required.iter();
    let defaults = unchecked.filter(|unchecked| unchecked.is_default);
    defaults.map(|unchecked| unchecked.id.0).collect()
}

fn counts_as_passed(requirement: &Requirement<'_>) -> bool {
    requirement.exemption.is_none() && Problem::of_requirement(requirement).is_none()
}

/// The place of a failed requirement in the last lines, from the first to the last.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    /// One of the target's own incidents explains it.
    Explained {
        /// The position of that incident. The most harmful comes first.
        incident: usize,
        /// Of several that one incident explains, the most direct measurement has the lowest.
        distance: u8,
    },
    /// A fault that was added by hand explains it.
    ExplainedByAddedFault,
    /// Something that the scenario did not plan happened meanwhile.
    Accompanied,
    Other,
}

impl Rank {
    fn of(failure: Failure<'_>, run: FinishedRun<'_>) -> Self {
        let requirement = failure.requirement;
        let incident = run.details.incidents.iter().position(|incident| {
            incident.origin == Origin::Target && incident.explains.contains(&requirement.index)
        });
        let distance = match requirement.expectation().map(|it| &it.expected) {
            None | Some(Expected::Share { .. } | Expected::Count { .. }) => 0,
            Some(Expected::Latency { .. }) => 1,
            Some(_) => 2,
        };
        match incident {
            Some(incident) => Self::Explained { incident, distance },
            None if failure.cause.is_some_and(|it| it.source == Source::Added) => {
                Self::ExplainedByAddedFault
            }
            None if failure.has_unplanned_incident() => Self::Accompanied,
            None => Self::Other,
        }
    }
}
