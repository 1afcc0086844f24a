//! Maintenance window calculations: whether it is open, and when it next opens (SYNC-8).
//!
//! A window opens at its local start time on each of its days, and lasts its duration in elapsed
//! time, so daylight saving time does not change how much work fits. A start time that a transition
//! skips is shifted by the gap, and of an ambiguous start time the first is used (RFC 5545, 3.3.5).
//! Time zones come from the built-in database, so files on the node cannot affect a window.
//!
//! An invalid window only blocks restarts: an unknown time zone must not hold up Secrets.

use std::sync::LazyLock;

use jiff::ToSpan as _;
use jiff::civil::{self, Date};
use jiff::tz::{TimeZone, TimeZoneDatabase};
use protocol::pbx::sync::{MaintenanceWindow, Weekday};
use protocol::time::Timestamp;

/// Minutes per day and per week. A window may be open permanently.
const DAY_MINUTES: u32 = 24 * 60;
const WEEK_MINUTES: u32 = 7 * DAY_MINUTES;

static ZONES: LazyLock<TimeZoneDatabase> = LazyLock::new(TimeZoneDatabase::bundled);

/// A validated maintenance window.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Window {
    /// The days on which it opens, Monday first.
    days: [bool; 7],
    start: civil::Time,
    duration_minutes: u32,
    zone: TimeZone,
}

/// A maintenance window is invalid. It then never opens, but the rest of the document is applied.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum InvalidWindow {
    #[error("maintenance_window.time_zone {0:?} is not in the IANA database of this agent")]
    UnknownZone(String),
    #[error("maintenance_window.days is empty, so it never opens")]
    NoDays,
    #[error("maintenance_window.duration_minutes is {0}; it must be 1 to {WEEK_MINUTES}, a week")]
    Duration(u32),
}

impl Window {
    /// Validates the window in a document.
    pub(super) fn read(spec: &MaintenanceWindow) -> Result<Self, InvalidWindow> {
        let zone = ZONES
            .get(&spec.time_zone)
            .map_err(|_| InvalidWindow::UnknownZone(spec.time_zone.clone()))?;
        if spec.days.is_empty() {
            return Err(InvalidWindow::NoDays);
        }
        if !(1..=WEEK_MINUTES).contains(&spec.duration_minutes) {
            return Err(InvalidWindow::Duration(spec.duration_minutes));
        }
        let mut days = [false; 7];
        for day in &spec.days {
            days[monday_first(*day)] = true;
        }
        let hour = spec.start.hour().cast_signed();
        let minute = spec.start.minute().cast_signed();
        Ok(Self {
            days,
            start: civil::time(hour, minute, 0, 0),
            duration_minutes: spec.duration_minutes,
            zone,
        })
    }

    /// A window that never opens.
    pub(super) fn never() -> Self {
        Self {
            days: [false; 7],
            start: civil::Time::midnight(),
            duration_minutes: 0,
            zone: TimeZone::UTC,
        }
    }

    pub(super) fn is_open(&self, at: Timestamp) -> bool {
        let Some(today) = self.date(at) else {
            return false;
        };
        let duration_ms = i64::from(self.duration_minutes) * 60_000;
        // A local day can be longer than 24 hours, and a skipped start time is shifted later.
        let days_back = i64::from(self.duration_minutes / DAY_MINUTES) + 2;
        self.openings(today, -days_back, 1)
            .any(|opens| opens <= at && at.unix_ms() - opens.unix_ms() < duration_ms)
    }

    /// The next opening after `at`; `None` beyond the representable range.
    pub(super) fn opens_after(&self, at: Timestamp) -> Option<Timestamp> {
        let today = self.date(at)?;
        self.openings(today, -2, 9).find(|opens| *opens > at)
    }

    /// The opening times, in order, on the days `from..=to` relative to `day`.
    fn openings(&self, day: Date, from: i64, to: i64) -> impl Iterator<Item = Timestamp> {
        let days = (from..=to).filter_map(move |offset| day.checked_add(offset.days()).ok());
        days.filter(|day| {
            self.days[usize::from(day.weekday().to_monday_zero_offset().unsigned_abs())]
        })
        .filter_map(|day| {
            let opens = self.zone.to_timestamp(day.to_datetime(self.start)).ok()?;
            Some(Timestamp::from_unix_ms(opens.as_millisecond()))
        })
    }

    fn date(&self, at: Timestamp) -> Option<Date> {
        let at = jiff::Timestamp::from_millisecond(at.unix_ms()).ok()?;
        Some(self.zone.to_datetime(at).date())
    }
}

