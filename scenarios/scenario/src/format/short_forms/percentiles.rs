//! The short forms of a limit on a percentile: `p99 = "200ms"` for `percentile` and `at_most`, and
//! a `latency` without `of`.

use std::ops::Range;

use serde_json::Value;
use toml::de::DeValue;

use super::walk::{Field, Walk, path_of};
use crate::format::form::leaf::{Percentile, Positive};
use crate::format::form::{FromToml as _, Node, Reader};
use crate::format::validation::{Suggestion, sanitize};

const LONG_KEYS: [&str; 2] = ["percentile", "at_most"];

/// A key such as `p99` or k6's `"p(99.9)"`, and its value.
struct ShortLimit<'a> {
    percentile: String,
    key_span: Range<usize>,
    limit: Node<'a>,
}

impl<'a> ShortLimit<'a> {
    /// TOML reads `p99.9` without quotes as the key `9` of a table `p99`, so one field can have
    /// several limits.
    fn all_in(field: &Field<'a>) -> Vec<Self> {
        let Some(number) = field.key.strip_prefix(['p', 'P']) else {
            return Vec::new();
        };
        let number = number.trim_start_matches('(').trim_end_matches(')');
        let mut limits = match field.node.value {
            DeValue::Table(table) => Field::all(table, &field.node)
                .into_iter()
                .map(|decimals| Self {
                    percentile: format!("{number}.{}", decimals.key),
                    key_span: field.key_span.start..decimals.key_span.end,
                    limit: decimals.node,
                })
                .collect(),
            _ => vec![Self {
                percentile: number.to_owned(),
                key_span: field.key_span.clone(),
                limit: field.node.clone(),
            }],
        };
        limits.retain(|it| {
            let mut parts = it.percentile.split('.');
            parts.all(|part| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit()))
        });
        limits
    }

    /// Why it cannot be expanded, and what to write. `key` is the written key.
    fn error(&self, key: &str) -> Option<(&'static str, String)> {
        let is_percentile = DeValue::parse(&self.percentile).is_ok_and(|number| {
            let node = Node {
                value: number.get_ref(),
                ..self.limit.clone()
            };
            Percentile::read(&node, &mut Reader::default()).is_some()
        });
        if !is_percentile || key.contains(['{', '=', '\n']) {
            let example = "it like p99 = \"200ms\" or \"p99.9\" = \"1s\"";
            return Some((
                "is not a percentile above 1 and at most 100",
                example.to_owned(),
            ));
        }
        if Positive::read(&self.limit, &mut Reader::default()).is_some() {
            return None;
        }
        let milliseconds = match self.limit.value {
            DeValue::Integer(number) if number.as_str().parse::<u32>().is_ok_and(|it| it > 0) => {
                number.as_str()
            }
            _ => "200",
        };
        let example = format!(
            "it like p{} = \"{milliseconds}ms\"",
            sanitize(&self.percentile)
        );
        Some(("needs a duration above zero with its unit", example))
    }
}

impl Walk<'_> {
    pub(super) fn percentile_limit(
        &mut self,
        table: &Node<'_>,
        fields: &[Field<'_>],
        schema: &Value,
    ) {
        let has = |key: &str| fields.iter().any(|field| field.key == key);
        if schema["properties"].get("of").is_some()
            && !has("of")
            && let Some(first) = fields.iter().map(|field| field.key_span.start).min()
        {
            let insertion = format!("of = \"response\"{}", self.separator_before(first));
            self.replace(&(first..first), insertion);
        }
        let limits: Vec<_> = fields.iter().flat_map(ShortLimit::all_in).collect();
        let Some(first) = limits.first() else {
            return;
        };
        let error = if limits.len() > 1 {
            let remedy = "an [[expect]] for each percentile".to_owned();
            Some(("one expectation limits one percentile", remedy))
        } else if LONG_KEYS.into_iter().any(has) {
            let remedy = "either this key or those two".to_owned();
            Some(("stands for `percentile` and `at_most`", remedy))
        } else {
            first.error(self.written(&first.key_span))
        };
        if let Some((message, remedy)) = error {
            let short_keys = fields
                .iter()
                .filter(|it| !ShortLimit::all_in(it).is_empty());
            let keys = short_keys.map(|field| field.key).chain(LONG_KEYS);
            let paths: Vec<_> = keys.map(|key| path_of(table, key)).collect();
            let at = Node {
                span: first.key_span.clone(),
                ..first.limit.clone()
            };
            self.advise_instead_of(&paths, &at, message, Suggestion::Write(remedy));
        } else {
            let separator = self.separator_before(first.key_span.start);
            let long_keys = format!("percentile = {}{separator}at_most", first.percentile);
            self.replace(&first.key_span, long_keys);
        }
    }

    /// The text between a value that is inserted at the key at `offset`, and a key that follows it
    /// in the same table. It repeats the start of a dotted key, such as `latency.` in
    /// `latency.p99`.
    fn separator_before(&self, offset: usize) -> String {
        let before = self.written(&(0..offset));
        let parents = before.rsplit(['\n', '{', ',']).next().unwrap_or_default();
        if self.is_inline {
            format!(", {}", parents.trim_start())
        } else {
            format!("\n{parents}")
        }
    }
}
