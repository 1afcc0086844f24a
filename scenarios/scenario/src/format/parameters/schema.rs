//! Allows `"${name}"` in a JSON Schema, wherever it allows a string, a number or a boolean.

use serde_json::{Value, json};

use super::TABLE;

/// The pattern of a parameter's name.
pub(super) const NAME: &str = "[A-Za-z][A-Za-z0-9_-]*";

pub(crate) fn with_parameters(mut schema: Value) -> Value {
    // A default is never a use.
    let declarations = schema["properties"][TABLE].clone();
    extend(&mut schema);
    schema["properties"][TABLE] = declarations;

    schema["$defs"]["parameter"] = json!({
        "description": "The value of a parameter that `[parameters]` declares.",
        "type": "string",
        "pattern": format!(r"^\$\{{{NAME}\}}$"),
    });
    schema
}

/// Allows a use in place of each value within `schema`.
fn extend(schema: &mut Value) {
    for (keyword, inner) in schema.as_object_mut().into_iter().flatten() {
        match (keyword.as_str(), inner) {
            ("properties" | "patternProperties", Value::Object(fields)) => {
                fields.values_mut().for_each(allow_use);
            }
            ("items" | "additionalProperties", inner @ Value::Object(_)) => allow_use(inner),
            ("prefixItems", Value::Array(items)) => items.iter_mut().for_each(allow_use),
            ("oneOf" | "anyOf", Value::Array(forms)) => forms.iter_mut().for_each(extend),
            _ => {}
        }
    }
}

fn allow_use(schema: &mut Value) {
    extend(schema);
    if !can_be_scalar(schema) {
        return;
    }
    let Some(fields) = schema.as_object_mut() else {
        return;
    };

    let parameter = json!({ "$ref": "#/$defs/parameter" });
    let description = fields.remove("description");
    // `oneOf` fails if both alternatives match, as they would for free text.
    fields.entry("not").or_insert_with(|| parameter.clone());
    *schema = json!({ "oneOf": [schema.take(), parameter] });
    if let Some(description) = description {
        schema["description"] = description;
    }
}

fn can_be_scalar(schema: &Value) -> bool {
    if schema["type"] == "object" || schema["type"] == "array" {
        return false;
    }
    let forms = schema["oneOf"].as_array().or(schema["anyOf"].as_array());
    forms.is_none_or(|forms| forms.iter().any(can_be_scalar))
}
