//! Finds the values that refer to a parameter.

use std::collections::BTreeMap;
use std::ops::Range;

use toml::de::DeValue;

use super::TABLE;
use super::declarations::Parameter;
use crate::format::form::{Node, Reader, table_fields};
use crate::format::validation::{Suggestion, sanitize};

/// The keys of the tables of labels: in a population, and in the `when` of a fault.
const LABEL_TABLES: [&str; 2] = [".labels", ".when.label"];

/// A value that is `"${name}"`.
#[derive(Debug, Clone)]
pub(super) struct Use {
    pub(super) name: String,
    pub(super) span: Range<usize>,
    pub(super) path: String,
    /// The name of the label whose value this is.
    pub(super) label: Option<String>,
}

/// The uses in the order of the file. Reports unknown names, and names within longer texts or keys.
pub(super) fn find(
    root: &Node<'_>,
    declared: &BTreeMap<String, Parameter>,
    reader: &mut Reader,
) -> Vec<Use> {
    let mut search = Search {
        declared,
        reader,
        uses: Vec::new(),
    };
    search.visit(root, None);
    search.uses.sort_by_key(|it| it.span.start);
    search.uses
}

struct Search<'s> {
    declared: &'s BTreeMap<String, Parameter>,
    reader: &'s mut Reader,
    uses: Vec<Use>,
}

impl Search<'_> {
    fn visit(&mut self, node: &Node<'_>, label: Option<&str>) {
        match node.value {
            DeValue::String(text) => self.visit_text(node, text, label),
            DeValue::Array(items) => {
                for (index, item) in items.iter().enumerate() {
                    self.visit(&node.element(index, item), None);
                }
            }
            DeValue::Table(table) => {
                let has_labels = LABEL_TABLES.iter().any(|key| node.path.ends_with(key));
                for (key, (key_span, value)) in table_fields(table) {
                    let field = node.field(key, value);
                    if field.path == TABLE {
                        continue;
                    }
                    if let Some(name) = self.mentioned_in(key) {
                        let at_key = Node {
                            span: key_span,
                            ..field.clone()
                        };
                        let message =
                            format!("the parameter `{name}` can be a value, but not a key");
                        self.reader.report(&at_key, message, None);
                    }
                    self.visit(&field, has_labels.then_some(key));
                }
            }
            DeValue::Integer(_)
            | DeValue::Float(_)
            | DeValue::Boolean(_)
            | DeValue::Datetime(_) => {}
        }
    }

    fn visit_text(&mut self, node: &Node<'_>, text: &str, label: Option<&str>) {
        let whole = text.strip_prefix("${").and_then(|it| it.strip_suffix('}'));
        match whole.filter(|name| !name.contains('}')) {
            Some(name) if self.declared.contains_key(name) => self.uses.push(Use {
                name: name.to_owned(),
                span: node.span.clone(),
                path: node.path.clone(),
                label: label.map(str::to_owned),
            }),
            Some(name) => {
                let known = self.declared.keys().map(String::as_str);
                let suggestion = self.reader.suggest(name, known);
                let message = format!("there is no parameter `{}` in [{TABLE}]", sanitize(name));
                self.reader.report(node, message, suggestion);
            }
            None => {
                if let Some(name) = self.mentioned_in(text) {
                    let message = format!("the parameter `{name}` cannot be part of a longer text");
                    let remedy =
                        format!("\"${{{name}}}\", and put the whole text into the parameter");
                    self.reader
                        .report(node, message, Some(Suggestion::Write(remedy)));
                }
            }
        }
    }

    fn mentioned_in<'t>(&self, text: &'t str) -> Option<&'t str> {
        mentioned_name(text, |name| self.declared.contains_key(name))
    }
}

/// The first declared name that `text` has as `${name}`. Other such names stay text, because a
/// script or a chart's option may contain them.
pub(super) fn mentioned_name(text: &str, is_declared: impl Fn(&str) -> bool) -> Option<&str> {
    let after_openings = text.split("${").skip(1);
    after_openings
        .filter_map(|rest| Some(rest.split_once('}')?.0))
        .find(|name| is_declared(name))
}
