//! Turns a finished run into findings: first its incidents, and then the trends and slow parts of
//! its response times.
//!
//! A finding states measurements. A trend counts only if it is large, statistically significant,
//! and explained neither by a fault nor by the generator's lateness.
//!
//! No trend is reported after an incident of the target that has one failure for every two agents.
//!
//! These modules may use `base` and `recording`.

mod comparison;
mod drift;
mod groups;
mod history;
mod incidents;
mod load;
mod parts;
mod server_timing;

use std::collections::BTreeMap;

use crate::recording::run::CommandRun;
use protocol::endpoint::Endpoint;
use protocol::string_enum;
use protocol::time::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use self::history::History;
pub use self::history::noun as request_noun;
pub use self::incidents::{
    FailedExpectation, INCIDENTS_SHOWN, Incident, Measure, Problem, Recovery, Row,
};
use crate::base::micros::{Micros, Window};
use crate::recording::population::population_part::PopulationPart;
use crate::recording::traffic::breakdown::Breakdown;
use crate::recording::traffic::sent::{Origin, SentRequests};
use crate::recording::traffic::series::Series;
use protocol::outcome::Outcome;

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
        /// An incident in which syncs returned a wrong document.
        WrongContent = "wrong_content",
        /// An incident in which syncs returned an earlier document.
        StaleDocument = "stale_document",
        /// An incident in which responses failed one of the scenario's own checks.
        FailedCheck = "failed_check",
    }
}

impl FindingKind {
    pub fn is_incident(self) -> bool {
        match self {
            Self::Errors
            | Self::NoResponse
            | Self::Slow
            | Self::Reconnects
            | Self::WrongContent
            | Self::StaleDocument
            | Self::FailedCheck => true,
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
    /// Another pattern that explains the data equally well. The text names the run that would
    /// distinguish them.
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
    pub populations: &'a [PopulationPart],
    /// `None` in virtual time.
    pub started_at: Option<Timestamp>,
    pub causes: &'a [Cause],
    /// Further ways in which the scenario explains incidents. Unlike `causes`, they do not disturb
    /// trends.
    pub side_effects: &'a [Cause],
    /// The user's commands. They excuse no incident, but an incident names the one that it met.
    pub commands: &'a [&'a CommandRun],
    pub failed_expectations: &'a [FailedExpectation],
    /// The times before and after which response times are not comparable, for example because the
    /// document differs.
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
    /// The only HTTP statuses of those failures. Empty for any.
    pub statuses: Vec<u16>,
    /// The longest time that it usually adds to a request.
    pub delay: Micros,
    /// Whether each request that it affects is recorded as injected.
    pub is_marked: bool,
    /// Whether it can make documents wrong.
    pub alters_documents: bool,
    /// Whether it is a fault that had not ended when the run did.
    pub is_active_at_end: bool,
    /// The only populations that it affects. Empty for all.
    pub populations: Vec<String>,
}

impl Cause {
    fn reaches_population(&self, name: &str) -> bool {
        self.populations.is_empty() || self.populations.iter().any(|it| it == name)
    }
}

/// What a run showed, apart from its verdict.
#[derive(Debug, Clone, PartialEq)]
pub struct Diagnosis {
    /// First those that explain a failed expectation, and then the most harmful.
    pub incidents: Vec<Incident>,
    pub omitted_incidents: u64,
    /// For each incident, the positions in [`Observed::causes`] of the faults and steps that can
    /// have caused it.
    pub causes: Vec<Vec<usize>>,
    /// Of those for one expectation, the largest incident comes first.
    pub citations: Vec<Citation>,
    /// The same incidents, followed by the trends.
    pub findings: Vec<Finding>,
}

/// An incident that explains a failed expectation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Citation {
    /// The index among the result's expectations.
    pub expectation: usize,
    /// The position among the incidents.
    pub incident: usize,
    /// The incident in a few words.
    pub text: String,
}

impl Diagnosis {
    /// By the index of a failed expectation, the largest incident that explains it, in a few words.
    pub fn explanations(&self) -> BTreeMap<usize, String> {
        let mut explanations = BTreeMap::new();
        for citation in &self.citations {
            let text = || citation.text.clone();
            explanations
                .entry(citation.expectation)
                .or_insert_with(text);
        }
        explanations
    }
}

pub fn diagnose(observed: &Observed<'_>) -> Diagnosis {
    let mut diagnosis = incidents::find(observed);
    let incidents = &diagnosis.incidents;
    // Trends are read from successes, which say little about a target that failed much of its
    // fleet.
    let has_outage = incidents.iter().any(|incident| {
        let failures = incident.failures();
        let are_half_of_fleet = 2 * failures >= observed.agents;
        let are_five_percent_of_sent = 20 * failures >= incident.sent;
        incident.origin == Origin::Target && are_half_of_fleet && are_five_percent_of_sent
    });
    if observed.has_real_times && !observed.has_unknown_faults && !has_outage {
        for endpoint in [Endpoint::Sync, Endpoint::CheckIn] {
            if let Some(history) = History::new(observed, endpoint) {
                diagnosis.findings.extend(trends(&history, incidents));
            }
        }
    }
    diagnosis
}

fn trends(history: &History<'_>, incidents: &[Incident]) -> Vec<Finding> {
    let mut findings: Vec<_> = load::saturation(history).into_iter().collect();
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
