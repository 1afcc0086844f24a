//! Ranks the failed expectations of a run, and words them for its last line.

use record::internal::{FindingKind, Incident, Origin, Recovery};
use record::{Endpoint, Evaluation, Verdict};

use crate::expect::expectation::{Expectation, Expected};

/// What an expectation measures, as far as an incident can show it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Subject {
    /// Of one endpoint, or of all.
    Outcomes(Option<Endpoint>),
    Durations(Option<Endpoint>),
    /// The fleet's progress, which suffers from both.
    Progress,
    Other,
}

fn subject(expected: &Expected) -> Subject {
    match expected {
        Expected::Share { endpoint, .. } => Subject::Outcomes(Some(*endpoint)),
        Expected::Count { endpoint, .. } => Subject::Outcomes(*endpoint),
        Expected::Latency { endpoint, .. } => Subject::Durations(*endpoint),
        Expected::Enrolled { .. }
        | Expected::Throughput { .. }
        | Expected::Staleness { .. }
        | Expected::SyncDeficit { .. }
        | Expected::Recovery { .. } => Subject::Progress,
        Expected::Convergence { .. }
        | Expected::CountPerAgent { .. }
        | Expected::Operations { .. }
        | Expected::Updated { .. }
        | Expected::Results { .. }
        | Expected::Agents { .. }
        | Expected::Retries { .. }
        | Expected::Peak { .. }
        | Expected::DuplicateIdentities { .. } => Subject::Other,
    }
}

/// The wordings of each failure, the worst failure first. That is the one which measures the worst of the `incidents`, and otherwise
/// the first in the scenario. The scenario's own checks have no `Expectation`.
pub(crate) fn wordings(
    mut failed: Vec<(Option<&Expectation>, &Evaluation)>,
    incidents: &[Incident],
) -> Vec<Vec<String>> {
    let incident = incidents
        .first()
        .filter(|it| it.origin == Origin::Target && it.kind != FindingKind::Reconnects);
    // A stray error does not explain a failure beside an injected outage.
    let incident = incident.filter(|it| {
        it.recovery == Recovery::NotRecovered
            || incidents
                .iter()
                .all(|other| other.origin == Origin::Target || other.failures() <= it.failures())
    });
    let rank = |expected: Option<&Expectation>| {
        let incident = incident?;
        let affects =
            |endpoint: Option<Endpoint>| endpoint.is_none_or(|it| incident.endpoints.contains(&it));
        match subject(&expected?.expected) {
            Subject::Outcomes(endpoint) => {
                (affects(endpoint) && incident.failures() > 0).then_some(3)
            }
            Subject::Durations(endpoint) => (affects(endpoint)
                && matches!(incident.kind, FindingKind::Slow | FindingKind::NoResponse))
            .then_some(2),
            Subject::Progress => [Endpoint::Enroll, Endpoint::Sync, Endpoint::CheckIn]
                .into_iter()
                .any(|it| affects(Some(it)))
                .then_some(1),
            Subject::Other => None,
        }
    };
    failed.sort_by_key(|(expected, _)| std::cmp::Reverse(rank(*expected)));
    let mut wordings = Vec::from_iter(failed.iter().map(|(expectation, evaluation)| {
        let title = expectation.and_then(|it| it.title.as_ref());
        let mut messages = evaluation.short_messages();
        messages.extend(title.map(|title| format!("not met: {title}")));
        messages
    }));
    if let (Some(incident), Some((expected, _)), Some(worst)) =
        (incident, failed.first(), wordings.first_mut())
        && rank(*expected).is_some()
        && incident.failures() > 0
    {
        // The time of a violation is when a request ended, and would contradict that of the incident.
        let subjects = failed[0].1.shortest_messages().into_iter();
        worst.splice(
            ..0,
            subjects.map(|it| format!("{it}; {} ({})", incident.brief, incident.when)),
        );
    }
    wordings
}

/// A shorter wording for an expectation that is undecided although it has a value. Cutting its message would lose the reason.
pub(crate) fn undecided_wording(evaluation: &Evaluation) -> Option<String> {
    let value = evaluation
        .formatted_value()
        .filter(|_| evaluation.verdict == Verdict::NoData)?;
    Some(format!(
        "an expectation of {} measured {value}, which may be random variation in a fleet this small",
        evaluation.bound
    ))
}
