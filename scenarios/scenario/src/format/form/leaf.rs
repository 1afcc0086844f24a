//! Leaf values of the scenario format: durations, bounded numbers, keywords and names.

mod duration;
mod keyword;

use std::collections::BTreeMap;
use std::str::FromStr as _;
use std::time::Duration;

use serde_json::{Map, Value, json};
use toml::de::DeValue;

use protocol::id::{AddonName, AgentId, AgentVersion, ReleaseVersion};
use protocol::pbx::sync::TimeOfDay;

use self::duration::DURATION_PATTERN;
pub use self::duration::read_duration;
pub(crate) use self::duration::{DURATION_MAX, Positive, Span, duration_text};
pub(crate) use self::keyword::{
    ByKeyword, Keyword, documented_keywords_schema, impl_keyword, keywords_schema, labels,
    read_keyword,
};
use super::{FromToml, Node, Reader, describe_value, table_fields};
use crate::format::validation::{Suggestion, sanitize};
use crate::setup::portal::ClearText;

/// An integer within an inclusive range.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Count<const MIN: i64, const MAX: i64>(pub(crate) i64);

/// A time in either direction, within a range of milliseconds. It is written as a number of them,
/// or as a duration such as `"-5m"`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Offset<const MIN: i64, const MAX: i64>(i64);

/// A factor from 0.001 to 1000.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Ratio(pub(crate) f64);

/// Events per second, above zero.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Rate(pub(crate) f64);

/// A percentile above 1 and at most 100. A smaller value was probably intended as a share.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Percentile(pub(crate) f64);

/// A name that becomes part of a file's or an agent's name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Name(pub(crate) String);

/// Any TOML table, as a JSON object.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct JsonTable(pub(crate) Map<String, Value>);

/// A table with arbitrary keys.
#[derive(Debug, Clone)]
pub(crate) struct ByName<V>(pub(crate) BTreeMap<String, V>);

impl<const MIN: i64, const MAX: i64> FromToml for Count<MIN, MAX> {
    fn read(node: &Node<'_>, reader: &mut Reader) -> Option<Self> {
        let expected = match (MIN, MAX) {
            (i64::MIN, i64::MAX) => "a whole number".to_owned(),
            (_, i64::MAX) => format!("a whole number from {MIN}"),
            _ => format!("a whole number from {MIN} to {MAX}"),
        };
        let DeValue::Integer(integer) = node.value else {
            reader.report_type_error(node, &expected);
            return None;
        };
        match i64::from_str_radix(integer.as_str(), integer.radix()) {
            Ok(number) if (MIN..=MAX).contains(&number) => Some(Count(number)),
            // For a number that is too large, state the maximum even if it is only TOML's own
            // limit.
            _ if MAX == i64::MAX && !integer.as_str().starts_with('-') => {
                reader.report_type_error(node, &format!("{expected} to {MAX}"));
                None
            }
            _ => {
                reader.report_type_error(node, &expected);
                None
            }
        }
    }

    fn schema() -> Value {
        let mut schema = json!({ "type": "integer" });
        if MIN != i64::MIN {
            schema["minimum"] = MIN.into();
        }
        if MAX != i64::MAX {
            schema["maximum"] = MAX.into();
        }
        schema
    }
}

impl<const MIN: i64, const MAX: i64> Count<MIN, MAX> {
    /// The value as an unsigned number. Negative values become zero.
    pub(crate) fn get(self) -> u64 {
        u64::try_from(self.0).unwrap_or(0)
    }
}

