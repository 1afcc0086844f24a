//! Each task fails for good, hangs, and fails once.

use std::panic::catch_unwind;

use agent_core::limits::Limits;
use agent_core::pbx::Task;
use fleet_sim::simulation::ChosenFault;
use protocol::id::OperationId;
use protocol::pbx::sync::{AddonState, DocumentResult};
use serde_json::json;

use crate::lab::{AGENT, Lab, MINUTE_MS};
use crate::watcher::TaskFault;
use crate::work::Operation::*;
use crate::work::Work::{self, *};

/// Defines the work in which each task is tested. The match is exhaustive, so a new task must take
/// part.
macro_rules! tasks {
    ($($name:ident: $work:expr,)*) => {
        const TASKS: &[(&str, &[Work])] = &[$((stringify!($name), &$work)),*];

        pub(crate) fn name_of(task: &Task) -> &'static str {
            match task {
                $(Task::$name { .. } => stringify!($name),)*
            }
        }
    };
}

tasks! {
    MakeKeys: [EarlyEnrollment, Operation(RotateKey)],
    ReadServerId: [EarlyEnrollment],
    StoreBootstrap: [EarlyEnrollment],
    DropToken: [Enrollment],
    WriteK3sConfig: [Enrollment],
    StartK3s: [Enrollment, Operation(Restore), Operation(Rejoin)],
    WaitApi: [Enrollment],
    WriteSecrets: [Enrollment, Installation],
    WriteDropIns: [Installation],
    LetGoOfManifests: [Installation],
    RestartK3s: [Installation],
    LookAtAddons: [Installation, Removal],
    ApplyAddon: [Installation],
    CheckCharts: [SlowInstallation],
    EmptyPlatform: [Removal],
    DeleteAddon: [Removal],
    FetchProgram: [Update],
    CheckProgram: [Update],
    KeepProgram: [Update],
    ArmRollback: [Update],
    SwapPrograms: [Update],
    CommitProgram: [Update],
    SaveSnapshot: [Operation(Snapshot), Operation(Upgrade)],
    ConfirmSnapshot: [Operation(Snapshot)],
    StopK3s: [Operation(Restore), Operation(Rejoin)],
    ResetRestore: [Operation(Restore)],
    CheckK3s: [Operation(Restore), Operation(Rejoin)],
    StartK3sAgain: [Operation(Restore)],
    CommitDatastore: [Operation(Restore)],
    ForgetStaleNodes: [Operation(Restore)],
    UndoDatastore: [Operation(UndoneRestore)],
    ClearDatastore: [Operation(Rejoin)],
    LeaveCluster: [Operation(HopelessRejoin)],
    PromoteKeys: [Operation(RotateKey)],
    EnsureAccount: [Operation(IssueAccess)],
    RequestToken: [Operation(IssueAccess)],
    SealKubeconfig: [Operation(IssueAccess)],
    ListAccounts: [Operation(RevokeAccess)],
    DeleteAccounts: [Operation(RevokeAccess)],
    ListBucket: [Operation(VerifyBucket)],
    CollectDiagnostics: [Operation(Diagnose)],
    InspectNode: [Operation(Upgrade)],
    FetchImage: [Operation(Upgrade)],
    StageSlot: [Operation(Upgrade)],
    Reboot: [Operation(Upgrade)],
    CheckHealth: [Operation(Upgrade)],
    Commit: [Operation(Upgrade)],
    Cordon: [Operation(Drain)],
    Drain: [Operation(Drain)],
    PreviewDrain: [Operation(PreviewDrain)],
    Uncordon: [Operation(Uncordon)],
    ConfirmGone: [Operation(ForgetNode)],
    DeleteNode: [Operation(ForgetNode)],
}

