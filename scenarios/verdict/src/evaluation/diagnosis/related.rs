//! Finds the incidents that the verdict may name beside a failed requirement.
//!
//! The diagnosis decides which incidents explain a failure. Any other incident is related only if
//! it affected enough of the requirement's agents while they were failing it.

use std::time::Duration;

use protocol::endpoint::Endpoint;
use protocol::outcome::Outcome;
use results::Verdict;
use results::diagnosis::{Citation, Incident};
use results::traffic::Origin;
use results::traffic::Symptom;
use results::{Micros, RunResult, Window};

use crate::evaluation::measure::requirements::Requirement;
use scenario::Scenario;
use scenario::expect::each_agent::{Timing, Trigger};
use scenario::expect::{Expectation, Expected, Outcomes, from_start, is_too_low};

#[derive(Debug)]
pub(crate) struct RelatedIncident {
    /// Its position among the incidents of the result.
    pub(crate) position: usize,
    pub(crate) source: Source,
    /// The diagnosis's words for it, if it explains the failure.
    pub(crate) citation: Option<String>,
}

/// Who brought an incident about. A later variant is more likely to be why a scenario fails,
/// because its limits were written without it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Source {
    /// A step or a setting of the scenario.
    Scenario,
    /// The target, or the generator.
    Unplanned,
    /// A fault that the user added to the scenario by hand.
    Added,
}

/// An incident with what the scenario knows about it.
pub(super) struct TracedIncident<'a> {
    pub(super) incident: &'a Incident,
    pub(super) source: Source,
    /// The names of the faults that can have caused it.
    pub(super) faults: Vec<&'a str>,
}

/// First those that explain the failure, the largest first. The others keep their order.
pub(super) fn find(
    scenario: &Scenario,
    result: &RunResult,
    requirement: &Requirement<'_>,
    incidents: &[TracedIncident<'_>],
    citations: &[Citation],
) -> Vec<RelatedIncident> {
    let citations = citations.iter();
    let mut related: Vec<_> = citations
        .filter(|citation| citation.expectation == requirement.index)
        .map(|citation| RelatedIncident {
            position: citation.incident,
            source: incidents[citation.incident].source,
            citation: Some(citation.text.clone()),
        })
        .collect();
    let Some(expectation) = requirement.measured_expectation() else {
        return related;
    };

    let end = result.run.window.until;
    let failing = failing_period(scenario, result, expectation, requirement);
    // An incident that explains a limit on requests shows when those requests failed.
    let cause = related
        .first()
        .filter(|_| deadline(&expectation.expected).is_none())
        .and_then(|cause| active_period(incidents[cause.position].incident, end));
    for (position, traced) in incidents.iter().enumerate() {
        let is_concurrent = traced.is_active_during(failing)
            && cause.is_none_or(|cause| traced.is_active_during(cause));
        if is_concurrent
            && !traced.incident.explains.contains(&requirement.index)
            && traced.affects(expectation, requirement)
            && traced.can_matter_to(expectation, requirement)
            && !traced.is_trigger_of(expectation)
            && traced.is_large_enough(expectation, requirement)
        {
            related.push(RelatedIncident {
                position,
                source: traced.source,
                citation: None,
            });
        }
    }
    related
}

/// The target's own incident whose requests count against a requirement that a small fleet could
/// not decide. Those are real, and must not be called random variation.
pub(super) fn behind_undecided<'a>(
    result: &RunResult,
    requirement: &Requirement<'_>,
    incidents: &[TracedIncident<'a>],
) -> Option<&'a Incident> {
    let evaluation = &requirement.evaluation;
    let is_undecided = evaluation.verdict == Verdict::NoData && evaluation.figure.is_some();
    let expectation = requirement
        .measured_expectation()
        .filter(|_| is_undecided)?;
    let expected = &expectation.expected;
    if matches!(expected, Expected::Peak { .. }) {
        return None;
    }

    let counts = |traced: &&TracedIncident<'a>| {
        let endpoints = &traced.incident.endpoints;
        traced.incident.origin == Origin::Target
            && expected.endpoint().is_none_or(|it| endpoints.contains(&it))
            && traced.is_active_during(expected.window(result.run.window))
            && traced.can_matter_to(expectation, requirement)
    };
    incidents.iter().find(counts).map(|traced| traced.incident)
}

