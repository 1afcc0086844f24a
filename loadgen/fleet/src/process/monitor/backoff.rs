//! How short the waits of a legal backoff can be.
//!
//! "Exponentially from 5 seconds up to 5 minutes, with jitter" admits full jitter, where any single
//! wait can be near zero, and decorrelated jitter, which can stay near 5 s for several attempts.
//! Only the sum of several waits can therefore be too short.

use std::ops::Range;

/// The probability that a legal agent violates [`least_sum`] at one retry.
const FALSE_ALARM_RATE: f64 = 1e-7;
/// The probability that a legal agent violates [`least_first_waits`].
const FIRST_WAITS_FALSE_ALARM_RATE: f64 = 1e-5;
const FIRST_SECONDS: f64 = 5.0;
const LONGEST_SECONDS: f64 = 300.0;

/// The value that a sum of uniform variables from zero to `widths` falls below with at most this
/// probability.
fn lower_quantile(widths: impl Iterator<Item = f64>, probability: f64) -> f64 {
    // P(sum ≤ s) ≤ sⁿ / (n! · ∏ widths), the volume of a simplex.
    let (count, log) = widths.fold((0.0, probability.ln()), |(count, log), width| {
        (count + 1.0, log + ((count + 1.0_f64) * width).ln())
    });
    if count > 0.0 {
        (log / count).exp()
    } else {
        0.0
    }
}

/// The least sum of the first `count` waits in an outage, in the agent's seconds.
pub fn least_total(count: u32) -> f64 {
    least_sum(0..count)
}

/// The least sum of these waits in an outage, which are numbered from 0.
pub(super) fn least_sum(waits: Range<u32>) -> f64 {
    let ceiling = |number| (FIRST_SECONDS * f64::from(number).exp2()).min(LONGEST_SECONDS);
    let full = lower_quantile(waits.clone().map(ceiling), FALSE_ALARM_RATE);
    // Each wait after the first is uniform from 5 s to at least 15 s.
    let ranges = waits.clone().skip(1).map(|_| 2.0 * FIRST_SECONDS);
    let decorrelated =
        FIRST_SECONDS * waits.len() as f64 + lower_quantile(ranges, FALSE_ALARM_RATE);
    full.min(decorrelated)
}

/// The least sum of the first waits of `count` outages. Full jitter gives the shortest.
pub fn least_first_waits(count: usize) -> f64 {
    lower_quantile(
        std::iter::repeat_n(FIRST_SECONDS, count),
        FIRST_WAITS_FALSE_ALARM_RATE,
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles_match_the_exact_distribution() {
        assert!((lower_quantile([5.0].into_iter(), 0.01) - 0.05).abs() < 1e-9);
        assert!((lower_quantile([1.0, 1.0].into_iter(), 0.125) - 0.5).abs() < 1e-9);
    }

    #[test]
    fn constant_waits_become_too_short() {
        let first_failure =
            |wait: f64| (1..100).find(|it| wait * f64::from(*it) < least_total(*it));
        assert_eq!([0.1, 1.0, 5.0].map(first_failure), [4, 7, 10].map(Some));
    }
}
