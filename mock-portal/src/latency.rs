//! Server-side latencies by endpoint, from receiving the request head to handing over the response.
//!
//! They exclude the network, queueing and TLS, so any extra latency that a client measures comes
//! from those.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use protocol::endpoint::Endpoint;
use results::{ByLabel, Histogram, Micros};
use schemars::JsonSchema;
use serde::Serialize;

/// Latency distributions by endpoint, in constant memory.
#[derive(Debug, Default)]
pub struct Latencies(Mutex<ByLabel<Endpoint, Distribution>>);

/// A histogram and the exact sum of its samples.
#[derive(Debug, Clone, Default, PartialEq)]
struct Distribution {
    histogram: Histogram,
    sum_us: u64,
}

/// The latencies of one endpoint as Prometheus histogram buckets.
#[derive(Debug, Clone, PartialEq)]
pub struct Buckets {
    pub sum_seconds: f64,
    pub count: u64,
    /// Each bucket's upper bound in seconds and its non-cumulative count.
    pub within: Vec<(f64, u64)>,
}

/// Bucket bounds in microseconds. A sync takes tens of microseconds, and half a second indicates a
/// fault.
const BOUNDS_US: [u64; 12] = [
    25, 50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000, 50_000, 100_000, 500_000,
];

/// Summary of a latency distribution.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
pub struct LatencyLine {
    /// The endpoint.
    pub endpoint: Endpoint,
    /// The number of samples.
    pub count: u64,
    /// The median in microseconds.
    pub p50_us: u64,
    /// The 99th percentile in microseconds.
    pub p99_us: u64,
    /// The slowest, in microseconds.
    pub max_us: u64,
}

impl Latencies {
    pub fn record(&self, endpoint: Endpoint, latency: Duration) {
        let micros = Micros::from(latency);
        let mut distributions = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let distribution = &mut distributions[endpoint];
        distribution.histogram.record(micros);
        distribution.sum_us = distribution.sum_us.saturating_add(micros.0);
    }

    /// Returns a summary for each endpoint that has samples.
    pub fn lines(&self) -> Vec<LatencyLine> {
        let distributions = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let line = |(endpoint, distribution): (Endpoint, &Distribution)| {
            let histogram = &distribution.histogram;
            let quantile = |share| histogram.quantile(share).map(|micros| micros.0);
            Some(LatencyLine {
                endpoint,
                count: histogram.count(),
                p50_us: quantile(0.5)?,
                p99_us: quantile(0.99)?,
                max_us: histogram.max()?.0,
            })
        };
        distributions.iter().filter_map(line).collect()
    }

    /// Returns the buckets of each endpoint that has samples.
    pub fn buckets(&self) -> Vec<(Endpoint, Buckets)> {
        let distributions = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let buckets = |(endpoint, distribution): (Endpoint, &Distribution)| {
            let histogram = &distribution.histogram;
            let mut previous = 0;
            let within = BOUNDS_US.map(|bound| {
                let cumulative = histogram.count_within(Micros(bound));
                let count = cumulative - previous;
                previous = cumulative;
                (Micros(bound).as_seconds(), count)
            });
            let buckets = Buckets {
                sum_seconds: Micros(distribution.sum_us).as_seconds(),
                count: histogram.count(),
                within: within.to_vec(),
            };
            (endpoint, buckets)
        };
        let has_samples =
            |(_, distribution): &(Endpoint, &Distribution)| !distribution.histogram.is_empty();
        distributions
            .iter()
            .filter(has_samples)
            .map(buckets)
            .collect()
    }

    pub fn clear(&self) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = ByLabel::default();
    }
}
