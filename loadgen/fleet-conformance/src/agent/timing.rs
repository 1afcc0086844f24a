//! Measures intervals, backoff and jitter for the tests in `statistics`. `docs/own-agent.md` has
//! their error rates.
//!
//! A busy machine lengthens waits, which would look like backoff or jitter. From each wait, a check
//! therefore first subtracts twice the lateness of its own timers, and the time that the agent ran
//! or waited for a processor. Only Linux shows that time, and only for the command's own processes,
//! so not through `docker run` or `ssh`. Running counts for at most 3 s of a wait, since an agent
//! may always have a busy thread. `start-jitter` subtracts the whole running time instead. It also
//! starts the agent 18 times before its enrollment, to learn how much a start varies without
//! jitter, and subtracts 1.5 times the range of those times, up to 3 s. A start whose waits for a
//! disk or a server vary by more than that looks like jitter.
//!
//! A busy machine can also make a correct agent fail, because a tempo shortens the agent's timeouts
//! but not its work. `loadgen` therefore measures the lateness of its own timers, the agent's wait
//! for a processor between two requests, and ten durable writes in the agents' directory. If one of
//! these reached ten of the agent's seconds, a failed case is repeated once, and a line says so.
//! The case is `untested` if a timer was 3 s late, or if another delay exceeded both 3 s and a
//! minute of the agent's time.

use std::time::Duration;

use fleet::process::exchange::Exchange;
use fleet::process::stalls::STALL;
use protocol::endpoint::Endpoint::{self, Enroll, Sync};
use results::Micros;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::bench::{Bench, problem};
use super::statistics::{
    BEYOND_INTERVAL, CLOSURES, CURVE_SAMPLES, Goal, HALF_OF_LIMIT, SAMPLES, SAMPLES_MAX, SOON,
    Wait, are_long_enough, backs_off, has_jitter, is_curved, is_in_range, narrowest, reaches,
    widest_spread,
};
use super::statistics::{INTERVAL_SECONDS_MAX, INTERVAL_SECONDS_MIN};
use crate::{Check, ensure, untested};

super::cases! {
    "sync", Public, "SIGN-1", "enrolls, and sends valid signed reports" => syncs();
    "sync-interval", Public, "SYNC-1", "syncs every 25 to 35 s, with jitter; false alarms below 0.05 %" => interval();
    "backoff", Public, "ANS-8", "backs off exponentially to 5 minutes under a 503; false alarms below 0.01 %" => backoff();
    "backoff-jitter", Public, "ANS-8", "starts each backoff at about 5 s, with jitter; false alarms below 0.05 %" => jitter();
    "backoff-network", Public, "ANS-8", "backs off while connections are reset; false alarms below 0.01 %" => network();
    "backoff-closed-port", Public, "ANS-8", "backs off while the port is closed; false alarms below 0.01 %" => closed_port();
    "backoff-bad-request", Public, "ANS-2", "backs off after a 400; false alarms below 0.01 %" => bad_request();
    "retry-after-jitter", Project, "ANS-7", "adds jitter to Retry-After; false alarms below 0.05 %" => retry_after_jitter();
    "start-jitter", Project, "SYNC-10", "delays its first sync at random; false alarms below 0.05 %" => start_jitter();
}

/// A message lists only this many of the latest waits.
const LISTED_WAITS_MAX: usize = 30;

type Test = dyn Fn(&[Wait]) -> Option<bool> + Send;

/// The waits so far, and the first decision of a test on them.
struct Sequence {
    expected: String,
    test: Box<Test>,
    count_max: usize,
    waits: Vec<Wait>,
    has_ended: bool,
}

impl Sequence {
    fn new(
        expected: impl ToString,
        count_max: usize,
        test: impl Fn(&[Wait]) -> Option<bool> + Send + 'static,
    ) -> Self {
        Self {
            expected: expected.to_string(),
            test: Box::new(test),
            count_max,
            waits: Vec::new(),
            has_ended: false,
        }
    }

    fn jitter(expected: &str, width: f64) -> Self {
        Self::new(expected, SAMPLES_MAX, move |it| has_jitter(it, width))
    }

    fn growth(bench: &Bench, goal: Goal) -> Self {
        let expected = format!("waits that grow beyond {}", bench.real(goal.wait));
        Self::new(expected, 150, move |it| reaches(it, goal))
    }

    fn first_waits(bench: &Bench) -> Self {
        let expected = format!("first waits of about {}", bench.real(5.0));
        Self::new(expected, SAMPLES_MAX, are_long_enough)
    }

