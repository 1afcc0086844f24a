//! Separate types for monotonic and wall-clock time.
//!
//! Durations, deadlines and delays use [`Monotonic`]. Times that other machines see, in signatures
//! and reports, use [`Wall`]. This crate never reads a clock; the driver passes [`Now`] with every
//! input.

use std::ops::{Add, Sub};
use std::time::Duration;

use protocol::time::Timestamp;

/// Milliseconds since an arbitrary origin. The clock keeps running during suspend and is unaffected
/// by wall-clock changes (`CLOCK_BOOTTIME` on a node).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Monotonic(u64);

impl Monotonic {
    pub const fn from_ms(ms: u64) -> Self {
        Self(ms)
    }

    pub const fn as_ms(self) -> u64 {
        self.0
    }

    /// The time elapsed since `earlier`, or zero if `earlier` is later.
    pub const fn since(self, earlier: Self) -> Duration {
        Duration::from_millis(self.0.saturating_sub(earlier.0))
    }

    pub const fn plus_ms(self, ms: u64) -> Self {
        Self(self.0.saturating_add(ms))
    }
}

impl Add<Duration> for Monotonic {
    type Output = Self;

    /// Adds the duration, truncated to whole milliseconds.
    fn add(self, duration: Duration) -> Self {
        self.plus_ms(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX))
    }
}

impl Sub for Monotonic {
    type Output = Duration;

    /// Saturates at zero.
    fn sub(self, earlier: Self) -> Duration {
        self.since(earlier)
    }
}

/// Milliseconds since 1970 by the node's uncorrected clock, which may jump or be wrong by decades.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Wall(i64);

impl Wall {
    pub const fn from_unix_ms(unix_ms: i64) -> Self {
        Self(unix_ms)
    }

    pub const fn unix_ms(self) -> i64 {
        self.0
    }

    /// Applies the offset to the portal's clock (ANS-5).
    pub fn corrected(self, offset_ms: i64) -> Timestamp {
        Timestamp::from_unix_ms(self.0.saturating_add(offset_ms))
    }
}

/// A simultaneous reading of both clocks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Now {
    pub monotonic: Monotonic,
    pub wall: Wall,
}
