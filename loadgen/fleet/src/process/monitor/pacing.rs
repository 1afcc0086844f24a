//! The waits between requests, and the times in their signatures.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use protocol::endpoint::Endpoint;
use protocol::hash::Sha256Hex;
use protocol::outcome::Outcome;
use protocol::pbx::call::RetryAfter;
use protocol::problem::ProblemCode;
use results::Micros;

use super::backoff::least_sum;
use super::{Checks, Exchange, Recent};
use results::invariant::Invariant;

/// The average interval below which syncs are too frequent, and how many may be early, for example
/// after an operation.
const SYNC_INTERVAL_MIN: Duration = Duration::from_secs(20);
const EARLY_SYNCS_MAX: u32 = 3;
const LATEST_WAITS: usize = 5;
/// Half of the skew that a portal accepts.
const CLOCK_ERROR_SECONDS_MAX: u64 = 30;
/// Some timers fire slightly early.
const TIMER_ERROR: Duration = Duration::from_millis(10);
/// At a fast tempo, a correct retry can fall into the same second, and then has the same signature.
const SIGNATURE_REUSE_MAX: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct Pacing {
    tempo: f64,
    /// By endpoint, since an agent may call several independently.
    failures: BTreeMap<Endpoint, Failure>,
    sync_budget_until: Duration,
    /// When each signature was first used.
    signatures: Recent<String, Duration>,
}

struct Failure {
    at: Duration,
    outcome: Outcome,
    /// The failures in a row that have this outcome.
    count: u32,
    duty: Duty,
    /// The request, if the agent may go on to another one without a wait.
    digest: Option<Sha256Hex>,
    backoff: Waits,
}

/// The waits of an outage so far.
#[derive(Default, Clone, Copy)]
struct Waits {
    count: u32,
    total: Duration,
    /// The long waits at the start of an outage would hide a backoff that collapses later.
    latest: [Duration; LATEST_WAITS],
}

impl Waits {
    fn with(mut self, wait: Duration) -> Self {
        self.latest[self.count as usize % LATEST_WAITS] = wait;
        Self {
            count: self.count + 1,
            total: self.total + wait,
            ..self
        }
    }

    fn sum_of_all(&self) -> WaitSum {
        WaitSum {
            numbers: 0..self.count,
            total: self.total,
        }
    }

    fn sum_of_latest(&self) -> WaitSum {
        WaitSum {
            numbers: self.count.saturating_sub(LATEST_WAITS as u32)..self.count,
            total: self.latest.iter().sum(),
        }
    }
}

/// The sum of consecutive waits in an outage, which are numbered from 0.
struct WaitSum {
    numbers: Range<u32>,
    total: Duration,
}

/// What a response requires of the next request.
enum Duty {
    None,
    BackOff,
    WaitSeconds(u64),
    AdoptTime(i64),
}

impl Pacing {
    pub(super) fn new(tempo: f64) -> Self {
        Self {
            tempo,
            ..Self::default()
        }
    }

    pub(super) fn restarted(&mut self) {
        *self = Self::new(self.tempo);
    }

    /// An agent may repeat its whole cycle after a backoff, and so sync early.
    pub(super) fn download_failed(&mut self) {
        self.sync_budget_until = Duration::ZERO;
    }

    /// A correction that the agent has just made may be wrong now, and a timestamp may come again.
    pub(super) fn clock_jumped(&mut self) {
        self.failures
            .retain(|_, it| !matches!(it.duty, Duty::AdoptTime(_)));
        self.signatures = Recent::default();
    }

    pub(super) fn observe(&mut self, exchange: &Exchange, checks: &mut Checks) {
        let Some(endpoint) = exchange.entry.endpoint else {
            return;
        };
        let previous = self.failures.remove(&endpoint);
        let mut backoff = Waits::default();
        match &previous {
            Some(failure) => backoff = self.check_retry(failure, exchange, checks),
            None if endpoint == Endpoint::Sync => self.check_rate(exchange, checks),
            None => {}
        }
        self.check_signature(exchange, checks);
        if exchange.outcome.is_success() {
            // One backoff may serve all endpoints, and any success resets it.
            for failure in self.failures.values_mut() {
                failure.count = 0;
                failure.backoff = Waits::default();
            }
            return;
        }
        let count = previous
            .filter(|it| it.outcome == exchange.outcome)
            .map_or(1, |it| it.count + 1);
        let failure = Failure {
            // The agent's timeout counts as a wait.
            at: match exchange.outcome {
                Outcome::Aborted => exchange.began,
                _ => exchange.ended,
            },
            digest: (endpoint != Endpoint::Sync && exchange.entry.status < 500)
                .then_some(exchange.digest),
            backoff,
            outcome: exchange.outcome,
            count,
            duty: duty(exchange, count),
        };
        self.failures.insert(endpoint, failure);
    }

