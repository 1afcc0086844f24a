//! Parses snapshot schedules in the dialect of robfig/cron, which k3s uses, and calculates by when
//! they must have run.
//!
//! k3s ignores the parser's error and then takes no snapshots. Rust's cron crates accept other
//! dialects (seconds, `L`, Sunday as 7), so they would let such schedules through.

mod calendar;

use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};

use self::calendar::{Calendar, Values};

/// One of the five fields of a schedule.
struct Field {
    name: &'static str,
    min: usize,
    max: usize,
    /// The names of the values from `min` on, separated by spaces.
    value_names: &'static str,
}

impl Field {
    /// Parses a comma-separated list.
    fn parse(&self, text: &str) -> Result<Values, InvalidSchedule> {
        let mut values = Values::default();
        for item in text.split_terminator(',') {
            let Self { name, min, max, .. } = *self;
            self.add_item(&mut values, item)
                .ok_or(InvalidSchedule::Field { name, min, max })?;
        }
        Ok(values)
    }

    /// Adds a value or a range, with an optional step. Returns `None` if the item is invalid.
    fn add_item(&self, values: &mut Values, item: &str) -> Option<()> {
        let (range, step) = item.split_once('/').unwrap_or((item, "1"));
        let step = step.parse::<u32>().ok().filter(|step| *step > 0)?;
        let is_wildcard = matches!(range, "*" | "?");
        let (from, to) = match range.split_once('-') {
            Some((from, to)) => (self.value(from)?, self.value(to)?),
            None if is_wildcard => (self.min, self.max),
            None if item.contains('/') => (self.value(range)?, self.max),
            None => (self.value(range)?, self.value(range)?),
        };
        if from > to {
            return None;
        }

        values.has_wildcard |= is_wildcard && step == 1;
        for value in (from..=to).step_by(step.try_into().ok()?) {
            values.insert(value);
        }
        Some(())
    }

    /// Parses a number or a name, within the field's range.
    fn value(&self, text: &str) -> Option<usize> {
        let mut names = self.value_names.split_whitespace();
        names
            .position(|it| it.eq_ignore_ascii_case(text))
            .map(|index| self.min + index)
            .or(text.parse().ok())
            .filter(|it| (self.min..=self.max).contains(it))
    }
}

const FIELDS: [Field; 5] = [
    Field {
        name: "minute",
        min: 0,
        max: 59,
        value_names: "",
    },
    Field {
        name: "hour",
        min: 0,
        max: 23,
        value_names: "",
    },
    Field {
        name: "day of month",
        min: 1,
        max: 31,
        value_names: "",
    },
    Field {
        name: "month",
        min: 1,
        max: 12,
        value_names: "jan feb mar apr may jun jul aug sep oct nov dec",
    },
    Field {
        name: "day of week",
        min: 0,
        max: 6,
        value_names: "sun mon tue wed thu fri sat",
    },
];

/// Why k3s cannot use a schedule.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum InvalidSchedule {
    #[error("unknown time zone; use a name such as Europe/Berlin")]
    TimeZone,
    #[error("@every needs a duration in h, m and s, such as 1h30m")]
    Duration,
    #[error("expected five fields, such as \"0 */6 * * *\"")]
    FieldCount,
    #[error("the {name} must be *, or values and ranges from {min} to {max}")]
    Field {
        name: &'static str,
        min: usize,
        max: usize,
    },
}

#[derive(Debug)]
enum Schedule {
    /// `@every`, which counts elapsed time. `None` if the duration has an unusual form, such as
    /// `30m1h`.
    Every(Option<SignedDuration>),
    Calendar {
        calendar: Calendar,
        /// `None` for the node's own time zone.
        zone: Option<TimeZone>,
    },
}

fn parse(mut schedule: &str) -> Result<Schedule, InvalidSchedule> {
    let mut zone = None;
    if let Some(rest) = schedule
        .strip_prefix("TZ=")
        .or(schedule.strip_prefix("CRON_TZ="))
    {
        let (name, rest) = rest.split_once(' ').unwrap_or((rest, ""));
        let found = TimeZone::get(name).ok();
        let found = found.filter(|found| found.iana_name() == Some(name));
        zone = Some(found.ok_or(InvalidSchedule::TimeZone)?);
        schedule = rest.trim();
    }

    if let Some(duration) = schedule.strip_prefix("@every ") {
        return if is_duration(duration) {
            Ok(Schedule::Every(duration.parse().ok()))
        } else {
            Err(InvalidSchedule::Duration)
        };
    }
    let fields = match schedule {
        "@yearly" | "@annually" => "0 0 1 1 *",
        "@monthly" => "0 0 1 * *",
        "@weekly" => "0 0 * * 0",
        "@daily" | "@midnight" => "0 0 * * *",
        "@hourly" => "0 * * * *",
        fields => fields,
    };

    let fields: Vec<&str> = fields.split_whitespace().collect();
    let [minutes, hours, days, months, weekdays] = fields[..] else {
        return Err(InvalidSchedule::FieldCount);
    };
    let [minute, hour, day, month, weekday] = FIELDS;
    let calendar = Calendar {
        minutes: minute.parse(minutes)?,
        hours: hour.parse(hours)?,
        days: day.parse(days)?,
        months: month.parse(months)?,
        weekdays: weekday.parse(weekdays)?,
    };
    Ok(Schedule::Calendar { calendar, zone })
}

pub(crate) fn validate(schedule: &str) -> Result<(), InvalidSchedule> {
    parse(schedule).map(drop)
}

