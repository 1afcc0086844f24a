//! Compares results by endpoint.
//!
//! `significance` tests whether a difference is more than the sampling error within the runs. Only
//! several baselines show the variation of the machine between runs.
//!
//! The 95 % confidence interval of an `Estimate` is for charts and outliers. It uses order
//! statistics for percentiles, the Poisson distribution for throughput and the Wilson interval for
//! error rates.

mod baselines;
#[cfg(test)]
mod error_rates;
mod limits;
mod measured;
mod outliers;
mod run;
mod selection;
pub(crate) mod setup;
mod significance;
mod steps;
mod tables;

use protocol::endpoint::Endpoint;
use results::{Histogram, Micros, Quantity, RunResult, Verdict, requests};
use serde::Serialize;

pub use self::baselines::BaselineComparison;
pub use self::limits::{Limits, Statistic};
pub use self::measured::MeasuredChange;
pub use self::run::{ComparedRun, LoadComparison};
use self::significance::{Assessment, Measured, Proportion, Sample};
use crate::distribution;

/// The standard score of a two-sided 95 % confidence interval.
const Z: f64 = 1.96;

/// Percentiles that include the warm-up. They are shown for enrollments, and are never a
/// regression.
const WHOLE_RUN: [(&str, f64); 3] = [("run_p50", 0.5), ("run_p95", 0.95), ("run_p99", 0.99)];

/// The relative error of a response time from the time series.
const SERIES_ERROR: f64 = 0.0625;

/// A burst that begins just before a full second is counted in two seconds.
const BURST_SECONDS_MAX: u64 = 2;

/// The differences between a baseline and a candidate.
#[derive(Debug, Default, Serialize)]
pub struct Comparison {
    /// Reasons why the runs are not comparable.
    pub incomparable: Vec<String>,
    /// Other differences in their setup.
    pub warnings: Vec<String>,
    /// One row per endpoint and statistic.
    pub rows: Vec<Difference>,
    /// One row per expectation that both runs measured.
    pub measured: Vec<MeasuredChange>,
    /// The endpoint with the most requests. A PASS must have judged it.
    #[serde(skip)]
    main_endpoint: Option<Endpoint>,
}

/// One statistic in both runs.
#[derive(Debug, Serialize)]
pub struct Difference {
    /// The endpoint.
    pub endpoint: Endpoint,
    /// `p50`, `p95`, `p99`, `throughput` or `errors`; for enrollments also `run_p50`, `run_p95` and
    /// `run_p99`, which include the warm-up.
    pub statistic: &'static str,
    /// The value in the baseline.
    pub baseline: Quantity,
    /// The value in the candidate.
    pub candidate: Quantity,
    /// The change in percent; for `errors`, in percentage points. Infinite (null in JSON) after a
    /// baseline of zero.
    pub change: f64,
    /// Whether the change is more than noise.
    pub assessment: Assessment,
}

impl Difference {
    fn new(
        endpoint: Endpoint,
        statistic: &'static str,
        baseline: &Estimate,
        candidate: &Estimate,
        assessment: Assessment,
    ) -> Self {
        let base = if statistic == Statistic::Errors.name() || baseline.value == candidate.value {
            1.0
        } else {
            baseline.value
        };
        Self {
            endpoint,
            statistic,
            baseline: baseline.quantity,
            candidate: candidate.quantity,
            change: 100.0 * (candidate.value - baseline.value) / base,
            assessment,
        }
    }

    /// Such as `sync p95`.
    pub fn name(&self) -> String {
        format!("{} {}", self.endpoint, self.statistic)
    }
}

/// A value with its confidence interval.
#[derive(Clone, Copy)]
pub(crate) struct Estimate {
    pub(crate) quantity: Quantity,
    pub(crate) value: f64,
    pub(crate) low: f64,
    pub(crate) high: f64,
    /// Whether the value comes from the time series.
    is_approximate: bool,
}

impl Estimate {
    pub(crate) fn exact(quantity: Quantity) -> Self {
        let value = quantity.number();
        Self {
            quantity,
            value,
            low: value,
            high: value,
            is_approximate: false,
        }
    }

    fn is_throughput(&self) -> bool {
        matches!(self.quantity, Quantity::PerSecond(_))
    }

    /// Orders the estimates of one statistic from the best to the worst.
    fn badness(&self) -> f64 {
        if self.is_throughput() {
            -self.value
        } else {
            self.value
        }
    }
}

fn unreliability(name: &str, run: &RunResult) -> Option<String> {
    matches!(run.verdict, Verdict::Overloaded | Verdict::Aborted)
        .then(|| format!("the {name} ended as {}", run.verdict.capitals()))
}

