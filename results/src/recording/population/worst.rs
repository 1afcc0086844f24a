//! Counts the agents with a problem and names the worst few, in constant memory.
//!
//! The ranking does not depend on the order in which agents are recorded, so shards merge exactly.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::base::micros::Micros;
use crate::recording::population::agents::AgentName;
use crate::recording::population::history::{AgentHistory, HISTORIES_MAX};

/// The maximum number of named agents.
pub(crate) const NAMED: usize = 5;

/// The agents with the worst values of a metric.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Worst")]
pub struct WorstAgents {
    /// The number of agents counted.
    agents: u64,
    /// The time of the first occurrence; null if it is known only at the end.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    since: Option<Micros>,
    /// The five worst agents, the worst first.
    named: Vec<RankedAgent>,
    /// The counted agents by the version that they run, if that matters.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    versions: BTreeMap<String, u64>,
    /// The agents without the problem, such as the enrolled ones. An upper limit names these.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    complement: Option<Box<WorstAgents>>,
    /// For a limit on each agent's requests, the highest count of any agent.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    highest_count: u64,
}

/// An agent and the duration of its violation; zero if no duration applies.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Off")]
struct RankedAgent {
    span: Micros,
    /// The number of its requests that violated a limit on outcomes.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    count: u64,
    agent: AgentName,
    /// The start of its violation, if that is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    since: Option<Micros>,
    /// Present for the first agents, until the run is evaluated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    history: Option<AgentHistory>,
}

/// The sort key of a [`RankedAgent`], which is least for the worst agent. The fields are compared
/// in their order.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank<'a> {
    span: Reverse<Micros>,
    count: Reverse<u64>,
    agent: &'a AgentName,
    lacks_history: bool,
    since: Option<Micros>,
}

impl RankedAgent {
    fn rank(&self) -> Rank<'_> {
        Rank {
            span: Reverse(self.span),
            count: Reverse(self.count),
            agent: &self.agent,
            lacks_history: self.history.is_none(),
            since: self.since,
        }
    }
}

impl WorstAgents {
    /// Records an agent with the duration of its violation, or zero if no duration applies.
    pub fn record(&mut self, span: Micros, agent: impl FnOnce() -> AgentName) {
        self.insert(None, span, 0, agent);
    }

    fn insert(
        &mut self,
        since: Option<Micros>,
        span: Micros,
        count: u64,
        agent: impl FnOnce() -> AgentName,
    ) {
        self.agents += 1;
        let qualifies = |last: &RankedAgent| {
            self.named.len() < NAMED || (span, count) >= (last.span, last.count)
        };
        if self.named.last().is_none_or(qualifies) {
            let agent = agent();
            self.named.push(RankedAgent {
                span,
                count,
                agent,
                since,
                history: None,
            });
            self.sort_and_truncate();
        }
    }

    /// Like [`Self::record`], for a violation that is known to have started at `at`.
    pub fn record_at(&mut self, at: Micros, span: Micros, agent: impl FnOnce() -> AgentName) {
        self.record_repeated(at, span, 0, agent);
    }

    /// Like [`Self::record_at`]. Among agents with the same `span`, the one with the higher `count`
    /// is worse.
    pub fn record_repeated(
        &mut self,
        at: Micros,
        span: Micros,
        count: u64,
        agent: impl FnOnce() -> AgentName,
    ) {
        self.since = earlier(self.since, Some(at));
        self.insert(Some(at), span, count, agent);
    }

    /// Merges another shard's ranking.
    pub fn add(&mut self, other: &WorstAgents) {
        self.agents += other.agents;
        self.record_count(other.highest_count);
        self.since = earlier(self.since, other.since);
        self.named.extend(other.named.iter().cloned());
        self.sort_and_truncate();
        for (version, count) in &other.versions {
            *self.versions.entry(version.clone()).or_default() += count;
        }
        if let Some(theirs) = &other.complement {
            self.complement_mut().add(theirs);
        }
    }
    pub fn record_count(&mut self, count: u64) {
        self.highest_count = self.highest_count.max(count);
    }
    pub fn highest_count(&self) -> u64 {
        self.highest_count
    }

    /// Counts the version of an agent that was recorded.
    pub fn record_version(&mut self, version: &str) {
        *self.versions.entry(version.to_owned()).or_default() += 1;
    }

    /// The number of agents by version, as far as versions were recorded.
    pub fn versions(&self) -> &BTreeMap<String, u64> {
        &self.versions
    }

    /// The ranking of the agents without the problem, if any were recorded.
    pub fn complement(&self) -> Option<&WorstAgents> {
        self.complement.as_deref()
    }

