//! Commands that apply timeline steps to agents and nodes.

use std::time::Duration;

use agent_core::port::Clock as _;
use protocol::checkin::EntityTag;
use protocol::id::{AgentId, Generation};
use record::Micros;
use scenario::fault::Injection;
use serde::{Deserialize, Serialize};

use super::{Seat, Shard};
use crate::live::agent::Outage;
use crate::metrics::tally::lock;
use crate::plan::roster::by_agent;
use crate::worker::Ask;

/// Its portal has a new document for its clusters.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct DocumentsSet {
    /// By population, by cluster: its generation; none where it was refused.
    pub generations: Vec<Vec<Option<Generation>>>,
    /// When, from the start of the run.
    pub at: Micros,
}

impl Ask<Shard> for DocumentsSet {
    type Answer = ();

    async fn done_by(self, shard: &mut Shard) {
        let generations = by_agent(&shard.clusters, &self.generations);
        for (seat, generation) in shard.seats.iter().flatten().zip(generations) {
            if let Some(generation) = generation {
                lock(&shard.tallies[seat.tally]).document_set(seat.member, generation, self.at);
            }
        }
    }
}

/// Its Manager has a new description of its sites.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct SitesDescribed {
    /// By population, by agent: the tag of its site's snapshot; none where it was refused.
    pub tags: Vec<Vec<Option<EntityTag>>>,
    /// When, from the start of the run.
    pub at: Micros,
}

impl Ask<Shard> for SitesDescribed {
    type Answer = ();

    async fn done_by(self, shard: &mut Shard) {
        let seats = shard.seats.iter().zip(self.tags);
        let seats = seats.flat_map(|(seats, tags)| seats.iter().zip(tags));
        for (seat, tag) in seats {
            if let Some(tag) = tag {
                lock(&shard.tallies[seat.tally]).site_described(seat.member, tag, self.at);
            }
        }
    }
}

/// Has something go wrong at its nodes: a fault rule, as scenarios have it in JSON.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct InjectAtNodes(pub serde_json::Value);

impl Ask<Shard> for InjectAtNodes {
    type Answer = Result<(), String>;

    async fn done_by(self, shard: &mut Shard) -> Self::Answer {
        let injection = Injection::from_json(&self.0).map_err(|why| why.to_string())?;
        let now = shard.clock.now().monotonic;
        let injected = shard.faults.inject(injection, now);
        injected.map_err(|full| full.to_string())
    }
}

/// Takes a fault rule of its nodes back, or without a name all of them.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ClearAtNodes(pub Option<String>);

impl Ask<Shard> for ClearAtNodes {
    /// How many there were.
    type Answer = usize;

    async fn done_by(self, shard: &mut Shard) -> usize {
        shard.faults.clear(self.0.as_deref())
    }
}

/// Some of its nodes lose their power, and get it back.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct CutPower {
    /// By population: the indices of the nodes, in order.
    pub agents: Vec<Vec<u64>>,
    /// How long they are without.
    pub lasts: Duration,
}

impl Ask<Shard> for CutPower {
    /// How many of them had begun.
    type Answer = u64;

    async fn done_by(self, shard: &mut Shard) -> u64 {
        let seats = shard.seats_of(&self.agents);
        let begun = seats.filter(|seat| lock(&shard.tallies[seat.tally]).has_begun(seat.member));
        let begun = begun.count() as u64;
        for (outages, indices) in shard.outages.iter().zip(self.agents) {
            outages.send_replace(Outage {
                indices,
                lasts: self.lasts,
            });
        }
        begun
    }
}

/// The identities that some of its agents hold.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Identify {
    /// By population: the indices of the agents.
    pub agents: Vec<Vec<u64>>,
}

impl Ask<Shard> for Identify {
    type Answer = Vec<AgentId>;

    async fn done_by(self, shard: &mut Shard) -> Vec<AgentId> {
        let seats = shard.seats_of(&self.agents);
        seats
            .filter_map(|seat| lock(&shard.tallies[seat.tally]).identity(seat.member))
            .collect()
    }
}

/// Like [`Identify`], and marks the identified agents as meant to be revoked.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ExpectRevocation(pub Identify);

impl Ask<Shard> for ExpectRevocation {
    type Answer = Vec<AgentId>;

    async fn done_by(self, shard: &mut Shard) -> Vec<AgentId> {
        shard
            .seats_of(&self.0.agents)
            .filter_map(|seat| lock(&shard.tallies[seat.tally]).expect_revocation(seat.member))
            .collect()
    }
}

impl Shard {
    /// Where these agents are counted, by population.
    fn seats_of(&self, agents: &[Vec<u64>]) -> impl Iterator<Item = &Seat> {
        let populations = self.rosters.iter().zip(&self.seats).zip(agents);
        populations.flat_map(|((roster, seats), indices)| {
            indices.iter().filter_map(|index| {
                let at = usize::try_from(index.checked_sub(roster.first)?).ok()?;
                seats.get(at)
            })
        })
    }
}
