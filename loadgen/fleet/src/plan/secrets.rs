//! The secrets of a run.

use fleet_sim::host::TOKEN_MARK;
use protocol::dialect::Dialect;
use scenario::timeline::Action;
use scenario::{DocumentSpec, Scenario};

/// The strings that the secret-leak invariant searches for: every secret that the scenario gives
/// the portal as plain text, and the prefix of simulated nodes' tokens.
pub fn canaries(scenario: &Scenario) -> Vec<String> {
    let mut canaries: Vec<String> = documents(scenario)
        .flat_map(|document| document.plaintext_secrets())
        .map(|secret| secret.expose().to_owned())
        .collect();
    // k3s sometimes prints node tokens in logs that users collect. Without a document the list
    // stays empty, and the run reports that there was nothing to check.
    if !canaries.is_empty() {
        canaries.push(TOKEN_MARK.to_owned());
    }
    canaries.sort_unstable();
    canaries.dedup();
    canaries
}

/// The scenario's first document, and those that its steps set.
pub(crate) fn documents(scenario: &Scenario) -> impl Iterator<Item = &DocumentSpec> {
    let steps = scenario.timeline.iter();
    let later = steps.filter_map(|step| match &step.action {
        Action::SetDocument { document, .. } => Some(&**document),
        _ => None,
    });
    scenario.portal.document.iter().chain(later)
}

/// Has these secrets removed from the text of other programs.
pub(crate) fn register(secrets: &[String]) {
    for secret in secrets {
        agent_drive::secrets::add(secret);
    }
}

/// Has the credentials of a dialect and those in the populations' labels removed from all output.
pub(crate) fn register_credentials(dialect: &Dialect, scenario: &Scenario) {
    agent_drive::secrets::add_dialect(dialect);
    for population in &scenario.populations {
        agent_drive::secrets::add_labels(&population.labels);
    }
}
