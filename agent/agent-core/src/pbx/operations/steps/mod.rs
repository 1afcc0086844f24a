//! The actions, intermediate data and results of operation steps, with one module per family (OP-1
//! to OP-12).
//!
//! | Module | Kinds |
//! |---|---|
//! | [`snapshot`], [`restore`] | `snapshot.save`, `cluster.restore` |
//! | [`access`] | `access.issue`, `access.revoke` |
//! | [`bucket`], [`diagnose`] | `s3.verify`, `diag.collect` |
//! | [`upgrade`] | `cluster.upgrade` |
//! | [`servers`] | `server.rejoin`, `node.drain`, `node.forget` |
//! | [`rotate`] | `agent.rotate_key` |
//!
//! A step is a sequence of host tasks or a portal request. The next action is always derived from
//! persisted state, so a crash needs no special handling. The caller decides when a step may start.

mod access;
mod bucket;
pub(super) mod common;
mod diagnose;
pub(super) mod restore;
mod servers;
mod snapshot;
pub(crate) mod upgrade;

use protocol::pbx::operation::{OperationOffer, OperationResult, Params, Step};
use protocol::time::Timestamp;

use self::common::{Progress, StepAction, StepFailure};
use super::events::OperationOutcome;
use super::rotate;
use crate::journal::Journal;
use crate::limits::Limits;
use crate::pbx::addon::AddonDeployments;
use crate::pbx::host::facts::BootFacts;
use crate::pbx::host::host_task::TaskOutput;
use crate::pbx::state::durable::{Durable, RunningOperation, StepData};

/// Returns an operation's initial data, or the outcome to report instead of starting it.
pub(super) fn begin(
    offer: &OperationOffer,
    params: &Params,
    facts: &BootFacts,
    time: Timestamp,
) -> Result<StepData, OperationOutcome> {
    match params {
        Params::SnapshotSave(_) => Ok(StepData::SnapshotSave {
            saved: None,
            confirmed: None,
        }),
        Params::ClusterRestore(_) => Ok(StepData::ClusterRestore {
            revoked: None,
            forgotten_nodes: None,
        }),
        Params::AgentRotateKey(_) => Ok(StepData::AgentRotateKey {
            new: None,
            confirmed: false,
        }),
        Params::AccessIssue(params) => access::begin(params, time),
        Params::AccessRevoke(_) => Ok(StepData::AccessRevoke { accounts: None }),
        Params::S3Verify(_) => Ok(StepData::S3Verify { objects_seen: None }),
        Params::DiagCollect(_) => diagnose::begin(offer),
        Params::ServerRejoin(_) => Ok(StepData::ServerRejoin),
        Params::NodeDrain(params) => servers::begin_drain(params),
        Params::NodeForget(params) => servers::begin_forget(params, facts),
        Params::ClusterUpgrade(_) => upgrade::begin(facts),
    }
}

/// The next action of the running operation. Its parameters were validated when it was accepted and
/// at each startup.
pub(super) fn next_action(
    durable: &Durable,
    running: &RunningOperation,
    limits: &Limits,
) -> StepAction {
    let Ok(params) = Params::of(&running.offer) else {
        return StepAction::Wait;
    };
    let step = running.step;
    let data = &running.data;
    let action = match params {
        Params::SnapshotSave(params) => snapshot::next_action(durable, step, params, data),
        Params::ClusterRestore(params) => restore::next_action(durable, step, params, data, limits),
        Params::AccessIssue(params) => access::next_issue_action(durable, step, &params, data),
        Params::AccessRevoke(_) => access::next_revoke_action(step, data),
        Params::AgentRotateKey(_) => rotate::next_action(durable, step, data),
        Params::S3Verify(s3) => bucket::next_action(step, s3),
        Params::DiagCollect(_) => diagnose::next_action(step),
        Params::ServerRejoin(params) => servers::next_rejoin_action(step, params),
        Params::NodeDrain(params) => servers::next_drain_action(step, params),
        Params::NodeForget(params) => servers::next_forget_action(step, params, data, limits),
        Params::ClusterUpgrade(params) => upgrade::next_action(durable, step, params, data, limits),
    };
    action.unwrap_or(StepAction::Wait)
}

