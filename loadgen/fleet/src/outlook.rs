//! Predicts the faults of a run in progress, for display: their periods and the agents they select.

use protocol::endpoint::Endpoint;
use protocol::time::Timestamp;
use results::RunResult;
use results::population::Protocol;
use results::run::{Step, StepOutcome, StepStatus};
use scenario::fault::{FaultPeriod, Injection};
use scenario::{Population, Scenario};

use crate::metrics::report::run_info;
use crate::plan::names::{resolve_names, scenario_names};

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
/// For a rule with a `share`, it is the expected number.
pub fn count_selected_agents(scenario: &Scenario, injection: &Injection) -> Option<u64> {
    let rule = resolve_names(injection, &scenario.populations).rule;
    let when = &rule.when;
    if when.agent.is_some() || when.agent_version.is_some() {
        return None;
    }
    let count = |population: &Population| {
        let is_check_in = population.protocol == Protocol::CheckIn;
        if when
            .endpoint
            .is_some_and(|it| (it == Endpoint::CheckIn) != is_check_in)
        {
            return 0;
        }
        if when.node.is_none() && when.cluster.is_none() {
            return population.count;
        }
        let is_selected = |index: &u64| {
            let (cluster, node) = scenario_names(population, *index);
            when.node.as_ref().is_none_or(|it| it.matches(&node))
                && when.cluster.as_ref().is_none_or(|it| it.matches(&cluster))
        };
        (0..population.count).filter(is_selected).count() as u64
    };
    let agents = scenario.populations.iter().map(count).sum();
    Some(when.share.map_or(agents, |share| share.of(agents)))
}
