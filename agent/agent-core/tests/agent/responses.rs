//! The handling of each kind of response (ANS-1 to ANS-11), tested through the sync.

use std::sync::Arc;

use agent_core::log_event::LogEvent;
use agent_core::machine::{Unreachable, WakeReason};
use agent_core::pbx::durable::IdleReason;
use protocol::endpoint::Endpoint;
use protocol::pbx::call::{ErrorResponse, Reply, ResponseBody, RetryAfter};
use protocol::pbx::operation::{Params, SnapshotSaveParams};
use protocol::pbx::sync::SyncResponse;
use protocol::problem::ProblemCode;
use protocol::sign::SigningKey;
use protocol::time::Timestamp;

use crate::operations::save;
use crate::world::{
    START_MS, World, broken_reply, document, enroll_response, enrolled, error_response,
    error_with_status, key_pairs, keys, manifest, offer, proxy_page, signed_by,
};

type CallResult = Result<Reply, Unreachable>;

fn rejected(error: ErrorResponse) -> CallResult {
    Ok(Reply::Refused(error))
}

fn unreachable() -> CallResult {
    Err(Unreachable {
        why: "no route to host".into(),
    })
}

fn with_retry_after(status: u16, retry_after: RetryAfter) -> CallResult {
    rejected(ErrorResponse {
        retry_after,
        ..error_with_status(status, None)
    })
}

/// The agent's expected reaction to a sync response.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Reaction {
    /// It resends the identical report after a delay in this range of milliseconds.
    Resend(u64, u64),
    /// It sends a new report after a delay in this range of milliseconds.
    NewReport(u64, u64),
    /// It sends nothing more.
    Idle,
}

fn check(case: &str, response: CallResult, reaction: Reaction, wake_reason: Option<WakeReason>) {
    for seed in 1..=20 {
        let mut world = World::with(enrolled(), seed);
        let first = world.sync();
        let before = world.now.monotonic;
        world.reply(response.clone());
        if reaction == Reaction::Idle {
            assert!(world.is_silent_for_a_day(), "{case}");
            assert!(world.agent.is_idle(), "{case}");
            continue;
        }
        assert_eq!(world.wake().map(|wake| wake.why), wake_reason, "{case}");
        let second = world.call();
        let waited = u64::try_from(second.at.monotonic.since(before).as_millis()).unwrap();
        assert_eq!(second.endpoint(), Endpoint::Sync, "{case}");
        let (same, low, high) = match reaction {
            Reaction::Resend(low, high) => (true, low, high),
            Reaction::NewReport(low, high) => (false, low, high),
            Reaction::Idle => unreachable!("handled above"),
        };
        assert!(
            (low..=high).contains(&waited),
            "{case}: {waited} ms, seed {seed}"
        );
        assert_eq!(first.body() == second.body(), same, "{case}");
        assert!(second.stamp() > first.stamp(), "{case}");
    }
}

const BACKOFF: Option<WakeReason> = Some(WakeReason::Backoff { failures: 1 });
const SIGN_AGAIN: Option<WakeReason> = Some(WakeReason::SignAgain);

fn retry_after_wake(seconds: u64) -> Option<WakeReason> {
    Some(WakeReason::PortalsWord { seconds })
}

fn portal_time_in(seconds: i64) -> ErrorResponse {
    let portal_time = Some(Timestamp::from_unix_ms(START_MS + seconds * 1_000));
    ErrorResponse {
        portal_time,
        ..error_response(ProblemCode::ClockSkew)
    }
}

