//! Comparisons that fail if the types of their operands alone would decide them.

use std::cmp::Ordering;

use minijinja::Value;
use minijinja::value::ValueKind;

use super::error::EvaluationError;
use crate::setup::version::Version;

/// The type of a value, as messages name it.
pub(super) fn type_name(value: &Value) -> &'static str {
    match value.kind() {
        ValueKind::String => "text",
        ValueKind::Number => "a number",
        ValueKind::Bool => "a boolean",
        ValueKind::None => "null",
        ValueKind::Seq | ValueKind::Iterable => "a list",
        ValueKind::Undefined => "a missing value",
        _ => "an object",
    }
}

pub(super) fn is_list(value: &Value) -> bool {
    matches!(value.kind(), ValueKind::Seq | ValueKind::Iterable)
}

pub(super) fn not_boolean(value: &Value) -> EvaluationError {
    EvaluationError::NotBoolean {
        actual_type: type_name(value),
    }
}

/// `None` if `test` is not a comparison.
pub(super) fn apply(
    test: &str,
    left: &Value,
    right: &Value,
) -> Option<Result<bool, EvaluationError>> {
    Some(match test {
        "==" | "eq" | "equalto" => equal(left, right),
        "!=" | "ne" => equal(left, right).map(|it| !it),
        "<" | "lt" | "lessthan" => order(left, right).map(Ordering::is_lt),
        "<=" | "le" => order(left, right).map(Ordering::is_le),
        ">" | "gt" | "greaterthan" => order(left, right).map(Ordering::is_gt),
        ">=" | "ge" => order(left, right).map(Ordering::is_ge),
        "in" => contains(right, left),
        "not in" => contains(right, left).map(|it| !it),
        _ => return None,
    })
}

fn mismatch(left: &Value, right: &Value) -> EvaluationError {
    let has = |kind| left.kind() == kind || right.kind() == kind;
    let remedy = if has(ValueKind::Undefined) {
        "use `is defined` or `default`"
    } else if has(ValueKind::None) {
        "test it with `is not none` first"
    } else if has(ValueKind::String) && has(ValueKind::Number) {
        "convert the text with `| int` or `| float`, or the number with `| string`"
    } else if has(ValueKind::Bool) {
        "write `true` for a JSON boolean, and `'true'` for text"
    } else {
        "compare one of its items, or its `| length`"
    };
    EvaluationError::TypeMismatch {
        left_type: type_name(left),
        right_type: type_name(right),
        remedy,
    }
}

fn items(list: &Value) -> impl Iterator<Item = Value> {
    list.try_iter().into_iter().flatten()
}

/// Any value may be compared with null.
fn equal(left: &Value, right: &Value) -> Result<bool, EvaluationError> {
    let is_comparable = type_name(left) == type_name(right) || left.is_none() || right.is_none();
    if !is_comparable || left.is_undefined() || right.is_undefined() {
        return Err(mismatch(left, right));
    }
    if !is_list(left) || !is_list(right) {
        return Ok(left == right);
    }
    for (left, right) in items(left).zip(items(right)) {
        if !equal(&left, &right)? {
            return Ok(false);
        }
    }
    Ok(items(left).count() == items(right).count())
}

fn order(left: &Value, right: &Value) -> Result<Ordering, EvaluationError> {
    if is_list(left) && is_list(right) {
        let mut orders = items(left)
            .zip(items(right))
            .map(|(left, right)| order(&left, &right));
        let by_length = || Ok(items(left).count().cmp(&items(right).count()));
        return orders
            .find(|it| *it != Ok(Ordering::Equal))
            .unwrap_or_else(by_length);
    }
    if left.kind() != right.kind() || !matches!(left.kind(), ValueKind::Number | ValueKind::String)
    {
        return Err(mismatch(left, right));
    }
    let (Some(left_text), Some(right_text)) = (left.as_str(), right.as_str()) else {
        return Ok(left.cmp(right));
    };
    let Some((left_version, right_version)) =
        Version::parse(left_text).zip(Version::parse(right_text))
    else {
        return Ok(left.cmp(right));
    };
    let as_versions = left_version.cmp(&right_version);
    // 1.10 is above 1.9 as a version, and below it as a number.
    let is_number = |text: &str| text.parse::<f64>().is_ok();
    if is_number(left_text) && is_number(right_text) && as_versions != left.cmp(right) {
        return Err(EvaluationError::OrderedAsText);
    }
    Ok(as_versions)
}

/// Fails if minijinja, which orders all text by its characters, would put numbers or versions in
/// the wrong order.
pub(super) fn check_sortable(values: impl Iterator<Item = Value>) -> Result<(), EvaluationError> {
    let mut texts: Vec<_> = values
        .filter(|value| value.as_str().and_then(Version::parse).is_some())
        .collect();
    texts.sort();
    if texts.is_sorted_by(|left, right| order(left, right).is_ok_and(Ordering::is_le)) {
        return Ok(());
    }
    Err(EvaluationError::SortedAsText)
}

fn contains(container: &Value, item: &Value) -> Result<bool, EvaluationError> {
    if let (Some(text), Some(part)) = (container.as_str(), item.as_str()) {
        return Ok(text.contains(part));
    }
    if container.kind() == ValueKind::Map {
        if container.get_item(item).is_ok_and(|it| !it.is_undefined()) {
            return Ok(true);
        }
    } else if !is_list(container) {
        return Err(mismatch(item, container));
    }
    // A list may mix types, as long as one of them fits.
    let mut error = None;
    let mut has_same_type = false;
    for other in items(container) {
        match equal(item, &other) {
            Ok(true) => return Ok(true),
            Ok(false) => has_same_type |= !other.is_none(),
            Err(cause) if other.is_undefined() => return Err(cause),
            Err(cause) => error = Some(cause),
        }
    }
    match error {
        Some(error) if !has_same_type => Err(error),
        _ => Ok(false),
    }
}
