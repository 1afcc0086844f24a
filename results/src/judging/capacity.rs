//! The measurements and the result of a capacity search.

use protocol::string_enum;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::base::micros::{Micros, Window};
use crate::base::text::grouped;
use crate::judging::evaluation::Quantity;
use crate::judging::statistics::Distribution;
use crate::judging::verdict::Verdict;

string_enum! {
    /// Why a fleet size was measured.
    pub enum Purpose ("purpose") {
        /// To narrow the range that contains the limit.
        Probe = "probe",
        /// To rule out that the smallest failing size failed by accident, or that the portal has
        /// changed since this size passed.
        Recheck = "recheck",
        /// To confirm the largest passing size in a longer window.
        Confirm = "confirm",
    }
}

string_enum! {
    /// The reason why no larger fleet passed.
    pub enum LimitedBy ("limit") {
        /// A larger fleet failed an expectation.
        Portal = "portal",
        /// The generator could not run a larger fleet, so the capacity may be higher.
        Generator = "generator",
        /// The search reached its largest fleet, so the capacity may be higher.
        Maximum = "maximum",
    }
}

/// A capacity search.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
pub struct Capacity {
    /// The largest fleet that the portal serves; null if the search found none.
    pub agents: Option<u64>,
    /// Why no larger fleet passed; null if the search did not finish.
    pub limited_by: Option<LimitedBy>,
    /// The smallest fleet that did not pass, except those that an earlier, larger fleet may have
    /// spoilt.
    pub upper_bound: Option<u64>,
    /// The length of the outage before each measurement, if there was one.
    pub outage: Option<Micros>,
    /// The measurements, in order.
    pub steps: Vec<Measurement>,
}

/// The measurement of one fleet size.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Measurement {
    /// Running agents.
    pub agents: u64,
    /// Why this size was measured.
    pub purpose: Purpose,
    /// The measurement window.
    pub window: Window,
    /// `pass`, `fail`, `no_data` or `overloaded`.
    pub verdict: Verdict,
    /// Why it did not pass; empty if it did.
    pub reason: String,
    /// Finished requests per second.
    pub requests_per_second: f64,
    /// The share of finished requests that failed.
    pub error_share: Option<f64>,
    /// Response times of successful requests.
    pub response: Option<Distribution>,
    /// The 99th percentile of the generator's lateness.
    pub lateness_p99: Option<Micros>,
}

impl Measurement {
    /// Whether this size passed.
    pub fn passed(&self) -> bool {
        self.verdict == Verdict::Pass
    }

    /// The cells of this measurement's table row.
    pub fn cells(&self) -> [String; 8] {
        fn or_dash(value: Option<impl ToString>) -> String {
            value.map_or_else(|| "-".to_owned(), |it| it.to_string())
        }
        [
            grouped(self.agents),
            self.purpose.to_string(),
            Quantity::PerSecond(self.requests_per_second).to_string(),
            or_dash(self.error_share.map(Quantity::Share)),
            or_dash(self.response.map(|it| it.p50)),
            or_dash(self.response.map(|it| it.p99)),
            or_dash(self.lateness_p99),
            match self.reason.as_str() {
                "" => self.verdict.to_string(),
                reason => format!("{}: {reason}", self.verdict),
            },
        ]
    }
}

impl Capacity {
    /// The measurements as aligned lines, followed by an empty one.
    pub fn table(&self) -> Vec<String> {
        let titles = [
            "agents", "purpose", "rate", "errors", "p50", "p99", "late p99", "result",
        ];
        let rows = [titles.map(str::to_owned)]
            .into_iter()
            .chain(self.steps.iter().map(Measurement::cells));
        let lines = rows.map(|[agents, purpose, rate, errors, p50, p99, late, result]| {
            format!(
                "{agents:>9}  {purpose:<8}{rate:>9}{errors:>9}{p50:>9}{p99:>9}{late:>10}  {result}"
            )
        });
        lines.chain([String::new()]).collect()
    }
}
