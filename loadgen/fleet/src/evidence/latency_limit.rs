//! Recognizes the requests that exceed the limit of a latency expectation.

use protocol::outcome::Outcome;
use results::population::{ViolationKind, ViolationRule};
use results::traffic::Sample;
use results::{Micros, Window};
use scenario::Scenario;
use scenario::expect::{Expectation, Expected};

/// The limit of one latency expectation.
#[derive(Debug, Clone)]
pub(crate) struct LatencyLimit {
    /// The index of the expectation in its scenario.
    expectation: usize,
    /// The population that it evaluates, if not the whole fleet.
    pub(crate) population: Option<String>,
    /// See [`Scenario::cohort_of`].
    pub(crate) cohort: Option<usize>,
    rule: ViolationRule,
    /// Without an `outcome`, the expectation also counts slow failures, although its rule is about
    /// `ok`.
    counts_every_outcome: bool,
}

/// A request's time that is above a limit.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Excess {
    /// The index of the expectation.
    pub(super) expectation: usize,
    /// Which time of the request was measured.
    name: &'static str,
    pub(super) measured: Micros,
    limit: Micros,
}

impl LatencyLimit {
    /// The limits on a request's times. Lateness is the generator's own, so no exchange can explain
    /// it.
    pub(crate) fn all(scenario: &Scenario) -> Vec<Self> {
        let limit = |(index, expectation): (usize, &Expectation)| {
            let Expected::Latency { outcome, .. } = expectation.expected else {
                return None;
            };
            Some(Self {
                expectation: index,
                population: expectation.population.clone(),
                cohort: scenario.cohort_of(index),
                rule: expectation
                    .expected
                    .violation_criterion(scenario.window())?,
                counts_every_outcome: outcome.is_none(),
            })
        };
        scenario
            .expect
            .iter()
            .enumerate()
            .filter_map(limit)
            .collect()
    }

    /// `window` is the run's measurement window.
    pub(crate) fn check(&self, request: &Sample, window: Window) -> Option<Excess> {
        let (name, limit) = match self.rule.what {
            ViolationKind::Service(_, limit) => ("service time", limit),
            ViolationKind::Response(_, limit) => ("response time", limit),
            ViolationKind::Connect(limit) => ("connect time", limit),
            ViolationKind::Ended(_)
            | ViolationKind::Unsuccessful
            | ViolationKind::Is(_)
            | ViolationKind::IsNot(_)
            | ViolationKind::WithoutSync(_)
            | ViolationKind::WithoutDocument(_) => return None,
        };
        let mut request = *request;
        if self.counts_every_outcome {
            request.outcome = Outcome::Ok;
        }
        Some(Excess {
            expectation: self.expectation,
            name,
            measured: self.rule.check_request(&request, window)?,
            limit,
        })
    }
}

impl std::fmt::Display for Excess {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self {
            name,
            measured,
            limit,
            ..
        } = self;
        write!(f, "a {name} of {measured}, above the limit of {limit}")
    }
}
