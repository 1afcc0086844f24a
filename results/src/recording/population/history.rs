//! The histories of the agents that a failed expectation names.
//!
//! A shard attaches histories to the first agents of its rankings ([`WorstAgents`]), so that they
//! merge with the rankings. The evaluation moves those that it needs into the failed expectations,
//! and discards the rest.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::base::micros::Micros;
use crate::base::text::grouped;
use crate::recording::population::agents::AgentName;
use crate::recording::population::fleet::Fleet;
use crate::recording::population::worst::WorstAgents;
use crate::recording::traffic::samples::WindowMetrics;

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

/// One agent as an example of what a run did to the fleet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AffectedAgent {
    /// When its first request failed. Zero for the agent of `--history`.
    pub since: Micros,
    pub history: AgentHistory,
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
    /// For a request or a wait, the duration of the longest occurrence. For a clock correction, the
    /// largest offset.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub longest: Option<Micros>,
    /// For a failed request, the longest backoff that followed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backoff: Option<Micros>,
    /// For a failed request, the longest wait that its `Retry-After` caused.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry_after: Option<Micros>,
    /// Whether the agent's version, clock or keys changed. A history drops such an event last.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub milestone: bool,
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
            backoff: None,
            retry_after: None,
            milestone: false,
        }
    }

    /// For a clock correction, the largest offset.
    fn clock_offset(&self) -> Option<Micros> {
        self.longest.filter(|_| self.milestone)
    }

    /// For a request or a wait, the duration of the longest occurrence.
    fn longest_duration(&self) -> Option<Micros> {
        self.longest.filter(|_| !self.milestone)
    }

    fn absorb(&mut self, repeat: &Self) {
        self.until = self.until.max(repeat.until);
        self.count = self.count.saturating_add(repeat.count);
        self.longest = self.longest.max(repeat.longest);
        self.backoff = self.backoff.max(repeat.backoff);
        self.retry_after = self.retry_after.max(repeat.retry_after);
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
        let up_to = if self.count > 1 { "up to " } else { "" };
        if let Some(offset) = self.clock_offset() {
            write!(f, " by {up_to}{}", offset.format_span())?;
        }
        match (self.count, self.longest_duration()) {
            (0 | 1, None) => Ok(()),
            (0 | 1, Some(duration)) => write!(f, " ({duration})"),
            (_, None) => write!(f, " ({repeats})"),
            (_, Some(longest)) => write!(f, " ({repeats}, longest {longest})"),
        }?;
        if let Some(wait) = self.backoff {
            write!(f, "; backing off for {up_to}{wait}")?;
        }
        if let Some(wait) = self.retry_after {
            write!(f, "; waiting {up_to}{wait} for Retry-After")?;
        }
        Ok(())
    }
}

