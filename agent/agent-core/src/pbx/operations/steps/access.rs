//! `access.issue` and `access.revoke` (OP-7, OP-8).
//!
//! A token never leaves the host in plaintext. It is sealed to the agent's own key and stored that
//! way between steps, so a crash neither loses nor exposes it. The resulting kubeconfig can be
//! decrypted only by the requester.

use protocol::pbx::operation::{
    AccessIssueParams, AccessIssueResult, AccessRevokeParams, AccessRevokeResult, OperationResult,
    Params, ParamsError, Reason, Step,
};
use protocol::time::Timestamp;

use super::common::{Progress, StepAction, StepFailure, unexpected_output};
use crate::limits::{ACCESS_SECONDS_MAX, ACCESS_SECONDS_MIN};
use crate::pbx::host::host_task::{Task, TaskOutput};
use crate::pbx::host::task::{Account, AccountName, SubjectHash};
use crate::pbx::operations::events::OperationOutcome;
use crate::pbx::state::durable::{Durable, StepData};

/// Rejects a weak recipient key, since anyone could decrypt a value sealed to it (rule KEY-1).
pub(super) fn begin(
    params: &AccessIssueParams,
    time: Timestamp,
) -> Result<StepData, OperationOutcome> {
    if let Err(weak) = params.recipient_key.checked() {
        let message = format!("recipient_key: {weak}; send another key");
        return Err(OperationOutcome::refused(message, Reason::InvalidKey));
    }
    Ok(StepData::AccessIssue {
        asked_at: time,
        token: None,
        expires_at: None,
        kubeconfig: None,
    })
}

pub(super) fn next_issue_action(
    durable: &Durable,
    step: Step,
    params: &AccessIssueParams,
    data: &StepData,
) -> Option<StepAction> {
    let StepData::AccessIssue {
        asked_at, token, ..
    } = data
    else {
        return None;
    };
    let name = AccountName {
        subject: SubjectHash::canonical(&params.subject),
        role: params.role,
    };
    Some(StepAction::Task(match (step, token) {
        (Step::EnsureSa, _) => Task::EnsureAccount(Account {
            name,
            asked_at: *asked_at,
        }),
        (Step::Token, _) => Task::RequestToken {
            account: name,
            lifetime_seconds: params
                .lifetime_seconds
                .clamp(ACCESS_SECONDS_MIN, ACCESS_SECONDS_MAX),
            seal_to: durable.identity.as_ref()?.active.handle.sealing,
        },
        (Step::Seal, Some(token)) => Task::SealKubeconfig {
            token: token.clone(),
            recipient: params.recipient_key,
        },
        _ => return None,
    }))
}

pub(super) fn handle_issue_output(
    step: Step,
    data: &mut StepData,
    output: TaskOutput,
    time: Timestamp,
) -> Result<Progress, StepFailure> {
    let StepData::AccessIssue {
        token,
        expires_at,
        kubeconfig,
        ..
    } = data
    else {
        return Err(unexpected_output(&output));
    };
    match (step, output) {
        (Step::EnsureSa, TaskOutput::Plain) => {}
        (
            Step::Token,
            TaskOutput::TokenIssued {
                token: issued,
                lifetime_seconds,
            },
        ) => {
            let lifetime_ms = i64::try_from(lifetime_seconds.saturating_mul(1000));
            let ends_ms = time
                .unix_ms()
                .saturating_add(lifetime_ms.unwrap_or(i64::MAX));
            *token = Some(issued);
            *expires_at = Some(Timestamp::from_unix_ms(ends_ms));
        }
        (Step::Seal, TaskOutput::KubeconfigSealed(sealed)) => *kubeconfig = Some(sealed),
        (_, output) => return Err(unexpected_output(&output)),
    }
    Ok(Progress::Complete)
}

pub(super) fn issue_result(data: &StepData) -> Option<OperationResult> {
    let StepData::AccessIssue {
        expires_at,
        kubeconfig,
        ..
    } = data
    else {
        return None;
    };
    Some(OperationResult::AccessIssue(AccessIssueResult {
        sealed_kubeconfig: kubeconfig.clone()?,
        expires_at: (*expires_at)?,
    }))
}

/// Lists the accounts before deleting them, so that the result is complete even after a crash.
pub(super) fn next_revoke_action(step: Step, data: &StepData) -> Option<StepAction> {
    match (step, data) {
        (Step::DeleteSa, StepData::AccessRevoke { accounts: None }) => {
            Some(StepAction::Task(Task::ListAccounts))
        }
        (
            Step::DeleteSa,
            StepData::AccessRevoke {
                accounts: Some(accounts),
            },
        ) => Some(StepAction::Task(Task::DeleteAccounts(accounts.clone()))),
        _ => None,
    }
}

pub(super) fn handle_revoke_output(
    accounts: &mut Option<Vec<AccountName>>,
    params: Result<Params, ParamsError>,
    output: TaskOutput,
) -> Result<Progress, StepFailure> {
    match (&*accounts, params, output) {
        (None, Ok(Params::AccessRevoke(params)), TaskOutput::Accounts(listed)) => {
            let subjects = match params {
                AccessRevokeParams::Subject(subject) => Some(hashes(&subject)),
                AccessRevokeParams::Everyone => None,
            };
            let listed_names = listed.into_iter().map(|account| account.name);
            let is_target = |name: &AccountName| {
                subjects
                    .as_ref()
                    .is_none_or(|subjects| subjects.contains(&name.subject))
            };
            *accounts = Some(listed_names.filter(is_target).collect());
            Ok(Progress::Continue)
        }
        (Some(_), _, TaskOutput::Plain) => Ok(Progress::Complete),
        (_, _, output) => Err(unexpected_output(&output)),
    }
}

pub(super) fn revoke_result(accounts: &[AccountName]) -> OperationResult {
    OperationResult::AccessRevoke(AccessRevokeResult {
        deleted: names(accounts),
    })
}

pub(super) fn names(accounts: &[AccountName]) -> Vec<String> {
    accounts.iter().map(AccountName::to_string).collect()
}

/// The hashes that a subject's accounts can have. Version 0.1.0 hashed the subject as it was
/// written.
fn hashes(subject: &str) -> [SubjectHash; 2] {
    [SubjectHash::canonical(subject), SubjectHash::of(subject)]
}
