//! Follows one agent through the triggers and reactions of one expectation, in constant memory.
//!
//! One open period stands for all triggers that wait for a reaction: the earliest has the strictest deadline, and the latest forbids
//! a reaction for longest.

use record::Micros;
use record::agents::AgentName;
use record::internal::Reactions;

use super::{EachAgent, EndedRequest, RequestContent, Timing, Trigger};

/// One agent's progress.
#[derive(Debug, Clone, Copy, Default)]
pub struct AgentMonitor {
    /// Whether the content of the request in flight matches the trigger.
    has_trigger_content: bool,
    /// Whether it matches the reaction.
    has_reaction_content: bool,
    /// How often the trigger has occurred in the expectation's time range.
    occurrences: u64,
    is_triggered: bool,
    open: Option<Period>,
    slowest: Option<Micros>,
    failure: Option<Failure>,
}

/// The time after a trigger in which the reaction is required or forbidden.
#[derive(Debug, Clone, Copy)]
struct Period {
    first_trigger: Micros,
    latest_trigger: Micros,
    /// The number of matching requests so far.
    requests: u64,
}

/// An agent's first failure.
#[derive(Debug, Clone, Copy)]
struct Failure {
    trigger: Micros,
    at: Micros,
    /// The longest time after a trigger for which the agent was wrong, in any failure. It ranks the agents.
    duration: Micros,
}

/// What is known about an agent when its progress is counted.
#[derive(Debug, Clone, Copy)]
pub struct Observation {
    /// All of its requests that started before this time have been recorded.
    pub complete_until: Micros,
    pub sync_interval: Micros,
    /// Whether it has given up or is down.
    pub has_stopped: bool,
}

impl Period {
    fn starting(at: Micros) -> Self {
        Self {
            first_trigger: at,
            latest_trigger: at,
            requests: 0,
        }
    }
}

impl AgentMonitor {
    /// Records the content of a request that is being sent.
    pub fn request_sent(&mut self, rule: &EachAgent, content: &RequestContent<'_>) {
        let trigger = rule.trigger.pattern();
        self.has_trigger_content = trigger.is_some_and(|it| it.matches_content(content));
        self.has_reaction_content = rule.reaction.matches_content(content);
    }

    /// Records the end of a request, and returns its time if it matches the trigger. A request is no reaction to itself.
    pub fn request_ended(&mut self, rule: &EachAgent, request: &EndedRequest) -> Option<Micros> {
        let has_trigger_content = std::mem::take(&mut self.has_trigger_content);
        let has_reaction_content = std::mem::take(&mut self.has_reaction_content);
        if let Some(at) = rule.reaction.time_of(request, has_reaction_content) {
            self.react(rule, request.started, at);
        }
        rule.trigger
            .pattern()?
            .time_of(request, has_trigger_content)
    }

    /// Records an occurrence of the trigger.
    pub fn trigger(&mut self, rule: &EachAgent, at: Micros) {
        let is_in_range = rule.during.from.is_none_or(|from| Micros::from(from) <= at)
            && rule.during.to.is_none_or(|to| at < Micros::from(to));
        if !is_in_range {
            return;
        }
        self.occurrences += 1;
        if rule.nth.is_some_and(|nth| nth != self.occurrences) {
            return;
        }
        self.is_triggered = true;
        let open = self.open.get_or_insert(Period::starting(at));
        match rule.timing {
            Timing::NotFor(limit) if at >= open.latest_trigger + limit.into() => {
                *open = Period::starting(at);
            }
            // Several requests are counted in a period of fixed length.
            Timing::NotFor(_) if rule.count > 1 => {}
            Timing::NotFor(_) | Timing::Within(_) => open.latest_trigger = at,
            Timing::Never => {}
        }
    }