fn monday_first(day: Weekday) -> usize {
    match day {
        Weekday::Monday => 0,
        Weekday::Tuesday => 1,
        Weekday::Wednesday => 2,
        Weekday::Thursday => 3,
        Weekday::Friday => 4,
        Weekday::Saturday => 5,
        Weekday::Sunday => 6,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::seed::{Purpose, Seed};

    fn spec(days: &[Weekday], start: &str, duration_minutes: u32, zone: &str) -> MaintenanceWindow {
        MaintenanceWindow {
            days: days.to_vec(),
            start: start.parse().unwrap(),
            duration_minutes,
            time_zone: zone.to_owned(),
        }
    }

    fn window(days: &[Weekday], start: &str, duration_minutes: u32, zone: &str) -> Window {
        Window::read(&spec(days, start, duration_minutes, zone)).unwrap()
    }

    fn at(text: &str) -> Timestamp {
        text.parse().unwrap()
    }

    // rule SYNC-8
    #[test]
    fn sync_8_window_is_open_from_start_for_duration() {
        use Weekday::*;
        let berlin = window(&[Sunday], "02:00", 120, "Europe/Berlin");
        let midnight = window(&[Saturday], "23:30", 60, "Europe/Berlin");
        let long = window(&[Friday], "22:00", 2 * DAY_MINUTES + 60, "Asia/Tokyo");
        let always = window(
            &[
                Monday, Tuesday, Wednesday, Thursday, Friday, Saturday, Sunday,
            ],
            "00:00",
            DAY_MINUTES,
            "UTC",
        );
        // The label, the window, a time, and whether the window is open then.
        let rows = [
            (
                "before the start",
                &berlin,
                "2026-11-29T00:59:59.999Z",
                false,
            ),
            ("first instant", &berlin, "2026-11-29T01:00:00Z", true),
            ("last instant", &berlin, "2026-11-29T02:59:59.999Z", true),
            ("at the end", &berlin, "2026-11-29T03:00:00Z", false),
            ("another day", &berlin, "2026-11-30T01:30:00Z", false),
            ("over midnight", &midnight, "2026-11-28T23:15:00Z", true),
            (
                "over midnight, the end",
                &midnight,
                "2026-11-28T23:30:00Z",
                false,
            ),
            (
                "early on the start day",
                &midnight,
                "2026-11-28T00:15:00Z",
                false,
            ),
            ("days long", &long, "2026-11-29T13:59:59Z", true),
            ("days long, the end", &long, "2026-11-29T14:00:00Z", false),
            ("always", &always, "2026-03-29T23:59:59.999Z", true),
        ];
        for (case, window, time, open) in rows {
            assert_eq!(window.is_open(at(time)), open, "{case}: {time}");
        }
    }

    // rule SYNC-8: a daylight saving transition can shift the start, but never changes the
    // duration.
    #[test]
    fn sync_8_dst_shifts_start_but_not_duration() {
        use Weekday::*;
        // The zone, the start time on a Sunday, an earlier time, and the expected opening.
        let rows = [
            // 02:00 to 03:00 is skipped on 2026-03-29 in Berlin: 02:30 by the clock before the
            // change is 03:30 after it.
            (
                "Europe/Berlin",
                "02:30",
                "2026-03-28T12:00:00Z",
                "2026-03-29T01:30:00Z",
            ),
            (
                "Europe/Berlin",
                "03:00",
                "2026-03-28T12:00:00Z",
                "2026-03-29T01:00:00Z",
            ),
            // 02:00 to 03:00 occurs twice on 2026-10-25, and the first is used.
            (
                "Europe/Berlin",
                "02:30",
                "2026-10-24T12:00:00Z",
                "2026-10-25T00:30:00Z",
            ),
            // A 30-minute transition in the southern hemisphere.
            (
                "Australia/Lord_Howe",
                "02:15",
                "2026-10-03T12:00:00Z",
                "2026-10-03T15:45:00Z",
            ),
            // A transition at midnight.
            (
                "America/Santiago",
                "00:10",
                "2026-09-05T12:00:00Z",
                "2026-09-06T04:10:00Z",
            ),
        ];
        for (zone, start, before, opens) in rows {
            let window = window(&[Sunday], start, 60, zone);
            let opens = at(opens);
            assert_eq!(
                window.opens_after(at(before)),
                Some(opens),
                "{zone} {start}"
            );
            let end = Timestamp::from_unix_ms(opens.unix_ms() + 3_600_000);
            assert!(
                window.is_open(opens) && !window.is_open(end),
                "{zone} {start}"
            );
        }
    }

    #[test]
    fn sync_8_rejects_invalid_window() {
        use Weekday::Sunday;
        let rows = [
            (
                spec(&[Sunday], "02:00", 60, "Europe/Atlantis"),
                "Europe/Atlantis",
            ),
            (spec(&[Sunday], "02:00", 60, ""), "time_zone"),
            (spec(&[Sunday], "02:00", 60, "+02:00"), "time_zone"),
            (spec(&[], "02:00", 60, "UTC"), "days"),
            (spec(&[Sunday], "02:00", 0, "UTC"), "duration_minutes is 0"),
            (spec(&[Sunday], "02:00", WEEK_MINUTES + 1, "UTC"), "10081"),
        ];
        for (spec, expected) in rows {
            let error = Window::read(&spec).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }

    /// A reference implementation that finds a year's openings by checking the local time of every
    /// minute. A skipped start time counts at the minute at which the old offset would have shown
    /// it.
    fn reference_openings(window: &Window, year: i16) -> Vec<i64> {
        let first = civil::date(year, 1, 1)
            .to_zoned(TimeZone::UTC)
            .unwrap()
            .timestamp();
        let minutes = 366 * i64::from(DAY_MINUTES);
        let local = |minute: i64, offset_seconds: i64| {
            let seconds = first.as_second() + minute * 60 + offset_seconds;
            (seconds.div_euclid(86_400), seconds.rem_euclid(86_400) / 60)
        };
        let start = i64::from(window.start.hour()) * 60 + i64::from(window.start.minute());
        let opens = |(day, minute): (i64, i64)| {
            let weekday = usize::try_from((day + 3).rem_euclid(7)).unwrap();
            window.days[weekday] && minute == start
        };
        let offset = |minute: i64| {
            let at = jiff::Timestamp::from_second(first.as_second() + minute * 60).unwrap();
            i64::from(window.zone.to_offset(at).seconds())
        };
        let mut openings = Vec::new();
        let mut days = std::collections::BTreeSet::new();
        // The offset before the last forward transition, valid for the length of the gap.
        let mut before: Option<(i64, i64)> = None;
        let mut last = offset(0);
        for minute in 0..minutes {
            let now = offset(minute);
            if now > last {
                before = Some((last, minute + (now - last) / 60));
            }
            last = now;
            let clock = local(minute, now);
            let old_clock = before
                .filter(|(_, until)| minute < *until)
                .map(|(offset, _)| local(minute, offset));
            for shown in [Some(clock), old_clock].into_iter().flatten() {
                let is_skipped_or_real = opens(shown) && days.insert(shown.0);
                if is_skipped_or_real {
                    openings.push((first.as_second() + minute * 60) * 1000);
                }
            }
        }
        openings
    }

    // rule SYNC-8
    #[test]
    fn sync_8_openings_match_reference_in_many_zones() {
        const ZONES: [&str; 16] = [
            "UTC",
            "Europe/Berlin",
            "Europe/London",
            "Europe/Dublin",
            "America/New_York",
            "America/St_Johns",
            "America/Santiago",
            "America/Sao_Paulo",
            "Africa/Casablanca",
            "Africa/Cairo",
            "Asia/Kolkata",
            "Asia/Kathmandu",
            "Asia/Tehran",
            "Australia/Lord_Howe",
            "Pacific/Chatham",
            "Antarctica/Troll",
        ];
        const DAYS: [Weekday; 7] = [
            Weekday::Monday,
            Weekday::Tuesday,
            Weekday::Wednesday,
            Weekday::Thursday,
            Weekday::Friday,
            Weekday::Saturday,
            Weekday::Sunday,
        ];
        for seed in 0..64 {
            let mut rng = Seed(seed).child(Purpose::Tickets);
            let mut pick = |count: u64| usize::try_from(rng.between(0, count - 1)).unwrap();
            let zone = ZONES[pick(16)];
            let mut days: Vec<_> = DAYS.into_iter().filter(|_| pick(3) == 0).collect();
            days.push(DAYS[pick(7)]);
            // Mostly times near transitions, and sometimes others.
            let start = [
                [
                    "00:00", "00:30", "01:00", "01:30", "02:00", "02:15", "02:45", "03:00",
                ][pick(8)],
                ["05:17", "12:00", "22:30", "23:59"][pick(4)],
            ][usize::from(pick(4) == 0)];
            let duration = [1, 60, 119, 240, DAY_MINUTES, DAY_MINUTES + 61, WEEK_MINUTES][pick(7)];
            let case = format!("seed {seed}: {zone} {days:?} {start} {duration}");
            let window = window(&days, start, duration, zone);
            let openings = reference_openings(&window, 2026);
            let duration_ms = i64::from(duration) * 60_000;
            let first = openings[0];
            let last = *openings.last().unwrap();
            // Each opening is found from the previous one.
            for pair in openings.windows(2) {
                let next = window.opens_after(Timestamp::from_unix_ms(pair[0]));
                assert_eq!(next, Some(Timestamp::from_unix_ms(pair[1])), "{case}");
            }
            // The window is open exactly within the duration of an opening. Check the boundaries
            // and random times.
            let mut times: Vec<i64> = openings
                .iter()
                .flat_map(|opens| {
                    [
                        opens - 1,
                        *opens,
                        opens + duration_ms - 1,
                        opens + duration_ms,
                    ]
                })
                .collect();
            for _ in 0..200 {
                times.push(
                    rng.between(first.unsigned_abs(), last.unsigned_abs())
                        .cast_signed(),
                );
            }
            for time in times
                .into_iter()
                .filter(|it| (first + duration_ms..last).contains(it))
            {
                let expected = openings
                    .iter()
                    .any(|opens| (*opens..opens + duration_ms).contains(&time));
                let time = Timestamp::from_unix_ms(time);
                assert_eq!(window.is_open(time), expected, "{case}: {time}");
            }
        }
    }
}
