//! The decisions of a capacity search: which expectations apply, whether a fleet size passed, and
//! the final verdict.
//!
//! [`Search`] chooses the sizes, and [`Settling`] decides when a resized fleet is ready to be
//! measured.

mod ascent;
mod explanation;
mod history;
mod median;
mod sample_size;
mod search;
mod settling;

use std::mem;
use std::time::Duration;

use protocol::outcome::Outcome;
use results::capacity::{Capacity, LimitedBy, Measurement, Purpose};
use results::run::CpuPressure;
use results::traffic::Gauge;
use results::{
    Bound, Caption, Conclusion, Decision, Details, Distribution, Evaluation, Exit, Histogram,
    Micros, Quantity, RunResult, Verdict, Wording, grouped, invariant,
};
use serde::{Deserialize, Serialize};

use self::ascent::LatencyLimit;
use self::history::{Condition, History};
use self::sample_size::SmallSteps;
pub use self::search::Search;
pub use self::settling::Settling;
use crate::evaluation::decide::problem::Problem;
use crate::evaluation::decide::qualification::Qualification;
use crate::evaluation::measure::failed_checks::FailedChecks;
use crate::evaluation::measure::requirements::Requirement;
use crate::evaluation::{FinishedRun, wording};
use scenario::expect::each_agent::Stage;
use scenario::expect::{Evidence, Expectation, Expected, Headcount, Limit, Time};
use scenario::{Scenario, Share};

/// An outage before each measurement, and the recovery that is expected after it.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Outage {
    /// How long the portal refuses connections.
    pub lasts: Duration,
    /// The share of the agents that must recover.
    pub share: Share,
    /// The time in which they must recover.
    pub within: Duration,
}

/// The expectations at one fleet size.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct SizeEvaluations {
    pub evaluations: Vec<Evaluation>,
    pub captions: Vec<Caption>,
}

/// The outage of a search. The scenario's first `recovery` expectation sets its limits; by
/// default all agents must recover within `within`.
pub fn outage(scenario: &Scenario, lasts: Duration, within: Duration) -> Outage {
    let configured = scenario
        .expect
        .iter()
        .find_map(|expectation| match expectation.expected {
            Expected::Recovery { share, within, .. } => Some((share, within)),
            _ => None,
        });
    let (share, within) = configured.unwrap_or((Share::ALL, within));
    Outage {
        lasts,
        share,
        within,
    }
}

/// Like [`Search::next`], and approaches the scenario's latency limits from below.
pub fn next_size(
    scenario: &Scenario,
    search: &Search,
    steps: &[Measurement],
) -> Option<(u64, Purpose)> {
    let limits = scenario
        .expect
        .iter()
        .filter_map(|expectation| match expectation.expected {
            Expected::Latency {
                of: Time::Response | Time::Service,
                outcome,
                percentile,
                at_most,
                ..
            } if outcome.is_none_or(|outcome| outcome.is_success()) => Some(LatencyLimit {
                percentile,
                at_most: at_most.into(),
            }),
            _ => None,
        });
    search.next_within(steps, &limits.collect::<Vec<_>>())
}

