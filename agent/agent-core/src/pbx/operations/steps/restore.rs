//! `cluster.restore`: restores the cluster from a snapshot (OP-2, OP-4), and deletes the issued
//! accounts in it.
//!
//! A snapshot brings back accounts that were revoked since, and no server knows the revocations of
//! all others. So all issued accounts go. Their tokens last a day at most, and can be issued again.
//! The host goes on with whatever the operation cannot delete (OP-16).

use protocol::pbx::operation::{
    ClusterRestoreParams, ClusterRestoreResult, OperationResult, Params, ParamsError,
    SnapshotSource, Step,
};

use super::access;
use super::common::{Progress, StepAction, StepFailure, bucket, unexpected_output};
use crate::limits::Limits;
use crate::pbx::host::host_task::{Task, TaskOutput};
use crate::pbx::host::task::{RestoreSource, StopReason};
use crate::pbx::state::durable::{Durable, RestoredAccounts, StepData};

pub(super) fn next_action(
    durable: &Durable,
    step: Step,
    params: ClusterRestoreParams,
    data: &StepData,
    limits: &Limits,
) -> Option<StepAction> {
    let ClusterRestoreParams {
        snapshot,
        source,
        token_hash,
    } = params;
    let source = || match source {
        SnapshotSource::Local => RestoreSource::Local,
        SnapshotSource::S3 => RestoreSource::S3(bucket(durable)),
    };
    Some(StepAction::Task(match step {
        Step::StopK3s => Task::StopK3s(StopReason::Restore {
            snapshot,
            source: source(),
            token_hash,
        }),
        Step::ResetRestore => Task::ResetRestore {
            snapshot,
            source: source(),
        },
        Step::StartK3s => Task::StartK3s,
        Step::WaitApi => Task::WaitApi,
        // Delete restored accounts first, because their revoked tokens work until then.
        Step::ForgetStaleNodes => {
            revocation_task(durable, data).unwrap_or_else(|| node_task(limits))
        }
        _ => return None,
    }))
}

pub(in crate::pbx) fn node_task(limits: &Limits) -> Task {
    Task::ForgetStaleNodes {
        grace_ms: limits.restore_grace_ms,
    }
}

pub(in crate::pbx) fn has_forgotten_nodes(data: &StepData) -> bool {
    matches!(
        data,
        StepData::ClusterRestore {
            forgotten_nodes: Some(_),
            ..
        }
    )
}

/// The message of a failure after the commit, which must not read as if the restore should be
/// repeated.
pub(in crate::pbx) fn cleanup_failure(durable: &Durable, data: &StepData, cause: &str) -> String {
    let access = if revocation_task(durable, data).is_some() {
        ", so revoked access may still work"
    } else {
        ""
    };
    format!(
        "the data was restored, but the cleanup is incomplete{access}; the agent keeps trying, and reports a problem until it is \
         done: {cause}"
    )
}

/// The next task towards deleting the issued accounts in the restored data.
pub(in crate::pbx) fn revocation_task(durable: &Durable, data: &StepData) -> Option<Task> {
    let StepData::ClusterRestore { revoked, .. } = data else {
        return None;
    };
    match revoked {
        None => Some(Task::ListAccounts),
        // An agent up to 0.4.0 began this restore, and selected only the accounts in its record of
        // revocations.
        Some(_) if durable.revocations.is_some() => Some(Task::ListAccounts),
        Some(RestoredAccounts::Found(accounts)) => Some(Task::DeleteAccounts(accounts.clone())),
        Some(RestoredAccounts::Deleted(_)) => None,
    }
}

pub(super) fn handle_output(
    durable: &mut Durable,
    step: Step,
    data: &mut StepData,
    output: TaskOutput,
) -> Result<Progress, StepFailure> {
    let StepData::ClusterRestore {
        revoked,
        forgotten_nodes,
    } = data
    else {
        return Err(unexpected_output(&output));
    };

    let progress = match (step, revoked, output) {
        (Step::WaitApi | Step::ForgetStaleNodes, revoked, TaskOutput::Accounts(accounts)) => {
            let mut names = match revoked.take() {
                Some(RestoredAccounts::Found(names) | RestoredAccounts::Deleted(names)) => names,
                None => Vec::new(),
            };
            names.retain(|name| accounts.iter().all(|account| account.name != *name));
            names.extend(accounts.into_iter().map(|account| account.name));
            *revoked = Some(if names.is_empty() {
                RestoredAccounts::Deleted(names)
            } else {
                RestoredAccounts::Found(names)
            });
            durable.revocations = None;
            Ok(Progress::Continue)
        }
        (_, Some(revoked @ RestoredAccounts::Found(_)), TaskOutput::Plain) => {
            if let RestoredAccounts::Found(accounts) = revoked {
                *revoked = RestoredAccounts::Deleted(std::mem::take(accounts));
            }
            Ok(Progress::Continue)
        }
        (
            Step::StopK3s | Step::ResetRestore | Step::StartK3s | Step::WaitApi,
            _,
            TaskOutput::Plain,
        ) => Ok(Progress::Complete),
        (Step::ForgetStaleNodes, _, TaskOutput::NodesForgotten(nodes)) => {
            *forgotten_nodes = Some(nodes);
            Ok(Progress::Continue)
        }
        (_, _, output) => Err(unexpected_output(&output)),
    }?;

    // The Nodes go first if the accounts could not be deleted before.
    let is_clean = has_forgotten_nodes(data) && revocation_task(durable, data).is_none();
    Ok(if is_clean {
        Progress::Complete
    } else {
        progress
    })
}

pub(super) fn result(
    params: Result<Params, ParamsError>,
    data: &StepData,
) -> Option<OperationResult> {
    let (
        Ok(Params::ClusterRestore(params)),
        StepData::ClusterRestore {
            revoked,
            forgotten_nodes,
        },
    ) = (params, data)
    else {
        return None;
    };
    let revoked = match revoked {
        Some(RestoredAccounts::Found(accounts) | RestoredAccounts::Deleted(accounts)) => {
            access::names(accounts)
        }
        None => Vec::new(),
    };
    Some(OperationResult::ClusterRestore(ClusterRestoreResult {
        snapshot: params.snapshot,
        forgotten_nodes: forgotten_nodes.clone().unwrap_or_default(),
        revoked,
    }))
}
