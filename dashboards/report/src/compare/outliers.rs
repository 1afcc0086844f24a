//! Finds the baselines whose value of one statistic is far worse than the others'. A far better
//! value hides no regression, and stays.
//!
//! An outlier has more than twice the median response time or error rate, or less than 80 % of the
//! median throughput. It must also differ by more than the sampling error, and by more than five
//! times the baselines' median deviation.

use results::Quantity;

use super::Estimate;

/// An outlier is more than this many median absolute deviations from the median. On a machine that
/// varies widely, none is.
const DEVIATIONS_MAX: f64 = 5.0;
/// A few baselines can agree by chance, so an outlier must also differ by a margin. For a response
/// time or an error rate, that is this multiple of the median.
const RISE_MAX: f64 = 2.0;
/// The margin for a throughput, as a share of the median. Agents keep their pace on a busy machine,
/// so it varies little.
const THROUGHPUT_MIN: f64 = 0.8;

pub(super) struct Outlier {
    /// The number of the baseline.
    pub(super) baseline: usize,
    pub(super) value: Quantity,
    pub(super) median: Quantity,
}

/// Removes the outliers from one statistic of the numbered baselines. At least half of the values
/// remain.
pub(super) fn remove_outliers(estimates: &mut Vec<(usize, Estimate)>) -> Vec<Outlier> {
    if estimates.is_empty() {
        return Vec::new();
    }
    // Of two middle values, the better one is the median.
    estimates.sort_by(|(_, one), (_, other)| one.badness().total_cmp(&other.badness()));
    let middle = (estimates.len() - 1) / 2;
    let median = estimates[middle].1;
    let distance = |estimate: &Estimate| (estimate.value - median.value).abs();
    let mut distances: Vec<f64> = estimates.iter().map(|(_, it)| distance(it)).collect();
    distances.sort_by(f64::total_cmp);
    let is_outlier = |(_, estimate): &mut (usize, Estimate)| {
        is_far_worse(estimate, &median) && distance(estimate) > DEVIATIONS_MAX * distances[middle]
    };
    estimates
        .extract_if(.., is_outlier)
        .map(|(baseline, estimate)| Outlier {
            baseline,
            value: estimate.quantity,
            median: median.quantity,
        })
        .collect()
}

/// Whether it is worse by the margin, and beyond the sampling error of both runs.
fn is_far_worse(estimate: &Estimate, median: &Estimate) -> bool {
    if estimate.is_throughput() {
        estimate.value < THROUGHPUT_MIN * median.value && estimate.high < median.low
    } else {
        estimate.value > RISE_MAX * median.value && estimate.low > median.high
    }
}

#[cfg(test)]
mod tests {
    use results::Micros;

    use super::super::share;
    use super::*;

    /// The values that are removed.
    fn outliers(values: &[f64], estimate: impl Fn(f64) -> Estimate) -> Vec<f64> {
        let mut estimates = values.iter().copied().map(estimate).enumerate().collect();
        let removed = remove_outliers(&mut estimates);
        assert_eq!(estimates.len() + removed.len(), values.len());
        removed.iter().map(|it| values[it.baseline]).collect()
    }

    fn precise(quantity: Quantity, value: f64) -> Estimate {
        Estimate {
            quantity,
            value,
            low: value * 0.99,
            high: value * 1.01,
            is_approximate: false,
        }
    }

    #[test]
    fn slow_run_is_an_outlier_only_if_the_others_agree() {
        let time = |ms: f64| precise(Quantity::Micros(Micros::from_ms(ms as u64)), ms);
        assert_eq!(outliers(&[25.0, 60.0, 26.0, 24.0, 25.0], time), [60.0]);
        assert_eq!(outliers(&[900.0, 25.0], time), [900.0]);
        for usual in [
            &[][..],
            &[900.0],
            &[100.0, 110.0, 200.0],
            &[31.0, 40.0, 55.0, 80.0, 127.0],
            &[1.0, 25.0, 25.0, 26.0],
        ] {
            assert!(outliers(usual, time).is_empty(), "{usual:?}");
        }
    }

    #[test]
    fn low_throughput_is_an_outlier() {
        let rate = |value| precise(Quantity::PerSecond(value), value);
        assert_eq!(outliers(&[100.0, 55.0, 101.0], rate), [55.0]);
        assert_eq!(outliers(&[55.0, 100.0], rate), [55.0]);
        assert!(outliers(&[100.0, 90.0, 100.0, 300.0], rate).is_empty());
    }

    #[test]
    fn error_rate_is_an_outlier_beyond_sampling_error() {
        let of_200 = |value| share(value, 200.0);
        assert_eq!(outliers(&[0.0, 0.5, 0.0, 0.4], of_200), [0.4, 0.5]);
        assert!(outliers(&[0.0, 0.0, 0.01], of_200).is_empty());
        assert!(outliers(&[0.3, 0.31, 0.35], of_200).is_empty());
    }
}
