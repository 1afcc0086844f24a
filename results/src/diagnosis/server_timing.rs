//! Names the `Server-Timing` metrics that grew or are large. Each function returns a clause, which
//! is empty without the header.
//!
//! A recorded name has at most 48 characters, and only the first 2 KiB of a header are read.

use protocol::endpoint::Endpoint;

use super::comparison::from_seconds;
use super::history::overlaps;
use crate::base::micros::Window;
use crate::recording::traffic::breakdown::Breakdown;

/// The share of an increase, or of a response, from which a metric is named.
const SHARE_MIN: f64 = 0.05;

/// Means in seconds, which unlike medians add up.
struct Means<'a> {
    response: f64,
    metrics: Vec<(&'a str, f64)>,
}

impl<'a> Means<'a> {
    fn new(
        breakdown: &'a Breakdown,
        endpoint: Endpoint,
        selects: impl Fn(Window) -> bool,
    ) -> Option<Self> {
        let parts = &breakdown.endpoints[endpoint];
        let responses = breakdown.pool(&parts.timed, &selects);
        let count = responses.count() as f64;
        let metrics = parts.server_timing.0.iter().map(|(name, row)| {
            (
                name.as_str(),
                breakdown.pool(row, &selects).sum_seconds() / count,
            )
        });
        (count > 0.0).then(|| Self {
            response: responses.sum_seconds() / count,
            metrics: metrics.collect(),
        })
    }
}

/// Says which metrics grew from the `before` periods to the `after` periods.
pub(super) fn growth(
    breakdown: &Breakdown,
    endpoint: Endpoint,
    before: &[Window],
    after: &[Window],
) -> String {
    let means = |selects: &dyn Fn(Window) -> bool| Means::new(breakdown, endpoint, selects);
    let before = means(&|interval| overlaps(interval, before) && !overlaps(interval, after));
    let after = means(&|interval| overlaps(interval, after));
    let (Some(before), Some(after)) = (before, after) else {
        return String::new();
    };
    let increase = after.response - before.response;
    if increase <= 0.0 {
        return String::new();
    }
    let metrics = before.metrics.iter().zip(&after.metrics);
    let increases = metrics.map(|((name, old), (_, new))| {
        let text = format!(
            "`{name}` grew from {} to {}",
            from_seconds(*old),
            from_seconds(*new)
        );
        ((new - old) / increase, text)
    });
    match main_metrics(increases.collect()) {
        Some(text) => format!("; in `Server-Timing`, {text} on average"),
        None => "; no metric of `Server-Timing` grew by a twentieth of that".to_owned(),
    }
}

/// Says which metrics take most of an endpoint's time.
pub(super) fn largest(breakdown: &Breakdown, endpoint: Endpoint, periods: &[Window]) -> String {
    let means = Means::new(breakdown, endpoint, |interval| overlaps(interval, periods));
    let text = means.and_then(|means| {
        let shares = means.metrics.iter().map(|(name, mean)| {
            (
                mean / means.response,
                format!("`{name}` took {}", from_seconds(*mean)),
            )
        });
        main_metrics(shares.collect())
    });
    text.map_or_else(String::new, |text| {
        format!("; in `Server-Timing`, {text} on average")
    })
}

/// Joins the texts of the metrics, the largest share first. Nothing says which of them contain
/// others, so all are named.
fn main_metrics(mut metrics: Vec<(f64, String)>) -> Option<String> {
    metrics.retain(|(share, _)| *share >= SHARE_MIN);
    metrics.sort_by(|(one, _), (other, _)| other.total_cmp(one));
    let texts: Vec<_> = metrics.into_iter().map(|(_, text)| text).collect();
    (!texts.is_empty()).then(|| texts.join(", "))
}
