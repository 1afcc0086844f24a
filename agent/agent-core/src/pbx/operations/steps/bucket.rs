//! `s3.verify`: tests bucket credentials before they are used (OP-10).

use protocol::pbx::enroll::S3Access;
use protocol::pbx::operation::{OperationResult, S3VerifyResult, Step};

use super::common::{Progress, StepAction, StepFailure, unexpected_output};
use crate::pbx::host::host_task::{Task, TaskOutput};

pub(super) fn next_action(step: Step, s3: S3Access) -> Option<StepAction> {
    (step == Step::ListBucket).then(|| StepAction::Task(Task::ListBucket(Box::new(s3))))
}

pub(super) fn handle_output(
    objects_seen: &mut Option<u64>,
    output: TaskOutput,
) -> Result<Progress, StepFailure> {
    match output {
        TaskOutput::BucketListed { objects } => *objects_seen = Some(objects),
        output => return Err(unexpected_output(&output)),
    }
    Ok(Progress::Complete)
}

pub(super) fn result(objects_seen: u64) -> OperationResult {
    OperationResult::S3Verify(S3VerifyResult { objects_seen })
}
