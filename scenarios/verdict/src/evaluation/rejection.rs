//! Recognizes a run whose external target let no agent in. That is the one cause of its other
//! failures.

use std::cmp::Reverse;

use protocol::endpoint::Endpoint;
use protocol::outcome::Outcome;
use results::traffic::{ErrorCount, Gauge};
use results::{Details, Evaluation, Exit, RunResult, Verdict};

use super::FinishedRun;
use super::measure::requirements::Requirement;
use scenario::expect::{Evidence, Expectation, Expected, Limit, Time};
use scenario::{Scenario, Share, Skips};

/// How an expectation ends in a whole run in which the target rejects every request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Forecast {
    Fails,
    NoData,
    MayPass,
}

/// Whether a run whose Manager rejects every host cannot pass, and gets the same exit code if
/// it stops now.
pub fn is_decided_by_rejected_keys(
    scenario: &Scenario,
    skips: Skips<'_, '_>,
    evidence: &Evidence<'_>,
    details: &Details,
) -> bool {
    let has_failed = scenario
        .expect
        .iter()
        .enumerate()
        .any(|(index, expectation)| {
            let evidence = scenario.evidence_for(index, evidence, &details.cohorts);
            skips.expectation(expectation, true).is_none()
                && failure_without_hosts(scenario, expectation, &evidence).is_some()
        });
    let forecasts = forecasts(scenario, skips);
    let has_no_data = forecasts.iter().all(|it| *it == Forecast::NoData);
    has_failed || (has_no_data && !forecasts.is_empty() && scenario.checks.is_empty())
}

/// The failure that an unfinished run already shows, and that stays if the Manager goes on
/// rejecting every host.
pub(crate) fn failure_without_hosts(
    scenario: &Scenario,
    expectation: &Expectation,
    evidence: &Evidence<'_>,
) -> Option<Evaluation> {
    if forecast(scenario, expectation) != Forecast::Fails {
        return None;
    }
    let range = expectation.expected.window(evidence.window);
    let has_begun = range.from < evidence.window.until;
    let evaluation = match expectation.expected {
        Expected::Enrolled { .. } => expectation.evaluate(evidence),
        Expected::Recovery { .. } => expectation.evaluate_cut_short(evidence),
        _ if has_begun => expectation.evaluate(evidence),
        _ => return None,
    };
    (evaluation.verdict == Verdict::Fail).then_some(evaluation)
}

fn forecasts(scenario: &Scenario, skips: Skips<'_, '_>) -> Vec<Forecast> {
    let evaluated = scenario
        .expect
        .iter()
        .filter(|it| skips.expectation(it, true).is_none());
    evaluated.map(|it| forecast(scenario, it)).collect()
}

fn forecast(scenario: &Scenario, expectation: &Expectation) -> Forecast {
    let is_some = |share: Share| share.get() > 0.0;
    let is_certain = !scenario.is_declared(expectation) && expectation.agent_version.is_none();
    let fails = match expectation.expected {
        Expected::Enrolled { limit } => {
            minimum(limit).is_some_and(|it| it.of(scenario.agents()) > 0)
        }
        Expected::Agents {
            state: Gauge::Enrolled | Gauge::Healthy,
            limit,
            ..
        } => minimum(limit).is_some_and(is_some),
        Expected::Share { outcome, limit, .. } => {
            outcome.is_success() && minimum(limit).is_some_and(is_some)
        }
        Expected::Count { outcome, limit, .. } => match minimum(limit) {
            Some(1..) => outcome.is_success(),
            _ => {
                matches!(limit, Limit::AtMost(0) | Limit::Exactly(0))
                    && KEY_REJECTIONS
                        .iter()
                        .all(|&status| outcome.matches(Outcome::of_status(status), Some(status)))
            }
        },
        Expected::Throughput {
            outcomes, limit, ..
        } => outcomes.is_success() && minimum(limit).is_some_and(|it| it > 0.0),
        Expected::Recovery { share, .. } => is_some(share),
        Expected::Staleness { at_most, .. } => at_most < scenario.duration / 2,
        Expected::SyncDeficit { at_most, .. } => at_most.get() < 1.0,
        _ => false,
    };
    let has_no_data = match expectation.expected {
        Expected::Latency { of, outcome, .. } => {
            of != Time::Connect && outcome.is_none_or(|it| it.is_success())
        }
        // A step that sets a document makes these fail.
        Expected::Convergence { .. }
        | Expected::Agents {
            state: Gauge::Converged,
            ..
        } => scenario.timeline.is_empty(),
        _ => false,
    };

    if is_certain && fails {
        Forecast::Fails
    } else if is_certain && has_no_data && !expectation.allow_empty {
        Forecast::NoData
    } else {
        Forecast::MayPass
    }
}

