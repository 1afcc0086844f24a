//! The last step of an evaluation: puts the assessment into words, and fills the fields of the
//! result.
//!
//! A verdict has two forms. Its `reason` is one long line for programs and reports, with the first
//! problem and every qualification. Its conclusion is for a terminal: a short last line with the
//! worst problem, and one line above it for each further fact.

pub(crate) mod caption;
pub(crate) mod declarations;
mod failure;
pub(crate) mod problem;
pub(crate) mod qualification;
pub(crate) mod quit;
mod rejection;

pub(super) use self::failure::brief_incident;

use results::invariant::Invariant;
use results::{
    Caption, Conclusion, Decision, Evaluation, Exit, FailedCheck, RunResult, Verdict, pluralize,
};

use super::decide::Assessment;
use super::decide::overloads::late_warm_up;
use super::decide::problem::Problem;
use super::decide::qualification::Qualification;
use super::measure::Measurements;
use super::measure::requirements::{Exemption, Requirement};
use super::rejection::Rejection;
use super::{Clock, FinishedRun};
use crate::reasons::Reasons;
use scenario::Scenario;
use scenario::expect::withdraw_value;

/// Everything that an evaluation writes.
pub(super) struct Texts {
    decision: Decision,
    conclusion: Conclusion,
    /// The qualifications as the conclusion shows them.
    qualifications: Vec<String>,
    evaluations: Vec<Evaluation>,
    captions: Vec<Caption>,
    waived: Vec<Invariant>,
    failures: Vec<FailedCheck>,
    notes: Vec<String>,
}

impl Texts {
    pub(super) fn new(
        run: FinishedRun<'_>,
        measurements: &Measurements<'_>,
        assessment: &Assessment<'_>,
        clock: Clock,
    ) -> Self {
        let exit = assessment.exit;
        let requirements = &measurements.requirements;
        let qualifications = qualification::shown(run, &assessment.qualifications);
        let (mut reason, mut conclusion) = match assessment.rejection {
            Some(rejection) => rejection::verdict(run, exit, rejection, requirements),
            None => verdict(run, assessment, &qualifications),
        };

        if let Some(clause) = changed_by_hand(run.scenario) {
            reason += &clause;
            conclusion.sentence += &clause;
        }
        if clock == Clock::Real
            && matches!(exit, Exit::Passed | Exit::Failed)
            && let Some(clause) = run.scenario.pace_clause()
        {
            reason += &format!("; {clause}");
            conclusion.add_note(exit, &clause);
        }

        Self {
            decision: Decision { exit, reason },
            conclusion,
            qualifications,
            evaluations: stored_evaluations(requirements, assessment),
            captions: requirements.iter().filter_map(caption::of).collect(),
            waived: assessment.waived.clone(),
            failures: declarations::stored_failures(&measurements.failed_checks),
            notes: notes(run, measurements, assessment),
        }
    }

    /// Returns the verdict and its qualifications.
    pub(super) fn store(
        self,
        scenario: &Scenario,
        result: &mut RunResult,
    ) -> (Decision, Vec<String>) {
        let details = &mut result.details;
        scenario.word_reactions(details, &self.evaluations);
        details.conclusion = Some(self.conclusion);
        details.captions = self.captions;
        details.failures = self.failures;

        for report in &mut result.referees {
            report.owed &= !self.waived.iter().any(|it| it.number() == report.number);
        }
        result.notes.extend(self.notes);
        result.expectations = self.evaluations;
        result.set_decision(&self.decision);
        (self.decision, self.qualifications)
    }
}

/// Without this clause, the verdict could be taken for that of the unchanged scenario.
fn changed_by_hand(scenario: &Scenario) -> Option<String> {
    let count = scenario.added_faults.len() as u64;
    let faults = pluralize(count, "fault");
    (count > 0).then(|| format!("; the run was changed by hand ({faults} added)"))
}

/// The reason and the conclusion. `shown` are the qualifications for the latter.
fn verdict(
    run: FinishedRun<'_>,
    assessment: &Assessment<'_>,
    shown: &[String],
) -> (String, Conclusion) {
    let reasons = reasons(run, &assessment.problems);
    let mut reason = reasons.decide(assessment.passed).reason;

    let conclusion = if assessment.exit == Exit::Passed {
        let mut conclusion = Conclusion::of_pass(&reason, shown);
        let mut qualifications = assessment.qualifications.iter();
        if let Some(omission) = qualifications.find_map(|qualification| match qualification {
            Qualification::Omission(_, omission) => Some(omission),
            _ => None,
        }) {
            conclusion.add_note(Exit::Passed, &omission.brief());
        }
        conclusion
    } else {
        let ranked = assessment.ranked_problems(run).into_iter().enumerate();
        let wordings: Vec<_> = ranked
            .map(|(position, problem)| problem::wording(run, problem, position == 0))
            .collect();
        Conclusion::of_failures(assessment.exit, &wordings, shown)
    };

    for clause in qualification::clauses(run, &assessment.qualifications) {
        reason += &format!("; {clause}");
    }
    (reason, conclusion)
}

/// The problems in their long form.
pub(crate) fn reasons(run: FinishedRun<'_>, problems: &[Problem<'_>]) -> Reasons {
    let mut reasons = Reasons::default();
    for problem in problems {
        reasons.push(problem.exit(), problem::message(run, problem));
    }
    reasons
}

fn stored_evaluations(
    requirements: &[Requirement<'_>],
    assessment: &Assessment<'_>,
) -> Vec<Evaluation> {
    let stored = |requirement| {
        let mut evaluation = stored_evaluation(requirement);
        if assessment.exit == Exit::Overloaded {
            evaluation.withdraw_blame();
        }
        // Advice about the missing data would distract from its one cause.
        if let Some(rejection) = assessment.rejection
            && Rejection::explains_missing_data(requirement)
        {
            rejection::subject(rejection).clone_into(&mut evaluation.place);
        }
        evaluation
    };
    requirements.iter().map(stored).collect()
}

/// A result file has no verdict for an expected failure, so that is stored as skipped.
pub(crate) fn stored_evaluation(requirement: &Requirement<'_>) -> Evaluation {
    let mut evaluation = requirement.evaluation.clone();
    if let Some(Exemption::ExpectedFailure { reason }) = requirement.exemption {
        let shown = requirement
            .metric
            .as_ref()
            .and_then(|it| it.caption.value.clone());
        let value = shown
            .or_else(|| evaluation.formatted_value())
            .unwrap_or_default();
        evaluation.place = format!("{value}, an expected failure: {reason}");
        withdraw_value(&mut evaluation, Verdict::Skipped);
    }
    evaluation
}

fn notes(
    run: FinishedRun<'_>,
    measurements: &Measurements<'_>,
    assessment: &Assessment<'_>,
) -> Vec<String> {
    let mut notes = declarations::notes(&measurements.failed_checks, run.details);
    notes.extend(
        run.details
            .stalled_operations
            .iter()
            .map(ToString::to_string),
    );
    let warnings = &measurements.timeline.warnings;
    notes.extend(warnings.iter().map(qualification::fault_warning));

    if !assessment.is_overloaded()
        && let Some(lateness) = late_warm_up(run)
    {
        notes.push(format!(
            "the generator could not keep up during the warm-up: 99 % of its requests started at most {lateness} late, and the \
             whole run's latencies include that; use those after the warm-up, or start the agents more slowly"
        ));
    }
    notes
}
