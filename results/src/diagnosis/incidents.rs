//! Finds the incidents of a run. An incident is one symptom at one endpoint, and its numbers are
//! never mixed with another's.
//!
//! [`symptom_series`] counts the requests with and without a symptom over time, and [`periods`]
//! divides that time. [`episodes`] selects the periods that are reported, and [`origin`] says
//! whether the scenario or the generator caused them. [`agents`] and [`aftermath`] add who was
//! affected and what followed, [`explanation`] which expectation failed because of it, and
//! [`description`] the words. [`problems`] gathers the incidents that are one event at several
//! endpoints. Thresholds decide only what is reported, and never what is said about it.
//!
//! Incidents that explain a failed expectation are listed first, and then the target's own, unless
//! they weigh less than one failure. Within each group, the heaviest comes first. A wrong response
//! weighs as much as a failure.

mod aftermath;
mod agents;
mod description;
mod episodes;
mod explanation;
mod origin;
mod periods;
mod problems;
mod requests;
mod symptom_series;

use std::collections::BTreeMap;

use protocol::endpoint::Endpoint;
use protocol::string_enum;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use self::agents::AffectedAgents;
pub use self::explanation::{FailedExpectation, Measure};
pub use self::problems::Problem;
use self::requests::Requests;
use self::symptom_series::SymptomSeries;
use super::{Citation, Diagnosis, Finding, FindingKind, Observed};
use crate::base::micros::{Micros, Window};
use crate::recording::traffic::sent::{Origin, Symptom};

/// The most incidents in a result.
const STORED_MAX: usize = 200;
/// The most incidents on a terminal, unless more explain failed expectations.
pub const INCIDENTS_SHOWN: usize = 8;
/// An incident without a recovery counts as this many times as harmful, because it can keep a
/// control plane down permanently.
const NOT_RECOVERED_WEIGHT: f64 = 4.0;

string_enum! {
    /// What followed an incident.
    pub enum Recovery ("recovery") {
        /// Enough later requests were free of the symptom, and no affected agent stayed away.
        Recovered = "recovered",
        /// It lasted until the end of the run.
        NotRecovered = "not_recovered",
        /// It ended, but some agents did not sync again. Only 0.5.0 reports this.
        Partial = "partial",
        /// The run has too few requests to show either.
        Unknown = "unknown",
    }
}

/// Whole seconds since the start of the run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Seconds {
    pub from_s: u64,
    /// Exclusive.
    pub until_s: u64,
}

/// The part of an incident in which its symptom was much more frequent than in the rest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Peak {
    pub period: Seconds,
    pub affected: u64,
    pub sent: u64,
}

/// The measurements that the incidents of 0.5.0 lack.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Measured {
    pub symptom: Symptom,
    /// The requests with the symptom.
    pub affected: u64,
    /// When the first of them was sent, in microseconds.
    pub first_us: Micros,
    /// When the last of them was sent.
    pub last_us: Micros,
    pub agents: AffectedAgents,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub peak: Option<Peak>,
    /// After a recovery, the time in which its endpoint had no incident.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub normal: Option<Seconds>,
}

/// An incident as a row of a table, after its `when` and its endpoint.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Row {
    pub what: String,
    pub requests: String,
    pub agents: String,
    pub afterwards: String,
    /// Sentences below the row.
    pub notes: Vec<String>,
    /// Those of the notes that the compact summary shows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub main_notes: Option<Vec<String>>,
}

/// One symptom at one endpoint. All counts are of the requests that were sent to that endpoint in
/// `periods`. Unless the origin is `injected`, they leave out the failures that were injected in
/// front of an external target. An incident of 0.5.0 can have several symptoms and endpoints.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Incident {
    /// `errors`, `no_response`, `slow`, `reconnects`, `wrong_content`, `stale_document` or
    /// `failed_check`.
    pub kind: FindingKind,
    pub origin: Origin,
    pub periods: Vec<Seconds>,
    /// The time from one period to the next, if it is regular.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub every_s: Option<u64>,
    pub endpoints: Vec<Endpoint>,
    pub sent: u64,
    /// For `no_response`, the requests that timed out, or had waited unusually long when they were
    /// aborted.
    pub no_response: u64,
    /// For `errors`, the failures by HTTP status or outcome.
    pub errors: BTreeMap<String, u64>,
    /// For `slow`, the successes that took at least `slow_ms`.
    pub slow: u64,
    pub slow_ms: u64,
    /// For `reconnects`, the successes that needed a new connection.
    pub reconnects: u64,
    /// `recovered` if enough normal requests followed, `not_recovered` if the symptom lasted until
    /// the end of the run, or else `unknown`. Only results of 0.5.0 have `partial`.
    pub recovery: Recovery,
    /// After failures, when every affected agent had succeeded again. After other symptoms, their
    /// end.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovered_s: Option<u64>,
    /// The periods in words.
    pub when: String,
    /// The symptom and its count in words.
    pub brief: String,
    /// Everything but `when` in words. It can contain names that the portal or the user chose.
    pub text: String,
    /// The indexes of the failed expectations that it explains.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub explains: Vec<usize>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub measured: Option<Measured>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub row: Option<Row>,
    /// The command that it met, such as ``during command `deploy` ``.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub command: Option<String>,
}

