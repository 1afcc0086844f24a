//! Accounts for each request at the time when it was sent.

use protocol::endpoint::Endpoint;
use protocol::outcome::Outcome;
use results::Micros;
use results::population::OperationEnd;
use results::traffic::{
    ContentKind, Ending, Occurrence, Origin, Sample, Sender, SentRecorder, SentRequests, Symptom,
    Waiting, WrongResponses,
};

use super::MetricsCollector;
use super::agent::{AgentState, FailurePeriod};

/// Less lateness than this makes no request count as slow.
const LATENESS_MIN: Micros = Micros::from_ms(100);

impl MetricsCollector {
    /// Records a request before the agent's state reflects it. A failure is completed by
    /// [`record_failure`], once its status is known.
    #[inline]
    pub(super) fn record_sent(&mut self, index: usize, call: &Sample) {
        let agent = &mut self.agents[index];
        let is_periodic = matches!(call.endpoint, Endpoint::Sync | Endpoint::CheckIn);
        if !call.outcome.is_success() && call.outcome != Outcome::Aborted {
            if is_periodic || call.endpoint == Endpoint::Enroll {
                let first = agent.failing.map_or(call.started, |period| period.first);
                agent.failing = Some(FailurePeriod {
                    first,
                    last: call.started,
                });
            }
            return;
        }
        if is_periodic
            && call.outcome.is_success()
            && let Some(FailurePeriod { first, last }) = agent.failing.take()
        {
            self.sent
                .requests_mut()
                .record_failing_agent(first, last, Some(call.ended));
        }

        let mut duration = call.ended.since(call.started);
        let lateness = call.started.since(call.intended);
        let origin = if agent.interference.caused(call.outcome)
            || 2 * agent.interference.delay.0 > duration.0
        {
            Origin::Injected
        } else if lateness > duration.max(LATENESS_MIN) && call.outcome.is_success() {
            duration = duration + lateness;
            Origin::Generator
        } else {
            duration = duration.since(agent.interference.delay);
            Origin::Target
        };

        let ending = Ending {
            endpoint: call.endpoint,
            outcome: call.outcome,
            status: None,
            origin,
            reconnected: call.connect.is_some()
                && call.outcome.is_success()
                && agent.connected
                && !agent.was_close_announced
                && agent.last_call.is_some_and(|(_, it)| it.is_success()),
        };
        let name = || agent.name();
        let sender = Sender { index, name: &name };
        self.sent
            .record(sender, ending, None, call.started, duration);
    }

    /// Records that the response to the request in flight has `Connection: close`.
    pub(crate) fn record_announced_close(&mut self, index: usize) {
        self.agents[index].is_close_announced = true;
    }

    /// Records that the response to the request in flight failed one of the scenario's own checks.
    pub(crate) fn record_failed_check(&mut self, index: usize, endpoint: Endpoint, name: &str) {
        let name = name.to_owned();
        self.record_content_symptom(index, endpoint, Symptom::FailedCheck { name }, "");
    }

    /// Records the agent's latest sync as wrong, if the document that it has just received is.
    pub(super) fn record_document_defect(&mut self, index: usize) {
        let (kind, detail) = match self.content.document_defect(index) {
            Some(defect) => (defect.kind, defect.detail.clone()),
            None if self.has_superseded_document(index) => (
                ContentKind::OldDocument,
                "a newer one had been set".to_owned(),
            ),
            None => return,
        };
        self.record_content_symptom(index, Endpoint::Sync, Symptom::Document { kind }, &detail);
    }

    /// Whether the portal had confirmed a newer document before the agent sent its latest sync.
    /// That violates no invariant, because a portal may take time to spread a document.
    fn has_superseded_document(&self, index: usize) -> bool {
        let agent = &self.agents[index];
        agent.documents.iter().any(|newer| {
            newer.since < agent.request_started
                && self
                    .content
                    .latest_generation(index)
                    .is_some_and(|received| received < newer.generation)
        })
    }

    fn record_content_symptom(
        &mut self,
        index: usize,
        endpoint: Endpoint,
        symptom: Symptom,
        detail: &str,
    ) {
        let agent = &self.agents[index];
        let occurrence = Occurrence {
            endpoint,
            origin: Origin::Target,
            symptom,
            detail,
            sent_at: agent.request_started,
        };
        let name = || agent.name();
        self.sent
            .record_symptom(Sender { index, name: &name }, occurrence);
    }

    /// Sets the population of the agent that was registered last.
    pub(crate) fn set_population(&mut self, index: usize, name: &str) {
        self.sent.set_population(index, name);
        self.effects.set_population(index, name);
        self.reactions.register(index, name);
    }

    /// Records that an agent of this population enrolled in an earlier run.
    pub(crate) fn count_stored_agent(&mut self, population: &str) {
        *self.stored_agents.entry(population.to_owned()).or_default() += 1;
    }
    pub(crate) fn wrong_responses(&self) -> WrongResponses {
        self.sent.wrong_responses()
    }
    pub(crate) fn waiting(&self, now: Micros) -> Waiting {
        self.in_flight.waiting(now)
    }

    /// All requests of a run that ended at `end`.
    pub(crate) fn sent_requests(&self, end: Micros) -> SentRequests {
        let mut sent = self.sent.clone();
        for (index, agent) in self.agents.iter().enumerate() {
            sent.requests_mut().register(agent.interval);
            if agent.unlisted_error {
                record_failure(&mut sent, index, agent, None, None);
            }
            if let Some(FailurePeriod { first, last }) = agent.failing {
                sent.requests_mut().record_failing_agent(first, last, None);
            }
        }
        for operation in self
            .operations
            .values()
            .filter(|it| it.end == OperationEnd::Unfinished)
        {
            sent.requests_mut()
                .record_operation((&operation.kind).into(), operation.since, end);
        }
        sent.finish()
    }
}

/// Records the agent's latest request, which failed.
pub(super) fn record_failure(
    sent: &mut SentRecorder,
    index: usize,
    agent: &AgentState,
    status: Option<u16>,
    code: Option<&str>,
) {
    let Some((endpoint, outcome)) = agent.last_call else {
        return;
    };
    let origin = match outcome {
        Outcome::ClientPorts | Outcome::ClientFiles => Origin::Generator,
        _ if agent.interference.caused(outcome) => Origin::Injected,
        _ => Origin::Target,
    };
    let ending = Ending {
        endpoint,
        outcome,
        status,
        origin,
        reconnected: false,
    };
    let name = || agent.name();
    let sender = Sender { index, name: &name };
    sent.record(
        sender,
        ending,
        code,
        agent.request_started,
        agent.request_duration(),
    );
}
