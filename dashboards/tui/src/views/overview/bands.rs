//! The scenario's faults and steps, as bands below the time axis: one row for each effect of a
//! fault, and for each other step.
//!
//! Rules with the same effect share a row, because their names and selections say little about what
//! agents saw.

use std::cmp::Reverse;

use ratatui::buffer::Buffer;
use ratatui::layout::Rect;
use results::{Window, pluralize};

use super::below;
use crate::fault::Fault;
use crate::text::{draw_lines, first_fitting, line, rule};
use crate::theme::Tone;
use crate::views::Scene;
use crate::views::time_axis::TimeAxis;

/// One row.
pub(super) struct Band<'a> {
    label: String,
    /// Sorted by start, and never empty. The period of a step is an instant.
    periods: Vec<Window>,
    is_fault: bool,
    active: Vec<&'a Fault>,
}

/// One period of a fault, or the instant of another step.
struct Occurrence<'a> {
    label: String,
    period: Window,
    fault: Option<&'a Fault>,
}

/// The bands within the charted time, in the order of their first start.
pub(super) fn bands<'a>(scene: &Scene<'a>, time: &TimeAxis) -> Vec<Band<'a>> {
    let now = scene.now.at;
    let faults = scene.faults.iter().map(|fault| Occurrence {
        label: fault.label().to_owned(),
        period: fault.window,
        fault: Some(fault),
    });
    let steps = scene.outline.ordinary_steps.iter().filter_map(|index| {
        let step = scene.now.timeline.get(*index)?;
        let outcome = step.outcome_at(now).filter(|it| it.refused < it.meant)?;
        let instant = Window {
            from: outcome.at,
            until: outcome.at,
        };
        Some(Occurrence {
            label: step.what.replace('`', ""),
            period: instant,
            fault: None,
        })
    });

    let mut periods: Vec<_> = faults
        .chain(steps)
        .filter(|occurrence| time.columns(occurrence.period).is_some())
        .collect();
    periods.sort_by_key(|occurrence| occurrence.period.from);

    let mut bands: Vec<Band<'a>> = Vec::new();
    for Occurrence {
        label,
        period,
        fault,
    } in periods
    {
        let active = fault.filter(|it| it.is_active(now));
        match bands.iter_mut().find(|it| it.label == label) {
            Some(band) => {
                band.periods.push(period);
                band.active.extend(active);
            }
            None => bands.push(Band {
                label,
                periods: vec![period],
                is_fault: fault.is_some(),
                active: active.into_iter().collect(),
            }),
        }
    }
    bands
}

impl Band<'_> {
    /// The label with more or fewer details, the longest first.
    fn wordings(&self, scene: &Scene<'_>) -> Vec<String> {
        let label = &self.label;
        let mut wordings = Vec::new();
        if let Some(last) = self.active.iter().max_by_key(|it| it.window.until) {
            let left = last.time_left(scene.now);
            // Several rules may select the same agents, so their counts cannot be added.
            if self.active.len() == 1
                && let Some(agents) = last.agent_count()
            {
                wordings.push(format!("{label}: {left}, {agents}"));
            }
            wordings.push(format!("{label}: {left}"));
        } else if let Some(period) = self.only_period() {
            wordings.push(format!("{label}: {period}"));
        }
        wordings.push(label.clone());
        wordings
    }

    /// Such as `60 s to 2 min`, unless it was repeated.
    fn only_period(&self) -> Option<String> {
        let text = |period: &Window| {
            let from = period.from.format_whole_seconds();
            if period.from == period.until {
                format!("at {from}")
            } else {
                format!("{from} to {}", period.until.format_whole_seconds())
            }
        };
        let first = text(self.periods.first()?);
        let is_only = self.periods.iter().all(|it| text(it) == first);
        is_only.then_some(first)
    }

    fn tone(&self) -> Tone {
        if self.active.is_empty() {
            Tone::Plain
        } else {
            Tone::Fault
        }
    }

    /// The label may extend into the plot, up to the first period.
    fn draw(&self, scene: &Scene<'_>, buffer: &mut Buffer, row: Rect, time: &TimeAxis) {
        let theme = scene.theme;
        let style = theme.style(if self.is_fault {
            Tone::Fault
        } else {
            Tone::Info
        });
        let mut first = row.right();
        for period in &self.periods {
            let Some((left, right)) = time.columns(*period) else {
                continue;
            };
            let mark = if period.from == period.until {
                "◆".to_owned()
            } else {
                "━".repeat(usize::from(right - left) + 1)
            };
            buffer.set_string(left, row.y, mark, style);
            first = first.min(left);
        }
        let width = first.saturating_sub(row.x + 1);
        let wordings = self.wordings(scene).into_iter().map(|it| format!(" {it}"));
        let label = line(theme, self.tone(), first_fitting(wordings, width.into()));
        draw_lines(theme, buffer, Rect { width, ..row }, &[label]);
    }
}

/// Such as `Timeline: 2 faults active`.
pub(super) fn heading(scene: &Scene<'_>) -> String {
    let active = scene.faults.iter().filter(|it| it.is_active(scene.now.at));
    match active.count() {
        0 => "Timeline: no fault active".to_owned(),
        count => format!("Timeline: {} active", pluralize(count as u64, "fault")),
    }
}

/// Draws the heading with the time axis, and the bands that fit: first the active ones, then those
/// of faults, then the latest.
pub(super) fn draw(
    scene: &Scene<'_>,
    buffer: &mut Buffer,
    area: Rect,
    time: &TimeAxis,
    bands: &[Band<'_>],
) {
    if area.is_empty() {
        return;
    }
    let mut shown: Vec<&Band<'_>> = bands.iter().collect();
    shown.sort_by_key(|band| {
        let latest = band.periods.last().map(|it| it.from);
        Reverse((!band.active.is_empty(), band.is_fault, latest))
    });
    shown.truncate(usize::from(area.height - 1));
    shown.sort_by_key(|band| band.periods.first().map(|it| it.from));

    let headings = match bands.len() - shown.len() {
        0 => vec![heading(scene), "Timeline".to_owned()],
        hidden => {
            let more = pluralize(hidden as u64, "more row");
            vec![
                format!("{}; {more}: key 3", heading(scene)),
                format!("Timeline; {more}: key 3"),
                format!("{more}: key 3"),
            ]
        }
    };
    let width = time.x - area.x;
    let heading = first_fitting(headings, usize::from(width).saturating_sub(4));
    let heading = rule(scene.theme, area.width, &heading);
    draw_lines(scene.theme, buffer, area, &[heading]);
    time.draw(scene.theme, buffer, area.y, "┼");
    for (band, row) in shown.iter().zip(below(area, 1).rows()) {
        band.draw(scene, buffer, row, time);
    }
}
