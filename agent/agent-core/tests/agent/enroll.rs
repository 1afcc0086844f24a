//! Enrollment (ENR-1 to ENR-11).

use std::sync::Arc;

use agent_core::journal::Work;
use agent_core::log_event::LogEvent;
use agent_core::machine::WakeReason;
use agent_core::pbx::durable::{Durable, EnrollStep, IdleReason};
use agent_core::pbx::task::Secrets;
use agent_core::pbx::{Task, TaskOutput};
use protocol::endpoint::Endpoint;
use protocol::id::{Arch, ServerId};
use protocol::pbx::ProtocolVersion;
use protocol::pbx::call::{ErrorResponse, Reply, Request, ResponseBody, RetryAfter};
use protocol::pbx::enroll::EnrollRequest;
use protocol::pbx::operation::{EventState, Reason, SnapshotSource};
use protocol::problem::ProblemCode;

use crate::operations::{restore, save};
use crate::world::{
    SentRequest, World, api_down, broken_reply, document, enroll_response, error_response,
    error_with_status, facts, failure, healthy, keys, proxy_page, secrets,
};

const STEPS: [&str; 8] = [
    "MakeKeys",
    "ReadServerId",
    "StoreBootstrap",
    "DropToken",
    "WriteK3sConfig",
    "StartK3s",
    "WaitApi",
    "WriteSecrets",
];

fn enroll_request(request: &SentRequest) -> &EnrollRequest {
    match &request.call.request {
        Request::Enroll(body) => body,
        other => panic!("expected an enrollment, got {other:?}"),
    }
}

// rules ENR-1, ENR-2, ENR-3, ENR-5, ENR-6, SYNC-10
#[test]
fn enr_6_enrolls_starts_k3s_and_syncs_immediately() {
    let mut world = World::fresh();
    let request = world.call();
    assert_eq!(
        world.tasks(),
        STEPS[..2],
        "the keys are generated and stored, and the server ID is read"
    );
    assert_eq!(
        world.disk.enrollment.as_ref().unwrap().keys.unwrap().handle,
        keys(1),
        "the keys are stored before they are used"
    );
    let enroll = enroll_request(&request);
    assert_eq!(enroll.token, facts().config.token.unwrap());
    assert_eq!(
        (enroll.signing_key, enroll.sealing_key),
        (keys(1).signing, keys(1).sealing)
    );
    assert_eq!(enroll.server_id, ServerId(42));
    assert_eq!(enroll.boot_image_sha256, healthy().boot.image_sha256);
    assert_eq!(
        (enroll.cluster_id.as_str(), enroll.node_name.as_str()),
        ("clu_1", "fsn1-server-1")
    );
    assert_eq!(
        (enroll.protocol, enroll.agent_version.as_str(), enroll.arch),
        (ProtocolVersion::CURRENT, "1.4.0", Arch::Amd64)
    );
    assert_eq!(
        request.call.stamp, None,
        "the token authenticates the request"
    );

    world.respond_ok();
    let at = world.now.monotonic;
    let first_sync = world.call();
    assert_eq!(first_sync.endpoint(), Endpoint::Sync);
    assert_eq!(first_sync.at.monotonic, at, "the first sync is immediate");
    assert_eq!(world.tasks(), STEPS[2..]);
    assert_eq!(
        world.node.decrypted_count, 5,
        "all secrets in the response were checked for decryption"
    );
    let identity = world.disk.identity.clone().unwrap();
    assert_eq!(
        (identity.agent_id.as_str(), identity.active.handle),
        ("agt_1", keys(1))
    );
    world.settle();
    assert!(world.disk.enrollment.is_none());
    assert!(
        world
            .log_events
            .iter()
            .any(|event| matches!(event, LogEvent::Enrolled { .. }))
    );
}

