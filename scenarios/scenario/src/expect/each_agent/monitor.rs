//! Follows one agent through the triggers and reactions of one expectation, in constant memory.
//!
//! One open period stands for all triggers that wait for a reaction: the earliest has the strictest
//! deadline, and the latest forbids a reaction for longest.

use protocol::outcome::Outcome;
use protocol::problem::ProblemCode;
use results::Micros;

use super::standing::{Failure, Observation, Standing};
use super::{EachAgent, EndedRequest, RequestContent, Timing};

/// One agent's progress.
#[derive(Debug, Clone, Copy, Default)]
pub struct AgentMonitor {
    /// Whether the content of the request in flight matches the trigger.
    has_trigger_content: bool,
    /// Whether it matches the reaction.
    has_reaction_content: bool,
    /// Whether the response to the latest request was the trigger, so that giving up now is the
    /// agent's reaction to it.
    follows_trigger: bool,
    /// Whether a trigger came after the agent's revocation.
    is_excused: bool,
    /// How often the trigger has occurred in the expectation's time range.
    occurrences: u64,
    first_trigger: Option<Micros>,
    open: Option<Period>,
    slowest: Option<Micros>,
    /// From a trigger to a single request that is forbidden for a while.
    shortest_wait: Option<Micros>,
    failure: Option<Failure>,
    revoked_at: Option<Micros>,
    stop: Option<Stop>,
    /// The length of the closed periods in which the reaction was forbidden.
    forbidden_for: Micros,
    /// For how long the agent was stopped while the reaction was forbidden.
    stopped_for: Micros,
}

/// The time after a trigger in which the reaction is required or forbidden.
#[derive(Debug, Clone, Copy)]
struct Period {
    first_trigger: Micros,
    latest_trigger: Micros,
    /// The number of matching requests so far.
    requests: u64,
    /// The number of its triggers whose deadline is after the end of the run.
    late_triggers: u64,
}

/// A request that matches the reaction.
#[derive(Debug, Clone, Copy)]
pub struct Reaction {
    pub started: Micros,
    /// The time that counts for a deadline.
    at: Micros,
}

/// Why an agent sends no requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StopCause {
    /// The trigger has stopped it, so its silence is a reaction.
    Trigger,
    /// It has given up after a rejection that the scenario intends.
    Rejected,
    /// It has given up for another reason.
    GaveUp,
    /// Its node or its process is down.
    Down,
}

#[derive(Debug, Clone, Copy)]
struct Stop {
    since: Micros,
    cause: StopCause,
}

impl Period {
    fn starting(at: Micros) -> Self {
        Self {
            first_trigger: at,
            latest_trigger: at,
            requests: 0,
            late_triggers: 0,
        }
    }

    /// For how long it has forbidden the reaction between `from` and `until`.
    fn overlap(&self, rule: &EachAgent, from: Micros, until: Micros) -> Micros {
        let end = rule.timing.limit().map(|limit| self.latest_trigger + limit);
        let until = end.map_or(until, |end| end.min(until));
        until.since(from.max(self.first_trigger))
    }
}

impl AgentMonitor {
    /// A monitor that judges the next repetition of a step apart from the earlier ones.
    #[must_use]
    pub fn for_next_repetition(&self) -> Self {
        Self {
            occurrences: self.occurrences,
            revoked_at: self.revoked_at,
            stop: self.stop,
            ..Self::default()
        }
    }

    /// Records the content of a request that is being sent.
    pub fn request_sent(&mut self, rule: &EachAgent, content: &RequestContent<'_>) {
        let trigger = rule.trigger.pattern();
        self.has_trigger_content = trigger.is_some_and(|it| it.matches_content(content));
        self.has_reaction_content = rule.reaction.matches_content(content);
    }

    /// Matches a request that has ended against the reaction, without recording it.
    pub fn take_reaction(&mut self, rule: &EachAgent, request: &EndedRequest) -> Option<Reaction> {
        let has_content = std::mem::take(&mut self.has_reaction_content);
        Some(Reaction {
            started: request.started,
            at: rule.reaction.time_of(request, has_content)?,
        })
    }

