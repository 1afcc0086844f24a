//! Events of the pbx-agent engine.

use agent_core::log_event::LogEvent;
use agent_core::machine::{Action, Input, Wake, WakeReason};
use agent_core::pbx::Agent;
use agent_core::pbx::durable::{Durable, IdleReason};
use agent_core::time::{Monotonic, Now};
use fleet_sim::host::DatastoreEvent;
use protocol::endpoint::Endpoint;
use protocol::id::{AgentId, AgentVersion};
use protocol::pbx::call::{Reply, Request, ResponseBody};
use protocol::pbx::operation::OperationKind;
use protocol::pbx::sync::{AddonState, DocumentResult, OperationState};
use results::Micros;
use results::population::{IdleWhy, OperationEnd};
use results::traffic::Gauge;

use super::{AcceptedOperation, MetricsCollector, run_time};

impl MetricsCollector {
    /// Records that the agent's engine boots from `durable`.
    pub(crate) fn boot(&mut self, index: usize, now: Now, durable: &Durable) {
        self.handle_boot(index, durable, run_time(now.monotonic));
        self.checker_handles[index].boot(now, durable, &mut self.referees);
    }

    /// Records an input before the engine handles it.
    pub(crate) fn on_input(&mut self, index: usize, now: Now, input: &Input<Agent>) {
        if let Input::Reply(_, Ok(Reply::Done(response))) = input {
            self.handle_response(index, response, run_time(now.monotonic));
        }
        if let Input::Reply(_, reply) = input {
            self.list_portal_error(index, reply);
        }
        self.effects.on_input(index, input);
        self.checker_handles[index].on_input(now, input, &mut self.referees);
    }
    pub(crate) fn on_datastore(&mut self, index: usize, now: Now, event: DatastoreEvent) {
        self.checker_handles[index].on_datastore(now, event, &mut self.referees);
    }

    /// Records an action that the engine requested.
    pub(crate) fn on_action(&mut self, index: usize, now: Now, action: &Action<Agent>) {
        match action {
            Action::Call(_, call) => self.handle_request(index, &call.request, now.monotonic),
            Action::Note(event) => self.handle_log_event(index, event, run_time(now.monotonic)),
            Action::Exit => {
                self.agents[index].exits = true;
                self.agents[index].updates.exit_for_target();
                self.effects.on_update(&self.agents[index].updates);
            }
            _ => {}
        }
        self.effects.on_action(index, action);
        self.checker_handles[index].on_action(now, action, &mut self.referees);
    }

    /// Records the engine's next wake-up.
    pub(crate) fn wake(&mut self, index: usize, now: Now, wake: Option<Wake>) {
        self.handle_wake(index, wake);
        self.checker_handles[index].wake(now, wake, &mut self.referees);
    }

    pub(super) fn handle_boot(&mut self, index: usize, durable: &Durable, at: Micros) {
        if let Some(identity) = &durable.identity {
            self.replace_identity(index, &identity.agent_id, at);
        }
        let is_set_up = durable.identity.is_some() && durable.enrollment.is_none();
        let agent = &mut self.agents[index];
        if is_set_up && !agent.set_up {
            agent.gap_started_at = Some(at);
        }
        agent.set_up = is_set_up;
        agent.updating = durable.update.is_some();
        let to = match durable.idle {
            Some(_) => Gauge::Idle,
            None => agent.working_state(),
        };
        self.set_state(index, to, at);
        self.agents[index].idle = durable.idle.as_ref().map(idle_reason);
    }

    pub(super) fn handle_request(&mut self, index: usize, request: &Request, now: Monotonic) {
        self.content.now = run_time(now);
        self.content.request(index, request);

        match request {
            Request::Enroll(request) => {
                self.record_version(index, &request.agent_version, run_time(now));
                self.agents[index].updates.report(&request.agent_version);
            }
            Request::Sync(report) => {
                self.record_version(index, &report.agent_version, run_time(now));
                self.record_clock_correction(index, report.clock_offset_ms, run_time(now));
                self.record_document_result(index, &report.document);
                self.agents[index].updates.report(&report.agent_version);
                self.effects.on_update(&self.agents[index].updates);
                self.effects.on_report(index, report);
            }
            Request::Manifest(release) => self.effects.on_manifest_request(index, release),
            _ => {}
        }
        self.watch_request(index, request);

        let agent = &mut self.agents[index];
        if agent
            .must_wait_until
            .take()
            .is_some_and(|until| now < until)
        {
            self.fleet.early_retries += 1;
        }
        agent.token = match request {
            Request::Enroll(request) => Some(request.token.clone()),
            _ => None,
        };

        if let Request::Sync(report) = request {
            if report.document.result == DocumentResult::Applied {
                agent.reported_generation = report.document.applied_generation;
            }
            // A node that rejects an older document still has the newest.
            agent.reports_failure = !matches!(
                report.document.result,
                DocumentResult::Applied | DocumentResult::Pending | DocumentResult::StaleDocument
            ) || report
                .addons
                .iter()
                .any(|it| it.state == AddonState::Failed);
            agent.document_failure = match report.document.result {
                DocumentResult::Applied | DocumentResult::Pending => None,
                _ => Some(Box::new(report.document.clone())),
            };
        }
    }

    pub(super) fn handle_response(&mut self, index: usize, response: &ResponseBody, at: Micros) {
        let agent = &self.agents[index];
        if matches!(agent.state, Gauge::BackingOff | Gauge::ToldToWait) {
            self.set_state(index, agent.working_state(), at);
        }
        match response {
            ResponseBody::Enroll(response) => self.handle_enrollment(index, &response.agent_id, at),
            ResponseBody::Sync(_) => self.record_sync(index, at),
            ResponseBody::Manifest(_) => self.effects.on_manifest(index),
            ResponseBody::Events(_) | ResponseBody::RotateKey(_) => {}
        }
    }

