//! The two time formats on the wire: Unix seconds in signatures, and RFC 3339 UTC everywhere else
//! (WIRE-6).
//!
//! This module does not read the clock.

use std::fmt;
use std::str::FromStr;

use jiff::SignedDuration;
use jiff::civil::{Date, DateTime, date};

use crate::hash::ascii;
use crate::string_enum::{schema, serde_as_string};

/// Civil time is used because `jiff::Timestamp` ends a day before [`Timestamp::MAX`].
const EPOCH: Date = date(1970, 1, 1);

/// Where the fraction or the time zone of an RFC 3339 timestamp starts.
const FRACTION_OFFSET: usize = "0000-00-00T00:00:00".len();

/// The timestamp of a signature: whole seconds since 1970 (SIGN-3).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct UnixSeconds(pub u64);

impl UnixSeconds {
    /// Parses 1 to 10 decimal digits without a sign or leading zeros (KEY-2). `0` itself is valid.
    pub fn parse(text: &str) -> Option<Self> {
        let is_digits = (1..=10).contains(&text.len()) && text.bytes().all(|b| b.is_ascii_digit());
        let is_canonical = text == "0" || !text.starts_with('0');
        if is_digits && is_canonical {
            text.parse().ok().map(Self)
        } else {
            None
        }
    }
}

impl fmt::Display for UnixSeconds {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(formatter)
    }
}

/// A UTC timestamp with millisecond precision, in the years 0000 to 9999 (WIRE-6).
///
/// It is written as RFC 3339 with `Z`, and with a fraction only if that is non-zero. Parsing
/// accepts `Z` or `+00:00` and truncates to milliseconds.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Timestamp(i64);

/// A string that is not an RFC 3339 timestamp in UTC.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a timestamp: it must be RFC 3339 in UTC, such as 2026-11-30T01:02:03Z")]
pub struct InvalidTimestamp(pub String);

impl Timestamp {
    /// 0000-01-01T00:00:00Z.
    pub const MIN: Self = Self(Self::FIRST_MS);
    /// 9999-12-31T23:59:59.999Z.
    pub const MAX: Self = Self(Self::LAST_MS);
    const FIRST_MS: i64 = -62_167_219_200_000;
    const LAST_MS: i64 = 253_402_300_799_999;

    /// Converts milliseconds since 1970, clamping to the years 0000 to 9999.
    pub const fn from_unix_ms(unix_ms: i64) -> Self {
        match unix_ms {
            ..=Self::FIRST_MS => Self::MIN,
            Self::LAST_MS.. => Self::MAX,
            unix_ms => Self(unix_ms),
        }
    }

    /// Milliseconds since 1970.
    pub const fn unix_ms(self) -> i64 {
        self.0
    }

    /// Whole seconds since 1970, rounded down.
    pub const fn unix_seconds(self) -> i64 {
        self.0.div_euclid(1000)
    }

    /// The date and time in UTC.
    pub fn civil(self) -> DateTime {
        DateTime::from(EPOCH).saturating_add(SignedDuration::from_millis(self.0))
    }
}

impl FromStr for Timestamp {
    type Err = InvalidTimestamp;

    fn from_str(text: &str) -> Result<Self, InvalidTimestamp> {
        read_rfc3339(text.as_bytes())
            .map(Self)
            .ok_or_else(|| InvalidTimestamp(crate::id::truncate_for_error(text).to_owned()))
    }
}

impl fmt::Display for Timestamp {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Write the digits directly. Every report and response contains timestamps, and `write!` is
        // measurably slower.
        let time = self.civil();
        let mut text = *b"0000-00-00T00:00:00.000Z";
        // Writes a number over the zeros that end just before the offset `end`.
        let mut put = |end: usize, mut number: i64| {
            for digit in text[..end]
                .iter_mut()
                .rev()
                .take_while(|byte| byte.is_ascii_digit())
            {
                *digit += (number % 10) as u8;
                number /= 10;
            }
        };
        put(4, time.year().into());
        put(7, time.month().into());
        put(10, time.day().into());
        put(13, time.hour().into());
        put(16, time.minute().into());
        put(19, time.second().into());
        let ms = self.0.rem_euclid(1000);
        put(23, ms);
        if ms != 0 {
            return formatter.pad(ascii(&text));
        }
        text[FRACTION_OFFSET] = b'Z';
        formatter.pad(ascii(&text[..=FRACTION_OFFSET]))
    }
}

impl fmt::Debug for Timestamp {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, formatter)
    }
}

serde_as_string!(Timestamp, "a time as RFC 3339 UTC");
schema!(
    Timestamp,
    schemars::json_schema!({
        "description": "A time, RFC 3339 in UTC.", "type": "string", "format": "date-time", "pattern": "Z$",
    })
);

