//! The charts of the target's own metrics, which `--observe` read: one for each URL and metric.

mod levels;

use results::run::{
    OBSERVED_STEPS_MAX, ObservedSeries, ObservedTarget, PROCESS_CPU, PROCESS_FILES, PROCESS_MEMORY,
};
use results::{Micros, Window};
use serde_json::{Value, json};

use self::levels::Level;
use super::TimeCharts;
use crate::marks::Mark;
use crate::plot::{Line, Unit, Zeros};

/// Values in this range are readable on an axis without a factor.
const PLAIN_RANGE: std::ops::Range<f64> = 0.01..100_000.0;
const BYTE_UNITS: [&str; 5] = ["bytes", "KiB", "MiB", "GiB", "TiB"];
/// The highest number of one of those units, beyond which the next is used.
const BYTE_UNIT_COUNT_MAX: f64 = 10_000.0;

/// The unit in which a chart shows its values.
#[derive(Debug, PartialEq)]
struct Scale {
    /// The size of the unit, in the metric's own.
    size: f64,
    name: Option<String>,
}

impl TimeCharts<'_> {
    /// A section for each URL. The charts have the marks of the overview, whose labels serve them
    /// too.
    pub(crate) fn observed(&self) -> Vec<Value> {
        let marks = &self.overview_marks();
        let section = |target: &ObservedTarget| {
            let points = self.steps_of(target);
            let charts = by_metric(&target.series)
                .into_iter()
                .map(|series| self.observed_chart(target, &series, &points, marks));
            json!({
                "url": target.url,
                "about": about(target),
                "remarks": target.remarks(),
                "charts": charts.collect::<Vec<_>>(),
            })
        };
        self.result
            .details
            .observed
            .targets
            .iter()
            .map(section)
            .collect()
    }

    /// The periods of the target's values, up to the end of the run.
    fn steps_of(&self, target: &ObservedTarget) -> Vec<Window> {
        let edge = |index: u64| Micros(target.step_us.0.saturating_mul(index)).min(self.run.until);
        let steps = (0..OBSERVED_STEPS_MAX).map(|index| Window {
            from: edge(index),
            until: edge(index + 1),
        });
        steps.take_while(|it| it.from < it.until).collect()
    }

    fn observed_chart(
        &self,
        target: &ObservedTarget,
        series: &[&ObservedSeries],
        points: &[Window],
        marks: &[Mark],
    ) -> Value {
        let expected = target.expected.iter();
        let expected = expected.filter(|reads| reads.name == series[0].name);
        let levels: Vec<Level> = expected
            .flat_map(|reads| Level::all_of(reads, series.len() > 1))
            .collect();

        let values = series
            .iter()
            .flat_map(|it| it.values.iter().take(points.len()));
        let values = values.flatten().map(|value| f64::from(*value));
        let peak = values
            .chain(levels.iter().map(|level| level.value))
            .fold(0.0, |peak, it| it.abs().max(peak));
        let scale = Scale::of(series[0], peak);

        let names: Vec<String> = series.iter().map(|it| line_name(it)).collect();
        let lines = series.iter().zip(&names).map(|(series, name)| {
            let value = |index| Some(f64::from((*series.values.get(index)?)?) / scale.size);
            Line {
                name,
                values: (0..points.len()).map(value).collect(),
            }
        });
        let title = title(series[0], &scale);
        let mut plot = self.time_plot(title, points, Unit::Number, lines.collect(), marks);
        for level in &levels {
            plot.lines.push(level.line(points, scale.size));
            plot.meanings.push(level.meaning);
        }
        plot.zeros = Zeros::Drawn;
        let mut chart = plot.lay_out();
        chart["lanes"] = json!({"rows": []});
        chart
    }
}