impl<const MIN: i64, const MAX: i64> FromToml for Offset<MIN, MAX> {
    fn read(node: &Node<'_>, reader: &mut Reader) -> Option<Self> {
        let DeValue::String(text) = node.value else {
            return Count::<MIN, MAX>::read(node, reader).map(|count| Self(count.0));
        };
        let sign = if text.starts_with('-') { -1 } else { 1 };
        let message = match read_duration(text.strip_prefix(['-', '+']).unwrap_or(text)) {
            Err(reason) => format!("is not a duration: {reason}"),
            Ok(size) if !size.as_micros().is_multiple_of(1_000) => {
                "is not a whole number of milliseconds".to_owned()
            }
            Ok(size) => match i64::try_from(size.as_millis()).map(|ms| sign * ms) {
                Ok(ms) if (MIN..=MAX).contains(&ms) => return Some(Self(ms)),
                _ => format!(
                    "is more than {}",
                    duration_text(Duration::from_millis(MAX.unsigned_abs()))
                ),
            },
        };
        reader.report(node, format!("`{}` {message}", sanitize(text)), None);
        None
    }

    fn schema() -> Value {
        let mut schema = Count::<MIN, MAX>::schema();
        schema["type"] = json!(["integer", "string"]);
        schema["pattern"] = DURATION_PATTERN.replacen('^', "^[+-]?", 1).into();
        schema
    }
}

impl<const MIN: i64, const MAX: i64> From<Offset<MIN, MAX>> for i64 {
    fn from(offset: Offset<MIN, MAX>) -> Self {
        offset.0
    }
}

impl FromToml for crate::setup::share::Share {
    fn read(node: &Node<'_>, reader: &mut Reader) -> Option<Self> {
        // A percentage within the range has already been expanded to a number.
        if let DeValue::String(text) = node.value
            && let Some(Ok(percent)) = text
                .strip_suffix('%')
                .map(|it| it.trim_end().parse::<f64>())
            && percent.is_finite()
            && !(0.0..=100.0).contains(&percent)
        {
            let message = format!("{percent}% is out of range: a share is from 0% to 100%");
            reader.report(node, message, None);
            return None;
        }

        let share = number(node).and_then(crate::setup::share::Share::new);
        if share.is_none() {
            let message = format!(
                "expected a share from 0 to 1, found {}",
                describe_value(node.value)
            );
            let remedy = match (node.value, number(node)) {
                (DeValue::String(_), _) => Some("it like 0.95 or \"95%\"".to_owned()),
                (_, Some(percent)) if (2.0..=100.0).contains(&percent) => {
                    Some(format!("\"{percent}%\" for a percentage"))
                }
                _ => None,
            };
            reader.report(node, message, remedy.map(Suggestion::Write));
        }
        share
    }

    fn schema() -> Value {
        json!({ "type": "number", "minimum": 0, "maximum": 1 })
    }
}

impl FromToml for Ratio {
    fn read(node: &Node<'_>, reader: &mut Reader) -> Option<Self> {
        match number(node) {
            Some(ratio) if (0.001..=1_000.0).contains(&ratio) => Some(Ratio(ratio)),
            _ => {
                reader.report_type_error(node, "a number from 0.001 to 1000");
                None
            }
        }
    }

    fn schema() -> Value {
        json!({ "type": "number", "minimum": 0.001, "maximum": 1000 })
    }
}

impl FromToml for Rate {
    fn read(node: &Node<'_>, reader: &mut Reader) -> Option<Self> {
        match number(node) {
            Some(rate) if rate > 0.0 => Some(Rate(rate)),
            None if node.value.is_str() => {
                let suggestion = Suggestion::Write("it like 100, for 100 per second".to_owned());
                reader.report(node, "expected a number, found a string", Some(suggestion));
                None
            }
            _ => {
                reader.report_type_error(node, "a number of events per second above 0");
                None
            }
        }
    }

    fn schema() -> Value {
        json!({ "type": "number", "exclusiveMinimum": 0 })
    }
}

impl FromToml for Percentile {
    fn read(node: &Node<'_>, reader: &mut Reader) -> Option<Self> {
        match number(node) {
            Some(percentile) if percentile > 1.0 && percentile <= 100.0 => {
                Some(Percentile(percentile))
            }
            Some(share) if share > 0.0 && share <= 1.0 => {
                let message = format!("{share} looks like a share; expected a percentile");
                let suggestion = Suggestion::Write(format!("{}", (share * 1e5).round() / 1e3));
                reader.report(node, message, Some(suggestion));
                None
            }
            None if node.value.is_str() => {
                let suggestion = Suggestion::Write("it like percentile = 99".to_owned());
                reader.report(node, "expected a number, found a string", Some(suggestion));
                None
            }
            _ => {
                reader.report_type_error(node, "a percentile above 1 and at most 100");
                None
            }
        }
    }

