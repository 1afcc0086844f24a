//! The agents and clusters in one part of a fleet.

use portal_core::control::TokenLine;
use protocol::id::{ClusterId, NodeName};
use record::result::{IndexRange, PopulationPart};
use scenario::{Scenario, ServerSelector};
use serde::{Deserialize, Serialize};

use crate::plan::population::Member;

/// Who of a population is in a shard.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Roster {
    /// The index of the first one.
    pub first: u64,
    /// What each of them may enroll with; none for one whose identity is kept.
    pub tokens: Vec<Option<TokenLine>>,
}

/// A cluster and its servers, as the scenario names them.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Servers {
    /// The cluster.
    pub cluster: ClusterId,
    first: NodeName,
    last: NodeName,
    agents: usize,
}

impl Roster {
    /// The indices of those in it.
    pub fn range(&self) -> IndexRange {
        IndexRange {
            first: self.first,
            count: self.tokens.len() as u64,
        }
    }
}

impl Servers {
    /// Counts a member, which follows those of its own cluster.
    pub(crate) fn count(clusters: &mut Vec<Self>, member: &Member) {
        match clusters.last_mut() {
            Some(servers) if servers.cluster == member.cluster => {
                servers.last = member.node.clone();
                servers.agents += 1;
            }
            _ => clusters.push(Self {
                cluster: member.cluster.clone(),
                first: member.node.clone(),
                last: member.node.clone(),
                agents: 1,
            }),
        }
    }

    /// One of them.
    pub fn node(&self, which: ServerSelector) -> &NodeName {
        match which {
            ServerSelector::First => &self.first,
            ServerSelector::Last => &self.last,
        }
    }
}

/// The populations of a part of a fleet, as a result has them.
pub(crate) fn populations(scenario: &Scenario, ranges: &[IndexRange]) -> Vec<PopulationPart> {
    let populations = scenario.populations.iter().zip(ranges);
    populations
        .map(|(population, range)| PopulationPart {
            name: population.name.clone(),
            protocol: population.protocol,
            count: population.count,
            ranges: match range.count {
                0 => Vec::new(),
                _ => vec![*range],
            },
        })
        .collect()
}

/// Repeats each cluster's value for each of its agents. Both arguments are indexed by population, then by cluster.
pub(crate) fn by_agent<'a, T: Copy>(
    clusters: &'a [Vec<Servers>],
    values: &'a [Vec<Option<T>>],
) -> impl Iterator<Item = Option<T>> + 'a {
    clusters.iter().zip(values).flat_map(|(clusters, values)| {
        clusters.iter().enumerate().flat_map(|(at, servers)| {
            std::iter::repeat_n(values.get(at).copied().flatten(), servers.agents)
        })
    })
}
