//! The fields of a sync report that the portal can compare with what it knows. The others describe
//! the node.

use protocol::endpoint::Endpoint::{Enroll, RotateKey, Sync};
use protocol::pbx::call::Request;
use serde::Serialize;
use serde_json::json;

use super::bench::{Bench, problem};
use super::operations::{ROTATE, rotates};
use crate::{Check, ensure, precondition, untested};

super::cases! {
    "report-node", Project, "SYNC-11", "reports the node that enrolled, and nothing that has not happened" => node();
    "report-sequence", Project, "SYNC-11", "numbers its reports from 1 after each start" => sequence();
    "report-clock", Project, "ANS-5", "reports the offset by which it corrects its clock" => clock();
    "report-keys", Project, "OP-9", "reports when its keys were created" => keys();
    "report-error", Project, "ANS-2", "reports three rejections in `last_error`, until a sync succeeds" => last_error();
    "report-operation", Project, "SYNC-11", "reports an operation only until the portal has its result" => operation();
}

/// The error of a reported time that whole seconds and a slow request can cause.
const ERROR_MS: u64 = 5000;
/// The clock error that a portal accepts (SIGN-4).
const ACCEPTED_SKEW_MS: i64 = 60_000;

fn ensure_field<T: Serialize>(name: &str, received: T, expected: T) -> Check {
    let received = json!(received);
    let expected = json!(expected);
    ensure(
        received == expected,
        format!("`{name}` to be {expected}"),
        agent_drive::secrets::redact_known(&received.to_string()),
    )
}

async fn node(bench: &mut Bench) -> Check {
    if bench.needs_own_agent().is_err() {
        // A shared agent has enrolled in an earlier case.
        return current_state(bench).await;
    }
    let enrollment = bench.expect("an enrollment", |_, it| it.is(Enroll)).await?;
    let Some(Request::Enroll(enrolled)) = enrollment.request else {
        return Err(untested("the enrollment was invalid"));
    };
    let report = bench.running().await?;
    ensure_field("protocol", report.protocol, enrolled.protocol)?;
    ensure_field("arch", report.arch, enrolled.arch)?;
    ensure_field(
        "agent_version",
        &report.agent_version,
        &enrolled.agent_version,
    )?;
    ensure_field(
        "boot.image_sha256",
        &report.boot.image_sha256,
        &enrolled.boot_image_sha256,
    )?;
    ensure_field(
        "document.seen_generation",
        report.document.seen_generation.0,
        0,
    )?;
    ensure_field("addons", &*report.addons, &[])?;
    ensure_field(
        "update.rolled_back_from",
        report.update.rolled_back_from,
        None,
    )?;
    ensure_field("restart_pending", report.restart_pending, false)?;
    current_state(bench).await
}

async fn current_state(bench: &mut Bench) -> Check {
    let report = bench.running().await?;
    ensure_field("node_name", &report.node_name, &bench.agent.node.spec.name)?;
    ensure_field(
        "update.running",
        report.update.running,
        report.agent_version,
    )
}

async fn sequence(bench: &mut Bench) -> Check {
    let mut previous = bench.running().await?.sequence;
    for _ in 0..3 {
        // A failed request may use up a number, so this follows every request.
        let next = bench
            .expect("a sync", |_, it| it.report().is_some())
            .await?;
        ensure_field(
            "sequence",
            next.report().map(|it| it.sequence),
            previous.checked_add(1),
        )?;
        previous = if next.outcome.is_success() {
            previous + 1
        } else {
            bench.running().await?.sequence
        };
    }
    if !bench.agent.node.has_command() {
        return Ok(());
    }
    bench.restart().await?;
    let started = bench.agent.elapsed();
    let first = bench
        .expect("a sync after a restart", |_, it| {
            it.is(Sync) && it.began > started
        })
        .await?;
    ensure_field("sequence", first.report().map(|it| it.sequence), Some(1))
}

async fn clock(bench: &mut Bench) -> Check {
    let first = bench.running().await?.clock_offset_ms;
    // The clock of another machine may be wrong, and an agent need not notice what a portal
    // accepts.
    let (own_offset, error_max) = if bench.agent.node.has_command() {
        (0, ERROR_MS)
    } else {
        (first, ACCEPTED_SKEW_MS.unsigned_abs() + ERROR_MS)
    };
    ensure_near("clock_offset_ms", first, own_offset, error_max)?;
    // An offset of days makes an error in the unit larger than any delay.
    for offset_ms in [864_000_000, -600_000, 0] {
        bench.shift_clock(offset_ms)?;
        bench
            .expect("a request with the previous time", |_, it| {
                it.error().is_some()
            })
            .await?;
        // The first successful sync may repeat the rejected report.
        let reported = bench.running().await?.clock_offset_ms;
        ensure_near(
            "clock_offset_ms",
            reported,
            own_offset.saturating_add(offset_ms),
            error_max,
        )?;
    }
    Ok(())
}

fn ensure_near(name: &str, received: i64, expected: i64, error_max: u64) -> Check {
    ensure(
        received.abs_diff(expected) <= error_max,
        format!("`{name}` to be about {expected}"),
        received,
    )
}

async fn keys(bench: &mut Bench) -> Check {
    let created = bench.running().await?.keys_created_at;
    if bench.agent.node.has_command() {
        bench.restart().await?;
    }
    // The time may be in whole seconds.
    bench.watch(2.0 / bench.agent.node.spec.tempo).await?;
    ensure_field(
        "keys_created_at",
        bench.running().await?.keys_created_at,
        created,
    )?;
    let before = bench.synced().await?.entry.at;
    precondition("a rotation", rotates(bench, None).await)?;
    let renewed = bench.running().await?.keys_created_at;
    let after = bench.synced().await?.entry.at;
    // A portal accepts a clock that is a minute off.
    let rotation = before.unix_ms() - ACCEPTED_SKEW_MS..=after.unix_ms() + ACCEPTED_SKEW_MS;
    ensure(
        renewed != created && rotation.contains(&renewed.unix_ms()),
        format!("`keys_created_at` to change to the time of the rotation, {before}"),
        renewed,
    )
}

async fn last_error(bench: &mut Bench) -> Check {
    ensure_field("last_error", bench.running().await?.last_error, None)?;
    bench.inject_times(3, Sync, problem("invalid_request"))?;
    bench.faulted(3).await?;
    let report = bench.reported("a new report", |_| true).await?;
    ensure_field(
        "last_error",
        json!(report.last_error),
        json!({"code": "invalid_request", "count": 3}),
    )?;
    ensure_field("last_error", bench.running().await?.last_error, None)
}

async fn operation(bench: &mut Bench) -> Check {
    ensure_field("operation", bench.running().await?.operation, None)?;
    bench.inject_times(4, RotateKey, problem("internal"))?;
    let id = bench.queue(ROTATE)?;
    precondition("starting a rotation", bench.faulted(1).await)?;
    // An agent need not sync while the portal fails.
    loop {
        let next = bench
            .expect("the registration of new keys", |_, _| true)
            .await?;
        if let Some(report) = next.report() {
            let reported = report
                .operation
                .as_ref()
                .map(|it| json!({"id": it.id, "kind": it.kind}));
            ensure_field(
                "operation",
                reported,
                Some(json!({"id": id, "kind": ROTATE})),
            )?;
            break;
        }
        if next.is(RotateKey) && !next.is_injected() {
            break;
        }
    }
    bench.clear();
    precondition("the rotation", bench.ended(&id).await)?;
    ensure_field("operation", bench.running().await?.operation, None)
}
