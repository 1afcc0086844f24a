//! Measures the expectations and the checks of a scenario.

use std::collections::BTreeMap;

use results::MeasuredValue;
use results::diagnosis::{FailedExpectation, Measure};
use results::{Details, Evaluation, Micros, Quantity, RunResult, Verdict, Window};

use super::failed_checks::FailedChecks;
use crate::evaluation::diagnosis::related::RelatedIncident;
use crate::evaluation::rejection::Rejection;
use scenario::expect::each_agent::Stage;
use scenario::expect::{
    AgentCount, CoarsePeak, EarlyEnd, Evidence, Expectation, Expected, MetricOutcome, Omission,
    from_start,
};
use scenario::{ResponseCheck, Scenario, Skips};

/// An expectation or a check, with what the run showed about it.
#[derive(Debug)]
pub(crate) struct Requirement<'a> {
    /// Its position among the expectations of the result, where the checks come last.
    pub(crate) index: usize,
    pub(crate) subject: Subject<'a>,
    pub(crate) evaluation: Evaluation,
    /// For an expectation about each repetition of a step, the worst one.
    pub(crate) repetition: Option<Expectation>,
    /// The agents that make up its value, if that is a share of agents.
    pub(crate) agents: Option<AgentCount>,
    /// Whether it passes if there was nothing to measure.
    pub(crate) may_be_empty: bool,
    pub(crate) exemption: Option<Exemption<'a>>,
    pub(crate) omission: Option<Omission>,
    pub(crate) coarse_peak: Option<CoarsePeak>,
    /// For a `metric` expectation, the words for its value.
    pub(crate) metric: Option<MetricOutcome>,
    /// The incidents that explain or accompany its failure.
    pub(crate) incidents: Vec<RelatedIncident>,
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum Subject<'a> {
    Expectation(&'a Expectation),
    Check(&'a ResponseCheck),
}

/// Why the value of a requirement counts neither as a pass nor as a failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Exemption<'a> {
    /// The target or the agents cannot perform a step that it depends on.
    Skipped { is_optional: bool },
    /// `--tempo` left it too little time.
    ShortOfTime,
    /// It failed, as the user's declarations expect.
    ExpectedFailure { reason: &'a str },
}

impl<'a> Requirement<'a> {
    fn new(index: usize, subject: Subject<'a>, evaluation: Evaluation) -> Self {
        Self {
            index,
            subject,
            evaluation,
            repetition: None,
            agents: None,
            may_be_empty: false,
            exemption: None,
            omission: None,
            coarse_peak: None,
            metric: None,
            incidents: Vec::new(),
        }
    }

    pub(super) fn of_expectations(
        scenario: &'a Scenario,
        result: &RunResult,
        details: &Details,
    ) -> Vec<Self> {
        let meter = Meter::new(scenario, result, details);
        let expectations = scenario.expect.iter().enumerate();
        expectations
            .map(|(index, expectation)| meter.measure(index, expectation))
            .collect()
    }

    pub(crate) fn of_checks(
        scenario: &'a Scenario,
        details: &Details,
        failed_checks: &mut FailedChecks<'a>,
    ) -> Vec<Self> {
        let mut requirements = Vec::new();
        for (index, check) in (scenario.expect.len()..).zip(&scenario.checks) {
            let mut evaluation = check.evaluate(details.checks.get(&check.name));
            evaluation.measured = evaluation.figure.map(|value| MeasuredValue {
                worst_agent: evaluation
                    .violation()
                    .and_then(|it| it.agents().first().cloned()),
                ..MeasuredValue::new(check.name.clone(), value, evaluation.bound)
            });
            let mut requirement = Self {
                may_be_empty: check.allow_empty,
                ..Self::new(index, Subject::Check(check), evaluation)
            };
            requirement.exemption = failed_checks.record_requirement(&requirement);
            requirements.push(requirement);
        }
        requirements
    }

    /// Finds out whether an expectation is skipped, or has failed as declared.
    pub(super) fn apply_exemptions(
        &mut self,
        skips: Skips<'_, '_>,
        failed_checks: &mut FailedChecks<'a>,
        result: &RunResult,
    ) {
        let has_documents = result.fleet.responses.agents_with_document > 0;
        if let Some(expectation) = self.expectation()
            && let Some(skip) = skips.expectation(expectation, has_documents)
        {
            skips.mark_skipped(expectation, &mut self.evaluation);
            self.exemption = Some(Exemption::Skipped {
                is_optional: skip.is_optional,
            });
        } else if self.exemption.is_none() {
            self.exemption = failed_checks.record_requirement(self);
        }
    }

    /// `None` for a check.
    pub(crate) fn expectation(&self) -> Option<&'a Expectation> {
        match self.subject {
            Subject::Expectation(expectation) => Some(expectation),
            Subject::Check(_) => None,
        }
    }

    /// The expectation, or its worst repetition.
    pub(crate) fn measured_expectation(&self) -> Option<&Expectation> {
        self.repetition.as_ref().or(self.expectation())
    }

    /// The texts by which a declarations file may name an expectation.
    pub(super) fn names(&self) -> Vec<String> {
        let names =
            |expectation: &Expectation| expectation.names_after_run(self.repetition.as_ref());
        self.expectation().map(names).unwrap_or_default()
    }

    pub(crate) fn has_passed(&self) -> bool {
        self.evaluation.verdict == Verdict::Pass
    }

    /// Whether it has failed in a way that counts.
    pub(crate) fn has_failed(&self) -> bool {
        self.evaluation.verdict == Verdict::Fail && self.exemption.is_none()
    }

    /// Its failure, if an incident could explain that. `run` is the measurement window.
    pub(crate) fn as_failure(&self, run: Window) -> Option<FailedExpectation> {
        if !self.has_failed() {
            return None;
        }
        match self.subject {
            Subject::Expectation(expectation) => {
                expectation.concern(self.index, &self.evaluation, run)
            }
            Subject::Check(check) => Some(FailedExpectation {
                index: self.index,
                measure: Measure::FailedCheck(check.name.clone()),
                endpoint: None,
                window: from_start(Micros(u64::MAX)),
                population: None,
                violators: Vec::new(),
            }),
        }
    }
}