/// Why the scenarios do not describe the same load, if they do not.
fn scenario_difference(baseline: ComparedRun<'_>, candidate: ComparedRun<'_>) -> Option<String> {
    let one = &baseline.result.run;
    let other = &candidate.result.run;
    let difference = match baseline.load {
        Some(LoadComparison::Differences(parts)) if parts.is_empty() => return None,
        Some(LoadComparison::Differences(parts)) => format!("different {}", parts.join(", ")),
        _ if one.scenario_sha256 == other.scenario_sha256 => return None,
        Some(LoadComparison::Unknown(reason)) => format!("different text, and {reason}"),
        None => "different text".to_owned(),
    };
    Some(if one.scenario == other.scenario {
        format!("scenario: {difference}")
    } else {
        format!(
            "scenario: {} in the baseline, {} in the candidate, with {difference}",
            one.scenario, other.scenario
        )
    })
}

/// Whether `baseline` suits `candidate`, as a comparison without rows.
fn setup_differences(baseline: ComparedRun<'_>, candidate: ComparedRun<'_>) -> Comparison {
    // The expectations about an incomplete step are skipped too, but that is a result and not part
    // of the setup.
    let completed_all_steps = [baseline, candidate]
        .iter()
        .all(|run| run.incomplete_steps().is_empty());

    let scenario = scenario_difference(baseline, candidate);
    let baseline = baseline.result;
    let candidate = candidate.result;
    // Only with the same expectations do the skipped ones stand for the skipped steps.
    let has_same_text = baseline.run.scenario_sha256 == candidate.run.scenario_sha256;
    let differs = |property: &str, get: fn(&RunResult) -> String| {
        let a = get(baseline);
        let b = get(candidate);
        (a != b).then(|| format!("{property}: {a} in the baseline, {b} in the candidate"))
    };

    let incomparable = [
        differs("capacity", setup::capacity),
        differs("shard", |result| {
            result
                .shard
                .as_ref()
                .map_or("all".to_owned(), |shard| shard.id.to_string())
        }),
        scenario,
        differs("agents", setup::agents),
        differs("--real-pace", |result| {
            let is_given = result.run.overrides.contains_key("--real-pace");
            if is_given { "given" } else { "not given" }.to_owned()
        }),
        differs("duration", setup::duration),
        differs("--tempo", |it| override_of(it, "--tempo")),
        differs("time", setup::time),
        differs("skipped expectations", setup::skipped_expectations)
            .filter(|_| completed_all_steps),
        differs("skipped steps", setup::skipped_steps)
            .filter(|_| !completed_all_steps || !has_same_text),
        unreliability("baseline", baseline),
    ];

    let warnings = [
        differs("target", setup::target),
        differs("--client", |it| override_of(it, "--client")),
        differs("generator CPUs", setup::generator_cpus),
        differs("generator version", setup::generator_version),
    ];

    Comparison {
        incomparable: incomparable.into_iter().flatten().collect(),
        warnings: warnings.into_iter().flatten().collect(),
        ..Comparison::default()
    }
}

/// The value of a command-line option in a run.
fn override_of(result: &RunResult, option: &str) -> String {
    let value = result.run.overrides.get(option);
    value.map_or("not given", String::as_str).to_owned()
}

pub(crate) fn estimate(
    result: &RunResult,
    endpoint: Endpoint,
    statistic: Statistic,
) -> Option<Estimate> {
    Some(measure_endpoint(result, endpoint, statistic)?.estimate)
}

fn measure_endpoint(
    result: &RunResult,
    endpoint: Endpoint,
    statistic: Statistic,
) -> Option<Measured> {
    let statistics = &result.figures.endpoints[endpoint];
    let errors = Proportion {
        hits: statistics.ended.saturating_sub(statistics.successes),
        total: statistics.ended,
    };
    let times = distribution::successes(result, Some(endpoint));
    let mut measured = measure(statistic, times, errors, result.run.window.length())?;
    measured.is_burst = matches!(measured.sample, Sample::Times(_)) && is_burst(result, endpoint);
    measured.lateness = statistic
        .quantile()
        .filter(|_| !result.is_virtual())
        .map(|it| result.samples.lateness.quantile(it).unwrap_or_default());
    Some(measured)
}

/// Whether a live run sent all requests to `endpoint` at once. The busiest endpoint never counts,
/// because a verdict needs its times.
fn is_burst(result: &RunResult, endpoint: Endpoint) -> bool {
    let requests = |endpoint| result.figures.endpoints[endpoint].ended;
    let is_busiest = Endpoint::ALL
        .iter()
        .all(|other| requests(*other) <= requests(endpoint));
    let series = &result.series;
    let active = (0..series.len()).filter(|bucket| series.started_in(*bucket, endpoint) > 0);
    let seconds = (active.count() as u64).saturating_mul(series.width_seconds());
    !result.is_virtual() && !is_busiest && seconds <= BURST_SECONDS_MAX
}

/// `times` are those of the successful requests, in a window of this `length`.
fn measure(
    statistic: Statistic,
    times: Histogram,
    errors: Proportion,
    length: Micros,
) -> Option<Measured> {
    let (estimate, sample) = match statistic {
        Statistic::P1 => (
            percentile(&times, statistic.quantile()?)?,
            Sample::FastestTimes(times),
        ),
        Statistic::P50 | Statistic::P95 | Statistic::P99 => (
            percentile(&times, statistic.quantile()?)?,
            Sample::Times(times),
        ),
        Statistic::Throughput if length > Micros::ZERO => {
            let successes = Proportion {
                hits: errors.total - errors.hits,
                total: length.0,
            };
            (rate(successes.hits, length), Sample::Throughput(successes))
        }
        Statistic::Errors if errors.total > 0 => {
            let total = errors.total as f64;
            (
                share(errors.hits as f64 / total, total),
                Sample::Errors(errors),
            )
        }
        Statistic::Throughput | Statistic::Errors => return None,
    };
    Some(Measured::new(estimate, sample))
}

