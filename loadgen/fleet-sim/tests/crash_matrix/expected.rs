//! The allowed outcomes of an operation after a crash, for each step of each kind.
//!
//! Almost every crash must still end in success. The exceptions are destructive steps (OPS-4) and
//! one-shot boot entries, where a power cut before the commit boots the old entry (OP-6).

use fleet_sim::host::CrashScope;
use fleet_sim::simulation::Site;
use portal_core::control::{OperationStatus, OperationView};
use protocol::pbx::operation::{OperationKind, Reason, Step};

/// The location of a crash in an operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct CrashLocation {
    pub(crate) site: Site,
    pub(crate) step: Step,
    /// The number of durable effects applied before the crash.
    pub(crate) effects: u32,
    /// The opportunity's total number of durable effects.
    pub(crate) total_effects: u32,
    pub(crate) scope: CrashScope,
    /// Whether a task of this step with durable effects has already run.
    pub(crate) after_task: bool,
    /// Whether this is the operation's first write. If that is lost, the agent does not know of the
    /// operation.
    pub(crate) is_first: bool,
}

/// How an operation ended at the portal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum FinalState {
    Succeeded,
    Failed(Option<Reason>),
    Refused(Option<Reason>),
    Other,
}

impl FinalState {
    pub(crate) fn of(view: &OperationView) -> Self {
        match view.state {
            OperationStatus::Succeeded => Self::Succeeded,
            OperationStatus::Failed => Self::Failed(view.reason.clone()),
            OperationStatus::Refused => Self::Refused(view.reason.clone()),
            _ => Self::Other,
        }
    }

    fn unclear() -> Self {
        Self::Failed(Some(Reason::Unclear))
    }

    pub(crate) fn rolled_back() -> Self {
        Self::Failed(Some(Reason::Returned))
    }
}

/// The allowed outcomes after one crash.
fn outcomes_after(kind: &OperationKind, location: &CrashLocation) -> Vec<FinalState> {
    use OperationKind as Kind;
    let succeeds = || vec![FinalState::Succeeded];
    let is_power = location.scope == CrashScope::Power;
    if location.is_first && location.effects == 0 && is_power && !kind.runs_without_api() {
        // The operation is offered again, possibly before k3s is back (OPS-6). Another server may
        // serve the API.
        return vec![
            FinalState::Refused(Some(Reason::ApiDown)),
            FinalState::Succeeded,
        ];
    }
    match (kind, location.step) {
        (Kind::SnapshotSave, Step::Save | Step::ConfirmS3 | Step::Report)
        | (Kind::AccessIssue, Step::EnsureSa | Step::Token | Step::Seal)
        | (Kind::AccessRevoke, Step::DeleteSa)
        | (Kind::AgentRotateKey, Step::Generate | Step::Register | Step::Confirm)
        | (Kind::S3Verify, Step::ListBucket)
        | (Kind::DiagCollect, Step::Collect)
        | (Kind::NodeDrain, Step::Cordon | Step::Evict | Step::Report)
        | (Kind::NodeForget, Step::ConfirmGone | Step::DeleteNode)
        // The moved datastore is the evidence, so no point is unclear.
        | (
            Kind::ServerRejoin,
            Step::StopK3s | Step::ClearDatastore | Step::StartK3s | Step::WaitApi,
        )
        | (
            Kind::ClusterRestore,
            Step::StopK3s | Step::StartK3s | Step::WaitApi | Step::ForgetStaleNodes,
        )
        | (
            Kind::ClusterUpgrade,
            Step::Preflight | Step::PreSnapshot | Step::FetchImage | Step::StageSlot,
        ) => succeeds(),
        // The reset unit ran but left no result.
        (Kind::ClusterRestore, Step::ResetRestore) => match (location.site, location.effects) {
            (Site::Task, 1) => vec![FinalState::unclear()],
            _ => succeeds(),
        },
        (Kind::ClusterUpgrade, Step::Reboot) => match (location.site, location.effects) {
            // The marker is written but the entry is not set. In the same boot that is unclear, and
            // a reboot runs the old entry.
            (Site::Task, 2) if is_power => vec![FinalState::rolled_back()],
            (Site::Task, 2) => vec![FinalState::unclear()],
            // A call runs concurrently with the reboot, so the crash can come before or after it.
            (Site::Call, _) if is_power => vec![FinalState::Succeeded, FinalState::rolled_back()],
            (Site::Store, _) if is_power && location.after_task => vec![FinalState::rolled_back()],
            _ => succeeds(),
        },
        (Kind::ClusterUpgrade, Step::HealthGate) if is_power => vec![FinalState::rolled_back()],
        (Kind::ClusterUpgrade, Step::HealthGate) => succeeds(),
        (Kind::ClusterUpgrade, Step::Commit) if is_power => {
            match (location.site, location.effects, location.after_task) {
                (Site::Task, 0, _) | (Site::Store, _, false) => vec![FinalState::rolled_back()],
                (Site::Call, ..) => vec![FinalState::Succeeded, FinalState::rolled_back()],
                _ => succeeds(),
            }
        }
        (Kind::ClusterUpgrade, Step::Commit) => succeeds(),
        (kind, step) => panic!("{kind} has no row for {step}"),
    }
}

