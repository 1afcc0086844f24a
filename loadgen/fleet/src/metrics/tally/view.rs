//! Single agents for the dashboard.

use std::collections::VecDeque;

use record::Micros;
use record::agents::{AgentLog, AgentName, AgentRow, IdleWhy};
use record::series::Gauge;

use super::Tally;

impl Tally {
    /// What the one that is followed does.
    pub(super) fn event(&mut self, member: usize, at: Micros, what: impl FnOnce() -> String) {
        if let Some((followed, log)) = &mut self.followed
            && *followed == member
        {
            log.push(at, what());
        }
    }

    /// Follows a member from now on, and nobody else; nobody at all without one.
    pub fn follow(&mut self, member: Option<(usize, AgentName)>) {
        let is_followed = |member: usize| {
            let followed = self.followed.as_ref();
            followed.is_some_and(|(followed, _)| *followed == member)
        };
        match member {
            None => self.followed = None,
            Some((member, _)) if is_followed(member) => {}
            Some((member, name)) => {
                let events = VecDeque::new();
                self.followed = Some((member, AgentLog { name, events }));
            }
        }
    }

    /// The events of the one that is followed.
    pub fn followed(&self) -> Option<&AgentLog> {
        self.followed.as_ref().map(|(_, log)| log)
    }

    /// What a member is, and why it is idle if it is.
    pub fn state(&self, member: usize) -> (Gauge, Option<IdleWhy>) {
        let standing = &self.standings[member];
        (standing.state, standing.idle)
    }

    /// A member, as a screen shows it.
    pub fn row(&self, member: usize, clock_offset_ms: i64, at: Micros) -> AgentRow {
        let standing = &self.standings[member];
        AgentRow {
            name: standing.name(),
            state: standing.state,
            idle: standing.idle,
            operating: standing.operating,
            synced_ago: standing.last_sync.map(|last| at.since(last)),
            generation: standing.reporting.0,
            last_call: standing.last_call,
            clock_offset_ms,
        }
    }
}
