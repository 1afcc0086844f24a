//! The execution of operations (OPS-1 to OPS-10, OP-1, OP-2, FAIL-3).

use agent_core::journal::Work;
use agent_core::log_event::LogEvent;
use agent_core::machine::{Evidence, Input, LogLine, WakeReason};
use agent_core::pbx::task::{Bucket, RestoreSource, StopReason};
use agent_core::pbx::{Task, TaskOutput};
use protocol::endpoint::Endpoint;
use protocol::hash::Sha256Hex;
use protocol::pbx::enroll::S3Access;
use protocol::pbx::operation::{
    ClusterRestoreParams, EventState, NoParams, OperationEvent, OperationKind, OperationOffer,
    OperationResult, Params, Reason, SnapshotSaveParams, SnapshotSource, Step,
};
use protocol::pbx::sync::{OperationState, UnitState};

use crate::world::{VERIFICATION, World, api_down, document, failure, healthy, offer, secrets};

pub(crate) fn save(id: &str) -> OperationOffer {
    offer(
        id,
        &Params::SnapshotSave(SnapshotSaveParams {
            name: "nightly".parse().unwrap(),
        }),
    )
}

pub(crate) fn restore(id: &str, source: SnapshotSource) -> OperationOffer {
    let snapshot = "nightly-fsn1-1".parse().unwrap();
    let token_hash = Some("hash".to_owned());
    offer(
        id,
        &Params::ClusterRestore(ClusterRestoreParams {
            snapshot,
            source,
            token_hash,
        }),
    )
}

impl World {
    /// Runs until an operation's final event is delivered, and returns all its events without
    /// duplicates.
    pub(crate) fn run_operation(&mut self) -> Vec<OperationEvent> {
        let mut events: Vec<OperationEvent> = Vec::new();
        for _ in 0..200 {
            let request = self.call();
            if request.endpoint() == Endpoint::Events {
                let new = request.events().iter().filter(|event| {
                    events
                        .last()
                        .is_none_or(|last| event.sequence > last.sequence)
                });
                let new: Vec<_> = new.cloned().collect();
                events.extend(new);
            }
            self.respond_ok();
            if events.last().is_some_and(OperationEvent::is_final) {
                return events;
            }
        }
        panic!("no final event: {events:?}");
    }
}

fn summarize(events: &[OperationEvent]) -> Vec<(u64, Option<Step>, EventState)> {
    events
        .iter()
        .map(|event| (event.sequence, event.step, event.state))
        .collect()
}

// rules OP-1, OPS-2, OPS-8: each step is recorded before it starts, and each event is numbered.
#[test]
fn op_1_saves_and_confirms_snapshot() {
    use EventState::{Started, Succeeded};
    let mut world = World::enrolled();
    world.offer(&save("op_1"));
    let events = world.run_operation();
    assert_eq!(
        summarize(&events),
        [
            (1, Some(Step::Save), Started),
            (2, Some(Step::Save), Succeeded),
            (3, Some(Step::ConfirmS3), Started),
            (4, Some(Step::ConfirmS3), Succeeded),
            (5, Some(Step::Report), Started),
            (6, Some(Step::Report), Succeeded),
            (7, None, Succeeded),
        ]
    );
    let result = OperationResult::read(
        &OperationKind::SnapshotSave,
        events[6].result.as_ref().unwrap(),
    )
    .unwrap();
    let Some(OperationResult::SnapshotSave(result)) = result else {
        panic!("{result:?}")
    };
    assert_eq!(
        (result.name.as_str(), result.location.as_str()),
        ("nightly-fsn1-1", "s3://b/nightly-fsn1-1")
    );

    let Task::ConfirmSnapshot { name, s3 } = &*world.node.performed[1] else {
        panic!("{:?}", world.node.performed)
    };
    assert_eq!(
        (name.as_str(), s3),
        ("nightly-fsn1-1", &Bucket::Bootstrap),
        "the name that k3s assigned"
    );
    world.settle();
    assert!(world.disk.operation.is_none() && world.disk.outbox.is_empty());
    assert_eq!(world.sync().report().operation, None);
}

