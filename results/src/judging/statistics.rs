//! Summary statistics of a run, computed from the merged data.
//!
//! Every value is derived from the window, the series, the samples and the fleet's counters. A
//! merged result therefore has the statistics of the whole run, not an average of its shards.
//! Reports only display these values.

use std::cmp::Reverse;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use protocol::endpoint::Endpoint;

use crate::base::histogram::Histogram;
use crate::base::label::ByLabel;
use crate::base::micros::{Micros, Window};
use crate::recording::population::fleet::Fleet;
use crate::recording::traffic::samples::Samples;
use crate::recording::traffic::series::Series;
use protocol::outcome::{Class, Outcome};

/// Summary statistics of a run.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Figures")]
pub struct Statistics {
    /// Successes, throughput and errors by endpoint, inside the window.
    pub endpoints: ByLabel<Endpoint, EndpointStatistics>,
    /// Delay between scheduled and actual request starts, inside the window.
    pub lateness: Option<Distribution>,
    /// Time between successful syncs.
    pub staleness: Option<Distribution>,
    /// How long documents took to reach the fleet; none if none was set.
    pub convergence: Option<ConvergenceStatistics>,
    /// The peak request rate compared with the mean, inside the window; null without requests.
    pub peak: Option<Peak>,
    /// Expected and completed syncs; null if none was expected.
    pub sync_deficit: Option<SyncDeficit>,
    /// Whether more than 1 % of the requests failed in transport, which makes the other statistics
    /// unreliable.
    pub suspect: bool,
}

/// One endpoint, inside the window.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "EndpointFigures")]
pub struct EndpointStatistics {
    /// Finished requests, excluding those cut off by the end of the run.
    pub ended: u64,
    /// Successful requests.
    pub successes: u64,
    /// Successful requests per second.
    pub successes_per_second: Option<f64>,
    /// The share of finished requests that failed.
    pub error_share: Option<f64>,
    /// Response time of successful requests, from scheduled start to last byte.
    pub response: Option<Distribution>,
}

/// Summary of a distribution.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Distribution {
    /// The number of samples.
    pub count: u64,
    /// The median.
    pub p50: Micros,
    /// The 95th percentile.
    pub p95: Micros,
    /// The 99th percentile.
    pub p99: Micros,
    /// The maximum.
    pub max: Micros,
}

/// How long documents took to reach the fleet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ConvergenceFigures")]
pub struct ConvergenceStatistics {
    /// Expected applications: one per agent and document.
    // "Owed" means expected. It is the total with which `reached` is compared.
    pub owed: u64,
    /// Completed applications.
    pub reached: u64,
    /// Time until half were applied; null if that never happened.
    pub p50: Option<Micros>,
    /// Time until 95 % were applied.
    pub p95: Option<Micros>,
    /// Time until 99 % were applied.
    pub p99: Option<Micros>,
    /// Time until all were applied.
    pub all: Option<Micros>,
}

/// The peak request rate compared with the mean.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Peak {
    /// The start time.
    pub at: Micros,
    /// The peak rate, in requests per second.
    pub per_second: f64,
    /// The mean rate over the window or the baseline period.
    pub mean_per_second: f64,
    /// Peak divided by mean.
    pub ratio: f64,
}

/// Expected and completed syncs, inside the window. Reveals a slow portal that causes fewer
/// requests.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SyncDeficit {
    /// Syncs that healthy agents would have made.
    pub expected: f64,
    /// Syncs that succeeded.
    pub done: u64,
    /// The share of expected syncs that is missing. One agent's surplus does not offset another's
    /// deficit.
    pub share: f64,
}

/// The share of transport errors above which a run's other statistics are unreliable.
pub const SUSPECT_SHARE: f64 = 0.01;

impl Statistics {
    /// Computes the statistics from a run's data.
    pub fn of(window: Window, series: &Series, samples: &Samples, fleet: &Fleet) -> Statistics {
        let (ended, failed_in_transport) = count_transport_failures(samples);
        let staleness = &fleet.syncs.staleness;
        Statistics {
            endpoints: ByLabel::from_fn(|it| EndpointStatistics::of(it, window, samples)),
            lateness: Distribution::of(&samples.lateness),
            staleness: Distribution::from_quantiles(staleness.count(), |it| staleness.quantile(it)),
            convergence: ConvergenceStatistics::of(fleet),
            peak: Peak::of(window, window, series),
            sync_deficit: SyncDeficit::of(samples, fleet),
            suspect: failed_in_transport as f64 > SUSPECT_SHARE * ended as f64,
        }
    }
}

