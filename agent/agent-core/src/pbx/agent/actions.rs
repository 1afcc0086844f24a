//! Issues actions: assigns each a ticket and records it as in flight.

use std::mem;

use protocol::endpoint::Authentication;
use protocol::pbx::call::Request;

use super::slots::{PendingCall, RunningTask, TaskOwner};
use super::state::Agent;
use crate::journal::{Recorded, Resume};
use crate::machine::{Action, Call, Deadline, Ticket};
use crate::pbx::host::host_task::Task;
use crate::pbx::portal::pacing::RequestHistory;
use crate::time::Monotonic;

impl Agent {
    pub(super) fn ticket(&mut self) -> Ticket {
        let ticket = Ticket(self.next_ticket);
        self.next_ticket = self.next_ticket.wrapping_add(1);
        ticket
    }

    /// Persists the state if it has changed and no write is in flight.
    pub(super) fn write(&mut self) -> Option<Action<Self>> {
        let now = self.shared.now.monotonic;
        if self.store_retry.at.is_some_and(|at| at > now) {
            return None;
        }
        let ticket = Ticket(self.next_ticket);
        let durable = self.shared.journal.write(ticket)?;
        self.next_ticket = self.next_ticket.wrapping_add(1);
        self.store_retry.at = None;
        Some(Action::Store(ticket, durable))
    }

    pub(super) fn observe(&mut self) -> Action<Self> {
        let ticket = self.ticket();
        self.slots.observe = Some(ticket);
        Action::Observe(ticket)
    }

    pub(super) fn call(&mut self, request: Request, intended: Monotonic) -> Action<Self> {
        let stamp = match request.endpoint().authentication() {
            Authentication::Signature => {
                let mut history = self.take_history(&request);
                let stamp = self.pacer.stamp(&self.shared, &mut history);
                self.restore_history(&request, history);
                stamp
            }
            _ => None,
        };
        let ticket = self.ticket();
        let key = stamp.as_ref().map(|stamp| stamp.key);
        self.slots.call = Some(Box::new(PendingCall {
            ticket,
            request: request.clone(),
            key,
        }));
        Action::Call(
            ticket,
            Call {
                request,
                stamp,
                intended,
            },
        )
    }

    pub(super) fn deadline(&self, task: &Task) -> Deadline {
        task.deadline(&self.shared.facts.limits, self.shared.now.monotonic)
    }

    pub(super) fn perform(
        &mut self,
        owner: TaskOwner,
        task: Recorded<Task>,
        resume: Resume,
    ) -> Action<Self> {
        self.perform_by(self.deadline(&task), owner, task, resume)
    }

    pub(super) fn perform_by(
        &mut self,
        deadline: Deadline,
        owner: TaskOwner,
        task: Recorded<Task>,
        resume: Resume,
    ) -> Action<Self> {
        let ticket = self.ticket();
        let work = task.record().work.clone();
        self.slots.host = Some(Box::new(RunningTask {
            ticket,
            owner,
            work,
            started_at: self.shared.now.monotonic,
            deadline,
            is_overdue: false,
        }));
        match resume {
            Resume::Run => Action::Perform(ticket, task, deadline),
            Resume::Probe => Action::Probe(ticket, task),
        }
    }

    /// The attempt history of a request, which the sending sub-state machine stores.
    fn history_of(&mut self, request: &Request) -> Option<&mut RequestHistory> {
        match request {
            Request::Enroll(_) => self.enroll.as_deref_mut().map(|enroll| &mut enroll.history),
            Request::Sync(_) => Some(&mut self.sync.history),
            Request::Manifest(_) => Some(&mut self.document.history),
            Request::RotateKey(_) => Some(self.operate.history()),
            Request::Events { .. } => Some(&mut self.deliver.history),
        }
    }

    pub(super) fn take_history(&mut self, request: &Request) -> RequestHistory {
        self.history_of(request).map(mem::take).unwrap_or_default()
    }

    pub(super) fn restore_history(&mut self, request: &Request, history: RequestHistory) {
        if let Some(slot) = self.history_of(request) {
            *slot = history;
        }
    }
}
