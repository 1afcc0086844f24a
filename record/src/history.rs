//! The histories of the agents that a failed expectation names.
//!
//! A shard attaches histories to the first agents of its rankings ([`WorstAgents`]), so that they merge with the rankings. The
//! evaluation moves those that it needs into the failed expectations, and discards the rest.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::agents::AgentName;
use crate::evaluation::grouped;
use crate::fleet::Fleet;
use crate::micros::Micros;
use crate::samples::WindowMetrics;
use crate::worst::WorstAgents;

/// The maximum number of histories for one expectation.
pub const HISTORIES_MAX: usize = 3;

/// The events of one agent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct AgentHistory {
    /// The agent.
    pub agent: AgentName,
    /// The events, ordered by their first occurrence.
    pub events: Vec<HistoryEvent>,
    /// The number of events that were dropped to bound the size.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub omitted: u64,
}

/// An event, or several equal ones.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct HistoryEvent {
    /// The time of the first occurrence, since the start of the run.
    pub at: Micros,
    /// The time of the last occurrence.
    pub until: Micros,
    /// The number of occurrences.
    pub count: u64,
    /// The kind of event.
    pub kind: HistoryEventKind,
    /// A description, without secrets.
    pub text: String,
    /// For a request or a wait, the duration of the longest occurrence.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub longest: Option<Micros>,
}

/// The kind of an event in a history.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum HistoryEventKind {
    /// A successful request, or normal progress.
    Routine,
    /// A change of the agent's state or version.
    State,
    /// A failed or slow request, a wait, or a warning of the agent.
    Problem,
    /// A timeline step, or the end of a fault.
    Timeline,
}

impl HistoryEvent {
    /// A single occurrence without a duration.
    pub fn new(at: Micros, kind: HistoryEventKind, text: String) -> Self {
        Self {
            at,
            until: at,
            count: 1,
            kind,
            text,
            longest: None,
        }
    }

    /// The time of the first occurrence, as `62.5 s` or `3 min 2.5 s`.
    pub fn time(&self) -> String {
        self.at.format_precisely()
    }

    /// One line: the time, `!` for a problem or `>` for a timeline step, and the description.
    pub fn line(&self) -> String {
        let marker = match self.kind {
            HistoryEventKind::Problem => '!',
            HistoryEventKind::Timeline => '>',
            HistoryEventKind::Routine | HistoryEventKind::State => ' ',
        };
        format!("{:>13} {marker} {self}", self.time())
    }
}

impl fmt::Display for HistoryEvent {
    /// `sync: ok (40 ms)`, `sync: ok (14 times until 9:50.2, longest 78 ms)`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)?;
        let repeats = format!(
            "{} times until {}",
            grouped(self.count),
            self.until.format_precisely()
        );
        match (self.count, self.longest) {
            (0 | 1, None) => Ok(()),
            (0 | 1, Some(duration)) => write!(f, " ({duration})"),
            (_, None) => write!(f, " ({repeats})"),
            (_, Some(longest)) => write!(f, " ({repeats}, longest {longest})"),
        }
    }
}

impl AgentHistory {
    /// Creates a history from events in any order. Simultaneous events keep their order.
    pub fn new(agent: AgentName, mut events: Vec<HistoryEvent>, omitted: u64) -> Self {
        events.sort_by_key(|event| event.at);
        Self {
            agent,
            events,
            omitted,
        }
    }

    /// `n-7 in clu_n-7`, followed by the number of omitted events if there are any.
    pub fn title(&self) -> String {
        let AgentName { cluster, node } = &self.agent;
        match self.omitted {
            0 => format!("{node} in {cluster}"),
            omitted => format!("{node} in {cluster} (events omitted: {})", grouped(omitted)),
        }
    }

