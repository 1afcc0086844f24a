//! Per-agent rows and histories for the dashboard.

use std::collections::VecDeque;

use results::Micros;
use results::population::{AgentLog, AgentName, AgentRow, IdleWhy};
use results::traffic::Gauge;

use super::MetricsCollector;

impl MetricsCollector {
    /// The version in the agent's latest request.
    pub(crate) fn version(&self, index: usize) -> Option<String> {
        self.histories.version(index).map(ToString::to_string)
    }

    /// Formats the history of the followed agent again, if that is the agent at `index`.
    pub(super) fn refresh_followed(&mut self, index: usize) {
        if self
            .followed
            .as_ref()
            .is_some_and(|(followed, _)| *followed == index)
        {
            self.follow(Some((index, self.name(index))));
        }
    }

    /// Selects the one agent whose history [`Self::followed`] returns.
    pub(crate) fn follow(&mut self, target: Option<(usize, AgentName)>) {
        self.followed = target.map(|(index, name)| {
            let events = VecDeque::new();
            let mut log = AgentLog { name, events };
            for event in self.history(index).iter().flat_map(|it| &it.events) {
                log.push(event.at, event.to_string());
            }
            (index, log)
        });
    }

    /// The history of the followed agent.
    pub(crate) fn followed(&self) -> Option<&AgentLog> {
        self.followed.as_ref().map(|(_, log)| log)
    }

    /// The agent's state, and the reason if it is idle.
    pub(crate) fn state(&self, index: usize) -> (Gauge, Option<IdleWhy>) {
        let agent = &self.agents[index];
        (agent.state, agent.idle)
    }

    /// The agent's row in the dashboard.
    pub(crate) fn row(&self, index: usize, clock_offset_ms: i64, at: Micros) -> AgentRow {
        let agent = &self.agents[index];
        AgentRow {
            name: agent.name(),
            state: agent.state,
            idle: agent.idle,
            operating: agent.operating,
            synced_ago: agent.last_sync.map(|last| at.since(last)),
            generation: agent.reported_generation.0,
            last_call: agent.last_call,
            clock_offset_ms,
        }
    }
}
