//! Says why an `each_agent` expectation is undecided, and what to change to get a verdict.

use std::time::Duration;

use results::population::Reactions;
use results::{Evaluation, Micros, Verdict, pluralize};

use super::{EachAgent, Trigger};
use crate::coverage::obstacles::INTERVAL_SECONDS;
use crate::expect::expectation::Expectation;
use crate::expect::withdraw_value;
use crate::scenario::validated::Scenario;

impl Scenario {
    /// The cause and the remedy, for a run that has reached its planned end.
    pub(super) fn undecided_text(
        &self,
        expectation: &Expectation,
        rule: &EachAgent,
        reactions: &Reactions,
    ) -> String {
        if reactions.triggered() == 0 {
            return match reactions.left_out {
                0 => rule.untriggered_text(self),
                agents => format!(
                    "no agent is left to judge, because the scenario had {} revoked or rejected; let some agents keep running, or make the rejection the trigger, as in `after = 401`",
                    pluralize(agents, "agent")
                ),
            };
        }

        let absent = (reactions.absent > 0).then(|| {
            format!(
                "{} had given up or had been down, which proves nothing; remove the fault or step that stops agents, or make it the trigger",
                pluralize(reactions.absent, "agent")
            )
        });
        let late = reactions.last_deadline.map(|deadline| {
            format!(
                "the run ended too early to decide for {}; {}",
                pluralize(reactions.undecided - reactions.absent, "agent"),
                self.longer_run(expectation, rule, reactions, deadline)
            )
        });
        let reasons: Vec<String> = absent.into_iter().chain(late).collect();
        reasons.join("; also, ")
    }

    /// The run that decides the agents whose triggers all came too late.
    fn longer_run(
        &self,
        expectation: &Expectation,
        rule: &EachAgent,
        reactions: &Reactions,
        last_deadline: Micros,
    ) -> String {
        let run_until = |time: Micros| {
            let whole_seconds = Micros::from_seconds(time.0.div_ceil(1_000_000));
            format!("run for at least {}", whole_seconds.format_elapsed())
        };
        if !rule.trigger.is_request() {
            return run_until(last_deadline);
        }

        // The requests of the next live run come at other times, so the advice allows for the
        // latest possible trigger.
        let to = rule.during.to.filter(|to| *to <= self.duration);
        let last_trigger = to.unwrap_or(self.duration);
        let interval = Duration::from_secs_f64(INTERVAL_SECONDS * self.largest_tempo());
        let limit = rule.timing.limit().unwrap_or(interval.into());
        let advice = run_until(last_deadline.max(Micros::from(last_trigger) + limit));

        // In the added time, another agent could meet its first trigger, and be too late again.
        let met_trigger = reactions.triggered() + reactions.left_out;
        if to.is_some() || met_trigger >= self.agents_in_scope(expectation) {
            return advice;
        }
        format!(
            "{advice}, and leave out the triggers after {} with `to`",
            Micros::from(last_trigger).format_elapsed()
        )
    }

    /// Withholds a pass that only says that no agent reported a version which no step publishes. An
    /// external portal may have its own releases, so this applies only to the embedded one.
    pub fn require_reaction_version(&self, expectation: &Expectation, evaluation: &mut Evaluation) {
        let is_required = expectation
            .each_agent()
            .is_some_and(EachAgent::requires_reaction);
        let shows_nothing = match evaluation.verdict {
            Verdict::Pass => !is_required,
            verdict => verdict == Verdict::NoData,
        };
        if shows_nothing && let Some(reason) = self.missing_reaction_version(expectation) {
            withdraw_value(evaluation, Verdict::NoData);
            evaluation.place = reason;
        }
    }
}

impl EachAgent {
    pub(crate) fn untriggered_text(&self, scenario: &Scenario) -> String {
        let remedy = match self.trigger {
            Trigger::Request(_) if scenario.timeline.is_empty() => {
                "add a step or a fault that causes it"
            }
            Trigger::Request(_) => {
                "no step or fault of the scenario caused it, so check their times and whom they select"
            }
            Trigger::FaultyRequest(_) => "check the fault's time and its `when`",
            Trigger::Step(_) | Trigger::FaultStart(_) => {
                "move it to a time at which the agents have started, and check whom it selects"
            }
            Trigger::Time(_) => {
                "choose a time at which the agents have started, or `after = \"0s\"` for all agents"
            }
        };
        let range = if self.during.is_unbounded() {
            ""
        } else {
            ", widen `from` and `to`"
        };
        let nth = if self.nth > Some(1) {
            ", lower `nth`"
        } else {
            ""
        };
        format!("no agent met the trigger; {remedy}{range}{nth}, or set `allow_empty = true`")
    }
}