/// Returns the number of requests that finished inside the window, and how many of them failed in
/// transport or timed out.
fn count_transport_failures(samples: &Samples) -> (u64, u64) {
    let mut ended = 0;
    let mut failed = 0;
    for (_, outcome, cell) in samples.cells() {
        match outcome.class() {
            Class::Answered => ended += cell.count,
            Class::Transport | Class::TimedOut => {
                ended += cell.count;
                failed += cell.count.saturating_sub(cell.injected);
            }
            Class::Aborted => {}
        }
    }
    (ended, failed)
}

impl EndpointStatistics {
    fn of(endpoint: Endpoint, window: Window, samples: &Samples) -> Self {
        let mut statistics = EndpointStatistics::default();
        let mut response = Histogram::new();
        for (_, outcome, cell) in samples.cells().filter(|(e, _, _)| *e == endpoint) {
            if outcome != Outcome::Aborted {
                statistics.ended += cell.count;
            }
            if outcome.is_success() {
                statistics.successes += cell.count;
                response.add(&cell.response);
            }
        }
        if statistics.ended > 0 {
            let errors = statistics.ended - statistics.successes;
            statistics.error_share = Some(errors as f64 / statistics.ended as f64);
            statistics.successes_per_second = window.rate(statistics.successes);
        }
        statistics.response = Distribution::of(&response);
        statistics
    }
}

impl Distribution {
    /// Summarizes a histogram. Returns `None` if it is empty.
    pub fn of(histogram: &Histogram) -> Option<Self> {
        let [p50, p95, p99, max] = histogram.quantiles([0.5, 0.95, 0.99, 1.0])?;
        Some(Distribution {
            count: histogram.count(),
            p50,
            p95,
            p99,
            max,
        })
    }

    pub(crate) fn from_quantiles(
        count: u64,
        time_at: impl Fn(f64) -> Option<Micros>,
    ) -> Option<Self> {
        Some(Distribution {
            count,
            p50: time_at(0.5)?,
            p95: time_at(0.95)?,
            p99: time_at(0.99)?,
            max: time_at(1.0)?,
        })
    }
}

impl ConvergenceStatistics {
    fn of(fleet: &Fleet) -> Option<Self> {
        let convergence = &fleet.convergence;
        (convergence.owed > 0).then(|| ConvergenceStatistics {
            owed: convergence.owed,
            reached: convergence.reached.count(),
            p50: convergence.time_to(0.5),
            p95: convergence.time_to(0.95),
            p99: convergence.time_to(0.99),
            all: convergence.time_to(1.0),
        })
    }
}

impl Peak {
    /// Compares the busiest second of `window` with the mean rate of `steady`. Only buckets that
    /// are entirely inside each window count. Returns `None` if either has no requests.
    pub fn of(window: Window, steady: Window, series: &Series) -> Option<Self> {
        let width = series.width_seconds() as f64;
        let started = |window: Window| {
            let inside = (0..series.len()).filter(move |b| {
                series.bucket_start(*b) >= window.from && series.bucket_start(b + 1) <= window.until
            });
            inside.map(move |bucket| (bucket, series.all_started_in(bucket)))
        };
        // The earliest bucket wins a tie.
        let busiest = started(window).min_by_key(|(_, count)| Reverse(*count));
        let (bucket, peak_count) = busiest.filter(|(_, peak_count)| *peak_count > 0)?;
        let (buckets, sum) = started(steady).fold((0_u64, 0), |(buckets, sum), (_, count)| {
            (buckets + 1, sum + count)
        });
        if sum == 0 {
            return None;
        }
        let mean_per_second = sum as f64 / (buckets as f64 * width);
        let per_second = peak_count as f64 / width;
        Some(Peak {
            at: series.bucket_start(bucket),
            per_second,
            mean_per_second,
            ratio: per_second / mean_per_second,
        })
    }
}