// rule OP-1: once there is a document, its bucket is used.
#[test]
fn op_1_uses_bucket_from_document() {
    let mut world = World::enrolled();
    world.apply_document(&document(1));
    world.tasks();
    world.offer(&save("op_1"));
    world.run_operation();
    let Task::ConfirmSnapshot { s3, .. } = &*world.node.performed[1] else {
        panic!("{:?}", world.node.performed)
    };
    assert_eq!(
        s3,
        &Bucket::Document(Box::<S3Access>::new(secrets("document").s3))
    );
}

// rule OP-1: an empty object does not count as a snapshot. The object is looked up by the name
// that k3s assigned.
#[test]
fn op_1_empty_object_fails_confirmation() {
    for (size, expected) in [(0, EventState::Failed), (1, EventState::Succeeded)] {
        let mut world = World::enrolled();
        world.node.block_on = Some("ConfirmSnapshot");
        world.offer(&save("op_1"));
        world.settle();
        world.unblock(Ok(TaskOutput::SnapshotConfirmed {
            size,
            sha256: Sha256Hex::of(b"object"),
            location: "s3://b/nightly-fsn1-1".into(),
        }));
        assert_eq!(world.run_operation().last().unwrap().state, expected);
    }
}

// rules OP-2, OPS-6: a restore works with the API down, runs its steps in order, and compares the
// token hash first.
#[test]
fn op_2_restores_cluster() {
    let mut world = World::enrolled();
    world.node.observation = api_down();
    world.offer(&restore("op_1", SnapshotSource::S3));
    let events = world.run_operation();
    let Task::StopK3s(StopReason::Restore {
        token_hash,
        snapshot,
        ..
    }) = &*world.node.performed[0]
    else {
        panic!("{:?}", world.node.performed)
    };
    assert_eq!(
        (snapshot.as_str(), token_hash.as_deref()),
        ("nightly-fsn1-1", Some("hash"))
    );
    let Task::ResetRestore { snapshot, source } = &*world.node.performed[1] else {
        panic!()
    };
    assert_eq!(
        (snapshot.as_str(), source),
        ("nightly-fsn1-1", &RestoreSource::S3(Bucket::Bootstrap))
    );
    assert_eq!(
        world.tasks(),
        [
            &["StopK3s", "ResetRestore", "StartK3s"][..],
            &["CheckK3s", "ListAccounts"],
            &VERIFICATION,
            &["ForgetStaleNodes"]
        ]
        .concat()
    );
    let last = events.last().unwrap();
    let result = OperationResult::read(
        &OperationKind::ClusterRestore,
        last.result.as_ref().unwrap(),
    )
    .unwrap();
    let Some(OperationResult::ClusterRestore(result)) = result else {
        panic!("{result:?}")
    };
    assert_eq!(result.forgotten_nodes[0].as_str(), "fsn1-server-9");
}

// rule OP-4: only nodes without a heartbeat for two minutes are deleted.
#[test]
fn op_4_forgets_nodes_after_two_minute_grace() {
    let mut world = World::enrolled();
    world.offer(&restore("op_1", SnapshotSource::Local));
    world.run_operation();
    let last = world.node.performed.last().expect("it has five steps");
    assert!(
        matches!(&**last, Task::ForgetStaleNodes { grace_ms: 120_000 }),
        "{last:?}"
    );
}

