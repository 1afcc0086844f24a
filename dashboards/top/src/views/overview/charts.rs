//! The data of the overview's charts: latency, requests by status, and agents by state, version and clock offset.

use record::Endpoint;
use record::evaluation::grouped;
use record::internal::GroupSizes;
use record::series::Gauge;

use crate::history::Quantile;
use crate::labels::{self, Status};
use crate::text::{format_rate, or_none};
use crate::theme::Tone;
use crate::views::Scene;
use crate::views::chart::{Series, TimeChart, Unit};

/// The response times of successful requests to the busier of the two periodic endpoints, or of
/// enrollments until the first sync.
pub(super) fn latency(scene: &Scene<'_>) -> TimeChart {
    let count = |endpoint| scene.now.account.endpoint(endpoint).planned;
    let endpoint = match (count(Endpoint::Sync), count(Endpoint::CheckIn)) {
        (0, 0) if count(Endpoint::Enroll) > 0 => Endpoint::Enroll,
        (syncs, check_ins) if check_ins > syncs => Endpoint::CheckIn,
        _ => Endpoint::Sync,
    };
    let series = |(quantile, tone, symbol): (Quantile, Tone, char)| {
        let latest = scene.now.last_second[endpoint].response;
        let latest = or_none(latest.map(|it| quantile.of(&it)));
        let points = scene.history.curve(|point| {
            let value = point.times[endpoint].response;
            let value = value.map(|it| quantile.of(&it).0 as f64);
            Some((point.at.as_seconds(), value))
        });
        Series {
            legend: format!("{} {latest}", quantile.name()),
            tone,
            symbol,
            points: points.into_iter().flatten().collect(),
        }
    };
    let styles = [
        (Quantile::P50, Tone::Accent, '.'),
        (Quantile::P95, Tone::Info, '+'),
        (Quantile::P99, Tone::Pending, '*'),
    ];
    TimeChart {
        title: format!("Latency: {}", endpoint.label()),
        unit: Unit::Latency,
        series: styles.map(series).into(),
    }
}

/// Completed requests per second to all endpoints. An error status appears once it has occurred.
pub(super) fn requests(scene: &Scene<'_>) -> TimeChart {
    let styles = [
        (Status::Ok, "ok", Tone::Good, 'o'),
        (Status::ClientError, "4xx", Tone::Pending, '4'),
        (Status::ServerError, "5xx", Tone::Bad, '5'),
        (Status::Network, "network", Tone::Info, 'x'),
        (Status::Other, "other", Tone::Plain, '?'),
    ];
    let series = styles
        .into_iter()
        .filter_map(|(status, name, tone, symbol)| {
            let is_selected = |outcome| Status::of(outcome) == status;
            let intervals = scene.trend.intervals();
            let rates = intervals.map(|it| (it.end.as_seconds(), it.rate(is_selected)));
            let series = Series {
                legend: format!("{name} {}", format_rate(scene.trend.rate(is_selected))),
                tone,
                symbol,
                points: match status {
                    Status::Ok => rates.map(|(at, rate)| (at, Some(rate))).collect(),
                    _ => without_idle_periods(&rates.collect::<Vec<_>>()),
                },
            };
            (status == Status::Ok || has_values(&series)).then_some(series)
        });
    let scheduled = scene.now.last_second.values().map(|it| it.planned);
    let scheduled = grouped(scheduled.fold(0, u64::saturating_add));
    TimeChart {
        title: format!("Requests/s: {scheduled} scheduled"),
        unit: Unit::Count,
        series: series.collect(),
    }
}

/// The agents in each state that occurs now or, with `include_past`, within the chart.
pub(super) fn fleet(scene: &Scene<'_>, include_past: bool) -> TimeChart {
    let styles = [
        (Gauge::Waiting, Tone::Muted, '.'),
        (Gauge::Enrolling, Tone::Accent, 'e'),
        (Gauge::Healthy, Tone::Good, 'o'),
        (Gauge::Updating, Tone::Info, 'u'),
        (Gauge::BackingOff, Tone::Pending, 'b'),
        (Gauge::ToldToWait, Tone::Fault, 'r'),
        (Gauge::Idle, Tone::Plain, 'i'),
        (Gauge::Down, Tone::Bad, 'x'),
    ];
    let series = styles.into_iter().filter_map(|(state, tone, symbol)| {
        let count = scene.now.gauges[state];
        let intervals = scene.trend.intervals();
        let counts = intervals.map(|it| (it.end.as_seconds(), it.gauges[state] as f64));
        let series = Series {
            legend: format!("{} {}", labels::state(state), grouped(count)),
            tone,
            symbol,
            points: without_idle_periods(&counts.collect::<Vec<_>>()),
        };
        (count > 0 || include_past && has_values(&series)).then_some(series)
    });
    TimeChart {
        title: format!("Fleet: {}", enrollment(scene)),
        unit: Unit::Count,
        series: series.collect(),
    }
}

/// The agents by version and by clock offset, if those vary.
pub(super) fn composition(scene: &Scene<'_>) -> Vec<TimeChart> {
    const STYLES: [(Tone, char); 5] = [
        (Tone::Accent, 'o'),
        (Tone::Pending, '+'),
        (Tone::Good, '*'),
        (Tone::Info, 'x'),
        (Tone::Plain, '#'),
    ];
    let times = Vec::from_iter(scene.trend.intervals().map(|interval| interval.end));
    let series = |((name, sizes), (tone, symbol)): (&(&str, &GroupSizes), (Tone, char))| {
        let counts = sizes.before(times.iter().copied());
        let counts = Vec::from_iter(
            times
                .iter()
                .zip(counts)
                .map(|(time, count)| (time.as_seconds(), count as f64)),
        );
        let now = sizes.before([scene.now.at]).next()?;
        let series = Series {
            legend: format!("{name}: {}", grouped(now)),
            tone,
            symbol,
            points: without_idle_periods(&counts),
        };
        (now > 0 || has_values(&series)).then_some(series)
    };
    let charts = scene.details.composition.charts().into_iter();
    let charts = charts.map(|(title, groups)| {
        let newest = groups.len().saturating_sub(STYLES.len());
        TimeChart {
            title: title.to_owned(),
            unit: Unit::Count,
            series: groups[newest..]
                .iter()
                .zip(STYLES)
                .filter_map(series)
                .collect(),
        }
    });
    charts.filter(|chart| !chart.series.is_empty()).collect()
}

pub(super) fn enrollment(scene: &Scene<'_>) -> String {
    let enrolled = grouped(scene.now.gauges[Gauge::Enrolled]);
    format!("{enrolled} of {} enrolled", grouped(scene.now.agents))
}

fn has_values(series: &Series) -> bool {
    series.points.iter().any(|point| point.1.is_some())
}

/// Turns runs of zeros into gaps, so that the line does not hide others at the bottom of the chart.
fn without_idle_periods(points: &[(f64, f64)]) -> Vec<(f64, Option<f64>)> {
    let point = |(index, (at, value)): (usize, &(f64, f64))| {
        let neighbours = &points[index.saturating_sub(1)..points.len().min(index + 2)];
        (
            *at,
            neighbours.iter().any(|it| it.1 > 0.0).then_some(*value),
        )
    };
    points.iter().enumerate().map(point).collect()
}
