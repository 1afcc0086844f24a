//! The current time bucket: one second, or the series' bucket width in a long run. Requests are
//! counted here first, and the totals are added to the time series when the bucket ends.
//!
//! Recording a request therefore costs only a few increments of adjacent counters, regardless of
//! the amount of stored data, and a nearly empty bucket is cheap to flush.

use protocol::endpoint::Endpoint;

use crate::base::label::ByLabel;
use crate::base::micros::Micros;
use crate::recording::traffic::counters::EndpointCounters;
use crate::recording::traffic::latencies::DenseBins;
use crate::recording::traffic::samples::Sample;
use crate::recording::traffic::series::Width;

/// One worker's counts for one time bucket.
#[derive(Debug, Clone, PartialEq, Default)]
pub(crate) struct Bucket {
    start: Micros,
    length: Micros,
    /// Delay from scheduled to actual start, for requests that finished in this bucket.
    pub(crate) lateness: DenseBins,
    endpoints: ByLabel<Endpoint, EndpointMetrics>,
}

/// The counts of one endpoint in a bucket.
#[derive(Debug, Clone, PartialEq, Default)]
pub(crate) struct EndpointMetrics {
    /// Whether any request was counted.
    is_used: bool,
    pub(crate) counters: EndpointCounters,
    /// Time from scheduled start to last byte received, for successful requests.
    pub(crate) response: DenseBins,
    /// Time from first byte sent to last byte received, for successful requests.
    pub(crate) service: DenseBins,
}

impl Bucket {
    pub(crate) fn start(&self) -> Micros {
        self.start
    }

    #[inline]
    pub(crate) fn contains(&self, at: Micros) -> bool {
        at.0.wrapping_sub(self.start.0) < self.length.0
    }

    /// Counts a request that was scheduled in this bucket.
    #[inline]
    pub(crate) fn planned(&mut self, endpoint: Endpoint) {
        self.endpoint_mut(endpoint).counters.planned += 1;
    }

    /// Counts a request that started in this bucket.
    #[inline]
    pub(crate) fn started(&mut self, endpoint: Endpoint) {
        self.endpoint_mut(endpoint).counters.started += 1;
    }

    /// Counts a request that finished in this bucket.
    #[inline]
    pub(crate) fn ended(&mut self, sample: &Sample) {
        let metrics = self.count_end(sample);
        if sample.outcome.is_success() {
            metrics.response.record(sample.ended.since(sample.intended));
            if let Some(first_byte_out) = sample.first_byte_out {
                metrics.service.record(sample.ended.since(first_byte_out));
            }
        }
    }

    /// Counts the end of a request without its latency.
    #[inline]
    pub(crate) fn count_end(&mut self, sample: &Sample) -> &mut EndpointMetrics {
        self.lateness.record(sample.started.since(sample.intended));
        let metrics = self.endpoint_mut(sample.endpoint);
        metrics.counters.ended[sample.outcome] += 1;
        metrics
    }

    #[inline]
    fn endpoint_mut(&mut self, endpoint: Endpoint) -> &mut EndpointMetrics {
        let metrics = &mut self.endpoints[endpoint];
        metrics.is_used = true;
        metrics
    }

    /// The endpoints with any counts.
    pub(crate) fn endpoints(&self) -> impl Iterator<Item = (Endpoint, &EndpointMetrics)> {
        self.endpoints.iter().filter(|(_, metrics)| metrics.is_used)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.endpoints().next().is_none()
    }

    pub(crate) fn clear(&mut self) {
        self.lateness.clear();
        for metrics in self.endpoints.values_mut().filter(|it| it.is_used) {
            metrics.is_used = false;
            metrics.counters.clear();
            metrics.response.clear();
            metrics.service.clear();
        }
    }

    /// Clears the bucket and moves it to the interval that contains `at`.
    pub(crate) fn reset_to(&mut self, at: Micros, width: Width) {
        self.clear();
        self.length = Micros::from_seconds(width.seconds());
        self.start = Micros(at.0 - at.0 % self.length.0);
    }

    /// A bucket with one finished request.
    #[cfg(test)]
    pub(crate) fn from_sample(sample: &Sample) -> Self {
        let mut bucket = Bucket::default();
        bucket.reset_to(sample.ended, Width::default());
        bucket.ended(sample);
        bucket
    }
}
