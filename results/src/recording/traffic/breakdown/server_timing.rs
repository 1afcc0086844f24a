//! Reads the durations of the W3C `Server-Timing` header.

use super::NAMES_MAX;
use crate::base::micros::Micros;

/// Longer header values are read only up to here, which bounds the work for each response.
const VALUE_BYTES_MAX: usize = 2_048;
const NAME_BYTES_MAX: usize = 48;

/// The name and duration of each metric. Durations of the same name are added, and malformed
/// metrics are skipped.
pub(super) fn parse<'a>(values: &[&'a [u8]]) -> Vec<(&'a str, Micros)> {
    let mut metrics: Vec<(&str, Micros)> = Vec::new();
    let values = values.iter().take(NAMES_MAX);
    for (name, duration) in values.flat_map(|value| complete_metrics(value).filter_map(metric)) {
        if let Some((_, sum)) = metrics.iter_mut().find(|(known, _)| *known == name) {
            *sum = *sum + duration;
        } else if metrics.len() < NAMES_MAX {
            metrics.push((name, duration));
        }
    }
    metrics
}

/// The metrics that end within the size limit.
fn complete_metrics(value: &[u8]) -> impl Iterator<Item = &[u8]> {
    let read = &value[..value.len().min(VALUE_BYTES_MAX)];
    let mut metrics: Vec<_> = split_unquoted(read, b',').collect();
    if read.len() < value.len() {
        metrics.pop();
    }
    metrics.into_iter()
}

fn metric(text: &[u8]) -> Option<(&str, Micros)> {
    let mut fields = split_unquoted(text, b';');
    let name = str::from_utf8(fields.next()?.trim_ascii()).ok()?;
    let is_token = |byte: u8| byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_|~".contains(&byte);
    if !(1..=NAME_BYTES_MAX).contains(&name.len()) || !name.bytes().all(is_token) {
        return None;
    }
    let milliseconds = fields.find_map(|field| {
        let (key, value) = str::from_utf8(field).ok()?.split_once('=')?;
        key.trim().eq_ignore_ascii_case("dur").then_some(value)
    })?;
    let milliseconds: f64 = milliseconds.trim().trim_matches('"').parse().ok()?;
    (milliseconds.is_finite() && milliseconds >= 0.0)
        .then(|| (name, Micros((milliseconds * 1e3).round() as u64)))
}

/// Splits at each `separator` that is not inside a quoted string.
fn split_unquoted(text: &[u8], separator: u8) -> impl Iterator<Item = &[u8]> {
    let mut is_quoted = false;
    let mut is_escaped = false;
    text.split(move |byte| {
        if is_escaped {
            is_escaped = false;
        } else if *byte == b'\\' {
            is_escaped = is_quoted;
        } else if *byte == b'"' {
            is_quoted = !is_quoted;
        }
        *byte == separator && !is_quoted
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(values: &[&str]) -> Vec<(String, u64)> {
        let values: Vec<_> = values.iter().map(|value| value.as_bytes()).collect();
        parse(&values)
            .into_iter()
            .map(|(name, it)| (name.to_owned(), it.0))
            .collect()
    }

    #[test]
    fn reads_the_forms_of_the_specification() {
        let values = [
            "miss, db;dur=53, app;dur=47.2",
            r#"cache;desc="Read, then \"write\"; dur=9";dur=23.2"#,
            r#" db ; DUR = "1.5" ;dur=70,sql.active_record;dur=0"#,
        ];
        let expected = [
            ("db", 54_500),
            ("app", 47_200),
            ("cache", 23_200),
            ("sql.active_record", 0),
        ];
        assert_eq!(
            parsed(&values),
            expected.map(|(name, us)| (name.to_owned(), us))
        );
    }

    #[test]
    fn skips_malformed_metrics() {
        let value =
            "a;dur=-1, b;dur=NaN, c;dur=inf, d;dur=, <b>;dur=1, `e`;dur=1, ;dur=1, ok;dur=2";
        assert_eq!(parsed(&[value]), [("ok".to_owned(), 2_000)]);
    }

    #[test]
    fn a_metric_that_the_size_limit_cuts_is_not_misread() {
        let padding = "x".repeat(VALUE_BYTES_MAX - "a;dur=1,,b;dur=12".len());
        let value = format!("a;dur=1,{padding},b;dur=12345");
        assert_eq!(parsed(&[&value]), [("a".to_owned(), 1_000)]);
    }
}