    /// Ends the case if the test fails. If it stays undecided, another test of the case can still
    /// fail.
    fn add(&mut self, bench: &mut Bench, wait: Wait) -> Check {
        self.waits.push(wait);
        if self.has_ended {
            return Ok(());
        }
        match (self.test)(&self.waits) {
            Some(passes) => {
                self.has_ended = true;
                ensure(passes, &self.expected, bench.list(&self.waits))
            }
            None if self.waits.len() < self.count_max => Ok(()),
            None => {
                self.has_ended = true;
                bench.undecided = Some(untested(format!(
                    "delays of this machine or of the agent's own work can explain the {}; use a larger --tempo, fewer --jobs or an idle machine",
                    bench.list(&self.waits)
                )));
                Ok(())
            }
        }
    }
}

impl Bench {
    fn real(&self, seconds: f64) -> Micros {
        self.scaled(seconds).into()
    }

    /// Converts real time to the agent's seconds.
    pub(super) fn unscaled(&self, time: Duration) -> f64 {
        time.as_secs_f64() / self.agent.node.spec.tempo
    }

    /// A wait that has just ended, with the delay since the last lap.
    fn measured(&mut self, time: Duration) -> Wait {
        let delay = self.lap();
        Wait::new(self.unscaled(time), self.unscaled(delay))
    }

    /// Injects the fault, and returns the first sync that it affects.
    async fn begin_outage(&mut self, fault: &Value, times: Option<u32>) -> Check<Exchange> {
        self.add_rule(json!({"fault": fault, "when": {"endpoint": Sync}, "times": times}))?;
        let first = self.faulted(1).await?.remove(0);
        self.lap();
        Ok(first)
    }

    /// The wait between the `latest` sync and the next, which replaces it.
    async fn retry(&mut self, latest: &mut Exchange, seconds_max: f64) -> Check<Wait> {
        let expected = format!(
            "another attempt, with no wait above {}",
            self.real(seconds_max)
        );
        let attempt = self.expect(&expected, |_, it| it.is(Sync)).await?;
        let wait = self.measured(attempt.began.saturating_sub(latest.ended));
        *latest = attempt;
        ensure(
            wait.least <= seconds_max + self.unscaled(STALL),
            expected,
            self.list(&[wait]),
        )?;
        Ok(wait)
    }

    /// The waits after each of `N` failures in a row, in a new outage.
    pub(super) async fn short_outage<const N: usize>(&mut self, fault: &Value) -> Check<[Wait; N]> {
        let mut latest = self.begin_outage(fault, Some(N as u32)).await?;
        let mut waits = [Wait::new(0.0, 0.0); N];
        for wait in &mut waits {
            *wait = self.retry(&mut latest, 60.0).await?;
        }
        if !latest.outcome.is_success() {
            self.synced().await?;
        }
        Ok(waits)
    }

    /// Restarts the agent, and measures the time until it calls the endpoint.
    async fn start_time(&mut self, endpoint: Endpoint) -> Check<Wait> {
        self.restart().await?;
        self.lap();
        let started = self.agent.elapsed();
        let expected = format!("the {} request after a restart", endpoint.label());
        let first = self
            .expect(&expected, |_, it| it.is(endpoint) && it.began > started)
            .await?;
        // A start can take any amount of work, and none of it is jitter.
        let work = self.lap_with(Duration::MAX);
        let time = first.began - started;
        Ok(Wait::new(self.unscaled(time), self.unscaled(work)))
    }

    fn list(&self, waits: &[Wait]) -> String {
        let last = &waits[waits.len().saturating_sub(LISTED_WAITS_MAX)..];
        let seconds = last
            .iter()
            .map(|it| format!("{:.2}", self.scaled(it.measured).as_secs_f64()));
        format!("waits of {} s", seconds.collect::<Vec<_>>().join(", "))
    }
}

async fn syncs(bench: &mut Bench) -> Check {
    for _ in 0..2 {
        bench.synced().await?;
    }
    Ok(())
}

async fn interval(bench: &mut Bench) -> Check {
    bench.running().await?;
    let expected = format!(
        "intervals of {} to {}",
        bench.real(INTERVAL_SECONDS_MIN),
        bench.real(INTERVAL_SECONDS_MAX)
    );
    let mut range = Sequence::new(expected, 200, is_in_range);
    let mut jitter = Sequence::jitter("jitter in the interval", narrowest::INTERVAL);
    bench.lap();
    let mut previous = bench.synced().await?.began;
    let mut previous_delay = bench.lap();
    while !(range.has_ended && jitter.has_ended) {
        let began = bench.synced().await?.began;
        let delay = bench.lap();
        let mut interval = Wait::new(
            bench.unscaled(began.saturating_sub(previous)),
            bench.unscaled(delay),
        );
        // A late sync makes one interval longer and the next one shorter.
        interval.most += bench.unscaled(previous_delay);
        previous = began;
        previous_delay = delay;
        range.add(bench, interval)?;
        jitter.add(bench, interval)?;
    }
    Ok(())
}

