//! Recognizes the placeholders that our output has in place of credentials.
//!
//! A command or a scenario that was copied from that output would send them to the user's portal.

use agent_drive::secrets::is_sensitive_name;
use redaction::REDACTED;
use scenario::Scenario;

/// The placeholder in URLs, and in the commands of `loadgen conformance`.
const ELLIPSIS: &str = "…";

/// The placeholder in a URL or a shell command, if there is one.
pub fn in_text(text: &str) -> Option<&'static str> {
    if text.contains(REDACTED) {
        return Some(REDACTED);
    }
    let words = text.split(|it: char| it.is_whitespace() || "\"'`();".contains(it));
    let words: Vec<_> = words.filter(|word| !word.is_empty()).collect();
    let previous_words = std::iter::once(&"").chain(&words);
    let mut pairs = previous_words.zip(&words);
    pairs
        .any(|(previous, word)| is_masked_word(previous, word))
        .then_some(ELLIPSIS)
}

/// An ellipsis is a placeholder where a value belongs, but not at the end of a phrase.
fn is_masked_word(previous: &str, word: &str) -> bool {
    match word.split_once(ELLIPSIS) {
        None => false,
        Some(("", _)) => previous.is_empty() || !previous.chars().all(char::is_lowercase),
        Some((before, _)) if before.contains("://") => before.ends_with(['/', ':', '?', '=']),
        Some((before, _)) => before.starts_with('-') || before.ends_with(['=', ':']),
    }
}

/// The placeholder in the value of a header or a label, unless it is a word of a remark.
pub fn in_field(name: &str, value: &str) -> Option<&'static str> {
    // `Bearer [redacted]` has two words.
    let is_remark = !is_sensitive_name(name) && value.split_whitespace().count() > 2;
    let is_whole_word =
        |word: &str| [REDACTED, ELLIPSIS].contains(&word.trim_end_matches([',', '.']));
    value
        .split_whitespace()
        .filter(|word| !(is_remark && is_whole_word(word)))
        .find_map(in_text)
}

/// The masked values that a run of `scenario` would send to an external target. Only a control
/// adapter sends the secrets of documents and operations.
pub fn in_scenario(scenario: &Scenario, has_control: bool) -> Vec<String> {
    let mut found = Vec::new();
    for population in &scenario.populations {
        for (name, value) in &population.labels {
            if scenario::is_hidden_label(value) || in_field(name, value).is_some() {
                let population = &population.name;
                found.push(format!(
                    "`{value}` in the label `{name}` of population `{population}`"
                ));
            }
        }
    }
    if has_control && scenario.has_masked_secret() {
        found.push("\"redacted\" in the secrets of its documents or operations".to_owned());
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_placeholders_but_not_similar_text() {
        for (text, expected) in [
            ("cmd:PGPASSWORD=[redacted] ./tokens", Some(REDACTED)),
            ("http://…@proxy.example:3128", Some("…")),
            ("https://portal.example/tokens?…", Some("…")),
            ("cmd:curl 'https://portal.example/t?…' | jq .", Some("…")),
            ("…", Some("…")),
            ("cmd:PGPASSWORD=… ./tokens", Some("…")),
            ("cmd:mysql -p… db", Some("…")),
            ("cmd:tool --token '…'", Some("…")),
            ("cmd:echo waiting … >&2", None),
            ("https://portal.example/redacted?q=a…", None),
            ("cmd:echo waiting?… >&2; cat redacted.jsonl", None),
        ] {
            assert_eq!(in_text(text), expected, "{text}");
        }
        for (name, value, is_masked) in [
            ("X-Gate", "[redacted]", true),
            ("X-Gate", " …", true),
            ("X-Gate", "Bearer [redacted]", true),
            ("X-Gate", "a b key=[redacted]", true),
            ("Authorization", "Custom v1 [redacted]", true),
            ("X-Note", "the log shows [redacted], as it should", false),
            ("X-Api-Key", "redacted", false),
            ("X-Mode", "unredacted", false),
        ] {
            assert_eq!(in_field(name, value).is_some(), is_masked, "{value}");
        }
    }
}