fn minimum<T>(limit: Limit<T>) -> Option<T> {
    match limit {
        Limit::AtLeast(value) | Limit::Exactly(value) => Some(value),
        Limit::AtMost(_) => None,
    }
}

/// The statuses with which a Manager rejects an API key.
const KEY_REJECTIONS: [u16; 2] = [401, 403];

/// The response with which an external target turned away the agents of a run in which no request
/// succeeded.
#[derive(Clone, Copy)]
pub(crate) struct Rejection<'a> {
    result: &'a RunResult,
    pub(super) error: &'a ErrorCount,
}

impl<'a> Rejection<'a> {
    pub(crate) fn of(result: &'a RunResult) -> Option<Self> {
        let total = result.account.total();
        if result.run.portal.is_none() || result.fleet.enrolled > 0 || total.successes() > 0 {
            return None;
        }
        let errors = result.fleet.responses.errors.iter().filter(|error| {
            !error.kind.injected
                && error.kind.status.is_some()
                && matches!(error.kind.endpoint, Endpoint::Enroll | Endpoint::CheckIn)
        });
        // A rate limiter soon repeats the rejection of whichever request came first, and hides its
        // reason.
        let error = errors.min_by_key(|error| {
            (
                error.kind.status == Some(429),
                Reverse(error.occurrences.count),
            )
        })?;
        Some(Self { result, error })
    }

    /// The rejection, if it is why the run ended with `exit`, and the scenario did not intend it.
    pub(super) fn as_only_cause(
        run: FinishedRun<'a>,
        requirements: &[Requirement<'_>],
        exit: Exit,
    ) -> Option<Self> {
        let rejection = Self::of(run.result)?;
        let is_intended = requirements
            .iter()
            .filter(|requirement| requirement.has_passed())
            .filter_map(Requirement::expectation)
            .any(|expectation| matches!(expectation.expected, Expected::Enrolled { .. }));

        let skips = run.scenario.skips(&run.result.unavailable);
        let forecasts = forecasts(run.scenario, skips);
        let is_cause = match exit {
            Exit::Failed => forecasts.iter().any(|it| *it != Forecast::MayPass),
            Exit::NoData => true,
            _ => false,
        };
        (is_cause && !is_intended).then_some(rejection)
    }

    /// Whether the rejection is why the requirement had nothing to measure.
    pub(super) fn explains_missing_data(requirement: &Requirement<'_>) -> bool {
        // The enroll requests were sent, so an expectation that counts none has another problem.
        let counts_enrollments = requirement.expectation().is_some_and(|expectation| {
            expectation.expected.endpoint() == Some(Endpoint::Enroll)
                && !matches!(expectation.expected, Expected::Latency { .. })
        });
        let evaluation = &requirement.evaluation;
        evaluation.verdict == Verdict::NoData
            && evaluation.figure.is_none()
            && !counts_enrollments
            && requirement.metric.is_none()
    }

    /// Whether the run stopped early while the Manager was rejecting its key. The rest of the run
    /// would have changed nothing.
    pub(crate) fn has_stopped_run(self) -> bool {
        self.result.stopped.is_some() && self.is_about_key()
    }

    pub(super) fn is_about_key(self) -> bool {
        self.is_manager()
            && self
                .error
                .kind
                .status
                .is_some_and(|status| KEY_REJECTIONS.contains(&status))
    }

    pub(super) fn is_manager(self) -> bool {
        self.error.kind.endpoint == Endpoint::CheckIn
    }
}