    /// A copy with at most `limit` entries. It prefers the last two, then problems and timeline steps from both ends, then the
    /// latest changes of state, then the latest of the rest.
    #[must_use]
    pub fn abridged(&self, limit: usize) -> Self {
        let length = self.events.len();
        let (mut notable, mut rest): (Vec<usize>, Vec<usize>) = (0..length.saturating_sub(2))
            .partition(|index| {
                matches!(
                    self.events[*index].kind,
                    HistoryEventKind::Problem | HistoryEventKind::Timeline
                )
            });
        let room = limit.saturating_sub(2);
        if notable.len() > room {
            notable.drain(room.div_ceil(2)..notable.len() - room / 2);
        }
        rest.sort_by_key(|index| self.events[*index].kind == HistoryEventKind::State);
        rest.drain(..rest.len().saturating_sub(room - notable.len()));
        let last = length.saturating_sub(limit.min(2))..length;
        let mut shown: Vec<usize> = notable.into_iter().chain(rest).chain(last).collect();
        shown.sort_unstable();
        let hidden = (0..length).filter(|index| shown.binary_search(index).is_err());
        Self {
            agent: self.agent.clone(),
            omitted: hidden.fold(self.omitted, |sum, index| {
                sum.saturating_add(self.events[index].count)
            }),
            events: shown.iter().map(|it| self.events[*it].clone()).collect(),
        }
    }
}

/// Calls `visit` for every ranking of agents in a fleet, its populations and the time windows.
pub fn visit_rankings(
    fleet: &mut Fleet,
    windows: &mut [WindowMetrics],
    visit: &mut dyn FnMut(&mut WorstAgents),
) {
    let unsuccessful = fleet.unsuccessful.iter_mut();
    let rankings = [
        &mut fleet.not_enrolled,
        &mut fleet.syncs.missing,
        &mut fleet.doubled,
        &mut fleet.not_once,
    ]
    .into_iter()
    .chain(fleet.not_updated.values_mut())
    .chain(fleet.recoveries.iter_mut().map(|it| &mut it.worst))
    .chain(fleet.unwanted.iter_mut().map(|it| &mut it.agents))
    .chain(unsuccessful.flat_map(|(_, states)| states.iter_mut().map(|(_, agents)| agents)))
    .chain(windows.iter_mut().map(|it| &mut it.syncs.missing));
    for ranking in rankings {
        visit(ranking);
    }
    for population in fleet.populations.values_mut() {
        let windows = &mut population.requests.excerpts;
        visit_rankings(&mut population.fleet, windows, visit);
    }
}

#[cfg(test)]
mod tests {
    use super::HistoryEventKind::{Problem, Routine};
    use super::*;

    #[test]
    fn line_shows_time_marker_and_repeats() {
        let mut event = HistoryEvent::new(Micros(62_590_000), Problem, "sync: reset".to_owned());
        assert_eq!(event.line(), "       62.5 s ! sync: reset");
        (event.count, event.until) = (1_200, Micros::from_seconds(3_605));
        event.longest = Some(Micros::from_ms(40));
        assert_eq!(
            event.to_string(),
            "sync: reset (1,200 times until 60 min 5.0 s, longest 40 ms)"
        );
    }

    #[test]
    fn abridged_history_keeps_first_problem_and_end() {
        let history = |problems: &[u64]| {
            let event = |at| {
                let kind = if problems.contains(&at) {
                    Problem
                } else {
                    Routine
                };
                HistoryEvent::new(Micros(at), kind, String::new())
            };
            let agent = AgentName {
                cluster: "c".to_owned(),
                node: "n".to_owned(),
            };
            AgentHistory::new(agent, (0..20).map(event).collect(), 1)
        };
        let times = |it: AgentHistory| Vec::from_iter(it.events.iter().map(|event| event.at.0));
        assert_eq!(times(history(&[3]).abridged(5)), [3, 16, 17, 18, 19]);
        assert_eq!(
            times(history(&[3, 4, 5, 6, 7]).abridged(5)),
            [3, 4, 7, 18, 19]
        );
        assert_eq!(history(&[3]).abridged(5).omitted, 16);
        let mut updated = history(&[3]);
        updated.events[5].kind = HistoryEventKind::State;
        assert_eq!(times(updated.abridged(5)), [3, 5, 17, 18, 19]);
        assert_eq!(history(&[3]).abridged(20), history(&[3]));
    }
}