/// The time in which the requirement was certainly being violated, or else all that it measures.
fn failing_period(
    scenario: &Scenario,
    result: &RunResult,
    expectation: &Expectation,
    requirement: &Requirement<'_>,
) -> Window {
    let run = result.run.window;
    let expected = &expectation.expected;
    let first_violation = requirement.evaluation.violated_at();
    if let Some((deadline, limit)) = first_violation.zip(deadline(expected)) {
        return Window {
            from: deadline.since(limit.into()),
            until: deadline,
        };
    }

    match expected {
        // These count at the end what has happened since their step.
        Expected::Operations { .. } | Expected::Results { .. } | Expected::Updated { .. } => {
            let steps = scenario.timeline.iter();
            let first_step = steps.filter(|step| expectation.depends_on(step));
            Window {
                from: first_step
                    .map(|step| step.at)
                    .min()
                    .unwrap_or_default()
                    .into(),
                until: run.until,
            }
        }
        Expected::Enrolled { .. }
        | Expected::DuplicateIdentities { .. }
        | Expected::Convergence { .. }
        | Expected::EachAgent(_) => from_start(first_violation.unwrap_or(run.until)),
        // A count exceeds its limit through the requests up to then.
        Expected::Count { .. } | Expected::CountPerAgent { .. } => {
            let measured = expected.window(run);
            Window {
                until: first_violation.unwrap_or(measured.until),
                ..measured
            }
        }
        _ => {
            let measured = expected.window(run);
            Window {
                from: first_violation.unwrap_or(measured.from),
                ..measured
            }
        }
    }
}

/// The time from its first request to its last. After a failed sync, check-in or enrollment, an
/// agent backs off, so such an incident lasts until its agents have recovered.
fn active_period(incident: &Incident, end: Micros) -> Option<Window> {
    let measured = incident.measured.as_ref()?;
    let holds_agents_back = incident.failures() > 0
        && incident.endpoints.iter().any(|endpoint| {
            matches!(
                endpoint,
                Endpoint::Sync | Endpoint::CheckIn | Endpoint::Enroll
            )
        });
    let until = if !holds_agents_back {
        measured.last_us
    } else if measured.agents.unrecovered > 0 {
        end
    } else {
        measured.agents.recovered_by_us
    };
    Some(Window {
        from: measured.first_us,
        until,
    })
}

