//! Says why an expectation had nothing to measure, and what to change.

use protocol::endpoint::Endpoint;
use record::series::Gauge;
use record::{Evaluation, Verdict};

use super::expectation::{Expectation, Expected};
use super::{Evidence, Time};
use crate::scenario::validated::Scenario;

/// Why a run ended before its time.
#[derive(Debug, Clone, Copy)]
pub(crate) enum EarlyEnd {
    /// The user ended it.
    Interrupted,
    /// It stopped itself, for a reason that the verdict gives together with its remedy.
    Stopped,
}

impl Scenario {
    /// Adds the cause and the remedy to a final evaluation that has no value.
    pub(crate) fn explain_missing_data(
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
            None => self
                .impossibility(expectation)
                .unwrap_or_else(|| expectation.missing_data()),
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
    fn missing_data(&self) -> String {
        let fixed = match &self.expected {
            Expected::Latency {
                of: Time::Connect, ..
            } => {
                "no connection was opened; use `loadgen run`, and a time range with the agents' start"
            }
            Expected::Latency {
                outcome: Some(outcome),
                ..
            } => {
                return format!(
                    "no {} ended as `{outcome}`; inject a fault that causes it, or change `outcome`",
                    self.request_noun()
                );
            }
            Expected::Latency { .. } | Expected::Retries { .. } => {
                return self.missing_requests("succeeded");
            }
            Expected::Count { .. }
            | Expected::CountPerAgent { .. }
            | Expected::Share { .. }
            | Expected::Throughput { .. } => return self.missing_requests("ended"),
            Expected::Updated { to, .. } => {
                return format!(
                    "no agent tried to update to {to}; demand it earlier, or set `allow_empty = true` if none should"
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
            Expected::EachAgent(rule) => return rule.untriggered_text(),
            Expected::DuplicateIdentities { .. } => {
                "no agent enrolled; start the agents earlier, or fix their enrollment"
            }
        };
        fixed.to_owned()
    }

    fn request_noun(&self) -> String {
        match self.expected.endpoint() {
            Some(endpoint) => format!("{} request", endpoint.label()),
            None => "request".to_owned(),
        }
    }

    fn missing_requests(&self, verb: &str) -> String {
        let remedy = match self.expected.endpoint() {
            _ if self.agent_version.is_some() => "widen the time range or `agent_version`",
            Some(Endpoint::Enroll) => "include the agents' start with `from = \"0s\"`",
            Some(Endpoint::Events) => "add an `operation` step in that time",
            Some(Endpoint::RotateKey) => "queue `agent.rotate_key` in that time",
            Some(Endpoint::Manifest) => "set a document with a new release in that time",
            Some(Endpoint::Sync | Endpoint::CheckIn) | None => {
                "widen the time range, or start the agents earlier"
            }
        };
        format!("no {} {verb}; {remedy}", self.request_noun())
    }
}
