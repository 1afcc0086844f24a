//! Commands that apply timeline steps to agents and nodes.

use std::sync::Arc;
use std::time::Duration;

use crate::metrics::collector::lock;
use crate::plan::roster::by_agent;
use crate::timeline::reach::StepNotice;
use crate::worker::Command;
use agent_core::port::Clock as _;
use protocol::checkin::EntityTag;
use protocol::id::{AgentId, Generation};
use results::Micros;
use results::run::CommandEnds;
use scenario::Scenario;
use scenario::fault::Injection;
use serde::{Deserialize, Serialize};

use super::setup::as_text;
use super::{AgentSlot, Shard};
use crate::live::agent::Outage;

/// Notifies the shard that the portal has a new document for its clusters.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct DocumentsSet {
    /// The new generation, by population and cluster. `None` where the portal rejected the
    /// document.
    pub generations: Vec<Vec<Option<Generation>>>,
    /// The time since the start of the run.
    pub at: Micros,
}

impl Command<Shard> for DocumentsSet {
    type Response = ();

    async fn run(self, shard: &mut Shard) {
        let generations = by_agent(&shard.clusters, &self.generations);
        for (slot, generation) in shard.slots.iter().flatten().zip(generations) {
            if let Some(generation) = generation {
                lock(&shard.collectors[slot.collector])
                    .document_set(slot.index, generation, self.at);
            }
        }
    }
}

/// Notifies the shard that the Manager has a new description of its sites.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct SitesDescribed {
    /// The entity tag of each site's snapshot, by population and agent. `None` where the Manager
    /// rejected the description.
    pub tags: Vec<Vec<Option<EntityTag>>>,
    /// The time since the start of the run.
    pub at: Micros,
}

impl Command<Shard> for SitesDescribed {
    type Response = ();

    async fn run(self, shard: &mut Shard) {
        let slots = shard.slots.iter().zip(self.tags);
        let slots = slots.flat_map(|(slots, tags)| slots.iter().zip(tags));
        for (slot, tag) in slots {
            if let Some(tag) = tag {
                lock(&shard.collectors[slot.collector]).site_described(slot.index, tag, self.at);
            }
        }
    }
}

/// Notifies the shard that these agents, by population, do not get the latest document or snapshot.
#[derive(Serialize, Deserialize)]
pub(crate) struct SkipDocument(pub(crate) Vec<Vec<u64>>);

impl Command<Shard> for SkipDocument {
    type Response = ();

    async fn run(self, shard: &mut Shard) {
        for slot in shard.slots_of(&self.0) {
            lock(&shard.collectors[slot.collector]).document_skipped(slot.index);
        }
    }
}

/// Passes a step to the `each_agent` expectations.
#[derive(Serialize, Deserialize)]
pub(crate) struct AnnounceStep {
    pub(crate) notice: StepNotice,
    /// The time since the start of the run.
    pub(crate) at: Micros,
}

impl Command<Shard> for AnnounceStep {
    type Response = ();

    async fn run(self, shard: &mut Shard) {
        match self.notice {
            StepNotice::Reached {
                name,
                phase,
                agents,
            } => {
                for slot in shard.slots_of(&agents) {
                    lock(&shard.collectors[slot.collector])
                        .step_reached(slot.index, &name, phase, self.at);
                }
            }
            StepNotice::Queued { name, operations } => {
                let operations = Arc::new(operations);
                for collector in &shard.collectors {
                    lock(collector).operations_queued(&name, &operations);
                }
            }
            StepNotice::Removed(removal) => {
                for collector in &shard.collectors {
                    lock(collector).faults_removed(&removal, self.at);
                }
            }
        }
    }
}

/// Replaces the shard's scenario with one that has further faults.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct ExpectFaults(#[serde(with = "as_text")] pub(crate) Arc<Scenario>);

impl Command<Shard> for ExpectFaults {
    type Response = ();