/// Evaluates one fleet size. `evidence.agents` is the number of running agents. `details` has
/// the cohorts and the target's metrics in the same window.
pub fn measure(
    scenario: &Scenario,
    evidence: &Evidence<'_>,
    details: &Details,
    purpose: Purpose,
    outage: Option<Outage>,
) -> (Measurement, SizeEvaluations) {
    let enrolled = Expected::Enrolled {
        limit: Limit::Exactly(Headcount::All),
    };
    let recovery = outage.map(|it| Expected::Recovery {
        after: evidence.window.from.into(),
        share: it.share,
        within: it.within,
    });
    let built_in = [enrolled]
        .into_iter()
        .chain(recovery)
        .map(Expectation::plain);

    let mut evaluations = Vec::new();
    let mut captions = Vec::new();
    let mut problems = Vec::new();
    for (index, expectation) in scenario.expect.iter().cloned().chain(built_in).enumerate() {
        if expectation.covers_whole_search() {
            continue;
        }
        let window = evidence.window;
        let observed = &details.observed;
        let metric =
            scenario.evaluate_metric_in(window, index, observed, window.until, Stage::Finished);
        let (evaluation, value, is_empty) = if let Some(metric) = metric {
            // Without a value, `place` has the cause and the remedy.
            let value = metric.caption.value.clone();
            let value = value.unwrap_or_else(|| metric.evaluation.place.clone());
            captions.push(Caption {
                expectation: evaluations.len(),
                ..metric.caption
            });
            (metric.evaluation, value, metric.is_absent)
        } else {
            let evidence = scenario.evidence_for(index, evidence, &details.cohorts);
            let evaluation = expectation.evaluate_at_one_size(&evidence);
            let value = evaluation.formatted_value();
            let is_empty = value.is_none();
            (
                evaluation,
                value.unwrap_or_else(|| "no data".to_owned()),
                is_empty,
            )
        };
        if evaluation.verdict != Verdict::Pass && !(expectation.allow_empty && is_empty) {
            problems.push((evaluation.verdict, format!("{}: {value}", evaluation.text)));
        }
        evaluations.push(evaluation);
    }

    let mut successes = Histogram::new();
    let mut completed = 0;
    for (_, outcome, cell) in evidence.samples.cells() {
        completed += cell.count * u64::from(outcome != Outcome::Aborted);
        if outcome.is_success() {
            successes.add(&cell.response);
        }
    }
    if completed == 0 && has_waiting_agents(evidence) {
        let reason = "no request was made, because the agents were waiting to retry";
        problems.push((Verdict::Fail, reason.to_owned()));
        evaluations.push(Evaluation {
            text: "at least 1 request ends".to_owned(),
            verdict: Verdict::Fail,
            figure: Some(Quantity::Count(0)),
            of: None,
            bound: Bound::AtLeast(Quantity::Count(1)),
            place: "while the agents waited to retry".to_owned(),
            broke: None,
            measured: None,
        });
    }

    let worst = problems
        .into_iter()
        .min_by_key(|(verdict, _)| *verdict != Verdict::Fail);
    let overload = overload(scenario, evidence).map(|cause| (Verdict::Overloaded, cause));
    let (verdict, reason) = overload.or(worst).unwrap_or((Verdict::Pass, String::new()));
    let measurement = Measurement {
        agents: evidence.agents,
        purpose,
        window: evidence.window,
        verdict,
        reason,
        requests_per_second: evidence.window.rate(completed).unwrap_or_default(),
        error_share: (completed > 0)
            .then(|| (completed - successes.count()) as f64 / completed as f64),
        response: Distribution::of(&successes),
        lateness_p99: evidence.samples.lateness.quantile(0.99),
    };
    (
        measurement,
        SizeEvaluations {
            evaluations,
            captions,
        },
    )
}

/// Returns the reason if the generator was the bottleneck in this window.
fn overload(scenario: &Scenario, evidence: &Evidence<'_>) -> Option<String> {
    let limit = Micros::from(scenario.generator.lateness_p99_at_most);
    let lateness = evidence
        .samples
        .lateness
        .quantile(0.99)
        .filter(|it| *it > limit);
    let exhausted = evidence
        .samples
        .cells()
        .find_map(|(_, outcome, _)| match outcome {
            Outcome::ClientPorts => Some("it ran out of source ports".to_owned()),
            Outcome::ClientFiles => Some("it ran out of file descriptors".to_owned()),
            _ => None,
        });
    exhausted
        .or(lateness
            .map(|lateness| format!("its p99 lateness is {lateness}, and {limit} is allowed")))
}

