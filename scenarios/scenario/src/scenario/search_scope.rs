//! Chooses the parts of a scenario that a capacity search tests.

use protocol::endpoint::Endpoint;
use results::run::MetricLimit;

use crate::checks::invariants::InvariantSet;
use crate::expect::expectation::{Expectation, Expected};
use crate::expect::{Limit, Time};
use crate::scenario::validated::{NoScalableExpectation, Scenario};
use crate::setup::share::Share;

/// How a scenario was reduced for a search.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SearchScope {
    pub has_outage: bool,
    /// The parts that the search does not test.
    pub left_out: Vec<String>,
}

/// What a search does with an expectation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Role {
    EachSize,
    WholeSearch,
    /// Every search requires this anyway.
    BuiltIn,
    LeftOut,
}

impl Scenario {
    /// Removes the parts of the scenario that a capacity search does not use, and returns a warning
    /// for each.
    ///
    /// # Errors
    /// If no expectation can be evaluated at each fleet size.
    pub fn for_capacity(
        mut self,
        has_outage: bool,
    ) -> Result<(Self, Vec<String>), NoScalableExpectation> {
        let mut left_out = Vec::new();
        if !std::mem::take(&mut self.timeline).is_empty() {
            left_out.push("the timeline".to_owned());
        }
        for expectation in std::mem::take(&mut self.expect) {
            match role(&expectation, has_outage) {
                Role::EachSize if expectation.metric().is_some() && !self.spec.is_observed => {
                    left_out.push(format!("{} (needs --observe)", expectation.text()));
                }
                Role::EachSize | Role::WholeSearch => self.expect.push(expectation),
                Role::BuiltIn => {}
                Role::LeftOut => left_out.push(expectation.text()),
            }
        }
        if !has_outage && self.expect.iter().all(Expectation::covers_whole_search) {
            return Err(NoScalableExpectation(self.name));
        }

        let invariants = "the list `invariants`; violations still count";
        let warnings = left_out
            .iter()
            .map(String::as_str)
            .chain(self.has_own_invariants().then_some(invariants))
            .map(|part| format!("ignored in a capacity search: {part}"))
            .collect();
        self.referees = InvariantSet::Named([].into());
        // A search derives its times from the tempo.
        self.slowed_from = None;
        self.search_scope = Some(SearchScope {
            has_outage,
            left_out,
        });
        Ok((self, warnings))
    }
}

impl Expectation {
    /// Whether a search evaluates it once at its end, because no size can undo a violation.
    pub fn covers_whole_search(&self) -> bool {
        matches!(self.expected, Expected::DuplicateIdentities { .. })
    }
}

fn role(expectation: &Expectation, has_outage: bool) -> Role {
    match &expectation.expected {
        _ if expectation.covers_whole_search() => Role::WholeSearch,
        Expected::Enrolled { .. } => Role::BuiltIn,
        Expected::Recovery { .. } if has_outage => Role::BuiltIn,
        // Agents get other versions from the timeline.
        _ if expectation.agent_version.is_some() => Role::LeftOut,
        expected if applies_to_any_size(expected, has_outage) => Role::EachSize,
        _ => Role::LeftOut,
    }
}

/// Whether an expectation describes the steady state of a fleet of any size. Syncs are necessarily
/// missing during an outage. A minimum of errors describes a fault of the timeline, and a count of
/// successes the length of a run.
fn applies_to_any_size(expected: &Expected, has_outage: bool) -> bool {
    let is_periodic = matches!(
        expected.endpoint(),
        None | Some(Endpoint::Sync | Endpoint::CheckIn)
    );
    is_periodic
        && expected.during().is_unbounded()
        && match expected {
            Expected::Latency {
                of: Time::Connect, ..
            } => has_outage,
            Expected::Latency {
                of: Time::Lateness, ..
            } => false,
            Expected::Latency { outcome, .. } => outcome.is_none_or(|it| it.includes_successes()),
            Expected::Retries { .. }
            | Expected::Share {
                limit: Limit::AtMost(_),
                ..
            } => true,
            Expected::Share { outcome, limit, .. } => {
                outcome.includes_successes() || *limit == Limit::Exactly(Share::NONE)
            }
            Expected::Count {
                outcome,
                limit: Limit::AtMost(_) | Limit::Exactly(0),
                ..
            }
            | Expected::CountPerAgent { outcome, .. } => !outcome.includes_successes(),
            Expected::Metric(metric) => !matches!(metric.limit, MetricLimit::GrowsAtMost(_)),
            Expected::SyncDeficit { .. } | Expected::Staleness { .. } => !has_outage,
            _ => false,
        }
}
