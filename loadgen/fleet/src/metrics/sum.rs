//! Adds up the collectors of one shard, or of one part of a virtual fleet.

use std::collections::BTreeSet;

use agent_core::time::Now;
use fleet_sim::invariants::{Context, InvariantCheckers};
use protocol::id::{AgentId, OperationId};
use record::agents::AgentName;
use record::result::{Generator, InvariantReport, PopulationPart};
use record::worst::WorstAgents;
use record::{Fleet, Micros, RequestMetrics};
use serde::{Deserialize, Serialize};

use crate::metrics::complaint::Complaints;
use crate::metrics::tally::Tally;

/// Everything that it has counted, once nobody runs any more.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Report {
    /// When the run ended, from its start.
    pub at: Micros,
    /// Operations that have ended at their agents, with how many final results the portal has.
    pub finals: Vec<(OperationId, u64)>,
}

/// What is left of a shard.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Reported {
    /// Who was in it.
    pub populations: Vec<PopulationPart>,
    /// Requests.
    pub recorded: RequestMetrics,
    /// What its agents went through, but for operations.
    pub fleet: Fleet,
    /// The rules that hold in every run, judged on its agents.
    pub referees: Vec<InvariantReport>,
    /// What its agents complained of.
    pub complaints: Complaints,
    /// The identities that they hold.
    pub identities: Vec<AgentId>,
    /// What its process took.
    pub generator: Generator,
}

impl Report {
    /// What these tallies come to.
    pub(crate) fn of(
        &self,
        tallies: Vec<Tally>,
        now: Now,
        populations: Vec<PopulationPart>,
        generator: Generator,
    ) -> Reported {
        let identities = tallies.iter().flat_map(Tally::identities).cloned();
        let identities = identities.collect();
        let operations = self.finals.iter().filter(|(_, results)| *results != 1);
        let takers: BTreeSet<AgentName> = operations
            .filter_map(|(operation, _)| tallies.iter().find_map(|tally| tally.taker(operation)))
            .collect();
        let mut not_once = WorstAgents::default();
        for taker in takers {
            not_once.record(Micros::ZERO, || taker);
        }
        let mut sum = Sum::of(tallies, self.at);
        sum.fleet.not_once = not_once;
        for (operation, results) in &self.finals {
            sum.referees.stored_at_portal(now, operation, *results);
        }
        Reported {
            populations,
            recorded: sum.recorded,
            fleet: sum.fleet,
            // The final evaluation decides which are required.
            referees: sum.referees.reports(&BTreeSet::new()),
            complaints: sum.complaints,
            identities,
            generator,
        }
    }
}

/// All tallies together.
pub(crate) struct Sum {
    pub(crate) recorded: RequestMetrics,
    pub(crate) fleet: Fleet,
    complaints: Complaints,
    referees: InvariantCheckers,
}

impl Sum {
    pub(crate) fn of(tallies: impl IntoIterator<Item = Tally>, at: Micros) -> Self {
        let mut sum = Self {
            recorded: RequestMetrics::default(),
            fleet: Fleet::default(),

            complaints: Complaints::default(),
            referees: InvariantCheckers::new(Context::empty()),
        };
        let mut held = BTreeSet::new();
        for mut tally in tallies {
            tally.close(at);
            for (identity, member) in tally.holders() {
                if !held.insert(identity.clone()) {
                    sum.fleet.count_for(tally.scope.as_deref(), |fleet| {
                        fleet.duplicate_identities += 1;
                    });
                    let name = || tally.name(member);
                    sum.fleet.doubled.record(Micros::ZERO, name);
                }
            }
            sum.recorded.add(tally.recorder.metrics());
            sum.fleet.add(&tally.fleet);
            if let Some(name) = &tally.scope {
                let population = sum.fleet.populations.entry(name.clone()).or_default();
                population.requests.add(tally.recorder.metrics());
                population.fleet.add(&tally.fleet);
            }
            sum.complaints.add(tally.complaints);
            sum.referees.append(tally.referees);
        }
        sum
    }
}
