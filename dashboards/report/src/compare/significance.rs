//! Tests whether a statistic differs between two runs by more than sampling error.
//!
//! Each statistic becomes a question about two shares, which Fisher's exact test answers for any
//! number of samples. For a percentile, these are the shares of the requests that took longer than
//! the time halfway between the two values.
//!
//! A comparison has a dozen rows, so each needs strong evidence. A few samples cannot give that,
//! however slow they are. Weaker evidence therefore counts if the change is large, which chance
//! seldom makes it.
//!
//! The test assumes independent requests. Those of one burst all suffer from the same short stall,
//! so only a large change of their times counts.

use results::{Histogram, Micros};
use serde::{Serialize, Serializer};

use super::Estimate;

/// The evidence that a change needs.
struct Level {
    /// The larger value as a multiple of the smaller one.
    factor_min: f64,
    /// The one-sided p-value.
    chance_max: f64,
}

/// Five requests against none reach this level.
const LARGE: Level = Level {
    factor_min: 4.0,
    chance_max: 0.05,
};

/// A change that reaches one of these is real.
const SIGNIFICANT: [Level; 2] = [
    Level {
        factor_min: 1.0,
        chance_max: 0.005,
    },
    LARGE,
];

/// A change that reaches one of these is probably real. Three requests against none reach the
/// second.
const PROBABLE: [Level; 2] = [
    Level {
        factor_min: 2.0,
        chance_max: 0.02,
    },
    Level {
        factor_min: 4.0,
        chance_max: 0.15,
    },
];

/// Even on an idle machine, the response times of identical live runs differ by up to about a
/// millisecond. A smaller change than this counts only if it reaches [`DRIFT_FACTOR_MAX`].
const DRIFT_SECONDS_MAX: f64 = 0.0015;
const DRIFT_FACTOR_MAX: f64 = 2.0;
/// The generator's lateness shows how much its machine delays a thread. Such a delay hits a request
/// twice: before it is sent, and before its response is read.
const DELAYS_PER_REQUEST: f64 = 2.0;

/// With fewer requests, even the loss of all of them is hardly significant.
const REQUESTS_MIN: u64 = 10;
/// Less likely outcomes add nothing to a sum of probabilities.
const NEGLIGIBLE_WEIGHT: f64 = 1e-18;

/// What two runs show about one statistic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Assessment {
    Better,
    Worse,
    /// Much worse, in too few samples to be sure.
    ProbablyWorse,
    WithinNoise,
    TooFewSamples,
}

impl Assessment {
    pub fn label(self) -> &'static str {
        match self {
            Self::Better => "better",
            Self::Worse => "worse",
            Self::WithinNoise => "within noise",
            Self::ProbablyWorse | Self::TooFewSamples => "too few samples",
        }
    }
}

impl Serialize for Assessment {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.label())
    }
}

/// The requests from which a statistic was computed.
#[derive(Clone)]
pub(super) enum Sample {
    Times(Histogram),
    /// The times for `p1`. The few fastest requests of a small sample vary like any others.
    FastestTimes(Histogram),
    /// Results up to 0.6.0 have only the estimate for the warm-up.
    ApproximateTimes,
    /// The successes among the microseconds of the window, which makes the test that of two Poisson
    /// rates.
    Throughput(Proportion),
    Errors(Proportion),
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Proportion {
    pub(super) hits: u64,
    pub(super) total: u64,
}

/// One statistic of one run.
#[derive(Clone)]
pub(super) struct Measured {
    pub(super) estimate: Estimate,
    pub(super) sample: Sample,
    /// Whether the sample has the times of requests that were all sent at once.
    pub(super) is_burst: bool,
    /// For the times of a live run, the same percentile of the generator's lateness.
    pub(super) lateness: Option<Micros>,
}

impl Measured {
    pub(super) fn new(estimate: Estimate, sample: Sample) -> Self {
        Self {
            estimate,
            sample,
            is_burst: false,
            lateness: None,
        }
    }

    fn is_worse_than(&self, other: &Self) -> bool {
        self.estimate.badness() > other.estimate.badness()
    }

