//! Turns a run's series into findings about the portal's performance.

use protocol::endpoint::Endpoint;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::label::labels;
use crate::micros::Window;

labels! {
    /// A pattern in the portal's response times.
    pub enum FindingKind as "finding" {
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
