//! Adds the short forms to a JSON Schema of the long forms.

use protocol::problem::ProblemCode;
use serde_json::{Value, json};

use super::faults::{STATUSES, StatusFault};
use crate::fault::catalog::Offset;
use crate::format::form::leaf::Positive;
use crate::format::form::{FieldSchema, FromToml as _, table_schema};

const PERCENTAGE: &str = r"^(100(\.0+)?|[0-9]{1,2}(\.[0-9]+)?) ?%$";
const PERCENTILE_KEY: &str = r"^[pP]\(?[0-9]+(\.[0-9]+)?\)?$";

pub(super) fn is_share(schema: &Value) -> bool {
    schema["type"] == "number" && schema["minimum"] == 0 && schema["maximum"] == 1
}

pub(crate) fn is_rule(schema: &Value) -> bool {
    has_keys(schema, ["fault", "when"])
}

pub(super) fn is_percentile_limit(schema: &Value) -> bool {
    has_keys(schema, ["percentile", "at_most"])
}

fn has_keys(schema: &Value, keys: [&str; 2]) -> bool {
    keys.iter()
        .all(|key| schema["properties"].get(key).is_some())
}

pub(crate) fn with_short_forms(mut schema: Value) -> Value {
    extend(&mut schema);
    schema
}

fn extend(schema: &mut Value) {
    match schema {
        Value::Array(items) => items.iter_mut().for_each(extend),
        Value::Object(fields) => fields.values_mut().for_each(extend),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
    if is_share(schema) {
        schema["type"] = json!(["number", "string"]);
        schema["pattern"] = PERCENTAGE.into();
    } else if is_rule(schema) {
        extend_fault(&mut schema["properties"]["fault"]);
    } else if is_percentile_limit(schema) {
        extend_percentile_limit(schema);
    }
}

fn extend_percentile_limit(schema: &mut Value) {
    let long_keys: Vec<_> = schema["required"]
        .as_array()
        .into_iter()
        .flatten()
        .filter(|key| *key != "of")
        .cloned()
        .collect();
    schema["required"] = json!([]);
    let has_short_key =
        json!({ "not": { "propertyNames": { "not": { "pattern": PERCENTILE_KEY } } } });
    schema["oneOf"] = json!([{ "required": long_keys }, has_short_key]);
    schema["patternProperties"][PERCENTILE_KEY] = json!({
        "description": "The upper limit of this percentile, in place of `percentile` and `at_most`.",
        // TOML reads `p99.9` without quotes as a table.
        "anyOf": [Positive::schema(), { "type": "object", "additionalProperties": Positive::schema() }],
    });
}

fn extend_fault(schema: &mut Value) {
    let codes: Vec<_> = ProblemCode::ALL.iter().map(|code| code.as_str()).collect();
    let code_name = json!({ "enum": codes, "description": "The `problem` with this code." });
    let code_status = status_schema(|it| matches!(StatusFault::of(it), StatusFault::Problem(_)));
    let mut any_status =
        status_schema(|it| !matches!(StatusFault::of(it), StatusFault::Ambiguous(_)));
    any_status["description"] = "A response with this HTTP status.".into();
    let mut offset = Offset::schema();
    offset["type"] = "string".into();

    let Some(faults) = schema["oneOf"].as_array_mut() else {
        return;
    };
    let mut aliases = vec![(
        "status",
        any_status.clone(),
        "A response with this HTTP status.",
    )];
    let keys = faults
        .iter_mut()
        .filter_map(|it| it.get_mut("properties")?.as_object_mut());
    for (key, value) in keys.flatten() {
        match key.as_str() {
            "delay" => aliases.push(("latency", value.clone(), "Another name for `delay`.")),
            "problem" => {
                allow(&mut value["properties"]["code"], &[&code_status]);
                allow(value, &[&code_name, &code_status]);
            }
            "page" => {
                value["type"] = json!(["integer", "string"]);
                value["pattern"] = "^[2-5][0-9][0-9]$".into();
            }
            "redirect" => allow(value, &[&status_schema(|it| it / 100 == 3)]),
            "clock" | "node_clock" => allow(value, &[&offset]),
            _ => {}
        }
    }
    for (key, value, help) in aliases {
        faults.push(table_schema(
            help,
            vec![FieldSchema::required(key, value, help)],
        ));
    }
    faults.extend([any_status, code_name]);
}

/// The selected statuses, as numbers or text.
fn status_schema(is_allowed: impl Fn(u16) -> bool) -> Value {
    let (allowed, others): (Vec<_>, Vec<_>) = STATUSES.partition(|it| is_allowed(*it));
    let both_types = |statuses: &[u16]| -> Vec<Value> {
        let values = statuses
            .iter()
            .flat_map(|it| [json!(it), json!(it.to_string())]);
        values.collect()
    };
    match allowed[..] {
        [first, .., last] if allowed.len() * 2 > usize::from(last - first) => {
            let gaps: Vec<_> = others
                .into_iter()
                .filter(|it| (first..last).contains(it))
                .collect();
            let mut schema = json!({
                "type": ["integer", "string"],
                "minimum": first,
                "maximum": last,
                "pattern": format!("^[{}-{}][0-9][0-9]$", first / 100, last / 100),
            });
            if !gaps.is_empty() {
                schema["not"] = json!({ "enum": both_types(&gaps) });
            }
            schema
        }
        _ => json!({ "enum": both_types(&allowed) }),
    }
}

/// Adds alternatives to a schema.
fn allow(schema: &mut Value, short_forms: &[&Value]) {
    let forms = [&[&*schema], short_forms].concat();
    *schema = json!({ "description": schema["description"], "oneOf": forms });
}
