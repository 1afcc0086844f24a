//! Separate metrics for the expectations that select agents by version or requests by status, or
//! limit each agent.

use std::collections::{BTreeMap, BTreeSet};

use super::moved_times::Moves;
use protocol::id::AgentVersion;
use protocol::label::Label as _;
use results::population::{Fleet, Offenders, PopulationMetrics, ViolationRule};
use results::traffic::{Gauge, Recorder, Sample};
use results::{Micros, Window};
use scenario::expect::{Expectation, Expected, Outcomes};
use scenario::{Scenario, VersionRange};

use super::MetricsCollector;
use super::agent::AgentViolations;
use super::requests::awaits_status;

/// The agents whose latest report has a version in a range, for all expectations that select it.
#[derive(Debug, Clone)]
pub(super) struct Cohort {
    /// See [`Scenario::cohort_of`].
    pub(super) number: usize,
    /// `None` selects all agents.
    range: Option<VersionRange>,
    /// By agent. Missing entries are false.
    members: Vec<bool>,
    recorder: Recorder,
    /// Whether the expectations are about states, and not about requests.
    counts_states: bool,
    /// See [`Expectation::state_of_lost_agents`].
    state_of_lost_agents: Option<Gauge>,
    /// See [`Expectation::relabelling`].
    relabelling: Option<Outcomes>,
    /// By agent, the failed request that cannot be relabelled until its status is known.
    awaiting_status: BTreeMap<usize, Sample>,
    criteria: Vec<ViolationRule>,
    /// How often each agent may meet the only criterion, if that is what the expectation limits.
    allowance: Option<u64>,
    /// By agent, how often it has used that allowance.
    counts: BTreeMap<usize, u64>,
    /// By agent.
    violations: BTreeMap<usize, AgentViolations>,
    /// Whether only the requests of the measurement window use the allowance, as in a capacity
    /// search.
    counts_only_window: bool,
}

impl Cohort {
    /// The cohorts of a collector whose agents are in `scope`.
    pub(super) fn all(scenario: &Scenario, scope: Option<&str>) -> Vec<Self> {
        let mut by_number = BTreeMap::<usize, Vec<&Expectation>>::new();
        for (index, expectation) in scenario.expect.iter().enumerate() {
            let is_in_scope =
                expectation.population.is_none() || expectation.population.as_deref() == scope;
            if is_in_scope && let Some(number) = scenario.cohort_of(index) {
                by_number.entry(number).or_default().push(expectation);
            }
        }
        let new = |(number, expectations): (usize, Vec<_>)| {
            Self::new(number, &expectations, scenario.window())
        };
        by_number.into_iter().map(new).collect()
    }

    fn new(number: usize, expectations: &[&Expectation], window: Window) -> Self {
        let mut excerpts = BTreeSet::new();
        let mut criteria = Vec::new();
        for Expectation { expected, .. } in expectations {
            excerpts.extend(expected.excerpt(window));
            let criterion = expected
                .violation_criterion(window)
                .filter(|it| !criteria.contains(it));
            criteria.extend(criterion);
        }
        let first = expectations[0];
        Self {
            number,
            range: first.agent_version.clone(),
            members: Vec::new(),
            recorder: Recorder::new(window).with_windows(excerpts),
            counts_states: matches!(first.expected, Expected::Agents { .. }),
            state_of_lost_agents: first.state_of_lost_agents(),
            relabelling: first.relabelling(),
            awaiting_status: BTreeMap::new(),
            criteria,
            allowance: match first.expected {
                Expected::CountPerAgent { at_most, .. } => Some(at_most),
                _ => None,
            },
            counts: BTreeMap::new(),
            violations: BTreeMap::new(),
            counts_only_window: false,
        }
    }

    /// Discards the statistics of the previous measurement window.
    pub(super) fn restart_window(&mut self, window: Window) {
        self.recorder.restart_window(window);
        self.counts.clear();
        self.violations.clear();
        self.counts_only_window = true;
    }

    pub(super) fn end_window(&mut self, until: Micros) {
        self.recorder.end_window(until);
    }

    pub(super) fn move_times(&mut self, moves: &Moves<'_>) {
        moves.apply_to_windows(&mut self.recorder);
        self.criteria = moves.apply_to_criteria(&self.criteria, self.violations.values_mut());
    }

    fn has(&self, index: usize) -> bool {
        self.range.is_none() || self.members.get(index) == Some(&true)
    }

    fn record(
        &mut self,
        index: usize,
        mut request: Sample,
        status: Option<u16>,
        window: Window,
        record_end: impl Fn(&mut Recorder, &Sample),
    ) {
        if let Some(selection) = self.relabelling {
            request.outcome = selection.relabel(request.outcome, status);
        }
        self.recorder.planned(request.endpoint, request.intended);
        self.recorder.started(request.endpoint, request.started);
        record_end(&mut self.recorder, &request);
        if !self.counts_only_window || window.contains(request.intended) {
            self.check_request(index, &request, window);
        }
    }