impl TracedIncident<'_> {
    /// Whether its own requests fall into `period`.
    fn is_active_during(&self, period: Window) -> bool {
        let overlaps = |other: &Window| other.from <= period.until && period.from <= other.until;
        // An incident that repeats has pauses.
        if self.incident.every_s.is_some() {
            return self.incident.windows().iter().any(overlaps);
        }
        let measured = self.incident.measured.as_ref();
        measured.is_some_and(|it| {
            overlaps(&Window {
                from: it.first_us,
                until: it.last_us,
            })
        })
    }

    /// Whether it can account for the size of the failure.
    fn is_large_enough(&self, expectation: &Expectation, requirement: &Requirement<'_>) -> bool {
        let Some(measured) = &self.incident.measured else {
            return false;
        };
        let is_weighed = self.is_weighed_against(expectation, requirement);
        let violators = requirement.evaluation.violator_count();
        let is_wide = 2 * measured.agents.count >= violators.unwrap_or(measured.agents.of);
        !is_weighed && (is_wide || measured.agents.is_lower_bound)
    }

    /// Whether the diagnosis has compared its requests with the failure, and would have cited it.
    /// It cannot count an indirect effect, such as of slow responses or of another endpoint.
    fn is_weighed_against(&self, expectation: &Expectation, requirement: &Requirement<'_>) -> bool {
        let endpoints = &self.incident.endpoints;
        let has_failures = self.incident.failures() > 0;
        let is_direct = match &expectation.expected {
            Expected::Latency { .. } => true,
            Expected::Count { endpoint, .. } if is_too_low(&requirement.evaluation) => {
                has_failures && endpoint.is_none_or(|it| endpoints.contains(&it))
            }
            Expected::Throughput { endpoint, .. } => has_failures && endpoints.contains(endpoint),
            Expected::SyncDeficit { .. } => {
                let is_periodic = |it: &Endpoint| matches!(it, Endpoint::Sync | Endpoint::CheckIn);
                has_failures && endpoints.iter().any(is_periodic)
            }
            Expected::Count { .. }
            | Expected::CountPerAgent { .. }
            | Expected::Share { .. }
            | Expected::Retries { .. } => has_failures,
            _ => false,
        };
        is_direct && expectation.agent_version.is_none()
    }

    /// Whether its agents may be among those that failed.
    fn affects(&self, expectation: &Expectation, requirement: &Requirement<'_>) -> bool {
        let Some(measured) = &self.incident.measured else {
            return false;
        };
        let few = requirement.evaluation.naming_few();
        let violators = few.violation().map_or(&[][..], |details| details.agents());
        let violators: Vec<_> = violators.iter().map(ToString::to_string).collect();
        let population = expectation.population.as_ref();
        measured.agents.may_include(population, &violators)
    }

    /// False if its symptom would only distract from the failure.
    fn can_matter_to(&self, expectation: &Expectation, requirement: &Requirement<'_>) -> bool {
        let Some(measured) = &self.incident.measured else {
            return false;
        };
        let is_latency = matches!(expectation.expected, Expected::Latency { .. });
        match measured.symptom {
            Symptom::Reconnect => false,
            Symptom::Slow { .. } | Symptom::NoResponse => true,
            Symptom::Document { .. } | Symptom::FailedCheck { .. } => !is_latency,
            // Agents that succeeded again are not those that are missing at the end.
            Symptom::Error { .. } if matches!(expectation.expected, Expected::Enrolled { .. }) => {
                measured.agents.unrecovered > 0
            }
            Symptom::Error { outcome, status } => {
                let counted = expectation.expected.outcomes();
                let is_wanted = is_too_low(&requirement.evaluation)
                    && counted.is_some_and(|it| it != Outcomes::All && it.matches(outcome, status));
                !is_latency && !is_wanted
            }
        }
    }

    /// Whether it is the event to which an `each_agent` expectation requires a reaction. The
    /// verdict already names that.
    fn is_trigger_of(&self, expectation: &Expectation) -> bool {
        let (Some(rule), Some(measured)) = (expectation.each_agent(), &self.incident.measured)
        else {
            return false;
        };
        match &rule.trigger {
            Trigger::FaultyRequest(name) | Trigger::FaultStart(name) => {
                self.faults == [name.as_str()]
            }
            Trigger::Request(pattern) => {
                pattern
                    .outcome
                    .is_some_and(|outcomes| match measured.symptom {
                        Symptom::Error { outcome, status } => outcomes.matches(outcome, status),
                        Symptom::NoResponse => outcomes.matches(Outcome::TimedOutAnswer, None),
                        _ => false,
                    })
            }
            Trigger::Step(_) | Trigger::Time(_) => false,
        }
    }
}

/// The time that an agent has before it violates the expectation.
fn deadline(expected: &Expected) -> Option<Duration> {
    match expected {
        Expected::Convergence { within, .. } | Expected::Recovery { within, .. } => Some(*within),
        Expected::Staleness { at_most, .. } => Some(*at_most),
        Expected::EachAgent(rule) => match rule.timing {
            Timing::Within(limit) | Timing::NotFor(limit) => Some(limit),
            Timing::Never => None,
        },
        _ => None,
    }
}