    /// Sets the agent's ID, and returns the previous one.
    pub(super) fn replace_identity(
        &mut self,
        index: usize,
        identity: &AgentId,
        at: Micros,
    ) -> Option<AgentId> {
        let agent = &mut self.agents[index];
        agent.enrolled_at.get_or_insert(at);
        let previous = agent.identity.replace(identity.clone());
        self.set_enrolled(index, true);
        previous
    }

    pub(super) fn handle_enrollment(&mut self, index: usize, identity: &AgentId, at: Micros) {
        let previous = self.replace_identity(index, identity, at);
        if previous.is_some_and(|previous| previous != *identity) {
            self.remember_milestone(index, "gets a new identity", at);
            let agent = &mut self.agents[index];
            agent.replaced_identities += 1;
            if agent.replaced_identities == 1 {
                let duplicates = &mut self.fleet.doubled;
                duplicates.record_at(at, Micros::ZERO, || agent.name());
            }
        }
    }

    pub(super) fn handle_log_event(&mut self, index: usize, event: &LogEvent, at: Micros) {
        self.remember_log_event(index, event, at);
        self.export_event(event);

        let operation_record = |kind: &OperationKind, end| AcceptedOperation {
            kind: kind.clone(),
            end,
            since: at,
            reported_end_at: None,
            agent_index: index,
        };

        match event {
            LogEvent::UpdateBegun { wanted } => {
                self.fleet.update_attempts += 1;
                self.list_update_target(wanted);
                self.agents[index].updates.aim_at(wanted);
                self.set_updating(index, true, at);
            }
            LogEvent::Updated { version } => self.count_update(index, version, at),
            LogEvent::UpdateFailed { .. } => self.set_updating(index, false, at),
            LogEvent::Enrolled { .. } => {
                let agent = &mut self.agents[index];
                agent.set_up = true;
                agent.gap_started_at = Some(at);
                self.set_state(index, Gauge::Healthy, at);
            }
            LogEvent::BootstrapUnopenable { field } => {
                self.record_unopenable_secret(index, &field.to_string());
            }
            LogEvent::Document {
                result: DocumentResult::UnopenableSecret,
                message: Some(message),
                ..
            } => self.record_unopenable_secret(index, message),
            LogEvent::RevocationLifted => self.set_state(index, Gauge::Healthy, at),
            LogEvent::BackedOff {
                endpoint, status, ..
            } => {
                self.set_state(index, Gauge::BackingOff, at);
                // The agent cannot use the enrollment response.
                if let (Endpoint::Enroll, Some(200)) = (endpoint, status) {
                    self.set_enrolled(index, false);
                }
            }
            LogEvent::PortalWait { .. } => self.set_state(index, Gauge::ToldToWait, at),
            LogEvent::Revoked { .. } => self.set_idle(index, IdleWhy::Revoked, at),
            LogEvent::EnrollmentGivenUp { reason } => self.set_idle(index, idle_reason(reason), at),
            LogEvent::NoToken => self.set_idle(index, IdleWhy::NoToken, at),
            LogEvent::OperationAccepted { operation, kind } => {
                let accepted = operation_record(kind, OperationEnd::Unfinished);
                self.operations.insert(operation.clone(), accepted);
                self.set_operating(index, true);
            }
            LogEvent::StepEnded {
                step,
                succeeded: false,
                ..
            } => self.effects.on_failed_step(index, *step),
            LogEvent::OperationEnded {
                operation,
                kind,
                state,
                reason,
                message,
            } => {
                self.record_operation_end(index, kind, *state, reason.as_ref(), message.as_deref());
                self.complaints.operation(kind, *state, message.as_deref());
                let ended = operation_record(kind, OperationEnd::from(*state));
                let previous = self.operations.insert(operation.clone(), ended);
                let running = previous.filter(|it| it.end == OperationEnd::Unfinished);
                self.sent.requests_mut().record_operation(
                    kind.into(),
                    running.map_or(at, |it| it.since),
                    at,
                );
                self.set_operating(index, *state == OperationState::Running);
            }
            _ => {}
        }
    }

    /// Adds a version to the update statistics, so that an update that never completes counts as
    /// none.
    pub(super) fn list_update_target(&mut self, version: &AgentVersion) {
        self.fleet.updated.entry(version.to_string()).or_default();
        self.fleet
            .not_updated
            .entry(version.to_string())
            .or_default();
    }

    /// Counts the agent for this version instead of its previous one.
    pub(super) fn count_update(&mut self, index: usize, version: &AgentVersion, at: Micros) {
        let previous = self.agents[index].updates.commit(version);
        if let Some(agents) = previous.and_then(|it| self.fleet.updated.get_mut(it.as_str())) {
            *agents -= 1;
        }
        *self.fleet.updated.entry(version.to_string()).or_default() += 1;
        self.set_updating(index, false, at);
    }

    pub(super) fn handle_wake(&mut self, index: usize, wake: Option<Wake>) {
        self.agents[index].must_wait_until = match wake {
            Some(Wake {
                at,
                why: WakeReason::Backoff { .. } | WakeReason::PortalsWord { .. },
            }) => Some(at),
            _ => None,
        };
    }
}

pub(super) fn idle_reason(reason: &IdleReason) -> IdleWhy {
    match reason {
        IdleReason::Revoked { .. } => IdleWhy::Revoked,
        IdleReason::TokenRefused { .. } => IdleWhy::TokenRefused,
        IdleReason::EnrollmentRefused { .. } => IdleWhy::EnrollmentRefused,
        IdleReason::ImageMismatch => IdleWhy::ImageMismatch,
        IdleReason::IdentityLost => IdleWhy::IdentityLost,
    }
}
