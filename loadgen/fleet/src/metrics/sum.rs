//! Adds up the collectors of one shard, or of one part of a virtual fleet.

use std::collections::{BTreeSet, HashSet};

use agent_core::time::Now;
use fleet_sim::invariants::{Context, InvariantCheckers};
use protocol::id::{AgentId, OperationId};
use results::invariant::InvariantReport;
use results::population::{AgentName, Fleet, PopulationPart, WorstAgents};
use results::traffic::RequestMetrics;
use results::{Generator, Micros};
use serde::{Deserialize, Serialize};

use crate::metrics::agent_problems::AgentProblems;
use crate::metrics::collector::{CopyBuffer, MetricsCollector};

/// Requests a shard's final metrics, after all of its agents have stopped.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Report {
    /// The end of the run, relative to its start.
    pub at: Micros,
    /// For each operation that its agent finished, the number of final results that the portal
    /// stored.
    pub finals: Vec<(OperationId, u64)>,
}

/// The final metrics of a shard.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct ShardReport {
    /// The agents that the shard ran.
    pub populations: Vec<PopulationPart>,
    /// Request counters and histograms.
    pub recorded: RequestMetrics,
    /// Fleet statistics, except those of operations.
    pub fleet: Fleet,
    /// The results of the invariant checks on the shard's agents.
    pub referees: Vec<InvariantReport>,
    /// The problems that the agents reported.
    pub complaints: AgentProblems,
    /// The IDs of the enrolled agents.
    pub identities: Vec<AgentId>,
    /// The resource usage of the shard's process.
    pub generator: Generator,
}

impl Report {
    /// Builds the final report from `collectors`, without the resource usage.
    pub(crate) fn build(
        &self,
        collectors: Vec<MetricsCollector>,
        now: Now,
        populations: Vec<PopulationPart>,
    ) -> ShardReport {
        let identities = collectors
            .iter()
            .flat_map(MetricsCollector::identities)
            .cloned();
        let identities = identities.collect();
        let operations = self.finals.iter().filter(|(_, results)| *results != 1);
        let agents: BTreeSet<AgentName> = operations
            .filter_map(|(operation, _)| {
                collectors
                    .iter()
                    .find_map(|collector| collector.accepting_agent(operation))
            })
            .collect();
        let mut not_once = WorstAgents::default();
        for agent in agents {
            not_once.record(Micros::ZERO, || agent);
        }
        not_once.attach_histories(&mut |name| collectors.iter().find_map(|it| it.history_of(name)));
        let mut sum = CollectorTotals::default();
        for collector in collectors {
            sum.add(collector, self.at);
        }
        sum.fleet.not_once = not_once;
        for (operation, results) in &self.finals {
            sum.invariants.stored_at_portal(now, operation, *results);
        }
        ShardReport {
            populations,
            recorded: sum.recorded,
            fleet: sum.fleet,
            // The final evaluation decides which are required.
            referees: sum.invariants.reports(&BTreeSet::new()),
            complaints: sum.problems,
            identities,
            generator: Generator::default(),
        }
    }
}

/// The sum of several collectors.
pub(crate) struct CollectorTotals {
    pub recorded: RequestMetrics,
    pub fleet: Fleet,
    problems: AgentProblems,
    invariants: InvariantCheckers,
    identities: HashSet<AgentId>,
}

impl Default for CollectorTotals {
    fn default() -> Self {
        Self {
            recorded: RequestMetrics::default(),
            fleet: Fleet::default(),
            problems: AgentProblems::default(),
            invariants: InvariantCheckers::new(Context::empty()),
            identities: HashSet::new(),
        }
    }
}

impl CollectorTotals {
    /// Closes a collector at `at` and adds it.
    pub(crate) fn add(&mut self, mut collector: MetricsCollector, at: Micros) -> CopyBuffer {
        collector.close(at);
        self.identities.reserve(collector.fleet.enrolled as usize);
        for (identity, index) in collector.indexed_identities() {
            if !self.identities.insert(identity.clone()) {
                self.fleet.count_for(collector.scope.as_deref(), |fleet| {
                    fleet.duplicate_identities += 1;
                });
                let name = || collector.name(index);
                self.fleet.doubled.record(Micros::ZERO, name);
            }
        }
        collector.attach_histories();
        self.fleet
            .doubled
            .attach_histories(&mut |name| collector.history_of(name));
        self.recorded.add(collector.recorder.metrics());
        self.fleet.add(&collector.fleet);
        if let Some(name) = &collector.scope {
            let population = self.fleet.populations.entry(name.clone()).or_default();
            population.requests.add(collector.recorder.metrics());
            population.fleet.add(&collector.fleet);
        }
        let buffer = collector.take_buffer();
        self.problems.add(collector.complaints);
        self.invariants.append(collector.referees);
        buffer
    }
}
