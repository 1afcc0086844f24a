//! Adds the findings to the result of a live run. `record` makes them, and learns here what the scenario did to the portal.

use record::internal::{Details, Disturbance, Effect, FindingKind, Observed, diagnose};
use record::micros::Window;
use record::{Decision, Exit, Micros, RunResult};

use crate::scenario::validated::Scenario;
use crate::timeline::entry::Action;

impl Scenario {
    /// Replaces the findings of an evaluated run. Only drift qualifies a PASS, because a longer run would fail.
    pub(crate) fn add_findings(
        &self,
        result: &mut record::internal::RunResult,
        mut decision: Decision,
    ) -> Decision {
        // A capacity search changes the load itself, and has its own findings.
        if result.capacity.is_some() {
            return decision;
        }
        result.details.findings.clear();
        let is_unreliable = !result.details.panics.is_empty()
            || !self.overloaded(result, &result.details).is_empty();
        if is_unreliable || self.has_unknown_faults(result) {
            return decision;
        }
        let findings = diagnose(&Observed {
            series: &result.series,
            breakdown: &result.details.breakdown,
            window: result.run.window,
            agents: result.fleet.agents,
            disturbances: &self.disturbances(result, &result.details),
        });
        let has_drift = findings.iter().any(|it| it.kind == FindingKind::Drift);
        if has_drift && decision.exit == Exit::Held {
            decision.reason.push_str("; the portal slowed down");
            result.set_decision(&decision);
        }
        result.details.findings = findings;
        decision
    }

    /// Whether the user added a fault rule to the embedded portal during the run. Its kind and its time are not recorded.
    fn has_unknown_faults(&self, result: &RunResult) -> bool {
        let rules = self.fault_rules();
        let mut triggered = result.portal.iter().flat_map(|portal| portal.struck.keys());
        triggered.any(|name| rules.iter().all(|known| known.rule.name != *name))
    }

    fn disturbances(&self, result: &RunResult, details: &Details) -> Vec<Disturbance> {
        let mut disturbances = Vec::new();
        let mut add = |effect, from, until| {
            let window = Window { from, until };
            disturbances.push(Disturbance { effect, window });
        };
        for fault in self.fault_periods(result) {
            let Window { from, until } = fault.window;
            if fault.delays {
                add(Effect::Delay, from, until);
            }
            add(Effect::Failures, from, until);
            // Agents that a fault held back return together.
            add(Effect::Load, until, until);
        }
        for (number, (entry, step)) in self.timeline.iter().zip(&result.timeline).enumerate() {
            let span = details.step_spans.iter().find(|span| span.step == number);
            let done = step.outcome_at(Micros(u64::MAX)).map(|it| (it.at, it.at));
            let Some((from, until)) = span.map(|span| (span.from, span.until)).or(done) else {
                continue;
            };
            if from > Micros::ZERO {
                add(Effect::Load, from, until);
            }
            match &entry.action {
                Action::Operation(_) | Action::Inject(_) | Action::Clear(_) => {}
                Action::Crash { lasts, .. } => add(Effect::Load, from, until + (*lasts).into()),
                Action::ResetPortal | Action::RestartPortal { .. } => {
                    add(Effect::Delay, from, until);
                    add(Effect::Change, from, until);
                }
                Action::SetDocument { .. }
                | Action::SetSite { .. }
                | Action::Revoke { .. }
                | Action::Release(_) => add(Effect::Change, from, until),
            }
        }
        disturbances
    }
}
