//! `snapshot.save`: takes a snapshot and confirms that it is in the bucket (OP-1).

use protocol::pbx::operation::{SnapshotSaveParams, SnapshotSaveResult, Step};

use super::common::{Progress, StepAction, StepFailure, bucket, unexpected_output};
use crate::pbx::host::host_task::{Task, TaskOutput};
use crate::pbx::state::durable::{Durable, StepData};

pub(super) fn next_action(
    durable: &Durable,
    step: Step,
    params: SnapshotSaveParams,
    data: &StepData,
) -> Option<StepAction> {
    let StepData::SnapshotSave { saved, .. } = data else {
        return None;
    };
    match (step, saved) {
        (Step::Save, _) => Some(StepAction::Task(Task::SaveSnapshot { name: params.name })),
        (Step::ConfirmS3, Some(name)) => Some(StepAction::Task(Task::ConfirmSnapshot {
            name: name.clone(),
            s3: bucket(durable),
        })),
        (Step::Report, _) => Some(StepAction::Nothing),
        _ => None,
    }
}

pub(super) fn handle_output(
    step: Step,
    data: &mut StepData,
    output: TaskOutput,
) -> Result<Progress, StepFailure> {
    let StepData::SnapshotSave { saved, confirmed } = data else {
        return Err(unexpected_output(&output));
    };
    match (step, saved, output) {
        (Step::Save, saved, TaskOutput::SnapshotSaved { name }) => *saved = Some(name),
        (Step::ConfirmS3, Some(name), output) => {
            *confirmed = Some(confirmation(name.clone(), output)?);
        }
        (_, _, output) => return Err(unexpected_output(&output)),
    }
    Ok(Progress::Complete)
}

/// Converts the bucket's confirmation into a result. An empty object is an error.
pub(super) fn confirmation(
    name: protocol::id::SnapshotName,
    output: TaskOutput,
) -> Result<SnapshotSaveResult, StepFailure> {
    let TaskOutput::SnapshotConfirmed {
        size,
        sha256,
        location,
    } = output
    else {
        return Err(unexpected_output(&output));
    };
    if size == 0 {
        return Err(format!("{location} is empty").into());
    }
    Ok(SnapshotSaveResult {
        name,
        size,
        sha256,
        location,
    })
}
