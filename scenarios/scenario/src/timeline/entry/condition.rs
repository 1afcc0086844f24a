//! The condition that a timeline step waits for.

use crate::timeline::command::AfterCommand;
use protocol::endpoint::Endpoint;
use protocol::label::Label as _;
use protocol::outcome::Outcome;
use results::traffic::{Gauge, RequestCounters};
use results::{ByLabel, grouped};

use crate::expect::outcomes::{CountedOutcomes, Outcomes};
use crate::format::form::leaf::Count;
use crate::format::form::{choice, table};
use crate::setup::share::Share;

/// What a timeline step waits for.
#[derive(Debug, Clone, PartialEq)]
pub enum Condition {
    /// The step's `once`.
    Fleet(FleetCondition),
    /// The step's `at`, if only the run can resolve it.
    AfterCommand(AfterCommand),
}

impl Condition {
    pub fn on_fleet(&self) -> Option<&FleetCondition> {
        match self {
            Self::Fleet(condition) => Some(condition),
            Self::AfterCommand(_) => None,
        }
    }
}

choice! {
    /// The condition that a timeline step waits for.
    #[derive(Copy, PartialEq)]
    pub enum FleetCondition {
        words {}
        tables {
            /// A share of the agents is in a state.
            Agents(AgentsCondition) = "agents";
            /// A number of requests has had an outcome since the start.
            Requests(RequestsCondition) = "requests";
        }
    }
}

table! {
    /// A share of the agents is in a state.
    #[derive(Debug, Clone, Copy, PartialEq)]
    pub struct AgentsCondition {
        /// The agents' state. Each agent is in one of these states: `waiting` (not started),
        /// `enrolling`, `healthy` (enrolled, and its last request succeeded), `updating`,
        /// `backing_off` (waiting after a failure), `told_to_wait` (obeying `Retry-After`), `idle`
        /// (revoked, or has given up) or `down`. An agent can also be `enrolled`, `operating`
        /// (running an operation), `converged` (has applied the newest document), `connected` (has
        /// an open connection, which never happens in virtual time) or `in_flight` (waiting for a
        /// response).
        state: Gauge as Gauge, required;
        /// The minimum share of all agents.
        share: Share as Share, required;
    }
}

table! {
    /// A number of requests has had an outcome.
    #[derive(Debug, Clone, Copy, PartialEq)]
    pub struct RequestsCondition {
        /// The endpoint. Default all.
        endpoint: Option<Endpoint> as Endpoint, maybe;
        /// The request outcome, a class, or the HTTP status of the portal's own error codes.
        /// Default ok.
        outcome: Outcomes as CountedOutcomes, or(Outcome::Ok.into());
        /// The minimum number of requests.
        count: u64 as Count<1, { i64::MAX }>, required;
    }
}

impl FleetCondition {
    /// Whether a fleet of `agents` with these gauges and counters meets the condition.
    pub fn is_met(
        &self,
        agents: u64,
        gauges: &ByLabel<Gauge, u64>,
        counters: &RequestCounters,
    ) -> bool {
        self.is_reached(agents, self.progress(gauges, counters))
    }

    /// The number of agents or requests that count towards the condition. The numbers of several
    /// shards add up.
    pub fn progress(&self, gauges: &ByLabel<Gauge, u64>, counters: &RequestCounters) -> u64 {
        match self {
            Self::Agents(agents) => gauges[agents.state],
            Self::Requests(requests) => {
                let ended = match requests.endpoint {
                    Some(endpoint) => counters.endpoint(endpoint).ended.clone(),
                    None => counters.total().ended,
                };
                let selected = ended
                    .iter()
                    .filter(|(outcome, _)| requests.outcome.matches(*outcome, None));
                selected.map(|(_, count)| count).sum()
            }
        }
    }

    /// Whether this [`progress`](Self::progress) of a whole fleet of `agents` meets the condition.
    pub fn is_reached(&self, agents: u64, progress: u64) -> bool {
        match self {
            Self::Agents(it) => progress as f64 >= it.share.get() * agents as f64,
            Self::Requests(it) => progress >= it.count,
        }
    }

    /// A human-readable description, to follow the word "once".
    pub fn text(&self) -> String {
        match self {
            Self::Agents(AgentsCondition { state, share }) => {
                format!("{} are `{}`", share.describe("agents"), state.label())
            }
            Self::Requests(RequestsCondition {
                endpoint,
                outcome,
                count,
            }) => {
                let destination = endpoint.map_or_else(String::new, |destination| {
                    format!(" to {}", destination.label())
                });
                match *count {
                    1 => format!("a request{destination} has ended as `{outcome}`"),
                    count => format!(
                        "{} requests{destination} have ended as `{outcome}`",
                        grouped(count)
                    ),
                }
            }
        }
    }
}
