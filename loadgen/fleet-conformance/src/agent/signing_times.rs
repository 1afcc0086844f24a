//! Finds retries that were signed before their backoff. A portal rejects those once the waits
//! exceed the skew that it accepts, but at a small tempo no wait is that long.

use fleet::process::exchange::Exchange;
use protocol::endpoint::Endpoint;

use crate::{Check, ensure};

/// Timestamps count whole seconds, and a request takes time to arrive. Only longer waits can be
/// told from that error.
const ERROR_SECONDS: f64 = 2.0;
const WAIT_SECONDS_MIN: f64 = 5.0;
/// A delay of this machine can make fewer retries look old.
const STALE_RETRIES_MIN: usize = 3;

/// A signed request. Its times are in seconds.
#[derive(Clone, Copy)]
struct Attempt {
    began: f64,
    ended: f64,
    signed_at: f64,
}

/// The attempts at one endpoint during an outage.
pub(super) struct SigningTimes {
    endpoint: Option<Endpoint>,
    attempts: Vec<Attempt>,
}

impl SigningTimes {
    pub(super) fn after(first: &Exchange) -> Self {
        let mut times = Self {
            endpoint: first.entry.endpoint,
            attempts: Vec::new(),
        };
        times.observe(first);
        times
    }

    pub(super) fn observe(&mut self, exchange: &Exchange) {
        if exchange.entry.endpoint == self.endpoint
            && let Some(signed_at) = exchange.signed_at
        {
            self.attempts.push(Attempt {
                began: exchange.began.as_secs_f64(),
                ended: exchange.ended.as_secs_f64(),
                signed_at: signed_at as f64,
            });
        }
    }

    pub(super) fn check(&self) -> Check {
        let ages = stale_ages(&self.attempts);
        ensure(
            ages.len() < STALE_RETRIES_MIN,
            "retries that are signed when they are sent (SIGN-4)",
            format_args!(
                "{} retries that were signed before their backoff, up to {:.0} s earlier",
                ages.len(),
                ages.iter().copied().fold(0.0, f64::max)
            ),
        )
    }
}

/// The age of each timestamp that is as old as the wait before its request. The first attempt shows
/// the agent's clock.
fn stale_ages(attempts: &[Attempt]) -> Vec<f64> {
    let pairs = attempts.iter().zip(attempts.iter().skip(1));
    let ages = pairs.filter_map(|(previous, retry)| {
        let first = attempts[0];
        let wait = retry.began - previous.ended;
        let age = first.signed_at + (retry.began - first.began) - retry.signed_at;
        (wait >= WAIT_SECONDS_MIN && age >= wait - ERROR_SECONDS).then_some(age)
    });
    ages.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Counts the stale retries of an outage with these waits. `age` gives a timestamp's age from
    /// the wait before it.
    fn count_stale(waits: &[f64], age: impl Fn(f64) -> f64) -> usize {
        let mut now = 10.7;
        let attempts = [0.0].iter().chain(waits).map(|wait| {
            let began = now + wait;
            now = began + 0.1;
            Attempt {
                began,
                ended: now,
                signed_at: (1_800_000_000.0 + began - age(*wait)).floor(),
            }
        });
        stale_ages(&attempts.collect::<Vec<_>>()).len()
    }

    const WAITS: [f64; 7] = [0.5, 1.0, 2.0, 4.0, 8.0, 15.0, 15.0];

    #[test]
    fn a_retry_that_was_signed_before_its_wait_is_stale() {
        assert_eq!(count_stale(&WAITS, |wait| wait), 3);
    }

    #[test]
    fn neither_a_wrong_clock_nor_a_slow_request_is_stale() {
        assert_eq!(count_stale(&WAITS, |_| 45.0), 0);
        assert_eq!(count_stale(&WAITS, |wait| wait.min(1.9)), 0);
        assert_eq!(stale_ages(&[]).len(), 0);
    }
}
