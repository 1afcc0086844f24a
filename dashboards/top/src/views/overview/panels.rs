//! The overview's text panels: faults, errors, fleet and expectations.
//!
//! Each panel lists its most important rows first, because the layout may not show all of them.

use std::cmp::Reverse;

use ratatui::text::Line;
use record::evaluation::{Bound, grouped};
use record::internal::pluralize;
use record::series::Gauge;
use record::{Evaluation, Outcome, Quantity, Snapshot, Verdict, snapshot};

use super::charts;
use crate::fault::{Fault, countdown};
use crate::labels;
use crate::text::{column_width, flow, format_rate, span, with_spaces, wrapped};
use crate::theme::Tone;
use crate::views::{Scene, format_seconds, timeline};

/// A heading and its rows.
pub(super) struct Panel {
    pub(super) heading: String,
    pub(super) rows: Vec<Line<'static>>,
}

/// The active faults, with the one that ends next first.
pub(super) fn faults(scene: &Scene<'_>) -> Panel {
    let (theme, now) = (scene.theme, scene.now);
    let started = scene.faults.iter().filter(|it| it.window.from <= now.at);
    let (mut active, ended): (Vec<&Fault>, Vec<_>) = started.partition(|it| it.is_active(now.at));
    active.sort_by_key(|fault| fault.window.until);
    let cells = |fault: &&Fault| {
        let agents = fault.agent_count().unwrap_or_default();
        [fault.name.clone(), fault.time_left(now), agents]
    };
    let cells: Vec<[String; 3]> = active.iter().map(cells).collect();
    let [name_width, time_width, agents_width] =
        [0, 1, 2].map(|column| column_width(cells.iter().map(|row| &row[column])));
    let row = |(fault, [name, time, agents]): (&&Fault, &[String; 3])| {
        let details = format!("  {agents:>agents_width$}  {}", fault.effect);
        Line::from(vec![
            span(
                theme,
                Tone::Fault,
                format!(" {name:<name_width$}  {time:>time_width$}"),
            ),
            span(theme, Tone::Plain, details),
        ])
    };
    let heading = match (active.len(), ended.len()) {
        (0, 0) => "Faults: none active".to_owned(),
        (0, ended) => format!("Faults: none active, {ended} ended"),
        (active, 0) => format!("Faults: {active} active"),
        (active, ended) => format!("Faults: {active} active, {ended} ended"),
    };
    Panel {
        heading,
        rows: active.iter().zip(&cells).map(row).collect(),
    }
}