/// Holds the fault until the tests have ended, and for at least `count` waits. The outage cases
/// check the recovery.
async fn long_outage(
    bench: &mut Bench,
    fault: &Value,
    count: usize,
    tests: &mut [Sequence],
) -> Check {
    bench.running().await?;
    let mut latest = bench.begin_outage(fault, None).await?;
    while tests
        .iter()
        .any(|it| !it.has_ended || it.waits.len() < count)
    {
        // The limit of five minutes, and a jitter of 20 %.
        let wait = bench.retry(&mut latest, 360.0).await?;
        tests.iter_mut().try_for_each(|it| it.add(bench, wait))?;
    }
    Ok(())
}

async fn backoff(bench: &mut Bench) -> Check {
    let mut tests = [
        Sequence::new(
            "waits that grow exponentially, and not in equal steps",
            CURVE_SAMPLES,
            is_curved,
        ),
        Sequence::growth(bench, BEYOND_INTERVAL),
        Sequence::growth(bench, HALF_OF_LIMIT),
    ];
    long_outage(bench, &problem("internal"), 8, &mut tests).await
}

async fn network(bench: &mut Bench) -> Check {
    let mut tests = [Sequence::growth(bench, BEYOND_INTERVAL)];
    long_outage(bench, &json!({"reset": "before"}), 4, &mut tests).await
}

/// Refused connections are invisible, but an agent that does not back off is back as soon as the
/// port opens.
async fn closed_port(bench: &mut Bench) -> Check {
    bench.running().await?;
    let expected = format!(
        "a backoff while the port is closed, and so at times a wait above {} after it opens",
        bench.real(SOON)
    );
    let mut returns = Sequence::new(expected, CLOSURES.len(), backs_off);
    while !returns.has_ended {
        bench.add_rule(json!({"fault": "refuse"}))?;
        bench.watch(CLOSURES[returns.waits.len()]).await?;
        bench.lap();
        bench.clear();
        let opened = Instant::now();
        bench.synced().await?;
        let wait = bench.measured(opened.elapsed());
        returns.add(bench, wait)?;
    }
    Ok(())
}

async fn jitter(bench: &mut Bench) -> Check {
    bench.running().await?;
    let mut first = Sequence::first_waits(bench);
    // The first wait may be fixed at the minimum.
    let mut second = Sequence::jitter("jitter in the backoff", narrowest::BACKOFF);
    while !(first.has_ended && second.has_ended) {
        let [first_wait, second_wait] = bench.short_outage(&problem("internal")).await?;
        first.add(bench, first_wait)?;
        second.add(bench, second_wait)?;
    }
    let is_short = first.waits.iter().any(|it| it.least <= 20.0);
    ensure(is_short, first.expected, bench.list(&first.waits))
}

async fn single_failures(bench: &mut Bench, fault: &Value, mut test: Sequence) -> Check {
    bench.running().await?;
    while !test.has_ended {
        let [wait] = bench.short_outage(fault).await?;
        test.add(bench, wait)?;
    }
    Ok(())
}

async fn bad_request(bench: &mut Bench) -> Check {
    let test = Sequence::first_waits(bench);
    single_failures(bench, &problem("invalid_request"), test).await
}

async fn retry_after_jitter(bench: &mut Bench) -> Check {
    let fault = json!({"problem": {"code": "too_many_requests", "retry_after": "1"}});
    let test = Sequence::jitter("jitter after Retry-After", narrowest::RETRY_AFTER);
    single_failures(bench, &fault, test).await
}

async fn start_jitter(bench: &mut Bench) -> Check {
    bench.needs_command()?;
    let start_up = start_up_spread(bench).await?;
    bench.running().await?;
    let mut test = Sequence::jitter("jitter before the first sync", narrowest::START);
    while !test.has_ended {
        let mut wait = bench.start_time(Sync).await?;
        wait.least -= start_up;
        test.add(bench, wait)?;
    }
    Ok(())
}

/// How much the program's start varies by itself. An enrollment shows that, because it needs no
/// jitter.
async fn start_up_spread(bench: &mut Bench) -> Check<f64> {
    bench.inject(Enroll, problem("internal"))?;
    bench.faulted(1).await?;
    let mut starts = Vec::new();
    for _ in 0..SAMPLES {
        starts.push(bench.start_time(Enroll).await?);
    }
    bench.clear();
    // A larger spread is jitter before the enrollment too.
    Ok(widest_spread(&starts).min(bench.unscaled(STALL)))
}
