//! The undo of a restore that fails (OP-13, OP-14). The crash matrix of `fleet-sim` interrupts it at every point.

use std::sync::Arc;

use agent_core::internal::pbx::{Reversal, TaskOutput, Undone};
use agent_core::limits::RESUMES_MAX;
use agent_core::machine::{Action, Evidence, Input, Machine as _};
use agent_core::seed::Seed;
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
        let mut world = restore_until("UndoDatastore", |it| {
            it.node.failures = vec![("StartK3sAgain", failure("it exits"))];
        });
        let task = &world.node.blocked.as_ref().unwrap().1;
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
        (world.node.failures).push(("ResetRestore", failure("no space")));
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
    assert_eq!(final_message(&mut world), "the API is busy");
    assert!(!world.tasks().contains(&"UndoDatastore"));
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

// rules ANS-4, FAIL-6
#[test]
fn revocation_pauses_a_restore_until_it_is_lifted() {
    let mut world = restore_until("StopK3s", |_| {});
    world.sync();
    world.reject(ProblemCode::Revoked);
    world.tasks();
    world.unblock_ok();
    assert!(world.is_silent_for_a_day());
    assert_eq!(world.tasks(), ["StopK3s"]);

    world.crash();
    world.node.evidence = Some(Evidence::NotStarted);
    let end = world.run_operation().pop().unwrap();
    assert_eq!(end.state, EventState::Succeeded);
    assert!(world.tasks().contains(&"StartK3s"));
}

#[test]
fn released_agent_only_waits_for_the_api() {
    let world = restore_until("CheckK3s", |_| {});
    let (durable, facts) = (Arc::clone(&world.disk), world.facts.clone());
    let mut agent = agent_core::pbx::Agent::boot(durable, facts, Seed(1), world.now);
    loop {
        match agent.poll_action().unwrap() {
            Action::Store(ticket, _) => agent.handle(Input::Stored(ticket, Ok(())), world.now),
            Action::Perform(_, task, _) => break assert_eq!(format!("{:?}", *task), "WaitApi"),
            _ => {}
        }
    }
}
