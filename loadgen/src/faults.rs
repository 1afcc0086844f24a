//! Describes a scenario's faults, steps and titles for the dashboard, whose snapshots do not
//! contain them.

use std::collections::BTreeMap;
use std::sync::Arc;

use fleet::outlook;
use results::run::{CommandRun, CommandStatus};
use results::run::{Step, StepStatus};
use results::{Micros, RunResult};
use scenario::Scenario;
use scenario::fault::{FaultPeriod, Injection};
use scenario::timeline::Action;

/// The faults of a finished run of `scenario`.
pub(crate) fn of_result(scenario: Scenario, result: &RunResult) -> Vec<tui::Fault> {
    let periods = scenario.fault_periods(result);
    FaultTracker::new(Arc::new(scenario)).describe(periods, &result.timeline)
}

/// The parts of a scenario that the dashboard shows, other than its faults.
pub(crate) fn outline(scenario: &Scenario) -> tui::Outline {
    let is_ordinary = |action: &Action| match action {
        Action::SetDocument { .. }
        | Action::SetSite { .. }
        | Action::Operation(_)
        | Action::Revoke { .. }
        | Action::Release(_) => true,
        Action::Inject(_)
        | Action::Clear(_)
        | Action::Crash { .. }
        | Action::ResetPortal
        | Action::Command(_)
        | Action::RestartPortal { .. } => false,
    };
    let entries = scenario.timeline.iter().enumerate();
    tui::Outline {
        titles: fleet_cli::summary::titles(scenario),
        ordinary_steps: entries
            .filter_map(|(index, entry)| is_ordinary(&entry.action).then_some(index))
            .collect(),
    }
}

/// A timeline step that may have started a fault period.
struct FaultStep {
    index: usize,
    took_effect: bool,
}

/// Follows the faults of a run.
pub(crate) struct FaultTracker {
    scenario: Arc<Scenario>,
    /// The timeline at the latest update.
    timeline: Option<Arc<[Step]>>,
    /// The number of selected agents by the JSON of a rule's `when`. Counting visits every agent.
    agents: BTreeMap<String, Option<u64>>,
}

impl FaultTracker {
    pub(crate) fn new(scenario: Arc<Scenario>) -> Self {
        Self {
            scenario,
            timeline: None,
            agents: BTreeMap::new(),
        }
    }

    /// The faults that a live run has injected, with their expected ends. Returns `None` if the
    /// timeline has not changed.
    pub(crate) fn update(&mut self, timeline: &Arc<[Step]>) -> Option<Vec<tui::Fault>> {
        if self.timeline.replace(Arc::clone(timeline)).as_ref() == Some(timeline) {
            return None;
        }
        let periods = outlook::expected_fault_periods(&self.scenario, timeline);
        Some(self.describe(periods, timeline))
    }