// rules OPS-3, FAIL-3: the report has the step's name, its message and the last 200 log lines. No
// later step runs.
#[test]
fn ops_3_failed_step_reports_name_and_log_tail() {
    for has_host_log in [true, false] {
        let mut world = World::enrolled();
        world.node.block_on = Some("SaveSnapshot");
        world.offer(&save("op_1"));
        world.settle();
        let ticket = world.node.blocked.as_ref().unwrap().ticket;
        for chunk in 0..30 {
            let lines = (0..10)
                .map(|line| LogLine::new(format!("heard {}", chunk * 10 + line)))
                .collect();
            world.send_input(Input::Progress(ticket, lines));
        }
        let mut failed = failure("etcd is not healthy");
        failed.log_tail = if has_host_log {
            (0..300)
                .map(|at| LogLine::new(format!("kept {at}")))
                .collect()
        } else {
            Vec::new()
        };
        world.unblock(Err(failed));
        let events = world.run_operation();
        assert_eq!(
            summarize(&events),
            [
                (1, Some(Step::Save), EventState::Started),
                (2, Some(Step::Save), EventState::Failed),
                (3, None, EventState::Failed)
            ]
        );
        let log = events[1].log_tail.as_ref().unwrap();
        let prefix = if has_host_log { "kept" } else { "heard" };
        assert_eq!(
            (log.len(), &log[0], &log[199]),
            (200, &format!("{prefix} 100"), &format!("{prefix} 299"))
        );
        assert_eq!(events[1].message.as_deref(), Some("etcd is not healthy"));
        assert_eq!(world.tasks(), ["SaveSnapshot"]);
    }
}

/// Offers an operation that must end before its first step, and returns the state and reason of its
/// only event.
fn run_without_steps(world: &mut World, offer: &OperationOffer) -> (EventState, Option<Reason>) {
    world.tasks();
    world.offer(offer);
    let events = world.run_operation();
    assert_eq!(
        (events.len(), events[0].sequence, events[0].step),
        (1, 1, None),
        "{events:?}"
    );
    assert_eq!(world.tasks(), [""; 0]);
    (events[0].state, events[0].reason.clone())
}

// rule OPS-5
#[test]
fn ops_5_unknown_operation_is_unsupported() {
    let mut unknown = save("op_1");
    unknown.kind = OperationKind::Unknown("shell.run".into());
    assert_eq!(
        run_without_steps(&mut World::enrolled(), &unknown),
        (EventState::Unsupported, None)
    );
}

// rules OPS-6, FAIL-2
#[test]
fn ops_6_only_restore_starts_while_api_is_down() {
    let mut world = World::enrolled();
    world.node.observation = api_down();
    let down = (EventState::Refused, Some(Reason::ApiDown));
    assert_eq!(run_without_steps(&mut world, &save("op_1")), down);
    assert_eq!(
        run_without_steps(
            &mut world,
            &offer("op_2", &Params::AgentRotateKey(NoParams {}))
        ),
        down
    );
    world.offer(&restore("op_3", SnapshotSource::Local));
    assert_eq!(
        world.run_operation().last().unwrap().state,
        EventState::Succeeded
    );
}

/// An agent that has just started, while the API is down and k3s's unit has this state.
fn just_started(unit: UnitState) -> World {
    let mut world = World::enrolled();
    world.node.observation = api_down();
    world.node.observation.k3s.unit = unit;
    world
}

// rule OPS-6
#[test]
fn ops_6_operation_during_a_boot_runs_once_k3s_is_ready() {
    let mut world = just_started(UnitState::Activating);
    for _ in 0..3 {
        world.offer(&save("op_1"));
        world.settle();
        assert!(world.disk.operation.is_none() && world.disk.finished.is_empty());
    }

    world.node.observation = healthy();
    world.offer(&save("op_1"));
    assert_eq!(
        world.run_operation().last().unwrap().state,
        EventState::Succeeded
    );
}

// rule OPS-6
#[test]
fn ops_6_k3s_that_never_finishes_starting_delays_a_refusal_by_five_minutes() {
    let mut world = just_started(UnitState::Activating);
    let started_at = world.now.monotonic;
    for _ in 0..20 {
        world.offer(&save("op_1"));
        world.settle();
        if !world.disk.finished.is_empty() {
            break;
        }
    }
    let waited = world.now.monotonic.since(started_at).as_secs();
    assert!((300..340).contains(&waited), "{waited}");
    assert_eq!(world.run_operation()[0].reason, Some(Reason::ApiDown));
}

