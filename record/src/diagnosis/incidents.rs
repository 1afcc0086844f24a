//! Divides a run into normal periods and incidents, and states what was measured in each.
//!
//! [`requests`] gives each request a symptom or none. [`episodes`] finds the periods of each symptom, and joins those that belong
//! together. [`description`] counts the requests of those periods and adds their [`context`]. Thresholds decide only what is
//! reported, and never what is said about it.

mod context;
mod description;
mod episodes;
mod requests;

use std::collections::BTreeMap;

use protocol::endpoint::Endpoint;
use protocol::internal::string_enum;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use self::requests::Requests;
use super::{Finding, FindingKind, Observed};
use crate::micros::{Micros, Window};
use crate::sent::Origin;

const LISTED_MAX: usize = 5;
/// An incident with less than this share of the worst one's harm is only counted.
const HARM_SHARE_MIN: f64 = 0.05;

string_enum! {
    /// What followed an incident.
    pub enum Recovery ("recovery") {
        /// Requests were normal again, and no affected agent stayed away.
        Recovered = "recovered",
        /// It lasted until the end of the run.
        NotRecovered = "not_recovered",
        /// It ended, but some agents did not sync again.
        Partial = "partial",
        /// The run had too few normal requests after it to show that.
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

/// Requests that failed, got no response, were slow or had to reconnect. All counts are of the requests that were sent to
/// `endpoints` in `periods`. If the origin is `target`, they leave out injected outcomes.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Incident {
    /// Its most harmful symptom: `errors`, `no_response`, `slow` or `reconnects`.
    pub kind: FindingKind,
    pub origin: Origin,
    pub periods: Vec<Seconds>,
    /// The time from one period to the next, if it is regular.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub every_s: Option<u64>,
    pub endpoints: Vec<Endpoint>,
    pub sent: u64,
    /// Requests that timed out, or had waited unusually long when they were aborted.
    pub no_response: u64,
    /// The other failures, by HTTP status or outcome.
    pub errors: BTreeMap<String, u64>,
    /// Successes that took at least `slow_ms`, or the higher threshold of their own endpoint.
    pub slow: u64,
    pub slow_ms: u64,
    /// Other successes that needed a new connection.
    pub reconnects: u64,
    pub recovery: Recovery,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovered_s: Option<u64>,
    /// The periods in words.
    pub when: String,
    /// The main symptom in words.
    pub brief: String,
    /// All symptoms, the context and the recovery. It can contain names that the portal or the user chose.
    pub text: String,
}

impl Incident {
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

    pub(super) fn finding(&self) -> Finding {
        Finding {
            kind: self.kind,
            text: format!("{}: {}", self.when, self.text),
            endpoint: self
                .endpoints
                .first()
                .copied()
                .filter(|_| self.endpoints.len() == 1),
            periods: self.windows(),
            alternative: None,
        }
    }
}

/// The most harmful incidents in order, and the number of the others.
pub(super) fn find(observed: &Observed<'_>) -> (Vec<Incident>, u64) {
    let mut requests = Requests::new(observed);
    for period in episodes::slow_periods(&requests) {
        requests.attribute_lateness(period);
    }
    let episodes = episodes::find(&requests);
    let mut ranked = Vec::new();
    for episode in &episodes {
        let incident = description::describe(&requests, episode, &episodes);
        // Trouble that sustains itself takes a control plane down for good.
        let weight = if incident.recovery == Recovery::NotRecovered {
            4.0
        } else {
            1.0
        };
        let harm = weight * episode.harm;
        // The user knows what the scenario injects, and wants to know what the target made of it.
        let is_news = incident.origin == Origin::Target && harm >= 1.0;
        ranked.push((is_news, harm, incident));
    }
    ranked.sort_by(|one, other| other.0.cmp(&one.0).then(other.1.total_cmp(&one.1)));
    let harm_min = ranked.first().map_or(0.0, |it| HARM_SHARE_MIN * it.1);
    let listed: Vec<_> = ranked
        .into_iter()
        .filter(|(_, harm, it)| *harm >= harm_min || it.origin == Origin::Injected)
        .map(|(.., incident)| incident)
        .take(LISTED_MAX)
        .collect();
    let omitted = episodes.len() - listed.len();
    (listed, omitted as u64)
}
