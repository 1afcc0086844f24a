//! The Overview: charts of latency and requests, active faults, errors, the fleet and expectations.
//!
//! Each section has a minimum height, and the remaining rows are assigned in order of usefulness.
//! A heading says how many of its rows do not fit, and where to find them.

mod charts;
mod panels;

use ratatui::buffer::Buffer;
use ratatui::layout::Rect;
use ratatui::text::{Line, Span};

use self::panels::Panel;
use super::chart::{TimeChart, Unit};
use super::{Scene, log};
use crate::text::{
    display_width, draw_lines, flow, line, list, rule, rule_with_note, span, wrapped,
};
use crate::theme::Tone;

/// From this size of the body on, the fleet has a chart too.
const LARGE: (u16, u16) = (120, 32);
/// The minimum width of the panels beside that chart.
const PANEL_WIDTH_MIN: u16 = 68;
/// The height of the smallest chart: a heading, a legend, three rows and the time axis.
const CHART_HEIGHT_MIN: usize = 7;

/// Below this height of the body, a chart of versions or clock offsets takes the place of the latency chart.
const TWO_CHART_ROWS_HEIGHT: u16 = 30;

/// The sections from top to bottom. In the large layout, the errors and faults are beside the fleet.
#[derive(Debug, Clone, Copy)]
enum Section {
    Charts,
    /// The latest latencies, if they have no chart.
    Latency,
    Fleet,
    /// Versions and clock offsets.
    Composition,
    Errors,
    Faults,
    Expectations,
}

/// Grants each request for a section's total height in turn, as far as rows remain.
fn allocate(height: u16, requests: &[(Section, usize)]) -> [u16; 7] {
    let (mut heights, mut remaining) = ([0; 7], height);
    for (section, wanted) in requests {
        let height = &mut heights[*section as usize];
        let wanted = u16::try_from(*wanted).unwrap_or(u16::MAX);
        let extra = wanted.saturating_sub(*height).min(remaining);
        *height += extra;
        remaining -= extra;
    }
    heights
}

/// Splits off the rightmost columns.
fn split(area: Rect, right_width: u16) -> [Rect; 2] {
    let width = area.width - right_width;
    let right = Rect {
        x: area.x + width,
        width: right_width,
        ..area
    };
    [Rect { width, ..area }, right]
}

