//! Durations in the scenario format, such as `90s` or `1h30m`.

use std::time::Duration;

use serde_json::{Value, json};
use toml::de::DeValue;

use super::number;
use crate::format::form::{FromToml, Node, Reader};
use crate::format::validation::{Suggestion, sanitize};

/// The longest duration in a scenario: 31 days.
pub(crate) const DURATION_MAX: Duration = Duration::from_secs(31 * 86_400);

/// Duration units with their length in microseconds, longest first.
const UNITS: &[(&str, u64)] = &[
    ("d", 86_400_000_000),
    ("h", 3_600_000_000),
    ("m", 60_000_000),
    ("s", 1_000_000),
    ("ms", 1_000),
    ("us", 1),
];

pub(super) const DURATION_PATTERN: &str = r"^([0-9]+(\.[0-9]+)?(d|h|m|s|ms|us))+$";

/// A duration that may be zero.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Span(pub(crate) Duration);

/// A duration that is not zero.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Positive(pub(crate) Duration);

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
