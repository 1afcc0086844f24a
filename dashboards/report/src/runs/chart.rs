//! Lays out the charts of a group of runs: a point with its confidence interval for each run and
//! statistic.
//!
//! A line claims that only the horizontal axis changes along it. So it joins only the runs of one
//! *series*, which agree in every other tag and parameter, and it ends at a run with a note.

use std::collections::BTreeSet;
use std::ops::Range;

use results::Verdict;
use serde_json::{Value, json};

use super::RunTable;
use super::axis::{Axis, Group, Point};
use super::columns::Column;
use super::plotted::{self, Plotted};
use crate::compare::Statistic;
use crate::marks::percent;
use crate::palette::{self, COLORS, Meaning};
use crate::plot::{self, SIZE, Unit};

const PERCENTILES: [Statistic; 3] = [Statistic::P50, Statistic::P95, Statistic::P99];
/// The space at each end of the horizontal axis, as a share of its length.
const MARGIN: f64 = 0.06;
/// The room for one character of a tick's label, and between labels, as a share of the axis.
const CHARACTER_WIDTH: f64 = 0.017;
const TICK_GAP: f64 = 0.03;
/// The room for a slanted label.
const SLANTED_TICK_WIDTH: f64 = 0.05;
const TICK_LENGTH_MAX: usize = 20;
/// With more runs, the chart is wide, and its points are small.
const SPARSE_POINTS_MAX: usize = 40;
/// The distance between series, so that their points do not cover each other.
const SHIFT: f64 = 0.012;
/// On a shorter axis, the interval of a run without errors would look like many errors.
const ERROR_PERCENT_MIN: f64 = 5.0;
/// Half the width of the area that shows a run's values, and its verdict, at most.
const BAND_MAX: f64 = 0.035;

struct Series<'a> {
    name: String,
    points: Vec<&'a Point<'a>>,
    is_joined: bool,
}

/// One value of one series.
struct Line<'a> {
    name: &'a str,
    series: &'a Series<'a>,
    plotted: Plotted<'a>,
}

/// The title and the charts of a group.
pub(super) fn section(table: &RunTable, group: &Group<'_>) -> Value {
    let all_series = series(table, group);
    let chart = |title: &str, unit, meaning, lines: Vec<Line<'_>>| {
        lay_out(table, group, title, unit, meaning, &lines)
    };
    let line = |name, series, statistic| Line {
        name,
        series,
        plotted: Plotted::Statistic(statistic),
    };

    let errors = format!("Failed {} (%)", table.requests());
    let mut charts = Vec::new();
    for measured in plotted::measured_values(group) {
        let key = measured.key();
        let mut lines = Vec::new();
        for series in &all_series {
            let name = if all_series.len() == 1 {
                "measured"
            } else {
                &series.name
            };
            lines.push(Line {
                name,
                series,
                plotted: Plotted::Measured(&key),
            });
        }
        lines.extend(all_series.iter().map(|series| Line {
            name: "limit",
            series,
            plotted: Plotted::Limit(&key),
        }));
        let (unit, title) = plotted::unit_and_title(measured);
        charts.push(lay_out(
            table,
            group,
            &title,
            unit,
            Meaning::Neutral,
            &lines,
        ));
    }

    // Simulated response times say nothing about a portal.
    let percentiles = if table.is_virtual() {
        &[][..]
    } else {
        &PERCENTILES
    };
    if let [series] = &all_series[..] {
        let lines: Vec<_> = percentiles
            .iter()
            .map(|it| line(it.name(), series, *it))
            .collect();
        if !lines.is_empty() {
            charts.push(chart(
                "Response time",
                Unit::Micros,
                Meaning::Neutral,
                lines,
            ));
        }
        let lines = vec![line("errors", series, Statistic::Errors)];
        charts.push(chart(&errors, Unit::Number, Meaning::Error, lines));
    } else {
        // The colours stand for the series, so each statistic needs its own chart.
        let lines = |statistic| {
            let lines = all_series.iter().map(|it| line(&it.name, it, statistic));
            lines.collect()
        };
        for &statistic in percentiles {
            let title = format!("Response time, {}", statistic.name());
            charts.push(chart(
                &title,
                Unit::Micros,
                Meaning::Neutral,
                lines(statistic),
            ));
        }
        let lines = lines(Statistic::Errors);
        charts.push(chart(&errors, Unit::Number, Meaning::Neutral, lines));
    }

    let (order, axis) = match group.axis {
        Axis::Number {
            column,
            is_logarithmic,
        } => {
            let scale = if is_logarithmic { " (log scale)" } else { "" };
            let heading = &column.heading;
            (format!("by {heading}"), format!("{heading}{scale}"))
        }
        Axis::Start => ("by start time".to_owned(), "started (UTC)".to_owned()),
        Axis::Order => ("in the given order".to_owned(), String::new()),
    };
    json!({
        "title": format!("{} {order}", group.scenario.unwrap_or("Runs")),
        "axis": axis,
        "is_dense": group.points.len() > SPARSE_POINTS_MAX,
        "charts": charts,
    })
}