pub(super) fn draw(scene: &Scene<'_>, buffer: &mut Buffer, body: Rect) {
    use Section::{Charts, Composition, Errors, Expectations, Faults, Fleet, Latency};
    let theme = scene.theme;
    let is_large = body.width >= LARGE.0 && body.height >= LARGE.1;
    let panel_width = match is_large {
        true => (body.width / 2).max(PANEL_WIDTH_MIN),
        false => body.width,
    };
    let mut states = panels::states(scene, panel_width);
    let activity = panels::activity(scene, panel_width);
    let errors = panels::errors(scene, panel_width);
    let (faults, next_step) = (panels::faults(scene), panels::next_step(scene));
    let expectations = panels::expectations(scene, body.width);

    let up_to = |panel: &Panel, rows: usize| 1 + panel.rows.len().min(rows);
    let all = |panel: &Panel| 1 + panel.rows.len();
    let step_rows = usize::from(next_step.is_some());
    let fleet_chart = |height| (Fleet, if is_large { height } else { 0 });
    let fault_rows = |rows: usize| up_to(&faults, rows) + step_rows;
    // In the large layout, the panels share the rows of the fleet's chart.
    let faults_request = |rows: usize| match is_large {
        true => (Fleet, 1 + activity.len() + all(&errors) + fault_rows(rows)),
        false => (Faults, fault_rows(rows)),
    };
    let mut composition = charts::composition(scene);
    let mut pair = [charts::latency(scene), charts::requests(scene)];
    let latency = (body.height < TWO_CHART_ROWS_HEIGHT && !composition.is_empty())
        .then(|| std::mem::replace(&mut pair[0], composition.remove(0)));
    // The legend of clock offsets needs more than half of 80 columns for two items in a row.
    let right_width = body.width / 2 - if latency.is_some() { 3 } else { 0 };
    // Equally high legends keep the two plots aligned.
    let left_legend = pair[0].legend(theme, body.width - right_width).len();
    let legend_rows = left_legend.max(pair[1].legend(theme, right_width).len());
    let composition_width = body.width / composition.len().max(1) as u16;
    let composition_legends = composition
        .iter()
        .map(|chart| chart.legend(theme, composition_width).len())
        .max();
    let composition_rows = |plot: usize| {
        (
            Composition,
            composition_legends.map_or(0, |legend| 1 + legend + plot),
        )
    };
    let requests = [
        (Charts, CHART_HEIGHT_MIN),
        (Latency, usize::from(latency.is_some())),
        (Fleet, all(&states)),
        (Expectations, up_to(&expectations, 1)),
        fleet_chart(CHART_HEIGHT_MIN + 2),
        faults_request(1),
        (Errors, if is_large { 0 } else { all(&errors) }),
        composition_rows(0),
        (Charts, CHART_HEIGHT_MIN - 1 + legend_rows),
        faults_request(4),
        (Expectations, up_to(&expectations, 2)),
        composition_rows(CHART_HEIGHT_MIN - 2),
        (Charts, 9),
        (Expectations, up_to(&expectations, 4)),
        (Charts, 11),
        faults_request(usize::MAX),
        (Expectations, up_to(&expectations, 6)),
        (Fleet, all(&states) + activity.len()),
        (Charts, 13),
        fleet_chart(12),
        (Expectations, all(&expectations)),
        composition_rows(8),
        (Charts, 21),
        fleet_chart(16),
    ];
    let mut y = body.y;
    let next = |height: u16| {
        let area = Rect { y, height, ..body };
        y += height;
        area
    };
    let [
        charts_area,
        latency_area,
        fleet_area,
        composition_area,
        mut errors_area,
        mut faults_area,
        expectations_area,
    ] = allocate(body.height, &requests).map(next);

    if let Some(latency) = latency {
        let values = list(latency.series.iter().map(|it| &it.legend));
        let heading = rule(theme, body.width, &format!("{} {values}", latency.title));
        draw_lines(theme, buffer, latency_area, &[heading]);
    }
    for (chart, area) in pair.iter().zip(split(charts_area, right_width)) {
        draw_chart(scene, buffer, area, chart, legend_rows);
    }
    for (index, chart) in (0..).zip(&composition) {
        let area = Rect {
            x: body.x + index * composition_width,
            width: composition_width,
            ..composition_area
        };
        draw_chart(scene, buffer, area, chart, composition_legends.unwrap_or(0));
    }
    if is_large {
        let [left, right] = split(fleet_area, panel_width);
        draw_chart(scene, buffer, left, &charts::fleet(scene, true), 1);
        let mut lines = vec![rule(theme, right.width, "Agent activity")];
        lines.extend(activity);
        draw_lines(theme, buffer, right, &lines);
        let rest = below(right, lines.len());
        let height = usize::from(rest.height).saturating_sub(fault_rows(1));
        let height = height.min(all(&errors)) as u16;
        errors_area = Rect { height, ..rest };
        faults_area = below(rest, height.into());
    } else {
        states.rows.extend(activity);
        states
            .rows
            .truncate(usize::from(fleet_area.height.saturating_sub(1)));
        draw_panel(scene, buffer, fleet_area, &states, 0, "");
    }
    draw_panel(scene, buffer, errors_area, &errors, 0, "view 2");
    let height = usize::from(faults_area.height).saturating_sub(step_rows);
    let height = height.min(all(&faults)) as u16;
    let mut more: Vec<_> = next_step.into_iter().collect();
    more.extend(panels::ended_faults(scene));
    draw_panel(
        scene,
        buffer,
        Rect {
            height,
            ..faults_area
        },
        &faults,
        0,
        "view 3",
    );
    draw_lines(theme, buffer, below(faults_area, height.into()), &more);
    let visible = usize::from(expectations_area.height.saturating_sub(1));
    let first = scene.scroll.clamp(expectations.rows.len(), visible);
    draw_panel(
        scene,
        buffer,
        expectations_area,
        &expectations,
        first,
        "Down",
    );

    let rest = below(body, usize::from(expectations_area.bottom() - body.y));
    if rest.height > 1 && !scene.log.is_empty() {
        let mut lines = vec![rule(theme, rest.width, "Log")];
        lines.extend(log::newest(scene, rest.width, rest.height - 1));
        draw_lines(theme, buffer, rest, &lines);
    }
}

