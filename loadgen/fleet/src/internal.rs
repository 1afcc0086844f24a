//! Items that only this workspace's crates share.
//!
//! Not offered to other programs: anything here may change in any release.

use fleet_sim::simulation::Digest;
use record::internal::RunResult;
use record::shard::ShardId;
use record::{Decision, Micros};
use scenario::ValidationErrors;
use scenario::internal::NoScalableExpectation;

#[cfg(feature = "portal")]
pub use crate::{
    live::conformance::agent::{
        AgentCase, AgentSuite, SuiteEvent, SuiteOptions, agent_cases, not_covered,
    },
    live::processes::prepare_processes,
    process::command::{BuildOptions, quoted},
};

/// The outcome of a virtual run.
#[derive(Debug)]
pub struct SimulationOutcome {
    /// The evaluated result.
    pub result: RunResult,
    pub decision: Decision,
    /// A hash of the events of all state machines. Two runs with the same digest were identical.
    pub digest: Digest,
}
/// Results cannot be merged.
#[derive(Debug, thiserror::Error)]
pub enum MergeError {
    #[error("there are no results to merge")]
    Empty,
    #[error("only results of shards can be merged; see `loadgen run --shard`")]
    NotAShard,
    #[error("shard {0} is given twice")]
    Duplicate(ShardId),
    #[error("not parts of one run: the number of shards differs")]
    ShardCount,
    #[error(
        "not parts of one run: the shards started {0} apart; give all of them the same --start-at"
    )]
    StartSkew(Micros),
    #[error("not parts of one run: only some shards ran a capacity search")]
    PartialSearch,
    #[error(transparent)]
    Mismatch(#[from] record::MergeError),
    #[error("cannot read the results' scenario: {0}")]
    Scenario(ValidationErrors),
}

/// A capacity search cannot be planned.
#[derive(Debug, thiserror::Error)]
pub enum PlanError {
    #[error("{option}: at most 24h is allowed")]
    TooLong { option: &'static str },
    #[error("{option}: at least {minimum} is needed, because agents sync every {interval}")]
    TooShort {
        option: &'static str,
        minimum: Micros,
        interval: Micros,
    },
    #[error(transparent)]
    Scenario(#[from] NoScalableExpectation),
}

/// Random fault schedules cannot run on a fleet.
#[derive(Debug, thiserror::Error)]
pub enum SearchError {
    #[error(
        "population `{0}` uses the check-in protocol, but schedules are only generated for `pbx` agents; remove it"
    )]
    CheckInPopulation(String),
    #[error("the schedule of seed {seed} cannot run on this fleet: {reason}")]
    Schedule { seed: u64, reason: String },
}

#[derive(Debug, thiserror::Error)]
#[error("the run has no agent {node:?}; its agents are {}", ranges.join(", "))]
pub struct UnknownAgent {
    pub(crate) node: String,
    pub(crate) ranges: Vec<String>,
}
