//! Leaf values of the scenario format: durations, bounded numbers, keywords and names.

use std::collections::BTreeMap;
use std::str::FromStr;
use std::time::Duration;

use serde_json::{Map, Value, json};
use toml::de::DeValue;

use protocol::endpoint::Endpoint;
use protocol::id::{AddonName, AgentId, AgentVersion, ReleaseVersion};
use protocol::internal::StringEnum;
use protocol::pbx::operation::{OperationKind, Step};
use protocol::pbx::sync::{IngressMode, TimeOfDay, Weekday};
use protocol::problem::ProblemCode;
use record::fleet::OperationEnd;
use record::internal::HttpClient;
use record::label::Label;
use record::outcome::Outcome;
use record::result::Protocol;
use record::series::Gauge;

use super::{FromToml, Node, Reader, describe_value, table_fields};
use crate::portal::ClearText;
use crate::timeline::ServerSelector;
use crate::validation::{Suggestion, sanitize};

/// The longest duration in a scenario: 31 days.
pub(crate) const DURATION_MAX: Duration = Duration::from_secs(31 * 86_400);

/// A duration that may be zero.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Span(pub(crate) Duration);

/// A duration that is not zero.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Positive(pub(crate) Duration);

/// An integer within an inclusive range.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Count<const MIN: i64, const MAX: i64>(pub(crate) i64);

/// A time in either direction, within a range of milliseconds. It is written as a number of them, or as a duration such as `"-5m"`.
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

/// An enum that is written as one of a fixed set of strings.
pub(crate) trait Keyword: Sized + Clone {
    /// The name of the set in error messages.
    const DESCRIPTION: &'static str;

    /// All keywords with their values.
    fn keywords() -> Vec<(&'static str, Self)>;
}

/// A table whose keys are keywords.
#[derive(Debug, Clone)]
pub(crate) struct ByKeyword<K, V>(pub(crate) BTreeMap<K, V>);

/// A table with arbitrary keys.
#[derive(Debug, Clone)]
pub(crate) struct ByName<V>(pub(crate) BTreeMap<String, V>);

impl FromToml for Span {
    fn read(node: &Node<'_>, reader: &mut Reader) -> Option<Self> {
        duration(node, reader).map(Span)
    }

    fn schema() -> Value {
        json!({ "type": "string", "pattern": DURATION_PATTERN })
    }
}

impl FromToml for Positive {
    fn read(node: &Node<'_>, reader: &mut Reader) -> Option<Self> {
        // For a bare zero, report the value instead of the missing unit.
        let duration = match number(node) {
            Some(0.0) => Duration::ZERO,
            _ => duration(node, reader)?,
        };
        if duration.is_zero() {
            reader.report(node, "must be longer than zero", None);
            return None;
        }
        Some(Positive(duration))
    }

