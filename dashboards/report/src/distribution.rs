//! The distribution of the response times of successful requests in the measurement window.

use protocol::endpoint::Endpoint;
use results::{Histogram, Micros, Quantity, RunResult, grouped};
use serde_json::{Value, json};

const BINS_MAX: u64 = 12;
/// If the slowest response took this many times as long as the fastest, the bins grow
/// geometrically.
const WIDE_RANGE: u64 = 20;

struct Bin {
    bound: Micros,
    count: u64,
    /// The samples in this bin and in all earlier ones.
    cumulative: u64,
}

/// The response times of one endpoint, or of all.
pub(crate) fn successes(result: &RunResult, endpoint: Option<Endpoint>) -> Histogram {
    let mut histogram = Histogram::new();
    for (candidate, outcome, cell) in result.samples.cells() {
        if outcome.is_success() && endpoint.is_none_or(|it| it == candidate) {
            histogram.add(&cell.response);
        }
    }
    histogram
}

/// Round upper bounds for bins that cover `min` to `max`, in µs.
fn bounds(min: u64, max: u64) -> Vec<u64> {
    let round = || (0..14).flat_map(|power| [1, 2, 5].map(|it| it * 10_u64.pow(power)));
    if max / min.max(1) >= WIDE_RANGE {
        let last = round().find(|it| *it >= max).unwrap_or(max);
        return round().filter(|it| (min..=last).contains(it)).collect();
    }
    // Durations are printed with three digits, so narrower bins would have equal labels.
    let narrowest = (max - min).div_ceil(BINS_MAX).max(max / 100);
    let step = round().find(|it| *it >= narrowest).unwrap_or(max);
    (min.div_ceil(step)..=max.div_ceil(step))
        .map(|it| it * step)
        .collect()
}

/// The rows of a histogram. Each counts the samples above the previous row's bound, up to its own.
pub(crate) fn bins(histogram: &Histogram) -> Vec<Value> {
    let (Some(min), Some(max)) = (histogram.at_rank(1), histogram.max()) else {
        return Vec::new();
    };
    let total = histogram.count();
    let mut previous = 0;
    let mut rows = Vec::new();
    for bound in bounds(min.0, max.0).into_iter().map(Micros) {
        let within = histogram.count_within(bound);
        if previous < total {
            rows.push(Bin {
                bound,
                count: within - previous,
                cumulative: within,
            });
        }
        previous = within;
    }
    let highest = rows.iter().map(|bin| bin.count).max().unwrap_or(1);
    let row = |bin: Bin| {
        json!({
            "bound": bin.bound.to_string(),
            "count": grouped(bin.count),
            "cumulative": Quantity::Share(bin.cumulative as f64 / total as f64).to_string(),
            // Rounding up keeps a single outlier visible.
            "percent": (100.0 * bin.count as f64 / highest as f64).ceil(),
        })
    };
    rows.into_iter().map(row).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rows(samples_us: &[u64]) -> String {
        let mut histogram = Histogram::new();
        samples_us
            .iter()
            .for_each(|it| histogram.record(Micros(*it)));
        let rows = bins(&histogram)
            .into_iter()
            .map(|it| format!("{}: {}", it["bound"], it["count"]).replace('"', ""));
        rows.collect::<Vec<_>>().join(", ")
    }

    #[test]
    fn every_sample_is_in_one_bin() {
        assert_eq!(rows(&[]), "");
        assert_eq!(rows(&[0]), "0 s: 1");
        assert_eq!(rows(&[100_000, 100_000]), "101 ms: 2");
        assert_eq!(
            rows(&[101, 110, 111, 180]),
            "110 µs: 2, 120 µs: 1, 130 µs: 0, 140 µs: 0, 150 µs: 0, 160 µs: 0, 170 µs: 0, 180 µs: 1"
        );
        assert_eq!(
            rows(&[900, 1_500, 1_600, 30_000]),
            "1 ms: 1, 2 ms: 2, 5 ms: 0, 10 ms: 0, 20 ms: 0, 50 ms: 1"
        );
    }
}