// rule ENR-5: the token is removed only after the response is stored, and the node is not changed
// before that.
#[test]
fn enr_5_token_is_removed_only_after_response_is_stored() {
    let mut world = World::fresh();
    world.call();
    world.tasks();
    world.node.block_on = Some("StoreBootstrap");
    world.respond_ok();
    world.settle();
    assert_eq!(world.tasks(), [""; 0]);
    assert!(
        world.disk.identity.is_none(),
        "the agent is not enrolled yet"
    );

    let read_only = failure("config.yaml: read-only file system");
    world.node.failures.push(("DropToken", read_only));
    world.unblock_ok();
    assert_eq!(world.tasks(), STEPS[2..4]);
    assert!(world.disk.identity.is_some());

    let wake = world.wake().unwrap();
    assert_eq!(wake.why, WakeReason::TaskRetry { failures: 1 });
    world.wait_for(wake);
    assert_eq!(world.tasks(), STEPS[3..]);
}

// rules ENR-10, ENR-11: after a lost response, the identical request is sent again.
#[test]
fn enr_10_repeats_same_request_after_lost_response() {
    let mut world = World::fresh();
    let first = world.call();
    world.unreachable();
    assert_eq!(
        world.wake().unwrap().why,
        WakeReason::Backoff { failures: 1 }
    );
    let second = world.call();
    assert_eq!(second.body(), first.body());
    world.crash();
    assert_eq!(world.call().body(), first.body());
}

// rule ENR-11: after a crash during any write, persisted or not, the agent enrolls once, with the
// first keys that it stored.
#[test]
fn enr_11_enrolls_with_first_keys_despite_crash_in_any_write() {
    let mut crashes = 0;
    for (at, is_persisted) in (1..=20).flat_map(|at| [(at, true), (at, false)]) {
        let mut world = World::fresh();
        world.crash_in_store = Some((at, is_persisted));
        while world
            .next_call()
            .is_some_and(|request| request.endpoint() == Endpoint::Enroll)
        {
            world.respond_ok();
        }
        if world.has_crashed() {
            crashes += 1;
            world.crash();
        }
        while world.call().endpoint() == Endpoint::Enroll {
            world.respond_ok();
        }
        let identity = world.disk.identity.clone().unwrap();
        assert_eq!(
            identity.active.handle,
            keys(1),
            "crash in write {at}, {is_persisted}"
        );
        assert!(world.disk.enrollment.is_none());
    }
    assert_eq!(crashes, 20, "ten writes, each persisted and not persisted");
}

/// Crashes the agent after a step's record is stored and before its task finishes.
fn crashed_in(task: &'static str) -> World {
    let mut world = World::fresh();
    world.node.block_on = Some(task);
    while world.node.blocked.is_none() {
        world.call();
        world.respond_ok();
    }
    world.tasks();
    world.node.block_on = None;
    world.crash();
    world
}

// rule ENR-11: an interrupted step is repeated, and a response that was lost in the crash is
// requested again.
#[test]
fn enr_11_repeats_interrupted_step() {
    for (at, task) in STEPS.iter().enumerate() {
        if at < 2 {
            continue;
        }
        let mut world = crashed_in(task);
        while world.call().endpoint() == Endpoint::Enroll {
            world.respond_ok();
        }
        assert_eq!(world.tasks(), STEPS[at..], "after a crash in {task}");
    }
}

// rule ENR-7: the agent makes at most three attempts, counted on disk, and then stays idle across
// restarts.
#[test]
fn enr_7_three_token_rejections_idle_permanently() {
    for code in [
        ProblemCode::InvalidToken,
        ProblemCode::TokenUsed,
        ProblemCode::TokenExpired,
        ProblemCode::ServerMismatch,
    ] {
        let mut world = World::fresh();
        for _ in 0..2 {
            assert_eq!(world.call().endpoint(), Endpoint::Enroll);
            world.reject(code);
            assert!(matches!(
                world.wake().unwrap().why,
                WakeReason::Backoff { .. }
            ));
            world.crash(); // The count is stored on disk.
        }
        world.call();
        world.reject(code);
        assert!(world.is_silent_for_a_day(), "{code}");
        assert_eq!(
            world.disk.idle,
            Some(IdleReason::TokenRefused { code: Some(code) })
        );
        world.crash();
        assert!(world.is_silent_for_a_day(), "{code}");
    }
}

