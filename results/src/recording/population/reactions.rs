//! How the agents reacted to the trigger of an `each_agent` expectation.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::agents::AgentName;
use crate::base::micros::Micros;
use crate::recording::population::worst::WorstAgents;

/// The agents that met the trigger of one `each_agent` expectation. Each has complied, is undecided
/// or has failed.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Reactions {
    /// The index of the expectation.
    pub expectation: usize,
    /// The number of agents that complied after every trigger that could be judged.
    pub complied: u64,
    /// The number of agents whose deadline had not passed yet, or that were absent.
    pub undecided: u64,
    /// The latest of those deadlines.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub last_deadline: Option<Micros>,
    /// How many of the undecided agents could not send a forbidden request, because they had given
    /// up or were down.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub absent: u64,
    /// The number of triggers that were not judged, because their deadline was after the end of the
    /// run.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub late_triggers: u64,
    /// The number of further agents that are not judged, because the scenario had them revoked or
    /// rejected.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub left_out: u64,
    /// The agents that failed. The `since` of each is the time of its trigger.
    #[schemars(schema_with = "ranking_schema")]
    pub failed: WorstAgents,
    /// The time of the first failure.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub first_failure: Option<Micros>,
    /// How many of the failed agents reacted, but too late.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub late: u64,
    /// How many of the failed agents had not reacted, and had given up or were down.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub stopped: u64,
    /// The longest time from a trigger to its reaction.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub slowest: Option<Micros>,
    /// The agent that took that long.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub slowest_agent: Option<AgentName>,
    /// The shortest time from a trigger to a request that is forbidden for a while, and its agent.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub shortest_wait: Option<(Micros, AgentName)>,
    /// The result as one sentence, once the run has been evaluated.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub sentence: Option<String>,
}

/// Refers to the result's own definition, because the schema of the details has none.
fn ranking_schema(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
    schemars::json_schema!({ "$ref": "#/$defs/Worst" })
}

impl Reactions {
    /// The number of agents that met the trigger.
    pub fn triggered(&self) -> u64 {
        self.complied + self.undecided + self.failed.agents()
    }

    /// Of agents with equal times, the first by name is kept, so that shards merge in any order.
    pub fn record_reaction(&mut self, time: Micros, agent: impl FnOnce() -> AgentName) {
        if Some(time) > self.slowest {
            self.slowest = Some(time);
            self.slowest_agent = Some(agent());
        } else if Some(time) == self.slowest {
            self.slowest_agent = self.slowest_agent.take().into_iter().chain([agent()]).min();
        }
    }

    pub fn record_wait(&mut self, time: Micros, agent: impl FnOnce() -> AgentName) {
        let known = self.shortest_wait.as_ref();
        if known.is_none_or(|(shortest, _)| time <= *shortest) {
            self.shortest_wait = self
                .shortest_wait
                .take()
                .into_iter()
                .chain([(time, agent())])
                .min();
        }
    }

    pub fn record_failure_time(&mut self, at: Micros) {
        self.first_failure = Some(self.first_failure.map_or(at, |first| first.min(at)));
    }

    /// Adds these agents to those of the same expectation in `all`, which is sorted by expectation.
    pub fn add_to(self, all: &mut Vec<Self>) {
        let sum = match all.binary_search_by_key(&self.expectation, |it| it.expectation) {
            Ok(position) => &mut all[position],
            Err(position) => return all.insert(position, self),
        };
        sum.complied += self.complied;
        sum.undecided += self.undecided;
        sum.last_deadline = sum.last_deadline.max(self.last_deadline);
        sum.absent += self.absent;
        sum.late_triggers += self.late_triggers;
        sum.left_out += self.left_out;
        sum.failed.add(&self.failed);
        if let Some(at) = self.first_failure {
            sum.record_failure_time(at);
        }
        sum.late += self.late;
        sum.stopped += self.stopped;
        match (self.slowest, self.slowest_agent) {
            (Some(time), Some(agent)) => sum.record_reaction(time, || agent),
            // A shard of version 0.8.0 names no agent.
            (time, _) => sum.slowest = sum.slowest.max(time),
        }
        if let Some((time, agent)) = self.shortest_wait {
            sum.record_wait(time, || agent);
        }
        sum.sentence = None;
    }
}
