//! Intervals, backoff and jitter. `docs/agent-checks.md` derives the false-alarm rate that each summary states.

use std::time::Duration;

use protocol::endpoint::Endpoint::Sync;
use record::Micros;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::bench::{Bench, problem};
use super::stalls::{NOISE, STALL};
use crate::conformance::{Check, Finding, ensure, failed, untested};
use crate::process::monitor::backoff::lower_quantile;

super::cases! {
    "sync", Public, "SIGN-1", "enrolls, and sends valid signed reports" => syncs();
    "sync-interval", Public, "SYNC-1", "syncs every 25 to 35 s, with jitter; false alarms below 0.05 %" => interval();
    "backoff", Public, "ANS-8", "backs off exponentially to 5 minutes under a 503; false alarms below 0.01 %" => backoff();
    "backoff-jitter", Public, "ANS-8", "starts each backoff at about 5 s, with jitter; false alarms below 0.05 %" => jitter();
    "backoff-network", Public, "ANS-8", "backs off while connections are reset; false alarms below 0.01 %" => network();
    "backoff-closed-port", Public, "ANS-8", "backs off while the port is closed; false alarms below 0.05 %" => closed_port();
    "backoff-bad-request", Public, "ANS-2", "backs off after a 400; false alarms below 0.01 %" => bad_request();
    "retry-after-jitter", Project, "ANS-7", "adds jitter to Retry-After; false alarms below 0.05 %" => retry_after_jitter();
    "start-jitter", Project, "SYNC-10", "delays its first sync at random; false alarms below 0.05 %" => start_jitter();
}

const BUSY: &str = "use a larger --tempo, fewer --jobs or an idle machine";

/// The number of waits from which jitter is evaluated.
const SAMPLES: usize = 18;

async fn syncs(bench: &mut Bench) -> Check {
    for _ in 0..2 {
        bench.synced().await?;
    }
    Ok(())
}

/// Wald's sequential test of whether 35 % of the intervals are out of range, or at most the 10 % that a busy machine may distort.
#[derive(Default)]
struct RangeTest {
    log_ratio: f64,
}

impl RangeTest {
    /// Returns whether the range is kept, once that is decided.
    fn add(&mut self, is_in_range: bool) -> Option<bool> {
        self.log_ratio += f64::ln(if is_in_range { 0.65 / 0.9 } else { 0.35 / 0.1 });
        match self.log_ratio.exp() {
            5000.0.. => Some(false),
            ..=0.001 => Some(true),
            _ => None,
        }
    }
}

async fn interval(bench: &mut Bench) -> Check {
    bench.running().await?;
    let (low, high) = (bench.scaled(25.0), bench.scaled(35.0));
    let (mut test, mut intervals) = (RangeTest::default(), Waits::default());
    let deadline = Instant::now() + bench.scaled(6000.0).min(Duration::from_mins(22));
    let (mut previous, mut previous_stall) = (bench.synced().await?.began, Duration::ZERO);
    let is_in_range = loop {
        if Instant::now() > deadline {
            let waits = list(&intervals.measured);
            return Err(untested(format!(
                "the {waits} are neither clearly in range nor out of it; {BUSY}"
            )));
        }
        let since = Instant::now();
        let began = bench.synced().await?.began;
        let stall = bench.stalls.longest_since(since);
        let interval = began.saturating_sub(std::mem::replace(&mut previous, began));
        // A late sync makes one interval longer and the next one shorter.
        let stall = stall.max(std::mem::replace(&mut previous_stall, stall));
        let error = bench.scaled(0.25) + NOISE + stall;
        if error > bench.scaled(3.0) {
            continue;
        }
        intervals.push(interval, 2 * stall);
        if let Some(is_kept) = test.add(interval + error >= low && interval <= high + error) {
            break is_kept;
        }
    };
    ensure(
        is_in_range,
        format!(
            "intervals of {} to {}",
            Micros::from(low),
            Micros::from(high)
        ),
        list(&intervals.measured),
    )?;
    ensure_jitter(bench, &intervals, 1.0, "jitter in the interval")
}

