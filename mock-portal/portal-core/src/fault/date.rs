//! Formats HTTP dates in all three forms of RFC 9110, section 5.6.7.

use protocol::time::Timestamp;
use scenario::fault::DateForm;

/// Formats `timestamp`, clamped to the years 1970 to 9999.
pub(super) fn format_date(form: DateForm, timestamp: Timestamp) -> String {
    let format = match form {
        DateForm::Imf => "%a, %d %b %Y %T GMT",
        DateForm::Rfc850 => "%A, %d-%b-%y %T GMT",
        DateForm::Asctime => "%a %b %e %T %Y",
    };
    timestamp
        .max(Timestamp::from_unix_ms(0))
        .civil()
        .strftime(format)
        .to_string()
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
