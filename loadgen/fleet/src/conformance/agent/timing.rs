//! Intervals, backoff and jitter. The statistics tolerate a few waits that a busy machine has distorted.

use std::time::Duration;

use protocol::endpoint::Endpoint::Sync;
use record::Micros;
use serde_json::json;
use tokio::time::Instant;

use super::bench::{Bench, problem};
use crate::conformance::{Check, ensure};

super::cases! {
    "sync", Public, "SIGN-1", "enrolls, and sends valid signed reports" => syncs();
    "sync-interval", Public, "SYNC-1", "syncs every 25 to 35 s, with jitter" => interval();
    "backoff", Public, "ANS-8", "backs off exponentially to 5 minutes under a 503, and recovers" => backoff();
    "backoff-jitter", Public, "ANS-8", "varies its backoff, and resets it after a success" => jitter();
    "backoff-network", Public, "ANS-8", "backs off while connections are reset" => network();
    "retry-after-jitter", Project, "ANS-7", "adds jitter to Retry-After" => retry_after_jitter();
    "start-jitter", Project, "SYNC-10", "delays its first sync after a start at random" => start_jitter();
}

/// The usual scheduling error of a wait.
const NOISE: Duration = Duration::from_millis(50);
/// The largest error that is allowed for where a single wait decides.
const STALL: Duration = Duration::from_secs(3);

async fn syncs(bench: &mut Bench) -> Check {
    for _ in 0..2 {
        bench.synced().await?;
    }
    Ok(())
}

async fn interval(bench: &mut Bench) -> Check {
    bench.running().await?;
    let mut times = Vec::new();
    for _ in 0..=24 {
        times.push(bench.synced().await?.began);
    }
    let intervals: Vec<_> = times
        .windows(2)
        .map(|it| it[1].saturating_sub(it[0]))
        .collect();
    let (low, high) = (bench.scaled(25.0), bench.scaled(35.0));
    let error = bench.scaled(0.25) + NOISE;
    let short = intervals.iter().filter(|it| **it + error < low).count();
    let long = intervals.iter().filter(|it| **it > high + error).count();
    // A late sync makes one interval longer and the next one shorter.
    let is_in_range = short.abs_diff(long) <= 4 && short + long <= intervals.len() / 2;
    ensure(
        is_in_range,
        format!(
            "intervals of {} to {}",
            Micros::from(low),
            Micros::from(high)
        ),
        list(&intervals),
    )?;
    ensure(
        has_jitter(&intervals, bench.scaled(1.0)),
        "jitter in the interval",
        list(&intervals),
    )
}

async fn backoff(bench: &mut Bench) -> Check {
    bench.running().await?;
    bench.inject_times(8, Sync, problem("internal"))?;
    let mut attempts = bench.faulted(8).await?;
    attempts.push(bench.synced().await?);
    let waits: Vec<_> = attempts
        .windows(2)
        .map(|it| it[1].began.saturating_sub(it[0].ended))
        .collect();
    let most = bench.scaled(360.0);
    ensure(
        waits.iter().all(|it| *it <= most + STALL),
        format!("no wait above {}, including jitter", Micros::from(most)),
        list(&waits),
    )
}

async fn jitter(bench: &mut Bench) -> Check {
    bench.running().await?;
    let (mut waits, most) = (Vec::new(), bench.scaled(40.0));
    // The first wait may be fixed at the minimum, so the second is measured.
    for _ in 0..12 {
        bench.inject_times(2, Sync, problem("internal"))?;
        let failed_at = bench.faulted(2).await?[1].ended;
        let wait = bench.synced().await?.began.saturating_sub(failed_at);
        waits.push(wait);
        ensure(
            wait <= most + STALL,
            format!(
                "a second wait of at most {} in each outage",
                Micros::from(most)
            ),
            list(&waits),
        )?;
    }
    ensure(
        has_jitter(&waits, bench.scaled(0.3)),
        "jitter in the backoff",
        list(&waits),
    )
}

async fn network(bench: &mut Bench) -> Check {
    bench.running().await?;
    bench.inject_times(5, Sync, json!({"reset": "before"}))?;
    bench.faulted(5).await?;
    bench.synced().await.map(drop)
}

async fn retry_after_jitter(bench: &mut Bench) -> Check {
    bench.running().await?;
    let mut waits = Vec::new();
    for _ in 0..12 {
        bench.inject_times(
            1,
            Sync,
            json!({"problem": {"code": "too_many_requests", "retry_after": "1"}}),
        )?;
        let failed_at = bench.faulted(1).await?[0].ended;
        waits.push(bench.synced().await?.began.saturating_sub(failed_at));
    }
    ensure(
        has_jitter(&waits, bench.scaled(0.6)),
        "jitter after Retry-After",
        list(&waits),
    )
}

async fn start_jitter(bench: &mut Bench) -> Check {
    bench.needs_command()?;
    bench.running().await?;
    let mut waits = Vec::new();
    for _ in 0..12 {
        bench.restart().await?;
        let started = Instant::now();
        bench
            .expect("a sync after a restart", |_, it| it.is(Sync))
            .await?;
        waits.push(started.elapsed());
    }
    ensure(
        has_jitter(&waits, bench.scaled(2.0)),
        "jitter before the first sync",
        list(&waits),
    )
}

/// False if two thirds of the waits are within `width` of each other.
fn has_jitter(waits: &[Duration], width: Duration) -> bool {
    let mut waits = waits.to_vec();
    waits.sort_unstable();
    waits
        .windows(waits.len() * 2 / 3)
        .all(|it| it[it.len() - 1] - it[0] > width)
}

fn list(waits: &[Duration]) -> String {
    let seconds: Vec<_> = waits
        .iter()
        .map(|it| format!("{:.2}", it.as_secs_f64()))
        .collect();
    format!("waits of {} s", seconds.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stalls_do_not_pass_for_jitter() {
        let varies =
            |ms: [u64; 6]| has_jitter(&ms.map(Duration::from_millis), Duration::from_millis(15));
        assert!(!varies([500, 900, 502, 501, 640, 510]));
        assert!(varies([500, 900, 502, 501, 640, 530]));
    }
}
