//! The Overview: latency, errors, what the scenario did and what the agents did, followed by the
//! expectations.
//!
//! All charts share one time axis, so that a cause and its effects are in the same columns. Their
//! names and current values are on the left. A heading says how many of its rows do not fit, and
//! where to find them.

mod bands;
mod charts;
mod errors;
mod expectations;
mod fleet;
mod layout;
mod panels;

use ratatui::buffer::Buffer;
use ratatui::layout::Rect;
use ratatui::text::{Line, Span};
use results::pluralize;

pub(super) use self::expectations::in_full as expectations_in_full;
use self::fleet::Priority;
use self::layout::{Content, Layout, Section};
use self::panels::Panel;
use super::chart::TimeChart;
use super::time_axis::TimeAxis;
use super::{Scene, log};
use crate::text::{
    display_width, draw_lines, flow, line, list, rule, rule_with_note, span, wrapped,
};
use crate::theme::Tone;

/// The width of the names on a wide screen, unless an error needs more.
const NAMES_WIDTH: u16 = 44;
/// The columns that an error's legend cannot use: the margin, the marker and the scale.
const LEGEND_MARGINS: u16 = 8;

pub(super) fn draw(scene: &Scene<'_>, buffer: &mut Buffer, body: Rect) {
    let theme = scene.theme;
    let legend_width_max = names_width_max(body.width).saturating_sub(LEGEND_MARGINS);
    let all_errors = errors::chart(scene, usize::MAX, legend_width_max.into());
    let names_width = names_width(body.width, &all_errors);
    let time = TimeAxis::new(scene, body.x + names_width, body.width - names_width - 1);

    let bands = bands::bands(scene, &time);
    let rules = panels::rules(scene);
    let next_step = panels::next_step(scene);
    let strips = fleet::strips(scene);
    let activity = panels::activity(scene, body.width);
    let expectations = expectations::panel(scene, body.width);
    let strips_up_to = |priority| strips.iter().filter(|it| it.priority <= priority).count();
    let content = Content {
        errors: all_errors.series.len(),
        bands: bands.len(),
        rules: rules.len(),
        next_step: next_step.as_slice().len(),
        reactions: strips_up_to(Priority::Reaction),
        current_strips: strips_up_to(Priority::Routine),
        strips: strips.len(),
        activity: activity.len(),
        expectations: expectations.rows.len(),
        wrapped_rows: expectations
            .rows
            .len()
            .saturating_sub(scene.now.judgements.len()),
    };
    let layout = Layout::new(body, content);

    let rates = if layout.area(Section::Requests).is_empty() {
        charts::request_rates(scene)
    } else {
        String::new()
    };
    let error_rows = below(layout.area(Section::Errors), 1).height;
    let errors = errors::chart(scene, error_rows.into(), legend_width_max.into());
    for (section, chart, note) in [
        (Section::Latency, charts::latency(scene), rates),
        (Section::Errors, errors, errors::total(scene)),
        (Section::Requests, charts::requests(scene), String::new()),
    ] {
        draw_chart(scene, buffer, layout.area(section), &time, &chart, &note);
    }
    bands::draw(scene, buffer, layout.area(Section::Timeline), &time, &bands);
    draw_lines(theme, buffer, layout.area(Section::Rules), &rules);
    let area = layout.area(Section::NextStep);
    draw_lines(theme, buffer, area, next_step.as_slice());
    fleet::draw(scene, buffer, layout.area(Section::Fleet), &time, &strips);
    draw_lines(theme, buffer, layout.area(Section::Activity), &activity);
    let area = layout.area(Section::Expectations);
    draw_scrolling_panel(scene, buffer, area, &expectations);

    let area = layout.area(Section::Log);
    if area.height > 1 && !scene.log.is_empty() {
        let mut lines = vec![rule(theme, area.width, "Log")];
        lines.extend(log::newest(scene, area.width, area.height - 1));
        draw_lines(theme, buffer, area, &lines);
    }
}

/// The number of columns to the left of the plots.
fn names_width(screen_width: u16, errors: &TimeChart) -> u16 {
    let usual = (screen_width / 20 * 9).min(NAMES_WIDTH);
    let legends = errors.series.iter().map(|it| display_width(&it.legend));
    let needed = legends.max().unwrap_or(0) as u16 + LEGEND_MARGINS;
    usual.max(needed).min(names_width_max(screen_width))
}

/// The names leave at least two fifths of the screen to the plots.
fn names_width_max(screen_width: u16) -> u16 {
    screen_width / 5 * 3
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

/// Draws a chart with its legend to the left of the plot.
fn draw_chart(
    scene: &Scene<'_>,
    buffer: &mut Buffer,
    area: Rect,
    time: &TimeAxis,
    chart: &TimeChart,
    note: &str,
) {
    let theme = scene.theme;
    let heading = rule_with_note(theme, area.width, &chart.heading(), note);
    draw_lines(theme, buffer, area, &[heading]);
    let rows = below(area, 1);
    let legend: Vec<_> = chart
        .legend(theme)
        .into_iter()
        .map(|item| Line::from(vec![Span::raw(" "), item]))
        .collect();
    let width = time.x - area.x - 1;
    draw_lines(theme, buffer, Rect { width, ..rows }, &legend);
    chart.draw_plot(scene, buffer, rows, time);
}

/// Draws a panel from the view's scroll position on.
fn draw_scrolling_panel(scene: &Scene<'_>, buffer: &mut Buffer, area: Rect, panel: &Panel) {
    let visible = usize::from(below(area, 1).height);
    let rows = &panel.rows[scene.scroll.clamp(panel.rows.len(), visible)..];
    let note = match rows.len().saturating_sub(visible) {
        0 => String::new(),
        hidden => format!("{}: Down", pluralize(hidden as u64, "more row")),
    };
    let heading = rule_with_note(scene.theme, area.width, &panel.heading, &note);
    draw_lines(scene.theme, buffer, area, &[heading]);
    draw_lines(scene.theme, buffer, below(area, 1), rows);
}

/// The overview without charts, with the most important lines first. Long lines are wrapped.
pub(super) fn text_lines(scene: &Scene<'_>, width: u16) -> Vec<Line<'static>> {
    /// Wide enough for the texts of expectations, which are wrapped here instead of cut.
    const UNLIMITED: u16 = 1_000;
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
    let mut timeline = panels::rules(scene);
    timeline.extend(panels::next_step(scene));
    let panels = [
        Panel {
            heading: fleet::heading(scene),
            rows: fleet::text_rows(scene, width),
        },
        values(charts::requests(scene)),
        values(charts::latency(scene)),
        Panel {
            heading: bands::heading(scene),
            rows: timeline,
        },
        Panel {
            heading: format!("Errors: {}", errors::total(scene)),
            ..values(errors::chart(scene, usize::MAX, UNLIMITED.into()))
        },
        expectations::panel(scene, UNLIMITED),
    ];
    let rows = panels.into_iter().flat_map(|panel| {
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
    let states = list(&fleet::state_counts(scene));
    [fleet::enrollment(scene), states].map(|text| format!(" {text}"))
}
