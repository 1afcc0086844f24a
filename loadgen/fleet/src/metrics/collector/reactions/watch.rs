//! One agent's monitor for an `each_agent` expectation, together with the operation or document
//! that its reaction must be about.

use std::collections::BTreeSet;
use std::sync::Arc;

use protocol::id::{Generation, OperationId};
use results::Micros;
use scenario::expect::each_agent::{
    AgentMonitor, DocumentStatus, EachAgent, EndedRequest, Observation, Reaction, RequestContent,
    Standing, StepDocument, Subject,
};

/// A request that is being sent.
pub(super) struct SentRequest<'a> {
    pub(super) content: RequestContent<'a>,
    pub(super) document: Option<DocumentStatus>,
    /// The operation whose events it has.
    pub(super) operation: Option<&'a OperationId>,
}

/// Follows one agent. A step with a subject has a watch for each repetition.
#[derive(Debug, Clone, Default)]
pub(super) struct Watch {
    pub(super) monitor: AgentMonitor,
    subject: Option<Box<WatchedSubject>>,
}

#[derive(Debug, Clone)]
enum WatchedSubject {
    Document(StepDocument),
    Operation(StepOperation),
}

#[derive(Debug, Clone, Default)]
struct StepOperation {
    /// The operations of the step, for all agents. They are known only after its last control call.
    queued: Option<Arc<BTreeSet<OperationId>>>,
    /// The matching requests until then.
    early_reactions: Vec<(OperationId, Reaction)>,
    in_flight: Option<OperationId>,
}

impl StepOperation {
    fn react(
        &mut self,
        monitor: &mut AgentMonitor,
        rule: &EachAgent,
        id: OperationId,
        reaction: Reaction,
    ) {
        match &self.queued {
            None => self.early_reactions.push((id, reaction)),
            Some(queued) if queued.contains(&id) => monitor.react(rule, reaction),
            Some(_) => {}
        }
    }
}

impl Watch {
    /// Starts to watch the next repetition of the step, and returns the watch for the previous one.
    /// `newest` is the agent's newest document.
    pub(super) fn repeat(&mut self, subject: Subject, newest: Option<Generation>) -> Option<Self> {
        let subject = match subject {
            Subject::Document => WatchedSubject::Document(StepDocument::new(newest)),
            Subject::Operation => WatchedSubject::Operation(StepOperation::default()),
        };
        let next = Self {
            monitor: self.monitor.for_next_repetition(),
            subject: Some(Box::new(subject)),
        };
        Some(std::mem::replace(self, next)).filter(|previous| previous.subject.is_some())
    }

    pub(super) fn operations_queued(&mut self, rule: &EachAgent, ids: &Arc<BTreeSet<OperationId>>) {
        if let Some(WatchedSubject::Operation(operation)) = self.subject.as_deref_mut()
            && operation.queued.is_none()
        {
            operation.queued = Some(Arc::clone(ids));
            for (id, reaction) in std::mem::take(&mut operation.early_reactions) {
                operation.react(&mut self.monitor, rule, id, reaction);
            }
        }
    }

    pub(super) fn request_sent(&mut self, rule: &EachAgent, request: &SentRequest<'_>) {
        match self.subject.as_deref_mut() {
            None => self.monitor.request_sent(rule, &request.content),
            Some(WatchedSubject::Document(document)) => {
                let content = RequestContent {
                    document: request.document.and_then(|it| document.read(rule, it)),
                    problems: request.content.problems.clone(),
                    ..request.content
                };
                self.monitor.request_sent(rule, &content);
            }
            Some(WatchedSubject::Operation(operation)) => {
                operation.in_flight = request.operation.cloned();
                self.monitor.request_sent(rule, &request.content);
            }
        }
    }

    /// See [`AgentMonitor::request_ended`].
    pub(super) fn request_ended(
        &mut self,
        rule: &EachAgent,
        request: &EndedRequest,
        is_faulty: bool,
        run_end: Micros,
    ) {
        let Some(WatchedSubject::Operation(operation)) = self.subject.as_deref_mut() else {
            return self
                .monitor
                .request_ended(rule, request, is_faulty, run_end);
        };
        let reaction = self.monitor.take_reaction(rule, request);
        if let Some((id, reaction)) = operation.in_flight.take().zip(reaction) {
            operation.react(&mut self.monitor, rule, id, reaction);
        }
    }

    pub(super) fn standing(&self, rule: &EachAgent, mut observation: Observation) -> Standing {
        // A request that may prove to be the reaction has not been recorded yet.
        if let Some(WatchedSubject::Operation(operation)) = self.subject.as_deref()
            && let Some((_, reaction)) = operation.early_reactions.first()
        {
            observation.complete_until = observation.complete_until.min(reaction.started);
        }
        self.monitor.standing(rule, observation)
    }
}
