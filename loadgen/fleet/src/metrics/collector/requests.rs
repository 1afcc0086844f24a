//! Requests, their errors, and protocol violations in their responses.

use agent_core::machine::Unreachable;
use agent_drive::secrets::redact_start;
use protocol::endpoint::Endpoint;
use protocol::id::EnrollmentToken;
use protocol::label::Label as _;
use protocol::outcome::{Class, Outcome};
use protocol::pbx::call::Reply;
use protocol::problem::ProblemCode;
use redaction::SecretSet;
use results::Micros;
use results::population::ViolationRule;
use results::traffic::{ErrorKind, LoggedRequest, Occurrences, Recorder, Sample, Violation};

use super::{Interference, MetricsCollector, Origin};
use crate::evidence::offences::Source;
use crate::evidence::{AgentError, RejectionText};
use crate::metrics::GRACE;

impl MetricsCollector {
    /// Records the start of a request.
    pub(crate) fn started(&mut self, index: usize, endpoint: Endpoint, at: Micros) {
        self.list_pending_error(index);
        let agent = &mut self.agents[index];
        agent.interference = Interference::default();
        agent.was_close_announced = std::mem::take(&mut agent.is_close_announced);
        self.set_in_flight(index, false);
        self.agents[index].request_started = at;
        self.recorder.started(endpoint, at);
        self.set_in_flight(index, true);
    }

    /// Records the end of a request.
    pub(crate) fn ended(&mut self, index: usize, call: &Sample) {
        // A request that is aborted after the whole grace period counts as a timeout, so that the
        // end of the run cannot hide a slow or silent target.
        let exceeded_grace = call.outcome == Outcome::Aborted
            && call.ended.since(self.window.until) >= Micros::from(GRACE);
        let outcome = if exceeded_grace {
            Outcome::TimedOutAnswer
        } else {
            call.outcome
        };
        self.record_sent(index, &Sample { outcome, ..*call });

        let agent = &mut self.agents[index];
        // Moving the start by the injected delay keeps it out of the target's latency.
        let delay = agent.interference.delay;
        let call = &Sample {
            outcome,
            intended: call.intended + delay,
            started: call.started + delay,
            ..*call
        };

        let is_injected = agent.interference.caused(outcome);
        let is_dropped = outcome.class() != Class::Answered
            && !self.is_external
            && self
                .intent
                .drops
                .as_ref()
                .is_some_and(|drops| drops.contains(call, &agent.name()));
        let record = |recorder: &mut Recorder, call: &Sample| {
            if is_injected {
                recorder.ended_injected(call);
            } else if is_dropped {
                recorder.ended_without_wait(call);
            } else {
                recorder.ended(call);
            }
        };
        record(&mut self.recorder, call);

        agent.unlisted_error = !outcome.is_success() && outcome != Outcome::Aborted;
        agent.rejection_expected |=
            (is_injected || !self.is_external) && self.intent.stops(outcome);
        agent.request_ended = call.ended;
        agent.last_call = Some((call.endpoint, call.outcome));
        if agent.last_call == Some(NO_MANIFEST) {
            agent.miss_manifest();
        }

        let measure = |condition: &ViolationRule| {
            let duration = condition.check_request(call, self.window)?;
            Some((call.ended, duration))
        };
        agent.violations.check(&self.fleet.unwanted, measure);

        let trace = self.traces.remove(&index);
        if !is_injected && outcome != Outcome::Aborted {
            if let Some(trace) = trace {
                self.request_log.record(LoggedRequest {
                    trace,
                    agent_id: agent.identity.clone(),
                    node: agent.node.clone(),
                    cluster: Some(agent.cluster.clone()),
                    endpoint: call.endpoint,
                    outcome,
                    duration_us: call.ended.since(call.started),
                });
            }
            if self.content.is_revoked(index) {
                self.check_latest(index, |it| it.request_ended(index, call));
            }
        }

        if outcome == Outcome::BrokenAnswer && !is_injected {
            self.evidence.mark_unreadable(index);
        }
        self.end_exchange(index, call, !is_injected && !is_dropped);
        self.record_in_cohorts(index, call, record);
        self.export_request(call, is_injected);
        self.record_row(index, call, is_injected);
        self.record_connection(call);
        // A failure is added together with the details of its response.
        if !self.agents[index].unlisted_error {
            self.remember_request(index);
        }
        if !awaits_status(outcome) {
            self.watch_ending(index, None);
        }
        self.set_in_flight(index, false);
    }

    /// Records how faults have affected the request in flight.
    pub(crate) fn interfere(&mut self, index: usize, interference: Interference) {
        self.agents[index].interference = interference;
    }

    /// Records that the node's own fault keeps the request in flight from reaching the target.
    pub(super) fn blocked(&mut self, index: usize) {
        if self.is_external {
            self.agents[index].interference.origin = Origin::Fault;
        }
    }

    /// Records a request that probably met an unannounced idle timeout. Only an external target is
    /// suspected of one.
    pub(crate) fn record_idle_timeout(&mut self) {
        if self.is_external {
            self.complaints.idle_timeout();
        }
    }

    /// Records that a fault may have changed a sealed secret in transit to the agent.
    pub(crate) fn secrets_altered(&mut self, index: usize) {
        self.agents[index].secrets_altered = true;
    }

