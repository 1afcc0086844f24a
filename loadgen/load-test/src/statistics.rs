//! The numbers of a finished run.

use std::time::Duration;

use agent_drive::secrets::scrub;
use fleet_cli::output::one_line;
use results::requests::Row;
use results::{Evaluation, Quantity};

use crate::Verdict;

/// The requests to one endpoint, as in the summary's table.
///
/// The response times cover only successful requests, and are `None` without any. They are accurate
/// to 6.25 %.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct Requests {
    /// Started requests, including those that the end of the run cut off.
    pub count: u64,
    /// Started requests per second.
    pub rate: f64,
    /// Successful requests.
    pub successes: u64,
    /// Failed requests, including timeouts and injected failures.
    pub errors: u64,
    /// The median response time.
    pub p50: Option<Duration>,
    /// The 95th percentile of the response times.
    pub p95: Option<Duration>,
    /// The 99th percentile of the response times.
    pub p99: Option<Duration>,
    /// The longest response time.
    pub max: Option<Duration>,
}

/// The result of one expectation.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct Expectation {
    /// Its description.
    pub text: String,
    /// It is `NoData`, without a value, if the expectation was skipped or failed as declared.
    pub verdict: Verdict,
    /// The measured value: a time in seconds, a count, a share from 0 to 1, a rate per second or a
    /// ratio.
    pub value: Option<f64>,
    /// The limit, in the same unit.
    pub limit: f64,
}

impl Requests {
    pub(crate) fn new(row: &Row) -> Self {
        Self {
            count: row.requests,
            rate: row.rate,
            successes: row.successes,
            errors: row.errors,
            p50: row.response.map(|it| it.p50.into()),
            p95: row.response.map(|it| it.p95.into()),
            p99: row.response.map(|it| it.p99.into()),
            max: row.response.map(|it| it.max.into()),
        }
    }
}

impl Expectation {
    pub(crate) fn new(evaluation: &Evaluation, run: Verdict) -> Self {
        Self {
            text: one_line(&scrub(&evaluation.text)),
            verdict: match evaluation.verdict {
                results::Verdict::Pass => Verdict::Pass,
                results::Verdict::Fail if run != Verdict::Overloaded => Verdict::Fail,
                results::Verdict::Fail | results::Verdict::Overloaded => Verdict::Overloaded,
                results::Verdict::NoData | results::Verdict::SoFar | results::Verdict::Skipped => {
                    Verdict::NoData
                }
                results::Verdict::Aborted => Verdict::Aborted,
            },
            value: evaluation.figure.map(Quantity::number),
            limit: evaluation.bound.limit().number(),
        }
    }
}
