//! The Overview: agent states, offered and completed syncs, latencies, response codes and
//! expectations.
//!
//! Each section has a minimum height, and the remaining rows are assigned in order of usefulness.

use ratatui::buffer::Buffer;
use ratatui::layout::Rect;
use ratatui::text::{Line, Span};
use record::evaluation::grouped;
use record::label::Label as _;
use record::series::Gauge;
use record::{Endpoint, Evaluation, Outcome, Snapshot, Verdict, snapshot};

use super::endpoints::active_endpoints;
use super::{Scene, format_seconds, latency, log};
use crate::history::syncs;
use crate::text::{
    Aggregation, bar_chart, bar_segment, count_or_none, draw_lines, first_fitting, fit_width, line,
    list, max_value, or_none, rule, span, with_spaces, wrapped,
};
use crate::theme::Tone;

/// From this width on, each endpoint has its own charts.
const WIDE: u16 = 120;

/// The height of each section, including its heading.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct SectionHeights {
    fleet: u16,
    latency: u16,
    responses: u16,
    expectations: u16,
}

impl SectionHeights {
    /// Divides the height among the sections, given the numbers of endpoints, codes and
    /// expectations.
    fn allocate(body: Rect, endpoints: u16, codes: u16, expectations: u16) -> Self {
        let states = Gauge::STATES.len() as u16;
        let latency_heading = latency::heading_height(usize::from(body.width)) as u16;
        let mut rows = SectionHeights {
            fleet: 1 + states,
            latency: 1 + latency_heading,
            responses: 1,
            expectations: 2,
        };
        let mut remaining = body
            .height
            .saturating_sub(rows.fleet + rows.latency + rows.responses + rows.expectations);
        let mut grow = |section: &mut u16, to: u16| {
            let extra = to.saturating_sub(*section).min(remaining);
            *section += extra;
            remaining -= extra;
            remaining
        };
        grow(&mut rows.expectations, 1 + expectations.div_ceil(2));
        grow(&mut rows.latency, latency_heading + endpoints);
        grow(&mut rows.fleet, 2 + states);
        let mut remaining = grow(&mut rows.expectations, 1 + expectations);
        // Give each code a line only if all fit, because a partial list would mislead.
        if codes <= remaining {
            remaining = grow(&mut rows.responses, 1 + codes);
        }
        for height in [1, 2] {
            let chart_rows = 1 + endpoints * latency::charts_height(height) as u16;
            if body.width >= WIDE && chart_rows.saturating_sub(rows.latency) <= remaining {
                remaining = grow(&mut rows.latency, chart_rows);
            }
        }
        // The fleet's charts benefit from up to twice the minimum height.
        grow(&mut rows.fleet, 2 + 2 * states);
        rows
    }
}

pub(super) fn draw(scene: &Scene<'_>, buffer: &mut Buffer, body: Rect) {
    let theme = scene.theme;
    let mut endpoints = active_endpoints(scene);
    // Put the periodic endpoints first, in case only one fits.
    endpoints.sort_by_key(|endpoint| !matches!(endpoint, Endpoint::Sync | Endpoint::CheckIn));
    let codes = codes(scene);
    let evaluations = &scene.now.judgements;
    let count = |items: usize| u16::try_from(items).unwrap_or(u16::MAX / 8).min(1_000);
    let rows = SectionHeights::allocate(
        body,
        count(endpoints.len()),
        count(codes.len()),
        count(evaluations.len()),
    );
    let mut y = body.y;
    let mut next = |height: u16| {
        let area = Rect { y, height, ..body };
        y = y.saturating_add(height);
        area.intersection(body)
    };
    draw_fleet(scene, buffer, next(rows.fleet));
    let area = next(rows.latency);
    let width = usize::from(area.width);
    let height = usize::from(area.height.saturating_sub(1)) / endpoints.len().max(1) / 3;
    let latency = match area.width >= WIDE && height > 0 {
        true => latency::charts(scene, &endpoints, width, height),
        false => latency::table(scene, &endpoints, width),
    };
    draw_lines(theme, buffer, area, &latency);
    let area = next(rows.responses);
    draw_lines(theme, buffer, area, &response_lines(scene, &codes, area));
    let area = next(rows.expectations);
    draw_lines(theme, buffer, area, &expectations(scene, evaluations, area));
    let area = next(body.height);
    if area.height > 1 && !scene.log.is_empty() {
        let mut lines = vec![rule(theme, area.width, "Log")];
        lines.extend(log::newest(scene, area.width, area.height - 1));
        draw_lines(theme, buffer, area, &lines);
    }
}