    /// Records a protocol violation of an external portal.
    pub(crate) fn violation(
        &mut self,
        index: usize,
        violation: Violation,
        example: &str,
        source: Option<Source>,
    ) {
        let mut example = self.redact_secrets(index, example);
        example.truncate(example.floor_char_boundary(VIOLATION_BYTES_MAX));
        if let Some(source) = source {
            example = source.cite(example);
            self.evidence
                .offences
                .record(violation.label(), None, &example, &source);
        }
        self.fleet
            .responses
            .violation(violation, &Occurrences::one(Some(&example)));
    }

    /// Only the agent can open a sealed secret, so this violation is detected after faults were
    /// applied.
    pub(super) fn record_unopenable_secret(&mut self, index: usize, example: &str) {
        if self.is_external && !self.agents[index].secrets_altered {
            let source = self.evidence.latest_with_secrets(&self.name(index));
            self.violation(index, Violation::UnopenableSecret, example, source);
        }
    }

    pub(super) fn list_portal_error(&mut self, index: usize, reply: &Result<Reply, Unreachable>) {
        match reply {
            Ok(Reply::Done(_)) => {}
            Ok(Reply::Refused(error)) => self.list_error(
                index,
                Some(error.status),
                error.raw_code.as_deref(),
                error.detail.as_deref(),
                error.release.as_ref(),
            ),
            Ok(Reply::Broken { status, why: error }) => {
                self.list_error(index, Some(*status), None, Some(&error.to_string()), None);
            }
            Err(error) => self.list_error(index, None, None, Some(&error.why), None),
        }
    }

    pub(super) fn list_manager_error(
        &mut self,
        index: usize,
        reply: &Result<protocol::checkin::Reply, Unreachable>,
    ) {
        match reply {
            Ok(protocol::checkin::Reply::Refused(error)) => self.list_error(
                index,
                Some(error.status),
                error.code.as_deref(),
                error.message.as_deref(),
                None,
            ),
            Ok(_) => {}
            Err(error) => self.list_error(index, None, None, Some(&error.why), None),
        }
    }

    /// Lists a failed request without details, because the engine has stopped before it got the
    /// response.
    pub(super) fn list_pending_error(&mut self, index: usize) {
        self.list_error(index, None, None, None, None);
    }

    /// Lists the agent's latest request among the errors, once, if it failed. `release` is the one
    /// that a 426 names.
    pub(super) fn list_error(
        &mut self,
        index: usize,
        status: Option<u16>,
        code: Option<&str>,
        example: Option<&str>,
        release: Option<&protocol::id::ReleaseVersion>,
    ) {
        let agent = &mut self.agents[index];
        if !std::mem::take(&mut agent.unlisted_error) {
            return;
        }
        let Some((endpoint, outcome)) = agent.last_call else {
            return;
        };
        let injected = agent.interference.caused(outcome);
        self.first_failure
            .get_or_insert((agent.request_ended, index));
        if awaits_status(outcome) {
            self.record_status_in_cohorts(index, status, injected);
            self.watch_ending(index, status);
        }
        let rejection = status
            .filter(|_| self.is_external && !injected)
            .and_then(|status| {
                let error = AgentError {
                    status,
                    code,
                    message: example,
                };
                self.evidence.latest_rejection(index, error)
            });
        let RejectionText { example, whole } = rejection.unwrap_or_else(|| RejectionText {
            example: example.map(|text| self.redact_secrets(index, text)),
            whole: None,
        });

        let code = code.map(|text| self.redact_start(index, text, CODE_BYTES_MAX));
        let agent = &self.agents[index];
        super::sent::record_failure(&mut self.sent, index, agent, status, code.as_deref());
        self.remember_error(index, status, code.as_deref(), example.as_deref(), release);

        let kind = ErrorKind {
            injected,
            endpoint,
            outcome,
            status,
            code,
        };
        if let Some(whole) = whole {
            self.evidence.whole_responses.record(kind.clone(), whole);
        }
        let occurrence = Occurrences::one(example.as_deref());
        self.fleet.responses.error(kind, &occurrence);
    }

    /// The start of a message, without secrets.
    pub(super) fn redact_secrets(&self, index: usize, text: &str) -> String {
        self.redact_start(index, text, MESSAGE_BYTES_MAX)
    }

    fn redact_start(&self, index: usize, text: &str, bytes_max: usize) -> String {
        let token = self.agents[index]
            .token
            .as_ref()
            .map(EnrollmentToken::expose);
        // The embedded portal's tokens are not registered, because simulations make too many.
        let mut own = SecretSet::default();
        own.extend(token);
        redact_start(text, bytes_max, &own)
    }
}

/// Whether a request with this outcome has an error status, which the collector learns only after
/// the request's end.
pub(super) fn awaits_status(outcome: Outcome) -> bool {
    outcome.class() == Class::Answered && !outcome.is_success()
}

/// Agents cut an error's code after 80 characters and its detail after 1,000, possibly inside a
/// secret. These limits stay well below.
const CODE_BYTES_MAX: usize = 48;
const MESSAGE_BYTES_MAX: usize = 512;

/// Leaves room for a request ID in the example of a violation.
const VIOLATION_BYTES_MAX: usize = 170;

/// The outcome of requesting the manifest of an unpublished release.
const NO_MANIFEST: (Endpoint, Outcome) =
    (Endpoint::Manifest, Outcome::Problem(ProblemCode::NotFound));
