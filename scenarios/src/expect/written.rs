//! An `[[expect]]` table: one kind of expectation, and the keys that may stand beside it.

use serde_json::{Value, json};
use toml::de::DeValue;

use crate::form::{FromToml, Node, Reader};
use crate::raw;

const ON_FAILURE: &str = "on_failure";
const ON_FAILURE_CHARS_MAX: usize = 120;

#[derive(Debug, Clone)]
pub(crate) struct WrittenExpectation {
    pub(crate) kind: raw::Expect,
    pub(crate) on_failure: Option<String>,
}

impl FromToml for WrittenExpectation {
    fn read(node: &Node<'_>, reader: &mut Reader) -> Option<Self> {
        let mut rest = node.value.clone();
        let summary = match &mut rest {
            DeValue::Table(table) => table.remove(ON_FAILURE),
            _ => None,
        };
        let on_failure = summary
            .as_ref()
            .map(|value| read_summary(&node.field(ON_FAILURE, value), reader));
        let kind = raw::Expect::read(
            &Node {
                value: &rest,
                ..node.clone()
            },
            reader,
        )?;
        Some(Self {
            kind,
            on_failure: match on_failure {
                Some(summary) => Some(summary?),
                None => None,
            },
        })
    }

    fn schema() -> Value {
        let mut schema = raw::Expect::schema();
        let summary = json!({
            "type": "string",
            "minLength": 1,
            "maxLength": ON_FAILURE_CHARS_MAX,
            "description": "The duty that a failure violates, in your own words. The message of a failure starts with it.",
        });
        for kind in schema["oneOf"].as_array_mut().into_iter().flatten() {
            kind["patternProperties"] = json!({ format!("^{ON_FAILURE}$"): summary });
        }
        schema
    }
}

fn read_summary(node: &Node<'_>, reader: &mut Reader) -> Option<String> {
    let text = String::read(node, reader)?;
    let is_line = protocol::text::escape_controls(&text) == text;
    if text.trim().is_empty() || text.chars().count() > ON_FAILURE_CHARS_MAX || !is_line {
        let message =
            format!("must be one line of 1 to {ON_FAILURE_CHARS_MAX} printable characters");
        reader.report(node, message, None);
        return None;
    }
    Some(text)
}