// rules ANS-1 to ANS-9: one row for each kind of response.
#[test]
fn ans_handles_every_kind_of_response() {
    use ProblemCode as Code;
    let code = |code| rejected(error_response(code));
    let status = |status| rejected(error_with_status(status, None));
    let empty = |status| {
        rejected(ErrorResponse {
            is_empty: true,
            is_json: false,
            ..error_with_status(status, None)
        })
    };
    let backs_off = Reaction::NewReport(5_000, 10_000);
    let date = Some(Timestamp::from_unix_ms(START_MS + 3_600_000));
    let dated = |has_age| {
        rejected(ErrorResponse {
            date,
            has_age,
            ..error_response(Code::ClockSkew)
        })
    };
    let success = Reply::Done(ResponseBody::Sync(Arc::new(SyncResponse {
        portal_time: Timestamp::from_unix_ms(START_MS),
        desired: None,
        operation: None,
    })));
    let rows: Vec<(&str, CallResult, Reaction, Option<WakeReason>)> = vec![
        (
            "ans_1: 200",
            Ok(success),
            Reaction::NewReport(25_000, 35_000),
            Some(WakeReason::SyncDue),
        ),
        (
            "ans_2: 400",
            code(Code::InvalidRequest),
            Reaction::Resend(5_000, 10_000),
            BACKOFF,
        ),
        (
            "ans_2: 400 of a proxy",
            rejected(proxy_page(400)),
            Reaction::Resend(5_000, 10_000),
            BACKOFF,
        ),
        (
            "ans_3: 400 replayed",
            code(Code::Replayed),
            Reaction::Resend(1_000, 1_000),
            SIGN_AGAIN,
        ),
        (
            "ans_4: 401 revoked",
            code(Code::Revoked),
            Reaction::Idle,
            None,
        ),
        (
            "ans_4: 401 unknown agent",
            code(Code::UnknownAgent),
            Reaction::Idle,
            None,
        ),
        (
            "ans_4: 401 bad signature",
            code(Code::BadSignature),
            Reaction::Idle,
            None,
        ),
        (
            "ans_4: 401 with another known code",
            rejected(error_with_status(401, Some(Code::Internal))),
            Reaction::Idle,
            None,
        ),
        ("ans_4: 401 empty", empty(401), Reaction::Idle, None),
        (
            "ans_4: 401 page",
            rejected(proxy_page(401)),
            backs_off,
            BACKOFF,
        ),
        (
            "ans_4: 401 json without a known code",
            status(401),
            backs_off,
            BACKOFF,
        ),
        (
            "ans_5: 409 clock skew",
            rejected(portal_time_in(3_600)),
            Reaction::NewReport(1_000, 1_000),
            SIGN_AGAIN,
        ),
        (
            "ans_5: 409 with a date",
            dated(false),
            Reaction::NewReport(1_000, 1_000),
            SIGN_AGAIN,
        ),
        (
            "ans_5: 409 with a cached date",
            dated(true),
            backs_off,
            BACKOFF,
        ),
        (
            "ans_5: 409 without a time",
            code(Code::ClockSkew),
            backs_off,
            BACKOFF,
        ),
        ("ans_6: 426", code(Code::ProtocolTooOld), backs_off, BACKOFF),
        (
            "ans_7: 429",
            with_retry_after(429, RetryAfter::Seconds(60)),
            Reaction::NewReport(60_000, 75_000),
            retry_after_wake(60),
        ),
        (
            "ans_7: 429, zero Retry-After",
            with_retry_after(429, RetryAfter::Seconds(0)),
            Reaction::NewReport(1_000, 16_000),
            retry_after_wake(1),
        ),
        (
            "ans_7: 429 without Retry-After",
            status(429),
            backs_off,
            BACKOFF,
        ),
        (
            "ans_7: 429, unreadable",
            with_retry_after(429, RetryAfter::Unreadable("1.5".into())),
            backs_off,
            BACKOFF,
        ),
        (
            "ans_7: 503, Retry-After above the backoff",
            with_retry_after(503, RetryAfter::Seconds(60)),
            Reaction::NewReport(60_000, 75_000),
            retry_after_wake(60),
        ),
        (
            "ans_7: 503, Retry-After below the backoff",
            with_retry_after(503, RetryAfter::Seconds(1)),
            backs_off,
            BACKOFF,
        ),
        (
            "ans_7: 500 ignores Retry-After",
            with_retry_after(500, RetryAfter::Seconds(60)),
            backs_off,
            BACKOFF,
        ),
        ("ans_8: 503", code(Code::Internal), backs_off, BACKOFF),
        ("ans_8: 500", status(500), backs_off, BACKOFF),
        ("ans_8: 599", rejected(proxy_page(599)), backs_off, BACKOFF),
        ("ans_8: no network", unreachable(), backs_off, BACKOFF),
        ("ans_9: 302", rejected(proxy_page(302)), backs_off, BACKOFF),
        ("ans_9: 204", empty(204), backs_off, BACKOFF),
        ("ans_9: 404", code(Code::NotFound), backs_off, BACKOFF),
        (
            "ans_9: 409 conflict",
            code(Code::Conflict),
            backs_off,
            BACKOFF,
        ),
        ("ans_9: 413", code(Code::BodyTooLarge), backs_off, BACKOFF),
        (
            "ans_9: a 200 with an invalid body",
            Ok(broken_reply()),
            backs_off,
            BACKOFF,
        ),
        (
            "ans_9: a 200 of another endpoint",
            Ok(Reply::Done(ResponseBody::Enroll(Arc::new(
                enroll_response(),
            )))),
            backs_off,
            BACKOFF,
        ),
    ];
    for (case, response, reaction, wake_reason) in rows {
        check(case, response, reaction, wake_reason);
    }
}

