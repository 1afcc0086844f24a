//! Passes the events of all agents to the monitors of one `each_agent` expectation.

use std::collections::BTreeSet;
use std::sync::Arc;

use protocol::id::{AgentVersion, Generation, OperationId};
use results::Micros;
use scenario::Scenario;
use scenario::expect::each_agent::{
    EachAgent, EndedRequest, Observation, Standing, StopCause, Trigger,
};
use scenario::fault::{FaultRule, RuleDuration};
use scenario::timeline::Action;

use super::watch::{SentRequest, Watch};
use crate::timeline::reach::{FaultRemoval, StepPhase};

/// What every expectation needs to know about an agent.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct AgentFacts {
    pub(super) started_at: Option<Micros>,
    pub(super) revocation: Option<Revocation>,
}

/// The agent and the time of an event.
#[derive(Debug, Clone, Copy)]
pub(super) struct AgentEvent {
    pub(super) index: usize,
    pub(super) facts: AgentFacts,
    pub(super) at: Micros,
    pub(super) run_end: Micros,
}

/// Whether an agent that the scenario revoked has had its 401.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Revocation {
    Pending,
    Delivered,
}

/// Follows the agents for one expectation.
#[derive(Debug, Clone)]
pub(super) struct Tracker {
    /// The index of the expectation.
    pub(super) expectation: usize,
    pub(super) rule: EachAgent,
    populations: BTreeSet<String>,
    /// The phase of its step that is the trigger.
    phase: Option<StepPhase>,
    is_about_revocation: bool,
    is_about_power_cut: bool,
    /// The fault that is its trigger.
    fault: Option<FaultRule>,
    /// When the latest repetition of that fault becomes active, and when it ends.
    fault_from: Micros,
    fault_until: Micros,
    /// By agent. `None` for one that the expectation is not about.
    agents: Vec<Option<TrackedAgent>>,
}

#[derive(Debug, Clone, Default)]
struct TrackedAgent {
    latest: Watch,
    /// The earlier repetitions of a step with a subject.
    earlier: Vec<Watch>,
    /// A trigger whose time is known in advance. It takes effect before the agent's next event
    /// after that time.
    scheduled: Option<Micros>,
    is_selected_by_fault: bool,
}

impl TrackedAgent {
    /// Applies the scheduled trigger if it is due at the time of `event`.
    fn advance(&mut self, rule: &EachAgent, event: AgentEvent) {
        let is_due = |at: &mut Micros| *at <= event.at && *at < event.run_end;
        if let Some(at) = self.scheduled.take_if(is_due)
            && rule.reaches(at, event.facts.started_at)
        {
            self.latest.monitor.trigger(rule, at, event.run_end);
        }
    }

    fn watches(&mut self) -> impl Iterator<Item = &mut Watch> {
        self.earlier.iter_mut().chain([&mut self.latest])
    }
}

impl Tracker {
    /// `None` unless the expectation at this index is an `each_agent`.
    pub(super) fn new(scenario: &Scenario, index: usize) -> Option<Self> {
        let expectation = &scenario.expect[index];
        let rule = expectation.each_agent()?;
        let step = scenario.trigger_step(rule);
        let populations = scenario.populations.iter();
        Some(Self {
            expectation: index,
            rule: rule.clone(),
            populations: populations
                .filter(|it| expectation.covers(it))
                .map(|it| it.name.clone())
                .collect(),
            phase: step.map(|it| StepPhase::of(rule, &it.action)),
            is_about_revocation: scenario.is_about_revocation(rule),
            is_about_power_cut: scenario.is_about_power_cut(rule),
            fault: step.and_then(|step| match &step.action {
                Action::Inject(injection) => Some(injection.rule.clone()),
                _ => None,
            }),
            fault_from: Micros::ZERO,
            fault_until: Micros::ZERO,
            agents: Vec::new(),
        })
    }

    pub(super) fn register(&mut self, index: usize, population: &str) {
        let agent = TrackedAgent {
            scheduled: match self.rule.trigger {
                Trigger::Time(time) => Some(time.into()),
                _ => None,
            },
            ..TrackedAgent::default()
        };
        self.agents.resize(index + 1, None);
        self.agents[index] = self.populations.contains(population).then_some(agent);
    }

    /// Continues with a rule whose times, which are still to come, have moved.
    pub(super) fn move_times(&mut self, rule: &EachAgent) {
        if let Trigger::Time(time) = rule.trigger
            && rule.trigger != self.rule.trigger
        {
            for agent in self.agents.iter_mut().flatten() {
                agent.scheduled = Some(time.into());
            }
        }
        self.rule = rule.clone();
    }

