//! Chooses the next action in the order of SYNC-2, and calculates when the next one is due.

use protocol::pbx::call::Request;

use super::slots::{PendingDecryption, SecretSource, TaskOwner};
use super::state::Agent;
use crate::journal::Resume;
use crate::machine::{Action, Ticket, Wake};
use crate::pbx::desired_state::converge::DocumentTask;
use crate::pbx::portal::enroll::Enroller;
use crate::pbx::release::update;
use crate::time::Monotonic;

impl Agent {
    /// Returns the highest-priority action whose slot is free.
    pub(super) fn next_action(&mut self) -> Option<Action<Self>> {
        if self.pacer.is_closed() {
            // rule FAIL-6: nothing is sent, and only a restore or a rejoin that would leave k3s
            // down goes on.
            if !self.must_finish_replacement() {
                return None;
            }
            return self.start_operation_task();
        }
        if self.exclusive_enrollment().is_some() {
            return self.next_enroll_action();
        }
        if self.pacer.is_rechecking_revocation() {
            return self.begin_sync();
        }
        if self.update.has_exited() {
            return None;
        }
        if self.update.should_exit(&self.shared) {
            return Some(Action::Exit);
        }

        if self.stands_for_election()
            && let Some(action) = self.start_lease_call()
        {
            return Some(action);
        }
        if !self.update.is_downloading()
            && let Some(action) = self.start_update_task()
        {
            return Some(action);
        }

        if !update::is_past_arming(&self.shared) {
            if let Some(action) = self.start_decryption_check() {
                return Some(action);
            }
            if let Some(action) = self.start_enroll_task() {
                return Some(action);
            }
            if let Some(action) = self.start_document_task() {
                return Some(action);
            }
            if let Some(action) = self.start_operation_task() {
                return Some(action);
            }
        }

        if self.update.is_downloading()
            && let Some(action) = self.start_update_task()
        {
            return Some(action);
        }
        self.begin_call()
    }

    /// Starts a sync when it is due, and other requests between syncs. Other requests get a turn
    /// after every successful sync, even if the next is already due. Otherwise a portal that is
    /// slower than the sync interval would never receive an operation's result.
    fn begin_call(&mut self) -> Option<Action<Self>> {
        let others_first = self.has_synced || self.update.needed_manifest().is_some();
        if others_first && let Some(call) = self.begin_other_call() {
            return Some(call);
        }
        if let Some(sync) = self.begin_sync() {
            return Some(sync);
        }
        if others_first {
            return None;
        }
        self.begin_other_call()
    }

    fn next_enroll_action(&mut self) -> Option<Action<Self>> {
        let enroll = self.enroll.as_deref()?;
        if self.slots.open.is_none()
            && let Some(values) = enroll.secrets_to_check(&self.shared)
        {
            let ticket = self.ticket();
            self.slots.open = Some(Box::new(PendingDecryption {
                ticket,
                source: SecretSource::Enrollment,
            }));
            return Some(Action::Open(ticket, values));
        }
        if let Some(action) = self.start_enroll_task() {
            return Some(action);
        }
        let enroll = self.enroll.as_deref()?;
        if !self.may_call() {
            return None;
        }
        if enroll.needs_observation(&self.shared) {
            return Some(self.observe());
        }
        if enroll.needs_call(&self.shared) {
            if !enroll.is_ready_to_call(&mut self.shared) {
                return self.write();
            }
            let request = enroll.request(&self.shared)?;
            return Some(self.call(request, self.due_since()));
        }
        None
    }

    fn start_enroll_task(&mut self) -> Option<Action<Self>> {
        if self.slots.host.is_some() {
            return None;
        }
        let task = self.enroll.as_deref()?.task(&self.shared)?;
        Some(self.perform(TaskOwner::Enrollment, task, Resume::Run))
    }

    /// The self-update runs before the rest of the document (SYNC-2).
    fn start_update_task(&mut self) -> Option<Action<Self>> {
        if self.slots.host.is_some() {
            return None;
        }
        let task = self.update.task(&self.shared)?;
        let owner = TaskOwner::Update(self.shared.journal.update.clone()?);
        Some(self.perform(owner, task, Resume::Run))
    }

    fn start_lease_call(&mut self) -> Option<Action<Self>> {
        let (call, deadline) = self.election.call(&self.shared, Ticket(self.next_ticket))?;
        Some(Action::Lease(self.ticket(), call, deadline))
    }

    fn start_decryption_check(&mut self) -> Option<Action<Self>> {
        if self.slots.open.is_some() {
            return None;
        }
        let (raw, values) = self.document.secrets_to_check()?;
        let ticket = self.ticket();
        self.slots.open = Some(Box::new(PendingDecryption {
            ticket,
            source: SecretSource::Document(raw),
        }));
        Some(Action::Open(ticket, values))
    }