    async fn run(self, shard: &mut Shard) {
        shard.scenario = self.0;
        for collector in &shard.collectors {
            lock(collector).expect_faults(&shard.scenario);
        }
        shard.prepare_external_faults();
    }
}

/// Makes the expectations count from the ends of commands that are known now.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct MoveCommandTimes {
    /// The ends that were known before. `None` before the run, when the times are as parsed.
    pub(crate) before: Option<CommandEnds>,
    pub(crate) after: CommandEnds,
}

impl Command<Shard> for MoveCommandTimes {
    type Response = ();

    async fn run(self, shard: &mut Shard) {
        let scenario = &*shard.scenario;
        let before = self.before.map(|ends| scenario.with_command_ends(&ends));
        let after = scenario.with_command_ends(&self.after);
        for collector in &shard.collectors {
            lock(collector).move_times(before.as_deref().unwrap_or(scenario), &after);
        }
    }
}

/// Adds a fault rule for the shard's nodes, in the JSON form that scenarios use.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct InjectAtNodes(pub serde_json::Value);

impl Command<Shard> for InjectAtNodes {
    type Response = Result<(), String>;

    async fn run(self, shard: &mut Shard) -> Self::Response {
        let injection = Injection::from_json(&self.0).map_err(|error| error.to_string())?;
        let now = shard.clock.now().monotonic;
        let injected = shard.faults.add_rule(injection, now);
        injected.map_err(|error| error.to_string())
    }
}

/// Clears the named node fault rule, or all of them.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct ClearAtNodes(pub Option<String>);

impl Command<Shard> for ClearAtNodes {
    /// The number of rules that were cleared.
    type Response = usize;

    async fn run(self, shard: &mut Shard) -> usize {
        shard.faults.clear(self.0.as_deref())
    }
}

/// Cuts the power of some nodes for a time.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct CutPower {
    /// The sorted indices of the nodes, by population.
    pub agents: Vec<Vec<u64>>,
    /// The duration of the power cut.
    pub lasts: Duration,
}

impl Command<Shard> for CutPower {
    /// The number of affected agents that had started.
    type Response = u64;

    async fn run(self, shard: &mut Shard) -> u64 {
        let slots = shard.slots_of(&self.agents);
        let started =
            slots.filter(|slot| lock(&shard.collectors[slot.collector]).has_begun(slot.index));
        let started = started.count() as u64;
        for (outages, indices) in shard.outages.iter().zip(self.agents) {
            outages.send_replace(Outage {
                indices,
                lasts: self.lasts,
            });
        }
        started
    }
}

/// Returns the IDs of the enrolled agents among those selected.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Identify {
    /// The indices of the agents, by population.
    pub agents: Vec<Vec<u64>>,
}

impl Command<Shard> for Identify {
    type Response = Vec<AgentId>;

    async fn run(self, shard: &mut Shard) -> Vec<AgentId> {
        let slots = shard.slots_of(&self.agents);
        slots
            .filter_map(|slot| lock(&shard.collectors[slot.collector]).identity(slot.index))
            .collect()
    }
}

/// Like [`Identify`], and marks the identified agents as meant to be revoked.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct ExpectRevocation(pub Identify);

impl Command<Shard> for ExpectRevocation {
    type Response = Vec<AgentId>;

    async fn run(self, shard: &mut Shard) -> Vec<AgentId> {
        shard
            .slots_of(&self.0.agents)
            .filter_map(|slot| {
                lock(&shard.collectors[slot.collector]).expect_revocation(slot.index)
            })
            .collect()
    }
}

impl Shard {
    /// The slots of the selected agents. `agents` is indexed by population.
    fn slots_of(&self, agents: &[Vec<u64>]) -> impl Iterator<Item = &AgentSlot> {
        let populations = self.rosters.iter().zip(&self.slots).zip(agents);
        populations.flat_map(|((roster, slots), indices)| {
            indices.iter().filter_map(|index| {
                let position = usize::try_from(index.checked_sub(roster.first)?).ok()?;
                slots.get(position)
            })
        })
    }
}
