//! Skips the expectations about enrollment if `--identities` has restored all of their agents.

use protocol::endpoint::Endpoint;
use protocol::outcome::Outcome;
use results::population::Protocol;
use results::traffic::Gauge;
use results::{Details, RunResult, Verdict};

use super::requirements::{Exemption, Requirement};
use scenario::expect::each_agent::{RequestPattern, Trigger};
use scenario::expect::{Expectation, Expected, Limit, Outcomes};
use scenario::{Population, Scenario, Skip};

const ALREADY_ENROLLED: &str = "the agents from --identities are already enrolled";
const NOTHING_ELSE: &str = "the agents from --identities are already enrolled, and no expectation about their later requests passed; to test enrollment, use an empty directory";
const NOT_OPTIONAL: &str = "the agents from --identities are already enrolled; use an empty directory, or add \"enrollment\" to `optional`";

/// The run can pass without these expectations only if the scenario allows that, and it has tested
/// something else.
pub(super) fn skip_enrollment(
    scenario: &Scenario,
    result: &RunResult,
    details: &Details,
    requirements: &mut [Requirement<'_>],
) {
    let has_synced = result.account.endpoint(Endpoint::Sync).ended[Outcome::Ok] > 0;
    let has_tested_more = has_synced && requirements.iter().any(has_tested_requests);
    let is_optional = has_tested_more && scenario.is_enrollment_optional;
    let reason = match (has_tested_more, is_optional) {
        (_, true) => ALREADY_ENROLLED,
        (true, false) => NOT_OPTIONAL,
        (false, false) => NOTHING_ELSE,
    };
    let skip = Skip {
        reason,
        is_optional,
    };

    for requirement in requirements {
        let Some(expectation) = requirement.expectation() else {
            continue;
        };
        // A stored agent that enrolls again gives a statistic a value, which then counts. A missing
        // reaction is a failure instead of missing data.
        let is_unmeasured = match requirement.evaluation.verdict {
            Verdict::NoData => requirement.evaluation.figure.is_none() && !requirement.may_be_empty,
            Verdict::Fail => {
                expectation.each_agent().is_some()
                    && result.account.endpoint(Endpoint::Enroll).started == 0
            }
            _ => false,
        };
        if is_unmeasured
            && requirement.exemption.is_none()
            && needs_ordinary_enrollment(&expectation.expected)
            && are_all_stored(scenario, details, expectation)
        {
            skip.apply(&mut requirement.evaluation);
            requirement.exemption = Some(Exemption::Skipped { is_optional });
        }
    }
}

/// Stored agents are enrolled and have distinct identities before they send any request.
fn has_tested_requests(requirement: &Requirement<'_>) -> bool {
    let is_given = |expectation: &Expectation| {
        matches!(
            expectation.expected,
            Expected::Enrolled { .. }
                | Expected::Metric(_)
                | Expected::DuplicateIdentities { .. }
                | Expected::Agents {
                    state: Gauge::Enrolled,
                    ..
                }
        )
    };
    requirement.has_passed() && !requirement.expectation().is_some_and(is_given)
}

/// Whether it measures the first enrollment of agents. An expectation that enrollments are rejected
/// is the purpose of its scenario, so it stays required.
fn needs_ordinary_enrollment(expected: &Expected) -> bool {
    let is_ordinary = |outcome: Option<Outcomes>| outcome.is_none_or(Outcomes::includes_successes);
    let is_enrollment = |pattern: &RequestPattern| {
        pattern.endpoint == Some(Endpoint::Enroll) && is_ordinary(pattern.outcome)
    };
    match expected {
        Expected::EachAgent(rule) => match &rule.trigger {
            Trigger::Request(pattern) => is_enrollment(pattern),
            Trigger::Time(time) => {
                time.is_zero() && rule.requires_reaction() && is_enrollment(&rule.reaction)
            }
            Trigger::Step(_) | Trigger::FaultyRequest(_) | Trigger::FaultStart(_) => false,
        },
        _ if expected.endpoint() != Some(Endpoint::Enroll) => false,
        Expected::Count {
            limit: Limit::AtMost(_) | Limit::Exactly(0),
            ..
        }
        | Expected::CountPerAgent { .. }
        | Expected::Share {
            limit: Limit::AtMost(_),
            ..
        }
        | Expected::Throughput {
            limit: Limit::AtMost(_),
            ..
        } => true,
        _ => is_ordinary(expected.outcomes()),
    }
}

fn are_all_stored(scenario: &Scenario, details: &Details, expectation: &Expectation) -> bool {
    let is_stored = |population: &Population| {
        details.stored_agents.get(&population.name) == Some(&population.count)
    };
    let mut populations = scenario
        .populations
        .iter()
        .filter(|population| population.protocol == Protocol::Pbx && expectation.covers(population))
        .peekable();
    populations.peek().is_some() && populations.all(is_stored)
}
