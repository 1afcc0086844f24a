//! The undo of a restore that fails (OP-13, OP-14). The crash matrix of `fleet-sim` interrupts it
//! at every point.

use agent_core::limits::RESUMES_MAX;
use agent_core::machine::Evidence;
use agent_core::pbx::TaskOutput;
use agent_core::pbx::resolution::{Reversal, Undone};
use protocol::pbx::operation::{EventState, Reason, SnapshotSource, Step};
use protocol::problem::ProblemCode;

use crate::operations::restore;
use crate::world::{World, failure};

/// A restore whose task with this name is running.
fn restore_until(task: &'static str, prepare: fn(&mut World)) -> World {
    let mut world = World::enrolled();
    prepare(&mut world);
    world.node.block_on = Some(task);
    world.offer(&restore("op_1", SnapshotSource::Local));
    for _ in 0..500 {
        if world.node.blocked.is_some() {
            return world;
        }
        world.call();
        world.respond_ok();
    }
    panic!("{task} did not start: {:?}", world.tasks());
}

fn final_message(world: &mut World) -> String {
    let end = world.run_operation().pop().unwrap();
    assert_eq!(end.state, EventState::Failed);
    end.message.unwrap()
}

// rule OP-14
#[test]
fn failure_is_reported_with_the_state_after_the_undo() {
    for (was_running, was_ready, is_healthy, state) in [
        (true, true, true, "it is running"),
        (
            true,
            true,
            false,
            "it does not work, because k3s did not become healthy in time: kube-scheduler does not renew its Lease",
        ),
        (
            true,
            false,
            false,
            "it is started, and was not ready before either",
        ),
        (false, false, false, "it stays stopped, as it was"),
    ] {
        let mut world = restore_until("UndoDatastore", |world| {
            world.node.failures = vec![("StartK3sAgain", failure("it exits"))];
        });
        let task = &world.node.blocked.as_ref().unwrap().task;
        assert!(format!("{task:?}").contains("at its second start, it exits"));
        assert_eq!(world.disk.operation.as_ref().unwrap().step, Step::WaitApi);
        world.node.is_healthy = is_healthy;
        world.unblock(Ok(TaskOutput::Undone(Box::new(Undone {
            cause: "first cause".to_owned(),
            datastore: Reversal::Restored,
            was_running,
            was_ready,
            remarks: vec!["remark".to_owned()],
        }))));
        assert_eq!(
            final_message(&mut world),
            format!("first cause; k3s has its previous data again; {state}; remark")
        );
        assert!(!world.tasks().contains(&"CommitDatastore"));
    }
}

// rule OP-14
#[test]
fn undo_is_attempted_five_times() {
    for (failures, ending) in [(4, "no space"), (5, "while k3s is down")] {
        let mut world = World::enrolled();
        world.node.failures = vec![("UndoDatastore", failure("read-only")); failures];
        world
            .node
            .failures
            .push(("ResetRestore", failure("no space")));
        world.offer(&restore("op_1", SnapshotSource::Local));
        assert!(final_message(&mut world).ends_with(ending));
        assert_eq!(world.tasks()[2..], ["UndoDatastore"; 5]);
    }
}

// rule OP-13
#[test]
fn success_names_the_parts_that_do_not_work() {
    let mut world = restore_until("CommitDatastore", |_| {});
    world.unblock(Ok(TaskOutput::Committed(vec!["a finding".to_owned()])));
    let end = world.run_operation().pop().unwrap();
    assert_eq!(end.state, EventState::Succeeded);
    assert_eq!(end.message.unwrap(), "k3s works, but: a finding");
}

// rule OP-14
#[test]
fn committed_restore_is_not_undone() {
    let mut world = restore_until("ForgetStaleNodes", |_| {});
    world.unblock(Err(failure("the API is busy")));
    assert_eq!(
        final_message(&mut world),
        "the data was restored, but the cleanup is incomplete; the agent keeps trying, and reports a problem until it is done: \
         the API is busy"
    );
    assert!(!world.tasks().contains(&"UndoDatastore"));
}

