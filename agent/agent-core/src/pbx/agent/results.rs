//! Handles the results of actions on the node: observations, writes, decryption checks and tasks.

use std::mem;
use std::sync::Arc;

use protocol::endpoint::Endpoint;
use protocol::pbx::operation::Step;
use protocol::time::Timestamp;

use super::slots::{SecretSource, TaskOwner};
use super::state::Agent;
use crate::journal::Work;
use crate::log_event::LogEvent;
use crate::machine::{Evidence, StoreFailure, TaskFailure, Ticket, Unopenable};
use crate::pbx::host::facts::Observation;
use crate::pbx::host::host_task::TaskOutput;
use crate::pbx::portal::sync::ReportContents;
use crate::pbx::release::update;
use crate::pbx::state::durable::AcceptedDocument;
use crate::pbx::state::duty::Duty;
use crate::pbx::state::shared::Conditions;

impl Agent {
    pub(super) fn handle_observation(&mut self, ticket: Ticket, mut observation: Observation) {
        if self.slots.observe != Some(ticket) {
            return;
        }
        self.slots.observe = None;
        let was_api_up = self.shared.api_is_up();
        self.shared.conditions = Some(Conditions::of(&observation, &self.shared.journal));
        if observation.api_is_up() {
            self.shared.k3s_restarted_at = None;
            self.election.handle_api_up(&self.shared);
        }
        if let Some(enroll) = self.enroll.as_deref_mut() {
            if enroll.is_exclusive() {
                enroll.set_booted_image(observation.boot.image_sha256);
                return;
            }
            if observation.api_is_up() && !was_api_up {
                enroll.retry_now();
            }
        }
        self.converge.begin_cycle(&self.shared);
        self.review_duties();
        let identity = self.shared.journal.identity.as_ref();
        let contents = ReportContents {
            leader: self.shared.may_change_cluster(),
            rolled_back_from: update::rolled_back_from(&self.shared),
            document: self.document.report(&self.shared),
            addons: self.converge.addon_reports(),
            operation: self.shared.journal.operation_report(),
            problems: self.problems(mem::take(&mut observation.problems)),
            keys_created_at: identity.map_or(Timestamp::MIN, |identity| identity.active.created_at),
        };
        self.sync.build_report(&self.shared, observation, contents);
    }

    pub(super) fn handle_store_result(&mut self, ticket: Ticket, result: Result<(), StoreFailure>) {
        match self.shared.journal.written(ticket, result) {
            None => {}
            Some(Ok(())) if self.store_retry.succeed() => self.shared.log(LogEvent::StoreRecovered),
            Some(Ok(())) => {}
            Some(Err(failure)) => {
                let event = self.store_retry.fail(&self.shared, failure);
                self.shared.log(event);
            }
        }
    }

    pub(super) fn handle_open_result(&mut self, ticket: Ticket, result: Result<(), Unopenable>) {
        let Some(pending) = self.slots.open.take_if(|pending| pending.ticket == ticket) else {
            return;
        };
        let shared = &mut self.shared;
        match (pending.source, self.enroll.as_deref_mut()) {
            (SecretSource::Enrollment, Some(enroll)) => {
                if result.is_err() {
                    // An unusable response counts as a malformed one (ANS-9).
                    let reason = "a secret in the response cannot be decrypted";
                    self.pacer
                        .back_off_after_unusable_response(shared, Endpoint::Enroll, reason);
                }
                enroll.handle_open_result(shared, result);
            }
            (SecretSource::Enrollment, None) => {}
            (SecretSource::Document(raw), _) => {
                let previous = shared.journal.document.clone();
                self.document.handle_open_result(shared, &raw, result);
                let accepted = shared.journal.document.clone();
                let is_new = |accepted: &Arc<AcceptedDocument>| {
                    !previous.is_some_and(|previous| Arc::ptr_eq(&previous, accepted))
                };
                if let Some(accepted) = accepted.filter(is_new) {
                    self.converge.begin();
                    self.update
                        .handle_document(shared, &accepted.release, &accepted.manifest);
                }
            }
        }
    }