impl Incident {
    /// The columns of the table of incidents, in the terminal and in the report.
    pub const HEADINGS: [&str; 6] = [
        "when",
        "endpoint",
        "what happened",
        "requests",
        "agents",
        "afterwards",
    ];

    /// Its cells in that table, and the sentences below them. `None` for the incidents of 0.5.0,
    /// which have no columns.
    pub fn cells_and_notes(&self) -> Option<([&str; 6], String)> {
        let row = self.row.as_ref()?;
        let cells = [
            self.when.as_str(),
            self.endpoints.first()?.label(),
            &row.what,
            &row.requests,
            &row.agents,
            &row.afterwards,
        ];
        Some((cells, row.notes.join(" ")))
    }

    /// Its symptom in a few words, such as `HTTP 502`.
    pub fn label(&self) -> String {
        match &self.measured {
            Some(measured) => measured.symptom.label(),
            None => self.kind.to_string().replace('_', " "),
        }
    }

    pub fn windows(&self) -> Vec<Window> {
        let window = |it: &Seconds| Window {
            from: Micros::from_seconds(it.from_s),
            until: Micros::from_seconds(it.until_s),
        };
        self.periods.iter().map(window).collect()
    }

    pub fn failures(&self) -> u64 {
        self.errors
            .values()
            .copied()
            .fold(self.no_response, u64::saturating_add)
    }

    fn finding(&self) -> Finding {
        Finding {
            kind: self.kind,
            text: format!("{}: {}", self.when, self.text),
            endpoint: self.endpoints.first().copied(),
            periods: self.windows(),
            alternative: None,
        }
    }
}

/// An incident with the properties by which incidents are sorted, the most significant first.
struct RankedIncident {
    explains_failure: bool,
    /// Whether the target caused it, and it is at least as harmful as one failed request.
    is_unexpected: bool,
    harm: f64,
    incident: Incident,
    /// The position of its episode.
    episode: usize,
    causes: Vec<usize>,
}

/// A diagnosis without trends.
pub(super) fn find(observed: &Observed<'_>) -> Diagnosis {
    let requests = Requests::new(observed);
    let all_series: Vec<_> = observed
        .sent
        .tracks()
        .iter()
        .map(|it| SymptomSeries::new(&requests, it))
        .collect();
    let mut episodes = episodes::find(&all_series);

    // Until the incidents are sorted, a citation has the position of its episode.
    let mut citations = Vec::new();
    for failed in observed.failed_expectations {
        citations.extend(explanation::explain(&requests, failed, &mut episodes));
    }
    let (positions, episodes): (Vec<_>, Vec<_>) = episodes
        .into_iter()
        .enumerate()
        .filter(|(_, episode)| episode.is_notable || !episode.explains.is_empty())
        .unzip();

    let mut ranked = Vec::new();
    for (episode, position) in episodes.iter().zip(positions) {
        let incident = description::describe(episode, &episodes);
        let harm = if incident.recovery == Recovery::NotRecovered {
            NOT_RECOVERED_WEIGHT * episode.harm()
        } else {
            episode.harm()
        };
        // The user already knows the injected faults, so the target's own incidents come before
        // them.
        ranked.push(RankedIncident {
            explains_failure: !incident.explains.is_empty(),
            is_unexpected: incident.origin == Origin::Target && harm >= 1.0,
            harm,
            incident,
            episode: position,
            causes: origin::cause_positions(episode.series, &episode.periods),
        });
    }
    ranked.sort_by(|one, other| {
        other
            .explains_failure
            .cmp(&one.explains_failure)
            .then(other.is_unexpected.cmp(&one.is_unexpected))
            .then(other.harm.total_cmp(&one.harm))
    });

    let explaining = episodes.iter().filter(|it| !it.explains.is_empty()).count();
    ranked.truncate(STORED_MAX.max(explaining));
    let renumber = |citation: Citation| {
        let incident = ranked
            .iter()
            .position(|it| it.episode == citation.incident)?;
        Some(Citation {
            incident,
            ..citation
        })
    };
    let citations = citations.into_iter().filter_map(renumber).collect();

    let (incidents, causes): (Vec<_>, Vec<_>) = ranked
        .into_iter()
        .map(|ranked| (ranked.incident, ranked.causes))
        .unzip();
    Diagnosis {
        omitted_incidents: (episodes.len() - incidents.len()) as u64,
        causes,
        citations,
        findings: incidents.iter().map(Incident::finding).collect(),
        incidents,
    }
}
