//! The information that the shards of a distributed run exchange, so that each timeline step
//! happens once for the whole fleet.

use std::collections::{BTreeMap, BTreeSet};

use protocol::outcome::Outcome;
use results::Micros;
use results::run::StepStatus;
use results::snapshot::Snapshot;
use results::traffic::Gauge;
use scenario::Scenario;
use scenario::timeline::Condition;
use serde::{Deserialize, Serialize};

/// The state of one running shard.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct Progress {
    /// The time since the start.
    pub at: Micros,
    pub enrolled: u64,
    pub requests: u64,
    pub errors: u64,
    /// For each step that waits for a condition, the agents or requests that count towards it.
    pub waiting: BTreeMap<usize, u64>,
    /// The steps that it has performed.
    pub performed: BTreeSet<usize>,
    /// The steps whose conditions the whole fleet has met. Only shard 0 decides this.
    pub met: BTreeSet<usize>,
}

/// A shard's instructions, derived from the other shards' progress.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Peers {
    /// The steps whose conditions the whole fleet has met.
    pub met: BTreeSet<usize>,
    /// The steps that shard 0 has performed.
    pub performed: BTreeSet<usize>,
    /// Why the run must stop early.
    pub stop: Option<String>,
}

impl Progress {
    /// Updates the progress from the shard's latest snapshot.
    pub fn apply_snapshot(&mut self, scenario: &Scenario, snapshot: &Snapshot) {
        let total = snapshot.account.total();
        self.at = snapshot.at;
        self.enrolled = snapshot.gauges[Gauge::Enrolled];
        self.requests = total.ended.total() - total.ended[Outcome::Aborted];
        self.errors = self.requests - total.successes();
        self.waiting.clear();
        // A condition may be about the effect of an earlier step.
        let mut follows_unfinished_step = false;
        for (number, (entry, step)) in scenario
            .timeline
            .iter()
            .zip(&*snapshot.timeline)
            .enumerate()
        {
            match (&step.became, &entry.once) {
                (StepStatus::Done(_), _) => drop(self.performed.insert(number)),
                (StepStatus::ToCome, None) => follows_unfinished_step = true,
                (StepStatus::ToCome, Some(Condition::Fleet(condition)))
                    if step.due <= snapshot.at && !follows_unfinished_step =>
                {
                    follows_unfinished_step = self.met.contains(&number);
                    self.waiting.insert(
                        number,
                        condition.progress(&snapshot.gauges, &snapshot.account),
                    );
                }
                _ => {}
            }
        }
    }

    /// On shard 0, evaluates the waiting conditions for the whole fleet.
    pub fn decide_conditions(&mut self, scenario: &Scenario, others: &[&Progress]) {
        for (number, own) in &self.waiting {
            let total = own
                + others
                    .iter()
                    .filter_map(|it| it.waiting.get(number))
                    .sum::<u64>();
            let condition = scenario.timeline[*number]
                .once
                .as_ref()
                .and_then(Condition::on_fleet);
            if condition.is_some_and(|it| it.is_reached(scenario.agents(), total)) {
                self.met.insert(*number);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn condition_counts_all_shards() {
        let text = r#"
            name = "conditions"
            duration = "1m"
            population = [{ name = "nodes", count = 10 }]
            expect = [{ enrolled = { exactly = "all" } }]
            timeline = [{ once = { agents = { state = "healthy", share = 0.8 } }, do = "clear_faults" }]
        "#;
        let scenario = Scenario::parse("conditions", text).unwrap();
        let with = |healthy| Progress {
            waiting: [(0, healthy)].into(),
            ..Progress::default()
        };
        let mut first = with(5);
        first.decide_conditions(&scenario, &[&with(2)]);
        assert!(first.met.is_empty());
        first.decide_conditions(&scenario, &[&with(3)]);
        assert_eq!(first.met, [0].into());
    }
}
