//! Validates snapshot schedules in the dialect of robfig/cron, which k3s uses.
//!
//! k3s ignores the parser's error and then takes no snapshots. Rust's cron crates accept other dialects (seconds, `L`, Sunday
//! as 7), so they would let such schedules through.

/// Name, lowest value, highest value and value names of each field.
const FIELDS: [(&str, usize, usize, &str); 5] = [
    ("minute", 0, 59, ""),
    ("hour", 0, 23, ""),
    ("day of month", 1, 31, ""),
    (
        "month",
        1,
        12,
        "jan feb mar apr may jun jul aug sep oct nov dec",
    ),
    ("day of week", 0, 6, "sun mon tue wed thu fri sat"),
];

pub(super) fn validate(mut schedule: &str) -> Result<(), String> {
    if let Some(rest) = schedule
        .strip_prefix("TZ=")
        .or(schedule.strip_prefix("CRON_TZ="))
    {
        let (zone, rest) = rest.split_once(' ').unwrap_or((rest, ""));
        if !jiff::tz::TimeZone::get(zone).is_ok_and(|found| found.iana_name() == Some(zone)) {
            return Err("unknown time zone; use a name such as Europe/Berlin".to_owned());
        }
        schedule = rest.trim();
    }
    if let Some(duration) = schedule.strip_prefix("@every ") {
        return match is_duration(duration) {
            true => Ok(()),
            false => Err("@every needs a duration in h, m and s, such as 1h30m".to_owned()),
        };
    }
    if matches!(
        schedule,
        "@yearly" | "@annually" | "@monthly" | "@weekly" | "@daily" | "@midnight" | "@hourly"
    ) {
        return Ok(());
    }
    if schedule.split_whitespace().count() != FIELDS.len() {
        return Err("expected five fields, such as \"0 */6 * * *\"".to_owned());
    }
    for (field, (name, min, max, names)) in schedule.split_whitespace().zip(FIELDS) {
        let value = |text: &str| {
            let named = names
                .split_whitespace()
                .position(|it| it.eq_ignore_ascii_case(text));
            named
                .map(|index| min + index)
                .or(text.parse().ok())
                .filter(|it| (min..=max).contains(it))
        };
        let is_valid = |part: &str| {
            let (range, step) = part.split_once('/').unwrap_or((part, "1"));
            let (from, to) = range.split_once('-').unwrap_or((range, range));
            step.parse::<u32>().is_ok_and(|step| step > 0)
                && (matches!(range, "*" | "?")
                    || value(from)
                        .zip(value(to))
                        .is_some_and(|(from, to)| from <= to))
        };
        if !field.split_terminator(',').all(is_valid) {
            return Err(format!(
                "the {name} must be *, or values and ranges from {min} to {max}"
            ));
        }
    }
    Ok(())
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
    fn accepts_the_dialect_of_k3s_and_no_other() {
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