/// A world with the last attempt in flight, after two rejections of the token.
fn at_last_attempt() -> World {
    let mut world = World::fresh();
    for _ in 0..2 {
        world.call();
        world.reject(ProblemCode::InvalidToken);
    }
    world.call();
    world
}

// rule ENR-11: a response that was lost in a crash is unknown, so the agent asks the portal to
// repeat it (ENR-10).
#[test]
fn enr_11_repeats_last_attempt_after_crash() {
    let mut world = at_last_attempt();
    world.crash();
    while world.call().endpoint() == Endpoint::Enroll {
        world.respond_ok();
    }
    assert!(world.disk.identity.is_some());
}

// rule ENR-7: a successful response never counts as a rejection, even if a later step fails.
#[test]
fn enr_7_success_on_last_attempt_is_not_a_rejection() {
    let mut world = at_last_attempt();
    world.node.undecryptable = Some("secrets.s3.secret_key");
    world.respond_ok();
    assert_eq!(world.disk.enrollment.as_ref().unwrap().refusals, 2);
}

// rule ENR-7: crashes that lose the third rejection allow at most a fourth attempt.
#[test]
fn enr_7_last_attempt_is_repeated_at_most_once() {
    let mut world = at_last_attempt();
    world.crash();
    assert_eq!(world.call().endpoint(), Endpoint::Enroll);
    world.crash();
    assert!(world.is_silent_for_a_day());
    assert!(matches!(
        world.disk.idle,
        Some(IdleReason::TokenRefused { code: None })
    ));
}

// rules ENR-7, ENR-9, ANS-4: errors other than token rejections are not counted. The agent backs
// off or honours `Retry-After`.
#[test]
fn enr_9_other_errors_are_retried_and_not_counted() {
    let empty = ErrorResponse {
        is_empty: true,
        is_json: false,
        ..error_with_status(401, None)
    };
    let throttled = ErrorResponse {
        retry_after: RetryAfter::Seconds(60),
        ..error_response(ProblemCode::TooManyRequests)
    };
    let rows = [
        (
            "409 conflict",
            Ok(Reply::Refused(error_response(ProblemCode::Conflict))),
        ),
        (
            "503 internal",
            Ok(Reply::Refused(error_response(ProblemCode::Internal))),
        ),
        (
            "426",
            Ok(Reply::Refused(error_response(ProblemCode::ProtocolTooOld))),
        ),
        ("429", Ok(Reply::Refused(throttled))),
        ("401 empty", Ok(Reply::Refused(empty))),
        ("401 page", Ok(Reply::Refused(proxy_page(401)))),
        (
            "401 revoked",
            Ok(Reply::Refused(error_response(ProblemCode::Revoked))),
        ),
        ("broken", Ok(broken_reply())),
    ];
    for (case, response) in rows {
        let mut world = World::fresh();
        for _ in 0..2 {
            world.call();
            world.reject(ProblemCode::InvalidToken);
        }
        for _ in 0..4 {
            world.call();
            let before = world.now.monotonic;
            world.reply(response.clone());
            let wake = world.wake().unwrap();
            let waited = wake.at.since(before).as_secs();
            assert!(
                waited >= if case == "429" { 60 } else { 5 },
                "{case}: {waited}"
            );
        }
        assert_eq!(
            world.disk.enrollment.as_ref().unwrap().refusals,
            2,
            "{case}"
        );
        world.call();
        world.respond_ok();
        assert_eq!(world.call().endpoint(), Endpoint::Sync, "{case}");
    }
}

