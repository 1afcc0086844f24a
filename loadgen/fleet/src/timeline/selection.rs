//! Selects the agents, clusters and sites of one part of a fleet that a timeline step applies to.

use std::collections::{BTreeMap, BTreeSet};

use protocol::checkin::SiteId;
use protocol::id::ClusterId;
use protocol::pbx::operation::Consent;
use protocol::time::Timestamp;
use results::population::{IndexRange, Protocol};
use scenario::timeline::{Action, OperationSpec, ServerSelector};
use scenario::{Population, Scenario, Share};

use crate::plan::names::{fault_names, resolve_for_fleet};
use crate::plan::population::site_of;
use crate::plan::roster::ClusterServers;
use crate::targets::control::NewOperation;

/// Whether agent `index` of the last of `populations` is the server for which the operation is
/// queued.
fn runs_operation(populations: &[Population], index: u64, operation: &OperationSpec) -> bool {
    let Some((population, earlier)) = populations.split_last() else {
        return false;
    };
    let eligible = earlier.iter().filter(|it| operation.is_for(it));
    let offset: u64 = eligible.map(Population::clusters).sum();
    let cluster = population.cluster_of(index);
    let first = cluster * population.servers_per_cluster;
    let target = match operation.target {
        None | Some(ServerSelector::First) => first,
        Some(ServerSelector::Last) => {
            (first + population.servers_per_cluster).min(population.count) - 1
        }
    };
    operation.is_for(population) && operation.share.selects(offset + cluster) && index == target
}

/// The agents and clusters that a portal serves.
#[derive(Default)]
pub(crate) struct Selection {
    /// The agents' indices, by population.
    ranges: Vec<IndexRange>,
    /// Their clusters, by population.
    pub(super) clusters: Vec<Vec<ClusterServers>>,
    /// The clusters in which the portal could choose a server that is not the run's.
    shared: BTreeSet<ClusterId>,
    /// The positions in the round-robin orders of [`Self::next_share`], by population. `None` is
    /// the whole fleet.
    cursors: BTreeMap<Option<usize>, u64>,
}

impl Selection {
    pub(crate) fn new(ranges: Vec<IndexRange>, clusters: Vec<Vec<ClusterServers>>) -> Self {
        Self {
            ranges,
            clusters,
            shared: BTreeSet::new(),
            cursors: BTreeMap::new(),
        }
    }

    /// Gives every operation in these clusters a target.
    #[must_use]
    pub(crate) fn with_shared_clusters(self, shared: BTreeSet<ClusterId>) -> Self {
        Self { shared, ..self }
    }

    /// The clusters by population. With `only`, the other populations have none.
    pub(super) fn cluster_ids(&self, only: Option<usize>) -> Vec<Vec<ClusterId>> {
        let ids = |(index, clusters): (usize, &Vec<ClusterServers>)| {
            let selected = clusters
                .iter()
                .filter(|_| only.is_none_or(|only| only == index));
            selected.map(|servers| servers.cluster.clone()).collect()
        };
        self.clusters.iter().enumerate().map(ids).collect()
    }

    /// The agents of the other populations that have the same protocol as population `except`.
    pub(super) fn others(&self, populations: &[Population], except: usize) -> Vec<Vec<u64>> {
        let protocol = populations[except].protocol;
        self.agents_where(|index, _| index != except && populations[index].protocol == protocol)
    }

    /// The sites of the agents that check in, by population.
    pub(crate) fn sites(&self, populations: &[Population]) -> Vec<Vec<SiteId>> {
        let sites = |(population_index, range): (usize, &IndexRange)| {
            let protocol = populations[population_index].protocol;
            match protocol {
                Protocol::Pbx => Vec::new(),
                Protocol::CheckIn => (range.first..range.end())
                    .map(|index| site_of(populations, population_index, index))
                    .collect(),
            }
        };
        self.ranges.iter().enumerate().map(sites).collect()
    }

    /// The agents that `is_selected` by the index of their population and their own, by population.
    fn agents_where(&self, is_selected: impl Fn(usize, u64) -> bool) -> Vec<Vec<u64>> {
        let agents = |(population, range): (usize, &IndexRange)| {
            let indices = range.first..range.end();
            indices
                .filter(|index| is_selected(population, *index))
                .collect()
        };
        self.ranges.iter().enumerate().map(agents).collect()
    }

