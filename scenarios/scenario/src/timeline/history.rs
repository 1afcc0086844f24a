//! Adds the steps of a finished run to the history of an agent.

use std::collections::{BTreeMap, BTreeSet};

use results::population::{AgentHistory, HistoryEvent, HistoryEventKind};
use results::{Micros, RunResult};

use super::entry::Action;
use crate::fault::rule::FaultRule;
use crate::scenario::validated::Scenario;

/// The maximum number of timeline entries in one history.
const STEPS_MAX: usize = 24;

impl Scenario {
    /// Adds the timeline steps and the ends of faults to a history, without the faults that select
    /// other nodes.
    pub fn with_steps(&self, history: AgentHistory, result: &RunResult) -> AgentHistory {
        let end = result.run.window.until;
        // Rules refer to the scenario's names, and an external target's tokens give agents other
        // ones.
        let applies =
            |rule: &FaultRule| result.run.portal.is_some() || self.may_select(rule, &history.agent);

        let mut steps = Vec::new();
        let mut faults = BTreeSet::new();
        for injection in self.portal.profile.initial_rules(self.portal.chance) {
            steps.push((Micros::ZERO, injection.rule.text()));
            faults.insert(injection.rule.name);
        }
        for (entry, step) in self.timeline.iter().zip(&result.timeline) {
            let Some(outcome) = step.outcome_at(end) else {
                continue;
            };
            match &entry.action {
                Action::Clear(_) => continue,
                Action::Inject(injection) if !applies(&injection.rule) => continue,
                Action::Inject(injection) => {
                    faults.insert(injection.rule.name.clone());
                }
                _ => {}
            }
            steps.push((outcome.at, step.what.clone()));
        }

        let ended = self
            .fault_periods(result)
            .into_iter()
            .filter(|it| it.window.until < end && faults.contains(&it.name));
        steps.splice(
            ..0,
            ended.map(|it| (it.window.until, format!("fault `{}` ends", it.name))),
        );

        steps.sort_by_key(|(at, _)| *at);
        let (mut events, omitted) = bounded(steps);
        events.extend(history.events);
        AgentHistory::new(history.agent, events, history.omitted + omitted)
    }
}

/// Turns steps into at most [`STEPS_MAX`] events, by collapsing equal ones and then dropping the
/// middle. Also returns the number of dropped steps.
fn bounded(steps: Vec<(Micros, String)>) -> (Vec<HistoryEvent>, u64) {
    let collapses = steps.len() > STEPS_MAX;
    let mut events = Vec::<HistoryEvent>::new();
    let mut positions = BTreeMap::new();
    for (at, text) in steps {
        let position = *positions.entry(text.clone()).or_insert(events.len());
        match events.get_mut(position).filter(|_| collapses) {
            Some(event) => (event.until, event.count) = (at, event.count + 1),
            None => events.push(HistoryEvent::new(at, HistoryEventKind::Timeline, text)),
        }
    }
    let omitted = match events.len() {
        ..=STEPS_MAX => 0,
        length => events
            .drain(STEPS_MAX / 2..length - STEPS_MAX / 2)
            .map(|event| event.count)
            .sum(),
    };
    (events, omitted)
}
