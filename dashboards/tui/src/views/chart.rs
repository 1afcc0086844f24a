//! A line chart over the run's time, with labelled axes and marked fault periods.
//!
//! ratatui's [`Chart`] draws the lines. The axes are drawn here, because it spaces labels evenly
//! instead of placing them at their values. Without colours or Unicode, each series is drawn with
//! its own character.

use ratatui::buffer::Buffer;
use ratatui::layout::Rect;
use ratatui::symbols::Marker;
use ratatui::text::Span;
use ratatui::widgets::{Axis, Chart, Dataset, GraphType, Widget as _};
use results::snapshot::Percentiles;

use super::Scene;
use super::time_axis::TimeAxis;
use crate::history::{Point, Quantile};
use crate::text::{Aggregation, draw_lines, flow, or_none, rule, span};
use crate::theme::{Theme, Tone};

/// The width of the value labels and the vertical axis.
const GUTTER: u16 = 7;

/// One line of a chart.
pub(super) struct Series {
    /// The name and the current value.
    pub(super) legend: String,
    pub(super) tone: Tone,
    pub(super) symbol: char,
    /// Seconds and values. A missing value is a gap in the line.
    pub(super) points: Vec<(f64, Option<f64>)>,
}

/// The unit of a chart's values.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Unit {
    /// Microseconds on a logarithmic scale. A column shows the maximum of its seconds.
    Latency,
    /// A count or a rate on a linear scale. A column shows the mean.
    Count,
}

pub(super) struct TimeChart {
    pub(super) title: String,
    pub(super) unit: Unit,
    /// Later series are drawn over earlier ones.
    pub(super) series: Vec<Series>,
}

const fn uses_symbols(theme: Theme) -> bool {
    theme.ascii || !theme.color
}

impl Series {
    /// A series with one value for each second of the history.
    pub(super) fn of_history(
        scene: &Scene<'_>,
        legend: String,
        (tone, symbol): (Tone, char),
        value: impl Fn(&Point) -> Option<f64>,
    ) -> Self {
        let points = scene
            .history
            .curve(|point| Some((point.at.as_seconds(), value(point))));
        Self {
            legend,
            tone,
            symbol,
            points: points.into_iter().flatten().collect(),
        }
    }
}

impl TimeChart {
    /// A line for each percentile of a duration. The legend shows the `latest` values.
    pub(super) fn of_percentiles(
        scene: &Scene<'_>,
        title: String,
        latest: Option<Percentiles>,
        percentiles: impl Fn(&Point) -> Option<Percentiles>,
    ) -> Self {
        let series = |quantile: Quantile, style| {
            let latest = or_none(latest.map(|it| quantile.of(&it)));
            let value = |point: &Point| Some(quantile.of(&percentiles(point)?).0 as f64);
            Series::of_history(scene, format!("{} {latest}", quantile.name()), style, value)
        };
        Self {
            title,
            unit: Unit::Latency,
            series: vec![
                series(Quantile::P50, (Tone::Accent, '.')),
                series(Quantile::P95, (Tone::Info, '+')),
                series(Quantile::P99, (Tone::Pending, '*')),
            ],
        }
    }

    /// The title, which says if the scale is logarithmic.
    pub(super) fn heading(&self) -> String {
        match self.unit {
            Unit::Latency => format!("{} (log scale)", self.title),
            Unit::Count => self.title.clone(),
        }
    }

    /// The marker, the name and the current value of each series.
    pub(super) fn legend(&self, theme: Theme) -> Vec<Span<'static>> {
        let item = |series: &Series| {
            let text = if uses_symbols(theme) {
                format!("{} {}", series.symbol, series.legend)
            } else {
                format!("•{}", series.legend)
            };
            span(theme, series.tone, text)
        };
        self.series.iter().map(item).collect()
    }

    /// Draws the heading, the legend, the plot and a time axis of its own, one below the other.
    pub(super) fn draw(&self, scene: &Scene<'_>, buffer: &mut Buffer, area: Rect) {
        let theme = scene.theme;
        let mut lines = vec![rule(theme, area.width, &self.heading())];
        lines.extend(flow(self.legend(theme), area.width));
        draw_lines(theme, buffer, area, &lines);
        let above = lines.len().max(2) as u16;
        if area.height < above + 3 || area.width < GUTTER + 8 {
            return;
        }
        let time = TimeAxis::new(scene, area.x + GUTTER, area.width - GUTTER - 1);
        let rows = Rect {
            y: area.y + above,
            height: area.height - above - 1,
            ..area
        };
        self.draw_plot(scene, buffer, rows, &time);
        buffer.set_string(time.x - 1, rows.bottom(), "└", theme.style(Tone::Muted));
        time.draw(theme, buffer, rows.bottom(), "┬");
    }

    /// Draws the lines in the columns of `time`, and the scale to the left of those.
    pub(super) fn draw_plot(
        &self,
        scene: &Scene<'_>,
        buffer: &mut Buffer,
        rows: Rect,
        time: &TimeAxis,
    ) {
        let plot = time.plot(rows);
        if plot.is_empty() {
            return;
        }
        let columns: Vec<_> = self
            .series
            .iter()
            .map(|series| self.by_column(series, time))
            .collect();
        let values = columns.iter().flatten().flatten().map(|(_, value)| *value);
        let scale = Scale::new(self.unit, values);
        let segments: Vec<_> = columns.iter().map(|it| segments(it)).collect();
        let mut datasets = Vec::new();
        for (series, segments) in self.series.iter().zip(&segments) {
            let marker = if uses_symbols(scene.theme) {
                Marker::Custom(series.symbol)
            } else {
                Marker::Braille
            };
            datasets.extend(segments.iter().map(|segment| {
                Dataset::default()
                    .data(segment)
                    .graph_type(GraphType::Line)
                    .marker(marker)
                    .style(scene.theme.style(series.tone))
            }));
        }
        Chart::new(datasets)
            .x_axis(Axis::default().bounds([time.from, time.until]))
            .y_axis(Axis::default().bounds(scale.bounds))
            .render(plot, buffer);
        scale.draw(scene.theme, buffer, plot);
        time.shade_faults(scene, buffer, rows);
    }

    /// Reduces a series to one point per column, in the coordinates of the plot.
    fn by_column(&self, series: &Series, time: &TimeAxis) -> Vec<Option<(f64, f64)>> {
        let columns = series
            .points
            .chunk_by(|(one, _), (other, _)| time.column(*one) == time.column(*other));
        let point = |points: &[(f64, Option<f64>)]| {
            let values = points.iter().map(|(_, value)| *value);
            let value = match self.unit {
                Unit::Latency => Aggregation::Max.of(values)?.max(1.0).log10(),
                Unit::Count => Aggregation::Mean.of(values)?,
            };
            let at = Aggregation::Mean.of(points.iter().map(|(at, _)| Some(*at)))?;
            Some((at.clamp(time.from, time.until), value))
        };
        columns.map(point).collect()
    }
}