    /// The agents that an action reaches, by population. `share` has those of a crash or a
    /// revocation.
    pub(super) fn reached_by(
        &self,
        scenario: &Scenario,
        action: &Action,
        share: &[Vec<u64>],
    ) -> Vec<Vec<u64>> {
        let populations = &scenario.populations;
        let with_protocol = |protocol, only: Option<usize>| {
            self.agents_where(|population, _| {
                populations[population].protocol == protocol
                    && only.is_none_or(|it| it == population)
            })
        };
        match action {
            Action::SetDocument { population, .. } => with_protocol(Protocol::Pbx, *population),
            Action::SetSite { population, .. } => with_protocol(Protocol::CheckIn, *population),
            Action::Release(_) => with_protocol(Protocol::Pbx, None),
            Action::Operation(operation) => self.agents_where(|population, index| {
                runs_operation(&populations[..=population], index, operation)
            }),
            Action::Inject(injection) => {
                let rule = resolve_for_fleet(injection, scenario).rule;
                self.agents_where(|population, index| {
                    let (cluster, node) = fault_names(populations, population, index);
                    let protocol = populations[population].protocol;
                    rule.protocol().is_none_or(|it| it == protocol)
                        && rule.selects_node(scenario.seed, &cluster, &node)
                })
            }
            Action::ResetPortal
            | Action::RestartPortal { .. }
            | Action::Clear(_)
            | Action::Command(_) => self.agents_where(|_, _| true),
            Action::Revoke { .. } => self.agents_where(|population, index| {
                populations[population].protocol == Protocol::Pbx
                    && share[population].binary_search(&index).is_ok()
            }),
            Action::Crash { .. } => share.to_vec(),
        }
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
                let is_shared = self.shared.contains(&servers.cluster);
                let target = operation
                    .target
                    .or(is_shared.then_some(ServerSelector::First));
                operations.push(NewOperation {
                    cluster: servers.cluster.clone(),
                    kind: operation.kind.clone(),
                    target: target.map(|which| servers.node(which).clone()),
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

    /// Selects `share` of the whole fleet or of its population, and returns this part's agents by
    /// population. No agent is selected again until all have been selected.
    pub(crate) fn next_share(&mut self, populations: &[Population], share: Share) -> Vec<Vec<u64>> {
        let count_of = |(index, population): (usize, &Population)| match share.population() {
            Some(selected) if selected != index => 0,
            _ => population.count,
        };
        let counts: Vec<u64> = populations.iter().enumerate().map(count_of).collect();
        let agents: u64 = counts.iter().sum();
        // The van der Corput order spreads each selection evenly over the fleet.
        let slots = agents.next_power_of_two().max(2);
        let cursor = self.cursors.entry(share.population()).or_default();
        let mut selected = BTreeSet::new();
        while (selected.len() as u64) < share.of(agents) {
            let index = cursor.reverse_bits() >> (u64::BITS - slots.ilog2());
            if index < agents {
                selected.insert(index);
            }
            *cursor = (*cursor + 1) % slots;
        }
        let mut offset = 0;
        let mut by_population = Vec::new();
        for (count, range) in counts.into_iter().zip(&self.ranges) {
            let local =
                selected.range(offset + range.first.min(count)..offset + range.end().min(count));
            by_population.push(local.map(|index| index - offset).collect());
            offset += count;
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
        let left = select((0, 5), (0, 0));
        let right = select((5, 2), (0, 8));
        for ((whole, left), right) in whole.iter().zip(left).zip(right) {
            assert_eq!([left[0].clone(), right[0].clone()].concat(), whole[0]);
            assert_eq!(right[1], whole[1]);
        }
    }

    #[test]
    fn share_of_a_population_selects_only_its_agents_in_turn() {
        let text = r#"
            name = "s"
            duration = "2s"
            population = [{ name = "a", count = 7 }, { name = "b", count = 4 }, { name = "c", count = 3 }]
            timeline = [{ at = "1s", do.crash = { share = 0.5, population = "b" } }]
            expect = [{ enrolled = { exactly = "all" } }]
        "#;
        let scenario = Scenario::parse("s.toml", text).unwrap();
        let Action::Crash { share, .. } = scenario.timeline[0].action else {
            panic!("not a crash");
        };
        let ranges = [7, 4, 3].map(|count| IndexRange { first: 0, count });
        let mut selection = Selection::new(ranges.to_vec(), Vec::new());
        for expected in [[0, 2], [1, 3], [0, 2]] {
            let selected = selection.next_share(&scenario.populations, share);
            assert_eq!(selected, [vec![], expected.to_vec(), vec![]]);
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