    /// Records the end of a request. `is_faulty` says that the fault which is the trigger has
    /// affected it.
    pub fn request_ended(
        &mut self,
        rule: &EachAgent,
        request: &EndedRequest,
        is_faulty: bool,
        run_end: Micros,
    ) {
        let reaction = self.take_reaction(rule, request);
        if let Some(reaction) = reaction {
            self.react(rule, reaction);
        }

        let has_content = std::mem::take(&mut self.has_trigger_content);
        let pattern = rule.trigger.pattern();
        let trigger = pattern.and_then(|it| it.time_of(request, has_content));
        let trigger = trigger.or(is_faulty.then_some(request.ended));
        self.follows_trigger = trigger.is_some()
            && pattern.is_none_or(|it| it.outcome.is_some() || it.attempt.is_some());
        // Nothing is a trigger during the final wait for responses.
        let Some(at) = trigger.filter(|at| *at < run_end) else {
            return;
        };

        // A revoked agent owes no further request, but what follows its 401 can still be forbidden.
        let is_revocation = request.outcome == Outcome::Problem(ProblemCode::Revoked);
        let is_excused = self.revoked_at.is_some() && (rule.requires_reaction() || !is_revocation);
        let is_satisfied =
            reaction.is_some_and(|it| rule.is_satisfied_by_trigger(request, it.at.since(at)));
        if self.count_trigger(rule, at, is_excused) && !is_satisfied {
            self.extend_period(rule, at, run_end);
        }
    }

    /// Records an occurrence of a trigger that is no request.
    pub fn trigger(&mut self, rule: &EachAgent, at: Micros, run_end: Micros) {
        if self.count_trigger(rule, at, self.revoked_at.is_some()) {
            self.extend_period(rule, at, run_end);
        }
    }

    /// Returns whether the agent is judged on this occurrence.
    fn count_trigger(&mut self, rule: &EachAgent, at: Micros, is_excused: bool) -> bool {
        let is_in_range = rule.during.from.is_none_or(|from| Micros::from(from) <= at)
            && rule.during.to.is_none_or(|to| at < Micros::from(to));
        if !is_in_range {
            return false;
        }
        self.occurrences += 1;
        if rule.nth.is_some_and(|nth| nth != self.occurrences) {
            return false;
        }
        if is_excused {
            self.is_excused = true;
            return false;
        }
        self.first_trigger.get_or_insert(at);
        true
    }

    fn extend_period(&mut self, rule: &EachAgent, at: Micros, run_end: Micros) {
        if let (Timing::NotFor(limit), Some(open)) = (rule.timing, self.open)
            && at >= open.latest_trigger + limit.into()
        {
            self.close_forbidden_period(rule, at);
        }
        let open = self.open.get_or_insert(Period::starting(at));
        let is_late = rule.timing.limit().is_some_and(|it| at + it > run_end);
        open.late_triggers += u64::from(is_late);
        match rule.timing {
            // Several requests are counted in a period of fixed length.
            Timing::NotFor(_) if rule.count > 1 => {}
            Timing::NotFor(_) | Timing::Within(_) => open.latest_trigger = at,
            Timing::Never => {}
        }
    }

    fn close_forbidden_period(&mut self, rule: &EachAgent, at: Micros) {
        self.count_stopped_time(rule, at);
        if let Some(open) = self.open.take() {
            self.forbidden_for = self.forbidden_for + open.overlap(rule, Micros::ZERO, at);
        }
    }

    fn count_stopped_time(&mut self, rule: &EachAgent, until: Micros) {
        if let Some((open, stop)) = self.open.zip(self.stop)
            && matches!(stop.cause, StopCause::GaveUp | StopCause::Down)
        {
            self.stopped_for = self.stopped_for + open.overlap(rule, stop.since, until);
        }
    }

