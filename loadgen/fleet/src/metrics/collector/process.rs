//! Derives the state of an agent process from its exchanges with the portal.

use agent_core::checkin::log_event::RunOutcome;
use agent_core::log_event::LogEvent;
use agent_core::time::{Monotonic, Now};
use protocol::checkin::LastApply;
use protocol::endpoint::Endpoint;
use protocol::id::AgentVersion;
use protocol::outcome::{Class, Outcome};
use protocol::pbx::call::{Reply, Request, ResponseBody};
use protocol::pbx::operation::EventState;
use protocol::pbx::sync::{OperationState, SyncReport};
use protocol::problem::ProblemCode;
use results::Micros;
use results::population::{IdleWhy, OperationEnd};
use results::traffic::{Gauge, Sample};

use super::MetricsCollector;
use crate::content::audit::operation_state;
use crate::process::exchange::Exchange;
use crate::process::monitor::{Checks, Violation};
use crate::process::stalls::Lateness;

/// A smaller change of a reported clock offset is noise, in an agent that takes the time from every
/// response.
const CORRECTION_MS_MIN: u64 = 10_000;

impl MetricsCollector {
    pub(crate) fn process_checked(&mut self, index: usize, now: Now, checks: Checks) {
        for (invariant, violation) in checks.0 {
            let message = violation.map(|Violation { expected, received }| {
                format!("expected {expected}; received {received}")
            });
            self.referees
                .record_check(&self.agents[index].node, now, invariant as u8, message);
        }
    }

    /// Records the end of a check-in run. It has finished without a 304 if its last check-in
    /// succeeded.
    pub(crate) fn process_run_ended(&mut self, index: usize, at: Micros) {
        if self.agents[index].last_call == Some((Endpoint::CheckIn, Outcome::Ok)) {
            self.check_in_ended(index, &RunOutcome::Finished, at);
        }
    }

    /// Records the exit of a pbx agent, which is a crash unless it is updating itself.
    pub(crate) fn process_exited(&mut self, index: usize, at: Micros) {
        self.agents[index].exits = self.agents[index].updating;
        self.set_state(index, Gauge::Down, at);
    }

    /// Records that a pbx agent has exited in order to start `version`, which may never send a
    /// request.
    pub(crate) fn process_installed(&mut self, index: usize, version: &AgentVersion) {
        self.process_offered(version);
        self.agents[index].updates.aim_at(version);
        self.agents[index].updates.exit_for_target();
        self.effects.on_update(&self.agents[index].updates);
    }

    /// Records that an agent has the valid manifest of another version, so that an update that
    /// never completes counts as none.
    pub(crate) fn process_offered(&mut self, version: &AgentVersion) {
        self.list_update_target(version);
    }

    /// `update` is set while the agent has the valid manifest of another version, whose binary is
    /// available.
    pub(crate) fn process_exchange(
        &mut self,
        index: usize,
        exchange: &Exchange,
        idle: Option<IdleWhy>,
        update: Option<&AgentVersion>,
        lateness: Lateness,
    ) {
        let Some(endpoint) = exchange.entry.endpoint else {
            return;
        };
        let started = Micros::from(exchange.began);
        let at = Micros::from(exchange.ended);
        let outcome = exchange.outcome;
        self.agents[index].is_process = true;
        if self.agents[index].last_call.is_none() {
            self.waive_recoveries(index, started);
        }

        if let Some(report) = exchange.report() {
            self.process_reported(index, report, outcome, started);
        }
        if let Some(request) = &exchange.request {
            self.handle_request(
                index,
                request,
                Monotonic::from_ms(exchange.began.as_millis() as u64),
            );
            self.process_sent_events(index, request, started);
        }
        if endpoint == Endpoint::CheckIn
            && let Ok(report) = exchange.check_in()
        {
            self.watch_check_in(index, exchange.sent_tag(), report.services.values());
        }
        if let Some(response) = &exchange.messages.response {
            self.traffic
                .record(endpoint, exchange.messages.body.len(), response.body.len());
        }

        let intended = started.since(lateness.before.into());
        let started = (started + lateness.during.into()).min(at);
        self.recorder.planned(endpoint, intended);
        self.started(index, endpoint, started);
        if let Some(observed) = self.observations(index) {
            let response = exchange.messages.response.as_ref();
            let received = response.filter(|_| outcome.class() == Class::Answered);
            observed.status = received.map(|response| response.status);
            observed.faults.clone_from(&exchange.entry.faults);
        }
        self.ended(
            index,
            &Sample {
                endpoint,
                outcome,
                intended,
                started,
                first_byte_out: Some(started),
                ended: at,
                connect: None,
            },
        );

        match (&exchange.reply, &exchange.manager_reply) {
            (Some(reply @ (Reply::Refused(_) | Reply::Broken { .. })), _) => {
                self.list_portal_error(index, &Ok(reply.clone()));
            }
            (_, Some(reply)) => self.list_manager_error(index, &Ok(reply.clone())),
            _ => self.list_pending_error(index),
        }

        if let Some(reason) = idle {
            return self.set_idle(index, reason, at);
        }
        match (outcome, exchange.content()) {
            (Outcome::Ok, Some(response)) => self.process_received(index, response, at),
            (Outcome::NotModified, _) if endpoint == Endpoint::CheckIn => {
                self.process_checked_in(index, exchange, at);
            }
            (
                Outcome::Ok
                | Outcome::Aborted
                | Outcome::Problem(ProblemCode::ClockSkew | ProblemCode::Replayed),
                _,
            ) => {}
            (Outcome::Problem(ProblemCode::TooManyRequests), _) => {
                self.set_state(index, Gauge::ToldToWait, at);
            }
            _ => self.set_state(index, Gauge::BackingOff, at),
        }

        if let Some(version) = update.filter(|_| !self.agents[index].updating) {
            self.fleet.update_attempts += 1;
            self.remember_milestone(
                index,
                &format!("has the valid manifest of agent {version}"),
                at,
            );
        }
        self.set_updating(index, update.is_some(), at);
    }

