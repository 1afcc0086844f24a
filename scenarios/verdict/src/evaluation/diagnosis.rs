//! Adds the findings to the result of a run. `results` makes them, and learns here what the
//! scenario did to the portal.

pub(crate) mod related;
mod side_effects;

use std::time::Duration;

use protocol::problem::ProblemCode;
use results::diagnosis::{Cause, Incident, Observed, diagnose};
use results::run::CommandRun;
use results::traffic::Origin;
use results::{Details, Micros, RunResult, Window};

use self::related::{Source, TracedIncident};
use super::decide::overloads::Overload;
use super::measure::requirements::Requirement;
use super::wording;
use super::{Clock, FinishedRun};
use scenario::Scenario;
use scenario::fault::{Effects, FaultRule, TIMEOUTS, lifetimes};
use scenario::timeline::{Action, Defect};

/// Replaces the findings of a run, and gives each failed requirement its related incidents.
pub(super) fn add_findings(
    scenario: &Scenario,
    result: &RunResult,
    details: &mut Details,
    requirements: &mut [Requirement<'_>],
    clock: Clock,
) {
    // A capacity search changes the load itself, and has its own findings.
    if result.capacity.is_some() {
        return;
    }

    let steps = scenario.performed_steps(result).into_iter();
    let changes: Vec<_> = steps
        .filter(|(_, action)| changes_portal(action))
        .map(|(at, _)| at)
        .collect();
    let failed: Vec<_> = requirements
        .iter()
        .filter_map(|requirement| requirement.as_failure(result.run.window))
        .collect();
    let (causes, faults): (Vec<_>, Vec<_>) =
        causes_with_faults(scenario, result).into_iter().unzip();
    let is_live = clock == Clock::Real;
    let has_kept_up = Overload::all_in(FinishedRun::new(scenario, result, details)).is_empty();
    let diagnosis = diagnose(&Observed {
        sent: &details.sent,
        series: &result.series,
        breakdown: &details.breakdown,
        window: result.run.window,
        agents: result.fleet.agents,
        populations: &result.populations,
        started_at: is_live.then_some(result.run.started_at),
        causes: &causes,
        side_effects: &side_effects::side_effects(scenario, result),
        commands: &CommandRun::all_in(&result.timeline).collect::<Vec<_>>(),
        failed_expectations: &failed,
        changes: &changes,
        has_unknown_faults: has_unknown_faults(scenario, result),
        has_real_times: is_live && details.panics.is_empty() && has_kept_up,
    });

    let incidents = diagnosis.incidents.iter().zip(&diagnosis.causes);
    let traced: Vec<_> = incidents
        .map(|(incident, causes)| {
            let names = causes.iter().filter_map(|cause| faults[*cause].as_deref());
            trace(scenario, incident, names.collect())
        })
        .collect();
    for requirement in requirements.iter_mut().filter(|it| it.has_failed()) {
        requirement.incidents =
            related::find(scenario, result, requirement, &traced, &diagnosis.citations);
    }

    for requirement in requirements {
        if let Some(incident) = related::behind_undecided(result, requirement, &traced) {
            requirement
                .evaluation
                .name_cause(wording::brief_incident(incident));
        }
    }
    details.findings = diagnosis.findings;
    details.incidents = diagnosis.incidents;
    details.omitted_incidents = diagnosis.omitted_incidents;
}

/// `faults` are those that can have caused the incident.
fn trace<'a>(
    scenario: &Scenario,
    incident: &'a Incident,
    faults: Vec<&'a str>,
) -> TracedIncident<'a> {
    let is_added = |name: &String| faults.contains(&name.as_str());
    let source = match incident.origin {
        Origin::Injected if scenario.added_faults.iter().any(is_added) => Source::Added,
        Origin::Injected => Source::Scenario,
        Origin::Target | Origin::Generator => Source::Unplanned,
    };
    TracedIncident {
        incident,
        source,
        faults,
    }
}

/// Whether response times before and after the action may differ at a healthy portal.
fn changes_portal(action: &Action) -> bool {
    match action {
        Action::Operation(_) | Action::Inject(_) | Action::Clear(_) | Action::Crash { .. } => false,
        Action::ResetPortal
        | Action::Command(_)
        | Action::RestartPortal { .. }
        | Action::SetDocument { .. }
        | Action::SetSite { .. }
        | Action::Revoke { .. }
        | Action::Release(_) => true,
    }
}