    /// Records a request that matches the reaction.
    pub fn react(&mut self, rule: &EachAgent, Reaction { started, at }: Reaction) {
        // A request that was already on its way is no reaction. One may start in the instant in
        // which the previous one ends.
        let is_request = rule.trigger.is_request();
        // The response to such a request can already show the effect of a step, such as a
        // revocation.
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
        if matches!(rule.timing, Timing::NotFor(_)) && rule.count == 1 {
            let trigger = if follows(open.latest_trigger) {
                open.latest_trigger
            } else {
                open.first_trigger
            };
            let waits = self.shortest_wait.into_iter().chain([at.since(trigger)]);
            self.shortest_wait = waits.min();
        }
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
            late_triggers,
            ..
        } = *open;
        match rule.timing {
            Timing::Within(limit) => {
                let deadline = first_trigger + limit.into();
                if at > deadline && self.is_revoked_before(deadline) {
                    return;
                }
                let delay = at.since(first_trigger);
                self.slowest = self.slowest.max(Some(delay));
                if at > deadline {
                    self.fail(first_trigger, deadline, delay);
                }
                self.open = (!follows(latest_trigger)).then(|| Period {
                    late_triggers: late_triggers.min(1),
                    ..Period::starting(latest_trigger)
                });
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
        let failure = Failure {
            trigger,
            at,
            duration,
        };
        self.failure = Some(failure.merge(self.failure));
    }

    /// Records that the scenario has revoked the agent. It then owes no reaction whose deadline is
    /// still to come.
    pub fn revoke(&mut self, at: Micros) {
        self.revoked_at.get_or_insert(at);
    }

    /// Records that the portal accepts a revoked agent again.
    pub fn reinstate(&mut self, rule: &EachAgent) {
        if let (Timing::Within(limit), Some(open)) = (rule.timing, self.open)
            && self.is_revoked_before(open.first_trigger + limit.into())
        {
            self.excuse_open_period();
        }
        self.revoked_at = None;
    }

    fn is_revoked_before(&self, deadline: Micros) -> bool {
        self.revoked_at.is_some_and(|at| at < deadline)
    }

    fn excuse_open_period(&mut self) {
        let start = self.open.take().map(|it| it.first_trigger);
        self.first_trigger.take_if(|first| Some(*first) == start);
        self.is_excused = true;
    }

    /// Records that the agent has stopped, or with `None` that it runs.
    pub fn set_stop(&mut self, rule: &EachAgent, cause: Option<StopCause>, at: Micros) {
        // A reboot changes nothing for an agent that has given up.
        let has_given_up = self.stop.is_some_and(|it| it.cause != StopCause::Down);
        if has_given_up && cause.is_some() {
            return;
        }
        self.count_stopped_time(rule, at);
        self.stop = cause.map(|cause| Stop {
            since: at,
            cause: match cause {
                StopCause::Rejected | StopCause::GaveUp if self.follows_trigger => {
                    StopCause::Trigger
                }
                cause => cause,
            },
        });
    }

    /// What the agent's triggers have shown so far.
    pub fn standing(mut self, rule: &EachAgent, observation: Observation) -> Standing {
        let now = observation.complete_until;
        // Any agent is silent between two syncs.
        let limit = rule.timing.limit().unwrap_or(observation.sync_interval);
        let mut standing = Standing::default();

        if let Some(open) = self.open {
            let deadline = match rule.timing {
                Timing::Within(_) | Timing::Never => open.first_trigger + limit,
                Timing::NotFor(_) => open.latest_trigger + limit,
            };
            if rule.requires_reaction() && self.is_revoked_before(deadline) {
                self.excuse_open_period();
            } else if let Some(since) = self.stopped_in_period(rule, StopCause::Rejected, now) {
                // Only a trigger whose whole period came before the rejection still counts.
                let is_cut_short =
                    |first: &mut Micros| rule.timing.limit().is_none_or(|it| *first + it > since);
                self.first_trigger.take_if(is_cut_short);
                self.is_excused = true;
            } else if now < deadline {
                standing.next_deadline = Some(deadline);
                standing.late_triggers = open.late_triggers;
            } else if rule.requires_reaction() {
                standing.is_missing = true;
                self.fail(open.first_trigger, deadline, now.since(open.first_trigger));
            }
        }

        let has_passed_deadline = self.first_trigger.is_some_and(|it| it + limit <= now);
        if !rule.requires_reaction() {
            let has_given_up = self.stopped_in_period(rule, StopCause::GaveUp, now);
            self.close_forbidden_period(rule, now);
            // A short reboot leaves enough time to see a violation.
            let was_mostly_stopped = self.stopped_for + self.stopped_for > self.forbidden_for;
            standing.is_absent =
                has_given_up.is_some() || (has_passed_deadline && was_mostly_stopped);
        }

        Standing {
            failure: self.failure,
            slowest: self.slowest,
            shortest_wait: self.shortest_wait,
            is_triggered: self.first_trigger.is_some(),
            has_passed_deadline,
            is_excused: self.is_excused,
            ..standing
        }
    }

    /// When the agent stopped for this cause, if the reaction was still forbidden afterwards.
    fn stopped_in_period(&self, rule: &EachAgent, cause: StopCause, now: Micros) -> Option<Micros> {
        let open = self.open.filter(|_| !rule.requires_reaction())?;
        let stop = self.stop.filter(|it| it.cause == cause)?;
        (open.overlap(rule, stop.since, now) > Micros::ZERO).then_some(stop.since)
    }
}

#[cfg(test)]
mod tests {
    use protocol::endpoint::Endpoint;
    use results::population::{AgentName, Reactions};

