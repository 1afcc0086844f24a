//! Confines a translation error to the document or the operation of a sync response.
//!
//! Both are parsed after the response, so that an error in one affects nothing else (WIRE-5). They are raw JSON until then. The
//! canonical form of a part that cannot be translated therefore has a reserved field with the error, and its parser rejects it.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_json::value::RawValue;

use crate::json::JsonError;

/// The reserved field.
pub(super) const FIELD: &str = "$dialect_error";

/// The value of [`FIELD`].
#[derive(Serialize, Deserialize)]
pub(super) struct InvalidPart {
    pub(super) path: String,
    pub(super) why: String,
}

/// The canonical path of the raw JSON that takes the errors of a field. None if the response is unreadable without the field.
pub(super) fn containing(field: &[String]) -> Option<&'static [&'static str]> {
    match (field.first()?.as_str(), field.get(1).map(String::as_str)) {
        ("desired", _) => Some(&["desired"]),
        ("operation", None | Some("kind" | "params")) => Some(&["operation", "params"]),
        _ => None,
    }
}

/// Returns the translation error of a document or of an operation's parameters.
pub(crate) fn check(part: &RawValue) -> Result<(), JsonError> {
    if !part.get().contains(FIELD) {
        return Ok(());
    }
    let part: Value = serde_json::from_str(part.get()).unwrap_or_default();
    match part.get(FIELD).map(InvalidPart::deserialize) {
        Some(Ok(InvalidPart { path, why })) => Err(JsonError::Shape { path, why }),
        Some(Err(_)) | None => Ok(()),
    }
}