/// Whether the user added a fault rule to the embedded portal during the run. Its kind and its time
/// are not recorded.
fn has_unknown_faults(scenario: &Scenario, result: &RunResult) -> bool {
    let rules = scenario.fault_rules();
    let mut triggered = result.portal.iter().flat_map(|portal| portal.struck.keys());
    triggered.any(|name| rules.iter().all(|known| known.rule.name != *name))
}

/// The faults and steps of a run that can delay requests or make them fail, sorted by their
/// start.
pub fn causes(scenario: &Scenario, result: &RunResult) -> Vec<Cause> {
    let causes = causes_with_faults(scenario, result).into_iter();
    causes.map(|(cause, _)| cause).collect()
}

/// Each cause with the name of its fault rule, if it is one.
fn causes_with_faults(scenario: &Scenario, result: &RunResult) -> Vec<(Cause, Option<String>)> {
    let end = result.run.window.until;
    let mut causes = Vec::new();
    let mut add = |name: String, rule: Option<&FaultRule>, mut window: Window, effects: Effects| {
        if window.until < window.from || effects.outcomes.is_empty() && effects.delay.is_zero() {
            return;
        }
        let when = rule.map(|rule| &rule.when);
        let is_rule = rule.is_some();
        let is_active_at_end = is_rule && window.until >= end;
        if effects.is_permanent {
            window.until = end;
        }
        let cause = Cause {
            name,
            is_rule,
            window,
            endpoint: when
                .and_then(|it| it.endpoint)
                .filter(|_| !effects.is_permanent),
            outcomes: effects.outcomes,
            statuses: effects.status.into_iter().collect(),
            delay: effects.delay.into(),
            is_marked: is_rule && result.run.portal.is_some() && !effects.is_indirect,
            alters_documents: false,
            is_active_at_end,
            populations: when.iter().filter_map(|it| it.population.clone()).collect(),
        };
        causes.push((cause, rule.map(|rule| rule.name.clone())));
    };

    let profile = scenario
        .portal
        .profile
        .initial_rules(scenario.portal.chance);
    for lifetime in lifetimes(&profile, &scenario.performed_steps(result), end) {
        let rule = lifetime.rule();
        let name = format!("`{}`", rule.name);
        add(name, Some(rule), lifetime.window, rule.fault.effects());
    }

    for (entry, step) in scenario.timeline.iter().zip(&result.timeline) {
        let Some(done) = step
            .outcome_at(end)
            .filter(|it| it.refused < it.meant.max(1))
        else {
            continue;
        };
        let from = if entry.once.is_some() {
            done.at
        } else {
            step.due.min(done.at)
        };
        let window = Window {
            from,
            until: done.at,
        };
        if let Some(disruption) = Disruption::of(&entry.action, window, result) {
            for effects in disruption.effects {
                add(disruption.name.to_owned(), None, window, effects);
            }
        }
    }

    causes.sort_by_key(|(cause, _)| cause.window.from);
    causes
}

/// The effects on requests of a step that injects no fault rule.
struct Disruption {
    name: &'static str,
    effects: Vec<Effects>,
}

impl Disruption {
    /// `window` is the time that the step took. `None` if the step disrupts no request.
    fn of(action: &Action, window: Window, result: &RunResult) -> Option<Self> {
        match action {
            Action::ResetPortal => Some(Self::outage("portal reset", window, true)),
            Action::RestartPortal { with_data } => {
                Some(Self::outage("portal restart", window, !with_data))
            }
            Action::Revoke { .. } => Some(Self {
                name: "revocation",
                effects: vec![Effects::rejecting_for_good(&[ProblemCode::Revoked])],
            }),
            // In front of an external target, the node marks each request that it holds back.
            Action::Release(release)
                if release.defect == Some(Defect::NeverSyncs) && result.run.portal.is_none() =>
            {
                Some(Self {
                    name: "release that never syncs",
                    effects: vec![Effects {
                        is_permanent: true,
                        ..Effects::failing(&TIMEOUTS)
                    }],
                })
            }
            _ => None,
        }
    }

    fn outage(name: &'static str, window: Window, loses_data: bool) -> Self {
        let mut effects = vec![Effects {
            delay: Duration::from(window.length() + Micros(1)),
            ..Effects::breaking_connections(&[])
        }];
        if loses_data {
            effects.push(Effects::rejecting_for_good(&[ProblemCode::UnknownAgent]));
        }
        Self { name, effects }
    }
}
