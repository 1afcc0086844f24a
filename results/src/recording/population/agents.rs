//! Per-agent details for the live dashboard, which queries them from the fleet.
//!
//! They are not stored in the result, which names only a few agents. Queries are paginated, so
//! their cost does not depend on the fleet size.

use std::collections::VecDeque;

use protocol::string_enum;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use protocol::endpoint::Endpoint;

use crate::base::micros::Micros;
use crate::recording::traffic::series::Gauge;
use protocol::label::Label as _;
use protocol::outcome::Outcome;

/// Maximum number of events stored for one agent.
pub(crate) const EVENTS_KEPT: usize = 500;

/// A request for one page of the agent list.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct AgentQuery {
    /// A case-insensitive substring of the node name, cluster name, state or idle reason. An empty
    /// filter matches all agents.
    pub filter: String,
    /// The number of matching agents to skip.
    pub skip: u64,
    /// The maximum number of agents to return.
    pub rows: u64,
    /// The agent whose history is returned.
    pub followed: Option<AgentName>,
}

/// An agent's cluster and node name, unique within a run.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct AgentName {
    /// The cluster name.
    pub cluster: String,
    /// The node name.
    pub node: String,
}

impl std::fmt::Display for AgentName {
    /// `n-7 in clu_a`, because a node's name is unique only within its cluster. A cluster that is
    /// named after the node is left out.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if self.cluster.strip_prefix("clu_") == Some(&self.node) {
            f.write_str(&self.node)
        } else {
            write!(f, "{} in {}", self.node, self.cluster)
        }
    }
}

string_enum! {
    /// The reason that an agent is idle.
    pub enum IdleWhy ("idle reason") {
        /// The identity was revoked.
        Revoked = "revoked",
        /// The token was rejected too many times.
        TokenRefused = "token_refused",
        /// The enrollment was rejected too many times.
        EnrollmentRefused = "enrollment_refused",
        /// The booted image does not match the node's release.
        ImageMismatch = "image_mismatch",
        /// The stored identity is unreadable.
        IdentityLost = "identity_lost",
        /// The agent has neither an identity nor a token.
        NoToken = "no_token",
    }
}

/// One page of the agent list, in response to an [`AgentQuery`].
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct AgentPage {
    /// The query's filter.
    pub filter: String,
    /// The number of agents that match the filter.
    pub matching: u64,
    /// The number of matching agents before this page.
    pub skipped: u64,
    pub rows: Vec<AgentRow>,
    /// The events of the followed agent.
    pub followed: Option<AgentLog>,
}

/// An agent's current state.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct AgentRow {
    pub name: AgentName,
    pub state: Gauge,
    /// Set only if the agent is idle.
    #[serde(default)]
    pub idle: Option<IdleWhy>,
    /// Whether an operation is running.
    pub operating: bool,
    /// Time since the last sync; `None` if the agent has never synced.
    pub synced_ago: Option<Micros>,
    /// The generation of the applied document; 0 if there is none.
    pub generation: u64,
    /// The endpoint and outcome of the last request.
    pub last_call: Option<(Endpoint, Outcome)>,
    /// The agent's clock offset at the start of the run.
    pub clock_offset_ms: i64,
}

/// The history of the followed agent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AgentLog {
    pub name: AgentName,
    /// The latest `EVENTS_KEPT` events.
    pub events: VecDeque<AgentEvent>,
}

/// An event in an agent's log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AgentEvent {
    /// Time since the start of the run.
    pub at: Micros,
    /// A description of the event.
    pub what: String,
}

impl AgentQuery {
    /// Whether an agent matches the filter.
    pub fn matches(&self, name: &AgentName, state: Gauge, idle: Option<IdleWhy>) -> bool {
        let needle = self.filter.to_lowercase();
        let idle_reason = idle.map_or("", IdleWhy::label);
        // The dashboard's name for this state.
        let alias = if state == Gauge::ToldToWait {
            "rate_limited"
        } else {
            ""
        };
        let fields = [&name.node, &name.cluster, state.label(), alias, idle_reason];
        // Also match the displayed form of a label, such as `backing off` for `backing_off`.
        let contains_needle = |field: &&str| {
            let field = field.to_lowercase();
            field.contains(&needle) || field.replace('_', " ").contains(&needle)
        };
        needle.is_empty() || fields.iter().any(contains_needle)
    }

