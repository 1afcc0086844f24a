//! The `[parameters]` table.

use std::collections::BTreeMap;
use std::ops::Range;

use results::is_built_in_column;
use serde_json::json;
use toml::de::DeValue;

use super::assignment::{Assignment, check_name};
use super::uses::mentioned_name;
use super::value::Value;
use crate::format::form::{FromToml, Node, Reader, table_fields};

const PARAMETERS_MAX: usize = 100;

#[derive(Debug, Clone)]
pub(super) struct Parameter {
    pub(super) value: Value,
    /// The source of `value`, unless it is the default.
    pub(super) assignment: Option<Assignment>,
}

/// The parameters by name, each with its default.
#[derive(Debug, Clone)]
pub(crate) struct Declarations(pub(super) BTreeMap<String, Parameter>);

impl FromToml for Declarations {
    fn read(node: &Node<'_>, reader: &mut Reader) -> Option<Self> {
        let DeValue::Table(table) = node.value else {
            reader.report_type_error(node, "a table of names and defaults, such as by = \"1m\"");
            return None;
        };
        let fields = table_fields(table);
        if fields.len() > PARAMETERS_MAX {
            let count = fields.len();
            let message =
                format!("has {count} parameters; a scenario has at most {PARAMETERS_MAX}");
            reader.report(node, message, None);
            return None;
        }

        let earlier_errors = reader.errors.len();
        let mut parameters = BTreeMap::new();
        for (name, (key_span, value)) in &fields {
            let field = node.field(name, value);
            if let Some(message) = name_error(name) {
                let key = Node {
                    span: key_span.clone(),
                    ..field.clone()
                };
                reader.report(&key, message, None);
            }
            let Some(value) = Value::read(&field, reader) else {
                continue;
            };
            if let Value::Text(text) = &value
                && let Some(other) = mentioned_name(text, |it| fields.contains_key(it))
            {
                let message = format!("a default cannot use the parameter `{other}`");
                reader.report(&field, message, None);
            }
            let assignment = None;
            parameters.insert((*name).to_owned(), Parameter { value, assignment });
        }
        (reader.errors.len() == earlier_errors).then_some(Self(parameters))
    }

    fn schema() -> serde_json::Value {
        json!({
            "type": "object",
            "propertyNames": { "pattern": format!("^{}$", super::schema::NAME) },
            "additionalProperties": { "type": ["string", "number", "boolean"] },
        })
    }
}

fn name_error(name: &str) -> Option<String> {
    if let Err(error) = check_name(name) {
        return Some(error.to_string());
    }
    is_built_in_column(name).then(|| {
        format!("`{name}` is a built-in column in the table of several runs; choose another name")
    })
}

/// The lines that define the table, as sorted ranges that do not overlap. `key_span` is the span of
/// its key.
pub(super) fn lines(text: &str, key_span: Range<usize>, table: &Node<'_>) -> Vec<Range<usize>> {
    let DeValue::Table(entries) = table.value else {
        return Vec::new();
    };
    let entries = table_fields(entries).into_values();
    let entries = entries.map(|(key, value)| key.start..value.span().end);

    let after_key = text[key_span.end..].trim_start();
    let mut spans: Vec<_> = if after_key.starts_with('.') {
        // Other keys can stand between dotted ones, such as `parameters.by`.
        entries.collect()
    } else {
        let end = entries
            .map(|entry| entry.end)
            .fold(table.span.end, usize::max);
        std::iter::once(key_span.start..end.max(key_span.end)).collect()
    };
    spans.sort_by_key(|span| span.start);
    spans.iter().map(|span| whole_lines(text, span)).collect()
}

/// Includes one blank line after the span, so that the table leaves no gap.
fn whole_lines(text: &str, span: &Range<usize>) -> Range<usize> {
    let line_end = |from: usize| {
        text[from..]
            .find('\n')
            .map_or(text.len(), |at| from + at + 1)
    };
    let start = text[..span.start].rfind('\n').map_or(0, |at| at + 1);
    let end = line_end(span.end);
    let next_end = line_end(end);
    if text[end..next_end].trim().is_empty() {
        start..next_end
    } else {
        start..end
    }
}
