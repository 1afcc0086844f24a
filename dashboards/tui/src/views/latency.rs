//! Latencies of successful requests by endpoint: the last second's percentiles, and a sparkline of
//! the p99. An endpoint without requests in the last second shows dashes.
//!
//! Response time is measured from the scheduled start, and service time from the first byte sent.

use protocol::endpoint::Endpoint;
use ratatui::text::Line;

use super::Scene;
use crate::history::Quantile;
use crate::text::{Aggregation, bar_chart, line, or_none, rule, span};
use crate::theme::Tone;

/// The width of the table, without its chart.
const TABLE_COLUMNS: usize = 70;
/// The widths of an endpoint's name and of a value in the narrow table.
const NAME_WIDTH: usize = 12;
const VALUE_WIDTH: usize = 9;

/// The narrow table: response times only, with as many percentiles as fit.
fn responses(scene: &Scene<'_>, endpoints: &[Endpoint], width: usize) -> Vec<Line<'static>> {
    use Quantile::{P50, P95, P99};
    let theme = scene.theme;
    let quantiles: &[Quantile] = match width.saturating_sub(NAME_WIDTH) / VALUE_WIDTH {
        0 => &[],
        1 => &[P99],
        2 => &[P50, P99],
        _ => &[P50, P95, P99],
    };
    let row = |name: &str, value: &dyn Fn(Quantile) -> String| {
        let cells = quantiles.iter().map(|quantile| value(*quantile));
        let cells: String = cells.map(|text| format!("{text:>VALUE_WIDTH$}")).collect();
        format!(" {name:<width$}{cells}", width = NAME_WIDTH - 1)
    };
    let names = row("", &|quantile| quantile.name().to_owned());
    let mut lines = vec![
        rule(theme, width as u16, "Response in the last second"),
        line(theme, Tone::Heading, names),
    ];
    for endpoint in endpoints {
        let response = scene.now.last_second[*endpoint].response;
        let text = row(endpoint.label(), &|quantile| {
            or_none(response.as_ref().map(|latest| quantile.of(latest)))
        });
        lines.push(line(theme, Tone::Plain, text));
    }
    lines
}

/// One line per endpoint, with all six percentiles and a chart of the response p99.
pub(super) fn table(scene: &Scene<'_>, endpoints: &[Endpoint], width: usize) -> Vec<Line<'static>> {
    let theme = scene.theme;
    if width < TABLE_COLUMNS {
        return responses(scene, endpoints, width);
    }

    let chart_width = width.saturating_sub(TABLE_COLUMNS + 1);
    let groups = format!(
        "{:>20}{:^24}{:>4}{:^24}",
        "", "response time", "", "service time"
    );
    let names = format!(
        "{:>26}{:>8}{:>8}{:>12}{:>8}{:>8}{}",
        "p50",
        "p95",
        "p99",
        "p50",
        "p95",
        "p99",
        match chart_width {
            0..13 => "",
            _ => " response p99",
        }
    );
    let mut lines = vec![
        rule(theme, width as u16, "Last second"),
        line(theme, Tone::Heading, groups.trim_end().to_owned()),
        line(theme, Tone::Heading, names),
    ];

    for endpoint in endpoints {
        let rate = &scene.now.last_second[*endpoint];
        let mut text = format!(" {:<11}", endpoint.label());
        for (percentiles, first) in [(rate.response, 13), (rate.service, 11)] {
            for (quantile, width) in Quantile::ALL.iter().zip([first, 7, 7]) {
                let value = or_none(percentiles.as_ref().map(|it| quantile.of(it)));
                // The leading space separates values that overflow their column.
                text.push_str(&format!(" {value:>width$}"));
            }
        }

        let values = scene
            .history
            .curve(|point| Some(point.times[*endpoint].response?.p99.0 as f64));
        let max = values.iter().flatten().copied().fold(0.0, f64::max);
        let bars = bar_chart(&values, max, Aggregation::Max, chart_width, 1);
        let mut line = line(theme, Tone::Plain, text + " ");
        line.push_span(span(theme, Tone::Pending, bars.concat()));
        lines.push(line);
    }
    lines
}
