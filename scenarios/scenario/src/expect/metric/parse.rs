//! The table of a `metric` expectation in a scenario file.

use results::run::MetricLimit;
use serde_json::{Value, json};

use super::{Metric, Selector};
use crate::expect::parse_limit::exactly_one;
use crate::expect::time_range::TimeRange;
use crate::format::form::leaf::{Name, number};
use crate::format::form::time::{EndTime, StartTime};
use crate::format::form::{FromToml, Located, Node, Reader, form};
use crate::format::validation::Suggestion;
use crate::timeline::schedule::Schedule;

pub(super) const BINARY_UNITS: [(&str, f64); 4] = [
    ("KiB", 1_024.0),
    ("MiB", 1_048_576.0),
    ("GiB", 1_073_741_824.0),
    ("TiB", 1_099_511_627_776.0),
];
const DECIMAL_UNITS: [(&str, f64); 4] = [("kB", 1e3), ("MB", 1e6), ("GB", 1e9), ("TB", 1e12)];
/// Far below the number that stands for an infinite read.
const AMOUNT_MAX: f64 = 1e30;

form! {
    /// A limit on one series of the target's own Prometheus metrics, which `--observe` reads.
    pub(crate) struct MetricForm {
        /// The metric's name, with any labels that are needed to select one series, such as
        /// 'db_connections{pool="main"}'.
        name: Selector, required;
        /// The highest value that any read may have: a number, or a size such as "512MiB". For a
        /// counter, the highest increase per second.
        at_most: Amount, optional;
        /// The lowest value that any read may have. For a counter, the lowest increase per second.
        at_least: Amount, optional;
        /// How far the minimum in the window's last quarter may be above the minimum in its second
        /// quarter, such as "20%". A cache that is still filling looks like a leak.
        grows_at_most: Percentage, optional;
        /// The start of the evaluated window, in whole seconds. Default: the end of the warm-up.
        from: StartTime, optional;
        /// The end of the evaluated window. Default: the end of the run.
        to: EndTime, optional;
        /// Whether the expectation passes if the metrics were read but never had the series, as
        /// with a counter of errors that appears with the first error. Default false: the verdict
        /// is then NO_DATA.
        allow_empty: bool, optional;
        /// Not allowed here, because the target's metrics do not belong to a population.
        population: Name, optional;
    }
}

impl MetricForm {
    pub(crate) fn validate(
        self,
        location: &Located<()>,
        schedule: &Schedule<'_>,
        reader: &mut Reader,
    ) -> Option<Metric> {
        if let Some(population) = self.population.valid() {
            let message = "does not apply: the target's metrics do not belong to a population";
            reader.report_at(population, message, None);
        }
        let during = TimeRange::from_raw(self.from, self.to, schedule, reader);

        let at_most = self.at_most.map(|it| MetricLimit::AtMost(it.0));
        let at_least = self.at_least.map(|it| MetricLimit::AtLeast(it.0));
        let growth = self.grows_at_most.map(|it| MetricLimit::GrowsAtMost(it.0));
        let limits = vec![
            ("at_most", at_most),
            ("at_least", at_least),
            ("grows_at_most", growth),
        ];
        let limit = exactly_one(location, limits, reader);

        Some(Metric {
            selector: self.name.value()?,
            limit: limit?,
            during: during?,
        })
    }
}

impl FromToml for Selector {
    fn read(node: &Node<'_>, reader: &mut Reader) -> Option<Self> {
        let selector = Self::parse(&String::read(node, reader)?);
        if selector.is_none() {
            let forms = r#"a name such as "db_connections", or 'db_connections{pool="main"}'"#;
            let message = "is not a series; PromQL and patterns are not supported";
            reader.report(node, message, Some(Suggestion::Write(forms.to_owned())));
        }
        selector
    }

    fn schema() -> Value {
        json!({ "type": "string", "minLength": 1 })
    }
}

/// A number, or a size in bytes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Amount(f64);

impl FromToml for Amount {
    fn read(node: &Node<'_>, reader: &mut Reader) -> Option<Self> {
        let size = |text: &str| {
            let mut units = BINARY_UNITS.into_iter().chain(DECIMAL_UNITS);
            units.find_map(|(unit, bytes)| Some(number_before(unit, text)? * bytes))
        };
        let amount = node.value.as_str().map_or_else(|| number(node), size);
        let amount = amount.filter(|amount| amount.abs() <= AMOUNT_MAX);
        match (amount, node.value.as_str()) {
            (Some(_), _) => {}
            (None, Some(_)) => {
                let units = BINARY_UNITS.into_iter().chain(DECIMAL_UNITS);
                let units: Vec<_> = units.map(|(unit, _)| unit).collect();
                let message = format!(
                    "expected a number without quotes, or a size such as \"512MiB\" in one of {}",
                    units.join(", ")
                );
                reader.report(node, message, None);
            }
            (None, None) => {
                reader.report_type_error(node, "a number up to 1e30, or a size such as \"512MiB\"");
            }
        }
        amount.map(Self)
    }

    fn schema() -> Value {
        json!({ "oneOf": [
            { "type": "number" },
            { "type": "string", "pattern": "^[0-9]+(\\.[0-9]+)? ?([KMGT]iB|[kMGT]B)$" },
        ] })
    }
}

/// A share that may exceed 100 %. It needs its percent sign, because `1` could also mean one
/// connection or one percent.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Percentage(f64);

impl FromToml for Percentage {
    fn read(node: &Node<'_>, reader: &mut Reader) -> Option<Self> {
        let percent = node.value.as_str().and_then(|it| number_before("%", it));
        let percent = percent.filter(|percent| *percent <= AMOUNT_MAX);
        let expected = "a percentage such as \"20%\"";
        match (percent, node.value.as_str()) {
            (Some(_), _) => {}
            (None, Some(text)) if text.ends_with('%') => {
                let message =
                    format!("expected {expected}, with only digits and a point before `%`");
                reader.report(node, message, None);
            }
            (None, Some(_)) => {
                reader.report(node, format!("expected {expected}; `%` is missing"), None);
            }
            (None, None) => reader.report_type_error(node, expected),
        }
        percent.map(|percent| Self(percent / 100.0))
    }

    fn schema() -> Value {
        json!({ "type": "string", "pattern": "^[0-9]+(\\.[0-9]+)? ?%$" })
    }
}

/// The unsigned decimal number in a text that ends with `unit`.
fn number_before(unit: &str, text: &str) -> Option<f64> {
    let digits = text.strip_suffix(unit)?.trim_end();
    let is_decimal = digits.chars().all(|it| it.is_ascii_digit() || it == '.');
    digits.parse().ok().filter(|_| is_decimal)
}
