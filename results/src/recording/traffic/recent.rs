//! The request metrics since the previous snapshot, which each worker collects for the live
//! display.

use protocol::endpoint::Endpoint;
use serde::{Deserialize, Serialize};

use crate::base::label::ByLabel;
use crate::base::micros::Micros;
use crate::recording::traffic::bucket::Bucket;
use crate::recording::traffic::error_statuses::ErrorStatuses;
use crate::recording::traffic::latencies::CompactBins;
use crate::recording::traffic::sent::WrongResponses;
use crate::recording::traffic::waiting::Waiting;

/// The last second of one endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Default, Serialize, Deserialize)]
pub struct Rate {
    /// Scheduled requests.
    pub planned: u64,
    /// Started requests.
    pub started: u64,
    /// Successful requests; `None` when replaying an older result.
    pub successes: Option<u64>,
    /// Time from scheduled start to last byte, for successful requests.
    pub response: Option<Percentiles>,
    /// Time from first byte sent to last byte received, for successful requests.
    pub service: Option<Percentiles>,
}

/// Percentiles for display, accurate to 6.25 % like `latencies`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Percentiles {
    pub p50: Micros,
    pub p95: Micros,
    pub p99: Micros,
}

/// Request metrics since the previous snapshot. They are not stored in the result.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct RecentMetrics {
    lateness: CompactBins,
    calls: ByLabel<Endpoint, RecentRequests>,
    /// At the end of the period.
    #[serde(default)]
    pub waiting: Waiting,
    /// Since the start of the run.
    #[serde(default)]
    pub wrong_responses: WrongResponses,
    /// Since the start of the run.
    #[serde(default)]
    pub error_statuses: ErrorStatuses,
}

/// One endpoint's requests since the previous snapshot.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
struct RecentRequests {
    planned: u64,
    started: u64,
    successes: u64,
    response: CompactBins,
    service: CompactBins,
}

impl RecentMetrics {
    /// Counts a request that was scheduled in an earlier second.
    pub(crate) fn planned(&mut self, endpoint: Endpoint) {
        self.calls[endpoint].planned += 1;
    }

    /// Adds the counts of a time bucket.
    pub(crate) fn add_bucket(&mut self, bucket: &Bucket) {
        self.lateness.add_dense(&bucket.lateness);
        for (endpoint, metrics) in bucket.endpoints() {
            let requests = &mut self.calls[endpoint];
            requests.planned += metrics.counters.planned;
            requests.started += metrics.counters.started;
            requests.successes += metrics.counters.successes();
            requests.response.add_dense(&metrics.response);
            requests.service.add_dense(&metrics.service);
        }
    }

    /// Merges another worker's metrics for the same period.
    pub fn add(&mut self, other: &RecentMetrics) {
        self.waiting.add(other.waiting);
        self.wrong_responses.add(other.wrong_responses);
        self.error_statuses.add(&other.error_statuses);
        self.lateness.add_all(&other.lateness);
        for (endpoint, theirs) in other.calls.iter() {
            let requests = &mut self.calls[endpoint];
            requests.planned += theirs.planned;
            requests.started += theirs.started;
            requests.successes += theirs.successes;
            requests.response.add_all(&theirs.response);
            requests.service.add_all(&theirs.service);
        }
    }

    /// The counts and percentiles by endpoint.
    pub fn rates(&self) -> ByLabel<Endpoint, Rate> {
        ByLabel::from_fn(|endpoint| {
            let requests = &self.calls[endpoint];
            Rate {
                planned: requests.planned,
                started: requests.started,
                successes: Some(requests.successes),
                response: requests.response.percentiles(),
                service: requests.service.percentiles(),
            }
        })
    }

    /// The generator's lateness; `None` without requests.
    pub fn lateness(&self) -> Option<Percentiles> {
        self.lateness.percentiles()
    }
}