/// Writes the search, the `evaluations` of its deciding step and the verdict into `result`.
pub fn evaluate_search(
    scenario: &Scenario,
    result: &mut RunResult,
    capacity: Capacity,
    mut evaluations: Vec<Evaluation>,
) -> Decision {
    // Taken out, so that each step can borrow the details and the rest separately.
    let mut taken = mem::take(&mut result.details);
    let details = &mut taken;

    // Probes overload the machine on purpose, so timing invariants would blame the agents
    // wrongly.
    result
        .referees
        .retain(|it| !invariant::checks_durations(it.number));
    let whole_search = scenario.expect.iter().filter(|it| it.covers_whole_search());
    let whole_search: Vec<Evaluation> = whole_search
        .map(|it| it.evaluate(&Evidence::from(&*result)))
        .filter(|it| it.verdict != Verdict::NoData)
        .collect();
    evaluations.extend_from_slice(&whole_search);
    let declarations = details.declarations.clone();
    let mut failed_checks = FailedChecks::new(&declarations, details);
    failed_checks.record_invariants(result);
    let checks = Requirement::of_checks(scenario, details, &mut failed_checks);
    evaluations.extend(checks.iter().map(wording::stored_evaluation));

    let run = FinishedRun::new(scenario, result, details);
    let mut problems = Problem::of_any_run(run);
    problems.extend(checks.iter().filter_map(Problem::of_requirement));
    let mut reasons = wording::reasons(run, &problems);
    let qualifications = Qualification::of_declarations(&failed_checks, details);
    let mut clauses = wording::qualification::clauses(run, &qualifications);
    let left_out = details.left_out_of_search.iter();
    clauses.extend(left_out.map(|part| format!("not tested in a search: {part}")));
    let failed = whole_search.iter().filter(|it| it.verdict == Verdict::Fail);
    for evaluation in failed {
        reasons.push(Exit::Failed, evaluation.message());
    }
    let has_failed_check = reasons.contains(Exit::Failed);

    let history = History::new(&capacity.steps);
    let mut summary = explanation::summary(&capacity, &history);
    let allowed = Micros::from(scenario.generator.lateness_p99_at_most);
    let bound = capacity
        .steps
        .iter()
        .rfind(|it| Some(it.agents) == capacity.upper_bound);
    if capacity.limited_by == Some(LimitedBy::Generator)
        && bound.is_some_and(|it| it.lateness_p99 > Some(allowed))
        && let Some(pressure) = CpuPressure::worst(&details.cpu_pressure)
    {
        summary.push_str(&format!("; {pressure}"));
    }
    let cause = explanation::cause(&capacity, &history);
    if let Some(clause) = cause.as_ref().and_then(|it| it.clause.as_ref()) {
        summary.push_str(&format!("; {clause}"));
    }
    details.findings = cause.map_or_else(Vec::new, |cause| vec![cause.finding]);
    if let Some(reason) = &result.stopped {
        summary.push_str(&format!("; stopped early: {reason}"));
    }

    // Their invariants are unchecked.
    let missing: u64 = result
        .populations
        .iter()
        .map(|it| it.count.saturating_sub(it.agent_count()))
        .sum();
    if missing > 0 && capacity.limited_by.is_some() {
        reasons.push(
            Exit::Overloaded,
            format!(
                "{} agents are missing from this result; {summary}",
                grouped(missing)
            ),
        );
    }
    let failure = history.failure().map(|it| it.verdict);
    match (capacity.agents, capacity.limited_by, failure) {
        (Some(_), ..) => {}
        // Only an interruption, or a stopped or lost shard, leaves a search unfinished.
        (_, None, _) | (.., Some(Verdict::Overloaded)) => {
            reasons.push(Exit::Overloaded, summary.clone());
        }
        (.., Some(Verdict::Fail)) => reasons.push(Exit::Failed, summary.clone()),
        _ => reasons.push(Exit::NoData, summary.clone()),
    }

    let mut decision = reasons.decide(0);
    match decision.exit {
        Exit::Passed | Exit::Interrupted => decision.reason = summary,
        Exit::Broken => decision.reason.push_str(&format!("; {summary}")),
        Exit::Failed if has_failed_check => decision.reason.push_str(&format!("; {summary}")),
        _ => {}
    }
    let mut conclusion = match decision.exit {
        Exit::Passed => Conclusion::of_pass(&decision.reason, &clauses),
        exit => Conclusion::of_failures(exit, &[Wording::plain(decision.reason.clone())], &clauses),
    };
    for clause in clauses {
        decision.reason.push_str(&format!("; {clause}"));
    }

    if let Some(small) = SmallSteps::find(&scenario.expect, &capacity) {
        if small.affect_result {
            conclusion.add_note(decision.exit, &small.clause());
        } else {
            details.routine_notes.insert(small.note());
        }
        result.notes.insert(small.note());
    }

    let real_pace = capacity.agents.and_then(|it| scenario.real_pace_clause(it));
    if let Some(mut clause) = real_pace.filter(|_| decision.exit == Exit::Passed) {
        if history.condition() == Condition::FleetGrowth {
            clause.push_str(", but that many enrolled agents would be slower");
        }
        decision.reason.push_str(&format!("; {clause}"));
        conclusion.add_note(decision.exit, &clause);
    }

    let notes = wording::declarations::notes(&failed_checks, details);
    result.notes.extend(notes);
    details.failures = wording::declarations::stored_failures(&failed_checks);
    failed_checks.store_unexplained_errors(result, details);
    details.conclusion = Some(conclusion);
    result.details = taken;
    result.capacity = Some(capacity);
    result.expectations = evaluations;
    result.set_decision(&decision);
    decision
}

/// The index of the step whose expectations the result lists: the last pass of its size, or without
/// a size, the failure that gives the verdict.
pub fn deciding_step(capacity: &Capacity) -> Option<usize> {
    let failure = History::new(&capacity.steps).failure();
    capacity
        .steps
        .iter()
        .rposition(|step| match (capacity.agents, failure) {
            (Some(agents), _) => step.agents == agents && step.passed(),
            (None, Some(failure)) => std::ptr::eq(step, failure.measurement),
            (None, None) => !step.passed(),
        })
}

/// Whether any agent spent part of the window in a backoff, or in a delay that the portal
/// requested.
fn has_waiting_agents(evidence: &Evidence<'_>) -> bool {
    [Gauge::BackingOff, Gauge::ToldToWait]
        .into_iter()
        .flat_map(|gauge| evidence.series.shares_during(evidence.window, gauge))
        .any(|share| share > 0.0)
}