    /// Passes an event to the agent's watches, after any trigger that came before it.
    fn record(&mut self, event: AgentEvent, update: impl Fn(&mut Watch, &EachAgent)) {
        if let Some(Some(agent)) = self.agents.get_mut(event.index) {
            agent.advance(&self.rule, event);
            agent.watches().for_each(|watch| update(watch, &self.rule));
        }
    }

    pub(super) fn request_sent(&mut self, index: usize, request: &SentRequest<'_>) {
        if let Some(Some(agent)) = self.agents.get_mut(index) {
            for watch in agent.watches() {
                watch.request_sent(&self.rule, request);
            }
        }
    }

    pub(super) fn request_ended(
        &mut self,
        event: AgentEvent,
        request: &EndedRequest,
        version: Option<&AgentVersion>,
    ) {
        let is_selected =
            matches!(self.agents.get(event.index), Some(Some(it)) if it.is_selected_by_fault);
        let was_active = request.ended >= self.fault_from && request.started < self.fault_until;
        let has_affected = |fault: &FaultRule| fault.has_affected(request, version);
        let is_faulty = is_selected && was_active && self.fault.as_ref().is_some_and(has_affected);
        self.record(event, |watch, rule| {
            watch.request_ended(rule, request, is_faulty, event.run_end);
        });
    }

    pub(super) fn revoke(&mut self, event: AgentEvent) {
        if !self.is_about_revocation {
            self.record(event, |it, _| it.monitor.revoke(event.at));
        }
    }

    pub(super) fn reinstate(&mut self, event: AgentEvent) {
        self.record(event, |watch, rule| watch.monitor.reinstate(rule));
    }

    pub(super) fn set_stop(&mut self, event: AgentEvent, cause: Option<StopCause>) {
        let is_revocation = self.is_about_revocation && event.facts.revocation.is_some();
        let cause = match cause {
            Some(StopCause::Down) if self.is_about_power_cut => return,
            Some(StopCause::Rejected) if is_revocation => Some(StopCause::Trigger),
            cause => cause,
        };
        self.record(event, |watch, rule| {
            watch.monitor.set_stop(rule, cause, event.at);
        });
    }

    /// Whether this phase of this step or fault is its trigger.
    pub(super) fn waits_for(&self, name: &str, phase: StepPhase) -> bool {
        self.rule.trigger.name() == Some(name) && self.phase == Some(phase)
    }

    /// Records that its step selects the agent, whose newest document is `newest`.
    pub(super) fn step_reached(&mut self, event: AgentEvent, newest: Option<Generation>) {
        let mut start = event.at;
        if let Some(fault) = &self.fault {
            start = event.at + fault.when.after.into();
            self.fault_from = start;
            self.fault_until = match fault.lasts {
                RuleDuration::For(lasts) => event.at + lasts.into(),
                RuleDuration::UntilCleared => Micros(u64::MAX),
            };
        }

        let Some(Some(agent)) = self.agents.get_mut(event.index) else {
            return;
        };
        if let Trigger::FaultyRequest(_) = self.rule.trigger {
            agent.is_selected_by_fault = true;
            return;
        }
        agent.advance(&self.rule, event);
        // An agent that an earlier step has revoked cannot react to being revoked again.
        let was_revoked =
            event.facts.revocation.is_some() && self.phase == Some(StepPhase::Beginning);
        if self.is_about_revocation && was_revoked {
            return;
        }
        if let Some(subject) = self.rule.subject {
            agent.earlier.extend(agent.latest.repeat(subject, newest));
        }
        agent.scheduled = Some(start);
    }

    pub(super) fn operations_queued(&mut self, operations: &Arc<BTreeSet<OperationId>>) {
        for agent in self.agents.iter_mut().flatten() {
            agent.latest.operations_queued(&self.rule, operations);
        }
    }

    pub(super) fn faults_removed(&mut self, removal: &FaultRemoval, at: Micros) {
        if self.fault.as_ref().is_some_and(|it| removal.covers(it)) {
            self.fault_until = self.fault_until.min(at);
            for agent in self.agents.iter_mut().flatten() {
                agent.scheduled.take_if(|start| *start > at);
            }
        }
    }

    /// The agent's standing at the time of `event`, if the expectation is about it.
    pub(super) fn standing(&self, event: AgentEvent, observation: Observation) -> Option<Standing> {
        let mut agent = self.agents.get(event.index)?.clone()?;
        agent.advance(&self.rule, event);
        agent
            .watches()
            .map(|watch| watch.standing(&self.rule, observation))
            .reduce(Standing::merge)
    }
}