/// Groups the series by name, in the order of their first appearance.
fn by_metric(series: &[ObservedSeries]) -> Vec<Vec<&ObservedSeries>> {
    let mut groups = Vec::<Vec<&ObservedSeries>>::new();
    for one in series {
        match groups.iter_mut().find(|it| it[0].name == one.name) {
            Some(group) => group.push(one),
            None => groups.push(vec![one]),
        }
    }
    groups
}

fn about(target: &ObservedTarget) -> String {
    let mut text = format!("Read every {}", target.interval_us);
    if let Some(shard) = target.shard {
        text += &format!(" by shard {shard}");
    }
    if target.step_us > target.interval_us {
        text += &format!(", and shown as means over {}", target.step_us);
    }
    text + "."
}

fn title(series: &ObservedSeries, scale: &Scale) -> String {
    let mut title = match series.name.as_str() {
        PROCESS_CPU if series.is_rate => "CPU".to_owned(),
        PROCESS_MEMORY => "Resident memory".to_owned(),
        PROCESS_FILES => "Open files".to_owned(),
        name if series.is_rate => format!("{name} per second"),
        name => name.to_owned(),
    };
    if let Some(unit) = &scale.name {
        title += &format!(" ({unit})");
    }
    title
}

/// The labels, or the metric's name if there are none.
fn line_name(series: &ObservedSeries) -> String {
    if series.labels.is_empty() {
        return series.name.clone();
    }
    let labels: Vec<String> = series
        .labels
        .iter()
        .map(|(name, value)| format!("{name}=\"{value}\""))
        .collect();
    labels.join(", ")
}

impl Scale {
    /// `peak` is the highest absolute value.
    fn of(series: &ObservedSeries, peak: f64) -> Self {
        let named = |size, name: &str| Self {
            size,
            name: Some(name.to_owned()),
        };
        if series.name == PROCESS_CPU && series.is_rate {
            return named(0.01, "% of one core");
        }
        if series.name.trim_end_matches("_total").ends_with("_bytes") {
            let mut units = (0..).map(|power| 1_024_f64.powi(power)).zip(BYTE_UNITS);
            if let Some((size, name)) = units.find(|(size, _)| peak / size < BYTE_UNIT_COUNT_MAX) {
                return named(size, name);
            }
        }
        if peak == 0.0 || PLAIN_RANGE.contains(&peak) {
            return Self {
                size: 1.0,
                name: None,
            };
        }
        let exponent = 3 * (peak.log10() / 3.0).floor() as i32;
        let name = match exponent {
            -6 => "millionths".to_owned(),
            -3 => "thousandths".to_owned(),
            3 => "thousands".to_owned(),
            6 => "millions".to_owned(),
            _ => format!("in units of 1e{exponent}"),
        };
        named(10_f64.powi(exponent), &name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn title_names_the_unit_of_the_axis() {
        for (name, is_rate, peak, expected_title, expected_peak) in [
            (PROCESS_CPU, true, 1.5, "CPU (% of one core)", 150.0),
            (
                PROCESS_MEMORY,
                false,
                52_428_800.0,
                "Resident memory (MiB)",
                50.0,
            ),
            (
                "sent_bytes_total",
                true,
                20_480.0,
                "sent_bytes_total per second (KiB)",
                20.0,
            ),
            ("queue", false, 0.0, "queue", 0.0),
            ("rows", false, 2e7, "rows (millions)", 20.0),
            (
                "wait_seconds",
                false,
                4e-5,
                "wait_seconds (millionths)",
                40.0,
            ),
            (
                "limit_bytes",
                false,
                9e18,
                "limit_bytes (in units of 1e18)",
                9.0,
            ),
        ] {
            let series = ObservedSeries {
                name: name.to_owned(),
                labels: Default::default(),
                is_rate,
                values: Vec::new(),
            };
            let scale = Scale::of(&series, peak);
            assert_eq!(title(&series, &scale), expected_title);
            assert!((peak / scale.size - expected_peak).abs() < 1e-6, "{name}");
        }
    }
}
