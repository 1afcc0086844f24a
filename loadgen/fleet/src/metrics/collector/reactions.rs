//! Follows each agent through the triggers and reactions of the `each_agent` expectations.

mod tracker;
mod watch;

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;

use protocol::checkin::{LastApply, ServiceReport};
use protocol::endpoint::Endpoint;
use protocol::id::{Generation, OperationId};
use protocol::limits::REQUEST_SECONDS_MAX;
use protocol::outcome::Outcome;
use protocol::pbx::call::Request;
use protocol::pbx::sync::DocumentResult;
use protocol::problem::ProblemCode;
use results::population::Reactions;
use results::traffic::Gauge;
use results::{ByLabel, Micros};
use scenario::Scenario;
use scenario::expect::each_agent::{
    DocumentStatus, EndedRequest, Observation, RequestContent, StopCause,
};

use self::tracker::{AgentEvent, AgentFacts, Revocation, Tracker};
use self::watch::SentRequest;
use super::MetricsCollector;
use crate::timeline::reach::{FaultRemoval, StepPhase};

/// The trackers of a collector. Without an `each_agent` expectation, it stores nothing for an
/// agent.
#[derive(Debug, Clone, Default)]
pub(super) struct ReactionTrackers {
    trackers: Vec<Tracker>,
    /// By agent.
    facts: Vec<AgentFacts>,
    /// By agent. Only check-in agents use theirs.
    snapshots: Vec<Snapshots>,
    /// By agent, its latest request to each endpoint. `None` unless an expectation counts attempts.
    attempts: Option<Vec<ByLabel<Endpoint, Attempts>>>,
    /// The request of an agent process is recorded only when it ends.
    has_processes: bool,
    planned_end: Micros,
}

/// A check-in does not say which snapshot a failure is about. It is the one that the host received
/// last.
#[derive(Debug, Clone, Copy, Default)]
struct Snapshots {
    /// The newest one when the latest check-in started.
    requested: Option<Generation>,
    received: Option<Generation>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq)]
struct Attempts {
    request_hash: u64,
    count: u64,
}

impl ReactionTrackers {
    pub(super) fn new(scenario: &Scenario) -> Self {
        let trackers: Vec<Tracker> = (0..scenario.expect.len())
            .filter_map(|index| Tracker::new(scenario, index))
            .collect();
        let counts_attempts = trackers
            .iter()
            .flat_map(|it| it.rule.patterns())
            .any(|it| it.attempt.is_some());
        Self {
            trackers,
            facts: Vec::new(),
            snapshots: Vec::new(),
            attempts: counts_attempts.then(Vec::new),
            has_processes: !scenario.processes.populations.is_empty(),
            planned_end: scenario.window().until,
        }
    }

    fn is_empty(&self) -> bool {
        self.trackers.is_empty()
    }

    pub(super) fn move_times(&mut self, scenario: &Scenario) {
        for tracker in &mut self.trackers {
            if let Some(rule) = scenario.expect[tracker.expectation].each_agent() {
                tracker.move_times(rule);
            }
        }
    }

    /// Adds the agent that was registered last.
    pub(super) fn register(&mut self, index: usize, population: &str) {
        if self.is_empty() {
            return;
        }
        self.facts.resize_with(index + 1, AgentFacts::default);
        self.snapshots.resize_with(index + 1, Snapshots::default);
        if let Some(attempts) = &mut self.attempts {
            attempts.resize_with(index + 1, ByLabel::default);
        }
        for tracker in &mut self.trackers {
            tracker.register(index, population);
        }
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

    fn request_sent(&mut self, index: usize, request: &SentRequest<'_>) {
        for tracker in &mut self.trackers {
            tracker.request_sent(index, request);
        }
    }
}

impl MetricsCollector {
    fn agent_event(&self, index: usize, at: Micros) -> AgentEvent {
        AgentEvent {
            index,
            facts: self.reactions.facts[index],
            at,
            run_end: self.window.until,
        }
    }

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
        let mut document = None;
        let mut operation_id = None;
        match request {
            Request::Sync(report) => {
                let status = DocumentStatus {
                    newest: self.agents[index].newest,
                    seen: Some(report.document.seen_generation),
                    applied: Some(report.document.applied_generation),
                    result: report.document.result,
                };
                document = Some(status);
                content.document = Some(match status.result {
                    DocumentResult::Applied if status.applied < status.newest => {
                        DocumentResult::Pending
                    }
                    result => result,
                });
                content.api = Some(report.k3s.api);
                content.problems = report.problems.iter().map(String::as_str).collect();
            }
            Request::Events { operation, body } => {
                operation_id = Some(operation);
                content.operation_kind = self.operations.get(operation).map(|it| &it.kind);
                content.events = body.events();
            }
            Request::Enroll(_) | Request::Manifest(_) | Request::RotateKey(_) => {}
        }

        let request = SentRequest {
            content,
            document,
            operation: operation_id,
        };
        self.reactions.request_sent(index, &request);
    }

