//! Charts as SVG. The images contain only numbers; names go into HTML legends, where the template escapes them.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::error::Error;

use plotters::prelude::*;
use record::capacity::{Capacity, Measurement};
use record::latencies::LatencyKind;
use record::micros::Window;
use record::series::Gauge;
use record::{Label as _, Micros, RunResult};
use serde_json::{Value, json};

use crate::tables::{is_error, is_virtual};
use crate::{FaultBand, distribution, faults};

/// Longer series keep the maximum of neighbouring points, so that peaks stay visible.
const POINTS_MAX: usize = 480;
/// Sparse series are averaged until a point covers this many requests, or only [`POINTS_MIN`] points remain.
const REQUESTS_PER_POINT: u64 = 20;
const POINTS_MIN: usize = 60;
/// The percentile axis ends at p99.99.
const NINES: f64 = 4.0;
/// The image's width, and the horizontal extent of the plot inside it.
const WIDTH: u32 = 520;
pub(crate) const PLOT_LEFT: f64 = 56.0;
pub(crate) const PLOT_RIGHT: f64 = 492.0;
/// Legible on light and dark backgrounds.
const COLORS: [RGBColor; 8] = [
    RGBColor(59, 130, 246),
    RGBColor(217, 130, 0),
    RGBColor(16, 163, 117),
    RGBColor(168, 85, 247),
    RGBColor(229, 72, 77),
    RGBColor(6, 172, 202),
    RGBColor(219, 98, 168),
    RGBColor(135, 140, 150),
];
const GREY: RGBColor = RGBColor(128, 128, 128);

