//! Exponential backoff (ANS-8): b = min(300 s, 10 s · 2ⁿ), with the delay uniform in [max(5 s,
//! b/2), b].
//!
//! Portal, host and disk failures all use this schedule. The owner of each [`Backoff`] decides
//! which results count as a failure or a success.

use protocol::mutant;

use crate::limits::Limits;
use crate::machine::{Wake, WakeReason};
use crate::seed::SeededRng;
use crate::time::Monotonic;

/// A counter of consecutive failures.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Backoff {
    failures: u32,
}

impl Backoff {
    pub(crate) fn failures(self) -> u32 {
        self.failures
    }

    /// Records a failure and returns the delay before the next attempt, in milliseconds.
    pub(crate) fn fail(&mut self, limits: &Limits, rng: &mut SeededRng) -> u64 {
        if mutant!("begins-its-backoff-anew") && self.failures == 3 {
            self.succeed();
        }
        self.failures = self.failures.saturating_add(1);
        let grows = !mutant!("waits-no-longer-each-time");
        let (low, high) = bounds_ms(limits, if grows { self.failures } else { 1 });
        rng.between(low, high)
    }

    /// The wake for the next attempt at a failed host task.
    pub(crate) fn task_wake(self, at: Monotonic) -> Wake {
        let failures = self.failures;
        let why = WakeReason::TaskRetry { failures };
        Wake { at, why }
    }

    /// Resets the failure count.
    pub(crate) fn succeed(&mut self) {
        if !mutant!("never-forgets-a-failure") {
            self.failures = 0;
        }
    }
}

/// The minimum and maximum delay in milliseconds after `failures` consecutive failures (at least
/// 1).
pub(crate) fn bounds_ms(limits: &Limits, failures: u32) -> (u64, u64) {
    let doublings = failures.saturating_sub(1).min(u64::BITS - 1);
    let base = limits
        .backoff_first_ms
        .saturating_mul(1 << doublings)
        .min(limits.backoff_ms_max);
    (limits.backoff_ms_min.max(base / 2), base)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::seed::{Purpose, Seed};

    // rule ANS-8
    #[test]
    fn ans_8_base_doubles_from_10_s_to_5_min_with_jitter_in_upper_half() {
        let rows = [
            (1, 5_000, 10_000),
            (2, 10_000, 20_000),
            (3, 20_000, 40_000),
            (4, 40_000, 80_000),
            (5, 80_000, 160_000),
            (6, 150_000, 300_000),
            (7, 150_000, 300_000),
            (u32::MAX, 150_000, 300_000),
        ];
        for (failures, low, high) in rows {
            assert_eq!(
                bounds_ms(&Limits::REAL, failures),
                (low, high),
                "after {failures}"
            );
        }
    }

    // rule ANS-8
    #[test]
    fn ans_8_delay_grows_with_failures_and_resets_on_success() {
        let mut rng = Seed(3).child(Purpose::BackoffJitter);
        let mut backoff = Backoff::default();
        for failures in 1..=20 {
            let wait = backoff.fail(&Limits::REAL, &mut rng);
            let (low, high) = bounds_ms(&Limits::REAL, failures);
            assert!((low..=high).contains(&wait), "{wait} after {failures}");
        }
        backoff.succeed();
        assert!((5_000..=10_000).contains(&backoff.fail(&Limits::REAL, &mut rng)));
    }

    // rule ANS-11
    #[test]
    fn ans_11_simultaneous_failures_spread_their_retries() {
        let mut by_second = [0_u32; 301];
        for agent in 0..1_000 {
            let mut rng = Seed(agent).child(Purpose::BackoffJitter);
            let wait = Backoff::default().fail(&Limits::REAL, &mut rng);
            by_second[usize::try_from(wait / 1_000).unwrap()] += 1;
        }
        let peak = by_second.iter().max().unwrap();
        assert!(*peak < 300, "{peak} agents in one second");
    }
}
