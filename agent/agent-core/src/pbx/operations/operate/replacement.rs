//! The part of a restore or a rejoin in which the new datastore is verified, or the previous one is
//! put back (OP-13, OP-14).

use std::sync::Arc;

use protocol::mutant;
use protocol::pbx::operation::{Reason, Step};

use super::{OperationRunner, Wait};
use crate::machine::{LogLine, TaskFailure};
use crate::pbx::host::host_task::{Task, TaskOutput};
use crate::pbx::operations::steps::common::{Progress, StepFailure};
use crate::pbx::operations::steps::restore;
use crate::pbx::operations::undo::Undo;
use crate::pbx::operations::verification::Verification;
use crate::pbx::state::durable::StepData;
use crate::pbx::state::shared::Shared;

#[derive(Debug, Default)]
pub(super) struct Replacement {
    verification: Verification,
    /// After a failure, the issued accounts are left to the last step.
    postpones_revocations: bool,
    /// In the last step, why the accounts could not be deleted. They get another attempt after the
    /// stale Nodes.
    revocation_failure: Option<String>,
    undo: Option<Undo>,
}

impl Replacement {
    /// Revoked tokens work until their restored accounts are deleted, so that does not wait for the
    /// verification. Only the restored data changes, so an undo returns to the previous accounts.
    fn revocation_task(&self, shared: &Shared) -> Option<Task> {
        let running = shared.journal.operation.as_deref()?;
        restore::revocation_task(&shared.journal, &running.data)
            .filter(|_| self.verification.has_seen_api() && !self.postpones_revocations)
    }
}

impl OperationRunner {
    /// The current step, if a failure in it is undone.
    fn reversible_step(shared: &Shared) -> Option<Step> {
        let running = shared.journal.operation.as_deref()?;
        let replaces_datastore = matches!(
            running.data,
            StepData::ClusterRestore { .. } | StepData::ServerRejoin
        );
        let is_committed = running.step == Step::ForgetStaleNodes;
        (replaces_datastore && !is_committed).then_some(running.step)
    }

    fn undo(&self) -> Option<&Undo> {
        self.step_state.as_ref()?.replacement.undo.as_ref()
    }

    /// Whether a verification or an undo is in progress.
    pub(in crate::pbx) fn is_testing_k3s(&self, shared: &Shared) -> bool {
        Self::reversible_step(shared)
            .is_some_and(|step| step == Step::WaitApi || self.undo().is_some())
    }

    /// The next task of the verification or the undo. Only the deletion of accounts depends on
    /// stored results, so a full disk does not hold up the others.
    pub(super) fn replacement_task(&self, shared: &Shared) -> Option<Task> {
        if !self.is_testing_k3s(shared) {
            let is_due = self.revocation_failure(shared).is_some() && shared.journal.is_settled();
            return is_due.then(|| restore::node_task(&shared.facts.limits));
        }
        let Some(state) = &self.step_state else {
            return Some(Verification::default().task());
        };
        let replacement = &state.replacement;
        match (&replacement.undo, replacement.revocation_task(shared)) {
            (Some(undo), _) => Some(undo.task()),
            (None, Some(task)) => shared.journal.is_settled().then_some(task),
            (None, None) => Some(replacement.verification.task()),
        }
    }

    pub(super) fn record_replacement_result(
        &mut self,
        shared: &mut Shared,
        result: Result<TaskOutput, TaskFailure>,
    ) -> Result<Progress, StepFailure> {
        let now = shared.now.monotonic;
        let limits = Arc::clone(&shared.facts.limits);
        let replacement = &mut self.step_state().replacement;
        if let Some(undo) = &mut replacement.undo {
            return undo.record(result, now, &limits);
        }
        if replacement.revocation_task(shared).is_none() {
            let progress = replacement.verification.record(result, now, &limits)?;
            let revocation = replacement.revocation_task(shared);
            if progress == Progress::Complete {
                let remark = replacement.verification.remark();
                let state = self.step_state();
                state.warning.clone_from(&remark);
                state.remark = remark;
            }
            return Ok(revocation.map_or(progress, |_| Progress::Continue));
        }
        let time = shared.time();
        let recorded = result.map(|output| self.record_output(shared, output, time));
        let replacement = &mut self.step_state().replacement;
        replacement.postpones_revocations = !matches!(recorded, Ok(Ok(_)));
        Ok(match replacement.revocation_task(shared) {
            Some(_) => Progress::Continue,
            None => Progress::ContinueAfter(limits.health_look_ms),
        })
    }