    fn schema() -> Value {
        json!({ "type": "number", "exclusiveMinimum": 1, "maximum": 100 })
    }
}

impl FromToml for bool {
    fn read(node: &Node<'_>, reader: &mut Reader) -> Option<Self> {
        match node.value {
            DeValue::Boolean(boolean) => Some(*boolean),
            _ => {
                reader.report_type_error(node, "true or false");
                None
            }
        }
    }

    fn schema() -> Value {
        json!({ "type": "boolean" })
    }
}

impl FromToml for String {
    fn read(node: &Node<'_>, reader: &mut Reader) -> Option<Self> {
        match node.value {
            DeValue::String(text) => Some(text.clone().into_owned()),
            _ => {
                reader.report_type_error(node, "a string");
                None
            }
        }
    }

    fn schema() -> Value {
        json!({ "type": "string" })
    }
}

impl FromToml for ClearText {
    fn read(node: &Node<'_>, reader: &mut Reader) -> Option<Self> {
        reader.secrets.push(node.span.clone());
        String::read(node, reader).map(ClearText::new)
    }

    fn schema() -> Value {
        String::schema()
    }
}

/// A header value that is syntactically valid (RFC 9110, 5.5), but not necessarily meaningful.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct HeaderLine(pub(crate) String);

impl From<HeaderLine> for String {
    fn from(line: HeaderLine) -> Self {
        line.0
    }
}

impl FromToml for HeaderLine {
    fn read(node: &Node<'_>, reader: &mut Reader) -> Option<Self> {
        let text = String::read(node, reader)?;
        if !text.chars().all(|char| matches!(char, '\t' | ' '..='~')) {
            let message = format!(
                "`{}` is not a valid header value; use printable ASCII, spaces and tabs",
                sanitize(&text)
            );
            reader.report(node, message, None);
            return None;
        }
        Some(Self(text))
    }

    fn schema() -> Value {
        json!({ "type": "string", "pattern": "^[\\t -~]*$" })
    }
}

const NAME_BYTES_MAX: usize = 40;

/// Text that is not a valid [`Name`].
#[derive(Debug, thiserror::Error)]
#[error(
    "`{}` is not a valid name: use 1 to {NAME_BYTES_MAX} of a-z 0-9 -, not beginning with -",
    sanitize(.text)
)]
pub(crate) struct InvalidName {
    text: String,
}

impl Name {
    /// Validates a name.
    pub(crate) fn new(text: String) -> Result<Self, InvalidName> {
        let is_name_byte = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-';
        let is_valid = (1..=NAME_BYTES_MAX).contains(&text.len())
            && text.bytes().all(is_name_byte)
            && !text.starts_with('-');
        if is_valid {
            Ok(Self(text))
        } else {
            Err(InvalidName { text })
        }
    }
}

impl FromToml for Name {
    fn read(node: &Node<'_>, reader: &mut Reader) -> Option<Self> {
        let text = String::read(node, reader)?;
        match Name::new(text) {
            Ok(name) => Some(name),
            Err(error) => {
                reader.report(node, error.to_string(), None);
                None
            }
        }
    }

    fn schema() -> Value {
        json!({ "type": "string", "pattern": "^[a-z0-9][a-z0-9-]{0,39}$" })
    }
}

impl FromToml for JsonTable {
    fn read(node: &Node<'_>, reader: &mut Reader) -> Option<Self> {
        match node.value {
            DeValue::Table(_) => match as_json(node, reader)? {
                Value::Object(object) => Some(JsonTable(object)),
                _ => None,
            },
            _ => {
                reader.report_type_error(node, "a table");
                None
            }
        }
    }

    fn schema() -> Value {
        json!({ "type": "object" })
    }
}

