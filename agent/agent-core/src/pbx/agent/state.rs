//! The agent's sub-state machines, and the decisions that involve several of them.

use std::mem;

use super::slots::Slots;
use super::store_retry::StoreRetry;
use crate::log_event::LogEvent;
use crate::pbx::desired_state::converge::Converger;
use crate::pbx::desired_state::document::DocumentIntake;
use crate::pbx::desired_state::leadership::LeaderElection;
use crate::pbx::operations::deliver::EventSender;
use crate::pbx::operations::operate::OperationRunner;
use crate::pbx::portal::enroll::Enroller;
use crate::pbx::portal::pacing::Pacer;
use crate::pbx::portal::sync::SyncScheduler;
use crate::pbx::release::update::Updater;
use crate::pbx::state::shared::{Leadership, Shared};

/// The agent of the portal protocol.
#[derive(Debug)]
pub struct Agent {
    pub(super) shared: Shared,
    pub(super) pacer: Pacer,
    pub(super) election: LeaderElection,
    pub(super) update: Updater,
    /// Present until the enrollment is complete. It has exclusive use of all slots until the agent
    /// syncs.
    pub(super) enroll: Option<Box<Enroller>>,
    pub(super) sync: SyncScheduler,
    pub(super) document: DocumentIntake,
    pub(super) converge: Converger,
    pub(super) operate: OperationRunner,
    pub(super) deliver: EventSender,
    pub(super) slots: Slots,
    pub(super) store_retry: StoreRetry,
    pub(super) next_ticket: u32,
    /// A sync has succeeded, and no other request has been sent since.
    pub(super) has_synced: bool,
}

/// Checks and updates that run with each input.
impl Agent {
    /// The enrollment, while it is the agent's only work.
    pub(super) fn exclusive_enrollment(&self) -> Option<&Enroller> {
        self.enroll
            .as_deref()
            .filter(|enroll| enroll.is_exclusive())
    }

    /// An agent that is still enrolling applies no add-ons, so it must not keep the Lease from the
    /// others.
    pub(super) fn stands_for_election(&self) -> bool {
        self.is_operational() && self.enroll.is_none()
    }

    /// Whether the agent syncs and operates normally.
    pub(super) fn is_operational(&self) -> bool {
        !self.pacer.is_closed()
            && !self.pacer.is_rechecking_revocation()
            && self.exclusive_enrollment().is_none()
            && !self.update.has_exited()
    }

    /// Whether the agent was revoked during a restore or a rejoin, and has yet to leave k3s
    /// working.
    pub(super) fn must_finish_replacement(&self) -> bool {
        self.pacer.is_closed() && OperationRunner::is_replacing_datastore(&self.shared)
    }

    pub(super) fn update_leadership(&mut self) {
        let shared = &mut self.shared;
        let current = self.election.leadership(shared);
        let previous = mem::replace(&mut shared.leadership, current);
        let leads = current == Leadership::Leader;
        if leads != (previous == Leadership::Leader) {
            shared.log(LogEvent::Leadership { leads });
        }
    }

    pub(super) fn plan_update(&mut self) {
        let shared = &mut self.shared;
        self.update.plan(shared);
        shared.update_comes_first = self.update.comes_first(shared);
        let error = self
            .update
            .error_message(shared)
            .map(String::into_boxed_str);
        if error.is_some() && error != shared.update_error {
            self.converge.refresh_status();
        }
        shared.update_error = error;
    }

    /// Fails an operation that needs a manifest which the portal has permanently rejected (ANS-2).
    pub(super) fn fail_on_rejected_manifest(&mut self) {
        if let Some(release) = self.operate.needed_manifest(&self.shared)
            && let Some(code) = self.document.abandoned_code(&release)
        {
            let operate = &mut self.operate;
            operate.handle_manifest_rejection(&mut self.shared, &release, code);
        }
    }
}
