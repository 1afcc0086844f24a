//! Counts how often each fault triggered, and finds the timeline steps that had no effect.

use std::collections::BTreeMap;

use protocol::endpoint::Endpoint;
use results::run::CommandRun;
use results::run::{Step, StepOutcome, StepStatus};
use results::{Details, Micros, RunResult, Window};
use scenario::expect::from_start;
use scenario::timeline::AfterCommand;

use scenario::Scenario;
use scenario::fault::{Audit, FaultRule};
use scenario::timeline::{Action, TimelineEntry};

/// What became of a scenario's timeline in a run.
pub(crate) struct Timeline {
    pub(crate) ineffective_steps: Vec<IneffectiveStep>,
    pub(crate) warnings: Vec<FaultWarning>,
}

#[derive(Debug)]
pub(crate) struct IneffectiveStep {
    /// Its position in the timeline.
    pub(crate) index: usize,
    pub(crate) cause: StepFailure,
}

#[derive(Debug)]
pub(crate) enum StepFailure {
    /// The run ended before the step had finished.
    Cancelled,
    /// Some or all of its targets rejected it.
    Rejected(StepOutcome),
    NoTargets,
    NeverTriggered {
        fault: String,
        cause: NoTrigger,
    },
    /// Its `once` condition was never met.
    NeverReached,
    Command(Box<CommandRun>, CommandFailure),
}

#[derive(Debug)]
pub(crate) enum CommandFailure {
    Failed,
    /// The end of the run stopped it, although a time counts from its end.
    NeverFinished,
    /// It ended so late that this time is not within the run.
    TooLate(AfterCommand),
}

/// The most likely reason why a fault never triggered.
#[derive(Debug)]
pub(crate) enum NoTrigger {
    /// With the reason that `loadgen check` gives too.
    NeverActive(String),
    /// With the name of the other fault.
    HiddenBy(String),
    /// It ended before the first request of the run. With the time that a node needs to boot.
    BeforeBoot(String),
    /// No request went to the only endpoint that it affects.
    UnusedEndpoint(Endpoint),
    Random,
    NothingToChange,
}

#[derive(Debug)]
pub(crate) enum FaultWarning {
    /// A fault ended early or hid another, in the words of `loadgen check`.
    Audit(String),
    /// Only some of the steps that repeat a fault triggered it.
    PartlyTriggered {
        fault: String,
        repetitions: Repetitions,
    },
}

/// The steps that inject one repeated fault.
#[derive(Debug, Default)]
pub(crate) struct Repetitions {
    pub(crate) all: usize,
    /// Those whose fault affected something.
    pub(crate) triggered: usize,
}

impl Timeline {
    /// Also writes each fault's injection count into its step in `result`.
    pub(super) fn measure(scenario: &Scenario, result: &mut RunResult, details: &Details) -> Self {
        let audit = scenario.audit_faults(Some(&*result));
        count_injections(scenario, result, &audit);
        // A repeated fault has had an effect if any of its repetitions did, so its count is divided
        // only afterwards.
        let ineffective_steps = ineffective_steps(scenario, result, details, &audit);
        let partly_triggered = split_repetitions(scenario, result, &details.counts_at_repeats);

        let warnings = audit.warnings.into_iter().map(FaultWarning::Audit);
        Self {
            ineffective_steps,
            warnings: warnings.chain(partly_triggered).collect(),
        }
    }
}

fn count_injections(scenario: &Scenario, result: &mut RunResult, audit: &Audit) {
    let with_refusals = scenario.periods_with_refusals(result);
    let at_portal = result.portal.as_ref().map(|portal| portal.struck.clone());
    let at_nodes = &result.fleet.struck;
    for (entry, step) in scenario.timeline.iter().zip(&mut result.timeline) {
        if let (Action::Inject(injection), StepStatus::Done(execution)) =
            (&entry.action, &mut step.became)
        {
            let name = &injection.rule.name;
            let is_never_active = audit.never_active.contains_key(name);
            execution.struck = if !injection.rule.fault.is_counted() {
                let has_missed = !with_refusals.contains(name);
                (is_never_active || has_missed).then_some(0)
            } else if is_never_active && audit.shared_names.contains(name) {
                Some(0)
            } else {
                let at_portal = at_portal.as_ref().and_then(|counts| counts.get(name));
                Some(at_portal.unwrap_or(&0) + at_nodes.get(name).unwrap_or(&0))
            };
        }
    }
}

/// Divides the count of each repeated fault among its steps, and warns of repetitions that never
/// triggered.
fn split_repetitions(
    scenario: &Scenario,
    result: &mut RunResult,
    counts_at_repeats: &BTreeMap<String, Vec<u64>>,
) -> Vec<FaultWarning> {
    let mut by_fault = BTreeMap::<&str, Repetitions>::new();
    for (entry, step) in scenario.timeline.iter().zip(&mut result.timeline) {
        if let (Action::Inject(injection), StepStatus::Done(outcome)) =
            (&entry.action, &mut step.became)
            && let (Some(counts), Some(total @ 1..)) =
                (counts_at_repeats.get(&injection.rule.name), outcome.struck)
        {
            let earlier = by_fault.entry(&injection.rule.name).or_default();
            let after = |repetition: usize| counts.get(repetition).copied().unwrap_or(total);
            let before = earlier.all.checked_sub(1).map_or(0, after);
            let count = after(earlier.all).saturating_sub(before);
            outcome.struck = Some(count);
            earlier.all += 1;
            earlier.triggered += usize::from(count > 0);
        }
    }

    by_fault
        .into_iter()
        .filter(|(_, repetitions)| repetitions.triggered < repetitions.all)
        .map(|(fault, repetitions)| FaultWarning::PartlyTriggered {
            fault: fault.to_owned(),
            repetitions,
        })
        .collect()
}

