//! Per-agent rows and event logs for the dashboard.

use std::collections::VecDeque;

use record::Micros;
use record::agents::{AgentLog, AgentName, AgentRow, IdleWhy};
use record::series::Gauge;

use super::MetricsCollector;

impl MetricsCollector {
    /// Appends an event to the log, if this agent is being followed.
    pub(super) fn log_event(
        &mut self,
        index: usize,
        at: Micros,
        describe: impl FnOnce() -> String,
    ) {
        if let Some((followed, log)) = &mut self.followed
            && *followed == index
        {
            log.push(at, describe());
        }
    }

    /// Selects the one agent whose events are logged, or with `None` stops logging.
    pub fn follow(&mut self, target: Option<(usize, AgentName)>) {
        let is_followed = |index: usize| {
            let followed = self.followed.as_ref();
            followed.is_some_and(|(followed, _)| *followed == index)
        };
        match target {
            None => self.followed = None,
            Some((index, _)) if is_followed(index) => {}
            Some((index, name)) => {
                let events = VecDeque::new();
                self.followed = Some((index, AgentLog { name, events }));
            }
        }
    }

    /// The event log of the followed agent.
    pub fn followed(&self) -> Option<&AgentLog> {
        self.followed.as_ref().map(|(_, log)| log)
    }

    /// The agent's state, and the reason if it is idle.
    pub fn state(&self, index: usize) -> (Gauge, Option<IdleWhy>) {
        let agent = &self.agents[index];
        (agent.state, agent.idle)
    }

    /// The agent's row in the dashboard.
    pub fn row(&self, index: usize, clock_offset_ms: i64, at: Micros) -> AgentRow {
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
