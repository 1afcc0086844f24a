//! Selects the agents, clusters and sites of one part of a fleet that a timeline step applies to.

use std::collections::BTreeSet;

use protocol::checkin::SiteId;
use protocol::id::ClusterId;
use protocol::pbx::operation::Consent;
use protocol::time::Timestamp;
use record::result::{IndexRange, Protocol};
use scenario::{OperationSpec, Population, Scenario, Share};

use crate::plan::population::site_of;
use crate::plan::roster::ClusterServers;
use crate::target::control::NewOperation;

/// The agents and clusters that a portal serves.
#[derive(Default)]
pub(crate) struct Selection {
    /// The agents' indices, by population.
    ranges: Vec<IndexRange>,
    /// Their clusters, by population.
    pub(super) clusters: Vec<Vec<ClusterServers>>,

    /// The position in the round-robin order of [`Self::next_share`].
    cursor: usize,
}

impl Selection {
    pub(crate) fn new(ranges: Vec<IndexRange>, clusters: Vec<Vec<ClusterServers>>) -> Self {
        Self {
            ranges,
            clusters,

            cursor: 0,
        }
    }

    pub(crate) fn all_clusters(&self) -> Vec<ClusterId> {
        let clusters = self.clusters.iter().flatten();
        clusters.map(|servers| servers.cluster.clone()).collect()
    }

    /// The sites of the agents that check in, by population.
    pub(crate) fn sites(&self, populations: &[Population]) -> Vec<Vec<SiteId>> {
        let sites = |(population_index, range): (usize, &IndexRange)| match populations
            [population_index]
            .protocol
        {
            Protocol::Pbx => Vec::new(),
            Protocol::CheckIn => (range.first..range.end())
                .map(|index| site_of(populations, population_index, index))
                .collect(),
        };
        self.ranges.iter().enumerate().map(sites).collect()
    }

    /// Builds an operation for each selected cluster.
    pub(crate) fn operations(
        &self,
        scenario: &Scenario,
        operation: &OperationSpec,
        now: Timestamp,
    ) -> Vec<NewOperation> {
        let mut operations = Vec::new();
        // The number of eligible clusters in earlier populations.
        let mut offset = 0;
        for (population_index, population) in scenario.populations.iter().enumerate() {
            if !operation.is_for(population) {
                continue;
            }
            let first = offset + population.cluster_of(self.ranges[population_index].first);
            offset += population.clusters();
            for (number, servers) in (first..).zip(&self.clusters[population_index]) {
                if !operation.share.selects(number) {
                    continue;
                }
                let mut params = operation.params.clone();
                if let Some(which) = operation.node {
                    params.insert("node".to_owned(), servers.node(which).as_str().into());
                }
                operations.push(NewOperation {
                    cluster: servers.cluster.clone(),
                    kind: operation.kind.clone(),
                    target: operation.target.map(|which| servers.node(which).clone()),
                    params,
                    consent: operation.consent.as_ref().map(|consent| Consent {
                        by: consent.by.clone(),
                        at: now,
                        text: consent.text.clone(),
                    }),
                });
            }
        }
        operations
    }

    /// Selects `share` of the whole fleet, and returns this part's agents by population. No agent
    /// is selected again until all have been selected.
    pub(crate) fn next_share(&mut self, populations: &[Population], share: Share) -> Vec<Vec<u64>> {
        let agents = populations.iter().map(|population| population.count).sum();
        // The van der Corput order spreads each selection evenly over the fleet.
        let mut order: Vec<u64> = (0..agents).collect();
        order.sort_by_key(|index| index.reverse_bits());
        let turn = order.iter().cycle().skip(self.cursor);
        let count = usize::try_from(share.of(agents)).unwrap_or(usize::MAX);
        let selected: BTreeSet<u64> = turn.take(count).copied().collect();
        self.cursor = (self.cursor + count) % order.len().max(1);
        let mut offset = 0;
        let mut by_population = Vec::new();
        for (population, range) in populations.iter().zip(&self.ranges) {
            let local = selected.range(offset + range.first..offset + range.end());
            by_population.push(local.map(|index| index - offset).collect());
            offset += population.count;
        }
        by_population
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selection_does_not_depend_on_split() {
        let text = "name = \"s\"\nduration = \"2s\"\n[[population]]\nname = \"a\"\ncount = 7\n[[population]]\nname = \"b\"\n\
                    count = 8\n[[expect]]\nenrolled = { exactly = \"all\" }\n";
        let populations = Scenario::parse("s.toml", text).unwrap().populations;
        let third = Share::new(0.34).unwrap();
        let select = |first, second| {
            let range = |(first, count)| IndexRange { first, count };
            let mut selection = Selection::new(vec![range(first), range(second)], Vec::new());
            [0, 1].map(|_| selection.next_share(&populations, third))
        };
        let whole = select((0, 7), (0, 8));
        assert_eq!(whole[0], [vec![0, 2, 4], vec![1, 5]]);
        assert_eq!(whole[1], [vec![1, 6], vec![2, 3, 7]]);
        let (left, right) = (select((0, 5), (0, 0)), select((5, 2), (0, 8)));
        for ((whole, left), right) in whole.iter().zip(left).zip(right) {
            assert_eq!([left[0].clone(), right[0].clone()].concat(), whole[0]);
            assert_eq!(right[1], whole[1]);
        }
    }

    #[test]
    fn selects_every_agent_once_before_repeating() {
        for (agents, share, turns) in [(1, 1.0, 1), (10, 0.5, 2), (100, 0.1, 10), (1_025, 0.3, 3)] {
            let text = format!(
                "name = \"s\"\nduration = \"2s\"\n[[population]]\nname = \"a\"\ncount = {agents}\n[[expect]]\n\
                 enrolled = {{ exactly = \"all\" }}\n"
            );
            let populations = Scenario::parse("s.toml", &text).unwrap().populations;
            let share = Share::new(share).unwrap();
            let whole = IndexRange {
                first: 0,
                count: agents,
            };
            let mut selection = Selection::new(vec![whole], Vec::new());
            let mut all_selected = BTreeSet::new();
            for _ in 0..turns {
                let selected = selection.next_share(&populations, share).remove(0);
                let widest = selected.windows(2).map(|pair| pair[1] - pair[0]).max();
                let even = (3.0 / share.get()) as u64;
                assert!(widest.is_none_or(|widest| widest <= even), "{selected:?}");
                all_selected.extend(selected);
            }
            assert_eq!(
                all_selected.len() as u64,
                turns * share.of(agents),
                "{agents} {share}"
            );
        }
    }
}
