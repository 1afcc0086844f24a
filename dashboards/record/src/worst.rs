//! The agents that are worst off in something: all of them by number, a few by name, however large the fleet is.
//!
//! Who is among the worst does not depend on the order in which agents are looked at, so parts of a fleet add up exactly.

use std::cmp::Reverse;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::agents::AgentName;
use crate::micros::Micros;

/// How many of them are named.
pub const NAMED: usize = 5;

/// The agents with the worst values of a metric.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct Worst {
    /// The number of agents counted.
    agents: u64,
    /// The time of the first occurrence; null if it is known only at the end.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    since: Option<Micros>,
    /// The worst five of them, the worst first.
    named: Vec<Off>,
}

/// An agent and the duration of its violation; zero if no duration applies.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
struct Off {
    span: Micros,
    agent: AgentName,
}

impl Off {
    fn rank(&self) -> (Reverse<Micros>, &AgentName) {
        (Reverse(self.span), &self.agent)
    }
}

impl Worst {
    /// Looks at an agent that was so long without what it should have; at zero where that is no question of time.
    pub fn see(&mut self, span: Micros, agent: impl FnOnce() -> AgentName) {
        self.agents += 1;
        let is_among = |last: &Off| self.named.len() < NAMED || span >= last.span;
        if self.named.last().is_none_or(is_among) {
            let agent = agent();
            self.named.push(Off { span, agent });
            self.keep_worst();
        }
    }

    /// The same of one of which it is known since when it was so.
    pub fn see_since(&mut self, at: Micros, span: Micros, agent: impl FnOnce() -> AgentName) {
        self.since = earlier(self.since, Some(at));
        self.see(span, agent);
    }

    /// Adds those of another part of the fleet.
    pub fn add(&mut self, other: &Worst) {
        self.agents += other.agents;
        self.since = earlier(self.since, other.since);
        self.named.extend(other.named.iter().cloned());
        self.keep_worst();
    }

    /// The number of agents counted.
    pub fn agents(&self) -> u64 {
        self.agents
    }

    /// Since when the first of them was so, from the start of the run; none where that is not known.
    pub fn since(&self) -> Option<Micros> {
        self.since
    }

    /// The names of the worst, as far as they were longer without it than `limit`.
    pub fn beyond(&self, limit: Micros) -> Vec<AgentName> {
        let beyond = self.named.iter().filter(|off| off.span > limit);
        beyond.map(|off| off.agent.clone()).collect()
    }

    /// The names of the worst.
    pub fn names(&self) -> Vec<AgentName> {
        self.named.iter().map(|off| off.agent.clone()).collect()
    }

    fn keep_worst(&mut self) {
        self.named
            .sort_by(|one, other| one.rank().cmp(&other.rank()));
        self.named.truncate(NAMED);
    }
}

fn earlier(one: Option<Micros>, other: Option<Micros>) -> Option<Micros> {
    one.into_iter().chain(other).min()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn name(number: usize) -> AgentName {
        AgentName {
            cluster: "c".to_owned(),
            node: format!("n-{number}"),
        }
    }

    proptest! {
        // However a fleet is split, and in whatever order it is looked at, the same agents are named.
        #[test]
        fn parts_name_whom_the_whole_names(
            spans in prop::collection::vec((0..9_u64, 0..3_usize), 0..30),
        ) {
            let mut whole = Worst::default();
            let mut parts = vec![Worst::default(); 3];
            for (number, (span, part)) in spans.iter().enumerate().rev() {
                parts[*part].see_since(Micros(number as u64), Micros(*span), || name(number));
            }
            for (number, (span, _)) in spans.iter().enumerate() {
                whole.see_since(Micros(number as u64), Micros(*span), || name(number));
            }
            let mut sum = Worst::default();
            parts.iter().rev().for_each(|part| sum.add(part));
            prop_assert_eq!(&sum, &whole);

            let mut due: Vec<_> = spans.iter().enumerate().map(|(n, (span, _))| (Reverse(*span), name(n))).collect();
            due.sort();
            let due: Vec<_> = due.into_iter().take(NAMED).map(|(_, name)| name).collect();
            prop_assert_eq!(whole.names(), due);
            prop_assert_eq!(whole.agents(), spans.len() as u64);
        }
    }

    #[test]
    fn only_who_is_beyond_a_limit_breaks_it() {
        let mut worst = Worst::default();
        for (number, seconds) in [30, 90, 60].into_iter().enumerate() {
            worst.see(Micros::from_seconds(seconds), || name(number));
        }
        let beyond = |seconds| worst.beyond(Micros::from_seconds(seconds));
        assert_eq!(beyond(59), [name(1), name(2)]);
        assert_eq!(beyond(60), [name(1)]);
        assert_eq!(beyond(90), []);
    }
}