// rule ANS-1: the document and the operation in a 200 response are each applied once.
#[test]
fn ans_1_applies_content_of_200_response() {
    let mut world = World::enrolled();
    let save = Params::SnapshotSave(SnapshotSaveParams {
        name: "nightly".parse().unwrap(),
    });
    world.sync();
    world.respond_to_sync(Some(&document(1)), Some(offer("op_1", &save)));
    let after = world.sync();
    assert_eq!(after.report().document.applied_generation.0, 1);
    let mut tasks = world.tasks();
    tasks.sort_unstable();
    assert_eq!(
        tasks,
        [
            "ConfirmSnapshot",
            "LookAtAddons",
            "SaveSnapshot",
            "WriteDropIns",
            "WriteSecrets"
        ]
    );
}

// rule ANS-2: after three attempts, the agent sends a different request that reports the error.
#[test]
fn ans_2_sends_same_request_at_most_three_times() {
    let mut world = World::enrolled();
    let first = world.sync();
    for _ in 0..3 {
        assert_eq!(world.sync().body(), first.body());
        world.reject(ProblemCode::InvalidRequest);
    }
    let other = world.sync();
    assert_ne!(other.body(), first.body());
    let last_error = other.report().last_error.clone().unwrap();
    assert_eq!(
        (last_error.code.as_str(), last_error.count),
        ("invalid_request", 3)
    );

    for _ in 0..3 {
        world.sync();
        world.reject(ProblemCode::InvalidRequest);
    }
    assert_eq!(world.sync().report().last_error.as_ref().unwrap().count, 6);
    world.respond_ok();
    assert_eq!(world.sync().report().last_error, None);
}

// rule ANS-2: the backoff between attempts grows with each one.
#[test]
fn ans_2_retries_back_off() {
    let mut world = World::enrolled();
    for failures in 1..=5 {
        world.sync();
        world.reject(ProblemCode::InvalidRequest);
        assert_eq!(world.wake().unwrap().why, WakeReason::Backoff { failures });
    }
}

// rules ANS-2, ANS-3: the request is signed again once, with the next second. That counts as one of
// the three attempts.
#[test]
fn ans_3_replayed_request_is_signed_again_once() {
    let mut world = World::enrolled();
    let first = world.sync();
    world.reject(ProblemCode::Replayed);
    assert_eq!(world.wake().unwrap().why, WakeReason::SignAgain);

    let second = world.sync();
    assert_eq!(second.body(), first.body());
    assert!(second.stamp() > first.stamp());
    world.reject(ProblemCode::Replayed);
    assert_eq!(
        world.wake().unwrap().why,
        WakeReason::Backoff { failures: 1 }
    );

    let third = world.sync();
    assert_eq!(third.body(), first.body());
    world.reject(ProblemCode::Replayed);
    assert_ne!(world.sync().body(), first.body());
}

// rules ANS-2, ANS-3: the third rejection is final, even if it is the first `replayed`.
#[test]
fn ans_3_third_rejection_is_not_signed_again() {
    let mut world = World::enrolled();
    let first = world.sync();
    for code in [
        ProblemCode::InvalidRequest,
        ProblemCode::InvalidRequest,
        ProblemCode::Replayed,
    ] {
        assert_eq!(world.sync().body(), first.body());
        world.reject(code);
    }
    assert_ne!(world.sync().body(), first.body());
}

// rule ANS-3: the next second is used even if the node's clock was set back in the meantime.
#[test]
fn ans_3_timestamp_advances_when_clock_goes_back() {
    let mut world = World::enrolled();
    let first = world.sync();
    world.reject(ProblemCode::Replayed);
    world.shift_wall_clock(-20_000);
    let second = world.sync();
    assert_eq!(second.stamp(), first.stamp() + 1);
}