// rule ENR-8
#[test]
fn enr_8_image_mismatch_idles_permanently() {
    let mut world = World::fresh();
    world.call();
    world.reject(ProblemCode::ImageMismatch);
    assert!(world.is_silent_for_a_day());
    assert_eq!(world.disk.idle, Some(IdleReason::ImageMismatch));
    world.crash();
    assert!(world.is_silent_for_a_day());
}

// rule ANS-2 for enrollment: the same request is sent three times, and the agent then idles as in
// ENR-7.
#[test]
fn ans_2_three_400s_idle_an_enrollment() {
    let mut world = World::fresh();
    let first = world.call();
    world.reject(ProblemCode::InvalidRequest);
    assert_eq!(world.call().body(), first.body());
    world.reject(ProblemCode::InvalidRequest);
    world.crash();
    world.call();
    world.reject(ProblemCode::InvalidRequest);
    assert!(world.is_silent_for_a_day());
    assert_eq!(
        world.disk.idle,
        Some(IdleReason::EnrollmentRefused {
            code: "invalid_request".into()
        })
    );
    world.crash();
    assert!(world.is_silent_for_a_day());
}

#[test]
fn sends_nothing_without_token() {
    let mut facts = facts();
    facts.config.token = None;
    let mut world = World::with_facts(Durable::default(), facts, 1);
    assert!(world.is_silent_for_a_day());
    assert!(world.log_events.contains(&LogEvent::NoToken));
}

// rule ENR-6: a failed host task is retried indefinitely.
#[test]
fn enr_6_retries_failed_task() {
    let mut world = World::fresh();
    for _ in 0..3 {
        world
            .node
            .failures
            .push(("ReadServerId", failure("no route to 169.254.169.254")));
    }
    world.settle();
    for failures in 1..=3 {
        let wake = world.wake().unwrap();
        assert_eq!(wake.why, WakeReason::TaskRetry { failures });
        world.wait_for(wake);
    }
    assert_eq!(world.call().endpoint(), Endpoint::Enroll);
}

// A response whose secrets cannot be decrypted is discarded, and the request is repeated.
#[test]
fn seal_3_retries_after_undecryptable_response() {
    let mut world = World::fresh();
    world.node.undecryptable = Some("secrets.s3.secret_key");
    world.call();
    world.tasks();
    world.respond_ok();
    assert_eq!(
        world.wake().unwrap().why,
        WakeReason::Backoff { failures: 1 }
    );
    assert_eq!(world.tasks(), [""; 0]);
    assert_eq!(
        world.disk.enrollment.as_ref().unwrap().step,
        EnrollStep::Ask
    );
    // rule ANS-10: such responses look like successes, but must still increase the backoff.
    world.call();
    world.respond_ok();
    assert_eq!(
        world.wake().unwrap().why,
        WakeReason::Backoff { failures: 2 }
    );
    world.node.undecryptable = None;
    world.call();
    world.respond(ResponseBody::Enroll(Arc::new(enroll_response())));
    assert_eq!(world.call().endpoint(), Endpoint::Sync);
}

// rules ENR-6, OP-15
#[test]
fn fenced_server_syncs_without_waiting_for_k3s() {
    let mut world = World::fresh();
    world.node.block_on = Some("StartK3s");
    world.call();
    world.respond_ok();
    world.settle();
    world.unblock(Ok(TaskOutput::Fenced));
    assert_eq!(world.call().endpoint(), Endpoint::Sync);
    assert_eq!(world.tasks(), STEPS[..6]);
    world.settle();
    assert!(world.disk.enrollment.is_none());
}

/// An agent that is about to sync, because its first start of k3s has failed.
fn after_failed_start() -> World {
    let mut world = World::fresh();
    world.node.observation = api_down();
    world
        .node
        .failures
        .push(("StartK3s", failure("k3s failed to start")));
    world.call();
    world.respond_ok();
    let failed_at = world.now.monotonic;
    let sync = world.call();
    assert_eq!(
        (sync.endpoint(), sync.at.monotonic),
        (Endpoint::Sync, failed_at)
    );
    assert_eq!(world.tasks(), STEPS[..6]);
    world
}