    /// The ranking in which to record an agent without the problem.
    pub fn complement_mut(&mut self) -> &mut WorstAgents {
        self.complement.get_or_insert_default()
    }

    /// Looks up the missing histories of the first agents, here and in the complement.
    pub fn attach_histories(&mut self, find: &mut dyn FnMut(&AgentName) -> Option<AgentHistory>) {
        for entry in self.named.iter_mut().take(HISTORIES_MAX) {
            entry.history = entry.history.take().or_else(|| find(&entry.agent));
        }
        if let Some(complement) = &mut self.complement {
            complement.attach_histories(find);
        }
    }

    /// Removes and returns all histories, including those of the complement.
    pub fn take_histories(&mut self) -> Vec<AgentHistory> {
        let own = self.named.iter_mut().filter_map(|it| it.history.take());
        let others = self
            .complement
            .iter_mut()
            .flat_map(|it| it.take_histories());
        own.chain(others).collect()
    }

    /// The number of agents counted.
    pub fn agents(&self) -> u64 {
        self.agents
    }

    /// The time of the first occurrence since the start of the run, if known.
    pub fn since(&self) -> Option<Micros> {
        self.since
    }

    /// The time that was recorded for one of the worst agents.
    pub fn start_of(&self, agent: &AgentName) -> Option<Micros> {
        self.named.iter().find(|it| it.agent == *agent)?.since
    }

    /// The names of the worst agents whose duration exceeds `limit`.
    pub(crate) fn exceeding(&self, limit: Micros) -> Vec<AgentName> {
        let exceeding = self.named.iter().filter(|entry| entry.span > limit);
        exceeding.map(|entry| entry.agent.clone()).collect()
    }

    /// The worst agent, with the duration of its violation.
    pub fn worst(&self) -> Option<(&AgentName, Micros)> {
        self.named.first().map(|entry| (&entry.agent, entry.span))
    }

    /// The names of the worst agents.
    pub fn names(&self) -> Vec<AgentName> {
        self.named.iter().map(|entry| entry.agent.clone()).collect()
    }

    /// Like [`Self::names`], but in the order in which the agents failed if these are all of them.
    pub fn names_to_show(&self) -> Vec<AgentName> {
        let mut named: Vec<_> = self.named.iter().collect();
        if self.agents <= NAMED as u64 {
            named.sort_by_key(|entry| entry.since);
        }
        named.iter().map(|entry| entry.agent.clone()).collect()
    }

    fn sort_and_truncate(&mut self) {
        self.named
            .sort_by(|one, other| one.rank().cmp(&other.rank()));
        self.named.truncate(NAMED);
        for entry in self.named.iter_mut().skip(HISTORIES_MAX) {
            entry.history = None;
        }
    }
}

fn earlier(one: Option<Micros>, other: Option<Micros>) -> Option<Micros> {
    one.into_iter().chain(other).min()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn name(number: usize) -> AgentName {
        AgentName {
            cluster: "c".to_owned(),
            node: format!("n-{number}"),
        }
    }

    proptest! {
        // The same agents are named regardless of sharding and recording order.
        #[test]
        fn ranking_is_independent_of_sharding(
            spans in prop::collection::vec((0..9_u64, 0..3_usize), 0..30),
        ) {
            let mut whole = WorstAgents::default();
            let mut shards = vec![WorstAgents::default(); 3];
            for (number, (span, shard)) in spans.iter().enumerate().rev() {
                shards[*shard].record_at(Micros(number as u64), Micros(*span), || name(number));
            }
            for (number, (span, _)) in spans.iter().enumerate() {
                whole.record_at(Micros(number as u64), Micros(*span), || name(number));
            }
            let mut sum = WorstAgents::default();
            shards.iter().rev().for_each(|shard| sum.add(shard));
            prop_assert_eq!(&sum, &whole);

            let mut expected: Vec<_> = spans.iter().enumerate().map(|(n, (span, _))| (Reverse(*span), name(n))).collect();
            expected.sort();
            let expected: Vec<_> = expected.into_iter().take(NAMED).map(|(_, name)| name).collect();
            prop_assert_eq!(whole.names(), expected);
            prop_assert_eq!(whole.agents(), spans.len() as u64);
        }
    }

    #[test]
    fn exceeding_excludes_agents_at_limit() {
        let mut worst = WorstAgents::default();
        for (number, seconds) in [30, 90, 60].into_iter().enumerate() {
            worst.record(Micros::from_seconds(seconds), || name(number));
        }
        let exceeding = |seconds| worst.exceeding(Micros::from_seconds(seconds));
        assert_eq!(exceeding(59), [name(1), name(2)]);
        assert_eq!(exceeding(60), [name(1)]);
        assert_eq!(exceeding(90), []);
    }
}