// rules ANS-4, FAIL-6: the revocation is stored, the keys are retained, and the agent retries once
// at each start.
#[test]
fn ans_4_revoked_agent_retries_once_per_start() {
    let mut world = World::enrolled();
    world.sync();
    world.reject(ProblemCode::Revoked);
    assert!(world.is_silent_for_a_day());
    assert_eq!(
        world.disk.idle,
        Some(IdleReason::Revoked {
            code: Some(ProblemCode::Revoked)
        })
    );
    assert_eq!(world.disk.identity, enrolled().identity);

    let responses = [
        rejected(error_response(ProblemCode::Revoked)),
        rejected(error_response(ProblemCode::Internal)),
        rejected(proxy_page(401)),
        unreachable(),
        Ok(broken_reply()),
    ];
    for response in responses {
        world.crash();
        assert_eq!(world.call().endpoint(), Endpoint::Sync);
        world.reply(response.clone());
        assert!(world.is_silent_for_a_day(), "after {response:?}");
        assert!(world.disk.idle.is_some(), "after {response:?}");
    }

    world.crash();
    world.call();
    world.respond_ok();
    assert!(world.log_events.contains(&LogEvent::RevocationLifted));
    assert_eq!(world.sync().endpoint(), Endpoint::Sync);
    assert_eq!(world.disk.idle, None);
}

// rules ANS-4, SIGN-6: an error that the portal only returns after its revocation check lifts the
// revocation, and is handled normally.
#[test]
fn ans_4_error_from_later_check_lifts_revocation() {
    for response in [
        portal_time_in(3_600),
        error_response(ProblemCode::Replayed),
        error_response(ProblemCode::TooManyRequests),
        error_response(ProblemCode::InvalidRequest),
        error_response(ProblemCode::ProtocolTooOld),
    ] {
        let mut world = World::enrolled();
        world.sync();
        world.reject(ProblemCode::Revoked);
        world.crash();
        world.call();
        world.reply(rejected(response.clone()));
        assert!(
            world.log_events.contains(&LogEvent::RevocationLifted),
            "{response:?}"
        );
        assert_eq!(world.sync().endpoint(), Endpoint::Sync, "{response:?}");
        assert_eq!(world.disk.idle, None, "{response:?}");
    }
}

// rules ANS-4, FAIL-6: a revoked agent also stops changing the node.
#[test]
fn fail_6_revoked_agent_does_not_change_node() {
    let mut world = World::enrolled();
    world.apply_document(&document(1));
    world.tasks();
    world.sync();
    world.reject(ProblemCode::Revoked);
    assert!(world.is_silent_for_a_day());
    assert_eq!(
        world.tasks(),
        [""; 0],
        "the cluster's configuration is not applied again"
    );

    world.crash();
    world.call();
    world.reject(ProblemCode::Revoked);
    assert!(world.is_silent_for_a_day());
    assert_eq!(
        world.tasks(),
        [""; 0],
        "also not after a restart and its retry"
    );
}

fn with_two_keys() -> World {
    let mut durable = enrolled();
    durable.identity.as_mut().unwrap().other = Some(Box::new(key_pairs(2)));
    World::with(durable, 1)
}

// rule ANS-4: only a 401 for both keys counts as a revocation.
#[test]
fn ans_4_tries_other_key_before_treating_401_as_revocation() {
    let mut world = with_two_keys();
    assert_eq!(world.sync().key(), keys(1));
    world.reject(ProblemCode::BadSignature);
    assert_eq!(world.wake().unwrap().why, WakeReason::SignAgain);
    assert_eq!(world.sync().key(), keys(2));
    world.reject(ProblemCode::BadSignature);
    assert!(world.is_silent_for_a_day());

    let mut world = with_two_keys();
    world.sync();
    world.reject(ProblemCode::BadSignature);
    world.sync();
    world.respond_ok();
    assert_eq!(world.sync().key(), keys(2));
    let identity = world.disk.identity.clone().unwrap();
    assert_eq!(
        (identity.active.handle, identity.other.unwrap().handle),
        (keys(2), keys(1))
    );
}