/// Parses `YYYY-MM-DDTHH:MM:SS[.fraction](Z|+00:00)` into Unix milliseconds. A leap second
/// (`23:59:60`) maps to the next second. jiff's parser accepts more forms than WIRE-6 allows.
fn read_rfc3339(text: &[u8]) -> Option<i64> {
    let number = |index: usize, length: usize| {
        let digits = text.get(index..index + length)?;
        digits.iter().try_fold(0_i64, |sum, b| {
            b.is_ascii_digit().then(|| sum * 10 + i64::from(b - b'0'))
        })
    };
    let has_byte = |index: usize, byte: u8| text.get(index) == Some(&byte);
    let has_separators = has_byte(4, b'-')
        && has_byte(7, b'-')
        && has_byte(10, b'T')
        && has_byte(13, b':')
        && has_byte(16, b':');
    if !has_separators {
        return None;
    }
    let date = Date::new(
        number(0, 4)? as i16,
        number(5, 2)? as i8,
        number(8, 2)? as i8,
    )
    .ok()?;
    let hour = number(11, 2)?;
    let minute = number(14, 2)?;
    let second = number(17, 2)?;
    let (ms, rest) = read_fraction(text.get(FRACTION_OFFSET..)?)?;
    let leap_second = second == 60 && hour == 23 && minute == 59;
    let in_range = hour < 24
        && minute < 60
        && (second < 60 || leap_second)
        && matches!(rest, b"Z" | b"+00:00");
    let seconds = date.duration_since(EPOCH).as_secs() + hour * 3600 + minute * 60 + second;
    in_range.then(|| (seconds * 1000 + ms).min(Timestamp::MAX.0))
}

/// Parses an optional `.digits` into milliseconds, and returns the remaining input.
fn read_fraction(text: &[u8]) -> Option<(i64, &[u8])> {
    let Some(text) = text.strip_prefix(b".") else {
        return Some((0, text));
    };
    let length = text.iter().take_while(|b| b.is_ascii_digit()).count();
    let digit = |index: usize| {
        if index < length {
            i64::from(text[index] - b'0')
        } else {
            0
        }
    };
    (length > 0).then(|| (digit(0) * 100 + digit(1) * 10 + digit(2), &text[length..]))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn signature_timestamp_accepts_only_digits_key_2() {
        for (text, seconds) in [
            ("0", Some(0)),
            ("9", Some(9)),
            ("1796000523", Some(1_796_000_523)),
            ("9999999999", Some(9_999_999_999)),
            ("", None),
            ("00", None),
            ("01796000523", None),
            ("+1", None),
            ("-1", None),
            ("1.0", None),
            (" 1", None),
            ("10000000000", None),
            ("١", None),
        ] {
            assert_eq!(
                UnixSeconds::parse(text),
                seconds.map(UnixSeconds),
                "{text:?}"
            );
        }
    }

    #[test]
    fn timestamp_accepts_only_rfc_3339_utc_wire_6() {
        for (text, expected) in [
            ("2026-11-30T01:02:03Z", Some("2026-11-30T01:02:03Z")),
            ("2026-11-30T01:02:03+00:00", Some("2026-11-30T01:02:03Z")),
            ("2026-11-30T01:02:03.5Z", Some("2026-11-30T01:02:03.500Z")),
            ("2026-11-30T01:02:03.0009Z", Some("2026-11-30T01:02:03Z")),
            ("0000-01-01T00:00:00Z", Some("0000-01-01T00:00:00Z")),
            ("9999-12-31T23:59:59.999Z", Some("9999-12-31T23:59:59.999Z")),
            ("2016-12-31T23:59:60Z", Some("2017-01-01T00:00:00Z")),
            ("2000-02-29T00:00:00Z", Some("2000-02-29T00:00:00Z")),
            ("1900-02-29T00:00:00Z", None),
            ("2026-04-31T00:00:00Z", None),
            ("2026-11-30T12:59:60Z", None),
            ("2026-11-30T01:02:03-00:00", None),
            ("2026-11-30T02:02:03+01:00", None),
            ("2026-11-30t01:02:03z", None),
            ("2026-11-30 01:02:03Z", None),
            ("2026-11-30T01:02Z", None),
            ("2026-11-30T01:02:03.Z", None),
            ("2026-11-30T01:02:03ZZ", None),
            ("+2026-11-30T01:02:03Z", None),
            ("2026-11-30T01:02:03é", None),
        ] {
            let actual = text.parse::<Timestamp>().ok().map(|time| time.to_string());
            assert_eq!(actual.as_deref(), expected, "{text:?}");
        }
    }

    proptest! {
        #[test]
        fn timestamp_round_trips(ms in Timestamp::MIN.0..=Timestamp::MAX.0) {
            let time = Timestamp::from_unix_ms(ms);
            prop_assert_eq!(time.to_string().parse(), Ok(time));
        }

        #[test]
        fn timestamp_matches_jiff(ms in -62_000_000_000_000_i64..=253_000_000_000_000) {
            let reference = jiff::Timestamp::from_millisecond(ms).unwrap();
            prop_assert_eq!(reference.to_string().parse(), Ok(Timestamp(ms)));
            prop_assert_eq!(Timestamp(ms).to_string().parse::<jiff::Timestamp>().unwrap(), reference);
        }
    }
}
