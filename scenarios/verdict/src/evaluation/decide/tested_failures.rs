//! Decides whether a run's failures are only those that it set out to test. They then do not
//! qualify its PASS.

use protocol::endpoint::Endpoint;
use results::diagnosis::Incident;
use results::traffic::Gauge;
use results::{Micros, Window};

use crate::evaluation::FinishedRun;
use crate::evaluation::measure::requirements::Requirement;
use scenario::expect::{Expectation, Expected, Limit};

/// Where the failed requests of a run came from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FailureOrigin {
    /// The scenario does not explain all of them.
    Unexplained,
    Injected,
    /// All were injected, every agent recovered from them, and an expectation checked that.
    Tested,
}

impl FailureOrigin {
    pub(super) fn of(run: FinishedRun<'_>, requirements: &[Requirement<'_>]) -> Self {
        if !run.details.are_all_failures_injected() {
            Self::Unexplained
        } else if has_tested_recovery(run, requirements) {
            Self::Tested
        } else {
            Self::Injected
        }
    }
}

fn has_tested_recovery(run: FinishedRun<'_>, requirements: &[Requirement<'_>]) -> bool {
    let passed = requirements
        .iter()
        .filter(|requirement| requirement.has_passed())
        .filter_map(Requirement::expectation);
    let is_tested = |incident: &Incident| {
        let (Some(measured), [endpoint]) = (&incident.measured, &incident.endpoints[..]) else {
            return false;
        };
        let covers_agents = |expectation: &Expectation| {
            let affected = &measured.agents.populations;
            expectation.agent_version.is_none()
                && expectation
                    .population
                    .as_ref()
                    .is_none_or(|only| *affected == [only.as_str()])
        };
        let is_checked = passed.clone().any(|expectation| {
            covers_agents(expectation)
                && checks_recovery(
                    expectation,
                    *endpoint,
                    measured.last_us,
                    run.result.run.window,
                )
        });
        let returns = run.details.sent.return_after(*endpoint, &measured.symptom);
        is_checked && returns.missing == 0
    };

    let incidents = run.details.incidents.iter();
    let mut failures = incidents.filter(|incident| incident.failures() > 0);
    failures.all(is_tested)
}

/// Whether it would fail if the agents had not succeeded at `endpoint` after their failures,
/// the last of which was at `last`.
fn checks_recovery(
    expectation: &Expectation,
    endpoint: Endpoint,
    last: Micros,
    run: Window,
) -> bool {
    let window = expectation.expected.window(run);
    let is_about_endpoint = |measured: Endpoint| {
        // An agent that syncs has enrolled, and has the manifest of its document.
        measured == endpoint
            || measured == Endpoint::Sync
                && matches!(endpoint, Endpoint::Enroll | Endpoint::Manifest)
    };
    let is_about_syncs = is_about_endpoint(Endpoint::Sync) || endpoint == Endpoint::CheckIn;

    match &expectation.expected {
        Expected::Recovery { after, within, .. } => {
            let latest = expectation
                .each
                .iter()
                .fold(*after, |latest, it| latest.max(*it));
            is_about_syncs && Micros::from(latest + *within) > last
        }
        Expected::Share {
            endpoint: measured,
            outcome,
            limit: Limit::AtLeast(_),
            ..
        } => outcome.is_success() && measured.is_none_or(is_about_endpoint) && window.from >= last,
        Expected::Agents {
            state: Gauge::Healthy | Gauge::Converged,
            limit: Limit::AtLeast(_),
            ..
        } => is_about_syncs && window.from >= last,
        Expected::Staleness { .. } => is_about_syncs && window.until > last,
        Expected::EachAgent(rule) => {
            rule.requires_reaction()
                && rule.reaction.outcome.is_some_and(|it| it.is_success())
                && rule.reaction.endpoint.is_some_and(is_about_endpoint)
                && rule.during.to.is_none_or(|to| Micros::from(to) >= last)
        }
        Expected::Enrolled {
            limit: Limit::AtLeast(_) | Limit::Exactly(_),
        } => endpoint == Endpoint::Enroll,
        Expected::Results { .. } => matches!(endpoint, Endpoint::Events | Endpoint::RotateKey),
        _ => false,
    }
}
