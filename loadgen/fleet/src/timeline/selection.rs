//! Selects the agents, clusters and sites of one part of a fleet that a timeline step applies to.

use std::collections::BTreeSet;

use protocol::checkin::SiteId;
use protocol::id::ClusterId;
use protocol::pbx::operation::Consent;
use protocol::time::Timestamp;
use record::result::{IndexRange, Protocol};
use scenario::{OperationSpec, Population, Scenario, Share};

use crate::plan::population::site_of;
use crate::plan::roster::Servers;
use crate::target::control::NewOperation;

/// The agents and clusters that a portal serves.
#[derive(Default)]
pub(crate) struct Selection {
    /// Who they are, by population.
    ranges: Vec<IndexRange>,
    /// Their clusters, by population.
    pub(super) clusters: Vec<Vec<Servers>>,

    /// How many agents were taken since everybody had a turn.
    taken: usize,
}

impl Selection {
    pub(crate) fn new(ranges: Vec<IndexRange>, clusters: Vec<Vec<Servers>>) -> Self {
        Self {
            ranges,
            clusters,

            taken: 0,
        }
    }

    pub(crate) fn all_clusters(&self) -> Vec<ClusterId> {
        let clusters = self.clusters.iter().flatten();
        clusters.map(|servers| servers.cluster.clone()).collect()
    }

    /// The sites of the agents that check in, by population.
    pub(crate) fn sites(&self, populations: &[Population]) -> Vec<Vec<SiteId>> {
        let sites = |(at, range): (usize, &IndexRange)| match populations[at].protocol {
            Protocol::Pbx => Vec::new(),
            Protocol::CheckIn => (range.first..range.end())
                .map(|index| site_of(populations, at, index))
                .collect(),
        };
        self.ranges.iter().enumerate().map(sites).collect()
    }

    /// An operation for each cluster that it is for.
    pub(crate) fn operations(
        &self,
        scenario: &Scenario,
        operation: &OperationSpec,
        now: Timestamp,
    ) -> Vec<NewOperation> {
        let mut new = Vec::new();
        // Those that it could be for, in all populations.
        let mut before = 0;
        for (at, population) in scenario.populations.iter().enumerate() {
            if !operation.is_for(population) {
                continue;
            }
            let first = before + population.cluster_of(self.ranges[at].first);
            before += population.clusters();
            for (number, servers) in (first..).zip(&self.clusters[at]) {
                if !operation.share.selects(number) {
                    continue;
                }
                let mut params = operation.params.clone();
                if let Some(which) = operation.node {
                    params.insert("node".to_owned(), servers.node(which).as_str().into());
                }
                new.push(NewOperation {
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
        new
    }

    /// Those whom a share of the whole fleet takes, by population: each time others, until everybody has had a turn.
    pub(crate) fn taken(&mut self, populations: &[Population], share: Share) -> Vec<Vec<u64>> {
        let agents = populations.iter().map(|population| population.count).sum();
        // In this order (van der Corput's) those of any turn are spread over the fleet.
        let mut order: Vec<u64> = (0..agents).collect();
        order.sort_by_key(|index| index.reverse_bits());
        let turn = order.iter().cycle().skip(self.taken);
        let count = usize::try_from(share.of(agents)).unwrap_or(usize::MAX);
        let taken: BTreeSet<u64> = turn.take(count).copied().collect();
        self.taken = (self.taken + count) % order.len().max(1);
        let mut before = 0;
        let mut by_population = Vec::new();
        for (population, range) in populations.iter().zip(&self.ranges) {
            let here = taken.range(before + range.first..before + range.end());
            by_population.push(here.map(|index| index - before).collect());
            before += population.count;
        }
        by_population
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // Whichever part they are in, the same agents are taken.
    #[test]
    fn a_share_of_the_fleet_is_the_same_however_it_is_split() {
        let text = "name = \"s\"\nduration = \"2s\"\n[[population]]\nname = \"a\"\ncount = 7\n[[population]]\nname = \"b\"\n\
                    count = 8\n[[expect]]\nenrolled = { exactly = \"all\" }\n";
        let populations = Scenario::parse("s.toml", text).unwrap().populations;
        let third = Share::new(0.34).unwrap();
        let taken = |first, second| {
            let range = |(first, count)| IndexRange { first, count };
            let mut served = Selection::new(vec![range(first), range(second)], Vec::new());
            [0, 1].map(|_| served.taken(&populations, third))
        };
        let whole = taken((0, 7), (0, 8));
        assert_eq!(whole[0], [vec![0, 2, 4], vec![1, 5]]);
        assert_eq!(whole[1], [vec![1, 6], vec![2, 3, 7]]);
        let (left, right) = (taken((0, 5), (0, 0)), taken((5, 2), (0, 8)));
        for ((whole, left), right) in whole.iter().zip(left).zip(right) {
            assert_eq!([left[0].clone(), right[0].clone()].concat(), whole[0]);
            assert_eq!(right[1], whole[1]);
        }
    }

    #[test]
    fn nobody_is_taken_twice_before_everybody_was() {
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
            let mut served = Selection::new(vec![whole], Vec::new());
            let mut seen = BTreeSet::new();
            for _ in 0..turns {
                let taken = served.taken(&populations, share).remove(0);
                let widest = taken.windows(2).map(|pair| pair[1] - pair[0]).max();
                let even = (3.0 / share.get()) as u64;
                assert!(widest.is_none_or(|widest| widest <= even), "{taken:?}");
                seen.extend(taken);
            }
            assert_eq!(
                seen.len() as u64,
                turns * share.of(agents),
                "{agents} {share}"
            );
        }
    }
}
