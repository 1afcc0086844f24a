//! Accounts for each request at the time when it was sent.

use protocol::endpoint::Endpoint;
use record::fleet::OperationEnd;
use record::internal::{Ending, Origin, SentRequests, Waiting};
use record::{Micros, Outcome, Sample};

use super::MetricsCollector;
use super::agent::AgentState;

/// Less lateness than this makes no request count as slow.
const LATENESS_MIN: Micros = Micros::from_ms(100);

impl MetricsCollector {
    /// Records a request before the agent's state reflects it. A failure is completed by [`record_failure`], once its status is known.
    #[inline]
    pub(super) fn record_sent(&mut self, index: usize, call: &Sample) {
        let agent = &mut self.agents[index];
        let is_periodic = matches!(call.endpoint, Endpoint::Sync | Endpoint::CheckIn);
        if !call.outcome.is_success() && call.outcome != Outcome::Aborted {
            if is_periodic || call.endpoint == Endpoint::Enroll {
                agent.failing.get_or_insert([call.started; 2])[1] = call.started;
            }
            return;
        }
        if is_periodic
            && call.outcome.is_success()
            && let Some([first, last]) = agent.failing.take()
        {
            self.sent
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
                && agent.last_call.is_some_and(|(_, it)| it.is_success()),
        };
        self.sent.record(ending, call.started, duration);
    }

    #[doc(hidden)]
    pub fn waiting(&self, now: Micros) -> Waiting {
        self.in_flight.waiting(now)
    }

    /// All requests of a run that ended at `end`.
    #[doc(hidden)]
    pub fn sent_requests(&self, end: Micros) -> SentRequests {
        let mut sent = self.sent.clone();
        for agent in &self.agents {
            sent.register(agent.interval);
            if agent.unlisted_error {
                record_failure(&mut sent, agent, None);
            }
            if let Some([first, last]) = agent.failing {
                sent.record_failing_agent(first, last, None);
            }
        }
        for operation in self
            .operations
            .values()
            .filter(|it| it.end == OperationEnd::Unfinished)
        {
            sent.record_operation((&operation.kind).into(), operation.since, end);
        }
        sent
    }
}

/// Records the agent's latest request, which failed.
pub(super) fn record_failure(sent: &mut SentRequests, agent: &AgentState, status: Option<u16>) {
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
    sent.record(ending, agent.request_started, agent.request_duration());
}
