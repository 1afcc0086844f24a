//! Finds a deadline that no correct agent can meet, because its reaction is the next trigger.
//!
//! A fault such as `clock` or `delay` also affects the requests that succeed. Each of those starts
//! a new deadline, and the agent rightly sends nothing more until its next sync is due.

use std::time::Duration;

use protocol::endpoint::Endpoint;
use results::population::Protocol;

use super::{EachAgent, Timing, Trigger};
use crate::expect::expectation::Expectation;
use crate::fault::RuleDuration;
use crate::fault::effects::Symptom;
use crate::fault::rule::FaultRule;
use crate::format::form::leaf::duration_text;
use crate::scenario::validated::Scenario;
use crate::setup::population::Population;
use crate::timeline::entry::Action;

/// The shortest time between the regular syncs or check-ins of an agent, at tempo 1 (SYNC-1).
const INTERVAL_MIN: Duration = Duration::from_secs(25);
/// A deadline that leaves room for the next of them, at tempo 1.
const SUFFICIENT_DEADLINE: Duration = Duration::from_secs(60);

impl Scenario {
    /// Why no correct agent meets the deadline of an `each_agent` expectation, with the remedy.
    pub fn unmeetable_deadline(&self, expectation: &Expectation) -> Option<String> {
        let rule = expectation.each_agent()?;
        let (Trigger::FaultyRequest(name), Timing::Within(limit)) = (&rule.trigger, rule.timing)
        else {
            return None;
        };
        let Action::Inject(injection) = &self.trigger_step(rule)?.action else {
            return None;
        };
        let fault = &injection.rule;
        if !self.awaits_regular_request(rule) || !lets_requests_succeed(fault) {
            return None;
        }

        let populations = self.populations.iter().filter(|it| expectation.covers(it));
        let is_too_slow = |population: &Population| {
            let interval = INTERVAL_MIN.mul_f64(population.tempo);
            // A shorter fault may meet only requests that other work follows at once.
            let meets_idle_agents = match fault.lasts {
                RuleDuration::For(lasts) => lasts >= interval || self.timeline.len() == 1,
                RuleDuration::UntilCleared => true,
            };
            fault.affects(Some(regular_endpoint(population)))
                && meets_idle_agents
                && limit + fault.fault.effects().delay < interval
        };
        if !populations.clone().all(is_too_slow) {
            return None;
        }

        let tempo = populations.map(|it| it.tempo).reduce(f64::max)?;
        let longer =
            Duration::from_secs(SUFFICIENT_DEADLINE.mul_f64(tempo).as_secs_f64().ceil() as u64);
        let longer = format!("`within = \"{}\"`", duration_text(longer));
        let has_signatures = self
            .populations
            .iter()
            .any(|it| expectation.covers(it) && it.protocol == Protocol::Pbx);
        let remedy = if fault.fault.clock().is_some() && has_signatures {
            format!(
                "to time the clock's correction, write `after = \"clock_skew\"`, or else {longer}"
            )
        } else {
            format!("write {longer}")
        };
        Some(format!(
            "a successful request with fault `{name}` is a trigger too, and the agent's next request is not due within {}; {remedy}",
            duration_text(limit)
        ))
    }

    /// Whether every trigger needs a further request, which no other fault can bring forward.
    fn awaits_regular_request(&self, rule: &EachAgent) -> bool {
        let needs_success = rule.reaction.outcome.is_some_and(|it| it.is_success());
        rule.nth.is_none()
            && rule.during.to.is_none()
            && !rule.reaction.is_about_content()
            && (needs_success || self.fault_rules().len() == 1)
    }
}

fn lets_requests_succeed(rule: &FaultRule) -> bool {
    matches!(
        rule.fault.properties().symptom,
        Symptom::None | Symptom::ClockSkew | Symptom::Delayed(_)
    )
}

fn regular_endpoint(population: &Population) -> Endpoint {
    match population.protocol {
        Protocol::Pbx => Endpoint::Sync,
        Protocol::CheckIn => Endpoint::CheckIn,
    }
}
