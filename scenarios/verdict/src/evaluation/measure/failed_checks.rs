//! Lists the failed checks of a run with their exchanges, and takes those that are declared as
//! expected out of the verdict. Also keeps the exchanges of the errors that no fault explains.

use protocol::endpoint::Endpoint;
use protocol::label::Label as _;
use results::invariant::{self, InvariantReport};
use results::traffic::{Occurrences, RecordedExchange};
use results::{
    ContentViolations, Declarations, Details, Evaluation, ExchangePool, ExpectedFailures,
    RunResult, Topic, Verdict, ViolationDetails,
};

use super::requirements::{Exemption, Requirement, Subject};
use super::unexplained_errors::unexplained_errors;
use scenario::expect::{Expectation, Expected, MetricOutcome};

pub(crate) struct FailedChecks<'a> {
    pub(crate) declarations: &'a Declarations,
    /// What became of each check that is declared to fail.
    pub(crate) expected: ExpectedFailures<'a>,
    pub(crate) failures: Vec<Failure<'a>>,
    pool: ExchangePool,
    by_kind: ContentViolations,
}

pub(crate) struct Failure<'a> {
    /// The name under which a declarations file can expect it.
    pub(crate) name: String,
    pub(crate) check: Check,
    /// The declared reason, if the failure is expected.
    pub(crate) expected: Option<&'a str>,
    pub(crate) exchanges: Vec<RecordedExchange>,
}

/// What has failed. Each has its own copy of the figures, because an expected failure is removed
/// from the result.
pub(crate) enum Check {
    Identities,
    Protocol(results::traffic::Violation, Occurrences),
    Invariant(InvariantReport),
    Requirement(Box<Evaluation>),
    Metric(Box<MetricOutcome>),
}

impl<'a> FailedChecks<'a> {
    pub(crate) fn new(declarations: &'a Declarations, details: &mut Details) -> Self {
        Self {
            declarations,
            expected: ExpectedFailures::new(&declarations.checks),
            failures: Vec::new(),
            pool: std::mem::take(&mut details.exchanges),
            by_kind: details.content_violations.clone(),
        }
    }

    /// Records the invariants and the protocol rules, and removes the expected failures among them
    /// from `result`. Its worst violations then come first. Returns the numbers of the removed
    /// invariants.
    pub(crate) fn record_invariants(&mut self, result: &mut RunResult) -> Vec<u8> {
        if result.fleet.duplicate_identities > 0 {
            self.record_duplicate_identities(result);
        }

        let responses = &mut result.fleet.responses;
        responses.violations.retain(|rule, occurrences| {
            let check = Check::Protocol(*rule, occurrences.clone());
            self.record_own_failure(rule.label(), check).is_none()
        });
        if result.run.portal.is_some() && responses.agents_with_document > 0 {
            for rule in results::traffic::Violation::all() {
                self.expected.record(rule.label(), Verdict::Pass);
            }
        }

        self.by_kind.put_worst_first(&mut result.referees);
        let mut removed = Vec::new();
        for report in &result.referees {
            let name = invariant::name(report.number);
            if report.breaches > 0 {
                let reason = self.record_own_failure(name, Check::Invariant(report.clone()));
                removed.extend(reason.map(|_| report.number));
            } else if report.judged > 0 {
                self.expected.record(name, Verdict::Pass);
            }
        }
        result
            .referees
            .retain(|report| !removed.contains(&report.number));
        removed
    }

    /// This failure cannot be declared, because agents that share an identity invalidate the other
    /// checks.
    fn record_duplicate_identities(&mut self, result: &RunResult) {
        let agents = result.fleet.doubled.names();
        let mut exchanges = self.pool.select(|topic| match topic {
            Topic::Agent(agent) => agents.contains(agent),
            _ => agents.is_empty() && *topic == Topic::Slow(Endpoint::Enroll),
        });
        for exchange in &mut exchanges {
            exchange.problem = None;
        }
        self.failures.push(Failure {
            name: "duplicate identities".to_owned(),
            check: Check::Identities,
            expected: None,
            exchanges,
        });
    }