impl From<JsonTable> for Map<String, Value> {
    fn from(table: JsonTable) -> Self {
        table.0
    }
}

impl<V> From<ByName<V>> for BTreeMap<String, V> {
    fn from(named: ByName<V>) -> Self {
        named.0
    }
}

impl<V: FromToml> FromToml for ByName<V> {
    fn read(node: &Node<'_>, reader: &mut Reader) -> Option<Self> {
        let DeValue::Table(table) = node.value else {
            reader.report_type_error(node, "a table");
            return None;
        };
        let mut entries = Vec::new();
        for (key, (_, value)) in table_fields(table) {
            let value = V::read(&node.field(key, value), reader);
            entries.push(value.map(|value| (key.to_owned(), value)));
        }
        entries.into_iter().collect::<Option<_>>().map(ByName)
    }

    fn schema() -> Value {
        json!({ "type": "object", "additionalProperties": V::schema() })
    }
}

/// Implements [`FromToml`] for types that validate a string in `FromStr`.
macro_rules! checked_text {
    ($($Type:ty),+) => {
        $(impl FromToml for $Type {
            fn read(node: &Node<'_>, reader: &mut Reader) -> Option<Self> {
                let text = String::read(node, reader)?;
                match <$Type>::from_str(&text) {
                    Ok(value) => Some(value),
                    Err(error) => {
                        reader.report(node, error.to_string(), None);
                        None
                    }
                }
            }

            fn schema() -> Value {
                String::schema()
            }
        })+
    };
}

checked_text!(ReleaseVersion, AgentVersion, AddonName, TimeOfDay, AgentId);

impl From<Name> for String {
    fn from(name: Name) -> Self {
        name.0
    }
}

impl<const MIN: i64, const MAX: i64> From<Count<MIN, MAX>> for u64 {
    fn from(count: Count<MIN, MAX>) -> Self {
        count.get()
    }
}

impl<const MIN: i64, const MAX: i64> From<Count<MIN, MAX>> for i64 {
    fn from(count: Count<MIN, MAX>) -> Self {
        count.0
    }
}

pub(crate) fn number(node: &Node<'_>) -> Option<f64> {
    let number: f64 = match node.value {
        DeValue::Integer(integer) => {
            i64::from_str_radix(integer.as_str(), integer.radix()).ok()? as f64
        }
        DeValue::Float(float) => float.as_str().parse().ok()?,
        _ => return None,
    };
    number.is_finite().then_some(number)
}

/// Converts a TOML value to JSON. Dates and non-finite numbers are errors.
pub(crate) fn as_json(node: &Node<'_>, reader: &mut Reader) -> Option<Value> {
    // No validated key has a longer path, and storing every path would multiply the file's size by
    // its depth.
    const PATH_BYTES_MAX: usize = 256;
    if node.path.len() <= PATH_BYTES_MAX {
        reader.spans.insert(node.path.clone(), node.span.clone());
    }
    match node.value {
        DeValue::String(text) => Some(text.as_ref().into()),
        DeValue::Boolean(boolean) => Some((*boolean).into()),
        DeValue::Integer(integer) => {
            let number = i64::from_str_radix(integer.as_str(), integer.radix());
            if number.is_err() {
                reader.report_type_error(node, "a 64-bit number");
            }
            number.ok().map(Into::into)
        }
        DeValue::Float(_) => {
            let number = number(node).and_then(serde_json::Number::from_f64);
            if number.is_none() {
                reader.report_type_error(node, "a finite number");
            }
            number.map(Value::Number)
        }
        DeValue::Datetime(_) => {
            reader.report_type_error(node, "a JSON value (write the date as a string)");
            None
        }
        DeValue::Array(array) => array
            .iter()
            .enumerate()
            .map(|(index, value)| as_json(&node.element(index, value), reader))
            .collect(),
        DeValue::Table(table) => table_fields(table)
            .into_iter()
            .map(|(key, (_, value))| {
                Some((key.to_owned(), as_json(&node.field(key, value), reader)?))
            })
            .collect::<Option<Map<String, Value>>>()
            .map(Value::Object),
    }
}
