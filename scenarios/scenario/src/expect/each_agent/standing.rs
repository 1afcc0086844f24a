//! Decides whether an agent has complied, has failed, is undecided or is left out.

use results::Micros;
use results::population::{AgentName, Reactions};

use super::EachAgent;

/// What is known about an agent when its progress is counted.
#[derive(Debug, Clone, Copy)]
pub struct Observation {
    /// All of its requests that started before this time have been recorded.
    pub complete_until: Micros,
    pub sync_interval: Micros,
    /// Whether it has given up or is down.
    pub has_stopped: bool,
    /// Whether the run has reached its planned end. Until then, every trigger needs a decision.
    pub is_finished: bool,
}

/// An agent's first failure.
#[derive(Debug, Clone, Copy)]
pub(super) struct Failure {
    pub(super) trigger: Micros,
    pub(super) at: Micros,
    /// The longest time after a trigger for which the agent was wrong, in any failure. It ranks the
    /// agents.
    pub(super) duration: Micros,
}

impl Failure {
    pub(super) fn merge(self, other: Option<Self>) -> Self {
        let other = other.unwrap_or(self);
        let first = if other.at <= self.at { other } else { self };
        Self {
            duration: self.duration.max(other.duration),
            ..first
        }
    }
}

/// What an agent's triggers have shown.
#[derive(Debug, Clone, Copy, Default)]
pub struct Standing {
    pub(super) failure: Option<Failure>,
    /// Whether a required reaction is overdue.
    pub(super) is_missing: bool,
    pub(super) slowest: Option<Micros>,
    pub(super) shortest_wait: Option<Micros>,
    /// Whether any trigger counts.
    pub(super) is_triggered: bool,
    /// Whether the deadline of such a trigger has passed.
    pub(super) has_passed_deadline: bool,
    /// The deadline that is still to come.
    pub(super) next_deadline: Option<Micros>,
    /// The undecided triggers whose deadline is after the end of the run.
    pub(super) late_triggers: u64,
    /// Whether the agent could not have sent the forbidden request, because it had stopped for
    /// another reason.
    pub(super) is_absent: bool,
    /// Whether a trigger does not count, because the scenario had the agent revoked or rejected.
    pub(super) is_excused: bool,
}

impl Standing {
    /// Combines the standings of one agent after two repetitions of a step.
    #[must_use]
    pub fn merge(self, other: Self) -> Self {
        let failure = self.failure.map(|it| it.merge(other.failure));
        Self {
            failure: failure.or(other.failure),
            is_missing: self.is_missing || other.is_missing,
            slowest: self.slowest.max(other.slowest),
            shortest_wait: self
                .shortest_wait
                .into_iter()
                .chain(other.shortest_wait)
                .min(),
            is_triggered: self.is_triggered || other.is_triggered,
            has_passed_deadline: self.has_passed_deadline || other.has_passed_deadline,
            next_deadline: self.next_deadline.max(other.next_deadline),
            late_triggers: self.late_triggers + other.late_triggers,
            is_absent: self.is_absent || other.is_absent,
            is_excused: self.is_excused || other.is_excused,
        }
    }

    /// Adds the agent to `sum`, if it has met the trigger.
    pub fn count(
        self,
        rule: &EachAgent,
        observation: Observation,
        name: impl Fn() -> AgentName,
        sum: &mut Reactions,
    ) {
        if let Some(time) = self.slowest {
            sum.record_reaction(time, &name);
        }
        if let Some(time) = self.shortest_wait {
            sum.record_wait(time, &name);
        }
        if observation.is_finished {
            sum.late_triggers += self.late_triggers;
        }

        // A trigger that recurs until the end always leaves a deadline open, so the earlier
        // triggers decide.
        let has_enough_triggers = observation.is_finished && self.has_passed_deadline;
        if let Some(failure) = self.failure {
            sum.failed
                .record_at(failure.trigger, failure.duration, name);
            sum.record_failure_time(failure.at);
            sum.late += u64::from(rule.requires_reaction() && !self.is_missing);
            sum.stopped += u64::from(self.is_missing && observation.has_stopped);
        } else if self.is_absent {
            sum.undecided += 1;
            sum.absent += 1;
        } else if self.next_deadline.is_some() && !has_enough_triggers {
            sum.undecided += 1;
            sum.last_deadline = sum.last_deadline.max(self.next_deadline);
        } else if self.is_triggered {
            sum.complied += 1;
        } else if self.is_excused {
            sum.left_out += 1;
        }
    }
}