// rule OPS-6
#[test]
fn ops_6_k3s_that_is_not_starting_causes_a_refusal_at_once() {
    for unit in [
        UnitState::Inactive,
        UnitState::Failed,
        UnitState::Deactivating,
    ] {
        assert_eq!(
            run_without_steps(&mut just_started(unit), &save("op_1")),
            (EventState::Refused, Some(Reason::ApiDown)),
            "{unit}"
        );
    }
}

// rules OPS-5, OPS-6
#[test]
fn ops_6_boot_delays_only_operations_that_need_the_api() {
    let mut world = just_started(UnitState::Activating);
    let mut unknown = save("op_1");
    unknown.kind = OperationKind::Unknown("shell.run".into());
    assert_eq!(
        run_without_steps(&mut world, &unknown),
        (EventState::Unsupported, None)
    );

    world.offer(&restore("op_2", SnapshotSource::Local));
    assert_eq!(
        world.run_operation().last().unwrap().state,
        EventState::Succeeded
    );
}

// rule OPS-10: an unsealed secret rejects the operation, and another node's operation is ignored.
#[test]
fn ops_10_rejects_unsealed_secret_and_ignores_other_target() {
    let mut unsealed = offer("op_1", &Params::S3Verify(secrets("x").s3));
    let json = unsealed.params.get().replace(
        &serde_json::to_string(&secrets("x").s3.secret_key).unwrap(),
        "\"clear\"",
    );
    unsealed.params = serde_json::value::RawValue::from_string(json)
        .unwrap()
        .into();
    assert_eq!(
        run_without_steps(&mut World::enrolled(), &unsealed),
        (EventState::Refused, Some(Reason::UnsealedSecret))
    );

    let mut world = World::enrolled();
    let mut other_target = save("op_2");
    other_target.target = "fsn1-server-2".parse().unwrap();
    world.offer(&other_target);
    assert_eq!(world.call().endpoint(), Endpoint::Sync);
    assert!(world.disk.operation.is_none() && world.disk.finished.is_empty());
    assert_eq!(world.tasks(), [""; 0]);

    let mut world = World::enrolled();
    world.node.another_leads();
    world.offer(&save("op_3"));
    assert_eq!(
        world.run_operation().last().unwrap().state,
        EventState::Succeeded,
        "the target runs it even if it is not the leader"
    );
}

#[test]
fn malformed_parameters_fail_operation() {
    let mut malformed = save("op_1");
    malformed.params = protocol::json::RawJson::of(&serde_json::json!({}));
    assert_eq!(
        run_without_steps(&mut World::enrolled(), &malformed),
        (EventState::Failed, None)
    );
}

// rule OPS-7: in every later sync and after a restart, the agent resends the recorded result
// instead of running the operation again.
// A one-time job ran at every start: https://github.com/rancher/elemental-operator/issues/526
#[test]
fn ops_7_finished_operation_is_reported_again_without_rerun() {
    let mut world = World::enrolled();
    world.offer(&save("op_1"));
    let final_event = world.run_operation().pop().unwrap();
    world.tasks();
    for round in 0..3 {
        if round == 1 {
            world.crash();
        }
        world.offer(&save("op_1"));
        let request = world.call();
        assert_eq!(request.endpoint(), Endpoint::Events);
        assert_eq!(request.events(), std::slice::from_ref(&final_event));
        world.respond_ok();
    }
    assert_eq!(world.tasks(), [""; 0]);
    assert!(
        world
            .log_events
            .iter()
            .any(|event| matches!(event, LogEvent::OperationAnsweredAgain { .. }))
    );
}

