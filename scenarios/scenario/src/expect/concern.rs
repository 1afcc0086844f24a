//! Says what each failed expectation measures, so that the diagnosis can find the incident that
//! explains it.

use protocol::endpoint::Endpoint;
use protocol::outcome::Outcome;
use results::diagnosis::{FailedExpectation, Measure};
use results::traffic::Gauge;
use results::{Bound, Evaluation, Micros, Window};

use super::Time;
use super::expectation::{Expectation, Expected, Outcomes};
use crate::scenario::validated::Scenario;

impl Scenario {
    /// The limits of the `latency` expectations on requests, each with an endpoint that it covers.
    pub fn latency_limits_by_endpoint(&self) -> Vec<(Endpoint, Micros)> {
        let mut limits = Vec::new();
        for expectation in &self.expect {
            if let Expected::Latency {
                of: Time::Service | Time::Response,
                endpoint,
                outcome,
                at_most,
                ..
            } = expectation.expected
                && outcome.is_none_or(Outcomes::is_success)
            {
                let all = Endpoint::ALL.iter();
                let covered = all.filter(|it| endpoint.is_none_or(|only| only == **it));
                limits.extend(covered.map(|it| (*it, at_most.into())));
            }
        }
        limits
    }
}

impl Expectation {
    /// `None` if no incident can explain the failure.
    pub fn concern(
        &self,
        index: usize,
        evaluation: &Evaluation,
        run: Window,
    ) -> Option<FailedExpectation> {
        // Incidents do not record the versions of their agents, and only the worst of several
        // repetitions is evaluated.
        if self.agent_version.is_some() || !self.each.is_empty() {
            return None;
        }
        let last_instant = |until: Micros| Window {
            from: until.since(Micros(1)),
            until,
        };
        let window = match self.expected {
            Expected::Enrolled { .. } => last_instant(run.until),
            Expected::Recovery { after, within, .. } => last_instant((after + within).into()),
            _ => self.expected.window(run),
        };
        let few = evaluation.naming_few();
        let violators = few.violation().map_or(&[][..], |it| it.agents());
        Some(FailedExpectation {
            index,
            measure: self.expected.excess(evaluation)?,
            endpoint: match self.expected {
                Expected::Enrolled { .. } => Some(Endpoint::Enroll),
                _ => self.expected.endpoint(),
            },
            window,
            population: self.population.clone(),
            violators: violators.iter().map(ToString::to_string).collect(),
        })
    }
}

impl Expected {
    /// What there was too much of. `None` if no incident can show that.
    fn excess(&self, evaluation: &Evaluation) -> Option<Measure> {
        let is_too_low = is_too_low(evaluation);
        let value = evaluation.figure?.number();
        let limit = evaluation.bound.limit().number();
        let absence = |share| Measure::Absence {
            length: Micros::ZERO,
            share,
        };
        match *self {
            Self::Latency {
                of: Time::Service | Time::Response,
                outcome,
                at_most,
                ..
            } => Some(Measure::Slower {
                limit: at_most.into(),
                outcome: match outcome {
                    None | Some(Outcomes::Successes) => None,
                    Some(Outcomes::Only(outcome)) => Some(outcome),
                    Some(_) => return None,
                },
            }),
            Self::Share {
                outcome: Outcomes::Successes,
                ..
            } if is_too_low => Some(Measure::Failures),
            Self::Share { outcome, .. } if is_too_low => outcome
                .is_success()
                .then(|| Measure::OtherOutcomes(outcome.label())),
            Self::Count { outcome, .. } if is_too_low => {
                outcome.is_success().then_some(absence(1.0 - value / limit))
            }
            Self::Share { outcome, .. }
            | Self::Count { outcome, .. }
            | Self::CountPerAgent { outcome, .. } => {
                (outcome != Outcomes::All).then(|| requests_with(outcome))
            }
            Self::Throughput {
                outcomes: Outcomes::Successes | Outcomes::Only(Outcome::Ok),
                ..
            } => is_too_low.then_some(absence(1.0 - value / limit)),
            Self::Throughput { outcomes, .. } if outcomes != Outcomes::All => {
                (!is_too_low).then(|| requests_with(outcomes))
            }
            Self::Retries { .. } => Some(Measure::Failures),
            Self::Agents { state, .. } => {
                (state == Gauge::BackingOff && !is_too_low).then_some(Measure::Failures)
            }
            Self::Staleness { at_most, .. } => Some(Measure::Absence {
                length: at_most.into(),
                share: 0.0,
            }),
            Self::SyncDeficit { .. } => Some(absence(value)),
            Self::Recovery { .. } => Some(absence(1.0 - value)),
            Self::Enrolled { .. } => {
                let agents = evaluation.of? as f64;
                is_too_low.then_some(absence((limit - value) / agents))
            }
            Self::Convergence { within, .. } => Some(Measure::LateDocuments {
                length: within.into(),
                share: 1.0 - value,
            }),
            Self::Latency { .. }
            | Self::Throughput { .. }
            | Self::Operations { .. }
            | Self::Updated { .. }
            | Self::Results { .. }
            | Self::Peak { .. }
            | Self::DuplicateIdentities { .. }
            | Self::Metric(_)
            | Self::EachAgent(_) => None,
        }
    }
}

fn requests_with(outcomes: Outcomes) -> Measure {
    match outcomes {
        Outcomes::Only(outcome) => Measure::Outcome(outcome),
        _ => Measure::AnyOutcomeOf(outcomes.candidates()),
    }
}

/// Whether the measured value is below a limit that it had to reach.
pub fn is_too_low(evaluation: &Evaluation) -> bool {
    match evaluation.bound {
        Bound::AtLeast(limit) | Bound::Exactly(limit) => evaluation
            .figure
            .is_some_and(|it| it.number() < limit.number()),
        Bound::AtMost(_) => false,
    }
}
