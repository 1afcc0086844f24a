//! Lays out a line chart for the HTML template: its axes, its SVG paths, and the data with which
//! `report.js` redraws it.
//!
//! The SVG is stretched to the page's width, and the labels are HTML, so they keep their size. The
//! script repeats the choice of ticks and the formats of this file.

use std::ops::Range;

use results::{Micros, grouped};
use serde::Serialize;
use serde_json::{Value, json};

use crate::marks::{self, Mark};
use crate::palette::{self, Meaning};

/// The width and the height of the SVG's coordinate system.
pub(crate) const SIZE: f64 = 1_000.0;
/// Longer series keep the maximum of neighbouring points, so that peaks stay visible. Zooming
/// reveals the others.
const POINTS_MAX: usize = 520;
const X_INTERVALS_MAX: f64 = 6.0;
const Y_INTERVALS_MAX: f64 = 6.0;
/// The space above the highest value, and below the lowest if that is negative.
const HEADROOM: f64 = 1.08;
/// Beyond [`TIME_STEPS`], ticks are a round multiple of this apart.
const HALF_DAY_SECONDS: f64 = 43_200.0;
/// Round distances between the ticks of a time axis, in seconds.
const TIME_STEPS: [f64; 16] = [
    1.0, 2.0, 5.0, 10.0, 15.0, 30.0, 60.0, 120.0, 300.0, 600.0, 900.0, 1_800.0, 3_600.0, 7_200.0,
    14_400.0, 21_600.0,
];

/// The horizontal axis.
#[derive(Clone, Copy, Serialize)]
#[serde(tag = "kind", rename_all = "lowercase")]
pub(crate) enum Axis {
    /// Seconds since the start of the run. Each point covers `step` of them; the last may cover
    /// fewer.
    Time {
        step: f64,
        /// The start as Unix time, unless the run was in virtual time.
        started_at_ms: Option<i64>,
    },
    /// The number of nines: 1 is p90, and 2 is p99.
    Percentile,
    Agents,
}

/// The unit of the values.
#[derive(Clone, Copy, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Unit {
    Micros,
    Number,
}

/// Whether a line whose values are all zero is drawn.
#[derive(Clone, Copy)]
pub(crate) enum Zeros {
    Omitted,
    Drawn,
}

pub(crate) struct Line<'a> {
    pub(crate) name: &'a str,
    /// One for each position of the plot. `None` is a gap.
    pub(crate) values: Vec<Option<f64>>,
}

pub(crate) struct Plot<'a> {
    pub(crate) title: String,
    pub(crate) axis: Axis,
    /// The horizontal axis runs from zero to this value.
    pub(crate) end: f64,
    pub(crate) positions: Vec<f64>,
    pub(crate) unit: Unit,
    pub(crate) lines: Vec<Line<'a>>,
    /// One for each line.
    pub(crate) meanings: Vec<Meaning>,
    pub(crate) zeros: Zeros,
    pub(crate) marks: &'a [Mark],
}

/// The SVG paths of one line.
struct Paths {
    path: String,
    dots: String,
}