    /// Like [`Self::watch_request`], for a check-in with this `If-None-Match` and these services.
    pub(super) fn watch_check_in<'a>(
        &mut self,
        index: usize,
        tag: Option<&str>,
        services: impl Iterator<Item = &'a ServiceReport> + Clone,
    ) {
        let Some(snapshots) = self.reactions.snapshots.get_mut(index) else {
            return;
        };
        let agent = &self.agents[index];
        snapshots.requested = agent.newest;

        let has = |result| services.clone().any(|it| it.last_apply == result);
        // A proxy may change the start of a tag.
        let has_newest = tag.is_some_and(|tag| {
            let newest = agent.site.as_ref();
            newest.is_none_or(|(newest, _)| tag.ends_with(&newest.as_str()[1..]))
        });
        let result = if has(LastApply::Failure) {
            DocumentResult::Failed
        } else if has(LastApply::Success) && has_newest {
            DocumentResult::Applied
        } else {
            DocumentResult::Pending
        };
        let status = DocumentStatus {
            newest: agent.newest,
            seen: if has_newest {
                agent.newest
            } else {
                snapshots.received
            },
            applied: agent.newest.filter(|_| result == DocumentResult::Applied),
            result,
        };

        let request = SentRequest {
            content: RequestContent {
                document: Some(result),
                problems: services.filter_map(|it| it.detail.as_deref()).collect(),
                ..RequestContent::default()
            },
            document: Some(status),
            operation: None,
        };
        self.reactions.request_sent(index, &request);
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
        if (endpoint, outcome) == (Endpoint::CheckIn, Outcome::Ok)
            && let Some(snapshots) = self.reactions.snapshots.get_mut(index)
        {
            snapshots.received = snapshots.requested;
        }

        // A fault revokes an agent without notice, and the 401 of a step may come before the step
        // has ended.
        let is_rejected =
            outcome == Outcome::Problem(ProblemCode::Revoked) && agent.rejection_expected;
        if is_rejected {
            self.watch_revocation(index, request.started);
        }
        let Some(facts) = self.reactions.facts.get_mut(index) else {
            return;
        };
        if is_rejected {
            facts.revocation = Some(Revocation::Delivered);
        } else if outcome.is_success() && facts.revocation == Some(Revocation::Delivered) {
            facts.revocation = None;
            let event = self.agent_event(index, request.started);
            for tracker in &mut self.reactions.trackers {
                tracker.reinstate(event);
            }
        }

        let event = self.agent_event(index, request.ended);
        let version = self.histories.version(index);
        for tracker in &mut self.reactions.trackers {
            tracker.request_ended(event, &request, version);
        }
    }

    /// Records that the portal has revoked the agent. One that had already given up against the
    /// scenario's intention stays lost.
    pub(super) fn watch_revocation(&mut self, index: usize, at: Micros) {
        if let Some(facts) = self.reactions.facts.get_mut(index)
            && self.agents[index].rejection_expected
        {
            facts.revocation.get_or_insert(Revocation::Pending);
            let event = self.agent_event(index, at);
            for tracker in &mut self.reactions.trackers {
                tracker.revoke(event);
            }
        }
    }

    /// Records that the agent has entered another state.
    pub(super) fn watch_state(&mut self, index: usize, state: Gauge, at: Micros) {
        let Some(facts) = self.reactions.facts.get_mut(index) else {
            return;
        };
        facts.started_at.get_or_insert(at);
        let cause = match state {
            Gauge::Idle if self.agents[index].rejection_expected => Some(StopCause::Rejected),
            Gauge::Idle => Some(StopCause::GaveUp),
            // An exit during an update is part of that update, as it is for an agent process.
            Gauge::Down if self.agents[index].updating => return,
            Gauge::Down => Some(StopCause::Down),
            _ => None,
        };
        let event = self.agent_event(index, at);
        for tracker in &mut self.reactions.trackers {
            tracker.set_stop(event, cause);
        }
    }

    /// Records that the step or fault with this name has reached a phase, and selects the agent.
    pub(crate) fn step_reached(&mut self, index: usize, name: &str, phase: StepPhase, at: Micros) {
        if index >= self.reactions.facts.len() {
            return;
        }
        let event = self.agent_event(index, at);
        let newest = self.agents[index].newest;
        for tracker in &mut self.reactions.trackers {
            if tracker.waits_for(name, phase) {
                tracker.step_reached(event, newest);
            }
        }
    }

    /// Records the operations that the step with this name has queued.
    pub(crate) fn operations_queued(
        &mut self,
        name: &str,
        operations: &Arc<BTreeSet<OperationId>>,
    ) {
        for tracker in &mut self.reactions.trackers {
            if tracker.rule.trigger.name() == Some(name) {
                tracker.operations_queued(operations);
            }
        }
    }

    /// Records that a step has removed fault rules.
    pub(crate) fn faults_removed(&mut self, removal: &FaultRemoval, at: Micros) {
        for tracker in &mut self.reactions.trackers {
            tracker.faults_removed(removal, at);
        }
    }

    /// The reactions up to `at`. Unless `is_final`, an agent with a request in flight may have
    /// reacted already.
    pub(crate) fn reactions(&self, at: Micros, is_final: bool) -> Vec<Reactions> {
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
                is_finished: is_final && at >= self.reactions.planned_end,
            }
        };

        let count = |tracker: &Tracker| {
            let mut sum = Reactions {
                expectation: tracker.expectation,
                ..Reactions::default()
            };
            for index in 0..self.reactions.facts.len() {
                let observation = observe(index);
                if let Some(standing) = tracker.standing(self.agent_event(index, at), observation) {
                    standing.count(&tracker.rule, observation, || self.name(index), &mut sum);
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