/// The faults that have ended, the latest first.
pub(super) fn ended_faults(scene: &Scene<'_>) -> Vec<Line<'static>> {
    let ended = (scene.faults.iter().rev()).filter(|it| it.window.until <= scene.now.at);
    let row = |fault: &Fault| {
        let (name, window) = (&fault.name, fault.window);
        let text = match window.from == window.until {
            true => format!(" at {}: {name}", format_seconds(window.from)),
            false => format!(
                " {} to {}: {name}, {}",
                format_seconds(window.from),
                format_seconds(window.until),
                fault.effect
            ),
        };
        Line::from(span(scene.theme, Tone::Muted, text))
    };
    ended.map(row).collect()
}

pub(super) fn next_step(scene: &Scene<'_>) -> Option<Line<'static>> {
    let step = timeline::next_step(scene.now)?;
    let label = match step.due > scene.now.at {
        true => format!(" Next in {}: ", countdown(step.due, scene.now.at)),
        false => " Next: ".to_owned(),
    };
    Some(Line::from(vec![
        span(scene.theme, Tone::Accent, label),
        span(scene.theme, Tone::Plain, step.what.as_str()),
    ]))
}

/// Each error with its count and current rate, the most frequent first, in as many columns as fit.
pub(super) fn errors(scene: &Scene<'_>, width: u16) -> Panel {
    let theme = scene.theme;
    let totals = scene.now.account.total().ended;
    let mut errors: Vec<(Outcome, u64)> = (totals.counted())
        .filter(|(outcome, _)| !outcome.is_success())
        .collect();
    errors.sort_by_key(|(_, count)| Reverse(*count));
    let failed = errors.iter().map(|it| it.1).fold(0, u64::saturating_add);
    let total = totals.total();
    let heading = match failed {
        0 => format!("Errors: none in {}", pluralize(total, "request")),
        _ => format!(
            "Errors: {} of {} requests ({})",
            grouped(failed),
            grouped(total),
            Quantity::Share(failed as f64 / total as f64)
        ),
    };
    let cells = |(outcome, count): &(Outcome, u64)| {
        let rate = format_rate(scene.trend.rate(|it| it == *outcome));
        [labels::outcome(*outcome), grouped(*count), rate]
    };
    let cells: Vec<[String; 3]> = errors.iter().map(cells).collect();
    let [name_width, count_width, rate_width] =
        [0, 1, 2].map(|column| column_width(cells.iter().map(|row| &row[column])));
    // Reserve space for the rate, so that the columns do not move every second.
    let rate_width = rate_width.max(5);
    let columns = (usize::from(width) + 2) / (name_width + count_width + rate_width + 6);
    let row = |errors: &[[String; 3]]| {
        let spans = errors.iter().flat_map(|[name, count, rate]| {
            let numbers = format!("  {count:>count_width$} {rate:>rate_width$}  ");
            [
                span(theme, Tone::Bad, format!(" {name:<name_width$}")),
                span(theme, Tone::Plain, numbers),
            ]
        });
        spans.collect()
    };
    Panel {
        heading,
        rows: cells.chunks(columns.max(1)).map(row).collect(),
    }
}

/// The current states, for layouts without a fleet chart.
pub(super) fn states(scene: &Scene<'_>, width: u16) -> Panel {
    let chart = charts::fleet(scene, false);
    let items = chart.series.into_iter();
    let items = items.map(|it| span(scene.theme, it.tone, it.legend));
    let version = scene.details.composition.only_version();
    Panel {
        heading: match version {
            Some(version) => format!("{}, version {version}", chart.title),
            None => chart.title,
        },
        rows: flow(items.collect(), width),
    }
}

/// The agent counts that overlap with the states, and the time since the agents' last syncs.
pub(super) fn activity(scene: &Scene<'_>, width: u16) -> Vec<Line<'static>> {
    let gauge = |name: &str, gauge| format!("{name} {}", grouped(scene.now.gauges[gauge]));
    let mut items = vec![
        // An agent keeps its document while the portal rejects it, so "converged" would say too much.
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

/// Each expectation with its verdict, measured value and limit, the worst first. The findings follow those that did not pass.
pub(super) fn expectations(scene: &Scene<'_>, width: u16) -> Panel {
    let theme = scene.theme;
    let mut sorted: Vec<&Evaluation> = scene.now.judgements.iter().collect();
    sorted.sort_by_key(|evaluation| {
        let is_within_limit = evaluation
            .figure
            .is_none_or(|it| evaluation.bound.holds(it));
        (severity(evaluation.verdict).0, is_within_limit)
    });
    let cells = |evaluation: &&Evaluation| {
        let limit = match evaluation.bound {
            Bound::AtMost(limit) => format!("≤ {limit}"),
            Bound::AtLeast(limit) => format!("≥ {limit}"),
            Bound::Exactly(limit) => format!("= {limit}"),
        };
        [
            match evaluation.verdict {
                Verdict::SoFar => "PENDING".to_owned(),
                verdict => with_spaces(verdict.capitals()),
            },
            evaluation
                .formatted_value()
                .unwrap_or_else(|| "-".to_owned()),
            theme.text(&limit).into_owned(),
        ]
    };
    let cells: Vec<[String; 3]> = sorted.iter().map(cells).collect();
    let [verdict_width, value_width, limit_width] =
        [0, 1, 2].map(|column| column_width(cells.iter().map(|row| &row[column])));
    let row = |(evaluation, [verdict, value, limit]): (&&Evaluation, &[String; 3])| {
        let tone = severity(evaluation.verdict).1;
        let details = match evaluation.violation() {
            Some(violation) => format!(" ({}), violated {violation}", evaluation.place),
            None => format!(" ({})", evaluation.place),
        };
        Line::from(vec![
            span(
                theme,
                tone,
                format!(" {verdict:<verdict_width$} {value:>value_width$}"),
            ),
            span(theme, Tone::Accent, format!(" {limit:<limit_width$}  ")),
            span(theme, Tone::Plain, evaluation.headline()),
            span(theme, Tone::Muted, details),
        ])
    };
    let mut rows: Vec<_> = sorted.iter().zip(&cells).map(row).collect();
    let passed = rows.split_off(sorted.partition_point(|it| it.verdict != Verdict::Pass));
    rows.extend(
        scene
            .findings
            .iter()
            .flat_map(|it| finding(scene, it, width)),
    );
    rows.extend(passed);
    Panel {
        heading: expectations_heading(scene.now),
        rows,
    }
}

fn finding(scene: &Scene<'_>, text: &str, width: u16) -> Vec<Line<'static>> {
    let text = format!(" FINDING {}", scene.theme.text(text));
    let rows = wrapped(&text, width.into(), 3).into_iter();
    rows.map(|it| span(scene.theme, Tone::Pending, it).into())
        .collect()
}

/// A verdict's position in the list and its tone.
const fn severity(verdict: Verdict) -> (u8, Tone) {
    match verdict {
        Verdict::Fail | Verdict::Overloaded | Verdict::Aborted => (0, Tone::Bad),
        Verdict::NoData => (1, Tone::Pending),
        Verdict::SoFar | Verdict::Skipped => (2, Tone::Pending),
        Verdict::Pass => (3, Tone::Good),
    }
}

/// The final verdict, or a summary of the latest evaluation and its time.
fn expectations_heading(now: &Snapshot) -> String {
    let summary = snapshot::format_verdict_counts(&now.judgements);
    match (&now.end, now.judged_at) {
        (Some(end), _) => format!("Expectations: {} {}", end.verdict.capitals(), end.reason),
        (None, Some(at)) if at > now.at => format!("Expectations at the end of the run: {summary}"),
        (None, Some(at)) => format!("Expectations at {}: {summary}", format_seconds(at)),
        (None, None) => "Expectations: not evaluated yet".to_owned(),
    }
}
