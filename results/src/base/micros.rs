//! The time unit of all recorded data: whole microseconds.
//!
//! A [`Micros`] is either a duration or a time since the start of the run, such as `started` or
//! `intended`. This module reads no clock. The caller supplies all times.

use std::fmt;
use std::ops::Add;
use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::base::text::format_rounded;

/// Microseconds, as a span or since the start of the run.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Default,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[serde(transparent)]
pub struct Micros(pub u64);

impl Micros {
    /// A zero duration, or the start of the run.
    pub const ZERO: Micros = Micros(0);

    pub const fn from_ms(ms: u64) -> Self {
        Micros(ms.saturating_mul(1_000))
    }

    pub const fn from_seconds(seconds: u64) -> Self {
        Micros(seconds.saturating_mul(1_000_000))
    }

    /// The time from `earlier` to `self`, or zero if `earlier` is later.
    pub const fn since(self, earlier: Micros) -> Micros {
        Micros(self.0.saturating_sub(earlier.0))
    }

    pub fn as_seconds(self) -> f64 {
        self.0 as f64 / 1e6
    }
}

/// The measurement window: requests scheduled at or after `from` and before `until`. It excludes
/// the warm-up and the final wait for responses.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
pub struct Window {
    /// The start, inclusive.
    pub from: Micros,
    /// The end, exclusive.
    pub until: Micros,
}

impl Window {
    pub(crate) const ALL_TIME: Window = Window::up_to(Micros(u64::MAX));

    /// From the start of the run.
    pub(crate) const fn up_to(until: Micros) -> Window {
        Window {
            from: Micros::ZERO,
            until,
        }
    }

    /// Whether a request scheduled at `intended` is inside the window.
    pub fn contains(&self, intended: Micros) -> bool {
        (self.from..self.until).contains(&intended)
    }

    /// The part of the window up to `now`.
    #[must_use]
    pub fn truncated_at(self, now: Micros) -> Window {
        Window {
            until: self.until.min(now),
            ..self
        }
    }

    /// The duration of the interval from `since` to `at`, with its end clamped to the end of the
    /// window. Returns `None` if the interval does not overlap the window.
    pub fn clamped_duration(&self, since: Micros, at: Micros) -> Option<Micros> {
        (since < self.until && self.from < at).then(|| at.min(self.until).since(since))
    }

    /// The window's length. It is zero if the run ended during the warm-up.
    pub fn length(&self) -> Micros {
        self.until.since(self.from)
    }

    /// Events per second. Returns `None` for an empty window, to avoid dividing by zero.
    pub fn rate(&self, count: u64) -> Option<f64> {
        (self.length() > Micros::ZERO).then(|| count as f64 / self.length().as_seconds())
    }
}

impl From<Duration> for Micros {
    /// Saturates after half a million years.
    fn from(duration: Duration) -> Self {
        Micros(u64::try_from(duration.as_micros()).unwrap_or(u64::MAX))
    }
}

impl From<Micros> for Duration {
    fn from(micros: Micros) -> Self {
        Duration::from_micros(micros.0)
    }
}

impl Add for Micros {
    type Output = Micros;

    fn add(self, other: Micros) -> Micros {
        Micros(self.0.saturating_add(other.0))
    }
}

impl fmt::Display for Micros {
    /// Formats with three significant digits and a unit: `850 µs`, `12.4 ms`, `1.25 s`,
    /// `3 min 20 s`, `2 h 5 min`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let us = self.0;
        let seconds = (us.saturating_add(500_000)) / 1_000_000;
        let text = match us {
            // Zero usually means the start of the run, for which `0 s` reads better than `0 µs`.
            0 => "0 s".to_owned(),
            1..1_000 => format!("{us} µs"),
            // Rounding to three digits must not print `1000 ms`.
            1_000..999_500 => three_digits(us as f64 / 1e3, "ms"),
            999_500..119_500_000 => three_digits(us as f64 / 1e6, "s"),
            119_500_000..7_170_000_000 => two_units(seconds, 60, "min", "s"),
            _ => two_units((seconds + 30) / 60, 60, "h", "min"),
        };
        f.pad(&text)
    }
}

impl Micros {
    /// Like [`Self::format_elapsed`], always with tenths of a second: `2 min 5.3 s`.
    pub fn format_precisely(self) -> String {
        let seconds = self.0 / 1_000_000;
        let tenths = self.0 / 100_000 % 10;
        match seconds {
            0..120 => format!("{seconds}.{tenths} s"),
            120..7_200 => format!("{} min {}.{tenths} s", seconds / 60, seconds % 60),
            _ => format!(
                "{} h {} min {}.{tenths} s",
                seconds / 3_600,
                seconds / 60 % 60,
                seconds % 60
            ),
        }
    }

