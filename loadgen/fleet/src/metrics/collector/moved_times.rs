//! Follows the expectations whose times move when a command ends.
//!
//! A time only ever moves while it is in the future. What was recorded for an expectation so far
//! therefore stays valid, and is carried over to its new time range.

use results::Window;
use results::population::{Offenders, Recovery, ViolationRule};
use results::traffic::Recorder;
use scenario::Scenario;
use scenario::expect::Expected;

use super::MetricsCollector;
use super::agent::{AgentViolation, AgentViolations};

/// The expectations that share some metrics, each as it was and as it is.
pub(super) struct Moves<'a> {
    pub(super) pairs: Vec<(&'a Expected, &'a Expected)>,
    /// The measurement window.
    pub(super) window: Window,
}

impl Moves<'_> {
    /// Each key that the expectations need now, with the position in `current` of the key that it
    /// replaces. Expectations that shared a key may part, so a position can occur twice.
    fn sources<K: Copy + PartialEq>(
        &self,
        current: &[K],
        key: impl Fn(&Expected, Window) -> Option<K>,
    ) -> Vec<(K, usize)> {
        let mut sources: Vec<(K, usize)> = Vec::new();
        for (before, after) in &self.pairs {
            if let Some((old, new)) = key(before, self.window).zip(key(after, self.window))
                && let Some(position) = current.iter().position(|it| *it == old)
                && sources.iter().all(|(known, _)| *known != new)
            {
                sources.push((new, position));
            }
        }
        sources
    }

    /// Moves the recorder's windows, and returns the earlier position of each.
    pub(super) fn apply_to_windows(&self, recorder: &mut Recorder) -> Vec<usize> {
        let current: Vec<_> = recorder.windows_mut().iter().map(|it| it.window).collect();
        let sources = self.sources(&current, Expected::excerpt);
        recorder.replace_windows(&sources);
        sources.into_iter().map(|(_, position)| position).collect()
    }

    /// Returns the new criteria, and renumbers the violations of the `current` ones.
    pub(super) fn apply_to_criteria<'v>(
        &self,
        current: &[ViolationRule],
        agents: impl Iterator<Item = &'v mut AgentViolations>,
    ) -> Vec<ViolationRule> {
        let sources = self.sources(current, Expected::violation_criterion);
        for AgentViolations(violations) in agents {
            let carried_over = sources.iter().enumerate().filter_map(|(number, (_, old))| {
                let mut violation: AgentViolation =
                    *violations.iter().find(|it| it.number == *old)?;
                violation.number = number;
                Some(violation)
            });
            *violations = carried_over.collect();
        }
        sources
            .into_iter()
            .map(|(criterion, _)| criterion)
            .collect()
    }
}

impl MetricsCollector {
    /// The two scenarios differ only in the times that count from the end of a command.
    pub(crate) fn move_times(&mut self, before: &Scenario, after: &Scenario) {
        let moves_of = |cohort: Option<usize>| {
            let pairs = before.expect.iter().zip(&after.expect).enumerate();
            let pairs = pairs.filter(|(index, _)| after.cohort_of(*index) == cohort);
            Moves {
                pairs: pairs
                    .map(|(_, (old, new))| (&old.expected, &new.expected))
                    .collect(),
                window: after.window(),
            }
        };
        for cohort in &mut self.cohorts {
            cohort.move_times(&moves_of(Some(cohort.number)));
        }
        let moves = moves_of(None);
        let positions = moves.apply_to_windows(&mut self.recorder);
        for agent in &mut self.agents {
            // The first entry is that of the measurement window.
            let of_windows = positions.iter().map(|position| agent.syncs[position + 1]);
            agent.syncs = std::iter::once(agent.syncs[0]).chain(of_windows).collect();
        }
        let criteria: Vec<_> = self.fleet.unwanted.iter().map(|it| it.of).collect();
        let violations = self.agents.iter_mut().map(|it| &mut it.violations);
        let criteria = moves.apply_to_criteria(&criteria, violations);
        self.fleet.unwanted = criteria.into_iter().map(Offenders::of).collect();
        self.move_recoveries(after);
        self.reactions.move_times(after);
    }

    /// Agents refer to the recoveries that they have passed by position, so those stay.
    fn move_recoveries(&mut self, scenario: &Scenario) {
        let passed = self.agents.iter().map(|it| it.recoveries_passed).max();
        let recoveries = &mut self.fleet.recoveries;
        recoveries.truncate(passed.unwrap_or(0));
        for point in scenario.recoveries() {
            if recoveries.iter().all(|it| it.after != point) {
                recoveries.push(Recovery::after(point));
            }
        }
    }
}