// rules OPS-1, OPS-9: operations run one at a time. The recorded one runs to completion, even if
// its ID is offered with other content.
#[test]
fn ops_9_recorded_operation_ignores_later_offers() {
    let mut world = World::enrolled();
    world.node.block_on = Some("SaveSnapshot");
    world.offer(&save("op_1"));
    let mut other_content = save("op_1");
    other_content.kind = OperationKind::ClusterRestore;
    let changed = |world: &mut World| {
        world
            .sync()
            .report()
            .problems
            .contains(&"operation_changed: op_1".to_owned())
    };

    for (offered, is_changed) in [
        (Some(save("op_2")), false),
        (None, false),
        (Some(other_content.clone()), true),
        (Some(save("op_1")), false),
    ] {
        let request = world.sync();
        let running = request.report().operation.clone().unwrap();
        assert_eq!(
            (running.id.as_str(), running.step, running.state),
            ("op_1", Some(Step::Save), OperationState::Running)
        );
        world.respond_to_sync(None, offered.clone());
        assert_eq!(changed(&mut world), is_changed, "{offered:?}");
    }
    world.respond_ok();
    world.unblock_ok();
    assert_eq!(
        world.run_operation().last().unwrap().state,
        EventState::Succeeded
    );
    assert_eq!(world.tasks(), ["SaveSnapshot", "ConfirmSnapshot"]);

    world.offer(&other_content);
    assert!(changed(&mut world), "also for a finished operation");
    assert_eq!(world.tasks(), [""; 0]);
}

// rule OPS-2: after a crash during any write, every step completes and every event is delivered
// once, in order.
#[test]
fn ops_2_operation_completes_despite_crash_in_any_write() {
    let mut crashes = 0;
    for (at, is_persisted) in (1..=20).flat_map(|at| [(at, true), (at, false)]) {
        let mut world = World::enrolled();
        world.crash_in_store = Some((at, is_persisted));
        let mut events: Vec<OperationEvent> = Vec::new();
        for _ in 0..60 {
            let Some(request) = world.next_call() else {
                crashes += 1;
                world.crash();
                continue;
            };
            match request.endpoint() {
                Endpoint::Sync if events.last().is_some_and(OperationEvent::is_final) => break,
                Endpoint::Sync => world.respond_to_sync(None, Some(save("op_1"))),
                Endpoint::Events => {
                    for event in request.events() {
                        match events.iter().find(|known| known.sequence == event.sequence) {
                            Some(known) => {
                                assert_eq!(
                                    known, event,
                                    "the event for a sequence number never changes"
                                );
                            }
                            None => events.push(event.clone()),
                        }
                    }
                    world.respond_ok();
                }
                _ => world.respond_ok(),
            }
        }
        let sequences: Vec<u64> = events.iter().map(|event| event.sequence).collect();
        assert_eq!(
            sequences,
            [1, 2, 3, 4, 5, 6, 7],
            "write {at}, {is_persisted}"
        );
        assert_eq!(events[6].state, EventState::Succeeded);
    }
    assert!(crashes >= 10, "{crashes}");
}

/// A restore that crashed during its destructive step, on a node whose probe returns `evidence`.
fn crashed_in_reset(evidence: Evidence<TaskOutput>) -> World {
    let mut world = World::enrolled();
    world.node.block_on = Some("ResetRestore");
    world.offer(&restore("op_1", SnapshotSource::Local));
    world.settle();
    assert!(world.node.blocked.is_some());
    world.tasks();
    world.node.block_on = None;
    world.node.evidence = Some(evidence);
    world.crash();
    world.settle();
    world
}

