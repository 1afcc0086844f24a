//! `server.rejoin`, `node.drain` and `node.forget`: clusters of several servers (OP-12).
//!
//! A rejoin writes the join configuration before moving the datastore, so that a power cut cannot found a second cluster. A
//! Node is deleted by UID, so that one that registered again survives.

use protocol::pbx::operation::{
    DrainOptions, NodeDrainResult, NodeForgetResult, NodeParams, OperationKind, OperationOffer,
    OperationResult, Reason, ServerRejoinParams, ServerRejoinResult, Step,
};

use super::{Doing, Failure, Progress, other_answer};
use crate::limits::Limits;
use crate::pbx::durable::{Gone, StepData};
use crate::pbx::events::{End, listed};
use crate::pbx::facts::BootFacts;
use crate::pbx::task::{Done, StopFor, Task};

pub(super) fn rejoining(step: Step, params: ServerRejoinParams) -> Option<Doing> {
    let params = Box::new(params);
    Some(Doing::Task(match step {
        Step::StopK3s => Task::StopK3s(StopFor::Rejoin(params)),
        Step::ClearDatastore => Task::ClearDatastore(params),
        Step::StartK3s => Task::StartK3s,
        Step::WaitApi => Task::WaitApi,
        _ => return None,
    }))
}

pub(super) fn rejoined(done: Done) -> Result<Progress, Failure> {
    match done {
        Done::Plain => Ok(Progress::Over),
        done => Err(other_answer(&done)),
    }
}

pub(super) fn rejoin_result(facts: &BootFacts) -> OperationResult {
    OperationResult::ServerRejoin(ServerRejoinResult {
        node: facts.config.node_name.clone(),
    })
}

pub(super) fn is_dry_run(offer: &OperationOffer) -> bool {
    offer.kind == OperationKind::NodeDrain && offer.eviction_options().is_ok_and(|it| it.dry_run)
}

pub(super) fn begin_draining(offer: &OperationOffer) -> Result<StepData, End> {
    if is_dry_run(offer) && offer.drain_options().is_ok_and(|it| it.uncordon) {
        let why = "invalid parameters: dry_run cannot be combined with uncordon";
        return Err(End::failed(why.to_owned(), None));
    }
    Ok(StepData::NodeDrain {
        pods: None,
        left: None,
    })
}

pub(super) fn draining(step: Step, params: NodeParams, offer: &OperationOffer) -> Option<Doing> {
    let (node, options) = (params.node, offer.drain_options().ok()?);
    match step {
        Step::Cordon if is_dry_run(offer) => {
            let evict_nothing = DrainOptions {
                uncordon: true,
                ..options
            };
            Some(Doing::Task(Task::Drain(node, evict_nothing)))
        }
        Step::Cordon if options.uncordon => Some(Doing::Task(Task::Uncordon(node))),
        Step::Evict if options.uncordon || is_dry_run(offer) => Some(Doing::Nothing),
        Step::Cordon => Some(Doing::Task(Task::Cordon(node))),
        Step::Evict => Some(Doing::Task(Task::Drain(node, options))),
        Step::Report => Some(Doing::Nothing),
        _ => None,
    }
}

pub(super) fn drained(step: Step, data: &mut StepData, done: Done) -> Result<Progress, Failure> {
    let StepData::NodeDrain { pods, left } = data else {
        return Err(other_answer(&done));
    };
    match (step, done) {
        (Step::Cordon, Done::Cordoned { pods: found }) => *pods = Some(found),
        (Step::Cordon, Done::Plain) => (*pods, *left) = (Some(Vec::new()), Some(Vec::new())),
        (Step::Cordon, Done::Evicted { left }) => {
            let (count, named) = (left.len(), listed(&left, "; "));
            let why = format!("dry run: nothing was changed; {count} pod(s) would remain: {named}");
            return Err(why.into());
        }
        (Step::Evict, Done::Evicted { left }) if !left.is_empty() => {
            return Err(incomplete(pods.as_deref().unwrap_or_default(), &left).into());
        }
        (Step::Evict, Done::Evicted { left: stayed }) => *left = Some(stayed),
        (_, done) => return Err(other_answer(&done)),
    }
    Ok(Progress::Over)
}

/// Names the pods that a failed drain evicted, and those that remain. An entry of `left` may end with a reason.
fn incomplete(pods: &[String], left: &[String]) -> String {
    let remains = |pod: &String| left.iter().any(|it| it.split(' ').next() == Some(pod));
    let evicted: Vec<String> = pods.iter().filter(|pod| !remains(pod)).cloned().collect();
    let remaining = format!(
        "{} pod(s) remain, and the node stays cordoned: {}",
        left.len(),
        listed(left, "; ")
    );
    match evicted.len() {
        0 => remaining,
        count => format!(
            "{remaining}; evicted {count} pod(s): {}",
            listed(&evicted, ", ")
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

/// An agent's own Node is never forgotten.
pub(super) fn begin_forgetting(params: &NodeParams, facts: &BootFacts) -> Result<StepData, End> {
    if params.node == facts.config.node_name {
        let why = format!(
            "{} is this agent's own node; ask another server",
            params.node
        );
        return Err(End::refused(why, Reason::OwnNode));
    }
    Ok(StepData::NodeForget { gone: None })
}

pub(super) fn forgetting(
    step: Step,
    params: NodeParams,
    data: &StepData,
    limits: &Limits,
) -> Option<Doing> {
    match (step, data) {
        (Step::ConfirmGone, _) => Some(Doing::Task(Task::ConfirmGone {
            node: params.node,
            silent_ms: limits.restore_grace_ms,
        })),
        (Step::DeleteNode, StepData::NodeForget { gone: Some(gone) }) => {
            Some(gone.uid.as_ref().map_or(Doing::Nothing, |uid| {
                Doing::Task(Task::DeleteNode {
                    node: params.node,
                    uid: uid.clone(),
                })
            }))
        }
        _ => None,
    }
}

pub(super) fn forgotten(
    step: Step,
    gone: &mut Option<Gone>,
    done: Done,
) -> Result<Progress, Failure> {
    match (step, done) {
        (Step::ConfirmGone, Done::Gone { uid }) => *gone = Some(Gone { uid }),
        (Step::DeleteNode, Done::Plain) => {}
        (_, done) => return Err(other_answer(&done)),
    }
    Ok(Progress::Over)
}

pub(super) fn forget_result(gone: &Gone) -> OperationResult {
    OperationResult::NodeForget(NodeForgetResult {
        deleted: gone.uid.is_some(),
    })
}
