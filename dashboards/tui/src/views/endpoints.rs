//! The Endpoints view: request counts with a column per endpoint and a row per outcome.

use protocol::endpoint::Endpoint;
use protocol::outcome::Outcome;
use ratatui::text::Line;
use results::grouped;
use results::traffic::EndpointCounters as Counters;

use super::Scene;
use super::latency;
use crate::labels;
use crate::text::{line, rule};
use crate::theme::Tone;

/// The minimum width of the row labels.
const LABEL_WIDTH_MIN: usize = 19;

/// The counts of one endpoint, or of all.
struct Column<'a> {
    name: &'a str,
    counters: &'a Counters,
}

/// The endpoints with at least one scheduled request.
pub(super) fn active_endpoints(scene: &Scene<'_>) -> Vec<Endpoint> {
    Endpoint::ALL
        .iter()
        .copied()
        .filter(|endpoint| scene.now.account.endpoint(*endpoint).planned > 0)
        .collect()
}

pub(super) fn lines(scene: &Scene<'_>, width: u16) -> Vec<Line<'static>> {
    let mut lines = requests(scene, width);
    let endpoints = active_endpoints(scene);
    if !endpoints.is_empty() {
        lines.extend(latency::table(scene, &endpoints, usize::from(width)));
        lines.extend(super::totals::lines(scene, &endpoints, width));
    }
    lines
}

/// The table of request counts.
pub(super) fn requests(scene: &Scene<'_>, width: u16) -> Vec<Line<'static>> {
    let theme = scene.theme;
    let endpoints = active_endpoints(scene);
    if endpoints.is_empty() {
        let text = " No requests yet.";
        return vec![Line::default(), line(theme, Tone::Plain, text)];
    }
    let total = scene.now.account.total();
    let label_width = total
        .ended
        .counted()
        .map(|(outcome, _)| labels::outcome(outcome).len() + 1)
        .fold(LABEL_WIDTH_MIN, usize::max);
    // No count in a column exceeds its number of scheduled requests.
    let column_width = |column: &Column<'_>| {
        column
            .name
            .len()
            .max(grouped(column.counters.planned).len())
            + 2
    };
    let cell = |text: &str, column: &Column<'_>| {
        let width = column_width(column);
        format!("{text:>width$}")
    };
    // Show only whole columns, and reserve space for the total first.
    let all = Column {
        name: "all",
        counters: &total,
    };
    let mut remaining = usize::from(width).saturating_sub(label_width + column_width(&all));
    let mut columns: Vec<Column<'_>> = endpoints
        .iter()
        .map(|endpoint| Column {
            name: endpoint.label(),
            counters: scene.now.account.endpoint(*endpoint),
        })
        .take_while(|column| {
            let fits = column_width(column) <= remaining;
            remaining = remaining.saturating_sub(column_width(column));
            fits
        })
        .collect();
    let heading = match endpoints.len() - columns.len() {
        0 => "Requests so far".to_owned(),
        _ => format!(
            "Requests so far, {} of {} endpoints",
            columns.len(),
            endpoints.len()
        ),
    };
    columns.push(all);
    let row = |name: &str, tone: Tone, value: &dyn Fn(&Counters) -> u64| {
        let cells: String = columns
            .iter()
            .map(|column| match value(column.counters) {
                0 => cell("-", column),
                count => cell(&grouped(count), column),
            })
            .collect();
        line(
            theme,
            tone,
            format!(" {:<width$}{cells}", name, width = label_width - 1),
        )
    };
    let names: String = columns
        .iter()
        .map(|column| cell(column.name, column))
        .collect();

    let mut lines = vec![
        rule(theme, width, &heading),
        line(theme, Tone::Heading, format!("{:<label_width$}{names}", "")),
        row("scheduled", Tone::Plain, &|counters| counters.planned),
        row("dropped", Tone::Plain, &|counters| counters.dropped),
        row("started", Tone::Plain, &|counters| counters.started),
        row("in flight", Tone::Plain, &Counters::in_flight),
    ];
    let outcomes = Outcome::ALL
        .iter()
        .filter(|outcome| total.ended[**outcome] > 0);
    for outcome in outcomes {
        let tone = if outcome.is_success() {
            Tone::Good
        } else {
            Tone::Bad
        };
        let name = labels::outcome(*outcome);
        lines.push(row(&name, tone, &|counters| counters.ended[*outcome]));
    }
    lines
}