/// The count is taken as Poisson distributed.
fn rate(count: u64, length: Micros) -> Estimate {
    let value = count as f64 / length.as_seconds();
    let margin = Z * (count.max(1) as f64).sqrt() / length.as_seconds();
    Estimate {
        quantity: Quantity::PerSecond(value),
        value,
        low: value - margin,
        high: value + margin,
        is_approximate: false,
    }
}

/// The interval between two order statistics, which assumes no particular distribution.
fn percentile(times: &Histogram, quantile: f64) -> Option<Estimate> {
    let value = times.quantile(quantile)?;
    let rank = times.count() as f64 * quantile;
    let margin = Z * (rank * (1.0 - quantile)).sqrt();
    let at = |rank: f64| times.at_rank(rank as u64).map(Micros::as_seconds);
    Some(Estimate {
        quantity: Quantity::Micros(value),
        value: value.as_seconds(),
        low: at(rank - margin).unwrap_or(0.0),
        high: at((rank + margin).ceil() + 1.0).unwrap_or(f64::INFINITY),
        is_approximate: false,
    })
}

fn enrolls_in_warm_up(result: &RunResult) -> bool {
    result.account.endpoint(Endpoint::Enroll).successes()
        > result.figures.endpoints[Endpoint::Enroll].successes
}

/// Like [`percentile`], for all enrollments of the run.
fn enrollment_percentile(result: &RunResult, quantile: f64) -> Option<Measured> {
    let rows = requests::whole_run(result);
    let row = rows.iter().find(|row| row.endpoint == Endpoint::Enroll)?;
    let (estimate, sample) = if row.is_approximate {
        let estimate = approximate_enrollment_percentile(result, quantile)?;
        (estimate, Sample::ApproximateTimes)
    } else {
        let times = result.samples.all_successes(Endpoint::Enroll);
        (percentile(&times, quantile)?, Sample::Times(times))
    };
    Some(Measured::new(estimate, sample))
}

/// Up to 0.6.0, only the time series had the warm-up.
fn approximate_enrollment_percentile(result: &RunResult, quantile: f64) -> Option<Estimate> {
    let at = |quantile| requests::approximate_quantile(result, Endpoint::Enroll, quantile);
    let value = at(quantile)?;
    let count = result.account.endpoint(Endpoint::Enroll).successes() as f64;
    let margin = Z * (quantile * (1.0 - quantile) / count).sqrt() + 1.0 / count;
    let bound = |quantile: f64| {
        at(quantile)
            .filter(|_| (0.0..=1.0).contains(&quantile))
            .map(Micros::as_seconds)
    };
    Some(Estimate {
        quantity: Quantity::Micros(value),
        value: value.as_seconds(),
        low: bound(quantile - margin).unwrap_or(0.0) * (1.0 - SERIES_ERROR),
        high: bound(quantile + margin).unwrap_or(f64::INFINITY) * (1.0 + SERIES_ERROR),
        is_approximate: true,
    })
}

/// The Wilson score interval.
fn share(value: f64, count: f64) -> Estimate {
    let centre = (value * count + Z * Z / 2.0) / (count + Z * Z);
    let margin = Z * (value * (1.0 - value) * count + Z * Z / 4.0).sqrt() / (count + Z * Z);
    Estimate {
        quantity: Quantity::Share(value),
        value,
        low: centre - margin,
        high: centre + margin,
        is_approximate: false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn significance_of_shift_depends_on_sample_size() {
        let assess = |count: u64, statistic| {
            let [a, b] = [10_000, 11_000].map(|range| {
                let mut times = Histogram::new();
                (1..=count).for_each(|n| times.record(Micros(n * range / count)));
                let errors = Proportion {
                    hits: 0,
                    total: count,
                };
                measure(statistic, times, errors, Micros::from_seconds(1)).unwrap()
            });
            [
                significance::assess(&a, &a, &b),
                significance::assess(&b, &b, &a),
            ]
        };
        assert_eq!(assess(50, Statistic::P50), [Assessment::WithinNoise; 2]);
        assert_eq!(assess(50, Statistic::P99), [Assessment::TooFewSamples; 2]);
        assert_eq!(assess(300, Statistic::P1), [Assessment::TooFewSamples; 2]);
        assert_eq!(
            assess(10_000, Statistic::P50),
            [Assessment::Worse, Assessment::Better]
        );
    }

    #[test]
    fn wilson_interval_of_ten_in_a_hundred() {
        let it = share(0.1, 100.0);
        assert_eq!(format!("{:.4} {:.4}", it.low, it.high), "0.0552 0.1744");
    }
}