/// The time by which k3s must have begun a snapshot after `since`. None for an invalid schedule, or
/// one that can pause for months.
///
/// That is the schedule's longest interval later, which holds in any time zone. Only a change of
/// daylight saving time can put the next run after that.
pub fn snapshot_deadline(
    schedule: &str,
    since: Timestamp,
    node_zone: &TimeZone,
) -> Option<Timestamp> {
    match parse(schedule).ok()? {
        Schedule::Every(interval) => since.checked_add(interval?).ok(),
        Schedule::Calendar { calendar, zone } => {
            let usual = since.checked_add(calendar.longest_gap()?).ok()?;
            let next = calendar.next_run(since, zone.as_ref().unwrap_or(node_zone))?;
            Some(usual.max(next))
        }
    }
}

fn is_duration(text: &str) -> bool {
    const UNITS: [char; 3] = ['h', 'm', 's'];
    let is_number =
        |it: &str| it.chars().all(|c| c.is_ascii_digit() || c == '.') && it.parse::<f64>().is_ok();
    text.ends_with(UNITS) && text.split_terminator(UNITS).all(is_number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deadline_is_the_longest_interval_of_a_schedule() {
        for (schedule, hours) in [
            ("@hourly", Some(1)),
            ("@every 2h", Some(2)),
            ("CRON_TZ=Europe/Berlin 0 */6 ? * *", Some(6)),
            ("0 3 * * sat", Some(168)),
            ("0 3 1 1 *", None),
            ("daily", None),
        ] {
            assert_eq!(
                minutes_until_deadline(schedule, "2027-01-08T12:30:00Z", "UTC"),
                hours.map(|it| it * 60),
                "{schedule}"
            );
        }
    }

    fn minutes_until_deadline(schedule: &str, since: &str, node_zone: &str) -> Option<i64> {
        let since = since.parse().unwrap();
        let deadline = snapshot_deadline(schedule, since, &TimeZone::get(node_zone).unwrap())?;
        Some(deadline.duration_since(since).as_mins())
    }

    // https://github.com/k3s-io/k3s/issues/14085
    #[test]
    fn snapshot_is_due_after_the_longest_interval() {
        const HOUR: i64 = 60;
        const DAY: i64 = 24 * HOUR;
        for (schedule, minutes) in [
            ("0 */6 * * *", Some(6 * HOUR)),
            ("0 0,6,12,18 * * ?", Some(6 * HOUR)),
            ("0 2/6 * * *", Some(6 * HOUR)),
            ("*/5 * * * *", Some(5)),
            ("*/25 * * * *", Some(25)),
            ("0 9-17 * * *", Some(16 * HOUR)),
            ("0 */6 * * MON-fri", Some(2 * DAY + 6 * HOUR)),
            ("@every 1h30m", Some(90)),
            ("@daily", Some(DAY)),
            ("@weekly", Some(7 * DAY)),
            ("@monthly", Some(31 * DAY)),
            ("0 3 31 * *", Some(61 * DAY)),
            // Either of two restricted day fields is enough, and a step is a restriction.
            ("0 3 1 * sun", Some(7 * DAY)),
            ("0 3 */2 * sun", Some(2 * DAY)),
            ("0 3 */1 * sun", Some(7 * DAY)),
            ("@yearly", None),
            ("0 3 30 2 *", None),
            ("daily", None),
        ] {
            let found = minutes_until_deadline(schedule, "2027-01-04T12:00:03Z", "Europe/Berlin");
            assert_eq!(found, minutes, "{schedule}");
        }
    }

    #[test]
    fn daylight_saving_time_postpones_the_deadline_only_as_far_as_the_next_run() {
        for (schedule, since, hours) in [
            // 02:00 to 03:00 occurs twice on 2026-10-25.
            ("0 */6 * * *", "2026-10-25T00:00+02", 7),
            ("0 */6 * * *", "2026-10-25T06:00+01", 6),
            ("0 3 * * *", "2026-10-24T03:00+02", 25),
            ("0 * * * *", "2026-10-25T02:00+02", 1),
            // 02:00 to 03:00 is skipped on 2026-03-29, and so are its runs.
            ("30 2 * * *", "2026-03-28T02:30+01", 47),
            ("0 */2 * * *", "2026-03-29T00:00+01", 3),
            ("0 2 * * sun", "2026-03-22T02:00+01", 14 * 24 - 1),
            ("0 */6 * * *", "2026-03-29T00:00+01", 6),
        ] {
            let minutes = Some(hours * 60);
            let on_node = minutes_until_deadline(schedule, since, "Europe/Berlin");
            assert_eq!(on_node, minutes, "{schedule} since {since}");

            let named = format!("CRON_TZ=Europe/Berlin {schedule}");
            let named = minutes_until_deadline(&named, since, "Asia/Tokyo");
            assert_eq!(named, minutes, "{schedule} since {since}");
        }
    }

    #[test]
    fn accepts_only_the_k3s_cron_dialect() {
        for valid in [
            "0 */6 * * *",
            " 5,35 1-5/2 ? JAN-jun sun ",
            "@daily",
            "@every 1h30m",
            "CRON_TZ=Europe/Berlin 0 3 * * 6",
        ] {
            assert_eq!(validate(valid), Ok(()), "{valid}");
        }
        for invalid in [
            "",
            "daily",
            "0 0 3 * * *",
            "0 3 * * 7",
            "60 * * * *",
            "*/0 * * * *",
            "0 5-1 * * *",
            "0 0 L * *",
            "@every 1d",
            "@reboot",
            "TZ=Mars 0 3 * * *",
            "TZ=UTC",
        ] {
            assert!(validate(invalid).is_err(), "{invalid}");
        }
    }
}
