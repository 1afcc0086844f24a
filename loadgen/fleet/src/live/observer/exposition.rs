//! The samples in a response of the Prometheus or OpenMetrics text format.
//!
//! The parser gets one line at a time. That keeps each sample's own name, skips the lines that are
//! not needed, bounds the memory, and confines a malformed line to its series.

use std::collections::BTreeMap;

use agent_drive::secrets::{is_secret_label, redact_start};
use prometheus_scraper::borrowed::{MetricFamily, MetricValue};
use prometheus_scraper::owned::MetricType;
use prometheus_scraper::{TextFormat, text_parse_family};
use redaction::{REDACTED, SecretSet};

/// Longer lines are ignored.
const LINE_BYTES_MAX: usize = 16 << 10;
const LABELS_MAX: usize = 16;
const LABEL_BYTES_MAX: usize = 120;
/// From this length on, lower-case letters are not taken for a word.
const CREDENTIAL_BYTES_MIN: usize = 32;

/// The value of one series.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Sample {
    pub(super) name: String,
    pub(super) labels: BTreeMap<String, String>,
    pub(super) value: f64,
    pub(super) is_counter: bool,
}

impl Sample {
    /// The labels without secrets, and cut to a bounded size.
    pub(super) fn shown_labels(&self) -> BTreeMap<String, String> {
        let shown = |text: &str| redact_start(text, LABEL_BYTES_MAX, &SecretSet::default());
        let label = |(name, value): (&String, &String)| {
            // A word under this name, as in `key="sessions"`, names an entry of a cache or a map.
            let is_entry = name == "key"
                && value.len() < CREDENTIAL_BYTES_MIN
                && value.chars().all(|it| it.is_ascii_lowercase() || it == '_');
            let is_credential = is_secret_label(name) && !is_entry;
            (
                shown(name),
                shown(if is_credential { REDACTED } else { value }),
            )
        };
        self.labels.iter().take(LABELS_MAX).map(label).collect()
    }

    /// The selector of this series, such as `db_connections{pool="main"}`.
    pub(super) fn shown_name(&self) -> String {
        if self.labels.is_empty() {
            return self.name.clone();
        }
        let labels = self.shown_labels().into_iter();
        let labels: Vec<String> = labels
            .map(|(name, value)| format!("{}={value:?}", name.escape_debug()))
            .collect();
        format!("{}{{{}}}", self.name, labels.join(","))
    }
}

fn parse_line(line: &str) -> Option<MetricFamily<'_>> {
    if line.len() > LINE_BYTES_MAX {
        return None;
    }
    // The formats differ only in the unit of timestamps, which are not used.
    text_parse_family(line, TextFormat::Prometheus).ok()
}

/// Parses a sample line on its own. Without a declared type, a name that ends in `_total` is a
/// counter by convention.
pub(super) fn parse_sample(line: &str) -> Option<Sample> {
    let mut family = parse_line(line)?;
    let metric = family.metric.pop()?;
    let MetricValue::Untyped(value) = metric.value else {
        return None;
    };
    let labels = metric.label.into_iter();
    Some(Sample {
        is_counter: family.name.ends_with("_total"),
        name: family.name.into_owned(),
        labels: labels
            .map(|it| (it.name.into_owned(), it.value.into_owned()))
            .collect(),
        value: value.as_f64(),
    })
}

/// Whether the first line that is no comment is a sample, which tells metrics from a web page or
/// JSON.
pub(super) fn is_exposition(text: &str) -> bool {
    let mut lines = text.lines().map(str::trim_start);
    let first = lines.find(|it| !it.is_empty() && !it.starts_with('#'));
    first.and_then(parse_sample).is_some()
}

/// Each line that is no comment, after the name that it starts with. This is much cheaper than
/// parsing the lines.
pub(super) fn named_lines(text: &str) -> impl Iterator<Item = (&str, &str)> {
    let lines = text.lines().map(str::trim_start);
    lines
        .filter(|line| !line.starts_with('#'))
        .filter_map(|line| {
            let name_onwards = line.trim_start_matches(['{', '"']);
            let (name, _) = name_onwards.split_once(['{', '"', ' ', '\t'])?;
            Some((name, line))
        })
}

/// The samples whose names start with one of `prefixes`.
pub(super) fn samples<'a>(text: &'a str, prefixes: &'a [&str]) -> impl Iterator<Item = Sample> {
    let mut declaration = None;
    text.lines().filter_map(move |line| {
        let line = line.trim_start();
        if let Some(comment) = line.strip_prefix('#') {
            if comment.trim_start().starts_with("TYPE") {
                declaration = parse_line(line);
            }
            return None;
        }
        // A name with other characters than the classic ones is written as `{"name",…}`.
        let name_onwards = line.trim_start_matches(['{', '"']);
        if !prefixes.iter().any(|it| name_onwards.starts_with(it)) {
            return None;
        }
        let mut sample = parse_sample(line)?;
        let declared = declaration.as_ref();
        if let Some(is_counter) = declared.and_then(|it| is_declared_counter(it, &sample.name)) {
            sample.is_counter = is_counter;
        }
        Some(sample)
    })
}

/// `None` if the `# TYPE` line says nothing about the sample of this name.
fn is_declared_counter(declaration: &MetricFamily<'_>, name: &str) -> Option<bool> {
    let suffix = name.strip_prefix(declaration.name.as_ref())?;
    match (declaration.r#type, suffix) {
        (MetricType::Counter, "" | "_total")
        | (MetricType::Histogram | MetricType::Summary, "_count" | "_sum" | "_bucket") => {
            Some(true)
        }
        (MetricType::Gauge, "") => Some(false),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn declared_type_decides_and_a_bad_line_affects_no_other() {
        let text = "# a comment\n\
            # TYPE a_total gauge\na_total 1\n\
            # TYPE b counter\nb{x=\"1\",} 2 1700000000000\nb{x=broken} 9\nb{x=\"2\"} NaN\n\
            # TYPE c counter\nc_total 3 # {trace=\"t\"} 1\nc_created 4\n\
            # TYPE d summary\r\nd{quantile=\"0.5\"} 5\r\nd_sum 6\r\n\
            e_total 7\n{\"f.g\",x=\"1\"} -8e0\nunwanted 9\n# EOF";
        assert!(is_exposition(text));
        let found: Vec<_> = samples(text, &["a", "b", "c", "d", "e", "f.g"])
            .map(|it| format!("{} {} {}", it.name, it.value, it.is_counter))
            .collect();
        assert_eq!(
            found.join(", "),
            "a_total 1 false, b 2 true, b NaN true, c_total 3 true, c_created 4 false, d 5 false, d_sum 6 true, e_total 7 true, f.g -8 false"
        );
    }

    #[test]
    fn other_documents_are_not_metrics() {
        for text in ["", "# EOF\n", "ok", "<html>\nport 80\n", "{\"up\": 1}"] {
            assert!(!is_exposition(text), "{text}");
        }
    }
}
