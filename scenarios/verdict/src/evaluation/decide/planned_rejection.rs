//! Recognizes a scenario that has every enrollment rejected on purpose.
//!
//! Its agents never sync, so the default invariants have nothing to check. Those invariants are
//! often all that keeps a dead fleet from passing, so they are waived only if the run proves that
//! this was the test.

use protocol::endpoint::Endpoint;
use protocol::outcome::Outcome;
use results::Quantity;

use crate::evaluation::FinishedRun;
use crate::evaluation::measure::requirements::Requirement;
use scenario::expect::each_agent::{EachAgent, RequestPattern, Trigger};
use scenario::expect::{Expected, Headcount, Limit};

/// Whether every agent ended with a rejection that the scenario intended, and a passed expectation
/// measured that.
pub(super) fn is_tested(run: FinishedRun<'_>, requirements: &[Requirement<'_>]) -> bool {
    let rejections = &run.details.node_effects.planned_rejections;
    let is_measured = |requirement: &Requirement<'_>| {
        let mut outcomes = rejections.counted();
        outcomes.any(|(outcome, _)| measures(requirement, outcome))
    };
    rejections.total() == run.scenario.agents()
        && requirements
            .iter()
            .any(|requirement| requirement.has_passed() && is_measured(requirement))
}

fn measures(requirement: &Requirement<'_>, rejection: Outcome) -> bool {
    let Some(expectation) = requirement.expectation() else {
        return false;
    };
    match &expectation.expected {
        Expected::Enrolled { limit } => matches!(
            limit,
            Limit::AtMost(Headcount::Count(_)) | Limit::Exactly(Headcount::Count(0))
        ),
        Expected::EachAgent(rule) => is_about(rule, rejection),
        other => {
            let has_counted_some = match requirement.evaluation.figure {
                Some(Quantity::Count(count)) => count > 0,
                Some(Quantity::Share(value) | Quantity::PerSecond(value)) => value > 0.0,
                Some(
                    Quantity::Micros(_)
                    | Quantity::Ratio(_)
                    | Quantity::Bytes(_)
                    | Quantity::Number(_),
                ) => true,
                None => false,
            };
            let selected = other.outcomes();
            has_counted_some && selected.is_some_and(|it| it.matches(rejection, None))
        }
    }
}

/// Whether the rejection is its trigger, or the reaction that it requires.
fn is_about(rule: &EachAgent, rejection: Outcome) -> bool {
    let matches = |pattern: &RequestPattern| {
        pattern.endpoint.is_none_or(|it| it == Endpoint::Enroll)
            && pattern
                .outcome
                .is_some_and(|it| it.matches(rejection, None))
    };
    let is_trigger = match &rule.trigger {
        Trigger::Request(pattern) => matches(pattern),
        // The agents have sent nothing but enrollments.
        Trigger::FaultyRequest(_) => true,
        Trigger::FaultStart(_) | Trigger::Step(_) | Trigger::Time(_) => false,
    };
    is_trigger || rule.requires_reaction() && matches(&rule.reaction)
}
