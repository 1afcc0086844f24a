//! The portal's clock: the system clock plus the offset and drift set by `PUT /clock`.

use protocol::time::{Timestamp, UnixSeconds};
use serde::{Deserialize, Serialize};

use crate::request::PortalNow;

/// The difference between the portal's clock and the system clock.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClockSetting {
    /// The clock offset in milliseconds.
    pub offset_ms: i64,
    /// The clock drift in parts per million.
    pub drift_ppm: i64,
    /// The monotonic time at which the clock was set. Drift accumulates from then.
    pub set_at_monotonic_ms: u64,
    /// The same instant by the system clock, which keeps running while the portal is down. `None`
    /// if the clock was never set.
    #[serde(default)]
    pub set_at: Option<Timestamp>,
}

/// A reading of the portal's clocks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PortalInstant {
    /// The wall time, including offset and drift.
    pub(crate) time: Timestamp,
    /// The monotonic time, which the clock setting does not affect.
    pub(crate) monotonic_ms: u64,
}

impl ClockSetting {
    /// Estimates the monotonic time at the system time `wall`, from the time elapsed since the
    /// clock was set.
    pub(crate) fn monotonic_ms(&self, wall: Timestamp) -> u64 {
        let set_at = self.set_at.unwrap_or(wall);
        let elapsed_ms = wall.unix_ms().saturating_sub(set_at.unix_ms());
        self.set_at_monotonic_ms
            .saturating_add(u64::try_from(elapsed_ms).unwrap_or(0))
    }

    /// Applies the offset and drift to `now`.
    pub(crate) fn instant(&self, now: PortalNow) -> PortalInstant {
        let elapsed_ms = i128::from(now.monotonic_ms) - i128::from(self.set_at_monotonic_ms);
        let drifted_ms = elapsed_ms * i128::from(self.drift_ppm) / 1_000_000;
        let time_ms = i128::from(now.wall.unix_ms()) + i128::from(self.offset_ms) + drifted_ms;
        let time_ms =
            i64::try_from(time_ms).unwrap_or(if time_ms < 0 { i64::MIN } else { i64::MAX });
        PortalInstant {
            time: Timestamp::from_unix_ms(time_ms),
            monotonic_ms: now.monotonic_ms,
        }
    }
}

impl PortalInstant {
    /// Whole seconds by which a signature's timestamp is ahead of the portal's time; negative when
    /// it is behind (SIGN-4).
    pub(crate) fn seconds_ahead(&self, at: UnixSeconds) -> i64 {
        let at = i64::try_from(at.0).unwrap_or(i64::MAX);
        at.saturating_sub(self.time.unix_seconds())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clock_setting_advances_while_portal_is_down() {
        let at = Timestamp::from_unix_ms;
        for (set_at, wall, monotonic_ms) in [
            (Some(at(1_000_000)), at(1_060_000), 65_000),
            (Some(at(1_000_000)), at(900_000), 5_000),
            (None, at(1_060_000), 5_000),
        ] {
            let setting = ClockSetting {
                set_at_monotonic_ms: 5_000,
                set_at,
                ..ClockSetting::default()
            };
            assert_eq!(setting.monotonic_ms(wall), monotonic_ms, "{set_at:?}");
        }
    }

    #[test]
    fn offset_and_drift_add_up() {
        // (offset ms, drift ppm, set at), (wall ms, monotonic ms), expected portal time in ms
        for (setting, now, time_ms) in [
            ((0, 0, 0), (1_000_000, 5), 1_000_000),
            ((-1500, 0, 0), (1_000_000, 5), 998_500),
            ((250, 1_000, 10_000), (1_000_000, 20_000), 1_000_260),
            ((0, -500_000, 10_000), (1_000_000, 20_000), 995_000),
            ((0, 1_000, 20_000), (1_000_000, 10_000), 999_990),
            (
                (i64::MAX, i64::MAX, 0),
                (1_000_000, u64::MAX),
                Timestamp::MAX.unix_ms(),
            ),
            (
                (i64::MIN, i64::MIN, 0),
                (1_000_000, u64::MAX),
                Timestamp::MIN.unix_ms(),
            ),
        ] {
            let (offset_ms, drift_ppm, set_at_monotonic_ms) = setting;
            let wall = Timestamp::from_unix_ms(now.0);
            let monotonic_ms = now.1;
            let instant = ClockSetting {
                offset_ms,
                drift_ppm,
                set_at_monotonic_ms,
                set_at: None,
            }
            .instant(PortalNow { wall, monotonic_ms });
            assert_eq!(instant.time.unix_ms(), time_ms, "{setting:?} {now:?}");
            assert_eq!(instant.monotonic_ms, monotonic_ms);
        }
    }
}
