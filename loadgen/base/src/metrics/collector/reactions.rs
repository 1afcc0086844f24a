//! Follows each agent through the triggers and reactions of the `each_agent` expectations.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use protocol::checkin::{LastApply, ServiceReport};
use protocol::endpoint::Endpoint;
use protocol::id::AgentVersion;
use protocol::limits::REQUEST_SECONDS_MAX;
use protocol::pbx::call::Request;
use protocol::pbx::sync::DocumentResult;
use record::Micros;
use record::internal::Reactions;
use record::label::ByLabel;
use record::series::Gauge;
use scenario::fault::RuleDuration;
use scenario::internal::each_agent::{
    AgentMonitor, EachAgent, EndedRequest, Observation, RequestContent, Trigger,
};
use scenario::internal::{Action, FaultRule, Scenario};

use super::MetricsCollector;
use crate::timeline::reach::{FaultRemoval, StepPhase};

/// The trackers of a collector. Without an `each_agent` expectation, it stores nothing for an agent.
#[derive(Debug, Clone, Default)]
pub(super) struct ReactionTrackers {
    trackers: Vec<Tracker>,
    /// By agent, when it started.
    started_at: Vec<Option<Micros>>,
    /// By agent, its latest request to each endpoint. `None` unless an expectation counts attempts.
    attempts: Option<Vec<ByLabel<Endpoint, Attempts>>>,
    /// The request of an agent process is recorded only when it ends.
    has_processes: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq)]
struct Attempts {
    request_hash: u64,
    count: u64,
}

/// Follows the agents for one expectation.
#[derive(Debug, Clone)]
struct Tracker {
    /// The index of the expectation.
    expectation: usize,
    rule: EachAgent,
    populations: BTreeSet<String>,
    /// The phase of its step that is the trigger.
    phase: Option<StepPhase>,
    /// The fault that is its trigger.
    fault: Option<FaultRule>,
    /// When the latest repetition of that fault becomes active, and when it ends.
    fault_from: Micros,
    fault_until: Micros,
    /// By agent. `None` for one that the expectation is not about.
    agents: Vec<Option<TrackedAgent>>,
}

#[derive(Debug, Clone, Copy, Default)]
struct TrackedAgent {
    monitor: AgentMonitor,
    /// A trigger whose time is known in advance. It takes effect before the agent's next event after that time.
    scheduled: Option<Micros>,
    is_selected_by_fault: bool,
}

impl TrackedAgent {
    /// Applies the scheduled trigger if it is due at `now`. It does not reach an agent that had not started by then.
    fn advance(&mut self, rule: &EachAgent, started_at: Option<Micros>, now: Micros) {
        if let Some(at) = self.scheduled.take_if(|at| *at <= now)
            && started_at.is_some_and(|started_at| started_at <= at)
        {
            self.monitor.trigger(rule, at);
        }
    }
}

impl ReactionTrackers {
    pub(super) fn new(scenario: &Scenario) -> Self {
        let trackers: Vec<Tracker> = scenario
            .expect
            .iter()
            .enumerate()
            .filter_map(|(index, expectation)| {
                let rule = expectation.each_agent()?;
                let step = scenario.timeline.iter().find(|it| rule.is_triggered_by(it));
                let populations = scenario.populations.iter();
                Some(Tracker {
                    expectation: index,
                    rule: rule.clone(),
                    populations: populations
                        .filter(|it| expectation.covers(it))
                        .map(|it| it.name.clone())
                        .collect(),
                    phase: step.map(|it| StepPhase::of(rule, &it.action)),
                    fault: step.and_then(|step| match &step.action {
                        Action::Inject(injection) => Some(injection.rule.clone()),
                        _ => None,
                    }),
                    fault_from: Micros::ZERO,
                    fault_until: Micros::ZERO,
                    agents: Vec::new(),
                })
            })
            .collect();
        let counts_attempts = trackers
            .iter()
            .flat_map(|it| it.rule.patterns())
            .any(|it| it.attempt.is_some());
        Self {
            trackers,
            started_at: Vec::new(),
            attempts: counts_attempts.then(Vec::new),
            has_processes: !scenario.processes.populations.is_empty(),
        }
    }

    fn is_empty(&self) -> bool {
        self.trackers.is_empty()
    }

