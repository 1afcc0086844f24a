//! A clock that jumps before the agents have started is only a constant offset to them.

use results::traffic::Gauge;
use results::{Micros, RunResult};

use crate::expect::from_start;
use crate::scenario::validated::Scenario;
use crate::timeline::entry::{Action, TimelineEntry};

/// A fault that moved the clock before any agent had enrolled.
#[derive(Debug, Clone)]
pub struct PrematureJump {
    pub fault: String,
    pub at: Micros,
}

impl Scenario {
    /// A fault from the very start is none of them, because it is meant as a constant offset.
    pub fn premature_jumps(&self, result: &RunResult) -> Vec<PrematureJump> {
        let jump = |(entry, step): (&TimelineEntry, &results::run::Step)| {
            let Action::Inject(injection) = &entry.action else {
                return None;
            };
            let rule = &injection.rule;
            let clock = rule.fault.clock()?;
            // With a count, the jump comes at a request of each agent.
            if clock.offset_ms == 0
                || (entry.at + rule.when.after).is_zero()
                || rule.when.from > Some(1)
            {
                return None;
            }

            let at = step.outcome_at(result.run.window.until)?.at + rule.when.after.into();
            let population = rule
                .when
                .population
                .as_ref()
                .and_then(|name| result.fleet.populations.get(name));
            let series =
                population.map_or(&result.series, |population| &population.requests.series);
            let until_then = from_start(at + Micros::from_seconds(series.width_seconds() + 1));
            let enrolled = series
                .shares_during(until_then, Gauge::Enrolled)
                .reduce(f64::max)?;
            (enrolled == 0.0).then(|| PrematureJump {
                fault: rule.name.clone(),
                at,
            })
        };

        self.timeline
            .iter()
            .zip(&result.timeline)
            .filter_map(jump)
            .collect()
    }
}
