//! Says why an expectation had nothing to measure, and what to change.

use protocol::endpoint::Endpoint;
use results::traffic::Gauge;
use results::{Evaluation, Verdict};

use super::describe::request;
use super::expectation::{Expectation, Expected, Outcomes};
use super::measure::{completed, successes};
use super::metric::NEEDS_OBSERVE;
use super::{Evidence, Time};
use crate::scenario::validated::Scenario;
use crate::timeline::entry::Action;

const STEP_HAD_NO_EFFECT: &str = "check that the step selects these agents after their enrollment, and early enough for this time range";

/// Why a run ended before its time.
#[derive(Debug, Clone, Copy)]
pub enum EarlyEnd {
    /// The user ended it.
    Interrupted,
    /// It stopped itself, for a reason that the verdict gives together with its remedy.
    Stopped,
}

impl Scenario {
    /// Adds the cause and the remedy to a final evaluation that has no value.
    pub fn explain_missing_data(
        &self,
        expectation: &Expectation,
        evidence: &Evidence<'_>,
        early_end: Option<EarlyEnd>,
        evaluation: &mut Evaluation,
    ) {
        if evaluation.verdict != Verdict::NoData
            || evaluation.figure.is_some()
            || expectation.allow_empty
        {
            return;
        }
        let explanation = match early_end {
            Some(EarlyEnd::Interrupted) => "the run ended early; let it finish".to_owned(),
            Some(EarlyEnd::Stopped) => "the run stopped early".to_owned(),
            // The evaluation has discarded its value, and says why.
            None if expectation.has_measurement(evidence) => return,
            None => self.impossibility(expectation).unwrap_or_else(|| {
                expectation.within_population(evidence, |it| expectation.missing_data(self, it))
            }),
        };
        evaluation.place += &format!("; {explanation}");
    }
}

impl Expectation {
    fn has_measurement(&self, evidence: &Evidence<'_>) -> bool {
        self.repetitions().iter().all(|repetition| {
            repetition.within_population(evidence, |it| repetition.expected.measure(it).is_some())
        })
    }

    /// The cause, and then the remedy.
    fn missing_data(&self, scenario: &Scenario, evidence: &Evidence<'_>) -> String {
        // A cohort has no requests either if its agents have other versions.
        let is_silent = evidence.account.total().started == 0 && self.agent_version.is_none();
        let has_step = scenario.timeline.iter().any(|step| {
            matches!(step.action, Action::Operation(_) | Action::Release(_))
                && self.depends_on(step)
        });
        let fixed = match &self.expected {
            Expected::EachAgent(rule) => return rule.untriggered_text(scenario),
            // `Scenario::evaluate_metric` knows the exact reason.
            Expected::Metric(_) => NEEDS_OBSERVE,
            Expected::Agents {
                state: Gauge::Connected,
                ..
            } if evidence
                .series
                .shares_during(evidence.window, Gauge::Connected)
                .next()
                .is_none() =>
            {
                "no connection was observed; use `loadgen run`, because virtual time has none"
            }
            _ if is_silent => "these agents sent no request; start them earlier, or run longer",
            Expected::Latency {
                of: Time::Connect, ..
            } => {
                "no connection was opened; use `loadgen run`, and a time range with the agents' start"
            }
            Expected::Latency { outcome, .. } => {
                return self.missing_outcome(scenario, *outcome, has_step, evidence);
            }
            Expected::Retries { .. } => {
                return self.missing_outcome(scenario, None, has_step, evidence);
            }
            Expected::Count { .. }
            | Expected::CountPerAgent { .. }
            | Expected::Share { .. }
            | Expected::Throughput { .. } => return self.missing_requests(has_step, evidence),
            Expected::Updated { to, .. } => {
                return format!(
                    "no agent tried to update to {to}; demand it earlier, or set `allow_empty = true` if none should"
                );
            }
            Expected::Operations { kind, .. } if has_step => {
                return format!(
                    "no `{kind}` operation was queued for these agents; {STEP_HAD_NO_EFFECT}"
                );
            }
            Expected::Results { .. } if has_step => {
                return format!(
                    "the portal showed no result for these agents; {STEP_HAD_NO_EFFECT}"
                );
            }
            Expected::Operations { kind, .. } => {
                return format!(
                    "no `{kind}` operation was queued for these agents; add an `operation` step for them"
                );
            }
            Expected::Results { .. } => {
                "the portal showed no result for these agents; add an `operation` step for them, whose result the target returns"
            }
            Expected::Convergence { .. }
            | Expected::Agents {
                state: Gauge::Converged,
                ..
            } => {
                "no agent had a document to apply for long enough; set one earlier for these agents, or run longer"
            }
            Expected::Recovery { .. } => {
                "no agent was running at that time; move `after` to a time when some are"
            }
            Expected::Staleness { .. } | Expected::SyncDeficit { .. } => {
                "no sync was due; widen the time range, or start the agents earlier"
            }
            Expected::Peak { .. } => {
                "no request was sent to compare with; widen the time range or `steady`"
            }
            Expected::Enrolled { .. } | Expected::Agents { .. } => {
                "no agent was observed; widen the time range, or run longer"
            }
            Expected::DuplicateIdentities { .. } => {
                "no agent enrolled; start the agents earlier, or fix their enrollment"
            }
        };
        fixed.to_owned()
    }

