//! `server.rejoin`, `node.drain` and `node.forget`, for clusters with several servers (OP-12).
//!
//! A rejoin writes the join configuration before moving the datastore, so that a power cut cannot
//! found a second cluster. A Node is deleted by UID, so that one that registered again survives.

use protocol::pbx::operation::{
    DrainParams, NodeDrainResult, NodeForgetResult, NodeParams, OperationResult, Reason,
    ServerRejoinParams, ServerRejoinResult, Step,
};

use super::common::{Progress, StepAction, StepFailure, unexpected_output};
use crate::limits::Limits;
use crate::pbx::host::facts::BootFacts;
use crate::pbx::host::host_task::{Task, TaskOutput};
use crate::pbx::host::task::StopReason;
use crate::pbx::operations::events::{OperationOutcome, join_truncated};
use crate::pbx::state::durable::{GoneNode, StepData};

pub(super) fn next_rejoin_action(step: Step, params: ServerRejoinParams) -> Option<StepAction> {
    let params = Box::new(params);
    Some(StepAction::Task(match step {
        Step::StopK3s => Task::StopK3s(StopReason::Rejoin(params)),
        Step::ClearDatastore => Task::ClearDatastore(params),
        Step::StartK3s => Task::StartK3s,
        Step::WaitApi => Task::WaitApi,
        _ => return None,
    }))
}

pub(super) fn handle_rejoin_output(output: TaskOutput) -> Result<Progress, StepFailure> {
    match output {
        TaskOutput::Plain => Ok(Progress::Complete),
        output => Err(unexpected_output(&output)),
    }
}

pub(super) fn rejoin_result(facts: &BootFacts) -> OperationResult {
    OperationResult::ServerRejoin(ServerRejoinResult {
        node: facts.config.node_name.clone(),
    })
}

pub(super) fn begin_drain(params: &DrainParams) -> Result<StepData, OperationOutcome> {
    if params.eviction.dry_run && params.options.uncordon {
        let message = "invalid parameters: dry_run cannot be combined with uncordon";
        return Err(OperationOutcome::failed(message.to_owned(), None));
    }
    Ok(StepData::NodeDrain {
        pods: None,
        left: None,
    })
}

pub(super) fn next_drain_action(step: Step, params: DrainParams) -> Option<StepAction> {
    let DrainParams {
        node,
        options,
        eviction,
    } = params;
    Some(match step {
        Step::Cordon if eviction.dry_run => StepAction::Task(Task::PreviewDrain(node, options)),
        Step::Cordon if options.uncordon => StepAction::Task(Task::Uncordon(node)),
        Step::Cordon => StepAction::Task(Task::Cordon(node)),
        Step::Evict if options.uncordon || eviction.dry_run => StepAction::Nothing,
        Step::Evict => StepAction::Task(Task::Drain {
            node,
            options,
            grace_period_seconds: eviction.grace_period_seconds,
        }),
        Step::Report => StepAction::Nothing,
        _ => return None,
    })
}

pub(super) fn handle_drain_output(
    step: Step,
    data: &mut StepData,
    output: TaskOutput,
) -> Result<Progress, StepFailure> {
    let StepData::NodeDrain { pods, left } = data else {
        return Err(unexpected_output(&output));
    };
    match (step, output) {
        (Step::Cordon, TaskOutput::Cordoned { pods: running_pods }) => *pods = Some(running_pods),
        (Step::Cordon, TaskOutput::Plain) => {
            *pods = Some(Vec::new());
            *left = Some(Vec::new());
        }
        (Step::Cordon, TaskOutput::Evicted { left }) => {
            let count = left.len();
            let named = join_truncated(&left, "; ");
            let message =
                format!("dry run: nothing was changed; {count} pod(s) would remain: {named}");
            return Err(message.into());
        }
        (Step::Evict, TaskOutput::Evicted { left }) if !left.is_empty() => {
            return Err(
                incomplete_drain_message(pods.as_deref().unwrap_or_default(), &left).into(),
            );
        }
        (Step::Evict, TaskOutput::Evicted { left: remaining }) => *left = Some(remaining),
        (_, output) => return Err(unexpected_output(&output)),
    }
    Ok(Progress::Complete)
}

/// Names the pods that a failed drain evicted, and those that remain. An entry of `left` may end
/// with a reason.
fn incomplete_drain_message(pods: &[String], left: &[String]) -> String {
    let remains = |pod: &String| left.iter().any(|it| it.split(' ').next() == Some(pod));
    let evicted: Vec<String> = pods.iter().filter(|pod| !remains(pod)).cloned().collect();
    let remaining = format!(
        "{} pod(s) remain, and the node stays cordoned: {}",
        left.len(),
        join_truncated(left, "; ")
    );
    match evicted.len() {
        0 => remaining,
        count => format!(
            "{remaining}; evicted {count} pod(s): {}",
            join_truncated(&evicted, ", ")
        ),
    }
}

pub(super) fn drain_result(data: &StepData) -> Option<OperationResult> {
    let StepData::NodeDrain {
        pods: Some(pods),
        left,
    } = data
    else {
        return None;
    };
    // A dry run has no `evict` task.
    let left = left.clone().unwrap_or_default();
    let evicted = pods.iter().filter(|pod| !left.contains(pod));
    Some(OperationResult::NodeDrain(NodeDrainResult {
        evicted: evicted.cloned().collect(),
        left,
    }))
}

/// Rejects a request to forget the agent's own Node.
pub(super) fn begin_forget(
    params: &NodeParams,
    facts: &BootFacts,
) -> Result<StepData, OperationOutcome> {
    if params.node == facts.config.node_name {
        let message = format!(
            "{} is this agent's own node; ask another server",
            params.node
        );
        return Err(OperationOutcome::refused(message, Reason::OwnNode));
    }
    Ok(StepData::NodeForget { gone: None })
}

pub(super) fn next_forget_action(
    step: Step,
    params: NodeParams,
    data: &StepData,
    limits: &Limits,
) -> Option<StepAction> {
    match (step, data) {
        (Step::ConfirmGone, _) => Some(StepAction::Task(Task::ConfirmGone {
            node: params.node,
            silent_ms: limits.restore_grace_ms,
        })),
        (Step::DeleteNode, StepData::NodeForget { gone: Some(gone) }) => {
            Some(gone.uid.as_ref().map_or(StepAction::Nothing, |uid| {
                StepAction::Task(Task::DeleteNode {
                    node: params.node,
                    uid: uid.clone(),
                })
            }))
        }
        _ => None,
    }
}

pub(super) fn handle_forget_output(
    step: Step,
    gone: &mut Option<GoneNode>,
    output: TaskOutput,
) -> Result<Progress, StepFailure> {
    match (step, output) {
        (Step::ConfirmGone, TaskOutput::Gone { uid }) => *gone = Some(GoneNode { uid }),
        (Step::DeleteNode, TaskOutput::Plain) => {}
        (_, output) => return Err(unexpected_output(&output)),
    }
    Ok(Progress::Complete)
}

pub(super) fn forget_result(gone: &GoneNode) -> OperationResult {
    OperationResult::NodeForget(NodeForgetResult {
        deleted: gone.uid.is_some(),
    })
}
