//! What the agents did: one row of bars over time for each state, version and clock offset.
//!
//! Lines in a shared chart would hide each other in the few rows of a small terminal.

use ratatui::buffer::Buffer;
use ratatui::layout::Rect;
use ratatui::text::Line;
use results::population::GroupSizes;
use results::traffic::Gauge;
use results::{Micros, grouped};

use super::below;
use crate::labels;
use crate::text::{
    Aggregation, LEVELS, display_width, draw_lines, first_fitting, fit_width, flow, rule, span,
};
use crate::theme::Tone;
use crate::views::Scene;
use crate::views::time_axis::TimeAxis;

const STATES: [(Gauge, Tone); 8] = [
    (Gauge::Waiting, Tone::Muted),
    (Gauge::Enrolling, Tone::Accent),
    (Gauge::Healthy, Tone::Good),
    (Gauge::Updating, Tone::Info),
    (Gauge::BackingOff, Tone::Pending),
    (Gauge::ToldToWait, Tone::Fault),
    (Gauge::Idle, Tone::Plain),
    (Gauge::Down, Tone::Bad),
];
/// Adjacent versions and clock offsets alternate between these.
const GROUP_TONES: [Tone; 2] = [Tone::Accent, Tone::Info];
/// The number of versions that take precedence over the states.
const NEWEST_VERSIONS: usize = 3;
/// The height of the highest bar in eighths. A full block would touch the row above.
const LEVEL_MAX: f64 = 7.0;

/// Which rows are shown if not all fit, the most important first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Priority {
    /// The agents that back off, which is the reaction to most faults.
    BackingOff,
    /// Versions and clocks, which the heading has no room for.
    Composition,
    /// A state that agents enter because of the portal or the scenario.
    Reaction,
    Routine,
    /// Groups that have no agents now, and older versions.
    Past,
}

/// One row.
pub(super) struct Strip {
    label: String,
    tone: Tone,
    pub(super) priority: Priority,
    /// The number beside the label.
    count: u64,
    /// One value for each interval of the trend.
    values: Vec<f64>,
    /// The value of the highest bar.
    full: f64,
}

impl Strip {
    /// Such as `backing off 60`.
    fn text(&self) -> String {
        format!("{} {}", self.label, grouped(self.count))
    }

    fn draw(&self, scene: &Scene<'_>, buffer: &mut Buffer, row: Rect, time: &TimeAxis) {
        let theme = scene.theme;
        let count = format!(" {}", grouped(self.count));
        let label_width = usize::from(time.x - row.x).saturating_sub(display_width(&count) + 2);
        let label = fit_width(theme, &self.label, label_width);
        let line = Line::from(vec![
            span(theme, self.tone, format!(" {label}{count}")),
            span(theme, Tone::Muted, "│"),
        ]);
        draw_lines(theme, buffer, row, &[line]);
        let bars = span(theme, self.tone, self.bars(scene, time));
        buffer.set_span(time.x, row.y, &bars, time.width);
    }

    /// Each column shows the mean of its intervals. Only zero is blank.
    fn bars(&self, scene: &Scene<'_>, time: &TimeAxis) -> String {
        let mut columns = vec![Vec::new(); usize::from(time.width)];
        for (interval, value) in scene.trend.intervals().zip(&self.values) {
            let offset = |at: Micros| usize::from(time.column(at.as_seconds()) - time.x);
            let start = offset(interval.start);
            let end = offset(interval.end);
            for column in &mut columns[end.min(start + 1)..=end] {
                column.push(Some(*value));
            }
        }
        let bar = |values: Vec<Option<f64>>| {
            let mean = Aggregation::Mean.of(values.into_iter());
            let level = mean.filter(|it| *it > 0.0).map_or(0.0, |mean| {
                (mean / self.full * LEVEL_MAX).round().clamp(1.0, LEVEL_MAX)
            });
            LEVELS[level as usize]
        };
        columns.into_iter().map(bar).collect()
    }
}

/// Every group that has agents now, or had some within the charted time.
pub(super) fn strips(scene: &Scene<'_>) -> Vec<Strip> {
    let mut strips = states(scene);
    strips.extend(versions(scene));
    strips.extend(clock_corrections(scene));
    strips.extend(clock_offsets(scene));
    strips.retain(|it| it.count > 0 || it.values.iter().any(|value| *value > 0.0));
    for empty in strips.iter_mut().filter(|it| it.count == 0) {
        empty.priority = Priority::Past;
    }
    strips
}

fn states(scene: &Scene<'_>) -> Vec<Strip> {
    let strip = |(state, tone): (Gauge, Tone)| {
        let count = scene.now.gauges[state];
        let priority = match state {
            Gauge::BackingOff => Priority::BackingOff,
            Gauge::Waiting | Gauge::Enrolling | Gauge::Healthy => Priority::Routine,
            _ => Priority::Reaction,
        };
        let intervals = scene.trend.intervals();
        Strip {
            label: labels::state(state),
            tone,
            priority,
            count,
            values: intervals.map(|it| it.gauges[state] as f64).collect(),
            full: scene.now.agents as f64,
        }
    };
    STATES.map(strip).into()
}