    fn react(&mut self, rule: &EachAgent, started: Micros, at: Micros) {
        // A request that was already on its way is no reaction. One may start in the instant in which the previous one ends.
        let is_request = matches!(
            rule.trigger,
            Trigger::Request(_) | Trigger::FaultyRequest(_)
        );
        // The response to such a request can already show the effect of a step, such as a revocation.
        let is_response = rule.requires_reaction() && !rule.reaction.is_about_content();
        let start = if is_response && !is_request {
            at
        } else {
            started
        };
        let follows = |trigger: Micros| start > trigger || (is_request && start == trigger);
        let Some(open) = self.open.as_mut().filter(|it| follows(it.first_trigger)) else {
            return;
        };
        if matches!(rule.timing, Timing::NotFor(limit) if at >= open.latest_trigger + limit.into())
        {
            return;
        }
        open.requests += 1;
        if open.requests < rule.count {
            return;
        }
        let Period {
            first_trigger,
            latest_trigger,
            ..
        } = *open;
        match rule.timing {
            Timing::Within(limit) => {
                let delay = at.since(first_trigger);
                self.slowest = self.slowest.max(Some(delay));
                if delay > limit.into() {
                    self.fail(first_trigger, first_trigger + limit.into(), delay);
                }
                self.open = (!follows(latest_trigger)).then(|| Period::starting(latest_trigger));
            }
            Timing::NotFor(_) | Timing::Never => {
                let trigger = if follows(latest_trigger) {
                    latest_trigger
                } else {
                    first_trigger
                };
                self.fail(trigger, at, at.since(first_trigger));
            }
        }
    }

    fn fail(&mut self, trigger: Micros, at: Micros, duration: Micros) {
        let failure = self.failure.get_or_insert(Failure {
            trigger,
            at,
            duration,
        });
        failure.duration = failure.duration.max(duration);
    }