    /// Adds the agent that was registered last.
    pub(super) fn register(&mut self, index: usize, population: &str) {
        if self.is_empty() {
            return;
        }
        self.started_at.resize(index + 1, None);
        if let Some(attempts) = &mut self.attempts {
            attempts.resize_with(index + 1, ByLabel::default);
        }
        for tracker in &mut self.trackers {
            let agent = TrackedAgent {
                scheduled: match tracker.rule.trigger {
                    Trigger::Time(time) => Some(time.into()),
                    _ => None,
                },
                ..TrackedAgent::default()
            };
            tracker.agents.resize(index + 1, None);
            tracker.agents[index] = tracker.populations.contains(population).then_some(agent);
        }
    }

    pub(super) fn agent_started(&mut self, index: usize, at: Micros) {
        if let Some(started_at) = self.started_at.get_mut(index) {
            started_at.get_or_insert(at);
        }
    }

    fn started_at(&self, index: usize) -> Option<Micros> {
        self.started_at.get(index).copied().flatten()
    }

    /// How often in a row the agent has now sent this request to its endpoint.
    fn count_attempt(&mut self, index: usize, request: &Request) -> u64 {
        let Some(by_endpoint) = self.attempts.as_mut().and_then(|it| it.get_mut(index)) else {
            return 1;
        };
        let mut hasher = DefaultHasher::new();
        request.hash(&mut hasher);
        let request_hash = hasher.finish();
        let attempts = &mut by_endpoint[request.endpoint()];
        if attempts.request_hash != request_hash {
            *attempts = Attempts {
                request_hash,
                count: 0,
            };
        }
        attempts.count += 1;
        attempts.count
    }

    fn request_sent(&mut self, index: usize, content: &RequestContent<'_>) {
        for tracker in &mut self.trackers {
            if let Some(Some(agent)) = tracker.agents.get_mut(index) {
                agent.monitor.request_sent(&tracker.rule, content);
            }
        }
    }
}

impl Tracker {
    /// Whether the fault that is the trigger has affected this request of an agent that it selects.
    fn is_faulty(&self, request: &EndedRequest, version: Option<&AgentVersion>) -> bool {
        let was_active = request.ended >= self.fault_from && request.started < self.fault_until;
        let has_affected = |fault: &FaultRule| fault.has_affected(request, version);
        was_active && self.fault.as_ref().is_some_and(has_affected)
    }
}

impl MetricsCollector {
    /// Matches the content of a request that the agent is about to send.
    pub(super) fn watch_request(&mut self, index: usize, request: &Request) {
        if self.reactions.is_empty() {
            return;
        }
        let mut content = RequestContent {
            agent_version: self.histories.version(index),
            attempt: self.reactions.count_attempt(index, request),
            ..RequestContent::default()
        };
        match request {
            Request::Sync(report) => {
                let is_outdated =
                    Some(report.document.applied_generation) < self.agents[index].newest;
                content.document = Some(match report.document.result {
                    DocumentResult::Applied if is_outdated => DocumentResult::Pending,
                    result => result,
                });
                content.api = Some(report.k3s.api);
                content.problems = report.problems.iter().map(String::as_str).collect();
            }
            Request::Events { operation, body } => {
                content.operation_kind = self.operations.get(operation).map(|it| &it.kind);
                content.events = body.events();
            }
            Request::Enroll(_) | Request::Manifest(_) | Request::RotateKey(_) => {}
        }
        self.reactions.request_sent(index, &content);
    }