// rule ENR-13
#[test]
fn enr_13_remaining_steps_wait_for_a_restore_even_across_a_crash() {
    let mut world = after_failed_start();
    world.node.block_on = Some("CheckK3s");
    world.offer(&restore("op_1", SnapshotSource::Local));
    world.crash();
    world.run_until(600);
    let mut tasks = world.node.performed.iter();
    assert!(tasks.all(|task| matches!(task.record().work, Work::Operation { .. })));

    world.node.observation = healthy();
    world.unblock_ok();
    assert_eq!(
        world.run_operation().last().unwrap().state,
        EventState::Succeeded
    );
    assert!(world.tasks().ends_with(&STEPS[5..]));
    assert!(world.disk.enrollment.is_none());
}

// rule ENR-13
#[test]
fn enr_13_document_only_writes_drop_ins_and_supplies_the_secrets() {
    let mut world = after_failed_start();
    world.respond_to_sync(Some(&document(1)), None);
    world.respond_ok();
    assert_eq!(world.tasks(), ["WriteDropIns"]);
    assert!(world.node.lease_calls.is_empty());

    world.node.observation = healthy();
    world.run_until(120);
    let newest = Task::WriteSecrets(Secrets::Document(Box::new(secrets("document"))));
    assert_eq!(*world.node.performed[2], newest);
    assert_eq!(world.tasks()[..3], STEPS[5..]);
    assert!(world.disk.in_force && world.disk.enrollment.is_none());
}

// rules ENR-13, FAIL-6
#[test]
fn enr_13_revoked_agent_does_not_start_k3s() {
    let mut world = after_failed_start();
    world.reject(ProblemCode::Revoked);
    assert!(world.is_silent_for_a_day());
    world.crash();
    world.call();
    world.reject(ProblemCode::Revoked);
    assert!(world.is_silent_for_a_day());
    assert_eq!(world.tasks(), [""; 0]);
}

// rules ENR-13, FILE-13
#[test]
fn enr_13_restore_is_not_repeated_after_the_state_is_lost() {
    let before = after_failed_start().disk;
    let lost = Durable::after_loss(before.identity.clone(), before.enrollment.clone());
    let mut world = World::with(lost, 7);
    world.offer(&restore("op_1", SnapshotSource::Local));
    assert_eq!(
        world.run_operation().last().unwrap().reason,
        Some(Reason::StateLost)
    );
}

// rules ENR-13, OPS-6: https://github.com/k3s-io/k3s/issues/7000
#[test]
fn enr_13_operation_waits_until_the_secrets_are_written() {
    let mut world = after_failed_start();
    world.node.block_on = Some("WriteSecrets");
    world.respond_to_sync(None, Some(save("op_1")));
    world.node.observation = healthy();
    world.offer(&save("op_1"));
    assert!(world.disk.operation.is_none() && world.disk.finished.is_empty());

    world.unblock_ok();
    world.offer(&save("op_1"));
    assert_eq!(
        world.run_operation().last().unwrap().state,
        EventState::Succeeded
    );
}

// rules ENR-13, OPS-6
#[test]
fn enr_13_report_from_before_the_end_of_the_enrollment_refuses_no_operation() {
    let mut world = after_failed_start();
    world.node.block_on = Some("WaitApi");
    world.respond_ok();
    world.sync();
    world.unblock_ok();
    world.settle();
    assert!(world.disk.enrollment.is_none());

    world.respond_to_sync(None, Some(save("op_1")));
    world.node.observation = healthy();
    assert_eq!(
        world.run_operation().last().unwrap().state,
        EventState::Succeeded
    );
}
