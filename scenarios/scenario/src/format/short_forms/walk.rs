//! Follows the JSON Schema of the long forms through a text, and finds its short forms and foreign
//! terms.
//!
//! The schema tells where a share or a keyword is expected. Free text, such as a secret or an
//! add-on's options, is never changed.

use std::ops::Range;

use serde_json::Value;
use toml::de::{DeTable, DeValue};

use super::notation::Notation;
use super::schema::{is_percentile_limit, is_rule, is_share};
use super::{Advice, Edit, Findings};
use crate::format::form::{Node, table_fields};
use crate::format::validation::{Origin, PendingError, Suggestion};

pub(super) struct Walk<'t> {
    pub(super) text: &'t str,
    pub(super) notation: Notation,
    pub(super) findings: Findings,
    /// Whether the current table is within braces, where commas separate the keys.
    pub(super) is_inline: bool,
}

/// A key of a table and its value.
pub(super) struct Field<'a> {
    pub(super) key: &'a str,
    pub(super) key_span: Range<usize>,
    pub(super) node: Node<'a>,
}

impl<'a> Field<'a> {
    pub(super) fn all(table: &'a DeTable<'a>, parent: &Node<'a>) -> Vec<Self> {
        table_fields(table)
            .into_iter()
            .map(|(key, (key_span, value))| Self {
                key,
                key_span,
                node: parent.field(key, value),
            })
            .collect()
    }

    /// The location for an error about the key.
    pub(super) fn at_key(&self) -> Node<'a> {
        Node {
            span: self.key_span.clone(),
            ..self.node.clone()
        }
    }
}

/// The alternatives that a schema allows for one value.
pub(super) struct Forms<'s>(pub(super) Vec<&'s Value>);

impl<'s> Forms<'s> {
    pub(super) fn of(schema: &'s Value) -> Self {
        match schema["oneOf"].as_array().or(schema["anyOf"].as_array()) {
            Some(alternatives) => Self(alternatives.iter().flat_map(|it| Self::of(it).0).collect()),
            None => Self(vec![schema]),
        }
    }

    pub(super) fn keywords(&self) -> impl Iterator<Item = &'s str> {
        let values = self.0.iter().flat_map(|form| {
            form["enum"]
                .as_array()
                .into_iter()
                .flatten()
                .chain(form.get("const"))
        });
        values.filter_map(Value::as_str)
    }

    /// The keys of a table, each with the schema of its value.
    pub(super) fn keys(&self) -> Vec<(&'s str, &'s Value)> {
        let mut keys = Vec::new();
        for form in &self.0 {
            for (key, schema) in form["properties"].as_object().into_iter().flatten() {
                keys.push((key.as_str(), schema));
            }
            // Each pattern matches one name, such as `^offset$`.
            for (pattern, schema) in form["patternProperties"].as_object().into_iter().flatten() {
                keys.push((pattern.trim_matches(['^', '$']), schema));
            }
            for keyword in Self::of(&form["propertyNames"]).keywords() {
                keys.push((keyword, &form["additionalProperties"]));
            }
        }
        keys
    }

    /// Whether a word can be something other than a keyword, such as the name of a step.
    fn allows_any_word(&self) -> bool {
        self.0.iter().any(|form| {
            let is_text = form["type"]
                .as_array()
                .into_iter()
                .flatten()
                .chain([&form["type"]])
                .any(|it| it == "string");
            let pattern = form["pattern"].as_str().unwrap_or_default();
            let pattern = pattern.trim_start_matches(['^', '(', '[']);
            let starts_with_digit = pattern.starts_with(|it: char| it.is_ascii_digit());
            is_text && form.get("enum").is_none() && !starts_with_digit
        })
    }
}

/// Whether two names differ at most in hyphens and underscores.
pub(super) fn is_same_name(a: &str, b: &str) -> bool {
    let unify = |byte| if byte == b'-' { b'_' } else { byte };
    a.len() == b.len() && a.bytes().map(unify).eq(b.bytes().map(unify))
}

/// Converts `95%` or `99.9 %` to a share.
fn share_of_percentage(text: &str) -> Option<f64> {
    let number = text.strip_suffix('%')?.trim_end();
    let is_decimal = number.bytes().all(|it| it.is_ascii_digit() || it == b'.');
    // Dividing by 100 would round: 99.9 / 100 is not 0.999.
    let share: f64 = format!("{number}e-2").parse().ok()?;
    (is_decimal && share <= 1.0).then_some(share)
}

