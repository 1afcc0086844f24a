//! Finds the values that a portal dropped or changed. Descriptions quote no string, because any
//! string may be a secret.

use std::hash::{DefaultHasher, Hash, Hasher as _};

use protocol::time::Timestamp;
use serde_json::{Map, Value};

/// Databases round timestamps to seconds.
const TIME_TOLERANCE_MS: u64 = 1_000;

const NAME_CHARS_MAX: usize = 60;

enum Change {
    /// The path of a value that only the expected side has.
    Missing(String),
    /// The description of any other change.
    Other(String),
}

/// Describes the first value of `expected` that `actual` lacks or has changed. `actual` may have
/// more fields and add-ons.
pub fn difference(expected: &Value, actual: &Value) -> Option<String> {
    differences(expected, actual).into_iter().next()
}

/// Like [`difference`], for all values.
pub fn differences(expected: &Value, actual: &Value) -> Vec<String> {
    compare("", expected, actual)
        .into_iter()
        .map(|change| match change {
            Change::Missing(path) => format!("{path} is missing"),
            Change::Other(description) => description,
        })
        .collect()
}

/// Describes the first value that `new` has added or changed.
pub(super) fn addition(old: &Value, new: &Value) -> Option<String> {
    Some(match compare("", new, old).into_iter().next()? {
        Change::Missing(path) => format!("{path} is new"),
        Change::Other(description) => description,
    })
}

/// Appends a field name, which may come from the portal, to a path.
pub(super) fn field_path(path: &str, name: &str) -> String {
    let separator = if path.is_empty() { "" } else { "." };
    // Every field of every document gets a path, and escaping is slow.
    let is_plain = |byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_');
    if name.len() <= NAME_CHARS_MAX && name.bytes().all(is_plain) {
        return [path, separator, name].concat();
    }
    let name: String = name.escape_debug().take(NAME_CHARS_MAX).collect();
    [path, separator, &name].concat()
}

/// A hash for comparisons within one run.
pub(super) fn fingerprint(value: &(impl Hash + ?Sized)) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

fn compare(path: &str, expected: &Value, actual: &Value) -> Vec<Change> {
    let change = match (expected, actual) {
        _ if expected == actual => None,
        (Value::Null, _) => None,
        (Value::Object(fields), Value::Null) if fields.is_empty() => None,
        (_, Value::Null) => return vec![Change::Missing(path.to_owned())],
        (Value::Object(expected), Value::Object(actual)) => {
            return compare_fields(path, expected, actual);
        }
        (Value::Array(expected), Value::Array(actual)) => {
            return compare_items(path, expected, actual);
        }
        // A secret that cannot be decrypted is reported separately.
        (Value::String(_), Value::Object(sealed)) if sealed.contains_key("sealed") => None,
        (Value::String(expected), Value::String(actual)) if is_same_time(expected, actual) => None,
        // JavaScript writes 2.0 as 2.
        (Value::Number(expected), Value::Number(actual))
            if (expected.is_f64() || actual.is_f64()) && expected.as_f64() == actual.as_f64() =>
        {
            None
        }
        (Value::Number(_) | Value::Bool(_), Value::Number(_) | Value::Bool(_)) => {
            Some(format!("{path} is {actual} instead of {expected}"))
        }
        _ => Some(format!("{path} has another value")),
    };
    change.map(Change::Other).into_iter().collect()
}

fn compare_fields(
    path: &str,
    expected: &Map<String, Value>,
    actual: &Map<String, Value>,
) -> Vec<Change> {
    let mut changes = Vec::new();
    for (name, expected) in expected {
        let actual = actual.get(name).unwrap_or(&Value::Null);
        if expected != actual {
            changes.extend(compare(&field_path(path, name), expected, actual));
        }
    }
    changes
}

fn compare_items(path: &str, expected: &[Value], actual: &[Value]) -> Vec<Change> {
    match path {
        "addons" => expected
            .iter()
            .flat_map(|addon| {
                let matching = actual.iter().find(|it| it["name"] == addon["name"]);
                if matching.is_none() && addon["enabled"] == false {
                    return Vec::new();
                }
                let path = field_path(path, addon["name"].as_str().unwrap_or_default());
                compare(&path, addon, matching.unwrap_or(&Value::Null))
            })
            .collect(),
        "maintenance_window.days" => {
            let is_subset = |a: &[Value], b: &[Value]| a.iter().all(|day| b.contains(day));
            let is_changed = !is_subset(expected, actual) || !is_subset(actual, expected);
            if is_changed {
                vec![Change::Other(format!("{path} has other days"))]
            } else {
                Vec::new()
            }
        }
        _ if expected.len() != actual.len() => vec![Change::Other(format!(
            "{path} has {} items instead of {}",
            actual.len(),
            expected.len()
        ))],
        _ => expected
            .iter()
            .zip(actual)
            .enumerate()
            .flat_map(|(index, (expected, actual))| {
                compare(&format!("{path}[{index}]"), expected, actual)
            })
            .collect(),
    }
}

fn is_same_time(a: &str, b: &str) -> bool {
    match (a.parse::<Timestamp>(), b.parse::<Timestamp>()) {
        (Ok(a), Ok(b)) => a.unix_ms().abs_diff(b.unix_ms()) < TIME_TOLERANCE_MS,
        _ => false,
    }
}
