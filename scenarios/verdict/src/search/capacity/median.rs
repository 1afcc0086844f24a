//! Compares the median response times of two measurements.

use results::capacity::Measurement;

/// The fewest responses that give a reliable median.
pub(super) const SAMPLES_MIN: u64 = 20;
/// A smaller increase is ignored, regardless of its ratio.
const INCREASE_SECONDS_MIN: f64 = 0.002;

/// The median response time of a measurement, and its uncertainty.
#[derive(Debug, Clone, Copy)]
pub(super) struct Median {
    pub(super) seconds: f64,
    standard_error: f64,
    lateness_p99: f64,
}

impl Median {
    pub(super) fn of(step: &Measurement) -> Option<Self> {
        let response = step.response?;
        // The formulas of a normal distribution. They overestimate the error if the tail is long.
        let deviation = response.p95.since(response.p50).as_seconds() / 1.645;
        Some(Self {
            seconds: response.p50.as_seconds(),
            standard_error: 1.253 * deviation / (response.count.max(1) as f64).sqrt(),
            lateness_p99: step.lateness_p99.unwrap_or_default().as_seconds(),
        })
    }

    /// The standard error of the difference of two medians.
    pub(super) fn error_against(self, other: Self) -> f64 {
        self.standard_error.hypot(other.standard_error)
    }

    /// Whether this is at least `factor` times `other`, and larger by more than chance or the
    /// generator's lateness explain.
    pub(super) fn exceeds(self, other: Self, factor: f64) -> bool {
        let noise = f64::max(2.0 * self.error_against(other), self.lateness_p99);
        self.seconds >= factor * other.seconds
            && self.seconds - other.seconds >= noise.max(INCREASE_SECONDS_MIN)
    }
}

/// Whether both steps have a median, and that of `step` [exceeds](Median::exceeds) that of `other`
/// by `factor`.
pub(super) fn is_slower(step: &Measurement, other: &Measurement, factor: f64) -> bool {
    let medians = Median::of(step).zip(Median::of(other));
    medians.is_some_and(|(median, other)| median.exceeds(other, factor))
}
