//! Formats HTTP dates in all three forms of RFC 9110, section 5.6.7.

use std::time::{Duration, UNIX_EPOCH};

use protocol::time::Timestamp;
use scenario::fault::kind::DateForm;

/// The last second that an HTTP date can represent.
const LAST_SECOND: u64 = 253_402_300_799; // 9999-12-31T23:59:59Z

const WEEKDAYS: [&str; 7] = [
    "Monday",
    "Tuesday",
    "Wednesday",
    "Thursday",
    "Friday",
    "Saturday",
    "Sunday",
];

/// Formats `timestamp`, clamped to the years 1970 to 9999.
pub(super) fn format_date(form: DateForm, timestamp: Timestamp) -> String {
    let seconds = u64::try_from(timestamp.unix_seconds()).unwrap_or(0);
    let since_1970 = Duration::from_secs(seconds.min(LAST_SECOND));
    let imf = httpdate::fmt_http_date(UNIX_EPOCH + since_1970);
    let parts: Vec<&str> = imf
        .split([' ', ','])
        .filter(|part| !part.is_empty())
        .collect();
    let [weekday, day, month, year, time, _] = parts[..] else {
        return imf;
    };
    match form {
        DateForm::Imf => imf,
        DateForm::Rfc850 => {
            let full_name = WEEKDAYS
                .iter()
                .find(|full_name| full_name.starts_with(weekday));
            let (weekday, year) = (full_name.unwrap_or(&weekday), &year[2..]);
            format!("{weekday}, {day}-{month}-{year} {time} GMT")
        }
        DateForm::Asctime => {
            let day = day.trim_start_matches('0');
            format!("{weekday} {month} {day:>2} {time} {year}")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // The examples are from the RFC.
    #[test]
    fn formats_all_three_date_forms() {
        let timestamp: Timestamp = "1994-11-06T08:49:37Z".parse().unwrap();
        for (form, text) in [
            (DateForm::Imf, "Sun, 06 Nov 1994 08:49:37 GMT"),
            (DateForm::Rfc850, "Sunday, 06-Nov-94 08:49:37 GMT"),
            (DateForm::Asctime, "Sun Nov  6 08:49:37 1994"),
        ] {
            assert_eq!(format_date(form, timestamp), text);
        }
        let clamped = format_date(DateForm::Imf, Timestamp::MAX);
        assert_eq!(clamped, "Fri, 31 Dec 9999 23:59:59 GMT");
    }
}