fn size_at(sizes: &GroupSizes, at: Micros) -> u64 {
    sizes.before([at]).next().unwrap_or(0)
}

/// One row for each group, relative to the whole fleet.
fn groups(scene: &Scene<'_>, noun: &str, groups: &[(&str, &GroupSizes)]) -> Vec<Strip> {
    let strip = |((name, sizes), tone): (&(&str, &GroupSizes), Tone)| {
        let ends = scene.trend.intervals().map(|it| it.end);
        Strip {
            label: format!("{noun} {name}"),
            tone,
            priority: Priority::Composition,
            count: size_at(sizes, scene.now.at),
            values: sizes.before(ends).map(|size| size as f64).collect(),
            full: scene.now.agents as f64,
        }
    };
    let tones = GROUP_TONES.into_iter().cycle();
    groups.iter().zip(tones).map(strip).collect()
}

fn versions(scene: &Scene<'_>) -> Vec<Strip> {
    let mut strips = groups(scene, "version", &scene.details.composition.versions());
    let in_use = strips.iter_mut().rev().filter(|it| highest(it) > 0.0);
    for older in in_use.skip(NEWEST_VERSIONS) {
        older.priority = Priority::Past;
    }
    strips
}

/// The largest group has the highest bar, because each may be a small part of the fleet.
fn clock_offsets(scene: &Scene<'_>) -> Vec<Strip> {
    let mut strips = groups(scene, "clock", &scene.details.composition.clock_offsets());
    let full = strips.iter().map(highest).fold(0.0, f64::max);
    for strip in &mut strips {
        strip.full = full;
    }
    strips
}

/// The total so far, with bars for the corrections in each interval.
fn clock_corrections(scene: &Scene<'_>) -> Option<Strip> {
    let totals = scene.details.composition.clock_corrections();
    let count = Some(size_at(totals, scene.now.at)).filter(|it| *it > 0)?;
    let at_starts = totals.before(scene.trend.intervals().map(|it| it.start));
    let at_ends = totals.before(scene.trend.intervals().map(|it| it.end));
    let values = at_starts.zip(at_ends);
    let mut strip = Strip {
        label: "clock corrections".to_owned(),
        tone: Tone::Plain,
        priority: Priority::Composition,
        count,
        values: values
            .map(|(start, end)| end.saturating_sub(start) as f64)
            .collect(),
        full: 0.0,
    };
    strip.full = highest(&strip);
    Some(strip)
}

fn highest(strip: &Strip) -> f64 {
    strip.values.iter().copied().fold(0.0, f64::max)
}

/// Such as `90 of 100 enrolled`.
pub(super) fn enrollment(scene: &Scene<'_>) -> String {
    let enrolled = grouped(scene.now.gauges[Gauge::Enrolled]);
    format!("{enrolled} of {} enrolled", grouped(scene.now.agents))
}

pub(super) fn heading(scene: &Scene<'_>) -> String {
    match scene.details.composition.only_version() {
        Some(version) => format!("Fleet: {}, version {version}", enrollment(scene)),
        None => format!("Fleet: {}", enrollment(scene)),
    }
}

/// Each state that has agents, with their number.
pub(super) fn state_counts(scene: &Scene<'_>) -> Vec<String> {
    let states = states(scene).into_iter().filter(|it| it.count > 0);
    states.map(|it| it.text()).collect()
}

/// The current numbers without bars.
pub(super) fn text_rows(scene: &Scene<'_>, width: u16) -> Vec<Line<'static>> {
    let strips = strips(scene).into_iter().filter(|it| it.count > 0);
    let items = strips.map(|it| span(scene.theme, it.tone, it.text()));
    flow(items.collect(), width)
}

/// Draws the rows that fit. The heading has the current numbers of the others.
pub(super) fn draw(
    scene: &Scene<'_>,
    buffer: &mut Buffer,
    area: Rect,
    time: &TimeAxis,
    strips: &[Strip],
) {
    let rows = below(area, 1);
    let mut shown: Vec<usize> = (0..strips.len()).collect();
    shown.sort_by_key(|index| strips[*index].priority);
    let hidden = shown.split_off(shown.len().min(rows.height.into()));
    shown.sort_unstable();

    let hidden = hidden.iter().map(|index| &strips[*index]);
    let counts: Vec<String> = hidden.filter(|it| it.count > 0).map(Strip::text).collect();
    let headings = if counts.is_empty() {
        vec![heading(scene)]
    } else {
        let counts = counts.join(", ");
        vec![
            format!("{}; {counts}", heading(scene)),
            format!("Fleet: {}; {counts}", enrollment(scene)),
        ]
    };
    let heading = first_fitting(headings, usize::from(area.width).saturating_sub(4));
    let heading = rule(scene.theme, area.width, &heading);
    draw_lines(scene.theme, buffer, area, &[heading]);
    for (index, row) in shown.into_iter().zip(rows.rows()) {
        strips[index].draw(scene, buffer, row, time);
    }
    time.shade_faults(scene, buffer, rows);
}