/// Divides the points by their other tags and parameters. If that gives too many series, or only
/// single points, the result is one series without a line.
fn series<'a>(table: &RunTable, group: &'a Group<'a>) -> Vec<Series<'a>> {
    let unjoined = || Series {
        name: String::new(),
        points: group.points.iter().collect(),
        is_joined: false,
    };
    let divides = |column: &&Column| {
        let values = group.points.iter().map(|it| column.value(&it.row.run));
        let values = values.collect::<BTreeSet<_>>().len();
        let is_chosen = match group.axis {
            Axis::Number { column: axis, .. } => column.source != axis.source,
            // A tag that keeps changing, such as the commit, is the subject of the trend.
            Axis::Start | Axis::Order => values <= COLORS.len(),
        };
        column.is_setting() && values > 1 && is_chosen
    };
    if matches!(group.axis, Axis::Order) {
        return vec![unjoined()];
    }
    let columns: Vec<_> = table
        .columns
        .distinguishing
        .iter()
        .filter(divides)
        .collect();

    let mut all: Vec<Series<'a>> = Vec::new();
    for point in &group.points {
        let label = |column: &&Column| {
            let label = column.label(&point.row.run);
            label.unwrap_or_else(|| format!("no {}", column.heading))
        };
        let name = Vec::from_iter(columns.iter().map(label)).join(", ");
        match all.iter_mut().find(|series| series.name == name) {
            Some(series) => {
                // A line cannot pass through two runs with the same value.
                series.is_joined &= series.points.last().is_none_or(|last| last.at < point.at);
                series.points.push(point);
            }
            None => all.push(Series {
                name,
                points: vec![point],
                is_joined: true,
            }),
        }
    }

    let shares_position = group.points.windows(2).any(|pair| pair[0].at == pair[1].at);
    let needs_colors = all.len() < group.points.len() || shares_position;
    if all.len() <= COLORS.len() && needs_colors {
        all
    } else {
        vec![unjoined()]
    }
}

fn lay_out(
    table: &RunTable,
    group: &Group<'_>,
    title: &str,
    unit: Unit,
    meaning: Meaning,
    lines: &[Line<'_>],
) -> Value {
    let estimates = lines.iter().flat_map(|line| {
        let points = line.series.points.iter();
        points.filter_map(|point| line.plotted.in_run(&point.row.run))
    });
    let scale = estimates
        .clone()
        .next()
        .map_or(1.0, |it| plotted::scale(it.quantity));
    let mut values: Vec<_> = estimates
        .flat_map(|estimate| [estimate.value, estimate.high])
        .filter(|value| value.is_finite())
        .map(|value| Some(value * scale))
        .collect();
    if values.is_empty() {
        return json!({"title": title});
    }
    if lines[0].plotted == Plotted::Statistic(Statistic::Errors) {
        values.push(Some(ERROR_PERCENT_MIN));
    }
    let range = plot::vertical_range(&values);

    let (limits, lines): (Vec<_>, Vec<_>) = lines
        .iter()
        .partition(|it| matches!(it.plotted, Plotted::Limit(_)));
    let strokes = palette::strokes(&vec![meaning; lines.len()]);
    let in_units = range.start / scale..range.end / scale;
    // Shifted percentiles would change their order where the lines are steep.
    let has_one_statistic = lines.iter().all(|it| it.plotted == lines[0].plotted);
    let is_shifted = has_one_statistic && group.points.len() <= SPARSE_POINTS_MAX;
    let mut drawn = Vec::new();
    for (index, (line, stroke)) in lines.iter().zip(strokes).enumerate() {
        let from_middle = index as f64 - (lines.len() - 1) as f64 / 2.0;
        let shift = if is_shifted { from_middle * SHIFT } else { 0.0 };
        let mut paths = paths(line, shift, &in_units);
        paths["name"] = line.name.into();
        paths["stroke"] = json!(stroke);
        drawn.push(paths);
    }

    if !limits.is_empty() {
        let path: String = limits.iter().map(|it| limit_path(it, &in_units)).collect();
        drawn.push(json!({"name": "limit", "is_limit": true, "path": path, "stroke": {"color": "var(--bad)"}}));
    }
    json!({
        "title": title,
        "lines": drawn,
        "x_ticks": ticks(group),
        "is_slanted": is_slanted(group),
        "y_ticks": plot::vertical_ticks(&range, unit),
        "bands": bands(table, group, &lines),
    })
}

/// The position of a point as a share of the chart's width.
fn position(point: &Point<'_>) -> f64 {
    MARGIN + (1.0 - 2.0 * MARGIN) * point.at
}

/// The SVG paths of a line. An interval without an upper bound reaches the top of the chart.
fn paths(line: &Line<'_>, shift: f64, range: &Range<f64>) -> Value {
    let y = |value: f64| SIZE - plot::share(value, range).clamp(0.0, 1.0) * SIZE;
    let mut path = String::new();
    let mut dots = String::new();
    let mut hollow = String::new();
    let mut failed = String::new();
    let mut intervals = String::new();
    let mut open_intervals = String::new();
    let mut continues = false;
    for point in &line.series.points {
        let Some(estimate) = line.plotted.in_run(&point.row.run) else {
            continues = false;
            continue;
        };
        let x = (position(point) + shift) * SIZE;
        let place = format!("{x:.1} {:.0}", y(estimate.value));

        dots += &format!("M{place}h.01");
        let interval = format!("M{x:.1} {:.0}V{:.0}", y(estimate.low), y(estimate.high));
        if estimate.high.is_finite() {
            intervals += &interval;
        } else {
            open_intervals += &interval;
        }

        if point.row.run.verdict == Verdict::Fail {
            failed += &format!("M{place}h.01");
        }
        let has_note = !point.row.notes.is_empty();
        if has_note {
            hollow += &format!("M{place}h.01");
        } else if line.series.is_joined {
            path += &format!("{}{place}", if continues { 'L' } else { 'M' });
        }
        continues = !has_note;
    }
    json!({
        "path": path,
        "dots": dots,
        "hollow": hollow,
        "failed": failed,
        "intervals": intervals,
        "open_intervals": open_intervals,
    })
}

/// A limit that no run changes crosses the whole chart.
fn limit_path(line: &Line<'_>, range: &Range<f64>) -> String {
    let place = |point: &&Point<'_>| {
        let limit = line.plotted.in_run(&point.row.run)?.value;
        Some((
            position(point) * SIZE,
            SIZE - plot::share(limit, range) * SIZE,
        ))
    };
    let places: Vec<_> = line.series.points.iter().filter_map(place).collect();
    match places.first() {
        Some((_, first)) if places.iter().all(|(_, y)| y == first) => {
            format!("M0 {first:.0}H{SIZE}")
        }
        _ => {
            let places: Vec<_> = places
                .iter()
                .map(|(x, y)| format!("{x:.1} {y:.0}"))
                .collect();
            places
                .first()
                .map(|_| format!("M{}", places.join("L")))
                .unwrap_or_default()
        }
    }
}