/// A name, and values by second or by fleet size. NaN marks a gap.
type Line = (&'static str, Vec<(f64, f64)>);

pub(crate) fn all(result: &RunResult, faults: &[FaultBand]) -> Vec<Value> {
    let series = &result.series;
    let run = Window {
        from: Micros::ZERO,
        ..result.run.window
    };
    let steps: Vec<_> = series.steps(run).collect();
    let requests = result.account.total().started;
    let chunk_size = |steps: usize| {
        let needed = (REQUESTS_PER_POINT * steps as u64).div_ceil(requests.max(1));
        (needed as usize).min(steps / POINTS_MIN).max(1)
    };
    let per_second = |count: &dyn Fn(Window) -> u64| -> Vec<(f64, f64)> {
        let points = steps.chunks(chunk_size(steps.len())).map(|chunk| {
            let sum: u64 = chunk.iter().map(|step| count(*step)).sum();
            let seconds = chunk.len() as u64 * series.width_seconds();
            (chunk[0].from.as_seconds(), sum as f64 / seconds as f64)
        });
        points.collect()
    };
    let means = match chunk_size(steps.len()) as u64 * series.width_seconds() {
        1 => String::new(),
        seconds => format!(" (means over {})", Micros::from_seconds(seconds)),
    };
    let percentiles = |metric| -> Vec<Line> {
        let latencies = series.latencies();
        let steps: Vec<_> = latencies.steps(run).collect();
        [("p50", 0.5), ("p95", 0.95), ("p99", 0.99)]
            .map(|(name, quantile)| -> Line {
                let points = steps.chunks(chunk_size(steps.len())).map(|chunk| {
                    let window = Window {
                        from: chunk[0].from,
                        until: chunk[chunk.len() - 1].until,
                    };
                    let value = latencies.quantile(metric, window, quantile);
                    (window.from.as_seconds(), value.map_or(f64::NAN, ms))
                });
                (name, points.collect())
            })
            .into()
    };
    let bucket = |step: Window| (step.from.0 / 1_000_000 / series.width_seconds()) as usize;
    let rates = record::Endpoint::ALL.iter().map(|it| {
        (
            it.label(),
            per_second(&|step| series.started_in(bucket(step), *it)),
        )
    });
    // In a capacity search, the paused agents would dwarf the running ones.
    let is_shown = |state: &Gauge| *state != Gauge::Waiting || result.capacity.is_none();
    let states = Gauge::STATES.into_iter().filter(is_shown).map(|state| {
        (
            if state == Gauge::ToldToWait {
                "rate_limited"
            } else {
                state.label()
            },
            steps
                .iter()
                .map(|step| {
                    let share = series.shares_during(*step, state).next();
                    (
                        step.from.as_seconds(),
                        share.map_or(f64::NAN, |it| it * result.fleet.agents as f64),
                    )
                })
                .collect(),
        )
    });
    let mut outcomes: Vec<_> = result
        .account
        .total()
        .ended
        .counted()
        .filter(|(outcome, _)| is_error(*outcome))
        .collect();
    outcomes.sort_by_key(|(_, count)| Reverse(*count));
    let (frequent, rare) = outcomes.split_at(outcomes.len().min(COLORS.len() - 1));
    let errors = frequent
        .chunks(1)
        .map(|one| (one[0].0.label(), one))
        .chain([("other", rare)])
        .map(|(name, group)| {
            let count = |step: Window| -> u64 {
                group
                    .iter()
                    .flat_map(|(outcome, _)| {
                        record::Endpoint::ALL
                            .iter()
                            .map(move |it| series.ended_in(bucket(step), *it, *outcome))
                    })
                    .sum()
            };
            (name, per_second(&count))
        });
    let [rates_title, errors_title] =
        ["Requests", "Errors"].map(|it| format!("{it} per second{means}"));
    let mut charts: Vec<(&str, Vec<Line>)> = vec![
        (
            "Response time of successful requests (ms)",
            percentiles(LatencyKind::Response(None)),
        ),
        (rates_title.as_str(), rates.collect()),
        (errors_title.as_str(), errors.collect()),
        ("Agents by state", states.collect()),
    ];
    if !is_virtual(result) {
        charts.push((
            "Generator lateness (ms)",
            percentiles(LatencyKind::Lateness),
        ));
    }
    let shaded = faults::union(faults.iter().map(|it| it.window), run.until);
    charts
        .into_iter()
        .map(|(title, lines)| chart(title, lines, Axis::Time(run.until, &shaded)))
        .collect()
}

fn ms(time: Micros) -> f64 {
    time.as_seconds() * 1e3
}

/// Each endpoint's response time by percentile, as far into the tail as its samples reach.
pub(crate) fn by_percentile(result: &RunResult) -> Value {
    let nines: [f64; 81] = std::array::from_fn(|index| index as f64 * NINES / 80.0);
    let lines = record::Endpoint::ALL.iter().map(|endpoint| -> Line {
        let histogram = distribution::successes(result, Some(*endpoint));
        let reach = (histogram.count() as f64).log10();
        let times = histogram.quantiles(nines.map(|it| 1.0 - 10_f64.powf(-it)));
        let points = nines.into_iter().zip(times.into_iter().flatten().map(ms));
        (
            endpoint.label(),
            points.filter(|it| it.0 <= reach).collect(),
        )
    });
    chart(
        "Response time by percentile (ms)",
        lines.collect(),
        Axis::Percentile,
    )
}

/// The latest measurement of each fleet size in a capacity search.
pub(crate) fn by_agents(capacity: &Capacity) -> Vec<Value> {
    let sizes: BTreeMap<u64, _> = capacity.steps.iter().map(|it| (it.agents, it)).collect();
    let line = |name, value: &dyn Fn(&Measurement) -> Option<f64>| -> Line {
        let points = sizes
            .iter()
            .map(|(agents, it)| (*agents as f64, value(it).unwrap_or(f64::NAN)));
        (name, points.collect())
    };
    let latency = vec![
        line("p50", &|it| Some(ms(it.response?.p50))),
        line("p95", &|it| Some(ms(it.response?.p95))),
        line("p99", &|it| Some(ms(it.response?.p99))),
        line("generator lateness, p99", &|it| it.lateness_p99.map(ms)),
    ];
    let errors = vec![line("errors", &|it| Some(it.error_share? * 100.0))];
    let axis = Axis::Agents {
        largest: sizes.keys().last().copied().unwrap_or(1),
        upper_bound: capacity.upper_bound,
    };
    vec![
        chart("Response time against agents (ms)", latency, axis),
        chart("Failed requests against agents (%)", errors, axis),
    ]
}

/// The horizontal axis, with the ranges to shade.
#[derive(Clone, Copy)]
enum Axis<'a> {
    Time(Micros, &'a [Window]),
    /// The number of nines: 1 is p90, and 2 is p99.
    Percentile,
    Agents {
        largest: u64,
        upper_bound: Option<u64>,
    },
}

fn chart(title: &str, lines: Vec<Line>, axis: Axis<'_>) -> Value {
    let lines: Vec<_> = lines
        .into_iter()
        .zip(COLORS)
        .filter(|((_, points), _)| highest(points) > 0.0)
        .collect();
    let legend: Vec<_> = lines.iter().map(|((name, _), RGBColor(r, g, b))| json!({"name": name, "color": format!("rgb({r},{g},{b})")})).collect();
    let mut svg = String::new();
    if !lines.is_empty() {
        draw(&mut svg, &lines, axis).expect("drawing into a String cannot fail");
    }
    json!({"title": title, "legend": legend, "svg": svg})
}

fn highest(points: &[(f64, f64)]) -> f64 {
    points.iter().map(|it| it.1).fold(f64::NAN, f64::max)
}

fn draw(
    svg: &mut String,
    lines: &[(Line, RGBColor)],
    axis: Axis<'_>,
) -> Result<(), Box<dyn Error>> {
    let (end, bands): (f64, Vec<[f64; 2]>) = match axis {
        Axis::Time(end, faults) => {
            let band = |it: &Window| [it.from, it.until].map(Micros::as_seconds);
            (end.as_seconds(), faults.iter().map(band).collect())
        }
        Axis::Percentile => (NINES, Vec::new()),
        Axis::Agents {
            largest,
            upper_bound,
        } => {
            let end = 1.05 * largest as f64;
            (
                end,
                upper_bound.map(|it| [it as f64, end]).into_iter().collect(),
            )
        }
    };
    let is_time = matches!(axis, Axis::Time(..));
    let top = 1.12
        * lines
            .iter()
            .map(|((_, points), _)| highest(points))
            .fold(0.0, f64::max);
    let (scale, unit) = match end {
        _ if !is_time => (1.0, ""),
        ..=600.0 => (1.0, "s"),
        ..=14_400.0 => (60.0, "min"),
        _ => (3_600.0, "h"),
    };
    let number = |value: &f64| format!("{}", (value * 1e4).round() / 1e4);
    let is_percentile = matches!(axis, Axis::Percentile);
    let x_label = |x: &f64| match is_percentile {
        true if *x == 0.0 => "min".to_owned(),
        true => format!("p{}", number(&(100.0 - 10_f64.powf(2.0 - x)))),
        false => format!("{} {unit}", number(x)),
    };
    let font = ("sans-serif", 16);
    let area = SVGBackend::with_string(svg, (WIDTH, 210)).into_drawing_area();
    let mut chart = ChartBuilder::on(&area)
        .margin_top(8)
        .margin_right(WIDTH - PLOT_RIGHT as u32)
        .x_label_area_size(26)
        .y_label_area_size(PLOT_LEFT as u32)
        .build_cartesian_2d(0.0..end / scale, 0.0..top)?;
    chart
        .configure_mesh()
        .disable_x_mesh()
        .max_light_lines(0)
        .x_labels(if is_percentile { 5 } else { 7 })
        .y_labels(6)
        .bold_line_style(GREY.mix(0.25))
        .axis_style(GREY)
        .label_style(font)
        .x_label_formatter(&x_label)
        .y_label_formatter(&number)
        .draw()?;
    for band in bands {
        let [from, until] = band.map(|it| it / scale);
        chart.draw_series([Rectangle::new(
            [(from, 0.0), (until.max(from + end / scale / 200.0), top)],
            COLORS[4].mix(0.12).filled(),
        )])?;
    }
    for ((_, points), color) in lines {
        let points: Vec<_> = points
            .chunks(points.len().div_ceil(POINTS_MAX))
            .map(|chunk| (chunk[0].0 / scale, highest(chunk)))
            .collect();
        for segment in points
            .split(|point| point.1.is_nan())
            .filter(|it| !it.is_empty())
        {
            chart.draw_series(
                LineSeries::new(segment.iter().copied(), color.stroke_width(2)).point_size(
                    if is_time || is_percentile {
                        u32::from(segment.len() == 1)
                    } else {
                        2
                    },
                ),
            )?;
        }
    }
    Ok(area.present()?)
}
