//! The periods of a finished run in which a fault was active.

use record::micros::Window;
use record::{Micros, RunResult};

use crate::fault::{Fault, RuleDuration};
use crate::scenario::Scenario;
use crate::timeline::Action;

/// The period of a fault rule, or the instant of a crash, reset or restart.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct FaultPeriod {
    /// The rule's name, or a description of the step.
    pub name: String,
    pub window: Window,
    /// Whether the fault can make successful responses slower.
    pub(crate) delays: bool,
}

impl Scenario {
    /// The fault periods of a run. The result has the time of each step, and the scenario has the faults' durations.
    pub fn fault_periods(&self, result: &RunResult) -> Vec<FaultPeriod> {
        let end = result.run.window.until;
        let rules = self.portal.profile.rules(self.portal.chance);
        let profile: Vec<_> = rules
            .into_iter()
            .map(|it| Action::Inject(Box::new(it)))
            .collect();
        let performed = self
            .timeline
            .iter()
            .zip(&result.timeline)
            .filter_map(|(entry, step)| Some((step.outcome_at(end)?.at, &entry.action)));
        let mut steps: Vec<_> = profile
            .iter()
            .map(|it| (Micros::ZERO, it))
            .chain(performed)
            .collect();
        steps.sort_by_key(|(at, _)| *at);
        let mut periods = Vec::<FaultPeriod>::new();
        for (at, action) in steps {
            match action {
                Action::Inject(injection) => {
                    let rule = &injection.rule;
                    let until = match rule.lasts {
                        RuleDuration::For(duration) => end.min(at + duration.into()),
                        RuleDuration::UntilCleared => end,
                    };
                    periods.push(FaultPeriod {
                        name: rule.name.to_string(),
                        window: Window {
                            from: at + rule.when.after.into(),
                            until,
                        },
                        delays: matches!(
                            rule.fault,
                            Fault::Delay(_) | Fault::Slow(_) | Fault::Hang(_) | Fault::Pause
                        ),
                    });
                }
                Action::Clear(name) => {
                    for period in periods
                        .iter_mut()
                        .filter(|it| name.as_ref().is_none_or(|name| *name == it.name))
                    {
                        period.window.until = period.window.until.min(at);
                    }
                }
                Action::Crash { .. } | Action::ResetPortal | Action::RestartPortal { .. } => {
                    periods.push(FaultPeriod {
                        name: action.text(),
                        window: Window {
                            from: at,
                            until: at,
                        },
                        delays: false,
                    });
                }
                _ => {}
            }
        }
        periods.retain(|it| it.window.from <= it.window.until);
        periods
    }
}
