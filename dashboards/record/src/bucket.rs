//! The bucket of time that runs: a second, or in a long run as many as a bucket of its series spans. A request is counted
//! here and nowhere else at first; once the bucket is over, its sums are added to whatever is kept by the second.
//!
//! So telling a request costs a few increments of counters that are close to each other, however much is kept, and a bucket
//! in which little happens costs little.

use protocol::endpoint::Endpoint;

use crate::account::Line;
use crate::label::ByLabel;
use crate::latencies::Counters;
use crate::micros::Micros;
use crate::samples::Sample;
use crate::series::Width;

/// What one worker has counted of one bucket.
#[derive(Debug, Clone, PartialEq, Default)]
pub(crate) struct Bucket {
    /// The start time.
    from: Micros,
    length: Micros,
    /// Intended → started, of requests that ended in it.
    pub(crate) lateness: Counters,
    calls: ByLabel<Endpoint, Calls>,
}

/// What was counted of the requests of one endpoint.
#[derive(Debug, Clone, PartialEq, Default)]
pub(crate) struct Calls {
    /// Whether anything was.
    any: bool,
    /// Requests that were due, were started and ended.
    pub(crate) line: Line,
    /// Intended → last byte in, of those that got what they asked for.
    pub(crate) response: Counters,
    /// First byte out → last byte in, of the same.
    pub(crate) service: Counters,
}

impl Bucket {
    /// The start time.
    pub(crate) fn from(&self) -> Micros {
        self.from
    }

    /// Whether a moment is in it.
    #[inline]
    pub(crate) fn holds(&self, at: Micros) -> bool {
        at.0.wrapping_sub(self.from.0) < self.length.0
    }

    /// Counts a request that was due in it.
    #[inline]
    pub(crate) fn planned(&mut self, endpoint: Endpoint) {
        self.of(endpoint).line.planned += 1;
    }

    /// Counts a request that was started in it.
    #[inline]
    pub(crate) fn started(&mut self, endpoint: Endpoint) {
        self.of(endpoint).line.started += 1;
    }

    /// Counts a request that ended in it.
    #[inline]
    pub(crate) fn ended(&mut self, sample: &Sample) {
        let calls = self.count_end(sample);
        if sample.outcome.is_success() {
            calls.response.count(sample.ended.since(sample.intended));
            if let Some(first_byte_out) = sample.first_byte_out {
                calls.service.count(sample.ended.since(first_byte_out));
            }
        }
    }

    /// Counts the end of a request without its latency.
    #[inline]
    pub(crate) fn count_end(&mut self, sample: &Sample) -> &mut Calls {
        self.lateness.count(sample.started.since(sample.intended));
        let calls = self.of(sample.endpoint);
        calls.line.ended[sample.outcome] += 1;
        calls
    }

    #[inline]
    fn of(&mut self, endpoint: Endpoint) -> &mut Calls {
        let calls = &mut self.calls[endpoint];
        calls.any = true;
        calls
    }

    /// The endpoints of which anything was counted.
    pub(crate) fn calls(&self) -> impl Iterator<Item = (Endpoint, &Calls)> {
        self.calls.iter().filter(|(_, calls)| calls.any)
    }

    /// Whether nothing was counted.
    pub(crate) fn is_empty(&self) -> bool {
        self.calls().next().is_none()
    }

    /// Forgets what it counted.
    pub(crate) fn clear(&mut self) {
        self.lateness.clear();
        for (_, calls) in self.calls.iter_mut().filter(|(_, calls)| calls.any) {
            calls.any = false;
            calls.line.clear();
            calls.response.clear();
            calls.service.clear();
        }
    }

    /// Becomes the bucket of a moment, which it is not yet, with nothing counted.
    pub(crate) fn become_that_of(&mut self, at: Micros, width: Width) {
        self.clear();
        self.length = Micros::from_seconds(width.seconds());
        self.from = Micros(at.0 - at.0 % self.length.0);
    }

    /// One that has counted the end of one request.
    #[cfg(test)]
    pub(crate) fn of_one(sample: &Sample) -> Self {
        let mut bucket = Bucket::default();
        bucket.become_that_of(sample.ended, Width::default());
        bucket.ended(sample);
        bucket
    }
}