/// The order in which an abridged history keeps entries, the most important first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Priority {
    Milestone {
        from_end: usize,
    },
    /// One of the last two entries.
    Last {
        from_end: usize,
    },
    ProblemOrStep {
        from_either_end: usize,
    },
    State {
        from_end: usize,
    },
    Routine {
        from_end: usize,
    },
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

    /// The agent's name, followed by the number of omitted events if there are any.
    pub fn title(&self) -> String {
        match self.omitted {
            0 => self.agent.to_string(),
            omitted => format!("{} (events omitted: {})", self.agent, grouped(omitted)),
        }
    }

    /// A copy with `limit` entries, or more if milestones would take over half of them. It counts a
    /// repeated problem on one line. It then prefers changes of version, clock and keys, the last
    /// two entries, problems and timeline steps from both ends, the latest changes of state, and
    /// the latest of the rest.
    pub(crate) fn brief(&self, limit: usize) -> Self {
        let condensed = self.condensed(limit);
        condensed.selection(limit.max(condensed.milestones() + limit / 2))
    }

    fn milestones(&self) -> usize {
        self.events.iter().filter(|event| event.milestone).count()
    }

    /// If there are more than `limit` entries, merges equal problems that no milestone or timeline
    /// step separates. Equal milestones are merged only if there are many.
    fn condensed(&self, limit: usize) -> Self {
        if self.events.len() <= limit {
            return self.clone();
        }
        let merges_milestones = self.milestones() > limit / 2;
        let mut events = Vec::<HistoryEvent>::new();
        let mut period_start = 0;
        for event in &self.events {
            let candidates = match event.kind {
                _ if event.milestone && merges_milestones => &mut events[..],
                HistoryEventKind::Problem => &mut events[period_start..],
                _ => &mut [],
            };
            if let Some(first) = candidates
                .iter_mut()
                .find(|it| it.kind == event.kind && it.text == event.text)
            {
                first.absorb(event);
                continue;
            }
            events.push(event.clone());
            if event.milestone || event.kind == HistoryEventKind::Timeline {
                period_start = events.len();
            }
        }
        Self::new(self.agent.clone(), events, self.omitted)
    }

    fn selection(&self, limit: usize) -> Self {
        let length = self.events.len();
        let is_last = |index: usize| index + 2 >= length;
        // Ranking them separately keeps many steps from displacing all problems.
        let indexes_of = |kind: HistoryEventKind| -> Vec<usize> {
            (0..length)
                .filter(|index| !is_last(*index) && self.events[*index].kind == kind)
                .collect()
        };
        let problems = indexes_of(HistoryEventKind::Problem);
        let steps = indexes_of(HistoryEventKind::Timeline);
        let mut shown: Vec<_> = (0..length).collect();
        shown.sort_by_key(|&index| {
            let event = &self.events[index];
            let from_end = length - index;
            let notable = if event.kind == HistoryEventKind::Problem {
                &problems
            } else {
                &steps
            };
            match notable.binary_search(&index) {
                _ if event.milestone => Priority::Milestone { from_end },
                _ if is_last(index) => Priority::Last { from_end },
                Ok(position) => Priority::ProblemOrStep {
                    from_either_end: position.min(notable.len() - 1 - position),
                },
                Err(_) if event.kind == HistoryEventKind::State => Priority::State { from_end },
                Err(_) => Priority::Routine { from_end },
            }
        });
        shown.truncate(limit);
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
        event.count = 1_200;
        event.until = Micros::from_seconds(3_605);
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
                HistoryEvent::new(Micros(at), kind, at.to_string())
            };
            let agent = AgentName {
                cluster: "c".to_owned(),
                node: "n".to_owned(),
            };
            AgentHistory::new(agent, (0..20).map(event).collect(), 1)
        };
        let times = |it: AgentHistory| it.events.iter().map(|event| event.at.0).collect::<Vec<_>>();
        assert_eq!(times(history(&[3]).brief(5)), [3, 16, 17, 18, 19]);
        assert_eq!(times(history(&[3, 4, 5, 6, 7]).brief(5)), [3, 4, 7, 18, 19]);
        assert_eq!(history(&[3]).brief(5).omitted, 16);
        let mut updated = history(&[3]);
        updated.events[5].kind = HistoryEventKind::State;
        assert_eq!(times(updated.brief(5)), [3, 5, 17, 18, 19]);
        assert_eq!(history(&[3]).brief(20), history(&[3]));
    }

    #[test]
    fn brief_history_keeps_every_milestone_among_many_problems() {
        let events = (0..20).flat_map(|number| {
            let at = Micros::from_seconds(number);
            let milestone = |text| HistoryEvent {
                milestone: true,
                ..HistoryEvent::new(at, HistoryEventKind::State, text)
            };
            [
                HistoryEvent::new(at, Problem, format!("failure {number}")),
                milestone(format!("runs agent 1.{number}.0")),
                HistoryEvent {
                    longest: Some(at),
                    ..milestone("clock is behind".to_owned())
                },
            ]
        });
        let agent = AgentName {
            cluster: "c".to_owned(),
            node: "n".to_owned(),
        };
        let brief = AgentHistory::new(agent, events.collect(), 0).brief(12);
        assert_eq!((brief.milestones(), brief.omitted), (21, 14));
        assert_eq!(brief.events[0].text, "failure 0");
        assert_eq!(
            brief.events[2].to_string(),
            "clock is behind by up to 19 s (20 times until 19.0 s)"
        );
    }
}
