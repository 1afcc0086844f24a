//! Chooses series by their name and labels.

use std::collections::BTreeMap;

use prometheus_scraper::borrowed::MetricValue;
use prometheus_scraper::{TextFormat, text_parse_family};
use results::run::{PROCESS_CPU, PROCESS_FILES, PROCESS_MEMORY};

const SELECTOR_BYTES_MAX: usize = 500;
/// A metric's name also selects the samples that a counter, a histogram or a summary derives from
/// it, except the buckets.
const SUFFIXES: [&str; 4] = ["", "_total", "_count", "_sum"];

/// `NAME` or `NAME{LABEL="VALUE",…}`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Selector {
    /// As the user wrote it.
    pub text: String,
    pub name: String,
    labels: BTreeMap<String, String>,
}

impl Selector {
    pub fn defaults() -> Vec<Self> {
        let names = [PROCESS_CPU, PROCESS_MEMORY, PROCESS_FILES];
        names.into_iter().filter_map(Self::parse).collect()
    }

    pub fn parse(text: &str) -> Option<Self> {
        let text = text.trim();
        if text.len() > SELECTOR_BYTES_MAX || text.contains(char::is_control) {
            return None;
        }
        // A selector is a sample line without its value. The timestamp leaves no room for a number
        // in `text`.
        let line = format!("{text} 0 0");
        let mut family = text_parse_family(&line, TextFormat::Prometheus).ok()?;
        let sample = family.metric.pop();
        let sample = sample.filter(|it| matches!(it.value, MetricValue::Untyped(_)))?;
        let name = family.name.into_owned();
        let labels = sample.label.into_iter();
        let labels: BTreeMap<_, _> = labels
            .map(|it| (it.name.into_owned(), it.value.into_owned()))
            .collect();

        // The parser is lenient, and would take `a,b` or the `code!` of `code!="200"` for a name.
        let is_name = |name: &String| {
            let is_allowed = |it: char| it.is_alphanumeric() || "_:.".contains(it);
            name.starts_with(|it: char| !it.is_numeric()) && name.chars().all(is_allowed)
        };
        (is_name(&name) && labels.keys().all(is_name)).then(|| Self {
            text: text.to_owned(),
            name,
            labels,
        })
    }

    pub fn matches(&self, name: &str, labels: &BTreeMap<String, String>) -> bool {
        // As in Prometheus, an empty label equals an absent one.
        let has_label = |(name, value): (&String, &String)| {
            labels.get(name).map_or("", String::as_str) == value
        };
        self.matches_name(name) && self.labels.iter().all(has_label)
    }

    pub fn matches_name(&self, name: &str) -> bool {
        let suffix = name.strip_prefix(&self.name);
        suffix.is_some_and(|it| SUFFIXES.contains(&it))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selects_by_name_and_equal_labels() {
        for (selector, line, expected) in [
            ("a", "a{x=\"1\"} 0", true),
            ("a", "a_total 0", true),
            ("a", "a_sum 0", true),
            ("a", "a_bucket{le=\"1\"} 0", false),
            ("a", "a_created 0", false),
            ("a", "ab 0", false),
            ("a{x=\"1\"}", "a{y=\"2\",x=\"1\"} 0", true),
            ("a{x=\"1\"}", "a{x=\"10\"} 0", false),
            ("a{x=\"1\"}", "a 0", false),
        ] {
            let sample = Selector::parse(line.trim_end_matches(" 0")).unwrap();
            let is_match = Selector::parse(selector)
                .unwrap()
                .matches(&sample.name, &sample.labels);
            assert_eq!(is_match, expected, "{selector} and {line}");
        }
    }

    #[test]
    fn queries_and_lists_are_rejected() {
        for text in [
            "",
            "a,b",
            "a b",
            "a 1",
            "a*",
            "rate(a[1m])",
            "a{x=1}",
            "a{x!=\"1\"}",
            "a{x=~\"1\"}",
            "{x=\"1\"}",
            "# TYPE a gauge",
        ] {
            assert_eq!(Selector::parse(text), None, "{text}");
        }
    }
}