impl Plot<'_> {
    /// For a chart of request rates, whose lines are named after how the requests ended.
    pub(crate) fn colored_by_outcome(mut self) -> Self {
        let names = self.lines.iter().map(|it| it.name);
        self.meanings = names.map(Meaning::of_outcome).collect();
        self
    }

    /// The values for the template's `figure` macro. Lines without values are left out.
    pub(crate) fn lay_out(&self) -> Value {
        let is_drawn = |line: &Line<'_>| match self.zeros {
            Zeros::Omitted => highest(&line.values) > Some(0.0),
            Zeros::Drawn => highest(&line.values).is_some(),
        };
        let stroked = self.lines.iter().zip(palette::strokes(&self.meanings));
        let lines: Vec<_> = stroked.filter(|(line, _)| is_drawn(line)).collect();
        if lines.is_empty() {
            return json!({"title": self.title});
        }

        let all_values: Vec<_> = lines
            .iter()
            .flat_map(|(it, _)| &it.values)
            .copied()
            .collect();
        let range = vertical_range(&all_values);
        let drawn = lines.iter().map(|(line, stroke)| {
            let Paths { path, dots } = self.paths(line, &range);
            json!({"name": line.name, "stroke": stroke, "path": path, "dots": dots})
        });

        let values = lines.iter().map(|(line, _)| {
            line.values
                .iter()
                .map(|it| it.map_or(Value::Null, compact))
                .collect::<Value>()
        });
        let data = json!({
            "axis": self.axis,
            "end": self.end,
            "unit": self.unit,
            "positions": self.positions,
            "lines": values.collect::<Value>(),
            "marks": self.marks,
        });

        json!({
            "title": self.title,
            "end": self.end,
            "lines": drawn.collect::<Value>(),
            "x_ticks": ticks(&(0.0..self.end), self.axis.tick_step(self.end), |it| self.axis.format(it)),
            "y_ticks": vertical_ticks(&range, self.unit),
            "bands": marks::bands(self.marks, self.end),
            "lanes": marks::lanes(self.marks, self.end),
            "data": data.to_string(),
        })
    }

    /// The path of a line, and that of its dots. A point gets a dot if it has no neighbour or is a
    /// fleet size.
    fn paths(&self, line: &Line<'_>, range: &Range<f64>) -> Paths {
        let group = self.positions.len().div_ceil(POINTS_MAX).max(1);
        let groups = self.positions.chunks(group).zip(line.values.chunks(group));
        let points: Vec<Option<String>> = groups
            .map(|(positions, values)| {
                let x = positions[positions.len() / 2] / self.end * SIZE;
                let y = SIZE - share(highest(values)?, range) * SIZE;
                Some(format!("{x:.1} {y:.0}"))
            })
            .collect();
        let mut path = String::new();
        let mut dots = String::new();
        for segment in points.split(Option::is_none) {
            let segment: Vec<&str> = segment.iter().flatten().map(String::as_str).collect();
            if segment.len() > 1 {
                path += &format!("M{}", segment.join("L"));
            }
            if segment.len() == 1 || matches!(self.axis, Axis::Agents) {
                dots.extend(segment.iter().map(|point| format!("M{point}h.01")));
            }
        }
        Paths { path, dots }
    }
}

impl Axis {
    fn tick_step(self, span: f64) -> f64 {
        let least = span / X_INTERVALS_MAX;
        match self {
            Self::Time { .. } => {
                let listed = TIME_STEPS.into_iter().find(|it| *it >= least);
                listed.unwrap_or_else(|| {
                    HALF_DAY_SECONDS * round_step(least / HALF_DAY_SECONDS).max(1.0)
                })
            }
            Self::Percentile => round_step(least),
            Self::Agents => round_step(least).max(1.0),
        }
    }

    fn format(self, position: f64) -> String {
        match self {
            Self::Time { .. } => Micros::from_seconds(position as u64).format_elapsed(),
            Self::Percentile if position == 0.0 => "min".to_owned(),
            Self::Percentile => format!("p{}", number(100.0 - 10_f64.powf(2.0 - position))),
            Self::Agents => number(position),
        }
    }
}

impl Unit {
    pub(crate) fn format(self, value: f64) -> String {
        match self {
            Self::Micros if value > 0.0 => Micros(value.round() as u64).to_string(),
            Self::Micros | Self::Number => number(value),
        }
    }
}

fn highest(values: &[Option<f64>]) -> Option<f64> {
    values.iter().flatten().copied().reduce(f64::max)
}

/// The smallest of 1, 2 and 5 times a power of ten that is at least `least`.
fn round_step(least: f64) -> f64 {
    let power = 10_f64.powf(least.log10().floor());
    let steps = [1.0, 2.0, 5.0].map(|it| it * power);
    let step = steps.into_iter().find(|it| *it >= least);
    step.unwrap_or(10.0 * power)
}

/// The range of the vertical axis, which includes zero.
pub(crate) fn vertical_range(values: &[Option<f64>]) -> Range<f64> {
    let bottom = values.iter().flatten().copied().fold(0.0, f64::min);
    let top = values.iter().flatten().copied().fold(0.0, f64::max);
    if bottom < top {
        HEADROOM * bottom..HEADROOM * top
    } else {
        0.0..HEADROOM
    }
}

pub(crate) fn vertical_ticks(range: &Range<f64>, unit: Unit) -> Vec<Value> {
    let step = round_step((range.end - range.start) / Y_INTERVALS_MAX);
    ticks(range, step, |it| unit.format(it))
}

