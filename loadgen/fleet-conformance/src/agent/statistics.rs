//! Decides from an agent's waits, in its own seconds. Each test is sequential: it gets all waits so
//! far, and returns `None` while it needs more. A busy machine can delay a decision, but a pass
//! must hold whatever the machine has added to each wait.
//!
//! An outage fails if the sum of all waits, or of the last five, is below the lower quantile of
//! both full and decorrelated jitter. First waits fail if 18 of them are shorter than with full
//! jitter. `backoff` fails if a straight line passes within a quarter of 14 waits, or if no wait
//! exceeds 150 s within 45 min. `backoff` and `backoff-network` fail if no wait exceeds 45 s within
//! 700 s. `backoff-closed-port` fails if the agent is back within 10 s after each of seven outages.
//! The range of `sync-interval` fails if Wald's test decides for 35 % of intervals out of range,
//! against 10 %. A jitter check fails if two thirds of 18 to 54 waits lie closer together than a
//! correct agent's would.

#[cfg(test)]
mod error_rates;

use fleet::process::monitor::backoff::least_first_waits;

/// A measured wait, and the range of what the agent may have intended.
#[derive(Debug, Clone, Copy)]
pub(super) struct Wait {
    pub(super) measured: f64,
    pub(super) least: f64,
    pub(super) most: f64,
}

impl Wait {
    /// A wait that may include this delay.
    pub(super) fn new(measured: f64, delay: f64) -> Self {
        Self {
            measured,
            least: measured - delay,
            most: measured,
        }
    }
}

/// The number of waits from which jitter is evaluated, and the number at which a test is left
/// undecided.
pub(super) const SAMPLES: usize = 18;
pub(super) const SAMPLES_MAX: usize = 54;

/// The range of a sync interval and its middle (SYNC-1).
pub(super) const INTERVAL_SECONDS_MIN: f64 = 25.0;
pub(super) const INTERVAL_SECONDS_MAX: f64 = 35.0;
pub(super) const USUAL_INTERVAL_SECONDS: f64 = 30.0;
/// The longest wait of a backoff (ANS-8).
const BACKOFF_SECONDS_MAX: f64 = 300.0;
/// Waits count as constant if a uniform jitter is less likely than this to produce them.
const JITTER_PROBABILITY_MIN: f64 = 1e-4;

/// The narrowest uniform jitter that each case must pass.
pub(super) mod narrowest {
    pub(crate) const BACKOFF: f64 = 1.0;
    pub(crate) const INTERVAL: f64 = 2.0;
    pub(crate) const RETRY_AFTER: f64 = 5.0;
    pub(crate) const START: f64 = 10.0;
}

/// Whether the waits vary as much as with a uniform jitter of this width.
pub(super) fn has_jitter(waits: &[Wait], width: f64) -> Option<bool> {
    let latest = &waits[waits.len().checked_sub(SAMPLES)?..];
    // The other third may have delays that were not measured.
    let could_be_constant = latest.iter().any(|lowest| {
        let is_near = |it: &&Wait| it.most >= lowest.most && it.least <= lowest.most + 0.3 * width;
        latest.iter().filter(is_near).count() >= SAMPLES * 2 / 3
    });
    if !could_be_constant {
        return Some(true);
    }
    let mut sorted: Vec<_> = waits.iter().map(|it| it.measured).collect();
    sorted.sort_by(f64::total_cmp);
    let all = waits.len();
    let most = waits.len() * 2 / 3;
    let band = sorted
        .windows(most)
        .map(|it| it[most - 1] - it[0])
        .fold(width, f64::min);
    // Any wait can be the lowest of a band. Delays spread the waits further, which only lowers this
    // probability.
    let probability = all as f64 * binomial_tail(all - 1, most - 1, band / width);
    (probability < JITTER_PROBABILITY_MIN).then_some(false)
}

/// How far apart further waits like these can be, without the machine's delays.
pub(super) fn widest_spread(waits: &[Wait]) -> f64 {
    let range = |value: fn(&Wait) -> f64| {
        let values = waits.iter().map(value);
        values.clone().fold(f64::MIN, f64::max) - values.fold(f64::MAX, f64::min)
    };
    // Delays widen the first range, and overestimated delays the second. A sample is narrower than
    // its distribution.
    1.5 * range(|it| it.measured).min(range(|it| it.least))
}

/// The probability of at least `least` successes.
fn binomial_tail(trials: usize, least: usize, probability: f64) -> f64 {
    let mut combinations = 1.0;
    let mut sum = 0.0;
    for misses in 0..=trials - least {
        sum += combinations
            * probability.powi((trials - misses) as i32)
            * (1.0 - probability).powi(misses as i32);
        combinations *= (trials - misses) as f64 / (misses + 1) as f64;
    }
    sum
}

