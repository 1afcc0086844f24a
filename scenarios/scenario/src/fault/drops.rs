//! Recognizes the responses that the scenario itself drops, whose waits are not latencies.
//!
//! An agent cannot see why the embedded portal is silent. A response therefore counts as dropped if
//! a rule that drops responses may have selected its request, and no rule that delays them may have
//! caused the whole wait.

use std::time::Duration;

use protocol::outcome::{Class, Outcome};
use results::population::AgentName;
use results::traffic::Sample;
use results::{Micros, Window};

use super::effects::Silence;
use super::lifetime::lifetimes;
use super::rule::FaultRule;
use crate::scenario::validated::Scenario;
use crate::timeline::entry::{Action, Defect};

/// How late a step of a live run may take effect.
const STEP_LAG: Micros = Micros::from_seconds(2);

/// The parts of a scenario that can leave a request without a response.
#[derive(Debug)]
pub struct Drops {
    scenario: Scenario,
    rules: Vec<SilentRule>,
    /// From when agents may run a release that never syncs.
    silent_release: Option<Micros>,
}

/// A rule that drops or delays responses.
#[derive(Debug)]
struct SilentRule {
    /// When the rule may be active.
    window: Window,
    rule: FaultRule,
    silence: Silence,
}

impl Drops {
    /// `None` if the scenario drops nothing.
    pub fn of(scenario: &Scenario) -> Option<Self> {
        let end = Micros::from(scenario.duration);
        let profile = scenario
            .portal
            .profile
            .initial_rules(scenario.portal.chance);
        let timed = scenario.timeline.iter().filter(|step| step.once.is_none());
        let timed: Vec<_> = timed.map(|step| (step.at.into(), &step.action)).collect();

        let mut rules = Vec::new();
        let mut add = |window: Window, rule: &FaultRule| {
            if let Some(silence) = rule.fault.silence() {
                rules.push(SilentRule {
                    window,
                    rule: rule.clone(),
                    silence,
                });
            }
        };
        for lifetime in lifetimes(&profile, &timed, end) {
            add(lifetime.window, lifetime.rule());
        }

        let mut silent_release = None;
        for step in &scenario.timeline {
            match &step.action {
                Action::Inject(injection) if step.once.is_some() => {
                    add(
                        Window {
                            from: step.at.into(),
                            until: end,
                        },
                        &injection.rule,
                    );
                }
                Action::Release(release) if release.defect == Some(Defect::NeverSyncs) => {
                    silent_release.get_or_insert(step.at.into());
                }
                _ => {}
            }
        }

        let has_drops =
            silent_release.is_some() || rules.iter().any(|rule| rule.silence == Silence::Drops);
        has_drops.then(|| Self {
            scenario: scenario.clone(),
            rules,
            silent_release,
        })
    }

    /// Whether the scenario dropped the response to this request.
    pub fn contains(&self, request: &Sample, agent: &AgentName) -> bool {
        // An aborted request was still waiting.
        let outcome = match request.outcome {
            Outcome::Aborted => Outcome::TimedOutAnswer,
            outcome => outcome,
        };
        let mut is_dropped = outcome.class() == Class::TimedOut
            && self
                .silent_release
                .is_some_and(|from| from <= request.started);
        let mut delay = Duration::ZERO;
        for SilentRule {
            window,
            rule,
            silence,
        } in &self.rules
        {
            let may_apply = window.from <= request.ended
                && request.started <= window.until + STEP_LAG
                && rule.when.endpoint.is_none_or(|it| it == request.endpoint)
                && self.scenario.may_select(rule, agent);
            match silence {
                _ if !may_apply => {}
                Silence::Drops => is_dropped |= rule.fault.effects().outcomes.contains(&outcome),
                Silence::Delays => delay += rule.fault.effects().delay,
            }
        }
        // The wait for a timeout also includes connecting, and the delays of timers.
        let wait = request.ended.since(request.started);
        let may_be_delayed = outcome.class() == Class::TimedOut
            && !delay.is_zero()
            && Micros::from(delay) + STEP_LAG >= wait;
        is_dropped && !may_be_delayed
    }
}
