//! Separate metrics for each expectation that selects agents by version.

use std::collections::BTreeMap;

use protocol::id::AgentVersion;
use record::fleet::{Fleet, PopulationMetrics};
use record::offenders::{Offenders, ViolationRule};
use record::series::Gauge;
use record::{Label as _, Micros, Recorder, Sample};
use scenario::internal::{Expected, Scenario, VersionRange};

use super::MetricsCollector;
use super::agent::AgentViolations;

/// The agents whose latest report has a version in the range of one expectation.
#[derive(Debug, Clone)]
pub(super) struct Cohort {
    /// The index of that expectation.
    expectation: usize,
    range: VersionRange,
    /// By agent. Missing entries are false.
    members: Vec<bool>,
    recorder: Recorder,
    /// Whether the expectation is about states, and not about requests.
    counts_states: bool,
    criterion: Option<ViolationRule>,
    /// By agent.
    violations: BTreeMap<usize, AgentViolations>,
}

impl Cohort {
    /// The cohorts of a collector whose agents are in `scope`.
    pub(super) fn all(scenario: &Scenario, scope: Option<&str>) -> Vec<Self> {
        let expectations = scenario.expect.iter().enumerate();
        let in_scope = expectations.filter(|(_, expectation)| {
            expectation.population.is_none() || expectation.population.as_deref() == scope
        });
        let cohorts = in_scope.filter_map(|(index, expectation)| {
            Some(Self {
                expectation: index,
                range: expectation.agent_version.clone()?,
                members: Vec::new(),
                recorder: Recorder::new(scenario.window()).with_windows(scenario.excerpts()),
                counts_states: matches!(expectation.expected, Expected::Agents { .. }),
                criterion: expectation.expected.violation_criterion(scenario.window()),
                violations: BTreeMap::new(),
            })
        });
        cohorts.collect()
    }

    fn has(&self, index: usize) -> bool {
        self.members.get(index) == Some(&true)
    }

    /// The duration of the agent's violation, for the caller to update.
    fn violation(&mut self, index: usize, at: Micros) -> &mut Micros {
        self.violations.entry(index).or_default().record(0, at)
    }
}

impl MetricsCollector {
    pub(super) fn assign_cohorts(&mut self, index: usize, version: &AgentVersion) {
        for cohort in &mut self.cohorts {
            cohort.members.resize(self.agents.len(), false);
            cohort.members[index] = cohort.range.contains(version);
        }
    }

    pub(super) fn record_in_cohorts(&mut self, index: usize, request: &Sample, is_injected: bool) {
        for cohort in self
            .cohorts
            .iter_mut()
            .filter(|cohort| cohort.has(index) && !cohort.counts_states)
        {
            cohort.recorder.planned(request.endpoint, request.intended);
            cohort.recorder.started(request.endpoint, request.started);
            if is_injected {
                cohort.recorder.ended_injected(request);
            } else {
                cohort.recorder.ended(request);
            }
            if let Some(duration) = cohort
                .criterion
                .and_then(|rule| rule.check_request(request, self.window))
            {
                let longest = cohort.violation(index, request.ended);
                *longest = duration.max(*longest);
            }
        }
    }

    /// An agent with another version counts as `waiting`, so that shares remain those of all agents.
    pub(super) fn read_cohort_gauges(&mut self, at: Micros) {
        for cohort in self
            .cohorts
            .iter_mut()
            .filter(|cohort| cohort.counts_states)
        {
            let violating = cohort
                .criterion
                .and_then(|rule| rule.state(at, self.window));
            let mut counts = record::label::ByLabel::<Gauge, u64>::default();
            for (index, agent) in self.agents.iter().enumerate() {
                let is_member = cohort.has(index);
                let matches = |gauge| {
                    if is_member {
                        agent.matches_gauge(gauge)
                    } else {
                        gauge == Gauge::Waiting
                    }
                };
                for gauge in Gauge::all() {
                    counts[*gauge] += u64::from(matches(*gauge));
                }
                if violating.is_some_and(|(state, value)| matches(state) == value) {
                    let duration = cohort.violation(index, at);
                    *duration = *duration + Micros::from_seconds(1);
                }
            }
            for (gauge, count) in counts.counted() {
                cohort.recorder.gauge(gauge, at, count);
            }
        }
    }

    /// The metrics of each cohort so far, by the index of its expectation.
    pub(super) fn cohort_metrics(&self) -> BTreeMap<usize, PopulationMetrics> {
        let metrics = |cohort: &Cohort| {
            let mut offenders = cohort.criterion.map(Offenders::of);
            if let Some(Offenders { agents, .. }) = &mut offenders {
                for (index, violations) in &cohort.violations {
                    let violation = violations.0[0];
                    agents.record_at(violation.since, violation.duration, || self.name(*index));
                }
                agents.attach_histories(&mut |name| self.history_of(name));
            }
            let mut fleet = Fleet {
                agents: self.fleet.agents,
                unwanted: Vec::from_iter(offenders),
                ..Fleet::default()
            };
            // Without a document, no agent counts as converged or not.
            fleet.convergence.owed = self.fleet.convergence.owed;
            let requests = cohort.recorder.clone().metrics().clone();
            (cohort.expectation, PopulationMetrics { requests, fleet })
        };
        self.cohorts.iter().map(metrics).collect()
    }
}