/// Holds the fault until a wait has grown beyond any sync interval, and for at least `count` waits.
async fn grows(bench: &mut Bench, fault: Value, count: usize) -> Check {
    bench.running().await?;
    bench.inject(Sync, fault)?;
    let (grown, most) = (bench.scaled(45.0), bench.scaled(360.0));
    let (mut waits, mut previous) = (Vec::new(), bench.faulted(1).await?.remove(0));
    while waits.len() < count || waits.iter().all(|it| *it < grown) {
        // Decorrelated jitter, the slowest legal form, needs longer in 1 of 100,000 outages.
        ensure(
            waits.iter().any(|it| *it >= grown)
                || waits.iter().sum::<Duration>() < bench.scaled(700.0),
            format!("waits that grow beyond {}", Micros::from(grown)),
            list(&waits),
        )?;
        let expected = format!("another attempt, with no wait above {}", Micros::from(most));
        let since = Instant::now();
        let attempt = bench.expect(&expected, |_, it| it.is_injected()).await?;
        let wait = attempt.began.saturating_sub(previous.ended);
        waits.push(wait.saturating_sub(bench.stalls.delay_since(since)));
        previous = attempt;
        ensure(
            waits.iter().all(|it| *it <= most + STALL),
            format!("no wait above {}, including jitter", Micros::from(most)),
            list(&waits),
        )?;
    }
    // The outage cases check the recovery, for which a whole backoff leaves no time here.
    Ok(())
}

async fn backoff(bench: &mut Bench) -> Check {
    grows(bench, problem("internal"), 8).await
}

async fn network(bench: &mut Bench) -> Check {
    grows(bench, json!({"reset": "before"}), 4).await
}

/// Refused connections are invisible, but an agent that does not back off is back as soon as the port opens.
async fn closed_port(bench: &mut Bench) -> Check {
    bench.running().await?;
    let (mut delays, soon) = (Vec::new(), bench.scaled(10.0));
    // A legal agent is back that soon after at most 30 % of such outages. Their lengths differ, so that no schedule fits them all.
    for seconds in [150.0, 170.0, 190.0, 150.0, 170.0, 190.0, 160.0] {
        bench.add_rule(json!({"fault": "refuse"}))?;
        bench.watch(seconds).await?;
        bench.clear();
        let opened = Instant::now();
        bench.synced().await?;
        if opened.elapsed() > soon + bench.stalls.delay_since(opened) {
            return Ok(());
        }
        delays.push(opened.elapsed());
    }
    if delays.iter().any(|it| *it > soon) {
        return Err(disturbed(bench, &delays));
    }
    Err(failed(
        format!(
            "a backoff that grows beyond {} while the port is closed",
            Micros::from(soon)
        ),
        format!("after it opened, {}", list(&delays)),
    ))
}

/// The waits after each of `times` failures in a row, in [`SAMPLES`] separate outages.
async fn first_waits(bench: &mut Bench, times: usize, fault: Value) -> Check<Vec<Waits>> {
    bench.running().await?;
    let (mut waits, most) = (vec![Waits::default(); times], bench.scaled(60.0));
    for _ in 0..SAMPLES {
        bench.inject_times(times as u32, Sync, fault.clone())?;
        let since = Instant::now();
        let mut attempts = bench.faulted(times).await?;
        attempts.push(bench.synced().await?);
        let delay = bench.stalls.delay_since(since);
        for (waits, pair) in waits.iter_mut().zip(attempts.windows(2)) {
            let wait = pair[1].began.saturating_sub(pair[0].ended);
            waits.push(wait, delay);
            ensure(
                wait <= most + STALL + delay,
                format!(
                    "a wait of at most {} early in each outage",
                    Micros::from(most)
                ),
                list(&waits.measured),
            )?;
        }
    }
    Ok(waits)
}

/// Full jitter gives the shortest first waits, from zero to 5 s.
fn ensure_not_too_short(bench: &Bench, waits: &[Duration]) -> Check {
    let least = bench.scaled(lower_quantile(waits.iter().map(|_| 5.0), 1e-5));
    ensure(
        waits.iter().sum::<Duration>() >= least,
        format!("first waits of at least {} in all", Micros::from(least)),
        list(waits),
    )
}

async fn jitter(bench: &mut Bench) -> Check {
    let waits = first_waits(bench, 2, problem("internal")).await?;
    ensure_not_too_short(bench, &waits[0].measured)?;
    let mut first = waits[0].measured.iter().zip(&waits[0].delays);
    ensure(
        first.any(|(wait, delay)| *wait <= bench.scaled(20.0) + NOISE + *delay),
        format!("first waits of about {}", Micros::from(bench.scaled(5.0))),
        list(&waits[0].measured),
    )?;
    // The first wait may be fixed at the minimum.
    ensure_jitter(bench, &waits[1], 0.3, "jitter in the backoff")
}