    /// Returns an exemption if the requirement failed as declared.
    pub(super) fn record_requirement(
        &mut self,
        requirement: &Requirement<'_>,
    ) -> Option<Exemption<'a>> {
        let evaluation = &requirement.evaluation;
        let names = requirement.names();
        let name = match requirement.subject {
            Subject::Check(check) => &check.name,
            Subject::Expectation(_) => {
                let declared = &self.declarations.checks;
                let is_declared = |name: &&String| declared.iter().any(|it| it.name == **name);
                names.iter().find(is_declared).unwrap_or(&evaluation.text)
            }
        };
        if evaluation.verdict != Verdict::Fail {
            self.expected.record(name, evaluation.verdict);
            return None;
        }

        let check = match &requirement.metric {
            Some(metric) => Check::Metric(Box::new(metric.clone())),
            None => Check::Requirement(Box::new(evaluation.clone())),
        };
        let reason = match requirement.expectation() {
            Some(expectation) => {
                let exchanges = self.exchanges_of(expectation, requirement);
                self.record_failure(name, check, exchanges)
            }
            None => self.record_own_failure(name, check),
        };
        reason.map(|reason| Exemption::ExpectedFailure { reason })
    }

    /// Call this after all checks are recorded, and `details` has its incidents.
    pub(crate) fn store_unexplained_errors(&self, result: &RunResult, details: &mut Details) {
        let mut exchanges = unexplained_errors(&self.pool, result, &details.incidents);
        for known in self.failures.iter().flat_map(|failure| &failure.exchanges) {
            exchanges.retain(|exchange| exchange.key() != known.key());
        }
        details.unexplained_errors = exchanges;
    }

    /// The exchanges that illustrate a failed expectation.
    fn exchanges_of(
        &self,
        expectation: &Expectation,
        requirement: &Requirement<'_>,
    ) -> Vec<RecordedExchange> {
        let is_counted = |topic: &Topic| match (&expectation.expected, topic) {
            (Expected::Latency { .. }, Topic::OverLimit(index)) => *index == requirement.index,
            (
                Expected::Count { endpoint, .. }
                | Expected::Share { endpoint, .. }
                | Expected::Retries { endpoint, .. },
                Topic::Failed(failed, _),
            ) => endpoint.is_none_or(|only| only == *failed),
            (Expected::Throughput { endpoint, .. }, Topic::Failed(failed, _)) => endpoint == failed,
            _ => false,
        };
        let counted = self.pool.select(is_counted);
        // Requests within a latency limit would not explain its failure, and none explains that of
        // the target's own metric.
        if !counted.is_empty()
            || matches!(
                expectation.expected,
                Expected::Latency { .. } | Expected::Metric(_)
            )
        {
            return counted;
        }

        let violation = requirement.evaluation.broke.as_ref();
        let agents = violation.map_or(&[][..], ViolationDetails::agents);
        let is_named =
            |topic: &Topic| matches!(topic, Topic::Agent(agent) if agents.contains(agent));
        self.or_examples(self.pool.select(is_named))
    }

    /// For a check whose violating exchanges were recorded under its name.
    fn record_own_failure(&mut self, name: &str, check: Check) -> Option<&'a str> {
        let is_own = |topic: &Topic| matches!(topic, Topic::Check(check) if check == name);
        let exchanges = self.or_examples(self.pool.select(is_own));
        self.record_failure(name, check, exchanges)
    }

    /// Returns the declared reason, if the failure is expected.
    fn record_failure(
        &mut self,
        name: &str,
        check: Check,
        exchanges: Vec<RecordedExchange>,
    ) -> Option<&'a str> {
        let declaration = self.expected.record(name, Verdict::Fail);
        let expected = declaration.map(|declaration| declaration.reason.as_str());
        self.failures.push(Failure {
            name: name.to_owned(),
            check,
            expected,
            exchanges,
        });
        expected
    }

    /// Replaces an empty list. Errors are the most likely cause, and otherwise a sample shows what
    /// the portal sent.
    fn or_examples(&self, mut exchanges: Vec<RecordedExchange>) -> Vec<RecordedExchange> {
        if exchanges.is_empty() {
            exchanges = self.pool.select(|topic| matches!(topic, Topic::Failed(..)));
        }
        if exchanges.is_empty() {
            exchanges = self.pool.select(|topic| matches!(topic, Topic::Slow(_)));
            for exchange in &mut exchanges {
                exchange.problem = None;
            }
        }
        exchanges
    }
}