/// Checks each task in each of its kinds of work, and names all that fail.
fn for_each_case(includes: fn(Work) -> bool, check: fn(&'static str, Work)) {
    let cases = TASKS
        .iter()
        .flat_map(|(task, works)| works.iter().map(|work| (*task, *work)));
    let failed: Vec<_> = cases
        .filter(|&(task, work)| includes(work) && catch_unwind(|| check(task, work)).is_err())
        .collect();
    assert_eq!(failed, []);
}

fn is_recurring(work: Work) -> bool {
    !matches!(work, Operation(_))
}

/// Runs the work until the fault first occurs.
fn provoke(work: Work, fault: TaskFault) -> (Lab, Option<OperationId>) {
    let task = fault.task;
    let (mut lab, operation) = work.begin(fault);
    lab.until(task, 30, |lab| {
        lab.simulation.observer().task_faults[0].first_at.is_some()
    });
    for issued in &lab.simulation.observer().tasks {
        let is_tested = TASKS
            .iter()
            .any(|(name, works)| name == issued && !works.is_empty());
        assert!(is_tested, "{issued} is issued, but tested in no work");
    }
    (lab, operation)
}

/// The failures that the portal can see. A document or an add-on that is only pending does not
/// count.
fn failures_at_portal(lab: &Lab, operation: Option<&OperationId>) -> Vec<String> {
    let Some(report) = lab.report_of(AGENT) else {
        return Vec::new();
    };
    let mut failures = report.problems.clone();
    if report.document.result == DocumentResult::Failed {
        failures.extend(report.document.message.clone());
    }
    let failed_addons = report
        .addons
        .iter()
        .filter(|addon| addon.state == AddonState::Failed);
    failures.extend(failed_addons.filter_map(|addon| addon.message.clone()));
    if let Some(view) = operation.map(|id| lab.operation(id))
        && json!(view.state) == "failed"
    {
        failures.extend(view.events.last().unwrap().message.clone());
    }
    failures
}

fn failures_in_status(lab: &Lab) -> Vec<String> {
    let mut entries = lab.alerts();
    let last_operation = json!(lab.health())["last_operation"].clone();
    if last_operation["state"] == "failed" {
        entries.push(last_operation);
    }
    entries
        .iter()
        .map(|entry| entry["message"].to_string())
        .collect()
}

/// Asserts that both show one of these errors half an hour after the first failure.
fn assert_shown(work: Work, fault: TaskFault, errors: &[&str]) {
    let task = fault.task;
    let (mut lab, operation) = provoke(work, fault);
    let first_at = lab.watcher().task_faults[0].first_at.unwrap();
    lab.simulation
        .run_until(first_at.plus_ms(30 * MINUTE_MS))
        .unwrap();
    // A version that is banned by now is reported with the reason for the ban.
    let ban = lab
        .simulation
        .durable(AGENT)
        .bans
        .last()
        .map(|ban| ban.reason.to_string());
    let names_error = |failures: &[String]| {
        let mut errors = errors.iter().copied().chain(ban.as_deref());
        errors.any(|error| failures.iter().any(|failure| failure.contains(error)))
    };
    let in_status = failures_in_status(&lab);
    assert!(
        names_error(&in_status),
        "{task} in {work:?}, status: {in_status:#?}"
    );
    if work != EarlyEnrollment {
        let at_portal = failures_at_portal(&lab, operation.as_ref());
        assert!(
            names_error(&at_portal),
            "{task} in {work:?}, portal: {at_portal:#?}"
        );
    }
    lab.assert_invariants();
}

// rule FAIL-8
#[test]
fn task_that_fails_for_good_is_shown_by_the_portal_and_status() {
    for_each_case(
        |_| true,
        |task, work| assert_shown(work, TaskFault::for_good(task), &["injected task failure"]),
    );
}

// rule FAIL-8: a step of an operation may take its whole deadline, and then fails like any other.
#[test]
fn task_that_hangs_is_shown_by_the_portal_and_status() {
    for_each_case(is_recurring, |task, work| {
        let fault = TaskFault {
            fault: ChosenFault::Hangs,
            ..TaskFault::for_good(task)
        };
        assert_shown(work, fault, &["timed out", "has not finished"]);
    });
}

// rule FAIL-8: only operations have destructive tasks.
#[test]
fn task_that_fails_once_only_delays_the_desired_state() {
    for_each_case(is_recurring, |task, work| {
        let fault = TaskFault {
            remaining: 1,
            ..TaskFault::for_good(task)
        };
        let (mut lab, _) = provoke(work, fault);
        let cluster = lab.simulation.cluster(&lab.cluster).unwrap();
        cluster.lock().unwrap().obstacles.unavailable.clear();
        // rule UPD-3: a binary that has failed its check is tried again after its ban.
        if task == "CheckProgram" {
            lab.advance_ms(Limits::REAL.ban_ms);
        }
        lab.converge();
        let alerts = lab.alerts();
        assert!(alerts.is_empty(), "{task} in {work:?}: {alerts:#?}");
        let problems = &lab.simulation.observer().problems;
        assert!(problems.is_empty(), "{task} in {work:?}: {problems:#?}");
        lab.assert_invariants();
    });
}

// rule FAIL-8
#[test]
fn condition_ends_with_its_cause() {
    for_each_case(is_recurring, |task, work| {
        let (mut lab, _) = provoke(work, TaskFault::for_good(task));
        lab.advance_ms(30 * MINUTE_MS);
        lab.watcher().task_faults.clear();
        let cluster = lab.simulation.cluster(&lab.cluster).unwrap();
        cluster.lock().unwrap().obstacles.unavailable.clear();
        if !lab.simulation.durable(AGENT).bans.is_empty() {
            lab.advance_ms(Limits::REAL.ban_ms);
        }
        lab.converge();
        let alerts = lab.alerts();
        assert!(alerts.is_empty(), "{task} in {work:?}: {alerts:#?}");
        lab.assert_invariants();
    });
}

// rule CMD-2
#[test]
fn status_shows_the_last_operation_without_its_output() {
    let (mut lab, id) = provoke(
        Operation(RevokeAccess),
        TaskFault::for_good("DeleteAccounts"),
    );
    let issued = json!(lab.health())["last_operation"].clone();
    assert!(issued.get("result").is_none(), "{issued}");
    lab.advance_ms(MINUTE_MS);
    let health = lab.health();
    let last = &json!(health)["last_operation"];
    assert_eq!(last["id"], json!(id));
    assert_eq!(last["state"], "failed");
    let line = format!(
        "\nlast operation  {} (access.revoke) failed at {}: {}",
        id.unwrap(),
        last["ended_at"].as_str().unwrap(),
        last["message"].as_str().unwrap(),
    );
    assert!(health.to_text().contains(&line), "{}", health.to_text());
}
