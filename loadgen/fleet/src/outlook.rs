//! Predicts the faults of a run in progress, for display: their periods and the agents they select.

use protocol::time::Timestamp;
use results::RunResult;
use results::run::{Step, StepOutcome, StepStatus};
use scenario::Scenario;
use scenario::fault::{FaultPeriod, Injection};

use crate::metrics::report::run_info;
use crate::plan::names::{resolve_names, share_draws};

/// The fault periods of the whole run, if each pending step without a condition is on time.
pub fn expected_fault_periods(scenario: &Scenario, timeline: &[Step]) -> Vec<FaultPeriod> {
    let unknown = Timestamp::MIN;
    let run = run_info(scenario, scenario.window(), unknown, unknown);
    let mut result = RunResult::new(run, Vec::new());
    result.timeline = timeline.to_vec();
    for (step, entry) in result.timeline.iter_mut().zip(&scenario.timeline) {
        if step.became == StepStatus::ToCome && entry.once.is_none() {
            step.became = StepStatus::Done(StepOutcome::new(step.due, 1, []));
        }
    }
    scenario.fault_periods(&result)
}

/// The number of agents that a fault rule selects, or `None` if it names an agent ID or a version.
/// For a `share` that selects by chance, it is the expected number.
pub fn count_selected_agents(scenario: &Scenario, injection: &Injection) -> Option<u64> {
    let rule = resolve_names(injection, &scenario.populations).rule;
    if rule.when.agent.is_some() || rule.when.agent_version.is_some() {
        return None;
    }
    let agents = share_draws(&rule, scenario).count() as u64;
    Some(rule.when.share.map_or(agents, |it| it.nearest_of(agents)))
}