    /// The document waits while it is unknown which datastore k3s will keep.
    fn start_document_task(&mut self) -> Option<Action<Self>> {
        if self.slots.host.is_some() || self.operate.is_testing_k3s(&self.shared) {
            return None;
        }
        let DocumentTask {
            accepted,
            step,
            task,
        } = self.converge.task(&self.shared)?;
        let lease_deadline = if step.changes_cluster() {
            self.election.lease_deadline(&self.shared)
        } else {
            None
        };
        let mut deadline = self.deadline(&task);
        deadline = lease_deadline.map_or(deadline, |lease_deadline| deadline.min(lease_deadline));
        let owner = TaskOwner::Document(accepted, step);
        Some(self.perform_by(deadline, owner, task, Resume::Run))
    }

    /// Operations run after the document's tasks (SYNC-2), and never during a decryption check: a
    /// key rotation step could delete the keys that the secrets are sealed to.
    fn start_operation_task(&mut self) -> Option<Action<Self>> {
        if self.slots.host.is_some() || self.slots.open.is_some() {
            return None;
        }
        let (task, resume) = self.operate.task(&self.shared)?;
        Some(self.perform(TaskOwner::Operation, task, resume))
    }

    /// Starts the next sync if it is due, by observing the node or by resending the same report.
    fn begin_sync(&mut self) -> Option<Action<Self>> {
        let due = self.sync.wake().at;
        if !self.may_call() || due > self.shared.now.monotonic {
            return None;
        }
        let free_at = self.pacer.opened_at().max(self.slots.last_call_ended_at);
        let intended = free_at.max(due);
        match self.sync.pending_report(intended) {
            Some(report) => Some(self.call(Request::Sync(report), intended)),
            None => Some(self.observe()),
        }
    }

    /// Starts a request other than a sync.
    fn begin_other_call(&mut self) -> Option<Action<Self>> {
        if !self.may_call() {
            return None;
        }
        let release = self.update.needed_manifest();
        let release = release.or_else(|| self.document.needed_manifest());
        let manifest = release.cloned().map(Request::Manifest);
        let request = manifest
            .or_else(|| self.operate.request(&self.shared))
            .inspect(|request| {
                if let Request::Manifest(release) = request {
                    self.document.track_manifest_request(release);
                }
            })
            .or_else(|| self.deliver.request(&self.shared))?;
        self.has_synced = false;
        Some(self.call(request, self.due_since()))
    }

    /// When a request that is sent now became due: when the gate opened, if that was after the
    /// previous input, and otherwise at the current input.
    fn due_since(&self) -> Monotonic {
        let opened_at = self.pacer.opened_at();
        if opened_at > self.shared.previous_input_at {
            opened_at
        } else {
            self.shared.now.monotonic
        }
    }

    /// Whether a request may be sent now. An observation counts as the start of a request.
    fn may_call(&self) -> bool {
        self.slots.call.is_none()
            && self.slots.observe.is_none()
            && self.pacer.opens_at(self.shared.now.monotonic).is_none()
    }

    /// The time of the next request, if none is in flight.
    pub(super) fn next_call_wake(&self) -> Option<Wake> {
        if self.pacer.is_closed() || self.slots.call.is_some() || self.slots.observe.is_some() {
            return None;
        }
        let gate = self.pacer.opens_at(self.shared.now.monotonic);
        if let Some(enroll) = self.exclusive_enrollment() {
            return gate.filter(|_| {
                enroll.needs_observation(&self.shared) || enroll.needs_call(&self.shared)
            });
        }
        let sync = self.sync.wake();
        let others_pending = !self.pacer.is_rechecking_revocation()
            && (self.update.needed_manifest().is_some()
                || self.document.needed_manifest().is_some()
                || self.operate.request(&self.shared).is_some()
                || self.deliver.needs_call(&self.shared));
        match gate {
            Some(gate) if others_pending || gate.at > sync.at => Some(gate),
            _ => Some(sync),
        }
    }

    /// The time of the next scheduled host task.
    pub(super) fn next_task_wake(&self) -> Option<Wake> {
        if self.must_finish_replacement() && self.slots.host.is_none() {
            return self.operate.wake(&self.shared);
        }
        if self.pacer.is_closed()
            || self.pacer.is_rechecking_revocation()
            || self.slots.host.is_some()
        {
            return None;
        }
        match self.exclusive_enrollment() {
            Some(enroll) => enroll.wake(),
            None => Wake::first_of([
                self.enroll.as_deref().and_then(Enroller::wake),
                self.update.wake(&self.shared),
                self.converge
                    .wake(&self.shared)
                    .filter(|_| !self.operate.is_testing_k3s(&self.shared)),
                self.operate.wake(&self.shared),
            ]),
        }
    }
}