    /// For an expectation that needs requests with `outcome`, or else successful ones.
    fn missing_outcome(
        &self,
        scenario: &Scenario,
        outcome: Option<Outcomes>,
        has_step: bool,
        evidence: &Evidence<'_>,
    ) -> String {
        let counts = self.expected.outcome_counts(evidence).unwrap_or_default();
        let request = request(self.expected.endpoint());
        match outcome {
            _ if completed(&counts) == 0 => self.missing_requests(has_step, evidence),
            Some(outcome) if !outcome.is_success() || successes(&counts) > 0 => {
                let remedy = if scenario.fault_rules().is_empty() {
                    "inject a fault that causes it"
                } else {
                    "check that a fault causes it in this time"
                };
                format!("no {request} ended as `{outcome}`; {remedy}, or change `outcome`")
            }
            _ if successes(&counts) == 0 => {
                format!("no {request} succeeded; end their failures before the time range ends")
            }
            _ => format!("no {request} was timed; widen the time range"),
        }
    }

    /// `has_step` if the timeline has a step that should cause them.
    fn missing_requests(&self, has_step: bool, evidence: &Evidence<'_>) -> String {
        let endpoint = self.expected.endpoint();
        let all = evidence.account.total();
        // Relabelled requests do not show which of them succeeded.
        let shows_successes = self.relabelling().is_none();
        let has_only_failures = shows_successes && all.successes() == 0;
        let mut remedy = match endpoint {
            _ if all.started == 0 => "change `agent_version`, or make agents update to it earlier",
            Some(Endpoint::Enroll) => "include the agents' start with `from = \"0s\"`",
            _ if has_only_failures => "no other request succeeded, so end those failures first",
            Some(Endpoint::Events | Endpoint::RotateKey | Endpoint::Manifest) if has_step => {
                STEP_HAD_NO_EFFECT
            }
            Some(Endpoint::Events) => "add an `operation` step in that time",
            Some(Endpoint::RotateKey) => "queue `agent.rotate_key` in that time",
            Some(Endpoint::Manifest) => "publish and set a new release in that time",
            _ if self.agent_version.is_some() => "widen the time range or `agent_version`",
            Some(Endpoint::Sync | Endpoint::CheckIn) | None => {
                "widen the time range, or start the agents earlier"
            }
        }
        .to_owned();

        // Only a sync tells an agent to send these.
        let follows_sync = matches!(
            endpoint,
            Some(Endpoint::Events | Endpoint::RotateKey | Endpoint::Manifest)
        );
        let window = self.expected.window(evidence.window);
        let syncs = evidence.series.ended_during(window, Some(Endpoint::Sync));
        let has_no_syncs = shows_successes && successes(&syncs) == 0;
        // A cohort's metrics do not show unfinished operations.
        let may_lack_syncs =
            has_no_syncs || self.needs_cohort() || evidence.unfinished_operations() > 0;
        if follows_sync && !has_only_failures && may_lack_syncs {
            remedy += ", and let the agents sync afterwards";
        }
        format!("no {} ended; {remedy}", request(endpoint))
    }
}
