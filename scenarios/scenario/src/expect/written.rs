//! An `[[expect]]` table: one kind of expectation, and the keys that may stand beside it.

use serde_json::{Value, json};
use toml::de::DeValue;

use crate::format::form::synonyms::with_synonyms;
use crate::format::form::{FromToml, Node, Reader};
use crate::format::raw;

const TITLE: &str = "title";
const SHOWN_AS: &str = "shown_as";
const ON_FAILURE: &str = "on_failure";
const CHARS_MAX: usize = 120;
const SYNONYMS: &[(&str, &[&str])] = &[(
    "each_agent",
    &[
        "after", "each", "react", "reaction", "respond", "response", "when",
    ],
)];

#[derive(Debug, Clone)]
pub(crate) struct WrittenExpectation {
    pub(crate) kind: raw::Expect,
    pub(crate) title: Option<String>,
    pub(crate) shown_as: Option<String>,
    pub(crate) on_failure: Option<String>,
}

impl FromToml for WrittenExpectation {
    fn read(node: &Node<'_>, reader: &mut Reader) -> Option<Self> {
        let mut rest = node.value.clone();
        let mut take = |key| {
            let value = match &mut rest {
                DeValue::Table(table) => table.remove(key),
                _ => None,
            };
            value.map_or(Some(None), |value| {
                read_line(&node.field(key, &value), reader).map(Some)
            })
        };
        let title = take(TITLE);
        let shown_as = take(SHOWN_AS);
        let on_failure = take(ON_FAILURE);
        if let (Some(None), Some(Some(_))) = (&title, &shown_as) {
            let message = format!("has `{SHOWN_AS}` without a `{TITLE}`; rename it to `{TITLE}`");
            reader.report(node, message, None);
            return None;
        }

        let kind = Node {
            value: &rest,
            ..node.clone()
        };
        let kind = with_synonyms(node, SYNONYMS, reader, |it| raw::Expect::read(&kind, it))?;
        Some(Self {
            kind,
            title: title?,
            shown_as: shown_as?,
            on_failure: on_failure?,
        })
    }

    fn schema() -> Value {
        let mut schema = raw::Expect::schema();
        let line = |description: &str| json!({ "type": "string", "minLength": 1, "maxLength": CHARS_MAX, "description": description });
        let keys = json!({
            format!("^{TITLE}$"): line("What should be true, in your own words. The expectation's line and its JUnit name start with it."),
            format!("^{SHOWN_AS}$"): line("Replaces the title in the summary and on the dashboard. Declarations and JUnit names keep the title."),
            format!("^{ON_FAILURE}$"): line("The duty that a failure violates, in your own words. The message of a failure starts with it."),
        });
        for kind in schema["oneOf"].as_array_mut().into_iter().flatten() {
            kind["patternProperties"] = keys.clone();
        }
        schema
    }
}

pub(super) fn read_line(node: &Node<'_>, reader: &mut Reader) -> Option<String> {
    let text = String::read(node, reader)?;
    let is_line = protocol::text::escape_controls(&text) == text;
    if text.trim().is_empty() || text.chars().count() > CHARS_MAX || !is_line {
        let message = format!("must be one line of 1 to {CHARS_MAX} printable characters");
        reader.report(node, message, None);
        return None;
    }
    Some(text)
}