// rule ANS-4: an unrelated failure does not show whether the other key is valid.
#[test]
fn ans_4_keeps_trying_other_key_during_outage() {
    let mut world = with_two_keys();
    world.sync();
    world.reject(ProblemCode::BadSignature);
    assert_eq!(world.sync().key(), keys(2));
    world.unreachable();
    assert_eq!(world.sync().key(), keys(2));
}

// rule ANS-5: the offset is computed from the raw clock and never accumulates. At most two
// consecutive corrections retry immediately.
#[test]
fn ans_5_offset_is_portal_time_minus_raw_clock() {
    let mut world = World::enrolled();
    world.shift_wall_clock(-1_795_996_800_000); // The node's clock now reads 1970.
    let skewed = world.sync();
    assert!(skewed.stamp() < 100_000);
    let reject_with_skew = |world: &mut World, seconds: i64| {
        let elapsed_ms = i64::try_from(world.now.monotonic.as_ms()).unwrap() - 1_000;
        let portal_time = Some(Timestamp::from_unix_ms(
            START_MS + elapsed_ms + seconds * 1_000,
        ));
        world.reply(rejected(ErrorResponse {
            portal_time,
            ..error_response(ProblemCode::ClockSkew)
        }));
    };
    reject_with_skew(&mut world, 0);
    let corrected = world.sync();
    let expected =
        u64::try_from(START_MS / 1_000).unwrap() + corrected.at.monotonic.as_ms() / 1_000 - 1;
    assert!(
        corrected.stamp().abs_diff(expected) <= 1,
        "{} {expected}",
        corrected.stamp()
    );
    assert_eq!(corrected.report().clock_offset_ms, START_MS);
    world.respond_ok();

    // NTP sets the node's clock, and the next rejection corrects the offset.
    world.sync();
    world.shift_wall_clock(1_795_996_800_000);
    world.respond_ok();
    world.sync();
    reject_with_skew(&mut world, 0);
    assert_eq!(world.agent.clock_offset_ms(), 0);

    // The first two consecutive corrections retry immediately. The third backs off, but still
    // updates the offset.
    assert_eq!(world.wake().unwrap().why, WakeReason::SignAgain);
    world.sync();
    reject_with_skew(&mut world, 500);
    assert_eq!(world.wake().unwrap().why, WakeReason::SignAgain);
    world.sync();
    reject_with_skew(&mut world, 900);
    assert_eq!(
        world.wake().unwrap().why,
        WakeReason::Backoff { failures: 1 }
    );
    assert_eq!(world.agent.clock_offset_ms(), 900_000);
    world.sync();
    world.respond_ok();
    world.sync();
    reject_with_skew(&mut world, 0);
    assert_eq!(world.wake().unwrap().why, WakeReason::SignAgain);
}

// rule ANS-5: after a correction, a request is resent with a timestamp that it has not used yet,
// unless it was signed so far ahead that the portal would accept no later one.
#[test]
fn ans_5_correction_never_reuses_timestamp() {
    // Columns: how far the node's clock is ahead, how far the portal corrects it back, and the
    // expected change in the timestamp when the same events are resent a second later.
    let rows = [
        (0, 187, 1),
        (0, 1_000, 1),
        (0, 59_000, 1),
        (0, -300_000, 301),
        (7_200_000, 7_200_000, -7_199),
    ];
    for (ahead_ms, back_ms, later_seconds) in rows {
        let mut world = World::enrolled();
        world.shift_wall_clock(ahead_ms);
        world.offer(&save("op_1"));
        let first = world.call_of(Endpoint::Events);
        let portal_time = Timestamp::from_unix_ms(world.now.wall.unix_ms() - back_ms);
        world.reply(rejected(ErrorResponse {
            portal_time: Some(portal_time),
            ..error_response(ProblemCode::ClockSkew)
        }));
        let second = world.call_of(Endpoint::Events);
        assert_eq!(second.body(), first.body());
        let later = second.stamp().cast_signed() - first.stamp().cast_signed();
        assert_eq!(later, later_seconds, "corrected by {back_ms} ms");
    }
}

