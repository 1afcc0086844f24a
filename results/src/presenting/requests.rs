//! Request statistics by endpoint. The counts and response times of a row always cover the same
//! period.

use protocol::endpoint::Endpoint;

use crate::base::micros::{Micros, Window};
use crate::judging::statistics::Distribution;
use crate::recording::traffic::latencies::LatencyKind;
use crate::result_file::result::RunResult;
use protocol::outcome::Outcome;

/// The requests to one endpoint in one period.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct Row {
    /// The endpoint.
    pub endpoint: Endpoint,
    /// Started requests, including those that the end of the run cut off.
    pub requests: u64,
    /// Started requests per second.
    pub rate: f64,
    /// Successful requests.
    pub successes: u64,
    /// Failed requests, including the injected ones.
    pub errors: u64,
    /// Failures that a fault caused in front of an external target.
    pub injected: u64,
    /// Response times of the successful requests.
    pub response: Option<Distribution>,
    /// Whether the response times come from the time series, which is accurate to 6.25 %. Only
    /// results up to 0.6.0 need it.
    pub is_approximate: bool,
}

impl Row {
    /// p50, p95, p99 and the maximum. Approximate values start with `~`.
    pub fn percentiles(&self) -> [String; 4] {
        let mark = if self.is_approximate { "~" } else { "" };
        match self.response {
            Some(it) => [it.p50, it.p95, it.p99, it.max].map(|time| format!("{mark}{time}")),
            None => ["-"; 4].map(str::to_owned),
        }
    }
}

/// The response time of an endpoint's successful requests at `quantile`, from the time series of
/// the whole run.
pub fn approximate_quantile(
    result: &RunResult,
    endpoint: Endpoint,
    quantile: f64,
) -> Option<Micros> {
    // Responses can arrive after the end of the measurement window.

    let latencies = result.series.latencies();
    let kind = LatencyKind::Response(Some(endpoint));
    latencies.quantile(kind, Window::ALL_TIME, quantile)
}

/// The time for which the run sent requests.
fn run_length(result: &RunResult) -> Micros {
    let window = result.run.window;
    if window.length() > Micros::ZERO {
        return window.until;
    }
    // A run that ended during its warm-up has an empty window at the planned end of the warm-up.
    let series_end = result.series.bucket_start(result.series.len());
    window.until.min(series_end)
}

/// All requests of the run, including the warm-up.
pub fn whole_run(result: &RunResult) -> Vec<Row> {
    let run = Window::up_to(run_length(result));
    let active_endpoints = result
        .account
        .by_endpoint()
        .filter(|(_, counters)| counters.started > 0);
    active_endpoints
        .map(|(endpoint, counters)| {
            let successes = counters.successes();
            let measured = &result.figures.endpoints[endpoint];
            // Up to 0.6.0, only the time series had the warm-up.
            let is_approximate =
                measured.successes != successes && result.samples.warm_up[endpoint].is_empty();

            let errors = result.fleet.responses.errors.iter();
            Row {
                endpoint,
                requests: counters.started,
                rate: run.rate(counters.started).unwrap_or_default(),
                successes,
                errors: counters.ended.total() - successes - counters.ended[Outcome::Aborted],
                injected: errors
                    .filter(|error| error.kind.injected && error.kind.endpoint == endpoint)
                    .map(|error| error.occurrences.count)
                    .sum(),
                response: if is_approximate {
                    let time_at = |quantile| approximate_quantile(result, endpoint, quantile);
                    Distribution::from_quantiles(successes, time_at)
                } else {
                    Distribution::of(&result.samples.all_successes(endpoint))
                },
                is_approximate,
            }
        })
        .collect()
}

/// The requests that were due in the measurement window.
pub fn measured(result: &RunResult) -> Vec<Row> {
    let rows = result
        .figures
        .endpoints
        .iter()
        .map(|(endpoint, statistics)| {
            let requests = statistics.ended + result.samples.count(endpoint, Outcome::Aborted);
            let failures = result
                .samples
                .cells()
                .filter(|(cell_endpoint, outcome, _)| {
                    *cell_endpoint == endpoint
                        && !outcome.is_success()
                        && *outcome != Outcome::Aborted
                });
            Row {
                endpoint,
                requests,
                rate: result.run.window.rate(requests).unwrap_or_default(),
                successes: statistics.successes,
                errors: statistics.ended.saturating_sub(statistics.successes),
                injected: failures.map(|(_, _, cell)| cell.injected).sum(),
                response: statistics.response,
                is_approximate: false,
            }
        });
    rows.filter(|row| row.requests > 0).collect()
}

/// Whether the run has a warm-up with requests, so that [`whole_run`] and [`measured`] differ.
pub fn has_warm_up(result: &RunResult) -> bool {
    let measured: u64 = result.samples.cells().map(|(_, _, cell)| cell.count).sum();
    result.run.window.from > Micros::ZERO && measured < result.account.total().started
}
