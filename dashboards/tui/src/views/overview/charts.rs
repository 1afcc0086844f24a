//! The data of the overview's charts of latency and of requests.

use protocol::endpoint::Endpoint;
use results::grouped;

use crate::text::format_rate;
use crate::theme::Tone;
use crate::trend::Interval;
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
    let title = format!("Latency: {}", endpoint.label());
    let latest = scene.now.last_second[endpoint].response;
    TimeChart::of_percentiles(scene, title, latest, |it| it.times[endpoint].response)
}

/// Completed requests per second to all endpoints. The failed ones appear once there are any.
pub(super) fn requests(scene: &Scene<'_>) -> TimeChart {
    let latest = scene.trend.latest();
    let intervals = scene.trend.intervals();
    let mut series = vec![Series {
        legend: format!("ok {}", format_rate(latest.map(Interval::success_rate))),
        tone: Tone::Good,
        symbol: 'o',
        points: intervals
            .map(|it| (it.end.as_seconds(), Some(it.success_rate())))
            .collect(),
    }];
    let error_rate = |interval: &Interval| interval.error_rate(|_| true);
    if scene.trend.intervals().any(|it| error_rate(it) > 0.0) {
        series.push(Series {
            legend: format!("failed {}", format_rate(latest.map(error_rate))),
            tone: Tone::Bad,
            symbol: 'x',
            points: without_idle_periods(scene, error_rate),
        });
    }
    TimeChart {
        title: format!("Requests/s: {} scheduled", scheduled(scene)),
        unit: Unit::Count,
        series,
    }
}

/// The current rates, for a screen without room for their chart.
pub(super) fn request_rates(scene: &Scene<'_>) -> String {
    let successes = format_rate(scene.trend.latest().map(Interval::success_rate));
    format!("{successes} ok, {}/s scheduled", scheduled(scene))
}

fn scheduled(scene: &Scene<'_>) -> String {
    let scheduled = scene.now.last_second.values().map(|it| it.planned);
    grouped(scheduled.fold(0, u64::saturating_add))
}

/// The points of a rate. Runs of zeros are gaps, so that the line does not hide others at the
/// bottom of the chart.
pub(super) fn without_idle_periods(
    scene: &Scene<'_>,
    rate: impl Fn(&Interval) -> f64,
) -> Vec<(f64, Option<f64>)> {
    let intervals = scene.trend.intervals();
    let points: Vec<_> = intervals
        .map(|it| (it.end.as_seconds(), rate(it)))
        .collect();
    let point = |(index, (at, value)): (usize, &(f64, f64))| {
        let neighbours = &points[index.saturating_sub(1)..points.len().min(index + 2)];
        (
            *at,
            neighbours
                .iter()
                .any(|(_, rate)| *rate > 0.0)
                .then_some(*value),
        )
    };
    points.iter().enumerate().map(point).collect()
}
