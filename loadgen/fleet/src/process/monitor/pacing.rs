//! The waits between requests, and the times in their signatures.

use std::collections::BTreeMap;
use std::time::Duration;

use protocol::endpoint::Endpoint;
use protocol::hash::Sha256Hex;
use protocol::pbx::call::RetryAfter;
use protocol::problem::ProblemCode;
use record::{Micros, Outcome};

use super::{Checks, Exchange, Invariant, Recent};

/// The average interval below which syncs are too frequent, and how many may be early, for example after an operation.
const SYNC_INTERVAL_MIN: Duration = Duration::from_secs(20);
const EARLY_SYNCS_MAX: u32 = 3;
/// Half of the skew that a portal accepts.
const CLOCK_ERROR_SECONDS_MAX: u64 = 30;
/// Some timers fire slightly early.
const TIMER_ERROR: Duration = Duration::from_millis(10);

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
}

/// What a response requires of the next request.
enum Duty {
    None,
    BackOff(u32),
    BackOffBeforeRepeating(Sha256Hex),
    WaitSeconds(u64),
    AdoptTime(i64),
}

/// The shortest backoff that counts as exponential from 5 s: jitter may halve it, and it may grow by as little as half.
fn backoff_min(failures: u32) -> Duration {
    Duration::from_secs_f64((2.5 * 1.5_f64.powf(f64::from(failures) - 1.0)).min(150.0))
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

    pub(super) fn observe(&mut self, exchange: &Exchange, checks: &mut Checks) {
        let Some(endpoint) = exchange.entry.endpoint else {
            return;
        };
        let previous = self.failures.remove(&endpoint);
        match &previous {
            Some(failure) => self.check_retry(failure, exchange, checks),
            None if endpoint == Endpoint::Sync => self.check_rate(exchange, checks),
            None => {}
        }
        self.check_signature(exchange, checks);
        if exchange.outcome.is_success() {
            // One backoff may serve all endpoints, and any success resets it.
            self.failures.values_mut().for_each(|it| it.count = 0);
            return;
        }
        let count = previous
            .filter(|it| it.outcome == exchange.outcome)
            .map_or(1, |it| it.count + 1);
        let failure = Failure {
            at: exchange.ended,
            outcome: exchange.outcome,
            count,
            duty: duty(exchange, count),
        };
        self.failures.insert(endpoint, failure);
    }

    fn check_retry(&self, failure: &Failure, exchange: &Exchange, checks: &mut Checks) {
        let (name, waited) = (exchange.name(), exchange.began.saturating_sub(failure.at));
        let Failure { outcome, count, .. } = failure;
        let (least, reason) = match failure.duty {
            Duty::BackOff(step) => (
                backoff_min(step).mul_f64(self.tempo),
                format!("as a backoff after {count} × `{outcome}` (ANS-8)"),
            ),
            Duty::BackOffBeforeRepeating(digest) if digest == exchange.digest => (
                backoff_min(1).mul_f64(self.tempo),
                "before repeating a request that got 400 (ANS-2)".to_owned(),
            ),
            Duty::WaitSeconds(seconds) => (
                Duration::from_secs(seconds),
                "as set by Retry-After (ANS-7)".to_owned(),
            ),
            Duty::AdoptTime(seconds) => {
                let error = exchange
                    .signed_at
                    .unwrap_or_default()
                    .abs_diff(seconds.unsigned_abs() + waited.as_secs());
                return checks.ensure(
                    Invariant::ValidRequests,
                    error <= CLOCK_ERROR_SECONDS_MAX,
                    "the portal's time in the signature after `clock_skew` (ANS-5)",
                    format_args!("{name} with a time that is {error} s off"),
                );
            }
            Duty::None | Duty::BackOffBeforeRepeating(_) => return,
        };
        checks.ensure(
            Invariant::Pacing,
            waited + TIMER_ERROR >= least,
            format_args!("a wait of at least {} {reason}", Micros::from(least)),
            format_args!("{name} after {}", Micros::from(waited)),
        );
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
        // At a fast tempo, a correct retry can fall into the same second.
        let age = exchange.began.saturating_sub(first_use);
        checks.ensure(
            Invariant::UniqueSignatures,
            age < Duration::from_secs(2),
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
            Outcome::Reset | Outcome::ClosedEarly if count > 1 => Duty::BackOff(count - 1),
            _ => Duty::None,
        };
    };
    match (error.status, error.code, &error.retry_after) {
        (429, _, RetryAfter::Seconds(seconds)) => Duty::WaitSeconds(*seconds),
        (429, _, retry_after) => {
            match retry_after.wait_seconds(error.date.unwrap_or(exchange.entry.at)) {
                // Both dates are rounded to seconds.
                Some(seconds) => Duty::WaitSeconds(seconds.saturating_sub(2)),
                None => Duty::BackOff(1),
            }
        }
        (500.., _, RetryAfter::Absent) | (_, Some(ProblemCode::Conflict), _) => {
            Duty::BackOff(count)
        }
        (400, code, _) if code != Some(ProblemCode::Replayed) => {
            Duty::BackOffBeforeRepeating(exchange.digest)
        }
        (_, Some(ProblemCode::ClockSkew), _) if count == 1 && exchange.signed_at.is_some() => error
            .portal_time
            .map_or(Duty::None, |time| Duty::AdoptTime(time.unix_seconds())),
        _ => Duty::None,
    }
}