// rule OP-16: https://github.com/kyverno/kyverno/issues/16177
#[test]
fn accounts_that_cannot_be_deleted_do_not_keep_the_stale_nodes() {
    for (account_failures, node_failures, ending) in [
        (2, 0, None),
        (3, 0, Some("done: no backend")),
        (2, 1, Some("done: no backend; Node is guarded")),
    ] {
        let mut world = World::enrolled();
        world.node.failures = [
            vec![("ListAccounts", failure("no backend")); account_failures],
            vec![("ForgetStaleNodes", failure("Node is guarded")); node_failures],
        ]
        .concat();
        world.offer(&restore("op_1", SnapshotSource::Local));
        let end = world.run_operation().pop().unwrap();
        let tasks = world.tasks();
        assert!(tasks.contains(&"ForgetStaleNodes") && !tasks.contains(&"UndoDatastore"));
        let Some(ending) = ending else {
            assert_eq!(end.state, EventState::Succeeded);
            assert_eq!(tasks.last(), Some(&"ListAccounts"));
            continue;
        };
        assert_eq!(end.state, EventState::Failed);
        let message = end.message.unwrap();
        let start = "the data was restored, but the cleanup is incomplete, so revoked access may still work";
        assert!(
            message.starts_with(start) && message.ends_with(ending),
            "{message}"
        );
    }
}

// rules OPS-2, OP-14
#[test]
fn restore_that_keeps_crashing_is_undone_before_it_fails() {
    let mut world = restore_until("StartK3s", |_| {});
    world.tasks();
    for _ in 0..=RESUMES_MAX {
        world.crash();
        world.settle();
    }
    let end = world.run_operation().pop().unwrap();
    assert_eq!(end.reason, Some(Reason::ResumeLimit));
    assert_eq!(world.tasks(), ["UndoDatastore"]);
}

/// A restore during whose task the agent is revoked.
fn revoked_during(task: &'static str) -> World {
    let mut world = restore_until(task, |_| {});
    world.sync();
    world.reject(ProblemCode::Revoked);
    world.settle();
    world.tasks();
    world
}

// rules ANS-4, FAIL-6
#[test]
fn revocation_before_the_reset_undoes_a_restore() {
    let mut world = revoked_during("StopK3s");
    world.unblock_ok();
    assert!(world.is_silent_for_a_day());
    assert_eq!(world.tasks(), ["StopK3s", "UndoDatastore"]);
    assert!(world.disk.operation.is_none());

    world.crash();
    assert!(final_message(&mut world).contains("401 before the datastore was replaced"));
}

// rules ANS-4, FAIL-6
#[test]
fn revocation_during_the_reset_lets_a_restore_finish_on_this_server() {
    let mut world = revoked_during("ResetRestore");
    world.unblock_ok();
    assert!(world.is_silent_for_a_day());
    let verification = ["CheckK3s", "StartK3sAgain", "CheckK3s", "CommitDatastore"];
    assert_eq!(
        world.tasks(),
        [
            &["ResetRestore", "StartK3s", "CheckK3s", "ListAccounts"][..],
            &verification
        ]
        .concat()
    );

    world.crash();
    let end = world.run_operation().pop().unwrap();
    assert_eq!(end.state, EventState::Succeeded);
    assert_eq!(world.tasks(), ["ForgetStaleNodes"]);
}

// rules OPS-4, FAIL-6
#[test]
fn revoked_agent_that_restarts_leaves_k3s_working() {
    for (evidence, last_task) in [
        (Evidence::NotStarted, "UndoDatastore"),
        (Evidence::Unclear("no result".to_owned()), "UndoDatastore"),
        (Evidence::Completed(TaskOutput::Plain), "CommitDatastore"),
    ] {
        let mut world = revoked_during("ResetRestore");
        world.node.block_on = None;
        world.node.evidence = Some(evidence);
        world.crash();
        world.sync();
        world.reject(ProblemCode::Revoked);
        assert!(world.is_silent_for_a_day());
        let tasks = world.tasks();
        assert_eq!(tasks.last(), Some(&last_task));
        assert!(!tasks.contains(&"ResetRestore"));
    }
}

// rule OP-13
#[test]
fn k3s_that_is_not_restarted_is_still_watched() {
    let mut world = restore_until("StartK3sAgain", |_| {});
    world.node.is_healthy = false;
    world.unblock(Ok(TaskOutput::RestartDeferred));
    assert!(final_message(&mut world).starts_with("k3s did not become healthy"));
}
