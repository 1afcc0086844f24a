//! The first step of an evaluation: measures each requirement of the scenario.
//!
//! It also completes the result with what only the whole run shows: how often each fault triggered,
//! which invariants were required, and the incidents.

mod explanation;
pub(crate) mod failed_checks;
pub(crate) mod requirements;
mod stored_agents;
pub(super) mod timeline;
mod unexplained_errors;

use std::mem;

use results::run::{StepStatus, Unavailable};
use results::{Declarations, RunResult};

use self::failed_checks::FailedChecks;
use self::requirements::Requirement;
use self::timeline::Timeline;
use super::{Clock, diagnosis, portal_kind_of};
use scenario::{PortalKind, Scenario, UncheckedInvariants};

pub(super) struct Measurements<'a> {
    /// The expectations in the scenario's order, and then its checks.
    pub(super) requirements: Vec<Requirement<'a>>,
    pub(super) failed_checks: FailedChecks<'a>,
    pub(super) unchecked_invariants: UncheckedInvariants,
    pub(super) timeline: Timeline,
    pub(super) has_unchecked_content: bool,
}

impl<'a> Measurements<'a> {
    pub(super) fn take(
        scenario: &'a Scenario,
        declarations: &'a Declarations,
        result: &mut RunResult,
        clock: Clock,
    ) -> Self {
        // Taken out, so that each step can borrow the details and the rest separately.
        let mut taken = mem::take(&mut result.details);
        let details = &mut taken;
        let mut failed_checks = FailedChecks::new(declarations, details);
        let expected_to_fail = failed_checks.record_invariants(result);

        let timeline = Timeline::measure(scenario, result, details);
        let unavailable = unavailable_capabilities(scenario, result);
        let skips = scenario.skips(&unavailable).with_metrics(&details.observed);

        let mut requirements = Requirement::of_expectations(scenario, result, details);
        explanation::explain(scenario, result, details, &mut requirements);
        for requirement in &mut requirements {
            requirement.apply_exemptions(skips, &mut failed_checks, result);
        }
        stored_agents::skip_enrollment(scenario, result, details, &mut requirements);
        requirements.extend(Requirement::of_checks(
            scenario,
            details,
            &mut failed_checks,
        ));

        requirements::make_names_unique(&mut requirements);
        let unchecked_invariants =
            scenario.require_invariants(result, portal_kind_of(result), skips, &expected_to_fail);
        diagnosis::add_findings(scenario, result, details, &mut requirements, clock);
        failed_checks.store_unexplained_errors(result, details);
        result.details = taken;

        Self {
            requirements,
            failed_checks,
            unchecked_invariants,
            timeline,
            has_unchecked_content: result.unchecked_content,
        }
    }
}

/// The capabilities that an external target lacked at preflight, and those whose control calls
/// failed later.
fn unavailable_capabilities(scenario: &Scenario, result: &RunResult) -> Unavailable {
    let mut unavailable = result.unavailable.clone();
    for (entry, step) in scenario.timeline.iter().zip(&result.timeline) {
        if let (PortalKind::Foreign, Some(capability), StepStatus::Done(execution)) = (
            portal_kind_of(result),
            entry.action.capability(),
            &step.became,
        ) && execution.refused > 0
        {
            unavailable.insert(
                capability,
                format!("a `{capability}` control call failed or was not made"),
            );
        }
    }
    unavailable
}