/// Splits a line at its gaps.
fn segments(points: &[Option<(f64, f64)>]) -> Vec<Vec<(f64, f64)>> {
    let parts = points.split(Option::is_none).filter(|it| !it.is_empty());
    parts
        .map(|it| it.iter().flatten().copied().collect())
        .collect()
}

/// The vertical axis.
#[derive(Debug, PartialEq)]
struct Scale {
    bounds: [f64; 2],
    /// The labelled values. An earlier one has priority if two fall into the same row.
    ticks: Vec<(f64, String)>,
}

impl Scale {
    /// A scale with round bounds that include all values.
    fn new(unit: Unit, values: impl Iterator<Item = f64> + Clone) -> Self {
        let max = values.clone().reduce(f64::max);
        match unit {
            Unit::Latency => {
                let low = values.reduce(f64::min).unwrap_or(3.0).floor();
                let high = max.unwrap_or(0.0).ceil().max(low + 1.0);
                let label = |exponent: u32| match exponent {
                    0..3 => format!("{} µs", 10_u32.pow(exponent)),
                    3..6 => format!("{} ms", 10_u32.pow(exponent - 3)),
                    _ => format!("{} s", abbreviated(10_f64.powi(exponent as i32 - 6))),
                };
                let exponents = [high as u32].into_iter().chain(low as u32..high as u32);
                Self {
                    bounds: [low, high],
                    ticks: exponents.map(|it| (f64::from(it), label(it))).collect(),
                }
            }
            Unit::Count => {
                let max = max.unwrap_or(0.0).max(2.0);
                let magnitude = 10_f64.powf(max.log10().floor());
                let candidates = [1.0, 2.0, 3.0, 4.0, 6.0, 8.0].map(|it| it * magnitude);
                let high = candidates.into_iter().find(|it| *it >= max);
                let high = high.unwrap_or(10.0 * magnitude);
                Self {
                    bounds: [0.0, high],
                    ticks: [high, 0.0, high / 2.0]
                        .map(|it| (it, abbreviated(it)))
                        .into(),
                }
            }
        }
    }

    fn draw(&self, theme: Theme, buffer: &mut Buffer, plot: Rect) {
        let [low, high] = self.bounds;
        // Use the same rounding as the plot, which has four Braille dots per row.
        let dots: u16 = if uses_symbols(theme) { 1 } else { 4 };
        let row = |value: f64| {
            let last = f64::from(plot.height) * f64::from(dots) - 1.0;
            ((high - value) / (high - low) * last).round() as u16 / dots
        };
        for y in 0..plot.height {
            let text = match self.ticks.iter().find(|(value, _)| row(*value) == y) {
                Some((_, label)) => format!("{label}┤"),
                None => "│".to_owned(),
            };
            let text = span(theme, Tone::Muted, text);
            let width = (text.width() as u16).min(plot.x);
            buffer.set_span(plot.x - width, plot.y + y, &text, width);
        }
    }
}

/// Formats a round number, such as `1.5k`.
fn abbreviated(value: f64) -> String {
    match value {
        1e6.. => format!("{}M", value / 1e6),
        1e3.. => format!("{}k", value / 1e3),
        _ => value.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn labels(unit: Unit, values: &[f64]) -> Vec<String> {
        let ticks = Scale::new(unit, values.iter().copied()).ticks;
        ticks.into_iter().map(|tick| tick.1).collect()
    }

    #[test]
    fn scales_have_round_bounds() {
        assert_eq!(labels(Unit::Count, &[3.0, 167.0]), ["200", "0", "100"]);
        assert_eq!(labels(Unit::Count, &[2_001.0]), ["3k", "0", "1.5k"]);
        assert_eq!(labels(Unit::Count, &[]), ["2", "0", "1"]);
        let latencies = [700_f64.log10(), 48_000_f64.log10()];
        assert_eq!(
            labels(Unit::Latency, &latencies),
            ["100 ms", "100 µs", "1 ms", "10 ms"]
        );
        assert_eq!(labels(Unit::Latency, &[6.0]), ["10 s", "1 s"]);
    }
}
