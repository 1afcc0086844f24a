//! Turns a finished run into findings: first its incidents, and then the trends and slow parts of its response times.
//!
//! A finding states measurements. A trend counts only if it is large, statistically significant, and explained neither by a fault
//! nor by the generator's lateness.

mod comparison;
mod drift;
mod groups;
mod history;
mod incidents;
mod load;
mod parts;
mod server_timing;

use protocol::endpoint::Endpoint;
use protocol::internal::string_enum;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use self::history::History;
pub use self::incidents::{Incident, Recovery};
use crate::breakdown::Breakdown;
use crate::micros::{Micros, Window};
use crate::outcome::Outcome;
use crate::sent::{Origin, SentRequests};
use crate::series::Series;
use crate::timeline::Step;

string_enum! {
    /// A kind of incident, or a pattern in the portal's response times.
    pub enum FindingKind ("finding") {
        /// Responses became slower at a constant load.
        Drift = "drift",
        /// Responses stopped for a while. Only 0.4.0 reports this.
        Stalls = "stalls",
        /// Fewer requests were served than were due.
        Saturation = "saturation",
        /// Responses became slower as the fleet grew.
        FleetGrowth = "fleet_growth",
        /// One endpoint, phase, address or group of agents was much slower than the others.
        SlowPart = "slow_part",
        /// An incident in which requests failed.
        Errors = "errors",
        /// An incident in which requests got no response.
        NoResponse = "no_response",
        /// An incident in which responses were slow.
        Slow = "slow",
        /// An incident in which many agents needed a new connection.
        Reconnects = "reconnects",
    }
}

impl FindingKind {
    pub fn is_incident(self) -> bool {
        match self {
            Self::Errors | Self::NoResponse | Self::Slow | Self::Reconnects => true,
            Self::Drift | Self::Stalls | Self::Saturation | Self::FleetGrowth | Self::SlowPart => {
                false
            }
        }
    }
}

/// An observation about the portal's performance. It does not affect the verdict.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Finding {
    pub kind: FindingKind,
    /// What was measured. It can contain names that the portal or the user chose.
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
    pub sent: &'a SentRequests,
    pub series: &'a Series,
    pub breakdown: &'a Breakdown,
    /// The measurement window. Incidents are sought in the warm-up too.
    pub window: Window,
    /// The size of the fleet.
    pub agents: u64,
    pub timeline: &'a [Step],
    pub causes: &'a [Cause],
    /// The times before and after which response times are not comparable, for example because the document differs.
    pub changes: &'a [Micros],
    /// Whether a fault triggered whose kind and time were not recorded.
    pub has_unknown_faults: bool,
    /// Whether response times are real, and precise enough for trends.
    pub has_real_times: bool,
}

/// A fault or a step that affects requests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cause {
    /// A rule's name in backticks, or a noun for a step.
    pub name: String,
    pub is_rule: bool,
    pub window: Window,
    /// The only endpoint that it affects.
    pub endpoint: Option<Endpoint>,
    /// The failures that it can cause.
    pub outcomes: Vec<Outcome>,
    /// The longest time that it usually adds to a request.
    pub delay: Micros,
    /// Whether each request that it affects is recorded as injected.
    pub is_marked: bool,
}

/// What a run showed, apart from its verdict.
#[derive(Debug, Clone, PartialEq)]
pub struct Diagnosis {
    /// The most harmful first.
    pub incidents: Vec<Incident>,
    pub omitted_incidents: u64,
    /// The same incidents, followed by the trends.
    pub findings: Vec<Finding>,
}

pub fn diagnose(observed: &Observed<'_>) -> Diagnosis {
    let (incidents, omitted_incidents) = incidents::find(observed);
    let mut findings = Vec::from_iter(incidents.iter().map(Incident::finding));
    // Trends are read from successes, which say little about a target that failed much of its fleet.
    let has_outage = incidents.iter().any(|it| {
        it.origin == Origin::Target
            && 2 * it.failures() >= observed.agents
            && 20 * it.failures() >= it.sent
    });
    if observed.has_real_times && !observed.has_unknown_faults && !has_outage {
        for endpoint in [Endpoint::Sync, Endpoint::CheckIn] {
            if let Some(history) = History::new(observed, endpoint) {
                findings.extend(trends(&history, &incidents));
            }
        }
    }
    Diagnosis {
        incidents,
        omitted_incidents,
        findings,
    }
}

fn trends(history: &History<'_>, incidents: &[Incident]) -> Vec<Finding> {
    let mut findings = Vec::from_iter(load::saturation(history));
    let mut has_trend = true;
    if findings.is_empty() {
        let drift = drift::detect(history);
        findings.extend(load::growth(history, drift.as_ref()));
        has_trend = drift.is_some() || !findings.is_empty();
        // An incident describes a sudden change better.
        let has_incident = incidents
            .iter()
            .any(|it| it.origin == Origin::Target && it.kind == FindingKind::Slow);
        findings.extend(
            drift
                .filter(|it| it.is_gradual || !has_incident)
                .map(|it| it.finding(history)),
        );
    }
    findings.extend(groups::diagnose(history, has_trend));
    findings.extend(parts::diagnose(history, has_trend));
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