    /// The query for the next shard, after earlier shards have returned `page`.
    #[must_use]
    pub fn remaining_after(&self, page: &AgentPage) -> Self {
        Self {
            skip: self.skip.saturating_sub(page.matching),
            rows: self.rows.saturating_sub(page.rows.len() as u64),
            ..self.clone()
        }
    }
}

impl AgentPage {
    /// Appends the next shard's page.
    pub fn add(&mut self, next: AgentPage) {
        self.matching += next.matching;
        self.skipped += next.skipped;
        self.rows.extend(next.rows);
        self.followed = self.followed.take().or(next.followed);
    }
}

impl AgentLog {
    /// Appends an event, and evicts the oldest one if the log is full.
    pub fn push(&mut self, at: Micros, description: String) {
        if self.events.len() == EVENTS_KEPT {
            self.events.pop_front();
        }
        self.events.push_back(AgentEvent {
            at,
            what: description,
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(node: &str) -> AgentName {
        AgentName {
            cluster: format!("clu_{node}"),
            node: node.to_owned(),
        }
    }

    #[test]
    fn filter_matches_names_and_states() {
        let rows = [
            ("", Gauge::Healthy, true),
            ("des-7", Gauge::Healthy, true),
            ("CLU_nodes", Gauge::Healthy, true),
            ("backing", Gauge::BackingOff, true),
            ("backing", Gauge::Healthy, false),
            ("backing off", Gauge::BackingOff, true),
            ("nodes-8", Gauge::Healthy, false),
        ];
        for (filter, state, expected) in rows {
            let query = AgentQuery {
                filter: filter.to_owned(),
                ..AgentQuery::default()
            };
            assert_eq!(
                query.matches(&name("nodes-7"), state, None),
                expected,
                "{filter}"
            );
        }
        for (filter, expected) in [("revoked", true), ("idle", true), ("token", false)] {
            let query = AgentQuery {
                filter: filter.to_owned(),
                ..AgentQuery::default()
            };
            let idle_reason = Some(IdleWhy::Revoked);
            let is_match = query.matches(&name("nodes-7"), Gauge::Idle, idle_reason);
            assert_eq!(is_match, expected, "{filter}");
        }
    }

    // A page must not depend on how the fleet is sharded.
    #[test]
    fn pagination_spans_shards() {
        let all: Vec<AgentName> = (0..10).map(|index| name(&format!("n-{index}"))).collect();
        let paginate = |agents: &[AgentName], query: &AgentQuery| {
            let skipped = query.skip.min(agents.len() as u64);
            let rows = agents
                .iter()
                .skip(skipped as usize)
                .take(query.rows as usize);
            AgentPage {
                filter: String::new(),
                matching: agents.len() as u64,
                skipped,
                rows: rows
                    .map(|name| AgentRow {
                        name: name.clone(),
                        state: Gauge::Healthy,
                        idle: None,
                        operating: false,
                        synced_ago: None,
                        generation: 0,
                        last_call: None,
                        clock_offset_ms: 0,
                    })
                    .collect(),
                followed: None,
            }
        };
        for (skip, rows) in [(0, 10), (0, 3), (2, 3), (3, 1), (4, 9), (9, 5), (12, 2)] {
            let query = AgentQuery {
                skip,
                rows,
                ..AgentQuery::default()
            };
            for split in 0..=10 {
                let (first, second) = all.split_at(split);
                let mut page = paginate(first, &query);
                let next = paginate(second, &query.remaining_after(&page));
                page.add(next);
                assert_eq!(page, paginate(&all, &query), "{skip} {rows} {split}");
            }
        }
    }

    #[test]
    fn log_evicts_oldest_event() {
        let mut log = AgentLog {
            name: name("n"),
            events: VecDeque::new(),
        };
        for time in 0..=EVENTS_KEPT as u64 {
            log.push(Micros(time), time.to_string());
        }
        assert_eq!(log.events.len(), EVENTS_KEPT);
        assert_eq!(log.events[0].what, "1");
    }
}