/// Records a task's output. An output that does not belong to the task is an error.
pub(super) fn handle_output(
    durable: &mut Durable,
    output: TaskOutput,
    sync_problem: Option<String>,
    time: Timestamp,
    facts: &BootFacts,
) -> Result<Progress, StepFailure> {
    let Some(mut running) = durable.operation.take() else {
        return Ok(Progress::Continue);
    };
    let step = running.step;
    let progress = match &mut running.data {
        data @ StepData::SnapshotSave { .. } => snapshot::handle_output(step, data, output),
        data @ StepData::ClusterRestore { .. } => {
            restore::handle_output(durable, step, data, output)
        }
        data @ StepData::AccessIssue { .. } => {
            access::handle_issue_output(step, data, output, time)
        }
        StepData::AccessRevoke { accounts } => {
            access::handle_revoke_output(accounts, Params::of(&running.offer), output)
        }
        StepData::AgentRotateKey { new, .. } => {
            rotate::handle_output(&mut durable.identity, step, new, output, time)
        }
        StepData::ClusterUpgrade(data) => {
            let addons = || AddonDeployments::of(durable, facts);
            upgrade::handle_output(step, data, output, sync_problem, addons, &facts.limits)
        }
        StepData::S3Verify { objects_seen } => bucket::handle_output(objects_seen, output),
        StepData::DiagCollect { collected } => diagnose::handle_output(collected, output),
        StepData::ServerRejoin => servers::handle_rejoin_output(output),
        data @ StepData::NodeDrain { .. } => servers::handle_drain_output(step, data, output),
        StepData::NodeForget { gone } => servers::handle_forget_output(step, gone, output),
    };
    durable.operation = Some(running);
    progress
}

/// Records a task's failure. It ends the operation, unless the task was a health check.
pub(super) fn handle_failure(
    journal: &mut Journal<Durable>,
    message: String,
    limits: &Limits,
) -> Result<Progress, StepFailure> {
    let step = journal.operation.as_deref().map(|running| running.step);
    if step == Some(Step::HealthGate)
        && let Some(running) = &mut journal.change().operation
        && let StepData::ClusterUpgrade(data) = &mut running.data
    {
        return upgrade::record_incomplete_check(&message, data, limits);
    }
    Err(message.into())
}

/// The result of an operation whose steps have all completed.
pub(super) fn result(running: &RunningOperation, facts: &BootFacts) -> Option<OperationResult> {
    match &running.data {
        StepData::SnapshotSave { confirmed, .. } => {
            confirmed.clone().map(OperationResult::SnapshotSave)
        }
        data @ StepData::ClusterRestore { .. } => restore::result(Params::of(&running.offer), data),
        data @ StepData::AccessIssue { .. } => access::issue_result(data),
        StepData::AccessRevoke { accounts } => accounts.as_deref().map(access::revoke_result),
        StepData::AgentRotateKey { new, .. } => new.as_ref().map(rotate::result),
        StepData::ClusterUpgrade(data) => upgrade::result(Params::of(&running.offer), data),
        StepData::S3Verify { objects_seen } => objects_seen.map(bucket::result),
        StepData::DiagCollect { collected } => collected.clone().map(OperationResult::DiagCollect),
        StepData::ServerRejoin => Some(servers::rejoin_result(facts)),
        data @ StepData::NodeDrain { .. } => servers::drain_result(data),
        StepData::NodeForget { gone } => gone.as_ref().map(servers::forget_result),
    }
}

/// The message of a success whose result could be misread.
pub(super) fn remark(running: &RunningOperation) -> Option<String> {
    if let StepData::ClusterUpgrade(data) = &running.data {
        return upgrade::remark(data);
    }
    matches!(Params::of(&running.offer), Ok(Params::NodeDrain(it)) if it.eviction.dry_run).then(
        || {
            "dry run: nothing was changed; `evicted` lists the pods that a drain would evict"
                .to_owned()
        },
    )
}