    /// Adds the agent to `sum`, if it has met the trigger.
    pub fn count(
        mut self,
        rule: &EachAgent,
        observation: Observation,
        name: impl FnOnce() -> AgentName,
        sum: &mut Reactions,
    ) {
        if !self.is_triggered {
            return;
        }
        let now = observation.complete_until;
        let mut deadline = None;
        let mut is_missing = false;
        if let Some(open) = self.open {
            let end = match rule.timing {
                Timing::Within(limit) => open.first_trigger + limit.into(),
                Timing::NotFor(limit) => open.latest_trigger + limit.into(),
                // Any agent is silent between two syncs.
                Timing::Never => open.first_trigger + observation.sync_interval,
            };
            if now < end {
                deadline = Some(end);
            } else if rule.requires_reaction() {
                is_missing = true;
                self.fail(open.first_trigger, end, now.since(open.first_trigger));
            }
        }
        sum.slowest = sum.slowest.max(self.slowest);
        if let Some(failure) = self.failure {
            sum.failed
                .record_at(failure.trigger, failure.duration, name);
            sum.record_failure_time(failure.at);
            sum.late += u64::from(rule.requires_reaction() && !is_missing);
            sum.stopped += u64::from(is_missing && observation.has_stopped);
        } else if deadline.is_some() {
            sum.undecided += 1;
            sum.last_deadline = sum.last_deadline.max(deadline);
        } else {
            sum.complied += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use protocol::endpoint::Endpoint;
    use record::Outcome;

    use super::*;
    use crate::internal::{Expected, Scenario};

    const END: u64 = 100;

    /// The result for one agent whose syncs take a second each, and start at these times. They fail where the time is negative.
    fn result(keys: &str, syncs: &[i64]) -> &'static str {
        let text = format!(
            "name = 'a'\nduration = '{END}s'\npopulation = [{{ name = 'a', count = 1 }}]\n\
             [[expect]]\neach_agent = {{ {keys} }}"
        );
        let scenario = Scenario::parse("a", &text).unwrap();
        let Expected::EachAgent(rule) = &scenario.expect[0].expected else {
            panic!("{keys}");
        };
        let mut monitor = AgentMonitor::default();
        for second in syncs {
            let request = EndedRequest {
                endpoint: Endpoint::Sync,
                outcome: if *second < 0 {
                    Outcome::Reset
                } else {
                    Outcome::Ok
                },
                status: None,
                started: Micros::from_seconds(second.unsigned_abs()),
                ended: Micros::from_seconds(second.unsigned_abs() + 1),
            };
            if let Some(at) = monitor.request_ended(rule, &request) {
                monitor.trigger(rule, at);
            }
        }
        let observation = Observation {
            complete_until: Micros::from_seconds(END),
            sync_interval: Micros::from_seconds(30),
            has_stopped: false,
        };
        let name = || AgentName {
            cluster: "c".to_owned(),
            node: "n".to_owned(),
        };
        let mut sum = Reactions::default();
        monitor.count(rule, observation, name, &mut sum);
        match (sum.complied, sum.undecided, sum.failed.agents(), sum.late) {
            (0, 0, 0, 0) => "not triggered",
            (1, 0, 0, 0) => "complied",
            (0, 1, 0, 0) => "undecided",
            (0, 0, 1, 0) => "failed",
            (0, 0, 1, 1) => "late",
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn required_reaction_must_follow_every_trigger() {
        let keys = "after = 'error', then.outcome = 'success', within = '10s'";
        let rows: [(&[i64], _); 8] = [
            (&[1, 2], "not triggered"),
            (&[-10, 20], "complied"),
            (&[-10, 21], "late"),
            (&[-10], "failed"),
            (&[-10, -18, 25], "late"),
            (&[-10, 12, -50], "failed"),
            (&[-10, 12, -95], "undecided"),
            (&[-10, 30, -95], "late"),
        ];
        for (syncs, expected) in rows {
            assert_eq!(result(keys, syncs), expected, "{syncs:?}");
        }
    }

    #[test]
    fn forbidden_reaction_is_watched_after_every_trigger() {
        let keys = "after = 'error', never = 'sync', for = '10s'";
        let rows: [(&[i64], _); 5] = [
            (&[-10, 21], "complied"),
            (&[-10, 20], "failed"),
            (&[-10, 11], "failed"),
            (&[-10, -30, 35], "failed"),
            (&[-10, -95], "undecided"),
        ];
        for (syncs, expected) in rows {
            assert_eq!(result(keys, syncs), expected, "{syncs:?}");
        }
    }

    #[test]
    fn keys_select_the_triggers_and_count_the_reactions() {
        let rows: [(_, &[i64], _); 10] = [
            ("after = 'error', never = 'sync'", &[-10], "complied"),
            ("after = 'error', never = 'sync'", &[-10, 99], "failed"),
            ("after = 'error', never = 'sync'", &[-80], "undecided"),
            (
                "after = { outcome = 'error', nth = 2 }, never = 'sync'",
                &[-10, 11, -20],
                "complied",
            ),
            (
                "after = { outcome = 'error', nth = 1 }, then = 'sync', within = '5s'",
                &[-10, -12],
                "complied",
            ),
            (
                "after = 'error', then = 'sync', within = '5s', from = '20s', to = '50s'",
                &[-10, -49],
                "not triggered",
            ),
            (
                "after = 'error', then = 'sync', within = '5s', to = '50s'",
                &[-48, 53],
                "complied",
            ),
            (
                "after = 'error', never.count = 3, for = '10s'",
                &[-10, -14, -18, -22, 40],
                "complied",
            ),
            (
                "after = 'error', never.count = 3, for = '10s'",
                &[-10, -12, -14, -16],
                "failed",
            ),
            (
                "after = 'error', then = { outcome = 'ok', count = 2 }, within = '10s'",
                &[-10, 12, 30],
                "late",
            ),
        ];
        for (keys, syncs, expected) in rows {
            assert_eq!(result(keys, syncs), expected, "{keys}: {syncs:?}");
        }
    }
}
