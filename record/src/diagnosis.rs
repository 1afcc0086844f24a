//! Turns a run's series into findings about the portal's performance.
//!
//! The patterns follow Wert, *Performance Problem Diagnostics by Systematic Experimentation* (2015). A run contains two experiments:
//! the arrival of the fleet varies the load, and the time after it varies only the portal's age. A change counts only if it is
//! large, statistically significant, and explained neither by the scenario nor by the generator's lateness.

mod comparison;
mod drift;
mod groups;
mod history;
mod load;
mod parts;
mod server_timing;
mod stalls;

use protocol::endpoint::Endpoint;
use protocol::internal::string_enum;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use self::history::History;
use crate::breakdown::Breakdown;
use crate::micros::Window;
use crate::series::Series;

string_enum! {
    /// A pattern in the portal's response times.
    pub enum FindingKind ("finding") {
        /// Responses became slower at a constant load.
        Drift = "drift",
        /// Responses stopped for a while.
        Stalls = "stalls",
        /// Throughput stopped growing with the load.
        Saturation = "saturation",
        /// Responses became slower with each enrolled agent.
        FleetGrowth = "fleet_growth",
        /// One endpoint, phase, address or group of agents was much slower than the others.
        SlowPart = "slow_part",
    }
}

/// An observation about the portal's performance. It does not affect the verdict.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Finding {
    pub kind: FindingKind,
    /// The figures and the usual causes. It can contain names that the portal or the user chose.
    pub text: String,
    /// The endpoint that it is about.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub endpoint: Option<Endpoint>,
    /// The periods in which it was observed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub periods: Vec<Window>,
    /// Another pattern that explains the data equally well. The text names the run that would distinguish them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub alternative: Option<FindingKind>,
}

/// The measurements of a finished run.
#[derive(Debug, Clone, Copy)]
pub struct Observed<'a> {
    pub series: &'a Series,
    pub breakdown: &'a Breakdown,
    /// The measurement window. The warm-up before it is read only for the effect of the arriving fleet.
    pub window: Window,
    /// The size of the fleet.
    pub agents: u64,
    pub disturbances: &'a [Disturbance],
}

/// Something that the scenario did, and for which the portal must not be blamed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Disturbance {
    pub effect: Effect,
    pub window: Window,
}

/// How a [`Disturbance`] affects the measurements.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    /// It makes responses slower.
    Delay,
    /// It makes requests fail.
    Failures,
    /// It sets off a burst of requests.
    Load,
    /// Requests before and after it are not comparable, for example because the document differs.
    Change,
}

/// The findings of a run, the most important first.
pub fn diagnose(observed: &Observed<'_>) -> Vec<Finding> {
    let mut findings = Vec::new();
    for endpoint in [Endpoint::Sync, Endpoint::CheckIn] {
        let Some(mut history) = History::new(observed, endpoint) else {
            continue;
        };
        let stalls = stalls::diagnose(&history);
        if let Some(stalls) = &stalls {
            history.leave_out(&stalls.periods);
        }
        let drift = drift::detect(&history);
        let mut trends = load::diagnose(&history, drift.as_ref());
        let is_saturated = trends.iter().any(|it| it.kind == FindingKind::Saturation);
        trends.extend(drift.and_then(|drift| drift.finding(&history, is_saturated)));
        let has_trend = !trends.is_empty();
        findings.extend(trends);
        findings.extend(stalls);
        findings.extend(groups::diagnose(&history, has_trend));
        findings.extend(parts::diagnose(&history, has_trend));
    }
    findings
}

impl Finding {
    fn new(kind: FindingKind, endpoint: Endpoint, periods: Vec<Window>, text: String) -> Self {
        Self {
            kind,
            text,
            endpoint: Some(endpoint),
            periods,
            alternative: None,
        }
    }
}