// rule OPS-4: a destructive step is probed, and repeated only if it had not started.
#[test]
fn ops_4_destructive_step_is_probed_after_crash() {
    let rest = [
        &["StartK3s", "CheckK3s", "ListAccounts"][..],
        &VERIFICATION,
        &["ForgetStaleNodes"],
    ]
    .concat();

    let mut world = crashed_in_reset(Evidence::NotStarted);
    assert_eq!(
        world.run_operation().last().unwrap().state,
        EventState::Succeeded
    );
    assert_eq!(world.tasks(), [&["ResetRestore"][..], &rest].concat());
    assert!(world.node.probed[0].record().work.is_destructive());

    let mut world = crashed_in_reset(Evidence::Completed(TaskOutput::Plain));
    assert_eq!(
        world.run_operation().last().unwrap().state,
        EventState::Succeeded
    );
    assert_eq!(world.tasks(), rest);

    let mut world = crashed_in_reset(Evidence::Unclear("half a datastore".into()));
    let events = world.run_operation();
    let failed = &events[events.len() - 2];
    assert_eq!(
        (failed.step, failed.state, failed.reason.clone()),
        (
            Some(Step::ResetRestore),
            EventState::Failed,
            Some(Reason::Unclear)
        )
    );
    assert!(
        failed
            .message
            .as_deref()
            .unwrap()
            .contains("half a datastore")
    );
    assert_eq!(
        world.tasks(),
        ["UndoDatastore"],
        "it is not repeated automatically"
    );
    world.crash();
    world.offer(&restore("op_1", SnapshotSource::Local));
    world.call();
    assert_eq!(
        world.tasks(),
        [""; 0],
        "it is not repeated when offered again"
    );
}

// rule OPS-4: a repeatable step is simply run again, without a probe.
#[test]
fn ops_4_repeatable_step_is_run_again() {
    let mut world = World::enrolled();
    world.node.block_on = Some("StopK3s");
    world.offer(&restore("op_1", SnapshotSource::Local));
    world.settle();
    world.node.block_on = None;
    world.crash();
    world.run_operation();
    assert_eq!(world.tasks()[0], "StopK3s");
    assert!(world.node.probed.is_empty());
    let repeated = world.node.performed.first();
    assert!(repeated.is_none_or(|task| matches!(task.record().work, Work::Operation { .. })));
}

// rule OPS-2: after a power loss, k3s starts later than the agent. A resumed step waits for it, up
// to a limit.
#[test]
fn ops_2_resumed_step_waits_for_api() {
    let crashed_in_save = || {
        let mut world = World::enrolled();
        world.node.block_on = Some("SaveSnapshot");
        world.offer(&save("op_1"));
        world.settle();
        world.node.block_on = None;
        world.node.observation = api_down();
        world.crash();
        for _ in 0..3 {
            world.call();
            world.respond_ok();
            assert_eq!(world.tasks(), [""; 0]);
        }
        world
    };
    let mut world = crashed_in_save();
    world.node.observation = healthy();
    assert_eq!(
        world.run_operation().last().unwrap().state,
        EventState::Succeeded
    );

    let mut world = crashed_in_save();
    world.node.failures = vec![("SaveSnapshot", failure("the API does not answer"))];
    let started_at = world.now.monotonic;
    assert_eq!(
        world.run_operation().last().unwrap().state,
        EventState::Failed
    );
    let waited = world.now.monotonic.since(started_at).as_secs();
    assert!((1_700..1_900).contains(&waited), "{waited}");
}

/// A snapshot whose task has just lost the API.
fn interrupted_save() -> World {
    let mut world = World::enrolled();
    world.node.block_on = Some("SaveSnapshot");
    world.offer(&save("op_1"));
    world.settle();
    world.node.observation = api_down();
    world.unblock(Ok(TaskOutput::ApiDown(failure("connection refused"))));
    world.tasks();
    world
}

// rule FAIL-2
#[test]
fn step_that_loses_the_api_is_repeated_once_the_api_is_back() {
    let mut world = interrupted_save();
    for _ in 0..3 {
        world.call();
        world.respond_ok();
        assert_eq!(world.tasks(), [""; 0]);
    }
    world.node.observation = healthy();
    let events = world.run_operation();
    assert_eq!(events.last().unwrap().state, EventState::Succeeded);
    assert_eq!(world.tasks(), ["SaveSnapshot", "ConfirmSnapshot"]);
}

