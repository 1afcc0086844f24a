//! The Generator view: resource usage and lateness, which show whether the generator is the
//! bottleneck.

use ratatui::layout::Rect;
use ratatui::text::Line;
use record::Micros;
use record::evaluation::grouped;
use record::series::Gauge;

use super::Scene;
use crate::history::Quantile;
use crate::text::{self, Aggregation, format_bytes, format_limit, line, max_value, rule, span};
use crate::theme::Tone;

/// The width of the labels before a chart.
const LABEL_WIDTH: usize = 36;

/// One value per second.
struct Chart {
    values: Vec<Option<f64>>,
    last: Option<f64>,
    /// The value at the chart's full height.
    top: f64,
}

impl Chart {
    /// Scales the chart to its maximum value, but to no less than `at_least`.
    fn new(values: Vec<Option<f64>>, at_least: f64) -> Self {
        Self {
            last: values.last().copied().flatten(),
            top: max_value([&values]).max(at_least),
            values,
        }
    }
}

pub(super) fn lines(scene: &Scene<'_>, body: Rect) -> Vec<Line<'static>> {
    let theme = scene.theme;
    let width = usize::from(body.width).saturating_sub(LABEL_WIDTH + 1);
    // The five charts share the height that the other seven lines leave.
    let height = (usize::from(body.height).saturating_sub(7) / 5).clamp(1, 6);
    let chart_lines = |name: &str, format_value: &dyn Fn(f64) -> String, chart: Chart| {
        let last = chart.last.map_or_else(|| "-".to_owned(), format_value);
        let any = chart.values.iter().flatten().next();
        let max = any.map(|_| max_value([&chart.values]));
        let max = max.map_or_else(|| "-".to_owned(), format_value);
        let labels = [format!("{name:<13} {last}"), format!("{:>13} {max}", "max")];
        let bars = text::bar_chart(&chart.values, chart.top, Aggregation::Max, width, height);
        let row = |(row, bars): (usize, String)| {
            let label = labels.get(row).map_or("", String::as_str);
            let mut line = line(
                theme,
                Tone::Plain,
                format!(" {label:<width$} ", width = LABEL_WIDTH - 2),
            );
            line.push_span(span(theme, Tone::Pending, bars));
            line
        };
        bars.into_iter().enumerate().map(row).collect::<Vec<_>>()
    };
    let plain =
        |name: &str, value: String| line(theme, Tone::Plain, format!(" {name:<13} {value}"));
    let mut lines = vec![rule(
        theme,
        body.width,
        "Resource usage, including an embedded mock portal",
    )];
    let cpu = Chart::new(
        scene
            .history
            .curve(|point| Some(point.generator?.cpu_share)),
        1.0,
    );
    let cores = |share: f64| format!("{share:.2} of a core");
    lines.extend(chart_lines("CPU", &cores, cpu));
    let memory = Chart::new(
        scene
            .history
            .curve(|point| Some(point.generator?.rss_bytes as f64)),
        0.0,
    );
    let size = |size: f64| format_bytes(size as u64);
    lines.extend(chart_lines("memory", &size, memory));
    let now = scene.now.generator.as_ref();
    let or_dash = |value: Option<String>| value.unwrap_or_else(|| "-".to_owned());
    let files = now.map(|now| {
        format!(
            "{} of {}",
            grouped(now.files),
            format_limit(now.files_limit)
        )
    });
    lines.push(plain("open files", or_dash(files)));
    lines.push(plain(
        "connections",
        grouped(scene.now.gauges[Gauge::Connected]),
    ));
    lines.push(plain(
        "processes",
        or_dash(now.map(|now| grouped(now.processes))),
    ));
    lines.push(rule(
        theme,
        body.width,
        "Lateness: delay between a request's scheduled and actual start",
    ));
    let curves = Quantile::ALL.map(|quantile| {
        let value_of = |percentiles| quantile.of(&percentiles).0 as f64;
        scene.history.curve(|point| point.lateness.map(value_of))
    });
    let top = max_value(&curves);
    for (quantile, values) in Quantile::ALL.iter().zip(curves) {
        let time = |time: f64| Micros(time as u64).to_string();
        lines.extend(chart_lines(quantile.name(), &time, Chart::new(values, top)));
    }
    lines
}
