//! The tables of `[add]` and `[query]`: their values, and the requests to which each table applies.

use std::collections::BTreeMap;

use schemars::{Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Map, Value, json};

use super::file::DialectError;
use super::messages::Message;
use super::template::Placeholder;
use crate::endpoint::Endpoint;

/// The table for every request.
const ALL: &str = "all";
/// The table for every request except the enrollment.
const SIGNED: &str = "signed";

/// The key under which the `toml` crate passes a date or time to a type that has none.
const TOML_DATETIME: &str = "$__toml_private_datetime";

pub(super) const ENDPOINTS: [Endpoint; 5] = [
    Endpoint::Enroll,
    Endpoint::Sync,
    Endpoint::Events,
    Endpoint::Manifest,
    Endpoint::RotateKey,
];

pub(super) type Tables = BTreeMap<String, TomlValue>;

/// A TOML value as JSON. Dates and times become strings.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(super) struct TomlValue(pub(super) Value);

impl<'de> Deserialize<'de> for TomlValue {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut value = Value::deserialize(deserializer)?;
        replace_datetimes(&mut value);
        Ok(Self(value))
    }
}

fn replace_datetimes(value: &mut Value) {
    match value {
        Value::Object(fields) => match fields.remove(TOML_DATETIME) {
            Some(text) => *value = text,
            None => fields.values_mut().for_each(replace_datetimes),
        },
        Value::Array(items) => items.iter_mut().for_each(replace_datetimes),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

/// An endpoint's name in a dialect file.
pub(super) fn endpoint_key(endpoint: Endpoint) -> String {
    endpoint.label().replace('-', "_")
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Section {
    Add,
    Query,
}

/// One key of a table, with its value.
#[derive(Clone, Copy)]
pub(super) struct Setting<'a> {
    section: Section,
    table: &'a str,
    pub(super) key: &'a str,
    pub(super) value: &'a Value,
}

impl Section {
    const fn name(self) -> &'static str {
        match self {
            Self::Add => "add",
            Self::Query => "query",
        }
    }

    /// The table for one endpoint. A request without a body has none in `[add]`.
    fn table(self, endpoint: Endpoint) -> Option<String> {
        match self {
            Self::Add => Message::request(endpoint).map(|it| it.name().to_owned()),
            Self::Query => Some(endpoint_key(endpoint)),
        }
    }

    fn table_names(self) -> Vec<String> {
        let own = ENDPOINTS.into_iter().filter_map(|it| self.table(it));
        [ALL, SIGNED]
            .map(str::to_owned)
            .into_iter()
            .chain(own)
            .collect()
    }

    pub(super) fn check(self, tables: &Tables) -> Result<(), DialectError> {
        let names = self.table_names();
        let section = self.name();
        for (name, table) in tables {
            let problem = if !table.0.is_object() {
                format!("this key must be in a table such as [{section}.{ALL}]")
            } else if !names.contains(name) {
                "unknown table".to_owned()
            } else {
                continue;
            };
            let reason = format!("{problem}; use one of {}", names.join(", "));
            return Err(DialectError::new(&[section, name], reason));
        }
        Ok(())
    }

    /// The settings for an endpoint, from the most general table to the most specific.
    pub(super) fn settings(self, tables: &Tables, endpoint: Endpoint) -> Vec<Setting<'_>> {
        let Some(own) = self.table(endpoint) else {
            return Vec::new();
        };
        let signed = (endpoint != Endpoint::Enroll).then_some(SIGNED);
        [Some(ALL), signed, Some(own.as_str())]
            .into_iter()
            .filter_map(|name| tables.get_key_value(name?))
            .flat_map(|(table, keys)| {
                keys.0
                    .as_object()
                    .into_iter()
                    .flatten()
                    .map(move |(key, value)| Setting {
                        section: self,
                        table,
                        key,
                        value,
                    })
            })
            .collect()
    }

    fn schema(self, value: &Value) -> Schema {
        let table = json!({"type": "object", "additionalProperties": value});
        let tables: Map<String, Value> = self
            .table_names()
            .into_iter()
            .map(|name| (name, table.clone()))
            .collect();
        json_schema!({"type": "object", "properties": tables, "additionalProperties": false})
    }
}

pub(super) fn add_schema(_: &mut SchemaGenerator) -> Schema {
    Section::Add.schema(&json!(true))
}

pub(super) fn query_schema(_: &mut SchemaGenerator) -> Schema {
    Section::Query.schema(&json!({
        "type": ["string", "number", "boolean", "array"],
        "items": {"type": ["string", "number", "boolean"]},
    }))
}

impl Setting<'_> {
    pub(super) fn error(&self, reason: impl std::fmt::Display) -> DialectError {
        DialectError::new(&[self.section.name(), self.table, self.key], reason)
    }

    pub(super) fn is_in_same_table(&self, other: &Self) -> bool {
        self.table == other.table
    }

    /// Rejects a placeholder that has no value at this endpoint.
    pub(super) fn check_available<'p>(
        &self,
        endpoint: Endpoint,
        placeholders: impl IntoIterator<Item = &'p Placeholder>,
    ) -> Result<(), DialectError> {
        let mut placeholders = placeholders.into_iter();
        if endpoint == Endpoint::Enroll && placeholders.any(|it| *it == Placeholder::AgentId) {
            return Err(self.error(format!(
                "an agent has no {{agent_id}} before it has enrolled; move this key to [{}.{SIGNED}], or use {{node_name}}",
                self.section.name()
            )));
        }
        Ok(())
    }
}

/// TOML's `nan` and `inf` arrive as null.
pub(super) const NOT_FINITE: &str =
    r#"JSON has no nan or inf; write a finite number, or "{null}" for null in a body"#;
