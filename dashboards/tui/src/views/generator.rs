//! The generator's own load: CPU, memory, open files, and the lateness of its requests.

use ratatui::buffer::Buffer;
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::text::Line;
use results::grouped;
use results::traffic::Gauge;

use super::Scene;
use super::chart::{Series, TimeChart, Unit};
use crate::history::Point;
use crate::text::{draw_lines, format_bytes, format_limit, line, rule, wrapped_lines};
use crate::theme::Tone;

pub(super) fn draw(scene: &Scene<'_>, buffer: &mut Buffer, body: Rect) {
    let notes = notes(scene, body.width);
    let [usage, lateness_area, notes_area] = Layout::vertical([
        Constraint::Fill(1),
        Constraint::Fill(1),
        Constraint::Length(notes.len() as u16),
    ])
    .areas(body);
    draw_lines(scene.theme, buffer, notes_area, &notes);
    if scene.now.generator.is_none() {
        return lateness(scene).draw(scene, buffer, usage.union(lateness_area));
    }
    let halves = Layout::horizontal([Constraint::Fill(1); 2]).spacing(1);
    let areas = [usage, lateness_area].map(|row| halves.areas::<2>(row));
    for (chart, area) in charts(scene).iter().zip(areas.as_flattened()) {
        chart.draw(scene, buffer, *area);
    }
}

/// The current values, for a terminal that is too small for charts.
pub(super) fn lines(scene: &Scene<'_>, width: u16) -> Vec<Line<'static>> {
    let mut lines = Vec::new();
    for chart in charts(scene) {
        lines.push(rule(scene.theme, width, &chart.title));
        lines.extend(
            chart
                .series
                .iter()
                .map(|it| line(scene.theme, Tone::Plain, format!(" {}", it.legend))),
        );
    }
    lines.extend(notes(scene, width));
    lines
}

fn notes(scene: &Scene<'_>, width: u16) -> Vec<Line<'static>> {
    let usage = match scene.now.generator {
        Some(now) => format!(
            " Processes: {}. Usage includes an embedded mock portal.",
            grouped(now.processes)
        ),
        None => " CPU, memory and open files are shown only during a run.".to_owned(),
    };
    let texts = [
        " Lateness is the delay between a request's scheduled and actual start.",
        &usage,
    ];
    texts
        .iter()
        .flat_map(|it| wrapped_lines(scene.theme, Tone::Muted, it, width.into(), 1))
        .collect()
}

fn charts(scene: &Scene<'_>) -> [TimeChart; 4] {
    let chart = |title: &str, legend: Option<String>, value: fn(&Point) -> Option<f64>| TimeChart {
        title: title.to_owned(),
        unit: Unit::Count,
        series: vec![Series::of_history(
            scene,
            legend.unwrap_or_else(|| "-".to_owned()),
            (Tone::Accent, '*'),
            value,
        )],
    };
    let now = scene.now.generator;
    let connections = grouped(scene.now.gauges[Gauge::Connected]);
    [
        chart(
            "CPU, % of a core",
            now.map(|it| format!("{:.0} %", it.cpu_share * 100.0)),
            |it| Some(it.generator?.cpu_share * 100.0),
        ),
        chart(
            "Memory, MiB",
            now.map(|it| format_bytes(it.rss_bytes)),
            |it| Some((it.generator?.rss_bytes >> 20) as f64),
        ),
        lateness(scene),
        chart(
            "Open files",
            now.map(|usage| {
                format!(
                    "{} of {}, {connections} connected",
                    grouped(usage.files),
                    format_limit(usage.files_limit)
                )
            }),
            |it| Some(it.generator?.files as f64),
        ),
    ]
}

fn lateness(scene: &Scene<'_>) -> TimeChart {
    let title = "Lateness".to_owned();
    TimeChart::of_percentiles(scene, title, scene.now.lateness, |it| it.lateness)
}
