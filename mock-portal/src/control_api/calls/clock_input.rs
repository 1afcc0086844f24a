//! The body of `PUT /clock`, whose offset is a number of milliseconds or a duration.

use portal_core::control::ClockInput;
use scenario::read_duration;
use schemars::{Schema, SchemaGenerator};
use serde_json::{Value, json};

use crate::control_api::error::ControlApiError;
use crate::control_api::parse::{self, Fields, Shape};

const FIELDS: Fields = Fields(&[("offset_ms", Shape::Any), ("drift_ppm", Shape::Any)]);

const DURATION_PATTERN: &str = r"^[+-]?([0-9]+(\.[0-9]+)?(d|h|m|s|ms|us))+$";

pub(super) fn read(body: &[u8]) -> Result<ClockInput, ControlApiError> {
    let Ok(Value::Object(mut fields)) = parse::any_object(body) else {
        return parse::body(body, &FIELDS);
    };
    let invalid = |detail: &str| {
        let hint = r#"write "offset": "-5m", or "offset_ms": -300000"#;
        ControlApiError::invalid(detail, hint)
    };
    let duration = match (fields.remove("offset"), fields.get("offset_ms")) {
        (Some(_), Some(_)) => {
            return Err(invalid(
                "`offset` is another name for `offset_ms`; keep only one of the two",
            ));
        }
        (Some(offset), None) if offset.is_string() => offset,
        (None, Some(offset)) if offset.is_string() => offset.clone(),
        (Some(_), None) | (None, _) => return parse::body(body, &FIELDS),
    };
    let offset_ms = duration.as_str().and_then(milliseconds);
    let offset_ms = offset_ms.ok_or_else(|| {
        invalid("the offset is not a duration with its unit, in whole milliseconds")
    })?;
    fields.insert("offset_ms".to_owned(), offset_ms.into());
    parse::body(Value::Object(fields).to_string().as_bytes(), &FIELDS)
}

fn milliseconds(text: &str) -> Option<i64> {
    let size = read_duration(text.strip_prefix(['-', '+']).unwrap_or(text)).ok()?;
    let sign = if text.starts_with('-') { -1 } else { 1 };
    let offset_ms = sign * i64::try_from(size.as_millis()).ok()?;
    size.as_micros().is_multiple_of(1_000).then_some(offset_ms)
}

pub(super) fn schema(generator: &mut SchemaGenerator) -> Schema {
    let reference = generator.subschema_for::<ClockInput>();
    if let Some(input) = generator.definitions_mut().get_mut("ClockInput") {
        let fields = &mut input["properties"];
        fields["offset_ms"]["type"] = json!(["integer", "string"]);
        fields["offset_ms"]["pattern"] = DURATION_PATTERN.into();
        fields["offset"] = json!({
            "description": "In place of `offset_ms`, a duration such as \"-5m\".",
            "type": "string",
            "pattern": DURATION_PATTERN,
        });
    }
    reference
}