async fn bad_request(bench: &mut Bench) -> Check {
    let waits = first_waits(bench, 1, problem("invalid_request")).await?;
    ensure_not_too_short(bench, &waits[0].measured)
}

async fn retry_after_jitter(bench: &mut Bench) -> Check {
    let fault = json!({"problem": {"code": "too_many_requests", "retry_after": "1"}});
    let waits = first_waits(bench, 1, fault).await?;
    ensure_jitter(bench, &waits[0], 1.5, "jitter after Retry-After")
}

async fn start_jitter(bench: &mut Bench) -> Check {
    bench.needs_command()?;
    bench.running().await?;
    let mut waits = Waits::default();
    for _ in 0..SAMPLES {
        bench.restart().await?;
        let started = Instant::now();
        bench
            .expect("a sync after a restart", |_, it| it.is(Sync))
            .await?;
        waits.push(started.elapsed(), bench.stalls.delay_since(started));
    }
    ensure_jitter(bench, &waits, 2.0, "jitter before the first sync")
}

/// Measured waits, and how much the machine may have added to each.
#[derive(Clone, Default)]
struct Waits {
    measured: Vec<Duration>,
    delays: Vec<Duration>,
}

impl Waits {
    fn push(&mut self, wait: Duration, delay: Duration) {
        self.measured.push(wait);
        self.delays.push(delay);
    }

    /// Whether the agent varies them by more than `width`, or `None` if the machine's delays can explain their spread.
    fn vary_by(&self, width: Duration) -> Option<bool> {
        let mut delays = self.delays.clone();
        delays.sort_unstable();
        match has_jitter(&self.measured, width) {
            true => {
                has_jitter(&self.measured, width + delays[delays.len() * 2 / 3 - 1]).then_some(true)
            }
            false => Some(false),
        }
    }
}

/// `width` is in the agent's seconds.
fn ensure_jitter(bench: &mut Bench, waits: &Waits, width: f64, expected: &str) -> Check {
    match waits.vary_by(bench.scaled(width)) {
        Some(varies) => ensure(varies, expected, list(&waits.measured)),
        None => Err(disturbed(bench, &waits.measured)),
    }
}

fn disturbed(bench: &mut Bench, waits: &[Duration]) -> Finding {
    bench.was_disturbed = true;
    untested(format!(
        "this machine's delays can explain the {}; {BUSY}",
        list(waits)
    ))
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
    let last = &waits[waits.len().saturating_sub(30)..];
    let seconds = Vec::from_iter(last.iter().map(|it| format!("{:.2}", it.as_secs_f64())));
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

    #[test]
    fn spread_within_the_delays_of_the_machine_is_no_evidence() {
        let varies = |ms: [u64; 6], delay_ms| {
            let mut waits = Waits::default();
            for wait in ms {
                waits.push(Duration::from_millis(wait), Duration::from_millis(delay_ms));
            }
            waits.vary_by(Duration::from_millis(15))
        };
        assert_eq!(varies([500, 520, 540, 560, 580, 600], 4), Some(true));
        assert_eq!(varies([500, 520, 540, 560, 580, 600], 100), None);
        assert_eq!(varies([500, 501, 502, 503, 580, 600], 100), Some(false));
    }

    /// The exact probability of a rejection within 200 intervals, if this share is out of range.
    fn rejection_rate(share: f64) -> f64 {
        // The undecided tests and their probabilities, by the number of intervals out of range.
        let (mut open, mut rejected) = (std::collections::BTreeMap::from([(0, (0.0, 1.0))]), 0.0);
        for _ in 0..200 {
            for (count, (log_ratio, probability)) in std::mem::take(&mut open) {
                for (added, chance) in [(0, 1.0 - share), (1, share)] {
                    let mut test = RangeTest { log_ratio };
                    match test.add(added == 0) {
                        Some(is_kept) => rejected += f64::from(!is_kept) * probability * chance,
                        None => {
                            open.entry(count + added).or_insert((test.log_ratio, 0.0)).1 +=
                                probability * chance;
                        }
                    }
                }
            }
        }
        rejected
    }

    #[test]
    fn a_range_of_20_to_40_s_is_rejected_and_noise_is_not() {
        assert!(rejection_rate(0.1) < 2e-4);
        // Outside 24.3 to 35.7 s, the tolerance at a tempo of 0.05.
        assert!(rejection_rate(0.43) > 0.999);
    }
}
