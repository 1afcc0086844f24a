//! The load and the response time of a run, each as one line of text.

use std::cmp::Reverse;

use protocol::endpoint::Endpoint;

use crate::base::micros::{Micros, Window};
use crate::base::text::sparkline;
use crate::judging::evaluation::Quantity;
use crate::judging::statistics::Peak;
use crate::recording::traffic::latencies::LatencyKind;
use crate::recording::traffic::series::Series;

const COLUMNS_MAX: usize = 60;

/// The request rate and the response time over the whole run, in columns that cover the same times.
pub fn sparklines(series: &Series) -> Vec<String> {
    load(series).into_iter().chain(latency(series)).collect()
}

fn whole_run(series: &Series) -> Window {
    Window::up_to(series.bucket_start(series.len()))
}

fn load(series: &Series) -> Option<String> {
    let peak = Peak::of(whole_run(series), whole_run(series), series)?;
    Some(format!(
        "load:    {}  0 to {}, peak at {}",
        series.sparkline(COLUMNS_MAX),
        Quantity::PerSecond(peak.per_second),
        peak.at
    ))
}

/// Shows only the endpoint with the most successes, because a changing mix of endpoints would look
/// like a trend.
fn latency(series: &Series) -> Option<String> {
    let successes = |endpoint: Endpoint| -> u64 {
        let outcomes = series.ended_during(whole_run(series), Some(endpoint));
        let successes = outcomes.counted().filter(|(it, _)| it.is_success());
        successes.map(|(_, count)| count).sum()
    };
    let endpoint = Endpoint::ALL
        .iter()
        .copied()
        .min_by_key(|it| Reverse(successes(*it)))?;

    let latencies = series.latencies();
    let buckets_per_column = series.len().div_ceil(COLUMNS_MAX).max(1);
    let p95 = |first_bucket: usize| {
        // Latencies have wider buckets than the series, so the column is widened to whole ones.
        let width = Micros::from_seconds(latencies.width_seconds()).0;
        let from = series.bucket_start(first_bucket).0;
        let until = series.bucket_start(first_bucket + buckets_per_column).0;
        let window = Window {
            from: Micros(from / width * width),
            until: Micros(until.div_ceil(width).saturating_mul(width)),
        };
        let time = latencies.quantile(LatencyKind::Response(Some(endpoint)), window, 0.95);
        time.map_or(0, |it| it.0)
    };
    let first_buckets = (0..series.len()).step_by(buckets_per_column);
    let columns: Vec<u64> = first_buckets.map(p95).collect();
    let slowest = columns.iter().copied().max().filter(|it| *it > 0)?;
    let slowest_column = columns.iter().position(|it| *it == slowest)?;
    Some(format!(
        "latency: {}  0 to {} ({endpoint} p95), peak at {}",
        sparkline(&columns),
        Micros(slowest),
        series.bucket_start(slowest_column * buckets_per_column)
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::recording::traffic::bucket::Bucket;
    use crate::recording::traffic::samples::Sample;
    use protocol::outcome::Outcome;

    /// A series with one request for each second and duration in ms.
    fn add(series: &mut Series, endpoint: Endpoint, outcome: Outcome, requests: &[(u64, u64)]) {
        for (second, duration) in requests {
            let at = Micros::from_seconds(*second);
            let mut bucket = Bucket::from_sample(&Sample {
                endpoint,
                outcome,
                intended: at,
                started: at,
                first_byte_out: Some(at),
                ended: at + Micros::from_ms(*duration),
                connect: None,
            });
            bucket.started(endpoint);
            series.add_bucket(&bucket);
        }
    }

    #[test]
    fn latency_is_that_of_the_busiest_endpoint_and_states_its_scale() {
        let mut series = Series::new();
        let syncs = [(0, 10), (1, 10), (3, 230), (4, 500), (5, 10)];
        add(&mut series, Endpoint::Sync, Outcome::Ok, &syncs);
        add(&mut series, Endpoint::Enroll, Outcome::Ok, &[(0, 900)]);
        let expected = [
            "load:    @= ===  0 to 2/s, peak at 0 s",
            "latency: .. =@.  0 to 508 ms (sync p95), peak at 4 s",
        ];
        assert_eq!(sparklines(&series), expected);
    }

    #[test]
    fn long_run_has_no_gaps_and_keeps_its_peak() {
        let mut series = Series::new();
        let duration = |second| {
            if (2_000..2_010).contains(&second) {
                500
            } else {
                10
            }
        };
        let syncs: Vec<_> = (0..3_000).map(|it| (it, duration(it))).collect();
        add(&mut series, Endpoint::Sync, Outcome::Ok, &syncs);
        let line = format!("{}@{}", ".".repeat(40), ".".repeat(19));
        assert_eq!(
            latency(&series).unwrap(),
            format!("latency: {line}  0 to 508 ms (sync p95), peak at 33 min 20 s")
        );
    }

    #[test]
    fn run_without_successes_has_no_latency() {
        let mut series = Series::new();
        assert_eq!(sparklines(&series), [""; 0]);
        add(&mut series, Endpoint::Sync, Outcome::Reset, &[(0, 10)]);
        assert_eq!(latency(&series), None);
    }
}