    /// Set while the stale Nodes are deleted ahead of the accounts.
    fn revocation_failure(&self, shared: &Shared) -> Option<&str> {
        let running = shared.journal.operation.as_deref()?;
        let failure = self
            .step_state
            .as_ref()?
            .replacement
            .revocation_failure
            .as_deref();
        failure.filter(|_| !restore::has_forgotten_nodes(&running.data))
    }

    /// Handles a failure in the last step of a restore. Returns the message with which the
    /// operation fails, or `None` if it goes on with the stale Nodes (OP-16).
    fn record_cleanup_failure(
        &mut self,
        shared: &Shared,
        cause: String,
        may_continue: bool,
    ) -> Option<String> {
        let running = shared.journal.operation.as_deref()?;
        let durable = &shared.journal;
        let data = &running.data;
        let is_first_revocation = restore::revocation_task(durable, data).is_some()
            && !restore::has_forgotten_nodes(data);
        let cause = match self.revocation_failure(shared) {
            Some(earlier) => format!("{earlier}; {cause}"),
            None if may_continue && is_first_revocation => {
                self.step_state().replacement.revocation_failure = Some(cause);
                return None;
            }
            None => cause,
        };
        Some(restore::cleanup_failure(durable, data, &cause))
    }

    /// Begins the undo if the operation needs one and has not had it. Otherwise fails the
    /// operation.
    pub(super) fn fail_after_undo(
        &mut self,
        shared: &mut Shared,
        message: String,
        reason: Option<Reason>,
        log: Vec<LogLine>,
    ) {
        let step = shared.journal.operation.as_deref().map(|it| it.step);
        if step == Some(Step::ForgetStaleNodes) {
            // A reason means that the operation itself must end.
            if let Some(message) = self.record_cleanup_failure(shared, message, reason.is_none()) {
                self.fail(shared, message, reason, log);
            }
            return;
        }
        let needs_undo = Self::reversible_step(shared).is_some() && self.undo().is_none();
        if !needs_undo || mutant!("skips-the-undo") {
            return self.fail(shared, message, reason, log);
        }
        let state = self.step_state();
        state.replacement.undo = Some(Undo::new(message, reason));
        state.log = log;
        state.wait = Wait::Nothing;
    }

    /// Whether k3s would be left stopped or unverified if the operation paused here.
    pub(in crate::pbx) fn is_replacing_datastore(shared: &Shared) -> bool {
        Self::reversible_step(shared).is_some()
    }

    /// Ends a replacement of a revoked agent as early as k3s can be left working: it is undone
    /// before its destructive step, and verified after it (FAIL-6). Call it only while no task
    /// runs.
    pub(in crate::pbx) fn wind_down(&mut self, shared: &mut Shared) {
        let Some(step) = Self::reversible_step(shared) else {
            return;
        };
        // A revoked agent makes no observations, which would end these waits.
        shared.k3s_restarted_at = None;
        if matches!(self.wait(), Wait::Api(_)) {
            self.step_state().wait = Wait::Nothing;
        }
        let is_replaced = matches!(step, Step::StartK3s | Step::WaitApi);
        if !is_replaced && !self.must_probe() && self.undo().is_none() {
            let message =
                "the portal rejected the agent with 401 before the datastore was replaced";
            self.fail_after_undo(shared, message.to_owned(), None, Vec::new());
        }
    }
}