/// Whether the labels need to be slanted. A reader can estimate a number or a date that has no
/// label, but not a name.
fn is_slanted(group: &Group<'_>) -> bool {
    let room = (1.0 - 2.0 * MARGIN) / group.points.len() as f64;
    let is_too_wide = |point: &Point<'_>| label_width(&shorten(&point.tick)) > room;
    matches!(group.axis, Axis::Order) && group.points.iter().any(is_too_wide)
}

fn label_width(text: &str) -> f64 {
    text.chars().count() as f64 * CHARACTER_WIDTH + TICK_GAP
}

/// The labels of as many points as fit, from the left.
fn ticks(group: &Group<'_>) -> Vec<Value> {
    let is_slanted = is_slanted(group);
    let mut ticks = Vec::new();
    let mut free_from = f64::NEG_INFINITY;
    let mut previous = "";
    for point in &group.points {
        let text = shorten(&point.tick);
        let width = if is_slanted {
            SLANTED_TICK_WIDTH
        } else {
            label_width(&text)
        };
        let at = position(point);
        if at - width / 2.0 >= free_from && point.tick != previous {
            free_from = at + width / 2.0;
            previous = &point.tick;
            ticks.push(json!({"text": text, "at": percent(at)}));
        }
    }
    ticks
}

/// Removes the middle, because names differ at their start and paths at their end.
fn shorten(text: &str) -> String {
    let mut characters: Vec<char> = text.chars().collect();
    if characters.len() > TICK_LENGTH_MAX {
        let kept = (TICK_LENGTH_MAX - 1) / 2;
        characters.splice(kept..characters.len() - kept, ['…']);
    }
    characters.into_iter().collect()
}

/// For each position, the area that names its runs and their values. It is shaded if all of them
/// failed, because a failed run may have no point.
fn bands(table: &RunTable, group: &Group<'_>, lines: &[&Line<'_>]) -> Vec<Value> {
    let positions: Vec<_> = group
        .points
        .chunk_by(|one, next| one.at == next.at)
        .collect();
    let half_width = BAND_MAX.min(0.5 / positions.len() as f64);
    let mut statistics: Vec<_> = lines.iter().map(|line| line.plotted).collect();
    statistics.dedup();

    let band = |points: &&[Point<'_>]| {
        let mut text = Vec::new();
        for Point { row, .. } in *points {
            let run = &row.run;
            let label = table.columns.label(run);
            text.push(format!("{} {label}", run.verdict.capitals()));
            text.extend(statistics.iter().filter_map(|it| it.describe(run)));
            text.extend(row.notes.iter().cloned());
        }
        json!({
            "left": percent(position(&points[0]) - half_width),
            "width": percent(2.0 * half_width),
            "has_failed": points.iter().all(|it| it.row.run.verdict == Verdict::Fail),
            "text": text.join("\n"),
        })
    };
    positions.iter().map(band).collect()
}
