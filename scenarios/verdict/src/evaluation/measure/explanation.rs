//! Explains failed expectations: adds agent histories, the timeline steps that concern those
//! agents, and a cause if one is known.

use std::collections::{BTreeMap, BTreeSet};

use protocol::id::AgentVersion;
use protocol::outcome::Outcome;
use protocol::problem::ProblemCode;
use results::population::{AffectedAgent, FailedOperations, HistoryEventKind};
use results::population::{
    AgentHistory, AgentName, Fleet, HISTORIES_MAX, PopulationMetrics, Protocol, WorstAgents,
    visit_rankings,
};
use results::run::Capability;
use results::{
    Details, Evaluation, RunResult, StalledOperations, Verdict, ViolationDetails, grouped,
};

use super::requirements::Requirement;
use scenario::Scenario;
use scenario::expect::Expected;

/// Adds the agents' histories and the known causes to the failed expectations, and drops the
/// details that the result does not need.
pub(super) fn explain(
    scenario: &Scenario,
    result: &mut RunResult,
    details: &mut Details,
    expectations: &mut [Requirement<'_>],
) {
    let mut evaluations: Vec<_> = expectations
        .iter_mut()
        .map(|requirement| &mut requirement.evaluation)
        .collect();
    scenario.explain_reactions(result, details, &mut evaluations);
    explain_failures(scenario, result, &mut details.cohorts, &mut evaluations);
    explain_operations(scenario, details, &mut evaluations);
    let has_histories = evaluations.iter().any(|it| !it.histories().is_empty());
    details.affected_agent.take_if(|_| has_histories);
    if let Some(AffectedAgent { history, .. }) = &mut details.affected_agent
        && history
            .events
            .iter()
            .all(|it| it.kind != HistoryEventKind::Timeline)
    {
        *history = scenario.with_steps(history.clone(), result);
    }

    scenario.copy_shared_cohorts(&mut details.cohorts);
    if result.shard.is_none() {
        details.composition.retain_varying();
    }
}

/// Completes the failed `evaluations`, and removes all other histories from `result`. A shard
/// keeps them for the merge.
fn explain_failures(
    scenario: &Scenario,
    result: &mut RunResult,
    cohorts: &mut BTreeMap<usize, PopulationMetrics>,
    evaluations: &mut [&mut Evaluation],
) {
    let mut recorded = BTreeMap::new();
    let is_shard = result.shard.is_some();
    let mut collect = |ranking: &mut WorstAgents| {
        let histories = if is_shard {
            ranking.clone().take_histories()
        } else {
            ranking.take_histories()
        };
        recorded.extend(
            histories
                .into_iter()
                .map(|history| (history.agent.clone(), history)),
        );
    };
    visit_rankings(&mut result.fleet, &mut result.excerpts, &mut collect);
    for cohort in cohorts.values_mut() {
        visit_rankings(&mut cohort.fleet, &mut [], &mut collect);
    }

    // After an earlier evaluation, only its expectations have histories.
    let mut complete: BTreeMap<AgentName, AgentHistory> = result
        .expectations
        .iter()
        .flat_map(Evaluation::histories)
        .map(|history| (history.agent.clone(), history.clone()))
        .collect();
    let mut history_of = |agent: &AgentName| {
        if let Some(history) = recorded.remove(agent) {
            complete.insert(agent.clone(), scenario.with_steps(history, result));
        }
        complete.get(agent).cloned()
    };

    for (expectation, evaluation) in scenario.expect.iter().zip(&mut *evaluations) {
        let fleet = match &expectation.population {
            None => Some(&result.fleet),
            Some(name) => result.fleet.populations.get(name).map(|part| &part.fleet),
        };
        let (Verdict::Fail, Some(fleet), None) =
            (evaluation.verdict, fleet, expectation.each_agent())
        else {
            continue;
        };

        // No agent is an example of the target's own metric.
        if expectation.metric().is_some() {
            continue;
        }

        let mut histories_of = |agents: &[AgentName]| -> Vec<AgentHistory> {
            let mut seen = BTreeSet::new();
            let distinct = agents.iter().filter(|agent| seen.insert(*agent));
            let histories = distinct.filter_map(&mut history_of);
            histories.take(HISTORIES_MAX).collect()
        };
        let histories = match evaluation.broke.as_ref().map(ViolationDetails::agents) {
            // Any agent would be an arbitrary example of a slow portal.
            None | Some([]) if matches!(expectation.expected, Expected::Latency { .. }) => {
                continue;
            }
            None | Some([]) => histories_of(&examples(fleet)),
            Some(named) => histories_of(named),
        };

        let details = ViolationDetails::with_histories(evaluation.broke.take(), histories);
        evaluation.broke = match &expectation.expected {
            Expected::Updated { to, .. } => {
                details.map(|details| details.with_cause(update_cause(scenario, to, fleet, result)))
            }
            Expected::Convergence { within, .. } => {
                let worst = fleet.convergence.worst_document((*within).into());
                details.map(|details| {
                    details.with_cause(
                        worst.and_then(|(number, _)| document_name(scenario, number, result)),
                    )
                })
            }
            _ => details,
        };
    }

    for (expectation, evaluation) in scenario.expect.iter().zip(evaluations) {
        if let (Some(duty), Verdict::Fail) = (&expectation.on_failure, evaluation.verdict) {
            evaluation.name_duty(duty.clone());
        }
    }
}

/// Adds to each failed expectation about operations how most of the others ended, and whether those
/// that stalled were offered.
fn explain_operations(scenario: &Scenario, details: &Details, evaluations: &mut [&mut Evaluation]) {
    for (expectation, evaluation) in scenario.expect.iter().zip(evaluations) {
        let is_stalled = |operations: &&StalledOperations| {
            expectation.includes(&operations.population)
                && match &expectation.expected {
                    Expected::Operations { kind, .. } => kind.as_str() == operations.kind,
                    other => matches!(other, Expected::Results { .. }),
                }
        };
        let is_failed = |operations: &&FailedOperations| {
            (expectation.population.is_none() || expectation.population == operations.population)
                && matches!(&expectation.expected, Expected::Operations { kind, .. } if kind.as_str() == operations.kind)
        };
        let failed = details
            .node_effects
            .failed_operations
            .iter()
            .filter(is_failed);
        let failed = failed.max_by_key(|it| it.count).map(ToString::to_string);
        let stalled = details.stalled_operations.iter().filter(is_stalled);
        let causes = failed.into_iter().chain(stalled.map(ToString::to_string));
        let causes: Vec<_> = causes.take(2).collect();
        if !causes.is_empty() {
            evaluation.broke = evaluation
                .broke
                .take()
                .map(|details| details.with_cause(Some(causes.join("; "))));
        }
    }
}

/// Names a document by the time at which it was set. Each protocol numbers its own, from 0.
fn document_name(scenario: &Scenario, number: usize, result: &RunResult) -> Option<String> {
    let kinds = [
        (
            Capability::Document,
            scenario.has_protocol(Protocol::Pbx) && scenario.portal.document.is_some(),
        ),
        (Capability::Site, scenario.has_protocol(Protocol::CheckIn)),
    ];
    let names = kinds.into_iter().filter_map(|(kind, has_initial)| {
        let steps = scenario
            .timeline
            .iter()
            .zip(&result.timeline)
            .filter(|(entry, _)| entry.action.capability() == Some(kind));
        let mut times: Vec<_> = steps
            .filter_map(|(_, step)| Some(step.outcome_at(result.run.window.until)?.at))
            .collect();
        times.sort_unstable();
        Some(match number.checked_sub(has_initial.into()) {
            None => format!("the initial {kind}, whose time includes the node's boot"),
            Some(index) => format!("the {kind} set at {}", times.get(index)?),
        })
    });
    names
        .reduce(|a, b| format!("{a} or {b}"))
        .map(|name| format!("the slowest was {name}"))
}

/// Why agents did not update to `version`, as far as the scenario shows it, and the versions
/// that they run.
fn update_cause(
    scenario: &Scenario,
    version: &AgentVersion,
    fleet: &Fleet,
    result: &RunResult,
) -> Option<String> {
    let running = fleet.not_updated.get(version.as_str())?.versions();
    let release = scenario
        .releases()
        .find(|release| release.agent_version == *version);
    let release = release.map(|release| &release.version);
    let was_attempted = fleet.updated.contains_key(version.as_str());
    let has_updates = fleet.updated.get(version.as_str()) > Some(&0);
    let was_demanded =
        result.account.total().ended[Outcome::Problem(ProblemCode::ProtocolTooOld)] > 0;
    let cause = match release {
        _ if has_updates || running.contains_key(version.as_str()) => None,
        Some(_) if was_attempted => None,
        Some(release) if was_demanded => Some(format!(
            "the agents did not update after a 426, although release {release} has agent version {version}"
        )),
        Some(release) => Some(format!(
            "release {release} has agent version {version}, but no agent started that update"
        )),
        None if result.run.portal.is_some() => Some(format!(
            "no release in the scenario has agent version {version}"
        )),
        None => Some(format!(
            "no release has agent version {version} (publish one with a `release` step)"
        )),
    };
    let running = running.iter().map(|(running, count)| {
        let agents = match count {
            1 => "1 agent runs".to_owned(),
            count => format!("{} agents run", grouped(*count)),
        };
        if running == version.as_str() {
            format!("{agents} {running} without having committed an update")
        } else {
            format!("{agents} {running}")
        }
    });
    let clauses: Vec<String> = cause.into_iter().chain(running).collect();
    (!clauses.is_empty()).then(|| clauses.join("; "))
}

/// Agents that illustrate a failure of the whole fleet: those that are not enrolled, then those
/// with the longest gap between syncs.
fn examples(fleet: &Fleet) -> Vec<AgentName> {
    let enrolled = fleet.not_enrolled.complement().map(|agents| agents.names());
    [fleet.not_enrolled.names(), enrolled.unwrap_or_default()].concat()
}