/// Draws the agent states on the left and the sync rates on the right.
fn draw_fleet(scene: &Scene<'_>, buffer: &mut Buffer, area: Rect) {
    let (theme, now) = (scene.theme, scene.now);
    let half = area.width / 2;
    let left = Rect {
        width: half.saturating_sub(1),
        ..area
    };
    let right = Rect {
        x: area.x + half,
        width: area.width - half,
        ..area
    };
    let heading = format!(
        "Fleet: {} of {} enrolled",
        grouped(now.gauges[Gauge::Enrolled]),
        grouped(now.agents)
    );
    let mut lines = vec![rule(theme, left.width, &heading)];
    lines.extend(waterfall(scene, usize::from(left.width)));
    draw_lines(theme, buffer, left, &lines);

    let (offered, succeeded) = syncs(now);
    let heading = format!(
        "Syncs a second: {} offered, {} done",
        grouped(offered),
        count_or_none(succeeded)
    );
    let mut lines = vec![rule(theme, right.width, &heading)];
    // The last line shows staleness. The states fill the left side, so it goes below the charts.
    let rows = usize::from(area.height.saturating_sub(2));
    let offered = scene.history.curve(|point| Some(point.offered as f64));
    let succeeded = scene.history.curve(|point| Some(point.done? as f64));
    let max = max_value([&offered, &succeeded]);
    for (name, values) in [("offered", offered), ("done", succeeded)] {
        let width = usize::from(right.width).saturating_sub(10);
        let bars = bar_chart(&values, max, Aggregation::Mean, width, rows / 2);
        let known = values.iter().flatten().next();
        let max = count_or_none(known.map(|_| max_value([&values]) as u64));
        let labels = [name.to_owned(), format!("max {max}")];
        for (row, bars) in bars.into_iter().enumerate() {
            let label = labels.get(row).map_or("", String::as_str);
            let mut line = line(theme, Tone::Plain, format!(" {label:<8}"));
            line.push_span(span(theme, Tone::Good, bars));
            lines.push(line);
        }
    }
    let rest = usize::from(area.height.saturating_sub(1)).saturating_sub(lines.len());
    lines.extend((0..rest).map(|_| Line::default()));
    lines.push(line(
        theme,
        Tone::Plain,
        format!(" {}", last_sync(scene, right.width.saturating_sub(1))),
    ));
    draw_lines(theme, buffer, right, &lines);
    if area.height > 1 + Gauge::STATES.len() as u16 {
        let activity_line = format!(" {}", activities(scene));
        let last = Rect {
            y: area.bottom() - 1,
            height: 1,
            ..left
        };
        draw_lines(
            theme,
            buffer,
            last,
            &[line(theme, Tone::Plain, activity_line)],
        );
    }
}

