//! Reads a snapshot field by field, so that an invalid entry does not affect its neighbours
//! (SVC-7).

use std::collections::BTreeMap;

use protocol::checkin::snapshot::{RawSnapshot, SnapshotPartError};
use serde::Deserialize;
use serde_json::value::RawValue;

use super::render::RenderError;
use super::values::{self, InvalidValue};

/// An unparsed value and its path. A missing value reads as null.
pub(super) struct Field<'a> {
    pub(super) path: String,
    json: &'a str,
    fields: BTreeMap<String, &'a RawValue>,
}

impl<'a> Field<'a> {
    /// A top-level part of the snapshot.
    pub(super) fn section(snapshot: &'a RawSnapshot, name: &str) -> Self {
        Self {
            path: name.to_owned(),
            ..Self::new(String::new(), snapshot.as_str()).get(name)
        }
    }

    fn new(path: String, json: &'a str) -> Self {
        let fields = json
            .starts_with('{')
            .then(|| serde_json::from_str(json).ok())
            .flatten()
            .unwrap_or_default();
        Self { path, json, fields }
    }

    pub(super) fn get(&self, name: &str) -> Self {
        Self::new(
            format!("{}.{name}", self.path),
            self.fields.get(name).map_or("null", |it| it.get()),
        )
    }

    /// None if the value is missing, null or blank.
    pub(super) fn optional(&self, name: &str) -> Option<Self> {
        Some(self.get(name))
            .filter(|it| !it.is_null() && !it.text().is_ok_and(|text| text.trim().is_empty()))
    }

    pub(super) fn is_null(&self) -> bool {
        self.json == "null"
    }

    /// The error never quotes the value, which may be a secret.
    pub(super) fn parse<T: Deserialize<'a>>(&self) -> Result<T, RenderError> {
        serde_json::from_str(self.json).map_err(|_| {
            self.error(if self.is_null() {
                "it is missing"
            } else {
                "it has the wrong type"
            })
        })
    }

    pub(super) fn error(&self, reason: impl Into<String>) -> RenderError {
        SnapshotPartError {
            field: self.path.clone(),
            why: reason.into(),
        }
        .into()
    }

    pub(super) fn items(&self) -> Result<Vec<Self>, RenderError> {
        let items: Vec<&RawValue> = self.parse()?;
        Ok(items
            .into_iter()
            .enumerate()
            .map(|(index, item)| Self::new(format!("{}[{index}]", self.path), item.get()))
            .collect())
    }

    /// A string, or the digits of a number.
    pub(super) fn text(&self) -> Result<String, RenderError> {
        if self.json.bytes().all(|byte| byte.is_ascii_digit()) {
            Ok(self.json.to_owned())
        } else {
            self.parse()
        }
    }

    /// Validates the text with a function from [`values`].
    pub(super) fn read<T>(
        &self,
        check: impl FnOnce(fn() -> String, &str) -> Result<T, InvalidValue>,
    ) -> Result<T, RenderError> {
        check(String::new, &self.text()?).map_err(|error| {
            InvalidValue {
                field: self.path.clone(),
                ..error
            }
            .into()
        })
    }

    pub(super) fn port(&self) -> Result<u16, RenderError> {
        self.read(values::port)
    }

    /// A boolean, also as databases and forms spell it.
    pub(super) fn flag(&self) -> Result<bool, RenderError> {
        match self.json.trim_matches('"') {
            "true" | "1" => Ok(true),
            "false" | "0" => Ok(false),
            _ => Err(self.error("expected true or false")),
        }
    }
}

/// The reasons for which entries were skipped.
#[derive(Default)]
pub(super) struct Skipped {
    pub(super) reasons: Vec<String>,
}

impl Skipped {
    /// Returns the value, or records the error.
    pub(super) fn ok<T>(&mut self, result: Result<T, RenderError>) -> Option<T> {
        self.ok_for("", result)
    }

    /// Like [`Self::ok`], but adds a name by which the operator can find the entry.
    pub(super) fn ok_for<T>(&mut self, name: &str, result: Result<T, RenderError>) -> Option<T> {
        result
            .map_err(|error| {
                let reason = match error {
                    RenderError::Part(part) => part.to_string(),
                    other => other.to_string(),
                };
                self.reasons.push(if name.is_empty() {
                    reason
                } else {
                    format!("{reason} ({name})")
                });
            })
            .ok()
    }
}
