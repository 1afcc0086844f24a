//! The local times at which a cron schedule runs.

use jiff::civil::{Date, date};
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp, ToSpan as _};

const DAY_MINUTES: i64 = 24 * 60;
/// The 31st of a month can be two months away.
const GAP_DAYS_MAX: i64 = 62;
/// Dates and weekdays repeat after 28 years. One more year has the gap between two such cycles.
const CYCLE_DAYS: usize = 29 * 366;

/// The values that one field allows.
#[derive(Debug, Default)]
pub(super) struct Values {
    bits: u64,
    /// The field has a `*` or a `?` without a step.
    pub(super) has_wildcard: bool,
}

impl Values {
    pub(super) fn insert(&mut self, value: usize) {
        self.bits |= 1 << value;
    }

    fn contains(&self, value: impl Into<i64>) -> bool {
        self.bits & (1 << value.into()) != 0
    }
}

#[derive(Debug)]
pub(super) struct Calendar {
    pub(super) minutes: Values,
    pub(super) hours: Values,
    pub(super) days: Values,
    pub(super) months: Values,
    pub(super) weekdays: Values,
}

impl Calendar {
    /// The longest time between two runs while the clocks are not changed. `None` if it is over two
    /// months.
    pub(super) fn longest_gap(&self) -> Option<SignedDuration> {
        let minutes: Vec<i64> = (0..DAY_MINUTES)
            .filter(|minute| self.hours.contains(minute / 60) && self.minutes.contains(minute % 60))
            .collect();
        let dates = date(2000, 1, 1).series(1.day()).take(CYCLE_DAYS);
        let days: Vec<i64> = (0..)
            .zip(dates)
            .filter_map(|(number, date)| self.runs_on(date).then_some(number))
            .collect();

        let gap_days = longest_step(&days).filter(|gap| *gap <= GAP_DAYS_MAX)?;
        let between_days = gap_days * DAY_MINUTES - (minutes.last()? - minutes.first()?);
        let within_day = longest_step(&minutes).unwrap_or(0);
        Some(SignedDuration::from_mins(between_days.max(within_day)))
    }

    /// The first run after `since`. Like robfig/cron, this advances in elapsed time: a local time
    /// that daylight saving time skips has no run, and one that it repeats has two.
    pub(super) fn next_run(&self, since: Timestamp, zone: &TimeZone) -> Option<Timestamp> {
        let first = since.as_second().div_euclid(60) + 1;
        // A skipped run doubles a gap.
        let last = first + 2 * GAP_DAYS_MAX * DAY_MINUTES;
        (first..=last)
            .map_while(|minute| Timestamp::from_second(minute * 60).ok())
            .find(|time| {
                let local = zone.to_datetime(*time);
                self.minutes.contains(local.minute())
                    && self.hours.contains(local.hour())
                    && self.runs_on(local.date())
            })
    }

    /// If both the day of the month and the weekday are restricted, either is enough.
    fn runs_on(&self, date: Date) -> bool {
        let has_day = self.days.contains(date.day());
        let has_weekday = self
            .weekdays
            .contains(date.weekday().to_sunday_zero_offset());
        let is_due = if self.days.has_wildcard || self.weekdays.has_wildcard {
            has_day && has_weekday
        } else {
            has_day || has_weekday
        };
        is_due && self.months.contains(date.month())
    }
}

fn longest_step(ascending: &[i64]) -> Option<i64> {
    ascending.windows(2).map(|pair| pair[1] - pair[0]).max()
}