impl SyncDeficit {
    fn of(samples: &Samples, fleet: &Fleet) -> Option<Self> {
        let share = fleet.syncs.deficit()?;
        let expected = fleet.syncs.expected_millionths as f64 / 1e6;
        // Each run of a check-in agent ends with exactly one 304, regardless of earlier responses.
        let completed = samples.count(Endpoint::Sync, Outcome::Ok)
            + samples.count(Endpoint::CheckIn, Outcome::NotModified);
        Some(SyncDeficit {
            expected,
            done: completed,
            share,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::recording::population::fleet::Syncs;
    use crate::recording::traffic::recorder::{Recorder, RequestMetrics};
    use crate::recording::traffic::samples::Sample;

    const WINDOW: Window = Window {
        from: Micros::from_seconds(10),
        until: Micros::from_seconds(20),
    };

    /// Records requests from rows of (scheduled second, outcome, count).
    fn run(rows: &[(u64, Outcome, u64)]) -> RequestMetrics {
        let mut recorder = Recorder::new(WINDOW);
        for (second, outcome, count) in rows {
            let at = Micros::from_seconds(*second);
            for _ in 0..*count {
                recorder.planned(Endpoint::Sync, at);
                recorder.started(Endpoint::Sync, at);
                recorder.ended(&Sample {
                    endpoint: Endpoint::Sync,
                    outcome: *outcome,
                    intended: at,
                    started: at,
                    first_byte_out: Some(at),
                    ended: at + Micros::from_ms(5),
                    connect: None,
                });
            }
        }
        recorder.metrics().clone()
    }

    fn statistics_of(metrics: &RequestMetrics, fleet: &Fleet) -> Statistics {
        Statistics::of(WINDOW, &metrics.series, &metrics.samples, fleet)
    }

    // Failures do not count as throughput, shares are relative to finished requests,
    // and many failures make the run suspect.
    // See https://github.com/cognizant-ai-lab/neuro-san/pull/1250
    // See https://github.com/Apicurio/apicurio-registry/issues/10078
    #[test]
    fn only_successes_count_as_throughput() {
        let rows = [
            (&[(12, Outcome::Ok, 100)][..], Some(10.0), Some(0.0), false),
            (
                &[(12, Outcome::Ok, 6), (12, Outcome::ConnectRefused, 94)],
                Some(0.6),
                Some(0.94),
                true,
            ),
            (
                &[(12, Outcome::Ok, 90), (12, Outcome::Status5xx, 10)],
                Some(9.0),
                Some(0.1),
                false,
            ),
            (
                &[(12, Outcome::Ok, 90), (12, Outcome::Aborted, 10)],
                Some(9.0),
                Some(0.0),
                false,
            ),
            (&[(3, Outcome::Ok, 90)], None, None, false),
        ];
        for (requests, per_second, error_share, suspect) in rows {
            let statistics = statistics_of(&run(requests), &Fleet::default());
            let sync = &statistics.endpoints[Endpoint::Sync];
            assert_eq!(sync.successes_per_second, per_second, "{requests:?}");
            assert_eq!(sync.error_share, error_share, "{requests:?}");
            assert_eq!(statistics.suspect, suspect, "{requests:?}");
        }
    }

    #[test]
    fn peak_compares_busiest_second_with_mean() {
        // Ten seconds with 2 requests, except one with 20. The bursts before and after the window
        // are ignored.
        let mut rows: Vec<_> = (10..20).map(|s| (s, Outcome::Ok, 2)).collect();
        rows.extend([
            (13, Outcome::Ok, 18),
            (9, Outcome::Ok, 500),
            (20, Outcome::Ok, 500),
        ]);
        let peak = statistics_of(&run(&rows), &Fleet::default()).peak.unwrap();
        assert_eq!(peak.at, Micros::from_seconds(13));
        assert_eq!(peak.per_second, 20.0);
        assert!((peak.mean_per_second - 3.8).abs() < 1e-9);
        assert!((peak.ratio - 20.0 / 3.8).abs() < 1e-9);
        assert_eq!(statistics_of(&run(&[]), &Fleet::default()).peak, None);

        // Compare with an explicit baseline. An empty baseline gives no peak.
        let window = |from, until| Window {
            from: Micros::from_seconds(from),
            until: Micros::from_seconds(until),
        };
        let series = run(&rows).series;
        let burst = Peak::of(window(20, 21), window(14, 20), &series).unwrap();
        assert_eq!((burst.per_second, burst.ratio), (500.0, 250.0));
        assert_eq!(Peak::of(window(20, 21), window(0, 9), &series), None);
    }

    // A portal that slows the fleet down causes a sync deficit.
    // See https://github.com/puppetlabs/puppetdb/issues/3862
    #[test]
    fn missing_syncs_are_a_deficit() {
        let fleet = |expected_millionths, missing_millionths| Fleet {
            syncs: Syncs {
                expected_millionths,
                missing_millionths,
                ..Syncs::default()
            },
            ..Fleet::default()
        };
        let metrics = run(&[(12, Outcome::Ok, 80), (12, Outcome::TimedOutAnswer, 20)]);
        let deficit =
            |expected, missing| statistics_of(&metrics, &fleet(expected, missing)).sync_deficit;
        assert_eq!(deficit(100_000_000, 5_000_000).unwrap().share, 0.05);
        assert_eq!(deficit(79_500_000, 0).unwrap().share, 0.0);
        assert_eq!(deficit(0, 0), None);
    }

    // With zero requests or one, each statistic is valid or absent.
    // See https://github.com/giltene/wrk2/issues/138
    #[test]
    fn empty_run_has_no_statistics() {
        let empty = statistics_of(&run(&[]), &Fleet::default());
        assert_eq!(empty, Statistics::default());
        let one = statistics_of(&run(&[(10, Outcome::Ok, 1)]), &Fleet::default());
        let sync = &one.endpoints[Endpoint::Sync];
        assert_eq!(sync.successes_per_second, Some(0.1));
        assert_eq!(sync.response.unwrap().count, 1);
    }
}