/// `area` without its first rows.
fn below(area: Rect, rows: usize) -> Rect {
    let rows = rows.min(usize::from(area.height)) as u16;
    Rect {
        y: area.y + rows,
        height: area.height - rows,
        ..area
    }
}

pub(super) fn draw_chart(
    scene: &Scene<'_>,
    buffer: &mut Buffer,
    area: Rect,
    chart: &TimeChart,
    legend_rows: usize,
) {
    let title = match chart.unit {
        Unit::Latency => format!("{} (log scale)", chart.title),
        Unit::Count => chart.title.clone(),
    };
    let mut lines = vec![rule(scene.theme, area.width, &title)];
    lines.extend(chart.legend(scene.theme, area.width));
    draw_lines(scene.theme, buffer, area, &lines);
    let plot = below(area, lines.len().max(1 + legend_rows));
    let width = plot.width.saturating_sub(1);
    chart.draw(scene, buffer, Rect { width, ..plot });
}

/// Draws a panel from row `first` on. `hint` says how to see the rows that do not fit.
fn draw_panel(
    scene: &Scene<'_>,
    buffer: &mut Buffer,
    area: Rect,
    panel: &Panel,
    first: usize,
    hint: &str,
) {
    let rows = panel.rows.get(first..).unwrap_or_default();
    let note = match rows
        .len()
        .saturating_sub(usize::from(area.height.saturating_sub(1)))
    {
        0 => String::new(),
        1 => format!("1 more row: {hint}"),
        hidden => format!("{hidden} more rows: {hint}"),
    };
    let heading = rule_with_note(scene.theme, area.width, &panel.heading, &note);
    draw_lines(scene.theme, buffer, area, &[heading]);
    draw_lines(scene.theme, buffer, below(area, 1), rows);
}

/// The overview without charts, with the most important lines first. Long lines are wrapped.
pub(super) fn text_lines(scene: &Scene<'_>, width: u16) -> Vec<Line<'static>> {
    let theme = scene.theme;
    let values = |chart: TimeChart| {
        let items = chart.series.into_iter();
        Panel {
            heading: chart.title,
            rows: flow(
                items.map(|it| span(theme, it.tone, it.legend)).collect(),
                width,
            ),
        }
    };
    let mut faults = panels::faults(scene);
    faults.rows.extend(panels::next_step(scene));
    let panels = [
        panels::states(scene, width),
        values(charts::requests(scene)),
        values(charts::latency(scene)),
        faults,
        panels::errors(scene, width),
        panels::expectations(scene, width),
    ];
    let composition = charts::composition(scene).into_iter().map(values);
    let rows = panels.into_iter().chain(composition).flat_map(|panel| {
        std::iter::once(line(theme, Tone::Heading, panel.heading)).chain(panel.rows)
    });
    rows.flat_map(|row| wrap_row(row, width.into())).collect()
}

/// Wraps a row that is too wide, without its column padding and in the style of its first span.
fn wrap_row(row: Line<'static>, width: usize) -> Vec<Line<'static>> {
    let text = row.to_string();
    if display_width(text.trim_end()) <= width {
        return vec![row];
    }
    let indent = if text.starts_with(' ') { " " } else { "" };
    let words: Vec<&str> = text.split_whitespace().collect();
    let style = row.spans.first().map(|it| it.style).unwrap_or_default();
    let rows = wrapped(&format!("{indent}{}", words.join(" ")), width, 3).into_iter();
    rows.map(|it| Span::styled(it, style).into()).collect()
}

/// The enrollment count and the agent states, as text.
pub(super) fn states(scene: &Scene<'_>) -> [String; 2] {
    let series = charts::fleet(scene, false).series;
    let states = list(series.iter().map(|it| &it.legend));
    [charts::enrollment(scene), states].map(|text| format!(" {text}"))
}
