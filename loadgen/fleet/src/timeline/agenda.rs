//! What of a time line is to come: steps at moments, and steps that wait for a condition.
//!
//! It knows no world. Whoever goes through a run asks it for the next moment, and tells it each second how things stand.

use std::collections::BTreeSet;
use std::iter::{Enumerate, Peekable};
use std::slice;
use std::time::Duration;

use record::RequestCounters;
use record::label::ByLabel;
use record::series::Gauge;
use scenario::{Action, Scenario, TimelineEntry};

/// The steps that are to come. Each is known by its number in the time line.
pub(crate) struct Agenda<'a> {
    agents: u64,
    to_come: Peekable<Enumerate<slice::Iter<'a, TimelineEntry>>>,
    /// Those whose moment is there, and whose condition is not.
    waiting: Vec<(usize, &'a TimelineEntry)>,
}

/// A step that is to be done now.
pub(crate) type Due<'a> = (usize, &'a Action);

impl<'a> Agenda<'a> {
    pub(crate) fn of(scenario: &'a Scenario) -> Self {
        Self {
            agents: scenario.agents(),
            to_come: scenario.timeline.iter().enumerate().peekable(),
            waiting: Vec::new(),
        }
    }

    /// Whether anything waits for what only the whole fleet knows.
    pub(crate) fn has_conditions(scenario: &Scenario) -> bool {
        scenario.timeline.iter().any(|entry| entry.once.is_some())
    }

    /// Whether a step waits for its condition.
    pub(crate) fn is_waited_for(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// The next moment at which something is due, if anything is.
    pub(crate) fn next_at(&mut self) -> Option<Duration> {
        self.to_come.peek().map(|(_, entry)| entry.at)
    }

    /// What is due by a moment, in its order.
    pub(crate) fn by(&mut self, moment: Duration) -> Vec<Due<'a>> {
        let mut due = Vec::new();
        while let Some((number, entry)) = self.to_come.next_if(|(_, entry)| entry.at <= moment) {
            match entry.once {
                None => due.push((number, &entry.action)),
                Some(_) => self.waiting.push((number, entry)),
            }
        }
        due
    }

    /// What has waited for this, in its order.
    pub(crate) fn once(
        &mut self,
        gauges: &ByLabel<Gauge, u64>,
        account: &RequestCounters,
    ) -> Vec<Due<'a>> {
        let is_met = |(_, entry): &mut (usize, &TimelineEntry)| {
            (entry.once).is_none_or(|condition| condition.is_met(self.agents, gauges, account))
        };
        let met = self.waiting.extract_if(.., is_met);
        met.map(|(number, entry)| (number, &entry.action)).collect()
    }

    /// The waiting steps among `met`, whose conditions were evaluated elsewhere.
    pub(crate) fn among(&mut self, met: &BTreeSet<usize>) -> Vec<Due<'a>> {
        let met = self
            .waiting
            .extract_if(.., |(number, _)| met.contains(number));
        met.map(|(number, entry)| (number, &entry.action)).collect()
    }
}

#[cfg(test)]
mod tests {
    use record::outcome::Outcome;

    use super::*;

    #[test]
    fn a_step_waits_for_its_moment_and_then_for_its_condition() {
        let text = r#"
            name = "agenda"
            duration = "1m"
            population = [{ name = "nodes", count = 10 }]
            expect = [{ enrolled = { exactly = "all" } }]
            [[timeline]]
            at = "5s"
            do = "reset_portal"
            [[timeline]]
            at = "10s"
            once = { agents = { state = "healthy", share = 0.5 } }
            do = "clear_faults"
            [[timeline]]
            once = { requests = { endpoint = "sync", count = 3 } }
            do.crash = { share = 0.1 }
        "#;
        let scenario = Scenario::parse("agenda.toml", text).unwrap();
        let seconds = Duration::from_secs;
        let (mut gauges, mut account) = (ByLabel::default(), RequestCounters::default());
        let mut agenda = Agenda::of(&scenario);
        let numbers = |due: Vec<Due<'_>>| due.iter().map(|(number, _)| *number).collect::<Vec<_>>();

        // The last one waits from the start on, so it is the first in the order of time.
        assert_eq!(agenda.next_at(), Some(Duration::ZERO));
        assert!(agenda.by(Duration::ZERO).is_empty());
        gauges[Gauge::Healthy] = 5;
        assert!(agenda.once(&gauges, &account).is_empty());
        assert_eq!(numbers(agenda.by(seconds(5))), [1]);
        assert!(agenda.by(seconds(10)).is_empty());
        assert_eq!(numbers(agenda.once(&gauges, &account)), [2]);
        for _ in 0..3 {
            account.planned(protocol::endpoint::Endpoint::Sync);
            account.started(protocol::endpoint::Endpoint::Sync);
            account.ended(protocol::endpoint::Endpoint::Sync, Outcome::Ok);
        }
        assert_eq!(numbers(agenda.once(&gauges, &account)), [0]);
        assert!(agenda.once(&gauges, &account).is_empty(), "each comes once");
        assert_eq!(agenda.next_at(), None);
    }
}