/// The position of a value on an axis, from 0 to 1.
pub(crate) fn share(value: f64, range: &Range<f64>) -> f64 {
    (value - range.start) / (range.end - range.start)
}

/// The multiples of `step` in `range` or at its end, each with its label and its position in
/// percent.
fn ticks(range: &Range<f64>, step: f64, format: impl Fn(f64) -> String) -> Vec<Value> {
    let indexes = (range.start / step) as i64..=(range.end / step) as i64;
    let values = indexes.map(|index| index as f64 * step);
    let tick = |value| json!({"text": format(value), "at": marks::percent(share(value, range))});
    values.map(tick).collect()
}

fn number(value: f64) -> String {
    if value < 0.0 {
        format!("-{}", number(-value))
    } else if value >= 1_000.0 {
        grouped(value.round() as u64)
    } else {
        ((value * 1e4).round() / 1e4).to_string()
    }
}

/// Keeps the page small: a whole number from 100 on, and three significant digits below.
fn compact(value: f64) -> Value {
    if value.abs() >= 100.0 || value.fract() == 0.0 {
        return json!(value.round() as i64);
    }
    let scale = 10_f64.powf(2.0 - value.abs().log10().floor());
    json!((value * scale).round() / scale)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lay_out(values: Vec<Option<f64>>) -> Value {
        let plot = Plot {
            title: "title".to_owned(),
            axis: Axis::Time {
                step: 1.0,
                started_at_ms: None,
            },
            end: values.len() as f64,
            positions: (0..values.len()).map(|it| it as f64 + 0.5).collect(),
            unit: Unit::Micros,
            lines: vec![Line {
                name: "p50",
                values,
            }],
            meanings: vec![Meaning::Neutral],
            zeros: Zeros::Omitted,
            marks: &[],
        };
        plot.lay_out()
    }

    fn labels(ticks: &Value) -> Vec<&str> {
        ticks
            .as_array()
            .unwrap()
            .iter()
            .map(|it| it["text"].as_str().unwrap())
            .collect()
    }

    #[test]
    fn gaps_break_the_line_and_a_lone_point_is_a_dot() {
        let chart = lay_out(vec![Some(0.0), Some(1_080.0), None, Some(2_000.0)]);
        assert_eq!(chart["lines"][0]["path"], "M125.0 1000L375.0 500");
        assert_eq!(chart["lines"][0]["dots"], "M875.0 74h.01");
        assert_eq!(
            labels(&chart["y_ticks"]),
            ["0", "500 µs", "1 ms", "1.5 ms", "2 ms"]
        );
    }

    #[test]
    fn long_series_keeps_its_peak_in_the_path_and_every_value_in_the_data() {
        let mut values = vec![Some(1.0); 7_200];
        values[4_321] = Some(5_000.0);
        let chart = lay_out(values);
        let path = chart["lines"][0]["path"].as_str().unwrap();
        assert!(path.split('L').count() <= POINTS_MAX);
        assert_eq!(path.matches(" 74L").count(), 1);
        let data: Value = serde_json::from_str(chart["data"].as_str().unwrap()).unwrap();
        assert_eq!(data["lines"][0][4_321], 5_000);
        assert_eq!(
            labels(&chart["x_ticks"]),
            ["0 s", "30 min", "60 min", "90 min", "2 h"]
        );
    }

    #[test]
    fn axis_extends_below_zero_for_negative_values() {
        assert_eq!(
            vertical_range(&[Some(-50.0), None, Some(25.0)]),
            -54.0..27.0
        );
        assert_eq!(vertical_range(&[Some(0.0)]), 0.0..HEADROOM);
        let ticks = ticks(&(-2_500.0..1_500.0), 1_000.0, number);
        assert_eq!(labels(&ticks.into()), ["-2,000", "-1,000", "0", "1,000"]);
        assert_eq!(
            [-120.4, -0.123_4].map(compact),
            [json!(-120), json!(-0.123)]
        );
    }

    #[test]
    fn series_without_values_has_no_plot() {
        for values in [vec![], vec![None], vec![Some(0.0)]] {
            assert_eq!(lay_out(values), json!({"title": "title"}));
        }
    }
}