    /// Returns the waits of the outage, including this one.
    fn check_retry(&self, failure: &Failure, exchange: &Exchange, checks: &mut Checks) -> Waits {
        let name = exchange.name();
        let waited = exchange.began.saturating_sub(failure.at);

        match failure.duty {
            Duty::BackOff if failure.digest.is_none_or(|it| it == exchange.digest) => {
                let waits = failure.backoff.with(waited);
                let least = |numbers: &Range<u32>| {
                    Duration::from_secs_f64(least_sum(numbers.clone()) * self.tempo)
                };
                let is_enough = |sum: &WaitSum| sum.total + TIMER_ERROR >= least(&sum.numbers);
                let all = waits.sum_of_all();
                let decisive = if is_enough(&all) {
                    waits.sum_of_latest()
                } else {
                    all
                };

                checks.ensure(
                    Invariant::Pacing,
                    is_enough(&decisive),
                    format_args!(
                        "waits of at least {} in all, as a backoff after {} failures, the last \
                         `{}` (ANS-8)",
                        Micros::from(least(&decisive.numbers)),
                        waits.count,
                        failure.outcome
                    ),
                    format_args!(
                        "{} more {name} requests within {}",
                        decisive.numbers.len(),
                        Micros::from(decisive.total)
                    ),
                );
                return waits;
            }
            Duty::WaitSeconds(seconds) => checks.ensure(
                Invariant::Pacing,
                waited + TIMER_ERROR >= Duration::from_secs(seconds),
                format_args!("a wait of at least {seconds} s as set by Retry-After (ANS-7)"),
                format_args!("{name} after {}", Micros::from(waited)),
            ),
            Duty::AdoptTime(seconds) => {
                let error = exchange
                    .signed_at
                    .unwrap_or_default()
                    .abs_diff(seconds.unsigned_abs() + waited.as_secs());
                checks.ensure(
                    Invariant::ValidRequests,
                    error <= CLOCK_ERROR_SECONDS_MAX,
                    "the portal's time in the signature after `clock_skew` (ANS-5)",
                    format_args!(
                        "{name} with a time that is {} off",
                        Micros::from_seconds(error).format_span()
                    ),
                );
            }
            Duty::None | Duty::BackOff => {}
        }
        Waits::default()
    }

    fn check_rate(&mut self, exchange: &Exchange, checks: &mut Checks) {
        let interval = SYNC_INTERVAL_MIN.mul_f64(self.tempo);
        checks.ensure(
            Invariant::Pacing,
            self.sync_budget_until <= exchange.began + interval * EARLY_SYNCS_MAX,
            format_args!(
                "a sync about every {} (SYNC-1)",
                Micros::from(interval.mul_f64(1.5))
            ),
            format_args!(
                "syncs that are less than {} apart on average",
                Micros::from(interval)
            ),
        );
        self.sync_budget_until = self.sync_budget_until.max(exchange.began) + interval;
    }

    fn check_signature(&mut self, exchange: &Exchange, checks: &mut Checks) {
        let Some(signature) = &exchange.signature else {
            return;
        };
        let first_use = self
            .signatures
            .get(signature)
            .copied()
            .unwrap_or(exchange.began);
        *self.signatures.entry(signature.clone()) = first_use;
        let age = exchange.began.saturating_sub(first_use);
        checks.ensure(
            Invariant::UniqueSignatures,
            age < SIGNATURE_REUSE_MAX,
            "a new timestamp and signature for each attempt (SIGN-5)",
            format_args!(
                "{} with a signature from {} before",
                exchange.name(),
                Micros::from(age)
            ),
        );
    }
}

fn duty(exchange: &Exchange, count: u32) -> Duty {
    let Some(error) = exchange.error() else {
        // HTTP clients may repeat a request at once if its reused connection broke.
        return match exchange.outcome {
            Outcome::Reset | Outcome::ClosedEarly | Outcome::ConnectRefused if count == 1 => {
                Duty::None
            }
            _ => Duty::BackOff,
        };
    };
    match (error.status, error.code, &error.retry_after) {
        (429, _, RetryAfter::Seconds(seconds)) => Duty::WaitSeconds(*seconds),
        (429, _, retry_after) => {
            match retry_after.wait_seconds(error.date.unwrap_or(exchange.entry.at)) {
                // Both dates are rounded to seconds.
                Some(seconds) => Duty::WaitSeconds(seconds.saturating_sub(2)),
                None => Duty::BackOff,
            }
        }
        (500.., _, retry_after) if *retry_after != RetryAfter::Absent => Duty::None,
        (_, Some(ProblemCode::ClockSkew), _) if count == 1 && exchange.signed_at.is_some() => error
            .portal_time
            .map_or(Duty::None, |time| Duty::AdoptTime(time.unix_seconds())),
        // The portal's clock may have jumped again.
        (_, Some(ProblemCode::ClockSkew), _) if count == 2 => Duty::None,
        _ => Duty::BackOff,
    }
}
