//! OpenAPI 3.1 documents for both APIs, generated from the message types, the endpoint table and
//! the control API's route table.
//!
//! [`agent`] describes the agent API and [`lab`] the control API. `mock-portal openapi` prints
//! them, and `GET /_lab/v1/openapi.json` serves them. A test compares them with the copies in
//! `docs/openapi/`, and `e2e/python/hostile.py` sends generated requests to find undocumented
//! responses.

mod adapter;
mod agent;
mod lab;

pub use adapter::document as adapter;
pub use agent::document as agent;
pub use lab::document as lab;
use schemars::generate::SchemaSettings;
use schemars::transform::transform_subschemas;
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::Deserialize;
use serde_json::{Map, Value, json};

/// The API to describe.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Api {
    /// The agent API.
    Agent,
    /// The control API.
    Lab,
}

/// Returns a generator for OpenAPI 3.1's version of JSON Schema, with definitions under
/// `/components/schemas`.
fn generator() -> SchemaGenerator {
    SchemaSettings::draft2020_12()
        .with(|settings| {
            settings.definitions_path = "/components/schemas".into();
            settings.meta_schema = None;
            settings.transforms.push(Box::new(add_integer_bounds));
        })
        .into_generator()
}

/// Adds explicit bounds to every integer schema, because validators do not enforce `format`.
fn add_integer_bounds(schema: &mut Schema) {
    let bounds = match schema.get("format").and_then(Value::as_str) {
        Some("uint16") => Some((json!(0), json!(u16::MAX))),
        Some("uint32") => Some((json!(0), json!(u32::MAX))),
        Some("uint64") => Some((json!(0), json!(u64::MAX))),
        Some("int64") => Some((json!(i64::MIN), json!(i64::MAX))),
        _ => None,
    };
    if let Some((min, max)) = bounds {
        for (name, bound) in [("minimum", min), ("maximum", max)] {
            if schema.get(name).is_none() {
                schema.insert(name.to_owned(), bound);
            }
        }
    }
    transform_subschemas(&mut add_integer_bounds, schema);
}

/// Returns the top-level fields that all documents share.
fn document_header(title: &str, description: &str, server: &str) -> Map<String, Value> {
    let header = json!({
        "openapi": "3.1.0",
        "info": {
            "title": title, "description": description, "version": env!("CARGO_PKG_VERSION"),
            "license": {"name": env!("CARGO_PKG_LICENSE"), "identifier": env!("CARGO_PKG_LICENSE")},
        },
        "servers": [{"url": server, "description": "The default address of `mock-portal serve`."}],
    });
    match header {
        Value::Object(header) => header,
        _ => Map::new(),
    }
}

/// Builds the `content` object for one media type.
fn content(media_type: &str, schema: &Schema) -> Value {
    json!({ media_type: {"schema": schema} })
}

/// Describes a path parameter.
fn path_parameter(name: &str, description: &str, schema: &Schema) -> Value {
    json!({"name": name, "in": "path", "required": true, "description": description, "schema": schema})
}
