//! The secrets of a run, and their removal from text that a target sends.

use fleet_sim::host::TOKEN_MARK;
use protocol::text::printable;
use scenario::internal::{Action, Scenario};

/// The strings that the secret-leak invariant searches for: every secret that the scenario gives
/// the portal as plain text, and the prefix of simulated nodes' tokens.
pub(crate) fn canaries(scenario: &Scenario) -> Vec<String> {
    let later_documents = scenario
        .timeline
        .iter()
        .filter_map(|entry| match &entry.action {
            Action::SetDocument { document, .. } => Some(&**document),
            _ => None,
        });
    let mut canaries: Vec<String> = scenario
        .portal
        .document
        .iter()
        .chain(later_documents)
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

pub(crate) const REDACTED: &str = "[redacted]";

/// Shorter values, such as the `1` of a debug header, would match ordinary text.
const SECRET_BYTES_MIN: usize = 6;

/// From this length on, a word that mixes letters and digits is treated as a key or token.
const OPAQUE_BYTES_MIN: usize = 32;

/// Replaces the `known` secrets, any word that looks like a key or token, and credentials in URLs. Escapes control characters.
pub(crate) fn redact<'a>(text: &str, known: impl IntoIterator<Item = &'a str>) -> String {
    let mut known: Vec<&str> = known.into_iter().collect();
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && !"+/_-".contains(c));
    known.extend(words.filter(|word| {
        word.len() >= OPAQUE_BYTES_MIN
            && word.contains(|c: char| c.is_ascii_digit())
            && word.contains(|c: char| c.is_ascii_alphabetic())
    }));
    redact_known(text, known)
}

/// Like [`redact`], for an identifier, which may look like a key.
pub(crate) fn redact_known<'a>(text: &str, known: impl IntoIterator<Item = &'a str>) -> String {
    let mut known: Vec<&str> = known
        .into_iter()
        .filter(|secret| secret.len() >= SECRET_BYTES_MIN && text.contains(secret))
        .collect();
    // One secret can be the prefix of another.
    known.sort_by_key(|secret| std::cmp::Reverse(secret.len()));
    printable(&known.into_iter().fold(text.to_owned(), |text, secret| {
        text.replace(secret, REDACTED)
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn known_and_opaque_secrets_are_redacted() {
        let text = "hunter2-old, Y+cc12Dg66zk6yZfE87WVRhAqDI1DB7lnAPPHjDt1X8= at addons[1].secret_options.acme_key";
        assert_eq!(
            redact(text, ["hunter2", "hunter2-old", "1"]),
            "[redacted], [redacted]= at addons[1].secret_options.acme_key"
        );
    }
}