    fn schema() -> Value {
        Span::schema()
    }
}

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

impl FromToml for crate::share::Share {
    fn read(node: &Node<'_>, reader: &mut Reader) -> Option<Self> {
        let share = number(node).and_then(crate::share::Share::new);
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

impl<K: Keyword + Ord, V: FromToml> FromToml for ByKeyword<K, V> {
    fn read(node: &Node<'_>, reader: &mut Reader) -> Option<Self> {
        let keywords = K::keywords();
        let DeValue::Table(table) = node.value else {
            reader.report_type_error(node, &format!("a table keyed by {}", K::DESCRIPTION));
            return None;
        };
        let mut map = Some(BTreeMap::new());
        for (key, (span, value)) in table_fields(table) {
            let field = node.field(key, value);
            let Some((_, keyword)) = keywords.iter().find(|(keyword, _)| *keyword == key) else {
                let key_node = Node { span, ..field };
                let message = format!("unknown {}", K::DESCRIPTION);
                let suggestion = reader.suggest(key, keywords.iter().map(|(keyword, _)| *keyword));
                reader.report(&key_node, message, suggestion);
                map = None;
                continue;
            };
            match (V::read(&field, reader), &mut map) {
                (Some(value), Some(map)) => {
                    map.insert(keyword.clone(), value);
                }
                (None, _) => map = None,
                (Some(_), None) => {}
            }
        }
        map.map(ByKeyword)
    }

    fn schema() -> Value {
        let keywords: Vec<&str> = K::keywords().iter().map(|(keyword, _)| *keyword).collect();
        json!({
            "type": "object",
            "propertyNames": { "enum": keywords },
            "additionalProperties": V::schema(),
        })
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
        let mut map = Some(BTreeMap::new());
        for (key, (_, value)) in table_fields(table) {
            match (V::read(&node.field(key, value), reader), &mut map) {
                (Some(value), Some(map)) => {
                    map.insert(key.to_owned(), value);
                }
                (None, _) => map = None,
                (Some(_), None) => {}
            }
        }
        map.map(ByName)
    }

    fn schema() -> Value {
        json!({ "type": "object", "additionalProperties": V::schema() })
    }
}

/// Implements [`Keyword`] and [`FromToml`] for an enum. The documentation of one of this crate's string enums becomes its help.
macro_rules! impl_keyword {
    ($Type:ty) => {
        impl $Type {
            /// The keyword in a scenario file.
            pub const fn word(self) -> &'static str {
                self.as_str()
            }

            /// The help text.
            pub fn help(self) -> &'static str {
                <Self as protocol::internal::StringEnum>::DESCRIPTIONS[self as usize]
            }
        }

        impl_keyword!(
            $Type,
            <Self as protocol::internal::StringEnum>::WHAT,
            $crate::form::leaf::labels(),
            $crate::form::leaf::documented_keywords_schema::<Self>
        );
    };
    ($Type:ty, $description:expr, $keywords:expr) => {
        impl_keyword!(
            $Type,
            $description,
            $keywords,
            $crate::form::leaf::keywords_schema::<Self>
        );
    };
    ($Type:ty, $description:expr, $keywords:expr, $schema:expr) => {
        impl $crate::form::leaf::Keyword for $Type {
            const DESCRIPTION: &'static str = $description;

            fn keywords() -> Vec<(&'static str, Self)> {
                $keywords
            }
        }

        impl $crate::form::FromToml for $Type {
            fn read(
                node: &$crate::form::Node<'_>,
                reader: &mut $crate::form::Reader,
            ) -> Option<Self> {
                $crate::form::leaf::read_keyword(node, reader)
            }

            fn schema() -> serde_json::Value {
                $schema()
            }
        }
    };
}
pub(crate) use impl_keyword;

impl_keyword!(Endpoint, <Endpoint as Label>::WHAT, labels());
impl_keyword!(
    ProblemCode,
    "problem code",
    ProblemCode::ALL.iter().map(|c| (c.as_str(), *c)).collect()
);
impl_keyword!(OperationEnd, <OperationEnd as Label>::WHAT, labels());
impl_keyword!(HttpClient, <HttpClient as Label>::WHAT, labels());
impl_keyword!(Gauge, "state", labels());
impl_keyword!(Protocol, <Protocol as Label>::WHAT, labels());
impl_keyword!(ServerSelector, "server", ServerSelector::ALL.to_vec());
impl_keyword!(
    Step,
    "step",
    Step::ALL.iter().map(|s| (s.as_str(), *s)).collect()
);
impl_keyword!(
    Weekday,
    "weekday",
    Weekday::ALL.iter().map(|d| (d.as_str(), *d)).collect()
);
impl_keyword!(
    OperationKind,
    "operation kind",
    protocol::internal::Kind::ALL
        .iter()
        .map(|kind| (kind.as_str(), kind.as_str().into()))
        .collect()
);
impl_keyword!(
    IngressMode,
    "ingress mode",
    IngressMode::KNOWN
        .iter()
        .map(|m| (m.as_str(), m.clone()))
        .collect()
);

pub(crate) fn keywords_schema<K: Keyword>() -> Value {
    let keywords: Vec<_> = K::keywords()
        .into_iter()
        .map(|(keyword, _)| keyword)
        .collect();
    json!({ "enum": keywords })
}

pub(crate) fn documented_keywords_schema<K: StringEnum>() -> Value {
    let keywords = K::NAMES.iter().zip(K::DESCRIPTIONS);
    let keywords = keywords.map(|(keyword, help)| json!({"const": keyword, "description": help}));
    json!({"description": K::ABOUT, "oneOf": keywords.collect::<Vec<_>>()})
}

pub(crate) fn labels<L: Label>() -> Vec<(&'static str, L)> {
    L::all().iter().map(|l| (l.label(), *l)).collect()
}

pub(crate) fn read_keyword<W: Keyword>(node: &Node<'_>, reader: &mut Reader) -> Option<W> {
    let keywords = W::keywords();
    if let Some(status) = http_status(node)
        && let Some(suggestion) = names_of_status(status, |name| {
            keywords.iter().any(|(keyword, _)| *keyword == name)
        })
    {
        let message = format!(
            "{status} is an HTTP status, and not the name of the {}",
            W::DESCRIPTION
        );
        reader.report(node, message, Some(suggestion));
        return None;
    }
    let DeValue::String(text) = node.value else {
        reader.report_type_error(node, &format!("a string that names the {}", W::DESCRIPTION));
        return None;
    };
    let entry = keywords
        .iter()
        .find(|(keyword, _)| *keyword == text.as_ref());
    if entry.is_none() {
        let message = format!("unknown {} `{}`", W::DESCRIPTION, sanitize(text));
        let suggestion = reader.suggest(text, keywords.iter().map(|(keyword, _)| *keyword));
        reader.report(node, message, suggestion);
    }
    entry.map(|(_, value)| value.clone())
}

/// The value as an HTTP status, whether it is a number or text.
fn http_status(node: &Node<'_>) -> Option<u16> {
    let digits = match node.value {
        DeValue::Integer(number) => number.as_str(),
        DeValue::String(text) => text,
        _ => return None,
    };
    digits
        .parse()
        .ok()
        .filter(|status| (100..600).contains(status))
}

/// Suggests the known error codes and outcomes that have this status. `None` if the keywords are of neither kind.
fn names_of_status(status: u16, is_known: impl Fn(&str) -> bool) -> Option<Suggestion> {
    if !ProblemCode::ALL.iter().all(|code| is_known(code.as_str())) {
        return None;
    }
    let codes = ProblemCode::ALL
        .iter()
        .filter(|code| code.status() == status);
    let names = codes
        .map(|code| code.as_str())
        .chain([Outcome::of_status(status).label()]);
    let names: Vec<_> = names
        .filter(|name| is_known(name))
        .map(|name| format!("\"{name}\""))
        .collect();
    Some(Suggestion::Write(if names.is_empty() {
        format!("the fault {{ page = {status} }}, because no code has this status")
    } else {
        names.join(" or ")
    }))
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

impl From<Span> for Duration {
    fn from(span: Span) -> Self {
        span.0
    }
}

impl From<Positive> for Duration {
    fn from(positive: Positive) -> Self {
        positive.0
    }
}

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

/// Duration units with their length in microseconds, longest first.
const UNITS: &[(&str, u64)] = &[
    ("d", 86_400_000_000),
    ("h", 3_600_000_000),
    ("m", 60_000_000),
    ("s", 1_000_000),
    ("ms", 1_000),
    ("us", 1),
];

const DURATION_PATTERN: &str = r"^([0-9]+(\.[0-9]+)?(d|h|m|s|ms|us))+$";

fn duration(node: &Node<'_>, reader: &mut Reader) -> Option<Duration> {
    const EXPECTED: &str = "a duration with its unit (us, ms, s, m, h, d)";
    match node.value {
        DeValue::String(text) => match read_duration(text) {
            Ok(duration) if duration > DURATION_MAX => {
                let message = format!("`{}` is longer than 31 days", sanitize(text));
                reader.report(node, message, None);
                None
            }
            Ok(duration) => Some(duration),
            Err(reason) => {
                let message = format!("`{}` is not a duration: {reason}", sanitize(text));
                let bare_number = text.trim().parse::<f64>();
                let suggestion = bare_number.ok().filter(|n| *n >= 0.0 && n.is_finite());
                let suggestion =
                    suggestion.map(|_| Suggestion::Write(format!("\"{}s\"", text.trim())));
                reader.report(node, message, suggestion);
                None
            }
        },
        DeValue::Integer(number) => {
            let message = format!(
                "expected {EXPECTED}, found the number {}",
                sanitize(&number.to_string())
            );
            let suggestion = Suggestion::Write(format!("\"{}s\"", number.as_str()));
            let suggestion = (!number.as_str().starts_with('-')).then_some(suggestion);
            reader.report(node, message, suggestion);
            None
        }
        _ => {
            reader.report_type_error(node, EXPECTED);
            None
        }
    }
}

/// Parses a duration such as `90s`, `1.5h` or `1h30m`. Units must be in descending order.
pub fn read_duration(text: &str) -> Result<Duration, &'static str> {
    if text.is_empty() {
        return Err("it is empty");
    }
    if text.starts_with('-') {
        return Err("it is negative");
    }
    let mut rest = text;
    let mut us = 0_f64;
    let mut previous_unit = u64::MAX;
    while !rest.is_empty() {
        let digits = rest
            .find(|c: char| !(c.is_ascii_digit() || c == '.'))
            .ok_or("it has no unit (us, ms, s, m, h, d)")?;
        let (number, tail) = rest.split_at(digits);
        let is_number = number.starts_with(|c: char| c.is_ascii_digit())
            && number.ends_with(|c: char| c.is_ascii_digit());
        let number: f64 = match number.parse() {
            Ok(number) if is_number => number,
            _ => return Err("expected a number and a unit, such as 90s or 1h30m"),
        };
        let letters = tail
            .find(|c: char| !c.is_ascii_alphabetic())
            .unwrap_or(tail.len());
        let (unit, tail) = tail.split_at(letters);
        let (_, length) = UNITS
            .iter()
            .find(|(name, _)| *name == unit)
            .ok_or("the unit must be one of us, ms, s, m, h, d")?;
        if *length >= previous_unit {
            return Err("units must go from largest to smallest");
        }
        previous_unit = *length;
        us += number * *length as f64;
        rest = tail;
    }
    // Saturates far above the longest duration that a scenario may have.
    Ok(Duration::from_micros(us.round() as u64))
}

/// Formats a duration. This is the inverse of [`read_duration`].
pub(crate) fn duration_text(duration: Duration) -> String {
    let mut us = u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
    let mut text = String::new();
    for (unit, length) in UNITS {
        if us >= *length {
            text.push_str(&format!("{}{unit}", us / length));
            us %= length;
        }
    }
    if text.is_empty() {
        "0s".to_owned()
    } else {
        text
    }
}

fn number(node: &Node<'_>) -> Option<f64> {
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
    // No validated key has a longer path, and storing every path would multiply the file's size by its depth.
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_durations_with_descending_units() {
        let valid = [
            ("0s", 0),
            ("250ms", 250_000),
            ("7us", 7),
            ("1.5h", 5_400_000_000),
            ("1h30m", 5_400_000_000),
            ("1d2h3m4s5ms6us", 93_784_005_006),
            ("0.5s", 500_000),
        ];
        for (text, us) in valid {
            assert_eq!(read_duration(text), Ok(Duration::from_micros(us)), "{text}");
        }
        let invalid = [
            "", "30", "s", "-5s", "5 s", "1.s", ".5s", "1..5s", "5x", "30m1h", "1s1s", "1h30",
            "٣s", "1e3s", "inf",
        ];
        for text in invalid {
            assert!(read_duration(text).is_err(), "{text}");
        }
    }

    #[test]
    fn duration_text_round_trips() {
        for us in [0, 1, 1_500, 2_500_000, 5_400_000_000, 93_784_005_006] {
            let duration = Duration::from_micros(us);
            assert_eq!(
                read_duration(&duration_text(duration)),
                Ok(duration),
                "{us}"
            );
        }
        assert_eq!(duration_text(Duration::from_secs(90)), "1m30s");
    }
}
