//! Words the failed checks, and what became of the user's declarations.

use results::{Details, FailedCheck, summary};

use super::problem;
use crate::evaluation::measure::failed_checks::{Check, FailedChecks, Failure};

/// The unexpected failures come first.
pub(crate) fn stored_failures(checks: &FailedChecks<'_>) -> Vec<FailedCheck> {
    let stored = |failure: &Failure<'_>| FailedCheck {
        name: failure.name.clone(),
        message: match &failure.check {
            Check::Identities => "identities are duplicated or shared between agents".to_owned(),
            Check::Protocol(rule, occurrences) => summary::violation(*rule, occurrences),
            Check::Invariant(report) => problem::violated_invariant(report),
            Check::Requirement(evaluation) => evaluation.message(),
            Check::Metric(metric) => metric.message(),
        },
        expected: failure.expected.map(str::to_owned),
        exchanges: failure.exchanges.clone(),
    };
    let mut failures: Vec<_> = checks.failures.iter().map(stored).collect();
    failures.sort_by_key(|failure| failure.expected.is_some());
    failures
}

pub(crate) fn notes(checks: &FailedChecks<'_>, details: &Details) -> Vec<String> {
    let mut notes = checks.expected.notes();
    for declaration in checks.expected.with_outcome(None) {
        notes.push(format!(
            "`{}` is declared as an expected failure, but this run evaluated no check of that name",
            declaration.name
        ));
    }

    for secret in &checks.declarations.shared_secrets {
        let name = &secret.name;
        notes.push(if details.shared_secrets.contains(name) {
            format!("clusters may share `{name}`: {}", secret.reason)
        } else {
            format!("`{name}` is declared as shared, but no agent received such a secret")
        });
    }
    notes
}