    fn has_few_samples(&self) -> bool {
        match &self.sample {
            Sample::Times(_) | Sample::ApproximateTimes => self.estimate.high.is_infinite(),
            Sample::FastestTimes(_) => self.estimate.low == 0.0 && self.estimate.value > 0.0,
            Sample::Throughput(successes) => successes.hits < REQUESTS_MIN,
            Sample::Errors(errors) => errors.total < REQUESTS_MIN,
        }
    }
}

/// Assesses a candidate against the `best` and the `worst` baseline. Any value between the two is
/// noise.
pub(super) fn assess(best: &Measured, worst: &Measured, candidate: &Measured) -> Assessment {
    let has_few_samples = worst.has_few_samples() || candidate.has_few_samples();
    if has_few_samples && matches!(candidate.sample, Sample::FastestTimes(_)) {
        return Assessment::TooFewSamples;
    }
    let nearest = if candidate.is_worse_than(worst) {
        worst
    } else {
        best
    };
    if nearest.is_burst
        && candidate.is_burst
        && !Change::between(nearest, candidate).reaches(&[LARGE])
    {
        return Assessment::TooFewSamples;
    }

    if candidate.is_worse_than(worst) {
        let change = Change::between(worst, candidate);
        if change.reaches(&SIGNIFICANT) {
            return Assessment::Worse;
        }
        if change.reaches(&PROBABLE) {
            return Assessment::ProbablyWorse;
        }
    }
    if best.is_worse_than(candidate) && Change::between(best, candidate).reaches(&SIGNIFICANT) {
        Assessment::Better
    } else if has_few_samples {
        Assessment::TooFewSamples
    } else {
        Assessment::WithinNoise
    }
}

/// The size of a difference, and how often sampling error alone would cause it.
struct Change {
    factor: f64,
    chance: f64,
}

impl Change {
    fn between(one: &Measured, other: &Measured) -> Self {
        let (lower, higher) = if one.estimate.value < other.estimate.value {
            (one, other)
        } else {
            (other, one)
        };
        let chance = match (&lower.sample, &higher.sample) {
            (Sample::Times(fast), Sample::Times(slow))
            | (Sample::FastestTimes(fast), Sample::FastestTimes(slow)) => {
                let seconds = lower.estimate.value.midpoint(higher.estimate.value);
                let halfway = Micros((seconds * 1e6) as u64);
                chance_of_excess(slower_than(fast, halfway), slower_than(slow, halfway))
            }
            (Sample::Throughput(few), Sample::Throughput(many))
            | (Sample::Errors(few), Sample::Errors(many)) => chance_of_excess(*few, *many),
            // Without the times, only separate intervals show a difference.
            _ if lower.estimate.high < higher.estimate.low => 0.0,
            _ => 1.0,
        };
        let factor = higher.estimate.value / lower.estimate.value;
        let may_be_drift = factor < DRIFT_FACTOR_MAX
            && drift_seconds_max(lower, higher)
                .is_some_and(|it| higher.estimate.value - lower.estimate.value < it);
        Self {
            factor,
            chance: if may_be_drift { 1.0 } else { chance },
        }
    }

    fn reaches(&self, levels: &[Level]) -> bool {
        levels
            .iter()
            .any(|level| self.factor >= level.factor_min && self.chance <= level.chance_max)
    }
}

/// How much of the rise from `lower` to `higher` the machine can explain, if they are the times of
/// live runs.
fn drift_seconds_max(lower: &Measured, higher: &Measured) -> Option<f64> {
    let extra_lateness = higher.lateness?.since(lower.lateness?);
    Some(DRIFT_SECONDS_MAX + DELAYS_PER_REQUEST * extra_lateness.as_seconds())
}

fn slower_than(times: &Histogram, limit: Micros) -> Proportion {
    Proportion {
        hits: times.count() - times.count_within(limit),
        total: times.count(),
    }
}

/// Fisher's exact test: the probability that `many` gets at least its hits, if the hits of both are
/// dealt at random.
fn chance_of_excess(few: Proportion, many: Proportion) -> f64 {
    let hits = few.hits.saturating_add(many.hits);
    let possible = hits.saturating_sub(few.total)..=hits.min(many.total);
    let [all_hits, few_total, many_total] = [hits, few.total, many.total].map(|it| it as f64);
    // The hypergeometric probability of `count + 1`, divided by that of `count`.
    let step = |count: u64| {
        let count = count as f64;
        (all_hits - count) * (many_total - count)
            / ((count + 1.0) * (few_total - all_hits + count + 1.0))
    };

    // Weights relative to the likeliest count cannot overflow.
    let likeliest = ((all_hits + 1.0) * (many_total + 1.0) / (few_total + many_total + 2.0)) as u64;
    let upwards = (likeliest..*possible.end()).scan(1.0, |weight, count| {
        *weight *= step(count);
        (*weight > NEGLIGIBLE_WEIGHT).then_some((count + 1, *weight))
    });
    let downwards = (*possible.start()..likeliest)
        .rev()
        .scan(1.0, |weight, count| {
            *weight /= step(count);
            (*weight > NEGLIGIBLE_WEIGHT).then_some((count, *weight))
        });

    let mut total = 0.0;
    let mut tail = 0.0;
    for (count, weight) in upwards.chain(downwards).chain([(likeliest, 1.0)]) {
        total += weight;
        if count >= many.hits {
            tail += weight;
        }
    }
    tail / total
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exact_test_gives_the_hypergeometric_tail() {
        let chance = |[few, many]: [(u64, u64); 2]| {
            let [few, many] = [few, many].map(|(hits, total)| Proportion { hits, total });
            format!("{:.4}", chance_of_excess(few, many))
        };
        // Fisher's tea tasting: 17 of 70 and 1 of 70.
        assert_eq!(chance([(1, 4), (3, 4)]), "0.2429");
        assert_eq!(chance([(0, 4), (4, 4)]), "0.0143");
        assert_eq!(chance([(0, 50), (5, 54)]), "0.0344");
        assert_eq!(chance([(0, 50), (0, 50)]), "1.0000");
        assert_eq!(chance([(9, 9), (9, 9)]), "1.0000");
        // Ten coins, and then a difference of 1.96 standard deviations.
        let seconds = 1_000_000_000_000;
        assert_eq!(chance([(1, seconds), (9, seconds)]), "0.0107");
        assert_eq!(
            chance([(49_990_200, seconds), (50_009_800, seconds)]),
            "0.0250"
        );
    }
}