/// The states as a waterfall chart, in which each bar starts where the previous one ends.
fn waterfall(scene: &Scene<'_>, width: usize) -> Vec<Line<'static>> {
    let bars = width.saturating_sub(24);
    let mut before = 0_u64;
    let row = |state: &Gauge| {
        let count = scene.now.gauges[*state];
        let (start, length) = bar_segment(before, count, scene.now.agents, bars);
        before = before.saturating_add(count);
        let tone = match state {
            Gauge::Healthy | Gauge::Updating => Tone::Good,
            Gauge::Waiting | Gauge::Enrolling => Tone::Muted,
            Gauge::Idle | Gauge::Down => Tone::Bad,
            _ => Tone::Pending,
        };
        let label = format!(" {:<12}{:>9} ", with_spaces(state.label()), grouped(count));
        let bar = format!("{}{}", " ".repeat(start), "█".repeat(length));
        Line::from(vec![
            span(scene.theme, Tone::Plain, label),
            span(scene.theme, tone, bar),
        ])
    };
    Gauge::STATES.iter().map(row).collect()
}

/// The agents' activities, which overlap with their states.
fn activities(scene: &Scene<'_>) -> String {
    let gauge = |gauge: Gauge| grouped(scene.now.gauges[gauge]);
    format!(
        "{} calling, {} operating, {} converged",
        gauge(Gauge::InFlight),
        gauge(Gauge::Operating),
        gauge(Gauge::Converged)
    )
}

/// The fleet's staleness at the latest evaluation.
fn last_sync(scene: &Scene<'_>, width: u16) -> String {
    let (Some(last), Some(at)) = (&scene.now.last_sync, scene.now.judged_at) else {
        return "last sync: -".to_owned();
    };
    let (at, behind, longest) = (format_seconds(at), grouped(last.behind), last.longest);
    let wordings = [
        format!(
            "last sync at {at}: {behind} behind, p50 {} ago, p99 {}, {longest} at most",
            last.ago.p50, last.ago.p99
        ),
        format!("last sync at {at}: {behind} behind, {longest} at most"),
        format!("last sync at {at}: {behind} behind, {longest} most"),
        format!("last sync at {at}: {behind} behind"),
    ];
    first_fitting(wordings, usize::from(width))
}

/// The outcomes with their counts: errors first, each group by descending count.
fn codes(scene: &Scene<'_>) -> Vec<(Outcome, u64)> {
    let total = scene.now.account.total();
    let mut codes: Vec<(Outcome, u64)> = total
        .ended
        .iter()
        .filter(|(_, count)| **count > 0)
        .map(|(outcome, count)| (outcome, *count))
        .collect();
    codes.sort_by_key(|(outcome, count)| {
        (
            outcome.is_success(),
            std::cmp::Reverse(*count),
            outcome.index(),
        )
    });
    codes
}

fn tone_of(outcome: Outcome) -> Tone {
    match outcome.is_success() {
        true => Tone::Good,
        false => Tone::Bad,
    }
}

/// The response codes, one per line if there is space, and otherwise all on one line.
fn response_lines(scene: &Scene<'_>, codes: &[(Outcome, u64)], area: Rect) -> Vec<Line<'static>> {
    let theme = scene.theme;
    if area.height <= 1 {
        return vec![responses_in_one_line(scene, codes)];
    }
    let ended: u64 = codes.iter().map(|(_, count)| count).sum();
    let heading = format!("Responses: {} so far, errors first", grouped(ended));
    let mut lines = vec![rule(theme, area.width, &heading)];
    for (outcome, count) in codes {
        let share = *count as f64 / ended as f64 * 100.0;
        let by_endpoint: Vec<String> = active_endpoints(scene)
            .iter()
            .map(|endpoint| {
                (
                    endpoint,
                    scene.now.account.endpoint(*endpoint).ended[*outcome],
                )
            })
            .filter(|(_, count)| *count > 0)
            .map(|(endpoint, count)| format!("{endpoint} {}", grouped(count)))
            .collect();
        let name = with_spaces(outcome.label());
        let mut line = line(theme, tone_of(*outcome), format!(" {name:<23}"));
        line.push_span(span(
            theme,
            Tone::Plain,
            format!(
                "{:>11} {share:>7.3} %  {}",
                grouped(*count),
                by_endpoint.join(", ")
            ),
        ));
        lines.push(line);
    }
    lines
}

fn responses_in_one_line(scene: &Scene<'_>, codes: &[(Outcome, u64)]) -> Line<'static> {
    let theme = scene.theme;
    let mut spans = vec![
        span(theme, Tone::Muted, "─ "),
        span(theme, Tone::Heading, "Answers"),
    ];
    if codes.is_empty() {
        spans.push(span(theme, Tone::Plain, "  none yet"));
    }
    for (outcome, count) in codes {
        let text = format!("  {} {}", with_spaces(outcome.label()), grouped(*count));
        spans.push(span(theme, tone_of(*outcome), text));
    }
    Line::from(spans)
}

fn verdict_label(verdict: Verdict) -> String {
    with_spaces(verdict.capitals())
}

fn tone(verdict: Verdict) -> Tone {
    match verdict {
        Verdict::Pass => Tone::Good,
        Verdict::NoData | Verdict::SoFar | Verdict::Skipped => Tone::Pending,
        Verdict::Fail | Verdict::Overloaded | Verdict::Aborted => Tone::Bad,
    }
}

/// The final verdict, or during the run a summary of the latest evaluation and its time.
fn expectations_heading(now: &Snapshot) -> String {
    match (&now.end, now.judged_at) {
        (Some(end), _) => format!("Expectations: {} {}", end.verdict.capitals(), end.reason),
        (None, Some(at)) => {
            let summary = snapshot::format_verdict_counts(&now.judgements);
            format!("Expectations at {}: {summary}", format_seconds(at))
        }
        (None, None) => "Expectations: not evaluated yet".to_owned(),
    }
}

/// Sorts failures first, then `no_data`, then pending and skipped expectations, then passes.
fn worst_first(evaluations: &[Evaluation]) -> Vec<&Evaluation> {
    let mut sorted: Vec<&Evaluation> = evaluations.iter().collect();
    sorted.sort_by_key(|evaluation| match evaluation.verdict {
        Verdict::Fail | Verdict::Overloaded | Verdict::Aborted => 0,
        Verdict::NoData => 1,
        Verdict::SoFar | Verdict::Skipped => 2,
        Verdict::Pass => 3,
    });
    sorted
}

/// An expectation's measured value and description.
fn describe_evaluation(evaluation: &Evaluation, width: usize, value_width: usize) -> String {
    let measured = evaluation
        .formatted_value()
        .unwrap_or_else(|| "-".to_owned());
    match width {
        // If there is space, add the period and the location of the violation.
        100.. => {
            let violation = evaluation.broke.as_ref();
            let violation =
                violation.map_or_else(String::new, |violation| format!(", broken {violation}"));
            let (text, period) = (&evaluation.text, &evaluation.place);
            format!("{measured:<value_width$}  {text} ({period}){violation}")
        }
        _ => format!("{measured:<value_width$}  {}", evaluation.text),
    }
}

/// The width of the verdict column.
const VERDICT_WIDTH: usize = 9;

fn verdict(scene: &Scene<'_>, evaluation: &Evaluation) -> Span<'static> {
    let text = format!(
        " {:<width$}",
        verdict_label(evaluation.verdict),
        width = VERDICT_WIDTH - 1
    );
    span(scene.theme, tone(evaluation.verdict), text)
}

fn expectations(scene: &Scene<'_>, evaluations: &[Evaluation], area: Rect) -> Vec<Line<'static>> {
    let theme = scene.theme;
    let width = usize::from(area.width);
    let heading = fit_width(
        theme,
        &expectations_heading(scene.now),
        width.saturating_sub(5),
    );
    let mut lines = vec![rule(theme, area.width, heading.trim_end())];
    let rows = usize::from(area.height.saturating_sub(1));
    let columns = match evaluations.len() > rows {
        true => 2,
        false => 1,
    };
    let sorted = worst_first(evaluations);
    // Align the values only in the single-column layout, which has space for it.
    let value_width = match columns {
        1 => sorted
            .iter()
            .filter_map(|evaluation| evaluation.formatted_value())
            .map(|measured| measured.len())
            .max(),
        _ => None,
    };
    let value_width = value_width.unwrap_or(0).clamp(1, width / 4);
    for row in 0..rows.min(sorted.len()) {
        let mut spans = Vec::new();
        for column in 0..columns {
            if let Some(evaluation) = sorted.get(row + column * rows) {
                let width = width / columns;
                let text = describe_evaluation(evaluation, width, value_width);
                let text = fit_width(theme, &text, width.saturating_sub(VERDICT_WIDTH));
                spans.push(verdict(scene, evaluation));
                spans.push(span(theme, Tone::Plain, text));
            }
        }
        lines.push(Line::from(spans));
    }
    // The last slot shows the number of expectations that do not fit.
    let hidden = sorted.len().saturating_sub(rows * columns);
    if let (Some(last), true) = (lines.last_mut(), hidden > 0 && rows > 0) {
        let text = format!(" and {} more", hidden + 1);
        last.spans.truncate(2);
        last.push_span(span(theme, Tone::Plain, text));
    }
    lines
}

/// The text-only overview, with the most important lines first. Long lines are wrapped.
pub(super) fn text_lines(scene: &Scene<'_>, body: Rect) -> Vec<Line<'static>> {
    let (theme, now) = (scene.theme, scene.now);
    let width = usize::from(body.width);
    let (offered, succeeded) = syncs(now);
    let sync = |endpoint: Endpoint| now.last_second[endpoint].response;
    let sync = sync(Endpoint::Sync).or_else(|| sync(Endpoint::CheckIn));
    let codes: Vec<String> = codes(scene)
        .iter()
        .map(|(outcome, count)| format!("{} {}", with_spaces(outcome.label()), grouped(*count)))
        .collect();
    let [enrolled, states] = states(scene);
    let paragraphs = [
        enrolled,
        states,
        format!(
            " last second: {} syncs offered, {} done, response p50 {} p99 {}",
            grouped(offered),
            count_or_none(succeeded),
            or_none(sync.map(|it| it.p50)),
            or_none(sync.map(|it| it.p99))
        ),
        match codes.is_empty() {
            true => " no response yet".to_owned(),
            false => format!(" so far: {}", list(&codes)),
        },
        format!(" {}", expectations_heading(now)),
    ];
    let wrapped = |text: &str, indent| wrapped(&theme.text(text), width, indent);
    let mut lines: Vec<Line<'static>> = paragraphs
        .iter()
        .flat_map(|text| wrapped(text, 3))
        .map(|text| line(theme, Tone::Plain, text))
        .collect();
    for evaluation in worst_first(&now.judgements) {
        let verdict = verdict(scene, evaluation);
        let text = format!(
            "{}{}",
            verdict.content,
            describe_evaluation(evaluation, width, 1)
        );
        let mut rows = wrapped(&text, VERDICT_WIDTH).into_iter();
        let first = rows.next().unwrap_or_default();
        let rest = first.get(VERDICT_WIDTH..).unwrap_or_default().to_owned();
        lines.push(Line::from(vec![verdict, span(theme, Tone::Plain, rest)]));
        lines.extend(rows.map(|row| line(theme, Tone::Plain, row)));
    }
    lines
}

/// The enrollment count and the agent states, as text.
pub(super) fn states(scene: &Scene<'_>) -> [String; 2] {
    let now = scene.now;
    let enrolled = format!(
        " {} of {} enrolled",
        grouped(now.gauges[Gauge::Enrolled]),
        grouped(now.agents)
    );
    let states: Vec<String> = Gauge::STATES
        .iter()
        .filter(|state| now.gauges[**state] > 0)
        .map(|state| {
            format!(
                "{} {}",
                with_spaces(state.label()),
                grouped(now.gauges[*state])
            )
        })
        .collect();
    [enrolled, format!(" {}", list(&states))]
}