    /// Adds details to the periods, and drops those whose step is pending or was rejected.
    fn describe(&mut self, periods: Vec<FaultPeriod>, timeline: &[Step]) -> Vec<tui::Fault> {
        let scenario = Arc::clone(&self.scenario);
        // A period has only a name, and belongs to the latest earlier step with that name.
        let mut steps = BTreeMap::new();
        for (index, (entry, step)) in scenario.timeline.iter().zip(timeline).enumerate() {
            let (at, took_effect) = match &step.became {
                StepStatus::Done(outcome) => (outcome.at, outcome.refused < outcome.meant),
                StepStatus::ToCome if entry.once.is_none() => (step.due, false),
                StepStatus::ToCome | StepStatus::LeftOut => continue,
            };
            let name = match &entry.action {
                Action::Inject(injection) => injection.rule.name.clone(),
                Action::Command(name) => format!("command {}", entry.name.as_ref().unwrap_or(name)),
                action => action.text(),
            };
            steps.insert((name, at), FaultStep { index, took_effect });
        }

        let profile = scenario
            .portal
            .profile
            .initial_rules(scenario.portal.chance);
        let describe = |period: FaultPeriod| {
            let name = period.name;
            let earlier = (name.clone(), Micros::ZERO)..=(name.clone(), period.window.from);
            let mut fault = tui::Fault::new(name, period.window);
            let injection = match steps.range(earlier).next_back() {
                Some((_, step)) if !step.took_effect => return None,
                Some((_, &FaultStep { index, .. })) => match &scenario.timeline[index].action {
                    Action::Inject(injection) => {
                        fault.step = Some(index);
                        Some(&**injection)
                    }
                    Action::Crash { lasts, .. } => {
                        fault.effect = std::mem::replace(&mut fault.name, "crash".to_owned());
                        fault.window.until = fault.window.from + Micros::from(*lasts);
                        if let StepStatus::Done(outcome) = &timeline[index].became {
                            fault.agents = Some(outcome.meant);
                        }
                        fault.step = Some(index);
                        None
                    }
                    Action::Command(_) => {
                        let command = CommandRun::all_in(&timeline[index..=index]).next()?;
                        fault.effect = command.to_string().replace('`', "");
                        fault.summary.clone_from(&fault.name);
                        fault.has_unknown_end = command.status == CommandStatus::Running;
                        fault.step = Some(index);
                        None
                    }
                    _ => None,
                },
                None => profile.iter().find(|it| it.rule.name == fault.name),
            };

            if let Some(injection) = injection {
                fault.effect = injection.rule.description().replace('`', "");
                fault.summary = injection.rule.summary().replace('`', "");
                fault.agents = self.selected_agents(injection);
                fault.is_estimate = injection.rule.is_share_by_chance();
            }
            Some(fault)
        };

        periods.into_iter().filter_map(describe).collect()
    }

    fn selected_agents(&mut self, injection: &Injection) -> Option<u64> {
        let cached = self.agents.entry(injection.written["when"].to_string());
        *cached.or_insert_with(|| outlook::count_selected_agents(&self.scenario, injection))
    }
}

#[cfg(test)]
mod tests {
    use results::run::StepOutcome;

    use super::*;

    const SCENARIO: &str = r#"
        name = "faults"
        duration = "5m"
        [[population]]
        name = "a"
        count = 30
        [[population]]
        name = "b"
        count = 20
        labels = { site = "x" }
        [[timeline]]
        at = "10s"
        do.inject = { name = "old", fault = { problem = { code = "protocol_too_old" } }, when = { endpoint = "sync", node = "a-1*" }, lasts = "until_cleared" }
        [[timeline]]
        at = "20s"
        do.inject = { name = "dark", fault = "partition", when = { label = { site = "x" }, share = 0.5 }, lasts = "30s" }
        [[timeline]]
        at = "40s"
        do.clear = "old"
        [[expect]]
        enrolled = { exactly = "all" }
    "#;

    #[test]
    fn live_faults_have_expected_ends_and_agent_counts() {
        let scenario = Arc::new(Scenario::parse("s.toml", SCENARIO).unwrap());
        let timeline = |done: usize| -> Arc<[Step]> {
            let steps = scenario.timeline.iter().enumerate();
            let step = |(index, entry): (usize, &scenario::timeline::TimelineEntry)| Step {
                due: entry.at.into(),
                what: entry.text(),
                became: if index < done {
                    StepStatus::Done(StepOutcome::new(entry.at.into(), 1, []))
                } else {
                    StepStatus::ToCome
                },
            };
            steps.map(step).collect()
        };
        let mut tracker = FaultTracker::new(Arc::clone(&scenario));
        assert_eq!(tracker.update(&timeline(0)), Some(Vec::new()));
        assert_eq!(tracker.update(&timeline(0)), None);
        assert_eq!(tracker.update(&timeline(1)).unwrap().len(), 1);
        let faults = tracker.update(&timeline(2)).unwrap();
        assert!(faults[0].effect.starts_with("HTTP 426 protocol_too_old on"));
        assert_eq!(faults[0].summary, "HTTP 426 protocol_too_old");
        let details = faults.iter().map(|it| {
            let until = it.window.until.as_seconds();
            (it.name.as_str(), until, it.agents, it.is_estimate, it.step)
        });
        assert_eq!(
            details.collect::<Vec<_>>(),
            [
                ("old", 40.0, Some(11), false, Some(0)),
                ("dark", 50.0, Some(10), false, Some(1)),
            ]
        );
    }
}
