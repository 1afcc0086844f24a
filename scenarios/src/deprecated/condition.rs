//! The released conditions of timeline steps.

use protocol::endpoint::Endpoint;
use protocol::internal::released_enum;
use record::label::ByLabel;
use record::series::Gauge;
use record::{Outcome, RequestCounters};

use crate::internal;
use crate::timeline::AgentsCondition;

released_enum! {
    /// The condition that a timeline step waits for.
    #[derive(Debug, Clone, Copy, PartialEq)]
    pub enum Condition: internal::Condition {
        /// A share of the agents is in a state.
        Agents(value: AgentsCondition),
    }
    changed {
        /// A number of requests has had an outcome since the start.
        Requests(RequestsCondition),
    }
    into {
        Condition::Requests(requests) => Self::Requests(internal::RequestsCondition {
            endpoint: requests.endpoint,
            outcome: requests.outcome.into(),
            count: requests.count,
        }),
    }
    from {
        internal::Condition::Requests(requests) => Self::Requests(RequestsCondition {
            endpoint: requests.endpoint,
            outcome: super::expect::single(requests.outcome)?,
            count: requests.count,
        }),
    }
}

/// A number of requests has had an outcome.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct RequestsCondition {
    /// The endpoint. Default all.
    pub endpoint: Option<Endpoint>,
    /// The request outcome. Default ok.
    pub outcome: Outcome,
    /// The minimum number of requests.
    pub count: u64,
}

impl Condition {
    /// Whether a fleet of `agents` with these gauges and counters meets the condition.
    pub fn is_met(
        &self,
        agents: u64,
        gauges: &ByLabel<Gauge, u64>,
        counters: &RequestCounters,
    ) -> bool {
        internal::Condition::from(*self).is_met(agents, gauges, counters)
    }

    /// The number of agents or requests that count towards the condition. The numbers of several
    /// shards add up.
    pub fn progress(&self, gauges: &ByLabel<Gauge, u64>, counters: &RequestCounters) -> u64 {
        internal::Condition::from(*self).progress(gauges, counters)
    }

    /// Whether this [`progress`](Self::progress) of a whole fleet of `agents` meets the condition.
    pub fn is_reached(&self, agents: u64, progress: u64) -> bool {
        internal::Condition::from(*self).is_reached(agents, progress)
    }

    /// A human-readable description, to follow the word "once".
    pub fn text(&self) -> String {
        internal::Condition::from(*self).text()
    }
}