impl<'t> Walk<'t> {
    pub(super) fn run(
        text: &'t str,
        root: &Node<'_>,
        schema: &Value,
        notation: Notation,
    ) -> Findings {
        let mut walk = Self {
            text,
            notation,
            findings: Findings::default(),
            is_inline: false,
        };
        walk.value(root, schema);
        walk.findings
    }

    pub(super) fn value(&mut self, node: &Node<'_>, schema: &Value) {
        let forms = Forms::of(schema);
        match node.value {
            DeValue::String(text) => self.string(node, text, &forms),
            DeValue::Array(array) => {
                if let Some(items) = forms.0.iter().find_map(|form| form.get("items")) {
                    for (index, item) in array.iter().enumerate() {
                        self.value(&node.element(index, item), items);
                    }
                }
            }
            DeValue::Table(table) => {
                let was_inline = self.is_inline;
                self.is_inline |= self.written(&node.span).starts_with('{');
                self.table(node, &Field::all(table, node), schema, &forms);
                self.is_inline = was_inline;
            }
            DeValue::Integer(_)
            | DeValue::Float(_)
            | DeValue::Boolean(_)
            | DeValue::Datetime(_) => {}
        }
    }

    fn string(&mut self, node: &Node<'_>, text: &str, forms: &Forms<'_>) {
        if forms.0.iter().any(|form| is_share(form)) {
            if let Some(share) = share_of_percentage(text) {
                self.replace(&node.span, format!("{share:?}"));
            }
        } else if !forms.allows_any_word() && forms.keywords().all(|keyword| keyword != text) {
            let lower_case = text.to_ascii_lowercase();
            if let Some(keyword) = forms.keywords().find(|it| is_same_name(it, &lower_case)) {
                self.replace(&node.span, format!("\"{keyword}\""));
            }
        }
    }

    fn table(&mut self, node: &Node<'_>, fields: &[Field<'_>], schema: &Value, forms: &Forms<'_>) {
        let keys = forms.keys();
        if keys.is_empty() {
            return;
        }
        if is_percentile_limit(schema) {
            self.percentile_limit(node, fields, schema);
        }
        for field in fields {
            let Some(value_schema) = self.respell_key(field, &keys) else {
                self.unknown_key(node, field, schema);
                continue;
            };
            if field.key == "fault" && is_rule(schema) {
                self.fault(&field.node, value_schema);
            } else {
                self.misused_key(node, field);
                self.add_example(node, field, value_schema);
                self.value(&field.node, value_schema);
            }
        }
    }

    /// Corrects the hyphens and underscores of a key, and returns the schema of its value. `None`
    /// if the key is unknown.
    pub(super) fn respell_key<'s>(
        &mut self,
        field: &Field<'_>,
        keys: &[(&str, &'s Value)],
    ) -> Option<&'s Value> {
        let (key, schema) = keys.iter().find(|(key, _)| is_same_name(key, field.key))?;
        if *key != field.key {
            self.replace(&field.key_span, (*key).to_owned());
        }
        Some(schema)
    }

    pub(super) fn written(&self, span: &Range<usize>) -> &'t str {
        self.text.get(span.clone()).unwrap_or_default()
    }

    pub(super) fn replace(&mut self, span: &Range<usize>, replacement: String) {
        self.findings.edits.push(Edit {
            span: span.clone(),
            replacement,
        });
    }

    /// Replaces the parser's errors about `node`.
    pub(super) fn advise(&mut self, node: &Node<'_>, message: &str, suggestion: Suggestion) {
        self.advise_instead_of(&[], node, message, suggestion);
    }

    /// Replaces the parser's errors about `node`, and about the keys in `others`.
    pub(super) fn advise_instead_of(
        &mut self,
        others: &[String],
        node: &Node<'_>,
        message: &str,
        suggestion: Suggestion,
    ) {
        self.findings.advice.push(Advice {
            error: PendingError {
                origin: Origin::File(node.span.clone()),
                key: node.path.clone(),
                message: message.to_owned(),
                suggestion: Some(suggestion),
            },
            replaces: [others, std::slice::from_ref(&node.path)].concat(),
        });
    }
}

/// The path of a key in `table`.
pub(super) fn path_of(table: &Node<'_>, key: &str) -> String {
    if table.path.is_empty() {
        key.to_owned()
    } else {
        format!("{}.{key}", table.path)
    }
}