fn ineffective_steps(
    scenario: &Scenario,
    result: &RunResult,
    details: &Details,
    audit: &Audit,
) -> Vec<IneffectiveStep> {
    // The early end already prevents a PASS, and the rest of the run might have used the steps.
    if result.interrupted || result.stopped.is_some() {
        return Vec::new();
    }

    let mut ineffective = Vec::new();
    for (index, (entry, step)) in scenario.timeline.iter().zip(&result.timeline).enumerate() {
        let cause = if details.cancelled_steps.contains(&index) {
            Some(StepFailure::Cancelled)
        } else {
            step_failure(scenario, entry, step, result, audit)
        };
        ineffective.extend(cause.map(|cause| IneffectiveStep { index, cause }));
    }
    ineffective
}

fn step_failure(
    scenario: &Scenario,
    entry: &TimelineEntry,
    step: &Step,
    result: &RunResult,
    audit: &Audit,
) -> Option<StepFailure> {
    if let StepStatus::Done(outcome) = &step.became
        && let Some(command) = &outcome.command
    {
        let failure = command_failure(scenario, command)?;
        return Some(StepFailure::Command(command.clone(), failure));
    }
    // The command's own step says why this one was not reached.
    if step.became == StepStatus::ToCome && entry.awaited_command().is_some() {
        return None;
    }

    // Rejected control calls and agents that are not there yet leave part of the fleet untested.
    let is_partial = (result.run.portal.is_some()
        || matches!(entry.action, Action::Crash { .. } | Action::Revoke { .. }))
        && matches!(&step.became, StepStatus::Done(execution) if execution.refused > 0);
    let had_no_effect = step.became.had_no_effect() && !scenario.is_cut_off(&entry.action);
    if !had_no_effect && !is_partial {
        return None;
    }

    let StepStatus::Done(execution) = &step.became else {
        return Some(StepFailure::NeverReached);
    };
    Some(match &entry.action {
        _ if execution.refused > 0 => StepFailure::Rejected(execution.clone()),
        Action::Inject(injection) if execution.meant > 0 => StepFailure::NeverTriggered {
            fault: injection.rule.name.clone(),
            cause: no_trigger_cause(scenario, &injection.rule, result, audit),
        },
        _ => StepFailure::NoTargets,
    })
}

fn command_failure(scenario: &Scenario, command: &CommandRun) -> Option<CommandFailure> {
    if command.has_failed() {
        return Some(CommandFailure::Failed);
    }
    let times = scenario.times_after_commands();
    let latest = times
        .filter(|it| it.step == command.name)
        .max_by_key(|it| it.delay)?;
    match command.end() {
        None => Some(CommandFailure::NeverFinished),
        Some(end) => (end + latest.delay >= scenario.duration)
            .then(|| CommandFailure::TooLate(latest.clone())),
    }
}

fn no_trigger_cause(
    scenario: &Scenario,
    rule: &FaultRule,
    result: &RunResult,
    audit: &Audit,
) -> NoTrigger {
    if let Some(reason) = audit.never_active.get(&rule.name) {
        NoTrigger::NeverActive(reason.clone())
    } else if let Some(other) = audit.hidden_by.get(&rule.name) {
        NoTrigger::HiddenBy(other.clone())
    } else if ends_before_first_request(scenario, rule, result) {
        NoTrigger::BeforeBoot(scenario.boot_time_text())
    } else if let Some(endpoint) = unused_endpoint(scenario, rule, result) {
        NoTrigger::UnusedEndpoint(endpoint)
    } else if rule.may_never_trigger(scenario.agents()) {
        NoTrigger::Random
    } else {
        NoTrigger::NothingToChange
    }
}

fn ends_before_first_request(scenario: &Scenario, rule: &FaultRule, result: &RunResult) -> bool {
    let periods = scenario.fault_periods(result).into_iter();
    let ends = periods
        .filter(|it| it.name == rule.name)
        .map(|it| it.window.until);
    ends.max().is_some_and(|end| {
        end < result.run.window.until && result.series.started_during(from_start(end)) == 0
    })
}

/// The only endpoint that the rule affects, if no request went there while it was active.
fn unused_endpoint(scenario: &Scenario, rule: &FaultRule, result: &RunResult) -> Option<Endpoint> {
    let endpoint = rule.only_endpoint()?;
    let mut periods = scenario
        .fault_periods(result)
        .into_iter()
        .filter(|period| period.name == rule.name);
    let width = Micros::from_seconds(result.series.width_seconds());
    let is_unused = periods.all(|period| {
        let buckets = Window {
            from: period.window.from.since(width),
            until: period.window.until + width,
        };
        result.series.ended_during(buckets, Some(endpoint)).total() == 0
    });
    is_unused.then_some(endpoint)
}
