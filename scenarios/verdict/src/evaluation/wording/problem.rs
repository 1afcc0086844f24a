//! Words each problem in its long form, for the reason, and in its short forms, for the last lines.

use crate::evaluation::measure::timeline::CommandFailure;
use results::invariant::{self, InvariantReport};
use results::run::CommandRun;
use results::run::CpuPressure;
use results::{Wording, grouped, pluralize, summary};

use super::failure;
use crate::evaluation::FinishedRun;
use crate::evaluation::decide::failure::Failure;
use crate::evaluation::decide::overloads::Overload;
use crate::evaluation::decide::problem::{Problem, Untested, Violation};
use crate::evaluation::measure::timeline::{IneffectiveStep, NoTrigger, StepFailure};
use scenario::expect::MetricOutcome;
use scenario::{PrematureJump, UncheckedInvariant, describe_empty_step};

/// Advice for an overloaded generator whose result has no measurement of the cause.
const OVERLOAD_ADVICE: &str = "try fewer `--agents` or an idle machine";

/// The long form.
pub(super) fn message(run: FinishedRun<'_>, problem: &Problem<'_>) -> String {
    match problem {
        Problem::Interrupted => "interrupted; the report is partial".to_owned(),
        Problem::NeverResponded {
            sent,
            most_frequent,
        } => {
            let most_frequent = most_frequent.map_or_else(String::new, |(outcome, count)| {
                format!(", most often `{outcome}` ({})", grouped(count))
            });
            format!(
                "the portal never responded: {} requests were sent{most_frequent}",
                grouped(*sent)
            )
        }
        Problem::Violation(violation) => describe_violation(violation),
        Problem::Panic(panic) => panic.to_string(),
        Problem::Overload(overload) => {
            let advice = CpuPressure::worst(&run.details.cpu_pressure)
                .map_or_else(|| OVERLOAD_ADVICE.to_owned(), ToString::to_string);
            describe_overload(*overload, &advice)
        }
        Problem::Failed(Failure { requirement, .. }) | Problem::Undecided(requirement) => {
            let metric = requirement.metric.as_ref();
            metric.map_or_else(|| requirement.evaluation.message(), MetricOutcome::message)
        }
        Problem::Skipped(requirement) => requirement.evaluation.to_string(),
        Problem::ShortOfTime {
            expectations,
            tempo,
        } => format!(
            "{} could not be decided, because the scenario may be too short at --tempo {tempo}; use --real-pace instead",
            pluralize(*expectations, "expectation")
        ),
        Problem::Untested(untested) => describe_untested(run, untested),
        Problem::TooFewAgents(shortage) => shortage.to_string(),
        Problem::UncheckedInvariant(unchecked) => describe_unchecked(run, unchecked),
        Problem::OnlyDeclared => {
            "no agent enrolled or checked in, so declared failures cannot make the run pass; fix that failure first"
                .to_owned()
        }
    }
}

/// The forms for the last line, or for a line above it.
pub(super) fn wording(run: FinishedRun<'_>, problem: &Problem<'_>, is_last_line: bool) -> Wording {
    if let Problem::Failed(failure) = problem {
        return Wording::Alternatives(failure::alternatives(run, *failure, is_last_line));
    }

    let text = message(run, problem);
    // The reason why a selector matches no agent makes sense without the expectation.
    if is_last_line
        && let Problem::Undecided(requirement) = problem
        && let Some(expectation) = requirement.expectation()
        && let Some(reason) = run.scenario.unmatched_selector(expectation)
    {
        return Wording::Alternatives(vec![text, reason]);
    }
    Wording::Whole {
        text,
        brief: brief(run, problem),
    }
}

/// The long form without the part that can have any length, such as a quoted step.
fn brief(run: FinishedRun<'_>, problem: &Problem<'_>) -> Option<String> {
    match problem {
        Problem::Violation(Violation::Invariant(report)) => Some(format!(
            "invariant {} had {}: {}",
            invariant::name(report.number),
            pluralize(report.breaches, "violation"),
            report.broken.first()?
        )),
        Problem::Overload(overload) => {
            let cause = CpuPressure::worst(&run.details.cpu_pressure)?.brief_cause();
            Some(describe_overload(*overload, &cause))
        }
        Problem::Untested(Untested::Step(IneffectiveStep { index, cause })) => Some(match cause {
            StepFailure::NeverTriggered { fault, cause } => {
                format!("fault `{fault}` never triggered: {}", no_trigger(cause))
            }
            _ => {
                let due = run.result.timeline[*index].due.format_elapsed();
                describe_step(&format!("the step at {due}"), cause)
            }
        }),
        Problem::TooFewAgents(shortage) => Some(format!(
            "too few agents to judge the `peak` expectation: {}",
            shortage.advice()
        )),
        _ => None,
    }
}

fn describe_violation(violation: &Violation<'_>) -> String {
    match violation {
        Violation::Counters(error) => format!("request counters are inconsistent: {error}"),
        Violation::DuplicateIdentities { count, agents } => match agents {
            Some(agents) => format!("{}, violated {agents}", duplicates(*count)),
            None => duplicates(*count),
        },
        Violation::Protocol(rule, occurrences) => summary::violation(*rule, occurrences),
        Violation::Invariant(report) => violated_invariant(report),
    }
}

