//! The periods of a finished run in which a fault was active.

use results::run::CommandRun;
use results::{Micros, RunResult, Window};

use crate::fault::catalog::Fault;
use crate::fault::lifetime::lifetimes;
use crate::scenario::validated::Scenario;
use crate::timeline::entry::Action;

/// The period of a fault rule or a command, or the instant of a crash, reset or restart.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct FaultPeriod {
    /// The rule's name, or a description of the step.
    pub name: String,
    pub window: Window,
    /// Whether the fault closes the portal's port.
    pub(crate) refuses: bool,
}

impl Scenario {
    /// The steps that took place, sorted by their time.
    pub fn performed_steps(&self, result: &RunResult) -> Vec<(Micros, &Action)> {
        let end = result.run.window.until;
        let performed = self.timeline.iter().zip(&result.timeline);
        let mut steps: Vec<_> = performed
            .filter_map(|(entry, step)| Some((step.outcome_at(end)?.at, &entry.action)))
            .collect();
        steps.sort_by_key(|(at, _)| *at);
        steps
    }

    /// The fault periods of a run. The result has the time of each step, and the scenario has the
    /// faults' durations.
    pub fn fault_periods(&self, result: &RunResult) -> Vec<FaultPeriod> {
        let end = result.run.window.until;
        let steps = self.performed_steps(result);
        let profile = self.portal.profile.initial_rules(self.portal.chance);
        let rules = lifetimes(&profile, &steps, end)
            .into_iter()
            .map(|lifetime| {
                let period = FaultPeriod {
                    name: lifetime.rule().name.clone(),
                    window: lifetime.window,
                    refuses: lifetime.rule().fault == Fault::Refuse,
                };
                (lifetime.added_at, period)
            });
        let instants = steps.iter().filter_map(|&(at, action)| {
            let is_disruptive = matches!(
                action,
                Action::Crash { .. } | Action::ResetPortal | Action::RestartPortal { .. }
            );
            let period = is_disruptive.then(|| FaultPeriod {
                name: action.text_in(&self.populations),
                window: Window {
                    from: at,
                    until: at,
                },
                refuses: false,
            });
            Some((at, period?))
        });
        let commands = CommandRun::all_in(&result.timeline).map(|command| {
            let period = FaultPeriod {
                name: format!("command {}", command.name),
                window: Window {
                    until: command.window.until.min(end),
                    ..command.window
                },
                refuses: false,
            };
            (command.window.from, period)
        });
        let mut periods: Vec<_> = rules.chain(instants).chain(commands).collect();
        periods.retain(|(_, it)| it.window.from <= it.window.until);
        periods.sort_by_key(|(at, _)| *at);
        periods.into_iter().map(|(_, period)| period).collect()
    }
}
