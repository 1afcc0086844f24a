//! The agents and clusters in one part of a fleet.

use portal_core::control::TokenLine;
use protocol::id::{ClusterId, NodeName};
use results::population::{IndexRange, PopulationPart};
use scenario::Scenario;
use scenario::timeline::ServerSelector;
use serde::{Deserialize, Serialize};

use crate::plan::population::AgentSpec;

/// The agents of one population that belong to a shard.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Roster {
    /// The index of the first agent.
    pub first: u64,
    /// Each agent's enrollment token. `None` for an agent that needs none, such as one with a
    /// stored identity.
    pub tokens: Vec<Option<TokenLine>>,
}

/// A cluster and its servers, as the scenario names them.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct ClusterServers {
    pub cluster: ClusterId,
    first: NodeName,
    last: NodeName,
    agents: usize,
}

impl Roster {
    /// The indices of the agents.
    pub(crate) fn range(&self) -> IndexRange {
        IndexRange {
            first: self.first,
            count: self.tokens.len() as u64,
        }
    }
}

impl ClusterServers {
    /// Adds an agent to `clusters`. The agents of a cluster must be added consecutively.
    pub(crate) fn add_agent(clusters: &mut Vec<Self>, spec: &AgentSpec) {
        match clusters.last_mut() {
            Some(servers) if servers.cluster == spec.cluster => {
                servers.last = spec.node.clone();
                servers.agents += 1;
            }
            _ => clusters.push(Self {
                cluster: spec.cluster.clone(),
                first: spec.node.clone(),
                last: spec.node.clone(),
                agents: 1,
            }),
        }
    }

    /// The name of the first or last server.
    pub(crate) fn node(&self, which: ServerSelector) -> &NodeName {
        match which {
            ServerSelector::First => &self.first,
            ServerSelector::Last => &self.last,
        }
    }
}

/// Describes the populations of one part of a fleet for the result.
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

/// Repeats each cluster's value for each of its agents. Both arguments are indexed by population,
/// then by cluster.
pub(crate) fn by_agent<'a, T: Copy>(
    clusters: &'a [Vec<ClusterServers>],
    values: &'a [Vec<Option<T>>],
) -> impl Iterator<Item = Option<T>> + 'a {
    clusters.iter().zip(values).flat_map(|(clusters, values)| {
        clusters.iter().enumerate().flat_map(|(position, servers)| {
            std::iter::repeat_n(values.get(position).copied().flatten(), servers.agents)
        })
    })
}