pub(crate) fn duplicates(identities: u64) -> String {
    let subject = match identities {
        1 => "1 identity is".to_owned(),
        count => format!("{} identities are", grouped(count)),
    };
    format!("{subject} duplicated or shared between agents")
}

pub(super) fn violated_invariant(report: &InvariantReport) -> String {
    format!(
        "invariant {} ({}) had {}: {}",
        invariant::name(report.number),
        report.name,
        pluralize(report.breaches, "violation"),
        report.broken.first().map_or("no details", String::as_str)
    )
}

/// `advice` follows each sign of lateness.
fn describe_overload(overload: Overload<'_>, advice: &str) -> String {
    match overload {
        Overload::Late { p99, allowed } => format!(
            "the generator could not keep up: 99 % of requests started at most {p99} late, {allowed} is allowed; {advice}"
        ),
        Overload::Dropped {
            dropped,
            planned,
            allowed,
        } => format!(
            "the generator could not keep up: it dropped {} of {} requests, {allowed} is allowed; {advice}",
            grouped(dropped),
            grouped(planned)
        ),
        Overload::ExplainsViolation {
            lateness,
            invariant,
        } => format!(
            "the generator was up to {lateness} late, so invariant {} could not be evaluated; {advice}",
            invariant::name(invariant.number)
        ),
        Overload::Shortage { resource, unsent } => format!(
            "the generator ran out of {resource}: {} requests were not sent",
            grouped(unsent)
        ),
        Overload::MissingAgents(population) => format!(
            "{} of {} agents of `{}` are missing from this result, so it cannot be evaluated",
            grouped(population.count - population.agent_count()),
            grouped(population.count),
            population.name
        ),
    }
}

fn describe_untested(run: FinishedRun<'_>, untested: &Untested<'_>) -> String {
    match untested {
        Untested::StoppedEarly(reason) => stopped_early(reason),
        Untested::Announced(text) => text.clone(),
        Untested::ClockJump(PrematureJump { fault, at }) => format!(
            "fault `{fault}` moved the clock at {at}, before any agent had enrolled, so the jump is untested; inject it later, or at 0s for a constant offset"
        ),
        Untested::Step(step) => describe_step(&run.result.timeline[step.index].what, &step.cause),
        Untested::Setting(setting) => setting.to_string(),
    }
}

pub(super) fn stopped_early(reason: &str) -> String {
    format!("stopped early: {reason}")
}

fn describe_step(step: &str, failure: &StepFailure) -> String {
    match failure {
        StepFailure::Cancelled => format!(
            "the run ended before a timeline step had finished: {step}; move it earlier, or run longer"
        ),
        StepFailure::Rejected(execution) => format!("timeline: {step}: {execution}"),
        StepFailure::Command(command, failure) => describe_command(command, failure),
        StepFailure::NoTargets => describe_empty_step(step),
        StepFailure::NeverTriggered { cause, .. } => {
            format!("a fault never triggered: {step}: {}", no_trigger(cause))
        }
        StepFailure::NeverReached => {
            format!("a timeline step was never reached: {step}; relax its `once`, or run longer")
        }
    }
}

fn describe_command(command: &CommandRun, failure: &CommandFailure) -> String {
    let name = &command.name;
    match failure {
        CommandFailure::Failed => command.describe_failure().unwrap_or_default(),
        CommandFailure::NeverFinished => format!(
            "command `{name}` never finished, so `{name}.end` was not reached; run longer with --duration"
        ),
        CommandFailure::TooLate(time) => format!(
            "command `{name}` took until {}, so the run ended before `{time}`; run longer with --duration",
            command.window.until.format_elapsed()
        ),
    }
}

fn no_trigger(cause: &NoTrigger) -> String {
    match cause {
        NoTrigger::NeverActive(reason) => format!("{reason}; start it earlier, or end it later"),
        NoTrigger::HiddenBy(other) => {
            format!("fault `{other}` hides it; separate them by time, node or endpoint")
        }
        NoTrigger::BeforeBoot(boot_time) => format!(
            "it ended before the first request; nodes boot for {boot_time}, so make it last longer, or lower `node.boot_time`"
        ),
        NoTrigger::UnusedEndpoint(endpoint) => {
            format!("no agent sent a request to `{endpoint}` while it was active; change its time")
        }
        NoTrigger::Random => {
            "it is random and may have missed; try more `--agents` or another `--seed`".to_owned()
        }
        NoTrigger::NothingToChange => {
            "it found nothing to change while it was active; check its time and its `when`"
                .to_owned()
        }
    }
}

fn describe_unchecked(run: FinishedRun<'_>, unchecked: &UncheckedInvariant) -> String {
    let requirement = if unchecked.is_default {
        "this scenario requires it by default"
    } else {
        "the scenario requires it"
    };
    let reports = run.result.referees.iter();
    let checked: Vec<_> = reports
        .filter(|report| report.owed && report.judged > 0)
        .map(|report| invariant::name(report.number))
        .collect();
    let skip_reason = unchecked.skip_reason.as_deref();
    format!(
        "invariant {} was never checked, but {requirement}: {}",
        unchecked.id.0,
        run.scenario.remedy(unchecked.id, skip_reason, &checked)
    )
}
