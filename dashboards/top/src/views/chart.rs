//! A line chart over the run's time, with labelled axes and marked fault periods.
//!
//! ratatui's [`Chart`] draws the lines. The axes are drawn here, because it spaces labels evenly
//! instead of placing them at their values. Without colours or Unicode, each series is drawn with
//! its own character.

use ratatui::buffer::Buffer;
use ratatui::layout::Rect;
use ratatui::symbols::Marker;
use ratatui::text::{Line, Span};
use ratatui::widgets::{Axis, Chart, Dataset, GraphType, Widget as _};
use record::Micros;

use super::Scene;
use crate::text::{Aggregation, display_width, flow, span};
use crate::theme::{Theme, Tone};

/// The width of the value labels and the vertical axis.
const GUTTER: u16 = 7;
/// The time axis covers at least this many seconds, unless the run is shorter.
const SECONDS_MIN: f64 = 30.0;
/// The minimum number of columns between two time labels.
const TICK_COLUMNS: f64 = 8.0;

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

impl TimeChart {
    pub(super) fn legend(&self, theme: Theme, width: u16) -> Vec<Line<'static>> {
        let item = |series: &Series| {
            let text = match uses_symbols(theme) {
                true => format!("{} {}", series.symbol, series.legend),
                false => format!("•{}", series.legend),
            };
            span(theme, series.tone, text)
        };
        flow(self.series.iter().map(item).collect(), width)
    }

    /// Draws the plot, with the time axis in the last two rows.
    pub(super) fn draw(&self, scene: &Scene<'_>, buffer: &mut Buffer, area: Rect) {
        let area = area.intersection(buffer.area);
        if area.height < 4 || area.width < GUTTER + 8 {
            return;
        }
        let plot = Rect {
            x: area.x + GUTTER,
            width: area.width - GUTTER,
            height: area.height - 2,
            ..area
        };
        let time = TimeAxis::new(scene, plot);
        let columns: Vec<_> = (self.series.iter())
            .map(|series| self.by_column(series, &time))
            .collect();
        let values = columns.iter().flatten().flatten().map(|point| point.1);
        let scale = Scale::new(self.unit, values);
        let segments: Vec<_> = columns.iter().map(|it| segments(it)).collect();
        let mut datasets = Vec::new();
        for (series, segments) in self.series.iter().zip(&segments) {
            let marker = match uses_symbols(scene.theme) {
                true => Marker::Custom(series.symbol),
                false => Marker::Braille,
            };
            datasets.extend(segments.iter().map(|it| {
                Dataset::default()
                    .data(it)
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
        time.draw(scene.theme, buffer);
        time.mark_faults(scene, buffer);
    }

    /// Reduces a series to one point per column, in the coordinates of the plot.
    fn by_column(&self, series: &Series, time: &TimeAxis) -> Vec<Option<(f64, f64)>> {
        let columns = (series.points).chunk_by(|a, b| time.column(a.0) == time.column(b.0));
        let point = |points: &[(f64, Option<f64>)]| {
            let values = points.iter().map(|point| point.1);
            let value = match self.unit {
                Unit::Latency => Aggregation::Max.of(values)?.max(1.0).log10(),
                Unit::Count => Aggregation::Mean.of(values)?,
            };
            let at = Aggregation::Mean.of(points.iter().map(|point| Some(point.0)))?;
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
        let width = usize::from(GUTTER - 1);
        for y in 0..plot.height {
            let text = match self.ticks.iter().find(|(value, _)| row(*value) == y) {
                Some((_, label)) => format!("{label:>width$}┤"),
                None => format!("{:width$}│", ""),
            };
            let text = span(theme, Tone::Muted, text);
            buffer.set_span(plot.x - GUTTER, plot.y + y, &text, GUTTER);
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

/// The horizontal axis, in seconds of the run.
struct TimeAxis {
    from: f64,
    until: f64,
    plot: Rect,
}

impl TimeAxis {
    fn new(scene: &Scene<'_>, plot: Rect) -> Self {
        let now = scene.now.at.as_seconds();
        let first = now - scene.history.length().as_seconds();
        // Include the start of the run while the history reaches back to it.
        let from = if first <= 2.0 { 0.0 } else { first };
        let shortest = scene.now.duration.as_seconds().clamp(1.0, SECONDS_MIN);
        Self {
            from,
            until: now.max(from + shortest),
            plot,
        }
    }

    fn column(&self, seconds: f64) -> u16 {
        let share = ((seconds - self.from) / (self.until - self.from)).clamp(0.0, 1.0);
        self.plot.x + (share * f64::from(self.plot.width - 1)).round() as u16
    }

    fn draw(&self, theme: Theme, buffer: &mut Buffer) {
        let (plot, style) = (self.plot, theme.style(Tone::Muted));
        let rule = format!("└{}", "─".repeat(usize::from(plot.width)));
        buffer.set_string(plot.x - 1, plot.bottom(), rule, style);
        let step = tick_step((self.until - self.from) * TICK_COLUMNS / f64::from(plot.width));
        let mut free_from = 0;
        for tick in (self.from / step as f64).ceil() as u64..=(self.until / step as f64) as u64 {
            let seconds = tick * step;
            let label = match step {
                0..120 => format!("{seconds} s"),
                120..3_600 => format!("{} min", seconds / 60),
                _ => format!("{} h", seconds / 3_600),
            };
            let (x, width) = (self.column(seconds as f64), label.len() as u16);
            let left = x.saturating_sub(width / 2);
            let left = left.min(plot.right().saturating_sub(width));
            if left >= free_from {
                buffer.set_string(x, plot.bottom(), "┬", style);
                buffer.set_string(left, plot.bottom() + 1, label, style);
                free_from = left + width + 1;
            }
        }
    }

    /// Shades the fault periods and names them on the axis. Overlapping periods share a label.
    fn mark_faults(&self, scene: &Scene<'_>, buffer: &mut Buffer) {
        let (theme, plot, now) = (scene.theme, self.plot, scene.now.at);
        let column = |at: Micros| self.column(at.min(now).as_seconds());
        let mut bands: Vec<(u16, u16, &str, usize)> = Vec::new();
        for fault in scene.faults {
            let window = fault.window;
            if window.from > now || window.until.as_seconds() < self.from {
                continue;
            }
            let (left, right) = (column(window.from), column(window.until));
            match bands.last_mut() {
                Some((_, end, _, others)) if left <= *end => {
                    *end = right.max(*end);
                    *others += 1;
                }
                _ => bands.push((left, right, &fault.name, 0)),
            }
        }
        let style = theme.style(Tone::Fault);
        for (left, right, name, others) in bands {
            let width = right.saturating_sub(left) + 1;
            let band = Rect {
                x: left,
                width,
                ..plot
            };
            buffer.set_style(band, theme.shading());
            for position in (Rect { width: 1, ..band }).positions() {
                if buffer[position].symbol() == " " {
                    buffer[position].set_symbol("┊").set_style(style);
                }
            }
            buffer.set_string(left, plot.bottom(), "━".repeat(width.into()), style);
            let labels = match others {
                0 => [name.to_owned(), "fault".to_owned()],
                _ => [
                    format!("{name} +{others}"),
                    format!("{} faults", others + 1),
                ],
            };
            let fits = |label: &String| display_width(label) + 2 <= usize::from(width);
            if let Some(label) = labels.into_iter().find(fits) {
                buffer.set_span(left + 1, plot.bottom(), &Span::styled(label, style), width);
            }
        }
    }
}

/// The shortest round number of seconds that is at least `seconds`.
fn tick_step(seconds: f64) -> u64 {
    let steps = [1, 2, 5, 10, 15, 30, 60, 120, 300, 600, 1_800];
    let step = steps.into_iter().find(|step| *step as f64 >= seconds);
    step.unwrap_or_else(|| (seconds / 3_600.0).ceil() as u64 * 3_600)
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
