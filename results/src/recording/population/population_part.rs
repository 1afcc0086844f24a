//! Which agents of a population took part in a run, or in one of its shards.

use protocol::string_enum;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

string_enum! {
    /// The protocol that a population speaks.
    pub enum Protocol ("protocol") {
        /// The portal protocol of pbx-agent.
        Pbx = "pbx",
        /// The check-in protocol of opensource-agent.
        CheckIn = "check-in",
    }
}

/// The agents of one population that are in this result.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct PopulationPart {
    /// The population's name in the scenario.
    pub name: String,
    /// The protocol.
    pub protocol: Protocol,
    /// How many agents the whole population has.
    pub count: u64,
    /// The index ranges in this result: sorted, disjoint and not adjacent.
    pub ranges: Vec<IndexRange>,
}

/// A range of agent indexes. Keys and seeds are derived from the index.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
pub struct IndexRange {
    /// The first index.
    pub first: u64,
    /// The number of agents.
    pub count: u64,
}

impl PopulationPart {
    /// The number of the population's agents in this result.
    pub fn agent_count(&self) -> u64 {
        self.ranges.iter().map(|range| range.count).sum()
    }
}

impl IndexRange {
    /// The index after the last one.
    pub const fn end(&self) -> u64 {
        self.first.saturating_add(self.count)
    }
}