    /// Like [`Self::watch_request`], for a check-in with this `If-None-Match` and these services.
    pub(super) fn watch_check_in<'a>(
        &mut self,
        index: usize,
        tag: Option<&str>,
        services: impl Iterator<Item = &'a ServiceReport> + Clone,
    ) {
        if self.reactions.is_empty() {
            return;
        }
        let has = |result| services.clone().any(|it| it.last_apply == result);
        // A proxy may change the start of a tag.
        let is_newest = |tag: &str| {
            let newest = self.agents[index].site.as_ref();
            newest.is_none_or(|(newest, _)| tag.ends_with(&newest.as_str()[1..]))
        };
        let document = if has(LastApply::Failure) {
            DocumentResult::Failed
        } else if has(LastApply::Success) && tag.is_some_and(is_newest) {
            DocumentResult::Applied
        } else {
            DocumentResult::Pending
        };
        let content = RequestContent {
            document: Some(document),
            problems: services.filter_map(|it| it.detail.as_deref()).collect(),
            ..RequestContent::default()
        };
        self.reactions.request_sent(index, &content);
    }

    /// Passes on the agent's latest request, once the `status` of an error is known.
    pub(super) fn watch_ending(&mut self, index: usize, status: Option<u16>) {
        let agent = &self.agents[index];
        let Some((endpoint, outcome)) = agent.last_call.filter(|_| !self.reactions.is_empty())
        else {
            return;
        };
        let request = EndedRequest {
            endpoint,
            outcome,
            status,
            started: agent.request_started,
            ended: agent.request_ended,
        };
        let version = self.histories.version(index);
        let started_at = self.reactions.started_at(index);
        // Nothing is a trigger during the final wait for responses.
        let last_trigger = self.window.until.since(Micros(1));
        for tracker in &mut self.reactions.trackers {
            let is_faulty = tracker.is_faulty(&request, version);
            let Some(Some(agent)) = tracker.agents.get_mut(index) else {
                continue;
            };
            let rule = &tracker.rule;
            agent.advance(rule, started_at, request.ended.min(last_trigger));
            let by_fault = (is_faulty && agent.is_selected_by_fault).then_some(request.ended);
            let trigger = agent.monitor.request_ended(rule, &request).or(by_fault);
            if let Some(at) = trigger.filter(|at| *at <= last_trigger) {
                agent.monitor.trigger(rule, at);
            }
        }
    }

    /// Records that the step or fault with this name has reached a phase, and selects the agent.
    #[doc(hidden)]
    pub fn step_reached(&mut self, index: usize, name: &str, phase: StepPhase, at: Micros) {
        let started_at = self.reactions.started_at(index);
        for tracker in &mut self.reactions.trackers {
            if tracker.rule.trigger.name() != Some(name) || tracker.phase != Some(phase) {
                continue;
            }
            let mut start = at;
            if let Some(fault) = &tracker.fault {
                start = at + fault.when.after.into();
                tracker.fault_from = start;
                tracker.fault_until = match fault.lasts {
                    RuleDuration::For(lasts) => at + lasts.into(),
                    RuleDuration::UntilCleared => Micros(u64::MAX),
                };
            }
            let Some(Some(agent)) = tracker.agents.get_mut(index) else {
                continue;
            };
            if let Trigger::FaultyRequest(_) = tracker.rule.trigger {
                agent.is_selected_by_fault = true;
            } else {
                agent.advance(&tracker.rule, started_at, at);
                agent.scheduled = Some(start);
            }
        }
    }

    /// Records that a step has removed fault rules.
    #[doc(hidden)]
    pub fn faults_removed(&mut self, removal: &FaultRemoval, at: Micros) {
        for tracker in &mut self.reactions.trackers {
            if tracker.fault.as_ref().is_some_and(|it| removal.covers(it)) {
                tracker.fault_until = tracker.fault_until.min(at);
                for agent in tracker.agents.iter_mut().flatten() {
                    agent.scheduled.take_if(|start| *start > at);
                }
            }
        }
    }

    /// The reactions up to `at`. Unless `is_final`, an agent with a request in flight may have reacted already.
    #[doc(hidden)]
    pub fn reactions(&self, at: Micros, is_final: bool) -> Vec<Reactions> {
        let at = at.min(self.window.until);
        let observe = |index: usize| {
            let agent = &self.agents[index];
            let complete_until = if is_final {
                at
            } else if self.reactions.has_processes {
                at.since(Micros::from_seconds(REQUEST_SECONDS_MAX))
            } else if agent.in_flight || agent.unlisted_error {
                at.min(agent.request_started)
            } else {
                at
            };
            Observation {
                complete_until,
                sync_interval: agent.interval,
                has_stopped: matches!(agent.state, Gauge::Idle | Gauge::Down),
            }
        };
        let count = |tracker: &Tracker| {
            let mut sum = Reactions {
                expectation: tracker.expectation,
                ..Reactions::default()
            };
            for (index, agent) in tracker.agents.iter().enumerate() {
                if let Some(mut agent) = *agent {
                    agent.advance(&tracker.rule, self.reactions.started_at(index), at);
                    let name = || self.name(index);
                    agent
                        .monitor
                        .count(&tracker.rule, observe(index), name, &mut sum);
                }
            }
            if is_final {
                sum.failed
                    .attach_histories(&mut |name| self.history_of(name));
            }
            sum
        };
        self.reactions.trackers.iter().map(count).collect()
    }
}
