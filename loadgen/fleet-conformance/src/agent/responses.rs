//! The error responses to a sync.

use protocol::endpoint::Endpoint::Sync;
use protocol::problem::ProblemCode;
use serde_json::{Value, json};

use super::bench::{Bench, problem};
use crate::{Check, ensure};

/// The case after which no other can run.
pub(super) const LAST: &str = "revoked";

super::cases! {
    "bad-request", Public, "ANS-2", "sends a report that gets 400 at most three times" => recovers(4, problem("invalid_request"));
    "replayed", Public, "ANS-3", "signs a `replayed` request again, with a later time" => replayed();
    "clock-skew", Public, "ANS-5", "follows the portal's clock in both directions" => clock_skew();
    "retry-after", Public, "ANS-7", "waits as long as a 429 says" => retry_after();
    "revoked", Public, "ANS-4", "stops after a 401, and keeps running" => revoked();
    "retry-after-date", Project, "ANS-7", "understands a date in Retry-After" => retry_after_date();
    "proxy-401", Project, "ANS-4", "does not take a proxy's 401 page for a revocation" => recovers(1, json!({"page": 401}));
    "broken-response", Project, "ANS-9", "survives a 200 with half a body" => recovers(2, json!({"json": "half"}));
}

/// A 429 whose wait is longer than a first backoff or a sync interval.
pub(super) fn too_many_requests(bench: &Bench) -> Value {
    let seconds = bench.scaled(60.0).as_secs() + 1;
    json!({"problem": {"code": "too_many_requests", "retry_after": seconds.to_string()}})
}

async fn recovers(bench: &mut Bench, times: u32, fault: Value) -> Check {
    bench.running().await?;
    bench.inject_times(times, Sync, fault)?;
    bench.faulted(times as usize).await?;
    bench.synced().await.map(drop)
}

async fn retry_after(bench: &mut Bench) -> Check {
    recovers(bench, 1, too_many_requests(bench)).await
}

async fn retry_after_date(bench: &mut Bench) -> Check {
    let date = json!({"imf_date": format!("{}s", bench.scaled(100.0).as_secs() + 4)});
    recovers(
        bench,
        1,
        json!({"problem": {"code": "too_many_requests", "retry_after": date}}),
    )
    .await
}

async fn replayed(bench: &mut Bench) -> Check {
    bench.running().await?;
    bench.inject_times(1, Sync, problem("replayed"))?;
    let first = bench.faulted(1).await?.remove(0);
    let second = bench
        .expect("the request again", |_, it| it.is(Sync))
        .await?;
    ensure(
        second.digest == first.digest,
        "the same request again",
        "another report",
    )?;
    ensure(
        second.signed_at > first.signed_at,
        "a later timestamp",
        "the same or an earlier one",
    )
}

/// Moves the portal's clock, and waits until the agent has corrected its own.
pub(super) async fn follows_clock(bench: &mut Bench, offset_ms: i64) -> Check {
    bench.shift_clock(offset_ms)?;
    bench
        .expect("a request with the previous time", |_, it| {
            it.code() == Some(ProblemCode::ClockSkew)
        })
        .await?;
    bench.synced().await.map(drop)
}

async fn clock_skew(bench: &mut Bench) -> Check {
    bench.running().await?;
    for offset_ms in [600_000, -600_000, 0] {
        follows_clock(bench, offset_ms).await?;
        let next = bench.expect("another sync", |_, it| it.is(Sync)).await?;
        ensure(
            next.outcome.is_success(),
            "a correction that lasts",
            format!("the next sync ended `{}`", next.outcome),
        )?;
    }
    Ok(())
}

async fn revoked(bench: &mut Bench) -> Check {
    bench.running().await?;
    bench.inject(Sync, json!("revoke"))?;
    bench.faulted(1).await?;
    bench.stays_idle().await
}