    pub(super) fn handle_task_result(
        &mut self,
        ticket: Ticket,
        result: Result<TaskOutput, TaskFailure>,
    ) {
        let Some(running_task) = self
            .slots
            .host
            .take_if(|running_task| running_task.ticket == ticket)
        else {
            return;
        };
        let result = match result {
            Ok(TaskOutput::ApiDown(failure)) => {
                if self.repeat_when_api_returns(&running_task.owner) {
                    return self.record_interruption(running_task.work, &failure);
                }
                Err(failure)
            }
            result => result,
        };

        let shared = &mut self.shared;
        if running_task.work.interrupts_k3s() {
            self.election.restart_expiry_wait(shared.now.monotonic);
        }
        match running_task.owner {
            TaskOwner::Enrollment => {
                if let Some(enroll) = self.enroll.as_deref_mut() {
                    let was_exclusive = enroll.is_exclusive();
                    enroll.handle_result(shared, result);
                    let is_complete = shared.journal.enrollment.is_none();
                    if was_exclusive && (is_complete || !enroll.is_exclusive()) {
                        // rule SYNC-10: after an enrollment, the first sync is sent immediately.
                        self.sync.due_now(shared);
                    }
                    if is_complete {
                        self.enroll = None;
                    }
                }
            }
            TaskOwner::Document(accepted, step) => {
                let document = &mut self.document;
                self.converge
                    .handle_result(shared, document, &accepted, step, result);
            }
            TaskOwner::Operation => {
                let is_testing_k3s = self.operate.is_testing_k3s(shared);
                if is_testing_k3s {
                    self.election.restart_expiry_wait(shared.now.monotonic);
                }
                let waited_for_api = matches!(
                    running_task.work,
                    Work::Operation {
                        step: Step::WaitApi,
                        ..
                    }
                );
                if is_testing_k3s || waited_for_api {
                    self.converge.handle_api_recovery(shared);
                }
                self.operate.handle_result(shared, result);
            }
            TaskOwner::Update(update) => {
                let is_late = running_task.deadline.0 <= shared.now.monotonic;
                self.update.handle_result(shared, &update, result, is_late);
            }
        }
        if let Some(duty) = Duty::of(&running_task.work) {
            shared.duties.stop_running(duty);
        }
    }

    /// Returns false if a task that has lost the Kubernetes API counts as failed instead (FAIL-2).
    fn repeat_when_api_returns(&mut self, owner: &TaskOwner) -> bool {
        match owner {
            TaskOwner::Document(..) => true,
            TaskOwner::Operation => self.operate.wait_for_api(&mut self.shared),
            TaskOwner::Enrollment | TaskOwner::Update(_) => false,
        }
    }

    /// The task stays the next one of its work, and waits until an observation finds the API up.
    fn record_interruption(&mut self, work: Work, failure: &TaskFailure) {
        let shared = &mut self.shared;
        if let Some(conditions) = &mut shared.conditions {
            conditions.api_is_up = false;
        }
        if let Some(duty) = Duty::of(&work) {
            shared.duties.stop_running(duty);
        }
        // An interrupted snapshot leaves the bucket's retention switched off.
        self.converge.handle_api_recovery(shared);
        let message = format!("{failure}; waiting for the Kubernetes API to try again");
        shared.log(LogEvent::TaskFailed { work, message });
    }

    pub(super) fn handle_probe_result(&mut self, ticket: Ticket, evidence: Evidence<TaskOutput>) {
        let probe = self.slots.host.take_if(|task| task.ticket == ticket);
        if probe.is_some() {
            self.operate.handle_probe_result(&mut self.shared, evidence);
        }
    }

    /// Logs a task that is past its deadline. The task is never cancelled.
    pub(super) fn log_overdue_task(&mut self) {
        let now = self.shared.now.monotonic;
        let overdue = self
            .slots
            .host
            .as_deref_mut()
            .filter(|running_task| !running_task.is_overdue && running_task.deadline.0 <= now);
        if let Some(running_task) = overdue {
            running_task.is_overdue = true;
            let work = running_task.work.clone();
            self.shared.log(LogEvent::TaskOverdue { work });
        }
    }
}