/// Numbers the measured values whose names would be equal. Those of expectations without data are
/// counted too, so that a name means the same in every run of a scenario.
pub(super) fn make_names_unique(requirements: &mut [Requirement<'_>]) {
    let mut counts = BTreeMap::<String, u64>::new();
    for requirement in requirements {
        let name = match requirement.subject {
            Subject::Expectation(expectation) => expectation.short_name(),
            Subject::Check(check) => check.name.clone(),
        };
        let count = counts.entry(name).or_default();
        *count += 1;

        let evaluation = &mut requirement.evaluation;
        evaluation.measured.take_if(|_| evaluation.figure.is_none());
        if let (Some(measured), 2..) = (&mut evaluation.measured, *count) {
            measured.name += &format!(" #{count}");
        }
    }
}

/// Measures the expectations of one run.
struct Meter<'a, 'r> {
    scenario: &'a Scenario,
    result: &'r RunResult,
    details: &'r Details,
    evidence: Evidence<'r>,
    early_end: Option<EarlyEnd>,
}

impl<'a, 'r> Meter<'a, 'r> {
    fn new(scenario: &'a Scenario, result: &'r RunResult, details: &'r Details) -> Self {
        let evidence = Evidence::from(result);
        let early_end = if result.stopped.is_some() {
            Some(EarlyEnd::Stopped)
        } else {
            (evidence.window.until < scenario.window().until).then_some(EarlyEnd::Interrupted)
        };
        Self {
            scenario,
            result,
            details,
            evidence,
            early_end,
        }
    }

    fn measure(&self, index: usize, expectation: &'a Expectation) -> Requirement<'a> {
        if let Some(requirement) = self.measure_metric(index, expectation) {
            return requirement;
        }
        let mut requirement = self
            .measure_each_agent(index, expectation)
            .unwrap_or_else(|| self.measure_statistic(index, expectation));

        // Only an external target can supply a version that the scenario lacks.
        let can_match = self.result.run.portal.is_some()
            || (self.scenario.unmatched_selector(expectation).is_none()
                && self
                    .scenario
                    .missing_reaction_version(expectation)
                    .is_none());
        let reactions = self.details.reactions_of(index);
        let is_undecided = reactions.is_some_and(|reactions| reactions.triggered() > 0);
        requirement.may_be_empty = expectation.allow_empty && can_match && !is_undecided;
        requirement
    }

    /// `None` for any other kind of expectation.
    fn measure_metric(
        &self,
        index: usize,
        expectation: &'a Expectation,
    ) -> Option<Requirement<'a>> {
        let observed = &self.details.observed;
        let end = self.evidence.window.until;
        let outcome = self
            .scenario
            .evaluate_metric(index, observed, end, Stage::Finished)?;
        let evaluation = outcome.evaluation.clone();
        Some(Requirement {
            may_be_empty: expectation.allow_empty && outcome.is_absent,
            metric: Some(outcome),
            ..Requirement::new(index, Subject::Expectation(expectation), evaluation)
        })
    }

    /// `None` for any other kind of expectation.
    fn measure_each_agent(
        &self,
        index: usize,
        expectation: &'a Expectation,
    ) -> Option<Requirement<'a>> {
        let scenario = self.scenario;
        let stage = match self.early_end {
            Some(_) => Stage::CutShort,
            None => Stage::Finished,
        };
        let mut evaluation = scenario.evaluate_each_agent(index, self.details, stage)?;
        if stage == Stage::Finished && self.result.run.portal.is_none() {
            scenario.require_reaction_version(expectation, &mut evaluation);
        }

        let is_short = scenario.excuse_slow_tempo(expectation, &self.evidence, &mut evaluation);
        let reactions = self.details.reactions_of(index);
        evaluation.measured =
            reactions.and_then(|it| expectation.measured_reaction(it, &evaluation));
        Some(Requirement {
            exemption: is_short.then_some(Exemption::ShortOfTime),
            ..Requirement::new(index, Subject::Expectation(expectation), evaluation)
        })
    }

    fn measure_statistic(&self, index: usize, expectation: &'a Expectation) -> Requirement<'a> {
        let scenario = self.scenario;
        let evidence = scenario.evidence_for(index, &self.evidence, &self.details.cohorts);
        let evaluate = |expectation: &Expectation| match self.early_end {
            Some(_) => expectation.evaluate_cut_short(&evidence),
            None => expectation.evaluate(&evidence),
        };
        let mut evaluation = Rejection::of(self.result)
            .filter(|rejection| rejection.has_stopped_run())
            .and_then(|_| {
                crate::evaluation::rejection::failure_without_hosts(
                    scenario,
                    expectation,
                    &evidence,
                )
            })
            .unwrap_or_else(|| evaluate(expectation));
        if evaluation.figure.is_none() && self.has_rejected_update(expectation) {
            evaluation.figure = Some(Quantity::Count(0));
            evaluation.of = Some(expectation.updatable_agents(&evidence));
            evaluation.verdict = evaluation.bound.verdict(evaluation.figure);
        }
        let coarse_peak = match self.early_end {
            Some(_) => None,
            None => expectation.decide_sparse_peak(&evidence, &mut evaluation),
        };

        if evaluation.verdict != Verdict::Fail
            && expectation.selected_no_agent(&evidence)
            && let Some(reason) = scenario.unmatched_selector(expectation)
        {
            evaluation.verdict = Verdict::NoData;
            evaluation.figure = None;
            evaluation.place = reason;
        } else {
            scenario.explain_missing_data(expectation, &evidence, self.early_end, &mut evaluation);
        }

        let is_short = scenario.excuse_slow_tempo(expectation, &evidence, &mut evaluation);
        let worst = expectation.find_worst_repetition(evaluate);
        let repetition = worst.map(|(repetition, _)| repetition);
        let measured = repetition.as_ref().unwrap_or(expectation);
        evaluation.measured = measured.measured_value(&evidence, &evaluation);
        Requirement {
            agents: measured.agent_count(&evidence, &evaluation),
            repetition,
            exemption: is_short.then_some(Exemption::ShortOfTime),
            omission: expectation.omission(&evidence, &evaluation),
            coarse_peak,
            ..Requirement::new(index, Subject::Expectation(expectation), evaluation)
        }
    }

    /// Whether the expectation's agents were asked to update, and got as far as a manifest that a
    /// fault can have forged. An agent that rejects a manifest never begins the update.
    fn has_rejected_update(&self, expectation: &Expectation) -> bool {
        let Expected::Updated { to, .. } = &expectation.expected else {
            return false;
        };
        let received = self
            .details
            .node_effects
            .received_manifests
            .get(to.as_str());
        let mut populations = received.into_iter().flatten();
        self.early_end.is_none()
            && expectation.agent_version.is_none()
            && self.scenario.missing_update(to, false).is_none()
            && populations.any(|population| expectation.includes(population))
    }
}