// rule FAIL-2: a waiting operation blocks a restore.
#[test]
fn step_waits_five_minutes_for_an_api_that_stays_down() {
    let mut world = interrupted_save();
    let lost_at = world.now.monotonic;
    block_next_save(&mut world);
    let waited = world.now.monotonic.since(lost_at).as_secs();
    assert!((300..400).contains(&waited), "{waited}");

    world.unblock(Ok(TaskOutput::ApiDown(failure("still refused"))));
    let last = world.run_operation().pop().unwrap();
    assert_eq!(last.state, EventState::Failed);
    assert_eq!(last.message.as_deref(), Some("still refused"));
}

// rule FAIL-2
#[test]
fn step_that_ends_the_api_each_time_fails() {
    let mut world = interrupted_save();
    world.node.observation = healthy();
    for _ in 0..3 {
        block_next_save(&mut world);
        world.unblock(Ok(TaskOutput::ApiDown(failure("connection reset"))));
    }
    let last = world.run_operation().pop().unwrap();
    assert_eq!(last.state, EventState::Failed);
    assert_eq!(last.message.as_deref(), Some("connection reset"));
}

fn block_next_save(world: &mut World) {
    world.node.block_on = Some("SaveSnapshot");
    for _ in 0..30 {
        world.call();
        world.respond_ok();
        world.settle();
        if world.node.blocked.is_some() {
            return;
        }
    }
    panic!("the step was not repeated");
}

// The eleventh restart during an operation fails it.
// Restarts reset a retry limit: https://github.com/rancher/system-agent/issues/211
#[test]
fn ops_2_operation_resumes_at_most_ten_times() {
    let mut world = World::enrolled();
    world.node.block_on = Some("SaveSnapshot");
    world.offer(&save("op_1"));
    world.settle();
    for start in 1..=10 {
        world.crash();
        world.sync();
        assert!(world.node.blocked.is_some(), "start {start}");
        assert_eq!(world.disk.operation.as_ref().unwrap().resumes, start);
    }
    world.tasks();
    world.crash();
    let events = world.run_operation();
    assert_eq!(events.last().unwrap().reason, Some(Reason::ResumeLimit));
    assert_eq!(world.tasks(), [""; 0]);
}

// Syncs continue while a step runs. A task that misses its deadline is reported, but the agent
// keeps waiting for it.
#[test]
fn overdue_task_is_not_cancelled_and_syncs_continue() {
    let mut world = World::enrolled();
    world.node.block_on = Some("SaveSnapshot");
    world.offer(&save("op_1"));
    let started = world.now.monotonic;
    let mut overdue = None;
    while overdue.is_none() {
        let wake = world.wake().unwrap();
        if wake.why == WakeReason::TaskDeadline {
            world.wait_for(wake);
            overdue = Some(world.now.monotonic);
        } else {
            world.call();
            world.respond_ok();
        }
    }
    assert_eq!(overdue.unwrap().since(started).as_secs(), 1_800);
    assert!(
        world
            .sync()
            .report()
            .problems
            .contains(&"task_overdue: operation op_1 save".to_owned())
    );
    world.respond_ok();
    world.unblock_ok();
    assert_eq!(
        world.run_operation().last().unwrap().state,
        EventState::Succeeded
    );
}

// rule SYNC-2: a document is applied before an operation from the same response.
#[test]
fn sync_2_document_precedes_operation() {
    let mut world = World::enrolled();
    world.apply_document(&document(1));
    world.tasks();
    world.sync();
    world.respond_to_sync(Some(&document(2)), Some(save("op_1")));
    world.run_operation();
    assert_eq!(
        world.tasks(),
        [
            "WriteDropIns",
            "WriteSecrets",
            "SaveSnapshot",
            "ConfirmSnapshot"
        ]
    );
}