    /// Like [`Self::format_elapsed`], rounded down as on a clock: `30 s`, `2 min 5 s`.
    pub fn format_whole_seconds(self) -> String {
        Self::from_seconds(self.0 / 1_000_000).format_elapsed()
    }

    /// Like `Display`, with days and years for a long time.
    pub fn format_span(self) -> String {
        let days = self.as_seconds() / 86_400.0;
        match days {
            730.0.. => three_digits(days / 365.25, "years"),
            2.0.. => three_digits(days, "days"),
            _ => self.to_string(),
        }
    }

    /// Formats a time within a run. Unlike `Display`, it includes seconds even with hours:
    /// `2 h 0 min 10 s`.
    pub fn format_elapsed(self) -> String {
        let seconds = self.0 / 1_000_000;
        match seconds % 60 {
            // From this point on, `Display` rounds to minutes.
            rest @ 1.. if seconds >= 7_170 => {
                format!("{} h {} min {rest} s", seconds / 3600, seconds / 60 % 60)
            }
            _ => self.to_string(),
        }
    }
}

/// A clock's offset, as `10 min 28 s ahead` or `3 days behind`.
pub fn describe_offset(ms: i64) -> String {
    let size = Micros(ms.unsigned_abs().saturating_mul(1_000));
    format!(
        "{} {}",
        size.format_span(),
        if ms < 0 { "behind" } else { "ahead" }
    )
}

fn three_digits(value: f64, unit: &str) -> String {
    format!("{} {unit}", format_rounded(value))
}

fn two_units(small: u64, per_large: u64, large_unit: &str, small_unit: &str) -> String {
    match (small / per_large, small % per_large) {
        (large, 0) => format!("{large} {large_unit}"),
        (large, rest) => format!("{large} {large_unit} {rest} {small_unit}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_durations_with_readable_units() {
        let rows = [
            (0, "0 s"),
            (1, "1 µs"),
            (999, "999 µs"),
            (1_000, "1 ms"),
            (1_234, "1.23 ms"),
            (12_340, "12.3 ms"),
            (250_000, "250 ms"),
            (999_499, "999 ms"),
            (999_500, "1 s"),
            (1_250_000, "1.25 s"),
            (30_000_000, "30 s"),
            (119_000_000, "119 s"),
            (119_499_999, "119 s"),
            (119_500_000, "2 min"),
            (200_000_000, "3 min 20 s"),
            (7_200_000_000, "2 h"),
            (7_500_000_000, "2 h 5 min"),
            (u64::MAX, "5124095576 h 2 min"),
        ];
        for (us, text) in rows {
            assert_eq!(Micros(us).to_string(), text, "{us}");
        }
    }

    #[test]
    fn elapsed_time_includes_seconds() {
        let rows = [
            (62, "62 s"),
            (3_650, "60 min 50 s"),
            (7_200, "2 h"),
            (7_190, "1 h 59 min 50 s"),
            (7_210, "2 h 0 min 10 s"),
        ];
        for (seconds, text) in rows {
            assert_eq!(Micros::from_seconds(seconds).format_elapsed(), text);
        }
    }

    // A rate is the count divided by the window's length, and is undefined for an empty
    // window.
    // See https://github.com/giltene/wrk2/issues/138
    #[test]
    fn empty_window_has_no_rate() {
        let window = |from, until| Window {
            from: Micros::from_seconds(from),
            until: Micros::from_seconds(until),
        };
        assert_eq!(window(25, 120).rate(950), Some(10.0));
        assert_eq!(window(25, 26).rate(0), Some(0.0));
        assert_eq!(window(25, 25).rate(7), None);
        assert_eq!(window(25, 3).rate(7), None);
        assert!(window(25, 26).contains(Micros::from_seconds(25)));
        assert!(!window(25, 26).contains(Micros::from_seconds(26)));
    }

    #[test]
    fn arithmetic_saturates() {
        assert_eq!(Micros(5).since(Micros(7)), Micros::ZERO);
        assert_eq!(Micros(7).since(Micros(5)), Micros(2));
        assert_eq!(Micros(u64::MAX) + Micros(1), Micros(u64::MAX));
        assert_eq!(Micros::from(Duration::MAX), Micros(u64::MAX));
    }

    #[test]
    fn offsets_have_a_direction_and_a_fitting_unit() {
        assert_eq!(describe_offset(628_153), "10 min 28 s ahead");
        assert_eq!(describe_offset(-259_200_000), "3 days behind");
        assert_eq!(describe_offset(-1_796_000_523_000), "56.9 years behind");
    }
}