/// Whether sync intervals are from 25 to 35 s. This is Wald's test of 35 % out of range against the
/// 10 % that a machine may distort.
pub(super) fn is_in_range(intervals: &[Wait]) -> Option<bool> {
    const TOLERANCE: f64 = 0.25;
    const SHORTEST: f64 = INTERVAL_SECONDS_MIN - TOLERANCE;
    const LONGEST: f64 = INTERVAL_SECONDS_MAX + TOLERANCE;
    /// An interval that is known less precisely is not used.
    const UNCERTAINTY_MAX: f64 = 6.0;
    /// The shares of intervals that are out of range, with a defective agent and with a correct
    /// one.
    const DEFECTIVE_SHARE: f64 = 0.35;
    const DISTORTED_SHARE: f64 = 0.1;
    /// The likelihood ratios of a defect at which the test decides.
    const FAILING_RATIO: f64 = 5000.0;
    const PASSING_RATIO: f64 = 0.001;

    let mut ratio = 1.0;
    let mut precise = intervals
        .iter()
        .filter(|it| it.most - it.least <= UNCERTAINTY_MAX);
    precise.find_map(|interval| {
        let is_inside = (SHORTEST..=LONGEST).contains(&interval.measured);
        if !is_inside && interval.most >= SHORTEST && interval.least <= LONGEST {
            return None;
        }
        ratio *= if is_inside {
            (1.0 - DEFECTIVE_SHARE) / (1.0 - DISTORTED_SHARE)
        } else {
            DEFECTIVE_SHARE / DISTORTED_SHARE
        };
        match ratio {
            FAILING_RATIO.. => Some(false),
            ..=PASSING_RATIO => Some(true),
            _ => None,
        }
    })
}

/// Whether the first waits of separate outages are as long as those of a legal backoff.
pub(super) fn are_long_enough(waits: &[Wait]) -> Option<bool> {
    let latest = &waits[waits.len().checked_sub(SAMPLES)?..];
    let suffices = |bound: fn(&Wait) -> f64| {
        latest.iter().map(bound).sum::<f64>() >= least_first_waits(SAMPLES)
    };
    let is_certain = suffices(|it| it.least.max(0.0));
    (is_certain == suffices(|it| it.most)).then_some(is_certain)
}

/// A wait that a backoff must exceed, and the time that it has for that. Decorrelated jitter is the
/// slowest legal form.
#[derive(Clone, Copy)]
pub(super) struct Goal {
    pub(super) wait: f64,
    within: f64,
}

pub(super) const BEYOND_INTERVAL: Goal = Goal {
    wait: 45.0,
    within: 700.0,
};
pub(super) const HALF_OF_LIMIT: Goal = Goal {
    wait: 150.0,
    within: 2700.0,
};

pub(super) fn reaches(waits: &[Wait], goal: Goal) -> Option<bool> {
    if waits.iter().any(|it| it.least > goal.wait) {
        return Some(true);
    }
    let total: f64 = waits.iter().map(|it| it.least.max(0.0)).sum();
    (total >= goal.within && waits.iter().all(|it| it.most <= goal.wait)).then_some(false)
}

/// The number of waits after which [`is_curved`] has decided, unless delays prevent that.
pub(super) const CURVE_SAMPLES: usize = 14;

/// Whether the waits of one outage do not follow a straight line up to the limit of five minutes.
pub(super) fn is_curved(waits: &[Wait]) -> Option<bool> {
    if !fits_line(waits, |it| it.least) {
        return Some(true);
    }
    (waits.len() >= CURVE_SAMPLES && fits_line(waits, |it| it.measured)).then_some(false)
}

/// Whether a line passes within a quarter of each wait.
fn fits_line(waits: &[Wait], least: fn(&Wait) -> f64) -> bool {
    const TOLERANCE: f64 = 1.25;

    let range = |wait: &Wait| {
        let low = least(wait) / TOLERANCE;
        match wait.most * TOLERANCE {
            BACKOFF_SECONDS_MAX.. => (low, f64::INFINITY),
            high => (low, high),
        }
    };
    let mut slope_min = f64::NEG_INFINITY;
    let mut slope_max = f64::INFINITY;
    for (index, (low, high)) in waits.iter().map(range).enumerate() {
        let later = waits[index + 1..].iter().map(range);
        for (steps, (later_low, later_high)) in (1..).map(f64::from).zip(later) {
            slope_min = slope_min.max((later_low - high) / steps);
            slope_max = slope_max.min((later_high - low) / steps);
        }
    }
    slope_min <= slope_max
}

/// The lengths of the outages with a closed port. They differ, so that no schedule fits them all.
pub(super) const CLOSURES: [f64; 7] = [150.0, 170.0, 190.0, 150.0, 170.0, 190.0, 160.0];
pub(super) const SOON: f64 = 10.0;

/// Whether an agent backs off at a closed port, from how soon it was back after each of the
/// [`CLOSURES`].
pub(super) fn backs_off(returns: &[Wait]) -> Option<bool> {
    if returns.iter().any(|it| it.least > SOON) {
        return Some(true);
    }
    (returns.len() >= CLOSURES.len() && returns.iter().all(|it| it.most <= SOON)).then_some(false)
}
