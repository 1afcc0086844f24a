//! The problems that keep a run from passing.

use std::cmp::Reverse;

use protocol::endpoint::Endpoint;
use protocol::label::Label as _;
use protocol::outcome::{Class, Outcome};
use results::invariant::{FLOOD, Invariant, InvariantReport, is_about_portal};
use results::run::Panic;
use results::traffic::{CounterMismatch, Occurrences};
use results::{Exit, RunResult, Verdict, ViolationDetails};

use super::failure::Failure;
use super::overloads::{Overload, explaining_lateness};
use crate::evaluation::measure::Measurements;
use crate::evaluation::measure::requirements::{Exemption, Requirement};
use crate::evaluation::measure::timeline::IneffectiveStep;
use crate::evaluation::{FinishedRun, portal_kind_of};
use scenario::timeline::Action;
use scenario::{PrematureJump, Tempo, TooFewAgents, UncheckedInvariant, UnusedSetting};

#[derive(Debug, Clone)]
pub(crate) enum Problem<'a> {
    Interrupted,
    /// The portal responded to no request. It counts as unreachable, regardless of the
    /// expectations.
    NeverResponded {
        sent: u64,
        most_frequent: Option<(Outcome, u64)>,
    },
    Violation(Violation<'a>),
    /// Like an overload, a panic of the generator makes the measurements unreliable.
    Panic(&'a Panic),
    Overload(Overload<'a>),
    Failed(Failure<'a>),
    /// It had no value, or one that may be random.
    Undecided(&'a Requirement<'a>),
    Skipped(&'a Requirement<'a>),
    /// `--tempo` left these expectations too little time.
    ShortOfTime {
        expectations: u64,
        tempo: Tempo,
    },
    Untested(Untested<'a>),
    TooFewAgents(TooFewAgents<'a>),
    UncheckedInvariant(&'a UncheckedInvariant),
    /// No agent ever worked, and only the declarations keep the run from failing.
    OnlyDeclared,
}

/// A violation of a rule that applies to every run.
#[derive(Debug, Clone)]
pub(crate) enum Violation<'a> {
    Counters(CounterMismatch),
    DuplicateIdentities {
        count: u64,
        agents: Option<ViolationDetails>,
    },
    Protocol(results::traffic::Violation, &'a Occurrences),
    Invariant(&'a InvariantReport),
}

/// A part of the scenario that did not take effect.
#[derive(Debug, Clone)]
pub(crate) enum Untested<'a> {
    /// The rest of the run, with the stored reason why it stopped.
    StoppedEarly(&'a str),
    /// A step that the target or the agent processes cannot perform, in the words with which the
    /// run announced that at its start.
    Announced(String),
    ClockJump(PrematureJump),
    Step(&'a IneffectiveStep),
    Setting(UnusedSetting),
}

impl<'a> Problem<'a> {
    /// The exit status that it leads to, unless there is a worse problem.
    pub(crate) fn exit(&self) -> Exit {
        match self {
            Self::Interrupted => Exit::Interrupted,
            Self::NeverResponded { .. } => Exit::Preflight,
            Self::Violation(_) => Exit::Broken,
            Self::Panic(_) | Self::Overload(_) => Exit::Overloaded,
            Self::Failed(_) => Exit::Failed,
            Self::Undecided(_)
            | Self::Skipped(_)
            | Self::ShortOfTime { .. }
            | Self::Untested(_)
            | Self::TooFewAgents(_)
            | Self::UncheckedInvariant(_)
            | Self::OnlyDeclared => Exit::NoData,
        }
    }

    /// Of problems with the same exit status, causes come before their effects.
    pub(super) fn all_in(
        run: FinishedRun<'a>,
        measurements: &'a Measurements<'a>,
        waived: &[Invariant],
    ) -> Vec<Self> {
        let requirements = &measurements.requirements;
        let mut problems = Self::of_any_run(run);
        problems.extend(Overload::all_in(run).into_iter().map(Self::Overload));

        problems.extend(short_of_time(run, requirements));
        problems.extend(untested(run, measurements).into_iter().map(Self::Untested));
        let too_few_agents = run.scenario.too_few_agents();
        problems.extend(too_few_agents.into_iter().map(Self::TooFewAgents));
        let unchecked = measurements.unchecked_invariants.required.iter();
        let unchecked = unchecked.filter(|unchecked| !waived.contains(&unchecked.id.0));
        problems.extend(unchecked.map(Self::UncheckedInvariant));

        let expectations = &requirements[..run.scenario.expect.len()];
        let are_all_skipped = expectations
            .iter()
            .all(|it| matches!(it.exemption, Some(Exemption::Skipped { .. })));
        for requirement in requirements {
            // A run without any evaluated expectation cannot pass, even if all are optional.
            if are_all_skipped && requirement.index + 1 == expectations.len() {
                problems.push(Self::Skipped(requirement));
            } else {
                problems.extend(Self::of_requirement(requirement));
            }
        }

        let failures = &measurements.failed_checks.failures;
        if failures.iter().any(|it| it.expected.is_some()) && !has_working_agent(run.result) {
            problems.push(Self::OnlyDeclared);
        }
        problems
    }

    /// The problems that depend on no expectation or step, and so can also end a capacity search.
    pub(crate) fn of_any_run(run: FinishedRun<'a>) -> Vec<Self> {
        let mut problems = Vec::new();
        if run.result.interrupted {
            problems.push(Self::Interrupted);
        }
        problems.extend(never_responded(run));
        problems.extend(violations(run).into_iter().map(Self::Violation));
        problems.extend(run.details.panics.iter().map(Self::Panic));
        problems
    }

    pub(crate) fn of_requirement(requirement: &'a Requirement<'a>) -> Option<Self> {
        match requirement.exemption {
            Some(Exemption::Skipped { is_optional }) => {
                return (!is_optional).then_some(Self::Skipped(requirement));
            }
            // One problem covers all that are short of time.
            Some(Exemption::ShortOfTime | Exemption::ExpectedFailure { .. }) => return None,
            None => {}
        }

        let evaluation = &requirement.evaluation;
        match evaluation.verdict {
            Verdict::Pass => None,
            // `allow_empty` does not cover a failure that was attributed to random variation.
            Verdict::NoData if requirement.may_be_empty && evaluation.figure.is_none() => None,
            Verdict::NoData | Verdict::SoFar | Verdict::Skipped => {
                Some(Self::Undecided(requirement))
            }
            Verdict::Fail | Verdict::Overloaded | Verdict::Aborted => {
                Some(Self::Failed(Failure::new(requirement)))
            }
        }
    }
}

/// Whether the scenario's own faults account for every missing response.
fn is_silenced_by_faults(run: FinishedRun<'_>) -> bool {
    let mut actions = run.scenario.timeline.iter().map(|step| &step.action);
    let has_faults = actions.any(|it| matches!(it, Action::Inject(_) | Action::Crash { .. }));
    // Only in front of an external target are injected errors marked.
    let mut errors = run.result.fleet.responses.errors.iter();
    has_faults && (run.result.run.portal.is_none() || errors.all(|it| it.kind.injected))
}

fn never_responded(run: FinishedRun<'_>) -> Option<Problem<'_>> {
    let total = run.result.account.total();
    if total.started == 0 || total.of(Class::Answered) > 0 || is_silenced_by_faults(run) {
        return None;
    }
    let most_frequent = total
        .ended
        .iter()
        .map(|(outcome, count)| (outcome, *count))
        .filter(|(_, count)| *count > 0)
        .max_by_key(|(outcome, count)| (*count, Reverse(outcome.index())));
    Some(Problem::NeverResponded {
        sent: total.started,
        most_frequent,
    })
}

/// Causes come before their effects: an agent with a shared identity cannot open its secrets.
fn violations(run: FinishedRun<'_>) -> Vec<Violation<'_>> {
    let result = run.result;
    let counter_errors = result.counter_errors().into_iter();
    let mut violations: Vec<_> = counter_errors.map(Violation::Counters).collect();
    if let count @ 1.. = result.fleet.duplicate_identities {
        let agents = ViolationDetails::from_agents(&result.fleet.doubled);
        violations.push(Violation::DuplicateIdentities { count, agents });
    }
    for (rule, occurrences) in &result.fleet.responses.violations {
        violations.push(Violation::Protocol(*rule, occurrences));
    }

    let mut reports: Vec<_> = result
        .referees
        .iter()
        .filter(|report| report.breaches > 0 && explaining_lateness(run, report).is_none())
        .collect();
    // Wrong content from an external portal can make a correct agent violate an invariant too.
    reports.sort_by_key(|report| !(result.run.portal.is_some() && is_about_portal(report.number)));
    reports.sort_by_key(|report| report.number != FLOOD);
    violations.extend(reports.into_iter().map(Violation::Invariant));
    violations
}

fn short_of_time<'a>(
    run: FinishedRun<'_>,
    requirements: &[Requirement<'_>],
) -> Option<Problem<'a>> {
    let tempo = run.scenario.spec.tempo?;
    let expectations = requirements
        .iter()
        .filter(|requirement| requirement.exemption == Some(Exemption::ShortOfTime))
        .count() as u64;
    (expectations > 0).then_some(Problem::ShortOfTime {
        expectations,
        tempo,
    })
}

fn untested<'a>(run: FinishedRun<'a>, measurements: &'a Measurements<'_>) -> Vec<Untested<'a>> {
    let scenario = run.scenario;
    let result = run.result;
    let mut untested = Vec::new();
    untested.extend(result.stopped.as_deref().map(Untested::StoppedEarly));

    for (announcement, skip) in scenario.skips(&result.unavailable).steps() {
        if !skip.is_optional {
            untested.push(Untested::Announced(announcement));
        }
    }
    untested.extend(scenario.untested_clock_changes().map(Untested::Announced));

    let jumps = scenario.premature_jumps(result);
    untested.extend(jumps.into_iter().map(Untested::ClockJump));
    let steps = &measurements.timeline.ineffective_steps;
    untested.extend(steps.iter().map(Untested::Step));
    let settings =
        scenario.unused_settings(portal_kind_of(result), result, &run.details.node_effects);
    untested.extend(settings.into_iter().map(Untested::Setting));
    untested
}

fn has_working_agent(result: &RunResult) -> bool {
    let has_synced = [Endpoint::Sync, Endpoint::CheckIn]
        .into_iter()
        .any(|endpoint| result.account.endpoint(endpoint).ended[Outcome::Ok] > 0);
    result.fleet.enrolled > 0 || has_synced
}