/// The allowed outcomes after these crashes, in order.
pub(crate) fn allowed_outcomes(
    kind: &OperationKind,
    locations: &[CrashLocation],
) -> Vec<FinalState> {
    let [first, rest @ ..] = locations else {
        return vec![FinalState::Succeeded];
    };
    let mut outcomes = outcomes_after(kind, first);
    let Some(second) = rest.first() else {
        return outcomes;
    };
    let mut second = *second;
    // The task completed, but the agent did not receive the result.
    let is_done = first.effects == first.total_effects
        || (first.step, first.effects, first.scope) == (Step::Reboot, 3, CrashScope::Power);
    second.after_task |= first.site == Site::Task && first.step == second.step && is_done;
    let second_outcomes = outcomes_after(kind, &second);
    let is_upgrade = *kind == OperationKind::ClusterUpgrade;
    let is_committed = first.step == Step::Commit
        && match first.site {
            Site::Task => first.effects > 0,
            Site::Store => first.after_task,
            Site::Call | Site::Lease => false,
        };
    if is_upgrade && is_committed {
        // The new entry is already the default.
        return outcomes;
    }
    let is_set = (first.step, first.site, first.effects, first.scope)
        == (Step::Reboot, Site::Task, 3, CrashScope::Program);
    if is_upgrade && is_set && (second.step, second.site) == (Step::Reboot, Site::Task) {
        // The one-shot entry is already set, however much of the task is repeated.
        return outcomes;
    }
    if is_upgrade && (first.step, first.site) == (Step::Commit, Site::Call) {
        // The call runs concurrently with the task, so the entry may or may not be committed.
        return vec![FinalState::Succeeded, FinalState::rolled_back()];
    }
    let succeeds = |outcomes: &[FinalState]| outcomes.contains(&FinalState::Succeeded);
    match (succeeds(&outcomes), succeeds(&second_outcomes)) {
        (true, _) if first.is_first => {
            outcomes.extend(second_outcomes);
            outcomes
        }
        // If the first crash allows only success, the second decides.
        (true, _) if outcomes.len() == 1 => second_outcomes,
        (true, _) => {
            outcomes.extend(second_outcomes);
            outcomes
        }
        // A failure is final, but a power cut can turn an unclear result into a rollback.
        (false, _) if is_upgrade && second.scope == CrashScope::Power => {
            vec![outcomes.remove(0), FinalState::rolled_back()]
        }
        (false, _) => outcomes,
    }
}

/// The allowed outcomes of a restore or a rejoin that breaks k3s. A crash in its undo must not let
/// it succeed.
pub(crate) fn outcomes_of_undo(
    kind: &OperationKind,
    locations: &[CrashLocation],
) -> Vec<FinalState> {
    let outcomes = allowed_outcomes(kind, locations).into_iter();
    let failed = |outcome| match outcome {
        FinalState::Succeeded => FinalState::Failed(None),
        other => other,
    };
    outcomes.map(failed).collect()
}
