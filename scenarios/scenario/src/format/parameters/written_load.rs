//! Hashes the parts of a scenario's load before its parameters are filled in, so that a table of
//! runs can tell an edited file from another value.

use std::collections::BTreeMap;

use serde_json::Value;
use toml::de::{DeTable, DeValue};
use twox_hash::XxHash3_64;

use super::Parameters;
use crate::format::form::table_fields;

/// The key of each part, with its name in [`load_differences`](crate::scenario::load::load_differences).
const PARTS: [(&str, &str); 5] = [
    ("population", "populations"),
    ("timeline", "timeline"),
    ("portal", "portal settings"),
    ("duration", "duration"),
    ("warm_up", "warm-up"),
];

/// Their values can be credentials, which only a run can recognize.
const LABEL_TABLES: [&str; 2] = ["labels", "label"];

impl Parameters<'_> {
    /// Empty without declared parameters. `redacted` is the scenario's text without its secrets.
    pub(crate) fn written_load(&self, redacted: &str) -> BTreeMap<String, String> {
        if self.declared.is_empty() {
            return BTreeMap::new();
        }
        let (tree, _) = DeTable::parse_recoverable(self.written);
        let fields = table_fields(tree.get_ref());
        let hash = |(key, part): (&str, &str)| {
            let value = fields
                .get(key)
                .map(|(_, it)| public_form(it.get_ref(), redacted));
            let text = value.unwrap_or_default().to_string();
            let hash = XxHash3_64::oneshot(text.as_bytes());
            (part.to_owned(), format!("{hash:016x}"))
        };
        PARTS.into_iter().map(hash).collect()
    }
}

/// The value without its layout, and without secrets, whose hash would confirm a guess.
fn public_form(value: &DeValue<'_>, redacted: &str) -> Value {
    match value {
        DeValue::String(text) => {
            let is_public = redacted.contains(text.as_ref()) || is_use(text);
            Value::from(is_public.then_some(text.as_ref()))
        }
        DeValue::Integer(number) => number.to_string().into(),
        DeValue::Float(number) => number.to_string().into(),
        DeValue::Datetime(time) => time.to_string().into(),
        DeValue::Boolean(value) => (*value).into(),
        DeValue::Array(items) => {
            let items = items.iter();
            items
                .map(|it| public_form(it.get_ref(), redacted))
                .collect()
        }
        DeValue::Table(table) => table_fields(table)
            .into_iter()
            .filter(|(key, _)| !LABEL_TABLES.contains(key))
            .map(|(key, (_, value))| (key, public_form(value.get_ref(), redacted)))
            .collect(),
    }
}

fn is_use(text: &str) -> bool {
    text.starts_with("${") && text.ends_with('}')
}
