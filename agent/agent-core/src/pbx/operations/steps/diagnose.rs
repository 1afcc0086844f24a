//! `diag.collect`: collects a diagnostic bundle if the request carries consent (OP-11).
//! [`diagnostics`](crate::pbx::host::diagnostics) defines its content.

use protocol::pbx::operation::{DiagCollectResult, OperationOffer, Reason, Step};

use super::common::{Progress, StepAction, StepFailure, unexpected_output};
use crate::pbx::host::host_task::{Task, TaskOutput};
use crate::pbx::operations::events::OperationOutcome;
use crate::pbx::state::durable::StepData;

pub(super) fn begin(offer: &OperationOffer) -> Result<StepData, OperationOutcome> {
    match offer.consent {
        Some(_) => Ok(StepData::DiagCollect { collected: None }),
        None => {
            let message = "this request requires consent".to_owned();
            Err(OperationOutcome::refused(message, Reason::NoConsent))
        }
    }
}

pub(super) fn next_action(step: Step) -> Option<StepAction> {
    (step == Step::Collect).then_some(StepAction::Task(Task::CollectDiagnostics))
}

pub(super) fn handle_output(
    collected: &mut Option<DiagCollectResult>,
    output: TaskOutput,
) -> Result<Progress, StepFailure> {
    match output {
        TaskOutput::Collected(result) => *collected = Some(result),
        output => return Err(unexpected_output(&output)),
    }
    Ok(Progress::Complete)
}