    /// Records that the agent's connection is still open at the end of the run, although a fault
    /// holds back the response.
    pub(crate) fn process_is_waiting(&mut self, index: usize, exchange: &Exchange, at: Micros) {
        self.remember_waiting(index, exchange.name(), exchange.began.into(), at);
    }

    fn process_reported(
        &mut self,
        index: usize,
        report: &SyncReport,
        outcome: Outcome,
        at: Micros,
    ) {
        let agent = &mut self.agents[index];
        if !std::mem::replace(&mut agent.set_up, true) {
            agent.gap_started_at = Some(at);
            self.set_state(index, Gauge::Healthy, at);
        }
        let corrected_ms = i64::from(self.agents[index].clock_correction.unwrap_or(0)) * 1_000;
        if corrected_ms.abs_diff(report.clock_offset_ms) >= CORRECTION_MS_MIN {
            let offset_ms = report.clock_offset_ms;
            self.remember_log_event(index, &LogEvent::ClockCorrected { offset_ms }, at);
        }
        // An agent whose events fail may never get to send the final one.
        if let Some(operation) = report
            .operation
            .as_ref()
            .filter(|it| it.state != OperationState::Running)
            && let Some(accepted) = self.operations.get_mut(&operation.id)
            && accepted.end == OperationEnd::Unfinished
        {
            accepted.reported_end_at.get_or_insert(at);
        }
        let version = &report.agent_version;
        let Some(proven) = self.agents[index]
            .updates
            .proven()
            .filter(|it| *it != version)
        else {
            return;
        };
        if report.update.rolled_back_from.as_ref() == Some(proven) {
            self.count_update(index, version, at);
        } else if outcome.is_success() {
            let version = version.clone();
            self.handle_log_event(index, &LogEvent::Updated { version }, at);
        }
    }

    fn process_received(&mut self, index: usize, response: &ResponseBody, at: Micros) {
        self.handle_response(index, response, at);
        if matches!(response, ResponseBody::RotateKey(_)) {
            self.remember_milestone(index, "the portal accepts its new keys", at);
        }
        if let ResponseBody::Sync(sync) = response
            && let Some(offer) = &sync.operation
            && !self.operations.contains_key(&offer.id)
        {
            self.handle_log_event(
                index,
                &LogEvent::OperationAccepted {
                    operation: offer.id.clone(),
                    kind: offer.kind.clone(),
                },
                at,
            );
        }
    }

    fn process_sent_events(&mut self, index: usize, request: &Request, at: Micros) {
        if let Request::Events { operation, body } = request
            && self
                .operations
                .get(operation)
                .is_some_and(|it| it.end == OperationEnd::Unfinished)
            && let Some(step) = body
                .events()
                .iter()
                .find_map(|it| it.step.filter(|_| it.state == EventState::Failed))
        {
            self.effects.on_failed_step(index, step);
        }
        if let Request::Events { operation, body } = request
            && let Some(event) = body.events().iter().find(|it| it.is_final())
            && let Some(accepted) = self
                .operations
                .get(operation)
                .filter(|it| it.end == OperationEnd::Unfinished)
        {
            let ended = LogEvent::OperationEnded {
                operation: operation.clone(),
                kind: accepted.kind.clone(),
                state: operation_state(event.state),
                reason: event.reason.clone(),
                message: event
                    .message
                    .as_ref()
                    .map(|it| self.redact_secrets(index, it)),
            };
            self.handle_log_event(index, &ended, at);
        }
    }

    /// A 304 ends a run. Its snapshot counts as applied if a service reports `success`, and none
    /// `failure`.
    fn process_checked_in(&mut self, index: usize, exchange: &Exchange, at: Micros) {
        let services = exchange
            .check_in()
            .map(|it| it.services)
            .unwrap_or_default();
        let has = |result| services.values().any(|it| it.last_apply == result);
        if has(LastApply::Failure) {
            self.effects.on_failed_service(index);
        } else if has(LastApply::Success) {
            self.snapshot_applied(
                index,
                exchange.sent_tag().and_then(|it| it.parse().ok()).as_ref(),
            );
        }
        self.check_in_ended(index, &RunOutcome::Finished, at);
    }
}
