//! Hides the labels that hold credentials in the copy of a scenario that a result stores.
//!
//! [`Scenario::text`] keeps them, because worker processes parse it and their agents send them.

use std::collections::BTreeMap;
use std::ops::Range;

use results::RunInfo;
use toml::de::{DeTable, DeValue};

use super::validated::Scenario;
use crate::setup::portal::DocumentSpec;
use crate::timeline::entry::Action;

/// Replaces each secret of a document or an operation in [`Scenario::text`].
pub(crate) const MASKED_SECRET: &str = "redacted";

/// A hidden label's name and value, and the string that replaces the value.
type Replacements<'a> = BTreeMap<(&'a str, &'a str), String>;

/// Different values get different replacements, so that `when.label` still selects the same
/// populations.
fn replacement(number: usize) -> String {
    format!("[redacted {number}]")
}

/// Whether a label's value is such a replacement.
pub fn is_hidden_label(value: &str) -> bool {
    let number = value.trim_matches(|it: char| !it.is_ascii_digit()).parse();
    number.is_ok_and(|number| value == replacement(number))
}

impl Scenario {
    /// Whether a secret of a document or an operation is the placeholder of a stored scenario.
    pub fn has_masked_secret(&self) -> bool {
        let in_document = |document: &DocumentSpec| {
            let mut secrets = document.plaintext_secrets();
            secrets.any(|secret| secret.expose() == MASKED_SECRET)
        };
        let in_action = |action: &Action| match action {
            Action::SetDocument { document, .. } => in_document(document),
            Action::Operation(operation) => {
                let params = serde_json::Value::Object(operation.params.clone());
                operation.kind.secrets().iter().any(|path| {
                    let secret = params.pointer(&format!("/{}", path.join("/")));
                    secret.is_some_and(|secret| secret == MASKED_SECRET)
                })
            }
            _ => false,
        };
        self.portal.document.iter().any(in_document)
            || self.timeline.iter().any(|step| in_action(&step.action))
    }

    /// The text with placeholders for the values of the labels whose names `is_secret` selects.
    pub fn text_without_labels(&self, is_secret: impl Fn(&str) -> bool) -> String {
        let mut replacements = Replacements::new();
        let labels = self.populations.iter().flat_map(|it| &it.labels);
        for (name, value) in labels.filter(|(name, _)| is_secret(name)) {
            let next = replacement(replacements.len() + 1);
            replacements.entry((name, value)).or_insert(next);
        }
        if replacements.is_empty() {
            return self.text.clone();
        }

        let (tree, _) = DeTable::parse_recoverable(&self.text);
        let mut edits = Vec::new();
        find_labels(
            &DeValue::Table(tree.into_inner()),
            &replacements,
            &mut edits,
        );
        edits.sort_by_key(|(span, _)| span.start);
        let mut text = self.text.clone();
        for (span, replacement) in edits.into_iter().rev() {
            text.replace_range(span, &format!("\"{replacement}\""));
        }
        text
    }
}

/// A copy of `run` that also hides the labels that `other` hides. Releases up to 0.6.0 hid none,
/// and their results stay comparable.
pub(super) fn hidden_as_in(run: &RunInfo, other: &RunInfo) -> RunInfo {
    let mut run = run.clone();
    if let (Ok(own), Ok(other)) = (Scenario::of_run(&run), Scenario::of_run(other)) {
        let labels = || other.populations.iter().flat_map(|it| &it.labels);
        let hidden: Vec<String> = (1..=labels().count()).map(replacement).collect();
        run.scenario_toml = own.text_without_labels(|name| {
            labels().any(|(it, value)| it == name && hidden.contains(value))
        });
    }
    run
}

fn find_labels<'a>(
    value: &DeValue<'_>,
    replacements: &'a Replacements<'_>,
    edits: &mut Vec<(Range<usize>, &'a str)>,
) {
    match value {
        DeValue::Table(table) => {
            for (key, field) in table {
                let label = field
                    .get_ref()
                    .as_str()
                    .map(|text| (key.get_ref().as_ref(), text));
                let found = replacements.iter().find(|(it, _)| Some(**it) == label);
                edits.extend(found.map(|(_, it)| (field.span(), it.as_str())));
                find_labels(field.get_ref(), replacements, edits);
            }
        }
        DeValue::Array(items) => {
            for item in items.iter() {
                find_labels(item.get_ref(), replacements, edits);
            }
        }
        _ => {}
    }
}
