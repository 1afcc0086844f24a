//! The overview's rows of plain text: the active fault rules, the next step and the agents'
//! activity.

use ratatui::text::Line;
use results::grouped;
use results::traffic::Gauge;

use crate::fault::{Fault, countdown};
use crate::text::{column_width, flow, span};
use crate::theme::Tone;
use crate::views::{Scene, timeline};

/// A heading and its rows.
pub(super) struct Panel {
    pub(super) heading: String,
    pub(super) rows: Vec<Line<'static>>,
}

/// The active fault rules, with the one that ends next first.
pub(super) fn rules(scene: &Scene<'_>) -> Vec<Line<'static>> {
    let theme = scene.theme;
    let now = scene.now;
    let active = scene.faults.iter().filter(|it| it.is_active(now.at));
    let mut active: Vec<&Fault> = active.collect();
    active.sort_by_key(|fault| fault.window.until);
    let cells = |fault: &&Fault| {
        let agents = fault.agent_count().unwrap_or_default();
        [fault.name.clone(), fault.time_left(now), agents]
    };
    let cells: Vec<[String; 3]> = active.iter().map(cells).collect();
    let name_width = column_width(cells.iter().map(|[name, _, _]| name));
    let time_width = column_width(cells.iter().map(|[_, time, _]| time));
    let agents_width = column_width(cells.iter().map(|[_, _, agents]| agents));
    let row = |(fault, [name, time, agents]): (&&Fault, &[String; 3])| {
        let details = format!("  {agents:>agents_width$}  {}", fault.effect);
        Line::from(vec![
            span(
                theme,
                Tone::Fault,
                format!("   {name:<name_width$}  {time:>time_width$}"),
            ),
            span(theme, Tone::Plain, details),
        ])
    };
    active.iter().zip(&cells).map(row).collect()
}

pub(super) fn next_step(scene: &Scene<'_>) -> Option<Line<'static>> {
    let step = timeline::next_step(scene.now)?;
    let label = if step.due > scene.now.at {
        format!(" Next in {}: ", countdown(step.due, scene.now.at))
    } else {
        " Next: ".to_owned()
    };
    Some(Line::from(vec![
        span(scene.theme, Tone::Accent, label),
        span(scene.theme, Tone::Plain, step.what.as_str()),
    ]))
}

/// The agent counts that overlap with the states, and the time since the agents' last syncs.
pub(super) fn activity(scene: &Scene<'_>, width: u16) -> Vec<Line<'static>> {
    let gauge = |name: &str, gauge| format!("{name} {}", grouped(scene.now.gauges[gauge]));
    let mut items = vec![
        // An agent keeps its document while the portal rejects it, so "converged" would say too
        // much.
        gauge("document applied", Gauge::Converged),
        gauge("in operation", Gauge::Operating),
        gauge("in flight", Gauge::InFlight),
    ];
    if let Some(last) = scene.now.last_sync {
        items.push(format!("sync overdue {}", grouped(last.behind)));
        items.push(format!("oldest sync {}", last.longest));
    }
    let items = items
        .into_iter()
        .map(|it| span(scene.theme, Tone::Plain, it));
    flow(items.collect(), width)
}