    fn check_request(&mut self, index: usize, request: &Sample, window: Window) {
        for (number, rule) in self.criteria.iter().enumerate() {
            let Some(duration) = rule.check_request(request, window) else {
                continue;
            };
            if let Some(allowance) = self.allowance {
                let count = self.counts.entry(index).or_default();
                *count += 1;
                if *count <= allowance {
                    continue;
                }
            }
            let violations = self.violations.entry(index).or_default();
            violations.record_event(number, request.ended, duration);
        }
    }
}

impl MetricsCollector {
    pub(super) fn assign_cohorts(&mut self, index: usize, version: &AgentVersion) {
        for cohort in &mut self.cohorts {
            if let Some(range) = &cohort.range {
                cohort.members.resize(self.agents.len(), false);
                cohort.members[index] = range.contains(version);
            }
        }
    }

    pub(super) fn is_in_cohort(&self, index: usize, number: usize) -> bool {
        self.cohorts
            .iter()
            .any(|it| it.number == number && it.has(index))
    }

    pub(super) fn record_in_cohorts(
        &mut self,
        index: usize,
        request: &Sample,
        record_end: impl Fn(&mut Recorder, &Sample),
    ) {
        for cohort in self
            .cohorts
            .iter_mut()
            .filter(|cohort| cohort.has(index) && !cohort.counts_states)
        {
            if cohort.relabelling.is_some() && awaits_status(request.outcome) {
                cohort.awaiting_status.insert(index, *request);
            } else {
                cohort.record(index, *request, None, self.window, &record_end);
            }
        }
    }

    /// Records the agent's latest request in the cohorts that have waited for its status.
    pub(super) fn record_status_in_cohorts(
        &mut self,
        index: usize,
        status: Option<u16>,
        is_injected: bool,
    ) {
        let record_end = |recorder: &mut Recorder, request: &Sample| {
            if is_injected {
                recorder.ended_injected(request);
            } else {
                recorder.ended(request);
            }
        };
        for cohort in &mut self.cohorts {
            if let Some(request) = cohort.awaiting_status.remove(&index) {
                cohort.record(index, request, status, self.window, record_end);
            }
        }
    }

    /// An agent with another version counts as `waiting`, so that shares remain those of all
    /// agents.
    pub(super) fn read_cohort_gauges(&mut self, at: Micros) {
        for cohort in self
            .cohorts
            .iter_mut()
            .filter(|cohort| cohort.counts_states)
        {
            let violating: Vec<_> = cohort
                .criteria
                .iter()
                .map(|rule| rule.state(at, self.window))
                .collect();

            let mut counts = results::ByLabel::<Gauge, u64>::default();
            for (index, agent) in self.agents.iter().enumerate() {
                let is_member = cohort.has(index);
                let has_given_up = agent.set_up && agent.is_lost();
                let state_if_lost = cohort.state_of_lost_agents.filter(|_| has_given_up);
                let matches = |gauge| {
                    if is_member {
                        agent.matches_gauge(gauge) || state_if_lost == Some(gauge)
                    } else {
                        gauge == Gauge::Waiting
                    }
                };

                for gauge in Gauge::all() {
                    counts[*gauge] += u64::from(matches(*gauge));
                }
                for (number, violating) in violating.iter().enumerate() {
                    if violating.is_some_and(|(state, value)| matches(state) == value) {
                        let violations = cohort.violations.entry(index).or_default();
                        violations.record_second(number, at);
                    }
                }
            }

            for (gauge, count) in counts.counted() {
                cohort.recorder.gauge(gauge, at, count);
            }
        }
    }

    /// The metrics of each cohort so far, by its number.
    pub(super) fn cohort_metrics(&self) -> BTreeMap<usize, PopulationMetrics> {
        let metrics = |cohort: &Cohort| {
            let mut offenders: Vec<_> =
                cohort.criteria.iter().copied().map(Offenders::of).collect();
            for (index, violations) in &cohort.violations {
                for violation in &violations.0 {
                    let agents = &mut offenders[violation.number].agents;
                    violation.rank_in(agents, || self.name(*index));
                }
            }
            for Offenders { agents, .. } in &mut offenders {
                agents.record_count(cohort.counts.values().copied().max().unwrap_or(0));
                agents.attach_histories(&mut |name| self.history_of(name));
            }
            let mut fleet = Fleet {
                agents: self.fleet.agents,
                unwanted: offenders,
                ..Fleet::default()
            };
            // Without a document, no agent counts as converged or not.
            fleet.convergence.owed = self.fleet.convergence.owed;
            let requests = cohort.recorder.clone().metrics().clone();
            (cohort.number, PopulationMetrics { requests, fleet })
        };
        self.cohorts.iter().map(metrics).collect()
    }
}