// rule ANS-5: this also applies when one correction moves the clock far away and another moves it
// back.
#[test]
fn ans_5_timestamp_is_not_reused_after_opposite_corrections() {
    let mut world = World::enrolled();
    world.offer(&save("op_1"));
    let first = world.call_of(Endpoint::Events);
    // A request is resent one second after a correction, so the last correction would land on the
    // original timestamp.
    let second = first.stamp().cast_signed();
    for portal_time in [second + 10 * 365 * 86_400, second - 1] {
        let portal_time = Timestamp::from_unix_ms(portal_time * 1_000);
        world.reply(rejected(ErrorResponse {
            portal_time: Some(portal_time),
            ..error_response(ProblemCode::ClockSkew)
        }));
        let next = world.call_of(Endpoint::Events);
        assert_eq!(next.body(), first.body());
        assert_ne!(next.stamp(), first.stamp());
    }
}

// rule KEY-2: a timestamp has at most ten digits, regardless of the node's clock and the number of
// retries.
#[test]
fn key_2_timestamp_never_has_eleven_digits() {
    let mut world = World::enrolled();
    world.shift_wall_clock(9_999_999_999_000 - START_MS);
    for _ in 0..3 {
        let request = world.sync();
        assert!(request.stamp() <= 9_999_999_999, "{}", request.stamp());
        world.reject(ProblemCode::InvalidRequest);
    }
}

// rule ANS-5: `portal_time` takes precedence over the `Date` header.
#[test]
fn ans_5_portal_time_overrides_date_header() {
    let mut world = World::enrolled();
    world.sync();
    let raw_ms = world.now.wall.unix_ms();
    world.reply(rejected(ErrorResponse {
        portal_time: Some(Timestamp::from_unix_ms(raw_ms + 70_000)),
        date: Some(Timestamp::from_unix_ms(raw_ms + 999_000)),
        ..error_response(ProblemCode::ClockSkew)
    }));
    assert_eq!(world.agent.clock_offset_ms(), 70_000);
}

// rule ANS-6: the error is logged with the release that the portal names. The `update` tests cover
// the rest.
#[test]
fn ans_6_reports_outdated_protocol() {
    let mut world = World::enrolled();
    world.sync();
    let release = Some("2026.12.1".parse().unwrap());
    world.reply(rejected(ErrorResponse {
        release: release.clone(),
        ..error_response(ProblemCode::ProtocolTooOld)
    }));
    world.settle();
    assert!(world.log_events.contains(&LogEvent::ProtocolTooOld {
        endpoint: Endpoint::Sync,
        release
    }));
}

fn delay_after(seed: u64, error: ErrorResponse) -> (u64, World) {
    let mut world = World::with(enrolled(), seed);
    world.sync();
    world.reply(rejected(error));
    let before = world.now.monotonic;
    let waited = world.sync().at.monotonic.since(before).as_millis();
    (u64::try_from(waited).unwrap(), world)
}

// rule ANS-7: the delay is at least `Retry-After`, is capped at a day and has jitter. The raw value
// is logged.
#[test]
fn ans_7_honours_retry_after_with_cap_and_jitter() {
    let mut waits = Vec::new();
    for seed in 1..=50 {
        let throttled = ErrorResponse {
            retry_after: RetryAfter::Seconds(40),
            ..error_response(ProblemCode::TooManyRequests)
        };
        let (waited, _) = delay_after(seed, throttled);
        assert!((40_000..=55_000).contains(&waited), "{waited}");
        waits.push(waited / 1_000);
    }
    waits.sort_unstable();
    waits.dedup();
    assert!(waits.len() > 8, "spread over seconds: {waits:?}");

    let throttled = ErrorResponse {
        retry_after: RetryAfter::Seconds(9_999_999_999),
        ..error_response(ProblemCode::TooManyRequests)
    };
    let (waited, world) = delay_after(1, throttled);
    assert!((86_400_000..=86_415_000).contains(&waited), "{waited}");
    let has_raw = |event: &LogEvent| {
        matches!(
            event,
            LogEvent::PortalWait {
                raw_seconds: 9_999_999_999,
                ..
            }
        )
    };
    assert!(
        world.log_events.iter().any(has_raw),
        "{:?}",
        world.log_events
    );
}