    use super::*;
    use crate::expect::expectation::Expected;
    use crate::scenario::validated::Scenario;

    const END: u64 = 100;

    /// The result for one agent whose syncs take a second each, and start at these times. They fail
    /// where the time is negative.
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
            monitor.request_ended(rule, &request, false, Micros::from_seconds(END));
        }
        let observation = Observation {
            complete_until: Micros::from_seconds(END),
            sync_interval: Micros::from_seconds(30),
            has_stopped: false,
            is_finished: true,
        };
        let name = || AgentName {
            cluster: "c".to_owned(),
            node: "n".to_owned(),
        };
        let mut sum = Reactions::default();
        let standing = monitor.standing(rule, observation);
        standing.count(rule, observation, name, &mut sum);
        match (sum.complied, sum.undecided, sum.failed.agents(), sum.late) {
            (0, 0, 0, 0) => "not triggered",
            (1, 0, 0, 0) if sum.late_triggers > 0 => "complied, with late triggers",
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
        let rows: [(&[i64], _); 11] = [
            (&[1, 2], "not triggered"),
            (&[-10, 20], "complied"),
            (&[-10, 21], "late"),
            (&[-10], "failed"),
            (&[-10, -18, 25], "late"),
            (&[-10, 12, -50], "failed"),
            (&[-10, 12, -95], "complied, with late triggers"),
            (&[-95], "undecided"),
            (&[-92, 94, -96], "undecided"),
            (&[-85, -95], "failed"),
            (&[-10, 30, -95], "late"),
        ];
        for (syncs, expected) in rows {
            assert_eq!(result(keys, syncs), expected, "{syncs:?}");
        }
    }

    #[test]
    fn forbidden_reaction_is_watched_after_every_trigger() {
        let keys = "after = 'error', never = 'sync', for = '10s'";
        let rows: [(&[i64], _); 7] = [
            (&[-10, 21], "complied"),
            (&[-10, 20], "failed"),
            (&[-10, 11], "failed"),
            (&[-10, -30, 35], "failed"),
            (&[-10, -95], "complied, with late triggers"),
            (&[-95], "undecided"),
            (&[-95, 98], "failed"),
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
