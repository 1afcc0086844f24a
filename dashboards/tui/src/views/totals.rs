//! The whole run's response times and bytes by endpoint, and a histogram of the busiest endpoint.

use protocol::endpoint::Endpoint;
use ratatui::text::Line;
use results::{Histogram, Micros, grouped};

use super::Scene;
use crate::text::{format_bytes, line, rule, span};
use crate::theme::Tone;

const QUANTILES: [(&str, f64); 6] = [
    ("p50", 0.5),
    ("p90", 0.9),
    ("p95", 0.95),
    ("p99", 0.99),
    ("p99.9", 0.999),
    ("max", 1.0),
];
const NAME_WIDTH: usize = 11;
const CELL_WIDTH: usize = 11;

pub(super) fn lines(scene: &Scene<'_>, endpoints: &[Endpoint], width: u16) -> Vec<Line<'static>> {
    let theme = scene.theme;
    let details = scene.details;
    let columns = usize::from(width).saturating_sub(NAME_WIDTH + 1) / CELL_WIDTH;
    let row = |tone, name: &str, cells: &[String]| {
        let cells: String = cells
            .iter()
            .take(columns)
            .map(|it| format!("{it:>CELL_WIDTH$}"))
            .collect();
        line(theme, tone, format!(" {name:<NAME_WIDTH$}{cells}"))
    };

    let mut lines = Vec::new();
    let measured = || details.responses.iter().filter(|(_, it)| !it.is_empty());
    if let Some((busiest, times)) = measured().max_by_key(|(_, it)| it.count()) {
        lines.push(rule(
            theme,
            width,
            "Successful responses, whole run after the warm-up",
        ));
        lines.push(row(
            Tone::Heading,
            "",
            &QUANTILES.map(|(name, _)| name.to_owned()),
        ));
        for (endpoint, times) in measured() {
            let values = times.quantiles(QUANTILES.map(|(_, quantile)| quantile));
            lines.extend(values.map(|percentiles| {
                row(
                    Tone::Plain,
                    endpoint.label(),
                    &percentiles.map(|time| time.to_string()),
                )
            }));
        }

        lines.push(rule(
            theme,
            width,
            &format!("Response time histogram: {busiest}"),
        ));
        lines.extend(histogram(scene, times, usize::from(width)));
    }

    let traffic = &details.traffic;
    if traffic.sent.values().any(|it| *it > 0) {
        lines.push(rule(theme, width, "Body bytes, whole run"));
        lines.push(row(
            Tone::Heading,
            "",
            &["sent", "received"].map(str::to_owned),
        ));
        lines.extend(endpoints.iter().map(|&endpoint| {
            row(
                Tone::Plain,
                endpoint.label(),
                &[traffic.sent[endpoint], traffic.received[endpoint]].map(format_bytes),
            )
        }));
    }
    lines
}

/// The upper bound and the count of each bucket, in steps of 1, 2 and 5, from the first sample to
/// the last.
fn buckets(times: &Histogram) -> Vec<(Micros, u64)> {
    let mut buckets = Vec::new();
    let mut below = 0;
    let total = times.count();
    // From 10 µs to 58 days, which is longer than any run.
    let bounds = (1..13).flat_map(|power| [1, 2, 5].map(|it| Micros(it * 10_u64.pow(power))));
    for bound in bounds {
        let within = times.count_within(bound);
        if within > 0 && below < total {
            buckets.push((bound, within - below));
        }
        below = within;
    }
    buckets
}

fn histogram(scene: &Scene<'_>, times: &Histogram, width: usize) -> Vec<Line<'static>> {
    let buckets = buckets(times);
    let most = buckets.iter().map(|(_, count)| *count).max().unwrap_or(1);
    let row = |(bound, count): (Micros, u64)| {
        let mut line = line(
            scene.theme,
            Tone::Plain,
            format!(" <={bound:>9}{:>CELL_WIDTH$} ", grouped(count)),
        );
        let length = width.saturating_sub(line.width() + 1) as f64 * count as f64 / most as f64;
        let block = if scene.theme.ascii { "#" } else { "█" };
        line.push_span(span(
            scene.theme,
            Tone::Accent,
            block.repeat(length.ceil() as usize),
        ));
        line
    };
    buckets.into_iter().map(row).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buckets_span_the_samples() {
        let mut times = Histogram::new();
        for us in [900, 1_000, 1_500, 7_000] {
            times.record(Micros(us));
        }
        assert_eq!(
            buckets(&times),
            [(1, 2), (2, 1), (5, 0), (10, 1)].map(|(ms, count)| (Micros::from_ms(ms), count))
        );
    }
}
