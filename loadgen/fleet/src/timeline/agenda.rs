//! The pending steps of a timeline: those with a start time, and those that wait for a condition.
//!
//! The agenda is independent of any backend. The caller queries the time of the next step, and
//! passes in the fleet's state each second.

use std::collections::BTreeSet;
use std::time::Duration;

use results::ByLabel;
use results::run::CommandEnds;
use results::traffic::{Gauge, RequestCounters};
use scenario::Scenario;
use scenario::timeline::Condition;

/// The pending steps, each identified by its index in the timeline.
pub(crate) struct Agenda {
    agents: u64,
    starts: Vec<Start>,
    /// The number of steps whose time has passed.
    reached: usize,
    /// Those of them whose condition is not met yet.
    waiting: Vec<usize>,
}

struct Start {
    at: Duration,
    once: Option<Condition>,
}

impl Agenda {
    pub(crate) fn new(scenario: &Scenario) -> Self {
        let starts = scenario.timeline.iter().map(|entry| Start {
            at: entry.at,
            once: entry.once.clone(),
        });
        Self {
            agents: scenario.agents(),
            starts: starts.collect(),
            reached: 0,
            waiting: Vec::new(),
        }
    }

    /// Continues with a scenario that differs only after the steps that were
    /// [reached](Self::reached).
    pub(crate) fn follow(&mut self, scenario: &Scenario) {
        self.starts = Self::new(scenario).starts;
    }

    /// The number of steps whose time has passed.
    pub(crate) fn reached(&self) -> usize {
        self.reached
    }

    /// Whether any step has a condition, which requires the state of the whole fleet.
    pub(crate) fn has_conditions(scenario: &Scenario) -> bool {
        scenario.timeline.iter().any(|entry| entry.once.is_some())
    }

    /// Whether a step waits for its condition.
    pub(crate) fn has_waiting_steps(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// The time of the next step, if there is one.
    pub(crate) fn next_at(&self) -> Option<Duration> {
        self.starts.get(self.reached).map(|start| start.at)
    }

    /// Returns the steps that are due by `time`, in order. Steps with a condition start waiting
    /// instead.
    pub(crate) fn take_due(&mut self, time: Duration) -> Vec<usize> {
        let mut due = Vec::new();
        while let Some(start) = self.starts.get(self.reached).filter(|it| it.at <= time) {
            match start.once {
                None => due.push(self.reached),
                Some(_) => self.waiting.push(self.reached),
            }
            self.reached += 1;
        }
        due
    }

    /// Returns the waiting steps whose conditions are now met, in order.
    pub(crate) fn take_satisfied(
        &mut self,
        gauges: &ByLabel<Gauge, u64>,
        counters: &RequestCounters,
    ) -> Vec<usize> {
        self.take_satisfied_before(None, gauges, counters)
    }

    /// Like [`Self::take_satisfied`], but the steps after `unfinished` keep waiting. Their
    /// conditions may be about its effect.
    pub(crate) fn take_satisfied_before(
        &mut self,
        unfinished: Option<usize>,
        gauges: &ByLabel<Gauge, u64>,
        counters: &RequestCounters,
    ) -> Vec<usize> {
        let is_met = |number: &mut usize| {
            unfinished.is_none_or(|unfinished| *number < unfinished)
                && matches!(
                    &self.starts[*number].once,
                    Some(Condition::Fleet(it)) if it.is_met(self.agents, gauges, counters)
                )
        };
        self.waiting.extract_if(.., is_met).collect()
    }

    /// Returns the waiting steps whose time after the end of a command has come, in order.
    pub(crate) fn take_after_commands(&mut self, ends: &CommandEnds, now: Duration) -> Vec<usize> {
        let is_due = |number: &mut usize| {
            matches!(
                &self.starts[*number].once,
                Some(Condition::AfterCommand(it)) if it.time(ends).is_some_and(|at| at <= now)
            )
        };
        self.waiting.extract_if(.., is_due).collect()
    }

    /// The waiting steps among `met`, whose conditions were evaluated elsewhere.
    pub(crate) fn take_selected(&mut self, met: &BTreeSet<usize>) -> Vec<usize> {
        let selected = self.waiting.extract_if(.., |number| met.contains(number));
        selected.collect()
    }
}

#[cfg(test)]
mod tests {
    use protocol::outcome::Outcome;

    use super::*;

    #[test]
    fn step_waits_for_its_time_then_for_its_condition() {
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
        let mut gauges = ByLabel::default();
        let mut counters = RequestCounters::default();
        let mut agenda = Agenda::new(&scenario);

        // The last step has no `at`, so it is sorted first.
        assert_eq!(agenda.next_at(), Some(Duration::ZERO));
        assert!(agenda.take_due(Duration::ZERO).is_empty());
        gauges[Gauge::Healthy] = 5;
        assert!(agenda.take_satisfied(&gauges, &counters).is_empty());
        assert_eq!(agenda.take_due(seconds(5)), [1]);
        assert!(agenda.take_due(seconds(10)).is_empty());
        let during_step_1 = agenda.take_satisfied_before(Some(1), &gauges, &counters);
        assert!(during_step_1.is_empty());
        assert_eq!(agenda.take_satisfied(&gauges, &counters), [2]);
        for _ in 0..3 {
            counters.planned(protocol::endpoint::Endpoint::Sync);
            counters.started(protocol::endpoint::Endpoint::Sync);
            counters.ended(protocol::endpoint::Endpoint::Sync, Outcome::Ok);
        }
        let during_step_2 = agenda.take_satisfied_before(Some(2), &gauges, &counters);
        assert_eq!(during_step_2, [0]);
        assert!(
            agenda.take_satisfied(&gauges, &counters).is_empty(),
            "each step is returned once"
        );
        assert_eq!(agenda.next_at(), None);
    }
}