// rule ANS-7: a date is compared with the portal's clock, because the node's may be wrong by
// decades.
#[test]
fn ans_7_retry_after_date_uses_portal_clock() {
    for (portal_time, date) in [(Some(0), None), (None, Some(0))] {
        let at = |ms: Option<i64>| ms.map(|ms| Timestamp::from_unix_ms(START_MS + ms));
        let mut world = World::enrolled();
        world.shift_wall_clock(-START_MS);
        world.sync();
        world.reply(rejected(ErrorResponse {
            retry_after: RetryAfter::At(Timestamp::from_unix_ms(START_MS + 30_000)),
            portal_time: at(portal_time),
            date: at(date),
            ..error_response(ProblemCode::TooManyRequests)
        }));
        let before = world.now.monotonic;
        let waited = world.sync().at.monotonic.since(before).as_millis();
        assert!((30_000..=45_000).contains(&waited), "{waited}");
    }
}

// rules ANS-8, ANS-10, FAIL-1: the base delay never shrinks while requests fail, and one success
// resets it.
#[test]
fn ans_8_backoff_grows_to_five_minutes_and_resets_on_success() {
    let mut world = World::enrolled();
    let mut bases = [
        10_000, 20_000, 40_000, 80_000, 160_000, 300_000, 300_000, 300_000,
    ]
    .into_iter();
    for failures in 1..=8 {
        world.sync();
        let before = world.now.monotonic;
        if failures % 2 == 0 {
            world.unreachable();
        } else {
            world.reject(ProblemCode::Internal);
        }
        let wake = world.wake().unwrap();
        let waited = u64::try_from(wake.at.since(before).as_millis()).unwrap();
        let base: u64 = bases.next().unwrap();
        assert_eq!(wake.why, WakeReason::Backoff { failures });
        assert!(
            (5_000.max(base / 2)..=base).contains(&waited),
            "{waited} after {failures}"
        );
    }
    world.sync();
    world.respond_ok();
    world.sync();
    world.unreachable();
    assert_eq!(
        world.wake().unwrap().why,
        WakeReason::Backoff { failures: 1 }
    );
}

// rule ANS-11: agents that lose the portal in the same second retry over several seconds, according
// to their seeds.
#[test]
fn ans_11_simultaneous_failures_retry_at_different_times() {
    let mut by_second = [0; 11];
    for seed in 1..=300 {
        let mut world = World::with(enrolled(), seed);
        world.sync();
        world.unreachable();
        let failed_at = world.now.monotonic;
        let waited = world.sync().at.monotonic.since(failed_at).as_secs();
        by_second[usize::try_from(waited).unwrap()] += 1;
    }
    assert!(
        by_second.iter().all(|agents| *agents < 100),
        "{by_second:?}"
    );
}

// rule ANS-10: one schedule limits the requests of all sub-state machines.
#[test]
fn ans_10_retry_after_applies_to_all_requests() {
    let mut world = World::enrolled();
    let save = Params::SnapshotSave(SnapshotSaveParams {
        name: "nightly".parse().unwrap(),
    });
    world.sync();
    world.respond_to_sync(Some(&document(1)), Some(offer("op_1", &save)));
    // Both the manifest and the events are due now. The first request gets a `Retry-After`.
    assert_eq!(world.call().endpoint(), Endpoint::Manifest);
    let before = world.now.monotonic;
    world.reply(with_retry_after(429, RetryAfter::Seconds(100)));
    assert_eq!(
        world.wake().unwrap().why,
        WakeReason::PortalsWord { seconds: 100 }
    );
    let next = world.call();
    assert!(next.at.monotonic.since(before).as_secs() >= 100);
    assert_eq!(next.call.intended, next.at.monotonic);
}

// If a sync is blocked and then yields to another request, its intended time is no earlier than the
// end of the block.
#[test]
fn request_is_not_due_while_sending_is_blocked() {
    let mut world = World::enrolled();
    world.sync();
    let mut too_old = error_response(ProblemCode::ProtocolTooOld);
    too_old.release = Some("2026.12.1".parse().unwrap());
    world.reply(Ok(Reply::Refused(too_old)));
    let manifest_request = world.call();
    assert_eq!(manifest_request.endpoint(), Endpoint::Manifest);
    let unknown_key = SigningKey::from_seed([77; 32]);
    let signed = signed_by(&unknown_key, &manifest("2026.12.1", 1, "1.5.0"));
    world.respond(ResponseBody::Manifest(signed));
    let sync = world.sync();
    assert!(sync.call.intended >= manifest_request.call.intended);
}
