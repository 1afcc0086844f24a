//! How long requests waited without getting a response.
//!
//! Each wait is a lower bound of a latency. Without them, a portal that is too slow to respond at
//! all would seem fast.

use protocol::endpoint::Endpoint;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::base::histogram::Histogram;
use crate::base::label::ByLabel;
use crate::base::micros::{Micros, Window};
use crate::recording::traffic::samples::Sample;
use protocol::outcome::Outcome;

/// A request that starts later than this before the end of a window may meet a fault that begins
/// after it.
const IN_TRANSIT: Micros = Micros::from_seconds(1);

/// The waits of requests that ended without a response, or had none when the window ended.
/// Responses that the scenario dropped are left out.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct Unanswered {
    /// From the start, for requests that had no connection yet.
    pub connect: ByLabel<Endpoint, Histogram>,
    /// From the first byte sent, or else from the start.
    pub service: ByLabel<Endpoint, Histogram>,
    /// From the scheduled start.
    pub response: ByLabel<Endpoint, Histogram>,
    /// The number of requests that started in the window, outlasted it and then failed, including
    /// dropped ones.
    pub failed_later: ByLabel<Endpoint, u64>,
}

impl Unanswered {
    /// Records a request that had no response at `until`.
    #[cold]
    pub(crate) fn record(&mut self, sample: &Sample, until: Micros) {
        let sent = sample.first_byte_out.filter(|sent| *sent <= until);
        let is_connected = sample
            .connect
            .is_some_and(|times| sample.started + times.total <= until);
        if sent.is_none() && !is_connected {
            self.connect[sample.endpoint].record(until.since(sample.started));
        }
        self.service[sample.endpoint].record(until.since(sent.unwrap_or(sample.started)));
        self.response[sample.endpoint].record(until.since(sample.intended));
    }

    /// Counts a request that ended outside `window`, if it belongs to [`Self::failed_later`].
    #[inline]
    pub(crate) fn count_later_failure(&mut self, sample: &Sample, window: Window) {
        let has_failed = !sample.outcome.is_success() && sample.outcome != Outcome::Aborted;
        if has_failed
            && window.from <= sample.started
            && sample.started + IN_TRANSIT <= window.until
        {
            self.failed_later[sample.endpoint] += 1;
        }
    }

    pub(crate) fn add(&mut self, other: &Self) {
        self.failed_later.add(&other.failed_later);
        self.connect.add_with(&other.connect, Histogram::add);
        self.service.add_with(&other.service, Histogram::add);
        self.response.add_with(&other.response, Histogram::add);
    }
}
